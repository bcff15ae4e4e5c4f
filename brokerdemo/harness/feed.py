"""Generates input records for a user's program from line templates, and writes them to a topic."""

import time
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import count
from pathlib import Path

import trio

from brokerdemo.client.connection import Address
from brokerdemo.client.event_loops import ProducerLoop
from brokerdemo.client.partitions import partition_of
from brokerdemo.client.producer import Producer, Report
from brokerdemo.errors import ClusterError, Code
from brokerdemo.harness.topic_reader import connected, partition_count
from brokerdemo.kafka.record_batch import Record
from coordination.text_files import TextFileError, read_text

NUMBER = b"{n}"
FIRST_NUMBER = 100_001
"""The first value of `{n}`. It is large so that quantities, offsets and counters in outputs do not match it."""


@dataclass(frozen=True, slots=True)
class Feed:
    """A cycle of (key, value) templates from which input records are generated. `{n}` becomes a running number."""

    templates: tuple[tuple[bytes | None, bytes], ...] = ((None, NUMBER),)

    @classmethod
    def read(cls, path: Path, key_delimiter: str = "") -> "Feed":
        """Read one template from each line that is not blank. Raises ClusterError (usage) for an unusable file."""
        templates = []
        try:
            for number, line in enumerate(read_text(path).split("\n"), 1):
                if not line.strip():
                    continue
                if key_delimiter not in line:
                    raise TextFileError(path, f"has no {key_delimiter!r} between a key and a value", number)
                key, value = line.split(key_delimiter, 1) if key_delimiter else (None, line)
                templates.append((None if key is None else key.encode(), value.encode()))
            if not templates:
                raise TextFileError(path, "has no records")
        except TextFileError as error:
            do = 'write one record on each line, such as {"id": {n}}; with -K : a line is KEY:VALUE'
            raise ClusterError(Code.USAGE, f"--feed-from {error}", "", do) from None
        return cls(tuple(templates))

    def record(self, index: int) -> tuple[bytes | None, bytes]:
        """Return the key and the value of a record. The first one has index 0."""
        key, value = self.templates[index % len(self.templates)]
        number = b"%d" % (FIRST_NUMBER + index)
        return key and key.replace(NUMBER, number), value.replace(NUMBER, number)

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
                partition = index % partitions if key is None else partition_of(key, partitions)
                producer.add(partition, Record(value, key, time.time_ns() // 1_000_000), time.monotonic_ns())
                sending.recheck()
                await trio.lowlevel.checkpoint()
            await sending.drain()


def _raise_if_rejected(report: Report) -> None:
    if report.event == "write_failed":
        what = f"the brokers rejected a record of the feed with {report.fields['error']}"
        raise ClusterError(Code.USAGE, what, "", "check the lines of --feed-from")
