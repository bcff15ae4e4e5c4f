"""Heals the cluster after a scenario's function has returned, and records the built-in metrics of the run.

Every metric gets a value or the reason why it has none. If the measurement itself fails or times out, so does the run.
"""

import sys
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import zip_longest

import trio

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.event_types import RecordsChecked
from brokerdemo.common.plurals import plural
from brokerdemo.observe import metrics
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.outages import Outages
from brokerdemo.observe.model.reassignment import reassignments_of
from brokerdemo.scenario import alerting, balance, doubts, findings, hidden_outages, reading
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.run import Run, Trouble
from brokerdemo.scenario.scenario_cluster import LAST_CHECK_WITHIN_MS, ScenarioCluster
from brokerdemo.testing.harness.clients.watch import WatchStart
from brokerdemo.testing.harness.control import unmet
from brokerdemo.testing.harness.observation.observer import LONGEST
from brokerdemo.testing.harness.observation.view import Restarted, View
from brokerdemo.testing.harness.observation.waiting import Event, NotInTime

MEASURE_WITHIN_S = 120.0
"""Each step has its own, shorter timeout, so this one expires only if the supervisor or the prober hangs."""
CHECK_WITHIN_MS = 20_000
AT_ANOTHER_TIME_MS = 50
"""How much longer than the faults' own `unavailable_ms` a write must have waited to count as a separate outage.

The margin is needed because a fault's wait is measured from the fault, while the write may have been due earlier.
"""


