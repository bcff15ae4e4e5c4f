"""Follows how far each consumer has read. The supervisor collects the results with each sample.

A response counts as read once its consumer fetches from a later offset. So one that was lost or discarded does not.
"""

import os
import struct
import time
from collections import deque
from contextlib import suppress
from typing import Final, Protocol

from brokerdemo.broker.core.replication.partition import Role
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.storage.log_file import LogSlice
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.events import partition_name
from brokerdemo.common.samples import READ_NS, CursorSample, Read
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.record_batch import HEADER_BYTES, CorruptBatchError, read_header

READS_MAX: Final = 24
"""Nobody may ever collect the reads of a cursor, so beyond this number the oldest are merged."""
ENDED_MAX: Final = 5_000


class Connection(Protocol):
    address: str
    is_open: bool


class Fetch:
    """A consumer's Fetch request, as far as it outlives its response."""

    __slots__ = ("arrived_ns", "client_id", "connection", "sent_ns")

    def __init__(self, connection: Connection, client_id: str, arrived_ns: int) -> None:
        self.connection, self.client_id, self.arrived_ns = connection, client_id, arrived_ns
        self.sent_ns = 0

    def note_sent(self) -> None:
        """Note that the response leaves the broker now. Any thread may call this."""
        self.sent_ns = time.monotonic_ns()


class Cursor:
    """The fetches of one partition on one connection, for as long as each continues the one before."""

    def __init__(self, fetch: Fetch, key: PartitionKey, leader_epoch: int, offset: int) -> None:
        self.fetch, self.key, self.leader_epoch = fetch, key, leader_epoch
        self.first_ns = fetch.arrived_ns
        self.start: tuple[int, int] | None = fetch.arrived_ns, offset
        self.offset = self.limit = self.log_end = offset
        """The latest fetch offset, the offset before which its response ends at the latest, and the log's end then."""
        self.level_ns = self.read_ns = self.stamped_ns = 0
        """When the leader last had nothing to add, when the consumer last read, and the stamp of its next record."""
        self.answered_ns = 0
        self.reads: list[Read] = []

    def answer(self, limit: int, log_end: int, records: LogSlice) -> None:
        """Note that the response has records. After a pause, it matters for how long the first has waited."""
        self.limit, self.log_end, self.stamped_ns = limit, log_end, 0
        now_ns = self.answered_ns = time.monotonic_ns()
        if now_ns - self.read_ns >= READ_NS:
            self.stamped_ns = now_ns
            with suppress(OSError, struct.error, CorruptBatchError):
                stamp_ms = read_header(records.file.read(HEADER_BYTES, records.position), 0).base_timestamp_ms
                self.stamped_ns = stamp_ms * NS_PER_MS - time.time_ns() + now_ns

    def advance(self, offset: int) -> None:
        """Note that the consumer has read the last response up to this offset."""
        sent_ns, reads, left = self.fetch.sent_ns, self.reads, self.log_end - offset
        if not self.stamped_ns and sent_ns - self.read_ns >= READ_NS:
            self.stamped_ns = self.answered_ns  # a fault has held up the response
        if reads and not (self.stamped_ns or reads[-1].stamped_ns) and sent_ns - reads[-1].first_ns < READ_NS:
            reads[-1] = Read(*reads[-1][:-3], sent_ns, offset, left)
        else:
            lag = self.log_end - self.offset
            reads.append(Read(sent_ns, self.offset, lag, self.stamped_ns, self._written_ns(), sent_ns, offset, left))
            if len(reads) > READS_MAX:
                reads[:2] = [Read(*reads[0][:-3], *reads[1][-3:])]
        self.offset, self.read_ns = offset, sent_ns

    def _written_ns(self) -> int:
        """Return when the first record of the response was appended, as far as its timestamp can tell."""
        if self.stamped_ns >= self.level_ns or not self.stamped_ns:
            return self.stamped_ns
        was_awaited = self.level_ns >= self.fetch.arrived_ns
        return self.fetch.sent_ns if was_awaited else self.level_ns

    def collect(self) -> CursorSample:
        fetch, start, reads = self.fetch, self.start, self.reads
        self.start, self.reads = None, []
        return {
            "partition": partition_name(*self.key),
            "client_id": fetch.client_id,
            "address": fetch.connection.address,
            "pid": os.getpid(),
            "is_open": fetch.connection.is_open,
            "first_ns": self.first_ns,
            "start": start,
            "asked_ns": fetch.arrived_ns,
            "limit": self.limit,
            "sent_ns": fetch.sent_ns if self.limit > self.offset else 0,
            "reads": reads,
        }


class ConsumerActivity:
    """The cursors of this broker's consumers."""

    def __init__(self) -> None:
        self._cursors: dict[Connection, dict[PartitionKey, Cursor]] = {}
        self._ended: deque[CursorSample] = deque(maxlen=ENDED_MAX)
        """Not the cursors themselves, which would keep their connections and buffers in memory."""

    def note(self, fetch: Fetch, replica: Replica, offset: int, limit: int, records: LogSlice | None) -> None:
        """Note what a fetch has found between two offsets. One that waits calls this again with each lookup."""
        cursor = self._cursor(fetch, replica.where, replica.partition.leader_epoch, offset)
        if records is not None:
            cursor.answer(limit, replica.log.log_end_offset, records)
        elif offset == replica.log.log_end_offset and replica.partition.role is Role.LEADER:
            cursor.level_ns = time.monotonic_ns()

    def _cursor(self, fetch: Fetch, key: PartitionKey, leader_epoch: int, offset: int) -> Cursor:
        if (cursors := self._cursors.get(fetch.connection)) is None:
            self._end_closed()
            cursors = self._cursors[fetch.connection] = {}
        if (cursor := cursors.get(key)) is not None:
            if cursor.fetch is fetch:
                return cursor
            if cursor.offset < offset <= cursor.limit and cursor.fetch.sent_ns:
                cursor.advance(offset)
            if cursor.offset == offset and cursor.leader_epoch == leader_epoch:
                cursor.fetch, cursor.limit, cursor.start = fetch, offset, cursor.start or (fetch.arrived_ns, offset)
                return cursor
            self._ended.append(cursor.collect())
        cursor = cursors[key] = Cursor(fetch, key, leader_epoch, offset)
        return cursor

    def _end_closed(self) -> None:
        for connection in [connection for connection in self._cursors if not connection.is_open]:
            self._ended += map(Cursor.collect, self._cursors.pop(connection).values())

    def collect(self) -> list[CursorSample]:
        """Return the present cursors and those that have ended, with their reads since the last call."""
        self._end_closed()
        ended = list(self._ended)
        self._ended.clear()
        return ended + [cursor.collect() for cursors in self._cursors.values() for cursor in cursors.values()]
