"""`ServiceSpec`: the one description of a service's records, which `certify`, `explore` and `watch` share."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Self, Unpack

from brokerdemo.cluster.up_options import TopicSpec
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import plural
from brokerdemo.testing.harness.programs.feed import Feed
from brokerdemo.testing.harness.programs.service_options import DrivenOptions
from brokerdemo.testing.harness.programs.user_commands import decoder
from brokerdemo.testing.judge.expectations import Expectation, Service
from brokerdemo.testing.judge.identifiers import Decode, Identifiers, IdOf, IdPlaces
from brokerdemo.testing.judge.verdict import parse_accepted

INPUT_PARTITIONS = 3
OUTPUT_PARTITIONS = 1
"""With one partition, every write meets the fault of its leader, whatever the producer's partitioner does."""
DELIVERED = "input"
"""The topic name of the inputs that the user's feed delivers in the place of our producer."""

type Texts = str | Iterable[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceSpec:
    """What a service reads and writes, how its records are recognised, and what it promises. See `parse`."""

    reads: tuple[str, ...] = ()
    """The input topics. The records of the first one need outputs."""
    writes: tuple[str, ...] = ()
    """The topics that must each have an output for every input. An item such as `invoices,rejected` accepts either."""
    topics: tuple[TopicSpec, ...] = ()
    """All topics that the service needs: its inputs, then its outputs, then the others."""
    feeds: Mapping[str, Feed] = field(default_factory=dict)
    """The records for each topic of `reads`."""
    feed: Feed = field(default_factory=Feed)
    """The records of the first input, or those that `deliver` gets."""
    deliver: str | Callable[[bytes], object] = ""
    """A command or a function that delivers one record, in the place of our producer."""
    key_delimiter: str = ""
    encode: str | Callable[[bytes], bytes] = ""
    decode: str | Decode = ""
    id_of: IdOf | None = None
    id_field: str = ""
    group: str = ""
    once: bool = False
    check: str | Callable[..., object] = ""
    """A command or a function that verifies the service's effects after it has stopped."""
    filters: bool = False
    """True if the user has declared that some inputs need no output."""
    accepted: frozenset[str] = frozenset()
    """The findings that do not fail a run."""
    is_fixture: bool = False
    """True if messages are to name the arguments of a fixture, and not the options of a command."""

    @classmethod
    def parse(
        cls,
        *,
        topics: Sequence[TopicSpec] = (),
        brokers: int = 3,
        feeds: Sequence[Feed] = (),
        is_fixture: bool = False,
        **options: Unpack[DrivenOptions],
    ) -> Self:
        """Return the service that the options of a command, or the arguments of a fixture, describe.

        A topic of `reads` or `writes` may be given as `NAME:PARTITIONS:RF`. Otherwise it has the shape that `topics`
        gives it, or the default one for a cluster of so many `brokers`. There is either one item in `feeds` for all
        input topics, or one for each. Raises ClusterError (usage).
        """
        given: dict[str, Any] = dict(options)
        reads, writes = given.pop("reads", ()), given.pop("writes", ())
        declared = {topic.name: topic for topic in topics}

        def shaped(text: str, partitions: int) -> TopicSpec:
            if text in declared:
                return declared[text]
            topic = TopicSpec.parse(text).on(brokers)
            return topic if ":" in text else replace(topic, partitions=partitions)

        inputs = [shaped(text, INPUT_PARTITIONS) for texts in _listed(reads) for text in texts.split(",")]
        choices = [[shaped(text, OUTPUT_PARTITIONS) for text in choice.split(",")] for choice in _listed(writes)]
        named = {topic.name: topic for listed in (inputs, *choices) for topic in listed}
        input_names = tuple(topic.name for topic in inputs)
        service = cls(
            reads=input_names,
            writes=tuple(",".join(topic.name for topic in choice) for choice in choices),
            topics=(*named.values(), *(topic for topic in topics if topic.name not in named)),
            feeds=_feed_of_each(input_names, feeds),
            feed=feeds[0] if feeds else Feed(),
            deliver=given.pop("feed", ""),
            id_of=_id_function(given.pop("id_of", ()), "id_of=" if is_fixture else "--id "),
            accepted=parse_accepted(given.pop("accept", ())),
            is_fixture=is_fixture,
            **given,
        )
        service._refuse_contradictions()
        return service

    def _refuse_contradictions(self) -> None:
        """Raise ClusterError (usage) if the description contradicts itself."""
        if len(set(self.reads)) < len(self.reads):
            raise _usage("an input topic is named twice", "name each once")
        if shared := [topic for topic in self.reads if topic in self.output_topics]:
            raise _usage(f"{shared[0]} is both the input and an output", self.example)
        if self.deliver and (self.encode or self.feed.headers):
            raise _usage("headers and an encoder are for our producer, which a feed replaces", "set them in the feed")
        if self.id_of and self.id_field:
            raise _usage("the id of a record is defined twice", f"leave out {self.written('--id-field', 'id_field=')}")
        has_input = self.reads or self.deliver
        if self.id_of and not (has_input and self.writes):
            raise _usage("ids need an input of ours and an output", self.example)
        if isinstance(self.id_of, IdPlaces):
            known = [*(self.reads or [DELIVERED]), *self.output_topics]
            if unknown := [topic for topic in self.id_of.by_topic if topic and topic not in known]:
                what = f"the id of {unknown[0]} is given, but there is no such topic"
                raise _usage(what, f"name {' or '.join(known)}")

    def written(self, as_option: str, as_argument: str) -> str:
        """Return one of two forms of a piece of advice: that for the command, or that for the fixture."""
        return as_argument if self.is_fixture else as_option

    @property
    def example(self) -> str:
        """How to name an input and an output, with the user's own topics as far as they are known."""
        outputs = [choice for choice in self.writes if set(self.reads).isdisjoint(choice.split(","))]
        reads = self.reads[0] if self.reads else "orders"
        writes = outputs[0] if outputs else "invoices"
        return self.written(f"--reads {reads} --writes {writes}", f'reads="{reads}", writes="{writes}"')

    def line(self, index: int, end: bytes = b"") -> bytes:
        """Return an input as the user's feed and check get it: as a line of `--feed-from`, or its file's content."""
        key, value = self.feed.record(index)
        if self.feed.is_binary:
            return value
        return value + end if key is None else key + self.key_delimiter.encode() + value + end

    @property
    def output_topics(self) -> list[str]:
        return list(dict.fromkeys(topic for choice in self.writes for topic in choice.split(",")))

    @property
    def expectations(self) -> tuple[Expectation, ...]:
        """One expectation for each item of `writes`. There is none unless the input is a topic."""
        if not self.reads:
            return ()
        id_field, group = self.id_field or None, self.group or None
        return tuple(Expectation(choice, self.reads[0], id_field, group) for choice in self.writes)

    def for_judge(self, expectations: Iterable[Expectation]) -> Service:
        return Service(
            expectations=tuple(expectations),
            reads=self.reads,
            once=self.once,
            accepted=self.accepted,
            is_fixture=self.is_fixture,
        )

    def identifiers(self, fed_numbers: Callable[[], range]) -> Identifiers:
        """Return a reader of the service's records. `fed_numbers` returns the values of `{n}` so far."""
        decode = decoder(self.decode) if isinstance(self.decode, str) else self.decode
        templates = () if self.feed.is_numbered else self.feed.templates
        samples = [b" ".join(filter(None, template)) for template in templates]
        return Identifiers(fed_numbers, self.id_field, self.id_of, decode, samples)


def as_tuple(texts: Texts) -> tuple[str, ...]:
    return (texts,) if isinstance(texts, str) else tuple(texts)


def _listed(texts: Texts) -> list[str]:
    return list(filter(None, as_tuple(texts)))


def _id_function(id_of: Texts | IdOf, option: str) -> IdOf | None:
    if callable(id_of):
        return id_of
    places = _listed(id_of)
    return IdPlaces(places, option) if places else None


def _feed_of_each(inputs: Sequence[str], feeds: Sequence[Feed]) -> dict[str, Feed]:
    if len(feeds) <= 1:
        return dict.fromkeys(inputs, feeds[0] if feeds else Feed())
    if len(feeds) != len(inputs):
        what = f"there are {len(feeds)} sets of records for {plural(len(inputs), 'input topic')}"
        raise _usage(what, "give one set for all input topics, or one for each, in the same order")
    return dict(zip(inputs, feeds, strict=True))


def _usage(what: str, do: str) -> ClusterError:
    return ClusterError(Code.USAGE, what, "", do)
