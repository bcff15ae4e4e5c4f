"""The options of a certification, and the defaults of its short form, which names the topics of a service."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from brokerdemo.certify.faults import FAULTS
from brokerdemo.cluster.up_options import TopicSpec
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external.requirements import REQUEST_LOGS, START_OPTIONS
from brokerdemo.harness.control.cluster_spec import ClusterSpec
from brokerdemo.harness.programs.feed import Feed
from brokerdemo.harness.programs.program import STOP_WITHIN_S
from brokerdemo.judge.expectations import Expectation
from brokerdemo.judge.identifiers import Decode, IdOf, IdPlaces
from brokerdemo.plurals import plural

SHORT_FAULTS: tuple[str, ...] = ("output_outage", "coordinator_outage", "pause_leader", "rolling_restart")
QUICK_FAULTS = ("kill_leader", "kill_coordinator", "pause_leader", "rolling_restart")
"""The faults of the short form if the user has chosen our quick failovers."""
FEED_PER_S = 20
FEED_PER_S_WITH_COMMANDS = 5
"""The default rate if a command must be started to encode or to decode each record."""
INPUT_PARTITIONS = 3
OUTPUT_PARTITIONS = 1
"""With one partition, every write meets the fault of its leader, whatever the producer's partitioner does."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CertifyOptions:
    """The options of `brokerdemo certify`. The first topic, or else `deliver`, gets `feed_per_s` records a second."""

    command: str
    brokers: int
    topics: tuple[TopicSpec, ...]
    feed_per_s: int
    faults: tuple[str, ...]
    within_ms: int | None
    """How long the program may stall after a fault.

    None means `WITHIN_S`, plus the time for which the brokers may wait for an instance that exited abruptly.
    """
    expect: tuple[Expectation, ...]
    feed: Feed = field(default_factory=Feed)
    stop_within_ms: int = round(STOP_WITHIN_S * 1000)
    check: str | Callable[..., object] = ""
    """A command or a function that verifies the program's effects after the last fault."""
    is_script: bool = False
    """True if the program may exit with code 0 at any time."""
    cluster: ClusterSpec = field(default_factory=ClusterSpec)
    """The cluster, apart from `brokers` and `topics`. Controls get a new one with the same options."""
    reads: str = ""
    """The input topic whose records are counted."""
    other_feeds: Mapping[str, Feed] = field(default_factory=dict)
    """The further input topics, which each get a record whenever `reads` does."""
    writes: tuple[str, ...] = ()
    """The topics that must each have an output for every input. An item such as `invoices,rejected` accepts either."""
    deliver: str | Callable[[bytes], object] = ""
    """A command or a function that delivers one record, in the place of our producer."""
    key_delimiter: str = ""
    adapts_rate: bool = False
    """True if `feed_per_s` is our default, which may be lowered for a slow service."""
    once: bool = False
    id_field: str = ""
    id_of: IdOf | None = None
    encode: str | Callable[[bytes], bytes] = ""
    decode: str | Decode = ""
    group: str = ""
    is_fixture: bool = False
    """True if hints are to name the arguments of the fixture, and not the options of the command."""

    def __post_init__(self) -> None:
        for name in self.faults:
            if name not in FAULTS:
                option = self.written("--fault with", "faults=")
                raise _usage(f"there is no fault {name!r}", f"{option} {', '.join(FAULTS)}")

    def written(self, as_option: str, as_argument: str) -> str:
        """Return one of two forms of a piece of advice: that for the command, or that for the fixture."""
        return as_argument if self.is_fixture else as_option

    @property
    def is_short_form(self) -> bool:
        return bool(self.reads or self.writes)

    @property
    def imitates_kafka(self) -> bool:
        """True if our brokers are also to restart as slowly as Kafka's, and to replicate the program's own topics."""
        return self.is_short_form and self.cluster.has_kafka_timing and not self.cluster.lacks(START_OPTIONS)

    @property
    def is_counted(self) -> bool:
        """True if the input is ours and its outputs are known, so that counting them gives the verdict."""
        return bool(self.writes and self.feed_per_s)

    @property
    def is_sink(self) -> bool:
        """True if the short form has an input of ours, but no output topic."""
        return bool(self.reads and not self.writes)

    @property
    def feeds(self) -> dict[str, Feed]:
        """The records for each topic that our producer writes to."""
        return {self.topics[0].name: self.feed, **self.other_feeds}

    @property
    def input_topics(self) -> list[str]:
        return [self.reads, *self.other_feeds] if self.reads else []

    @property
    def output_topics(self) -> list[str]:
        return list(dict.fromkeys(topic for choice in self.writes for topic in choice.split(",")))


