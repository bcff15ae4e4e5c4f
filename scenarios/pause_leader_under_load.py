"""A leader is paused for longer than its session timeout, and resumes as a zombie."""

from brokerdemo.scenario import Cluster, scenario

SESSION_TIMEOUT_MS = 800


@scenario(
    brokers=5,
    session_timeout=f"{SESSION_TIMEOUT_MS}ms",
    load="200/s",
    thresholds={
        "unavailable_ms": f"min>{SESSION_TIMEOUT_MS / 2}",
        "acked_lost": "count==0",
        "duplicates": "count==0",
    },
    external_thresholds={"writable_ms": "max<30000"},
    needs=["pause"],
)
async def pause_leader_under_load(cluster: Cluster) -> None:
    """A paused leader blocks its clients for the session timeout, and must not acknowledge writes when it resumes.

    Nothing proves that a paused process is dead, so its partitions get new leaders only when its session expires. The
    client still has requests in flight to the old leader. When that broker resumes, it reads those requests from its
    sockets and briefly believes that it is the leader. It cannot acknowledge them: its followers now fetch from the new
    leader, so its high watermark does not advance, and its leader epoch is stale.

    Watch for: writes wait for about the session timeout; each record is stored once, by the new leader.
    """
    async with cluster.paused("leader:__prober/0") as fault:
        recovery = await cluster.writable(fault)
        assert recovery.detected_by == "session_timeout" or cluster.external
    await cluster.event("broker_registered", broker=fault.target, since=fault.seq)
    await cluster.steady(leaders=False)
    await cluster.check()
