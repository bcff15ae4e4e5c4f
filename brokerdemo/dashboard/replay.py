"""Builds the replay of one fault: its events in causal order, with a caption for each important one.

The page plays the steps about a hundred times slower than real time. `at_s` is a step's time in the playback: a caption
stays long enough to be read, and a long wait, such as for a session to expire, is shortened.

A new leader may take over before the controller learns that its write was committed, so the write is moved before its
effects. Only events that belong to the fault get a caption; other events still update the displayed state.

A caption states only what its event, the displayed state or the fault's report shows. Times and losses come from that
report, which is the one that `timeline` prints.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple, TypeGuard

from brokerdemo.dashboard.page_state import OFFLINE, PageState, entries, fault_label, is_silenced, listed, voters
from brokerdemo.observe.event_types import (
    ELECTION_EVENTS,
    AssignmentWritten,
    BrokerLost,
    ControllerElected,
    CoordinationLooking,
    CoordinationVoted,
    Event,
    FaultInjected,
    FirstAck,
    LeaderStarted,
    RecordsChecked,
    SessionExpired,
)
from brokerdemo.observe.events import partition_name, partition_of
from brokerdemo.observe.fault_kinds import fill, kind_of
from brokerdemo.observe.timeline import GRACEFUL, FaultTimeline
from brokerdemo.plurals import noun_for, plural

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
    "process_exited": "exit",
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
_ROLES: Final = {
    "leader": "It leads again.",
    "follower": "It follows the current leader.",
    "observer": "It observes the current leader.",
}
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
    state, at_s, last_ms = PageState(before), 0.0, 0.0
    ordered = list(_in_order(events, fault))
    captions = _Captions(fault, state.values, [event for _, event in ordered])
    replay: list[dict[str, Any]] = []
    for t_ns, event in ordered:
        changes, caption, ms = state.apply(event), captions.caption_of(event), fault.ms(t_ns)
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
    caption = _Captions(fault, before, ()).caption_of(fault.injected)
    return caption.title if caption else ""


def _in_order(events: Iterable[Event], fault: FaultTimeline) -> Iterator[tuple[int, Event]]:
    """Yield the events since the fault in causal order, each with its time.

    A controller's write is dated no later than the first broker that acted on it. As in the fault's report, the
    prober's first acknowledgement is dated no earlier than the last new leader.
    """
    known = [event for event in events if event["t_ns"] >= fault.t0_ns]
    serving_ns = fault.stages_ns()["serving"] or 0
    acted: dict[tuple[str, int, int], int] = {}
    for event in known:
        if event["event"] in ("leader_started", "follower_started"):
            key = (event["topic"], event["partition"], event["leader_epoch"])
            acted[key] = min(event["t_ns"], acted.get(key, event["t_ns"]))

    def happened_ns(event: Event) -> int:
        t_ns = event["t_ns"]
        if event["event"] != "assignment_written":
            return max(t_ns, serving_ns) if event["event"] == "first_ack" else t_ns
        written = ((topic, number, epoch) for topic, number, _, epoch in event.get("changes", ()))
        return min([t_ns, *(acted[key] for key in written if key in acted)])

    # At equal times, a write comes before its effects.
    rank = {"assignment_written": -1, "first_ack": 1}
    order = sorted(known, key=lambda event: (happened_ns(event), rank.get(event["event"], 0)))
    return ((happened_ns(event), event) for event in order)


class _Captions:
    """Chooses the caption for each event in a fault's replay. It must see the events in order.

    `values` is the page's state, which the caller updates with each event before it asks for the caption. `events` are
    all events of the replay.
    """

    def __init__(self, fault: FaultTimeline, values: Mapping[str, Any], events: Iterable[Event]) -> None:
        self._fault = fault
        self._report = fault.report()
        self._values = values
        self._expired = sorted({event["broker"] for event in events if _is_expiry(event)})
        self._injected = fault.injected
        self._voters = voters(values)
        self._votes: dict[str, _Vote] = {}
        """The last vote of each coordination server."""
        self._target = fault.target
        self._who = f"Broker {self._target}" if isinstance(self._target, int) else _server(self._target)
        controller = self._injected.get("controller")
        self._controller = controller["id"] if controller else None
        self._leaderless: set[str] = set(self._injected.get("led") or {})
        self._led = len(self._leaderless)
        self._unacked: dict[str, int] = dict(self._injected.get("probed") or {})
        self._exited = False
        self._checked: tuple[int, bool] | None = None
        """The last check's number of lost records, and whether any were unreadable."""
        self._written = False
        self._lost = False
        self._is_over = False
        """True once the fault is healed. Later captions describe the return of a broker that was replaced meanwhile."""

    def caption_of(self, event: Event) -> Caption | None:
        """Return the caption for an event, or None if the event only updates the displayed state."""
        name = event["event"]
        if name in ELECTION_EVENTS and (isinstance(self._target, int) or event.get("process") not in self._voters):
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
            case "process_exited" if not self._exited:
                self._exited = True
                return self._on_process_exited()
            case "disk_failed":
                return Caption("It notices, and stops.", "It tries to hand over its partitions before it exits.")
            case "broker_fenced":
                return self._on_broker_fenced()
            case "fault_healed":
                return self._on_fault_healed()
            case "session_expired" if self._is_over:
                why = "Its session has ended. Nothing that it wants to write counts any more."
                return Caption("It is rejected.", why)
            case "broker_registered" if self._is_over and self._lost and not self._leaderless:
                return Caption("It is back, as an ordinary broker.", "It follows the current leaders.")
            case "broker_registered" if self._exited or self._lost:
                return Caption("It is back.", f"It has a new session, and has created /workers/{self._target} again.")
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
                if event["by"] == "bounced":
                    return Caption("The controller sees a new registration.", "It treats the broker as restarted.")
                how = "Its session has expired." if event["by"] == "session_timeout" else "Its session has ended."
                return Caption(how, f"{self._gone()}.")
            case "controller_elected" if self._is_successor(event):
                return self._on_controller_elected(event)
            case "assignment_written":
                return self._on_assignment_written(event)
            case "leader_started":
                return self._on_leader_started(event)
            case "partition_offline" if (name := partition_of(event)) in self._leaderless:
                return Caption(f"{name} is offline.", "No live replica is known to have all of its records.")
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
                    role = self._values[f"server {self._target}"].get("role")
                    return Caption(f"{self._who} is back.", _ROLES.get(role, "It accepts clients again."))
                return Caption("It answers again.", self._sessions())
            case "coordination_resumed" if in_ensemble and self._injected.get("signal") == "KILL":
                return Caption("Clients are served again.", self._sessions())
        return None

    def _sessions(self) -> str:
        """Say which brokers have lost their sessions during a fault of a coordination server."""
        if not self._expired:
            return "All sessions have survived."
        whose = noun_for(len(self._expired), "session of broker", "sessions of brokers")
        return f"The {whose} {listed(self._expired)} did not survive."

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
            role = "was a follower" if self._target in self._voters else "was an observer"
            roles.append(f"led the others, in epoch {leader['epoch']}" if leads else role)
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
        if self._report["certificate_ms"] is not None:
            return Caption("The kernel proves its death.", "A missing heartbeat would only be a guess.")
        if self._report["detected_by"] == "goodbye":
            return Caption("It has ended.", "It closed its session, so no detection was needed.")
        if f"znode /workers/{self._target}" not in self._values:
            return Caption("It has ended.", "It had no session any more.")
        timeout_ms = self._report["session_timeout_ms"]
        lasts = f" Its session lasts {timeout_ms} ms without a heartbeat." if timeout_ms else ""
        return Caption("Nobody tells the other brokers.", f"They see only silence.{lasts}")

    def _on_broker_fenced(self) -> Caption | None:
        if self._is_over and self._injected.get("signal") == "STOP":
            return Caption("It fences itself.", "Its clock shows that it was paused, so it rejects requests.")
        if self._lost:
            return None
        return Caption("It fences itself.", "It may have lost its session, so it rejects requests.")

    def _gone(self) -> str:
        master = " and /master" if self._controller == self._target else ""
        return f"/workers/{self._target}{master} disappear{'' if master else 's'}"

    def _is_successor(self, event: ControllerElected) -> bool:
        """Return True if this election is part of the fault's recovery, and not of another fault's."""
        successor = self._report["new_controller"]
        is_concerned = self._report["detected_by"] is not None or isinstance(self._target, str)
        return is_concerned and successor is not None and successor["epoch"] == event["controller_epoch"]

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
            if partition_name(topic, number) in self._leaderless and leader >= 0 and self._report["detected_by"]
        ]
        leaves_isr = self._report["detected_by"] and set(self._report["follows"]) & set(event.get("partitions", ()))
        if self._written or not (moved if self._led else leaves_isr):
            return None
        self._written = True
        if not self._led:
            return Caption("It is taken out of the ISRs.", "It led nothing, so no leader changes.")
        return Caption("New leaders are written.", f"{_some(moved)}.")

    def _on_leader_started(self, event: LeaderStarted) -> Caption | None:
        name = partition_of(event)
        if name not in self._leaderless or event["leader_epoch"] <= self._injected["led"][name]:
            return None
        if self._report["detected_by"] is None:
            return None  # the fault caused no failover, so the change has another reason
        self._leaderless.discard(name)
        title = f"Broker {event['broker']} leads {name}."
        if self._leaderless:
            return Caption(title, f"Still without a leader: {_some(sorted(self._leaderless))}.", GLANCE_S)
        away = {int(broker) for broker, value in entries(self._values, "broker").items() if value["away"]}
        known = [one for one in entries(self._values, "partition").values() if one["epoch"] >= 0]
        if all(one["leader"] not in (OFFLINE, *away) for one in known):
            return Caption(title, "Every partition has a leader again.")
        return Caption(title, f"The partitions of broker {self._target} have a leader again.")

    def _on_first_ack(self, event: FirstAck) -> Caption | None:
        name = partition_of(event)
        if event["leader_epoch"] <= self._unacked.get(name, event["leader_epoch"]):
            return None
        del self._unacked[name]
        total_ms, detected_ms = (self._report["stages_ms"][stage] for stage in ("first_ack", "detected"))
        if self._unacked or total_ms is None or detected_ms is None:
            return None
        parts = f"{duration(detected_ms)} to notice, {duration(total_ms - detected_ms)} to take over"
        return Caption("The first record is acknowledged.", f"That took {duration(total_ms)}: {parts}.")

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
        decides = count == len(self._voters) // 2 + 1
        how_many = f"{count} of {plural(len(self._voters), 'vote')}" + (", a quorum" if decides else "")
        title = f"Server {_number(event['process'])} votes for {_number(event['leader'])}."
        return Caption(title, f"{_why(before, now)}: {how_many}.", READING_S if decides else VOTE_S)

    def _on_fault_healed(self) -> Caption:
        self._is_over = True
        beliefs = [f"leads {_some(sorted(self._injected['led']))}"] if self._injected.get("led") else []
        beliefs += ["is the controller"] if self._controller == self._target else []
        is_resumed, part = self._injected.get("signal") == "STOP", kind_of(self._injected).part
        if self._lost and is_resumed and beliefs:
            return Caption(f"{self._who} wakes up.", f"It believes that it still {' and '.join(beliefs)}.")
        title = f"Its {part} works normally again." if part else f"{self._who} goes on."
        if isinstance(self._target, str):
            return Caption(title, self._sessions())
        if self._report["detected_by"] is not None:
            return Caption(title, "Its session has ended meanwhile." if self._lost else "Its session is about to end.")
        return Caption(title, "Its session has survived." if self._report["recovered"] else "")

    def _on_records_checked(self, event: RecordsChecked) -> Caption | None:
        """Report a check of the prober's records, unless it repeats the result of the previous check."""
        records, lost, unreadable = plural(event["acked"], "acknowledged record"), event["lost"], event["unreadable"]
        waited_ms = self._report["unavailable_ms"]
        wait = "" if waited_ms is None else f"Clients waited up to {duration(waited_ms)}."
        if unreadable:
            caption = Caption(f"{unreadable} of {records} cannot be read now.", "They may or may not be lost.")
        elif lost:
            caption = Caption(f"{lost} of {records} {noun_for(lost, 'is', 'are')} lost.", wait)
        else:
            read = f"{plural(event['acked'], 'record was', 'records were')} read back (acks=all)."
            caption = Caption("The prober has lost no record.", f"{read} {wait}".strip())
        previous, self._checked = self._checked, (lost, bool(unreadable))
        return None if previous == self._checked else caption


def duration(ms: float) -> str:
    """Format milliseconds like `duration` in elements.js: 31.4 ms, 118 ms, 1.65 s."""
    return f"{ms / 1000:.2f} s" if ms >= 1000 else f"{ms:.0f} ms" if ms >= 100 else f"{ms:.1f} ms"


def _is_expiry(event: Event) -> TypeGuard[BrokerLost | SessionExpired]:
    return event["event"] == "session_expired" or (event["event"] == "broker_lost" and event["by"] == "session_timeout")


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
