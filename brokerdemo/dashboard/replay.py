"""Builds the replay of one command: its events in causal order, and their captions.

The page plays the steps about a hundred times slower than real time. `at_s` is a step's time in the playback: a caption
stays long enough to be read, a wait for a session to expire is played in real time, and a longer wait is skipped.

A new leader may take over before the controller learns that its write was committed, so the write is moved before its
effects. An event without a caption only updates the displayed state.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from brokerdemo.common import event_types as ev
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import BaseEvent, is_a, is_evidence
from brokerdemo.common.events import partition_of
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.dashboard.captions import READING_S, Caption, captions_of, is_restart, title_of
from brokerdemo.dashboard.outcome import Outcome
from brokerdemo.dashboard.page_state import PageState, Values
from brokerdemo.dashboard.reactions import Reactions
from brokerdemo.dashboard.restarts import RestartProgress, Restarts, Step, progress_of
from brokerdemo.dashboard.sample_values import SampleValues
from brokerdemo.dashboard.traffic import Traffic, has_writers
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.history import Entry, entries_of
from brokerdemo.observe.model.outages import Outages
from brokerdemo.observe.model.state import State, copy_with_containers
from brokerdemo.observe.model.updates.dispatch import apply_event
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.measurements import Reports
from brokerdemo.observe.statements.wording import explain

SLOWER: Final = 100
WAIT_MAX_S, LATER_WAIT_MAX_S = 1.2, 0.2
"""The maximum playback time between two captions, apart from long waits: during the failover, and after it."""
EXPIRY_MAX_S: Final = 3.0
"""The maximum playback time of a wait for a session to expire."""
LONG_WAIT_MS: Final = 400
"""A longer time between two steps is not played in slow motion."""
SKIP_S: Final = 0.7
"""The playback time of a long wait in which nothing happens. The page says that it skips it."""
FAST_FORWARD_S: Final = 0.2
"""The playback time of a long wait between two samples."""
REPEATED_S: Final = 0.8
"""How long the replay of a restart pauses at a step that it has shown for an earlier broker."""
_KEY_MOMENTS: Final[Mapping[object, str]] = {
    t.AckedOnlyOn: "acked",
    t.AwaitingAck: "waiting",
    t.PartitionState.WATERMARK_WAITS: "watermark",
}
"""The conditions of the logs that get a caption, the most important first, and their labels on the time axis."""


class Frame(NamedTuple):
    """What the page shows at one event. `is_expiring` is True if a broker's session was running down before it."""

    t_ns: int
    event: BaseEvent
    changes: Values
    is_expiring: bool
    restart: RestartProgress | None
    caption: Caption | None = None


class _Sampled(NamedTuple):
    """A condition of the cluster, and the sample that shows it."""

    event: BaseEvent
    condition: t.Statement


class Start(NamedTuple):
    """The cluster as it was before a fault or a restart. `restarts` are those that were under way."""

    state: State
    sampled: SampleValues
    restarts: Restarts

    def values(self) -> Values:
        return PageState(self.state).values | self.sampled.values | Reactions(self.state, self.restarts).values


def frames_of(
    faults: Sequence[Fault], reports: Reports, outcome: Outcome, start: Start, events: Iterable[BaseEvent]
) -> Iterator[Frame]:
    """Yield the frames of a command's replay. Its events are applied to copies of the state and the sample."""
    state, sampled, traffic = start.state.copy(), copy_with_containers(start.sampled), Traffic()
    page, outages, reactions = PageState(state), Outages(state), Reactions(state, start.restarts)
    frames: list[Frame] = []
    history: list[Entry] = []
    conditions: list[_Sampled] = []
    for t_ns, event in _in_order(events, reports[0]["t_ns"], faults):
        is_expiring = any(broker.silence for broker in state.brokers.values())
        changed = apply_event(state, event)
        if is_evidence(event):
            history.extend(entries_of(event, changed, outages.apply(event, changed)))
        changes = page.update(changed) | reactions.apply(event, changed) | sampled.apply(event)
        if is_a(event, ev.BrokersSampled):
            changes |= traffic.observe(page.values | sampled.values, t_ns)
            conditions.extend(_Sampled(event, condition) for condition in traffic.conditions)
        if frames and is_a(event, ev.FaultInjected) and t_ns == frames[0].t_ns:
            frames[0].changes.update(changes)  # the opening caption is about all processes
        frames.append(Frame(t_ns, event, changes, is_expiring, progress_of(reactions.restarts)))

    has_had_writers = has_writers(start.sampled.values)
    captions = captions_of(reports, outcome, [frame.event for frame in frames], history, state, has_had_writers)
    added = _restart_steps(frames) if is_restart(reports) else _key_moments(conditions)
    for event_id, caption in added.items():
        captions.setdefault(event_id, []).insert(0, caption)
    while is_restart(reports) and frames and id(frames[-1].event) not in captions:
        frames.pop()  # what follows its last step belongs to another member
    # An event gets a frame for each of its captions, and none if it neither has one nor changes anything.
    for frame in frames:
        if id(frame.event) in captions:
            yield from (frame._replace(caption=caption) for caption in captions[id(frame.event)])
        elif frame.changes:
            yield frame


