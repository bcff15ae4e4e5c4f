"""Reassignment: a broker dies, and its replicas move to other brokers.

Example: a partition has replicas on brokers 1, 2 and 3, and broker 4 has none. The list of replicas is in the topic's
znode, and the in-sync replicas (ISR) are in the partition's state znode.

                                                            replicas    adding  removing  ISR
    0. Broker 1 leads.                                      1, 2, 3                       1, 2, 3
    1. Broker 3 dies, and `elections.py` shrinks the ISR.   1, 2, 3                       1, 2
    2. `reassign.delay.ms` later, the move begins.          1, 2, 4, 3  4       3         1, 2
    3. Broker 4 copies the log, and the leader adds it.     1, 2, 4, 3  4       3         1, 2, 4
    4. The move finishes.                                   1, 2, 4                       1, 2, 4

After each change in the cluster, the controller asks `BrokerReplacement.plan` which partitions must move, and writes
what `begin` and `finish` return to the topics' znodes. It sends no request to a broker: each one watches the znodes,
and copies or deletes its logs accordingly. The znodes hold a move's whole state, so a new controller just continues.

Copying is expensive, so a broker that returns within the delay keeps its replicas. If it returns after step 2, the move
continues. If broker 4 dies, it is replaced in the same way. If the leader dies, step 1 also elects a new one from the
ISR. Replicas also move for other reasons (`moves/planner.py`), always through steps 2 to 4.

Kafka counterpart: KafkaController.onPartitionReassignment (KIP-455). Kafka leaves the decision to an operator.
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet

from brokerdemo.broker.core.controller import placement
from brokerdemo.broker.core.controller.model import (
    NEVER,
    ControllerView,
    Topics,
    TopicView,
    holders_of,
    leaving_of,
    targets_of,
)
from brokerdemo.broker.core.controller.moves.decision import Decision, Moves, earliest, scheduled_event
from brokerdemo.broker.znodes import NO_LEADER, UNTHROTTLED, PartitionState, ReplicaAssignment


class BrokerReplacement:
    """Decides when the replicas of a lost broker move. A broker is lost if it has replicas and is not in /workers."""

    def __init__(self) -> None:
        self.lost_since_ms: dict[int, int] = {}
        self._announced_ms: dict[int, int] = {}  # for each lost broker, the due time that an event has reported

    def plan(self, view: ControllerView, topics: Topics, now_ms: int) -> Decision:
        """Return the moves off the brokers whose delay has expired, and the time when the next delay expires."""
        lost = holders_of(view.topics) - view.brokers.keys()
        self.lost_since_ms = {broker: self.lost_since_ms.get(broker, now_ms) for broker in sorted(lost)}

        plan = placement.MovePlan()
        replaced: set[int] = set()
        waiting_until_ms: dict[int, int] = {}
        for delay_ms, group in _topics_by_delay(view, topics) if lost else ():
            overdue = set()
            for broker in lost & _replaceable_brokers(view, group):
                due_ms = self.lost_since_ms[broker] + delay_ms
                if due_ms <= now_ms:
                    overdue.add(broker)
                else:
                    waiting_until_ms.setdefault(broker, due_ms)
            if overdue:
                # Each replica goes to a live broker that lacks the partition, so that racks and loads stay even.
                plan += replacements(view, group, overdue)
                replaced |= overdue

        unannounced = sorted(waiting_until_ms.items() - self._announced_ms.items())
        self._announced_ms = waiting_until_ms
        return Decision(
            Moves(plan, "broker_lost", frozenset(replaced)),
            facts=tuple(scheduled_event(broker, due_ms - now_ms, "broker_lost") for broker, due_ms in unannounced),
            deadline_ms=earliest(*waiting_until_ms.values()),
        )

    def remember_lost(self, since_ms: Mapping[int, int]) -> None:
        """Adopt the times that the previous controller has stored, so that a failover does not restart the delays."""
        for broker in self.lost_since_ms.keys() & since_ms.keys():
            self.lost_since_ms[broker] = min(self.lost_since_ms[broker], since_ms[broker])


def replacements(view: ControllerView, topics: Topics, gone: AbstractSet[int]) -> placement.MovePlan:
    """Plan the best of the possible moves off the `gone` brokers. The partitions that remain are for the next plan.

    A broker that an operator is emptying gets only the replicas that no other can take. A partition returns to a broker
    that it is `leaving` only if its target is gone for good. Until then it loses nothing, since that broker has a copy.
    """
    targets, leaving = targets_of(topics), leaving_of(topics)
    plan = placement.replace_brokers(targets, view.receivers, gone, leaving)
    if not plan.moves:
        plan = placement.replace_brokers(targets, view.racks, gone, leaving)
    return plan if plan.moves else placement.replace_brokers(targets, view.racks, gone - view.staying)


def begin(assignment: ReplicaAssignment, target: tuple[int, ...], *, is_by_hand: bool = False) -> ReplicaAssignment:
    """Return the assignment that starts a move: the `target` replicas, followed by those to be removed.

    A move in progress is superseded. The replicas that it has added and `target` lacks are removed like old ones, so
    that they leave the ISR before they leave the assignment. The new move inherits its throttle, if it has one, and
    the brokers that an operator wants the partition to leave. A move `is_by_hand` if an operator chose its `target`.
    """
    assert target, "a partition needs a replica"
    assert len(set(target)) == len(target), "a broker holds one replica of a partition"
    old = [broker for broker in assignment.replicas if broker in assignment.original]
    added_earlier = [broker for broker in assignment.replicas if broker not in old]
    adding = tuple(broker for broker in target if broker not in old)
    removing = tuple(broker for broker in old + added_earlier if broker not in target)
    if not adding and not removing:
        return ReplicaAssignment(target)
    throttle = assignment.throttle if adding and assignment.throttle != UNTHROTTLED else None
    leaving = tuple(broker for broker in removing if broker in (old if is_by_hand else assignment.leaving))
    return ReplicaAssignment(target + removing, adding, removing, assignment.original, throttle, leaving)


def finish(
    assignment: ReplicaAssignment, state: PartitionState | None, live: Mapping[int, int]
) -> ReplicaAssignment | None:
    """Return the final assignment if the move is complete, otherwise None.

    Replicas that stay may be down: waiting for them would delay the move for as long as other brokers keep failing.
    """
    if not assignment.moving or state is None:
        return None
    if not all(broker in state.isr and broker in live for broker in assignment.adding):
        return None  # a new replica has yet to catch up
    if any(broker in state.isr for broker in assignment.removing):
        return None  # `elections.py` takes an old replica out of the ISR first, once that does not weaken the ISR
    if not state.has_whole_member and not set(assignment.removing).isdisjoint(assignment.original):
        return None  # an old replica may have the records that the others lack
    if state.handover is not None:
        return None  # whoever waits for the move also waits for its change of leader
    if any(broker in assignment.removing for broker in state.elr or ()):
        return None  # `eligible_leaders.py` takes it out of the eligible leader replicas first
    if state.leader == NO_LEADER and state.former_isr.keys() & assignment.removing:
        return None  # the partition is offline, and an old replica may have the most complete log
    return ReplicaAssignment(assignment.target)


def cancel(assignment: ReplicaAssignment) -> ReplicaAssignment:
    """Return the assignment that reverts a move in progress to the original replicas."""
    return begin(assignment, assignment.original)


def _topics_by_delay(view: ControllerView, topics: Topics) -> list[tuple[int, Topics]]:
    """Group the topics by their `reassign.delay.ms`, the shortest first. Omit those whose replicas never move."""
    groups: dict[int, dict[str, TopicView]] = {}
    for name, topic in topics.items():
        groups.setdefault(view.settings.reassign_delay_of(name), {})[name] = topic
    return [(delay_ms, groups[delay_ms]) for delay_ms in sorted(groups) if delay_ms != NEVER]


def _replaceable_brokers(view: ControllerView, topics: Topics) -> set[int]:
    """Return the brokers that hold a replica for which `replacements` can find another broker."""
    live, staying = view.racks.keys(), view.staying
    distinct = {(each.target, each.leaving) for topic in topics.values() for each in topic.topic.partitions.values()}
    free = ((replicas, live - replicas, leaving) for replicas, leaving in distinct)
    return {b for replicas, able, leaving in free for b in replicas if able.difference(leaving if b in staying else ())}
