"""The timeline of a fault: when each stage of the recovery was reached, computed from events.

Nothing is measured here. Each event was timestamped by the process in which it happened, on a clock that all processes
of a host share. The same code serves `kill` while it waits and `timeline` on a recorded log.

    stage       is reached when                                                           stamped by
    detected    the active controller reports broker_lost. If the controller itself was   controller, or
                killed: its session was closed, or its successor saw that /master is gone supervisor
    controller  a new controller was elected; the same as detected if the old one lives   broker
    reassigned  the last new leader is elected and written; displayed as ELECTED          controller
    serving     the last of these partitions is led again, at a higher leader epoch       broker
    first_ack   a client's write to the last of them is acknowledged by the new leader    prober

A stage that was not observed, or did not happen, is None. In a controlled shutdown a broker hands over its leaderships
first, so `detected` and `controller` are no later than `reassigned`. If that broker is the controller, its successor is
elected afterwards, and no client waits for the election.

A fault is `recovered` once every affected partition has a leader. It is `settled` when there is nothing left to wait
for: it is recovered, or the remaining partitions are offline until a broker returns. It is `over` when no later event
can change it, which includes moving the replicas of a broker that stays down. Released names and JSON fields use the
word `recovered` in this sense, but texts for people use it only once clients can write again (`moments`).

A broker that was paused or cut off may still be replaced after the fault is healed, if its session expired at the last
moment. So a fault that lasted half a session timeout or more counts as harmless only after `fault_unnoticed`.

This module has the parts common to brokers and coordination servers. `recovery_stages` has the subclasses, and
`timeline_of`, which creates a timeline.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, TypeVar

from brokerdemo import znodes
from brokerdemo.durations import NS_PER_MS
from brokerdemo.observe.client_impact import ClientImpact
from brokerdemo.observe.event_types import (
    Controller,
    ControllerElected,
    CoordinationLeader,
    Event,
    FaultInjected,
    GivenUp,
    PartitionsChecked,
    ProcessExited,
)
from brokerdemo.observe.events import JSON
from brokerdemo.observe.fault_kinds import details_of, kind_of
from brokerdemo.observe.fault_report import FaultReport, MomentsReport, MovedLeader, ReplicaMovesReport
from brokerdemo.observe.moments import Moments

SCHEMA: Final = "brokerdemo.fault/1"
STAGES: Final = ("detected", "controller", "reassigned", "serving", "first_ack")
LABELS: Final = {"reassigned": "elected"}
"""The name that is displayed for a stage, if it differs from the stage's key in JSON.

