"""One random fault under load. With `--for`, one fault follows another on the same cluster."""

from typing import Literal

import trio

from brokerdemo.faults.kinds import KINDS, Corruption
from brokerdemo.scenario import Cluster, scenario
from brokerdemo.scenario.declare import unlike_kafka

CHOICES = {kind.group: kind for kind in KINDS.values() if kind.is_soaked}
Kind = Literal[*CHOICES]


@scenario(brokers=5, load="100/s", thresholds={"acked_lost": "count==0", "duplicates": "count==0"}, needs=["kill"])
async def soak(
    cluster: Cluster, kinds: tuple[Kind, ...] = ("kill", "terminate", "pause", "cut"), quiet_s: float = 1.0
) -> None:
    """A random leader is killed, shut down, paused or cut off while a client writes, and then comes back.

    Run it with `--for 5m`. The cluster is healed and the records are read back after each fault, so each fault meets a
    steady cluster that has lived through all the earlier ones. `--vary kinds=power-cut+lose-disk+corrupt` chooses
    other kinds, and `--vary quiet_s=5` leaves more time between two faults. On an external cluster, choose among
    `kill`, `terminate` and `pause`.

    Watch for: a kill or a shutdown costs milliseconds, while a pause or a cut costs the session timeout. No kind loses
    a record, and a late fault takes no longer than an early one.
    """
    needs = ["scrub"] if Corruption.group in kinds else []
    if cluster.like_kafka and (error := unlike_kafka("the kind corrupt", needs)):
        raise error
    await trio.sleep(quiet_s)  # healthy time between two faults, and not a wait for an event
    kind = CHOICES[cluster.random.choice(kinds)]()
    has_demo = any(topic["name"] == "demo" for topic in cluster.view.status["topics"])  # that of `--on` may lack it
    # Only the prober's topic has records to damage.
    topic = "demo" if has_demo and not isinstance(kind, Corruption) else "__prober"
    leader = f"leader:{topic}/{cluster.random.randrange(len(cluster.view.topic(topic)))}"
    (fault,) = await cluster.begin(kind.key, leader)
    await cluster.writable(fault)
    if kind.pauses:
        await cluster.resume(fault.target)
    elif kind.is_lasting:
        await cluster.end((fault,))
    if kind.ends_process:
        await cluster.restart(fault.target)
    await cluster.replicated(fault)
