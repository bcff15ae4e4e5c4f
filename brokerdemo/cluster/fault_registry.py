"""Keeps the timelines of a cluster's faults, by fault id. This module does no I/O.

The supervisor of a local or an external cluster feeds it every event, and performs the actions that `feed` returns.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.replies import ActiveFault
from brokerdemo.cluster.targets import COORDINATION, Target, brokers_among
from brokerdemo.durations import NS_PER_MS
from brokerdemo.errors import ClusterError, Code
from brokerdemo.internal_topics import PROBER_TOPIC
from brokerdemo.observe.event_types import Event, FaultHealed, FaultInjected, FaultRecovered, TargetRoles
from brokerdemo.observe.fault_kinds import details_of, kind_of
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.recovery_stages import timeline_of
from brokerdemo.observe.timeline import FaultTimeline

KEPT_MAX = 1_000
"""How many fault timelines are kept. Older ones are evicted."""


@dataclass(slots=True)
class News:
    """The actions that the supervisor must take after an event was fed to the fault registry."""

    to_check: list[FaultTimeline] = field(default_factory=list)
    """The faults for which the prober should now check its records."""
    recovered: list[FaultRecovered] = field(default_factory=list)
    """The `fault_recovered` events to emit."""
    unnoticed: list[FaultTimeline] = field(default_factory=list)
    """The faults that were healed before they were settled, and so may turn out to have caused no failover."""


class FaultRegistry:
    """The timelines of a cluster's faults, oldest first."""

    def __init__(self) -> None:
        self.all: dict[str, FaultTimeline] = {}
        self.present: dict[str, FaultInjected] = {}
        """The `fault_injected` events of the network and disk faults that have not been healed, by fault id."""
        self.unchecked: set[str] = set()
        """The ids of the faults for which a check by the prober is pending."""
        self._open: dict[str, FaultTimeline] = {}
        self._awaiting_recovery: set[str] = set()
        """The ids of the open faults for which `fault_recovered` has not been emitted."""
        self._number = 0

    def new_id(self) -> str:
        self._number += 1
        return f"f{self._number}"

    def add(self, injected: Event) -> FaultTimeline:
        """Create and return the timeline for a `fault_injected` event."""
        assert injected["event"] == "fault_injected"
        fault = timeline_of(injected)
        self.all[fault.fault] = self._open[fault.fault] = fault
        self._awaiting_recovery.add(fault.fault)
        if kind_of(injected).part:
            self.present[fault.fault] = injected
        while len(self.all) > KEPT_MAX:
            self.all.pop(next(iter(self.all)))
        return fault

    def feed(self, event: Event, *, has_prober: bool) -> News:
        """Feed an event to the open timelines. If it advances one, set the event's field `fault` to that fault's id."""
        news = News()
        match event["event"]:
            case "follower_started" | "isr_changed":
                return news  # no timeline uses these, and they are most of the events of a large failover
            case "records_checked" if (name := event.get("fault", "")) in self.all:
                self.all[name].feed(event)
                self.unchecked.discard(name)
            case "process_exited" if event.get("process") == "prober":
                self.unchecked.clear()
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
            was_settled = fault.settled
            if fault.feed(event):
                event.setdefault("fault", fault.fault)
            recovers = fault.settled and fault.recovered and fault.fault in self._awaiting_recovery
            if recovers or (fault.settled and not was_settled):
                news.to_check.append(fault)
            if recovers:
                self._awaiting_recovery.discard(fault.fault)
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

    # --- queries

    @property
    def last(self) -> FaultTimeline | None:
        return next(reversed(self.all.values()), None)

    @property
    def needs_checks(self) -> bool:
        """True while the partitions must be checked, because not all replicas have been in sync again since a fault."""
        return any(fault.needs_checks for fault in self._open.values())

    def may_be_silent(self, broker: int) -> bool:
        """Return True if a fault of this broker or of the coordination service may be holding up its heartbeats."""
        faults = [fault for fault in self._open.values() if not fault.settled and "znode" not in fault.injected]
        return any(fault.target == broker or isinstance(fault.target, str) for fault in faults)

    def get(self, name: str) -> FaultTimeline:
        """Return the fault with this id, or the latest for `last`. Raise ClusterError (NOT_FOUND) if there is none."""
        fault = self.last if name == "last" else self.all.get(name)
        if fault is None:
            known = ", ".join(list(self.all)[-8:]) or "none so far"
            raise ClusterError(
                Code.NOT_FOUND, f"no fault {name!r}", f"faults of this cluster: {known}", "brokerdemo kill random"
            )
        return fault

    def timeline(self, name: str, events_after: Callable[[int], Iterable[Event]], now_ns: int) -> FaultReport:
        """Return a fault's report together with its events. `events_after` returns the events after a given `seq`."""
        fault = self.get(name)
        return {**fault.report(now_ns), "events": fault.events_of(events_after(fault.injected["seq"] - 1))}

    def present_of(self, part: str) -> list[FaultInjected]:
        """Return the active faults that belong to this part of the fault table."""
        return [event for event in self.present.values() if kind_of(event).part == part]

    def present_json(self, now_ns: int) -> list[ActiveFault]:
        """Return the active network and disk faults in the format of `status`."""
        active = []
        for event in self.present.values():
            fields = ActiveFault(fault=event["fault"], kind=event["kind"], target=event["target"])
            fields = {**fields, **details_of(event)}
            if "for_ms" in event:
                fields["left_ms"] = max(0, event["for_ms"] - (now_ns - event["t_ns"]) // NS_PER_MS)
            active.append(fields)
        return active


def describe(target: Target, targets: Sequence[Target], state: ClusterState, *, has_prober: bool) -> TargetRoles:
    """Return the roles of a fault's target, for its `fault_injected` event. `targets` are all hit at once."""
    fields: TargetRoles = {}
    if state.controller is not None:
        fields["controller"] = state.controller.to_json()
    if isinstance(target, str):
        return {**fields, "roles": [COORDINATION]}
    led, follows = state.led_by(target), state.followed_by(target)
    # The prober's partitions exist only for measuring, so they do not count towards the broker's roles.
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
    """Return the `fault_healed` event for a fault."""
    event = FaultHealed(event="fault_healed", fault=fault["fault"], kind=fault["kind"], target=fault["target"])
    if "broker" in fault:
        event["broker"] = fault["broker"]
    return event
