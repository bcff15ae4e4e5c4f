"""Converts a fault report to the contents of its chart: the stages, their durations, and explanatory sentences.

`waterfall` draws the chart as text and as SVG, and the dashboard's `waterfall.js` draws the same stages. The faults
that one command has injected get one chart, from the report that `joint_report` makes of them.

Each stage starts where the previous one ended. A stage that was not observed is marked as such, and a stage that does
not apply says why. The text names how the failure was detected, and gives the session timeout next to every figure that
depends on it. If the next fault began before the last stage, the rows end there.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, cast

from brokerdemo import znodes
from brokerdemo.durations import readable_ms
from brokerdemo.observe.events import JSON, describe_given_up, in_display_order, partition_name, some
from brokerdemo.observe.fault_kinds import GRACEFUL, POWER_CUT, kind_of, processes_name
from brokerdemo.observe.fault_report import LABELS, STAGES, FaultReport
from brokerdemo.observe.moments import REPLICATED, SERVING, WRITABLE, describe_outages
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
    cut_short: str
    """A sentence about the next fault if it began before the last stage; otherwise empty."""
    moments: tuple[tuple[str, str], ...]
    """The name of each of the three moments, and when it came. Empty if the partitions were not checked."""
    result: str
    """The recovery time in words or, if clients cannot write yet, the largest outage."""
    recovered: bool
    """True if clients can write again."""
    has_outage: bool
    harmless: bool
    """True if the fault has caused no failover so far."""
    total_ms: float
    """The time of the last stage, which is when clients could write again if they can.

    With a prober, that stage is the first acknowledged write. The total then exceeds the `ms` of `fault_recovered`,
    which ends when every partition has a leader.
    """
    facts: tuple[str, ...]
    """What else has happened or is awaited, one fact each: further outages, and the other two moments."""
    effects: tuple[str, ...]
    """The effects on clients, one fact each: the longest wait, and lost records."""
    hurt: bool
    """True if records were lost, duplicated or unreadable, or if clients are still waiting."""
    remarks: tuple[str, ...]
    """Explanations, the most important first."""
    repair: tuple[str, ...]
    """The commands that bring the fault's processes back, unless they are back or return by themselves."""
    is_over: bool
    """True if the fault has ended without a failover, so there is no next step to suggest."""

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
    kind, moments, following = kind_of(fault), fault.get("moments"), fault.get("next_fault")
    outages, writable_ms = (describe_outages(moments["outages"]), moments["writable_ms"]) if moments else ([], None)
    has_leaders, healed = bool(fault.get("recovered")), fault.get("healed_ms") is not None
    staged_ms = max(filter(None, fault.get("stages_ms", {}).values()), default=0.0)
    harmless = not staged_ms and (has_leaders or bool(kind.part) or healed)
    total_ms = max(staged_ms, writable_ms or 0.0)
    stages, cut_short = _stages(fault), ""
    if following and (staged_ms > following["ms"] or not (has_leaders or fault["settled"])):
        stages = [stage for stage in stages if stage.end_ms is not None and stage.end_ms <= following["ms"]]
        cut_short = f"fault {following['fault']} began after {readable_ms(following['ms'])}; the stages end there"
    if staged_ms and (total_ms > (staged_ms if not cut_short else 0) or (outages and writable_ms is None)):
        start_ms = max((stage.end_ms or 0.0 for stage in stages), default=0.0)
        stages.append(
            Stage("writable", "writable", start_ms, writable_ms, WRITABLE if writable_ms else "not yet", True)
        )
    if moments is None:
        recovered = has_leaders and not (fault.get("refused") and fault.get("unavailable_ms") is None)
    else:
        recovered = writable_ms is not None and not outages and (has_leaders or bool(writable_ms))
    if outages:
        result = f"{'writes fail again' if writable_ms else 'not recovered yet'}: {outages[0]}"
    else:
        result = _result(fault, total_ms, recovered=recovered, harmless=harmless)
    return Chart(
        fault=str(fault.get("fault", "?")),
        headline=_headline(fault),
        did="asked" if fault.get("signal") in GRACEFUL else kind.state or kind.name,
        process=f"pid {fault['pid']}" if fault.get("pid") and "targets" not in fault else "",
        stages=tuple(stages),
        cut_short=cut_short,
        moments=tuple(_moments(fault).items()),
        result=result,
        recovered=recovered,
        has_outage=bool(outages),
        harmless=harmless,
        total_ms=total_ms,
        facts=(*outages[1:], *_facts(fault, is_cut_short=bool(cut_short))),
        effects=(
            *filter(None, [_wait(fault, total_ms), records_of(fault)]),
            *describe_given_up(fault.get("given_up", ())),
        ),
        hurt=any(fault.get(what) for what in ("given_up", "acked_lost", "duplicates", "unreadable", "waiting_ms")),
        remarks=tuple(_remarks(fault, total_ms if recovered and not cut_short else 0)),
        repair=tuple(_repair(fault)),
        is_over=harmless and not outages and (healed or (has_leaders and not kind.part and fault["kind"] != "pause")),
    )


