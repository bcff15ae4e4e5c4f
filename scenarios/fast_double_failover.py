"""Leadership moves twice before the first leader is back, so the three logs diverge."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    away=2,
    topics={},
    load="500/s",
    settings={"min.insync.replicas": "2"},
    thresholds={"acked_lost": "count==0", "duplicates": "count==0"},
    needs=["kill"],
)
async def fast_double_failover(cluster: Cluster) -> None:
    """A leader is killed, then its successor, each with records that the other replicas lack.

    Both were writing when they died, so the three logs end with different unacknowledged records. A returning follower
    must truncate its log where it diverges from the leader's. Log lengths do not show that point, because different
    records may have the same offsets; leader epochs do. After two leader changes one comparison of epochs is not
    enough, so the follower repeats it (KIP-279).

    Watch for: after both brokers have returned, the three logs are identical, byte for byte.
    """
    for _ in range(2):
        first = await cluster.kill("leader:__prober/0")
        await cluster.event("first_ack", topic="__prober", partition=0, since=first.seq)
        second = await cluster.kill("leader:__prober/0")
        await cluster.event("writes_refused", since=second.seq)
        await cluster.restart(f"{first.target},{second.target}")
        await cluster.steady(leaders=False)
        await cluster.check()
