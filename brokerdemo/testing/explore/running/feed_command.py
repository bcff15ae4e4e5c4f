"""Runs `--feed-command` once for each record of the input, and again until the record is accepted.

Each call of the command is an *offer* of a record. The record is *accepted* if the command exits with 0.
"""

import time
from collections.abc import Awaitable, Callable

import trio

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.testing.explore.planning.plan import FIRST
from brokerdemo.testing.explore.running.run_files import RunFiles
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.harness.clients.request_log_reader import POLL_S

BACKOFF_S_MIN, BACKOFF_S_MAX = 0.1, 0.8
"""The pause before a record is offered again. It grows, so that the offers leave CPU time to a starting program."""
WITHOUT_PROGRAM_NS = 5 * NS_PER_S
"""How long one call of the feed command may take before we conclude that it waits for the program to be started.

A command that does not need the program finishes within this time, even if it has to start a JVM.
"""


class FeedCommand:
    """Calls the user's feed command for each input of a run, until it accepts that input.

    `offer` makes one call for the input with an index, and returns why it was refused, or an empty string.
    """

    def __init__(
        self, run: Run, offer: Callable[[int], Awaitable[str]], copies: RunFiles, read_requests: Callable[[], None]
    ) -> None:
        self._run = run
        self._call_command = offer
        self._copies = copies
        self._read_requests = read_requests
        self._scope = trio.CancelScope()

    async def offer_records(self) -> None:
        """Offer each record as soon as it is due, until `stop` is called. Raises ClusterError (usage)."""
        kafka, backoff_s = self._run.kafka, BACKOFF_S_MIN
        with self._scope:
            while True:
                # A command such as `curl` can only fail while the program is not running, so it is not called then.
                is_down = kafka.baseline.feed_needs_program and not self._run.instances[FIRST].is_running
                if is_down or not kafka.input.is_offering:
                    await trio.sleep(POLL_S)
                elif await self._offer(len(kafka.input.offers.accepted)):
                    backoff_s = BACKOFF_S_MIN
                else:
                    await trio.sleep(backoff_s)
                    backoff_s = min(2 * backoff_s, BACKOFF_S_MAX)

    def stop(self) -> None:
        self._scope.cancel()

    async def wait_while_accepted(self) -> None:
        """Delay the program's start until the first input batch is accepted, unless the feed command needs the program.

        A command that writes to a topic or a table succeeds without the program, so its records are in place before the
        start, as with `--feed`. A command that calls the program, such as `curl`, fails or hangs, which ends this wait.
        """
        kafka, began_ns = self._run.kafka, time.monotonic_ns()
        while kafka.input.is_offering and not kafka.baseline.feed_needs_program and not kafka.input.offers.refusal:
            # The limit applies to each call of the command. `offered_ns` is 0 until the first call has begun.
            if time.monotonic_ns() > max(began_ns, kafka.input.offers.offered_ns) + WITHOUT_PROGRAM_NS:
                return
            await trio.sleep(POLL_S)

    async def _offer(self, index: int) -> bool:
        """Call the feed command with one record, and return whether the record was accepted."""
        kafka = self._run.kafka
        kafka.input.offers.offered_ns = time.monotonic_ns()
        refusal = await self._call_command(index)
        if refusal:
            kafka.input.offers.refuse(refusal, time.monotonic_ns())
            return False
        # A command such as `cat >> app.log` has written to its own copy of the file, which the program must see.
        await trio.to_thread.run_sync(self._copies.move_changes)
        self._read_requests()  # so that `accepted` knows the offsets at which the command has written
        kafka.accepted(time.monotonic_ns())
        return True
