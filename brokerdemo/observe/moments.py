"""The three moments of a recovery: new leaders serve, clients can write again, all replicas are in sync again.

Only the second moment is called "recovered". `model/fault.py` dates the moments; this module has the words for them.
"""

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from brokerdemo.durations import NS_PER_S
from brokerdemo.observe.events import is_internal
from brokerdemo.plurals import noun_for, plural

if TYPE_CHECKING:
    from brokerdemo.observe.event_types import Outage

SERVING: Final = "new leaders serve"
WRITABLE: Final = "clients can write again"
REPLICATED: Final = "all replicas are in sync again"
STALL_NS: Final = NS_PER_S
"""How long a write may wait before that counts as an outage."""

_EFFECTS: Final = {
    "offline": ("is offline", "are offline"),
    "rejecting": ("rejects writes", "reject writes"),
    "waiting": ("acknowledges no write", "acknowledge no write"),
    "stalled": ("has kept a write waiting for over 1 s", "have kept a write waiting for over 1 s"),
}


def end_of(outage: "Outage") -> str:
    """Describe what will end an outage, as in ` until replicas move, in 8 s`. Return nothing if that is uncertain."""
    timer = "" if outage["in_ms"] is None else f", in {outage['in_ms'] / 1000:.0f} s"
    return f" until {outage['until']}{timer}" if outage["until"] else ""


def describe_outages(outages: Sequence["Outage"], most: int = 2) -> list[str]:
    """Describe outages, as in `3 partitions reject writes until replicas move, in 8 s`.

    Internal partitions are counted only if none of the user's is affected. Outages beyond the `most` largest are
    counted together.
    """
    is_users = not all(is_internal(name) for outage in outages for name in outage["partitions"])
    counts = Counter[tuple[str, str]]()
    for outage in outages:
        if size := sum(is_internal(name) != is_users for name in outage["partitions"]):
            is_stalled = outage.get("cause") == "stalled"
            counts[("stalled", "") if is_stalled else (outage["effect"], end_of(outage) or f": {outage['why']}")] += (
                size
            )
    noun, largest = "partition" if is_users else "internal partition", counts.most_common(most)
    texts = [f"{plural(n, noun)} {noun_for(n, *_EFFECTS[effect])}{end}" for (effect, end), n in largest]
    if others := counts.total() - sum(n for _, n in largest):
        texts.append(f"{others} more {noun_for(others, 'takes', 'take')} no writes")
    return texts
