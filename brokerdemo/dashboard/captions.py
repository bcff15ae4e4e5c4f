"""Selects the captions of a replay. The title is a statement, and the detail explains its term."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import zip_longest
from typing import Final, NamedTuple

from brokerdemo.common import event_types as ev
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import BaseEvent, is_a
from brokerdemo.common.events import is_internal
from brokerdemo.dashboard.outcome import Outcome
from brokerdemo.dashboard.restarts import RestartProgress
from brokerdemo.faults.kinds import Cut, kind_of
from brokerdemo.observe.fault_chart import roles_of
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.model.history import Entry
from brokerdemo.observe.model.state import State
from brokerdemo.observe.statements import answers, measurements
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.changes import BURST_NS, Observed, observed_in
from brokerdemo.observe.statements.measurements import Reports, faults_among
from brokerdemo.observe.statements.types import ProcessStep, ReplicaStep, WritesStep
from brokerdemo.observe.statements.wording import as_sentence, explain, say, sentence

READING_S: Final = 1.6
"""How long the replay pauses at a caption."""
GLANCE_S: Final = 0.5
"""How long it pauses at a caption that is similar to an earlier one."""
TITLE_MAX: Final = 56
"""The number of characters that fit into one line of the projector view."""
TIMER_MIN_MS: Final = 500
"""A timer with less time left gets no caption."""

_LABELS: Final[Mapping[object, str]] = {
    t.FaultBegan: "fault",
    t.FaultHealed: "healed",
    t.ZnodeChanged: "znode",
    t.ControllerElected: "controller",
    t.RoleChanged: "election",
    t.LeaderChanged: "leaders",
    t.Truncated: "truncated",
    t.MovesDue: "delay",
    t.FirstAck: "first record",
    t.RecordsChecked: "check",
    t.Rebalanced: "rebalance",
    t.RecordsLost: "lost",
    t.OffsetsLost: "lost",
    t.TransactionLost: "lost",
    ProcessStep.EXITED: "exit",
    ProcessStep.FENCED: "fenced",
    ProcessStep.SERVES_IN_DOUBT: "in doubt",
    ProcessStep.RESUMED: "resumed",
    ReplicaStep.LEADS: "first leader",
    ReplicaStep.ADDED: "copy",
    ReplicaStep.LEFT_ISR: "ISR",
    ReplicaStep.JOINED_ISR: "in sync",
    ReplicaStep.REMOVED: "moved",
    ReplicaStep.FOUND_DAMAGE: "detected",
    ReplicaStep.REPAIRED: "repaired",
    WritesStep.ALL_RESUMED: "writes",
}
"""The labels on the replay's time axis."""
_FREQUENT: Final = (t.ProcessChanged, t.ReplicaChanged, t.LeaderChanged, t.Truncated)
"""The types of which only the first caption of each variant gets a label and the full time for reading."""
_NEVER_SHOWN: Final = (t.SlowWrites, ProcessStep.STARTED, ProcessStep.DISCONNECTED, WritesStep.RESUMED)
_SHOWN_IN_RESTART: Final = (t.FaultBegan, t.RecordsLost, WritesStep.TOO_FEW_IN_SYNC)

type _Captioned = tuple[BaseEvent, t.Statement]
"""A statement, and the event at which the replay shows it."""


class Caption(NamedTuple):
    """The text that a replay shows at an event, and how long the replay pauses there."""

    statement: t.Statement | RestartProgress
    title: str
    detail: str
    label: str
    stands_s: float


def title_of(statement: t.Statement, written: Collection[str] = ()) -> str:
    """Word a statement as a title, with as many names of partitions as fit. Those that are `written` to come first."""
    titles = [as_sentence(statement, most, written) for most in (3, 2, 1)]
    return next((title for title in titles if len(title) <= TITLE_MAX), titles[-1])


def opening(reports: Sequence[FaultReport]) -> t.FaultBegan:
    """Return the first statement of a replay, which is about all faults of the command."""
    return t.FaultBegan(tuple(report["target"] for report in reports), reports[0])


def is_restart(reports: Reports) -> bool:
    return reports[0].get("action") == "restart"


