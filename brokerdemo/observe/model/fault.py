"""One fault: the stages of the recovery from it, its moments, and its report. `recoveries` has the subclasses.

Nothing is measured here. Each event was timestamped by the process in which it happened, on a clock that all processes
of a host share.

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
for: it is recovered, or the remaining partitions are offline until a broker returns. Released names and JSON fields use
the word `recovered` in this sense, but texts for people use it only once clients can write again.

A fault is `superseded` if its target's loss may have another cause: a broker that is cut from its clients and then
killed was not lost because of the cut. Such a fault claims no stage of that failover.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, TypeVar

from brokerdemo.durations import NS_PER_MS
from brokerdemo.observe.event_types import (
    Controller,
    ControllerElected,
    CoordinationLeader,
    Event,
    FaultHealed,
    FaultInjected,
    FaultRecovered,
    GivenUp,
    Outage,
)
from brokerdemo.observe.events import JSON
from brokerdemo.observe.fault_kinds import GRACEFUL, details_of, kind_of
from brokerdemo.observe.fault_report import STAGES, FaultReport, MomentsReport, MovedLeader, ReplicaMovesReport
from brokerdemo.observe.model.client_impact import ClientImpact
from brokerdemo.observe.model.entities import BrokerChange, Change, PartitionChange
from brokerdemo.observe.model.outages import Outages
from brokerdemo.observe.model.state import State
from brokerdemo.observe.moments import STALL_NS
from brokerdemo.topic_partition import TopicPartition

SCHEMA: Final = "brokerdemo.fault/1"
SHARED_MAX: Final = 10
NEEDS_LOAD: Final = "only writes can show the effect of a slow link or a disk fault, and there was no load"

_E = TypeVar("_E", bound=JSON)
Stages = Mapping[str, int | None]
"""The monotonic time at which each stage of a recovery was reached; None if it has not been observed."""


def vacant_ns(elected: ControllerElected) -> int:
    """Return when a new controller saw that `/master` was gone."""
    return elected["t_ns"] - round(elected.get("vacant_ms", 0) * NS_PER_MS)


def round_trip_ms(injected: FaultInjected) -> int:
    """Return how much a slow link or disk may delay a request and its response; 0 for other faults."""
    delay_ms = injected["disk"]["delay_ms"] if "disk" in injected else injected.get("delay_ms", 0)
    return 2 * (delay_ms + injected.get("jitter_ms", 0))


def slows_records(injected: FaultInjected) -> bool:
    """Return True for a slow link of a broker to clients or to another broker."""
    peers = injected["peers"] if injected["kind"] == "slow" and "broker" in injected else ()
    return any(isinstance(peer, int) or peer == "clients" for peer in peers)


def _may_stall_writes(injected: FaultInjected) -> bool:
    is_on_path = slows_records(injected) or ("disk" in injected and "broker" in injected)
    return is_on_path and round_trip_ms(injected) * NS_PER_MS >= STALL_NS


def healed_event(fault: FaultInjected) -> FaultHealed:
    """Return the event that announces the end of a fault."""
    event = FaultHealed(event="fault_healed", fault=fault["fault"], kind=fault["kind"], target=fault["target"])
    if "broker" in fault:
        event["broker"] = fault["broker"]
    return event


class Fault(ABC):
    """A fault, and the recovery from it. `ClusterModel` feeds it the events, and decides its moments."""

    def __init__(self, injected: FaultInjected, state: State, outages: Outages) -> None:
        self.injected = injected
        self.id = injected["fault"]
        self.target = injected["target"]
        self.t0_ns = injected["t_ns"]
        self.settled = False
        self.is_superseded = False
        self.next_faults: Sequence[Fault] = ()
        """The faults of the next command. Their own `next_faults` continue the chain."""
        self.has_moments = bool(injected.get("checks_partitions"))
        self.writable_ns: int | None = None
        """When clients could write again; the fault's own time if they always could."""
        self.replicated_ns: int | None = None
        self.lost_brokers: set[int] = set()
        """The brokers whose registrations ended before the next fault, and before clients could write again."""
        self.given_up: list[GivenUp] = []
        self.clients = ClientImpact(injected)
        self._state = state
        self._outages = outages
        self._settled_seq: int | None = None
        self._longest_outage_ns = 0
        self._is_measured = False
        """True if `writable_ns` is reported: the state or the prober can show this fault's effect."""
        self._at: dict[str, int] = {}
        """The time of each milestone observed so far, such as `exited`, `elected` or `healed`."""
        self._harmless = ""
        """The reason why the fault caused no failover, once that is certain; otherwise empty."""
        self._controller_before = injected.get("controller") or None
        self._new_controller: Controller | None = None
        self._new_coordination_leader: CoordinationLeader | None = None
        self._led = {TopicPartition.parse(name): epoch for name, epoch in (injected.get("led") or {}).items()}
        """The partitions that the target led, with their leader epochs."""
        self._moved: dict[TopicPartition, MovedLeader] = {}
        """The new leader of each partition that the target led."""
        self._leader_changes: set[str] = set()
        self._offline: set[TopicPartition] = set()
        self._awaited_broker: set[str] = set()
        self._replica_moves = ReplicaMoves(self.target)

    # --- following the recovery

    def feed(self, event: Event, changes: Sequence[Change]) -> bool:
        """Process an event and its changes. Return True if it completed a stage or advanced the replica moves."""
        if event["t_ns"] >= self.t0_ns and not self.next_faults and (self.writable_ns is None or self.is_lasting):
            self.lost_brokers.update(c.broker for c in changes if isinstance(c, BrokerChange) and c.is_loss)
            elections = (c for c in changes if isinstance(c, PartitionChange) and c.elected is not None)
            self._leader_changes.update(str(change.key) for change in elections)
        if self.is_over or self._ignores(event, changes):
            return False
        if not self.is_superseded and self._replica_moves.feed(event):
            return True
        if self.settled and self.recovered:
            return False
        known = self.stages_ns()
        if not self._apply(event, changes):
            return False
        self._settle(event)
        return any(known[stage] is None and t_ns is not None for stage, t_ns in self.stages_ns().items())

    def heal(self, event: Event) -> None:
        """Record that the fault has ended. If that was early enough, it is certain to have caused no failover.

        Otherwise the session may have expired at the last moment, and only `fault_unnoticed` tells.
        """
        self._at.setdefault("healed", event["t_ns"])
        timeout_ms = self.injected.get("session_timeout_ms")
        if self.is_superseded or timeout_ms is None or self.ms(event["t_ns"]) < timeout_ms / 2:
            self._on_unnoticed()
            self._settle(event)

    def precede(self, later: "Fault") -> None:
        """Learn that another command has injected a fault while this one's recovery was not complete."""
        if self.detected_by is None and not self._is_certain_despite(later):
            self.is_superseded = True

    def _settle(self, event: Event) -> None:
        self.settled = self.settled or self._is_settled()
        if self.settled and (self._settled_seq is None or self.recovered):
            self._settled_seq = event.get("seq")

    def _ignores(self, event: Event, changes: Sequence[Change]) -> bool:
        """Return True if the event says nothing about the recovery, because it happened before the fault."""
        return event["t_ns"] < self.t0_ns

    def _is_settled(self) -> bool:
        """Return True if there is nothing left to wait for."""
        return self.recovered

    def _apply(self, event: Event, changes: Sequence[Change]) -> bool:
        """Note the milestones that an event shows. Return False if it cannot affect the recovery."""
        match event["event"]:
            case "process_exited" if event.get("process") == "prober":
                self.clients.prober_ended()
            case "controller_elected":
                self._on_controller_elected(event)
            case "fault_unnoticed" | "fault_recovered" if event["fault"] == self.id:
                self._on_unnoticed()  # recordings of earlier releases have only `fault_recovered`
            case _:
                return False
        return True

    def _on_controller_elected(self, event: ControllerElected) -> None:
        epoch_before = self._controller_before["epoch"] if self._controller_before else 0
        if self._new_controller is None and event["controller_epoch"] > epoch_before:
            self._new_controller = {"id": event["broker"], "epoch": event["controller_epoch"]}
            self._at["vacant"] = max(self.t0_ns, vacant_ns(event))
            self._at["elected"] = event["t_ns"]

    def _on_unnoticed(self) -> None:
        is_hidden = self.is_superseded and bool(kind_of(self.injected).part)
        if "healed" in self._at and (is_hidden or self._reached()["detected"] is None):
            ended = "a later fault began" if is_hidden else "it was over"
            self._harmless = self._harmless or f"{ended} before it caused a failover"
            self.clients.healed(self._at["healed"])

    # --- the moments

    @property
    def is_lasting(self) -> bool:
        """True while a network fault, a disk fault or a pause is in effect."""
        return self.id in self._state.faults

    @property
    def needs_load(self) -> bool:
        """True if the state cannot show whether this fault keeps clients from writing."""
        return False

    @property
    def acts_by_ns(self) -> int:
        """The time by which the fault has had its effect, if it has any. A session ends only after its timeout."""
        if not self._may_end_sessions or (self.settled and self.recovered):
            return self.t0_ns
        timeout_ns = self.injected.get("session_timeout_ms", 0) * NS_PER_MS
        return max(self.t0_ns + timeout_ns, self._at.get("healed", 0) + timeout_ns // 2)

    def become_writable(self, *, is_probed: bool) -> None:
        """Fix the moment at which clients could write again. No partition may be in an outage."""
        spans = self._outages.since(self.t0_ns)
        is_slowed = any(map(_may_stall_writes, self._state.faults.values()))
        self._is_measured |= is_probed or not (self.needs_load or is_slowed)
        self.writable_ns = self.t0_ns
        if spans:
            # A client can write only once it has found the new leaders, which `first_ack` shows.
            self.writable_ns = max(spans[-1].ended_ns, *(t_ns or 0 for t_ns in self.stages_ns().values()))
            self._longest_outage_ns = max(min(span.longest_ns, span.ended_ns - self.t0_ns) for span in spans)

    def become_replicated(self) -> None:
        """Fix the moment at which all replicas were in sync again."""
        assert self.writable_ns is not None
        self.replicated_ns = max(self._outages.caught_up_ns, self.writable_ns)

    def revise(self, now_ns: int) -> bool:
        """Withdraw a moment of 0, which only means "so far", if this lasting fault has had an effect after all.

        Return True if a moment was withdrawn.
        """
        if self.writable_ns == self.t0_ns and self._later_outages(now_ns):
            self.writable_ns = None
        elif self.replicated_ns != self.t0_ns or self._outages.is_replicated:
            return False
        self.replicated_ns = None
        return True

    def _later_outages(self, now_ns: int) -> list[tuple[float, float | None]]:
        """Return the outages of a second or more between `writable_ns` and the end of this lasting fault."""
        if self.writable_ns is None or not kind_of(self.injected).part:
            return []
        until_ns = min([self._at.get("healed", now_ns), *(fault.t0_ns for fault in self.next_faults)])
        later: list[tuple[float, float | None]] = []
        for span in self._outages.since(self.writable_ns):
            is_ongoing = span is self._outages.spans[-1] and not self._outages.is_writable
            length_ns = now_ns - span.began_ns if is_ongoing else span.longest_ns
            if span.began_ns < until_ns and length_ns >= STALL_NS:
                later.append((max(0.0, self.ms(span.began_ns)), None if is_ongoing else self.ms(span.ended_ns)))
        return later

    def _shared_with(self, until_ns: int | None) -> list[str]:
        """Return the ids of the first later faults that began before `until_ns`, or at all if that is None."""
        shared: list[str] = []
        faults = self.next_faults
        while faults and len(shared) < SHARED_MAX and (until_ns is None or faults[0].t0_ns < until_ns):
            shared += [fault.id for fault in faults]
            faults = faults[0].next_faults
        return shared

    # --- queries

    @abstractmethod
    def _reached(self) -> Stages:
        """Return the stages of the target's failover, whatever has caused it."""

    @abstractmethod
    def missing(self) -> list[str]:
        """Describe what has not been observed yet, for the message of a timeout error."""

    @abstractmethod
    def _detected_by(self) -> str:
        """Return how the loss of the target was detected."""

    @abstractmethod
    def _notes(self) -> Iterable[str]:
        """Yield sentences about anything notable in the recovery, for the report's `notes`."""

    @property
    def _may_end_sessions(self) -> bool:
        return True

    def _is_certain_despite(self, later: "Fault") -> bool:
        """Return True if the loss of the target would be due to this fault, although `later` has begun."""
        return self.ends_the_process

    def _handed_over(self) -> bool:
        """Return True if a controller that was asked to stop chose the new leaders before it resigned."""
        return False

    def ms(self, t_ns: int) -> float:
        """Convert a monotonic time to milliseconds since the fault."""
        return round((t_ns - self.t0_ns) / NS_PER_MS, 3)

    def stages_ns(self) -> Stages:
        """Return the stages that this fault can claim. A superseded signal shares the moment when new leaders serve."""
        if not self.is_superseded:
            return self._reached()
        shared = () if kind_of(self.injected).part else ("serving", "first_ack")
        return {stage: t_ns if stage in shared else None for stage, t_ns in self._reached().items()}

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
        return bool(self._harmless) or self._reached()["serving"] is not None

    @property
    def is_over(self) -> bool:
        """True once no later event can change the stages or the replica moves of this fault."""
        return self.settled and self.recovered and (bool(self._harmless) or self._replica_moves.over)

    @property
    def detected_by(self) -> str | None:
        """How the failure was detected, such as `certificate` or `session_timeout`; None if it was not."""
        return None if self.stages_ns()["detected"] is None else self._detected_by()

    def recovered_event(self, *, checking: bool) -> FaultRecovered:
        """Return the event that announces the recovery. `checking` says whether the prober will read its records."""
        serving_ns = self.stages_ns()["serving"]
        ms = None if serving_ns is None else self.ms(serving_ns)
        return FaultRecovered(
            event="fault_recovered", fault=self.id, ms=ms, detected_by=self.detected_by, checking=checking
        )

    def events_of(self, events: Iterable[_E]) -> list[_E]:
        """Select the events from this fault's injection until it was settled, and later events attributed to it."""
        first, last = self.injected.get("seq", 0), self._settled_seq
        return [
            event
            for event in events
            if event.get("seq", 0) >= first and (last is None or event["seq"] <= last or event.get("fault") == self.id)
        ]

    def report(self, now_ns: int, outages: Callable[[], list[Outage]]) -> FaultReport:
        """Return the fault's report as of `now_ns`. `outages` returns the cluster's ongoing outages."""
        injected, is_own = self.injected, not self.is_superseded
        seen_ms = {what: self.ms(t_ns) for what, t_ns in self._at.items() if is_own or what == "healed"}
        stages, clients = self.stages_ns(), self.clients.report(now_ns)
        has_failover = any(stages.values()) or (is_own and self._shuts_down)
        report: FaultReport = {
            "schema": SCHEMA,
            "fault": self.id,
            "kind": injected["kind"],
            "signal": injected.get("signal"),
            "target": self.target,
            "roles": list(injected.get("roles") or ()),
            "pid": injected.get("pid"),
            "t_ns": self.t0_ns,
            "detected_by": self.detected_by,
            "stages_ms": {stage: None if (t_ns := stages[stage]) is None else self.ms(t_ns) for stage in STAGES},
            "recovered": self.recovered,
            "settled": self.settled,
            "exited_ms": seen_ms.get("exited"),
            "certificate_ms": seen_ms.get("certificate"),
            "healed_ms": seen_ms.get("healed"),
            "led": sorted(map(str, self._led)),
            "follows": sorted(injected.get("follows") or ()),
            "moved": [self._moved[key] for key in sorted(self._moved, key=str) if has_failover],
            "offline": sorted(str(key) for key in self._offline if has_failover),
            "refused": sorted(map(str, self.clients.rejected)),
            "probed": sorted(map(str, self.clients.probed)),
            "unavailable_ms": clients["unavailable_ms"],
            "waiting_ms": clients["waiting_ms"],
            "acked": clients["acked"],
            "acked_lost": clients["acked_lost"],
            "unreadable": clients["unreadable"],
            "duplicates": clients["duplicates"],
            "groups": clients["groups"],
            "handed_over": self._handed_over(),
            "controller_before": self._controller_before,
            "new_controller": (is_own and self._new_controller) or self._controller_before,
            "coordination_leader_before": injected.get("coordination_leader"),
            "new_coordination_leader": self._new_coordination_leader,
            "replica_moves": self._replica_moves.report(self.ms, self._state),
            "session_timeout_ms": injected.get("session_timeout_ms"),
            "conditions": injected.get("conditions"),
            "notes": [*self._notes(), *self.clients.notes()],
            "lost_brokers": sorted(self.lost_brokers),
        }
        report = {**report, **details_of(injected)}
        if self._awaited_broker and is_own:
            report["awaited_broker"] = sorted(self._awaited_broker)
        if self.given_up:
            report["given_up"] = list(self.given_up)
        if self.has_moments:
            report["moments"] = self._moments_report(now_ns, outages)
        if self.next_faults:
            report["next_fault"] = {"fault": self.next_faults[0].id, "ms": self.ms(self.next_faults[0].t0_ns)}
        if "for_ms" in injected:
            report["for_ms"] = injected["for_ms"]
        if "injected_with" in injected:
            report["injected_with"] = injected["injected_with"]
        return report

    def _moments_report(self, now_ns: int, outages: Callable[[], list[Outage]]) -> MomentsReport:
        later = self._later_outages(now_ns)
        is_ongoing = self.writable_ns is None or any(ended_ms is None for _began_ms, ended_ms in later)
        serving_ns = self.stages_ns()["serving"]
        moments: MomentsReport = {
            "writable_ms": None if self.writable_ns is None or not self._is_measured else self.ms(self.writable_ns),
            "replicated_ms": None if self.replicated_ns is None else self.ms(self.replicated_ns),
            "outages": outages() if is_ongoing else [],
            "longest_outage_ms": None if self.writable_ns is None else round(self._longest_outage_ns / NS_PER_MS, 3),
            "later_outages": later,
            "shared_with": {
                "serving": [] if serving_ns is None else self._shared_with(serving_ns),
                "writable": self._shared_with(self.writable_ns),
                "replicated": self._shared_with(self.replicated_ns),
            },
        }
        if not self._is_measured and self.writable_ns is not None:
            moments["not_measured"] = NEEDS_LOAD
        return moments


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

    def report(self, ms: Callable[[int], float], state: State) -> ReplicaMovesReport | None:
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
            "is_scheduled": not self.over and at_ms["started"] is None and self._broker in state.moves_due(),
        }
