"""When partitions took no writes with `acks=all`, and when they lacked an in-sync replica.

An outage is an interval of one partition, whatever has caused it. There are two witnesses, and either is enough:

* The state: the partition's leader, its ISR, and the processes, fences and links of their brokers (`cause_of`).
* The prober: the partition has left one of its writes unacknowledged for more than a second.

Only the prober can show the effect of a slow link or a slow disk.
"""

from collections import deque
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from math import inf
from typing import Final, NamedTuple

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.event_types import BaseEvent, OutageEffect, WritesResumed, WritesStalled, is_a, is_prober_exit
from brokerdemo.common.moments import STALL_NS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import (
    NO_LEADER,
    BrokerChange,
    Change,
    ConditionChange,
    Partition,
    PartitionChange,
    Process,
)
from brokerdemo.observe.model.state import State
lazy from brokerdemo.faults.active import are_cut

SPANS_MAX: Final = 1_000
INTERVALS_MAX: Final = 20_000
LATE_NS: Final = NS_PER_S
"""How much later than other events an event may arrive."""
BRIEF_NS: Final = 100 * NS_PER_MS
"""A shorter outage is mentioned only if it begins with a fault. Most handovers and elections cause one."""


class Cause(Enum):
    """Why a partition acknowledges no write. Only the prober can show `STALLED`."""

    NO_LEADER = auto()
    LEADER_GONE = auto()
    LEADER_PAUSED = auto()
    TAKING_OVER = auto()
    CUT_FROM_CLIENTS = auto()
    TOO_FEW_IN_SYNC = auto()
    FOLLOWER_CUT = auto()
    FOLLOWER_SILENT = auto()
    STALLED = auto()

    __hash__ = object.__hash__  # each event of a failover hashes a cause, and `Enum` does that in Python

    @property
    def effect(self) -> OutageEffect:
        """What clients experience."""
        if self in (Cause.NO_LEADER, Cause.LEADER_GONE):
            return "offline"
        return "rejecting" if self is Cause.TOO_FEW_IN_SYNC else "waiting"


def _serves(state: State, partition: Partition) -> bool:
    """Return True if a partition's leader answers its producers."""
    leader = state.broker(partition.leader)
    if not leader.is_registered or (leader.is_fenced and not state.is_like_kafka):
        return False
    if leader.process is Process.STOPPING:
        # It holds writes back only briefly, for the election of a successor, and with `--like-kafka` not at all. An
        # external cluster does not show for how long a stopping broker serves.
        controller = state.controller and state.broker(state.controller.broker)
        is_controller_stalled = controller is not None and (controller.is_fenced or not controller.is_running)
        return not state.is_external and (state.is_like_kafka or len(partition.isr) == 1 or is_controller_stalled)
    return leader.process in (Process.RUNNING, Process.REMOTE)


def has_leader(state: State, partition: Partition) -> bool:
    """Return False if a partition's leader is missing, dead, fenced, starting, or holds writes back for its successor.

    A paused leader counts for as long as it is registered.
    """
    leader = state.broker(partition.leader)
    is_paused = leader.state == "paused" and leader.is_registered
    return partition.leader != NO_LEADER and (is_paused or _serves(state, partition))


def cause_of(state: State, key: TopicPartition, partition: Partition) -> Cause | None:
    """Return why a partition acknowledges no write, or None if the state shows no reason."""
    if partition.leader == NO_LEADER:
        return Cause.NO_LEADER if partition.isr else None  # without an ISR, it is still being created
    leader = state.broker(partition.leader)
    if not _serves(state, partition):
        return Cause.LEADER_PAUSED if has_leader(state, partition) else Cause.LEADER_GONE
    if state.faults and are_cut(state.faults.values(), partition.leader, "clients"):
        return Cause.CUT_FROM_CLIENTS
    if len(partition.isr) < state.settings.min_isr(key, partition):
        return Cause.TOO_FEW_IN_SYNC
    # A write waits for every member of the ISR. One that runs and cannot copy is cut from the leader, or is fenced and
    # has missed an election. One that does not run is dead or paused, and has not been removed from the ISR yet.
    if silent := [broker for broker in partition.isr if not can_copy(state, partition, broker)]:
        return Cause.FOLLOWER_CUT if any(state.broker(b).is_running for b in silent) else Cause.FOLLOWER_SILENT
    if leader.process is Process.REMOTE:
        return None  # a broker of another host does not report when it has taken over, or has read a smaller ISR
    if not partition.is_served:
        return Cause.TAKING_OVER
    return None if all(can_copy(state, partition, b) for b in partition.still_awaited) else Cause.FOLLOWER_SILENT


