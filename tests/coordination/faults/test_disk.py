"""Injected disk faults: how the partition log and the txn log react, and that they are intact afterwards."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import Record, build
from coordination.faults import disk
from coordination.storage.errors import LogWriteError
from coordination.storage.txn_log import TxnLog


@pytest.fixture(autouse=True)
def healed() -> Iterator[None]:
    yield
    disk.apply(None)


def batch() -> memoryview:
    return memoryview(build([Record(key=None, value=b"v", timestamp_ms=1)]))


@pytest.mark.parametrize("kind", ["full", "failing"])
def test_a_partition_log_rejects_records_and_says_so(tmp_path: Path, kind: str) -> None:
    log = PartitionLog.open(tmp_path, "t", 0, bytes(16), LogSettings())
    reasons: list[str] = []
    log.files.disk_failed = reasons.append
    log.append_as_leader(batch(), 0)
    disk.apply({"kind": kind, "delay_ms": 0})  # type: ignore[typeddict-item]
    with pytest.raises(KafkaError) as caught:
        log.append_as_leader(batch(), 0)
    assert caught.value.code is ErrorCode.KAFKA_STORAGE_ERROR
    assert reasons == [str(caught.value)]
    assert log.log_end_offset == 1
    disk.apply(None)
    assert log.append_as_leader(batch(), 0).first_offset == 1


def test_a_txn_log_takes_no_write_after_a_failed_one(tmp_path: Path) -> None:
    log = TxnLog.open(tmp_path, prealloc_bytes=0)
    disk.apply({"kind": "full", "delay_ms": 0})
    log.append([bytes(12) + (1).to_bytes(8) + bytes(12)])
    with pytest.raises(LogWriteError, match="No space left"):
        log.sync()
    disk.apply(None)
    with pytest.raises(LogWriteError):
        log.sync()


def test_a_slow_disk_delays_writes() -> None:
    disk.apply({"kind": "slow", "delay_ms": 20})
    begin = time.monotonic()
    disk.before_write()
    assert time.monotonic() - begin >= 0.02
