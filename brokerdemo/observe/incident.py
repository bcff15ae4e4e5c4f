"""Selects what `timeline` lists: the faults that overlap, and the changes from the first of them to the next fault."""

from collections.abc import Iterator
from math import inf
from typing import Final

from brokerdemo import znodes
from brokerdemo.observe.fault_report import Incident, Row, StopReport
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.history import Entry, time_of
from brokerdemo.observe.model.stop import Stop
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.changes import BURST_NS, Observed, dated_in, merged_in, observed_in
from brokerdemo.observe.statements.summary import new_coordinators, summary_of
from brokerdemo.observe.statements.wording import say

NEIGHBOURS_MAX: Final = 30
"""How many faults of an incident are listed before the selected one, and how many from that one on."""
_ELECTIONS: Final = (t.LeaderChanged, t.CoordinatorChanged)
_STEPS_OF_RESTART: Final = (
    *_ELECTIONS, t.ProcessChanged, t.ZnodeChanged, t.ControllerElected, t.ReplicaChanged, t.WritesChanged, t.SlowWrites,
    t.Truncated,
)  # fmt: skip


def incident_of(model: ClusterModel, fault: Fault, now_ns: int | None = None, *, verbose: bool = False) -> Incident:
    """Return the incident to which a fault belongs. `verbose` lists `all_changes` instead of the summarised ones."""
    index = fault.incident.index(fault)
    faults = fault.incident[max(0, index - NEIGHBOURS_MAX) : index + NEIGHBOURS_MAX]
    first = faults[0]
    # The list ends where the next command's first fault begins. Without such a command, it runs up to now.
    end_ns = min((later.t0_ns for later in faults[-1].next_faults), default=None)
    if verbose:
        listed = all_changes(model, first.t0_ns, end_ns)
    else:
        listed = summarised_changes(model, first.t0_ns, end_ns)
        listed = [*_with_folded_restarts(listed, model, faults[-1].period.over_ns)]
        if any(one.clients.gaps for one in faults):  # the gaps of users' producers replace the prober's waits
            listed = [one for one in listed if not isinstance(one.statement, t.SlowWrites)]
    changes = rows_of(model, listed, first)
    if first.absent:  # brokers that were down before the first fault get a row without a time
        changes.insert(0, {"t_ns": None, "fault": "", "text": say(t.ProcessesAre(first.absent, "unregistered"))})
    return {
        "reports": [model.report(one, now_ns) for one in faults],
        "changes": changes,
        "is_complete": any(entry.evidence is first.injected for entry in model.history),
    }


def stop_with_changes(
    model: ClusterModel, stop: Stop, now_ns: int | None = None, *, verbose: bool = False
) -> StopReport:
    """Return a stop's report, with the changes up to the next fault or stop that its rows do not imply."""
    end_ns = None if stop.next_ns == inf else int(stop.next_ns)
    listed = (all_changes if verbose else summarised_changes)(model, stop.t0_ns, end_ns)
    if not verbose and stop.began["action"] == "restart":
        # After a restart, the preferred leaders take their partitions back.
        others = _with_folded_restarts(listed, model, stop.t0_ns)
        listed = [one for one in others if one.evidence is not stop.began and not isinstance(one.statement, _ELECTIONS)]
    return {**model.stop_report(stop, now_ns), "changes": rows_of(model, listed)}


def _with_folded_restarts(changes: list[Observed], model: ClusterModel, since_ns: float) -> Iterator[Observed]:
    """Replace the routine steps of each restart from `since_ns` on by one row. It has a report of its own."""
    restarts = [stop for stop in model.stops.values() if stop.began["action"] == "restart" and stop.t0_ns >= since_ns]
    for one in changes:
        if isinstance(began := one.statement, t.StopBegan) and began.stop in (stop.id for stop in restarts):
            if one.evidence is (own := model.stop(began.stop)).began:
                yield one._replace(statement=began._replace(subjects=tuple(each.broker for each in own.absences)))
            continue
        is_during = any(stop.t0_ns <= one.t_ns <= stop.period.over_ns + BURST_NS for stop in restarts)
        is_unclean = t.variant_of(one.statement) is t.ReplicaStep.ELECTED_UNCLEANLY
        if not is_during or is_unclean or not isinstance(one.statement, _STEPS_OF_RESTART):
            yield one


