"""The controller is killed; a new controller is elected and chooses new leaders."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=5,
    topics={"demo": (6, 3)},
    # The limit leaves room for a busy machine, and is still below the session timeout.
    thresholds={"writable_ms": "med<1000", "epoch_changes": "max==1"},
    external_thresholds={"writable_ms": "max<30000"},
    repeat=3,
    needs=["kill", "controller"],
)
async def kill_master(cluster: Cluster) -> None:
    """The controller is killed. Another broker takes over with a higher controller epoch and elects new leaders.

    Every broker tries to create the ephemeral znode /master, and watches it if it exists. When the dead controller's
    session is closed, the znode is deleted and all brokers try again; one succeeds. The same multi increments
    /master_epoch, so every later write of the old controller is rejected. The new controller elects leaders from what
    its broker has been watching, and then reloads the whole state, because it cannot know how far the old one got.

    Watch for: the epoch rises by one, although every broker took part in the election.
    """
    old, epoch = cluster.controller, cluster.controller_epoch

    fault = await cluster.kill("controller")
    recovery = await cluster.writable(fault)

    if not (cluster.external or cluster.like_kafka):
        assert recovery.detected_by == "certificate", "nobody waited for the session timeout"
    assert recovery.new_controller not in (None, old)
    assert cluster.controller == recovery.new_controller
    assert cluster.controller_epoch == epoch + 1 or cluster.external, "one death, one election"

    await cluster.restart(old)
    await cluster.in_sync()
    assert cluster.controller == recovery.new_controller, "coming back is no reason to become the controller again"
