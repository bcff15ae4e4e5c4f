"""A leader's disk is full."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    topics={},
    load="200/s",
    thresholds={"acked_lost": "count==0", "duplicates": "count==0"},
    needs=["disk"],
)
async def full_disk(cluster: Cluster) -> None:
    """A broker that cannot write shuts down, so that other brokers lead its partitions.

    A record that does not fit on the disk is rejected, and the producer retries it. The broker still has its
    connections, so it first hands over its leaderships, as in a controlled shutdown. A disk that is only slow is the
    harder case, because no write fails. Writes with acks=all then wait for the slow replica until it lags so far that
    the leader removes it from the ISR (`replica.lag.time.max.ms`).

    Watch for: producers wait briefly and lose nothing; the broker exits with code 7 and names its disk.
    """
    async with cluster.disk("leader:__prober/0", "full") as fault:
        recovery = await cluster.recovered(fault)
        assert recovery.detected_by == "goodbye"
        exited = await cluster.event("process_exited", broker=fault.target, since=fault.seq)
        assert exited["code"] == 7
    await cluster.restart(fault.target)
    await cluster.steady(leaders=False)
    await cluster.check()
