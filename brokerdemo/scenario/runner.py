"""Runs one scenario: starts a cluster for each run, calls the scenario's function, and heals the cluster.

The methods block, and start one trio event loop per cluster. `experiment.py` decides which run comes next.

* Each run gets a new cluster on free ports, unless the options name a running cluster, or ask for a soak. A running
  cluster gets its settings and its load back afterwards, and keeps its records.
* The cluster must reach the steady state before the function is called. Otherwise the result is "could not run".
* The cluster is always healed afterwards, shielded from cancellation up to a timeout. If that fails, the run fails.
* An AssertionError means that the system under test failed (exit code 10). Any other exception means that the scenario
  could not run (exit code 11).
* The seed and the run number determine the first controller and every random choice.
"""

import json
import math
import os
import random
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.common.durations import NS_PER_S, parse_ms
from brokerdemo.common.errors import ClusterError, is_interruption
from brokerdemo.common.syntax_trees import is_method_call, nodes_of
from brokerdemo.kafka.client.undo import Journal
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.observe.metrics import BUILT_IN, OF_ALERTS
from brokerdemo.scenario import alerting, earlier_records, external_run, hidden_outages, mistakes, reading
from brokerdemo.scenario.declare import Scenario, unlike_kafka
from brokerdemo.scenario.measurement import Measurement
from brokerdemo.scenario.result import Result, environment_of, environment_of_running
from brokerdemo.scenario.run import INTERRUPTED, Run, Trouble
from brokerdemo.scenario.scenario_cluster import ScenarioCluster
from brokerdemo.scenario.soak import Soak
from brokerdemo.scenario.thresholds import ThresholdError, parse_all, without_tags
from brokerdemo.scenario.variants import varied_options
from brokerdemo.testing.harness.alerts.monitor import Monitor
from brokerdemo.testing.harness.alerts.rules import Rules
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.control.cluster_spec import ClusterSpec, open_cluster
from brokerdemo.testing.harness.fixtures.evidence_folder import keep_logs
from brokerdemo.testing.harness.observation import idle_calls
from brokerdemo.testing.harness.observation.observer import WITHIN
from brokerdemo.testing.harness.observation.view import View
from brokerdemo.testing.harness.observation.waiting import Event, NotInTime

STEADY_WITHIN = WITHIN
CLEAN_UP_WITHIN_S = 30.0
BUDGET_MS = 600_000
SESSIONS_PER_WAIT = 3
"""A default timeout is at least this many session timeouts, so that a long session timeout can be tried."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RunOptions:
    """Options for running a scenario. `repeat` and `seed` default to the values that the scenario declares."""

    repeat: int | None = None
    seed: int | None = None
    only_run: int | None = None
    thresholds: tuple[str, ...] = ()
    accept: frozenset[str] = frozenset()
    out: Path | None = None
    cluster: str | None = None
    dedicated: bool = False
    """Whether the scenario may destroy the records that the running `cluster` has."""
    external: ExternalOptions | None = None
    """An external cluster to run on. The scenario's `external_thresholds` apply there."""
    self_test: bool = False
    against: Path | None = None
    """Another checkout, whose runs are the baseline."""
    passed_on: tuple[str, ...] = ()
    """The options of the command line that the other checkout gets too."""
    budget_ms: int = BUDGET_MS
    """After this time, no further runs are started to decide a ratio."""
    for_ms: int | None = None
    """Repeat the scenario on one cluster for this long."""


