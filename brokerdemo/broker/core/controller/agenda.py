"""What the controller has left to do, for those who wait until it is done.

A plan depends only on the znodes and the settings. So whoever has read them can ask a `Controller` of their own, and
gets the answer of the real one, even before that has noticed the latest change.
"""

from brokerdemo.broker.core.controller.controller import Controller
from brokerdemo.broker.core.controller.model import ControllerView, names
from brokerdemo.common.plurals import some


def agenda(view: ControllerView) -> list[str]:
    """Describe the controller's remaining work, each item to follow the words "waiting for"."""
    controller = Controller(broker_id=0, controller_epoch=0)
    plan = controller.step(view, now_ms=0)
    work = ["the controller's next write"] if plan.multis else []
    for fact in plan.facts:
        if fact["event"] == "replica_moves_scheduled" and fact["reason"] == "broker_joined":
            work.append(f"broker {fact['broker']} to get its share of the replicas")
        elif fact["event"] == "replica_moves_scheduled":
            work.append(f"the replicas of broker {fact['broker']} to move")
    moving = [
        (name, number)
        for name, topic in view.topics.items()
        for number, assignment in topic.topic.partitions.items()
        if assignment.moving
    ]
    if moving:
        work.append(f"the replicas of {some(names(moving))} to have moved")
    handing_over = [
        (name, number)
        for name, topic in view.topics.items()
        for number, (state, _) in topic.states.items()
        if state.handover is not None
    ]
    if handing_over:
        work.append(f"the next leaders of {some(names(handing_over))} to take over")
    damaged = [
        (name, number)
        for name, topic in view.topics.items()
        for number, (state, _) in topic.states.items()
        if state.damaged.keys() & view.brokers.keys()
    ]
    if damaged:
        work.append(f"the damaged logs of {some(names(damaged))} to be repaired")
    if controller.leader_return_ms is not None:
        work.append("the preferred replicas to lead again")
    return work
