"""A log that stays in use after a disk error, as it does until its broker has handed over its partitions."""

import errno
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

import pytest

from brokerdemo.broker.storage.log_file import LogFile
from brokerdemo.broker.storage.producer_snapshots import StoredProducers
from brokerdemo.broker.storage.segment import Segment
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.kafka.record_batch import Record, build
from tests.brokerdemo.broker.storage.log_operations import (
    DAY_MS,
    Open,
    append,
    end_transaction,
    values,
    write_in_transaction,
)

IO_ERROR = OSError(errno.EIO, "Input/output error")


@pytest.mark.parametrize("good_reads", range(4))
def test_a_read_error_during_an_index_rebuild_hides_no_record(open_log: Open, good_reads: int) -> None:
    log = open_log(segment_bytes=50_000)
    written = [b"%05d" % number * 1000 for number in range(12)]
    for value in written:
        append(log, value)
    log.close()
    min(Path(log.directory).glob("*.index")).unlink()
    log = open_log(segment_bytes=50_000)
    read, reads = LogFile.read, iter(range(good_reads))

    def failing_read(file: LogFile, length: int, position: int) -> bytes:
        if next(reads, None) is None:
            raise IO_ERROR
        return read(file, length, position)

    with patch.object(LogFile, "read", failing_read), pytest.raises(KafkaError):
        values(log)
    assert values(log) == written


def test_a_log_keeps_its_end_offset_if_retention_failed_to_create_a_segment(open_log: Open) -> None:
    log = open_log(retention_ms=1000)
    append(log)
    with patch.object(Segment, "create", side_effect=IO_ERROR), pytest.raises(KafkaError):
        log.delete_old_segments(DAY_MS, high_watermark=1)
    assert log.delete_old_segments(DAY_MS, high_watermark=1) == 1
    log.finish_flush(log.begin_flush())
    log.close()
    assert append(open_log()) == 1


def test_a_snapshot_that_could_not_be_deleted_does_not_outlive_a_truncation(open_log: Open) -> None:
    log = open_log()
    write_in_transaction(log)
    for _ in range(3):
        log = open_log()
        append(log)
        with patch("os.unlink", side_effect=IO_ERROR):
            log._save()
    log.truncate_to(1)
    end_transaction(log, committed=True)
    assert open_log().last_stable_offset(2) == 2


def test_retention_deletes_no_batch_whose_producer_is_in_no_snapshot(open_log: Open) -> None:
    batch = memoryview(build([Record(b"v", timestamp_ms=1)], producer_id=7, producer_epoch=0, base_sequence=0))
    log = open_log(retention_ms=1000)
    log.append_as_leader(batch, 0)
    with patch.object(StoredProducers, "save", side_effect=IO_ERROR), suppress(KafkaError):
        log.delete_old_segments(DAY_MS, high_watermark=1)
    log.close()
    assert open_log().append_as_leader(batch, 0).duplicate
