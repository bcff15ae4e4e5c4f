"""Synced records survive any power cut, and recovery turns whatever else is left into a prefix of the log."""

import errno
import os
import random
from pathlib import Path
from unittest.mock import patch

import pytest

from brokerdemo.broker.replication.log_cleaner import Cleaner
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.storage.power_cuts import discard_unsynced, repair_log, stored_end_offset, sync_logs
from brokerdemo.broker.storage.segment import DamagedLogError
from brokerdemo.kafka.record_batch import Record, build
from coordination.faults import disk as disk_faults
from tests.brokerdemo.broker.storage.log_operations import Open, append, values
from tests.brokerdemo.histories import seeds


class Disk:
    """A model of the disk: each file's content, and the directory's list of names, as of their last sync."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._contents: dict[str, bytes] = {}
        self._names: set[str] = set()

    def flush(self, log: PartitionLog) -> None:
        flush = log.begin_flush()
        for path in map(Path, flush.paths):
            if path == self._directory:
                self._names = set(os.listdir(path))
            elif path.is_file():
                self._contents[path.name] = path.read_bytes()
        log.finish_flush(flush)

    def cut_power(self, chance: random.Random) -> None:
        """Simulate a power cut: each file keeps its synced content and a random part of the rest, possibly as zeros."""
        for path in sorted(self._directory.iterdir()):
            now, synced = path.read_bytes(), self._contents.get(path.name, b"")
            if path.name not in self._names and chance.random() < 0.2:
                path.unlink()
            elif path.suffix == ".log":
                end = chance.choice((len(synced), len(now), len(now), chance.randint(len(synced), len(now))))
                path.write_bytes(now[:end] + bytes(chance.choice((0, len(now) - end))))
            else:
                path.write_bytes(chance.choice((now, synced)))


@pytest.mark.parametrize("seed", seeds(25))
def test_a_log_keeps_a_prefix_with_all_synced_records(seed: int, open_log: Open) -> None:
    chance = random.Random(seed)
    log = open_log(segment_bytes=400)
    disk, written, epochs = Disk(Path(log.directory)), [], [0]
    for number in range(40):
        epochs.append(epochs[-1] + (chance.random() < 0.2))
        written.append(b"%d" % number * chance.randint(1, 30))
        append(log, written[-1], leader_epoch=epochs[-1])
        if number < 30 and chance.random() < 0.15:
            disk.flush(log)
    synced = log.flushed_offset
    log.close()
    disk.cut_power(chance)
    repair_log(Path(log.directory))
    log = open_log(segment_bytes=400)
    end = log.log_end_offset
    assert end >= synced
    assert end == stored_end_offset(Path(log.directory))
    assert values(log) == written[log.log_start_offset : end]
    assert log.log_start_offset == 0 or not end - log.log_start_offset, "a suffix would pass for a complete log"
    assert log.leader_epochs.latest == (epochs[end] if end else -1)


def test_the_simulated_cut_tears_the_first_unsynced_batch(open_log: Open) -> None:
    log = open_log(segment_bytes=200)
    for number in range(9):
        append(log, b"%d" % number)
        if number == 2:
            log.finish_flush(log.begin_flush())
    log.close()
    discard_unsynced(Path(log.directory))
    torn_bytes = sum(path.stat().st_size for path in Path(log.directory).glob("*.log"))
    repair_log(Path(log.directory))
    log = open_log()
    assert (values(log), log.flushed_offset) == ([b"0", b"1", b"2"], 3)
    assert log.size_bytes < torn_bytes


def test_a_sync_does_not_count_for_records_that_replaced_its_own(open_log: Open) -> None:
    log = open_log(flush_messages=1)
    for _ in range(3):
        append(log)
    log.finish_flush(log.begin_flush())
    append(log)
    flush = log.begin_flush()
    log.truncate_to(2)
    for _ in range(2):
        append(log, leader_epoch=1)
    log.finish_flush(flush)
    assert (log.flushed_offset, log.is_flush_due) == (2, True)
    assert open_log().flushed_offset == 2


def test_the_gaps_of_compaction_are_no_damage(open_log: Open) -> None:
    log = open_log(segment_bytes=150, compact=True)
    for number in range(12):
        log.append_as_leader(memoryview(build([Record(b"%d" % number, key=b"k%d" % min(number, 1))])), 0)
    for _ in Cleaner(log, log.log_end_offset, 0).run():
        pass
    compacted = values(log)
    assert len(compacted) < 12
    log.close()
    os.unlink(log.files.clean_path)  # series 0.2 did not sync its name
    repair_log(Path(log.directory))
    assert values(open_log(compact=True)) == compacted


def test_a_synced_segment_that_has_lost_its_end_is_damaged_and_has_no_gap_of_compaction(open_log: Open) -> None:
    log = open_log(segment_bytes=150, compact=True)
    for number in range(12):
        log.append_as_leader(memoryview(build([Record(b"%d" % number, key=b"k%d" % min(number, 6))])), 0)
    log.finish_flush(log.begin_flush())
    for _ in Cleaner(log, log.log_end_offset, 0).run():
        pass
    log.close()
    os.truncate(min(Path(log.directory).glob("*.log")), 0)
    repair_log(Path(log.directory))
    with pytest.raises(DamagedLogError):
        values(open_log(compact=True))


def test_a_log_is_durably_marked_as_compacted_before_the_first_record_is_removed(open_log: Open) -> None:
    log = open_log(segment_bytes=150, compact=True)
    for number in range(12):
        log.append_as_leader(memoryview(build([Record(b"%d" % number, key=b"key")])), 0)
    log.finish_flush(log.begin_flush())
    synced = set()
    for paths in Cleaner(log, log.log_end_offset, 0).run():
        if len(values(log)) < 12:
            break
        if os.path.exists(log.files.clean_path):
            synced.update(paths or ())
    assert {log.directory, log.files.clean_path} <= synced


def test_a_full_disk_fails_the_first_compaction_but_not_the_broker(open_log: Open) -> None:
    log, disk_failures = open_log(segment_bytes=150, compact=True), []
    for number in range(12):
        log.append_as_leader(memoryview(build([Record(b"%d" % number, key=b"key")])), 0)
    log.files.disk_failed = disk_failures.append
    disk_full = OSError(errno.ENOSPC, "No space left on device")
    with patch.object(disk_faults, "before_write", side_effect=disk_full), pytest.raises(OSError, match="No space"):
        list(Cleaner(log, log.log_end_offset, 0).run())
    assert (disk_failures, len(values(log))) == ([], 12)
    list(Cleaner(log, log.log_end_offset, 0).run())
    assert len(values(log)) < 12


def test_a_clean_stop_leaves_nothing_to_lose(open_log: Open, tmp_path: Path) -> None:
    log = open_log()
    append(log)
    log.close()
    sync_logs(tmp_path)
    discard_unsynced(Path(log.directory))
    assert values(open_log()) == [b"v"]


@pytest.mark.parametrize("was_flushed", [True, False])
def test_a_truncation_that_the_power_cut_undid_is_repeated(open_log: Open, was_flushed: bool) -> None:
    log = open_log()
    for value in (b"0", b"1", b"diverged"):
        append(log, value)
    if was_flushed:
        log.finish_flush(log.begin_flush())
    (first,) = Path(log.directory).glob("*.log")
    synced = first.read_bytes()
    log.truncate_to(2)
    append(log, b"2", leader_epoch=1)
    first.write_bytes(synced)
    repair_log(Path(log.directory))
    assert values(open_log()) == [b"0", b"1", b"2"]


def test_a_log_that_lost_its_end_continues_at_its_start_offset(open_log: Open) -> None:
    log = open_log()
    for _ in range(5):
        append(log)
    log.delete_records(4)
    discard_unsynced(Path(log.directory))
    repair_log(Path(log.directory))
    log = open_log()
    assert append(log, b"new") == 4
    assert values(log) == [b"new"]


def test_records_that_series_0_2_hid_behind_the_start_offset_become_readable(open_log: Open) -> None:
    log = open_log(segment_bytes=100)
    for value in (b"0", b"1", b"2"):
        append(log, value)
    Path(log.files.start_path).write_text("0\n1\n5\n")
    log = open_log(segment_bytes=100)
    for value in (b"3", b"4", b"5"):
        append(log, value)
    assert values(log) == values(open_log()) == [b"0", b"1", b"2", b"3", b"4", b"5"]


def test_a_deleted_segment_that_the_power_cut_brought_back_leaves_no_hole(open_log: Open) -> None:
    log = open_log(segment_bytes=100, retention_bytes=100, retention_ms=-1)
    for value in (b"0", b"1", b"2", b"3"):
        append(log, value)
    first = min(Path(log.directory).glob("*.log"))
    content = first.read_bytes()
    assert log.delete_old_segments(0, 4) == 2
    assert first.exists(), "the file must stay until the log start offset is synced"
    flush = log.begin_flush()
    assert log.files.start_path in flush.paths
    log.finish_flush(flush)
    assert not first.exists()
    first.write_bytes(content)
    repair_log(Path(log.directory))
    assert values(open_log()) == [b"2", b"3"]


def test_a_power_cut_cannot_bring_back_a_log_that_started_over(open_log: Open, tmp_path: Path, monkeypatch) -> None:
    log, synced = open_log(), []
    append(log, b"diverged")
    monkeypatch.setattr("brokerdemo.broker.storage.partition_log.sync_files", synced.extend)
    log.restart_at(5)
    assert synced == [str(tmp_path)]


def test_a_batch_whose_offset_is_garbage_is_torn(open_log: Open) -> None:
    """The checksum does not cover the offset, and a sector can end within it."""
    log = open_log()
    append(log, b"synced")
    intact_bytes = log.size_bytes
    append(log, b"torn")
    with Path(log.directory, f"{0:020}.log").open("r+b") as file:
        file.seek(intact_bytes)
        file.write(b"\x01\x02\x03")
    repair_log(Path(log.directory))
    log = open_log()
    assert (values(log), log.log_end_offset) == ([b"synced"], 1)
