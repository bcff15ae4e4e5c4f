"""Decides whether a follower must discard its log and copy the leader's again.

Usually leader epochs show where two logs diverge, and the follower truncates its log there (`leader_epochs.py`). That
is not enough where retention or compaction has removed the evidence, or where an election has lost committed records.
`Discard` lists these cases. Some are visible only to the leader and others only to the follower, so both ask
`must_discard`: the leader about each fetch request, and the follower about each response.

Kafka has only the first two reasons (AbstractFetcherThread.fetchOffsetAndTruncate).
"""

import enum
from dataclasses import dataclass
from itertools import islice
from typing import Protocol

from brokerdemo.broker.core.replication.leader_epochs import LeaderEpochs
from brokerdemo.broker.core.replication.partition import Partition
from brokerdemo.kafka.api.fetch import FetchPartition, PartitionData
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import batches


class Discard(enum.StrEnum):
    """Why a follower must discard its log."""

    # The leader finds these reasons, and names them in its response.
    BEHIND_LOG_START = "behind_log_start"
    """The leader has deleted the records that the follower needs next."""
    BEYOND_LOG_END = "beyond_log_end"
    """The follower's log is empty, and starts after the end of the leader's."""
    NO_EPOCH = "no_epoch"
    """The follower's log is empty, so it has no epoch to compare. The leader's may have been rewritten below it."""
    LEFT_OVER = "left_over"
    """The log is from an earlier assignment, and may have a key whose tombstone has been compacted away since."""
    LOST_TOMBSTONE = "lost_tombstone"
    """The follower may have lost the end of its log, and with it a tombstone that has been compacted away since."""
    LOST_COPIES = "lost_copies"
    """The follower of a coordinator's log has deleted old records, and an election may have lost their copies."""
    UNKNOWN = "unknown"
    """The leader runs another release, and has named no reason that this release knows."""

    # The follower finds these reasons.
    COMPACTED_BY_LOST_RECORDS = "compacted_by_lost_records"
    """Compaction may have replaced a key's old record by a newer one, and a leader without that one was then elected.

    If the follower only truncated the newer record, it would have no record of the key, unlike the leader.
    """
    DIVERGED_BEFORE_START = "diverged_before_start"
    """An election has lost records, and the leader has deleted the offset at which the logs diverge.

    It names its log start offset instead, so a truncation would keep some of the lost records.
    """
    UNVERIFIABLE = "unverifiable"
    """The log ends with uncommitted records of an earlier leader, and the leader has deleted those offsets.

    The leader has deleted their epochs too, and reports no divergence. If its records were different, the follower has
    the wrong producer state, such as a transaction whose marker it will never get.
    """
    INSIDE_BATCH = "inside_batch"
    """The follower's log is empty and starts inside a batch, as it can after DeleteRecords and a power cut."""


_BY_NAME = {reason.value: reason for reason in Discard}


class Wait(enum.Enum):
    """Why the leader can neither serve a follower nor make it discard its log yet. The follower retries."""

    FOR_ASSIGNMENT = enum.auto()
    """The follower is not a replica, so compaction has kept no tombstone for it."""
    FOR_REGISTRATION = enum.auto()
    """The leader has not read the follower's registration, which tells whether it may have lost records."""
    FOR_SYNC = enum.auto()
    """The leader must sync its log first, because the follower's records may be the only synced ones."""
    FOR_REPAIR = enum.auto()
    """The leader does not know the epochs of its damaged batches, and the follower may have their only copies."""


class Log(Protocol):
    """The properties of a `PartitionLog` that the decision reads."""

    was_compacted: bool
    clean_offset: int
    is_verified: bool

    @property
    def leader_epochs(self) -> LeaderEpochs: ...
    @property
    def first_offset(self) -> int: ...
    @property
    def log_start_offset(self) -> int: ...
    @property
    def log_end_offset(self) -> int: ...
    @property
    def flushed_offset(self) -> int: ...
    @property
    def size_bytes(self) -> int: ...
    @property
    def is_compacted(self) -> bool: ...

    def has_every_offset(self, begin: int, end: int) -> bool: ...


@dataclass(slots=True)
class FollowerFetch:
    """A follower's request for one partition, and what the leader knows about it.

    Attributes:
        is_diverging: The leader epochs show that the follower's log is not a prefix of the leader's.
        is_internal: The partition is the log of a group or transaction coordinator.
        intact_since: The broker epoch since which the follower has lost no records, or None if the leader has not read
            its current registration.
    """

    follower: int
    broker_epoch: int
    asked: FetchPartition
    is_diverging: bool
    is_internal: bool
    intact_since: int | None


def must_discard(partition: Partition, log: Log, received: FollowerFetch | PartitionData) -> Discard | Wait | None:
    """Return why the follower must discard its log, why the decision has to wait, or None if it keeps its log.

    `partition` and `log` are the caller's own replica. A leader passes the follower's request as `received`, and a
    follower passes the leader's response. Only a leader is ever told to wait. The function changes nothing.
    """
    if isinstance(received, FollowerFetch):
        return _at_leader(partition, log, received)
    return _at_follower(partition, log, received)


