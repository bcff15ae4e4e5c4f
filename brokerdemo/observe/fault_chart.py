"""Converts a fault report to the contents of its chart: the stages, their durations, and explanatory sentences.

`waterfall` draws the chart as text and as SVG, and the dashboard's `waterfall.js` draws the same stages. The faults
that one command has injected get one chart, from the report that `joint_report` makes of them.

Each stage starts where the previous one ended. A stage that was not observed is marked as such, and a stage that does
not apply says why. The text names how the failure was detected, and gives the session timeout next to every figure that
depends on it.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, cast

from brokerdemo import znodes
from brokerdemo.observe.events import JSON, describe_given_up, in_display_order, partition_name, some
from brokerdemo.observe.fault_kinds import POWER_CUT, kind_of, processes_name
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.moments import REPLICATED, SERVING, WRITABLE, describe_outages
from brokerdemo.observe.timeline import GRACEFUL, LABELS, STAGES
from brokerdemo.plurals import plural

SPENT_ON: Final = {
    "detected": "detection",
    "controller": "controller election",
    "reassigned": "leader election",
    "serving": "taking over",
    "first_ack": "the client",
    "writable": "the remaining outage",
}
"""For each stage, the name of the activity that leads up to it, unless the stage had to wait for a broker."""
BUSY: Final = 2
"""The load average per CPU above which the measured times say more about the machine than about the cluster."""


@dataclass(frozen=True, slots=True)
class Stage:
    """One row of a fault's chart.

    Times count from the fault's signal; `end_ms` is None if the stage was not observed.
    """

    name: str
    label: str
    start_ms: float
    end_ms: float | None
    detail: str
    applies: bool
    awaited_broker: bool = False
    """True if this stage's election had no candidate until a broker returned, or an unclean election was held."""

    @property
    def took_ms(self) -> float:
        return 0.0 if self.end_ms is None else self.end_ms - self.start_ms


@dataclass(frozen=True, slots=True, kw_only=True)
class Chart:
    """The contents of a fault's chart: a headline, one row per stage, and the sentences below the rows."""

    fault: str
    headline: str
    did: str
    """One word for what happened to the target process, such as `killed`."""
    process: str
    stages: tuple[Stage, ...]
    moments: tuple[tuple[str, str], ...]
    """The name of each of the three moments, and when it came. Empty if the partitions were not checked."""
    result: str
    """The recovery time in words or, if clients cannot write yet, the outage and what will end it."""
    recovered: bool
    """True if clients can write again."""
    outage: str
    """A sentence about the partitions that take no writes now; empty if there are none."""
    harmless: bool
    """True if the fault has caused no failover so far."""
    total_ms: float
    """The time of the last stage, which is when clients could write again if they can.

    With a prober, that stage is the first acknowledged write. The total then exceeds the `ms` of `fault_recovered`,
    which ends when every partition has a leader.
    """
    clients: str
    """A sentence about what the prober experienced; empty if no prober was running."""
    hurt: bool
    """True if records were lost, duplicated or unreadable, or if clients are still waiting."""
    remarks: tuple[str, ...]
    degraded: tuple[str, ...]
    repair: tuple[str, ...]
    """The commands that bring the fault's processes back, unless they are back or return by themselves."""
    is_over: bool
    """True if the fault has ended without a failover, so there is no next step to suggest."""
    effects: tuple[str, ...]
    """The effects on clients in a few words each: offline partitions, the longest wait, and lost records."""

    @property
    def outcome(self) -> str:
        """The result and the effects on clients, in one line."""
        return "; ".join([self.result, *self.effects])

    @property
    def shares(self) -> list[tuple[str, float]]:
        """The name of each activity in the recovery, with its fraction of the total time."""
        shares = defaultdict[str, float](float)
        for one in self.stages:
            if one.took_ms > self.total_ms / 200:
                activity = "waiting for a broker" if one.awaited_broker else SPENT_ON[one.name]
                shares[activity] += one.took_ms / self.total_ms
        return list(shares.items())