class Runner:
    """Makes the runs of one scenario or variant, and collects them in `result`.

    Raises ThresholdError if a threshold in `options` is invalid. Nothing is started or written before `open`.
    """

    def __init__(self, scenario: Scenario, options: RunOptions, repeat: int, directory: Path) -> None:
        self._options, self._spec = options, _spec_of(scenario, options)
        is_slow = self._spec.has_kafka_timing
        declared, skipped = external_run.split_thresholds(scenario) if is_slow else (scenario.thresholds, ())
        extra = parse_all({}, options.thresholds, metrics=scenario.metrics)
        scenario = replace(scenario, thresholds=(*declared, *extra), accepted=scenario.accepted | options.accept)
        if scenario._readers_mistake:
            raise ThresholdError(scenario._readers_mistake)
        if options.self_test and not scenario.thresholds:
            where = " for an external cluster or --like-kafka" if skipped else ""
            raise ThresholdError(f"{scenario.name} has no thresholds{where}: there is no gate to test")
        self._rules = _rules_of(scenario, options)
        seed = scenario.seed if options.seed is None else options.seed
        self.result = Result(
            scenario, seed, repeat, directory, environment_of(scenario), self_test=options.self_test, skipped=skipped
        )
        if options.external:
            self.result.environment["bootstrap"] = options.external.bootstrap
            self.result.last = external_run.last_result(options.external, scenario, directory)
        self._protected_topics: list[str] = []

    @property
    def has_stopped(self) -> bool:
        """True if the next run would fail as the last one has."""
        runs = self.result.runs
        return bool(self.result.not_restored or (runs and not runs[-1].is_complete))

    def open(self) -> None:
        """Prepare for the first run."""
        if self._spec.is_running and not self._options.dedicated:
            with open_cluster(self._spec, Cluster) as cluster:
                self._protected_topics = trio.run(earlier_records.topics_with_records, cluster)

    def close(self) -> None:
        """Release what `open` has taken."""

    def run(self, number: int) -> Run:
        """Make one run."""
        run = Run(number, self.result.seed)
        self.result.runs.append(run)
        with _noting_interruption(run):
            self._on_cluster(run, partial(self._run_story, run))
        return run

    def soak(self, for_ms: int, progress: Callable[[Run], None]) -> None:
        """Make runs on one cluster until the time is over, or until one cannot run or fails an assertion."""
        result = self.result
        # This stands for the cluster as a whole, and gets the troubles of its start and its end.
        whole = Run(1, result.seed)
        result.runs.append(whole)
        soak = result.soak = Soak(result.directory, result.scenario.thresholds)
        try:
            self._on_cluster(whole, partial(self._repeat_story, soak, for_ms, progress))
        finally:
            result.runs[:] = soak.finish() or [whole]
            last = result.runs[-1]
            if last is not whole:
                last.trouble = whole.trouble or last.trouble
                last.warnings += whole.warnings
                last.harm, last.drill = whole.harm, whole.drill
            result.repeat = len(result.runs)

    def _on_cluster(self, run: Run, work: Callable[[ScenarioCluster], Awaitable[object]]) -> None:
        began = time.monotonic()
        try:
            with self._opened(run) as cluster:
                run.up_ms = round((time.monotonic() - began) * 1000, 1)
                cluster._protected_topics = self._protected_topics
                restoring = partial(_restoring, run, self.result.scenario, work)
                cluster._monitor = Monitor(cluster, self._rules) if self._rules else None
                with closing(cluster._monitor) if cluster._monitor else nullcontext():
                    trio.run(restoring if self._spec.is_running else work, cluster)
        except ClusterError as error:
            phase = "heal" if run.story_ms else "setup"
            run.trouble = run.trouble or Trouble("could_not_run", phase, str(error))

    @contextmanager
    def _opened(self, run: Run) -> Iterator[ScenarioCluster]:
        """Yield the cluster for one run, with the scenario's topics unless it was running already."""
        spec, result, scenario = self._spec, self.result, self.result.scenario
        arguments = self._arguments_for(run)
        if spec.external:
            with external_run.prepared(result, run, spec.external, arguments) as cluster:
                yield cluster
            return
        if (for_sessions_ms := SESSIONS_PER_WAIT * spec.options.session_timeout_ms) > parse_ms(WITHIN):
            arguments["patience_ms"] = max(spec.min_timeout_ms, for_sessions_ms)
        if spec.is_running:
            with open_cluster(spec, ScenarioCluster, **arguments) as cluster:
                yield cluster
            return
        spec = spec.changed(
            name=f"{scenario.cluster_prefix}-{os.getpid()}-{run.number}",
            base_port=0,
            seed=run.seed,
            load_per_s=0,  # the load begins once the cluster is steady
            # Request logging takes time and would distort the metrics, so enable it only if the scenario needs it.
            logs_requests="watch" in scenario.needs
            or any(is_method_call(node, "watch") for node in nodes_of(str(scenario.file))),
        )
        # Choose the controller from the seed, so that roles do not depend on which broker starts first.
        controller = random.Random(f"{run.seed}/{run.number}/controller").choice(spec.options.ids)
        with open_cluster(spec.changed(controller=controller), ScenarioCluster, **arguments) as cluster:
            try:
                yield cluster
            finally:
                last = result.soak.latest if result.soak and result.soak.latest else run
                if last.trouble is not None:
                    keep_logs(state_dir.layout(spec.options.name), result.directory / f"logs-run{last.number}")

    def _arguments_for(self, run: Run) -> dict[str, Any]:
        # Each run has its own generator, so run 3 makes the same choices with `--only-run 3` as after runs 1 and 2.
        return {"rng": random.Random(f"{run.seed}/{run.number}"), "record": partial(_record, self.result.scenario, run)}

    async def _repeat_story(
        self, soak: Soak, for_ms: int, progress: Callable[[Run], None], cluster: ScenarioCluster
    ) -> None:
        soak.began_ns, past, number = time.monotonic_ns(), cluster._past, 0
        while number == 0 or time.monotonic_ns() < soak.began_ns + for_ms * NS_PER_S // 1000:
            number += 1
            run = Run(number, self.result.seed)
            cluster = cluster._for_next_run(past, **self._arguments_for(run))
            course = _Course()
            try:
                with _noting_interruption(run):
                    await self._run_story(run, cluster, course)
            finally:
                soak.add(run, course.waits, course.lags)
            progress(run)
            if run.trouble and run.trouble.kind in ("assertion", "could_not_run"):
                return
            past = past.after(course.events, course.ended_ns)

    async def _run_story(self, run: Run, cluster: ScenarioCluster, course: _Course | None = None) -> None:
        """Call the scenario's function once, and measure the run. A soak passes a `course`, to have it filled."""
        scenario, run.before = self.result.scenario, cluster._past.state
        try:
            await _prepare(scenario, cluster)
            if cluster.like_kafka and (error := unlike_kafka(scenario.name, scenario.needs)):  # as with `--on`
                raise error
            if cluster._monitor:
                await cluster._monitor.__aenter__()
            measurement = Measurement(run, scenario, cluster, await cluster.now(), is_soak=course is not None)
        except (AssertionError, ClusterError) as error:
            run.trouble = Trouble("could_not_run", "steady state before", str(error))
            return
        if self._spec.is_running:
            self.result.environment |= environment_of_running(scenario, cluster.view.status)
        fields = {"scenario": scenario.name, "run": run.number}
        await cluster.emit({"event": "scenario_started", "seed": run.seed, **fields})
        began = trio.current_time()
        aborted: Trouble | None = None
        try:
            async with cluster._until_aborted():
                run.trouble = await _call(scenario, cluster, _timeout_ms(scenario, cluster))
                if run.trouble is None:
                    await _outlast_limits(scenario, cluster)
                if run.trouble is None and self._rules and cluster._monitor:
                    await alerting.outlast_limits(scenario, cluster, cluster._monitor)
        except ClusterError as error:
            aborted = Trouble("could_not_run", "story", str(error))
        finally:
            run.story_ms = round((trio.current_time() - began) * 1000, 1)
            if cluster.external and (aborted or sys.exception() is not None):
                # Its supervisor restores the cluster, and a measurement could take minutes.
                run.trouble = aborted or INTERRUPTED
            else:
                await measurement.finish()
            with _shielded(), suppress(ClusterError, AssertionError):
                status = "failed" if run.trouble else "passed"
                await cluster.emit({"event": "scenario_ended", "status": status, **fields})
                events = await cluster.events(since=cluster._past.seq)
                path = self.result.directory / "events.ndjson"
                with self.result.writing(path), path.open("a", encoding="utf-8") as file:
                    file.writelines(json.dumps({"run": run.number, **event}) + "\n" for event in events)
                if course is not None:
                    course.events, course.waits, course.ended_ns = events, measurement.waits(), measurement.ended_ns
                    course.lags = measurement.lags


