"""Generates input records for a user's program from line templates, and writes them to a topic."""

import os
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import count
from pathlib import Path

import trio

from brokerdemo.client import real_time as time
from brokerdemo.client.connection import Address
from brokerdemo.client.event_loops import ProducerLoop
from brokerdemo.client.partitions import partition_of
from brokerdemo.client.producer import Producer, Report
from brokerdemo.errors import ClusterError, Code
from brokerdemo.harness.observation.topic_reader import connected, partition_count
from brokerdemo.harness.programs import feed_files
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.kafka.record_batch import Record
from coordination.text_files import TextFileError

NUMBER = feed_files.NUMBER.encode()
FIRST_NUMBER = 100_001
"""The first value of `{n}`. It is large so that quantities, offsets and counters in outputs do not match it."""
_HOW = 'write one record on each line, such as {"id": {n}}; with -K : a line is KEY:VALUE'


@dataclass(frozen=True, slots=True)
class Feed:
    """A cycle of (key, value) templates from which input records are generated. `{n}` becomes a running number."""

    templates: tuple[feed_files.Template, ...] = ((None, NUMBER),)
    is_binary: bool = False
    """True if the values are fed unchanged, even if they contain `{n}`."""
    warnings: tuple[str, ...] = ()
    """The ways in which the records differ from the lines of their file."""

    @classmethod
    def read(cls, path: Path, key_delimiter: str = "") -> "Feed":
        """Read the templates from a text file, or binary values from the files of a folder, sorted by name.

        The part of a line or a file name before `key_delimiter` is the key. Raises ClusterError (usage).
        """
        is_folder = os.path.isdir(path)
        try:
            templates, warnings = (feed_files.read_folder if is_folder else feed_files.read_file)(path, key_delimiter)
            if not templates:
                raise TextFileError(path, "has no records")
        except TextFileError as error:
            raise ClusterError(Code.USAGE, f"--feed-from {error}", "", f"{_HOW}; {feed_files.HOW_BINARY}") from None
        return cls(tuple(templates), is_folder, tuple(warnings))

    def record(self, index: int) -> tuple[bytes | None, bytes]:
        """Return the key and the value of a record. The first one has index 0."""
        key, value = self.templates[index % len(self.templates)]
        number = b"%d" % (FIRST_NUMBER + index)
        return key and key.replace(NUMBER, number), value if self.is_binary else value.replace(NUMBER, number)

    def records(self, topic: str, partitions: int, count: int) -> list[TopicRecord]:
        """Return the first `count` records as `write` stores them in an empty topic."""
        records, ends = [], [0] * partitions
        for index in range(count):
            key, value = self.record(index)
            partition = _partition(index, key, partitions)
            records.append(TopicRecord(topic, partition, ends[partition], key, value))
            ends[partition] += 1
        return records

    async def write(
        self,
        bootstrap: Iterable[Address],
        topic: str,
        *,
        records: int | None = None,
        per_s: float | None = None,
        first: int = 0,
    ) -> None:
        """Write `records` records to a topic, or keep writing until cancelled if `records` is None.

        Each record is written exactly once, even across faults, at no more than `per_s` records per second. `first` is
        the index of the first record. Records without a key are spread round-robin over the partitions. Raises
        ClusterError (usage) if the brokers reject a record.
        """
        async with connected(bootstrap) as (connections, nursery):
            partitions = await partition_count(connections, topic)
            producer = Producer(topic, partitions)
            sending = ProducerLoop(producer, connections, nursery, _raise_if_rejected)
            nursery.start_soon(sending.run)
            start_s = trio.current_time()
            for index in count() if records is None else range(records):
                if per_s and start_s + index / per_s > trio.current_time():
                    await trio.sleep_until(start_s + index / per_s)
                key, value = self.record(first + index)
                partition = _partition(first + index, key, partitions)
                producer.add(partition, Record(value, key, time.time_ns() // 1_000_000), time.monotonic_ns())
                sending.recheck()
                await trio.lowlevel.checkpoint()
            await sending.drain()


def _partition(index: int, key: bytes | None, partitions: int) -> int:
    return index % partitions if key is None else partition_of(key, partitions)


def _raise_if_rejected(report: Report) -> None:
    if report.event["event"] == "write_failed":
        what = f"the brokers rejected a record of the feed with {report.event['error']}"
        raise ClusterError(Code.USAGE, what, "", "check the lines of --feed-from")
