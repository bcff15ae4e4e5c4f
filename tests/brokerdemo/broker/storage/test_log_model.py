"""A log compared with a simple model, a list of batches, under random appends, truncations, kills and restarts.

The second test adds replication, compaction, power cuts, and crashes between any two file operations.
"""

import sys
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path
from types import FunctionType
from typing import Any

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from brokerdemo.broker.storage.log_file import LogSlice
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import BatchHeader, Record, TxnMarker, batches, build, build_marker, read_header
from tests.brokerdemo.broker.storage.replicated_log import History, simulated_disks
from tests.brokerdemo.histories import examples, seeds
from tests.simulation.system import file_seams

TOPIC_ID = bytes(range(16))
FOREVER_MS = 1 << 60
TRANSACTIONAL = st.sampled_from([1001, 1002])


@dataclass(frozen=True)
class Batch:
    """The model of one batch that the log must hold."""

    offset: int
    count: int
    epoch: int
    timestamp_ms: int
    stored: bytes

    @property
    def end(self) -> int:
        return self.offset + self.count

    @property
    def header(self) -> BatchHeader:
        return read_header(self.stored)


@dataclass
class Transaction:
    """The model of one transaction. `marker` is the offset of its marker, or -1 while it is open."""

    producer_id: int
    first: int
    marker: int = -1
    committed: bool = False


