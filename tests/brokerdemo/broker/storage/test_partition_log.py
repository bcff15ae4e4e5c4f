"""A log's validation and retention, and how it survives kills, full disks, lost indexes and readers of deleted data."""

import errno
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from unittest.mock import Mock

import pytest

from brokerdemo.broker.storage.log_directory import read_topic_id, remove_discarded
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import Record, batches, build, check, records
from coordination.faults import disk
from tests.brokerdemo.broker.storage.log_operations import DAY_MS, FOREVER, Open, append, files_end_at, values

GOOD = build([Record(b"value")] * 2)
ONE_RECORD_LESS = GOOD[:57] + (1).to_bytes(4, "big") + GOOD[61:]


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        (GOOD[:-1], ErrorCode.INVALID_RECORD),
        (GOOD[:-1] + b"x", ErrorCode.CORRUPT_MESSAGE),
        (ONE_RECORD_LESS, ErrorCode.CORRUPT_MESSAGE),
        (build([Record(b"v" * 2000)]), ErrorCode.MESSAGE_TOO_LARGE),
        (build([Record(b"v" * 900)]), ErrorCode.RECORD_LIST_TOO_LARGE),
    ],
)
def test_a_leader_rejects(open_log: Open, tmp_path: Path, sent: bytes, code: ErrorCode) -> None:
    log = open_log(max_message_bytes=1500, segment_bytes=500)
    with pytest.raises(KafkaError) as caught:
        log.append_as_leader(memoryview(sent), 0)
    assert caught.value.code == code
    assert log.log_end_offset == 0
    assert list(tmp_path.iterdir()) == []  # nothing was written, not even a directory


def stored(offset: int, epoch: int) -> bytes:
    return build([Record(b"v")], base_offset=offset, leader_epoch=epoch)


@pytest.mark.parametrize("next_batch", [stored(1, 5), stored(2, 4), stored(2, 5)[:-1] + b"x"])
def test_a_follower_rejects_what_does_not_continue_its_log(open_log: Open, next_batch: bytes) -> None:
    log = open_log()
    log.append_as_follower(memoryview(stored(0, 3) + stored(1, 5)))
    with pytest.raises(KafkaError) as caught:
        log.append_as_follower(memoryview(next_batch))
    assert caught.value.code == ErrorCode.CORRUPT_MESSAGE
    assert log.log_end_offset == 2
    assert log.leader_epochs.entries == [(3, 0), (5, 1)]


def test_the_leader_gives_records_its_own_time(open_log: Open) -> None:
    log = open_log(log_append_time=True)
    batch = build([Record(b"a", timestamp_ms=5), Record(b"b", timestamp_ms=9000)])
    assert log.append_as_leader(memoryview(batch), 0, now_ms=700).max_timestamp_ms == 700
    part = log.read(0, 1000, 2)
    assert part is not None
    [(header, stored_batch)] = batches(part.read_bytes())
    check(header, stored_batch)
    assert [(record.value, record.timestamp_ms) for record in records(stored_batch)] == [(b"a", 700), (b"b", 700)]
    assert log.offset_for_timestamp(700, 2) == (700, 0, 0)


@pytest.mark.parametrize("offset", [-1, 2, 5])
def test_offsets_out_of_range(open_log: Open, offset: int) -> None:
    log = open_log()
    log.restart_at(3)
    append(log)
    with pytest.raises(KafkaError, match="from 3 to 4") as caught:
        log.read(offset, 100, FOREVER)
    assert caught.value.code == ErrorCode.OFFSET_OUT_OF_RANGE
    assert log.read(4, 100, FOREVER) is None
    assert log.read(3, 100, up_to_offset=3) is None


def test_at_least_one_reads_a_batch_above_the_limit(open_log: Open) -> None:
    log = open_log()
    append(log, b"v" * 1000)
    assert log.read(0, 100, FOREVER, at_least_one=False) is None
    assert values(log) == [b"v" * 1000]


# --- age and size


def test_segments_roll_by_size_and_by_the_time_of_their_records(open_log: Open) -> None:
    log = open_log(segment_bytes=1000, segment_ms=DAY_MS)
    names = [append(log, b"v" * 400, timestamp_ms=at) for at in (0, 0, 0, DAY_MS, DAY_MS + 1, DAY_MS + 1)]
    assert sorted(int(path.stem) for path in Path(log.directory).glob("*.log")) == [names[0], names[2], names[4]]


