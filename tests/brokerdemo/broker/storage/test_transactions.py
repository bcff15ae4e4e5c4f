"""A log's open and aborted transactions, across truncations, deletions and restarts."""

import errno
from pathlib import Path
from unittest.mock import patch

import pytest

from brokerdemo.broker.storage.segment import Segment
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import Record, TxnMarker, build
from tests.brokerdemo.broker.storage.log_operations import DAY_MS, Open, append, end_transaction, write_in_transaction


def test_the_last_stable_offset_never_exceeds_the_high_watermark(open_log: Open) -> None:
    log = open_log()
    for _ in range(3):
        append(log)
    write_in_transaction(log)
    assert [log.last_stable_offset(high_watermark) for high_watermark in range(5)] == [0, 1, 2, 3, 3]


def test_a_snapshot_from_before_the_log_start_reopens_no_transaction(open_log: Open) -> None:
    log = open_log()
    write_in_transaction(log)
    log.close()  # saves a snapshot in which the transaction is open
    log = open_log()
    end_transaction(log, committed=True)
    append(log)
    log.truncate_to(2)  # begins a new segment
    append(log)
    log.delete_records(2)
    for snapshot in sorted(Path(log.directory).glob("*.snapshot"))[1:]:
        snapshot.unlink()
    assert open_log().last_stable_offset(3) == 3


def test_an_abort_between_two_truncations_reaches_the_transaction_index(open_log: Open) -> None:
    log = open_log(segment_bytes=100)  # one batch in each segment
    write_in_transaction(log)
    for _ in range(3):
        append(log)
    end_transaction(log, committed=False)
    log.truncate_to(4)
    log.truncate_to(1)
    end_transaction(log, committed=False)
    append(log)
    log.close()
    assert [(each.first_offset, each.last_offset) for each in open_log().aborted_transactions(0, 3)] == [(0, 1)]


def test_a_failed_truncation_saves_no_snapshot_with_the_removed_marker(open_log: Open) -> None:
    log = open_log()
    write_in_transaction(log)
    end_transaction(log, committed=False)
    disk_full = OSError(errno.ENOSPC, "No space left on device")
    with patch.object(Segment, "create", side_effect=disk_full), pytest.raises(KafkaError, match="No space left"):
        log.truncate_to(1)
    log.close()
    log = open_log()
    end_transaction(log, committed=False)
    assert [(each.first_offset, each.last_offset) for each in log.aborted_transactions(0, 2)] == [(0, 1)]


def test_a_transaction_whose_records_are_all_deleted_holds_back_nothing(open_log: Open) -> None:
    def write(sequence: int) -> None:
        batch = build([Record(b"v")], producer_id=7, producer_epoch=0, base_sequence=sequence, is_transactional=True)
        log.append_as_leader(memoryview(batch), 0)

    log = open_log()
    write(0)
    write(1)
    append(log)
    log.delete_records(1)
    assert log.last_stable_offset(3) == 1
    log.delete_records(2)
    assert log.last_stable_offset(3) == open_log().last_stable_offset(3) == 3
    write(2)
    assert log.last_stable_offset(4) == 3
    log.truncate_to(3)
    assert log.last_stable_offset(3) == 3


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_retry_with_old_timestamps_is_recognized_after_a_retention_check(open_log: Open, is_restarted: bool) -> None:
    batch = build([Record(b"v", timestamp_ms=1)], producer_id=7, producer_epoch=0, base_sequence=0)
    log = open_log(retention_ms=-1)
    log.append_as_leader(memoryview(batch), 0)
    if is_restarted:
        log.close()
        log = open_log(retention_ms=-1)
    for minutes in (0, 5, 10):
        log.delete_old_segments(30 * DAY_MS + minutes * 60_000, high_watermark=1)
    assert log.append_as_leader(memoryview(batch), 0).duplicate
    log.delete_old_segments(31 * DAY_MS, high_watermark=1)
    assert log.producers.producers == {}


def test_a_deposed_coordinator_stays_fenced_after_a_restart_despite_old_timestamps(open_log: Open) -> None:
    """A snapshot has the timestamps of a producer's batches, but not that of its marker."""
    batch = build(
        [Record(b"v", timestamp_ms=1)], producer_id=7, producer_epoch=0, base_sequence=0, is_transactional=True
    )
    log, now_ms = open_log(retention_ms=-1), 30 * DAY_MS
    log.append_as_leader(memoryview(batch), 0)
    log.append_marker(7, 0, TxnMarker(True, coordinator_epoch=2), now_ms, 0)
    log.close()
    log = open_log(retention_ms=-1)
    log.delete_old_segments(now_ms, high_watermark=2)
    with pytest.raises(KafkaError) as rejection:
        log.append_marker(7, 0, TxnMarker(True, coordinator_epoch=1), now_ms, 0)
    assert rejection.value.code is ErrorCode.TRANSACTION_COORDINATOR_FENCED


@pytest.mark.parametrize("segment_bytes", [100, 1 << 20])
def test_aborted_transactions_survive_the_deletion_of_all_index_files(open_log: Open, segment_bytes: int) -> None:
    log = open_log(segment_bytes=segment_bytes)
    for committed in (False, True, False):
        write_in_transaction(log)
        end_transaction(log, committed=committed)
    log.close()
    for index in Path(log.directory).glob("*index"):
        index.unlink()
    for _ in range(2):
        log = open_log()
        assert [(each.first_offset, each.last_offset) for each in log.aborted_transactions(0, 6)] == [(0, 1), (4, 5)]
        log.close()
