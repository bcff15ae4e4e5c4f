"""Starts the readers of a run, and records their metrics and those of the user's own consumer groups."""

import time
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.prober.readers import GROUP
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.moments import STALL_NS
from brokerdemo.kafka.client.admin import connected
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.observe import metrics
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.run import Run
from brokerdemo.scenario.scenario_cluster import ScenarioCluster
from brokerdemo.scenario.thresholds import Sample, for_group
from brokerdemo.testing.harness.control import readers
from brokerdemo.testing.harness.observation.observer import LONGEST
from brokerdemo.testing.harness.observation.waiting import NotInTime


class Disturbance(NamedTuple):
    """Something after which the readers have to catch up."""

    began_ns: int
    writable_ms: metrics.Value
    fault: str = ""
    is_repair: bool = False
    """True for the start of a broker. A stall after it is not the fault's, and without one it has no value."""


async def start(scenario: Scenario, cluster: ScenarioCluster) -> None:
    """Wait until all the scenario's readers read. In a soak, those of the previous run read on."""
    group, within_ms = cluster.readers, cluster._timeout_ms(LONGEST)
    is_new = not group._group
    if is_new:
        has_stock_timings = cluster.external or cluster.like_kafka
        await group._do("create", group=GROUP, protocol=scenario.group_protocol, has_stock_timings=has_stock_timings)
    await group._do("start", count=scenario.readers, within_ms=within_ms)
    if is_new:
        await cluster.steady(leaders=False)  # the group may have created the offsets topic
        await group._do("end_period", within_ms=within_ms)


async def remove(cluster: ScenarioCluster) -> None:
    """End the readers on a cluster that keeps running, and delete their group."""
    await cluster._ask(verbs.readers(action="stop", arguments={}))
    await cluster.refresh()
    async with connected(parse_bootstrap(cluster.bootstrap)) as admin:
        await admin.remove_group(GROUP)


def of_faults(reports: Mapping[str, FaultReport]) -> Iterator[Disturbance]:
    for fault, report in reports.items():
        is_timed = "moments" in report and "not_measured" not in report["moments"]
        yield Disturbance(report["t_ns"], metrics.of_moments(report)["writable_ms"] if is_timed else 0, fault)


async def note_catching_up(run: Run, cluster: ScenarioCluster, disturbances: Sequence[Disturbance]) -> None:
    """Record `caught_up_ms`. Call this before the healing, which would help the readers."""
    starts_ns = sorted(it.began_ns for it in disturbances)
    periods = {
        it: (it.began_ns, it.began_ns + round(it.writable_ms * NS_PER_MS), _first_after(it.began_ns, starts_ns))
        for it in disturbances
        if not isinstance(it.writable_ms, str)
    }
    reply = await cluster.readers._ask("catch_up", within_ms=_patience_ms(cluster), faults=list(periods.values()))
    values = dict(zip(periods, reply.get("caught_up_ms", ()), strict=False))
    for it in disturbances:
        if it.is_repair and values.get(it, 0) * NS_PER_MS <= STALL_NS:
            continue
        if it in values or it not in periods:
            run.note("caught_up_ms", values.get(it, it.writable_ms), it.fault)
        else:
            run.note("caught_up_ms", f"the readers are behind: {reply['problem']}", it.fault)


def _first_after(t_ns: int, times_ns: Sequence[int]) -> int | None:
    return next((later_ns for later_ns in times_ns if later_ns > t_ns), None)


def _patience_ms(cluster: ScenarioCluster) -> float:
    """Return how long to wait for readers. That is futile if the scenario has left a partition without writes."""
    return 0 if cluster.view.not_writable() else cluster._timeout_ms(LONGEST)


async def note_deliveries(run: Run, cluster: ScenarioCluster) -> tuple[str, Sequence[tuple[int, int]]]:
    """Record the metrics about records, after the healing. Return why the readers are behind, or "", and their lags."""
    reply = await cluster.readers._ask("end_period", within_ms=_patience_ms(cluster))
    if (delivered := reply.get("delivered")) is None:
        raise ClusterError(Code.SCENARIO_BROKEN, "the readers were not measured", reply["problem"])
    if times := tuple((ms, records) for ms, records in delivered["delivery_ms"]):
        run.samples.setdefault("delivery_ms", []).append(Sample(times[-1][0], run.number, spread=times))
    if delivered["never_read"]:
        run.note("delivery_ms", "some records were never read", "")
    run.note("peak_lag", max(lag for _t_ns, lag in delivered["lags"]), "")
    run.note("read_again", delivered["read_again"], "")
    run.note("never_read", delivered["never_read"], "")
    return reply["problem"], delivered["lags"]


async def note_group(run: Run, cluster: ScenarioCluster, group: str, faults: Mapping[str, FaultReport]) -> None:
    """Record the metrics of a user's group for each fault and restart. Raise ClusterError if it is not measured."""
    deadline_ns = time.monotonic_ns() + _patience_ms(cluster) * NS_PER_MS
    for member in [*faults, *cluster._stops]:
        values: dict[str, metrics.Value]
        try:
            within_ms = max(1000, round((deadline_ns - time.monotonic_ns()) / NS_PER_MS))
            result = await readers.caught_up(cluster, member, group, f"{within_ms}ms")
            read_again = "the brokers cannot tell" if result.read_again is None else result.read_again
            values = {"caught_up_ms": result.caught_up_ms, "peak_lag": result.peak_lag, "read_again": read_again}
        except NotInTime as late:
            values = dict.fromkeys(metrics.OF_GROUPS, f"waited in vain for {late.waited_for}")
        for metric, value in values.items():
            run.note(for_group(metric, group), value, member if member in faults else "")
