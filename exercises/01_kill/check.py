"""Checks that the student has killed a leader, and compares the outage with and without death certificates."""

import os
from dataclasses import replace
from typing import Any

from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.plurals import plural
from brokerdemo.exercise.judge import Trial, own_cluster
from brokerdemo.exercise.texts import Failed
from brokerdemo.scenario import Cluster

CLUSTER = UpOptions(brokers=5, load_per_s=100, certificates=False)


async def check(trial: Trial) -> dict[str, Any]:
    kills = [
        event
        for event in await trial.cluster.events(since=0)
        if event["event"] == "fault_injected" and event.get("signal") == "KILL" and event.get("led")
    ]
    if not kills:
        raise Failed("not_killed")
    fault = await measured(trial.cluster, kills[-1]["fault"])
    if fault["acked_lost"]:
        raise Failed("lost", lost=plural(fault["acked_lost"], "acknowledged record"))
    trial.report("for comparison, a leader is killed in a cluster whose supervisor reports deaths")
    options = replace(CLUSTER, name=f"supervised-{os.getpid()}", certificates=True, base_port=0)
    with own_cluster(options, trial.rng) as supervised:
        await supervised.event("first_ack", since=0, within="60s")
        reported = await measured(supervised, (await supervised.kill("leader:demo/0")).id)
    waits = {"waited_ms": f"{fault['unavailable_ms']:.0f}", "supervised_ms": f"{reported['unavailable_ms']:.0f}"}
    return {"broker": fault["target"], "acked": fault["acked"], **waits}


async def measured(cluster: Cluster, fault: str) -> Any:
    await cluster.event("records_checked", fault=fault, since=0, within="60s")
    return await cluster.timeline(fault)
