"""The result of planning replica moves, and the events that report their progress."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from brokerdemo.broker.core.controller.model import Fact, names
from brokerdemo.broker.core.controller.placement import MovePlan
from brokerdemo.common.topic_partition import PartitionKey


@dataclass(frozen=True, slots=True)
class Moves:
    """The replica moves to start now, and why.

    Attributes:
        brokers: The lost or newly joined brokers that `reason` refers to.
        by_hand: The topics whose replicas an operator chose.
    """

    plan: MovePlan = field(default_factory=MovePlan)
    reason: str = ""
    brokers: frozenset[int] = frozenset()
    by_hand: frozenset[str] = frozenset()

    @property
    def copies_replicas(self) -> bool:
        """False if the plan is empty, or only reorders or removes replicas."""
        return self.plan.moves > 0


@dataclass(frozen=True, slots=True)
class Decision:
    """The moves to start now, the events to report, and when to plan again even if nothing changes."""

    moves: Moves = field(default_factory=Moves)
    facts: tuple[Fact, ...] = ()
    deadline_ms: int | None = None


def earliest(*deadlines_ms: int | None) -> int | None:
    """Return the earliest of the deadlines that are set, or None if none is."""
    return min((due_ms for due_ms in deadlines_ms if due_ms is not None), default=None)


def scheduled_event(broker: int, in_ms: int, reason: str) -> Fact:
    return {"event": "replica_moves_scheduled", "broker": broker, "in_ms": in_ms, "reason": reason}


def finished_event(partitions: Iterable[PartitionKey]) -> Fact:
    return {"event": "replica_moves_finished", "partitions": names(partitions)}
