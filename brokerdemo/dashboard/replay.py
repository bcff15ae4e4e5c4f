"""Builds the replay of one fault: its events in causal order, with a caption for each important one.

The page plays the steps about a hundred times slower than real time. `at_s` is a step's time in the playback: a caption
stays long enough to be read, and a long wait, such as for a session to expire, is shortened.

A new leader may take over before the controller learns that its write was committed, so the write is moved before its
effects. Only events that belong to the fault get a caption; other events still update the displayed state.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from brokerdemo.dashboard.page_state import PageState, entries, fault_label, is_silenced, listed
from brokerdemo.observe.event_types import (
    ELECTION_EVENTS,
    AssignmentWritten,
    ControllerElected,
    CoordinationLooking,
    CoordinationVoted,
    Event,
    FaultInjected,
    FirstAck,
    LeaderStarted,
    RecordsChecked,
)
from brokerdemo.observe.events import partition_name, partition_of
from brokerdemo.observe.fault_kinds import fill, kind_of
from brokerdemo.observe.timeline import GRACEFUL, FaultTimeline

SLOWER: Final = 100
READING_S: Final = 1.6
"""How long the replay pauses at a caption."""
GLANCE_S: Final = 0.35
"""How long the replay pauses at a caption that is similar to the previous one."""
VOTE_S: Final = 1.0
WAIT_MAX_S: Final = 4.0
"""The maximum playback time between two steps. Longer waits are compressed to it."""

_LABELS: Final = {
    "fault_injected": "fault",
    "process_exited": "proof",
    "broker_fenced": "fenced",
    "disk_failed": "stops",
    "session_closed": "session",
    "broker_lost": "session",
    "controller_elected": "controller",
    "assignment_written": "leaders",
    "leader_started": "serving",
    "partition_offline": "offline",
    "first_ack": "first record",
    "coordination_looking": "no leader",
    "coordination_voted": "quorum",
    "coordination_leading": "leader",
    "coordination_started": "back",
    "coordination_resumed": "serving",
    "fault_healed": "healed",
    "session_expired": "refused",
    "broker_registered": "back",
    "records_checked": "check",
}
"""The label of each event on the replay's time axis."""
_OF_TARGET: Final = {
    "process_exited",
    "disk_failed",
    "broker_fenced",
    "session_closed",
    "broker_lost",
    "session_expired",
    "broker_registered",
}
"""The events that get a caption only if they are about the fault's target."""
_OF_FAULT: Final = {"fault_injected", "fault_healed", "records_checked"}
"""The events that get a caption only if they name the fault that is being replayed."""


class Caption(NamedTuple):
    """The text that a replay shows for an event, and how long the replay pauses there."""

    title: str
    detail: str
    stands_s: float = READING_S


class _Vote(NamedTuple):
    epoch: int
    zxid: int
    leader: str


def steps(fault: FaultTimeline, before: Mapping[str, Any], events: Iterable[Event]) -> list[dict[str, Any]]:
    """Return the steps of a fault's replay, given the page's state `before` the fault and the events since then."""
    state, story, at_s, last_ms = PageState(before), _Captions(fault, before), 0.0, 0.0
    replay: list[dict[str, Any]] = []
    for t_ns, event in _in_order(events, fault.t0_ns):
        caption, changes, ms = story.caption_of(event), state.apply(event), fault.ms(t_ns)
        if caption is None and not changes:
            continue
        at_s += min((ms - last_ms) * SLOWER / 1000, WAIT_MAX_S)
        last_ms = ms
        title, detail, stands_s = caption or ("", "", 0.0)
        replay.append(
            {
                "ms": round(ms, 1),
                "at_s": round(at_s, 3),
                "stands_s": stands_s,
                "title": title,
                "detail": detail,
                "label": _LABELS.get(event["event"], "") if stands_s >= READING_S else "",
                "event": event["event"],
                "changes": changes,
            }
        )
        at_s += stands_s
    return replay


def opening(fault: FaultTimeline, before: Mapping[str, Any]) -> str:
    """Return the first caption of a replay, such as `Broker 2 is killed.` It does not reveal the outcome."""
    caption = _Captions(fault, before).caption_of(fault.injected)
    return caption.title if caption else ""


