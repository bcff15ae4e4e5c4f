"""A broker is lost for good, and the controller reassigns its replicas."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=4,
    load="100/s",
    settings={"reassign.delay.ms": "1000"},
    thresholds={"writable_ms": "max<2000", "replicated_ms": ["min>1000", "max<10000"], "acked_lost": "count==0"},
    external_thresholds={"writable_ms": "max<30000", "replicated_ms": "max<60000"},
    needs=["kill", "replica_moves"],
)
async def lose_broker(cluster: Cluster) -> None:
    """A broker is killed and never returns, so the recovery passes all three of its moments.

    New leaders serve within milliseconds, and clients can write again. The partitions then have one replica too few.
    After `reassign.delay.ms` the controller gives each a new replica on another broker. When that has copied the log,
    all replicas are in sync again.

    Watch for: `writable_ms` is far below the delay, and `replicated_ms` is a little above it.
    """
    fault = await cluster.kill("leader:demo/0")
    await cluster.replicated(fault)

    for partition in range(6):
        assert fault.target not in cluster.view.replicas("demo", partition)
        assert len(cluster.isr("demo", partition)) == 3
    await cluster.check()
