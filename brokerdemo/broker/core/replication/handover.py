"""The leader's part in a planned change of leader, which loses no record that was written with acks=1 or acks=0.

Such a record is *unreplicated*: its producer does not wait for the followers. The three steps are compare-and-set
writes of the partition's state znode, in one leader epoch:

    controller   writes `handover.successors`, the replicas that may take over (`controller/elections.py`)
    leader       waits for a fetch of a successor, which shows that it is running
                 holds new unreplicated writes, until that successor has fetched the earlier ones
                 writes `handover.ready`, and from then on appends no unreplicated record
    controller   elects that successor

A successor that hangs sends no fetch, so it holds up no write and is not elected. One that is slow holds writes up for
a limited time. Writes with acks=all are never held: they are acknowledged only once every successor has them.

The times here only decide when writes are held and who takes over. `partition.py` keeps the rule on which safety
depends: no unreplicated append while the state names a ready successor, or may do so.

Kafka counterpart: none. Its leader acknowledges until it learns of its successor.
"""

from collections.abc import Callable, Mapping

PATIENCE_MS = 500
"""How long the best successor has the leader to itself, and how long writes are held at the first attempt."""


class SuccessorSearch:
    """Finds the successor for one request of the controller, which the leader has read at `now_ms`.

    Attributes:
        successors: The replicas that may take over, the best one first.
    """

    def __init__(self, successors: tuple[int, ...], now_ms: int) -> None:
        self.successors = successors
        self._fall_back_ms = now_ms + PATIENCE_MS
        self._heard_since_ms = now_ms
        self._patience_ms = PATIENCE_MS
        self._holds_until_ms: int | None = None
        self._next_hold_ms = now_ms

    @property
    def holds_writes(self) -> bool:
        """True while unreplicated writes must wait, so that a successor can catch up."""
        return self._holds_until_ms is not None

    def awaits_fetch(self, follower: int, heard_ms: Mapping[int, int]) -> bool:
        """Return True if a follower is a successor that has yet to show that it is running."""
        return follower in self.successors and not (follower in heard_ms and heard_ms[follower] >= self._heard_since_ms)

    def advance(self, now_ms: int, heard_ms: Mapping[int, int], has_caught_up: Callable[[int], bool]) -> int | None:
        """Return the successor that can take over now. If there is none, begin or end a hold when that is due.

        Args:
            heard_ms: When each broker last sent a fetch request.
            has_caught_up: Tells whether a follower has every unreplicated record.
        """
        candidates = self.successors if now_ms >= self._fall_back_ms else self.successors[:1]
        running = [b for b in candidates if not self.awaits_fetch(b, heard_ms)]
        ready = next(filter(has_caught_up, running), None)
        if ready is not None:
            return ready
        if self._holds_until_ms is None:
            if running and now_ms >= self._next_hold_ms:
                self._holds_until_ms = now_ms + self._patience_ms
        elif now_ms >= self._holds_until_ms:
            self._resume_writes(now_ms)
        return None

    def _resume_writes(self, now_ms: int) -> None:
        """Accept writes for at least as long as they were held. The next attempt has twice the patience."""
        self._holds_until_ms = None
        self._heard_since_ms = now_ms
        self._next_hold_ms = now_ms + self._patience_ms
        self._patience_ms *= 2
