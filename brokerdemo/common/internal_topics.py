"""The topics that brokerdemo itself writes. All others are user topics, even if their names begin with `__`."""

from functools import lru_cache
from typing import Final

OFFSETS_TOPIC: Final = "__consumer_offsets"
TRANSACTIONS_TOPIC: Final = "__transaction_state"
PROBER_TOPIC: Final = "__prober"

INTERNAL_TOPICS: Final = (OFFSETS_TOPIC, TRANSACTIONS_TOPIC)
"""The topics of the group and transaction coordinators. Clients cannot write to them."""
OWN_TOPICS: Final = frozenset((*INTERNAL_TOPICS, PROBER_TOPIC))
DRILL_GROUP: Final = "brokerdemo-drill"
"""The id and the protocol type of the group that is the lock for drills on an external cluster."""


@lru_cache(256)  # a request needs it several times, and a long id costs as much as the rest of the request
def partition_of(name: str, partitions: int) -> int:
    """Return the partition for a group or transactional id. Like Kafka, this uses Java's `String.hashCode`."""
    code = 0
    units = name.encode("utf-16-be", "surrogatepass")
    for high, low in zip(units[::2], units[1::2], strict=True):
        code = (31 * code + (high << 8 | low)) & 0xFFFFFFFF
    signed = code - (1 << 32) if code >= 1 << 31 else code
    return 0 if signed == -1 << 31 else abs(signed) % partitions
