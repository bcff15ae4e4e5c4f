"""Replication throttles: limits on the bytes per second that a broker sends to, or fetches for, out-of-sync replicas.

Records are sent first and paid for afterwards, so a batch of any size gets through at any rate. Only followers wait:

1. A follower's fetch says how many throttled bytes its own limits allow.
2. The leader sends no more than that and its own limits allow, and says for how long its limits are now used up.
3. The follower leaves the partition out of its fetches until both have paid. It also waits before the fetch that
   reports its last records, so even a move of one batch takes as long as its rate demands.

No fetch is ever delayed, so the other partitions in it are not affected. The leader alone decides that a follower is
out of sync (`Partition.is_catching_up`), because the follower learns only later that it has joined the ISR.

Kafka counterpart: ReplicationQuotaManager (KIP-73), which averages over 11 s and so lets a short move through.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from brokerdemo.broker.core.replication.fetch_session import Key

SLICE_S = 0.05
"""One response has the throttled records for this long, unless a single batch is larger."""
SLICE_BYTES_MAX = 1 << 20
CATCH_UP_S = 0.3
"""A copy makes up for a delay of up to this long. After a longer one it starts anew, so idle time earns no burst."""
RECHECK_S = 0.25
"""The longest pause after which a follower checks the limits again, because their rates may have changed."""
TURN_MAX = 32
"""The most waiting partitions in one fetch. The leader looks at each, although it may have room for only one."""


class Limit(NamedTuple):
    """A rate in bytes per second, and where it was set. A broker's partitions with equal limits share the rate."""

    source: str
    rate: int


type Limits = tuple[Limit, ...]


class RateLimiter:
    """Accounts for the throttled bytes that one broker sends, or for those that it receives."""

    def __init__(self) -> None:
        self._paid_s: dict[Limit, float] = {}

    def wait_s(self, limits: Limits, now_s: float) -> float:
        """Return how long it takes until all `limits` allow more bytes."""
        return max([now_s, *(self._paid_s.get(limit, now_s) for limit in limits)]) - now_s

    def allowance(self, limits: Limits, now_s: float) -> int:
        """Return how many bytes may be transferred now. Unless that is 0, a larger first batch is allowed too."""
        if self.wait_s(limits, now_s):
            return 0
        return min([SLICE_BYTES_MAX, *(math.ceil(limit.rate * SLICE_S) for limit in limits)])

    def record(self, limits: Limits, size_bytes: int, now_s: float) -> None:
        """Count transferred bytes against each of the `limits`."""
        self._paid_s = {limit: at_s for limit, at_s in self._paid_s.items() if at_s > now_s - CATCH_UP_S}
        for limit in limits if size_bytes else ():
            self._paid_s[limit] = self._paid_s.get(limit, now_s) + size_bytes / limit.rate


@dataclass(slots=True)
class _Queue:
    keys: dict[Key, None] = field(default_factory=dict)
    leader_paid_s: float = 0.0
    awaits_response: bool = False


class ThrottledPartitions:
    """The partitions that wait for their turn to fetch from one leader. `limits_of` returns the follower's limits.

    Partitions with different limits are in different queues, so that a slow move does not hold up a faster one.
    """

    def __init__(self, limiter: RateLimiter, limits_of: Callable[[Key], Limits]) -> None:
        self._limiter = limiter
        self._limits_of = limits_of
        self._queues: dict[Limits, _Queue] = {}
        self._queued_under: dict[Key, Limits] = {}

    def __contains__(self, key: Key) -> bool:
        return key in self._queued_under

    def throttled(self, key: Key, size_bytes: int, leader_wait_s: float, now_s: float, *, is_behind: bool) -> None:
        """Pay for the records of a throttled response, and make the partition wait.

        It keeps its place in the queue if it got no records, or needs only one more fetch to join the ISR.
        """
        limits = self._limits_of(key)
        self._limiter.record(limits, size_bytes, now_s)
        if (size_bytes and is_behind) or self._queued_under.get(key) != limits:
            self.discard(key)
        self._queued_under[key] = limits
        queue = self._queues.setdefault(limits, _Queue())
        queue.keys[key] = None
        queue.leader_paid_s, queue.awaits_response = now_s + leader_wait_s, False

    def discard(self, key: Key) -> None:
        if (limits := self._queued_under.pop(key, None)) is not None:
            queue = self._queues[limits]
            del queue.keys[key]
            queue.awaits_response = False
            if not queue.keys:
                del self._queues[limits]

    def take_turns(self, now_s: float) -> list[Key]:
        """Return the partitions to fetch now. Call `throttled` or `discard` for each when the leader has responded."""
        keys: list[Key] = []
        for queue in self._queues.values():
            if self._wait_s(queue, now_s) <= 0:
                keys += islice(queue.keys, TURN_MAX)
                queue.awaits_response = True
        return keys

    def next_check_s(self, now_s: float) -> float:
        """Return when to call `take_turns` again, which is infinity if no partition waits."""
        waits_s = (min(self._wait_s(queue, now_s), RECHECK_S) for queue in self._queues.values())
        return now_s + min(waits_s, default=math.inf)

    def _wait_s(self, queue: _Queue, now_s: float) -> float:
        if queue.awaits_response:
            return math.inf
        current_limits = self._limits_of(next(iter(queue.keys)))
        return max(queue.leader_paid_s - now_s, self._limiter.wait_s(current_limits, now_s))
