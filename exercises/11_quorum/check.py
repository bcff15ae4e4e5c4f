"""Sets up three coordination servers: the second has missed the last write, and the third stays paused."""

from typing import Any

import coordination
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.exercise.judge import Trial
from brokerdemo.exercise.texts import Failed
from brokerdemo.scenario import Cluster, NotInTime

CLUSTER = UpOptions(brokers=1, coordination=3, topics=())
ZNODE, VALUE = "/last-write", b"server 2 has missed this"


def servers(cluster: Cluster) -> dict[str, dict[str, Any]]:
    """Return the state and role of each coordination server, by its number."""
    members = cluster.view.status["coordination"]["members"]
    return {name.rpartition(":")[2]: member for name, member in members.items()}


def leader_of(cluster: Cluster) -> str | None:
    """Return the number of the live coordination server that is the leader, or None."""
    roles = {number: server.get("role") for number, server in servers(cluster).items() if server["state"] == "live"}
    return next((number for number, role in roles.items() if role == "leader"), None)


async def set_up(cluster: Cluster) -> None:
    await cluster.steady(leaders=False)
    # Cut server 2 off before pausing it. Otherwise it would find the write in its socket when it resumes.
    cut = await cluster.begin("cut", "coordination:2")
    await cluster.event("coordination_looking", process="coordination:2", within="20s")
    await cluster.pause("coordination:2")
    await cluster.end(cut)
    async with coordination.connect(cluster.zookeeper) as zk:
        await zk.create(ZNODE, VALUE)
    await cluster.pause("coordination:3")


async def check(trial: Trial) -> dict[str, Any]:
    cluster = trial.cluster
    await cluster.refresh()
    live = [number for number, server in servers(cluster).items() if server["state"] == "live"]
    if "3" in live:
        raise Failed("third")
    if len(live) < 2:
        raise Failed("no_quorum")
    try:
        # A server may first try to reach the paused one, for as long as ZooKeeper's `initLimit`.
        await cluster.until(lambda: leader_of(cluster) is not None, "a leader", within="40s")
    except NotInTime:
        raise Failed("no_quorum") from None
    async with coordination.connect(cluster.zookeeper, connect_timeout_ms=40_000) as zk:
        if not await zk.exists(ZNODE):
            raise Failed("lost")
        value, _stat = await zk.get(ZNODE)
    return {"leader": leader_of(cluster), "value": value.decode(errors="replace")}