@dataclass(slots=True)
class _Course:
    """What a soak needs of a run, beyond its values."""

    events: Sequence[Event] = ()
    waits: Iterable[tuple[float, float]] = ()
    lags: Iterable[tuple[int, int]] = ()
    ended_ns: int = 0


@contextmanager
def _noting_interruption(run: Run) -> Iterator[None]:
    try:
        yield
    except BaseException:
        run.trouble = run.trouble if run.trouble and run.trouble.kind != "not_judged" else INTERRUPTED
        raise


def _spec_of(scenario: Scenario, options: RunOptions) -> ClusterSpec:
    """Return the cluster for the runs. A new one is started for each run."""
    spec = replace(scenario.spec, external=options.external)
    if options.cluster is None:
        return spec
    with suppress(ClusterError):  # the first run reports a cluster that does not respond
        return ClusterSpec.of_running(options.cluster)
    return replace(spec, is_running=True).changed(name=options.cluster)


def _rules_of(scenario: Scenario, options: RunOptions) -> Rules | None:
    """Check the scenario's alert rules, and the thresholds and options that concern them."""
    limits = [it for it in scenario.thresholds if without_tags(it.metric) in OF_ALERTS - scenario.metrics.keys()]
    if limits and not scenario.alerts.files:
        raise ThresholdError(f"{limits[0].label} needs alert rules: add --alerts FILE")
    if not scenario.alerts.files:
        return None
    if options.for_ms or options.against:
        raise ThresholdError("alert rules cannot be combined with --for or --against: use --repeat or --vary")
    if bool(options.external) != bool(scenario.alerts.targets):
        why = (
            "with alert rules, --bootstrap needs --targets FILE" if options.external else "--targets needs --bootstrap"
        )
        raise ThresholdError(why)
    loaded = Rules(scenario.alerts)
    for name in filter(None, (limit.alert for limit in limits)):
        loaded.check_name(name)
    return loaded


