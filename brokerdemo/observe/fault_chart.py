"""The rows of the chart of one broker's failover or repair. `waterfall` draws them as text and as SVG.

Each stage starts where the previous one ended. A stage that was not observed is marked as such, and a stage that does
not apply says why.
"""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Final, NamedTuple

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.events import in_display_order, is_internal, partition_name
from brokerdemo.common.moments import WRITABLE
from brokerdemo.common.plurals import plural, some
from brokerdemo.common.process_names import processes_name
from brokerdemo.observe.fault_report import LABELS, STAGES, FaultReport
from brokerdemo.observe.statements import answers
from brokerdemo.observe.statements.measurements import Reports, awaits_failover, faults_among
from brokerdemo.observe.statements.types import Recovery, RecoveryVerdict
lazy from brokerdemo.faults.active import named_clients
lazy from brokerdemo.faults.kinds import PowerCut, is_znode_deletion, kind_of

# These repeat `znodes`, which is too slow to import for `brokerdemo kill`.
MASTER, WORKERS = "/master", "/workers"
NOT_YET: Final = ": not yet"
_DETECTED: Final = {
    "certificate": "{znode} is gone: the process exited",
    "session_timeout": "{znode} is gone: session timeout",
    "goodbye": "by its controlled shutdown",  # the new leaders may be chosen before the znode is gone
    "bounced": "{znode} is new: it registered again",
    "deletion": "{znode} is gone: a client deleted it",
}


class Stage(NamedTuple):
    """One row of a chart. Times count from the fault's signal; `end_ms` is None if the stage was not observed."""

    name: str
    start_ms: float
    end_ms: float | None
    detail: str
    applies: bool = True

    @property
    def label(self) -> str:
        return LABELS.get(self.name, self.name).replace("_", " ")


def headline(reports: Sequence[FaultReport]) -> str:
    """Name the faults of one command and their targets' roles, as in `SIGKILL -> broker 2 (leads demo/1)`."""
    fault = reports[0]
    if is_znode_deletion(fault):
        return f"deletion -> {fault['znode']} (of broker {fault['target']})"
    did = kind_of(fault).title
    targets = processes_name([report.get("target") for report in reports])
    if clients := named_clients(fault):
        return f"{did} -> {clients} (its links to {targets})"
    if "log" in fault and len(reports) == 1:
        return f"{did} -> {targets} ({fault['log']['partition']})"
    roles = roles_of(reports)
    return f"{did} -> {targets}" + (f" ({roles})" if roles else "")


def roles_of(reports: Sequence[FaultReport]) -> str:
    """Name the roles that the targets had before the faults of one command."""
    roles = ["controller"] if any("controller" in report.get("roles", ()) for report in reports) else []
    if led := _users_first([name for report in reports for name in report.get("led", ())]):
        roles.append(f"leads {some(led, 3)}" if len(reports) == 1 else f"leaders of {some(led, 1)}")
    leader = reports[0].get("coordination_leader_before")
    if leader and any(leader["process"] == report["target"] for report in reports):
        roles.append(f"leader of the ensemble, epoch {leader['epoch']}")
    return ", ".join(roles)


def has_chart(fault: FaultReport) -> bool:
    """Return True for the failover of one broker that has not waited for a repair, and that no later fault overlaps."""
    # The stages are those of one broker's replacement. A deletion of `/master` replaces no broker.
    # A coordination server is a target with a name, and `injected_with` means that one command hit several processes.
    if not isinstance(fault.get("target"), int) or "injected_with" in fault or fault.get("znode") == MASTER:
        return False
    if "log_repair" in fault:
        return fault["log_repair"]["gone_ms"] is None
    # The bars would include the effects of the next fault. Example: broker 1 is paused, and before its session has
    # expired, the links of broker 3 are slowed down.
    if following := fault.get("next_fault"):
        last_stage_ms = max(filter(None, fault["stages_ms"].values()), default=0.0)
        # Both times count from this fault. A failover that has not settled is still going on during the next fault.
        if not fault["settled"] or last_stage_ms > following["ms"]:
            return False
    # One bar would show how long a broker was away. Example: a partition is offline until a restart after 12 s.
    if fault.get("awaited_broker"):
        return False
    # If nothing was detected yet, the chart shows which stages are missing.
    return fault["stages_ms"].get("detected") is not None or awaits_failover(fault)


