"""The leader of the coordination ensemble is cut off from the other two servers."""

from brokerdemo.scenario import Cluster, ClusterError, scenario


@scenario(
    brokers=3,
    coordination=3,
    topics={"demo": (3, 3)},
    session_timeout="6s",
    load="200/s",
    thresholds={
        "registrations": "max==0",
        "leader_moves": "max==0",
        "acked_lost": "count==0",
        "duplicates": "count==0",
    },
    needs=["network", "coordination"],
)
async def partition_coordination(cluster: Cluster) -> None:
    """A network partition separates one coordination server from the other two. Only the majority may continue.

    The old leader cannot commit, because each change has to be on the disks of two of the three servers. It notices
    that it has lost its quorum, steps down, and disconnects its clients. The other two elect a new leader. The brokers
    reconnect to them with the same sessions, so no partition changes its leader.

    Watch for: a setting is changed during the cut. The new leader commits it, and all brokers apply it.
    """
    async with cluster.cut("coordination-leader", "coordination"):
        change = None
        while change is None:
            try:
                change = await cluster.config.set("cluster", {"reassign.delay.ms": "9000"})
            except ClusterError:
                pass  # the old leader stepped down before it answered
        assert sorted(change.applied_ms) == sorted(cluster.brokers)
    await cluster.steady(leaders=False)
    await cluster.check()