def captions_of(
    reports: Reports,
    outcome: Outcome,
    events: Sequence[BaseEvent],
    history: Sequence[Entry],
    state: State,
    has_writers: bool,
) -> dict[int, list[Caption]]:
    """Return the captions for the events of a replay, by the `id` of the event. `history` has their changes.

    The `reports` are those of the replay's command, and the `outcome` is that of its incident. `has_writers` is True if
    a user's producer was writing when the command began.
    """
    faults = faults_among(reports)
    changes = [change for change in observed_in(history, state) if change.evidence["t_ns"] >= reports[0]["t_ns"]]
    # In the replay of another member, the steps of a sequel speak for themselves.
    changes = [change for change in changes if change.evidence is events[0] or not change.evidence.get("is_sequel")]
    selected: list[_Captioned] = [
        *([(events[0], opening(faults))] if faults else []),
        *_of_changes(faults, changes, state),
        *_timers(events, state),
        *_checks(faults, outcome, events),
        *_first_ack(faults, events),
        *_losses(events),
    ]
    if has_writers or outcome.gaps:  # the prober is then mentioned only if it has lost records
        selected = [pair for pair in selected if not _is_prober_without_loss(pair[1])]
    if outcome.gaps:
        selected += _at_the_end(outcome, events)
    if is_restart(reports):  # its own steps stand for the elections and the changes of the ISR
        selected = [pair for pair in selected if t.variant_of(pair[1]) in _SHOWN_IN_RESTART]
    position = {id(event): number for number, event in enumerate(events)}
    captions: dict[int, list[Caption]] = {}
    shown: set[object] = set()
    written = set(answers.users_of(outcome.reports)["written"])
    for event, statement in sorted(selected, key=lambda pair: position[id(pair[0])]):
        kind = t.variant_of(statement)
        is_repeated = kind in shown and isinstance(statement, _FREQUENT)
        shown.add(kind)
        label, stands_s = ("", GLANCE_S) if is_repeated else (_LABELS.get(kind, ""), READING_S)
        title, detail = title_of(statement, written), _detail(statement, faults, outcome)
        if isinstance(statement, t.RecordsGivenUp):  # its list of offsets is too long for a title
            title, detail = "Records are given up.", title
        captions.setdefault(id(event), []).append(Caption(statement, title, detail, label, stands_s))
    return captions


def _losses(events: Sequence[BaseEvent]) -> Iterator[_Captioned]:
    """Yield the total so far at each loss. Losses that are found together share a caption."""
    losses = [event for event in events if is_a(event, ev.RecordsLost)]
    for number, (event, following) in enumerate(zip_longest(losses, losses[1:]), 1):
        if following is None or following["t_ns"] - event["t_ns"] > BURST_NS:
            yield event, answers.total_of(lost for earlier in losses[:number] for lost in earlier["records"])
    for commits in (event for event in events if is_a(event, ev.CommitsLost)):
        yield commits, answers.lost_commits([commits])[0]


def final_answers(outcome: Outcome) -> list[t.Statement]:
    """Return the longest outage, wait and silence, and the losses.

    An answer "so far" has no caption, because it would be outdated by the time that the replay gets to it.
    """
    if not outcome.gaps:  # the prober's check stands for them
        return [outcome.probed] if outcome.probed else []
    outages = answers.partitions_out(outcome.reports)[:1]
    silences = (each for each in answers.answers(outcome.reports) if isinstance(each, t.ProducerSilent))
    return [
        *(outage for outage in outages if not outage.is_ongoing and not outage.is_after_fault),
        *(gap for gap in outcome.gaps[:1] if not gap.is_ongoing),
        *[silence for silence in silences if silence.state == "ended"][:1],
        *(loss for loss in [outcome.loss] if loss is not None and loss is not t.NoLoss.SO_FAR),
    ]


def _at_the_end(outcome: Outcome, events: Sequence[BaseEvent]) -> Iterator[_Captioned]:
    """Yield the `final_answers` at the first sample after all that a replay has of the incident's harm and moves."""
    ends_ns = [event["t_ns"] for event in events if is_a(event, ev.RecordsLost | ev.MoveEnded)]
    samples = [event for event in events if is_a(event, ev.BrokersSampled)]
    ends_ns += [sample["t_ns"] for sample in samples if _has_gap(sample, outcome.gaps[0])][:1]
    for outage in answers.users_of(outcome.reports)["outages"].values():
        ends_ns.append(round((outage["began_ms"] + outage["ms"]) * NS_PER_MS))
    final_ns = max(ends_ns, default=0)
    # Without such a sample they come last, but before a fault that overlaps.
    last = next((event for event in reversed(events) if not is_a(event, ev.FaultInjected)), events[-1])
    if last["t_ns"] + BURST_NS < final_ns:
        return  # the replay ends with the next fault, and the outage goes on in the replay of that one
    event = next((sample for sample in samples if sample["t_ns"] >= final_ns), last)
    yield from ((event, answer) for answer in final_answers(outcome))