def _stages(fault: FaultReport) -> list[Stage]:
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
        awaited_broker = name in fault.get("awaited_broker", ())
        stages.append(Stage(name, label, start_ms, times[name], detail, applies, awaited_broker))
    return stages


def _result(fault: FaultReport, total_ms: float, *, recovered: bool, harmless: bool) -> str:
    """Return the first line of the verdict on a fault while no partition is in an outage."""
    moments, took = fault.get("moments"), f"recovered in {readable_ms(total_ms)}"
    if fault.get("kind") == "delete" and harmless and not total_ms:
        return "recovered before the deletion was seen"
    if moments is None:
        if not harmless:
            return took if recovered else "not recovered yet"
        return "it has caused no failover" + ("" if fault.get("recovered") else " so far")
    if "not_measured" in moments:
        return f"not judged: {moments['not_measured']}"
    if moments["writable_ms"] is None:
        if harmless or fault["recovered"]:
            return "not judged yet: the fault may still act, or writes have not been checked since"
        return "not recovered yet"
    if moments["writable_ms"]:
        shared = _shared(fault, "writable")
        return took + (shared or (", without a failover" if harmless and not fault.get("lost_brokers") else ""))
    if recovered and not harmless:
        return f"{took}, without an outage"
    if following := fault.get("next_fault"):
        return f"no outage was seen before fault {following['fault']}"
    return "no outage was seen" + (" so far" if fault["healed_ms"] is None else "")


def _shared(fault: FaultReport, moment: str) -> str:
    """Name the later faults that share a moment, as in `, shared with f2`."""
    faults = fault["moments"].get("shared_with", {}).get(moment, [])
    return f", shared with {', '.join(faults[:3])}{' and more' if faults[3:] else ''}" if faults else ""


def _moments(fault: FaultReport) -> dict[str, str]:
    """Return when each moment came or why it has not, by the name of the moment."""
    if "moments" not in fault:
        return {}

    def when(moment: str, ms: float | None, if_zero: str) -> str:
        return (
            if_zero if ms == 0 else ("not yet" if ms is None else f"after {readable_ms(ms)}") + _shared(fault, moment)
        )

    stages, moments, moves = fault["stages_ms"], fault["moments"], fault["replica_moves"]
    keeps_leaders = _is_server(fault) or not (fault["led"] or fault["probed"])
    is_replaced = any(stages.values()) or not (fault["recovered"] or kind_of(fault).part)
    replicated = when("replicated", moments["replicated_ms"], "none was seen to fall behind")
    if moments["replicated_ms"] is None and moves and moves.get("is_scheduled") and (due_ms := moves["due_ms"]):
        if fault.get("for_ms", due_ms) < due_ms:
            replicated += f"; the fault lasts {fault['for_ms'] / 1000:g} s"
        else:
            replicated += f"; replicas move {due_ms / 1000:.0f} s after the fault"
    writable = when("writable", moments["writable_ms"], "no outage was seen")
    may_be_needed = not keeps_leaders and not fault["recovered"] and fault["healed_ms"] is None
    unneeded = "not needed so far" if may_be_needed else "not needed"
    return {
        SERVING: when("serving", stages["serving"], "") if is_replaced and not keeps_leaders else unneeded,
        WRITABLE: "not judged" if "not_measured" in moments else writable,
        REPLICATED: replicated,
    }


