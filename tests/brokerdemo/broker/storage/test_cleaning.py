"""Compaction against a model: the newest record of each key survives any writes and a kill at any point."""

import os
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from brokerdemo.broker.replication import log_cleaner
from brokerdemo.broker.replication.log_cleaner import Cleaner
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.storage.segment import CLEANED
from brokerdemo.kafka.compression import Compression, compress, decompress
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import (
    Record,
    TxnMarker,
    batches,
    body_of,
    build,
    check,
    keyed_records,
    read_header,
    records,
    timestamps,
    with_records,
    with_timestamp_delta,
)
from brokerdemo.kafka.schema import INT64_MAX
from tests.brokerdemo.broker.storage.log_operations import DAY_MS, files_end_at
from tests.brokerdemo.histories import examples

SETTINGS = LogSettings(segment_bytes=260, compact=True, delete_retention_ms=1000, retention_ms=-1)
KEYS = st.sampled_from([*(b"%d" % number for number in range(9)), b"longer than its digest"])
VALUES = st.none() | st.binary(max_size=5)
BATCH = st.lists(st.tuples(KEYS, VALUES), min_size=1, max_size=2)
ENDS = st.sampled_from([True, False, False, None])


class Killed(BaseException):
    """Raised to simulate a kill of the process at this point."""


def killed_after(calls: int, function: Callable[..., Any]) -> Callable[..., Any]:
    left = calls

    def counted(*args: Any) -> Any:
        nonlocal left
        if left == 0:
            raise Killed
        left -= 1
        return function(*args)

    return counted


@dataclass(frozen=True)
class Written:
    record: Record
    producer_id: int = -1