def summarised_changes(model: ClusterModel, begin_ns: int, end_ns: int | None = None) -> list[Observed]:
    """Return the changes in a period that `timeline` lists."""
    return [one for one in summary_of(_between(model, begin_ns, end_ns), model.state) if not _is_for_replays(one)]


def all_changes(model: ClusterModel, begin_ns: int, end_ns: int | None = None) -> list[Observed]:
    """Return the changes in a period that `timeline --verbose` lists: each step, also of internal topics."""
    history, state = _between(model, begin_ns, end_ns), model.state
    dated = dated_in(history, state)
    changes = merged_in([*dated, *new_coordinators(dated, state)], history, state)
    return [one for one in changes if not _is_for_replays(one)]


def listed_changes(model: ClusterModel, begin_ns: int, end_ns: int | None = None) -> list[Observed]:
    """Return the changes in a period that the live page lists: each step, but few of internal topics."""
    changes = observed_in(_between(model, begin_ns, end_ns), model.state)
    return [one for one in changes if not _is_for_replays(one)]


def _between(model: ClusterModel, begin_ns: int, end_ns: int | None) -> list[Entry]:
    return [entry for entry in model.history_since(begin_ns) if end_ns is None or time_of(entry) < end_ns]


def rows_of(model: ClusterModel, changes: list[Observed], charted: Fault | None = None) -> list[Row]:
    """Word these changes, and mark those that the chart of the fault `charted` shows too."""
    # A row that cannot name all its partitions prefers those that users' producers wrote to.
    written = set[str]().union(*(fault.clients.written for fault in (charted.incident if charted else model.latest)))
    rows = []
    for one in changes:
        name = one.statement.injected["fault"] if isinstance(one.statement, t.FaultBegan) else ""
        name = one.statement.stop if isinstance(one.statement, t.StopBegan) else name
        # A deleted znode becomes a fault only after its first effects. The model has dated it back to before them.
        t_ns = model.faults[name].t0_ns if name in model.faults else one.t_ns
        row = Row(t_ns=t_ns, fault=name, text=say(one.statement, written=written))
        if charted and _is_in_chart(one, charted):
            row["is_in_chart"] = True
        rows.append(row)
    return sorted(rows, key=lambda row: (row["t_ns"], not row["fault"]))  # at equal times, the fault comes first


def _is_in_chart(one: Observed, fault: Fault) -> bool:
    """Return True for a step of a broker's failover that its chart, or the lines below it, also show."""
    stages = fault.failover.stages
    # Only a completed failover counts. A change that is more than a burst after its last stage is no step of it.
    if stages.serving is None or one.t_ns > max(filter(None, stages)) + BURST_NS:
        return False
    match one.statement:
        case t.ZnodeChanged(paths, exists=False):
            return set(paths) <= {znodes.MASTER, f"{znodes.WORKERS}/{fault.target}"}
        case t.ControllerElected():
            return one.evidence is fault.failover.new_controller
        case t.LeaderChanged(_, broker) | t.ReplicaChanged(_, broker, t.ReplicaStep.LEFT_ISR):
            return broker == fault.target
        case t.WritesChanged(_, step):
            # The chart times the outage, but does not say that an ISR has become too small.
            return step is not t.WritesStep.TOO_FEW_IN_SYNC
    return False


def _is_for_replays(one: Observed) -> bool:
    """Return True for a step that only a replay shows, because in a list another row implies it."""
    match one.statement:
        # A list has the outcome of each election instead: `RoleChanged` or `LeaderChanged`.
        case t.Voted() | t.ReplicaChanged(step=t.ReplicaStep.LEADS):
            return True
        case t.ProcessChanged(step=t.ProcessStep.EXITED):
            # A kill has its fault's row. An `expected` exit has none, as the supervisor was stopping the process.
            return one.evidence.get("signal") == "SIGKILL" and not one.evidence.get("expected")
    return False
