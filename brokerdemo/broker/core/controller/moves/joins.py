"""Moves that give a new or returning broker its share of the replicas.

`balanced_brokers.py` decides which brokers are due a share, and of which topics. Such a broker first replaces the dead
replicas of partitions that reject writes. A later plan evens out the load.

Example: brokers 1, 2 and 3 have four replicas each, and broker 4 joins. It takes one replica from each of them, and
chooses them so that each topic is as even as the totals.
"""

from collections.abc import Set as AbstractSet

from brokerdemo.broker.core.controller import placement
from brokerdemo.broker.core.controller.balanced_brokers import Shares
from brokerdemo.broker.core.controller.model import ControllerView, Targets, Topics, targets_of
from brokerdemo.broker.core.controller.moves.decision import Decision, Moves, finished_event, scheduled_event
from brokerdemo.common.topic_partition import PartitionKey

JOIN_DELAY_MS = 1_000
"""Brokers that join within this interval of each other are rebalanced in one plan, which takes fewer moves."""


class Joins:
    """Schedules and plans the rebalance for the brokers that have joined."""

    def __init__(self) -> None:
        self._joined: frozenset[int] = frozenset()  # the brokers that the rebalance at `_due_ms` is for
        self._due_ms = 0
        self._is_pending = False  # the rebalance was reported as scheduled, and has not begun

    def plan(self, view: ControllerView, topics: Topics, shares: Shares, now_ms: int) -> tuple[Decision, Shares]:
        """Plan moves to the brokers that are due a share. If none is needed, record that they have their share."""
        joined = shares.due_brokers(view)
        shared = shares.topics_due_to(joined, topics) if joined and view.settings.auto_replica_rebalance else {}
        unwritable = _unwritable_partitions(view, shared, joined)
        uneven = _uneven_partitions(view, topics, shared) if shared else {}
        if not unwritable and not uneven:
            return self._finish(), shares.after_rebalance(joined, shared, view)

        newcomers, self._joined = sorted(joined - self._joined), joined
        if newcomers:
            self._due_ms, self._is_pending = now_ms + JOIN_DELAY_MS, True
        if now_ms < self._due_ms:
            facts = tuple(scheduled_event(broker, JOIN_DELAY_MS, "broker_joined") for broker in newcomers)
            return Decision(facts=facts, deadline_ms=self._due_ms), shares

        if unwritable:
            plan = placement.fill_vacancies(unwritable, {broker: view.brokers[broker].rack for broker in joined})
        else:
            plan = placement.spread_evenly(uneven, view.receivers, pinned=topics.keys() - shared.keys())
        if not plan.moves:  # the racks or the pinned topics allow no better balance
            return self._finish(), shares.after_rebalance(joined, shared, view)
        self._is_pending = False
        return Decision(Moves(plan, "broker_joined", joined)), shares

    def _finish(self) -> Decision:
        """End the rebalance. If it was reported as scheduled and has moved nothing, report it as finished."""
        facts = (finished_event([]),) if self._is_pending else ()
        self._is_pending, self._joined = False, frozenset()
        return Decision(facts=facts)


def _unwritable_partitions(view: ControllerView, topics: Topics, joined: AbstractSet[int]) -> Targets:
    """Return the partitions with too few live replicas, with a vacancy for each dead one that `joined` can replace.

    A partition needs `min.insync.replicas`, and at least two, so that its only live replica is not moved for balance.
    """
    unwritable = {}
    for (name, partition), replicas in targets_of(topics).items():
        dead = [broker for broker in replicas if broker not in view.brokers]
        live_count = len(replicas) - len(dead)
        lacking = max(2, view.settings.min_insync_replicas_of(name)) - live_count
        replaceable = min(lacking, len(dead), len(joined - set(replicas)))
        if replaceable > 0 and live_count > 0:  # without a live replica, there is no log to copy
            unwritable[name, partition] = placement.vacate(replicas, dead, at_most=replaceable)
    return unwritable


def _uneven_partitions(view: ControllerView, topics: Topics, shared: Topics) -> Targets:
    """Return the partitions of each balancing group that has a `shared` topic and is spread unevenly.

    A group is uneven if one broker has two replicas more than another, of one topic or of all. No move can reduce a
    difference of one.
    """
    uneven: dict[PartitionKey, tuple[int, ...]] = {}
    for group in placement.balancing_groups(targets_of(topics)):
        if any(topic in shared for topic, _ in group) and placement.spread_of(group, view.receivers) > 1:
            uneven.update(group)
    return uneven
