"""The captions about the processes that a fault hits: the fault itself, its detection, and their return."""

from collections.abc import Sequence
from typing import Final

from brokerdemo.dashboard.captions.text import Caption, server_name, some_partitions
from brokerdemo.dashboard.page_state import fault_label
from brokerdemo.observe.event_types import Event, FaultInjected
from brokerdemo.observe.fault_kinds import GRACEFUL, POWER_CUT, fill, kind_of, listed, processes_name
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.model.entities import NO_LEADER
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.state import State
from brokerdemo.plurals import noun_for

_ROLES: Final = {
    "leader": "It leads again.",
    "follower": "It follows the current leader.",
    "observer": "It observes the current leader.",
}
_OF_TARGET: Final = {
    "process_exited", "disk_failed", "broker_fenced", "session_closed", "broker_lost", "session_expired",
    "broker_registered", "registration_ended",
}  # fmt: skip
"""The events that get a caption only if they are about the fault's target."""


def opening(faults: Sequence[Fault], before: State) -> Caption:
    """Return the first caption of a replay, such as `Broker 2 is killed.` It does not reveal the outcome."""
    event, targets = faults[0].injected, [fault.target for fault in faults]
    kind, is_one = kind_of(event), len(faults) == 1
    who = _name(event["target"]) if is_one else processes_name(targets).capitalize()
    texts = kind.caption[0] if is_one else kind.title_for_several, kind.caption[1]
    title, detail = (fill(text, event, who=who, label=fault_label(event) or "") for text in texts)
    if event.get("signal") in GRACEFUL:
        title = f"{who} {noun_for(len(faults), 'is', 'are')} asked to stop."
    if "strike" in event:
        detail = f"{event['strike']}."
    if "znode" in event:
        detail = f"{who} is alive, and so is its session. Watches report the deletion."
    if detail:
        return Caption(title, detail)
    after, target = before.copy(), event["target"]
    after.apply(event)
    if event["kind"] in ("pause", "cut") and isinstance(target, int) and after.broker(target).silence:
        lasts = "Its session lasts" if is_one else "Their sessions last"
        return Caption(title, f"{lasts} {event['session_timeout_ms']} ms without a heartbeat.")
    roles = []
    if "controller" in event and event["controller"]["id"] in targets:
        roles.append("was the controller" if is_one else "included the controller")
    if led := [name for fault in faults for name in fault.injected.get("led") or ()]:
        roles.append(f"led {some_partitions(led)}")
    if is_one and isinstance(event["target"], str):
        roles.append(_role_of_server(event, before))
    return Caption(title, f"{'It' if is_one else 'They'} {' and '.join(roles) or 'led no partition'}.")


def _role_of_server(event: FaultInjected, before: State) -> str:
    leader = event.get("coordination_leader")
    if leader is None:
        return "holds the sessions and the znodes" if len(before.servers) < 2 else "is a member of the ensemble"
    if leader["process"] == event["target"]:
        return f"led the others, in epoch {leader['epoch']}"
    return "was a follower" if event["target"] in before.voters() else "was an observer"


def _name(target: int | str) -> str:
    return f"Broker {target}" if isinstance(target, int) else server_name(target)


