"""`Transition`, which writes new values to the state and records the changes, and `undo`, which takes one back."""

from collections.abc import Iterable
from typing import Any

from brokerdemo.common.event_types import BaseEvent
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import (
    Broker,
    BrokerChange,
    Change,
    ConditionChange,
    ControllerChange,
    Leadership,
    Partition,
    PartitionChange,
    Server,
    ServerChange,
)
from brokerdemo.observe.model.state import State


class Transition:
    """What one event does to a state. A `put_` method records a change only if the value differs. None deletes."""

    __slots__ = ("changes", "event", "state")

    def __init__(self, state: State, event: BaseEvent) -> None:
        self.state = state
        self.event = event
        self.changes: list[Change] = []

    def put_broker(self, broker: int, after: Broker | None) -> None:
        before = self.state.brokers.get(broker)
        if after != before:
            self.changes.append(BrokerChange(broker, before, after, self.event))
            if after is None:
                del self.state.brokers[broker]
            else:
                self.state.brokers[broker] = after
                # A new broker may have the id of one that was removed.
                self.state.removed -= {broker}

    def update_broker(self, broker: int, **fields: Any) -> None:
        self.put_broker(broker, self.state.broker(broker)._replace(**fields))

    def put_partition(self, key: TopicPartition, after: Partition | None) -> None:
        before = self.state.partitions.get(key)
        if after != before:
            self.changes.append(PartitionChange(key, before, after, self.event))
            if after is None:
                del self.state.partitions[key]
            else:
                self.state.partitions[key] = after

    def put_server(self, name: str, after: Server) -> None:
        if after != self.state.servers.get(name):
            self.changes.append(ServerChange(name, self.state.servers.get(name), after, self.event))
            self.state.servers[name] = after

    def put_controller(self, after: Leadership | None) -> None:
        # Evidence that changes nothing counts too: `znodes.compare` must not override it with an earlier read.
        self.state.controller_ns = max(self.state.controller_ns, self.event["t_ns"])
        if after != self.state.controller:
            self.changes.append(ControllerChange(self.state.controller, after, self.event))
            self.state.controller = after
            self.state.controller_epoch = after.epoch if after else self.state.controller_epoch
            self.state.scheduled_moves.clear()  # the next controller announces its own schedule

    def unschedule_moves(self, brokers: Iterable[int]) -> None:
        for broker in brokers:
            self.state.scheduled_moves.pop(broker, None)

    def note_condition(self) -> None:
        """Record a change that concerns the whole cluster, so that `Outages` judges the partitions again."""
        self.changes.append(ConditionChange(self.event))


def undo(state: State, change: Change) -> None:
    """Take back the latest change of a broker, a partition or the controller."""
    step = Transition(state, change.evidence)
    match change:
        case BrokerChange(broker, before):
            step.put_broker(broker, before)
        case PartitionChange(key, before):
            step.put_partition(key, before)
        case ControllerChange(before):
            # Undoing an election also lowers the epoch, or a replay would ignore its `controller_elected`.
            state.controller, state.controller_epoch = before, before.epoch if before else state.controller_epoch - 1
