"""Lets the supervisor wait during a large failover, so that the brokers have the CPU.

Such a failover has two or three events for each partition, and applying them to the model takes as long as the failover
itself. The supervisor still reads them at once, so that none is lost if its broker dies, but applies them when they
have stopped coming, or before any other event or query. No reported time depends on this: a process stamps its events
itself, and they keep their order.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from brokerdemo.observe.model.outages import Outages

MANY_OUTAGES: Final = 100
QUIET_S: Final = 0.03
QUIET_EACH_S: Final = 0.000015
"""The events have stopped coming if there is none for `QUIET_S` and this long for each outage. A plan takes less."""
WAIT_MAX_S: Final = 2.0
LINES_PER_TURN: Final = 100
LINES_MAX: Final = 20_000
"""They may all be applied at once, so the event log must have room for them before its readers get a turn."""
_OF_PARTITIONS: Final = b"assignment_", b"isr_", b"leader_", b"follower_", b"first_ack"
_MAY_WAIT: Final = tuple(b'{"event":"%b' % name for name in _OF_PARTITIONS)


class Backlog:
    """Passes the lines of all brokers and of the prober to their handlers, in the order of their arrival."""

    def __init__(self, outages: Outages) -> None:
        self._outages = outages
        self._lines: deque[Callable[[], object]] = deque()
        self._is_catching_up = False

    @property
    def has_lines(self) -> bool:
        return bool(self._lines)

    @property
    def is_waiting(self) -> bool:
        """True while a large failover is under way, or its events have yet to be applied."""
        return self.has_lines or self._outages.count > MANY_OUTAGES

    def receive(self, start_soon: Callable[..., None], handle: Callable[[bytes], None], line: bytes) -> None:
        """Call `handle` with a line: now, or after a large failover if it is only about partitions."""
        if not (line.startswith(_MAY_WAIT) and self.is_waiting):
            self.catch_up()
            handle(line)
            return
        if not self._lines:
            start_soon(self._catch_up_when_quiet)
        self._lines.append(partial(handle, line))
        self.catch_up(len(self._lines) - LINES_MAX)

    def in_turn(self, action: Callable[[], object]) -> None:
        """Call `action` now, or else after the lines that are waiting, so that the caller need not wait for those."""
        if self._lines:
            self._lines.append(action)
        else:
            action()

    def catch_up(self, lines_max: float = float("inf")) -> None:
        """Handle the waiting lines now. A call from one of their handlers does nothing."""
        if self._is_catching_up or not self._lines:
            return
        self._is_catching_up = True
        try:
            for _ in range(int(min(lines_max, len(self._lines)))):
                self._lines.popleft()()
        finally:
            self._is_catching_up = False

    async def _catch_up_when_quiet(self) -> None:
        count = 0
        with trio.move_on_after(WAIT_MAX_S):
            while count < len(self._lines):
                count = len(self._lines)
                await trio.sleep(QUIET_S + QUIET_EACH_S * self._outages.count)
        while self._lines:
            self.catch_up(LINES_PER_TURN)
            await trio.lowlevel.checkpoint()
