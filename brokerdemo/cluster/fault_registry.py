"""The faults of a cluster by id, with their timelines: what has to be done as they go on. This module does no I/O.

The supervisor, and the one of an external cluster, feed it every event and act on what `feed` returns.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.replies import ActiveFault
from brokerdemo.cluster.targets import COORDINATION, Target, brokers_among
from brokerdemo.errors import ClusterError, Code
from brokerdemo.internal_topics import PROBER_TOPIC
from brokerdemo.observe.event_types import Event, FaultHealed, FaultInjected, FaultRecovered, TargetRoles
from brokerdemo.observe.events import NS_PER_MS
from brokerdemo.observe.fault_kinds import details_of, kind_of
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.recovery_stages import timeline_of
from brokerdemo.observe.timeline import FaultTimeline

KEPT_MAX = 1_000
"""Timelines of earlier faults that are kept."""


@dataclass(slots=True)
class News:
    """What an event means for the faults."""

    moved: bool = False
    """Whether a stage of a recovery was reached."""
    to_check: list[FaultTimeline] = field(default_factory=list)
    """Have the prober say what clients noticed of these so far."""
    recovered: list[FaultRecovered] = field(default_factory=list)
    """The events that the caller must emit."""
    unnoticed: list[FaultTimeline] = field(default_factory=list)
    """These were healed before any effect was seen."""


class FaultRegistry:
    """The faults of one cluster, oldest first."""

    def __init__(self) -> None:
        self.all: dict[str, FaultTimeline] = {}
        self.present: dict[str, FaultInjected] = {}
        """The events of the faults that last until they are healed."""
        self.unchecked: set[str] = set()
        """Faults that are over and whose records are being read back."""
        self._open: dict[str, FaultTimeline] = {}
        self._number = 0

    def new_id(self) -> str:
        self._number += 1
        return f"f{self._number}"

    def add(self, injected: Event) -> FaultTimeline:
        """Begin the timeline of an event `fault_injected`."""
        assert injected["event"] == "fault_injected"
        fault = timeline_of(injected)
        self.all[fault.fault] = self._open[fault.fault] = fault
        if kind_of(injected).part:
            self.present[fault.fault] = injected
        while len(self.all) > KEPT_MAX:
            self.all.pop(next(iter(self.all)))
        return fault

    def feed(self, event: Event, *, has_prober: bool) -> News:
        """Take in an event; one that belongs to a fault gets its id."""
        news = News()
        match event["event"]:
            case "records_checked" if (name := event.get("fault", "")) in self.all:
                self.all[name].feed(event)
                self.unchecked.discard(name)
                news.moved = True
            case "process_exited" if event.get("process") == "prober":
                self.unchecked.clear()
                news.moved = True
            case "fault_healed" if name := event.get("fault", ""):
                self.present.pop(name, None)
                if (over := self.all.get(name)) is not None:
                    if name not in self._open:
                        over.feed(event)
                    news.to_check.append(over)
                    if not over.settled:
                        news.unnoticed.append(over)
            case "group_resumed" | "group_stood_still" if self.all:
                newest = next(reversed(self.all))
                if newest not in self._open:
                    self.all[newest].feed(event)
        for fault in list(self._open.values()):
            was_settled, was_recovered = fault.settled, fault.settled and fault.recovered
            if fault.feed(event):
                event.setdefault("fault", fault.fault)
                news.moved = True
            recovers = fault.settled and fault.recovered and not was_recovered
            if recovers or (fault.settled and not was_settled):
                news.moved = True
                news.to_check.append(fault)
            if recovers:
                serving_ns = fault.stages_ns()["serving"]
                ms = None if serving_ns is None else fault.ms(serving_ns)
                news.recovered.append(
                    FaultRecovered(
                        event="fault_recovered", fault=fault.fault, ms=ms, detected_by=fault.detected_by,
                        checking=has_prober,
                    )
                )  # fmt: skip
            if fault.over:
                self._open.pop(fault.fault, None)
        if has_prober:
            self.unchecked |= {fault.fault for fault in news.to_check}
        return news

    # --- asking

    @property
    def last(self) -> FaultTimeline | None:
        return next(reversed(self.all.values()), None)

    def get(self, name: str) -> FaultTimeline:
        """The fault with this id, or the `last` one; ClusterError 3 with the known ids."""
        found = self.last if name == "last" else self.all.get(name)
        if found is None:
            known = ", ".join(list(self.all)[-8:]) or "none so far"
            raise ClusterError(
                Code.NOT_FOUND, f"no fault {name!r}", f"faults of this cluster: {known}", "brokerdemo kill random"
            )
        return found

    def timeline(self, name: str, events_after: Callable[[int], Iterable[Event]], now_ns: int) -> FaultReport:
        """The answer to the request `timeline`. `events_after` gives those of the cluster after a sequence number."""
        fault = self.get(name)
        return {**fault.report(now_ns), "events": fault.events_of(events_after(fault.injected["seq"] - 1))}

    def present_of(self, part: str) -> list[FaultInjected]:
        """The present faults that this part of the fault table holds."""
        return [event for event in self.present.values() if kind_of(event).part == part]

    def present_json(self, now_ns: int) -> list[ActiveFault]:
        """The present faults for `status`: their events without the state of the cluster, and the time left."""
        found = []
        for event in self.present.values():
            fields = ActiveFault(fault=event["fault"], kind=event["kind"], target=event["target"])
            fields = {**fields, **details_of(event)}
            if "for_ms" in event:
                fields["left_ms"] = max(0, event["for_ms"] - (now_ns - event["t_ns"]) // NS_PER_MS)
            found.append(fields)
        return found


def describe(target: Target, targets: Sequence[Target], state: ClusterState, *, has_prober: bool) -> TargetRoles:
    """What a process is needed for, as its event `fault_injected` says it. The fault hits all `targets` at once."""
    fields: TargetRoles = {}
    if state.controller is not None:
        fields["controller"] = state.controller.to_json()
    if isinstance(target, str):
        return {**fields, "roles": [COORDINATION]}
    led, follows = state.led_by(target), state.followed_by(target)
    # The prober's partitions are there to measure with. They are not what the broker was needed for.
    probed = {name: led.pop(name) for name in list(led) if _is_probed(name)}
    follows = [name for name in follows if not _is_probed(name)]
    is_controller = state.controller is not None and state.controller.broker == target
    roles = {"controller": is_controller, "leader": bool(led), "follower": bool(follows)}
    fields |= {
        "broker": target,
        "roles": [role for role, has in roles.items() if has],
        "led": led,
        "follows": follows,
        "together": brokers_among(targets),
    }
    if has_prober:
        fields["probed"] = probed
    if state.workers and target not in state.workers:
        fields["registered"] = False
    return fields


def _is_probed(partition: str) -> bool:
    return partition.startswith(f"{PROBER_TOPIC}/")


def healed(fault: FaultInjected) -> FaultHealed:
    """Return the event that ends a fault."""
    event = FaultHealed(event="fault_healed", fault=fault["fault"], kind=fault["kind"], target=fault["target"])
    if "broker" in fault:
        event["broker"] = fault["broker"]
    return event