def stages_of(fault: FaultReport, recovery: Recovery) -> list[Stage]:
    """Return the rows of a fault's chart."""
    if "log_repair" in fault:
        return stages_of_repair(fault)
    stages, start_ms = [], 0.0
    for name in STAGES:
        if name == "first_ack" and not fault.get("probed"):
            continue  # the target led no partition of the prober
        end_ms = fault["stages_ms"].get(name)
        detail, applies = (_unseen(name, fault), True) if end_ms is None else _detail(name, fault)
        stages.append(Stage(name, start_ms, end_ms, detail, applies))
        # After a stage that was not observed, the next one starts where the last observed one ended.
        start_ms = end_ms or start_ms
    # Clients may have to wait beyond the last stage. Example: the new leader rejects writes until a follower is back.
    # If faults overlap, that wait may be due to another one, and gets no row.
    # `recovery.ms` is None for a fault that is judged by its stages alone, if none of them has a time.
    if recovery.verdict is RecoveryVerdict.RECOVERED and (recovery.ms or 0) > start_ms and not recovery.overlapping:
        stages.append(Stage("writable", start_ms, recovery.ms, WRITABLE))
    return stages


def stages_of_readers(reports: Reports) -> list[Stage]:
    """Return the rows of the group with the worst stall. It has found no coordinator if it has kept its own."""
    worst = next((each for each in answers.stalled_groups(reports) if each.ms and each.client_id is None), None)
    if worst is None:
        return []
    group, t0_ns = worst.subjects[0], reports[0]["t_ns"]
    rows: dict[str, tuple[float | None, str]] = {}
    for fault in faults_among(reports):
        later_ms = (fault["t_ns"] - t0_ns) / NS_PER_MS
        for impact in (impact for impact in fault["groups"] if impact["group"] == group):
            if (found_ms := impact["resumed_ms"]) is not None:
                rows["found"] = later_ms + found_ms, "has found its coordinator"
            if (assigned_ms := impact.get("assigned_ms")) is not None:
                rows["assigned"] = later_ms + assigned_ms, "has its partitions"
    reading_ms = None if worst.is_stalled else answers.users_of(reports, t0_ns)["readers"][group].get("reading_ms")
    rows["reading"] = reading_ms, "reads again"
    rows["caught_up"] = worst.caught_up_ms, "has caught up"
    stages, start_ms = [], 0.0
    for name, (end_ms, detail) in sorted(rows.items(), key=lambda row: row[1][0] or inf):
        stages.append(Stage(name, start_ms, end_ms, f"group {group} {detail}{NOT_YET if end_ms is None else ''}"))
        start_ms = end_ms or start_ms
    return stages


def stages_of_repair(fault: FaultReport) -> list[Stage]:
    """Return the rows that follow damage to a log. One that has no time yet says `not yet`."""
    repair, partition = fault["log_repair"], fault["log"]["partition"]
    how = f"copied from {processes_name(repair['sources'])}; in the ISR" if repair["sources"] else "rebuilt by itself"
    rows = {
        "detected": (repair["detected_ms"], f"broker {fault['target']} finds the damage"),
        "new_leader": (repair["new_leader_ms"], f"broker {repair['new_leader']} serves {partition}"),
        "repaired": (repair["repaired_ms"], "records are given up" if repair["has_given_up"] else how),
    }
    if repair["new_leader"] is None:
        del rows["new_leader"]
    stages, start_ms = [], 0.0
    for name, (end_ms, detail) in rows.items():
        stages.append(Stage(name, start_ms, end_ms, "not yet" if end_ms is None else detail))
        start_ms = end_ms or start_ms
    return stages


def _users_first(partitions: Sequence[str]) -> list[str]:
    """Return the user's partitions among these, or all if there are none."""
    return in_display_order([name for name in partitions if not is_internal(name)] or partitions)


