"""The types of a sample: the logs, consumer groups and producers of a cluster at one moment.

These change with every record, so brokers emit no events about them. The supervisor asks instead: for the dashboard
while a page is open, and around each fault for its replay. A partition is written `topic/number`.
"""

from collections.abc import Iterable, Sequence
from typing import Final, Literal, NamedTuple, NotRequired, TypedDict

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.moments import STALL_NS
from brokerdemo.common.topic_partition import TopicPartition

LogSample = tuple[int, int, int, list[tuple[int, int]]]
"""A replica's log start offset, log end offset and high watermark, and its latest `[leader epoch, start offset]`."""
EPOCHS_MAX: Final = 6
NAMED_PARTITIONS_MAX: Final = 50
READ_NS: Final = 100 * NS_PER_MS
"""Reads within this time are reported as one, so a shorter wait of a consumer is not measured."""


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
    lagging: NotRequired[dict[str, list[int]]]
    """The followers that the high watermark waits for. Only a leader with uncommitted records reports them."""


class MemberSample(TypedDict):
    """A member of a consumer group."""

    member_id: str
    client_id: str
    host: NotRequired[str]
    partitions: list[str]
    """The partitions that it owns. It owns none while it waits for an eager rebalance."""
    session: NotRequired[tuple[int, int] | None]
    """If its heartbeat is overdue: the monotonic time at which its session expires, and its timeout, both in ms."""


class GroupReading(TypedDict):
    """What a fault or a stop has meant for the readers of a consumer group. Times count from its beginning."""

    stalled_ms: float
    """The longest time for which the group read nothing of a partition that had records for it; 0 if none so far.

    A stall may begin after `kill` has returned, so take the final value from `timeline`.
    """
    partitions: list[str]
    """Up to 50 partitions that are stalled, or were for at least half that time. The worst comes first."""
    is_ongoing: bool
    """Whether the group is stalled now."""
    peak_lag: int
    """The highest total lag of the stalled partitions, estimated from their peaks. Without a stall, the usual lag."""
    caught_up_ms: float | None
    """When the lag was back to normal; 0 if it never left that. Null until then."""
    read_again: int | None
    """The records that the brokers have sent to the group once more. Null if that is not known."""
    reading_ms: NotRequired[float | None]
    """After a stall: when the group read all those partitions again. Null until then."""
    client_id: NotRequired[str]
    """Present if the stalled consumer may belong to another group or to none, because others have this client id."""
    is_gone: NotRequired[bool]
    """True if the group has no members now."""
    left_lag: NotRequired[int]
    """Present if its members have gone without reading everything: the lag when the brokers first saw that."""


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
    awaits: NotRequired[list[str]]
    """The ids of the members whose next request a rebalance waits for."""
    is_storing: NotRequired[bool]
    """True while members wait for the replication of their assignment."""


class Gap(TypedDict):
    """The longest time for which a record of a producer waited, until its acknowledgement or its last rejection.

    It ends after `fault` began. If an overlapping fault came first, it may begin with that one.
    """

    fault: str
    """The id of the fault, or of the stop."""
    partition: str
    ms: float
    counts_from: Literal["creation", "arrival", "estimate"]
    """`arrival` at the leader, if the record's timestamp is not the time of its creation. A recording may
    also have an `estimate` from the producer's usual pace."""
    is_ongoing: NotRequired[bool]
    """True if a broker has the record, and its response has not left yet."""
    may_grow: NotRequired[bool]
    """True if this wait has ended, but the producer has yet to write again to a partition that was out."""
    others: NotRequired[list[str]]
    """Up to 50 other partitions in which a record has waited for more than a second during this fault."""


def longest_with_others(gaps: Sequence[Gap]) -> Gap:
    """Return the longest of a producer's waits. It names every other partition that had one of more than a second."""
    longest = max(gaps, key=lambda gap: gap["ms"])
    stalled = {gap["partition"] for gap in gaps if gap["ms"] * NS_PER_MS > STALL_NS}
    # A gap has `others` if it is itself a result of this function, as when the gaps of several faults are merged.
    others = stalled.union(*(gap.get("others", ()) for gap in gaps)) - {longest["partition"]}
    return {**longest, "others": first_partitions(others)} if others else longest


def first_partitions(partitions: Iterable[str]) -> list[str]:
    """Return as many partitions as a sample may name, in the order of topic and number."""
    return sorted(partitions, key=TopicPartition.parse)[:NAMED_PARTITIONS_MAX]


def is_final(gap: Gap) -> bool:
    """Return True if a producer's longest wait has ended, and no longer one is to be expected."""
    return not gap.get("is_ongoing") and not gap.get("may_grow")


SilenceState = Literal["ended", "ongoing", "cut_off", "disconnected"]


class Silence(TypedDict):
    """A period in which no write of a producer was acknowledged. The producer may have had nothing to write."""

    ms: float
    partitions: list[str]
    """Up to 50 silent partitions, the longest silence first. Empty if the producer wrote to no other either."""
    state: SilenceState
    """Unless it has `ended`, it goes on. The producer is `cut_off` by a fault, or has `disconnected` by itself."""
    has_tried: bool
    """True if brokers have received writes of the producer that they have rejected, or not answered in time."""


def as_ended(silence: Silence) -> Silence:
    return silence if silence["state"] == "disconnected" else {**silence, "state": "ended"}


class Delays(TypedDict):
    """What a fault or a stop has meant for one producer."""

    wait: Gap | None
    silence: Silence | None


