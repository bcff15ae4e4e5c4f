"""A bit flips in a leader's log."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    topics={},
    load="200/s",
    thresholds={"repair_ms": "med<6000", "acked_lost": "count==0", "duplicates": "count==0"},
    needs=["disk", "scrub"],
)
async def damaged_log(cluster: Cluster) -> None:
    """A leader finds a damaged record in its log, hands the partition over, and copies the record from a follower.

    A disk can return wrong bytes without an error. Each record batch has a checksum, which the broker verifies when it
    serves the batch, and in a background scrub that visits each small log every 2 s. The damaged replica leaves the ISR
    of that one partition, and returns once its log is whole. Apache Kafka has no scrub, and would serve the batch.

    Watch for: most of `repair_ms` is the wait for the scrub. The broker keeps running, and no record is lost.
    """
    async with cluster.disk("leader:__prober/0", "corrupt", what="record") as fault:
        recovery = await cluster.replicated(fault)
    assert recovery.repair_ms > 0
    stages = recovery.raw["log_repair"]
    assert stages["new_leader"] not in (None, fault.target)
    assert stages["sources"]
    await cluster.steady(leaders=False)
    await cluster.check()
