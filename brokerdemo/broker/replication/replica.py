"""A replica hosted by this broker, and the interface of the manager that owns it."""

from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from brokerdemo.broker.core.replication.fetch_session import Key, WaitingFetch
from brokerdemo.broker.core.replication.partition import Acknowledge, IsrChange, Partition
from brokerdemo.broker.core.replication.throttle import Limits, RateLimiter
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.metadata_cache import MetadataCache
from brokerdemo.broker.replication.read_ahead import ReadAhead
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment
from brokerdemo.common.internal_topics import INTERNAL_TOPICS
lazy from brokerdemo.broker.core.metrics import Counters


class FlushWaiter(NamedTuple):
    """An append with acks=1 that is acknowledged once the log is synced up to `end_offset`."""

    end_offset: int
    acknowledge: Acknowledge


@dataclass(slots=True, eq=False, repr=False)
class Replica:
    """This broker's replica of partition `number` of `topic`: its replication state, log and waiting fetches."""

    topic: str
    topic_id: bytes
    number: int
    partition: Partition
    log: PartitionLog
    where: tuple[str, int] = field(init=False)
    key: Key = field(init=False)
    consumers: set[WaitingFetch] = field(default_factory=set)
    read_ahead: ReadAhead = field(default_factory=ReadAhead)
    follower_starts: dict[int, int] = field(default_factory=dict)
    """Log start offset of each follower, as of its last fetch."""
    notified_high_watermark: int = field(init=False)
    flush_waiters: deque[FlushWaiter] = field(default_factory=deque)
    is_acknowledging: bool = False
    """True while the replica manager is calling this replica's acknowledgements."""
    is_discarding: bool = False
    """True while a follower discards its log, and for good if that fails: the log's end is then unknown."""

    def __post_init__(self) -> None:
        self.where = self.topic, self.number
        self.key = self.topic_id, self.number
        self.notified_high_watermark = self.partition.high_watermark

    def has_log_start(self, follower: int) -> bool:
        """Return True if a follower has deleted the records that this leader has deleted.

        A coordinator's log is exempt: its deleted records have copies, so they do no harm if they return.
        """
        return self.topic in INTERNAL_TOPICS or self.follower_starts.get(follower, 0) >= self.log.log_start_offset

    def answer_waiting_consumers(self) -> None:
        for fetch in tuple(self.consumers):
            fetch.answer_if_enough()


class Replicas(Protocol):
    """The part of the replica manager that its fetchers and its ISR writer use."""

    broker_id: int
    broker_epoch: int
    channel: Channel
    metadata: MetadataCache
    replicas: dict[tuple[str, int], Replica]
    inbound: RateLimiter
    counters: "Counters | None"  # noqa: UP037 - without quotes, this class would import it

    def limits_of(self, replica: Replica, follower: int) -> Limits: ...

    def copied(self, replica: Replica, leader_high_watermark: int) -> None: ...

    def before_shortening(self, topic: str, number: int, topic_id: bytes, end_offset: int = 0) -> None: ...

    def delete_records(self, replica: Replica, offset: int) -> None: ...

    def isr_written(self, replica: Replica, change: IsrChange) -> None: ...

    def check_followers(self) -> None: ...

    def become_leader_or_follower(
        self,
        topic: str,
        topic_id: bytes,
        number: int,
        assignment: ReplicaAssignment,
        state: PartitionState,
        version: int,
    ) -> None: ...
