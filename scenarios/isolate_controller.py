"""The controller is cut off from all other processes, and does not know that it was replaced."""

from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=3,
    topics={"demo": (6, 3)},
    session_timeout="600ms",
    thresholds={"epoch_changes": "max==1"},
    needs=["network"],
)
async def isolate_controller(cluster: Cluster) -> None:
    """Two brokers believe that they are the controller, and the controller epoch fences the old one.

    No packet reaches the controller or leaves it. Its session expires, the other brokers elect a new controller, and
    that one elects new partition leaders. Nobody can notify the old controller. It fences itself by its own clock, but
    does not learn that it was replaced. Requests that it sent during the cut arrive late, with an old controller epoch
    and an expired session, and are rejected.

    Watch for: the old controller resigns only after the link has healed, with its old epoch, and changes nothing.
    """
    old, epoch = cluster.controller, cluster.controller_epoch
    async with cluster.cut("controller") as fault:
        recovery = await cluster.recovered(fault)
        assert recovery.detected_by == "session_timeout"
        assert cluster.controller_epoch == epoch + 1
    resigned = await cluster.event("controller_resigned", broker=old, since=fault.seq)
    assert resigned["controller_epoch"] == epoch
    await cluster.steady(leaders=False)
    elected = next(e for e in await cluster.events(since=fault.seq) if e["event"] == "controller_elected")
    assert elected["t_ns"] < resigned["t_ns"], "for a while there were two controllers"
    assert cluster.controller == elected["broker"] != old
