"""Finds the stages of a recovery in the events, for a fault of a broker and for one of a coordination server.

* A stage is never later than the next one. A new leader may act on a committed election before the controller has
  received the reply, so a later stage also proves the earlier ones.
* Events from a broker that the same command killed are ignored, because they were sent before it died.
* The target may have led more partitions than the supervisor knew, if another fault had just moved one to it. Its last
  `leader_started` events, which arrive after the fault, reveal that.
"""

from collections.abc import Iterable
from typing import Final, cast

from brokerdemo import znodes
from brokerdemo.internal_topics import PROBER_TOPIC
from brokerdemo.observe.event_types import (
    ControllerElected,
    Event,
    FaultInjected,
    LeaderStarted,
    LostBy,
    PartitionOffline,
    ProcessExited,
)
from brokerdemo.observe.events import JSON, in_display_order, partition_name, partition_of
from brokerdemo.observe.timeline import LABELS, STAGES, FaultTimeline, Stages

_FROM_BROKERS: Final = (
    "broker_lost", "controller_elected", "assignment_written", "leader_started", "partition_offline",
    "replica_moves_scheduled",
)  # fmt: skip
_LOST_BEFORE: Final = "the others had lost it before"
_DELETED: Final = "a client deleted the znode: times count from when that was seen"


def timeline_of(injected: FaultInjected) -> FaultTimeline:
    """Create the timeline of a fault from its `fault_injected` event."""
    if isinstance(injected["target"], str):
        return ServerRecovery(injected)
    timeline = ControllerRecovery(injected) if injected.get("znode") == znodes.MASTER else BrokerRecovery(injected)
    for event in injected.get("earlier", ()):
        timeline.feed(event)
    return timeline


def faults_in(events: Iterable[JSON]) -> dict[str, FaultTimeline]:
    """Return the timelines of all faults in a recorded event log, by fault id."""
    timelines: dict[str, FaultTimeline] = {}
    unfinished: dict[str, FaultTimeline] = {}
    for event in sorted(cast("Iterable[Event]", events), key=lambda event: event.get("seq", 0)):
        for timeline in unfinished.values():
            timeline.feed(event)
        # Once a fault is over and another has begun, feed it only its own events. That keeps the total time linear.
        if (own := event.get("fault", "")) in timelines and own not in unfinished:
            timelines[own].feed(event)
        if event["event"] == "fault_injected":
            unfinished = {name: timeline for name, timeline in unfinished.items() if not timeline.over}
            timelines[event["fault"]] = unfinished[event["fault"]] = timeline_of(event)
    return timelines


class ServerRecovery(FaultTimeline):
    """The recovery from a fault of a coordination server: it restarts, or the rest of its ensemble takes over."""

    def __init__(self, injected: FaultInjected) -> None:
        super().__init__(injected)
        leader = injected.get("coordination_leader")
        self._ensemble_epoch = leader["epoch"] if leader and leader["process"] == self.target else None
        """The epoch in which the target led the ensemble; None if it was not the leader."""
        self._disturbed: set[str] = set()

    def _apply(self, event: Event) -> bool:
        t_ns = event["t_ns"]
        match event["event"]:
            case "leader_started":
                self._disturbed.add(partition_of(event))
            case "coordination_started":
                if event.get("process", "coordination") == self.target:
                    self._at.setdefault("started", t_ns)
            case "coordination_leading":
                if self._ensemble_epoch is not None and event["epoch"] > self._ensemble_epoch:
                    ms = self.ms(self._at.setdefault("leading", t_ns))
                    self._new_coordination_leader = {"process": event["process"], "epoch": event["epoch"], "ms": ms}
            case "coordination_resumed":
                if self.injected["kind"] != "pause":  # brokers may still wait for the paused server
                    self._at.setdefault("resumed", t_ns)
            case "coordination_taken_over":
                if event["fault"] == self.fault:
                    self._harmless = "the other coordination servers serve its clients"
            case _:
                return super()._apply(event)
        return True

    def _on_process_exited(self, event: ProcessExited) -> None:
        super()._on_process_exited(event)
        if event.get("process") == self.target:
            self._at.setdefault("exited", event["t_ns"])

    def stages_ns(self) -> Stages:
        resumed, started = self._at.get("resumed"), self._at.get("started")
        if self.target == "coordination":
            serving = None if resumed is None or started is None else max(resumed, started)
        else:
            # The rest of an ensemble keeps serving. Clients are affected only if the target was the leader or their
            # server.
            serving = resumed or started
            if serving is not None and self._ensemble_epoch is not None:
                serving = max(serving, self._at["leading"]) if "leading" in self._at else None
        return {**dict.fromkeys(STAGES), "detected": self._at.get("exited"), "serving": serving}

    def missing(self) -> list[str]:
        stages = self.stages_ns()
        return [stage.upper() for stage in ("detected", "serving") if stages[stage] is None]

    def _detected_by(self) -> str:
        return "exit"  # its parent process saw it exit

    def _notes(self) -> Iterable[str]:
        if self._harmless and "healed" not in self._at:
            yield self._harmless
        if self._is_settled(self.stages_ns()):
            changed = sorted({*self._disturbed, *(["controller"] if self._new_controller else [])})
            survived = "sessions survived: no controller and no leader of a partition changed"
            yield f"meanwhile changed: {', '.join(changed)}" if changed else survived


