"""When partitions took no writes with `acks=all`, and when they lacked an in-sync replica.

An outage is an interval of one partition, whatever has caused it. There are two witnesses, and either is enough:

* The state: the partition's leader, its ISR, and the processes, fences and links of their brokers (`cause_of`).
* The prober: one of its writes has waited for more than a second. That outage begins when the write was due.

Only the prober can show the effect of a slow link or a slow disk.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, Final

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
from brokerdemo.topic_partition import TopicPartition

if TYPE_CHECKING:
    from brokerdemo.observe.event_types import Event, OutageEffect

SPANS_MAX: Final = 1_000
INTERVALS_MAX: Final = 20_000


class Cause(Enum):
    """Why a partition acknowledges no write: what clients experience, and the reason in words."""

    NO_LEADER = "offline", "there is no leader"
    LEADER_GONE = "offline", "the leader does not serve"
    LEADER_PAUSED = "waiting", "the leader does not respond"
    TAKING_OVER = "waiting", "the leader epoch has just changed"
    CUT_FROM_CLIENTS = "waiting", "the leader is cut from its clients"
    TOO_FEW_IN_SYNC = "rejecting", "fewer replicas than min.insync.replicas={min_isr} are in sync"
    FOLLOWER_CUT = "waiting", "the leader waits for an in-sync replica from which it is cut"
    FOLLOWER_SILENT = "waiting", "the leader waits for an in-sync replica that is silent"
    STALLED = "waiting", "a write of the prober has waited for more than 1 s"

    def __init__(self, effect: "OutageEffect", why: str) -> None:
        self.effect = effect
        self.why = why


def has_leader(state: State, partition: Partition) -> bool:
    """Return False if a partition's leader is missing, dead or fenced. A paused one counts while it is registered."""
    leader = state.broker(partition.leader)
    return partition.leader != NO_LEADER and leader.is_registered and leader.state in ("live", "paused")


def cause_of(state: State, key: TopicPartition, partition: Partition) -> Cause | None:
    """Return why a partition acknowledges no write, or None if the state shows no reason."""
    if partition.leader == NO_LEADER:
        return Cause.NO_LEADER if partition.isr else None  # without an ISR, it is still being created
    leader = state.broker(partition.leader)
    if leader.state != "live":
        return Cause.LEADER_PAUSED if has_leader(state, partition) else Cause.LEADER_GONE
    if state.faults and state.are_cut(partition.leader, "clients"):
        return Cause.CUT_FROM_CLIENTS
    if len(partition.isr) < state.min_isr(key, partition):
        return Cause.TOO_FEW_IN_SYNC
    if silent := [broker for broker in partition.isr if not can_copy(state, partition, broker)]:
        return Cause.FOLLOWER_CUT if any(state.broker(b).is_running for b in silent) else Cause.FOLLOWER_SILENT
    return None if partition.is_served or leader.process is Process.REMOTE else Cause.TAKING_OVER


def can_copy(state: State, partition: Partition, broker: int) -> bool:
    """Return True if a replica can fetch from the leader. A fenced broker can, unless it has missed an election."""
    known = state.broker(broker)
    is_cut = bool(state.faults) and state.are_cut(partition.leader, broker)
    return known.is_running and not is_cut and (not known.is_fenced or partition.has_started(broker))


def is_replicated(state: State, partition: Partition) -> bool:
    """Return True if every replica is on a live broker and in the ISR, and none is being moved."""
    in_sync = (broker in partition.isr and state.broker(broker).state == "live" for broker in partition.replicas)
    return not partition.isr or (not partition.moving and all(in_sync))


@dataclass(slots=True)
class Interval:
    """The outage of one partition. `ended_ns` is the time of its latest evidence until the outage is over."""

    began_ns: int
    ended_ns: int


@dataclass(slots=True)
class Span(Interval):
    """A period in which some partition was in an outage at every moment."""

    longest_ns: int = 0
    """The length of its longest interval that has ended."""


