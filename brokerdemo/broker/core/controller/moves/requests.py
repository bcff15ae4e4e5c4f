"""Moves that an operator requests in /admin/reassign_partitions: chosen replicas, a rebalance, or both."""

from brokerdemo.broker.core.controller import placement
from brokerdemo.broker.core.controller.model import ControllerView, Fact, Topics, holders_of, targets_of
from brokerdemo.broker.core.controller.moves.decision import Moves
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import REASSIGN_PARTITIONS, ReassignRequest


def plan(view: ControllerView, topics: Topics) -> Moves | ZnodeValueError | None:
    """Return the moves for the pending request, or the reason why it is invalid, or None if there is no request."""
    request = view.reassign
    if not isinstance(request, ReassignRequest):
        return request
    if (rejection := _rejection(request, view, topics)) is not None:
        return rejection
    targets = targets_of(topics)
    chosen = {key: replicas for key, replicas in sorted(request.partitions.items()) if replicas != targets[key]}
    copies = sum(len(set(replicas) - set(targets[key])) for key, replicas in chosen.items())
    requested = placement.MovePlan(chosen, moves=copies, lower_bound=copies)
    by_hand = frozenset(topic for topic, _ in request.partitions)
    if request.rebalance:
        lost = holders_of(topics) - view.brokers.keys()
        requested += placement.spread_evenly(targets | chosen, view.racks, lost, pinned=by_hand)
    return Moves(requested, "requested", by_hand=by_hand)


def _rejection(request: ReassignRequest, view: ControllerView, topics: Topics) -> ZnodeValueError | None:
    """Return why a request is invalid, or None. It may name a broker that is down."""
    for key, value in request.extra.items():
        return ZnodeValueError(REASSIGN_PARTITIONS, key, value, "there is no such field: use partitions or rebalance")
    partitions = {(t, p): a for t, topic in topics.items() for p, a in topic.topic.partitions.items()}
    known = {*view.brokers, *view.joined, *(b for assignment in partitions.values() for b in assignment.replicas)}
    for (topic, partition), replicas in sorted(request.partitions.items()):
        where = f"{topic}-{partition}"
        if (topic, partition) not in partitions:
            return ZnodeValueError(REASSIGN_PARTITIONS, where, list(replicas), "there is no such partition")
        if unknown := [b for b in replicas if b not in known]:
            reason = f"there is no broker {unknown[0]}: use {', '.join(map(str, sorted(known)))}"
            return ZnodeValueError(REASSIGN_PARTITIONS, where, list(replicas), reason)
        if leaving := view.draining.brokers & (set(replicas) - set(partitions[topic, partition].replicas)):
            reason = f"broker {min(leaving)} is being drained: use another broker"
            return ZnodeValueError(REASSIGN_PARTITIONS, where, list(replicas), reason)
    return None


def rejected_event(controller_id: int, rejection: ZnodeValueError) -> Fact:
    value = rejection.value
    shown = value if isinstance(value, str | int | float | list | dict | bool | None) else repr(value)
    return {
        "event": "config_rejected",
        "broker": controller_id,
        "znode": rejection.znode,
        "key": rejection.key,
        "value": shown,
        "reason": rejection.reason,
    }
