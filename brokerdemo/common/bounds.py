"""The range of a number that a user or a request gives."""

from math import inf
from typing import Any, NamedTuple

from brokerdemo.common.durations import format_ms
from brokerdemo.common.errors import ClusterError, Code


class Bounds(NamedTuple):
    """The range of a number, or of an array's length. `what` names an argument whose values come from users."""

    least: int = 0
    most: float = inf
    what: str = ""

    def check(self, name: str, value: Any) -> None:
        """Raise ClusterError (USAGE) if the argument `name` is out of this range."""
        number = len(value) if isinstance(value, list) else value
        if not self.least <= number <= self.most:
            show = format_ms if name.endswith("_ms") and isinstance(number, int) else "{:,}".format
            what = f"{self.what or name} is out of bounds: {show(number)}"
            upper = "or more" if self.most == inf else f"to {show(int(self.most))}"
            raise ClusterError(Code.USAGE, what, f"it may be {show(self.least)} {upper}")
