"""Chooses among the reasons for which replicas move. The first that applies is planned, and the others wait.

1. An operator has written /admin/reassign_partitions (`requests.py`).
2. A broker has been down for `reassign.delay.ms` (`controller/replica_moves.py`).
3. A broker is listed in /admin/draining (`drains.py`).
4. A topic got too few replicas while brokers were down, and can now have more (`growth.py`).
5. A broker has joined or returned, and is due a share of the replicas (`joins.py`).

A reason waits only for the next plan, not for the earlier moves to finish: planning counts a partition that is moving
as if it had arrived.

Kafka counterpart: none. Cruise Control plans such moves.
"""

from brokerdemo.broker.core.controller.balanced_brokers import Shares
from brokerdemo.broker.core.controller.model import ControllerView, Topics
from brokerdemo.broker.core.controller.moves import drains, growth, requests
from brokerdemo.broker.core.controller.moves.decision import Decision, Moves, earliest
from brokerdemo.broker.core.controller.moves.joins import Joins
from brokerdemo.broker.core.controller.replica_moves import BrokerReplacement


class MovePlanner:
    """Plans replica moves for one controller. It remembers only when delays began, and what it has reported."""

    def __init__(self, controller_id: int, replacement: BrokerReplacement) -> None:
        self._controller_id = controller_id
        self._replacement = replacement
        self._joins = Joins()

    def plan(self, view: ControllerView, topics: Topics, now_ms: int) -> tuple[Decision, Shares]:
        """Return the moves that start now, and the record of the brokers' shares to store with them."""
        shares = Shares.of(view)
        # The delays of lost brokers run, and are reported, whichever reason wins.
        lost = self._replacement.plan(view, topics, now_ms)
        facts = lost.facts

        requested = requests.plan(view, topics)
        if isinstance(requested, Moves):
            # A new broker that gets replicas this way needs no rebalance, which would undo the request.
            named = {broker for replicas in requested.plan.assignments.values() for broker in replicas}
            return Decision(requested, facts, lost.deadline_ms), shares.given_to(named, view)
        if requested is not None:
            facts += (requests.rejected_event(self._controller_id, requested),)

        moves = lost.moves
        if not moves.copies_replicas:
            moves = drains.plan(view, topics)
        if not moves.copies_replicas:
            moves = growth.plan(view, topics)
        if moves.copies_replicas:
            return Decision(moves, facts, lost.deadline_ms), shares

        joined, shares = self._joins.plan(view, topics, shares, now_ms)
        return Decision(joined.moves, facts + joined.facts, earliest(lost.deadline_ms, joined.deadline_ms)), shares
