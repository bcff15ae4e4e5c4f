"""Selects what `timeline` lists: the faults that overlap, and the changes from the first of them to the next fault."""

from typing import Final

from brokerdemo.internal_topics import OWN_TOPICS, PROBER_TOPIC
from brokerdemo.observe.fault_report import Incident, Row
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.changes import Observed, observed_in
from brokerdemo.observe.statements.wording import say
from brokerdemo.topic_partition import TopicPartition

NEIGHBOURS_MAX: Final = 30
"""How many faults of an incident are listed before and after the selected one."""


def incident_of(model: ClusterModel, fault: Fault, now_ns: int | None = None) -> Incident:
    """Return the incident to which a fault belongs."""
    index = fault.incident.index(fault)
    faults = fault.incident[max(0, index - NEIGHBOURS_MAX) : index + NEIGHBOURS_MAX]
    first = faults[0]
    end_ns = min((later.t0_ns for later in faults[-1].next_faults), default=None)
    changes = rows_of(model, listed_changes(model, first.t0_ns, end_ns))
    if first.absent:
        changes.insert(0, {"t_ns": None, "fault": "", "text": say(t.ProcessesAre(first.absent, "unregistered"))})
    return {
        "reports": [model.report(one, now_ns) for one in faults],
        "changes": changes,
        "is_complete": any(entry.evidence is first.injected for entry in model.history),
    }


def listed_changes(model: ClusterModel, begin_ns: int, end_ns: int | None = None) -> list[Observed]:
    """Return the changes in a period, except the details that only a replay shows."""
    history = [entry for entry in model.history_since(begin_ns) if end_ns is None or entry.evidence["t_ns"] < end_ns]
    has_topics = any(key.topic not in OWN_TOPICS for key in model.state.partitions)
    return [one for one in observed_in(history, model.state) if not _is_detail(one, has_topics=has_topics)]


def rows_of(model: ClusterModel, changes: list[Observed]) -> list[Row]:
    """Word these changes. A deleted znode becomes a fault only after its first effects, and is listed before them."""
    rows = []
    for t_ns, statement, _ in changes:
        name = statement.injected["fault"] if isinstance(statement, t.FaultBegan) else ""
        rows.append(
            Row(t_ns=model.faults[name].t0_ns if name in model.faults else t_ns, fault=name, text=say(statement))
        )
    return sorted(rows, key=lambda row: (row["t_ns"], not row["fault"]))


def _is_detail(one: Observed, *, has_topics: bool) -> bool:
    match one.statement:
        case t.Voted() | t.ReplicaChanged(step=t.ReplicaStep.LEADS):
            return True
        case t.LeaderChanged(names) | t.ReplicaChanged(names) | t.Truncated(names):
            return has_topics and all(TopicPartition.parse(name).topic == PROBER_TOPIC for name in names)
        case t.ProcessChanged(step=t.ProcessStep.EXITED):
            return one.evidence.get("signal") == "SIGKILL" and not one.evidence.get("expected")  # its fault says so
    return False
