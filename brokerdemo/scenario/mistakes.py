"""Recognises typical mistakes in a scenario, and says what to write instead.

A call without its `await` or its `async with` raises no error, but does nothing, so the run ends as one that could not
run. Other mistakes end in a Python error, which gets the line of the user's file and advice.
"""

import difflib
import gc
import inspect
import os
import re
import sys
import traceback
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import CoroutineType

from brokerdemo.common.signatures import signature_of
from brokerdemo.faults.kinds import KINDS
lazy from brokerdemo.testing.harness.control.cluster import Cluster

_ADVICE = {
    r"'coroutine' object|coroutine.* is not": "an `await` is missing in this line or before it",
    r"(FaultBlock|RequestFault|Watch)\b.*await": "write `async with` instead of `await`",
    r"does not support the context manager": "write `async with` instead of `with`",
    r"can't be used in 'await'|can't be awaited": "this value is there at once: remove the `await`",
    r"'(int|tuple|str|View)' object is not callable": "this is a property: remove the parentheses",
    r"'tuple' object has no attribute 'id'": "`kill_together` returns several faults: pass one at a time",
    r"'(str|int|NoneType)' object has no attribute 'id'": "pass the fault, as in `fault = await cluster.kill(1)`",
    r"'FaultBlock' object has no attribute": "get the fault with `async with cluster.cut(...) as fault:`",
    r"'NoneType' and '(int|float)'|'(int|float)' and 'NoneType'": (
        "the value is None: it was not measured, for example because there was no failover or no `load`"
    ),
    r"event loop|unrecognized yield|asyncio": "scenarios run under trio, not asyncio: write `await trio.sleep(1)`",
    r"^scenario\(\) takes 0": "write `@scenario()` with parentheses, and name its arguments",
    r"takes 0 positional arguments but 1": "the function must take the cluster: `async def name(cluster):`",
    r"pickle.*brokerdemo_scenarios": "a new process cannot import a scenario's file: put the target in another module",
    r"'await' outside|'async with' outside": "the function must begin with `async def`",
}
"""What to write instead, keyed by a regular expression that matches the message of an error."""
_FAULTS = tuple(dict.fromkeys(kind.method for kind in KINDS.values() if kind.method))


def explain(error: BaseException, file: Path) -> str:
    """Describe an error in a scenario's file: the error, its line, and what to write if that is known."""
    lines = [f"{type(error).__name__}: {error}"]
    frames = [at for at in traceback.extract_tb(error.__traceback__) if Path(at.filename).resolve() == file.resolve()]
    if frames:
        lines[0] += f" ({file.name}:{frames[-1].lineno})"
    lines += [f"{at.filename}:{at.lineno}  {at.line}" for at in frames]
    if advice := advice_for(error):
        lines.append(advice)
    return "\n".join(lines)


def advice_for(error: BaseException) -> str:
    """Return what to write instead of the code that has raised this error, or an empty string."""
    if advice := next((text for pattern, text in _ADVICE.items() if re.search(pattern, str(error))), ""):
        return advice
    if isinstance(error, AttributeError) and error.name:
        names = [name for name in dir(error.obj) if not name.startswith("_")]
        if similar := difflib.get_close_matches(error.name, names, 1):
            return f"did you mean `{similar[0]}`?"
        return f"a cluster's faults are {', '.join(_FAULTS)}" if set(_FAULTS) <= set(names) else ""
    if isinstance(error, NameError) and error.name in ("trio", "time", "random"):
        return f"add `import {error.name}`"
    if isinstance(error, TypeError) and (call := re.match(r"(?:Scenario)?Cluster(?:Observer)?\.(\w+)\(\)", str(error))):
        _self, *parameters = signature_of(getattr(Cluster, call[1])).parameters.values()
        plain = inspect.Signature([parameter.replace(annotation=parameter.empty) for parameter in parameters])
        return f"the call is `cluster.{call[1]}{plain}`"
    return ""


@contextmanager
def noting_idle_calls(sentences: list[str]) -> Iterator[None]:
    """Append a sentence to `sentences` for each call in the block that lacks its `await`."""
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
