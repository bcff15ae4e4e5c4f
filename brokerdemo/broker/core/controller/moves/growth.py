"""Moves that add replicas to a topic that got too few, because brokers were down when it was created.

An internal topic grows to the configured replication factor, and any other topic to its `grows_to`, if it has one.
"""

from brokerdemo.broker.core.controller import placement
from brokerdemo.broker.core.controller.model import ControllerView, Topics
from brokerdemo.broker.core.controller.moves.decision import Moves
from brokerdemo.common.internal_topics import INTERNAL_TOPICS
from brokerdemo.common.topic_partition import PartitionKey


def plan(view: ControllerView, topics: Topics) -> Moves:
    """Plan as many of the missing replicas as the live brokers can take."""
    racks = {broker: rack for broker, rack in view.racks.items() if broker not in view.stopping}
    growing: dict[PartitionKey, tuple[int, ...]] = {}
    for name, topic in topics.items():
        wanted = view.settings.replication_factor if name in INTERNAL_TOPICS else topic.topic.grows_to
        if not wanted:
            continue
        for partition, assignment in topic.topic.partitions.items():
            replicas = assignment.target
            if len(replicas) < wanted and (receivers := racks.keys() - replicas):
                added = min(wanted - len(replicas), len(receivers))
                growing[name, partition] = replicas + (placement.VACANT,) * added
    return Moves(placement.fill_vacancies(growing, racks), "too_few_replicas") if growing else Moves()
