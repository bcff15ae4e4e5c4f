"""The metrics of how evenly the live brokers share the users' partitions, and of how long it took to get there."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from brokerdemo.broker.core.controller.placement import spread_evenly, spread_of
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.topic_partition import PartitionKey, TopicPartition
from brokerdemo.observe.metrics import BUILT_IN, Value
from brokerdemo.testing.harness.observation.view import View
from brokerdemo.testing.harness.observation.waiting import Event

DISTURBANCES: Final = frozenset({"kill", "pause", "inject", "restart", "add", "remove"})
"""The requests from which `balanced_ms` counts."""


def spreads(view: View) -> dict[str, Value]:
    """Compute `replica_spread` and `leader_spread`: the largest difference in one topic, or in the totals."""
    rows = {TopicPartition.parse(name): row for name, row in view.partitions()}
    if not rows or not view.live:
        why = "no broker is live" if rows else BUILT_IN["replica_spread"].missing
        return dict.fromkeys(("replica_spread", "leader_spread"), why)
    return {
        "replica_spread": spread_of({key: row["replicas"] for key, row in rows.items()}, view.live),
        "leader_spread": spread_of({key: [row["leader"]] for key, row in rows.items()}, view.live),
    }


class Balancing(NamedTuple):
    """The time from a disturbance until `steady` has returned, and the state at its end."""

    began_ns: int
    ended_ns: int
    view: View

    def ms(self, events: Sequence[Event]) -> Value:
        """Compute `balanced_ms`."""
        if not self._is_even():
            return "the load was still uneven when `steady` returned, which a short `within` can cause"
        moves_ns: list[int] = [event["t_ns"] for event in events if _is_move(event) and event["t_ns"] <= self.ended_ns]
        return round((max([self.began_ns, *moves_ns]) - self.began_ns) / NS_PER_MS, 3)

    def _is_even(self) -> bool:
        """Return True if the brokers differ by at most one, or the racks allow nothing better."""
        if set(spreads(self.view).values()) <= {0, 1}:
            return True
        rows = dict(self.view.partitions())
        replicas: dict[PartitionKey, tuple[int, ...]] = {
            TopicPartition.parse(name): tuple(row["replicas"]) for name, row in rows.items()
        }
        racks = {row["id"]: row.get("rack", "") for row in self.view.status["brokers"] if row["id"] in self.view.live}
        is_preferred = all(row["leader"] == row["replicas"][0] for row in rows.values())
        return is_preferred and not spread_evenly(replicas, racks).assignments


def _is_move(event: Event) -> bool:
    has_moved_replicas = event["event"] == "replica_moves_finished" and event["partitions"]
    return bool(has_moved_replicas) or event["event"] == "leader_started"
