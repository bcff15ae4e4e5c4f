"""Notices a wait that outlasts the `within` of a test, which is raised on a cluster with slow failovers."""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, TypeVar

from brokerdemo.client import real_time as time
from brokerdemo.durations import format_ms, parse_ms
from brokerdemo.harness.observation.observer import ClusterObserver, DefaultTimeout

_T = TypeVar("_T")
_IS_NESTED = ContextVar("is_nested", default=False)
"""True inside a method of the cluster, whose own calls have timeouts that no test has written."""


async def timed(method: Callable[..., Awaitable[_T]], cluster: ClusterObserver, /, *args: Any, **kwargs: Any) -> _T:
    """Call a method of the cluster, and note it there if it succeeds only after its argument `within`."""
    within, is_nested, began_s = kwargs.get("within"), _IS_NESTED.get(), time.monotonic()
    token = _IS_NESTED.set(True)
    try:
        result = await method(cluster, *args, **kwargs)
    finally:
        _IS_NESTED.reset(token)
    took_s = time.monotonic() - began_s
    # `emit` takes any keyword as a field of its event.
    if is_nested or not within or isinstance(within, DefaultTimeout) or "within" not in (method.__kwdefaults__ or {}):
        return result
    if parse_ms(within) < min(took_s * 1000, cluster._patience_ms):
        raised = f"its timeout was raised to {format_ms(cluster._patience_ms)} for slow failovers"
        cluster._overruns.append(f'{method.__name__}(within="{within}") took {took_s:.1f} s, and {raised}')
    return result
