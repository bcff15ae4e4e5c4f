"""The znode writes that begin and finish replica moves: one conditional write for each topic."""

from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace
from itertools import islice

from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller import replica_moves
from brokerdemo.broker.core.controller.model import Check, ControllerView, Delete, Set, Step, Topics, TopicView
from brokerdemo.broker.core.controller.moves.decision import Moves, finished_event
from brokerdemo.broker.znodes import ReplicaAssignment, Topic
from brokerdemo.common.topic_partition import PartitionKey

FINISHED_MAX = 1000
"""How many moves of a topic finish in one write, so that their checks fit into a multi beside the topic's znode."""


def move_steps(
    view: ControllerView,
    topics: Topics,
    moves: Moves,
    electing: AbstractSet[PartitionKey],
    handing_over: AbstractSet[PartitionKey],
) -> Iterator[Step]:
    """Yield the steps that begin the `moves`, finish the complete moves of `topics`, and delete an operator's request.

    An earlier write of the same plan changes the leaders or ISRs of the partitions `electing`, and the handovers of the
    partitions `handing_over`. The moves of the latter finish in a later plan.
    """
    begun_by_topic: dict[str, dict[int, ReplicaAssignment]] = {}
    for (name, partition), assignment in begun_by(moves, view).items():
        begun_by_topic.setdefault(name, {})[partition] = assignment

    live = view.live
    for name in sorted({*topics, *begun_by_topic, *moves.by_hand}):
        topic, begun = view.topics[name], begun_by_topic.get(name, {})
        complete = _complete_moves(topic, live, superseded=begun.keys())
        finished = dict(islice(((p, final) for p, final in complete if (name, p) not in handing_over), FINISHED_MAX))
        changed = begun | finished
        value = _updated(view, topic.topic, changed, is_by_hand=name in moves.by_hand)
        if not changed and value == topic.topic:
            continue
        # A leader may just have added a replica to the ISR that is now to be removed, so the state must be unchanged.
        # An election has checked that already.
        checks = []
        for partition in finished:
            if (name, partition) not in electing:
                _, version = topic.states[partition]
                checks.append(Check(znodes.state_path(name, partition), version))
        if begun:
            checks += view.draining.checks
        yield Step(
            (*checks, Set(znodes.topic_path(name), value.encode(), topic.version)),
            facts=(finished_event((name, partition) for partition in finished),) if finished else (),
            replicas=tuple((name, partition, changed[partition].replicas) for partition in sorted(changed)),
        )

    if view.reassign is not None:
        yield Step((Delete(znodes.REASSIGN_PARTITIONS),))


def begun_by(moves: Moves, view: ControllerView) -> dict[PartitionKey, ReplicaAssignment]:
    """Return the assignments with which the `moves` begin."""
    return {
        (name, p): replica_moves.begin(view.topics[name].topic.partitions[p], target, is_by_hand=name in moves.by_hand)
        for (name, p), target in moves.plan.assignments.items()
    }


def _complete_moves(
    topic: TopicView, live: Mapping[int, int], superseded: AbstractSet[int]
) -> Iterator[tuple[int, ReplicaAssignment]]:
    """Yield the number and the final assignment of each partition whose move is complete."""
    for partition, assignment in topic.topic.partitions.items():
        if assignment.moving and partition not in superseded:
            state, _ = topic.states.get(partition, (None, None))
            if (final := replica_moves.finish(assignment, state, live)) is not None:
                yield partition, final


def _updated(
    view: ControllerView, topic: Topic, changed: Mapping[int, ReplicaAssignment], *, is_by_hand: bool
) -> Topic:
    """Return the topic with the `changed` assignments, and with its record of the moves that are still due."""
    if changed:
        topic = replace(topic, partitions={**topic.partitions, **changed})
    if is_by_hand:
        return replace(topic, placed_without=(), grows_to=0)  # no automatic move may undo an operator's choice
    if any(assignment.adding for assignment in changed.values()):
        topic = topic.leaving_out(view.absent)
    assignments = topic.partitions.values()
    if topic.grows_to and assignments and all(len(each.target) >= topic.grows_to for each in assignments):
        topic = replace(topic, grows_to=0)
    return topic