def _in_order(events: Iterable[Event], t0_ns: int) -> Iterator[tuple[int, Event]]:
    """Yield the events since `t0_ns` in causal order, each with its time.

    A controller's write is dated no later than the first broker that acted on it.
    """
    known = [event for event in events if event["t_ns"] >= t0_ns]
    acted: dict[tuple[str, int, int], int] = {}
    for event in known:
        if event["event"] in ("leader_started", "follower_started"):
            key = (event["topic"], event["partition"], event["leader_epoch"])
            acted[key] = min(event["t_ns"], acted.get(key, event["t_ns"]))

    def happened_ns(event: Event) -> int:
        t_ns = event["t_ns"]
        if event["event"] != "assignment_written":
            return t_ns
        written = ((topic, number, epoch) for topic, number, _, epoch in event.get("changes", ()))
        return min([t_ns, *(acted[key] for key in written if key in acted)])

    # At equal times, a write comes before its effects.
    order = sorted(known, key=lambda event: (happened_ns(event), event["event"] != "assignment_written"))
    return ((happened_ns(event), event) for event in order)


class _Captions:
    """Chooses the caption for each event in a fault's replay. It must see the events in order."""

    def __init__(self, fault: FaultTimeline, before: Mapping[str, Any]) -> None:
        self._fault = fault
        self._injected = fault.injected
        self._voters = sum(server.get("role") != "observer" for server in entries(before, "server").values())
        self._votes: dict[str, _Vote] = {}
        """The last vote of each coordination server."""
        self._target = fault.target
        self._who = f"Broker {self._target}" if isinstance(self._target, int) else _server(self._target)
        controller = self._injected.get("controller")
        self._controller = controller["id"] if controller else None
        self._leaderless: set[str] = set(self._injected.get("led") or {})
        self._led = len(self._leaderless)
        self._unacked: dict[str, int] = dict(self._injected.get("probed") or {})
        self._detected_ms: float | None = fault.report()["stages_ms"]["detected"]
        self._written = False
        self._lost = False
        self._is_over = False
        """True once the fault is healed. Later captions describe the return of a broker that was replaced meanwhile."""

    def caption_of(self, event: Event) -> Caption | None:
        """Return the caption for an event, or None if the event only updates the displayed state."""
        name = event["event"]
        if name in ELECTION_EVENTS and isinstance(self._target, int):
            return None
        if name in _OF_TARGET and event.get("broker", event.get("process")) != self._target:
            return None
        if name in _OF_FAULT and event.get("fault") != self._fault.fault:
            return None
        return self._about_fault(event) or self._about_failover(event) or self._about_ensemble(event)

    def _about_fault(self, event: Event) -> Caption | None:
        match event["event"]:
            case "fault_injected":
                return self._on_fault_injected(event)
            case "process_exited":
                return self._on_process_exited()
            case "disk_failed":
                return Caption("It notices, and stops.", "Other brokers take over its partitions before it exits.")
            case "broker_fenced":
                return self._on_broker_fenced()
            case "fault_healed":
                return self._on_fault_healed()
            case "session_expired" if self._is_over:
                why = "Its session has ended. Nothing that it wants to write counts any more."
                return Caption("It is rejected.", why)
            case "broker_registered" if self._is_over and self._lost:
                return Caption("It is back, as an ordinary broker.", "It follows the current leaders.")
            case "records_checked":
                return self._on_records_checked(event)
        return None

    def _about_failover(self, event: Event) -> Caption | None:
        match event["event"]:
            case "session_closed" if event["outcome"] == "closed":
                self._lost = True
                return Caption("Its session is closed.", f"{self._gone()}.")
            case "broker_lost" if not self._lost:
                self._lost = True
                how = "Its session has expired." if event["by"] == "session_timeout" else "Its session has ended."
                return Caption(how, f"{self._gone()}.")
            case "controller_elected":
                return self._on_controller_elected(event)
            case "assignment_written":
                return self._on_assignment_written(event)
            case "leader_started":
                return self._on_leader_started(event)
            case "partition_offline" if (name := partition_of(event)) in self._leaderless:
                return Caption(f"{name} is offline.", "No live replica has all of its records, so none may lead.")
            case "first_ack":
                return self._on_first_ack(event)
        return None

    def _about_ensemble(self, event: Event) -> Caption | None:
        in_ensemble = "coordination_leader" in self._injected
        match event["event"]:
            case "coordination_looking":
                return self._on_coordination_looking(event)
            case "coordination_voted":
                return self._on_coordination_voted(event)
            case "coordination_leading":
                title = f"Server {_number(event['process'])} leads."
                return Caption(title, f"A quorum follows it. Epoch {event['epoch']} begins.")
            case "coordination_started" if event.get("process", "coordination") == self._target:
                if in_ensemble:
                    return Caption(f"{self._who} is back.", "It follows the current leader.")
                return Caption("It answers again.", "All sessions have survived.")
            case "coordination_resumed" if in_ensemble and self._injected.get("signal") == "KILL":
                return Caption("Clients are served again.", "All sessions have survived.")
        return None

    def _on_fault_injected(self, event: FaultInjected) -> Caption:
        title, detail = (
            fill(text, event, who=self._who, label=fault_label(event) or "") for text in kind_of(event).caption
        )
        if event.get("signal") in GRACEFUL:
            title = f"{self._who} is asked to stop."
        roles = []
        if self._controller == self._target:
            roles.append("was the controller")
        if led := sorted(event.get("led") or ()):
            roles.append(f"led {_some(led)}")
        leader = event.get("coordination_leader")
        if leader is not None:
            leads = leader["process"] == self._target
            roles.append(f"led the others, in epoch {leader['epoch']}" if leads else "followed another one")
        elif not isinstance(self._target, int):
            roles.append("holds the sessions and the znodes")
        if "strike" in event:
            detail = f"{event['strike']}."
        if detail:
            return Caption(title, detail)
        if event["kind"] in ("pause", "cut") and isinstance(self._target, int) and is_silenced(event):
            timeout_ms = event["session_timeout_ms"]
            return Caption(title, f"Its session lasts {timeout_ms} ms without a heartbeat.")
        return Caption(title, f"It {' and '.join(roles)}." if roles else "It led no partition.")

    def _on_process_exited(self) -> Caption:
        if isinstance(self._target, str):
            return Caption("Its parent sees it end.", "It is started again at once.")
        if self._injected.get("signal") in GRACEFUL or kind_of(self._injected).ends_process:
            return Caption("It has ended.", "It closed its session, so no detection was needed.")
        return Caption("The kernel proves its death.", "A missing heartbeat would only be a guess.")

    def _on_broker_fenced(self) -> Caption | None:
        if self._is_over and self._lost:
            return Caption("It fences itself.", "Its clock shows that it was paused, so it rejects requests.")
        if self._lost:
            return None
        return Caption("It fences itself.", "It may have lost its session, so it rejects requests.")

    def _gone(self) -> str:
        master = " and /master" if self._controller == self._target else ""
        return f"/workers/{self._target}{master} disappear{'' if master else 's'}"

    def _on_controller_elected(self, event: ControllerElected) -> Caption:
        title = f"Broker {event['broker']} is the new controller."
        why = "It created /master first."
        if self._controller == self._target and not self._lost:
            self._lost = True
            why = "The session of the old one has ended."
        return Caption(title, f"{why} The epoch rises to {event['controller_epoch']}.")

    def _on_assignment_written(self, event: AssignmentWritten) -> Caption | None:
        moved = [
            f"{topic}/{number} to broker {leader}"
            for topic, number, leader, _ in event.get("changes", ())
            if partition_name(topic, number) in self._leaderless and leader >= 0
        ]
        if self._written or (self._led and not moved):
            return None
        self._written = True
        if not self._led:
            return Caption("It is taken out of the ISRs.", "It led nothing, so no leader changes.")
        return Caption("New leaders are written.", f"{_some(moved)}.")

    def _on_leader_started(self, event: LeaderStarted) -> Caption | None:
        name = partition_of(event)
        if name not in self._leaderless or event["leader_epoch"] <= self._injected["led"][name]:
            return None
        self._leaderless.discard(name)
        title = f"Broker {event['broker']} leads {name}."
        if self._leaderless:
            return Caption(title, f"Still without a leader: {_some(sorted(self._leaderless))}.", GLANCE_S)
        return Caption(title, "Every partition has a leader again.")

    def _on_first_ack(self, event: FirstAck) -> Caption | None:
        name = partition_of(event)
        if event["leader_epoch"] <= self._unacked.get(name, event["leader_epoch"]):
            return None
        del self._unacked[name]
        if self._unacked:
            return None
        ms = self._fault.ms(event["t_ns"])
        waited = f"Clients waited {_duration(ms)}"
        if self._detected_ms is not None:
            rest_ms = round(ms) - round(self._detected_ms)  # round first, so that the displayed parts add up
            waited += f": {_duration(self._detected_ms)} to notice, {_duration(rest_ms)} to take over"
        return Caption("The first record is acknowledged.", f"{waited}.")

    def _on_coordination_looking(self, event: CoordinationLooking) -> Caption:
        stands_s = GLANCE_S if self._votes else READING_S
        self._votes.setdefault(event["process"], _Vote(0, 0, ""))
        title = f"Server {_number(event['process'])} has no leader any more."
        return Caption(title, "It votes for itself, and tells the others.", stands_s)

    def _on_coordination_voted(self, event: CoordinationVoted) -> Caption | None:
        """Explain a changed vote. As in ZooKeeper's FastLeaderElection, votes compare by epoch, zxid and server id."""
        before = self._votes.get(event["process"])
        self._votes[event["process"]] = now = _Vote(event["epoch"], event["zxid"], event["leader"])
        if event["leader"] == event["process"] or before is None:
            return None
        count = sum(vote.leader == event["leader"] for vote in self._votes.values())
        decides = count == self._voters // 2 + 1
        how_many = f"{count} of {self._voters} votes" + (", a quorum" if decides else "")
        title = f"Server {_number(event['process'])} votes for {_number(event['leader'])}."
        return Caption(title, f"{_why(before, now)}: {how_many}.", READING_S if decides else VOTE_S)

    def _on_fault_healed(self) -> Caption:
        self._is_over = True
        beliefs = [f"leads {_some(sorted(self._injected['led']))}"] if self._injected.get("led") else []
        beliefs += ["is the controller"] if self._controller == self._target else []
        if self._lost and self._injected.get("signal") == "STOP" and beliefs:
            return Caption(f"{self._who} wakes up.", f"It believes that it still {' and '.join(beliefs)}.")
        survived = "Its session has" if isinstance(self._target, int) else "All sessions have"
        return Caption(f"{self._who} goes on.", "It is reachable again." if self._lost else f"{survived} survived.")

    def _on_records_checked(self, event: RecordsChecked) -> Caption:
        acked, lost = event["acked"], event["lost"]
        if lost:
            return Caption(f"{lost} of {acked} acknowledged records are lost.", "")
        if unreadable := event["unreadable"]:
            return Caption(
                f"{unreadable} of {acked} records cannot be read now.", "It is not yet known whether they are lost."
            )
        return Caption("No acknowledged record is lost.", f"All {acked} were read back.")


def _duration(ms: float) -> str:
    return f"{ms / 1000:.2f} s" if ms >= 1000 else f"{ms:.0f} ms"


def _some(names: list[str]) -> str:
    return listed(names if len(names) <= 4 else [*names[:3], f"{len(names) - 3} more"])


def _why(before: _Vote, now: _Vote) -> str:
    if now.epoch > before.epoch:
        return "It has seen a later epoch"
    return "Its history is longer" if now.zxid > before.zxid else "Its history is as long, and its number is higher"


def _server(name: str) -> str:
    """Return the name of a coordination server, capitalised for the start of a sentence."""
    return f"Coordination server {_number(name)}" if ":" in name else "The coordination server"


def _number(name: str) -> str:
    return name.partition(":")[2]
