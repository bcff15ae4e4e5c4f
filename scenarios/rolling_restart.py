"""All brokers are restarted one after the other, as for an upgrade."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=5,
    topics={"demo": (6, 3)},
    load="100/s",
    thresholds={
        "writable_ms": "med<1000",
        "rejoin_ms": "med<5000",
        "in_sync_ms": "med<10000",
        "offline": "count==0",
        "acked_lost": "count==0",
        "duplicates": "count==0",
    },
    external_thresholds={"writable_ms": "max<30000", "rejoin_ms": "max<180000", "in_sync_ms": "max<180000"},
    metrics={"offline": "count"},
    timeout="20m",
    needs=["restart"],
)
async def rolling_restart(cluster: Cluster) -> None:
    """Each broker hands over its leaderships, restarts, and is back in the ISR before the next one stops.

    A broker that receives SIGTERM first asks the controller to move its leaderships to other replicas. Then it closes
    its session, so its ephemeral znode is deleted at once, without a timeout. After the restart it registers with its
    old id, which its data directory proves to be its own. Waiting for full ISRs between two restarts keeps the cluster
    able to lose one more broker at any time.

    On an external cluster, give `--stop` for the controlled shutdown, unless `--restart` includes one.

    Watch for: `writable_ms` has one value for each restart, no partition is ever offline, and no record is lost.
    """
    start = await cluster.now()

    restarted = await cluster.restart("all", rolling=True, within="3m")

    assert sorted(str(restart.process) for restart in restarted) == sorted(str(broker) for broker in cluster.brokers)
    await cluster.in_sync()
    offline = [event for event in await cluster.events(since=start) if event["event"] == "partition_offline"]
    cluster.metric("offline", len(offline))
    assert not offline, f"a partition was without a leader: {offline}"
    await cluster.check()