def chart_of(report: JSON) -> Chart:
    """Build the chart for a fault report. Fields that a report of another version lacks are omitted, never guessed."""
    fault = cast("FaultReport", report)
    times = {name: fault.get("stages_ms", {}).get(name) for name in STAGES}
    leader = fault.get("new_coordination_leader")
    if leader and times["serving"] is not None:
        times["controller"] = leader["ms"]
    stages: list[Stage] = []
    for name in STAGES:
        if name == "first_ack" and not fault.get("probed"):
            continue
        start_ms = max((stage.end_ms for stage in stages if stage.end_ms is not None), default=0.0)
        applies = _applies(name, fault)
        detail = _detail(name, fault) if times[name] is not None or not applies else _unseen(name, fault)
        label = "leader" if leader and name == "controller" else LABELS.get(name, name).replace("_", " ")
        stages.append(
            Stage(name, label, start_ms, times[name], detail, applies, name in fault.get("awaited_broker", ()))
        )
    staged_ms = max((t for t in times.values() if t is not None), default=0.0)
    has_leaders, healed = bool(fault.get("recovered")), fault.get("healed_ms") is not None
    kind, moments = kind_of(fault), fault.get("moments")
    outage, writable_ms = (describe_outages(moments["outages"]), moments["writable_ms"]) if moments else ("", None)
    harmless = not staged_ms and (has_leaders or bool(kind.part) or healed)
    if moments is None:
        recovered = has_leaders and not (fault.get("refused") and fault.get("unavailable_ms") is None)
    else:
        recovered = writable_ms is not None and (has_leaders or bool(writable_ms))
    total_ms = max(staged_ms, writable_ms or 0.0)
    if staged_ms and (outage or total_ms > staged_ms):
        stages.append(Stage("writable", "writable", staged_ms, writable_ms, "not yet" if outage else WRITABLE, True))
    offline = (fault.get("degraded") or {"offline": 0})["offline"]
    effects = [
        f"{plural(offline, 'partition')} offline" if offline and not outage else "",
        _wait(fault),
        records_of(fault),
    ]
    return Chart(
        fault=str(fault.get("fault", "?")),
        headline=_headline(fault),
        did="asked" if fault.get("signal") in GRACEFUL else kind.state or kind.name,
        process=f"pid {fault['pid']}" if fault.get("pid") and "targets" not in fault else "",
        stages=tuple(stages),
        moments=tuple(_moments(fault)),
        result=_result(fault, outage, total_ms, recovered=recovered, harmless=harmless),
        recovered=recovered,
        outage=outage,
        harmless=harmless,
        total_ms=total_ms,
        clients=_clients(fault),
        hurt=any(fault.get(what) for what in ("given_up", "acked_lost", "duplicates", "unreadable", "waiting_ms")),
        remarks=(*_remarks(fault, total_ms if recovered else 0), *_replica_moves(fault)),
        degraded=tuple(_degraded(fault)),
        repair=tuple(_repair(fault)),
        is_over=harmless and not outage and (healed or (has_leaders and fault.get("kind") != "pause")),
        effects=(*filter(None, effects), *describe_given_up(fault.get("given_up", ()))),
    )


def _result(fault: FaultReport, outage: str, total_ms: float, *, recovered: bool, harmless: bool) -> str:
    serving_ms = fault.get("stages_ms", {}).get("serving")
    if outage:
        has_new_leaders = serving_ms is not None and fault.get("moved")
        return f"new leaders after {serving_ms:.1f} ms; {outage}" if has_new_leaders else f"not recovered yet: {outage}"
    if not harmless:
        if "moments" in fault and fault["moments"]["writable_ms"] == 0:
            return f"recovered in {total_ms:.1f} ms, without an outage" if recovered else "no outage so far"
        return f"recovered in {total_ms:.1f} ms" if recovered else "not recovered yet"
    so_far = "" if fault.get("recovered") else " so far"
    if total_ms:
        return f"recovered in {total_ms:.1f} ms, without a failover{so_far}"
    if fault.get("kind") == "delete" and not so_far:
        return "recovered before the deletion was seen"
    return f"no broker was lost{so_far}" if so_far else "nothing to recover from"