def _record(scenario: Scenario, run: Run, metric: str, value: float | None, fault: str) -> None:
    if metric not in scenario.metrics and metric not in BUILT_IN:
        raise ValueError(f"the metric {metric!r} is not declared: add metrics={{{metric!r}: 'ms'}} to @scenario(...)")
    if value is None or not math.isfinite(value):
        run.note(metric, f"the scenario recorded {value}", fault)
    else:
        run.note(metric, value if type(value) is int else float(value), fault)  # such as True, or a number of numpy


async def _prepare(scenario: Scenario, cluster: ScenarioCluster) -> None:
    """Bring the cluster to the steady state, with the scenario's load and settings."""
    await cluster._until(View.not_steady, STEADY_WITHIN, "replicas")  # the cleanup would start a broker that is down
    await cluster.steady(within=STEADY_WITHIN, leaders=False)
    stops_load = "load" in varied_options(scenario) and cluster.view.status.get("prober")
    if (scenario.load_per_s or stops_load) and cluster._last_load != (scenario.load_per_s, None):
        await cluster.load(f"{scenario.load_per_s}/s")
    if scenario.settings:
        cluster._accepted = scenario.accepted - {"rejected"}
        await cluster.configure("cluster", scenario.settings)
    cluster._accepted = scenario.accepted
    if scenario.readers:
        await reading.start(scenario, cluster)


