"""`AnyLoopCluster`: the `Cluster` behind `brokers.aio`, which can be awaited under both asyncio and trio.

`Cluster` is written for trio. Under asyncio, each call runs in a trio loop on a separate thread, so the asyncio loop
keeps running the test's other tasks. Cancelling the asyncio task cancels the call.
"""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial, wraps
from types import TracebackType
from typing import Any

import trio

from brokerdemo.common.errors import ClusterError
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.observation.idle_calls import expecting_await
from brokerdemo.testing.harness.observation.observer import WITHIN
from brokerdemo.testing.harness.observation.view import View
from brokerdemo.testing.harness.observation.waiting import Condition, evaluate, run_in_real_time


def in_asyncio() -> bool:
    """Return True if the caller runs under asyncio, and not in a trio loop nested inside an asyncio loop."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return not trio.lowlevel.in_trio_task()


async def _run[T](work: Callable[[], Awaitable[T]]) -> T:
    """Await a trio function from either trio or asyncio."""
    if not in_asyncio():
        return await work()
    scope = trio.CancelScope()
    token: Future[trio.lowlevel.TrioToken] = Future()

    async def main() -> Any:
        token.set_result(trio.lowlevel.current_trio_token())
        with scope:
            return await work()

    def cancel(_: object) -> None:
        with suppress(trio.RunFinishedError):
            token.result().run_sync_soon(scope.cancel)

    # Avoid the default executor: the service under test may occupy all of its threads.
    executor = ThreadPoolExecutor(1, "brokers.aio")
    try:
        result: T = await asyncio.get_running_loop().run_in_executor(executor, run_in_real_time, main)
    except asyncio.CancelledError:
        token.add_done_callback(cancel)
        raise
    except (AssertionError, ClusterError) as error:
        raise error.with_traceback(None) from None  # trio's frames would bury the failing line of the test
    finally:
        executor.shutdown(wait=False)
    return result


class _Block[T](AbstractAsyncContextManager[T]):
    """Adapts a trio context manager so that it can also be used under asyncio."""

    def __init__(self, block: AbstractAsyncContextManager[T]) -> None:
        self._block = block

    async def __aenter__(self) -> T:
        return await _run(self._block.__aenter__)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        return await _run(partial(self._block.__aexit__, kind, error, traceback))


def _bridged(method: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a `Cluster` method so that the method, or the context manager it returns, also works under asyncio."""

    @wraps(method)
    async def coroutine(*args: Any, **kwargs: Any) -> Any:
        return await _run(partial(method, *args, **kwargs))

    @wraps(method)
    def function(*args: Any, **kwargs: Any) -> Any:
        result = method(*args, **kwargs)
        return _Block(result) if isinstance(result, AbstractAsyncContextManager) and in_asyncio() else result

    return expecting_await(coroutine) if inspect.iscoroutinefunction(method) else function


class AnyLoopCluster(Cluster):
    """A `Cluster` whose methods can be awaited under both trio and asyncio."""

    @expecting_await
    async def until(self, holds: Condition, what: str = "the condition", *, within: str = WITHIN) -> None:
        """Like `Cluster.until`, but run the condition in the caller's event loop, so it can use that loop's objects."""
        if not in_asyncio():
            return await Cluster.until(self, holds, what, within=within)
        loop = asyncio.get_running_loop()

        async def holds_in_loop(view: View) -> bool:
            future = asyncio.run_coroutine_threadsafe(evaluate(holds, view), loop)
            try:
                return await trio.to_thread.run_sync(future.result, abandon_on_cancel=True)
            finally:
                future.cancel()

        return await _run(partial(Cluster.until, self, holds_in_loop, what, within=within))


for _name, _method in inspect.getmembers(Cluster, inspect.isfunction):
    if not _name.startswith("__") and _name not in vars(AnyLoopCluster):
        setattr(AnyLoopCluster, _name, _bridged(_method))
