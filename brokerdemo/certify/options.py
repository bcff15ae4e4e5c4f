"""The options of a certification, and the defaults of its short form, which names the topics of a service."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from brokerdemo.certify.faults import FAULTS
from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external.commands import ExternalOptions
from brokerdemo.harness.programs.feed import Feed
from brokerdemo.harness.programs.program import STOP_WITHIN_S
from brokerdemo.judge.expectations import Expectation

SHORT_FAULTS: tuple[str, ...] = ("output_outage", "coordinator_outage", "pause_leader", "rolling_restart")
QUICK_FAULTS = ("kill_leader", "kill_coordinator", "pause_leader", "rolling_restart")
"""The faults of the short form if the user has chosen our quick failovers."""
FEED_PER_S = 20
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
    check: str | Callable[[list[bytes]], object] = ""
    """A command that verifies the program's effects after the last fault, or a function of the accepted inputs."""
    is_script: bool = False
    """True if the program may exit with code 0 at any time."""
    listeners: UpOptions = field(default_factory=UpOptions)
    """The addresses, TLS, SASL and behaviour of the brokers, such as `like_kafka`."""
    reads: str = ""
    writes: tuple[str, ...] = ()
    """The topics that must each have an output for every input. An item such as `invoices,rejected` accepts either."""
    deliver: str | Callable[[bytes], object] = ""
    """A command or a function that delivers one record, in the place of our producer."""
    key_delimiter: str = ""
    adapts_rate: bool = False
    """True if `feed_per_s` is our default, which may be lowered for a slow service."""
    once: bool = False
    id_field: str = ""
    group: str = ""
    external: ExternalOptions | None = None

    def __post_init__(self) -> None:
        for name in self.faults:
            if name not in FAULTS:
                raise _usage(f"there is no fault {name!r}", f"--fault with {', '.join(FAULTS)}")

    @property
    def is_short_form(self) -> bool:
        return bool(self.reads or self.writes)

    @property
    def is_counted(self) -> bool:
        """True if the input is ours and its outputs are known, so that counting them gives the verdict."""
        return bool(self.writes and self.feed_per_s)

    @property
    def output_topics(self) -> list[str]:
        return list(dict.fromkeys(topic for choice in self.writes for topic in choice.split(",")))


def short_form(given: CertifyOptions, reads: str, writes: Sequence[str]) -> CertifyOptions:
    """Add the topics of a service to the options, and the defaults for an empty `faults` and `feed_per_s`.

    Each topic may be given as `NAME:PARTITIONS:RF`. Raises ClusterError (usage).
    """
    declared = {topic.name: topic for topic in given.topics}

    def parse(text: str, partitions: int) -> TopicSpec:
        topic = TopicSpec.parse(text)
        if ":" not in text and text in declared:
            return declared[text]
        rf = topic.rf if text.count(":") == 2 else min(topic.rf, given.brokers)
        return replace(topic, partitions=topic.partitions if ":" in text else partitions, rf=rf)

    inputs = [parse(reads, INPUT_PARTITIONS)] if reads else []
    choices = [[parse(text, OUTPUT_PARTITIONS) for text in choice.split(",")] for choice in writes]
    named = {topic.name: topic for topics in (inputs, *choices) for topic in topics}
    has_feed = bool(inputs or given.deliver)
    options = replace(
        given,
        topics=(*named.values(), *(topic for topic in given.topics if topic.name not in named)),
        reads=inputs[0].name if inputs else "",
        writes=tuple(",".join(topic.name for topic in choice) for choice in choices),
        faults=given.faults or _default_faults(given, has_outputs=bool(writes)),
        feed_per_s=given.feed_per_s or (FEED_PER_S if has_feed else 0),
        adapts_rate=not given.feed_per_s,
    )
    _check_short_form(options)
    expect = [Expectation(one, options.reads, given.id_field or None, given.group or None) for one in options.writes]
    return replace(options, expect=tuple(expect) if inputs else ())


def _default_faults(given: CertifyOptions, *, has_outputs: bool) -> tuple[str, ...]:
    if given.listeners.certificates and not given.external:
        return QUICK_FAULTS
    return SHORT_FAULTS if has_outputs else ("input_outage", *SHORT_FAULTS[1:])


def _check_short_form(options: CertifyOptions) -> None:
    both = "--reads orders --writes invoices"
    if options.external and not options.is_counted:
        raise _usage("on an external cluster, certify needs an input of its own and the topic of the outputs", both)
    if not options.is_short_form:
        raise _usage("certify needs the topic that the service reads or writes", both)
    if options.reads in options.output_topics:
        raise _usage(f"{options.reads} is both the input and an output", both)
    if not options.reads and not options.deliver and (options.feed_per_s or options.feed != Feed()):
        raise _usage("the feed has neither a topic nor a command", "--reads orders, or --feed-command COMMAND")
    if options.is_counted and options.is_script:
        raise _usage("a script may end before its input does, so its outputs cannot be counted", "leave out --script")


def _usage(what: str, do: str) -> ClusterError:
    return ClusterError(Code.USAGE, what, "", do)
