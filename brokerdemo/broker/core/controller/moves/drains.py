"""Moves that empty the brokers in /admin/draining, so that they can be removed without weakening a partition."""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet

from brokerdemo.broker.core.controller import replica_moves
from brokerdemo.broker.core.controller.model import ControllerView, Targets, Topics, holders_of, targets_of
from brokerdemo.broker.core.controller.moves.decision import Moves
from brokerdemo.broker.znodes import TopicRequest


def plan(view: ControllerView, topics: Topics) -> Moves:
    """Plan moves off the brokers that are being drained. If the drain cannot be completed, plan none."""
    draining = view.draining.brokers
    if not draining or draining.isdisjoint(holders_of(topics)):
        return Moves()
    requests = {name: topic.topic.request for name, topic in topics.items() if topic.topic.request is not None}
    if drain_obstacle(targets_of(topics), requests, view.racks.keys(), draining):
        return Moves()
    return Moves(replica_moves.replacements(view, topics, draining), "requested")


def drain_obstacle(
    targets: Targets, requests: Mapping[str, TopicRequest], left: AbstractSet[int], brokers: AbstractSet[int]
) -> str:
    """Return why the live brokers `left` are too few to replace `brokers`, or "". `requests` are unplaced topics."""
    too_few = f"replicas, and only {len(left)} live brokers would be left"
    for (topic, partition), replicas in targets.items():
        if len(brokers & set(replicas)) > len(left - set(replicas)):
            return f"{topic}/{partition} has {len(replicas)} {too_few}"
    for topic, request in requests.items():
        if len(left) < request.replication_factor <= len(left) + len(brokers):
            return f"{topic} is being created with {request.replication_factor} {too_few}"
    return ""
