"""The watchdog, which ends the session of a broker whose event loop does not return from blocking calls.

`Fence.until_blocked` notices a stall only when it is over. One turn of the event loop can make many writes to a slow
disk, and a write may never return. The client's connection thread would keep the session alive for all that time.
"""

from collections.abc import Callable
from time import process_time

import coordination
from brokerdemo.broker.membership.fence import BLOCKED_CPU_SHARE, Fence


class Watchdog:
    """Observes the event loop from another thread. `has_successor` says whether another broker could take over."""

    def __init__(self, fence: Fence, zk: "coordination.Client", has_successor: Callable[[], bool]) -> None:
        self._fence = fence
        self._zk = zk
        self._has_successor = has_successor
        self._noticed_s = self._cpu_s = 0.0

    def is_hung(self) -> bool:
        """Return True if the event loop has been blocked for two session timeouts, and another broker can take over.

        Calls of this method must have observed the second timeout. Otherwise a process that has just been resumed would
        look blocked. Time that is spent computing does not count.
        """
        now_s, ticked_s, timeout_s = self._fence.now_s(), self._fence.ticked_s, self._zk.session_timeout_ms / 1000
        if self._fence.is_off or now_s - ticked_s < timeout_s:
            return False
        if self._noticed_s <= ticked_s or process_time() - self._cpu_s > BLOCKED_CPU_SHARE * timeout_s:
            self._noticed_s, self._cpu_s = now_s, process_time()  # a new stall, or one that was spent computing
        return now_s - self._noticed_s >= timeout_s and self._has_successor()
