"""`Caption`, and the formatting that all captions share."""

from collections.abc import Iterable
from typing import Final, NamedTuple

from brokerdemo.observe.events import in_display_order
from brokerdemo.observe.fault_kinds import listed

READING_S: Final = 1.6
"""How long the replay pauses at a caption."""
GLANCE_S: Final = 0.35
"""How long the replay pauses at a caption that is similar to the previous one."""


class Caption(NamedTuple):
    """The text that a replay shows for an event, and how long the replay pauses there."""

    title: str
    detail: str
    stands_s: float = READING_S


def some_names(names: list[str]) -> str:
    """Join up to four names, or three and the number of the others."""
    return listed(names if len(names) <= 4 else [*names[:3], f"{len(names) - 3} more"])


def some_partitions(names: Iterable[str]) -> str:
    """Join the names of some partitions, the user's first."""
    return some_names(in_display_order(names))


def server_name(name: str) -> str:
    """Return the name of a coordination server, capitalised for the start of a sentence."""
    return f"Coordination server {server_number(name)}" if ":" in name else "The coordination server"


def server_number(name: str) -> str:
    return name.partition(":")[2]