def _detail(name: str, fault: FaultReport) -> tuple[str, bool]:
    """Return the text for a stage that was reached, and whether it gets a bar."""
    moved = {partition_name(move["topic"], move["partition"]): move["to"] for move in fault.get("moved", ())}
    shown = _users_first(list(moved))
    of_yours = " of yours" if fault.get("probed") else ""  # the prober's partitions are in neither list
    match name:
        case "detected":
            return _how_detected(fault), True
        case "controller":
            return _controller(fault)
        case "reassigned" if moved:
            return _elected(moved, shown), True
        case "reassigned" if fault.get("offline"):
            return "no replica can take over", True
        case "reassigned" if fault.get("led") == []:
            if fault.get("follows"):
                return "its replicas no longer count as in sync", True
            return f"it had no in-sync replica{of_yours}", True
        # The target led partitions, and none is offline, but no new leader has been seen to serve yet.
        case "reassigned":
            return "the controller has written its choice", True
        case "serving" if fault.get("led") == []:
            return f"it led no partition{of_yours}", False
        case "serving":
            return _served(moved, shown), True
    assert name == "first_ack", name
    return "a test write is acknowledged", True


def _elected(leaders: Mapping[str, int], shown: Sequence[str]) -> str:
    """Return the text for the stage `reassigned`, given each partition's new leader and the partitions to name."""
    if len(shown) == 1:
        return f"new leader of {shown[0]}: broker {leaders[shown[0]]}"
    return f"new leaders: {some((f'{partition} on {leaders[partition]}' for partition in shown), 2)}"


def _served(leaders: Mapping[str, int], shown: Sequence[str]) -> str:
    """Return the text for the stage `serving`, given each partition's new leader and the partitions to count."""
    who = "new leader serves" if len(set(leaders.values())) == 1 else "new leaders serve"
    if internal := len(leaders) - len(shown):
        return f"{who} {plural(len(shown), 'partition')} + {internal} internal"
    return f"the {who} {plural(len(shown), 'partition')}"


def _unseen(name: str, fault: FaultReport) -> str:
    """Return the text for a stage that was not reached, with the reason if the report has one."""
    if name == "first_ack" and fault.get("refused"):
        return "the first write was rejected"
    # `first_ack` never precedes `serving`, so an offline partition holds it up even if the prober can write again.
    if name in ("serving", "first_ack") and (offline := _users_first(fault.get("offline", ()))):
        return f"offline: {some(offline, 2)}" if name == "serving" else "not timed before SERVING"
    return "not seen"


def _controller(fault: FaultReport) -> tuple[str, bool]:
    """Return the text for the stage `controller`, and whether it gets a bar: only if an election took time."""
    now, before, times = fault.get("new_controller"), fault.get("controller_before"), fault["stages_ms"]
    # A controller that is asked to stop writes the new leaders itself, so no client waits for its successor.
    if before and fault.get("handed_over"):
        return f"broker {before['id']} handed over first", False
    # No controller was known when the fault began, and no election is attributed to it.
    if not now:
        return "not seen", False
    if fault.get("external"):  # Kafka's API does not show the controller epoch
        return f"node {now['id']}{' stays' if now == before else ''}", times["controller"] != times["detected"]
    if now == before:
        return f"broker {now['id']} still holds {MASTER}", False
    created = f"broker {now['id']} has created {MASTER} (epoch {now['epoch']})"
    return created, times["controller"] != times["detected"]


def _how_detected(fault: FaultReport) -> str:
    """Return the text for the stage `detected`."""
    by, timeout_ms = fault.get("detected_by") or "", fault.get("session_timeout_ms")
    znode = f"{WORKERS}/{fault['target']}"
    # After a real power cut, no kernel is left to confirm the exit, and the session would have to expire.
    if by == "certificate" and isinstance(kind_of(fault), PowerCut):
        return f"{znode} is gone at once (simulated)"
    # No event shows why the registration has ended. That is usual on an external cluster, which shows no znodes.
    if by not in _DETECTED:
        return "its registration is gone" if fault.get("external") else f"{znode} is gone"
    text = _DETECTED[by].format(znode=znode)
    return f"{text} ({timeout_ms / 1000:g} s)" if by == "session_timeout" and timeout_ms else text
