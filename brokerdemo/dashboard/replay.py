"""Builds the replay of the faults of one command: their events in causal order, and their captions.

The page plays the steps about a hundred times slower than real time. `at_s` is a step's time in the playback: a caption
stays long enough to be read, a wait for a session to expire is played in real time, and a longer wait is skipped.

A new leader may take over before the controller learns that its write was committed, so the write is moved before its
effects. Changes of leader and the events of the fault get a caption; other events only update the displayed state.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from brokerdemo.dashboard.captions.election import ElectionCaptions
from brokerdemo.dashboard.captions.failover import FailoverCaptions
from brokerdemo.dashboard.captions.reassignment import ReassignmentCaptions
from brokerdemo.dashboard.captions.target import TargetCaptions, opening
from brokerdemo.dashboard.captions.text import GLANCE_S, READING_S, Caption, some_names
from brokerdemo.dashboard.page_state import PageState
from brokerdemo.dashboard.sample_values import SampleValues
from brokerdemo.internal_topics import OWN_TOPICS
from brokerdemo.observe.event_types import Event
from brokerdemo.observe.events import partition_of
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.joint_report import joint_report
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.entities import Change, PartitionChange
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.state import State
from brokerdemo.plurals import plural

SLOWER: Final = 100
WAIT_MAX_S, LATER_WAIT_MAX_S = 1.2, 0.2
"""The maximum playback time between two captions, apart from long waits: during the failover, and after it."""
EXPIRY_MAX_S: Final = 3.0
LONG_WAIT_MS: Final = 400
SKIP_S: Final = 0.7
"""The playback time of a long wait in which nothing happens. The page says that it skips it."""
FAST_FORWARD_S: Final = 0.2
"""The playback time of a long wait between two samples."""

_LABELS: Final = {
    "fault_injected": "fault",
    "process_exited": "exit",
    "broker_fenced": "fenced",
    "disk_failed": "stops",
    "session_closed": "session",
    "broker_lost": "session",
    "registration_ended": "session",
    "controller_elected": "controller",
    "partitions_checked": "writes",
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
    "log_truncated": "truncated",
    "session_expired": "refused",
    "broker_registered": "back",
    "records_checked": "check",
    "client_checked": "client",
    "replica_moves_scheduled": "delay",
    "follower_started": "copy",
    "isr_changed": "in sync",
    "replica_moves_finished": "moved",
}
"""The label of each event on the replay's time axis."""


def steps(
    model: ClusterModel, faults: Sequence[Fault], before: State, sampled: SampleValues, events: Iterable[Event]
) -> list[dict[str, Any]]:
    """Return the steps of a replay, given the state and the sample from before the faults, and the events since."""
    sampled = sampled.copy()
    state, at_s, last_ms, waited_s = before.copy(), 0.0, 0.0, 0.0
    page, ordered = PageState(state), list(_in_order(events, faults))
    captions = _Captions(faults, [model.report(fault) for fault in faults], state, [event for _, event in ordered])
    failover_end_ns = max(t_ns or 0 for fault in faults for t_ns in fault.stages_ns().values())
    replay: list[dict[str, Any]] = []
    for t_ns, event in ordered:
        is_expiring = any(broker.silence for broker in state.brokers.values())
        changed = state.apply(event)
        is_earlier = event["t_ns"] < faults[0].t0_ns  # it has only arrived after the fault
        caption = None if is_earlier else captions.caption_of(event, changed)
        changes, ms = page.update(changed) | sampled.apply(event), faults[0].ms(t_ns)
        if caption is None and not changes:
            continue
        if replay and event["event"] == "fault_injected" and t_ns == faults[0].t0_ns:
            replay[0]["changes"] |= changes  # the opening caption is about all processes
            continue
        wait_ms, skipped_ms = ms - last_ms, 0.0
        if wait_ms < LONG_WAIT_MS:
            limit_s = WAIT_MAX_S if t_ns <= failover_end_ns else LATER_WAIT_MAX_S
            wait_s = min(wait_ms * SLOWER / 1000, max(0.0, limit_s - waited_s))
            waited_s += wait_s
        elif is_expiring:
            wait_s = min(wait_ms / 1000, EXPIRY_MAX_S)
        elif event["event"] == "brokers_sampled":
            wait_s = FAST_FORWARD_S
        else:
            wait_s, skipped_ms = SKIP_S, round(wait_ms, 1)
        at_s, last_ms, waited_s = at_s + wait_s, ms, 0.0 if caption else waited_s
        title, detail, stands_s = caption or ("", "", 0.0)
        replay.append(
            {
                "ms": round(ms, 1),
                "at_s": round(at_s, 3),
                "skipped_ms": skipped_ms,
                "stands_s": stands_s,
                "title": title,
                "detail": detail,
                "label": _label(event) if stands_s >= READING_S else "",
                "event": event["event"],
                "changes": changes,
            }
        )
        at_s += stands_s
    return replay


