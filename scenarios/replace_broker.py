"""A broker is lost for good, and a new one takes its place."""

import time

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=4,
    load="200/s",
    settings={
        "reassign.delay.ms": "500",
        "auto.replica.rebalance.enable": "true",
        "leader.imbalance.check.interval.seconds": "1",
    },
    metrics={"copy_wait_ms": "ms"},
    thresholds={
        "balanced_ms": "max<60000",
        "replica_spread": "max<=1",
        "leader_spread": "max<=1",
        "copied_bytes": "min>0",
        "unavailable_ms": "max<3000",
        "acked_lost": "count==0",
    },
    external_thresholds={"unavailable_ms": "max<30000"},
    needs=["kill", "replica_moves", "resize"],
)
async def replace_broker(cluster: Cluster, megabytes: int = 24) -> None:
    """A broker dies with its disk, the survivors take over its replicas, and a new broker then gets its share.

    Each of the two reassignments copies about a quarter of all replicas. `reassign.throttle.rate` makes them take
    longer, and leaves more of the machine to the producers. `copy_wait_ms` is their longest wait in the second one.

    Watch for: the brokers end with equal numbers of replicas and leaders, and `balanced_ms` follows the throttle.
    """
    await cluster.fill(await cluster.topic("ballast", partitions=6), megabytes=megabytes)

    fault = await cluster.kill("leader:demo/0", lose_disk=True)
    await cluster.replicated(fault, within="60s")

    await cluster.remove_broker(fault.target)
    await cluster.add_broker()
    added_ns = time.monotonic_ns()
    await cluster.steady(leaders=False)
    writes = await cluster.last_check(added_ns, within_ms=10_000)
    cluster.metric("copy_wait_ms", writes["unavailable_ms"])

    await cluster.steady()
    await cluster.check()