class Measurement:
    """Measures one run. Create it just before the scenario's function is called. `since` is the last event's number."""

    def __init__(
        self, run: Run, scenario: Scenario, cluster: ScenarioCluster, since: int, *, is_soak: bool = False
    ) -> None:
        self._run, self._scenario, self._cluster, self._since = run, scenario, cluster, since
        self._needs_share = is_soak or any(threshold.metric == "writable_share" for threshold in scenario.thresholds)
        self._has_readers = bool(scenario.readers)
        self._groups = list(dict.fromkeys(threshold.group for threshold in scenario.thresholds if threshold.group))
        self._monitor = cluster._monitor if scenario.alerts.files else None
        self._final_check: RecordsChecked | None = None
        self._since_ns = time.monotonic_ns()
        cluster._began_ns = self._since_ns
        self._leaders = cluster.view.assignment()
        self._has_load_at_start = bool(scenario.load_per_s or cluster.view.status.get("prober"))
        self.ended_ns = self._since_ns
        """When the measurement ended."""
        self.lags: Sequence[tuple[int, int]] = ()
        """The peaks of the readers' lag, each after its time in nanoseconds."""

    def waits(self) -> Iterator[tuple[float, float]]:
        """Yield when each of the prober's writes was due, in nanoseconds, and how many milliseconds it has waited."""
        for acks in self._final_check.get("acks", ()) if self._final_check else ():
            for (due_ms, acked_ms, records), following in zip_longest(acks, acks[1:]):
                # A batch names only its first record's due time. The others follow evenly, up to the next batch.
                span_ms = min(acked_ms, following[0] if following else acked_ms) - due_ms
                for record in range(max(1, records)):
                    record_due_ms = due_ms + span_ms * record / max(1, records)
                    yield self._since_ns + record_due_ms * NS_PER_MS, acked_ms - record_due_ms

    async def finish(self) -> None:
        """Heal the cluster and record the metrics. This is shielded from cancellation."""
        if sys.exception() is not None:  # after Ctrl-C, nobody wants to wait for a consumer's session timeout
            self._has_readers, self._groups, self._monitor = False, [], None
        within_s = MEASURE_WITHIN_S + 3 * self._cluster._patience_ms / 1000
        within_s += (2 * self._has_readers + len(self._groups)) * self._cluster._timeout_ms(LONGEST) / 1000
        within_s += 3 * self._monitor.history.gap_ns / NS_PER_S + MEASURE_WITHIN_S if self._monitor else 0
        with trio.CancelScope(shield=True, deadline=trio.current_time() + within_s) as scope:
            try:
                await self._measure()
            except (AssertionError, ClusterError) as error:
                self._fail(str(error))
        if scope.cancelled_caught:
            self._fail(f"the cluster was not healed and measured within {within_s:g} s")

    def _fail(self, message: str) -> None:
        self._run.trouble = self._run.trouble or Trouble("could_not_run", "heal", message)

    async def _measure(self) -> None:
        run, cluster, ended_ns = self._run, self._cluster, time.monotonic_ns()
        story = await cluster.events(since=self._since)
        injected = [event["fault"] for event in story if event["event"] == "fault_injected"]
        # Take the moments before the cluster is healed. Otherwise our own repairs would count as the recovery.
        unhealed = {fault: await cluster.timeline(fault) for fault in dict.fromkeys([*injected, *cluster.awaited])}
        for fault in cluster.awaited:
            self._note_moments(unhealed[fault], ended_ns)
        ended = await cluster.refresh()
        await self._note_catching_up(unhealed)
        cluster._is_cleaning_up = True
        check = await self._heal()
        if self._monitor:
            await alerting.note(run, self._scenario, cluster, self._monitor)
        why_unread = ""
        if self._has_readers:
            why_unread, self.lags = await reading.note_deliveries(run, cluster)
        await self._note_recoveries()
        for load in cluster._stopped_loads:
            self._note_waits(load.last_check)
        if check:
            self._note_waits(check)
        events = await cluster.events(since=cluster._past.seq)
        self.ended_ns = time.monotonic_ns()
        own_events = [event for event in events if event["seq"] > self._since]
        counts = metrics.of_cluster(story, self._leaders) | await self._record_counts(own_events)
        counts["copied_bytes"] = self._copied_bytes(events, ended, ended_ns)
        if story and story[0]["seq"] > self._since + 1:
            counts = dict.fromkeys(counts, "the run had more events than the supervisor keeps")
        self._note(counts | balance.spreads(ended), "")
        for balancing in cluster._balancings:
            self._note({"balanced_ms": balancing.ms(story)}, "")
        for fault in dict.fromkeys(injected):
            run.add_fault(await cluster.timeline(fault))
        if hidden_outages.limits_among(self._scenario.thresholds):
            run.outages = hidden_outages.measure(cluster._past.state, events, self._since_ns, ended_ns)
        if self._needs_share:
            self._note_writable_share(events)
        healed = [fault for fault in run.faults if unhealed[fault["fault"]]["healed_ms"] is not None]
        found = [
            *await unmet.findings(cluster, self._since),
            *doubts.of_short_faults(healed, story),
            *doubts.of_untimed_faults(list(unhealed.values()), cluster.awaited, self._scenario.thresholds),
            *doubts.of_load(story),
        ]
        seen = findings.Seen(own_events, self._final_check, found, await self._why_not_compared(story), why_unread)
        findings.judge(run, self._scenario, seen)

    def _note_moments(self, report: FaultReport, ended_ns: int) -> None:
        """Record `writable_ms` and `replicated_ms`. For a moment that has not come, say for how long it has not."""
        fault, moments = report["fault"], report.get("moments")
        lasted_ms = round((ended_ns - report["t_ns"]) / NS_PER_MS)
        for metric, value in metrics.of_moments(report).items():
            # Otherwise the scenario has ended too early, and the usual reason says how to wait.
            has_given_up = self._run.trouble or (fault, metric) in self._cluster._waited_for
            if isinstance(value, str) and has_given_up and moments and "not_measured" not in moments:
                causes = "; ".join(dict.fromkeys(outage["why"] for outage in moments["outages"]))
                what = f"{causes}, and that outage" if causes else "the recovery"
                self._run.note(metric, f"{what} had not ended after {lasted_ms} ms", fault, lasted_ms)
            else:
                self._run.note(metric, value, fault)

    async def _note_recoveries(self) -> None:
        """Record the metrics of the faults that the scenario has awaited, or else those of its restarts."""
        cluster = self._cluster
        for fault in cluster.awaited:
            report = await self._final_timeline(fault)
            self._note(metrics.of_fault(report), fault)
        # Beside faults, a restart's 0 would satisfy a threshold such as `min<500` that is meant for them.
        if cluster._restarts and not cluster.awaited:
            for restart in await self._restarts():
                self._note({"writable_ms": restart.writable_ms}, "")

    async def _restarts(self) -> list[reading.Disturbance]:
        cluster = self._cluster
        model = ClusterModel(await cluster.events(since=cluster._past.seq), cluster._past.state.copy())
        return list(_writable_after_restarts(cluster._restarts, model.outages))

    async def _note_catching_up(self, faults: Mapping[str, FaultReport]) -> None:
        run, cluster = self._run, self._cluster
        if self._has_readers:
            others = [reading.Disturbance(t_ns, 0) for t_ns in cluster.readers._changes_ns]
            others += [reading.Disturbance(t_ns, 0, is_repair=True) for t_ns in cluster._restarts_ns]
            others += await self._restarts() if cluster._restarts else []
            await reading.note_catching_up(run, cluster, [*reading.of_faults(faults), *others])
        for group in self._groups:
            try:
                await reading.note_group(run, cluster, group, faults)
            except ClusterError as error:
                self._fail(str(error))  # the cluster is healed all the same

    def _copied_bytes(self, events: Sequence[Event], ended: View, ended_ns: int) -> metrics.Value:
        if self._cluster.external:
            return metrics.BUILT_IN["copied_bytes"].missing
        if any(row.get("adding") for _name, row in ended.partitions(internal=True)):
            return "at the end, replicas were still being copied; wait with `await cluster.steady()`"
        if not any(event["event"] == "replica_moves_finished" and event["partitions"] for event in events):
            return 0
        moves = reassignments_of(ClusterModel(events, self._cluster._past.state.copy()), self._since_ns, ended_ns)
        sizes = [move["copied_bytes"] for move in moves]
        return "the size of a copy is not known" if None in sizes else sum(filter(None, sizes))

    async def _why_not_compared(self, story: Sequence[Event]) -> str:
        """Return why a check of records could not have noticed a loss, or ""."""
        if self._final_check and (unreadable := self._final_check["unreadable"]):
            return f"{plural(unreadable, 'acknowledged record')} cannot be read, although the cluster is healed"
        if self._cluster.watches and not (await WatchStart.now(self._cluster)).request_logs:
            return '`watch` saw nothing, because the brokers log no requests; add needs=["watch"]'
        return "" if self._has_load_at_start else doubts.why_load_is_late(story, self._scenario.thresholds)

    def _note_writable_share(self, events: Sequence[Event]) -> None:
        past = self._cluster._past
        began_ns = past.t_ns or self._since_ns  # the pause between two runs of a soak counts too
        period_ms = (self.ended_ns - began_ns) / NS_PER_MS
        outage_ms = hidden_outages.total_ms(hidden_outages.measure(past.state, events, began_ns, self.ended_ns))
        if outage_ms or past.after(events, self.ended_ns).state.partitions:
            self._run.note("writable_share", 1 - outage_ms / period_ms, "", period_ms)
        else:
            self._run.note("writable_share", metrics.BUILT_IN["writable_share"].missing, "")

    def _note(self, values: Mapping[str, metrics.Value], fault: str) -> None:
        for metric, value in values.items():
            self._run.note(metric, value, fault)

    async def _heal(self) -> RecordsChecked | None:
        """Heal the cluster, and have the prober read back its records. Return the waits of the scenario's writes.

        The first check runs during the healing, so that it reports the writes that were pending when the scenario's
        function returned, and not those that the healing delays. The second one finds a loss whatever has caused it.
        """
        first: RecordsChecked | None = None

        async def check_pending_writes() -> None:
            nonlocal first
            first = await self._check(CHECK_WITHIN_MS)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(check_pending_writes)
            try:
                await self._cluster.heal()
            except (AssertionError, ClusterError) as error:
                self._fail(str(error))
                nursery.cancel_scope.cancel()
            healed_s = trio.current_time()
        waited_ms = (trio.current_time() - healed_s) * 1000
        self._final_check = await self._check(max(CHECK_WITHIN_MS - waited_ms, LAST_CHECK_WITHIN_MS))
        return first

    async def _check(self, within_ms: float) -> RecordsChecked | None:
        with suppress(AssertionError, ClusterError):  # there is no load, or the prober has exited
            return await self._cluster.last_check(self._since_ns, within_ms=within_ms)
        return None

    async def _final_timeline(self, fault: str) -> FaultReport:
        """Return a fault's timeline, after waiting briefly for the prober's final check if that is still pending."""
        since = await self._cluster.now()
        report = await self._cluster.timeline(fault)
        if report.get("waiting_ms") is not None or report.get("unreadable"):
            with suppress(NotInTime):
                await self._cluster.event("records_checked", fault=fault, since=since, within="2s")
            report = await self._cluster.timeline(fault)
        return report

    def _note_waits(self, check: RecordsChecked) -> None:
        """Make the maximum of `unavailable_ms` cover every write, including those outside the awaited faults."""
        run = self._run
        if check["waiting_ms"] is not None:
            run.note(
                "unavailable_ms", f"still waiting, more than {check['waiting_ms']:.0f} ms", "", check["waiting_ms"]
            )
        known = [sample.value for sample in run.samples.get("unavailable_ms", ())]
        if check["unavailable_ms"] > max(known, default=-AT_ANOTHER_TIME_MS) + AT_ANOTHER_TIME_MS:
            run.note("unavailable_ms", check["unavailable_ms"], "")

    async def _record_counts(self, events: Sequence[Event]) -> dict[str, metrics.Value]:
        """Return `acked_lost` and `duplicates`, which cover the records of every load of the run."""
        counts = metrics.of_records(events)
        if isinstance(lost := counts["acked_lost"], str):
            return counts
        lost_later = await self._cluster._lost_since_loads_stopped(events)
        if lost_later is None:
            return dict.fromkeys(counts, "the records of a load that was stopped cannot be read")
        read_again = [load.last_check["prober_ns"] for load in self._cluster._stopped_loads if load.records is not None]
        if fault := _fault_after_last_check(events, read_again):
            return dict.fromkeys(counts, f"the records of a load were last read back before the fault {fault}")
        return counts | {"acked_lost": lost + lost_later}


