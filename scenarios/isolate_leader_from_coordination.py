"""A leader loses its connection to the coordination service, and keeps all others."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    topics={},
    session_timeout="900ms",
    load="200/s",
    thresholds={
        "stopped_before_ms": "min>0",
        "acked_lost": "count==0",
        "duplicates": "count==0",
    },
    metrics={"stopped_before_ms": "ms"},
    needs=["network"],
)
async def isolate_leader_from_coordination(cluster: Cluster) -> None:
    """Clients and followers still reach the leader, so it must fence itself before a new leader is elected.

    When the leader's session expires, its partition goes to another broker, and the old leader cannot be notified. So
    it stops acknowledging writes when it has not heard from the coordination service for two thirds of its session
    timeout. That is before any successor can start, whatever the network does.

    Watch for: `broker_fenced` of the old leader comes before `leader_started` of the new one.
    """
    async with cluster.cut("leader:__prober/0", "coordination") as fault:
        await cluster.recovered(fault)
        fenced = await cluster.event("broker_fenced", broker=fault.target, since=fault.seq)
        began = await cluster.event("leader_started", topic="__prober", partition=0, since=fault.seq)
        assert began["broker"] != fault.target
        cluster.metric("stopped_before_ms", (began["t_ns"] - fenced["t_ns"]) / 1e6)
    await cluster.steady(leaders=False)
    await cluster.check()