def _has_gap(sample: ev.BrokersSampled, gap: t.ProducerGap) -> bool:
    """Return True if this sample already shows the producer's gap at its final length."""
    delays = sample["producers"][gap.producer].get("delays", {}) if gap.producer in sample["producers"] else {}
    return any(each["wait"] and each["wait"]["ms"] == gap.ms for each in delays.values())


def _is_prober_without_loss(statement: t.Statement) -> bool:
    match statement:
        case t.FirstAck() | t.RecordsChecked(lost=0, acks=None):
            return True
    return False


def _of_changes(reports: Sequence[FaultReport], changes: Sequence[Observed], state: State) -> Iterator[_Captioned]:
    """Select the changes that a class needs in order to follow the picture. Each step applies one rule."""
    own = {report["fault"] for report in reports}
    candidates = [(change.evidence, change.statement) for change in changes if _can_be_caption(change, own)]
    selected = _without_end_of_unseen_outage(candidates)
    selected = _without_old_leaders_leaving_isr(selected)
    is_unfenced = bool(state.started and state.started.get("unsafe"))
    cut_off = {report["target"] for report in reports if report["kind"] == Cut.kind}
    selected = _with_takeovers_of_new_leaders(selected, may_go_on_leading=cut_off if is_unfenced else set())
    return _with_own_faults_named(selected, reports)


def _without_end_of_unseen_outage(selected: Iterable[_Captioned]) -> Iterator[_Captioned]:
    """Leave out "all partitions take writes" unless a caption has said that some do not.

    Example: after a kill, the outage has no caption of its own, and "broker 3 leads demo/2" is the last caption.
    """
    shows_outage = False
    for event, statement in selected:
        if isinstance(statement, t.WritesChanged):
            is_end = statement.step is WritesStep.ALL_RESUMED
            if is_end and not shows_outage:
                continue
            shows_outage = not is_end
        yield event, statement


def _without_old_leaders_leaving_isr(selected: Iterable[_Captioned]) -> Iterator[_Captioned]:
    """Leave out "broker 2 leaves the ISR" after "leader 2 -> 3", until broker 2 has joined an ISR again."""
    deposed: set[int] = set()
    for event, statement in selected:
        match statement:
            case t.LeaderChanged(_, old):
                deposed.add(old)
            case t.ReplicaChanged(_, broker, ReplicaStep.JOINED_ISR):
                deposed.discard(broker)
            case t.ReplicaChanged(_, broker, ReplicaStep.LEFT_ISR) if broker in deposed:
                continue
        yield event, statement


def _with_takeovers_of_new_leaders(
    selected: Iterable[_Captioned], may_go_on_leading: set[int | str]
) -> Iterator[_Captioned]:
    """Keep "broker 3 leads demo/2" only for partitions whose leader has changed, and not just their leader epoch.

    `may_go_on_leading` are the brokers that are cut off while fencing is disabled. Until a fault is healed, the
    takeover of one of their partitions becomes "demo/2 has two leaders".
    """
    replaced: dict[str, int] = {}  # the partitions whose new leader does not serve yet, with their old leader
    for event, statement in selected:
        match statement:
            case t.LeaderChanged(names, old):
                replaced |= dict.fromkeys(names, old)
            case t.FaultHealed():
                may_go_on_leading = set()
            case t.ReplicaChanged(names, broker, ReplicaStep.LEADS):
                old_leaders = {name: replaced[name] for name in names if name in replaced}
                for name in old_leaders:
                    del replaced[name]
                if old_leaders:
                    name, old = min(old_leaders.items())
                    if old in may_go_on_leading:
                        yield event, t.TwoLeaders((name,), broker, old)
                    else:
                        yield event, statement._replace(subjects=tuple(old_leaders))
                continue
        yield event, statement


def _with_own_faults_named(selected: Iterable[_Captioned], reports: Sequence[FaultReport]) -> Iterator[_Captioned]:
    """Say "the cut of broker 2 is healed" instead of "f1 is healed", if the replay is about that fault."""
    own = {report["fault"] for report in reports}
    for event, statement in selected:
        if isinstance(statement, t.FaultHealed) and own.issuperset(statement.subjects):
            healed = tuple(report for report in reports if report["fault"] in statement.subjects)
            yield event, statement._replace(reports=healed)
        else:
            yield event, statement