def _writable_after_restarts(restarts: Sequence[Restarted], outages: Outages) -> Iterator[reading.Disturbance]:
    """Yield `writable_ms` for each restart of a running broker.

    That is the end of the last outage that began while the broker was away, or 0 if there was none.
    """
    for restart in restarts:
        if (stopped_ns := restart.raw.get("stopped_ns")) is None or restart.registered_ms is None:
            continue
        returned_ns = stopped_ns + restart.registered_ms * NS_PER_MS
        spans = [span for span in outages.since(stopped_ns) if span.began_ns < returned_ns]
        if spans and spans[-1] is outages.ongoing_span:
            why = f"the outage during the restart of broker {restart.process} has not ended"
            yield reading.Disturbance(stopped_ns, why)
        else:
            ended_ns = spans[-1].ended_ns if spans else stopped_ns
            yield reading.Disturbance(stopped_ns, round((ended_ns - stopped_ns) / NS_PER_MS, 3))


def _fault_after_last_check(events: Sequence[Event], read_again: Collection[int]) -> str:
    """Return a fault that came after the last check of some prober that is not in `read_again`, or ""."""
    unchecked: dict[int, str] = {}
    for event in events:
        if event["event"] == "records_checked" and "fault" not in event and event["prober_ns"] not in read_again:
            unchecked[event["prober_ns"]] = ""
        elif event["event"] == "fault_injected":
            unchecked = dict.fromkeys(unchecked, str(event["fault"]))
    return next(filter(None, unchecked.values()), "")
