"""Describes ongoing outages, and names what will end each one if that is certain.

An end is certain if it follows from the state and from the timers that the cluster has announced. A slow link or disk,
a fault that heals at some time, or a second fault of the same broker usually leaves several ends possible, and then
none is named.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from brokerdemo.durations import NS_PER_MS
from brokerdemo.observe.events import UNCLEAN_ELECTIONS
from brokerdemo.observe.fault_kinds import are_cut, kind_of, listed
from brokerdemo.observe.model.entities import Partition, Process
from brokerdemo.observe.model.outages import Cause, can_copy
from brokerdemo.observe.model.state import State
from brokerdemo.topic_partition import TopicPartition

if TYPE_CHECKING:
    from brokerdemo.observe.event_types import FaultInjected, Outage


class _End(NamedTuple):
    """What will end an outage. The fields are those of `Outage`, but the time is absolute."""

    until: str = ""
    waits_for: tuple[int | str, ...] = ()
    due_ns: int | None = None


_UNCERTAIN: Final = _End()


def describe(state: State, causes: Mapping[TopicPartition, Cause], now_ns: int) -> list["Outage"]:
    """Return the outages of these partitions, one for each combination of a cause and an end."""
    names: dict[tuple[Cause, int, _End], list[str]] = {}
    ends: dict[object, _End] = {}  # a large cluster has thousands of partitions, but few different states
    for key, cause in sorted(causes.items()):
        partition = state.partitions[key]
        alike = key.topic, cause, partition.leader, partition.replicas, partition.isr, partition.waiting_for
        if alike not in ends:
            ends[alike] = _Ends(state, key, partition).of(cause)
        min_isr = state.min_isr(key, partition) if cause is Cause.TOO_FEW_IN_SYNC else 0
        names.setdefault((cause, min_isr, ends[alike]), []).append(str(key))
    return [
        {
            "partitions": partitions, "effect": cause.effect, "why": cause.why.format(min_isr=min_isr),
            "cause": cause.name.lower(), "until": end.until, "waits_for": list(end.waits_for),
            "in_ms": None if end.due_ns is None else max(0, end.due_ns - now_ns) // NS_PER_MS,
        }
        for (cause, min_isr, end), partitions in names.items()
    ]  # fmt: skip


def healed_ns(faults: Collection["FaultInjected"]) -> int | None:
    """Return when the last of these faults is healed automatically; None if one is not, or if there is none."""
    if not faults or any("for_ms" not in fault for fault in faults):
        return None
    return max(fault["t_ns"] + fault["for_ms"] * NS_PER_MS for fault in faults)


class _Ends:
    """Finds the end of one partition's outage."""

    def __init__(self, state: State, key: TopicPartition, partition: Partition) -> None:
        self._state = state
        self._key = key
        self._partition = partition
        self._leader = partition.leader

    def of(self, cause: Cause) -> _End:
        state, partition = self._state, self._partition
        if cause is Cause.TAKING_OVER:
            return _End("the leader has taken over")
        if cause is Cause.STALLED:
            return _End(waits_for=self._faulty([*partition.isr, *state.servers]))
        if cause is Cause.NO_LEADER:
            return self._election(partition.waiting_for or partition.isr)
        if cause in (Cause.LEADER_GONE, Cause.LEADER_PAUSED) or state.is_isolated(self._leader):
            return self._election(partition.isr)
        if not self._keeps_session(self._leader):
            return _End(waits_for=self._faulty(partition.replicas))
        if cause is Cause.CUT_FROM_CLIENTS:
            may_hand_over = partition.moving or partition.replicas[0] != self._leader
            end = self._healing(["clients"])
            return _End(waits_for=end.waits_for) if may_hand_over else end
        copying = {broker for broker in partition.replicas if can_copy(state, partition, broker)}
        lacking = state.min_isr(self._key, partition) - len(copying)
        if lacking > 0:
            return self._more_replicas(set(partition.replicas) - copying, lacking)
        if cause is Cause.TOO_FEW_IN_SYNC:
            return _UNCERTAIN if self._is_slowed(copying) else self._written(_End("a follower has caught up"))
        if any(self._has_timer(broker) for broker in partition.isr):
            return _UNCERTAIN
        return self._written(_End("the silent followers leave the ISR"))

    # --- what is known about a broker

    def _is_away(self, broker: int) -> bool:
        """Return True if a broker takes no part in the cluster until it is restarted, resumed or healed."""
        return not self._state.broker(broker).is_running or self._state.is_isolated(broker)

    def _keeps_session(self, broker: int) -> bool:
        """Return True if a broker is live, and none of its own faults can end its session."""
        faults = self._state.faults_of(broker)
        ends = (end for one in faults for end in (one.get("peers", ()) if one["target"] == broker else [one["target"]]))
        has_disk_fault = any(kind_of(fault).part == "disk" for fault in faults)
        reaches_service = all(isinstance(end, int) or end == "clients" for end in ends)
        return self._state.broker(broker).state == "live" and reaches_service and not has_disk_fault

    def _has_timer(self, broker: int) -> bool:
        return any("for_ms" in fault for fault in self._state.faults_of(broker))

    def _is_slowed(self, brokers: Iterable[int]) -> bool:
        return any(fault["kind"] != "cut" for broker in brokers for fault in self._state.faults_of(broker))

    def _faulty(self, processes: Iterable[int | str]) -> tuple[int | str, ...]:
        """Return the targets of the lasting faults that concern these processes."""
        return tuple(dict.fromkeys(fault["target"] for one in processes for fault in self._state.faults_of(one)))

    # --- the ends

    def _written(self, end: _End) -> _End:
        """Return `end`, which requires a write to a znode, if the coordination service is certain to accept one."""
        state, voters = self._state, self._state.voters()
        down = [name for name in voters if state.servers[name].process is not Process.RUNNING]
        if not state.is_connected or (down and 2 * len(down) >= len(voters)):
            return _End("the coordination service answers", tuple(voters))
        is_disturbed = any(isinstance(f["target"], str) and kind_of(f).part for f in state.faults.values())
        return _End(waits_for=self._faulty(voters)) if is_disturbed else end

    def _election(self, candidates: Collection[int]) -> _End:
        """Return the end of an outage in which no leader serves. One of the `candidates` must lead next."""
        state, partition = self._state, self._partition
        away = {broker for broker in candidates if self._is_away(broker)}
        compares_logs = bool(partition.waiting_for) and set(partition.waiting_for) != set(partition.isr)
        if away and (compares_logs or away == set(candidates)):
            if state.setting(UNCLEAN_ELECTIONS, self._key.topic):
                return _End(waits_for=tuple(sorted(away)))
            end = self._return(away, len(away) if compares_logs else 1)
            return end if end.until and state.is_connected else self._written(end)
        # A leader that is only fenced, or whose fault heals, may continue before it is replaced.
        is_replaced = self._leader not in candidates or not state.broker(self._leader).is_registered
        is_replaced |= self._leader in away and not self._has_timer(self._leader)
        is_replaced |= state.broker(self._leader).process is Process.DEAD
        if is_replaced and any(broker != self._leader and self._keeps_session(broker) for broker in candidates):
            return self._written(_End("a new leader is elected"))
        return self._written(_End(waits_for=self._faulty(candidates)))

    def _more_replicas(self, missing: set[int], lacking: int) -> _End:
        """Return the end of an outage that lasts until `lacking` of the `missing` replicas can copy, or are moved."""
        state = self._state
        down = {broker for broker in missing if self._is_away(broker)}
        if not down:
            return self._healing(missing) if lacking == 1 else _End(waits_for=self._faulty(missing))
        returning, others = self._return(down, lacking), _End(waits_for=(*sorted(down), *self._faulty(missing - down)))
        spares = [b for b in state.brokers if b not in self._partition.replicas and not self._is_away(b)]
        if not spares:
            return returning if down == missing else others
        due = sorted(moves.due_ns for broker, moves in state.moves_due().items() if broker in down)
        is_easy = all(self._keeps_session(b) and not state.faults_of(b) for b in (*spares, self._leader))
        if len(due) < lacking or not is_easy:
            return others
        if returning.due_ns is not None and returning.due_ns < due[lacking - 1]:
            return returning
        return self._written(_End("replicas move", tuple(sorted(down)), due[lacking - 1]))

    def _return(self, brokers: set[int], needed: int) -> _End:
        """Return the end of an outage that lasts until `needed` of these brokers are back. Removed ones stay away."""
        state, ids = self._state, tuple(sorted(brokers - self._state.removed))
        if not ids or needed not in (1, len(ids)):
            return _End(waits_for=ids)
        timers = [
            healed_ns([fault for fault in state.faults_of(broker) if fault["kind"] in ("pause", "cut")])
            for broker in ids
            if state.broker(broker).process is not Process.DEAD
        ]
        known = sorted(t_ns for t_ns in timers if t_ns is not None)
        due_ns = known[needed - 1] if len(known) >= needed else None
        if all(state.broker(broker).is_running for broker in ids):
            return _End("the network is healed", self._faulty(ids), due_ns)
        who = f"broker {listed(ids, 'or')} returns" if needed == 1 else f"brokers {listed(ids)} return"
        return _End(who, tuple(dict.fromkeys((*ids, *self._faulty(ids)))), due_ns)

    def _healing(self, peers: Iterable[int | str]) -> _End:
        """Return the end of an outage that lasts until the cuts between the leader and these peers are healed."""
        cuts = [cut for peer in peers for cut in self._state.faults.values() if are_cut([cut], self._leader, peer)]
        targets = tuple(dict.fromkeys(cut["target"] for cut in cuts))
        return _End("the network is healed", targets, healed_ns(cuts)) if cuts else _UNCERTAIN