def can_copy(state: State, partition: Partition, broker: int) -> bool:
    """Return True if a replica can fetch from the leader. A fenced broker can, unless it has missed an election."""
    known = state.broker(broker)
    is_cut = bool(state.faults) and are_cut(state.faults.values(), partition.leader, broker)
    # A fenced broker has lost contact with the coordination service, so it does not learn of a new leader.
    return known.is_running and not is_cut and (not known.is_fenced or partition.has_started(broker))


def is_replicated(state: State, partition: Partition) -> bool:
    """Return True if every replica is on a live broker and in the ISR, and none is being moved.

    A partition without an ISR is still being created, so no replica is behind.
    """
    in_sync = (broker in partition.isr and state.broker(broker).state == "live" for broker in partition.replicas)
    return not partition.isr or (not partition.moving and all(in_sync))


class _Availability(NamedTuple):
    """The results of `cause_of` and `is_replicated` for a partition, and whether its leader is shutting down."""

    cause: Cause | None
    is_replicated: bool
    is_handing_over: bool


def _case_of(key: TopicPartition, partition: Partition) -> Hashable:
    """Return everything about a partition on which its `_Availability` depends.

    Example: a topic with 10,000 partitions on five brokers has only a few dozen cases at any time.
    """
    epoch = partition.leader_epoch
    started = [broker for broker, in_epoch in partition.started.items() if in_epoch >= epoch]
    assignment = partition.replicas, partition.adding, partition.removing, partition.original
    return key.topic, assignment, partition.leader, partition.isr, partition.still_awaited, *started


@dataclass(slots=True)
class Interval:
    """The outage of one partition. `ended_ns` is the time of its latest evidence until the outage is over."""

    key: TopicPartition
    began_ns: int
    ended_ns: int
    cause: Cause
    """Its latest cause."""
    ns_by_cause: dict[Cause, int] = field(default_factory=dict)
    """For how long it has had each cause, up to `ended_ns`."""
    is_ongoing: bool = True

    def extend(self, t_ns: int) -> None:
        """Continue the outage up to `t_ns`. Events come from several processes, so that may be in the past."""
        added_ns = t_ns - self.ended_ns if t_ns > self.ended_ns else 0
        self.ns_by_cause[self.cause] = self.ns_by_cause.get(self.cause, 0) + added_ns
        self.ended_ns += added_ns

    def as_of(self, now_ns: int) -> Interval:
        """Return a copy of an ongoing outage that lasts until now."""
        copy = Interval(self.key, self.began_ns, self.ended_ns, self.cause, dict(self.ns_by_cause))
        copy.extend(now_ns)
        return copy

    @property
    def ms(self) -> float:
        return round((self.ended_ns - self.began_ns) / NS_PER_MS, 3)

    @property
    def effect(self) -> OutageEffect:
        """What clients experienced for most of the time."""
        return max(self.ns_by_cause, key=self.ns_by_cause.__getitem__).effect


@dataclass(slots=True)
class Span:
    """A period in which some partition was in an outage at every moment."""

    began_ns: int
    ended_ns: int
    longest_ns: int = 0
    """The longest time for which one partition acknowledged nothing, among the intervals that have ended."""
    was_only_slow: bool = False
    """True if it has ended with a stall of the prober for which the state showed no reason."""


class OutageChange(NamedTuple):
    """The state shows that a partition's outage has begun, has another cause, or has ended (`after` is None)."""

    key: TopicPartition
    before: Cause | None
    after: Cause | None
    was_last: bool
    """True if the state shows no other outage."""
    evidence: BaseEvent


class Stall(NamedTuple):
    """A period of slow writes of the prober has ended, for which the state showed no reason."""

    key: TopicPartition
    began_ns: int
    longest_ns: int
    evidence: BaseEvent


