"""The stages of the recovery from a fault of a broker, of a coordination server, and from the deletion of `/master`.

* A stage is never later than the next one. A new leader may act on a committed election before the controller has
  received the reply, so a later stage also proves the earlier ones.
* Events from a broker that the same command has killed are ignored, because they were sent before it died.
* The target may have led more partitions than the supervisor knew, if another fault had just moved one to it. Its last
  events, which arrive after the fault, reveal that.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from brokerdemo import znodes
from brokerdemo.durations import readable_ms
from brokerdemo.internal_topics import PROBER_TOPIC
from brokerdemo.observe.event_types import ControllerElected, Event, FaultInjected, LostBy
from brokerdemo.observe.events import in_display_order, some
from brokerdemo.observe.fault_kinds import kind_of, processes_name
from brokerdemo.observe.fault_report import LABELS, STAGES
from brokerdemo.observe.model.entities import BrokerChange, Change, PartitionChange, Process
from brokerdemo.observe.model.fault import Fault, Stages, round_trip_ms, slows_records, vacant_ns
from brokerdemo.observe.model.outages import Outages
from brokerdemo.observe.model.state import State
from brokerdemo.plurals import noun_for
from brokerdemo.topic_partition import TopicPartition

_DELETED: Final = "a client deleted the znode: times count from when that was seen"


def fault_of(injected: FaultInjected, state: State, outages: Outages) -> Fault:
    """Create a fault from its `fault_injected` event, which `state` has already seen."""
    if isinstance(injected["target"], str):
        return ServerFault(injected, state, outages)
    if "znode" in injected:
        kind = MasterDeletion if injected["znode"] == znodes.MASTER else RegistrationDeletion
        return kind(injected, state, outages)
    return BrokerFault(injected, state, outages)


def signs_of_deletion(events: Iterable[Event], broker: int, epoch: int | None) -> Iterator[int]:
    """Yield the times at which other processes saw that a znode of `broker` was gone.

    The znode is `/master` if `epoch`, the broker's controller epoch, is given. Otherwise it is `/workers/<id>`.
    """
    for event in events:
        match event["event"]:
            case "controller_elected" if epoch is not None and event["controller_epoch"] > epoch:
                yield vacant_ns(event)
            case "broker_lost" | "registration_ended" if epoch is None and event["broker"] == broker:
                yield event["t_ns"]


def _delays_heartbeats(injected: FaultInjected) -> bool:
    """Return True if a slow link or disk delays a round trip by more than the time between two heartbeats."""
    return round_trip_ms(injected) >= injected.get("session_timeout_ms", 0) / 3


class ServerFault(Fault):
    """A fault of a coordination server: it restarts, or the rest of its ensemble takes over."""

    def __init__(self, injected: FaultInjected, state: State, outages: Outages) -> None:
        super().__init__(injected, state, outages)
        leader = injected.get("coordination_leader")
        self._ensemble_epoch = leader["epoch"] if leader and leader["process"] == self.target else None
        """The epoch in which the target led the ensemble; None if it was not the leader."""

    @property
    def _may_end_sessions(self) -> bool:
        is_slow = self.injected["kind"] in ("slow", "disk") and not self._shuts_down
        return not is_slow or _delays_heartbeats(self.injected)

    def _apply(self, event: Event, changes: Sequence[Change]) -> bool:
        t_ns = event["t_ns"]
        match event["event"]:
            case "process_exited" if event.get("process") == self.target:
                self.is_superseded |= not self.ends_the_process
                self._at.setdefault("exited", t_ns)
            case "coordination_started":
                if event.get("process", "coordination") == self.target:
                    self._at.setdefault("started", t_ns)
            case "coordination_leading":
                if self._ensemble_epoch is not None and event["epoch"] > self._ensemble_epoch:
                    ms = self.ms(self._at.setdefault("leading", t_ns))
                    if self._new_coordination_leader is None and not self.is_superseded:
                        self._new_coordination_leader = {"process": event["process"], "epoch": event["epoch"], "ms": ms}
            case "coordination_resumed":
                if self.injected["kind"] != "pause":  # brokers may still wait for the paused server
                    self._at.setdefault("resumed", t_ns)
            case "coordination_taken_over" if event["fault"] == self.id:
                self._harmless = "the other coordination servers serve its clients"
            case _:
                return super()._apply(event, changes)
        return True

    def _reached(self) -> Stages:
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
        stages = self._reached()
        return [stage.upper() for stage in ("detected", "serving") if stages[stage] is None]

    def _detected_by(self) -> str:
        return "exit"  # its parent process saw it exit

    def _notes(self) -> Iterable[str]:
        if self._harmless and "healed" not in self._at:
            yield self._harmless
        changed = [*(["controller"] if self._new_controller else []), *in_display_order(self._leader_changes)]
        if lost := sorted(self.lost_brokers):
            yield f"{processes_name(lost)} lost {noun_for(len(lost), 'its session', 'their sessions')}"
        elif self.is_superseded:
            return
        elif changed:
            yield f"meanwhile changed: {some(changed)}"
        elif self.recovered:
            yield "sessions survived: no controller and no leader of a partition changed"


class Deletion(Fault):
    """A znode that a client has deleted. The supervisor learns of that from the znode's owner, which may be late."""

    def feed(self, event: Event, changes: Sequence[Change]) -> bool:
        """Move the fault back in time if the event shows that the znode was gone before its owner reported it.

        Once a stage has been reached, the fault's time is fixed. An older event then counts at that time.
        """
        if self.detected_by is None:
            before = self._controller_before if self.injected["znode"] == znodes.MASTER else None
            signs = signs_of_deletion([event], self.injected["broker"], before["epoch"] if before else None)
            self.t0_ns = min([self.t0_ns, *signs])
        if event["t_ns"] < self.t0_ns:
            event = event.copy()
            event["t_ns"] = self.t0_ns
        return super().feed(event, changes)

    def _is_certain_despite(self, later: Fault) -> bool:
        return True

    def _detected_by(self) -> str:
        return "deletion"