def _label(event: Event) -> str:
    if event["event"] == "assignment_written" and event.get("replicas"):
        return "replicas"
    return _LABELS.get(event["event"], "")


def _in_order(events: Iterable[Event], faults: Sequence[Fault]) -> Iterator[tuple[int, Event]]:
    """Yield the events since the fault in causal order, each with its time.

    A controller's write is dated no later than the first broker that acted on it. As in the fault's report, the
    prober's first acknowledgement is dated no earlier than the last new leader. The delay of a reassignment is shown
    after the failover that it overlaps, and the faults of one command are shown as simultaneous.
    """
    known = list(events)
    ids = {fault.id for fault in faults}
    serving_ns = max(fault.stages_ns()["serving"] or 0 for fault in faults)
    checked_ns = min((e["t_ns"] for e in known if e["event"] == "records_checked" and e.get("fault") in ids), default=0)
    moved_ns = min((e["t_ns"] for e in known if e["event"] == "assignment_planned" and e["moves"]), default=0)
    delay_ns = min(max(serving_ns, checked_ns), moved_ns)
    acted: dict[tuple[str, int, int], int] = {}
    for event in known:
        if event["event"] in ("leader_started", "follower_started"):
            key = (event["topic"], event["partition"], event["leader_epoch"])
            acted[key] = min(event["t_ns"], acted.get(key, event["t_ns"]))
    followed_ns = _first_followed_ns(known)

    def happened_ns(event: Event) -> int:
        t_ns = event["t_ns"]
        match event["event"]:
            case "fault_injected" if event["fault"] in ids:
                return faults[0].t0_ns
            case "first_ack":
                return max(t_ns, serving_ns)
            case "replica_moves_scheduled":
                return max(t_ns, delay_ns)
            case "assignment_written":
                written = ((topic, number, epoch) for topic, number, _, epoch in event.get("changes", ()))
                return min([followed_ns[t_ns], *(acted[key] for key in written if key in acted)])
        return t_ns

    # At equal times, a write comes before its effects.
    rank = {"fault_injected": -2, "assignment_written": -1, "first_ack": 1, "replica_moves_scheduled": 2}
    dated = [(max(happened_ns(event), faults[0].t0_ns), event) for event in known]
    return iter(sorted(dated, key=lambda entry: (entry[0], rank.get(entry[1]["event"], 0))))


def _first_followed_ns(events: Iterable[Event]) -> dict[int, int]:
    """Return when a broker first started to follow a partition of each assignment, keyed by the assignment's time.

    A new replica needs no new leader epoch, so it belongs to the write if it starts between the plan and the write.
    """
    first_ns: dict[int, int] = {}
    since_plan: dict[tuple[str, int], int] = {}
    for event in sorted(events, key=lambda event: event["t_ns"]):
        if event["event"] == "assignment_planned":
            since_plan = {}
        elif event["event"] == "follower_started":
            since_plan.setdefault((event["topic"], event["partition"]), event["t_ns"])
        elif event["event"] == "assignment_written":
            assigned = [(topic, number) for topic, number, _ in event.get("replicas", ())]
            first_ns[event["t_ns"]] = min([event["t_ns"], *(since_plan[key] for key in assigned if key in since_plan)])
    return first_ns