`reassigned` is displayed as `elected`, because the stage elects leaders, while a reassignment in Kafka moves replicas.
"""
GRACEFUL: Final = ("TERM", "INT")

_E = TypeVar("_E", bound=JSON)
Stages = Mapping[str, int | None]
"""The monotonic time at which each stage of a recovery was reached; None if it has not been observed."""


def signs_of_deletion(events: Iterable[Event], broker: int, epoch: int | None) -> Iterator[int]:
    """Yield the times at which other processes saw that a znode of `broker` was gone.

    The znode is `/master` if `epoch`, the broker's controller epoch, is given. Otherwise it is `/workers/<id>`.
    """
    for event in events:
        match event["event"]:
            case "controller_elected" if epoch is not None and event["controller_epoch"] > epoch:
                yield _vacant_ns(event)
            case "broker_lost" | "registration_ended" if epoch is None and event["broker"] == broker:
                yield event["t_ns"]


def _vacant_ns(elected: ControllerElected) -> int:
    """Return when the new controller saw that `/master` was gone."""
    return elected["t_ns"] - round(elected.get("vacant_ms", 0) * NS_PER_MS)


class FaultTimeline(ABC):
    """Follows the recovery from one fault. Pass it every event with `feed`, then query its stages or its report.

    `injected` is the fault's `fault_injected` event.
    """

    def __init__(self, injected: FaultInjected) -> None:
        self.injected = injected
        self.fault = injected["fault"]
        self.target = injected["target"]
        self.t0_ns = injected["t_ns"]
        self.settled = False
        self._settled_seq: int | None = None
        self._newest_ns = self.t0_ns
        self._followed = False
        """True once a later fault was injected. Events about consumer groups then belong to that fault."""
        self._at: dict[str, int] = {}
        """The time of each milestone observed so far, such as `exited`, `elected` or `healed`."""
        self._harmless = ""
        """The reason why the fault caused no failover, once that is certain; otherwise empty."""
        self._controller_before = injected.get("controller") or None
        self._new_controller: Controller | None = None
        self._new_coordination_leader: CoordinationLeader | None = None
        self._led: dict[str, int] = dict(injected.get("led") or {})
        """The partitions that the target led, with their leader epochs."""
        self._moved: dict[str, MovedLeader] = {}
        """The new leader of each partition that the target led."""
        self._offline: set[str] = set()
        self._awaited_broker: set[str] = set()
        self._clients = ClientImpact(injected)
        self._replica_moves = ReplicaMoves(self.target)
        self._moments = Moments(self.t0_ns) if injected.get("checks_partitions") else None
        self._given_up: list[GivenUp] = []
        self._recovered_seq: int | None = None
        """The `seq` of the event with which the last affected partition got its leader."""

    def feed(self, event: Event) -> bool:
        """Process an event. Return True if it completed a stage or advanced the replica moves."""
        if "znode" in self.injected:
            event = self._date_deletion(event)
        t_ns = event["t_ns"]
        match event["event"]:
            case "records_checked" if event.get("fault") == self.fault:
                self._clients.checked(event)  # the final check may arrive after the fault is over
            case "fault_healed" if event["fault"] == self.fault:
                self._at.setdefault("healed", t_ns)
            case "fault_injected":
                self._followed |= event["fault"] not in self.injected.get("injected_with", ())
            case "records_given_up" if not self._followed and self.needs_checks:
                self._given_up += event["records"]
                return True
            case "partitions_checked":
                self._on_partitions_checked(event)
                return False
            case "group_resumed" | "group_stood_still":
                # Consumer groups recover later than leaders, possibly after the fault is over.
                if t_ns > self.t0_ns and not self._followed:
                    self._clients.group_event(event)
                return False
        self._newest_ns = max(self._newest_ns, t_ns)
        if self._is_failover_over or self._ignores(event):
            return False
        if self._replica_moves.feed(event):
            return True
        if self.settled and self.recovered:
            return False
        known = self.stages_ns()
        if not self._apply(event):
            return False
        now = self.stages_ns()
        self.settled = self.settled or self._is_settled(now)
        if self.settled and (self._settled_seq is None or self.recovered):
            self._settled_seq = event.get("seq")
        if self.settled and self.recovered:
            self._recovered_seq = event.get("seq", 0)
        if self._moments is not None and known["detected"] is None and now["detected"] is not None:
            self._moments.failover_began()
        return any(known[stage] is None and now[stage] is not None for stage in STAGES)

    def _date_deletion(self, event: Event) -> Event:
        """Move the fault back in time if the event shows that the znode was gone before its owner reported it.

        Once a stage has been reached, the fault's time is fixed. An older event is then returned with that time.
        """
        if self.detected_by is None:
            before = self._controller_before if self.injected["znode"] == znodes.MASTER else None
            signs = signs_of_deletion([event], self.injected["broker"], before["epoch"] if before else None)
            self.t0_ns = min([self.t0_ns, *signs])
        if event["t_ns"] < self.t0_ns:
            event = event.copy()
            event["t_ns"] = self.t0_ns
        return event

    def _on_partitions_checked(self, event: PartitionsChecked) -> None:
        moments = self._moments
        if moments is None or moments.is_final or event["after_seq"] < self.injected.get("seq", 0):
            return
        if self._followed and self.detected_by is None and moments.replicated_ns is not None and not self.settled:
            return  # this fault has done no harm so far, so a new outage belongs to a later fault
        is_after_failover = self._recovered_seq is not None and event["after_seq"] >= self._recovered_seq
        moments.checked(event, is_after_failover=is_after_failover)

    def _ignores(self, event: Event) -> bool:
        """Return True if the event says nothing about the recovery, because it happened before the fault."""
        return event["t_ns"] < self.t0_ns

    def _is_settled(self, now: Stages) -> bool:
        """Return True if there is nothing left to wait for, given the stages reached so far."""
        return bool(self._harmless) or now["serving"] is not None

    def _apply(self, event: Event) -> bool:
        """Update the timeline with an event. Return False if events of this type cannot affect the recovery."""
        match event["event"]:
            case "process_exited":
                self._on_process_exited(event)
            case "controller_elected":
                self._on_controller_elected(event)
            case "fault_healed":
                timeout_ms = self.injected.get("session_timeout_ms")
                if timeout_ms is None or self.ms(event["t_ns"]) < timeout_ms / 2:
                    self._on_unnoticed(event["fault"])
            case "fault_unnoticed" | "fault_recovered":  # recordings of earlier releases have only the latter
                self._on_unnoticed(event["fault"])
            case _:
                return False
        return True

    def _on_process_exited(self, event: ProcessExited) -> None:
        if event.get("process") == "prober":
            self._clients.prober_ended()

    def _on_controller_elected(self, event: ControllerElected) -> None:
        epoch_before = self._controller_before["epoch"] if self._controller_before else 0
        if self._new_controller is None and event["controller_epoch"] > epoch_before:
            self._new_controller = {"id": event["broker"], "epoch": event["controller_epoch"]}
            self._at["vacant"] = max(self.t0_ns, _vacant_ns(event))
            self._at["elected"] = event["t_ns"]

    def _on_unnoticed(self, fault: str) -> None:
        if fault == self.fault and "healed" in self._at and self.stages_ns()["detected"] is None:
            self._harmless = "it was over before any broker was replaced"
            self._clients.healed(self._at["healed"])

    # --- queries

    @abstractmethod
    def stages_ns(self) -> Stages: ...

    @abstractmethod
    def missing(self) -> list[str]:
        """Describe what has not been observed yet, for the message of a timeout error."""

    @abstractmethod
    def _detected_by(self) -> str:
        """Return how the loss of the target was detected."""

    @abstractmethod
    def _notes(self) -> Iterable[str]:
        """Yield sentences about anything notable in the recovery, for the report's `notes`."""

    def _handed_over(self) -> bool:
        """Return True if a controller that was asked to stop chose the new leaders before it resigned."""
        return False

    def ms(self, t_ns: int) -> float:
        """Convert a monotonic time to milliseconds since the fault."""
        return round((t_ns - self.t0_ns) / NS_PER_MS, 3)

    @property
    def _shuts_down(self) -> bool:
        """True if the target performs a controlled shutdown, handing over its leaderships before it exits."""
        return self.injected.get("signal") in GRACEFUL or kind_of(self.injected).ends_process

    @property
    def ends_the_process(self) -> bool:
        return self.injected.get("signal") == "KILL" or self.injected["kind"] == "exit" or self._shuts_down

    @property
    def recovered(self) -> bool:
        """True once every affected partition has a leader again, or the fault is known to have caused no failover."""
        return bool(self._harmless) or self.stages_ns()["serving"] is not None

    @property
    def _is_failover_over(self) -> bool:
        return self.settled and self.recovered and (bool(self._harmless) or self._replica_moves.over)

    @property
    def needs_checks(self) -> bool:
        """True while a check of the partitions can change the moments of this fault."""
        return self._moments is not None and not self._moments.is_final

    @property
    def awaits_check(self) -> bool:
        """True between the end of the failover and the check that shows whether clients can write."""
        return self._recovered_seq is not None and self._moments is not None and not self._moments.has_seen_failover

    @property
    def awaits_writes(self) -> bool:
        """True until a check after the failover has shown that clients can write."""
        return self._moments is not None and not self._moments.is_writable_final

    @property
    def over(self) -> bool:
        """True once no later event can change the stages, the moments or the replica moves of this fault."""
        return self._is_failover_over and not self.needs_checks

    @property
    def detected_by(self) -> str | None:
        """How the failure was detected, such as `certificate` or `session_timeout`; None if it was not."""
        return None if self.stages_ns()["detected"] is None else self._detected_by()

    def events_of(self, events: Iterable[_E]) -> list[_E]:
        """Select the events from this fault's injection until it was settled, and later events attributed to it."""
        first, last = self.injected.get("seq", 0), self._settled_seq
        return [
            event
            for event in events
            if event.get("seq", 0) >= first
            and (last is None or event["seq"] <= last or event.get("fault") == self.fault)
        ]

    def report(self, now_ns: int | None = None) -> FaultReport:
        """Return the fault's report, with the stages observed so far.

        Ongoing waits are measured up to `now_ns`, by default the time of the latest event.
        """
        injected = self.injected
        seen_ms = {what: self.ms(t_ns) for what, t_ns in self._at.items()}
        now_ns = self._newest_ns if now_ns is None else now_ns
        clients = self._clients.report(now_ns)
        report: FaultReport = {
            "schema": SCHEMA,
            "fault": self.fault,
            "kind": injected["kind"],
            "signal": injected.get("signal"),
            "target": self.target,
            "roles": list(injected.get("roles") or ()),
            "pid": injected.get("pid"),
            "t_ns": self.t0_ns,
            "detected_by": self.detected_by,
            "stages_ms": {name: None if t is None else self.ms(t) for name, t in self.stages_ns().items()},
            "recovered": self.recovered,
            "settled": self.settled,
            "exited_ms": seen_ms.get("exited"),
            "certificate_ms": seen_ms.get("certificate"),
            "healed_ms": seen_ms.get("healed"),
            "led": sorted(self._led),
            "follows": sorted(injected.get("follows") or ()),
            "moved": [self._moved[name] for name in sorted(self._moved)],
            "offline": sorted(self._offline),
            "refused": sorted(self._clients.rejected),
            "probed": sorted(self._clients.probed),
            "unavailable_ms": clients["unavailable_ms"],
            "waiting_ms": clients["waiting_ms"],
            "acked": clients["acked"],
            "acked_lost": clients["acked_lost"],
            "unreadable": clients["unreadable"],
            "duplicates": clients["duplicates"],
            "groups": clients["groups"],
            "handed_over": self._handed_over(),
            "controller_before": self._controller_before,
            "new_controller": self._new_controller or self._controller_before,
            "coordination_leader_before": injected.get("coordination_leader"),
            "new_coordination_leader": self._new_coordination_leader,
            "replica_moves": self._replica_moves.report(self.ms),
            "session_timeout_ms": injected.get("session_timeout_ms"),
            "conditions": injected.get("conditions"),
            "notes": list(self._notes()),
        }
        report = {**report, **details_of(injected)}
        if self._awaited_broker:
            report["awaited_broker"] = sorted(self._awaited_broker)
        if self._given_up:
            report["given_up"] = list(self._given_up)
        if self._moments is not None:
            report["moments"] = self._moments_report(self._moments, now_ns)
        if "for_ms" in injected:
            report["for_ms"] = injected["for_ms"]
        if "injected_with" in injected:
            report["injected_with"] = injected["injected_with"]
        return report

    def _moments_report(self, moments: Moments, now_ns: int) -> MomentsReport:
        stages = [t_ns for t_ns in self.stages_ns().values() if t_ns is not None]
        writable_ms = replicated_ms = None
        if moments.writable_ns is not None:
            # Use the later of the check's time and the last stage. A client can write only once it has found the new
            # leaders, which the prober's `first_ack` shows.
            was_in_isr = self._led or self._clients.probed or self.injected.get("follows")
            had_outage = moments.had_outage or (stages and was_in_isr)
            writable_ms = self.ms(max([moments.writable_ns, *stages])) if had_outage else 0.0
            if moments.replicated_ns is not None:
                was_behind = moments.was_behind or writable_ms
                replicated_ms = max(self.ms(moments.replicated_ns), writable_ms) if was_behind else 0.0
        return {"writable_ms": writable_ms, "replicated_ms": replicated_ms, "outages": moments.outages(now_ns)}