class MasterDeletion(Deletion):
    """The deletion of /master: a controller is elected, and no partition changes."""

    def _reached(self) -> Stages:
        elected = self._at.get("elected")
        return dict(zip(STAGES, (self._at.get("vacant"), elected, elected, elected, None), strict=True))

    def missing(self) -> list[str]:
        return [] if "elected" in self._at else ["CONTROLLER"]

    def _notes(self) -> Iterable[str]:
        yield _DELETED
        yield "records do not pass through the controller, so the partitions keep their leaders"


class BrokerFault(Fault):
    """A fault of a broker: other brokers take over its roles as controller, leader and replica."""

    def __init__(self, injected: FaultInjected, state: State, outages: Outages) -> None:
        super().__init__(injected, state, outages)
        self._broker = broker = int(self.target)
        self._hit = hit = injected.get("together") or [broker]
        """The brokers that the same command has hit."""
        self._controller_hit = self._controller_before is not None and self._controller_before["id"] in hit
        # The partitions whose new state has not been written yet, and those that have no serving leader yet.
        self._unwritten = set(injected.get("led") or injected.get("follows") or ())
        self._unserved = set(self._led)
        self._was_offline: dict[TopicPartition, tuple[int, ...]] = {}
        """The partitions that went offline, with their replicas."""
        self._unclean: set[TopicPartition] = set()
        self._registered: dict[int, int] = {}
        """When each broker has last registered since the fault."""
        self._lost_by: dict[LostBy, int] = {}
        """The causes that events have given for the end of the target's registration, each with its first time."""
        self._is_signal = not kind_of(injected).part
        is_isolated = injected["kind"] == "cut" and self._may_end_sessions and state.is_isolated(broker)
        self._silences = self._is_signal or is_isolated
        """True if this fault ends the target's session for certain, provided that it lasts."""
        is_leaving = injected.get("registered") is False or state.broker(broker).process is Process.STOPPING
        is_doomed = is_leaving or (state.broker(broker).silence and not self._silences)
        self.is_superseded = not self._is_signal and (not self._may_end_sessions or bool(is_doomed))
        if injected.get("registered") is False and injected.get("signal") == "STOP":
            self._on_lost_before()
            self._settle(injected)

    @property
    def _may_end_sessions(self) -> bool:
        if self.injected["kind"] not in ("cut", "slow"):
            return True
        return any(isinstance(peer, str) and peer != "clients" for peer in self.injected["peers"])

    @property
    def acts_by_ns(self) -> int:
        is_slight = self.injected["kind"] in ("slow", "disk") and not _delays_heartbeats(self.injected)
        return self.t0_ns if is_slight and not self._shuts_down else super().acts_by_ns

    @property
    def needs_load(self) -> bool:
        if self.injected["kind"] == "disk":
            return "disk failed" not in self._at
        return slows_records(self.injected)

    def _is_certain_despite(self, later: Fault) -> bool:
        is_over = "healed" in self._at and later.target == self.target
        return (self._silences or self.ends_the_process) and not is_over

    def _on_lost_before(self) -> None:
        self._harmless = f"broker {self._broker} had lost its session before"

    def feed(self, event: Event, changes: Sequence[Change]) -> bool:
        # These events may arrive after that of the new leader, which ends the recovery.
        if event["event"] == "unclean_election":
            self._unclean |= {TopicPartition(event["topic"], event["partition"])} & self._was_offline.keys()
        elif event["event"] == "broker_registered" and event["t_ns"] >= self.t0_ns and not self._has_served(event):
            self._registered[event["broker"]] = event["t_ns"]
        elif event["event"] == "broker_stopping" and event["broker"] == self._broker and event["t_ns"] < self.t0_ns:
            self.is_superseded |= not self._is_signal  # it had begun to stop for another reason
        return super().feed(event, changes)

    def _has_served(self, event: Event) -> bool:
        return self.recovered and self._at.get("served", 0) < event["t_ns"]

    def _ignores(self, event: Event, changes: Sequence[Change]) -> bool:
        """Return True for an event from before the fault, or from a broker that the command has killed or paused."""
        for change in changes:
            if isinstance(change, PartitionChange) and change.is_takeover:
                self._note_own_takeover(change)
        if any(event.get("source") == f"broker {b}" and not self._state.broker(b).is_running for b in self._hit):
            # A controller that was asked to stop chooses the new leaders itself.
            return not (event["event"] == "assignment_written" and self._shuts_down and event["t_ns"] >= self.t0_ns)
        return super()._ignores(event, changes)

    def _note_own_takeover(self, change: PartitionChange) -> None:
        """Note a partition that the target itself has begun to lead at a new epoch, before it was lost.

        An unknown partition counts only if it was taken over before the fault, or the target was killed: a broker that
        is cut off or slow may really have become its leader since.
        """
        key, after, t_ns = change.key, change.after, change.evidence["t_ns"]
        if after is None or after.leader != self._broker or self._broker in self._registered or key in self._moved:
            return
        if t_ns > self._at.get("exited", t_ns):  # a later process leads
            return
        known = self.clients.probed if key.topic == PROBER_TOPIC else self._led
        if key in known:
            known[key] = after.leader_epoch
        elif t_ns <= self.t0_ns or self.injected.get("signal") == "KILL":
            known[key] = after.leader_epoch
            if known is self._led:
                self._unserved.add(key)
                self.clients.silent(key, max(t_ns, self.t0_ns))
            elif self.injected.get("probed") is not None:
                self.clients.unacked.add(key)

    def _apply(self, event: Event, changes: Sequence[Change]) -> bool:
        t_ns, is_target = event["t_ns"], event.get("broker") == self._broker
        is_relevant = False
        for change in changes:
            if isinstance(change, PartitionChange):
                is_relevant |= self._on_partition_change(change, t_ns)
            elif isinstance(change, BrokerChange) and change.broker == self._broker:
                self._on_target_change(change)
        match event["event"]:
            case "process_exited" if is_target:
                self._at.setdefault("exited", t_ns)
                if self.injected.get("registered") is False:
                    self._on_lost_before()
            case "disk_failed" if is_target:
                self._at.setdefault("disk failed", t_ns)
            case "session_closed" if is_target and event.get("outcome") == "closed":
                self._at.setdefault("certificate", t_ns)
            case "broker_lost" | "registration_ended" if is_target:
                self._at.setdefault("lost" if event["event"] == "broker_lost" else "ended", t_ns)
                self._lost_by.setdefault(event.get("by", "unknown"), t_ns)
            case "assignment_written" if written := self._unwritten.intersection(event["partitions"]):
                if (
                    self._shuts_down or self._silences or self._has_left()
                ):  # or else they have changed for other reasons
                    self._unwritten -= written
                    self._at["written"] = max(t_ns, self._at.get("written", 0))
            case "first_ack":
                self.clients.acknowledged(
                    TopicPartition(event["topic"], event["partition"]), event["leader_epoch"], t_ns
                )
            case "writes_refused":
                self.clients.reject(TopicPartition(event["topic"], event["partition"]), event["leader_epoch"])
            case _:
                is_relevant |= super()._apply(event, changes)
                return self._note_missing_controller() or is_relevant
        self._note_missing_controller()
        return True

    def _note_missing_controller(self) -> bool:
        """Fix the time of detection if no controller can report the loss. Return True if this call has fixed it."""
        if "ended" not in self._at or "lost" in self._at or "unreported" in self._at or self._has_live_controller():
            return False
        self._at["unreported"] = min(self._at["ended"], self._at.get("certificate", self._at["ended"]))
        return True

    def _has_left(self) -> bool:
        """Return True if an event has shown that the target's process or registration has ended."""
        milestones = ("certificate", "ended", "exited", "lost")
        return self._broker in self._registered or not self._at.keys().isdisjoint(milestones)

    def _on_target_change(self, change: BrokerChange) -> None:
        """Give up the failover if something else stops the target before its loss was detected."""
        before, after = (None if broker is None else broker.process for broker in (change.before, change.after))
        if after == before or after not in (Process.STOPPING, Process.DEAD) or self.detected_by is not None:
            return
        is_own = self.ends_the_process and (self._is_signal or "disk failed" in self._at)
        self.is_superseded |= not is_own or change.evidence["event"] == "fault_injected"

    def _on_controller_elected(self, event: ControllerElected) -> None:
        if self._new_controller is None and event["broker"] in self._registered and self.detected_by is not None:
            self._awaited_broker.add("controller")
        super()._on_controller_elected(event)

    def _on_partition_change(self, change: PartitionChange, t_ns: int) -> bool:
        key, after = change.key, change.after
        if key not in self._unserved and key not in self.clients.unacked:
            return False
        if after is None:  # its topic was deleted
            for partitions in (self._unserved, self._offline, self.clients.unacked):
                partitions.discard(key)
            self._unwritten.discard(str(key))
            self.clients.served(key, t_ns)
        elif change.is_going_offline:
            self._offline.add(key)
            self._was_offline[key] = after.replicas
            if key in self._unserved:
                self.clients.silent(key, t_ns)
        elif key in self._unserved:
            if key in self._offline and change.elected is not None:
                self._awaited_broker.add("reassigned")
                self._at["back online"] = max(t_ns, self._at.get("back online", 0))
            if change.is_takeover and after.leader_epoch > self._led[key]:
                self._unserved.discard(key)
                self._offline.discard(key)
                self.clients.served(key, t_ns)
                self._at["served"] = max(t_ns, self._at.get("served", 0))
                self._moved[key] = {
                    "topic": key.topic, "partition": key.partition, "from": self.target, "to": after.leader,
                    "leader_epoch": after.leader_epoch, "ms": self.ms(t_ns),
                }  # fmt: skip
        return True

    def _is_settled(self) -> bool:
        if self._harmless:
            return True
        if self.clients.unacked - self.clients.rejected - self._offline:
            return False
        # An offline partition can only wait for the return of a replica that has its records.
        stages, waits_for_replica = self._reached(), bool(self._unserved) and self._unserved <= self._offline
        return stages["serving"] is not None or (stages["detected"] is not None and waits_for_replica)

    def _reached(self) -> Stages:
        detected, controller = self._replaced_ns()
        reassigned = serving = first_ack = None
        if controller is not None:
            if not self._unwritten:
                reassigned = max(self._at.get("written", 0), self._at.get("back online", 0), controller)
            if not self._led:
                serving = reassigned
            elif not self._unserved:
                serving = max(self._at.get("served", 0), controller)
        if serving is not None:
            # a stage is never later than the next one
            reassigned = serving if reassigned is None else min(reassigned, serving)
            if self.clients.probed and not self.clients.unacked:
                # The prober writes to its own topic, so it may be served before the last user partition is.
                first_ack = max(self.clients.first_ack_ns, serving)
        return dict(zip(STAGES, (detected, controller, reassigned, serving, first_ack), strict=True))

    def _replaced_ns(self) -> tuple[int | None, int | None]:
        """Return when the broker's loss was detected, and when a controller was available to act on it."""
        elected, lost, ended = self._at.get("elected"), self._at.get("lost"), self._at.get("ended")
        if self._handed_over():
            return self._at["written"], self._at["written"]
        if not self._has_left():
            return None, None  # an election alone does not show that the target is gone: another fault may cause it
        if self._controller_hit or lost is None or (ended is not None and ended < (elected or 0) < lost):
            # There was no live controller to report `broker_lost` when the broker left. So the loss counts as detected
            # at the earliest event that shows it, such as the death certificate or the end of the registration.
            signs = ("certificate", "ended", "lost", *(["vacant"] if self._controller_hit or not ended else []))
            detected = min((self._at[what] for what in signs if what in self._at), default=None)
            if detected is None or elected is None:
                # A live controller is about to report the loss, and that time counts.
                return detected if self._controller_hit or "unreported" in self._at else None, None
            return detected, max(detected, elected)
        if self._shuts_down and not self._unwritten:
            lost = min(lost, self._at.get("written", lost))  # it handed over its partitions before it left
        detected = min(lost, self._at.get("unreported", lost))
        return detected, detected

    def _has_live_controller(self) -> bool:
        controller = self._state.controller
        return controller is not None and self._state.broker(controller.broker).state == "live"

    def _handed_over(self) -> bool:
        is_written = self._controller_hit and self._shuts_down and bool(self._led) and not self._unwritten
        return is_written and 0 < self._at.get("written", 0) < self._at.get("elected", 0)

    def missing(self) -> list[str]:
        stages = self._reached()
        pending = [LABELS.get(stage, stage).upper() for stage in STAGES if stages[stage] is None]
        if self._unserved and stages["controller"] is not None:
            pending.append(f"a leader for {_names(self._unserved)}")
        if self.clients.unacked and not self._unserved and stages["controller"] is not None:
            pending.append(f"an acknowledged write to {_names(self.clients.unacked)}")
        return pending

    def _detected_by(self) -> str:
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
        who = f"broker {self._broker}"
        if self._harmless:
            yield self._harmless
        if self.is_superseded:
            return
        if self._new_controller and self._handed_over():
            successor, after = self._new_controller["id"], readable_ms(self.ms(self._at["elected"]))
            yield f"the controller chose the new leaders before it left; broker {successor} succeeded it at {after}"
        yield from self._notes_about_offline_partitions()
        if "exit" in self.injected and (reason := self.injected["exit"]["reason"]):
            yield f"{who} stopped itself, because its disk failed: {reason}"
        elif "znode" in self.injected:
            yield _DELETED
        elif self.injected["kind"] == "exit":
            how = "was stopped from outside" if self._shuts_down else "ended without a command"
            yield f"{who} {how}: times count from when that was seen"

    def _notes_about_offline_partitions(self) -> Iterator[str]:
        if offline := self._offline & self._unserved:
            yield f"offline, no live ISR member: {_names(offline)}"
        by_reason: dict[str, list[TopicPartition]] = {}
        for key in self._was_offline.keys() & self._moved.keys():
            # The wait ended with the last replica that returned before the election, which need not be the new leader.
            returned = {b: t for b in self._was_offline[key] if self.ms(t := self._registered.get(b, 0)) > 0}
            returned = {broker: t_ns for broker, t_ns in returned.items() if self.ms(t_ns) <= self._moved[key]["ms"]}
            reason = f" until broker {max(returned, key=returned.__getitem__)} returned" if returned else ""
            if key in self._unclean:
                reason = f" until broker {self._moved[key]['to']} was elected uncleanly"
            by_reason.setdefault(reason, []).append(key)
        for reason, keys in sorted(by_reason.items()):
            after = readable_ms(max(self._moved[key]["ms"] for key in keys))
            yield f"{_names(keys)} {noun_for(len(keys), 'was', 'were')} offline{reason}; led again after {after}"


class RegistrationDeletion(Deletion, BrokerFault):
    """The deletion of /workers/<id>: the broker is replaced as if it had died, and registers again."""


def _names(partitions: Iterable[TopicPartition]) -> str:
    return some(in_display_order(map(str, partitions)))