class Outages:
    """The outages of a cluster's partitions. `apply` must see every event, after the state has."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._shown: dict[TopicPartition, Interval] = {}
        """The ongoing outages that the state shows."""
        self._stalled: dict[TopicPartition, Interval] = {}
        """The ongoing outages that the prober has reported."""
        self._behind: set[TopicPartition] = set()
        self.spans: deque[Span] = deque(maxlen=SPANS_MAX)
        """The latest periods of outage, oldest first. The last one is ongoing unless `is_writable`."""
        self.ended: deque[tuple[TopicPartition, Interval]] = deque(maxlen=INTERVALS_MAX)
        """The latest outages of single partitions that are over."""
        self.caught_up_ns = 0
        """When a partition last had all its replicas in sync again."""

    @property
    def is_writable(self) -> bool:
        return not self._shown and not self._stalled

    @property
    def is_replicated(self) -> bool:
        return self.is_writable and not self._behind

    @property
    def stalled(self) -> list[TopicPartition]:
        """The partitions in which a write of the prober has been waiting for more than a second."""
        return sorted(self._stalled)

    def ongoing(self) -> list[tuple[TopicPartition, Interval]]:
        """Return the outages that are not over. A partition is listed twice if both witnesses report one."""
        return [*self._shown.items(), *self._stalled.items()]

    def causes(self) -> dict[TopicPartition, Cause]:
        """Return the cause of each ongoing outage."""
        partitions = self._state.partitions
        shown = {key: cause for key in self._shown if (cause := cause_of(self._state, key, partitions[key]))}
        return dict.fromkeys(self._stalled, Cause.STALLED) | shown

    def since(self, t_ns: int) -> list[Span]:
        """Return the spans that had not ended by `t_ns`, oldest first."""
        spans: list[Span] = []
        for span in reversed(self.spans):
            if span.ended_ns <= t_ns and (spans or self.is_writable):
                break
            spans.append(span)
        return spans[::-1]

    def apply(self, event: "Event", changes: Iterable[Change]) -> None:
        """Begin and end the outages that an event and its changes show."""
        t_ns, partitions = event["t_ns"], self._state.partitions
        match event["event"]:
            case "writes_stalled" if (key := TopicPartition(event["topic"], event["partition"])) in partitions:
                self._begin(self._stalled, key, event["since_ns"])
            case "writes_resumed":
                self._end(self._stalled, TopicPartition(event["topic"], event["partition"]), t_ns)
            case "process_exited" if event.get("process") == "prober":
                for key in list(self._stalled):
                    self._end(self._stalled, key, t_ns)
        affected: dict[TopicPartition, None] = {}
        for change in changes:
            match change:
                case PartitionChange(key):
                    affected[key] = None
                case BrokerChange(broker):
                    affected |= {key: None for key, partition in partitions.items() if broker in partition.replicas}
                case ConditionChange():
                    affected |= dict.fromkeys(self._state.affected_by(change))
        for key in affected:
            self._judge(key, partitions.get(key), t_ns)

    def _judge(self, key: TopicPartition, partition: Partition | None, t_ns: int) -> None:
        cause = None if partition is None else cause_of(self._state, key, partition)
        # A takeover prolongs an outage, but begins none: a planned change of leader makes no write fail.
        if cause is None or (cause is Cause.TAKING_OVER and key not in self._shown):
            self._end(self._shown, key, t_ns)
        else:
            self._begin(self._shown, key, t_ns)
        if partition is None:
            self._end(self._stalled, key, t_ns)
        if partition is not None and not is_replicated(self._state, partition):
            self._behind.add(key)
        elif key in self._behind:
            self._behind.remove(key)
            self.caught_up_ns = max(self.caught_up_ns, t_ns)

    def _begin(self, ongoing: dict[TopicPartition, Interval], key: TopicPartition, t_ns: int) -> None:
        if self.is_writable:
            self.spans.append(Span(t_ns, self.spans[-1].ended_ns if self.spans else t_ns))
        interval, span = ongoing.setdefault(key, Interval(t_ns, t_ns)), self.spans[-1]
        interval.ended_ns = max(interval.ended_ns, t_ns)
        span.began_ns = min(span.began_ns, t_ns)

    def _end(self, ongoing: dict[TopicPartition, Interval], key: TopicPartition, t_ns: int) -> None:
        if (interval := ongoing.pop(key, None)) is not None:
            # The event that arrives last need not be the latest, because events come from several processes.
            span, ended_ns = self.spans[-1], max(interval.ended_ns, t_ns)
            span.ended_ns = max(span.ended_ns, ended_ns)
            span.longest_ns = max(span.longest_ns, ended_ns - interval.began_ns)
            self.ended.append((key, Interval(interval.began_ns, ended_ns)))
