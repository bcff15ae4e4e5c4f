"""What has become of the records that `--feed-command` offers to a program, one after another."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.testing.judge.matching import TopicRecord

FEED_COMMAND = "--feed-command"
"""Stands in for the topic of an input that was not written to Kafka. No topic of a run has this name."""


def offered_records(contents: Iterable[tuple[bytes | None, bytes]]) -> list[TopicRecord]:
    """Return the inputs with these keys and values, for which no topic is known yet."""
    return [TopicRecord(FEED_COMMAND, -1, index, key, value) for index, (key, value) in enumerate(contents)]


class Acceptance(NamedTuple):
    """A call of the feed command that has exited with 0."""

    offered_ns: int
    accepted_ns: int
    ends: Mapping[TopicPartition, int]
    """The new end offset of each partition to which the command has written for this record."""


class Refusal(NamedTuple):
    """A call of the feed command that has failed."""

    t_ns: int
    output: str


@dataclass(slots=True)
class Offers:
    accepted: list[Acceptance] = field(default_factory=list)
    """One entry for each accepted record, in the order of the input."""
    repeated: set[int] = field(default_factory=set)
    """The indexes of the records that were not accepted at once, and may therefore be processed twice."""
    refusal: str = ""
    """The output of the command, if its latest offer has failed."""
    refusals: list[Refusal] = field(default_factory=list)
    offered_ns: int = 0
    """When the latest offer began."""
    _ends: dict[TopicPartition, int] = field(default_factory=dict)
    """The end offsets at the latest acceptance."""

    def refuse(self, output: str, now_ns: int = 0) -> None:
        """Record that the command has failed for the next record, which is going to be offered again."""
        self.repeated.add(len(self.accepted))
        self.refusal = output
        self.refusals.append(Refusal(now_ns, output))

    def accept(self, now_ns: int, ends: Mapping[TopicPartition, int]) -> None:
        """Record that the command has exited with 0. `ends` are the end offsets of all that it has written so far."""
        advanced = {partition: end for partition, end in ends.items() if end != self._ends.get(partition)}
        self.accepted.append(Acceptance(self.offered_ns, now_ns, advanced))
        self._ends, self.refusal = dict(ends), ""

    def placed(self, inputs: Sequence[TopicRecord], topics: Collection[str]) -> list[TopicRecord]:
        """Return the inputs, each with the topic, partition and offset that it has got in one of `topics`, if any."""
        placed = list(inputs)
        for index, acceptance in enumerate(self.accepted):
            for (topic, partition), end in acceptance.ends.items():
                # The command may also write to a topic that the program does not read, which is no input.
                # If one call has written several records to a partition, the last of them stands for the input.
                if topic in topics:
                    placed[index] = inputs[index]._replace(topic=topic, partition=partition, offset=end - 1)
        return placed
