"""The link to one follower is slow."""

from brokerdemo.scenario import Cluster, scenario

DELAY_MS = 50


@scenario(
    brokers=3,
    topics={"demo": (3, 3)},
    load="100/s",
    thresholds={
        "write_ms": f"min>={2 * DELAY_MS}",
        "leader_moves": "max==0",
        "acked_lost": "count==0",
        "duplicates": "count==0",
    },
    metrics={"write_ms": "ms"},
    needs=["network"],
)
async def slow_follower(cluster: Cluster) -> None:
    """The slowest in-sync replica determines the latency of every write with acks=all.

    A follower with 50 ms of latency still keeps up with the leader, so it stays in the ISR. Each record then waits
    twice: for the fetch response to reach the follower, and for the next fetch request, which confirms the record.
    Kafka's remedy is replica.lag.time.max.ms: a follower that has not caught up for that long is removed from the ISR,
    and writes no longer wait for it.

    Watch for: writes take more than 100 ms instead of 3, although all brokers are healthy and the ISR is complete.
    """
    leader = cluster.leader("__prober", 0)
    follower = next(broker for broker in cluster.brokers if broker != leader)
    async with cluster.slow(follower, leader, f"{DELAY_MS}ms") as fault:
        await cluster.load("100/s")  # restarts the client, which reports the first acknowledgement of each partition
        await cluster.event("first_ack", topic="__prober", partition=0)
    checked = await cluster.event("records_checked", fault=fault.id, since=fault.seq)
    cluster.metric("write_ms", checked["unavailable_ms"])
    await cluster.steady(leaders=False)
    await cluster.check()
