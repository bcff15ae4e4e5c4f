"""Runs a certification on a new cluster, on an external one, or on the cluster of a test."""

import json
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from brokerdemo.certify.counted_run import CountedRun
from brokerdemo.certify.faults import TITLES as TITLES
from brokerdemo.certify.options import CertifyOptions as CertifyOptions
from brokerdemo.certify.outcome import Outcome as Outcome
from brokerdemo.certify.run import DRILL_FILE, Run
from brokerdemo.certify.run import OUTPUT as OUTPUT
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.errors import ClusterError, Code, cause
from brokerdemo.external import drill_report, notices
from brokerdemo.external.commands import PATIENCE_MS
from brokerdemo.external.supervisor import Needs, supervised
from brokerdemo.harness.control.cluster import Cluster
from brokerdemo.harness.control.fresh_cluster import fresh_cluster
from brokerdemo.harness.observation.waiting import run_in_real_time
from brokerdemo.harness.programs.program import Program as Program
from brokerdemo.harness.programs.run_variables import RunVariables
from brokerdemo.judge.matching import UnknownFieldError
from brokerdemo.settings.like_kafka import patience_ms
from coordination.exception_groups import first_leaf

SCHEMA = "brokerdemo.certification/1"
Notify = Callable[[Outcome], None]


def certify(options: CertifyOptions, directory: Path, notify: Notify) -> list[Outcome]:
    """Run the program through the faults, and call `notify` with the outcome of each.

    On an external cluster, the record of what was done to it is saved as `DRILL_FILE`, however the run ends.

    The program's output, its requests and the cluster's events are saved in `directory`. Raises ClusterError with
    `Code.USAGE` if the program cannot be started or an expectation is wrong, and with `Code.SCENARIO_BROKEN` if the
    program does not work without a fault.
    """

    def report(drill: drill_report.DrillReport) -> None:
        with suppress(OSError):  # that must not hide what the run has left
            (directory / DRILL_FILE).write_text(json.dumps(drill, indent=1) + "\n", encoding="utf-8")
        if drill["stops"]:
            notices.say("\n".join(drill_report.lines([drill])))

    name = f"certify-{os.getpid()}"
    client = AsyncControlClient(state_dir.layout(name).socket_path)
    if options.external:
        cluster = Cluster(client, patience_ms=PATIENCE_MS, client_settings=options.external.client_settings)
        with supervised(options.external, Needs(brokers=max(one.rf for one in options.topics)), name, 0, report):
            return certify_on(cluster, options, directory, notify, RunVariables())
    up = replace(
        options.listeners, name=name, brokers=options.brokers, topics=options.topics, base_port=0, certifies=True
    )
    with fresh_cluster(up):
        cluster = Cluster(client, patience_ms=patience_ms(up.session_timeout_ms))
        return certify_on(cluster, options, directory, notify, RunVariables())


def certify_on(
    cluster: Cluster, options: CertifyOptions, directory: Path, notify: Notify, variables: RunVariables
) -> list[Outcome]:
    """Do what `certify` does, on a running cluster. Unless that is external, it must have the topics already."""
    directory.mkdir(parents=True, exist_ok=True)
    if options.external:
        run_in_real_time(_create_topics, cluster, options)
    run = (CountedRun if options.is_counted else Run)(cluster, options, directory, variables)
    try:
        return run_in_real_time(run.run, notify)
    except BaseExceptionGroup as group:
        if isinstance(error := first_leaf(group), UnknownFieldError):
            raise ClusterError(Code.USAGE, str(error), "", "correct --id-field, or leave it out") from None
        raise cause(group) or error from None


async def _create_topics(cluster: Cluster, options: CertifyOptions) -> None:
    """Create the run's topics on an external cluster. Raise ClusterError if one exists, because it is not ours."""
    existing = {topic["name"] for topic in (await cluster.refresh()).status["topics"]}
    if taken := [topic.name for topic in options.topics if topic.name in existing]:
        raise ClusterError(
            Code.CONFLICT, f"the cluster already has the topic {', '.join(taken)}",
            "certify writes only to topics that it has created, and deletes them afterwards",
            f"point the service at new topics, such as certify-{taken[0]}, and name those",
        )  # fmt: skip
    for topic in options.topics:
        await cluster.create_topic(topic.name, partitions=topic.partitions, rf=topic.rf)
