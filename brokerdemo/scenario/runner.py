"""Runs scenarios: starts a cluster for each run, calls the scenario's function, heals the cluster and writes results.

`run` blocks, and starts one trio event loop per run. Both the CLI and the pytest plugin use it.

* Each run gets a new cluster on free ports, unless the options name a running cluster. That cluster gets its
  settings and its load back afterwards, and keeps its records.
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
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import trio

from brokerdemo.client.undo import Journal
from brokerdemo.cluster import state_dir
from brokerdemo.errors import ClusterError, Code, is_interruption
from brokerdemo.external import drill_report, notices
from brokerdemo.external.commands import ExternalOptions
from brokerdemo.harness.control.cluster import Cluster
from brokerdemo.harness.control.cluster_spec import ClusterSpec, open_cluster
from brokerdemo.harness.fixtures.evidence_folder import keep_logs
from brokerdemo.harness.observation.observer import WITHIN
from brokerdemo.observe.metrics import BUILT_IN
from brokerdemo.observe.visible_text import displayed
from brokerdemo.scenario import earlier_records, external_run, mistakes
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.measurement import Measurement
from brokerdemo.scenario.report import Result, Run, Trouble, check_replaceable, environment_of, html, junit
from brokerdemo.scenario.scenario_cluster import ScenarioCluster
from brokerdemo.scenario.thresholds import ThresholdError, parse_all
from brokerdemo.settings.assignments import as_texts
from brokerdemo.syntax_trees import is_method_call, nodes_of

STEADY_WITHIN = WITHIN
CLEAN_UP_WITHIN_S = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class RunOptions:
    """Options for running a scenario. `repeat` and `seed` default to the values that the scenario declares."""

    repeat: int | None = None
    seed: int | None = None
    only_run: int | None = None
    thresholds: tuple[str, ...] = ()
    out: Path | None = None
    junit: Path | None = None
    cluster: str | None = None
    dedicated: bool = False
    """Whether the scenario may destroy the records that the running `cluster` has."""
    external: ExternalOptions | None = None
    """An external cluster to run on. The scenario's `external_thresholds` replace its limits on times."""
    self_test: bool = False


Progress = Callable[[Run], None]


def run(scenario: Scenario, options: RunOptions, progress: Progress = lambda run: None) -> Result:
    """Run a scenario the requested number of times, and evaluate its thresholds.

    `progress` is called after each run. If a threshold in `options` is invalid, ThresholdError is raised before any
    cluster is started.
    """
    spec = _spec_of(scenario, options)
    declared, skipped = external_run.split_thresholds(scenario) if spec.has_kafka_timing else (scenario.thresholds, ())
    extra = parse_all({}, options.thresholds, metrics=scenario.metrics)
    scenario = replace(scenario, thresholds=(*declared, *extra))
    if options.self_test and not scenario.thresholds:
        where = " for an external cluster or --like-kafka" if skipped else ""
        raise ThresholdError(f"{scenario.name} has no thresholds{where}: there is no gate to test")
    repeat = 1 if options.self_test else options.repeat or scenario.repeat
    seed = scenario.seed if options.seed is None else options.seed
    directory = (
        options.out or state_dir.home() / "runs" / f"{scenario.name}-{datetime.now():%Y%m%d-%H%M%S}-{os.getpid()}"
    )
    environment = environment_of(scenario)
    last: Mapping[str, Any] = {}
    if spec.external:
        environment["bootstrap"] = spec.external.bootstrap
        last = external_run.last_result(spec.external, scenario.name, directory)
    result = Result(
        scenario, seed, repeat, directory, environment, self_test=options.self_test, last=last, skipped=skipped
    )
    try:
        check_replaceable(directory)
        result.write()  # write the status `running` before anything can fail
        (directory / "events.ndjson").unlink(missing_ok=True)  # left by an earlier run with the same --out
    except OSError as error:
        raise ClusterError(Code.ENVIRONMENT, f"{directory} cannot be written", str(error), "--out elsewhere") from None
    numbers = [options.only_run] if options.only_run else range(1, repeat + 1)
    unfinished: Run | None = None
    protected_topics: list[str] = []
    if spec.is_running and not options.dedicated:
        with open_cluster(spec, Cluster) as cluster:
            protected_topics = trio.run(earlier_records.topics_with_records, cluster)
    try:
        for number in numbers:
            current = Run(number, seed)
            result.runs.append(current)
            unfinished = current
            _run_once(result, current, spec, protected_topics)
            unfinished = None
            progress(current)
            result.write()
            if result.not_restored or (current.trouble and current.trouble.kind == "could_not_run"):
                break  # the next run would fail in the same way
    finally:
        # Also after an interruption, so that the measured values are kept and the status is not `running`.
        result.finish()
        if sys.exception() is not None:
            interrupted = Trouble("could_not_run", "story", "interrupted")
            result.trouble = result.trouble or interrupted
            if unfinished is not None:
                unfinished.trouble = unfinished.trouble or interrupted
        result.write()
        for path in [directory / "junit.xml", *([options.junit] if options.junit else [])]:
            path.write_text(junit(result), encoding="utf-8")
        (directory / "report.html").write_text(html(result), encoding="utf-8")
        if sys.exception() is not None and result.drills():  # the caller gets no result to print
            notices.say(displayed([*drill_report.lines(result.drills()), f"results  {directory}"]))
    return result


def _spec_of(scenario: Scenario, options: RunOptions) -> ClusterSpec:
    """Return the cluster for the runs. A new one is started for each run."""
    spec = replace(scenario.spec, external=options.external)
    if options.cluster is None:
        return spec
    with suppress(ClusterError):  # the first run reports a cluster that does not respond
        return ClusterSpec.of_running(options.cluster)
    return replace(spec, is_running=True).changed(name=options.cluster)


