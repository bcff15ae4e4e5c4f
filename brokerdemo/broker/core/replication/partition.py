"""The replication state machine of one replica: its role, the high watermark and the in-sync replicas (ISR).

The broker does the I/O and reports log end offsets. This machine decides which records are committed, which appends to
acknowledge, and which ISR change to write to the partition's state znode.

    state znode  --apply_state-->       role, leader epoch
    own append   --appended-->          high watermark, acknowledgements
    a fetch      --follower_fetched-->  high watermark, acknowledgements, a follower that joins the ISR
    the clock    --isr_change-->        a follower that leaves the ISR, a successor that is ready (`handover.py`)

The safety of acknowledged records depends on these invariants:

* The high watermark is the lowest log end offset in the *maximal* ISR: the persisted ISR plus any additions whose write
  is in flight. It never decreases. A removal counts only after its write has succeeded.
* The leader learns a follower's log end offset only from a fetch in the current leader epoch.
* The ISR is changed by compare-and-set, so a deposed leader cannot shrink it and commit alone.
* Nothing is committed while fewer than `min.insync.replicas` are in sync (KAFKA-15583), or while the stored state
  has eligible leader replicas. These therefore have every committed record, even if the setting has changed since.
* An ISR write is conditional on the assignment that the leader has read, and never adds a replica that is being
  removed. A follower joins only after it has read that assignment too, because an older one may yet make it delete
  its log. No ISR therefore includes a broker that has deleted its log.
* A follower joins only with a fetch that it sent after reading the current version of the state znode. The controller
  removes followers within a leader epoch, so the epoch does not reveal a fetch from before that. A dead broker never
  reads its removal, a stopping one then fetches no more, and a restarted one has another broker epoch (KIP-903).
* While `flush.messages` requires a sync, only the synced part of the leader's log counts. Followers pause fetching
  until they have synced, so the same holds for their logs.
* A successor is reported as ready only if it has every *unreplicated* record: one that was written without acks=all.
  No such record is appended from the start of that write until a state without a ready successor is known.

Kafka counterpart: Partition.scala and DelayedProduce.
"""

import enum
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from heapq import heappop, heappush
from itertools import count

from brokerdemo.broker.core.replication.damage import OwnDamage
from brokerdemo.broker.core.replication.handover import SuccessorSearch
from brokerdemo.broker.core.replication.leader_epochs import LeaderEpochs
from brokerdemo.broker.znodes import Handover, LogEnd, PartitionState, ReplicaAssignment
from brokerdemo.kafka.api.produce import ACKS_ALL
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.min_isr import effective_min_isr, eligible_replicas

UNKNOWN = -1
FIRST_FETCH_GRACE = 5  # times replica.lag.time.max.ms
REPORTED_EPOCHS_MAX = 10  # in a log end report, which must keep the state znode small
NOT_ASSIGNED = ReplicaAssignment(())

type Acknowledge = Callable[[ErrorCode], None]
"""A callback for an append with acks=all. It is called once: with NONE when the records are committed, or an error."""


class Role(enum.Enum):
    """A replica's role. NONE if the partition has no leader, or its leader is an earlier incarnation of this broker."""

    NONE = "none"
    LEADER = "leader"
    FOLLOWER = "follower"


@dataclass(frozen=True, slots=True)
class IsrChange:
    """A conditional write of the partition's state znode: store `state` if its data version is still `version`."""

    state: PartitionState
    version: int
    keeps_isr: bool = False


class WriteStatus(enum.Enum):
    """The progress of a pending write. The write ends when it succeeds, or when a newer state is read.

    IN_FLIGHT --isr_not_written--> FAILED --apply_state, same version--> RETRY_DUE --isr_change--> IN_FLIGHT

    A write of an earlier registration never gets a reply, so a new broker epoch also leads to RETRY_DUE.
    """

    IN_FLIGHT = "in flight"
    FAILED = "failed"
    RETRY_DUE = "retry due"


@dataclass(slots=True)
class PendingWrite:
    """The latest write on the current version of the state znode.

    An earlier write on that version may still be executed if it got no reply. `members` therefore holds everyone who
    is in the stored ISR, or in the ISR of any of these writes. `names_successor` is True if any of them reports a
    successor as ready.
    """

    change: IsrChange
    members: tuple[int, ...]
    names_successor: bool
    status: WriteStatus = WriteStatus.IN_FLIGHT