def _at_leader(partition: Partition, log: Log, fetch: FollowerFetch) -> Discard | Wait | None:
    follower, asked = fetch.follower, fetch.asked
    if fetch.is_diverging and not log.is_verified:
        return Wait.FOR_REPAIR
    if fetch.is_diverging:
        # The follower truncates its log, and may find that it must discard it.
        return _wait_for_sync(partition, log) if partition.predates_loss(follower) else None
    if asked.fetch_offset <= log.log_start_offset:
        return Discard.BEHIND_LOG_START if asked.fetch_offset < log.first_offset else None
    if follower not in partition.maximal_isr:
        if asked.last_fetched_epoch < 0 and (reason := _without_epoch(partition, fetch)):
            return reason
        if log.is_compacted and partition.is_new_follower(follower):
            return Discard.LEFT_OVER
        if fetch.is_internal and asked.log_start_offset > log.log_start_offset and partition.predates_loss(follower):
            return _wait_for_sync(partition, log) or Discard.LOST_COPIES
    if log.is_compacted:
        if follower not in partition.assignment.replicas:
            return Wait.FOR_ASSIGNMENT
        if partition.is_first_fetch(follower, fetch.broker_epoch) and (lost := _lost_tombstone(partition, log, fetch)):
            return lost
    return Discard.BEYOND_LOG_END if asked.fetch_offset > log.log_end_offset else None


def _without_epoch(partition: Partition, fetch: FollowerFetch) -> Discard | Wait | None:
    """Decide about an empty log outside the ISR.

    An eligible leader replica that has lost nothing ends at a committed offset, like an ISR member whose records have
    all expired. If it started again at an earlier offset and were elected, committed offsets would be used twice.
    """
    if partition.state is None or fetch.follower not in (partition.state.elr or ()):
        return Discard.NO_EPOCH
    if fetch.intact_since is None:
        return Wait.FOR_REGISTRATION
    return None if fetch.intact_since <= partition.last_in_sync_epoch(fetch.follower) else Discard.NO_EPOCH


def _lost_tombstone(partition: Partition, log: Log, fetch: FollowerFetch) -> Discard | Wait | None:
    """Decide about the first fetch of a compacted log, whose follower may have restarted with a shorter log."""
    if fetch.intact_since is not None and fetch.intact_since <= partition.last_in_sync_epoch(fetch.follower):
        return None
    # The leader's log was either compacted here, which syncs it, or copied from a compacted one.
    is_cleaned_here = fetch.asked.fetch_offset < log.clean_offset
    if not is_cleaned_here and log.has_every_offset(fetch.asked.fetch_offset, partition.epoch_start_offset):
        return None
    if fetch.intact_since is None:
        return Wait.FOR_REGISTRATION
    return Discard.LOST_TOMBSTONE if is_cleaned_here else _wait_for_sync(partition, log) or Discard.LOST_TOMBSTONE


def _wait_for_sync(partition: Partition, log: Log) -> Wait | None:
    """Return FOR_SYNC unless the leader's log is synced up to the start of its leader epoch."""
    return Wait.FOR_SYNC if log.flushed_offset < partition.epoch_start_offset else None


def _at_follower(partition: Partition, log: Log, data: PartitionData) -> Discard | None:
    if data.discard_reason is not None:
        return _BY_NAME.get(data.discard_reason, Discard.UNKNOWN)
    if data.error_code:
        return Discard.UNKNOWN if data.error_code == ErrorCode.OFFSET_OUT_OF_RANGE else None
    if data.diverging_epoch is not None:
        if not partition.predates_loss(partition.broker_id):
            return None
        if log.was_compacted:
            return Discard.COMPACTED_BY_LOST_RECORDS
        is_deleted = log.first_offset < data.diverging_epoch.end_offset <= data.log_start_offset
        return Discard.DIVERGED_BEFORE_START if is_deleted else None
    is_end_deleted = partition.high_watermark < log.log_end_offset <= data.log_start_offset
    if is_end_deleted and log.leader_epochs.latest < partition.leader_epoch:
        return Discard.UNVERIFIABLE
    if data.records and not log.size_bytes and _batch_start(data, log.log_end_offset) < log.log_end_offset:
        return Discard.INSIDE_BATCH
    return None


def _batch_start(data: PartitionData, offset: int) -> int:
    """Return the base offset of the response's first batch if that batch contains `offset`, and otherwise `offset`."""
    for header, _ in islice(batches(data.records), 1):  # type: ignore[arg-type]
        if header.base_offset < offset <= header.last_offset:
            return header.base_offset
    return offset


def restart_offset(reason: Discard, log: Log, data: PartitionData) -> int:
    """Return the offset at which a follower's log restarts after the response `data` has made it discard the log."""
    match reason:
        case Discard.COMPACTED_BY_LOST_RECORDS | Discard.DIVERGED_BEFORE_START:
            return 0
        case Discard.UNVERIFIABLE:
            return log.log_end_offset
        case Discard.INSIDE_BATCH:
            return _batch_start(data, log.log_end_offset)
    return data.log_start_offset
