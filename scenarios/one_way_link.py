"""A broker still receives from the coordination service, but its own packets are lost."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    topics={},
    session_timeout="900ms",
    load="200/s",
    thresholds={"stopped_before_ms": "min>0", "acked_lost": "count==0", "duplicates": "count==0"},
    metrics={"stopped_before_ms": "ms"},
    needs=["network"],
)
async def one_way_link(cluster: Cluster) -> None:
    """A link fails in one direction, so the broker keeps receiving messages while its session expires.

    The broker's heartbeats are lost, but its watch events still arrive. If any message from the service counted as a
    sign of life, the broker would still act as the leader when its successor starts. So only a reply counts, because it
    proves that the service received the request.

    Watch for: the same order as when the link is cut in both directions. The old leader stops before the new one
    starts.
    """
    async with cluster.cut("leader:__prober/0", "coordination", one_way=True) as fault:
        await cluster.recovered(fault)
        fenced = await cluster.event("broker_fenced", broker=fault.target, since=fault.seq)
        began = await cluster.event("leader_started", topic="__prober", partition=0, since=fault.seq)
        cluster.metric("stopped_before_ms", (began["t_ns"] - fenced["t_ns"]) / 1e6)
    await cluster.steady(leaders=False)
    await cluster.check()