def short_form(
    given: CertifyOptions, reads: Sequence[str], writes: Sequence[str], feeds: Sequence[Feed] = ()
) -> CertifyOptions:
    """Add the topics of a service to the options, and the defaults for an empty `faults` and `feed_per_s`.

    Each topic may be given as `NAME:PARTITIONS:RF`. If there are several `feeds`, each input topic has its own.
    Raises ClusterError (usage).
    """
    declared = {topic.name: topic for topic in given.topics}

    def parse(text: str, partitions: int) -> TopicSpec:
        topic = TopicSpec.parse(text)
        if ":" not in text and text in declared:
            return declared[text]
        rf = topic.rf if text.count(":") == 2 else min(topic.rf, given.brokers)
        return replace(topic, partitions=topic.partitions if ":" in text else partitions, rf=rf)

    inputs = [parse(text, INPUT_PARTITIONS) for texts in reads if texts for text in texts.split(",")]
    if len({topic.name for topic in inputs}) < len(inputs):
        raise _usage("an input topic is named twice", "name each once")
    if len(feeds) <= 1:
        feeds = [given.feed] * max(1, len(inputs))
    elif len(feeds) != len(inputs):
        what = f"there are {len(feeds)} sets of records for {plural(len(inputs), 'input topic')}"
        raise _usage(what, "give one set for all input topics, or one for each, in the same order")
    has_commands = any(isinstance(codec, str) and codec for codec in (given.encode, given.decode))
    choices = [[parse(text, OUTPUT_PARTITIONS) for text in choice.split(",")] for choice in writes]
    named = {topic.name: topic for topics in (inputs, *choices) for topic in topics}
    has_feed = bool(inputs or given.deliver)
    default_per_s = FEED_PER_S_WITH_COMMANDS if has_commands else FEED_PER_S
    options = replace(
        given,
        topics=(*named.values(), *(topic for topic in given.topics if topic.name not in named)),
        reads=inputs[0].name if inputs else "",
        feed=feeds[0],
        other_feeds={topic.name: feed for topic, feed in zip(inputs[1:], feeds[1:], strict=True)},
        writes=tuple(",".join(topic.name for topic in choice) for choice in choices),
        faults=given.faults or _default_faults(given, has_outputs=bool(writes)),
        feed_per_s=given.feed_per_s or (default_per_s if has_feed else 0),
        adapts_rate=not given.feed_per_s,
    )
    _check_short_form(options)
    expect = [
        Expectation(topic, options.reads, given.id_field or None, given.group or None) for topic in options.writes
    ]
    return replace(options, expect=tuple(expect) if inputs else ())


def _default_faults(given: CertifyOptions, *, has_outputs: bool) -> tuple[str, ...]:
    if not given.cluster.fails_over_slowly:
        return QUICK_FAULTS
    return SHORT_FAULTS if has_outputs else ("input_outage", *SHORT_FAULTS[1:])


def _check_short_form(options: CertifyOptions) -> None:
    both = options.written("--reads orders --writes invoices", 'reads="orders", writes="invoices"')
    if options.cluster.lacks(REQUEST_LOGS) and not options.is_counted:
        raise _usage("on an external cluster, certify needs an input of its own and the topic of the outputs", both)
    if not options.is_short_form:
        raise _usage("certify needs the topic that the service reads or writes", both)
    if shared := [topic for topic in options.input_topics if topic in options.output_topics]:
        raise _usage(f"{shared[0]} is both the input and an output", both)
    if options.deliver and (options.encode or options.feed.headers):
        raise _usage("headers and an encoder are for our producer, which a feed replaces", "set them in the feed")
    if options.id_of and (options.id_field or not options.is_counted):
        what = "the id of a record is defined twice" if options.id_field else "ids need an input of ours and an output"
        raise _usage(what, f"leave out {options.written('--id-field', 'id_field=')}" if options.id_field else both)
    if isinstance(options.id_of, IdPlaces):
        known = [*(options.input_topics or ["input"]), *options.output_topics]
        if unknown := [topic for topic in options.id_of.by_topic if topic and topic not in known]:
            raise _usage(f"the id of {unknown[0]} is given, but there is no such topic", f"name {' or '.join(known)}")
    if not options.reads and not options.deliver and (options.feed_per_s or options.feed != Feed()):
        do = options.written("--reads orders, or --feed-command COMMAND", 'reads="orders", or feed=COMMAND')
        raise _usage("the feed has neither a topic nor a command", do)
    if options.is_counted and options.is_script:
        raise _usage("a script may end before its input does, so its outputs cannot be counted", "leave out --script")


def _usage(what: str, do: str) -> ClusterError:
    return ClusterError(Code.USAGE, what, "", do)