class LogMachine(RuleBasedStateMachine):
    """Compares a log with the model `batches`. Segments are small, so that operations often cross their boundaries."""

    def __init__(self) -> None:
        super().__init__()
        self.scratch = tempfile.TemporaryDirectory()
        self.settings = LogSettings(segment_bytes=12_000, retention_ms=FOREVER_MS)
        self.batches: list[Batch] = []
        self.start = self.end = 0
        self.epoch = 0
        self.now_ms = 1_000_000
        self.producer_id = 7
        self.sequence = 0
        self.transactions: list[Transaction] = []
        self.slices: list[tuple[LogSlice, bytes]] = []
        self.open()

    def open(self) -> None:
        """Open the log as a new process would, dropping the slices of the previous one."""
        self.slices.clear()
        self.log = PartitionLog.open(self.scratch.name, "t", 0, TOPIC_ID, self.settings)

    def teardown(self) -> None:
        self.slices.clear()
        del self.log
        self.scratch.cleanup()

    # --- appends

    def sent(self, count: int, size: int) -> bytes:
        records = [Record(b"v" * size, timestamp_ms=self.now_ms)] * count
        return build(records, producer_id=self.producer_id, producer_epoch=0, base_sequence=self.sequence)

    def take(self, sent: bytes, count: int) -> Batch:
        batch = self.stored(sent, count)
        self.sequence += count
        return batch

    def stored(self, sent: bytes, count: int) -> Batch:
        stored = self.end.to_bytes(8, "big") + sent[8:12] + self.epoch.to_bytes(4, "big") + sent[16:]
        batch = Batch(self.end, count, self.epoch, self.now_ms, stored)
        self.batches.append(batch)
        self.end = batch.end
        return batch

    @rule(count=st.integers(1, 5), size=st.sampled_from([0, 10, 1000, 2000]), later_ms=st.integers(-5, 50))
    def append(self, count: int, size: int, later_ms: int) -> None:
        self.now_ms += later_ms
        sent = self.sent(count, size)
        appended = self.log.append_as_leader(memoryview(sent), self.epoch)
        batch = self.take(sent, count)
        assert appended == (batch.offset, batch.end - 1, False, self.now_ms, len(sent))

    @rule(number=st.integers(200, 250))
    def append_many(self, number: int) -> None:
        """Append enough batches to trigger a save of the indexes and a producer snapshot."""
        for _ in range(number):
            self.append(1, 0, 1)

    @rule(sizes=st.lists(st.sampled_from([0, 100, 4000, 6000]), max_size=8), torn=st.integers(0, 80))
    def copy(self, sizes: list[int], torn: int) -> None:
        """Append as a follower: several batches, followed by a partial one."""
        fetched = b"".join(self.take(self.sent(1, size), 1).stored for size in sizes)
        self.log.append_as_follower(memoryview(fetched + self.sent(1, 100)[:torn]))

    @rule(producer_id=TRANSACTIONAL, size=st.sampled_from([0, 5000]))
    def write_in_a_transaction(self, producer_id: int, size: int) -> None:
        records = [Record(b"v" * size, timestamp_ms=self.now_ms)]
        sent = build(records, producer_id=producer_id, producer_epoch=0, is_transactional=True)
        self.log.append_as_coordinator(memoryview(sent), self.epoch)
        first = self.stored(sent, 1).offset
        if not any(t.producer_id == producer_id and t.marker < 0 for t in self.transactions):
            self.transactions.append(Transaction(producer_id, first))

    @rule(producer_id=TRANSACTIONAL, committed=st.booleans(), copied=st.booleans())
    def end_a_transaction(self, producer_id: int, committed: bool, copied: bool) -> None:
        marker = TxnMarker(committed, 0)
        stored = self.stored(build_marker(marker, producer_id, 0, self.now_ms), 1)
        if copied:
            self.log.append_as_follower(memoryview(stored.stored))
        else:
            self.log.append_marker(producer_id, 0, marker, self.now_ms, self.epoch)
        for transaction in self.transactions:
            if transaction.producer_id == producer_id and transaction.marker < 0:
                transaction.marker, transaction.committed = stored.offset, committed

    @rule()
    def new_epoch(self) -> None:
        self.epoch += 1

    def of_the_producer(self) -> list[Batch]:
        return [batch for batch in self.batches if batch.header.producer_id == self.producer_id]

    @rule(back=st.integers(1, 5))
    def repeat(self, back: int) -> None:
        """Retry one of the producer's last five batches."""
        mine = self.of_the_producer()
        if back <= len(mine):
            again = mine[-back]
            appended = self.log.append_as_leader(memoryview(bytes(8) + again.stored[8:]), self.epoch)
            assert appended == (again.offset, again.end - 1, True, again.timestamp_ms, len(again.stored))

    @rule()
    def leave_a_gap(self) -> None:
        if self.of_the_producer():
            self.sequence += 1
            with pytest.raises(KafkaError) as caught:
                self.log.append_as_leader(memoryview(self.sent(1, 1)), self.epoch)
            assert caught.value.code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
            self.sequence -= 1

    # --- removals

    def cut(self, keep: int) -> None:
        """Truncate the model, and derive the producer's next sequence number from the remaining batches."""
        del self.batches[keep:]
        self.end = self.batches[-1].end if self.batches else self.start
        self.transactions = [transaction for transaction in self.transactions if transaction.first < self.end]
        for transaction in self.transactions:
            if transaction.marker >= self.end:
                transaction.marker = -1
        mine = self.of_the_producer()
        if mine:
            self.sequence = mine[-1].header.base_sequence + mine[-1].count
        else:
            self.producer_id += 1
            self.sequence = 0

    @rule(data=st.data())
    def truncate(self, data: Any) -> None:
        offset = data.draw(st.integers(self.start, self.end))
        self.log.truncate_to(offset)
        if offset < self.end:
            self.cut(sum(batch.end <= offset for batch in self.batches))

    @rule(ahead=st.integers(0, 100))
    def restart(self, ahead: int) -> None:
        self.start = self.end + ahead
        self.log.restart_at(self.start)
        self.cut(0)
        self.transactions.clear()

    @rule(retention_bytes=st.sampled_from([0, 5_000, 20_000]), committed=st.floats(0, 1))
    def delete_old(self, retention_bytes: int, committed: float) -> None:
        high_watermark = self.start + int((self.end - self.start) * committed)
        self.log.settings = replace(self.settings, retention_bytes=retention_bytes)
        deleted = self.log.delete_old_segments(self.now_ms, high_watermark)
        assert deleted == 0 or self.log.log_start_offset <= high_watermark
        assert self.log.size_bytes >= min(retention_bytes, sum(len(batch.stored) for batch in self.batches))
        self.start = self.log.log_start_offset
        self.batches = [batch for batch in self.batches if batch.offset >= self.start]

    # --- kills and starts

    @rule()
    def stop(self) -> None:
        self.log.close()
        self.open()

    @rule()
    def kill(self) -> None:
        self.open()
        assert self.log.cut_bytes == 0

    @rule(data=st.data())
    def tear(self, data: Any) -> None:
        """Simulate a kill that leaves an arbitrary part of the next batch in the last segment."""
        last = max(Path(self.log.directory).glob("*.log"), default=None)
        if last is not None:
            batch = build([Record(b"v" * 100)], base_offset=self.end, leader_epoch=self.epoch)
            torn = batch[: data.draw(st.integers(0, len(batch) - 1))]
            with last.open("ab") as file:
                file.write(torn)
            self.open()
            assert self.log.cut_bytes == len(torn)

    # --- invariants

    @invariant()
    def same_ends(self) -> None:
        assert (self.log.log_start_offset, self.log.log_end_offset) == (self.start, self.end)

    @invariant()
    def same_epochs(self) -> None:
        ends = {batch.epoch: batch.end for batch in self.batches}
        assert {epoch: self.log.leader_epochs.end_offset_for(epoch, self.end) for epoch in ends} == {
            epoch: (epoch, end) for epoch, end in ends.items()
        }

    @invariant()
    def same_transactions(self) -> None:
        """Check the log's transactions against the model.

        Those that began before the log start may be partly forgotten.
        """
        known = [transaction for transaction in self.transactions if transaction.first >= self.start]
        if known == self.transactions:
            stable = min((transaction.first for transaction in known if transaction.marker < 0), default=self.end)
            assert self.log.last_stable_offset(self.end) == stable
        aborted = {(t.producer_id, t.first, t.marker) for t in known if t.marker >= 0 and not t.committed}
        named = {tuple(entry[:3]) for entry in self.log.aborted_transactions(self.start, self.end)}
        assert named >= aborted
        assert {entry for entry in named - aborted if entry[2] not in self.older_markers()} == set()

    def older_markers(self) -> set[int]:
        return {transaction.marker for transaction in self.transactions if transaction.first < self.start}

    @rule()
    def read_everything(self) -> None:
        offset, read = self.start, b""
        while (part := self.log.read(offset, 9_000, self.end)) is not None:
            for header, batch in batches(part.read_bytes()):
                read += batch
                offset = header.last_offset + 1
        assert read == b"".join(batch.stored for batch in self.batches)

    @precondition(lambda self: self.batches)
    @rule(data=st.data(), max_bytes=st.sampled_from([0, 100, 6000, 1 << 20]))
    def read_some(self, data: Any, max_bytes: int) -> None:
        offset = data.draw(st.integers(self.start, self.end - 1))
        up_to = data.draw(st.sampled_from([batch.end for batch in self.batches if batch.end > offset]))
        part = self.log.read(offset, max_bytes, up_to)
        assert part is not None
        content = part.read_bytes()
        first, *others = (batch for batch in self.batches if offset < batch.end <= up_to)
        expected = first.stored
        for batch in others:
            new_segment = Path(self.log.directory, f"{batch.offset:020}.log").exists()
            if new_segment or len(expected) + len(batch.stored) > max_bytes:
                break
            expected += batch.stored
        assert content == expected
        assert len(part) == len(content)
        self.slices.append((part, content))

    @rule()
    def old_slices_never_change(self) -> None:
        for part, content in self.slices:
            assert content.startswith(part.read_bytes())
        self.slices.clear()

    @precondition(lambda self: self.batches)
    @rule(data=st.data(), off_ms=st.integers(-1, 1))
    def find_timestamp(self, data: Any, off_ms: int) -> None:
        wanted_ms = data.draw(st.sampled_from(self.batches)).timestamp_ms + off_ms
        first = next((batch for batch in self.batches if batch.timestamp_ms >= wanted_ms), None)
        found = self.log.offset_for_timestamp(wanted_ms, self.end)
        assert found == (None if first is None else (first.timestamp_ms, first.offset, first.epoch))

    @precondition(lambda self: self.batches)
    @rule(data=st.data())
    def find_latest_timestamp(self, data: Any) -> None:
        up_to = data.draw(st.sampled_from(self.batches)).end
        highest = max((batch for batch in self.batches if batch.end <= up_to), key=lambda batch: batch.timestamp_ms)
        assert self.log.latest_timestamp(up_to) == (highest.timestamp_ms, highest.offset, highest.epoch)


TestLog = LogMachine.TestCase
TestLog.settings = examples(20, steps=30)


@pytest.mark.parametrize("seed", [*seeds(20), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(20, 60))])
async def test_three_replicas_keep_every_committed_record(seed: int, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("brokerdemo.broker.storage.partition_log._UNSAVED_BATCHES_MAX", 7)
    monkeypatch.setattr("brokerdemo.broker.storage.segment.INDEX_INTERVAL_BYTES", 200)
    with simulated_disks():
        history = History(seed, tmp_path)
        try:
            history.run()
        finally:
            print(*history.trace, sep="\n")


def test_the_simulated_disks_restore_every_module() -> None:
    """Check that no simulated function, such as fsync, stays installed for the later tests of this process."""
    with simulated_disks():
        pass
    simulated = [
        f"{module.__name__}.{name}"
        for module in list(sys.modules.values())
        for name, value in list(getattr(module, "__dict__", {}).items())
        if type(value) is FunctionType and value.__module__ == file_seams.__name__
    ]
    assert [name for name in simulated if not name.startswith("tests.")] == []
