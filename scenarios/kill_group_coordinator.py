"""The coordinator of a consumer group is killed while the group reads."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    load="200/s",
    readers=3,
    thresholds={"caught_up_ms": "med<1000", "read_again": "count==0"},
    external_thresholds={"caught_up_ms": "max<30000"},
    repeat=3,
    needs=["kill"],
)
async def kill_group_coordinator(cluster: Cluster) -> None:
    """Three consumers read a load, and the broker that coordinates their group is killed.

    The next leader of the group's partition of `__consumer_offsets` loads the members and their offsets from its log.
    The consumers find it before their sessions expire, so there is no rebalance. They keep fetching meanwhile, and wait
    only for the partitions that the same broker led.

    Watch for: the readers catch up as soon as clients can write, and they read nothing twice.
    """
    fault = await cluster.kill(f"coordinator:{cluster.readers.group}")
    await cluster.writable(fault)
    await cluster.restart(fault.target)
    await cluster.in_sync()
    await cluster.readers.caught_up()
    await cluster.check()
