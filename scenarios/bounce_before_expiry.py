"""A broker is killed and restarts before its session expires."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    topics={},
    session_timeout="6s",
    certificates=False,
    load="200/s",
    thresholds={"acked_lost": "count==0", "duplicates": "count==0"},
    external_thresholds={"writable_ms": "max<30000"},
    metrics={"back_ms": "ms"},
    needs=["kill"],
)
async def bounce_before_expiry(cluster: Cluster) -> None:
    """A leader restarts before its death is detected, and must not be mistaken for its previous incarnation.

    Without death certificates, the session of a killed broker lives on for 6 s, and the broker is back within one
    second. Its znode never appears to be missing, but the new process has lost the old one's memory: its high
    watermarks and its followers' offsets. So it registers again. The znode gets a new czxid, from which the controller
    recognises a new incarnation, and its partitions get a new leader epoch.

    Watch for: writes continue long before the old process's session would have expired.
    """
    fault = await cluster.kill("leader:__prober/0")
    (restarted,) = await cluster.restart(fault.target)
    # An external cluster does not report why a broker was lost. Like Kafka, a restart waits for the session's end.
    if not (cluster.external or cluster.like_kafka):
        await cluster.event("broker_lost", broker=fault.target, by="bounced", since=fault.seq)
    await cluster.steady(leaders=False)
    assert restarted.in_sync_ms is not None
    cluster.metric("back_ms", restarted.in_sync_ms)
    await cluster.recovered(fault)
    await cluster.check()