def _moments(fault: FaultReport) -> Iterable[tuple[str, str]]:
    """Yield the name of each moment, and when it came or why it has not."""
    if "moments" not in fault:
        return

    def when(ms: float | None, if_zero: str) -> str:
        return "not yet" if ms is None else f"after {ms:.1f} ms" if ms else if_zero

    stages, moments, moves = fault["stages_ms"], fault["moments"], fault["replica_moves"]
    keeps_leaders = _is_server(fault) or not (fault["led"] or fault["probed"])
    is_replaced = stages["detected"] is not None or not (fault["recovered"] or kind_of(fault).part)
    yield SERVING, when(stages["serving"], "") if is_replaced and not keeps_leaders else "no leader was replaced"
    yield WRITABLE, when(moments["writable_ms"], "no outage was seen")
    replicated = when(moments["replicated_ms"], "none fell behind")
    due_ms = moves["due_ms"] if moves and not (moves["started_ms"] or moves["returned_ms"]) else None
    if moments["replicated_ms"] is None and due_ms and fault["healed_ms"] is None:
        if fault.get("for_ms", due_ms) < due_ms:
            replicated += f"; the fault lasts {fault['for_ms'] / 1000:g} s"
        else:
            replicated += f"; replicas move {due_ms / 1000:.0f} s after the fault"
    yield REPLICATED, replicated


def _headline(fault: FaultReport) -> str:
    signal, target = fault.get("signal"), fault.get("target")
    if "znode" in fault:
        return f"deletion -> {fault['znode']} (of broker {target})"
    did = f"SIG{signal}" if signal and "damage" not in fault else kind_of(fault).name
    name = f"broker {target}" if isinstance(target, int) else f"{target} ({_server_role(fault)})"
    if "targets" in fault:
        name = processes_name(fault["targets"])
    known = fault.get("roles", ())
    roles = [str(role) for role in known if role not in ("leader", "follower", "broker", "coordination")]
    if led := in_display_order(fault.get("led") or ()):
        roles.append(f"leaders of {some(led, 1)}" if "targets" in fault else f"leads {some(led, 3)}")
    elif "leader" in known:
        roles.append("a leader")
    return f"{did} -> {name}" + (f" ({', '.join(roles)})" if roles else "")


def _server_role(fault: FaultReport) -> str:
    before = fault.get("coordination_leader_before")
    if not before:
        return "the coordination server"
    if before["process"] == fault["target"]:
        return f"leader of the ensemble, epoch {before['epoch']}"
    return f"a coordination server; {before['process']} leads"


def _new_server(fault: FaultReport) -> str:
    before, now = fault["coordination_leader_before"], fault["new_coordination_leader"]
    assert before is not None
    assert now is not None
    return f"{now['process']} leads now, epoch {before['epoch']} -> {now['epoch']}"


def _is_server(fault: FaultReport) -> bool:
    return str(fault.get("target")).startswith("coordination")


def _applies(name: str, fault: FaultReport) -> bool:
    """Return True if the recovery from this fault has this stage. Other stages get a note instead of a bar."""
    if _is_server(fault):
        return name in ("detected", "serving") or (name == "controller" and bool(fault.get("new_coordination_leader")))
    if fault.get("recovered") and fault.get("stages_ms", {}).get("detected") is None:
        return False
    if fault.get("znode") == znodes.MASTER:
        return name in ("detected", "controller")
    if name == "controller":
        stages = fault.get("stages_ms", {})
        waits_for_election = "moments" in fault and stages.get("controller") != stages.get("detected")
        return "controller" in fault.get("roles", ()) or waits_for_election
    return not (name == "serving" and fault.get("led") == [])


