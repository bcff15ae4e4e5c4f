"""Two of three replicas are killed, and the cluster rejects writes rather than risk losing them."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    away=2,
    topics={},
    load="100/s",
    settings={"min.insync.replicas": "2"},
    thresholds={"acked_lost": "count==0", "duplicates": "count==0"},
    needs=["kill"],
)
async def kill_two_brokers(cluster: Cluster) -> None:
    """With one replica left in the ISR, min.insync.replicas=2 is not met, and writes with acks=all are rejected.

    The last broker is still the leader, and consumers can read from it. It could accept records too, but its disk would
    hold the only copy. So it responds with NOT_ENOUGH_REPLICAS, and the client retries. Writes continue when the other
    brokers have returned and caught up.

    Watch for: `writes_refused` while two brokers are down, then acknowledgements again, and no lost records.
    """
    first, second, _last = cluster.brokers
    await cluster.recovered(await cluster.kill(first))
    start = await cluster.now()
    await cluster.kill(second)
    rejected = await cluster.event("writes_refused", since=start)
    assert rejected["error"].startswith("NOT_ENOUGH_REPLICAS")

    start = await cluster.now()
    await cluster.restart(f"{first},{second}")
    await cluster.event("first_ack", since=start)
    await cluster.steady(leaders=False)
    await cluster.check()
