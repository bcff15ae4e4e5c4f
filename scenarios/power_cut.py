"""All brokers lose power at once, with flush.messages=1."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    topics={},
    load="200/s",
    thresholds={"acked_lost": "count==0", "duplicates": "count==0"},
    needs=["disk"],
)
async def power_cut(cluster: Cluster) -> None:
    """Replication does not help when all replicas lose their page caches together. Only fsync does.

    With `flush.messages=1` and `acks=all`, a record is acknowledged when every in-sync replica has synced it. After the
    power cut each broker recovers its logs, which may end in the middle of a batch, and the replica with the most
    complete log is elected.

    Watch for: no record is lost. Without the setting, `brokerdemo timeline` counts the lost records after the restart.
    """
    await cluster.configure("topic:__prober", {"flush.messages": "1"})
    before = await cluster.check()  # its writes are acknowledged after a sync, which covers all earlier records
    await cluster.kill_together("all", power_cut=True)
    await cluster.restart("all")
    await cluster.steady(leaders=False)
    after = await cluster.check()
    assert after.acked > before.acked > 0