def _detail(name: str, fault: FaultReport) -> str:
    applies = _applies(name, fault)
    if _is_server(fault):
        if name == "controller" and applies:
            return _new_server(fault)
        alone = fault["target"] == "coordination"
        serving = "it answers again, on the same port" if alone else "its clients are served again"
        return {"detected": "its parent saw it exit", "serving": serving}.get(name, "not concerned")
    if not applies and fault.get("stages_ms", {}).get("detected") is None:
        return "it went unnoticed" if fault.get("recovered") else "not concerned"
    moved = {partition_name(move["topic"], move["partition"]): move["to"] for move in fault.get("moved") or ()}
    match name:
        case "detected":
            return _how_detected(fault)
        case "controller":
            return _controller(fault)
        case "reassigned" if not applies:
            return "no leader changes"
        case "serving" if "znode" in fault and not moved:
            return "the leaders keep serving"
        case "reassigned":
            if moved:
                return some((f"{name} -> {moved[name]}" for name in in_display_order(moved)), 2)
            if fault.get("offline"):
                return "no replica can take over"
            return "removed from the ISRs" if fault.get("led") == [] else "new leaders written"
        case "first_ack":
            return f"a write to {some(fault.get('probed') or (), 2)}"
        case _:
            if fault.get("led") == []:
                return "it led no partition"
            return f"{plural(len(moved), 'partition')} led at a new epoch"


def _unseen(name: str, fault: FaultReport) -> str:
    if name != "first_ack":
        return "not seen"
    is_served = fault.get("unavailable_ms") is not None
    if fault.get("refused"):
        return "writes were rejected at first" if is_served else "writes are rejected"
    return "not measured" if is_served and fault.get("offline") else "not seen"


def _controller(fault: FaultReport) -> str:
    now, before = fault.get("new_controller"), fault.get("controller_before")
    if not now:
        return "not seen"
    if "controller" not in fault.get("roles", ()) and now == before:
        if fault.get("stages_ms", {}).get("controller") is None:
            return "not seen"  # the controller may have been lost as well
        return f"broker {now['id']} stays, epoch {now['epoch']}"
    if before and fault.get("handed_over"):
        return f"still broker {before['id']}, epoch {before['epoch']}"
    since = f"{before['epoch']} -> " if before else ""
    return f"broker {now['id']}, epoch {since}{now['epoch']}"


def _how_detected(fault: FaultReport) -> str:
    timeout_ms = fault.get("session_timeout_ms")
    by = fault.get("detected_by")
    if by == "certificate" and fault.get("damage") == POWER_CUT:
        return "by a death certificate (simulated)"
    return {
        "certificate": "by a death certificate",
        "session_timeout": "by the session timeout" + (f" ({timeout_ms:.0f} ms)" if timeout_ms else ""),
        "goodbye": "it closed its session",
        "exit": "its parent saw it exit",
        "bounced": "by its new registration",
        "deletion": "by a watch on the znode",
        "unknown": "its registration is gone",
        None: "not detected",
    }.get(by, f"by {by}")


def _clients(fault: FaultReport) -> str:
    if fault.get("acked") is None:
        return ""
    first_ack_ms = fault.get("stages_ms", {}).get("first_ack")
    waits = ["" if first_ack_ms is None else f"first acknowledgement after {first_ack_ms:.0f} ms", _wait(fault)]
    text = "; ".join(filter(None, [", ".join(filter(None, waits)), records_of(fault)]))
    return text[0].upper() + text[1:]


def _wait(fault: FaultReport) -> str:
    if (waited_ms := fault.get("unavailable_ms")) is not None:
        return f"longest wait {waited_ms:.0f} ms"
    waiting_ms = fault.get("waiting_ms")
    return "" if waiting_ms is None else f"longest wait: still waiting, more than {waiting_ms:.0f} ms"


def records_of(fault: FaultReport) -> str:
    """Describe what became of the prober's acknowledged records. Return an empty string if they were not checked."""
    if (acked := fault.get("acked")) is None:
        return ""
    records = plural(acked, "acknowledged record")
    if unreadable := fault.get("unreadable"):
        # As in Kafka, the high watermark does not advance while the ISR is smaller than min.insync.replicas.
        until = "before more replicas are in sync" if fault.get("refused") else "now, and may be lost"
        return f"{unreadable} of {records} cannot be read {until} (the prober's)"
    twice = f", {fault['duplicates']} stored twice" if fault.get("duplicates") else ""
    return f"{fault.get('acked_lost')} of {records} lost{twice} (the prober's)"


