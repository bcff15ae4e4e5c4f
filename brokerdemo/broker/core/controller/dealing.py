"""The first draft of a new topic's placement: deals out its partitions one by one, each to the least loaded brokers.

The draft is usually final. Where it is not, `balancing.py` and `successors.py` improve it.
"""

from collections.abc import Mapping

from brokerdemo.broker.core.controller.successors import PRIORITY, Loads


class Dealer:
    """Chooses the replicas of one partition after another.

    Each count begins with that of the `others`, and a partition of the new topic adds `PRIORITY` to it. Evenness within
    the topic therefore comes first.
    """

    def __init__(self, replication_factor: int, racks: Mapping[int, str], others: Loads) -> None:
        self._replication_factor = replication_factor
        self._racks = racks
        self._has_racks = len(set(racks.values())) > 1
        self._brokers = sorted(racks)
        self._replicas = {broker: others.replicas[broker] for broker in racks}
        self._leaders = {broker: others.leaders[broker] for broker in racks}
        self._successions = _by_first_broker(others.successions, self._brokers)
        self._copies = _by_first_broker(others.copies, self._brokers)

    def deal(self) -> tuple[int, ...]:
        """Return the replicas of the next partition."""
        leader = self._next_leader()
        replicas = [leader]
        while len(replicas) < self._replication_factor:
            pairs = self._successions if len(replicas) == 1 else self._copies
            replicas.append(min(self._candidates(replicas), key=pairs[leader].__getitem__))
        self._count(replicas)
        return tuple(replicas)

    def _next_leader(self) -> int:
        tied = _fewest(_fewest(self._brokers, self._leaders), self._replicas)
        is_first_round = self._leaders[tied[0]] < PRIORITY
        if is_first_round and len(tied) > 1 and self._replication_factor > 1:
            # Balance leaves a small topic little choice of followers. Choose the leader that can use that choice best.
            return min(tied, key=self._rank_as_leader)
        return tied[0]

    def _rank_as_leader(self, leader: int) -> tuple[int, int]:
        """Prefer a leader that can get a rare successor, and then one whose successors are the least even."""
        successions = self._successions[leader]
        most = max(successions.values())
        rarest = min(map(successions.__getitem__, self._candidates([leader]))) if most else 0
        return rarest, -most

    def _candidates(self, replicas: list[int]) -> list[int]:
        """Return the brokers that suit racks and balance best as the next of `replicas`, from the leader onwards."""
        start = self._brokers.index(replicas[0])
        brokers = self._brokers[start:] + self._brokers[:start]
        for holder in replicas:
            brokers.remove(holder)
        if self._has_racks:
            used = [self._racks[broker] for broker in replicas]
            brokers = _fewest(brokers, {broker: used.count(self._racks[broker]) for broker in brokers})
        return _fewest(brokers, self._replicas)

    def _count(self, replicas: list[int]) -> None:
        leader, *followers = replicas
        self._leaders[leader] += PRIORITY
        for broker in replicas:
            self._replicas[broker] += PRIORITY
        for follower in followers:
            self._copies[leader][follower] += PRIORITY
        for successor in followers[:1]:
            self._successions[leader][successor] += PRIORITY
            self._copies[successor][leader] += PRIORITY


def _by_first_broker(pairs: Mapping[tuple[int, int], int], brokers: list[int]) -> dict[int, dict[int, int]]:
    return {first: {second: pairs.get((first, second), 0) for second in brokers} for first in brokers}


def _fewest(brokers: list[int], counts: Mapping[int, int]) -> list[int]:
    least = min(map(counts.__getitem__, brokers))
    return [broker for broker in brokers if counts[broker] == least]