class _Captions:
    """Chooses the caption for each event of a replay. `events` are all its events, which it must then see in order."""

    def __init__(
        self, faults: Sequence[Fault], reports: Sequence[FaultReport], state: State, events: Sequence[Event]
    ) -> None:
        report = joint_report(reports)
        self._ids = [fault.id for fault in faults]
        self._opening = opening(faults, state)
        self._targets = [TargetCaptions(fault.injected, one, state) for fault, one in zip(faults, reports, strict=True)]
        self._failover = FailoverCaptions(faults, report, state)
        self._subjects: list[ReassignmentCaptions | ElectionCaptions] = [ReassignmentCaptions(report, state, events)]
        if any(isinstance(fault.target, str) for fault in faults):
            self._subjects.append(ElectionCaptions(state.voters()))
        self._titles: set[str] = set()
        self._brokers = {fault.target for fault in faults}
        self._has_truncation = False
        self._led = set(report["led"] if report["moved"] else ())

    def caption_of(self, event: Event, changes: Sequence[Change]) -> Caption | None:
        """Return the caption for an event and its changes, or None if it only updates the displayed state."""
        if event["event"] == "fault_injected":
            if event["fault"] not in self._ids:
                return Caption(f"Fault {event['fault']} begins.", "Its replay shows what happens next.")
            return self._opening if event["fault"] == self._ids[0] else None
        captions = [self._about_target(target, event) for target in self._targets]
        captions.append(self._failover.caption_of(event, changes))
        captions += [subject.caption_of(event) for subject in self._subjects]
        captions += [self._about_moved_leaders(changes), self._about_truncation(event)]
        return next(filter(None, captions), None)

    def _about_truncation(self, event: Event) -> Caption | None:
        """Return a caption if a target truncates a log. Followers often drop a record or two after an election."""
        if event["event"] != "log_truncated" or event["topic"] in OWN_TOPICS or event["broker"] not in self._brokers:
            return None
        records = plural(event["to_offset"] - event["from_offset"], "record")
        detail = f"It removes {records} from offset {event['from_offset']} on, which the leader does not have."
        stands_s, self._has_truncation = GLANCE_S if self._has_truncation else READING_S, True
        return Caption(f"Broker {event['broker']} truncates {partition_of(event)}.", detail, stands_s)

    def _about_moved_leaders(self, changes: Sequence[Change]) -> Caption | None:
        """Return a caption for changes of leader that are no part of the failover, such as after a reassignment."""
        moves = []
        for change in changes:
            if (
                isinstance(change, PartitionChange)
                and change.elected is not None
                and change.key.topic not in OWN_TOPICS
            ):
                if str(change.key) not in self._led:  # the failover has its own captions
                    moves.append(f"broker {change.elected} leads {change.key}")
                self._led.discard(str(change.key))
        return Caption("The controller moves a leadership.", f"Now {some_names(moves)}.") if moves else None

    def _about_target(self, target: TargetCaptions, event: Event) -> Caption | None:
        """Return a caption about one target. Among several, it names the target, and a repetition is brief."""
        caption = target.caption_of(event)
        if caption is None or len(self._targets) == 1:
            return caption
        title = caption.title.removeprefix(target.who)
        stands_s = GLANCE_S if title in self._titles else caption.stands_s
        self._titles.add(title)
        if title == caption.title:
            title = f": {title[0].lower()}{title[1:]}"
        return Caption(target.who + title, caption.detail, stands_s)
