"""Detects the calls in a scenario that lack `await`. Such a call does nothing, and Python only warns about it."""

import gc
import os
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from types import CoroutineType


@contextmanager
def noting_missing_awaits(sentences: list[str]) -> Iterator[None]:
    """Append a sentence to `sentences` for each coroutine that the block creates and never awaits."""
    depth = sys.get_coroutine_origin_tracking_depth()
    sys.set_coroutine_origin_tracking_depth(1)
    try:
        with warnings.catch_warnings(record=True) as caught:
            warnings.filterwarnings("always", "coroutine .* was never awaited")
            yield
            gc.collect()  # Python warns when it frees the coroutine, which a traceback may still refer to
    finally:
        sys.set_coroutine_origin_tracking_depth(depth)
        for warning in caught:
            coroutine = warning.source
            if isinstance(coroutine, CoroutineType) and coroutine.cr_origin:
                file, line, _function = coroutine.cr_origin[0]
                sentences.append(f"{os.path.basename(file)}:{line} calls `{coroutine.__name__}` without `await`")
            else:
                warnings.showwarning(warning.message, warning.category, warning.filename, warning.lineno)