def _restart_steps(frames: Sequence[Frame]) -> dict[int, Caption]:
    """Return a caption for each step of each broker of a restart, by the `id` of its event."""
    captions: dict[int, Caption] = {}
    shown: list[RestartProgress] = []
    for _, event, changes, _, progress, _ in frames:
        if progress is None:
            continue
        if not shown or progress.step is not shown[-1].step:
            if shown and progress.step is Step.DONE:  # without the brokers of earlier turns
                progress = progress._replace(brokers=shown[-1].brokers)
            label = f"broker {progress.brokers[0]}" if progress.step is Step.STOPPING else ""
            stands_s = REPEATED_S if any(earlier.step is progress.step for earlier in shown) else READING_S
            captions[id(event)] = Caption(progress, progress.title, progress.detail, label, stands_s)
            shown.append(progress)
        elif progress.step is Step.HANDOVER and any(key.startswith("partition ") for key in changes):
            captions[id(event)] = captions.popitem()[1]  # the replay pauses once all new leaders serve
    return captions


def _key_moments(conditions: Sequence[_Sampled]) -> dict[int, Caption]:
    """Return a caption for each kind of key moment, by the `id` of the sample that shows it best. A sample gets one."""
    captions: dict[int, Caption] = {}
    for kind, label in _KEY_MOMENTS.items():
        if candidates := [sampled for sampled in conditions if t.variant_of(sampled.condition) == kind]:
            # That is the last sample with the most records, such as the one before a slow follower leaves the ISR.
            event, condition = max(reversed(candidates), key=lambda sampled: getattr(sampled.condition, "records", 0))
            caption = Caption(condition, title_of(condition), explain(condition), label, READING_S)
            captions.setdefault(id(event), caption)
    return captions


def steps(t0_ns: int, frames: Iterable[Frame], faults: Sequence[Fault]) -> list[dict[str, Any]]:
    """Return the frames as JSON for the page, each with its time in the playback."""
    failover_end_ns = max((t_ns or 0 for fault in faults for t_ns in fault.failover.stages), default=0)
    at_s = last_ms = 0.0
    waited_s = 0.0  # the time in slow motion since the last caption
    replay: list[dict[str, Any]] = []
    for t_ns, event, changes, is_expiring, _, caption in frames:
        ms = round((t_ns - t0_ns) / NS_PER_MS, 3)
        wait_ms, skipped_ms = ms - last_ms, 0.0
        if wait_ms < LONG_WAIT_MS:  # slow motion, until the limit between two captions is used up
            limit_s = WAIT_MAX_S if t_ns <= failover_end_ns else LATER_WAIT_MAX_S
            wait_s = min(wait_ms * SLOWER / 1000, max(0.0, limit_s - waited_s))
            waited_s += wait_s
        elif is_expiring:  # real time, while the ring of a session runs down
            wait_s = min(wait_ms / 1000, EXPIRY_MAX_S)
        elif is_a(event, ev.BrokersSampled):  # the logs grow, so there is something to see
            wait_s = FAST_FORWARD_S
        else:
            wait_s, skipped_ms = SKIP_S, round(wait_ms, 1)
        at_s, last_ms = at_s + wait_s, ms
        if caption:
            waited_s = 0.0
        title, detail, label, stands_s = caption[1:] if caption else ("", "", "", 0.0)
        replay.append(
            {
                "ms": round(ms, 1),
                "at_s": round(at_s, 3),
                "skipped_ms": skipped_ms,
                "stands_s": stands_s,
                "title": title,
                "detail": detail,
                "label": label,
                "is_loss": caption is not None and isinstance(caption.statement, t.RecordsLost),
                "event": event["event"],
                "changes": changes,
            }
        )
        at_s += stands_s
    return replay