def _replica_moves(fault: FaultReport) -> Iterable[str]:
    """Yield a sentence about the reassignment of the lost broker's replicas, if one was scheduled."""
    moves = fault.get("replica_moves")
    if not moves:
        return
    several = "targets" in fault
    if moves["started_ms"] is not None:
        moved, end = "began to move", "they are not in sync yet"
        if moves["finished_ms"] is not None:
            moved, end = "moved", f"in sync {moves['finished_ms'] - moves['started_ms']:.0f} ms later"
        replicas = plural(moves["moves"], "replica")
        yield f"After {moves['started_ms'] / 1000:.1f} s {replicas} {moved} to other brokers; {end}."
    elif moves["returned_ms"] is not None:
        who, whose = ("They", "their") if several else ("It", "its")
        yield f"{who} returned after {moves['returned_ms'] / 1000:.1f} s, so {whose} replicas stay where they were."
    elif moves["due_ms"] is not None:
        whose, returns = ("their", "they return") if several else ("its", "it returns")
        yield (
            f"{moves['due_ms'] / 1000:.0f} s after the fault {whose} replicas move to other brokers, unless {returns}"
            " before (reassign.delay.ms)."
        )


def _remarks(fault: FaultReport, total_ms: float) -> Iterable[str]:
    timeout_ms, by = fault.get("session_timeout_ms"), fault.get("detected_by")
    stages = fault.get("stages_ms", {})
    yield from describe_given_up(fault.get("given_up", ()))
    if "strike" in fault:
        yield f"{fault['strike']} ({fault['at']})."
    if fault.get("kind") == "request":
        return  # the cluster itself was not harmed
    if by == "session_timeout" and (detected_ms := stages.get("detected")) is not None and total_ms:
        named = f" (session timeout {timeout_ms:.0f} ms, from its last heartbeat)" if timeout_ms else ""
        yield f"{detected_ms / total_ms:.0%} of this was waiting for the session to expire{named}."
    elif by == "certificate" and fault.get("damage") == POWER_CUT:
        yield (
            "Only the loss of unsynced records is simulated. A machine without power cannot report its death, so a real"
            f" power cut would first cost the session timeout ({timeout_ms} ms)."
        )
    elif by == "certificate" and timeout_ms:
        yield f"The kernel proved the death, so there was no wait for the session timeout ({timeout_ms:.0f} ms)."
    conditions = fault.get("conditions")
    if conditions and conditions["cpus"] and conditions["machine_load"] > BUSY * conditions["cpus"]:
        busy = f"a load of {conditions['machine_load']:.1f} on {conditions['cpus']} CPUs"
        yield f"The machine was busy, with {busy}. On a calm one everything is quicker."
    if (leader := fault.get("new_coordination_leader")) and stages.get("serving") is None:
        yield f"{_new_server(fault)}, after {leader['ms']:.0f} ms"
    for note in fault.get("notes") or ():
        # The chart's rows already say this.
        if "serving = reassigned" not in note:
            yield note


def _degraded(fault: FaultReport) -> Iterable[str]:
    state, target = fault.get("degraded"), fault.get("target")
    if not state:
        return
    of = f"of {plural(state['partitions'], 'partition')}" if state.get("partitions") else "partitions"
    returns = f" while broker {target} is away" if isinstance(target, int) and "targets" not in fault else ""
    if state.get("under_replicated"):
        yield f"{state['under_replicated']} {of} under-replicated{returns}"
    if state.get("offline"):
        why = ": no live replica in sync" if fault.get("offline") else ", without a new leader"
        yield f"{state['offline']} {of} offline{why}{returns}"


def _repair(fault: FaultReport) -> Iterable[str]:
    """Yield the supervisor's advice. A supervisor of an earlier release gives none, so derive it from the fault."""
    if "repair" in fault:
        yield from fault["repair"]
        return
    target, name = fault.get("target"), str(fault.get("fault", "last"))
    stays = fault.get("healed_ms") is None and "for_ms" not in fault
    if fault.get("kind") == "pause":
        if stays:
            yield f"brokerdemo resume {target}"
    elif kind_of(fault).part:
        if stays:
            yield f"brokerdemo heal {name}"
    elif isinstance(target, int) and "znode" not in fault:
        yield f"brokerdemo restart {target}"
