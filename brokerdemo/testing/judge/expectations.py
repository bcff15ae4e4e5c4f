"""What the judge is told about a service: which topics must answer which, and what else the user has said."""

from collections.abc import Callable
from dataclasses import dataclass, field

from brokerdemo.testing.judge.identifiers import Identifiers
from brokerdemo.testing.judge.matching import Matcher, TopicRecord


class WrongExpectationError(ValueError):
    """Raised if an `--expect` cannot be checked or is evidently a mistake, such as a misspelt or swapped topic."""


@dataclass(frozen=True, slots=True)
class Expectation:
    """The requirement that each record of the topic `inputs` has an output record in the topic `outputs`.

    `outputs` may list several topics, separated by commas, of which any one suffices. `id_field` is the JSON field that
    links outputs to inputs, and `group` is the service's consumer group. Both are inferred by default.
    """

    outputs: str
    inputs: str
    id_field: str | None = None
    group: str | None = None
    covers_unread: bool = False
    """True if an input that nobody has read is a failure of the service, and not a mistake in the expectation."""

    @property
    def output_topics(self) -> list[str]:
        return self.outputs.split(",")

    def __str__(self) -> str:
        return f"{self.outputs}={self.inputs}"


@dataclass(frozen=True, slots=True, kw_only=True)
class OurFeed:
    """How the inputs were made, if we have made them. The service may then be a filter, which omits some outputs."""

    lines: int = 1
    """The number of different records, which the feed repeats with a new `{n}`."""
    first_number: int = 0
    index_of: Callable[[TopicRecord], int | None] = lambda record: None
    """Returns the position of an input in the feed, if that is known."""
    gives_reason_to_filter: bool = True
    """False if the inputs are bare numbers, and the user has not declared a filter."""

    def line_of(self, record: TopicRecord) -> int | None:
        return None if (index := self.index_of(record)) is None else index % self.lines

    def number_of(self, record: TopicRecord) -> int | None:
        return None if (index := self.index_of(record)) is None else self.first_number + index


@dataclass(frozen=True, slots=True, kw_only=True)
class Service:
    """The description of the clients under test."""

    expectations: tuple[Expectation, ...] = ()
    reads: tuple[str, ...] = ()
    """The topics that the user has named as its inputs."""
    group: str = ""
    once: bool = False
    ordered: bool = False
    accepted: frozenset[str] = frozenset()
    is_alone: bool = True
    """False if the requests may include those of other programs, such as a consumer of the test."""
    has_our_inputs: bool = False
    """True if our own producer has written all inputs, so that any other record in their topic is a copy of one."""
    feed: OurFeed | None = None
    identifiers: Identifiers | None = None
    """Reads its records, if they may be binary or the user has defined their ids."""
    is_fixture: bool = False
    _matchers: dict[tuple[Expectation, str, bool], Matcher] = field(default_factory=dict, compare=False)

    @property
    def named_topics(self) -> set[str]:
        return {topic for rule in self.expectations for topic in (rule.inputs, *rule.output_topics)}

    def matcher(self, expectation: Expectation, topic: str, *, is_raw: bool = False) -> Matcher:
        """Return the matcher that ties a topic to the inputs. It is kept, because finding an identifier is slow.

        With `is_raw`, it uses none of the user's ids and functions, which may fit only the inputs and the outputs.
        """
        key = expectation, topic, is_raw
        if key not in self._matchers:
            if self.identifiers:
                self._matchers[key] = (self.identifiers.raw() if is_raw else self.identifiers).matcher()
            else:
                self._matchers[key] = Matcher(None if is_raw else expectation.id_field)
        return self._matchers[key]

    def written(self, as_option: str, as_argument: str) -> str:
        """Return one of two forms of a piece of advice: that for the command, or that for the fixture."""
        return as_argument if self.is_fixture else as_option