class ProducerSample(TypedDict):
    """What the brokers saw of the producers with one client id."""

    records_per_s: float | None
    """The rate of acknowledged records; null until there are two samples to compare."""
    errors: dict[str, int]
    """How many batches were rejected, by the name of Kafka's error code."""
    longest_gap: Gap | None
    """Null if no record of the producer was seen during the latest fault."""
    delays: NotRequired[dict[str, Delays]]
    """By the id of the latest fault and of the latest stop, the later one last."""
    acks: NotRequired[str]
    """`0`, `1` or `all`, as in its last request."""
    partitions: NotRequired[list[str]]
    """The first 50 partitions that have acknowledged its writes."""
    ongoing_gaps: NotRequired[dict[str, float]]
    """The length in ms of the 50 longest silences that have not ended, by partition. Absent if there is none."""
    backlog: NotRequired[dict[str, int]]
    """By partition, the records that have waited for an acknowledgement for 0.1 s or more, including those that are
    not sent yet. Only the dashboard's demo producer reports this."""


def delays_of(producer: ProducerSample, name: str) -> Delays:
    """Return a producer's delays in the fault or the stop with this id."""
    return producer.get("delays", {}).get(name, Delays(wait=None, silence=None))


class Sample(TypedDict):
    """The logs, the consumer groups by group id, and the producers by client id. Brokers of other hosts are missing."""

    logs: list[BrokerLogs]
    groups: dict[str, GroupSample]
    producers: dict[str, ProducerSample]
    readings: NotRequired[dict[str, dict[str, GroupReading]]]
    """In a recorded sample: the readings that have changed, by the id of their fault or stop, and by group id."""
    unread: NotRequired[dict[str, list[tuple[str, int]]]]
    """Except in a recorded sample: by group id, each partition with new records of which it has read nothing, and since
    which monotonic time in ns."""
    more_groups: NotRequired[list[str]]
    """The ids of the groups for which a recorded sample has no room."""


class Wait(TypedDict):
    """The times of one batch, on the monotonic clock."""

    stamped_ns: int
    """The timestamp of its first record, which the producer has set."""
    arrived_ns: int
    """When this broker first received it."""
    until_ns: int
    """When its response left the broker, or else the time of the sample."""


class Acked(TypedDict):
    """The times of some acknowledgements, and the batches that have waited longest by either measure."""

    first_ns: int
    last_ns: int
    least_age_ns: int
    """The lowest age of a record on its arrival, by its timestamp."""
    from_stamp: Wait
    from_arrival: Wait


class Unanswered(TypedDict):
    """A batch whose producer awaits the response."""

    client_id: str
    partition: str
    wait: Wait


class Writes(TypedDict):
    """A broker's responses to one producer for one partition, in a part of the time since the previous sample."""

    client_id: str
    partition: str
    acks: str
    answered_ns: int
    """The time of the last response."""
    records: int
    """The number of acknowledged records."""
    errors: dict[str, int]
    acked: Acked | None
    rejected: Wait | None
    """The rejected batch that had waited longest. If its producer retries it, it waits longer still."""


class Read(NamedTuple):
    """Consecutive responses that a consumer has read. The first five fields are about the first of them."""

    first_ns: int
    offset: int
    lag: int
    stamped_ns: int
    """The timestamp of the first record, if this read has ended a pause; else 0."""
    written_ns: int
    """The same, but not before the leader is known to have lacked that record."""
    last_ns: int
    end_offset: int
    left: int
    """The lag after the last response."""


class CursorSample(TypedDict):
    """The consecutive fetches of one partition on one connection. `pid` is the broker's, and `address` the client's."""

    partition: str
    client_id: str
    address: str
    pid: int
    is_open: bool
    first_ns: int
    start: tuple[int, int] | None
    """The time and the offset of the first fetch since the previous sample."""
    asked_ns: int
    limit: int
    """The offset before which the records that were sent end."""
    sent_ns: int
    """When the latest response left, if it has records and no fetch has followed it; else 0."""
    reads: list[Read]


type CredentialKind = Literal["password", "token", "certificate"]


class Credential(TypedDict):
    """The credential with which a client has logged in."""

    principal: str
    """Such as `User:shop`, or `User:CN=client` for a certificate."""
    credential: CredentialKind
    """`password`, `token` or `certificate`."""
    fingerprint: str
    """Identifies the stored password, the token or the certificate. It reveals nothing of them."""
    expires_s: float | None
    """When the token or the certificate expires, in Unix time; null for a password."""


class OpenLogin(Credential):
    """A credential of an open connection. With SASL and a client certificate, a connection has two."""

    broker: int
    client_id: str
    address: str
    """The client's `host:port`."""
    session_ends_s: float | None
    """When the client must have authenticated again, in Unix time; null if it never must."""
    renewals: int
    """How often it has done so on this connection."""


class BrokerSample(TypedDict):
    """One broker's reply to the supervisor."""

    logs: BrokerLogs
    groups: dict[str, GroupSample] | None
    """Null while the broker is fenced."""
    writes: list[Writes]
    unanswered: list[Unanswered]
    cursors: list[CursorSample]
    ends: dict[str, int]
    """The log end offsets of the partitions that it leads."""
    log_starts: dict[str, tuple[int, int]]
    """The leader epoch and the log start offset of the partitions that it leads, unless that offset is 0."""
    connected: list[str]
    """The client ids of the producers that have a connection to it."""
    client_ids: list[str]
    """Those of all users' clients that have one."""
    logins: list[OpenLogin]


DemoClientState = Literal["live", "paused", "dead"]


class DemoClient(TypedDict):
    """A producer or consumer process that the dashboard has started."""

    state: DemoClientState
    acks: str | None
    """The producer's setting `acks`; null for a consumer."""
    positions: NotRequired[dict[str, int]]
    """By partition, the offset up to which a consumer has read, whether it has committed that or not."""
