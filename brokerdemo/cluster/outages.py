"""Derives from a cluster's status which partitions acknowledge no write with `acks=all`, and what will end that.

The result depends only on the present state: the leaders and ISRs in the znodes, the states of the processes, and the
active faults. So it holds for every topic, with or without the prober, and whatever sequence of faults has led there.
`status`, the dashboard and the reports of faults all use it. This module does no I/O.
"""

from collections.abc import Container, Iterable, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from brokerdemo.observe.fault_kinds import are_cut

if TYPE_CHECKING:
    from brokerdemo.cluster.replies import PartitionStatus, Status
    from brokerdemo.observe.event_types import Outage, OutageEffect

TAKING_OVER: Final = "the leader has taken over"


class _End(NamedTuple):
    """What will end an outage. The fields are described in `Outage`."""

    until: str
    waits_for: tuple[int | str, ...] = ()
    in_ms: int | None = None


class _Cause(NamedTuple):
    effect: "OutageEffect"
    why: str
    end: _End


def outages(
    status: "Status", partitions: Mapping[str, "PartitionStatus"], taking_over: Container[str] = ()
) -> list["Outage"]:
    """Return the outages among `partitions`, one for each cause.

    `taking_over` has the partitions whose leader has not begun to serve at the leader epoch in their znode.
    """
    cluster = _Cluster(status)
    causes: dict[object, _Cause | None] = {}  # a large cluster has thousands of partitions, but few different states
    names_by_cause: dict[_Cause, list[str]] = {}
    for name, partition in partitions.items():
        state = repr({**partition, "partition": 0})
        if state not in causes:
            causes[state] = cluster.cause_of(partition)
        cause = causes[state]
        if cause is None and name in taking_over:
            cause = _Cause("waiting", "the leader epoch has just changed", _End(TAKING_OVER))
        if cause is not None:
            names_by_cause.setdefault(cause, []).append(name)
    return [
        {"partitions": names, "effect": effect, "why": why, "until": until, "waits_for": list(needed), "in_ms": in_ms}
        for (effect, why, (until, needed, in_ms)), names in names_by_cause.items()
    ]


def is_replicated(status: "Status", partitions: Iterable["PartitionStatus"]) -> bool:
    """Return True if every replica of these partitions is on a live broker and in the ISR, and none is being moved."""
    live = {broker["id"] for broker in status["brokers"] if broker["state"] == "live"}
    return all(
        live.intersection(one["isr"]).issuperset(one["replicas"]) and not (one["adding"] or one["removing"])
        for one in partitions
    )


