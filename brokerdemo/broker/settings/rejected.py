"""A setting that failed validation, and the messages that name many of them without growing too long."""

from collections.abc import Sequence
from dataclasses import dataclass

from brokerdemo.common.plurals import some

EXPLAINED_MAX = 25
"""How many rejected settings a message explains. It only names the others."""
NAMED_MAX = 100
_CHARACTERS_MAX = 120


@dataclass(frozen=True, slots=True)
class Rejected:
    """A setting that failed validation. `hint` is the most similar valid setting name, or empty."""

    name: str
    value: str
    reason: str
    hint: str = ""

    def __str__(self) -> str:
        return f"{shortened(self.name)}={shortened(self.value)}: {self.reason}"


def shortened(text: str) -> str:
    """Return a name or a value for a message."""
    return text if len(text) <= _CHARACTERS_MAX else f"{text[:_CHARACTERS_MAX]}..."


def list_names(names: Sequence[str]) -> str:
    """Join the first names with commas, and count the others."""
    return some(map(shortened, names), NAMED_MAX)


def explain(rejected: Sequence[Rejected]) -> list[str]:
    """Return a line for each of the first rejected settings, and one for all others."""
    lines = [str(setting) for setting in rejected[:EXPLAINED_MAX]]
    if others := [setting.name for setting in rejected[EXPLAINED_MAX:]]:
        lines.append(f"also {list_names(others)}")
    return lines
