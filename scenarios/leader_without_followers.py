"""A leader is cut off from its followers only."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    topics={"demo": (3, 3)},
    load="200/s",
    settings={"replica.lag.time.max.ms": "400", "min.insync.replicas": "2"},
    thresholds={"leader_moves": "max==0", "acked_lost": "count==0", "duplicates": "count==0"},
    needs=["network"],
)
async def leader_without_followers(cluster: Cluster) -> None:
    """All brokers are alive, but the leader cannot reach its followers. Writes with acks=all wait, then fail.

    The followers cannot fetch, so no record reaches all in-sync replicas, and none is acknowledged. After
    replica.lag.time.max.ms the leader removes the followers from the ISR. It could then continue alone, with the only
    copy on its disk, but min.insync.replicas=2 forbids that: clients get NOT_ENOUGH_REPLICAS.

    Watch for: no election. The controller sees three live brokers and has no reason to act.
    """
    leader = cluster.leader("__prober", 0)
    others = ",".join(str(broker) for broker in cluster.brokers if broker != leader)
    async with cluster.cut(leader, others) as fault:
        await cluster.event("isr_changed", topic="__prober", partition=0, isr=[[leader]], since=fault.seq)
        await cluster.event("writes_refused", topic="__prober", partition=0, since=fault.seq)
    await cluster.steady(leaders=False)
    await cluster.check()