def _facts(fault: FaultReport, *, is_cut_short: bool) -> Iterator[str]:
    """Yield the moments and outages that neither the rows nor the result show."""
    if "moments" not in fault:
        return
    moments, when = fault["moments"], _moments(fault)
    if is_cut_short and fault["moved"] and fault["stages_ms"]["serving"] is not None:
        yield f"{SERVING}: {when[SERVING]}"
    if moments["outages"] and moments["writable_ms"] is None and (shared := _shared(fault, "writable")):
        yield f"the outage is{shared.removeprefix(',')}"
    if ended := [ended_ms for _began_ms, ended_ms in moments.get("later_outages", ()) if ended_ms is not None]:
        yield f"{plural(len(ended), 'later outage')} during the fault; the last ended after {readable_ms(ended[-1])}"
    if moments["replicated_ms"] != 0 and (
        moments["replicated_ms"] or fault["settled"] or moments["writable_ms"] is not None
    ):
        is_same = moments["replicated_ms"] and moments["replicated_ms"] == moments["writable_ms"]
        yield f"{REPLICATED}: {'at the same time' if is_same else when[REPLICATED]}"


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
    return isinstance(fault.get("target"), str)


def _applies(name: str, fault: FaultReport) -> bool:
    """Return True if the recovery from this fault has this stage. Other stages get a note instead of a bar."""
    if _is_server(fault):
        return name in ("detected", "serving") or (name == "controller" and bool(fault.get("new_coordination_leader")))
    if fault.get("recovered") and fault.get("stages_ms", {}).get("detected") is None:
        return fault["stages_ms"].get(name) is not None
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
        return "not concerned"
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
            if fault.get("led") == []:
                return "removed from the ISRs" if fault.get("follows") else "it was in no ISR"
            return "new leaders written"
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


def longest_wait_ms(fault: FaultReport) -> float | None:
    """Return the longest time that a client of any partition had to wait, or None if that is not known yet."""
    waited_ms, moments = fault.get("unavailable_ms"), fault.get("moments")
    if waited_ms is None or moments is None:
        return waited_ms
    return None if moments["outages"] else max(waited_ms, moments.get("longest_outage_ms") or 0.0)


def _wait(fault: FaultReport, total_ms: float) -> str:
    """Describe the longest wait, unless it only repeats the time of the recovery."""
    if (waiting_ms := fault.get("waiting_ms")) is not None:
        return f"a write has been waiting for more than {readable_ms(waiting_ms)}"
    waited_ms = longest_wait_ms(fault)
    is_new = waited_ms is not None and abs(waited_ms - total_ms) > total_ms / 4
    return f"longest wait of a write: {readable_ms(waited_ms)}" if waited_ms is not None and is_new else ""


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


def _replica_moves(fault: FaultReport) -> Iterator[str]:
    """Yield a sentence about the reassignment of the lost broker's replicas, if it has begun or was called off."""
    moves = fault.get("replica_moves")
    if moves and moves["started_ms"] is not None:
        began = f"After {readable_ms(moves['started_ms'])} {plural(moves['moves'], 'replica')} began to move"
        if moves["finished_ms"] is None:
            yield f"{began} to other brokers."
        else:
            yield f"{began}; they were in sync {readable_ms(moves['finished_ms'] - moves['started_ms'])} later."
    elif moves and moves["returned_ms"] is not None and "targets" not in fault:
        yield f"It returned after {readable_ms(moves['returned_ms'])}, before its replicas were due to move."


def _remarks(fault: FaultReport, total_ms: float) -> Iterable[str]:
    timeout_ms, by = fault.get("session_timeout_ms"), fault.get("detected_by")
    stages = fault.get("stages_ms", {})
    if "strike" in fault:
        yield f"{fault['strike']} ({fault['at']})."
    if fault.get("kind") == "request":
        return  # the cluster itself was not harmed
    yield from fault.get("notes") or ()
    yield from _replica_moves(fault)
    if (leader := fault.get("new_coordination_leader")) and stages.get("serving") is None:
        yield f"{_new_server(fault)}, after {readable_ms(leader['ms'])}"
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
        yield f"The machine was busy, with {busy}."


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
