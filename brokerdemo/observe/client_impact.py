"""What clients notice of one fault: how long they wait, and whether they lose records.

Two things tell. The prober writes all the time, and reads everything back (`records_checked`). The events of the
brokers say when each partition that the target led was served again; a client of such a partition waits that long,
whatever the prober saw elsewhere.

A number that is not certain yet is None: a wait while somebody still waits, lost records while some cannot be read.
"""

from typing import Final

from brokerdemo.observe.event_types import FaultInjected, GroupResumed, GroupStoodStill, RecordsChecked
from brokerdemo.observe.events import NS_PER_MS
from brokerdemo.observe.fault_report import ClientReport, GroupImpact

AT_ONCE: Final = ("KILL", "STOP")
"""Signals after which a broker serves nobody."""


class ClientImpact:
    """The partitions that concern clients, by `topic/number`, and what was seen of them."""

    def __init__(self, injected: FaultInjected) -> None:
        self._t0_ns = injected["t_ns"]
        self.probed: dict[str, int] = dict(injected.get("probed") or {})
        """The partitions of the prober that the target led, and at which leader epoch."""
        self.unacked = set(self.probed)
        """Those of them to which no write was acknowledged by another leader yet."""
        self.rejected: set[str] = set()
        self.first_ack_ns = 0
        self._checked: RecordsChecked | None = None
        self._prober_ended = False
        has_died = injected["kind"] == "exit" and "exit" not in injected  # after a disk failure it hands over first
        at_once = injected.get("signal", "KILL" if has_died else "") in AT_ONCE
        self._silent_since: dict[str, int] = {}
        """Partitions of the users that nobody serves."""
        self._silent_ns = 0
        """The longest time for which one of them was not served."""
        self._groups: dict[str, GroupImpact] = {}
        """Consumer groups that the fault has disturbed, by name."""
        for partition in (injected.get("led") or ()) if at_once else ():
            self.silent(partition, self._t0_ns)

    # --- feeding

    def silent(self, partition: str, t_ns: int) -> None:
        """Nobody serves this partition any more."""
        self._silent_since.setdefault(partition, t_ns)

    def served(self, partition: str, t_ns: int) -> None:
        """A leader serves this partition."""
        since_ns = self._silent_since.pop(partition, t_ns)
        self._silent_ns = max(self._silent_ns, t_ns - since_ns)

    def healed(self, t_ns: int) -> None:
        """The target goes on, and serves what it led."""
        for partition in list(self._silent_since):
            self.served(partition, t_ns)

    def acknowledged(self, partition: str, leader_epoch: int, t_ns: int) -> None:
        """The prober has its first acknowledgement from a leader."""
        if partition in self.unacked and leader_epoch > self.probed[partition]:
            self.unacked.discard(partition)
            self.rejected.discard(partition)
            self.first_ack_ns = max(t_ns, self.first_ack_ns)

    def reject(self, partition: str, leader_epoch: int) -> None:
        """A new leader has rejected a write of the prober."""
        if partition in self.unacked and leader_epoch > self.probed[partition]:
            self.rejected.add(partition)

    def group_event(self, event: GroupResumed | GroupStoodStill) -> None:
        """A consumer group has found its new coordinator, or nobody read some of its partitions during a rebalance."""
        group = self._groups.setdefault(
            event["group"],
            {"resumed_ms": None, "still_ms": None, "group": event["group"], "protocol": event["protocol"]},
        )
        if event["event"] == "group_stood_still":
            group["still_ms"] = max(event["ms"], group["still_ms"] or 0)
        elif group["resumed_ms"] is None:
            group["resumed_ms"] = round((event["t_ns"] - self._t0_ns) / NS_PER_MS, 3)

    def checked(self, event: RecordsChecked) -> None:
        """The prober has read everything back. The last word counts."""
        if not self._prober_ended:
            self._checked = event

    def prober_ended(self) -> None:
        """Nobody knows any more what was written. What was certain before stays so."""
        self._prober_ended = True
        self.probed.clear()
        self.unacked.clear()
        if self._checked and (self._checked.get("unreadable") or self._checked.get("waiting_ms") is not None):
            self._checked = None

    # --- asking

    def _waiting_since_ns(self) -> int | None:
        """Since when a client waits that has not been served yet; None: nobody does."""
        since = list(self._silent_since.values())
        if self._checked and (waiting_ms := self._checked.get("waiting_ms")) is not None:
            since.append(self._checked["t_ns"] - round(waiting_ms * NS_PER_MS))
        return min(since, default=None)

    def report(self, now_ns: int) -> ClientReport:
        """The fields of `brokerdemo.fault/1`. Without a prober they are all None."""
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
        """What was wrong with the records, and how long each consumer group stood still, in words."""
        notes = list(self._checked.get("problems", ())) if self._checked else []
        for name, group in sorted(self._groups.items()):
            resumed_ms, still_ms = group["resumed_ms"], group["still_ms"]
            again = "" if resumed_ms is None else f"commits again after {resumed_ms:.0f} ms, "
            still = "reads on" if still_ms is None else f"some partitions had no reader for {still_ms} ms"
            notes.append(f"group {name} ({group['protocol']} protocol) {again}{still}")
        return notes
