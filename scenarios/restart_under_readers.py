"""All brokers are restarted one after the other, while a consumer group reads."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    load="200/s",
    readers=3,
    thresholds={"delivery_ms": "p(99)<2000", "caught_up_ms": "med<1000", "read_again": "count==0"},
    external_thresholds={"delivery_ms": "p(99)<30000", "caught_up_ms": "max<30000"},
    timeout="20m",
    needs=["restart"],
)
async def restart_under_readers(cluster: Cluster) -> None:
    """Three consumers read a load during a rolling restart, which moves every leader and the group's coordinator.

    This is `rolling_restart` as the consumers see it. A broker hands over its partitions before it stops, so they only
    have to ask for the new leaders. A new coordinator loads the group from its log, so the members keep their
    partitions, and a commit that has failed meanwhile is made up for by the next one.

    Watch for: `caught_up_ms` has one value for each restart, and no record is read twice.
    """
    await cluster.restart("all", rolling=True, within="3m")
    await cluster.readers.caught_up()
    await cluster.check()
