"""A member of a consumer group is killed, and another one takes its place."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    load="200/s",
    readers=3,
    thresholds={"delivery_ms": "max<15000", "caught_up_ms": "max<15000"},
    external_thresholds={"delivery_ms": "max<60000", "caught_up_ms": "max<60000"},
)
async def kill_consumer(cluster: Cluster, is_replaced: bool = True) -> None:
    """One of three consumers crashes, and a new one starts at once, as under an orchestrator.

    The coordinator cannot tell a dead member from a slow one, so its partitions wait for its session timeout. With the
    classic protocol, the new member begins a rebalance that waits for the dead one too, and all members stop reading.
    With `--vary group-protocol=consumer` the others read on, as they do with `--vary is_replaced=false`.

    Watch for: the median of `delivery_ms`, and `peak_lag`. `read_again` is what the dead member had not committed.
    """
    await cluster.readers.kill()
    if is_replaced:
        await cluster.readers.add()
    await cluster.readers.caught_up()
    await cluster.check()
