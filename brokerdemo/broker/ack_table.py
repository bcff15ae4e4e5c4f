"""The offsets that a broker has acknowledged to producers, in memory that it shares with its supervisor.

The log does not show which of its records were acknowledged, and a broker that is killed or paused cannot be asked. An
event for each response would cost too much. So the broker writes to shared memory, which outlives its process.

The table is an array of 64-bit words. The first is the number of entries, and each entry is about one partition in one
leader epoch. Words are written one at a time, so the table is valid at whichever moment the broker is killed.

An entry does not say which offsets in its range were not acknowledged. So the entries are followed by a ring of the
latest runs of consecutive acknowledged offsets, and by the number of runs so far.

A partition's committed transactions have entries of their own, under `commits_of`. Their offsets are those at which the
transactions began. A coordinator's entries only have an `end`, below which its log must not be cut.
"""

import mmap
import os
import struct
import tempfile
from functools import lru_cache
from hashlib import blake2b
from typing import Final, NamedTuple

from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.api.produce import ACKS_ALL

ENTRIES_MAX: Final = 250_000
"""Once a table is full, its broker counts no further leader epochs. Only the entries in use take up memory."""
RUNS_MAX: Final = 16_384


class AckedOffsets(NamedTuple):
    """An entry of the table: what a broker has acknowledged as the leader of a partition in one leader epoch."""

    partition_hash: int
    leader_epoch: int
    first: int
    contiguous_from: int
    """Every record from this offset to `end` was acknowledged. An earlier one may be a transaction marker, or have
    been written with acks=0, or have got an error."""
    end_with_acks_1: int
    end_with_acks_all: int
    runs_from: int = 0
    """The ring has every acknowledged offset from this one on. Earlier runs have been overwritten."""

    @property
    def end(self) -> int:
        """The offset after the last acknowledged record."""
        return max(self.end_with_acks_1, self.end_with_acks_all)


class Run(NamedTuple):
    """Consecutive offsets that were acknowledged with the same `acks`. `entry_at` is the first word of their entry."""

    entry_at: int
    first: int
    end: int
    acks: int


_WORDS: Final = len(AckedOffsets._fields)
_LEADER_EPOCH, _FIRST, _CONTIGUOUS_FROM, _END_WITH_ACKS_1, _END_WITH_ACKS_ALL, _RUNS_FROM = range(1, _WORDS)
_COUNT, _ENTRY = struct.Struct("q"), struct.Struct(f"{_WORDS}q")
_RUN_WORDS: Final = len(Run._fields)
_RUN_FIRST, _RUN_END, _RUN_ACKS = range(1, _RUN_WORDS)
_RUN = struct.Struct(f"{_RUN_WORDS}q")
_RING_AT: Final = 1 + ENTRIES_MAX * _WORDS
_RUN_COUNT_AT: Final = _RING_AT + RUNS_MAX * _RUN_WORDS
_SIZE_BYTES: Final = (_RUN_COUNT_AT + 1) * _COUNT.size


@lru_cache(maxsize=1 << 15)
def hash_of(key: PartitionKey) -> int:
    return int.from_bytes(blake2b(f"{key[0]}/{key[1]}".encode(), digest_size=8).digest(), "big", signed=True)


def commits_of(key: PartitionKey) -> PartitionKey:
    """Return the key of a partition's committed transactions. No topic has a slash in its name."""
    return f"{key[0]}/commits", key[1]


def offsets_of(key: PartitionKey, group: str) -> PartitionKey:
    """Return the key of one group's commits in its partition of `__consumer_offsets`."""
    return f"{key[0]}/group {group}", key[1]