def _timeout_ms(scenario: Scenario, cluster: ScenarioCluster) -> float:
    if not scenario.has_default_timeout:
        return scenario.timeout_ms
    return scenario.timeout_ms + cluster._patience_ms * len(cluster.brokers)  # allow for a rolling restart


def _shielded() -> trio.CancelScope:
    return trio.CancelScope(shield=True, deadline=trio.current_time() + CLEAN_UP_WITHIN_S)


async def _restoring(
    run: Run, scenario: Scenario, work: Callable[[ScenarioCluster], Awaitable[object]], cluster: ScenarioCluster
) -> None:
    """Do the work on a user's cluster, and give that cluster its earlier settings and load afterwards."""
    before = await _load_of(cluster)
    cluster._past = cluster._past.after(await cluster.events(since=0), None)  # those events are not the run's
    journal = cluster._journal = Journal()
    try:
        await work(cluster)
    finally:
        problem = f"that took longer than {CLEAN_UP_WITHIN_S:g} s"
        with _shielded():
            try:
                journal.topics.clear()  # its topics stay
                try:
                    await cluster._undo(journal)
                finally:
                    if scenario.readers:
                        await reading.remove(cluster)
                run.warnings += journal.remarks
                if await _load_of(cluster) != before:
                    await Cluster.load(cluster, before.rate, topic=before.topic)
                problem = ""
            except (AssertionError, ClusterError, KafkaError) as error:
                problem = str(error)
        if problem:
            run.warnings.append("the cluster may still have the scenario's settings and load")
            message = f"the cluster's settings and load could not be restored: {problem}"
            run.trouble = run.trouble or Trouble("could_not_run", "heal", message)


class _Load(NamedTuple):
    rate: str
    topic: str | None


async def _load_of(cluster: Cluster) -> _Load:
    prober = (await cluster.refresh()).status["prober"]
    return _Load(f"{prober['rate_per_s']:.0f}/s", prober["topic"]) if prober else _Load("0", None)


async def _call(scenario: Scenario, cluster: Cluster, timeout_ms: float) -> Trouble | None:
    """Call the scenario's function, and return why it has failed, if it has."""
    sentences: list[str] = []
    idle_calls.take()
    with mistakes.noting_idle_calls(sentences):
        trouble = await _trouble_of_call(scenario, cluster, timeout_ms)
    if "no-effect" not in scenario.accepted:
        sentences += idle_calls.take()
    if not sentences:
        return trouble
    mistake = "; ".join(dict.fromkeys(sentences))
    return Trouble("could_not_run", "story", f"{mistake}; then {trouble.message}" if trouble else mistake)


async def _outlast_limits(scenario: Scenario, cluster: Cluster) -> None:
    """Wait until an outage that the function has left behind ends, or is too long. The healing would cut it short."""
    limits_ms = [threshold.limit for threshold in hidden_outages.limits_among(scenario.thresholds)]
    if limits_ms and "outage" not in scenario.accepted:
        with suppress(NotInTime):
            await cluster._until(partial(View.not_writable, internal=True), f"{max(0, *map(math.ceil, limits_ms))}ms")


async def _trouble_of_call(scenario: Scenario, cluster: Cluster, timeout_ms: float) -> Trouble | None:
    try:
        with trio.fail_after(timeout_ms / 1000):
            await scenario(cluster)
    except trio.TooSlowError:
        return Trouble("assertion", "story", f"the scenario took longer than its timeout ({timeout_ms} ms)")
    except SystemExit as error:
        return Trouble(
            "could_not_run", "story", f"the scenario called sys.exit({error.code!r}): write `return` or `assert`"
        )
    except (Exception, BaseExceptionGroup) as error:
        if is_interruption(error):  # a `finally` of the scenario, or of one of its tasks, may have failed after Ctrl-C
            raise KeyboardInterrupt from error
        if not isinstance(error, Exception):
            raise
        return Trouble.of(error, scenario.file)
    return None