class _Cluster:
    """The processes and the faults of a cluster, as far as they decide whether a partition takes writes."""

    def __init__(self, status: "Status") -> None:
        self._resumes_in_ms = {broker["id"]: broker.get("resumes_in_ms") for broker in status["brokers"]}
        self._live = {broker["id"] for broker in status["brokers"] if broker["state"] == "live"}
        self._cuts = [fault for fault in status.get("faults", ()) if fault["kind"] == "cut"]
        due = status.get("replica_moves_due", ())
        self._moves_in_ms = {one["broker"]: one["in_ms"] for one in due if one["reason"] == "broker_lost"}
        self._servers = tuple(status["coordination"].get("members") or ["coordination"])
        self._has_coordination = status["coordination"]["state"] == "connected"

    def cause_of(self, partition: "PartitionStatus") -> _Cause | None:
        """Return why a partition acknowledges no write, or None if it does."""
        leader, isr = partition["leader"], partition["isr"]
        if leader < 0:
            return _Cause("offline", "there is no leader", self._election(partition))
        if leader not in self._live:
            return _Cause("waiting", "the leader does not respond", self._election(partition))
        if are_cut(self._cuts, leader, "clients"):
            return _Cause("waiting", "the leader is cut from them", self._healing(leader, ["clients"]))
        reachable = {b for b in partition["replicas"] if b in self._live and not are_cut(self._cuts, leader, b)}
        min_isr, silent = partition.get("min_isr", 0), [broker for broker in isr if broker not in reachable]
        if len(isr) < min_isr:
            why = f"fewer replicas than min.insync.replicas={min_isr} are in sync"
            return _Cause("rejecting", why, self._more_replicas(partition, reachable))
        if not silent:
            return None
        is_cut = not self._live.isdisjoint(silent)
        why = "the leader waits for an in-sync replica " + ("from which it is cut" if is_cut else "that is silent")
        if self._is_isolated(leader):  # it cannot shrink the ISR, and its session is going to expire
            has_successor = any(broker in self._live and not self._is_isolated(broker) for broker in isr)
            end = _End("a new leader is elected") if has_successor else self._healing(leader, self._servers)
            return _Cause("waiting", why, self._unless_stalled(end))
        if len(reachable) < min_isr:
            return _Cause("waiting", why, self._more_replicas(partition, reachable))
        return _Cause("waiting", why, self._unless_stalled(_End("the silent followers leave the ISR")))

    def _is_isolated(self, broker: int) -> bool:
        """Return True if a broker is cut from all coordination servers."""
        return all(are_cut(self._cuts, broker, server) for server in self._servers)

    def _unless_stalled(self, end: _End) -> _End:
        """Return `end` if the coordination service is available, and otherwise "the coordination service answers".

        Pass an `end` that requires a write to a znode, such as the election of a leader or a change of the ISR. No such
        write can succeed while the service is down, so the outage then lasts at least until the service is back.
        """
        return end if self._has_coordination else _End("the coordination service answers", self._servers)

    def _election(self, partition: "PartitionStatus") -> _End:
        awaited = partition.get("waiting_for") or partition["isr"]
        has_candidate = not self._live.isdisjoint(awaited)
        if partition.get("waiting_for") and set(awaited) != set(partition["isr"]):
            has_candidate = self._live.issuperset(awaited)  # the controller compares the logs of all of them
        end = _End("a new leader is elected") if has_candidate else self._return(set(awaited) - self._live)
        return self._unless_stalled(end)

    def _more_replicas(self, partition: "PartitionStatus", reachable: set[int]) -> _End:
        """Return the event that will first give a partition `min.insync.replicas` in-sync replicas again.

        A follower may catch up, a cut may be healed, a broker may return, or its replica may move to another broker.
        """
        if len(reachable) >= partition["min_isr"]:
            return self._unless_stalled(_End("a follower has caught up"))
        leader, missing = partition["leader"], set(partition["replicas"]) - reachable
        down, cut_off = missing - self._live, missing & self._live
        ends = [self._healing(leader, cut_off)] if cut_off else []
        if down and any(not are_cut(self._cuts, leader, spare) for spare in self._live - set(partition["replicas"])):
            due = [self._moves_in_ms[broker] for broker in down if broker in self._moves_in_ms]
            ends.append(_End("replicas move", tuple(sorted(down)), min(due, default=None)))
        if down:
            ends.append(self._return(down))
        return self._unless_stalled(min(ends, key=lambda end: (end.in_ms is None, end.in_ms)))

    def _return(self, brokers: set[int]) -> _End:
        """Return the end of an outage that lasts until one of these brokers is live again: "broker 2 or 3 returns"."""
        timers = [self._resumes_in_ms.get(broker) or self._healing(broker, self._servers).in_ms for broker in brokers]
        in_ms = min((ms for ms in timers if ms is not None), default=None)
        if not brokers:
            return _End("a leader is elected")  # the partition has just been created
        *others, last = map(str, sorted(brokers))
        names = f"{', '.join(others)} or {last}" if others else last
        return _End(f"broker {names} returns", tuple(sorted(brokers)), in_ms)

    def _healing(self, broker: int, peers: Iterable[int | str]) -> _End:
        """Return the end of an outage that lasts until the network cuts between a broker and these peers are healed."""
        cuts = [cut for peer in peers for cut in self._cuts if are_cut([cut], broker, peer)]
        timers = [cut["left_ms"] for cut in cuts if "left_ms" in cut]
        in_ms = max(timers) if cuts and len(timers) == len(cuts) else None
        return _End("the network is healed", tuple(dict.fromkeys(cut["target"] for cut in cuts)), in_ms)