class TargetCaptions:
    """Follows one process that a fault has hit."""

    def __init__(self, injected: FaultInjected, report: FaultReport, state: State) -> None:
        self.who = _name(injected["target"])
        self._is_lost = False
        """True once a caption has said that the target's session has ended."""
        self._report = report
        self._state = state
        self._injected = injected
        self._target = injected["target"]
        self._was_controller = "controller" in injected and injected["controller"]["id"] == self._target
        self._exited = False
        self._is_over = False
        """True once the fault is healed. Later captions describe the return of a broker that was replaced meanwhile."""

    def caption_of(self, event: Event) -> Caption | None:
        if event["event"] in _OF_TARGET and event.get("broker", event.get("process")) != self._target:
            return None
        if "znode" in self._injected:
            return self._about_deletion(event)
        return self._about_fault(event) or self._about_session(event) or self._about_server(event)

    def _about_deletion(self, event: Event) -> Caption | None:
        match event["event"]:
            case "controller_resigned" if event["broker"] == self._target:
                return Caption(f"{self.who} resigns as the controller.", "It may stand for election again.")
            case "broker_fenced":
                return Caption(f"{self.who} fences itself.", "It is not registered, so it rejects requests.")
            case "broker_registered":
                return Caption(f"{self.who} registers again.", "Its broker epoch is new, as after a restart.")
        return None

    def _about_fault(self, event: Event) -> Caption | None:
        match event["event"]:
            case "process_exited" if not self._exited:
                self._exited = True
                return self._on_process_exited()
            case "disk_failed":
                return Caption("It notices, and stops.", "It tries to hand over its partitions before it exits.")
            case "broker_fenced":
                return self._on_broker_fenced()
            case "fault_healed" if event["fault"] == self._injected["fault"]:
                return self._on_fault_healed()
            case "session_expired" if self._is_over:
                why = "Its session has ended. Nothing that it wants to write counts any more."
                return Caption("It is rejected.", why)
            case "broker_registered" if self._is_over and self._is_lost and self._is_replaced():
                return Caption("It is back, as an ordinary broker.", "It follows the current leaders.")
            case "broker_registered" if self._exited or self._is_lost:
                return Caption("It is back.", f"It has a new session, and has created /workers/{self._target} again.")
        return None

    def _is_replaced(self) -> bool:
        """Return True if there is another controller, and other brokers lead all partitions of the target."""
        leaders = {one.leader for one in self._state.partitions.values() if self._target in one.replicas}
        controller = self._state.controller
        return controller is not None and leaders.union([controller.broker]).isdisjoint([self._target, NO_LEADER])

    def _about_session(self, event: Event) -> Caption | None:
        match event["event"]:
            case "controller_elected" if self._was_controller and self._report["detected_by"] is not None:
                self._is_lost = True  # the caption of the election says so
            case "session_closed" if event["outcome"] == "closed":
                self._is_lost = True
                return Caption("Its session is closed.", f"{self._gone()}.")
            case "registration_ended" if event["by"] == self._report["detected_by"] == "session_timeout":
                was_lost, self._is_lost = self._is_lost, True
                return None if was_lost else Caption("Its session has expired.", f"{self._gone()}.")
            case "broker_lost" if not self._is_lost:
                self._is_lost = True
                if event["by"] == "bounced":
                    return Caption("The controller sees a new registration.", "It treats the broker as restarted.")
                has_expired = self._report["detected_by"] == "session_timeout"
                how = "Its session has expired." if has_expired else "Its registration has ended."
                return Caption(how, f"{self._gone()}.")
        return None

    def _about_server(self, event: Event) -> Caption | None:
        in_ensemble = "coordination_leader" in self._injected
        match event["event"]:
            case "coordination_started" if event.get("process", "coordination") == self._target:
                if in_ensemble:
                    role = self._state.servers[str(self._target)].role or ""
                    return Caption(f"{self.who} is back.", _ROLES.get(role, "It accepts clients again."))
                return Caption("It answers again.", self._sessions())
            case "coordination_resumed" if in_ensemble and self._injected.get("signal") == "KILL":
                return Caption("Clients are served again.", self._sessions())
        return None

    def _sessions(self) -> str:
        """Say which brokers have lost their sessions during a fault of a coordination server, once that is known."""
        if lost := self._report.get("lost_brokers"):
            return (
                f"The {noun_for(len(lost), 'session of broker', 'sessions of brokers')} {listed(lost)} did not survive."
            )
        moments = self._report.get("moments")
        is_final = moments is None or (moments["writable_ms"] is not None and not moments["shared_with"]["writable"])
        return "All sessions have survived." if self._report["recovered"] and is_final else ""

    def _on_process_exited(self) -> Caption:
        report = self._report
        if isinstance(self._target, str):
            return Caption("Its parent sees it end.", "The supervisor starts it again.")
        if report["certificate_ms"] is not None and report.get("damage") == POWER_CUT:
            why = "That is simulated. A real power cut would cost the session timeout."
            return Caption("Its death is reported at once.", why)
        if report["certificate_ms"] is not None:
            return Caption("The kernel proves its death.", "A missing heartbeat would only be a guess.")
        if report["detected_by"] == "goodbye":
            return Caption("It has ended.", "It closed its session, so no detection was needed.")
        if not self._state.broker(self._target).is_registered:
            return Caption("It has ended.", "It had no session any more.")
        if report["detected_by"] in (None, "certificate"):
            return Caption("It has ended.", "")
        timeout_ms = report["session_timeout_ms"]
        lasts = f" Its session lasts {timeout_ms} ms without a heartbeat." if timeout_ms else ""
        return Caption("Nobody tells the other brokers.", f"They see only silence.{lasts}")

    def _on_broker_fenced(self) -> Caption | None:
        if self._is_over and self._injected.get("signal") == "STOP":
            return Caption("It fences itself.", "Its clock shows that it was paused, so it rejects requests.")
        if self._is_lost:
            return None
        return Caption("It fences itself.", "It may have lost its session, so it rejects requests.")

    def _gone(self) -> str:
        master = " and /master" if self._was_controller else ""
        return f"/workers/{self._target}{master} disappear{'' if master else 's'}"

    def _on_fault_healed(self) -> Caption:
        self._is_over = True
        beliefs = [f"leads {some_partitions(self._injected['led'])}"] if self._injected.get("led") else []
        beliefs += ["is the controller"] if self._was_controller else []
        is_resumed, part = self._injected.get("signal") == "STOP", kind_of(self._injected).part
        if self._is_lost and is_resumed and beliefs:
            return Caption(f"{self.who} wakes up.", f"It believes that it still {' and '.join(beliefs)}.")
        title = f"This {part} fault is healed." if part else f"{self.who} continues."
        if isinstance(self._target, str):
            return Caption(title, self._sessions())
        if self._is_lost:
            return Caption(title, "Its session has ended meanwhile.")
        has_survived = self._report["recovered"] and self._target not in self._report.get("lost_brokers", ())
        return Caption(
            title, "Its session has survived." if has_survived and self._injected.get("registered", True) else ""
        )
