"""The supervisor's background tasks. An error in one is logged, and does not end the cluster."""

import sys
import traceback
from collections.abc import Awaitable, Callable

import trio


class Background:
    """Runs tasks for as long as the supervisor does."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery

    def start_soon[*Arguments](self, task: Callable[[*Arguments], Awaitable[object]], *arguments: *Arguments) -> None:
        async def run() -> None:
            try:
                await task(*arguments)
            except* Exception as errors:
                traceback.print_exception(errors, file=sys.stderr)

        self._nursery.start_soon(run, name=task)
