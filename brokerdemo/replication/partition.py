"""The state machine of one replica of a partition: its role, the high watermark, the in-sync replicas (ISR).

The shell appends and reads; this machine is told how far the log reaches and says what follows: how far records are
committed, which appends to acknowledge, and which change of the ISR to write to the partition's state znode. Kafka
counterpart: Partition.scala and DelayedProduce.

    state znode  --apply_state-->       role, leader epoch
    own append   --appended-->          high watermark, acknowledgements
    a fetch      --follower_fetched-->  high watermark, acknowledgements, a follower that joins the ISR
    the clock    --isr_change-->        a follower that leaves the ISR

What acknowledged records rest on:

(1) The high watermark is the lowest log end offset among the *maximal* ISR: the one that is persisted, and additions
    whose write is under way. It never falls. A removal counts only after its write succeeded.
(2) A follower's log end offset is the offset of a fetch in this leader epoch, and nothing else.
(3) The ISR changes by compare-and-set on the version that was read. A leader that was deposed cannot shrink its ISR, so
    it cannot commit alone.
(4) With fewer than `min.insync.replicas` in sync nothing is committed (KAFKA-15583).
(5) The write of an ISR holds for the assignment that the leader has read, and takes in no replica that is to go. So no
    ISR ever names a broker that has deleted its log.
(6) While `flush.messages` demands a sync, the leader's own log counts only as far as it is synced. A follower does not
    fetch then, so (2) gives the same for its log.
"""

import enum
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from heapq import heappop, heappush
from itertools import count

from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.znodes import LogEnd, PartitionState, ReplicaAssignment

UNKNOWN = -1
ACKS_ALL = -1
FIRST_FETCH_GRACE = 5  # times replica.lag.time.max.ms
NOT_ASSIGNED = ReplicaAssignment(())

Acknowledge = Callable[[ErrorCode], None]
"""Called once for an append with acks=all: every in-sync replica has the records, or that cannot be."""


class Role(enum.Enum):
    """What this replica does. NONE: the partition has no leader, or the state names an earlier start of this broker."""

    NONE = "none"
    LEADER = "leader"
    FOLLOWER = "follower"


@dataclass(frozen=True, slots=True)
class IsrChange:
    """A write that a replica asks for: `state`, if the data version of the state znode is still `version`."""

    state: PartitionState
    version: int


@dataclass(slots=True)
class Remote:
    """What a leader knows of another replica in its present epoch."""

    caught_up_ms: int  # when it last held every record that the leader had
    broker_epoch: int = UNKNOWN
    log_end_offset: int = UNKNOWN
    fetched_ms: int = UNKNOWN
    leader_end_offset: int = UNKNOWN  # the leader's, at that fetch


@dataclass(slots=True)
class ReplicationSettings:
    """`min.insync.replicas` and `replica.lag.time.max.ms`; shared by partitions, and changed while they run."""

    min_insync_replicas: int
    replica_lag_time_max_ms: int


