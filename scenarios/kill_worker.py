"""A broker that is not the controller is killed: the most common failure."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=5,
    topics={"demo": (6, 3)},
    # The limit leaves room for a busy machine, and is still below the session timeout.
    thresholds={"writable_ms": "med<1000", "elect_ms": "max==0"},
    external_thresholds={"writable_ms": "max<30000"},
    repeat=3,
    needs=["kill"],
)
async def kill_worker(cluster: Cluster) -> None:
    """A broker that is not the controller is killed, and its partitions get new leaders.

    The supervisor learns from the process's parent that it has exited. The supervisor then closes the dead broker's
    session, using the session's id and password; this is called a death certificate. The coordination server deletes
    the ephemeral znode /workers/N, the controller's watch fires, and the controller elects new leaders for the
    partitions that the broker led. Without the certificate, all this begins when the session expires; `brokerdemo up
    --no-certificates` shows the difference.

    Watch for: the controller stays the same, so no time is spent on its election. Only leadership moves; replicas stay
    where they are until `reassign.delay.ms` has passed.
    """
    controller, epoch = cluster.controller, cluster.controller_epoch
    victim = cluster.random.choice([broker for broker in cluster.live if broker != controller])

    fault = await cluster.kill(victim)
    recovery = await cluster.writable(fault)

    assert recovery.detected_by == "certificate" or cluster.external or cluster.like_kafka
    assert (cluster.controller, cluster.controller_epoch) == (controller, epoch), (
        "the controller had no reason to change"
    )
    assert all(cluster.leader("demo", p) not in (None, victim) for p in range(6)), "every partition has a live leader"
    assert all(victim not in cluster.isr("demo", p) for p in range(6)), "a dead replica is in no ISR"

    await cluster.restart(victim)
    await cluster.in_sync()
