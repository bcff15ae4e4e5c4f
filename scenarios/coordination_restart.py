"""The coordination server is killed and restarted, and no leader changes."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=5,
    topics={"demo": (6, 3)},
    session_timeout="6s",
    thresholds={"registrations": "max==0", "leader_moves": "max==0", "epoch_changes": "max==0", "back_ms": "med<4000"},
    metrics={"back_ms": "ms"},
    repeat=2,
    needs=["coordination"],
)
async def coordination_restart(cluster: Cluster) -> None:
    """All brokers depend on the coordination server. It is killed and restarted, and no leader changes.

    The server writes every change to its transaction log, and syncs the log, before it replies. Sessions are logged
    too. After the restart it restores each session with a full timeout and waits for its client. The brokers reconnect
    with their session ids and passwords, and their ephemeral znodes still exist. So no watch fires, no controller is
    elected and no partition gets a new leader.

    Watch for: no registration, no new leader, no new controller. Without durable sessions, all five brokers would be
    lost at once.
    """
    before, controller = cluster.view.assignment(), (cluster.controller, cluster.controller_epoch)
    brokers = {broker: cluster.view.broker(broker)["epoch"] for broker in cluster.brokers}
    start = await cluster.now()

    await cluster.restart("coordination")
    await cluster.event("coordination_resumed", since=start)
    await cluster.steady(leaders=False)

    # Check that the cluster still works: a change of settings reaches every broker.
    change = await cluster.config.set("cluster", {"reassign.delay.ms": "9000"})
    assert sorted(change.applied_ms) == sorted(cluster.brokers)

    assert cluster.view.assignment() == before, "nothing moved"
    assert (cluster.controller, cluster.controller_epoch) == controller
    assert {broker: cluster.view.broker(broker)["epoch"] for broker in cluster.brokers} == brokers, "the same sessions"
    events = await cluster.events(since=start)
    resumed = next(event for event in events if event["event"] == "coordination_resumed")
    exited = next(event for event in events if event["event"] == "process_exited")
    cluster.metric("back_ms", (resumed["t_ns"] - exited["t_ns"]) / 1e6)
