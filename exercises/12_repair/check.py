"""Injects one of four faults, chosen by the seed, and checks that it is repaired without restarting healthy brokers."""

from typing import Any

from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.exercise.judge import Trial
from brokerdemo.exercise.texts import Failed
from brokerdemo.scenario import Cluster, NotInTime

CLUSTER = UpOptions(brokers=4, load_per_s=100, hides_faults=True)
FAULTS = ("dead", "hangs", "cut", "disk")


async def set_up(cluster: Cluster) -> None:
    await cluster.steady(leaders=False)
    # Remove a lagging follower from the ISR quickly, and do not reassign its replicas.
    await cluster.config.set("cluster", {"replica.lag.time.max.ms": "1000", "reassign.delay.ms": "3600000"})
    match cluster.random.choice(FAULTS):
        case "dead":
            await cluster.kill("follower:demo/0")
        case "hangs":
            await cluster.pause("follower:demo/0")
        case "cut":
            await cluster.begin("cut", "follower:demo/0", peers="leader:demo/0")
        case "disk":
            await cluster.begin("disk", "follower:demo/0", kind="full")
    await cluster.until(lambda view: len(view.isr("demo", 0)) < 3, "a follower to fall behind")


async def check(trial: Trial) -> dict[str, Any]:
    cluster = trial.cluster
    events = await cluster.events(since=0)
    fault = next(event for event in events if event["event"] == "fault_injected")
    broken = fault["broker"]
    for event in events:
        if event["event"] == "process_exited" and event.get("broker", broken) != broken:
            raise Failed("interrupted", broker=event["broker"])
    try:
        await cluster.steady(leaders=False)
    except NotInTime as late:
        raise Failed("not_whole", missing=late.waited_for) from None
    healed = {event["fault"] for event in await cluster.events(since=0) if event["event"] == "fault_healed"}
    if "signal" not in fault and fault["fault"] not in healed:
        raise Failed("cause_left")
    return {"acked": (await cluster.check()).acked}
