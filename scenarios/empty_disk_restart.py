"""A broker restarts with an empty disk."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    topics={},
    load="200/s",
    thresholds={"acked_lost": "count==0", "duplicates": "count==0"},
    needs=["disk"],
)
async def empty_disk_restart(cluster: Cluster) -> None:
    """A leader's disk is replaced. The empty replica must not be elected, or all records would be lost.

    If the broker restarted quickly with an empty disk and were still in the ISR, it could be elected, and the followers
    would truncate their logs to match it. So ISR membership belongs to one incarnation of a broker. The new incarnation
    has to copy the whole log before it joins the ISR again (KIP-903).

    Watch for: every record is still there, also on the replaced disk.
    """
    for broker in cluster.brokers:
        await cluster.restart(broker, clean=True)
        await cluster.steady(leaders=False)
    checked = await cluster.check()
    assert checked.acked > 0