class ControllerRecovery(FaultTimeline):
    """The recovery from the deletion of /master: a controller is elected, and no partition changes."""

    def stages_ns(self) -> Stages:
        elected = self._at.get("elected")
        return dict(zip(STAGES, (self._at.get("vacant"), elected, elected, elected, None), strict=True))

    def missing(self) -> list[str]:
        return [] if "elected" in self._at else ["CONTROLLER"]

    def _detected_by(self) -> str:
        return "deletion"

    def _notes(self) -> Iterable[str]:
        yield _DELETED
        yield "records do not pass through the controller, so the partitions keep their leaders"


class BrokerRecovery(FaultTimeline):
    """The recovery from a fault of a broker: other brokers take over its roles as controller, leader and replica."""

    def __init__(self, injected: FaultInjected) -> None:
        super().__init__(injected)
        self._gone: set[int] = set(injected.get("together") or [injected.get("broker", -1)])
        self._controller_hit = self._controller_before is not None and self._controller_before["id"] in self._gone
        # The partitions whose new state has not been written yet, and those that have no serving leader yet.
        self._unwritten = set(self._led or injected.get("follows") or ())
        self._unserved = set(self._led)
        self._was_offline: set[str] = set()
        self._unclean: set[str] = set()
        self._elected_late: set[str] = set()
        """The partitions that were offline, and for which the controller has since written a leader."""
        self._registered: set[int] = set()
        """The brokers that have registered since the fault."""
        self._lost_by: dict[LostBy, int] = {}
        """The causes that events have given for the end of the target's registration, each with its first time."""
        if injected.get("registered") is False and injected.get("signal") == "STOP":
            self._harmless, self.settled = _LOST_BEFORE, True
            self._settled_seq = self._recovered_seq = injected.get("seq", 0)

    def feed(self, event: Event) -> bool:
        if event["event"] == "unclean_election" and partition_of(event) in self._was_offline:
            self._unclean.add(partition_of(event))  # it may arrive after the new leader's own event
        return super().feed(event)

    def _ignores(self, event: Event) -> bool:
        """Return True for an event from before the fault, or from a broker that the fault has killed."""
        if event["event"] == "assignment_written" and self._shuts_down and event["t_ns"] >= self.t0_ns:
            return False  # a controller that was asked to stop chooses the new leaders itself
        if event["event"] in _FROM_BROKERS and (speaker := _emitting_broker(event)) in self._gone:
            if event["event"] == "leader_started" and speaker == self.target:
                self._add_led_partition(event)
            return True
        if super()._ignores(event):
            return True
        if event["event"] in ("process_started", "broker_registered"):
            self._gone.discard(event.get("broker", -1))  # the broker is back, so its events count again
        if event["event"] == "broker_registered":
            self._registered.add(event["broker"])
            if event["broker"] == self.target:
                self._at.setdefault("returned", event["t_ns"])
        return False

    def _add_led_partition(self, event: LeaderStarted) -> None:
        """Add a partition that the target led, although the supervisor did not know that when it injected the fault.

        Events after the fault count only for a kill: a broker that is cut off or slow may really have become leader
        since.
        """
        if event["t_ns"] > self.t0_ns and self.injected.get("signal") != "KILL":
            return
        name = partition_of(event)
        known = self._clients.probed if event["topic"] == PROBER_TOPIC else self._led
        if name in known or name in self._moved:
            return
        known[name] = event["leader_epoch"]
        if known is self._led:
            self._unserved.add(name)
            self._clients.silent(name, max(event["t_ns"], self.t0_ns))
        elif self.injected.get("probed") is not None:
            self._clients.unacked.add(name)

    def _apply(self, event: Event) -> bool:
        t_ns = event["t_ns"]
        match event["event"]:
            case "session_closed":
                if event["broker"] == self.target and event.get("outcome") == "closed":
                    self._at.setdefault("certificate", t_ns)
            case "broker_lost" | "registration_ended":
                if event["broker"] == self.target:
                    self._at.setdefault("lost" if event["event"] == "broker_lost" else "ended", t_ns)
                    self._lost_by.setdefault(event.get("by", "unknown"), t_ns)
            case "assignment_written":
                if written := self._unwritten & set(event["partitions"]):
                    self._unwritten -= written
                    self._at["written"] = max(t_ns, self._at.get("written", 0))
                for topic, number, leader, _epoch in event.get("changes", ()):
                    if leader != znodes.NO_LEADER:
                        self._on_late_election(partition_name(topic, number), t_ns)
            case "leader_started":
                self._on_leader_started(event)
            case "partition_offline":
                self._on_partition_offline(event)
            case "first_ack":
                self._clients.acknowledged(partition_of(event), event["leader_epoch"], t_ns)
            case "writes_refused":
                self._clients.reject(partition_of(event), event["leader_epoch"])
            case _:
                return super()._apply(event)
        return True

    def _on_process_exited(self, event: ProcessExited) -> None:
        super()._on_process_exited(event)
        if event.get("broker") == self.target:
            self._at.setdefault("exited", event["t_ns"])
            if self.injected.get("registered") is False:
                self._harmless = _LOST_BEFORE

    def _on_controller_elected(self, event: ControllerElected) -> None:
        if self._new_controller is None and event["broker"] in self._registered and self.detected_by is not None:
            self._awaited_broker.add("controller")
        super()._on_controller_elected(event)

    def _on_late_election(self, name: str, t_ns: int) -> None:
        """Date the election of a partition that was offline. The controller's first write gave it no leader."""
        if name in self._unserved and name in self._offline and name not in self._elected_late:
            self._elected_late.add(name)
            self._awaited_broker.add("reassigned")
            self._at["written"] = max(t_ns, self._at.get("written", 0))

    def _on_leader_started(self, event: LeaderStarted) -> None:
        name, t_ns = partition_of(event), event["t_ns"]
        if name in self._unserved and event["leader_epoch"] > self._led[name]:
            self._on_late_election(name, t_ns)
            self._unserved.discard(name)
            self._offline.discard(name)
            self._clients.served(name, t_ns)
            self._at["served"] = max(t_ns, self._at.get("served", 0))
            self._moved[name] = {
                "topic": event["topic"], "partition": event["partition"], "from": self.target, "to": event["broker"],
                "leader_epoch": event["leader_epoch"], "ms": self.ms(t_ns),
            }  # fmt: skip

    def _on_partition_offline(self, event: PartitionOffline) -> None:
        name = partition_of(event)
        if name in self._unserved or name in self._clients.unacked:
            self._offline.add(name)
            self._was_offline.add(name)
        if name in self._unserved:
            self._clients.silent(name, event["t_ns"])

    def _is_settled(self, now: Stages) -> bool:
        if self._harmless:
            return True
        if self._clients.unacked - self._clients.rejected - self._offline:
            return False
        # An offline partition can only wait for the return of a replica that has its records.
        waits_for_replica = bool(self._unserved) and self._unserved <= self._offline
        return now["serving"] is not None or (now["detected"] is not None and waits_for_replica)

    def stages_ns(self) -> Stages:
        detected, controller = self._replaced_ns()
        reassigned = serving = first_ack = None
        if controller is not None:
            if not self._unwritten:
                reassigned = max(self._at.get("written", 0), controller)
            if not self._led:
                serving = reassigned
            elif not self._unserved:
                serving = max(self._at.get("served", 0), controller)
        if serving is not None:
            # a stage is never later than the next one
            reassigned = serving if reassigned is None else min(reassigned, serving)
            if self._clients.probed and not self._clients.unacked:
                # The prober writes to its own topic, so it may be served before the last user partition is.
                first_ack = max(self._clients.first_ack_ns, serving)
        return dict(zip(STAGES, (detected, controller, reassigned, serving, first_ack), strict=True))

    def _replaced_ns(self) -> tuple[int | None, int | None]:
        """Return when the broker's loss was detected, and when a controller was available to act on it."""
        elected, lost, ended = self._at.get("elected"), self._at.get("lost"), self._at.get("ended")
        if self._handed_over():
            return self._at["written"], self._at["written"]
        if self._at.keys().isdisjoint(("certificate", "ended", "exited", "lost", "returned")):
            return None, None  # an election alone does not show that the target is gone: another fault may cause it
        if self._controller_hit or lost is None or (ended is not None and ended < (elected or 0) < lost):
            # There was no live controller to report `broker_lost` when the broker left. So the loss counts as detected
            # at the earliest event that shows it, such as the death certificate or the end of the registration.
            signs = ("certificate", "ended", "lost", *(["vacant"] if self._controller_hit or not ended else []))
            detected = min((self._at[what] for what in signs if what in self._at), default=None)
            if detected is None or elected is None:
                return detected if ended or self._controller_hit else None, None
            return detected, max(detected, elected)
        if self._shuts_down and not self._unwritten:
            lost = min(lost, self._at.get("written", lost))  # it handed over its partitions before it left
        return lost, lost

    def _handed_over(self) -> bool:
        is_written = self._controller_hit and self._shuts_down and bool(self._led) and not self._unwritten
        return is_written and self._at["written"] < self._at.get("elected", 0)

    def missing(self) -> list[str]:
        stages = self.stages_ns()
        pending = [LABELS.get(stage, stage).upper() for stage in STAGES if stages[stage] is None]
        if self._unserved and stages["controller"] is not None:
            pending.append("a leader for " + ", ".join(in_display_order(self._unserved)))
        if self._clients.unacked and not self._unserved and stages["controller"] is not None:
            pending.append("an acknowledged write to " + ", ".join(sorted(self._clients.unacked)))
        return pending

    def _detected_by(self) -> str:
        if "znode" in self.injected:
            return "deletion"
        if "goodbye" in self._lost_by or self._handed_over():
            return "goodbye"
        if "certificate" in self._lost_by or "certificate" in self._at:
            return "certificate"
        # Heartbeats are a third of the timeout apart, so a session that this fault has silenced cannot expire sooner.
        soonest_ms = self.injected.get("session_timeout_ms", 0) / 3
        if "session_timeout" in self._lost_by and self.ms(self._lost_by["session_timeout"]) >= soonest_ms:
            return "session_timeout"
        return "bounced" if "bounced" in self._lost_by and "ended" not in self._at else "unknown"

    def _notes(self) -> Iterable[str]:
        if self._harmless:
            yield self._harmless
        elif not self._led:
            yield "it led no partition: serving = reassigned"
        if self._new_controller and self._handed_over():
            successor, ms = self._new_controller["id"], self.ms(self._at["elected"])
            yield f"the controller chose the new leaders before it left; broker {successor} succeeded it at {ms:.0f} ms"
        # The stages stop at the recovery, so only the prober's check tells whether its own partitions are back.
        if self._offline and not self._clients.is_served:
            yield f"offline, no live ISR member: {', '.join(in_display_order(self._offline))}"
        if rejected := self._clients.rejected:
            when = " for a time" if self._clients.is_served else ""
            yield f"writes with acks=all rejected{when}, too few replicas in sync: {', '.join(sorted(rejected))}"
        yield from self._clients.notes()
        for name in in_display_order(self._was_offline & self._moved.keys()):
            led = self._moved[name]
            how = "was elected uncleanly" if name in self._unclean else "returned"
            yield f"{name} was offline until broker {led['to']} {how}, {led['ms'] / 1000:.1f} s after the fault"
        if "exit" in self.injected and (reason := self.injected["exit"]["reason"]):
            yield f"it stopped itself, because its disk failed: {reason}"
        elif "znode" in self.injected:
            yield _DELETED
        elif self.injected["kind"] == "exit":
            how = "stopped" if self._shuts_down else "ended"
            yield f"{how} from outside: times count from when that was seen"


def _emitting_broker(event: Event) -> int:
    """Return the id of the broker that emitted an event, or -1. For `broker_lost` that is not the field `broker`."""
    source = str(event.get("source", ""))
    if source.startswith("broker "):
        return int(source.removeprefix("broker "))
    broker = event.get("broker")
    return broker if isinstance(broker, int) and event["event"] != "broker_lost" else -1