class AckTableWriter:
    """The broker's side of the table. A broker that has no supervisor passes no `fd`, and gets a private table."""

    def __init__(self, fd: int | None = None) -> None:
        self._words = memoryview(mmap.mmap(-1 if fd is None else fd, _SIZE_BYTES)).cast("q")
        self._positions: dict[PartitionKey, int] = {}
        """The index of the first word of each partition's latest entry."""
        self._runs: dict[PartitionKey, int] = {}
        """The same for its latest run."""

    def note(self, key: PartitionKey, leader_epoch: int, offsets: range, acks: int) -> None:
        """Record that these offsets are acknowledged to a producer, which has asked for `acks` 1 or all."""
        words, at = self._words, self._entry_at(key, leader_epoch, offsets.start)
        if at is None:
            return
        if offsets.start > words[at + _END_WITH_ACKS_1] and offsets.start > words[at + _END_WITH_ACKS_ALL]:
            words[at + _CONTIGUOUS_FROM] = offsets.start
        elif offsets.start < words[at + _FIRST]:  # a later write with acks=1 has overtaken this one
            words[at + _FIRST] = offsets.start
        end = at + (_END_WITH_ACKS_ALL if acks == ACKS_ALL else _END_WITH_ACKS_1)
        words[end] = max(words[end], offsets.stop)
        self._note_run(key, at, offsets, acks)

    def set_end(self, key: PartitionKey, leader_epoch: int, end: int) -> None:
        """Record that a coordinator has acknowledged something that needs its log up to `end`, and no more."""
        if (at := self._entry_at(key, leader_epoch, 0)) is not None:
            self._words[at + _END_WITH_ACKS_ALL] = end

    def _entry_at(self, key: PartitionKey, leader_epoch: int, first: int) -> int | None:
        """Return the index of an entry's first word, or None if the table is full. A new entry begins at `first`."""
        words, at = self._words, self._positions.get(key)
        if at is None or words[at + _LEADER_EPOCH] != leader_epoch:
            if words[0] == ENTRIES_MAX:
                return None
            at = self._positions[key] = 1 + words[0] * _WORDS
            for field, value in enumerate(AckedOffsets(hash_of(key), leader_epoch, first, first, 0, 0)):
                words[at + field] = value
            words[0] += 1
        return at

    def _note_run(self, key: PartitionKey, entry_at: int, offsets: range, acks: int) -> None:
        words, at = self._words, self._runs.get(key, _RING_AT)
        if words[at] == entry_at and words[at + _RUN_END] == offsets.start and words[at + _RUN_ACKS] == acks:
            words[at + _RUN_END] = offsets.stop
            return
        at = self._runs[key] = _RING_AT + words[_RUN_COUNT_AT] % RUNS_MAX * _RUN_WORDS
        if overwritten_at := words[at]:
            words[overwritten_at + _RUNS_FROM] = max(words[overwritten_at + _RUNS_FROM], words[at + _RUN_END])
        words[at] = 0  # the run belongs to no entry until it is complete
        words[at + _RUN_FIRST], words[at + _RUN_END], words[at + _RUN_ACKS] = offsets.start, offsets.stop, acks
        words[at] = entry_at
        words[_RUN_COUNT_AT] += 1

    def latest(self, key: PartitionKey) -> AckedOffsets | None:
        """Return the last entry that this process has written for a partition."""
        at = self._positions.get(key)
        return None if at is None else AckedOffsets(*self._words[at : at + _WORDS])


class AckTableReader:
    """The supervisor's side of one broker's table. Each incarnation of the broker inherits `fd`, and appends."""

    def __init__(self) -> None:
        """Create an empty table. Raise OSError if the system refuses that."""
        if hasattr(os, "memfd_create"):
            self.fd = os.memfd_create("acks")
        else:
            with tempfile.TemporaryFile() as file:
                self.fd = os.dup(file.fileno())
        os.ftruncate(self.fd, _SIZE_BYTES)
        self._numbers: dict[int, list[int]] = {}
        """The numbers of the entries that have been indexed, by the hash of their partition."""
        self._indexed = 0

    def __len__(self) -> int:
        return int(_COUNT.unpack(os.pread(self.fd, _COUNT.size, 0))[0])

    def entries(self, key: PartitionKey) -> list[AckedOffsets]:
        """Return the present values of a partition's entries, oldest first."""
        count = len(self)
        for number in range(self._indexed, count):
            self._numbers.setdefault(self._read(number).partition_hash, []).append(number)
        self._indexed = count
        return [self._read(number) for number in self._numbers.get(hash_of(key), ())] if count else []

    def runs(self, key: PartitionKey, index: int) -> list[Run]:
        """Return the remaining runs of `entries(key)[index]`, by offset. Those of a retried batch may overlap."""
        entry_at = 1 + self._numbers[hash_of(key)][index] * _WORDS
        ring = os.pread(self.fd, RUNS_MAX * _RUN.size, _RING_AT * _COUNT.size)
        return sorted(Run(*words) for words in _RUN.iter_unpack(ring) if words[0] == entry_at)

    def _read(self, number: int) -> AckedOffsets:
        return AckedOffsets(*_ENTRY.unpack(os.pread(self.fd, _ENTRY.size, _COUNT.size + number * _ENTRY.size)))


class AckTables:
    """The tables of a supervisor's brokers."""

    def __init__(self) -> None:
        self.by_broker: dict[int, AckTableReader] = {}
        self._lacks_one = False

    def fds_of(self, broker: int) -> list[int]:
        """Return the descriptor that a new process of a broker inherits, or none if the system refuses a table."""
        try:
            if broker not in self.by_broker:
                self.by_broker[broker] = AckTableReader()
        except OSError:
            self._lacks_one = True  # for example under `ulimit -f`. The cluster works, but losses are not judged.
            return []
        return [self.by_broker[broker].fd]

    @property
    def are_complete(self) -> bool:
        """True if every acknowledgement so far is in a table."""
        return not self._lacks_one and all(len(table) < ENTRIES_MAX for table in self.by_broker.values())
