"""A leader is killed while a client writes, and the outage is measured at the client."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=5,
    load="200/s",
    # The limit leaves room for a busy machine, and is still below the session timeout.
    thresholds={"first_ack_ms": "med<1000", "acked_lost": "count==0", "duplicates": "count==0"},
    external_thresholds={"writable_ms": "max<30000", "first_ack_ms": "max<30000"},
    repeat=3,
    needs=["kill"],
)
async def kill_leader_under_load(cluster: Cluster) -> None:
    """A client writes 200 records a second with acks=all, and the leader of a partition is killed.

    The client's connection breaks at once, but no broker can accept its records until another replica is elected. It
    refreshes its metadata from the other brokers, and retries the unacknowledged records. A record may have reached the
    followers before the leader died: the new leader recognises its producer id and sequence number, and stores it once.

    Watch for: the first acknowledgement comes a few milliseconds after the election, and no record is lost or
    duplicated.
    """
    fault = await cluster.kill("leader:__prober/0")
    recovery = await cluster.writable(fault)
    assert recovery.first_ack_ms is not None
    assert recovery.first_ack_ms >= recovery.serving_ms

    await cluster.restart(fault.target)
    await cluster.steady(leaders=False)
    await cluster.check()