def _run_once(result: Result, run: Run, spec: ClusterSpec, protected_topics: list[str]) -> None:
    began = time.monotonic()
    # Each run has its own generator, so run 3 makes the same choices with `--only-run 3` as after runs 1 and 2.
    arguments = {"rng": random.Random(f"{run.seed}/{run.number}"), "record": partial(_record, result.scenario, run)}
    try:
        with _opened(result, run, spec, arguments) as cluster:
            run.up_ms = round((time.monotonic() - began) * 1000, 1)
            cluster._protected_topics = protected_topics
            trio.run(_run_and_restore if spec.is_running else _run_story, result, run, cluster)
    except ClusterError as error:
        phase = "heal" if run.story_ms else "setup"
        run.trouble = run.trouble or Trouble("could_not_run", phase, str(error))


def _record(scenario: Scenario, run: Run, metric: str, value: float | None, fault: str) -> None:
    if metric not in scenario.metrics and metric not in BUILT_IN:
        raise ValueError(f"the metric {metric!r} is not declared: add metrics={{{metric!r}: 'ms'}} to @scenario(...)")
    run.note(metric, f"the scenario recorded {value}" if value is None or math.isnan(value) else value, fault)


async def _run_story(result: Result, run: Run, cluster: ScenarioCluster) -> None:
    scenario = result.scenario
    try:
        await cluster.steady(within=STEADY_WITHIN)
        if scenario.load_per_s:
            await cluster.load(f"{scenario.load_per_s}/s")
        if warning := await _apply_settings(cluster, scenario.settings):
            run.warnings.append(warning)
        measurement = Measurement(run, scenario, cluster, await cluster.now())
    except (AssertionError, ClusterError) as error:
        run.trouble = Trouble("could_not_run", "steady state before", str(error))
        return
    fields = {"scenario": scenario.name, "run": run.number}
    await cluster.emit({"event": "scenario_started", "seed": run.seed, **fields})
    began = trio.current_time()
    timeout_ms = scenario.timeout_ms + cluster._patience_ms * len(cluster.brokers)  # allow for a rolling restart
    aborted: Trouble | None = None
    try:
        async with cluster._until_aborted():
            with mistakes.noting_idle_calls(run.idle_calls):
                run.trouble = await _call(scenario, cluster, timeout_ms)
    except ClusterError as error:
        aborted = Trouble("could_not_run", "story", str(error))
    finally:
        run.story_ms = round((trio.current_time() - began) * 1000, 1)
        if cluster.external and (aborted or sys.exception() is not None):
            # Its supervisor restores the cluster, and a measurement could take minutes.
            run.trouble = aborted or Trouble("could_not_run", "story", "interrupted")
        else:
            await measurement.finish()
        with _shielded(), suppress(ClusterError, AssertionError):
            status = "failed" if run.trouble else "passed"
            await cluster.emit({"event": "scenario_ended", "status": status, **fields})
            with (result.directory / "events.ndjson").open("a", encoding="utf-8") as file:
                for event in await cluster.events(since=0):
                    file.write(json.dumps({"run": run.number, **event}) + "\n")


def _shielded() -> trio.CancelScope:
    return trio.CancelScope(shield=True, deadline=trio.current_time() + CLEAN_UP_WITHIN_S)


async def _apply_settings(cluster: Cluster, settings: Mapping[str, str]) -> str:
    """Apply the settings that a scenario declares, and return a warning or "". Raise ClusterError for invalid ones."""
    if not settings:
        return ""
    of_others = (await cluster.config.get()).keys() - as_texts(settings)  # a running cluster may have invalid ones
    change = await cluster.config.set("cluster", settings)
    own = [entry for entry in change.rejected if entry["key"] not in of_others]
    reasons = {f"{entry['key']}={entry['value']}": entry["reason"] for entry in own}
    if reasons:
        what = f"the brokers reject the setting{'s' if len(reasons) > 1 else ''} {', '.join(reasons)}"
        why = "; ".join(reasons.values())
        raise ClusterError(Code.SCENARIO_BROKEN, what, why, "correct `settings` in @scenario(...)")
    return change.warning


async def _run_and_restore(result: Result, run: Run, cluster: ScenarioCluster) -> None:
    """Run the scenario on a user's cluster, and give that cluster its earlier settings and load afterwards."""
    before = await _load_of(cluster)
    journal = cluster._journal = Journal()
    try:
        await _run_story(result, run, cluster)
    finally:
        problem = f"that took longer than {CLEAN_UP_WITHIN_S:g} s"
        with _shielded():
            try:
                journal.topics.clear()  # its topics stay
                await cluster._undo(journal)
                run.warnings += journal.remarks
                if await _load_of(cluster) != before:
                    await Cluster.load(cluster, before.rate, topic=before.topic)
                problem = ""
            except (AssertionError, ClusterError) as error:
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


@contextmanager
def _opened(result: Result, run: Run, spec: ClusterSpec, arguments: Mapping[str, Any]) -> Iterator[ScenarioCluster]:
    """Yield the cluster for one run, with the scenario's topics unless it was running already."""
    if spec.is_running:
        with open_cluster(spec, ScenarioCluster, **arguments) as cluster:
            yield cluster
        return
    if spec.external:
        with external_run.prepared(result, run, spec.external, arguments) as cluster:
            yield cluster
        return
    scenario = result.scenario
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
            if run.trouble is not None:
                keep_logs(state_dir.layout(spec.options.name), result.directory / f"logs-run{run.number}")
