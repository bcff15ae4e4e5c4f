"""The types of a sample: the logs, consumer groups and producers of a cluster at one moment.

These change with every record, so brokers emit no events about them. The supervisor asks instead: for the dashboard
while a page is open, and around each fault for its replay. A partition is written `topic/number`.
"""

from typing import Final, Literal, NotRequired, TypeAlias, TypedDict

LogSample: TypeAlias = tuple[int, int, int, list[tuple[int, int]]]
"""A replica's log start offset, log end offset and high watermark, and its latest `[leader epoch, start offset]`."""
EPOCHS_MAX: Final = 6


class BrokerLogs(TypedDict):
    """The logs of one broker's replicas of user topics."""

    broker: int
    t_ns: int
    """When the broker read them. For a broker that is dead or paused, that was just before the fault."""
    partitions: dict[str, LogSample]
    stable: NotRequired[dict[str, int]]
    """The last stable offsets that an open transaction keeps below the high watermark."""
    waiting: NotRequired[dict[str, int]]
    """Where writes with `acks=all` await their response: the number of records above the high watermark."""
    acked: NotRequired[dict[str, int]]
    """The offset after the last record that this broker has acknowledged, where that is above the high watermark."""


class MemberSample(TypedDict):
    """A member of a consumer group."""

    member_id: str
    client_id: str
    partitions: list[str]
    """The partitions that it owns. It owns none while it waits for an eager rebalance."""
    session: NotRequired[tuple[int, int] | None]
    """If its heartbeat is overdue: the monotonic time at which its session expires, and its timeout, both in ms."""


class GroupSample(TypedDict):
    """A consumer group, as its coordinator sees it."""

    coordinator: int
    protocol: str
    """`classic` or `consumer`."""
    state: str
    """Kafka's name for the state, such as `Stable`."""
    topics: list[str]
    """The topics that its members subscribe to."""
    members: list[MemberSample]
    offsets: dict[str, int]
    """The committed offsets."""


class Gap(TypedDict):
    """A period in which a producer waited, and the brokers acknowledged none of its writes to a partition.

    It ends after `fault` began. If an overlapping fault came first, it may begin with that one.
    """

    fault: str
    partition: str
    ms: float
    is_ongoing: NotRequired[bool]
    may_grow: NotRequired[bool]
    """True if this gap has ended, but the producer has yet to write again to a partition that was out."""
    others: NotRequired[list[str]]
    """Up to 50 other partitions in which the producer has had a gap of more than a second during this fault."""


def is_final(gap: Gap) -> bool:
    """Return True if a producer's longest gap has ended, and no longer one is to be expected."""
    return not gap.get("is_ongoing") and not gap.get("may_grow")


class ProducerSample(TypedDict):
    """What the brokers saw of the producers with one client id."""

    records_per_s: float | None
    """The rate of acknowledged records; null until there are two samples to compare."""
    errors: dict[str, int]
    """How many batches were rejected, by the name of Kafka's error code."""
    longest_gap: Gap | None
    """Null if the producer was not writing at the time of the latest fault."""
    acks: NotRequired[str]
    """`0`, `1` or `all`, as in its last request."""
    partitions: NotRequired[list[str]]
    """The first 50 partitions that have acknowledged its writes."""
    ongoing_gaps: NotRequired[dict[str, float]]
    """The length in ms of each gap that has not ended, for up to 50 partitions. Absent if there is none."""


class Sample(TypedDict):
    """The logs, the consumer groups by group id, and the producers by client id. Brokers of other hosts are missing."""

    logs: list[BrokerLogs]
    groups: dict[str, GroupSample]
    producers: dict[str, ProducerSample]


class Writes(TypedDict):
    """A broker's responses to one producer for one partition, since the broker's previous sample."""

    client_id: str
    partition: str
    acks: str
    answered_ns: int
    """The time of the last response."""
    records: int
    """The number of acknowledged records."""
    batches: int
    """The number of acknowledgements."""
    errors: dict[str, int]
    acks_ns: list[int]
    """The times of the first and the last acknowledgement; empty if there was none."""
    first_age_ns: int
    """At the first acknowledgement: the age of its oldest record, by the timestamp that the producer has set."""
    gap_ns: list[int]
    """The two consecutive acknowledgements that were furthest apart; empty if there were fewer."""
    gap_age_ns: int
    """The same as `first_age_ns`, for the second of those two."""


class BrokerSample(TypedDict):
    """One broker's reply to the supervisor."""

    logs: BrokerLogs
    groups: dict[str, GroupSample] | None
    """Null while the broker is fenced."""
    writes: list[Writes]
    connected: list[str]
    """The client ids of the producers that have a connection to it."""
    client_ids: list[str]
    """Those of all users' clients that have one."""


DemoClientState: TypeAlias = Literal["live", "paused", "dead"]


class DemoClient(TypedDict):
    """A producer or consumer process that the dashboard has started."""

    state: DemoClientState
    acks: str | None
    """The producer's setting `acks`; null for a consumer."""
