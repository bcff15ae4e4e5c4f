"""Keeps track of the calls that have done nothing, such as `brokers.cut(2)` without `with`, which injects no fault.

Such a call cannot raise an error itself, so the pytest plugin and the runner of scenarios ask for them afterwards.
"""

import inspect
import os
import sys
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from typing import Any

_IDLE: dict[object, str] = {}


def note(sentence: str) -> Callable[[], object]:
    """Record that a call has done nothing. The returned function withdraws that."""
    key = object()
    _IDLE[key] = sentence
    return partial(_IDLE.pop, key, None)


def expect(call: str, keyword: str) -> Callable[[], object]:
    """Note a call with the user's line, until the returned function says that `with` or `await` has started it."""
    frame = sys._getframe(1)
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith("brokerdemo."):
        frame = frame.f_back
    place = f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}"
    return note(f"{place} calls `{call}` without `{keyword}`, so the call does nothing")


def expecting_await[**P, T](method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Wrap an async function, so that a call is noted unless it is awaited."""

    @wraps(method)
    async def run(started: Callable[[], object], /, *args: P.args, **kwargs: P.kwargs) -> T:
        __tracebackhide__ = True
        started()
        return await method(*args, **kwargs)

    @wraps(method)
    def call(*args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, T]:
        return run(expect(method.__name__, "await"), *args, **kwargs)

    return inspect.markcoroutinefunction(call)


def take() -> list[str]:
    """Return a sentence for each idle call since the last time, and forget them."""
    sentences = list(dict.fromkeys(_IDLE.values()))
    _IDLE.clear()
    return sentences
