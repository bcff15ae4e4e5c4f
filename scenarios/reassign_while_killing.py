"""Replicas are reassigned while brokers are killed."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=5,
    away=2,
    topics={},
    load="200/s",
    settings={"reassign.delay.ms": "0"},
    thresholds={"acked_lost": "count==0", "duplicates": "count==0"},
    needs=["kill", "replica_moves"],
)
async def reassign_while_killing(cluster: Cluster) -> None:
    """A broker dies and its replicas are reassigned. A second broker dies while they are being copied.

    With reassign.delay.ms=0 the controller replaces the replicas of a dead broker at once. A new replica first copies
    the log and joins the ISR; only then is the old one removed from the assignment. So a reassignment never reduces the
    number of copies, and if its target dies, the replicas are assigned to another broker.

    Watch for: partitions are briefly under-replicated, and no acknowledged record is lost.
    """
    first = await cluster.kill("leader:__prober/0")
    await cluster.event("assignment_planned", since=first.seq)
    second = await cluster.kill("random")
    await cluster.recovered(first)
    await cluster.recovered(second)
    await cluster.until(lambda view: not view.not_in_sync(), "the copies to be in sync", within="90s")

    await cluster.restart(f"{first.target},{second.target}")
    await cluster.steady(leaders=False)
    await cluster.check()
