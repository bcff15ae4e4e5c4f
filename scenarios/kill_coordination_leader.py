"""The leader of the coordination ensemble is killed."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    coordination=3,
    topics={"demo": (6, 3)},
    session_timeout="6s",
    thresholds={"registrations": "max==0", "leader_moves": "max==0", "epoch_changes": "max==0", "back_ms": "med<4000"},
    metrics={"back_ms": "ms"},
    repeat=2,
    needs=["coordination"],
)
async def kill_coordination_leader(cluster: Cluster) -> None:
    """The leader of three coordination servers is killed, and the brokers continue with the other two.

    The two remaining servers elect a new leader. It has every acknowledged change, because each was on the disks of two
    of the three. All clients are disconnected briefly, because a server without a leader must not serve requests. They
    reconnect to a live server with their session id and password.

    Watch for: no registration, no new controller and no new partition leader, while writes continue.
    """
    before, controller = cluster.view.assignment(), (cluster.controller, cluster.controller_epoch)
    start = await cluster.now()

    await cluster.kill("coordination-leader")
    await cluster.event("coordination_resumed", since=start)
    await cluster.steady(leaders=False)

    assert cluster.view.assignment() == before, "nothing moved"
    assert (cluster.controller, cluster.controller_epoch) == controller
    events = await cluster.events(since=start)
    resumed = next(event for event in events if event["event"] == "coordination_resumed")
    exited = next(event for event in events if event["event"] == "process_exited")
    cluster.metric("back_ms", (resumed["t_ns"] - exited["t_ns"]) / 1e6)
