"""The identity of a partition. Kafka counterpart: TopicPartition."""

from typing import NamedTuple, Self

PartitionKey = tuple[str, int]
"""A topic's name and a partition's number, as a plain pair or a `TopicPartition`. Equal ones have the same hash."""


class TopicPartition(NamedTuple):
    """A topic's name and the number of one of its partitions. Its string form is `topic/number`."""

    topic: str
    partition: int

    def __str__(self) -> str:
        return f"{self.topic}/{self.partition}"

    @classmethod
    def parse(cls, name: str) -> Self:
        """Return the partition that is named `topic/number`."""
        topic, _, number = name.rpartition("/")
        return cls(topic, int(number))
