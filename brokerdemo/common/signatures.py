"""Reads a function's signature even if its annotations use names that are imported only under `TYPE_CHECKING`."""

import inspect
from annotationlib import Format
from collections.abc import Callable


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Return a function's signature, with a ForwardRef for each undefined name. Raises ValueError if it has none."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)