@dataclass(slots=True)
class Partition:
    """One replica. `high_watermark` is the one that it knew when the process ended, 0 for a new replica."""

    broker_id: int
    settings: ReplicationSettings
    high_watermark: int = 0
    log_end_offset: int = 0
    flushed_offset: int | None = None  # how far the log is synced, while flush.messages demands a sync
    role: Role = Role.NONE
    leader: int = UNKNOWN
    leader_epoch: int = UNKNOWN
    epoch_start_offset: int = 0  # where the log of a leader ended when its epoch began
    state: PartitionState | None = None
    version: int = UNKNOWN
    assignment: ReplicaAssignment = NOT_ASSIGNED
    broker_epoch: int = UNKNOWN
    live: Mapping[int, int] = field(default_factory=dict)  # broker epoch of each live broker
    heard_ms: Mapping[int, int] = field(default_factory=dict)  # when each broker last sent a fetch request
    acknowledgements: list[tuple[Acknowledge, ErrorCode]] = field(default_factory=list)  # due now
    _remotes: dict[int, Remote] = field(default_factory=dict)
    _unacknowledged: list[tuple[int, int, Acknowledge]] = field(default_factory=list)  # a heap, by end offset
    _append_numbers: Iterator[int] = field(default_factory=count)
    _written: IsrChange | None = None  # under way, or its outcome is unknown
    _may_have_joined: tuple[int, ...] = ()  # with that write, or with an earlier one that had no answer
    _unanswered: bool = False
    _offer_again: bool = False
    _ticked_ms: int = UNKNOWN

    # --- the state znode

    def apply_state(
        self, state: PartitionState, version: int, assignment: ReplicaAssignment, broker_epoch: int, now_ms: int
    ) -> bool:
        """Act on the state znode as read. True: a new leader epoch, or the end of a role; the shell has work to do.

        `version` is the znode's data version and `broker_epoch` this broker's present one. After a True, a leader's log
        has to note that its epoch begins at `epoch_start_offset` before anything is appended, and a follower has to
        compare epochs with the new leader before it copies records.
        """
        others = [b for b in assignment.replicas if b != self.broker_id]
        if self.role is Role.LEADER and assignment != self.assignment:
            # One that is being added may have been here before, and have deleted its log meanwhile.
            known = {b: remote for b, remote in self._remotes.items() if b not in assignment.adding}
            self._remotes = {b: known.get(b) or Remote(now_ms) for b in others}
        self.assignment = assignment
        new_registration = broker_epoch != self.broker_epoch
        self.broker_epoch = broker_epoch
        if version < self.version or (version == self.version and not new_registration):
            # Read again because a write had no answer, and nothing was written yet.
            self._offer_again = self._unanswered and version == self.version
            return False
        new_epoch = state.leader_epoch > self.leader_epoch
        self.state, self.version = state, version
        if self._written is not None and version > self._written.version:
            self._written, self._may_have_joined = None, ()
            self._unanswered = self._offer_again = False
        role = self._role_in(state)
        if not new_epoch and role is self.role:
            self._advance_high_watermark()  # the leader's own change of the ISR, or one that it does not lead
            return False
        self.leader, self.leader_epoch = state.leader, state.leader_epoch
        if role is Role.LEADER:
            self.epoch_start_offset = self.log_end_offset
            # A leader that goes on in a new epoch still acknowledges what it appended: it is still in its log.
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
            # A state from before this broker was away: the controller is about to write another one.
            current = state.broker_epochs.get(self.broker_id, self.broker_epoch) == self.broker_epoch
            return Role.LEADER if current else Role.NONE
        return Role.FOLLOWER if state.leader != UNKNOWN else Role.NONE

    def has_outdated_leader(self, broker_epoch: int) -> bool:
        """Return whether the state names an earlier start of the leader's broker, which has this broker epoch now."""
        return self.state is not None and self.state.broker_epochs.get(self.leader, broker_epoch) < broker_epoch

    def apply_settings(self, settings: ReplicationSettings) -> None:
        """Settings have changed; fewer in-sync replicas may be enough now."""
        self.settings = settings
        self._advance_high_watermark()

    def stand_down(self) -> None:
        """The replica is taken away from this broker, or the broker stops."""
        self.role = Role.NONE
        self.fail_unacknowledged()

    # --- what clients and followers may do

    def leader_error(self, current_leader_epoch: int) -> ErrorCode:
        """Whether this replica may answer a request for its leader. -1: the client names no epoch."""
        if current_leader_epoch != UNKNOWN:
            if current_leader_epoch < self.leader_epoch:
                return ErrorCode.FENCED_LEADER_EPOCH
            if current_leader_epoch > self.leader_epoch:
                return ErrorCode.UNKNOWN_LEADER_EPOCH
        return ErrorCode.NONE if self.role is Role.LEADER else ErrorCode.NOT_LEADER_OR_FOLLOWER

    def produce_error(self, acks: int) -> ErrorCode:
        """Whether records may be appended for a producer that asks for `acks`."""
        if self.role is not Role.LEADER:
            return ErrorCode.NOT_LEADER_OR_FOLLOWER
        if acks == ACKS_ALL and len(self.isr) < self.min_insync_replicas:
            return ErrorCode.NOT_ENOUGH_REPLICAS
        return ErrorCode.NONE

    def latest_offset(self) -> int | None:
        """The offset after the last committed record; None until a new leader has committed what it began with.

        Until then the old leader may have told consumers a higher one, and offsets must not go back (KIP-207).
        """
        return self.high_watermark if self.high_watermark >= self.epoch_start_offset else None

    @property
    def isr(self) -> tuple[int, ...]:
        """The persisted ISR."""
        return self.state.isr if self.state is not None else ()

    @property
    def maximal_isr(self) -> tuple[int, ...]:
        """The persisted ISR with the members that a write under way may already have added."""
        return tuple(dict.fromkeys((*self.isr, *self._may_have_joined)))

    @property
    def min_insync_replicas(self) -> int:
        """The setting, but never more than there are replicas, so that a topic of one replica can be written.

        While replicas move, those that come or go do not count.
        """
        settled = len(self.assignment.replicas) - len(self.assignment.adding)
        return min(self.settings.min_insync_replicas, settled, len(self.assignment.target))

    # --- the leader's log and its followers

    def appended(self, log_end_offset: int) -> None:
        """The leader's log reaches up to here now."""
        for replica, remote in self._remotes.items():
            remote.caught_up_ms = self._caught_up_ms(replica, remote)
        self.log_end_offset = log_end_offset
        self._advance_high_watermark()

    def flushed(self, offset: int | None) -> None:
        """Commit nothing from `offset` on until it is synced. None: no sync is required."""
        if offset != self.flushed_offset:
            self.flushed_offset = offset
            self._advance_high_watermark()

    def wait_for(self, end_offset: int, acknowledge: Acknowledge) -> None:
        """`acknowledge` is due once every record before `end_offset` is committed, or is not in the log any more."""
        assert self.role is Role.LEADER, "only a leader acknowledges"
        heappush(self._unacknowledged, (end_offset, next(self._append_numbers), acknowledge))
        self._advance_high_watermark()

    def follower_fetched(self, replica: int, broker_epoch: int, offset: int, now_ms: int) -> None:
        """A follower of this very leader epoch has every record before `offset`. The caller checked `leader_error`."""
        remote = self._remotes.get(replica)
        if remote is None or broker_epoch < remote.broker_epoch:
            return  # not assigned as far as this broker knows, or an earlier start of that broker (KIP-903)
        if offset >= self.log_end_offset:
            remote.caught_up_ms = now_ms
        elif offset >= remote.leader_end_offset != UNKNOWN:
            # It has what there was when it asked before: under steady load it never has everything.
            remote.caught_up_ms = max(remote.caught_up_ms, remote.fetched_ms)
        remote.broker_epoch, remote.log_end_offset = broker_epoch, offset
        remote.fetched_ms, remote.leader_end_offset = now_ms, self.log_end_offset
        self._advance_high_watermark()

    def is_level(self, replica: int) -> bool:
        """Return whether a follower has every record, and is in the ISR or joining it. It has nothing to learn."""
        remote = self._remotes.get(replica)
        is_member = replica in self.isr or replica in self._may_have_joined
        return remote is not None and remote.log_end_offset == self.log_end_offset and is_member

    def _caught_up_ms(self, replica: int, remote: Remote) -> int:
        """When a follower last held every record that the leader had.

        A fetch request names only the partitions of which the follower asks something new. It confirms all others: a
        follower that holds everything is caught up with each request, until the leader appends.
        """
        heard_ms = self.heard_ms.get(replica, UNKNOWN)
        if remote.log_end_offset == self.log_end_offset:
            return max(remote.caught_up_ms, heard_ms)
        if remote.log_end_offset == UNKNOWN and self.high_watermark == self.log_end_offset and replica in self.isr:
            # It has not read of this epoch yet, perhaps behind thousands of others, but no record waits for it.
            grace_ms = FIRST_FETCH_GRACE * self.settings.replica_lag_time_max_ms
            return max(remote.caught_up_ms, min(heard_ms, remote.caught_up_ms + grace_ms))
        return remote.caught_up_ms

    def copied(self, log_end_offset: int, leader_high_watermark: int) -> None:
        """A follower truncated its log, or appended what it fetched, and learned the leader's high watermark.

        What this replica appended as the leader is acknowledged once the present leader has committed it. The high
        watermark only falls with a leader that has lost its disk.
        """
        self.log_end_offset = log_end_offset
        self.high_watermark = min(max(self.high_watermark, leader_high_watermark), log_end_offset)
        if self._unacknowledged:
            self._acknowledge(self.high_watermark)
            self.fail_unacknowledged(behind_offset=log_end_offset)

    def _advance_high_watermark(self) -> None:
        """Move the high watermark up to what all members of the maximal ISR have, if they are enough.

        If they are not, the requests that wait are told so at once, and their records are committed later.
        """
        if self.role is not Role.LEADER:
            return
        lowest = self.log_end_offset if self.flushed_offset is None else self.flushed_offset
        for member in self.maximal_isr:
            if member != self.broker_id:
                remote = self._remotes.get(member)
                lowest = min(lowest, remote.log_end_offset if remote is not None else UNKNOWN)
        if len(self.isr) >= self.min_insync_replicas:
            self.high_watermark = max(self.high_watermark, lowest)
        self._acknowledge(self.high_watermark)
        self._acknowledge(lowest, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND)

    def _acknowledge(self, up_to_offset: int, error: ErrorCode = ErrorCode.NONE) -> None:
        while self._unacknowledged and self._unacknowledged[0][0] <= up_to_offset:
            self.acknowledgements.append((heappop(self._unacknowledged)[2], error))

    def fail_unacknowledged(self, behind_offset: int = -1) -> None:
        """Give up the records that end after an offset."""
        appends = sorted(self._unacknowledged)
        kept = sum(end_offset <= behind_offset for end_offset, _, _ in appends)
        self._unacknowledged = appends[:kept]  # sorted, and so still a heap
        self.acknowledgements += [(acknowledge, ErrorCode.NOT_LEADER_OR_FOLLOWER) for *_, acknowledge in appends[kept:]]

    # --- the ISR

    def tick(self, now_ms: int) -> None:
        """Time passes. Call it several times within `replica.lag.time.max.ms`."""
        if self._ticked_ms != UNKNOWN and now_ms - self._ticked_ms > self.settings.replica_lag_time_max_ms / 2:
            # This process stood still. Its followers may well have asked meanwhile: they get their time again.
            for remote in self._remotes.values():
                remote.caught_up_ms = now_ms
        self._ticked_ms = now_ms

    def isr_change(self, now_ms: int) -> IsrChange | None:
        """The write that is due, or None. It is under way until its outcome is told or a newer state is read.

        A write that had no answer may still arrive. Another one on the same version ends the doubt, whatever it says.
        """
        if self.role is not Role.LEADER or self.state is None:
            return None
        in_doubt = self._written is not None
        if in_doubt and not self._offer_again:
            return None
        self._unanswered = self._offer_again = False
        oldest_ms = now_ms - self.settings.replica_lag_time_max_ms
        before = self.state.isr
        members = {self.broker_id}
        for replica, remote in self._remotes.items():
            if self._caught_up_ms(replica, remote) >= oldest_ms and (
                replica in before or self._may_join(replica, remote)
            ):
                members.add(replica)
        if members == set(before) and not in_doubt:
            return None
        isr = tuple(b for b in self.assignment.replicas if b in members)
        epochs = {b: epoch for b, epoch in self.state.broker_epochs.items() if b in members}
        epochs |= {b: self._remotes[b].broker_epoch for b in isr if b not in before}
        self._written = IsrChange(self.state.with_isr(isr, epochs, self.assignment.replicas), self.version)
        self._may_have_joined += isr
        return self._written

    def log_end_report(self, last_epoch: int) -> IsrChange | None:
        """Return the write that tells the controller where this log ends, if it has asked; see `log_recovery`.

        `last_epoch` is the leader epoch of the last record. The log cannot change while the partition has no leader.
        """
        state, report = self.state, LogEnd(self.broker_epoch, last_epoch, self.log_end_offset)
        if state is None or state.log_ends is None or state.leader != UNKNOWN:
            return None
        if state.log_ends.get(self.broker_id) == report or (self._written is not None and not self._offer_again):
            return None
        self._unanswered = self._offer_again = False
        self._written = IsrChange(replace(state, log_ends={**state.log_ends, self.broker_id: report}), self.version)
        return self._written

    def _may_join(self, replica: int, remote: Remote) -> bool:
        """It is to stay, is the live start of its broker, and has all that is committed or older than this epoch."""
        return (
            replica not in self.assignment.removing
            and remote.log_end_offset >= max(self.high_watermark, self.epoch_start_offset)
            and self.live.get(replica, UNKNOWN) == remote.broker_epoch != UNKNOWN
        )

    def isr_written(self, version: int) -> None:
        """The write succeeded; the state znode has this data version now."""
        if self._written is None or version <= self.version:
            return  # the watch was quicker
        self.state, self.version, self._written, self._may_have_joined = self._written.state, version, None, ()
        self._advance_high_watermark()

    def isr_not_written(self) -> None:
        """The write was rejected, or its answer was lost. The shell reads the znode again and calls `apply_state`.

        Until then the maximal ISR holds what may have been written.
        """
        self._unanswered = self._written is not None