class ReplicaMoves:
    """Follows the reassignment of a lost broker's replicas, which starts after `reassign.delay.ms`."""

    def __init__(self, broker: int | str) -> None:
        self._broker = broker
        self._at: dict[str, int | None] = dict.fromkeys(("due", "returned", "started", "finished"))
        self._moves = 0
        self._moving: set[str] = set()

    def feed(self, event: Event) -> bool:
        """Process an event, and return True if it concerns the reassignment of this broker's replicas."""
        at, t_ns = self._at, event["t_ns"]
        match event["event"]:
            case "replica_moves_scheduled" if (
                event["broker"] == self._broker and event.get("reason") == "broker_lost" and at["started"] is None
            ):
                at["due"] = t_ns + event["in_ms"] * NS_PER_MS
            case "broker_registered" if event["broker"] == self._broker and at["started"] is None:
                at["returned"] = t_ns
            case "assignment_planned" if (
                event.get("reason") == "broker_lost" and event["moves"] and self._broker in event.get("brokers", ())
            ):
                at["started"] = at["started"] or t_ns
                self._moves += event["moves"]
                self._moving |= set(event.get("moving", ()))
            case "replica_moves_finished" if self._moving & set(event["partitions"]):
                self._moving -= set(event["partitions"])
                at["finished"] = None if self._moving else t_ns
            case _:
                return False
        return True

    @property
    def over(self) -> bool:
        """True if no reassignment was scheduled, if it has finished, or if the broker returned before it started."""
        return self._at["due"] is None or self._at["finished"] is not None or self._at["returned"] is not None

    def report(self, ms: Callable[[int], float]) -> ReplicaMovesReport | None:
        """Return the field `replica_moves` of the fault's report, or None if no reassignment was scheduled."""
        if self._at["due"] is None and self._at["started"] is None:
            return None
        at_ms = {name: None if t_ns is None else ms(t_ns) for name, t_ns in self._at.items()}
        return {
            "moves": self._moves,
            "due_ms": at_ms["due"],
            "returned_ms": at_ms["returned"],
            "started_ms": at_ms["started"],
            "finished_ms": at_ms["finished"],
        }
