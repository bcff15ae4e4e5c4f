"""The process that runs a history: it injects the faults, and waits for the recovery."""

from collections.abc import Awaitable, Callable, Iterable

import trio

from .system.kernel import kernel
from .system.trio_process import TrioProcess

POLL_S = 0.25


class _Director(TrioProcess):
    """It never waits for a CPU, so that it hits the moments that it aims at."""

    def latency_s(self) -> float:
        return 0.0


def direct(history: Callable[[], Awaitable[None]]) -> None:
    """Run the simulation until `history` has returned, or a check has failed."""
    kernel.run(_Director("history", "operator", history))


async def expect(goal: str, problems: Callable[[], Iterable[str]], within_s: float) -> None:
    """Wait until there are no problems. Fail the history if that takes too long."""
    deadline_s = kernel.now + within_s
    while (problem := next(iter(problems()), None)) is not None:
        if kernel.now > deadline_s:
            kernel.fail(f"expected that {goal} within {within_s} s, but: {problem}")
        await trio.sleep(POLL_S)
    kernel.note("history", goal)
