"""`AnyLoopCluster`: a `Cluster` that can be awaited under asyncio as well as under trio. It is `brokers.aio`.

`Cluster` is written for trio. Under asyncio each call runs in a trio loop in a thread of its own, so the asyncio loop
keeps serving the test's other tasks. Cancelling the asyncio task cancels the call.
"""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial, wraps
from types import TracebackType
from typing import Any, TypeVar

import trio

from brokerdemo.errors import ClusterError
from brokerdemo.harness.cluster import Cluster
from brokerdemo.harness.observer import WITHIN
from brokerdemo.harness.view import View
from brokerdemo.harness.waiting import Condition, evaluate

_T = TypeVar("_T")


def in_asyncio() -> bool:
    """Return whether the caller runs in an asyncio loop, and not in a trio loop that blocks it."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return not trio.lowlevel.in_trio_task()


async def _run(work: Callable[[], Awaitable[_T]]) -> _T:
    """Await a trio function under either library."""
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

    # Not the default executor, whose few threads the service under test may occupy.
    executor = ThreadPoolExecutor(1, "brokers.aio")
    try:
        result: _T = await asyncio.get_running_loop().run_in_executor(executor, trio.run, main)
    except asyncio.CancelledError:
        token.add_done_callback(cancel)
        raise
    except (AssertionError, ClusterError) as error:
        raise error.with_traceback(None) from None  # trio's frames would hide the line of the test
    finally:
        executor.shutdown(wait=False)
    return result


class _Block(AbstractAsyncContextManager[_T]):
    """A trio context manager, entered and left through `_run`."""

    def __init__(self, block: AbstractAsyncContextManager[_T]) -> None:
        self._block = block

    async def __aenter__(self) -> _T:
        return await _run(self._block.__aenter__)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        return await _run(partial(self._block.__aexit__, kind, error, traceback))


def _bridged(method: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a method of `Cluster`, so that it, or the context manager that it returns, works under asyncio."""

    @wraps(method)
    async def coroutine(*args: Any, **kwargs: Any) -> Any:
        return await _run(partial(method, *args, **kwargs))

    @wraps(method)
    def function(*args: Any, **kwargs: Any) -> Any:
        result = method(*args, **kwargs)
        return _Block(result) if isinstance(result, AbstractAsyncContextManager) and in_asyncio() else result

    return coroutine if inspect.iscoroutinefunction(method) else function


class AnyLoopCluster(Cluster):
    """A `Cluster` for trio and asyncio."""

    async def until(self, holds: Condition, what: str = "the condition", *, within: str = WITHIN) -> None:
        """Wait as `Cluster.until` does. The condition runs in the caller's loop, whose objects it may use."""
        if not in_asyncio():
            return await super().until(holds, what, within=within)
        loop = asyncio.get_running_loop()

        async def holds_in_loop(view: View) -> bool:
            future = asyncio.run_coroutine_threadsafe(evaluate(holds, view), loop)
            try:
                return await trio.to_thread.run_sync(future.result, abandon_on_cancel=True)
            finally:
                future.cancel()

        return await _run(partial(super().until, holds_in_loop, what, within=within))


for _name, _method in inspect.getmembers(Cluster, inspect.isfunction):
    if not _name.startswith("__") and _name not in vars(AnyLoopCluster):
        setattr(AnyLoopCluster, _name, _bridged(_method))
