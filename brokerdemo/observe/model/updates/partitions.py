"""Applies the events about partitions, their replica moves and deleted topics."""

from collections.abc import Callable

from brokerdemo.common import event_types as ev
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import UNKNOWN_EPOCH, Partition, ScheduledMoves
from brokerdemo.observe.model.updates.partition_values import (
    IsrEvent,
    with_assignment,
    with_finished_move,
    with_leader,
    with_started_replica,
    with_written_isr,
)
from brokerdemo.observe.model.updates.transition import Transition

PartitionEvent = (
    ev.LeaderStarted
    | ev.FollowerStarted
    | IsrEvent
    | ev.AssignmentWritten
    | ev.ReplicaMovesScheduled
    | ev.AssignmentPlanned
    | ev.ReplicaMovesFinished
    | ev.TopicDeleted
)


def apply(step: Transition, event: PartitionEvent) -> None:
    """Update the partitions or the scheduled moves that an event is about."""
    state = step.state
    match event["event"]:
        case "leader_started" | "follower_started":
            _update(step, event, with_started_replica)
        case "isr_changed" | "isr_applied" | "partition_offline":
            _update(step, event, with_written_isr)
        case "assignment_written":
            _on_assignment_written(step, event)
        case "replica_moves_scheduled":
            due_ns = event["t_ns"] + event["in_ms"] * NS_PER_MS
            state.scheduled_moves[event["broker"]] = ScheduledMoves(due_ns, event["reason"])
        case "assignment_planned":
            # The announced moves have begun, unless the plan only changes leaders or ISRs.
            step.unschedule_moves(event.get("brokers", ()) if event["moves"] else ())
        case "replica_moves_finished" if not event["partitions"]:  # a new broker has needed no replicas
            step.unschedule_moves([b for b, moves in state.scheduled_moves.items() if moves.reason == "broker_joined"])
        case "replica_moves_finished":
            for key in state.partitions.keys() & map(TopicPartition.parse, event["partitions"]):
                step.put_partition(key, with_finished_move(state.partitions[key]))
        case "topic_deleted":
            _on_topic_deleted(step, event["topic"], event["t_ns"])


def _on_topic_deleted(step: Transition, topic: str, t_ns: int) -> None:
    last_epoch = UNKNOWN_EPOCH
    for key, known in list(step.state.partitions.items()):
        if key.topic == topic and known.written_ns <= t_ns:  # otherwise the topic was created again
            last_epoch = max(last_epoch, known.leader_epoch)
            step.put_partition(key, None)
    step.state.deleted_topics.add(topic, t_ns, last_epoch)


def _update[E: (ev.LeaderStarted | ev.FollowerStarted, IsrEvent)](
    step: Transition, event: E, updated: Callable[[Partition, E], Partition]
) -> None:
    """Update the partition of an event, unless the event is a late one about a topic that has been deleted."""
    state, key = step.state, TopicPartition(event["topic"], event["partition"])
    deleted, leader_epoch = state.deleted_topics, event.get("leader_epoch", UNKNOWN_EPOCH)
    # If the partition is known, the topic was created again, and its events are ordered like any others.
    is_old = key not in state.partitions and deleted.had_epoch(key.topic, leader_epoch)
    if not (is_old or deleted.was_deleted_after(key.topic, event["t_ns"])):
        step.put_partition(key, updated(state.partition(key), event))


def _on_assignment_written(step: Transition, event: ev.AssignmentWritten) -> None:
    state = step.state
    t_ns = event["t_ns"]
    for topic, number, replicas in event.get("replicas", ()):
        if not state.deleted_topics.was_deleted_after(topic, t_ns):
            key = TopicPartition(topic, number)
            step.put_partition(key, with_assignment(state.partition(key), tuple(replicas), t_ns))
    for topic, number, leader, epoch in event.get("changes", ()):
        if not state.deleted_topics.was_deleted_after(topic, t_ns):
            key = TopicPartition(topic, number)
            step.put_partition(key, with_leader(state.partition(key), leader, epoch, t_ns))
