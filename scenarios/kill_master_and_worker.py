"""The controller and another broker are killed at the same time."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=5,
    away=2,
    topics={"demo": (12, 3)},
    # The limits leave room for a busy machine. That of the detection is still below the session timeout.
    thresholds={"detect_ms": "med<1000", "writable_ms": "med<5000"},
    external_thresholds={"detect_ms": "max<30000", "recovery_ms": "max<30000", "writable_ms": []},
    accept="outage",  # a partition that has lost two replicas takes no writes until the restart
    repeat=3,
    needs=["kill", "controller"],
)
async def kill_master_and_worker(cluster: Cluster) -> None:
    """A broker and the controller are killed together, and the new controller recovers from both failures.

    The new controller gets no watch event for the other broker, which is already unregistered when the election ends.
    It detects the loss by comparing the partition states with the registered brokers. With three replicas on five
    brokers, every partition keeps at least one in-sync replica. A partition that keeps only one has a new leader at
    once, but rejects writes until one of the two brokers is back.

    Watch for: one controller election and one plan recover both faults.
    """
    master = cluster.controller
    worker = cluster.random.choice([broker for broker in cluster.live if broker != master])

    faults = await cluster.kill_together(master, worker)
    recoveries = [await cluster.recovered(fault) for fault in faults]

    detections = {recovery.detected_by for recovery in recoveries}
    if not (cluster.external or cluster.like_kafka):
        assert detections == {"certificate"}, "nobody waited for a session timeout"
    assert len({recovery.new_controller for recovery in recoveries}) == 1
    assert cluster.controller not in (master, worker)
    leaders = {cluster.leader("demo", p) for p in range(12)}
    assert leaders <= set(cluster.live), f"led by {leaders}, alive are {cluster.live}"

    await cluster.restart(f"{master},{worker}")
    for fault in faults:
        await cluster.replicated(fault)