class Outages:
    """The outages of a cluster's partitions. Apply every event to it, after the state."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._shown: dict[TopicPartition, Interval] = {}
        """The ongoing outages that the state shows."""
        self._stalled: dict[TopicPartition, Interval] = {}
        """The ongoing outages that the prober has reported."""
        self._handing_over: set[TopicPartition] = set()
        """The partitions whose leader is in a controlled shutdown."""
        self._behind: set[TopicPartition] = set()
        self.spans: deque[Span] = deque(maxlen=SPANS_MAX)
        """The latest periods of outage, oldest first. The last one is ongoing unless `is_writable`."""
        self.ended: deque[Interval] = deque(maxlen=INTERVALS_MAX)
        """The latest outages of single partitions that are over."""
        self.caught_up_ns = 0
        """When a partition last had all its replicas in sync again."""
        self._last_shown: dict[TopicPartition, Interval] = {}
        self._by_case: dict[Hashable, _Availability] = {}
        """The cases that were judged since anything other than a partition may have changed."""
        for key, partition in state.partitions.items():  # a replay begins with a copy of the state
            if cause := cause_of(state, key, partition):
                # The copy does not say when the outage began. 0 is before every event.
                self._begin(self._shown, key, 0, cause)

    @property
    def ongoing_span(self) -> Span | None:
        return None if self.is_writable else self.spans[-1]

    @property
    def is_writable(self) -> bool:
        return not self._shown and not self._stalled

    @property
    def count(self) -> int:
        """The number of ongoing outages that the state shows."""
        return len(self._shown)

    @property
    def writable_ns(self) -> int:
        """When the last outage ended; 0 if the cluster has not had one."""
        return self.spans[-1].ended_ns if self.spans else 0

    @property
    def is_replicated(self) -> bool:
        return self.is_writable and not self._behind

    @property
    def awaits_takeover(self) -> bool:
        """True if the outage of some partition lasts only until its elected leader has taken over."""
        return any(interval.cause is Cause.TAKING_OVER for interval in self._shown.values())

    @property
    def stalled(self) -> list[TopicPartition]:
        """The partitions in which a write of the prober has been waiting for more than a second."""
        return sorted(self._stalled)

    def ongoing(self) -> list[Interval]:
        """Return the outages that are not over. A partition is listed twice if both witnesses report one."""
        return [*self._shown.values(), *self._stalled.values()]

    def shown_since(self, t_ns: float, now_ns: int, until_ns: float = inf) -> list[Interval]:
        """Return the outages that had not ended by `t_ns`, and began before `until_ns`.

        The prober's stalls are left out, because writes may succeed then.
        """
        # `ended` is in the order in which events arrived, so the search goes on for `LATE_NS` beyond that time.
        shown, too_early_ns = [], t_ns - LATE_NS
        for outage in reversed(self.ended):
            if outage.ended_ns <= too_early_ns:
                break
            if outage.began_ns < until_ns and outage.ended_ns > t_ns and outage.cause is not Cause.STALLED:
                shown.append(outage)
        return shown + [outage.as_of(now_ns) for outage in self._shown.values() if outage.began_ns < until_ns]

    def causes(self) -> dict[TopicPartition, Cause]:
        """Return the cause of each ongoing outage."""
        return {key: interval.cause for key, interval in (self._stalled | self._shown).items()}

    def since(self, t_ns: int) -> list[Span]:
        """Return the spans that had not ended by `t_ns`, oldest first."""
        spans: list[Span] = []
        for span in reversed(self.spans):
            # The `ended_ns` of the ongoing span is only provisional, and may lie before `t_ns`.
            if span.ended_ns <= t_ns and span is not self.ongoing_span:
                break
            spans.append(span)
        return spans[::-1]

    def apply(self, event: BaseEvent, changes: Sequence[Change]) -> list[OutageChange | Stall]:
        """Begin and end the outages that an event and its changes show, and return what has changed."""
        self._by_case.clear()
        partitions = self._state.partitions
        # The prober's reports can arrive after their topic was deleted, which has ended its stalls (`_forget`).
        if is_a(event, WritesStalled | WritesResumed):
            key = TopicPartition(event["topic"], event["partition"])
            if is_a(event, WritesStalled) and key in partitions:
                self._begin(self._stalled, key, event["since_ns"], Cause.STALLED)
            elif is_a(event, WritesResumed) and key in self._stalled:
                return [*self._end_stall(key, event)]
        elif is_prober_exit(event):
            # No `writes_resumed` will come for these.
            for key in list(self._stalled):
                self._end(self._stalled, key, event["t_ns"])
        results: list[OutageChange | Stall] = []
        for key in self._affected_by(changes):
            if (partition := partitions.get(key)) is None:
                self._forget(key, event["t_ns"])
            elif (result := self._judge(key, partition, event)) is not None:
                results.append(result)
        return results

    def apply_to_partition(self, change: PartitionChange) -> OutageChange | None:
        """Do what `apply` does, for an event that has changed nothing but this partition."""
        assert change.after is not None
        return self._judge(change.key, change.after, change.evidence)

    def _affected_by(self, changes: Sequence[Change]) -> Iterable[TopicPartition]:
        """Return each partition whose availability these changes can affect, once."""
        affected: dict[TopicPartition, None] = {}
        for change in changes:
            if isinstance(change, PartitionChange):
                affected[change.key] = None
            elif isinstance(change, BrokerChange | ConditionChange):
                affected |= dict.fromkeys(self._state.affected_by(change))
        return affected

    def _end_stall(self, key: TopicPartition, event: WritesResumed) -> list[Stall]:
        """End a stall of the prober, and return it unless it coincides with an outage that the state has shown.

        Example: a write waits for a paused leader to be replaced. The state has shown that outage, so the stall adds
        nothing. With a slow disk, the state shows no outage, and only the stall is reported.
        """
        began_ns, t_ns, shown = self._stalled[key].began_ns, event["t_ns"], self._last_shown.get(key)
        longest_ns = round(event["longest_ms"] * NS_PER_MS)
        self._end(self._stalled, key, t_ns, longest_ns)
        # The two witnesses never agree exactly: a write may be due just before the outage, and is acknowledged only
        # after it. Less than `STALL_NS` at either end would be no stall by itself.
        ends_with_outage = key in self._shown or (shown is not None and t_ns - shown.ended_ns < STALL_NS)
        self.spans[-1].was_only_slow = not ends_with_outage
        begins_with_outage = shown is not None and shown.began_ns - began_ns < STALL_NS
        return [] if begins_with_outage and ends_with_outage else [Stall(key, began_ns, longest_ns, event)]

    def _judge(self, key: TopicPartition, partition: Partition, event: BaseEvent) -> OutageChange | None:
        """Begin, continue or end a partition's outage. Return the change, or None if its cause is the same."""
        t_ns, ongoing = event["t_ns"], self._shown.get(key)
        before = None if ongoing is None else ongoing.cause
        cause, has_all_replicas, is_handing_over = self._availability(key, partition)
        if is_handing_over:
            self._handing_over.add(key)
        elif key in self._handing_over:
            self._handing_over.remove(key)  # its outage lasts from the election until the takeover
        elif before is None and cause is Cause.TAKING_OVER:
            cause = None  # a takeover prolongs an outage, but a planned change of leader makes no write fail
        if cause is not None:
            self._last_shown[key] = self._begin(self._shown, key, t_ns, cause)
        elif before is not None:
            self._end(self._shown, key, t_ns)
        if has_all_replicas:
            self._note_caught_up(key, t_ns)
        else:
            self._behind.add(key)
        return None if cause is before else OutageChange(key, before, cause, not self._shown, event)

    def _availability(self, key: TopicPartition, partition: Partition) -> _Availability:
        case = _case_of(key, partition)
        if (known := self._by_case.get(case)) is None:
            state = self._state
            is_handing_over = state.broker(partition.leader).process is Process.STOPPING
            known = _Availability(cause_of(state, key, partition), is_replicated(state, partition), is_handing_over)
            self._by_case[case] = known
        return known

    def _forget(self, key: TopicPartition, t_ns: int) -> None:
        """End the outages of a partition whose topic was deleted."""
        self._end(self._shown, key, t_ns)
        self._end(self._stalled, key, t_ns)
        self._last_shown.pop(key, None)
        self._note_caught_up(key, t_ns)

    def _note_caught_up(self, key: TopicPartition, t_ns: int) -> None:
        if key in self._behind:
            self._behind.remove(key)
            # Events come from several processes, so an earlier one can arrive last.
            self.caught_up_ns = max(self.caught_up_ns, t_ns)

    def _begin(self, ongoing: dict[TopicPartition, Interval], key: TopicPartition, t_ns: int, cause: Cause) -> Interval:
        """Begin an outage, or continue it with this cause. The first outage also begins a span."""
        if (interval := ongoing.get(key)) is None:
            if self.is_writable:
                # Events can arrive late, but no span may end before the previous one: `since` relies on that order.
                self.spans.append(Span(t_ns, self.spans[-1].ended_ns if self.spans else t_ns))
            interval = ongoing[key] = Interval(key, t_ns, t_ns, cause)
        interval.extend(t_ns)
        interval.cause = cause
        span = self.spans[-1]
        # This outage may have begun before the span did: the prober reports a stall only after a second.
        span.began_ns = min(span.began_ns, t_ns)
        return interval

    def _end(
        self, ongoing: dict[TopicPartition, Interval], key: TopicPartition, t_ns: int, longest_ns: int = 0
    ) -> None:
        """End an outage. Pass `longest_ns` if writes were acknowledged in between."""
        if (interval := ongoing.pop(key, None)) is not None:
            interval.extend(t_ns)
            span = self.spans[-1]
            # `was_only_slow` is about the outage that ends last. `_end_stall` sets it again after this call.
            span.ended_ns, span.was_only_slow = max(span.ended_ns, interval.ended_ns), False
            span.longest_ns = max(span.longest_ns, longest_ns or interval.ended_ns - interval.began_ns)
            interval.is_ongoing = False
            self.ended.append(interval)
