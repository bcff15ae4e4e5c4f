"""All brokers die, and the first one to return has an empty disk."""

import trio

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    topics={},
    load="200/s",
    thresholds={"acked_lost": "count==0", "duplicates": "count==0"},
    needs=["disk", "log_comparison"],
)
async def lost_disk(cluster: Cluster) -> None:
    """The only live replica is empty but still listed in the ISR. It must not be elected.

    If it became the leader, the two complete replicas would truncate their logs to match it when they return. So a
    returning broker has to prove that it still has its previous data directory, with all of its records. Without that
    proof the partition stays offline. The first member of the last ISR that has the proof is elected at once.

    Watch for: `status` names the brokers that the partition waits for, and every record is still there afterwards.
    """
    first, *others = cluster.isr("__prober", 0)
    for broker in others:
        await cluster.pause(broker)  # so that no controller can shrink the ISR between the kills
    await cluster.kill(first, lose_disk=True)
    await cluster.kill_together(*others)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cluster.restart, first)
        await cluster.until(
            lambda view: set(view.topic("__prober")[0]["waiting_for"]) == set(others),
            "the partition waits for the two complete replicas",
        )
        for broker in others:
            nursery.start_soon(cluster.restart, broker)
    await cluster.steady(leaders=False)
    checked = await cluster.check()
    assert checked.acked > 0
