"""The ISR shrinks to the leader, which then loses power."""

import trio

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    topics={},
    load="200/s",
    thresholds={"acked_lost": "count==0", "duplicates": "count==0"},
    needs=["disk", "log_comparison"],
)
async def last_replica_standing(cluster: Cluster) -> None:
    """Two followers die, one after the other. Then the leader loses power, and with it every unsynced record.

    The leader is the only member of the last ISR, so Kafka before version 4 would elect it again, and the followers
    would truncate acknowledged records that they still have. Here the controller remembers when each replica left the
    ISR. It asks the replicas for their log end offsets, waits for replicas that may have more, and elects the most
    complete log. KIP-966 describes this problem.

    Watch for: the old leader returns first and is not elected; the follower that died last has every record.
    """
    leader = cluster.leader("__prober", 0)
    assert leader is not None
    early, late = (broker for broker in cluster.brokers if broker != leader)
    await cluster.recovered(await cluster.kill(early))
    await cluster.kill(late)
    await cluster.until(lambda view: view.isr("__prober", 0) == (leader,), "the leader is alone in the ISR")
    await cluster.kill(leader, power_cut=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cluster.restart, leader)
        await cluster.until(
            lambda view: late in view.topic("__prober")[0]["waiting_for"], "the partition waits for a follower"
        )
        nursery.start_soon(cluster.restart, late)
        await cluster.until(lambda view: view.leader("__prober", 0) is not None, "the partition has a leader")
        nursery.start_soon(cluster.restart, early)
    await cluster.steady(leaders=False)
    checked = await cluster.check()
    assert checked.acked > 0
