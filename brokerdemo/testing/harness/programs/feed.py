"""Generates input records for a user's program from line templates, and writes them to a topic."""

import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

import trio

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.kafka.client import real_time as time
from brokerdemo.kafka.client.connection import Address, Connections
from brokerdemo.kafka.client.event_loops import ProducerLoop
from brokerdemo.kafka.client.partitions import partition_of
from brokerdemo.kafka.client.producer import Producer, Report
from brokerdemo.kafka.record_batch import Record
from brokerdemo.testing.harness.observation.topic_reader import connected, partition_count
from brokerdemo.testing.harness.programs import feed_files
from brokerdemo.testing.judge.matching import TopicRecord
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
    headers: tuple[tuple[str, bytes], ...] = ()
    """The name of each header, and the template of its value."""

    @classmethod
    def read(cls, path: Path, key_delimiter: str = "") -> Feed:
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

    @classmethod
    def of(cls, texts: Sequence[str], key_delimiter: str = "") -> Feed:
        """Return a feed with one template for each text. Raises ValueError."""
        if set(map(type, texts)) != {str} or not all(key_delimiter in text for text in texts):
            example = f'{key_delimiter and "KEY"}{key_delimiter}{{"id": {{n}}}}'
            raise ValueError(f"each record must be a text such as {example!r}")
        if not key_delimiter:
            return cls(tuple((None, text.encode()) for text in texts))
        parts = (text.partition(key_delimiter) for text in texts)
        return cls(tuple((key.encode(), value.encode()) for key, _, value in parts))

    def record(self, index: int) -> tuple[bytes | None, bytes]:
        """Return the key and the value of a record. The first one has index 0."""
        key, value = self.templates[index % len(self.templates)]
        number = b"%d" % (FIRST_NUMBER + index)
        return key and key.replace(NUMBER, number), value if self.is_binary else value.replace(NUMBER, number)

    def stamped(self, index: int) -> Record:
        """Return a record with its headers and the current time, ready to be written."""
        key, value = self.record(index)
        return Record(value, key, time.time_ns() // 1_000_000, [*self._headers_of(index)])

    def _headers_of(self, index: int) -> tuple[tuple[str, bytes], ...]:
        return tuple((name, text.replace(NUMBER, b"%d" % (FIRST_NUMBER + index))) for name, text in self.headers)

    @property
    def is_numbered(self) -> bool:
        """True if `{n}` makes each record differ from all others."""
        if any(NUMBER in text for _, text in self.headers):
            return True
        return all(NUMBER in (key or b"") or (NUMBER in value and not self.is_binary) for key, value in self.templates)

    def records(self, topic: str, partitions: int, count: int) -> list[TopicRecord]:
        """Return the first `count` records as `write` stores them in an empty topic."""
        records, ends = [], [0] * partitions
        for index in range(count):
            key, value = self.record(index)
            partition = _partition(index, key, partitions)
            records.append(TopicRecord(topic, partition, ends[partition], key, value, self._headers_of(index)))
            ends[partition] += 1
        return records

    async def write(self, bootstrap: Iterable[Address], topic: str, *, records: int, first: int = 0) -> None:
        """Write `records` records to a topic. `first` is the index of the first one.

        Each record is written exactly once, even across faults. Records without a key are spread round-robin over the
        partitions. Raises ClusterError (usage) if the brokers reject a record.
        """
        async with connected(bootstrap) as (connections, nursery):
            writer = await open_writer(connections, nursery, topic)
            for index in range(first, first + records):
                writer.add(index, self.stamped(index))
                await trio.lowlevel.checkpoint()
            await writer.flush()


class TopicWriter:
    """A producer of input records. Those without a key are spread round-robin over the partitions."""

    def __init__(self, producer: Producer, sending: ProducerLoop, partitions: int) -> None:
        self._producer = producer
        self._sending = sending
        self._partitions = partitions

    def add(self, index: int, record: Record) -> None:
        """Queue the record that has this index in its feed."""
        self.add_to(_partition(index, record.key, self._partitions), record)

    def add_to(self, partition: int, record: Record) -> None:
        """Queue a record for a given partition."""
        self._producer.add(partition, record, time.monotonic_ns())
        self._sending.recheck()

    async def flush(self) -> None:
        await self._sending.drain()


async def open_writer(connections: Connections, nursery: trio.Nursery, topic: str) -> TopicWriter:
    """Start a producer in a nursery, which gets a ClusterError (usage) if the brokers reject a record."""
    partitions = await partition_count(connections, topic)
    producer = Producer(topic, partitions)
    sending = ProducerLoop(producer, connections, nursery, _raise_if_rejected)
    nursery.start_soon(sending.run)
    return TopicWriter(producer, sending, partitions)


def _partition(index: int, key: bytes | None, partitions: int) -> int:
    return index % partitions if key is None else partition_of(key, partitions)


def _raise_if_rejected(report: Report) -> None:
    if report.event["event"] == "write_failed":
        what = f"the brokers rejected a record of the feed with {report.event['error']}"
        raise ClusterError(Code.USAGE, what, "", "check the lines of --feed-from, or a test's records=")
