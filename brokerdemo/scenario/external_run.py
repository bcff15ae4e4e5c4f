"""What differs when a scenario runs on an external cluster: its thresholds, its setup and the report of its cleanup."""

import json
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, cast

import trio

from brokerdemo.broker.settings.assignments import as_texts
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.external import dry_run, journal, requirements
from brokerdemo.cluster.external.commands import ExternalOptions, only_here
from brokerdemo.cluster.external.drill_report import DrillReport
from brokerdemo.cluster.external.journal import NotRestored
from brokerdemo.cluster.external.supervisor import InterruptedUnrestored, Needs, new_journal
from brokerdemo.cluster.replies import ExternalStatus
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.result import SCHEMA, Result
from brokerdemo.scenario.run import Run
from brokerdemo.scenario.scenario_cluster import ScenarioCluster
from brokerdemo.scenario.thresholds import Threshold
from brokerdemo.scenario.variants import varies_topics
from brokerdemo.testing.harness.control.cluster_spec import ClusterSpec, open_cluster

_POSSIBLE_ANYWHERE = (
    "brokers",
    "topics",
    "session_timeout_ms",
    "certificates",
    "load_per_s",
    "coordination",
    "seed",
    "kafka_version",
    "like_kafka",
)
"""The `up_fields` with which a scenario still runs on an external cluster. Its report names those not applied."""


def split_thresholds(scenario: Scenario) -> tuple[tuple[Threshold, ...], tuple[Threshold, ...]]:
    """Return the thresholds that are judged with Kafka's timing, and those that `external_thresholds` replaces."""
    local = [t for t in scenario.thresholds if t not in scenario.external_thresholds]
    skipped = tuple(t for t in local if t.name in scenario.replaced_externally)
    return (*scenario.external_thresholds, *(t for t in local if t not in skipped)), skipped


def last_result(external: ExternalOptions, scenario: Scenario, directory: Path) -> Mapping[str, Any]:
    """Return the latest result that has passed for this scenario on this external cluster, or `{}`."""
    places = [directory, *sorted((state_dir.home() / "runs").glob(f"{scenario.name}-*"), reverse=True)]
    wanted = (scenario.variant, external.bootstrap)
    for place in places:
        try:
            result = json.loads((place / "result.json").read_text(encoding="utf-8"))
        except OSError, ValueError:
            continue
        if (result.get("schema"), result.get("name")) != (SCHEMA, scenario.name):
            continue
        is_same = (result.get("variant", {}), result["environment"].get("bootstrap")) == wanted
        if is_same and result["status"] == "passed" and result["metrics"]:
            return dict(result)
    return {}


def _why_impossible(scenario: Scenario, options: ExternalOptions) -> ClusterError | None:
    of_groups = [requirements.GROUP_METRICS for threshold in scenario.thresholds if threshold.group]
    if error := requirements.why_impossible([*scenario.needs, *of_groups], options):
        return error
    further = [name for name in scenario.up_fields if name not in _POSSIBLE_ANYWHERE]
    return only_here(f"the option {', '.join(further)}") if further else None


def _needs_of(scenario: Scenario) -> Needs:
    return Needs(
        brokers=max([1 + scenario.away, *(topic.rf for topic in scenario.topics)]),
        away=scenario.away,
        controller=requirements.CONTROLLER in scenario.needs,
    )


def foresee(scenario: Scenario, options: ExternalOptions, runs: int | None = None) -> dry_run.DryRun:
    """Return what a run of this scenario would find, without calling its function or changing the cluster."""
    declared = dry_run.Declared(
        runs=runs or scenario.repeat,
        topics=scenario.topics,
        settings=as_texts(scenario.settings),
        load_per_s=scenario.load_per_s,
        readers=scenario.readers,
    )
    result = trio.run(dry_run.inspect, options, _needs_of(scenario), declared)
    if error := _why_impossible(scenario, options):
        result["refused"], result["refusals"] = str(error), [str(error), *result["refusals"]]
    return result


@contextmanager
def prepared(
    result: Result, run: Run, options: ExternalOptions, arguments: Mapping[str, Any]
) -> Iterator[ScenarioCluster]:
    """Supervise an external cluster for one run, create the scenario's topics, and yield the cluster."""
    scenario = result.scenario

    def keep(report: DrillReport) -> None:
        run.drill = report
        result.environment["session_timeout_ms"] = report["session_timeout_ms"]
        run.warnings += [] if report["after"] is None else report["after"]["may_still_stop"]

    if error := _why_impossible(scenario, options):
        raise error
    name = f"external-{os.getpid()}-{run.number}"
    spec, needs = ClusterSpec(UpOptions(name=name, seed=run.seed), options), _needs_of(scenario)
    file = new_journal(name, result.directory.absolute() / "result.json")
    # While result.json names the journal, the supervisor copies the journal's record into it.
    result.environment["journal"] = str(file.path)
    result.write()
    try:
        with open_cluster(spec, ScenarioCluster, needs, keep, file, **arguments) as cluster:
            client = ControlClient(state_dir.layout(name).socket_path)
            _create_topics(scenario, client)
            status = _status(client)
            result.environment["brokers"] = len(status["brokers"])
            result.environment["certificates"] = False
            result.environment["not_applied"] = list(_not_applied(scenario, status))
            try:
                yield cluster
            finally:
                with suppress(ClusterError):
                    status = _status(client)
                    run.warnings += status["warnings"]
                    run.harm = status["harm"]
    except (NotRestored, InterruptedUnrestored) as not_restored:
        result.not_restored = str(not_restored)
        raise
    finally:
        del result.environment["journal"]
        with journal.locked(result.directory):
            result.write()


def _status(client: ControlClient) -> ExternalStatus:
    return cast("ExternalStatus", client.call(verbs.status()))


def _create_topics(scenario: Scenario, client: ControlClient) -> None:
    for topic in scenario.topics:
        try:
            client.call(verbs.topics_create(name=topic.name, partitions=topic.partitions, rf=topic.rf))
        except ClusterError as error:
            # An existing topic is reused, and not deleted afterwards. It would be the same in every variant.
            if error.code != Code.CONFLICT or varies_topics(scenario):
                raise


def _not_applied(scenario: Scenario, status: ExternalStatus) -> Iterator[str]:
    """Yield the arguments of `@scenario` that describe another cluster than this one."""
    if scenario.brokers != len(status["brokers"]):
        yield f"brokers={scenario.brokers} (it has {len(status['brokers'])})"
    usual = UpOptions(like_kafka=scenario.like_kafka)
    if scenario.session_timeout_ms not in (usual.session_timeout_ms, status["session_timeout_ms"]):
        yield f"session_timeout={scenario.session_timeout_ms}ms"
    if scenario.coordination != usual.coordination:
        yield f"coordination={scenario.coordination}"
    if "kafka_version" in scenario.up_fields:
        yield f"kafka_version={scenario.kafka_version}"
    existing = {topic["name"]: topic["partitions"] for topic in (*status["topics"], *status["internal_topics"])}
    for topic in scenario.topics:
        partitions, rf = len(existing[topic.name]), len(existing[topic.name][0]["replicas"])
        if (partitions, rf) != (topic.partitions, topic.rf):
            yield f"topic {topic.name} {topic.partitions}x{topic.rf} (it exists as {partitions}x{rf})"
