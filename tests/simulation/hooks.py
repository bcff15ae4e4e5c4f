"""Lets the simulation observe a call within the product, without changing what that call does."""

from collections.abc import Callable
from typing import Any


def before_each_call(owner: Any, name: str, observe: Callable[..., object]) -> None:
    """Call `observe` with the arguments of each call of a method or a module's function."""
    function = getattr(owner, name)

    def observe_and_call(*arguments: Any, **options: Any) -> Any:
        observe(*arguments, **options)
        return function(*arguments, **options)

    setattr(owner, name, observe_and_call)
