"""The three moments of a recovery: new leaders serve, clients can write again, all replicas are in sync again.

The first moment is the stage `serving` of a fault's timeline. The other two concern all partitions of the cluster, and
come from the supervisor's `partitions_checked` events. Only the second moment is called "recovered".
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from brokerdemo.durations import NS_PER_MS
from brokerdemo.observe.events import is_internal
from brokerdemo.plurals import noun_for, plural

if TYPE_CHECKING:
    from brokerdemo.observe.event_types import Outage, PartitionsChecked

SERVING: Final = "new leaders serve"
WRITABLE: Final = "clients can write again"
REPLICATED: Final = "all replicas are in sync again"

_EFFECTS: Final = {
    "offline": ("is offline", "are offline"),
    "rejecting": ("rejects writes", "reject writes"),
    "waiting": ("acknowledges no write", "acknowledge no write"),
}


class Moments:
    """Tracks when clients could write again after one fault, and when all replicas were in sync again.

    A time is provisional until a check after the failover has confirmed it. From then on it is final, and the outage of
    a later fault does not change it.
    """

    def __init__(self, t0_ns: int) -> None:
        self._t0_ns = t0_ns
        self._latest: PartitionsChecked | None = None
        self.had_outage = False
        self.was_behind = False
        """True if a check has found a replica that was not in sync."""
        self.writable_ns: int | None = None
        self.replicated_ns: int | None = None
        self.has_seen_failover = False
        self.is_writable_final = False

    @property
    def is_final(self) -> bool:
        return self.is_writable_final and self.replicated_ns is not None

    def checked(self, event: "PartitionsChecked", *, is_after_failover: bool) -> None:
        """Record a check of the partitions. Only a check that began after the failover can make a moment final."""
        self.has_seen_failover |= is_after_failover
        self.was_behind |= not event["replicated"]
        if not self.is_writable_final:
            self._latest = event
            self.had_outage |= bool(event["outages"])
            if event["outages"]:
                self.writable_ns = None
            else:
                self.writable_ns = self.writable_ns or max(event["writable_ns"], self._t0_ns)
                self.is_writable_final = is_after_failover
        if self.writable_ns is None or not event["replicated"]:
            self.replicated_ns = None
        elif self.replicated_ns is None:
            self.replicated_ns = max(event["replicated_ns"], self.writable_ns)

    def failover_began(self) -> None:
        """Discard the provisional times, because the broker's loss has now been detected and a failover follows.

        For example, all partitions still take writes just after a broker is cut from the coordination service. The
        outage begins only when its session expires.
        """
        self.writable_ns = self.replicated_ns = None

    def outages(self, now_ns: int) -> list["Outage"]:
        """Return the outages that keep clients from writing, with their remaining times counted from `now_ns`."""
        if self._latest is None:
            return []
        age_ms = max(0, now_ns - self._latest["t_ns"]) // NS_PER_MS
        return [
            outage if outage["in_ms"] is None else {**outage, "in_ms": max(0, outage["in_ms"] - age_ms)}
            for outage in self._latest["outages"]
        ]


def end_of(outage: "Outage") -> str:
    """Describe what will end an outage, as in `until replicas move, in 8 s`."""
    return f"until {outage['until']}" + ("" if outage["in_ms"] is None else f", in {outage['in_ms'] / 1000:.0f} s")


def describe_outages(outages: Sequence["Outage"], most: int = 2) -> str:
    """Describe outages, as in `3 partitions reject writes until replicas move, in 8 s`.

    Internal partitions are counted only if none of the user's is affected. Outages beyond the `most` largest are
    counted together.
    """
    is_users = not all(is_internal(name) for outage in outages for name in outage["partitions"])
    sizes = [(outage, n) for outage in outages if (n := _count(outage["partitions"], internal=not is_users))]
    counts = Counter[tuple[str, str]]()
    for outage, size in sizes:
        needs_brokers = outage["until"].startswith("broker ") and outage["in_ms"] is None
        counts[outage["effect"], "until brokers return" if needs_brokers and len(sizes) > most else end_of(outage)] += (
            size
        )
    noun, largest = "partition" if is_users else "internal partition", counts.most_common(most)
    texts = [f"{plural(n, noun)} {noun_for(n, *_EFFECTS[effect])} {end}" for (effect, end), n in largest]
    if others := counts.total() - sum(n for _, n in largest):
        texts.append(f"{others} more {noun_for(others, 'takes', 'take')} no writes")
    return "; ".join(texts)


def _count(partitions: Iterable[str], *, internal: bool) -> int:
    return sum(is_internal(name) == internal for name in partitions)
