"""Counts the work of a function, for tests of how it grows. Unlike a time, the count is the same in every run."""

import gc
import sys
from collections.abc import Callable
from typing import Any


def calls_in(function: Callable[..., object], *arguments: Any) -> int:
    """Call a function, and return how often a function or a built-in was called, or a generator resumed, meanwhile."""
    count = 0

    def note(_frame: object, event: str, _argument: object) -> None:
        nonlocal count
        count += event in ("call", "c_call")

    gc.collect()  # the finalizers of other tests' objects would count too
    earlier = sys.getprofile()
    sys.setprofile(note)
    try:
        function(*arguments)
    finally:
        sys.setprofile(earlier)
    return count
