"""Compares the fields of reports, of `status` and of the page with the record of the witness.

Each function yields a sentence for each false statement. A statement is false if the record contradicts it by more
than `LATE_S`, which is how late the witness or a display may learn of a change on a busy machine.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

from brokerdemo.observe import metrics
from brokerdemo.observe.statements.types import Unwritable
from tests.brokerdemo.cli.witness import WRITE_EVERY_S, Witness, state_path

LATE_S = 1.0
OUTAGE_S = 2.0
"""A partition that acknowledges nothing for this long was in an outage: a write has waited for 1 s, plus `LATE_S`."""


@dataclass(frozen=True)
class Step:
    command: str
    began: float
    ended: float


@dataclass(frozen=True)
class Snapshot:
    """What the displays said between `began` and `ended`. `reports` has every fault so far, by id."""

    began: float
    ended: float
    status: dict
    conditions: list
    timelines: list
    reports: dict[str, dict]
    headline: dict
    page: dict
    stops: list[dict]
    incidents: list[dict]


@dataclass(frozen=True)
class Sequence:
    witness: Witness
    steps: list[Step]
    snapshots: list[Snapshot]
    events: list[dict]
    lost: set[tuple[str, int]]
    has_certificates: bool
    session_timeout_s: float

    @property
    def reports(self) -> list[dict]:
        return list(self.snapshots[-1].reports.values())

    @property
    def stops_began(self) -> list[float]:
        return [event["t_ns"] / 1e9 for event in self.events if event["event"] == "stop_began"]

    @property
    def shutdowns_began(self) -> list[float]:
        """When each controlled shutdown began. A queued restart begins its shutdown long after its command."""
        return [event["t_ns"] / 1e9 for event in self.events if event["event"] == "broker_stopping"]

    @property
    def disturbances(self) -> list[float]:
        """When each step began, and each turn of a rolling restart."""
        return [*(step.began for step in self.steps), *self.stops_began]

    def is_followed_by_shutdown(self, t: float) -> bool:
        """Return True if a queued restart stops its broker so soon that no write of the witness need come between."""
        return any(t < at < t + 3 * WRITE_EVERY_S for at in self.shutdowns_began)

    def fails_throughout(self, name: str, begin: float, end: float) -> bool:
        """Return True if writes to a partition were tried without a pause, and none was acknowledged."""
        is_tried = not self.witness.stalled_s(begin, end)
        return is_tried and not any(begin <= acked <= end for acked in self.witness.acks(name))

    def succeeds_throughout(self, name: str, begin: float, end: float) -> bool:
        """Return True if writes to a partition were acknowledged without a pause, and its state did not change."""
        acks = [begin, *(acked for acked in self.witness.acks(name) if begin <= acked <= end), end]
        is_steady = len(self.witness.znodes.values(state_path(name), begin, end)) == 1
        return is_steady and all(later - earlier < 2.5 * WRITE_EVERY_S for earlier, later in pairwise(acks))

    def around(self, path: str, t: float) -> list[dict | None]:
        return self.witness.znodes.values(path, t - LATE_S, t + LATE_S)

    def was_deleted(self, broker: int, begin: float, end: float) -> bool:
        return self.witness.znodes.was_deleted(f"/workers/{broker}", begin, end)


def false_fields(sequence: Sequence) -> list[str]:
    checks = (_displays, _final_values, _moments, _unreported_outages, _stages, _stops, _counts)
    return [statement for check in checks for statement in check(sequence)]


def _at(report: dict, ms: float) -> float:
    return report["t_ns"] / 1e9 + ms / 1000


def _displays(sequence: Sequence) -> Iterator[str]:
    """Check what `status`, the headline and the page say about the present."""
    witness = sequence.witness
    for number, shot in enumerate(sequence.snapshots):
        begin, end, status = shot.began - LATE_S, shot.ended + LATE_S, shot.status
        (topic,) = (topic for topic in status["topics"] if topic["name"] == witness.topic)
        blocked = {
            name for condition in shot.conditions if isinstance(condition, Unwritable) for name in condition.subjects
        }
        is_slowed = any(fault["kind"] in ("slow", "disk") for fault in status["faults"])
        is_excused = status["prober"]["stalled"] if status["prober"] else is_slowed
        for name, shown in zip(witness.partitions, topic["partitions"], strict=True):
            is_blocked = name in blocked or shown["leader"] < 0
            if is_blocked and sequence.succeeds_throughout(name, begin, end):
                yield f"status {number} says that {name} takes no writes"
            if sequence.fails_throughout(name, shot.began - OUTAGE_S, end):
                if not (is_blocked or is_excused):
                    yield f"status {number} does not show the outage of {name}"
                if shot.headline["title"] == "Every partition is served.":
                    yield f"headline {number} does not show the outage of {name}"
            stored = [
                (state["leader"], sorted(state["isr"])) for state in witness.znodes.values(state_path(name), begin, end)
            ]
            if (shown.get("elected_leader", shown["leader"]), sorted(shown["isr"])) not in stored:
                yield f"status {number} shows {name} as {shown}, and the znode had {stored}"
            if ((on_page := shot.page[f"partition {name}"])["leader"], sorted(on_page["isr"])) not in stored:
                yield f"page {number} shows {name} as {on_page}, and the znode had {stored}"
        controllers = [master and master["broker"] for master in witness.znodes.values("/master", begin, end)]
        if {status["controller"]["id"], shot.page["controller"]["broker"]} - set(controllers):
            yield f"status or page {number} shows another controller than {controllers}"
        for broker in status["brokers"]:
            path = f"/workers/{broker['id']}"
            existed = {value is not None for value in witness.znodes.values(path, begin, end)}
            if {broker["epoch"] is not None, f"znode {path}" in shot.page} - existed:
                yield f"status or page {number} is wrong about {path}"


def _final_values(sequence: Sequence) -> Iterator[str]:
    for earlier, later in pairwise(sequence.snapshots):
        for fault, report in earlier.reports.items():
            before, after = (
                compared["stages_ms"]
                | {name: compared.get("moments", {}).get(name) for name in ("writable_ms", "replicated_ms")}
                for compared in (report, later.reports[fault])
            )
            if report["offline"]:  # the report says that the election is incomplete
                del before["reassigned"]
            if before["writable_ms"] == 0 and report["healed_ms"] is None:  # both moments mean "so far"
                del before["replicated_ms"]
            if changed := {name: (ms, after[name]) for name, ms in before.items() if ms and after[name] != ms}:
                yield f"{fault} has changed its values: {changed}"


def _moments(sequence: Sequence) -> Iterator[str]:
    witness = sequence.witness
    for report in (report for report in sequence.reports if "moments" in report):
        fault, moments = report["fault"], report["moments"]
        if moments["replicated_ms"] is None or (moments["writable_ms"] is None and "not_measured" not in moments):
            yield f"{fault} lacks a moment although the cluster is healthy: {moments}"
            continue
        writable, replicated = _at(report, moments["writable_ms"] or 0), _at(report, moments["replicated_ms"])
        for name in witness.partitions:
            is_visible = moments["writable_ms"] and not sequence.is_followed_by_shutdown(writable)
            if is_visible and sequence.fails_throughout(name, writable - LATE_S, writable + OUTAGE_S):
                yield f"{fault} is writable after {moments['writable_ms']} ms, in an outage of {name}"
            assigned = sequence.around(f"/topics/{witness.topic}", replicated)
            replicas = [set(assignment["partitions"][name.rpartition("/")[2]]["replicas"]) for assignment in assigned]
            if not any(set(state["isr"]) in replicas for state in sequence.around(state_path(name), replicated)):
                yield f"{fault} is replicated after {moments['replicated_ms']} ms, but {name} was not"
        began = max(writable - 2 * OUTAGE_S, _at(report, 0))
        end = writable + WRITE_EVERY_S
        is_idle = all(sequence.succeeds_throughout(name, began, end) for name in witness.partitions)
        if writable - began > OUTAGE_S and is_idle and not _has_internal_outage(sequence, writable):
            yield f"{fault} is writable only after {moments['writable_ms']} ms, although no write failed then"


def _has_internal_outage(sequence: Sequence, before: float) -> bool:
    """Return True if the last outage before this time was one of partitions that the witness does not write to."""
    checks = [
        event for event in sequence.events if event["event"] == "partitions_checked" and event["t_ns"] / 1e9 < before
    ]
    last = next((check["outages"] for check in reversed(checks) if check["outages"]), [])
    return any(name not in sequence.witness.partitions for outage in last for name in outage["partitions"])


def _unreported_outages(sequence: Sequence) -> Iterator[str]:
    """Check that `writable_ms` of a fault, or a stop, covers each outage, unless a restart overlaps it."""
    covered = []
    for report in sequence.reports:
        value = metrics.of_moments(report)["writable_ms"]
        covered.append((_at(report, 0), math.inf if isinstance(value, str) else _at(report, value)))
    for stop in sequence.snapshots[-1].stops:
        covered += [
            (_at(stop, 0), _at(stop, outage["began_ms"] + outage["ms"])) for outage in stop["users"]["outages"].values()
        ]
    operations = [step for step in sequence.steps if step.command.startswith("restart")]
    for name in sequence.witness.partitions:
        for began, ended in sequence.witness.gaps(name, OUTAGE_S):
            is_operation = any(step.began <= ended and began <= step.ended + LATE_S for step in operations)
            if not is_operation and not any(t0 <= ended and ended - LATE_S <= writable for t0, writable in covered):
                yield f"no writable_ms covers the outage of {name} from {began:.3f} to {ended:.3f} s"


def _stages(sequence: Sequence) -> Iterator[str]:
    for report in sequence.reports:
        fault, target, by, t0 = report["fault"], report["target"], report["detected_by"], _at(report, 0)
        injected = next(
            event for event in sequence.events if event["event"] == "fault_injected" and event["fault"] == fault
        )
        may_give_way = 2 * injected.get("delay_ms", 0) / 1000 > sequence.session_timeout_s / 3
        possible = {
            "certificate": report["kind"] in ("kill", "exit", "disk") and sequence.has_certificates,
            "goodbye": report["signal"] == "TERM" or report["kind"] in ("disk", "exit") or may_give_way,
            "session_timeout": not set(report.get("peers", ["coordination"])) <= {"clients", *range(10)},
            "deletion": report["kind"] == "delete",
            "exit": isinstance(target, str) and report["kind"] in ("kill", "restart", "disk"),
        }
        if not possible.get(by, True):
            yield f"{fault}, a {report['kind']}, is said to be detected by {by}"
        if by in ("certificate", "session_timeout", "bounced", "unknown"):
            detected = _at(report, report["stages_ms"]["detected"])
            if not sequence.was_deleted(target, t0, detected + LATE_S):
                yield f"{fault} is detected after {detected - t0:.1f} s, but /workers/{target} was not deleted by then"
        for broker in report["lost_brokers"]:
            if not sequence.was_deleted(broker, t0 - LATE_S, sequence.snapshots[-1].ended):
                yield f"{fault} has lost broker {broker}, which stayed registered"
        for move in (move for move in report["moved"] if move["topic"] == sequence.witness.topic):
            states = sequence.around(state_path(f"{move['topic']}/{move['partition']}"), _at(report, move["ms"]))
            if move["to"] not in {state["leader"] for state in states}:
                yield f"{fault} reports {move}, and the znode had {states}"


def _stops(sequence: Sequence) -> Iterator[str]:
    """Check the row of each stopped broker."""
    began = [event for event in sequence.events if event["event"] == "stop_began"]
    for report in sequence.snapshots[-1].stops:
        for row in report["stops"]:
            broker, witness = row["broker"], sequence.witness
            asked = next(event for event in began if event["stop"] == report["stop"] and broker in event["brokers"])
            if row["back_ms"] is not None and not any(
                sequence.around(f"/workers/{broker}", _at(asked, row["back_ms"]))
            ):
                yield f"{report['stop']}: the broker was not registered: {row}"
            for outage in (outage for outage in row["outages"] if outage["topic"] == witness.topic):
                gaps = (gap for number in outage["partitions"] for gap in witness.gaps(f"{witness.topic}/{number}", 0))
                if outage["ms"] / 1000 > max(end - begin for begin, end in gaps if end > _at(asked, 0)) + LATE_S:
                    yield f"{report['stop']}: no partition was out for so long: {row}"
            for name in witness.partitions if row["in_sync_ms"] is not None else ():
                at, number = _at(asked, row["in_sync_ms"]), name.rpartition("/")[2]
                assigned = sequence.around(f"/topics/{witness.topic}", at)
                is_replica = all(broker in assignment["partitions"][number]["replicas"] for assignment in assigned)
                if is_replica and not any(broker in state["isr"] for state in sequence.around(state_path(name), at)):
                    yield f"{report['stop']}: the broker was not in the ISR of {name}: {row}"


def _counts(sequence: Sequence) -> Iterator[str]:
    """Check the metrics that count changes. A controller can be killed before it reports its election."""
    witness, began, ended = sequence.witness, sequence.steps[0].began, sequence.snapshots[-1].ended
    events = [event for event in sequence.events if event["t_ns"] / 1e9 > began]
    states = {name: witness.znodes.values(state_path(name), began, ended) for name in witness.partitions}
    counts = metrics.of_cluster(events, {name: (values[0]["leader"], 0) for name, values in states.items()})
    masters = [master["controller_epoch"] for master in witness.znodes.values("/master", began, ended) if master]
    if not len(masters) - 2 <= counts["epoch_changes"] <= masters[-1] - masters[0]:
        yield f"epoch_changes is {counts['epoch_changes']}, and /master had the epochs {masters}"
    at_least = sum(values[0]["leader"] != values[-1]["leader"] for values in states.values())
    at_most = sum(values[-1]["leader_epoch"] - values[0]["leader_epoch"] for values in states.values())
    if not at_least <= counts["leader_moves"] <= at_most:
        yield f"leader_moves is {counts['leader_moves']}, and must be {at_least} to {at_most}"