def _can_be_caption(change: Observed, own_faults: set[str]) -> bool:
    """Return True if a change can have a caption, whatever has come before it."""
    _, statement, event = change
    match statement:
        case t.FaultBegan(_, injected):
            return injected["fault"] not in own_faults  # they share the opening caption
        case t.WritesChanged(step=WritesStep.STOPPED) if is_a(event, ev.FaultInjected):
            # It is news that a cut stops writes, but not that a kill does.
            return event["fault"] in own_faults and not kind_of(event).ends_process
        case t.LeaderChanged(names) | t.ReplicaChanged(names) | t.Truncated(names):
            return not is_internal(names[0])
    return t.variant_of(statement) not in _NEVER_SHOWN


def _timers(events: Sequence[BaseEvent], state: State) -> Iterator[_Captioned]:
    """Yield the controller's timer for the replicas of each lost broker, if the replay also shows their moves."""
    plans = (event for event in events if is_a(event, ev.AssignmentPlanned) and event["moves"])
    moved = {broker for plan in plans for broker in plan.get("brokers", ())}
    # A new controller corrects its first announcement once it has read since when the broker has been lost.
    announced = (event for event in events if is_a(event, ev.ReplicaMovesScheduled))
    latest = {event["broker"]: event for event in announced if event["reason"] == "broker_lost"}
    shown_ns = 0
    for event in events:
        shown_ns = max(shown_ns, event["t_ns"])
        if not is_a(event, ev.ReplicaMovesScheduled):
            continue
        # The replay shows the timer after the failover. Example: after 6 s of a delay of 10 s, it says "in 4 s".
        in_ms = event["in_ms"] - (shown_ns - event["t_ns"]) / NS_PER_MS
        if event is latest.get(event["broker"]) and event["broker"] in moved and in_ms >= TIMER_MIN_MS:
            yield event, t.MovesDue(event["broker"], in_ms, is_lost=True, is_removed=event["broker"] in state.removed)


def _checks(reports: Sequence[FaultReport], outcome: Outcome, events: Sequence[BaseEvent]) -> Iterator[_Captioned]:
    """Yield each client's check of these faults, and those checks of the prober that have a new result."""
    own = {report["fault"] for report in reports}
    previous: tuple[int, bool] | None = None
    last = outcome.probed and outcome.probed.check
    for event in (event for event in events if event.get("fault") in own):
        ms = (event["t_ns"] - reports[0]["t_ns"]) / NS_PER_MS
        if is_a(event, ev.ClientChecked):
            yield event, t.RecordsChecked(ms, event["acked"], event["lost"], acks=event["acks"])
        elif is_a(event, ev.RecordsChecked):
            check = t.RecordsChecked(ms, event["acked"], event["lost"], event["unreadable"])
            result = check.lost, bool(check.unreadable)
            if result != previous:
                # The prober checks again after a heal or a further fault. If it confirms the result, its figures count.
                yield event, last if last and result == (last.lost, False) and not last.unreadable else check
            previous = result


def _first_ack(reports: Sequence[FaultReport], events: Sequence[BaseEvent]) -> Iterator[_Captioned]:
    """Yield the stage `first_ack`, at the last acknowledgement that it has waited for."""
    acked_ms = measurements.stage_ms(reports, "first_ack")
    if acked_ms is None:
        return
    by_ns = reports[0]["t_ns"] + (acked_ms + 0.01) * NS_PER_MS  # the report's times are rounded
    # The next fault may have ended the replay before that stage. Only the prober's checks are added after its end.
    if not any(not is_a(event, ev.RecordsChecked) and event["t_ns"] > by_ns - NS_PER_MS for event in events):
        return
    if acks := [event for event in events if is_a(event, ev.FirstAck) and event["t_ns"] <= by_ns]:
        yield acks[-1], t.FirstAck(acked_ms)


def _detail(statement: t.Statement, reports: Sequence[FaultReport], outcome: Outcome) -> str:
    """Return the line below a caption's title: a related fact if there is one, and else the explanation of its term."""
    related: t.Statement | None = None
    match statement:
        case t.FaultBegan(_, injected) if reports and injected is reports[0] and (roles := roles_of(reports)):
            return f"Roles: {roles}. {explain(statement)}".strip()
        case t.ProcessChanged(processes, ProcessStep.EXITED):
            methods = (measurements.detection(report) for report in reports if report["target"] in processes)
            related = next(filter(None, methods), None)
        case t.RecordsChecked(acks=None):
            related = outcome.prober_wait
    return explain(statement) if related is None else sentence(say(related))