def test_jitter_shortens_each_segment_by_another_time(open_log: Open) -> None:
    log = open_log(segment_ms=20, segment_jitter_ms=10)
    for at in range(200):
        append(log, timestamp_ms=at)
    starts = sorted(int(path.stem) for path in Path(log.directory).glob("*.log"))
    spans_ms = {after - before - 1 for before, after in pairwise(starts)}
    assert len(spans_ms) > 2
    assert spans_ms <= set(range(11, 21))


def test_expired_records_are_deleted_even_from_the_active_segment(open_log: Open) -> None:
    log = open_log(segment_bytes=200, retention_ms=DAY_MS)
    for day in range(5):
        append(log, b"v" * 100, day * DAY_MS, leader_epoch=day)
    assert log.delete_old_segments(3 * DAY_MS, high_watermark=5) == 2
    assert log.leader_epochs.entries[0] == (2, 2)
    assert log.delete_old_segments(30 * DAY_MS, high_watermark=4) == 2
    assert log.delete_old_segments(30 * DAY_MS, high_watermark=5) == 1
    assert (log.log_start_offset, log.log_end_offset, log.size_bytes) == (5, 5, 0)
    assert append(open_log(), leader_epoch=4) == 5  # the next process continues after the deleted offsets


def test_records_without_timestamps_age_from_their_last_write(open_log: Open) -> None:
    log = open_log(retention_ms=DAY_MS)
    append(log, timestamp_ms=-1)
    written_ms = int(next(Path(log.directory).glob("*.log")).stat().st_mtime * 1000)
    assert log.delete_old_segments(written_ms + DAY_MS - 1, 1) == 0
    assert log.delete_old_segments(written_ms + DAY_MS + 1, 1) == 1


def test_records_deleted_on_request_are_gone_for_readers_and_after_a_restart(open_log: Open) -> None:
    log = open_log(segment_bytes=200)
    for first in range(0, 12, 3):
        log.append_as_leader(memoryview(build([Record(b"v" * 20, timestamp_ms=first + n) for n in range(3)])), 0)
    log.delete_records(7)
    for found in (log, open_log()):
        # The batch that holds offset 7 stays as a whole, for followers that copy it.
        assert (found.first_offset, found.log_start_offset, found.log_end_offset) == (6, 7, 12)
        since = found.offset_for_timestamp(0, FOREVER)
        assert since is not None
        assert since.offset == 7
    log.delete_records(3)
    assert log.log_start_offset == 7
    log.delete_records(12)
    assert (log.log_start_offset, log.offset_for_timestamp(0, FOREVER)) == (12, None)


# --- readers of deleted data


@pytest.mark.parametrize(
    "remove",
    [
        lambda log: log.delete(),
        lambda log: log.restart_at(100),
        lambda log: log.delete_old_segments(FOREVER, FOREVER),
        lambda log: log.truncate_to(0),
    ],
)
def test_a_slice_outlives_its_log(open_log: Open, tmp_path: Path, remove: Callable[[PartitionLog], None]) -> None:
    log = open_log()
    for number in range(3):
        append(log, b"%d" % number)
    part = log.read(0, 1 << 20, FOREVER)
    assert part is not None
    remove(log)
    log.finish_flush(log.begin_flush())
    remove_discarded(tmp_path)
    assert os.fstat(part.fd).st_nlink == 0
    ours, theirs = socket.socketpair()
    with ours, theirs:
        assert os.sendfile(ours.fileno(), part.fd, part.position, part.length) == part.length
        sent = theirs.recv(1 << 20)
    assert [record.value for _, batch in batches(sent) for record in records(batch)] == [b"0", b"1", b"2"]


def test_a_log_that_is_truncated_and_then_wholly_deleted_keeps_its_end_offset(open_log: Open) -> None:
    log = open_log()
    for _ in range(3):
        append(log)
    log.truncate_to(2)
    log.delete_records(2)
    log.finish_flush(log.begin_flush())
    assert open_log().log_end_offset == 2


