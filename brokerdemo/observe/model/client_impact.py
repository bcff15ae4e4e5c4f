"""Computes how a fault affected clients: how long they waited, and whether records were lost.

There are two sources. The prober writes continuously and reads its records back (`records_checked`). The brokers'
events show when each partition that the target led was served again; a client of such a partition waits that long, even
if the prober's own partitions recovered sooner.

A figure is None until it is certain: the longest wait while a client is still waiting, and the number of lost records
while some records are unreadable.
"""

from typing import Final

from brokerdemo.durations import NS_PER_MS, readable_ms
from brokerdemo.observe.event_types import FaultInjected, GroupResumed, GroupStoodStill, RecordsChecked
from brokerdemo.observe.fault_report import ClientReport, GroupImpact
from brokerdemo.topic_partition import TopicPartition

AT_ONCE: Final = ("KILL", "STOP")
"""The signals that stop a broker from serving immediately, without a controlled shutdown."""


class ClientImpact:
    """Tracks the effect of one fault on clients."""

    def __init__(self, injected: FaultInjected) -> None:
        self._t0_ns = injected["t_ns"]
        self.probed = {TopicPartition.parse(name): epoch for name, epoch in (injected.get("probed") or {}).items()}
        """The prober's partitions that the fault's target led, with their leader epochs."""
        self.unacked = set(self.probed)
        """The partitions in `probed` for which no new leader has acknowledged a write yet."""
        self.rejected: set[TopicPartition] = set()
        self.first_ack_ns = 0
        self._checked: RecordsChecked | None = None
        self._prober_ended = False
        # after a disk failure, a broker hands over its partitions before it exits
        has_died = injected["kind"] == "exit" and "exit" not in injected
        at_once = injected.get("signal", "KILL" if has_died else "") in AT_ONCE
        self._silent_since: dict[TopicPartition, int] = {}
        """For each user partition that is currently unavailable, the time at which its outage began."""
        self._silent_ns = 0
        """The longest finished outage of a user partition."""
        self._groups: dict[str, GroupImpact] = {}
        """The consumer groups that the fault has disturbed, by name."""
        for partition in (injected.get("led") or ()) if at_once else ():
            self.silent(TopicPartition.parse(partition), self._t0_ns)

    # --- updates

    def silent(self, partition: TopicPartition, t_ns: int) -> None:
        """Record that a partition became unavailable at `t_ns`."""
        self._silent_since.setdefault(partition, t_ns)

    def served(self, partition: TopicPartition, t_ns: int) -> None:
        """Record that a partition has a serving leader again, which ends its outage."""
        since_ns = self._silent_since.pop(partition, t_ns)
        self._silent_ns = max(self._silent_ns, t_ns - since_ns)

    def healed(self, t_ns: int) -> None:
        """End all outages, because the fault was healed and its target serves its partitions again."""
        for partition in list(self._silent_since):
            self.served(partition, t_ns)

    def acknowledged(self, partition: TopicPartition, leader_epoch: int, t_ns: int) -> None:
        """Record the prober's first acknowledgement from a partition's leader. Only a new leader counts."""
        if partition in self.unacked and leader_epoch > self.probed[partition]:
            self.unacked.discard(partition)
            self.rejected.discard(partition)
            self.first_ack_ns = max(t_ns, self.first_ack_ns)

    def reject(self, partition: TopicPartition, leader_epoch: int) -> None:
        """Record that a partition's leader has rejected a write of the prober. Only a new leader counts."""
        if partition in self.unacked and leader_epoch > self.probed[partition]:
            self.rejected.add(partition)

    def group_event(self, event: GroupResumed | GroupStoodStill) -> None:
        """Record that a consumer group has reached its new coordinator, or has stalled during a rebalance."""
        if event["t_ns"] <= self._t0_ns:
            return
        group = self._groups.setdefault(
            event["group"],
            {"resumed_ms": None, "still_ms": None, "group": event["group"], "protocol": event["protocol"]},
        )
        if event["event"] == "group_stood_still":
            group["still_ms"] = max(event["ms"], group["still_ms"] or 0)
        elif group["resumed_ms"] is None:
            group["resumed_ms"] = round((event["t_ns"] - self._t0_ns) / NS_PER_MS, 3)

    def checked(self, event: RecordsChecked, *, is_shared: bool) -> None:
        """Record a check by the prober. One that `is_shared` with a later fault does not replace a complete one."""
        if not self._prober_ended and not (is_shared and self._is_complete):
            self._checked = event

    def prober_ended(self) -> None:
        """Record that the prober has exited. Keep the result of its last check only if that check was complete."""
        self._prober_ended = True
        self.probed.clear()
        self.unacked.clear()
        if not self._is_complete:
            self._checked = None

    # --- queries

    def _waiting_since_ns(self) -> int | None:
        """Return when the oldest ongoing wait of a client began, or None if no client is waiting."""
        since = list(self._silent_since.values())
        if self._checked and (waiting_ms := self._checked.get("waiting_ms")) is not None:
            since.append(self._checked["t_ns"] - round(waiting_ms * NS_PER_MS))
        return min(since, default=None)

    @property
    def _is_complete(self) -> bool:
        """True if the latest check has found every write acknowledged and readable."""
        checked = self._checked
        return checked is not None and not checked.get("unreadable") and checked.get("waiting_ms") is None

    def report(self, now_ns: int) -> ClientReport:
        """Return the fields of a fault report that concern clients. The figures are None if no prober has reported."""
        checked = self._checked
        waited_ms = waiting_ms = None
        if checked:
            if (since_ns := self._waiting_since_ns()) is not None:
                waiting_ms = round(max(now_ns - since_ns, 0) / NS_PER_MS, 3)
            else:
                waited_ms = max(checked["unavailable_ms"], round(self._silent_ns / NS_PER_MS, 3))
        complete = checked if checked and not checked.get("unreadable") else None
        return {
            "unavailable_ms": waited_ms,
            "waiting_ms": waiting_ms,
            "acked": checked.get("acked") if checked else None,
            "acked_lost": complete.get("lost") if complete else None,
            "unreadable": checked.get("unreadable") if checked else None,
            "duplicates": complete.get("duplicates") if complete else None,
            "groups": [self._groups[name].copy() for name in sorted(self._groups)],
        }

    def notes(self) -> list[str]:
        """Return sentences about the problems that the prober found, and about each disturbed consumer group."""
        notes = list(self._checked.get("problems", ())) if self._checked else []
        for name, group in sorted(self._groups.items()):
            who = f"group {name} ({group['protocol']} protocol)"
            if group["resumed_ms"] is not None:
                notes.append(f"{who} reached its new coordinator after {readable_ms(group['resumed_ms'])}")
            if group["still_ms"] is not None:
                notes.append(f"{who} had no reader for some partitions for {readable_ms(group['still_ms'])}")
        return notes