class CleaningMachine(RuleBasedStateMachine):
    """Writes, compacts and kills a log in random order. `written` holds every record ever appended, by offset."""

    def __init__(self) -> None:
        super().__init__()
        self.scratch = tempfile.TemporaryDirectory()
        self.now_ms = 1_000_000
        self.written: dict[int, Written] = {}
        self.open_transactions: dict[int, list[int]] = {}
        self.aborted: set[int] = set()
        self.open()

    def open(self) -> None:
        self.log = PartitionLog.open(self.scratch.name, "t", 0, bytes(16), SETTINGS)
        left = [path.name for path in Path(self.scratch.name).rglob("*") if path.suffix in (".cleaned", ".swap")]
        assert left == []

    def teardown(self) -> None:
        del self.log
        self.scratch.cleanup()

    def append(self, given_records: list[tuple[bytes, bytes | None]], producer_id: int = -1) -> None:
        made = [Record(value, key, self.now_ms + n, [("h", key)]) for n, (key, value) in enumerate(given_records)]
        batch = build(made, producer_id=producer_id, producer_epoch=0, is_transactional=producer_id > 0)
        offset = self.log.append_as_coordinator(memoryview(batch), 0).first_offset
        for number, record in enumerate(records(batch)):
            self.written[offset + number] = Written(record._replace(offset=offset + number), producer_id)
            if producer_id > 0:
                self.open_transactions.setdefault(producer_id, []).append(offset + number)

    @rule(sent=st.lists(BATCH, min_size=1, max_size=9))
    def write(self, sent: list[list[tuple[bytes, bytes | None]]]) -> None:
        for batch in sent:
            self.append(batch)

    @rule(sent=st.lists(BATCH, min_size=1, max_size=4), producer_id=st.sampled_from([7, 8]), end=ENDS)
    def write_in_a_transaction(
        self, sent: list[list[tuple[bytes, bytes | None]]], producer_id: int, end: bool | None
    ) -> None:
        for batch in sent:
            self.append(batch, producer_id)
        if end is not None:
            self.end_transaction(producer_id, committed=end)

    def end_transaction(self, producer_id: int, *, committed: bool) -> None:
        self.log.append_marker(producer_id, 0, TxnMarker(committed, 0), self.now_ms, 0)
        offsets = self.open_transactions.pop(producer_id, [])
        if not committed:
            self.aborted.update(offsets)

    @rule(passed_ms=st.sampled_from([1, 1000]))
    def time_passes(self, passed_ms: int) -> None:
        self.now_ms += passed_ms

    def stable(self) -> int:
        return self.log.last_stable_offset(self.log.log_end_offset)

    @rule(keys_max=st.sampled_from([1, 2, 100]))
    def compact(self, keys_max: int) -> None:
        for producer_id in list(self.open_transactions):
            self.end_transaction(producer_id, committed=keys_max == 1)
        with mock.patch.object(log_cleaner, "KEYS_MAX", keys_max):
            cleaner = Cleaner(self.log, self.stable(), self.now_ms)
            for _ in cleaner.run():
                pass

    @rule(steps=st.integers(0, 40), more=BATCH)
    def write_during_a_pass_that_is_killed(self, steps: int, more: list[tuple[bytes, bytes | None]]) -> None:
        running = Cleaner(self.log, self.stable(), self.now_ms).run()
        for step, _ in enumerate(running):
            if step == steps // 2:
                self.append(more)
            if step == steps:
                break
        del running
        self.open()

    @rule(calls=st.integers(0, 12))
    def die_between_two_changes_of_files(self, calls: int) -> None:
        cleaner = Cleaner(self.log, self.stable(), self.now_ms)
        # `discard` renames and `replace` unlinks, so both count.
        rename = killed_after(calls, os.rename)
        unlink = killed_after(calls // 2, os.unlink)
        try:
            with mock.patch.object(os, "rename", rename), mock.patch.object(os, "unlink", unlink):
                for _ in cleaner.run():
                    pass
        except Killed:
            self.open()

    @rule()
    def start_without_snapshots(self) -> None:
        for path in Path(self.log.directory).glob("*.snapshot"):
            path.unlink()
        self.open()

    @rule()
    def copy_to_a_new_replica(self) -> None:
        with tempfile.TemporaryDirectory() as other:
            follower = PartitionLog.open(other, "t", 0, bytes(16), SETTINGS)
            while (part := self.log.read(follower.log_end_offset, 400, self.log.log_end_offset)) is not None:
                follower.append_as_follower(memoryview(part.read_bytes()))
            assert follower.log_end_offset == self.log.log_end_offset
            follower = PartitionLog.open(other, "t", 0, bytes(16), SETTINGS)
            assert follower.log_end_offset == self.log.log_end_offset

    # --- invariants

    @invariant()
    def the_newest_records_are_there(self) -> None:
        found: dict[int, Record] = {}
        offset = self.log.log_start_offset
        while (part := self.log.read(offset, 1000, self.log.log_end_offset)) is not None:
            for header, batch in batches(part.read_bytes()):
                check(header, batch)
                assert header.last_offset >= offset
                if not header.is_control:
                    found |= {record.offset: record for record in records(batch)}
                offset = header.last_offset + 1
        assert offset == self.log.log_end_offset
        for at, record in found.items():
            assert record == self.written[at].record, "a record never changes"
        undecided = {offset for offsets in self.open_transactions.values() for offset in offsets}
        assert undecided <= found.keys()
        newest: dict[bytes | None, int] = {}
        for at, written in self.written.items():
            if at not in self.aborted and at not in undecided:
                newest[written.record.key] = at
        for key, at in newest.items():
            if self.written[at].record.value is not None:
                assert at in found
            elif at not in found:
                assert [o for o in found if o < at and found[o].key == key and o not in self.aborted | undecided] == []


TestCleaning = CleaningMachine.TestCase
TestCleaning.settings = examples(12, steps=20)


def log_of(directory: Path, **changed: Any) -> PartitionLog:
    return PartitionLog.open(directory, "t", 0, bytes(16), replace(SETTINGS, **changed))


def compacted(log: PartitionLog, now_ms: int) -> list[tuple[int, bytes | None, bytes | None]]:
    """Compact the log, and return the (offset, key, value) of each remaining record."""
    for _ in Cleaner(log, log.log_end_offset, now_ms).run():
        pass
    found = []
    offset = 0
    while (part := log.read(offset, 1 << 20, log.log_end_offset)) is not None:
        for header, batch in batches(part.read_bytes()):
            found += [(record.offset, record.key, record.value) for record in records(batch)]
            offset = header.last_offset + 1
    return found


def put(log: PartitionLog, key: bytes, value: bytes | None, timestamp_ms: int = 0) -> None:
    log.append_as_leader(memoryview(build([Record(value, key, timestamp_ms)])), 0)


def test_a_tombstone_expires_and_segments_are_merged(tmp_path: Path) -> None:
    log = log_of(tmp_path, segment_bytes=200)
    for number in range(20):
        put(log, b"k", b"%d" % number)
    put(log, b"k", None)
    put(log, b"last", b"1")
    put(log, b"last", b"2")
    put(log, b"last", b"3")
    slices = log.read(0, 100, 10)
    assert slices is not None
    before = slices.read_bytes()
    assert compacted(log, now_ms=5000)[0] == (20, b"k", None)
    assert compacted(log, now_ms=5999)[0] == (20, b"k", None)
    assert compacted(log, now_ms=6000)[0][1] == b"last"
    assert len(list(Path(log.directory).glob("*.log"))) <= 3
    assert slices.read_bytes() == before, "a consumer that is being served reads on"


def test_an_aborted_record_replaces_nothing(tmp_path: Path) -> None:
    log = log_of(tmp_path, segment_bytes=200)
    put(log, b"k", b"committed")
    aborted = build([Record(b"aborted", b"k")], producer_id=7, producer_epoch=0, is_transactional=True)
    log.append_as_coordinator(memoryview(aborted), 0)
    log.append_marker(7, 0, TxnMarker(False, 0), 0, 0)
    for number in range(5):
        put(log, b"other", b"%d" % number)
    left = compacted(log, now_ms=0)
    assert (0, b"k", b"committed") in left
    assert 1 not in {offset for offset, _, _ in left}


def test_records_that_are_too_young_are_left_alone(tmp_path: Path) -> None:
    log = log_of(tmp_path, segment_bytes=80, min_compaction_lag_ms=1000)
    for number in range(4):
        put(log, b"k", b"%d" % number, timestamp_ms=number * 100)
    assert Cleaner(log, 4, now_ms=999).dirty_ratio == 0
    assert [offset for offset, _, _ in compacted(log, now_ms=1100)] == [1, 2, 3]


def test_records_that_wait_for_too_long_are_overdue(tmp_path: Path) -> None:
    log = log_of(tmp_path, segment_bytes=80, max_compaction_lag_ms=1000)
    for number in range(4):
        put(log, b"k", b"%d" % number, timestamp_ms=number * 100)
    assert not Cleaner(log, 4, now_ms=1000).is_overdue
    assert Cleaner(log, 4, now_ms=1001).is_overdue
    log.note_cleaned(1)
    assert not Cleaner(log, 4, now_ms=1001).is_overdue
    log.note_cleaned(3)
    assert not Cleaner(log, 4, now_ms=9999).is_overdue, "the last segment stays as it is"


@pytest.mark.parametrize("compression", Compression)
def test_compressed_batches_stay_compressed(compression: Compression) -> None:
    plain = build([Record(b"%d" % n * 9000, b"%d" % n, n, [("h", None)]) for n in range(20)], base_offset=5)
    header = read_header(plain)._replace(attributes=compression)
    body = body_of(read_header(plain), plain)
    kept = [record for record in keyed_records(header, body) if record.offset % 2]
    plain_kept = b"".join(with_timestamp_delta(record, body, record.timestamp_ms - 77) for record in kept)
    batch = with_records(header, plain_kept, kept, delete_horizon_ms=77)
    check(read_header(batch), batch)
    assert read_header(batch).delete_horizon_ms == 77
    assert list(records(batch)) == [record for record in records(plain) if record.offset % 2]
    assert compression is Compression.NONE or len(batch) < len(plain) / 4


def test_incompressible_records_are_still_compressed() -> None:
    noise = os.urandom(200_000)
    for compression in Compression:
        assert decompress(compression, memoryview(compress(compression, noise))) == noise


def test_a_compacted_topic_takes_no_record_without_a_key(tmp_path: Path) -> None:
    log = log_of(tmp_path)
    with pytest.raises(KafkaError) as caught:
        log.append_as_leader(memoryview(build([Record(b"v", b"k"), Record(b"v")])), 0)
    assert caught.value.code == ErrorCode.INVALID_RECORD
    assert log.log_end_offset == 0


def test_a_copy_of_a_compacted_log_knows_where_each_epoch_began(tmp_path: Path) -> None:
    log, copy = (PartitionLog.open(tmp_path, name, 0, bytes(16), SETTINGS) for name in ("t", "copy"))
    for number in range(20):
        log.append_as_leader(memoryview(build([Record(b"v", b"key" if number else b"other")])), int(number >= 3))
    for _ in Cleaner(log, 20, 0).run():
        pass
    while part := log.read(copy.log_end_offset, 1 << 20, 20):
        copy.append_as_follower(memoryview(part.read_bytes()))
    assert copy.leader_epochs.end_offset_for(0, 20) == copy.end_offset_for_consumer(0) == (0, 3)


def test_an_epoch_ends_after_the_gap_for_a_consumer_of_a_log_that_series_0_2_compacted(tmp_path: Path) -> None:
    copy = PartitionLog.open(tmp_path, "t", 0, bytes(16), SETTINGS)
    fetched = build([Record(b"v", b"a")], leader_epoch=0) + build([Record(b"v", b"b")], base_offset=7, leader_epoch=1)
    copy.append_as_follower(memoryview(fetched))
    assert (copy.leader_epochs.end_offset_for(0, 8), copy.end_offset_for_consumer(0)) == ((0, 1), (0, 7))


def test_a_producers_sequence_survives_a_compaction_and_a_truncation(tmp_path: Path) -> None:
    log = PartitionLog.open(tmp_path, "t", 0, bytes(16), SETTINGS)

    def write(sequence: int = -1) -> None:
        producer = {"producer_id": 7, "producer_epoch": 0, "base_sequence": sequence} if sequence >= 0 else {}
        log.append_as_leader(memoryview(build([Record(b"v", b"key")], **producer)), 0)

    for sequence in (0, 1, *[-1] * 10, *range(2, 9)):
        write(sequence)
    for _ in Cleaner(log, 12, 0).run():
        pass
    log.truncate_to(12)
    assert log.producers.last_sequence(7, 0) == 1


def test_a_segment_that_compaction_has_emptied_does_not_delay_retention(tmp_path: Path) -> None:
    log = PartitionLog.open(tmp_path, "t", 0, bytes(16), replace(SETTINGS, retention_ms=1000))
    for _ in range(20):
        log.append_as_leader(memoryview(build([Record(b"v", b"key", timestamp_ms=0)])), 0)
    for _ in Cleaner(log, 20, 0).run():
        pass
    log.delete_old_segments(2000, 20)
    assert log.log_start_offset == 20


def test_a_copied_tombstone_stays_until_this_log_has_dropped_the_older_values(tmp_path: Path) -> None:
    """A new replica may be copying the older values during the pass, and must then find the tombstone too."""
    log, copy = (PartitionLog.open(tmp_path, name, 0, bytes(16), SETTINGS) for name in ("t", "copy"))

    def replicate() -> None:
        while part := log.read(copy.log_end_offset, 1 << 20, 20):
            copy.append_as_follower(memoryview(part.read_bytes()))

    log.append_as_leader(memoryview(build([Record(b"v", b"key")])), 0)
    replicate()
    for record in (Record(None, b"key"), *[Record(b"v", b"other")] * 9):
        log.append_as_leader(memoryview(build([record])), 0)
    list(Cleaner(log, 11, 0).run())
    replicate()
    for expected in ([None], []):
        list(Cleaner(copy, 11, 2 * SETTINGS.delete_retention_ms).run())
        first_batches = batches(copy.read(0, 1 << 20, 11).read_bytes())
        assert [r.value for _, batch in first_batches for r in records(batch) if r.key == b"key"] == expected


def test_retention_never_trusts_the_part_of_a_compacted_time_index_that_fitted_on_the_disk(tmp_path: Path) -> None:
    settings = LogSettings(segment_bytes=30_000, compact=True)
    log = PartitionLog.open(tmp_path, "t", 0, bytes(16), settings)
    for number, timestamp_ms in enumerate([1, 2, 3, 4, 6 * DAY_MS, 6 * DAY_MS]):
        log.append_as_leader(memoryview(build([Record(b"v" * 5000, b"%d" % number, timestamp_ms=timestamp_ms)])), 0)
    steps = Cleaner(log, 6, 6 * DAY_MS).run()
    next(paths for paths in steps if paths and paths[0].endswith(CLEANED))
    with files_end_at(36), pytest.raises(KafkaError, match="File too large"):  # three of the four entries
        list(steps)
    log = PartitionLog.open(tmp_path, "t", 0, bytes(16), settings)
    assert log.delete_old_segments(8 * DAY_MS, 6) == 0


@pytest.mark.parametrize("delete_retention_ms", [0, INT64_MAX])
@pytest.mark.parametrize("extreme_ms", [-INT64_MAX - 1, INT64_MAX])
def test_extreme_times_survive_a_compaction(tmp_path: Path, extreme_ms: int, delete_retention_ms: int) -> None:
    """Clients compute a record's timestamp delta in 64 bits, so it can overflow."""
    log = log_of(tmp_path, segment_bytes=120, delete_retention_ms=delete_retention_ms)
    base_ms = 5000 if extreme_ms < 0 else -5000
    batch = build([Record(b"old", b"k", base_ms), Record(None, b"deleted", extreme_ms), Record(b"new", b"k", 7)])
    log.append_as_leader(memoryview(batch), 0)
    put(log, b"last", b"1")
    assert compacted(log, now_ms=9000)[:2] == [(1, b"deleted", None), (2, b"k", b"new")]
    [(header, stored)] = batches(log.read(0, 1, 3).read_bytes())
    assert [record.timestamp_ms for record in records(stored)] == list(timestamps(header, stored)) == [extreme_ms, 7]


def test_the_age_of_a_record_with_log_append_time_ignores_the_clients_clock(tmp_path: Path) -> None:
    now_ms = 30 * DAY_MS
    for _ in range(3):
        log = log_of(tmp_path, log_append_time=True, max_compaction_lag_ms=1000)
        log.append_as_leader(memoryview(build([Record(b"v", b"k", timestamp_ms=0)])), 0, now_ms)
        log.close()
    assert len(list(Path(log.directory).glob("*.log"))) == 1
    log = log_of(tmp_path, log_append_time=True, max_compaction_lag_ms=1000)
    log.append_as_leader(memoryview(build([Record(b"v", b"k", timestamp_ms=0)])), 0, now_ms)
    assert [Cleaner(log, 4, now_ms + age_ms).is_overdue for age_ms in (1000, 1001)] == [False, True]


def test_a_follower_reaches_the_end_of_a_log_that_was_truncated_to_its_compacted_part(tmp_path: Path) -> None:
    log, copy = (PartitionLog.open(tmp_path, name, 0, bytes(16), LogSettings(segment_bytes=200)) for name in "tc")
    for key, value in ((b"k", b"v"), (None, b"has no key"), (b"k", b"uncommitted" * 3)):
        put(log, key, value)
    log.settings = SETTINGS
    for _ in Cleaner(log, 2, 0).run():
        pass
    log.truncate_to(2)
    while part := log.read(copy.log_end_offset, 1 << 20, 2):
        copy.append_as_follower(memoryview(part.read_bytes()))
    assert (log.clean_offset, copy.log_end_offset) == (2, 2)