def _in_order(events: Iterable[BaseEvent], t0_ns: int, faults: Sequence[Fault]) -> Iterator[tuple[int, BaseEvent]]:
    """Yield the events since `t0_ns` in causal order, each with its time.

    A controller's write is dated no later than the first broker that acted on it. As in the fault's report, the
    prober's first acknowledgement is dated no earlier than the last new leader. The delay of a reassignment is shown
    after the failover that it overlaps, and the faults of one command are shown as simultaneous.
    """
    known = list(events)
    ids = {fault.id for fault in faults}
    serving_ns = max((fault.failover.stages.serving or 0 for fault in faults), default=0)
    checks_ns = [event["t_ns"] for event in known if is_a(event, ev.RecordsChecked) and event.get("fault") in ids]
    moves_ns = [event["t_ns"] for event in known if is_a(event, ev.AssignmentPlanned) and event["moves"]]
    # The delay is shown once the failover is over and checked, or with the moves. Without moves, it keeps its time.
    delay_ns = min(max(serving_ns, min(checks_ns, default=0)), min(moves_ns, default=0))
    acted, followed_ns = _first_acted_ns(known), _first_followed_ns(known)
    plans_ns = [event["t_ns"] for event in known if is_a(event, ev.AssignmentPlanned)]
    deleted_ns = dict(_late_deletions(faults))

    def happened_ns(event: BaseEvent) -> int:
        t_ns = event["t_ns"]
        if is_a(event, ev.FaultInjected) and event["fault"] in ids:
            return t0_ns
        if is_a(event, ev.SessionClosed | ev.RegistrationEnded):
            return deleted_ns.get(t_ns, t_ns)
        if is_a(event, ev.FirstAck):
            return max(t_ns, serving_ns)
        if is_a(event, ev.ReplicaMovesScheduled):
            return max(t_ns, delay_ns)
        if is_a(event, ev.AssignmentWritten):
            changes = event.get("changes", ())
            written = ((topic, number, epoch) for topic, number, _, epoch in changes)
            # A write that only removes a follower keeps the leader epoch, in which brokers have acted before its plan.
            planned_ns = max((each for each in plans_ns if each <= t_ns), default=0)
            return min([followed_ns[t_ns], *(acted[key] for key in written if acted.get(key, -1) >= planned_ns)])
        return t_ns

    # At equal times, a write comes before its effects.
    rank = {
        "fault_injected": -2,
        "stop_began": -2,
        "assignment_written": -1,
        "first_ack": 1,
        "replica_moves_scheduled": 2,
    }
    dated = [(max(happened_ns(event), t0_ns), event) for event in known]
    return iter(sorted(dated, key=lambda entry: (entry[0], rank.get(entry[1]["event"], 0))))


def _late_deletions(faults: Iterable[Fault]) -> Iterator[tuple[int, int]]:
    """Yield each time at which the supervisor reported the end of a controller's session only after the next election.

    Each is paired with the time at which the successor saw that `/master` was gone.
    """
    for fault in faults:
        seen, detected_ns = fault.failover.seen, fault.failover.stages.detected
        was_controller = (controller := fault.injected.get("controller")) and controller["id"] == fault.target
        if not (was_controller and detected_ns and seen.vacant and seen.elected):
            continue
        reported_ns = min(filter(None, (seen.certificate, seen.unregistered)), default=0)
        # If the loss was detected after the vacancy, a client has deleted `/master`, and the session lasted longer.
        if detected_ns <= seen.vacant and seen.elected < reported_ns:
            yield reported_ns, seen.vacant


def _first_acted_ns(events: Iterable[BaseEvent]) -> dict[tuple[str, int, int], int]:
    """Return when a broker first started to lead or to follow in each leader epoch of each topic and partition."""
    first_ns: dict[tuple[str, int, int], int] = {}
    for event in events:
        if is_a(event, ev.LeaderStarted | ev.FollowerStarted):
            key = event["topic"], event["partition"], event["leader_epoch"]
            first_ns[key] = min(event["t_ns"], first_ns.get(key, event["t_ns"]))
    return first_ns


def _first_followed_ns(events: Iterable[BaseEvent]) -> dict[int, int]:
    """Return when a broker first started to follow a partition of each assignment, keyed by the assignment's time.

    A new replica needs no new leader epoch, so it belongs to the write if it starts between the plan and the write.
    That holds only if the plan begins the partition's move. Other followers start because of an earlier write.
    """
    first_ns: dict[int, int] = {}
    since_plan: dict[TopicPartition, int] = {}
    moving: set[str] = set()
    for event in sorted(events, key=lambda event: event["t_ns"]):
        if is_a(event, ev.AssignmentPlanned):
            since_plan, moving = {}, set(event.get("moving", ()))
        elif is_a(event, ev.FollowerStarted) and partition_of(event) in moving:
            since_plan.setdefault(TopicPartition(event["topic"], event["partition"]), event["t_ns"])
        elif is_a(event, ev.AssignmentWritten):
            assigned = [TopicPartition(topic, number) for topic, number, _ in event.get("replicas", ())]
            first_ns[event["t_ns"]] = min([event["t_ns"], *(since_plan[key] for key in assigned if key in since_plan)])
    return first_ns
