"""Gives a program its input at a steady rate, through our producer or the user's command or function."""

import inspect
import traceback
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import count
from pathlib import Path
from typing import TypeVar

import trio

from brokerdemo.certify.options import CertifyOptions
from brokerdemo.client import real_time as time
from brokerdemo.client.connection import Address
from brokerdemo.client.security_settings import Login
from brokerdemo.errors import ClusterError, Code
from brokerdemo.harness.observation.topic_reader import connected
from brokerdemo.harness.programs.feed import offer
from brokerdemo.harness.programs.program import Program

BURST_MAX = 10
_T = TypeVar("_T")


class Feeder:
    """Delivers one record after another. A record that the user's feed has failed to deliver is not offered again."""

    def __init__(self, options: CertifyOptions, within_s: float) -> None:
        self.per_s: float = options.feed_per_s
        self.accepted: list[int] = []
        """The indexes of the records that were delivered, or that our producer is going to deliver."""
        self.refusal = ""
        """Why the latest record was rejected, if it was."""
        self.on_offered: Callable[[int, int], None] = lambda index, began_ns: None
        self._options = options
        self._within_s = within_s
        self._resumed = trio.Event()
        self._resumed.set()
        self._offering = trio.Lock()
        self._flush: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint

    def line(self, index: int) -> bytes:
        """Return a record as the user's functions get it."""
        return self._options.feed.line(index, self._options.key_delimiter, end=b"")

    async def pause(self) -> None:
        """Stop the feed, and wait for the records that are on their way."""
        if self._resumed.is_set():
            self._resumed = trio.Event()
        with trio.move_on_after(self._within_s):
            async with self._offering:
                await self._flush()

    def resume(self) -> None:
        self._resumed.set()

    async def write_to(self, bootstrap: Sequence[Address], login: Login, topic: str) -> None:
        """Write to a topic until cancelled."""
        async with connected(bootstrap, login) as (connections, nursery):
            add, self._flush = await self._options.feed.open(connections, nursery, topic)
            due_s = trio.current_time()
            while True:
                await trio.sleep_until(due_s)
                if not self._resumed.is_set():
                    await self._resumed.wait()
                    due_s = trio.current_time()
                # Records that are overdue go in one step, so that a busy event loop does not lower the rate.
                for _ in range(min(BURST_MAX, 1 + int((trio.current_time() - due_s) * self.per_s))):
                    add(len(self.accepted))
                    self.accepted.append(len(self.accepted))
                    due_s += 1 / self.per_s

    async def run_command(self, command: Program, stdin: Path) -> None:
        """Run a command for each record until cancelled."""
        line = partial(self._options.feed.line, key_delimiter=self._options.key_delimiter)
        await self._offer_each(lambda index: offer(command, line(index), stdin))

    async def call(self, function: Callable[[bytes], object]) -> None:
        """Call a function for each record until cancelled."""
        await self._offer_each(lambda index: failure_of(function, self.line(index)))

    async def _offer_each(self, deliver: Callable[[int], Awaitable[str]]) -> None:
        due_s = trio.current_time()
        for index in count():
            await trio.sleep_until(due_s)
            await self._resumed.wait()
            due_s = trio.current_time() + 1 / self.per_s
            async with self._offering:
                began_ns, refusal = time.monotonic_ns(), f"it had not ended after {self._within_s:g} s"
                with trio.move_on_after(self._within_s):
                    refusal = await deliver(index)
                self.refusal = refusal
                if not refusal:
                    self.accepted.append(index)
                self.on_offered(index, began_ns)


async def failure_of(function: Callable[[_T], object], argument: _T) -> str:
    """Call a user's function in a thread. Return its error if it raises one or returns False, and otherwise ""."""

    def call() -> str:
        try:
            result = function(argument)
        except Exception as error:
            return "".join(traceback.format_exception_only(error)).strip()
        if inspect.iscoroutine(result):
            result.close()
            raise ClusterError(Code.USAGE, "the feed and the check cannot be async", "", "call asyncio.run() in them")
        return "it returned False" if result is False else ""

    return await trio.to_thread.run_sync(call, abandon_on_cancel=True)
