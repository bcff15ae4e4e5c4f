"""The watchdog, which gives up the session of a broker that its disk or its link keeps from serving.

A thread sends the heartbeats, so such a broker would keep /master and its partitions for good. There is one rule: the
heartbeats stop once all of them, for three session timeouts, have found the broker out of service and waiting for I/O.

A broker that is short of CPU time may be fenced for much longer, but is not waiting for I/O. It keeps its session,
because its successor would be no faster, and each failover causes more work.
"""

import math
from collections.abc import Callable

import coordination
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.membership.fence import Fence
from coordination.faults import disk
lazy from brokerdemo.common.event_types import SessionGivenUp

BLOCKED_TIMEOUTS = 3


class Watchdog:
    """Observes the event loop in which it is created. `has_successor` says whether another broker could take over."""

    def __init__(
        self, fence: Fence, zk: coordination.Client, channel: Channel, has_successor: Callable[[], bool]
    ) -> None:
        self._fence = fence
        self._zk = zk
        self._channel = channel
        self._has_successor = has_successor
        # Without a check between them, the fence would take several slow writes for one long stall.
        self._is_writing = disk.writing.observe_this_thread(after_write=fence.check)
        self._blocked_s = 0.0
        self._seen_blocked_s = math.inf
        self.given_up: SessionGivenUp | None = None

    def gives_up(self) -> bool:
        """Emit `session_given_up` and return True if the heartbeats must stop. Call this before each of them."""
        now_s, timeout_s, is_writing = self._fence.now_s(), self._zk.session_timeout_ms / 1000, self._is_writing()
        # A round trip varies. On a link near the limit, the shorter ones are still too long to keep a connection.
        is_counting = self._seen_blocked_s < math.inf
        slow_s = self._fence.limit_s / 2 if is_counting else self._fence.limit_s
        is_waiting = is_writing or self._zk.round_trip() > slow_s
        if not (is_waiting and self._fence.is_out_of_service() and self._has_successor()):
            self._blocked_s, self._seen_blocked_s = 0.0, math.inf
            return False
        # A long gap between two heartbeats may have been a pause of the whole process.
        self._blocked_s += min(max(0.0, now_s - self._seen_blocked_s), timeout_s)
        self._seen_blocked_s = now_s
        if self._blocked_s < BLOCKED_TIMEOUTS * timeout_s:
            return False
        self.given_up = {
            "event": "session_given_up",
            "broker": self._channel.broker_id,
            "waiting_for": "disk" if is_writing else "coordination",
            "blocked_ms": round(self._blocked_s * 1000),
        }
        self._channel.send_from_thread(self.given_up)
        return True
