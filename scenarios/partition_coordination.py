"""The leader of the coordination servers is cut off from the other two."""

from brokerdemo.errors import ClusterError
from brokerdemo.scenario import Cluster, scenario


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
)
async def partition_coordination(cluster: Cluster) -> None:
    """One server on one side, two on the other. Only the side with a majority may go on.

    The old leader cannot commit anything, because each change has to be on the disks of two of the three. It notices
    that no majority answers, steps down, and disconnects its clients. The other two elect a leader among themselves.
    The brokers find their way to them with the same sessions, and no partition has to move.

    Watch for: a setting is changed while the cut lasts. It comes from the new leader, and all brokers apply it.
    """
    async with cluster.cut("coordination-leader", "coordination"):
        change = None
        while change is None:
            try:
                change = await cluster.config.set("cluster", {"reassign.delay.ms": "9000"})
            except ClusterError:
                pass  # the old leader stepped down before it answered
        assert sorted(change.applied_ms) == sorted(cluster.brokers)
    await cluster.steady()
    await cluster.check()
