"""Warns of a fault's context manager that is never entered: `brokers.cut(2)` without `with` injects nothing."""

import sys
import warnings
import weakref
from collections.abc import Callable


class UnenteredFaultWarning(UserWarning):
    """A call that returns the context manager of a fault was not used in a `with` statement."""


def warn_unless_entered(block: object, call: str, statement: str) -> Callable[[], object]:
    """Warn when `block` is freed, unless the returned function has been called. The warning names the user's line.

    The warning is only displayed, even if warnings are configured as errors, because a finalizer cannot raise.
    """
    frame = sys._getframe(1)
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith("brokerdemo."):
        frame = frame.f_back
    warning = UnenteredFaultWarning(f"calls `{call}` without `{statement}`, so the call does nothing")
    return weakref.finalize(block, _show, warning, frame.f_code.co_filename, frame.f_lineno).detach


def _show(warning: Warning, file: str, line: int) -> None:
    warnings.showwarning(warning, UnenteredFaultWarning, file, line)
