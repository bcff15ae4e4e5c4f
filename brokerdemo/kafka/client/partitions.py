"""Partition leaders as a client tracks them, and the partitioner that maps a key to a partition."""

from collections.abc import Iterator
from dataclasses import dataclass
from struct import unpack_from
from typing import NamedTuple

from brokerdemo.kafka.api.metadata import MetadataResponse, MetadataResponseTopic

METADATA_MAX_AGE_S = 1
"""How often a client refreshes its metadata while no request fails. Kafka counterpart: metadata.max.age.ms."""


class Leader(NamedTuple):
    """A broker that leads a partition, as of this leader epoch."""

    broker: int
    epoch: int

    def replaces(self, known: Leader | None) -> bool:
        """Return True if this leader has a higher epoch than `known`. Brokers can report stale leaders."""
        return self.broker >= 0 and (known is None or self.epoch > known.epoch)


@dataclass(slots=True)
class AskMetadata:
    """An action: request metadata from any broker, and pass the response to the `metadata` method."""


def topic_in(response: MetadataResponse, name: str) -> MetadataResponseTopic:
    """Return the named topic from a Metadata response, or a topic without partitions if it is missing."""
    named = (described for described in response.topics if described.name == name)
    return next(named, MetadataResponseTopic(name=name, partitions=[]))


def leaders_of(topic: MetadataResponseTopic) -> Iterator[tuple[int, Leader]]:
    """Yield (partition, leader) for each partition that has a leader."""
    for partition in topic.partitions:
        if partition.leader_id >= 0:
            yield partition.partition_index, Leader(partition.leader_id, partition.leader_epoch)


_SEED = 0x9747B28C
_MULTIPLIER = 0x5BD1E995
_MASK = 0xFFFFFFFF


def partition_of(key: bytes, partitions: int) -> int:
    """Return the partition for a key. It is the one that Java clients choose, so keys stay together.

    Kafka counterpart: BuiltInPartitioner.partitionForKey.
    """
    return (murmur2(key) & 0x7FFFFFFF) % partitions


def murmur2(data: bytes) -> int:
    """Return the unsigned 32-bit MurmurHash2 of `data`, with Kafka's seed."""
    whole = len(data) & ~3
    mixed = _SEED ^ len(data)
    for word in unpack_from(f"<{whole // 4}I", data):
        word = word * _MULTIPLIER & _MASK
        word = (word ^ word >> 24) * _MULTIPLIER & _MASK
        mixed = mixed * _MULTIPLIER & _MASK ^ word
    if whole < len(data):
        mixed = (mixed ^ int.from_bytes(data[whole:], "little")) * _MULTIPLIER & _MASK
    mixed = (mixed ^ mixed >> 13) * _MULTIPLIER & _MASK
    return mixed ^ mixed >> 15