@dataclass(slots=True)
class Remote:
    """The leader's view of one follower in the current leader epoch."""

    caught_up_ms: int  # when it last held every record that the leader had
    broker_epoch: int = UNKNOWN
    topic_version: int = UNKNOWN  # of the topic's znode, as the follower had read it
    state_version: int = UNKNOWN  # the same for the state znode
    log_end_offset: int = UNKNOWN
    fetched_ms: int = UNKNOWN
    leader_end_offset: int = UNKNOWN  # the leader's log end offset at the last fetch


@dataclass(slots=True)
class ReplicationSettings:
    """The values of `min.insync.replicas` and `replica.lag.time.max.ms`, shared by the partitions of a topic."""

    min_insync_replicas: int
    replica_lag_time_max_ms: int


@dataclass(slots=True)
class Partition:
    """The replication state of one replica. Initialize `high_watermark` from the checkpoint, or to 0 for a new log."""

    broker_id: int
    settings: ReplicationSettings
    high_watermark: int = 0
    log_end_offset: int = 0
    flushed_offset: int | None = None  # how far the log is synced, while flush.messages demands a sync
    role: Role = Role.NONE
    leader: int = UNKNOWN
    leader_epoch: int = UNKNOWN
    epoch_start_offset: int = 0  # the leader's log end offset when its epoch began
    unreplicated_end_offset: int = 0  # the end of the records that this or an earlier leader took without acks=all
    is_leaving: bool = False  # the leader is about to exit, so only followers with these records count as in sync
    state: PartitionState | None = None
    version: int = UNKNOWN
    assignment: ReplicaAssignment = NOT_ASSIGNED
    topic_version: int = UNKNOWN  # the data version of the topic's znode, which holds the assignment
    broker_epoch: int = UNKNOWN
    live: Mapping[int, int] = field(default_factory=dict)  # broker epoch of each live broker
    heard_ms: Mapping[int, int] = field(default_factory=dict)  # when each broker last sent a fetch request
    acknowledgements: list[tuple[Acknowledge, ErrorCode]] = field(default_factory=list)  # ready for the broker to call
    _remotes: dict[int, Remote] = field(default_factory=dict)
    # A heap of the end offset, the number of the append, its callback, and whether it outlasts a small ISR.
    _unacknowledged: list[tuple[int, int, Acknowledge, bool]] = field(default_factory=list)
    _append_numbers: Iterator[int] = field(default_factory=count)
    _pending: PendingWrite | None = None
    _search: SuccessorSearch | None = None
    _ticked_ms: int = UNKNOWN
    damage: OwnDamage = field(init=False)

    def __post_init__(self) -> None:
        self.damage = OwnDamage(self.broker_id)

    # --- the state znode

    def apply_state(
        self, state: PartitionState, version: int, assignment: ReplicaAssignment, broker_epoch: int, now_ms: int
    ) -> bool:
        """Apply the partition's state znode. Return True if the leader epoch or this replica's role has changed.

        `version` is the znode's data version, and `broker_epoch` is this broker's current epoch. After a change, a
        leader must record `epoch_start_offset` in its log before appending, and a follower must compare epochs with the
        new leader before replicating.
        """
        others = [b for b in assignment.replicas if b != self.broker_id]
        if self.role is Role.LEADER and assignment != self.assignment:
            # A replica being added may have been assigned before, and have deleted its log since.
            known = {b: remote for b, remote in self._remotes.items() if b not in assignment.adding}
            self._remotes = {b: known.get(b) or Remote(now_ms) for b in others}
        self.assignment = assignment
        new_registration = broker_epoch != self.broker_epoch
        self.broker_epoch = broker_epoch
        if version < self.version:
            return False
        if version > self.version:
            self._pending = None
        elif self._pending is not None and (new_registration or self._pending.status is WriteStatus.FAILED):
            self._pending.status = WriteStatus.RETRY_DUE
        if version == self.version and not new_registration:
            return False
        new_epoch = state.leader_epoch > self.leader_epoch
        self.state, self.version = state, version
        role = self._role_in(state)
        if not new_epoch and role is self.role:
            self._advance_high_watermark()  # only the ISR has changed
            return False
        self.leader, self.leader_epoch = state.leader, state.leader_epoch
        self._search = None
        if role is Role.LEADER:
            self.epoch_start_offset = self.log_end_offset
            if self.role is not Role.LEADER:
                self.unreplicated_end_offset = self.log_end_offset  # a log does not tell the `acks` of its records
            # A leader re-elected in a new epoch keeps its pending acknowledgements: the records are still in its log.
            self._remotes = {b: Remote(now_ms) for b in others}
            self.role = role
            self._advance_high_watermark()
        else:
            self.role = role
            self._remotes = {}
            if role is Role.NONE:
                self.fail_unacknowledged()
        return True

    def _role_in(self, state: PartitionState) -> Role:
        if state.leader == self.broker_id:
            # If the state predates this broker's restart, the controller is about to replace it.
            current = state.broker_epochs.get(self.broker_id, self.broker_epoch) == self.broker_epoch
            return Role.LEADER if current else Role.NONE
        return Role.FOLLOWER if state.leader != UNKNOWN else Role.NONE

    def has_outdated_leader(self, broker_epoch: int) -> bool:
        """Return True if the leader's broker, now at `broker_epoch`, has restarted since it was elected."""
        return self.state is not None and self.state.broker_epochs.get(self.leader, broker_epoch) < broker_epoch

    def apply_settings(self, settings: ReplicationSettings) -> None:
        """Apply changed settings. A lower `min.insync.replicas` may commit waiting records."""
        self.settings = settings
        self._advance_high_watermark()

    def stand_down(self) -> None:
        """Give up the current role and fail all pending acknowledgements, because the replica is being removed."""
        self.role = Role.NONE
        self.fail_unacknowledged()

    # --- request validation

    def leader_error(self, current_leader_epoch: int) -> ErrorCode:
        """Return NONE if this replica may serve a request as the leader, otherwise the error.

        An epoch of -1 is unchecked.
        """
        if current_leader_epoch != UNKNOWN:
            if current_leader_epoch < self.leader_epoch:
                return ErrorCode.FENCED_LEADER_EPOCH
            if current_leader_epoch > self.leader_epoch:
                return ErrorCode.UNKNOWN_LEADER_EPOCH
        return ErrorCode.NONE if self.role is Role.LEADER else ErrorCode.NOT_LEADER_OR_FOLLOWER

    def produce_error(self, acks: int) -> ErrorCode:
        """Return NONE if records may be appended with this `acks` value, otherwise the error code."""
        if self.role is not Role.LEADER or (acks != ACKS_ALL and self.holds_unreplicated):
            return ErrorCode.NOT_LEADER_OR_FOLLOWER
        if acks == ACKS_ALL and not self.can_commit:
            return ErrorCode.NOT_ENOUGH_REPLICAS
        return ErrorCode.NONE

    def latest_offset(self) -> int | None:
        """Return the high watermark, or None until a new leader has committed the records that it started with.

        Until then the old leader may have reported a higher offset, and offsets must not go backwards (KIP-207).
        """
        return self.high_watermark if self.high_watermark >= self.epoch_start_offset else None

    @property
    def isr(self) -> tuple[int, ...]:
        """The persisted ISR."""
        return self.state.isr if self.state is not None else ()

    @property
    def maximal_isr(self) -> tuple[int, ...]:
        """The persisted ISR plus the members that a write in flight may already have added."""
        return self.isr if self._pending is None else self._pending.members

    @property
    def min_insync_replicas(self) -> int:
        """The effective `min.insync.replicas`."""
        return effective_min_isr(self.settings.min_insync_replicas, self.assignment.original, self.assignment.target)

    @property
    def can_commit(self) -> bool:
        """True if at least `min.insync.replicas` are in sync."""
        return len(self.isr) >= self.min_insync_replicas

    @property
    def has_unacknowledged(self) -> bool:
        """True while a write with `acks=all` waits for its records to be committed."""
        return bool(self._unacknowledged)

    def lagging_followers(self) -> list[int]:
        """Return the leader's in-sync followers whose latest fetch offset is not above the high watermark."""
        ahead = {broker for broker, remote in self._remotes.items() if remote.log_end_offset > self.high_watermark}
        return sorted(set(self.maximal_isr) - ahead - {self.broker_id})

    def followers_at(self, offset: int) -> list[int]:
        """Return the leader's in-sync followers whose logs have reached `offset`, the most caught-up one first."""
        progress = [
            (remote.log_end_offset, self._caught_up_ms(broker, remote), broker)
            for broker, remote in self._remotes.items()
            if broker in self.isr and remote.log_end_offset >= max(offset, 0)
        ]
        return [broker for *_, broker in sorted(progress, reverse=True)]

    # --- the leader's log and its followers

    def appended(self, log_end_offset: int, acks: int = ACKS_ALL) -> None:
        """Record the leader's new log end offset after an append with this `acks` value."""
        if acks != ACKS_ALL:
            self.unreplicated_end_offset = log_end_offset
        for replica, remote in self._remotes.items():
            remote.caught_up_ms = self._caught_up_ms(replica, remote)
        self.log_end_offset = log_end_offset
        self._advance_high_watermark()

    def flushed(self, offset: int | None) -> None:
        """Commit nothing from `offset` on, because it is not synced yet. Pass None if no sync is required."""
        if offset != self.flushed_offset:
            self.flushed_offset = offset
            self._advance_high_watermark()

    def wait_for(self, end_offset: int, acknowledge: Acknowledge, *, outlasts_small_isr: bool = False) -> None:
        """Queue `acknowledge` until all records before `end_offset` are committed, or can no longer be.

        If the ISR falls below its minimum, it gets NOT_ENOUGH_REPLICAS_AFTER_APPEND, although the records may be
        committed later. With `outlasts_small_isr` it keeps waiting instead, as in Kafka.
        """
        assert self.role is Role.LEADER, "only a leader acknowledges"
        heappush(self._unacknowledged, (end_offset, next(self._append_numbers), acknowledge, outlasts_small_isr))
        self._advance_high_watermark()

    def follower_fetched(
        self,
        replica: int,
        broker_epoch: int,
        offset: int,
        now_ms: int,
        topic_version: int = UNKNOWN,
        state_version: int = UNKNOWN,
    ) -> None:
        """Record that a follower has all records before `offset`. The caller must have checked `leader_error`."""
        remote = self._remotes.get(replica)
        if remote is None or broker_epoch < remote.broker_epoch:
            return  # not a known replica, or an earlier incarnation of that broker (KIP-903)
        if offset >= self.log_end_offset:
            remote.caught_up_ms = now_ms
        elif remote.leader_end_offset != UNKNOWN and offset >= remote.leader_end_offset:
            # It has reached the log end as of its previous fetch. Under steady load it never reaches the current end.
            remote.caught_up_ms = max(remote.caught_up_ms, remote.fetched_ms)
        remote.broker_epoch, remote.log_end_offset = broker_epoch, offset
        remote.topic_version, remote.state_version = topic_version, state_version
        remote.fetched_ms, remote.leader_end_offset = now_ms, self.log_end_offset
        self._advance_high_watermark()

    def is_new_follower(self, replica: int) -> bool:
        """Return True if a reassignment is adding this follower, and none of its fetches has been recorded yet."""
        remote = self._remotes.get(replica)
        return replica in self.assignment.adding and remote is not None and remote.log_end_offset == UNKNOWN

    def is_catching_up(self, replica: int, offset: int) -> bool:
        """Return True if a follower that fetches at `offset` is not in the ISR, and needs another fetch to join it."""
        if replica in self.maximal_isr:
            return False
        if (remote := self._remotes.get(replica)) is not None:  # a new follower may read its assignment first
            offset = max(offset, remote.log_end_offset)
        return offset < max(self.high_watermark, self.epoch_start_offset)

    def is_first_fetch(self, replica: int, broker_epoch: int) -> bool:
        """Return True if no fetch with this broker epoch has been recorded in the current leader epoch."""
        remote = self._remotes.get(replica)
        return remote is not None and remote.broker_epoch < broker_epoch

    def predates_loss(self, replica: int) -> bool:
        """Return True if a follower has not been in sync since an election that may have lost committed records."""
        return self.state is not None and self.state.predates_loss(replica)

    def last_in_sync_epoch(self, replica: int) -> int:
        """Return the broker epoch with which a follower is or last was in the ISR, or -1."""
        assert self.state is not None
        return self.state.last_in_sync_epoch(replica)

    def is_level(self, replica: int) -> bool:
        """Return whether further fetches of this follower can change nothing until the log grows.

        That is so if it has every record, and is in the ISR or eligible for it. Eligibility needs the registration of
        the follower's broker, which the leader may read only after the first fetch. A successor is not level while a
        handover waits for its next fetch.
        """
        if self._search is not None and self._search.awaits_fetch(replica, self.heard_ms):
            return False
        remote = self._remotes.get(replica)
        if remote is None or remote.log_end_offset != self.log_end_offset:
            return False
        return replica in self.isr or self.live.get(replica) == remote.broker_epoch

    def _caught_up_ms(self, replica: int, remote: Remote) -> int:
        """Return the last time at which a follower had all of the leader's records.

        An incremental fetch omits unchanged partitions and so confirms their positions. A follower that has everything
        is therefore caught up as of its latest request, until the leader appends.
        """
        heard_ms = self.heard_ms.get(replica, UNKNOWN)
        if remote.log_end_offset == self.log_end_offset:
            return max(remote.caught_up_ms, heard_ms)
        if remote.log_end_offset == UNKNOWN and self.high_watermark == self.log_end_offset and replica in self.isr:
            # It has not seen this epoch yet, perhaps because of thousands of others, but it is holding up no record.
            grace_ms = FIRST_FETCH_GRACE * self.settings.replica_lag_time_max_ms
            return max(remote.caught_up_ms, min(heard_ms, remote.caught_up_ms + grace_ms))
        return remote.caught_up_ms

    def copied(self, log_end_offset: int, leader_high_watermark: int) -> None:
        """Record a follower's log end offset after an append or truncation, and the leader's high watermark.

        Records that this replica appended as a former leader are acknowledged once the new leader has committed them.
        The high watermark decreases only if the leader has lost data.
        """
        self.log_end_offset = log_end_offset
        self.high_watermark = min(max(self.high_watermark, leader_high_watermark), log_end_offset)
        if self._unacknowledged:
            self._acknowledge(self.high_watermark)
            self.fail_unacknowledged(behind_offset=log_end_offset)

    def _advance_high_watermark(self) -> None:
        """Advance the high watermark to the lowest log end offset in the maximal ISR, and queue acknowledgements.

        Below `min.insync.replicas` it stays where it is.
        """
        if self.role is not Role.LEADER or self.state is None:
            return
        lowest = self.log_end_offset if self.flushed_offset is None else self.flushed_offset
        for member in self.maximal_isr:
            if member != self.broker_id:
                remote = self._remotes.get(member)
                lowest = min(lowest, remote.log_end_offset if remote is not None else UNKNOWN)
        if lowest > self.high_watermark and self.can_commit and not self.state.elr:
            self.high_watermark = lowest
        self._acknowledge(self.high_watermark)
        if lowest > self.high_watermark and not self.can_commit:
            self._fail_for_small_isr(lowest)

    def _fail_for_small_isr(self, up_to_offset: int) -> None:
        appends, self._unacknowledged = sorted(self._unacknowledged), []
        for append in appends:
            end_offset, _, acknowledge, outlasts_small_isr = append
            if outlasts_small_isr or end_offset > up_to_offset:
                self._unacknowledged.append(append)  # sorted, and so still a heap
            else:
                self.acknowledgements.append((acknowledge, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND))

    def _acknowledge(self, up_to_offset: int) -> None:
        while self._unacknowledged:
            end_offset, _, acknowledge, _ = self._unacknowledged[0]
            if end_offset > up_to_offset:
                return
            heappop(self._unacknowledged)
            self.acknowledgements.append((acknowledge, ErrorCode.NONE))

    def fail_unacknowledged(self, behind_offset: int = -1) -> None:
        """Fail the pending acknowledgements of the appends that end after `behind_offset`; by default, all of them."""
        appends = sorted(self._unacknowledged)
        kept = sum(end_offset <= behind_offset for end_offset, *_ in appends)
        self._unacknowledged = appends[:kept]  # sorted, and so still a heap
        for _, _, acknowledge, _ in appends[kept:]:
            self.acknowledgements.append((acknowledge, ErrorCode.NOT_LEADER_OR_FOLLOWER))

    # --- handovers

    @property
    def awaited_successors(self) -> tuple[int, ...]:
        """The followers that the controller has asked the leader to hand over to, unless one of them is ready."""
        handover = None if self.state is None else self.state.handover
        return () if handover is None or handover.ready is not None else handover.successors

    @property
    def holds_unreplicated(self) -> bool:
        """True while the leader appends only with acks=all, because a successor is catching up or may be elected."""
        if self.role is not Role.LEADER or self.state is None or self.state.handover is None:
            return False
        is_reporting = self._pending is not None and self._pending.names_successor
        is_waiting = self._search is not None and self._search.holds_writes
        return self.state.handover.ready is not None or is_reporting or is_waiting

    def has_unreplicated(self, replica: int) -> bool:
        """Return True if a follower is known to have every record that was written without acks=all."""
        if replica in self.isr and self.high_watermark >= self.unreplicated_end_offset:
            return True
        remote = self._remotes.get(replica)
        if remote is None:
            return False
        if remote.log_end_offset >= self.unreplicated_end_offset:
            return True
        # A follower that has reached a hole in this log can get nothing more, so the furthest one has to do.
        furthest = max((each.log_end_offset for b, each in self._remotes.items() if b in self.isr), default=0)
        return self.damage.is_missing(remote.log_end_offset) and remote.log_end_offset >= furthest

    def lacking_unreplicated(self) -> list[int]:
        """Return the leader's in-sync followers whose election could lose a record written without acks=all."""
        return [b for b in self.maximal_isr if b != self.broker_id and not self.has_unreplicated(b)]

    def _find_successor(self, now_ms: int) -> int | None:
        """Advance the handover, if there is one, and return the successor to report as ready."""
        successors = self.awaited_successors
        if not successors:
            self._search = None
            return None
        if self._search is None or self._search.successors != successors:
            self._search = SuccessorSearch(successors, now_ms)
        return self._search.advance(now_ms, self.heard_ms, self.has_unreplicated)

    # --- the ISR

    def tick(self, now_ms: int) -> None:
        """Detect pauses of this process. Call it several times per `replica.lag.time.max.ms`."""
        if self._ticked_ms != UNKNOWN and now_ms - self._ticked_ms > self.settings.replica_lag_time_max_ms / 2:
            # This process was paused, so its followers are not to blame for the lag: restart their timers.
            for remote in self._remotes.values():
                remote.caught_up_ms = now_ms
        self._ticked_ms = now_ms

    def isr_change(self, now_ms: int, has_log_start: Callable[[int], bool] = lambda _: True) -> IsrChange | None:
        """Return the ISR write to start, or None. It stays in flight until it is confirmed or a newer state is read.

        A write that got no reply may still be executed. A second write on the same version resolves this, because at
        most one of the two can succeed.

        `has_log_start` tells whether a follower has reached the leader's log start offset. Until then it may not join,
        because it would serve deleted records if it were elected.

        During a handover, this call also begins and ends the holding of writes, and reports the ready successor.
        """
        if self.role is not Role.LEADER or self.state is None:
            return None
        ready = self._find_successor(now_ms)
        if not self._may_write:
            return None
        oldest_ms = now_ms - self.settings.replica_lag_time_max_ms
        before = self.state.isr
        members = {self.broker_id}
        for replica, remote in self._remotes.items():
            if self.is_leaving and not self.has_unreplicated(replica):
                continue
            if self._caught_up_ms(replica, remote) >= oldest_ms and (
                replica in before or (self._may_join(replica, remote) and has_log_start(replica))
            ):
                members.add(replica)
        has_obsolete_elr = bool(self.state.elr) and self.can_commit  # `min.insync.replicas` was lowered
        reported = self.state
        if ready is not None:
            reported = replace(reported, handover=Handover(self.awaited_successors, ready))
        if members == set(before) and self._pending is None and not has_obsolete_elr:
            return None if ready is None else self._begin_write(reported, keeps_isr=True)
        isr = tuple(b for b in self.assignment.replicas if b in members)
        epochs = {b: epoch for b, epoch in self.state.broker_epochs.items() if b in members}
        epochs |= {b: self._remotes[b].broker_epoch for b in isr if b not in before}
        state = reported.with_isr(isr, epochs, self.assignment.replicas)
        if state.elr is not None:
            # A replica that a reassignment adds is not eligible, because it may have to discard its log.
            elr = eligible_replicas((*state.elr, *before), isr, self.assignment.original, self.min_insync_replicas)
            state = replace(state, elr=elr)
        return self._begin_write(state)

    def damage_report(self) -> IsrChange | None:
        """Return the write that brings this replica's report of damage up to date, if one is due; see `damage.py`."""
        if self.state is None or (state := self.damage.report(self.state, self.assignment)) is None:
            return None
        return self._begin_write(state, keeps_isr=True) if self._may_write else None

    def log_end_report(self, epochs: LeaderEpochs) -> IsrChange | None:
        """Return the write that reports this log's end, if the controller has asked for it; see `log_recovery`.

        `epochs` are those of the log's records. The log cannot change while the partition has no leader.
        """
        state = self.state
        if state is None or state.log_ends is None or state.leader != UNKNOWN:
            return None
        report = self.log_end(epochs)
        if state.log_ends.get(self.broker_id) == report or not self._may_write:
            return None
        return self._begin_write(replace(state, log_ends={**state.log_ends, self.broker_id: report}))

    def log_end(self, epochs: LeaderEpochs) -> LogEnd:
        """Return the description of this replica's log, whose records have these leader epochs.

        The epochs of the uncommitted records let an election rule out a last epoch that committed nothing. They are
        left out if that epoch has committed records and no election since may have lost them. A log that diverges from
        this one can then only be outdated, such as a restored backup.
        """
        loss_epoch = 0 if self.state is None else self.state.loss_epoch
        if epochs.entries and epochs.entries[-1].start_offset < self.high_watermark and loss_epoch <= epochs.latest:
            return LogEnd(self.broker_epoch, epochs.latest, self.log_end_offset)
        uncommitted = LeaderEpochs(epochs.entries[-REPORTED_EPOCHS_MAX:])
        uncommitted.advance_start_to(self.high_watermark)
        uncommitted.truncate_to(self.log_end_offset)
        return LogEnd(self.broker_epoch, epochs.latest, self.log_end_offset, tuple(uncommitted.entries))

    @property
    def _may_write(self) -> bool:
        return self._pending is None or self._pending.status is WriteStatus.RETRY_DUE

    def _begin_write(self, state: PartitionState, *, keeps_isr: bool = False) -> IsrChange:
        change = IsrChange(state, self.version, keeps_isr)
        members = tuple(dict.fromkeys((*self.maximal_isr, *state.isr)))
        has_named_successor = self._pending is not None and self._pending.names_successor
        self._pending = PendingWrite(change, members, has_named_successor or state.ready_successor is not None)
        return change

    def _may_join(self, replica: int, remote: Remote) -> bool:
        """Return True if a follower may join the ISR.

        It must have read the current state and assignment and not be leaving it, must have the current broker epoch,
        and must have reached both the high watermark and the start offset of the leader epoch. If its log is damaged,
        those of all members must be too.
        """
        assert self.state is not None
        return (
            remote.topic_version >= self.topic_version
            and remote.state_version >= self.version
            and replica not in self.assignment.removing
            and not (replica in self.state.damaged and self.state.has_whole_member)
            and remote.log_end_offset >= max(self.high_watermark, self.epoch_start_offset)
            and remote.broker_epoch != UNKNOWN
            and remote.broker_epoch == self.live.get(replica)
        )

    def isr_written(self, change: IsrChange) -> None:
        """Record that this write succeeded, so that the next version of the state znode holds its state."""
        if change.version < self.version:
            return  # the watch has already delivered this state
        self.state, self.version, self._pending = change.state, change.version + 1, None
        self._advance_high_watermark()

    def isr_not_written(self, change: IsrChange) -> None:
        """Record that this write was rejected or its reply was lost. Ignore it unless it is the pending write.

        The caller must read the znode again and call `apply_state`. The maximal ISR keeps the members that may have
        been added.
        """
        if self._pending is not None and self._pending.change is change:
            self._pending.status = WriteStatus.FAILED