def test_records_after_a_truncation_below_the_log_start_are_readable(open_log: Open) -> None:
    log = open_log()
    for _ in range(5):
        append(log)
    log.delete_records(4)
    log.truncate_to(2)
    for value in (b"2", b"3", b"4"):
        append(log, value, leader_epoch=1)
    assert values(log) == values(open_log()) == [b"2", b"3", b"4"]


def test_a_slice_of_truncated_records_ends_early(open_log: Open) -> None:
    """A slice never returns the new records that replaced the truncated ones."""
    log = open_log()
    append(log, b"kept")
    append(log, b"lost")
    part = log.read(0, 1 << 20, FOREVER)
    assert part is not None
    log.truncate_to(1)
    append(log, b"new", leader_epoch=1)
    assert len(part.read_bytes()) < part.length
    assert [record.value for _, batch in batches(part.read_bytes()) for record in records(batch)] == [b"kept"]
    assert values(log) == [b"kept", b"new"]


# --- disks


def test_a_full_disk_rejects_records_and_loses_none(open_log: Open) -> None:
    log = open_log()
    append(log, b"before")
    with files_end_at(300), pytest.raises(KafkaError, match="File too large") as caught:
        append(log, b"v" * 1000)
    assert caught.value.code == ErrorCode.KAFKA_STORAGE_ERROR
    assert caught.value.retriable
    assert append(log, b"after") == 1
    assert values(log) == [b"before", b"after"]
    again = open_log()
    assert (values(again), again.cut_bytes) == ([b"before", b"after"], 0)


def test_retention_never_trusts_a_time_index_that_a_full_disk_left_outdated(open_log: Open) -> None:
    log = open_log(segment_bytes=200 * 71 + 80)
    for _ in range(200):  # enough to save the indexes
        append(log, b"old", timestamp_ms=1)
    append(log, b"recent", timestamp_ms=6 * DAY_MS)
    with files_end_at(12), pytest.raises(KafkaError, match="File too large"):
        append(log, b"begins a segment", timestamp_ms=6 * DAY_MS)
    log = open_log()
    log.delete_old_segments(8 * DAY_MS, 201)
    assert values(log)[-1:] == [b"recent"]


def test_a_log_gets_its_topic_id_although_the_first_attempt_failed(open_log: Open) -> None:
    log = open_log()
    with files_end_at(5), pytest.raises(KafkaError, match="File too large"):
        append(log, b"rejected")
    append(log, b"accepted")
    assert read_topic_id(log.files.metadata_path) == log.files.topic_id


def test_a_torn_batch_that_cannot_be_removed_stops_the_log(open_log: Open, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the next batch would follow a partial one, and be lost with it at the next start."""
    log = open_log()
    append(log, b"before")

    def fail(*_: object) -> None:
        raise OSError(5, "Input/output error")

    with monkeypatch.context() as patched:
        patched.setattr(os, "ftruncate", fail)
        with files_end_at(300), pytest.raises(KafkaError, match="cannot remove a part"):
            append(log, b"v" * 1000)
    with pytest.raises(KafkaError, match="cannot remove a part") as caught:
        append(log, b"after")
    assert caught.value.code == ErrorCode.KAFKA_STORAGE_ERROR
    again = open_log()
    assert again.cut_bytes > 0
    assert (append(again, b"after"), values(again)) == (1, [b"before", b"after"])


def test_retrying_a_failed_truncation_deletes_no_earlier_segment(open_log: Open) -> None:
    """A follower keeps fetching while its broker hands over its leaderships, and is told to truncate again."""
    log = open_log(segment_bytes=100)  # one batch in each segment
    for value in (b"first", b"second", b"diverged"):
        append(log, value)
    disk.apply({"kind": "full", "delay_ms": 0})
    try:
        for _ in range(2):
            with pytest.raises(KafkaError, match="No space left"):
                log.truncate_to(2)
    finally:
        disk.apply(None)
    with pytest.raises(KafkaError, match="No space left"):
        log.truncate_to(2)  # the log must be reopened first
    log = open_log()
    log.truncate_to(2)
    assert values(log) == [b"first", b"second"]


def test_a_log_still_has_offsets_after_the_truncation_of_its_first_batch_has_failed(
    open_log: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The broker still reads them while it shuts down."""
    log = open_log()
    append(log)
    monkeypatch.setattr(os, "replace", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
    with pytest.raises(KafkaError, match="Input/output error"):
        log.truncate_to(0)
    assert (log.log_start_offset, log.log_end_offset) == (0, 1)


@pytest.mark.parametrize("end", [PartitionLog.delete, PartitionLog.close])
def test_a_closed_or_deleted_log_rejects_records(open_log: Open, end: Callable[[PartitionLog], None]) -> None:
    log = open_log()
    append(log)
    end(log)
    files = sorted(Path(log.directory).parent.rglob("*"))
    with pytest.raises(KafkaError, match=r"was deleted|is closed") as caught:
        append(log)
    assert caught.value.code == ErrorCode.KAFKA_STORAGE_ERROR
    assert sorted(Path(log.directory).parent.rglob("*")) == files


@pytest.mark.parametrize("kind", ["index", "timeindex", "snapshot", "leader-epoch-checkpoint"])
@pytest.mark.parametrize(
    "damage", [Path.unlink, lambda path: path.write_bytes(b"\x01" * 999), lambda p: os.truncate(p, 9)]
)
def test_damaged_indexes_and_snapshots_are_rebuilt(open_log: Open, kind: str, damage: Callable[[Path], None]) -> None:
    log = open_log(segment_bytes=50_000)
    for number in range(700):
        record = Record(b"v" * 150, timestamp_ms=number)
        batch = build([record], producer_id=1, producer_epoch=0, base_sequence=number)
        log.append_as_leader(memoryview(batch), number // 100)
    epochs = log.leader_epochs.entries
    log.close()
    damaged = [path for path in Path(log.directory).iterdir() if path.name.endswith(kind)]
    assert damaged
    for path in damaged:
        damage(path)

    again = open_log(segment_bytes=50_000)
    assert (again.log_end_offset, again.cut_bytes) == (700, 0)
    assert again.leader_epochs.entries == epochs
    assert again.producers == log.producers
    for offset in range(0, 700, 50):
        part = again.read(offset, 1, FOREVER)
        assert part is not None
        assert next(batches(part.read_bytes()))[0].base_offset == offset
        found = again.offset_for_timestamp(offset, FOREVER)
        assert found is not None
        assert found.offset == offset


@pytest.mark.parametrize("killed_after_mkdir", [False, True])
def test_an_earlier_topic_of_the_same_name_is_not_taken_for_this_one(
    open_log: Open, tmp_path: Path, killed_after_mkdir: bool
) -> None:
    if killed_after_mkdir:
        (tmp_path / "t-0").mkdir()
    append(open_log())
    with pytest.raises(KafkaError, match="earlier topic") as caught:
        PartitionLog.open(tmp_path, "t", 0, bytes(range(16)), LogSettings())
    assert caught.value.code == ErrorCode.INCONSISTENT_TOPIC_ID


def test_a_thousand_new_logs_touch_no_disk(tmp_path: Path) -> None:
    logs = [PartitionLog.open(tmp_path, "t", partition, bytes(16), LogSettings()) for partition in range(1000)]
    for log in logs:
        log.leader_epochs.assign(3, 0)
        assert log.read(0, 100, FOREVER) is None
        log.close()
    assert list(tmp_path.iterdir()) == []


SETTINGS = LogSettings(segment_bytes=1_000_000)
# Appends numbers as records of very different sizes, and acknowledges each with a line.
WRITER = """
import os, sys
from brokerdemo.kafka.record_batch import Record, build
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
log = PartitionLog.open(sys.argv[1], "t", 0, bytes(16), LogSettings(segment_bytes=1_000_000))
while True:
    number = log.log_end_offset
    value = b"%d " % number + bytes((number * 7919) % 300_000 if number % 8 == 0 else 10)
    log.append_as_leader(memoryview(build([Record(value)])), 0)
    os.write(1, b"%d\\n" % number)
"""


@pytest.mark.processes
def test_acknowledged_records_survive_kill_9(tmp_path: Path) -> None:
    """A real appending process is killed at a random moment. Every record that it acknowledged must survive."""
    acknowledged = -1
    for kill_after in (1, 30, 300):
        with subprocess.Popen([sys.executable, "-c", WRITER, tmp_path], stdout=subprocess.PIPE) as writer:
            assert writer.stdout is not None
            for _ in range(kill_after):
                writer.stdout.readline()
            writer.kill()
            last = writer.stdout.read().split(b"\n")[-2:-1]
        log = PartitionLog.open(tmp_path, "t", 0, bytes(16), SETTINGS)
        acknowledged = max(acknowledged + kill_after, int(last[0]) if last else -1)
        # The last record may have been written and not yet acknowledged.
        assert log.log_end_offset - 1 in (acknowledged, acknowledged + 1)
        acknowledged = log.log_end_offset - 1
        offset = 0
        while (part := log.read(offset, 1 << 20, log.log_end_offset)) is not None:
            for header, batch in batches(part.read_bytes()):
                [record] = records(batch)
                assert (record.value or b"").split(b" ")[0] == b"%d" % offset == b"%d" % header.base_offset
                offset += 1
        assert offset == log.log_end_offset
        log.close()


@pytest.mark.parametrize("is_reopened", [False, True])
def test_retention_keeps_new_records_without_a_timestamp_that_follow_an_old_one(
    tmp_path: Path, is_reopened: bool
) -> None:
    """Producers older than Kafka 0.10 send no timestamps."""
    settings, now_ms = LogSettings(), int(time.time() * 1000)
    log = PartitionLog.open(tmp_path, "t", 0, bytes(16), settings)
    for record in [Record(b"old", timestamp_ms=now_ms - settings.retention_ms - 1), *[Record(b"new")] * 100]:
        log.append_as_leader(memoryview(build([record])), 0)
    if is_reopened:
        log.truncate_to(100)  # also makes the segment inactive
        log = PartitionLog.open(tmp_path, "t", 0, bytes(16), settings)
    assert log.delete_old_segments(now_ms, log.log_end_offset) == 0
    assert log.delete_old_segments(now_ms + 2 * settings.retention_ms, log.log_end_offset) == 1


def test_the_checkpoints_of_deleted_segment_files_do_not_apply_to_new_records(open_log: Open) -> None:
    log = open_log()
    for _ in range(3):
        append(log)
    log.delete_records(2)
    log.note_cleaned(2)
    log.close()
    (notes := Path(log.directory, "my.index")).touch()
    for path in (*Path(log.directory).glob("*.log"), Path(log.files.summary_path)):
        path.unlink()
    log = open_log()
    for _ in range(4):
        append(log)
    log.close()
    log = open_log()
    assert (log.log_start_offset, log.clean_offset, log.log_end_offset, notes.exists()) == (0, 0, 4, True)


def test_a_truncation_at_the_log_end_removes_an_epoch_that_retention_has_emptied(open_log: Open) -> None:
    """Otherwise a follower would report that epoch in every fetch, and be told to truncate again."""
    log = open_log(retention_ms=1)
    append(log, leader_epoch=1)
    log.delete_old_segments(FOREVER, 1)
    log.truncate_to(1)
    assert log.leader_epochs.entries == []


def test_a_truncation_that_leaves_a_producer_ahead_of_the_log_fails_an_assertion(open_log: Open, monkeypatch) -> None:
    log = open_log()
    log.append_as_leader(memoryview(build([Record(b"v")], producer_id=7, producer_epoch=0, base_sequence=0)), 0)
    monkeypatch.setattr("brokerdemo.broker.storage.producer_snapshots.StoredProducers.replay", Mock())
    with pytest.raises(AssertionError, match="only a stored batch can have a duplicate"):
        log.truncate_to(0)


def test_an_offset_index_whose_entries_do_not_increase_is_rebuilt(open_log: Open) -> None:
    log = open_log()
    for _ in range(30):
        append(log, b"v" * 5000)
    log.close()
    (path,) = Path(log.directory).glob("*.index")
    entries = bytearray(path.read_bytes())
    entries[8 * 18 + 5] ^= 0x10  # the position of offset 19 now lies beyond the file
    path.write_bytes(entries)
    log = open_log()
    log.truncate_to(19)
    assert log.log_end_offset == 19
