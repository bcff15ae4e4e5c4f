"""A slice that was verified in advance is not read again, unless it may have changed since."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from brokerdemo.broker.replication.read_ahead import SLICE_BYTES_MIN, VALID_S, ReadAhead
from brokerdemo.broker.storage.log_file import LogFile
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from tests.brokerdemo.broker.storage.log_operations import append


@pytest.fixture
def prepared(tmp_path: Path) -> tuple[PartitionLog, ReadAhead]:
    """A log of three large batches, after a reader was sent the first."""
    log, ahead = PartitionLog.open(tmp_path, "t", 0, bytes(16), LogSettings()), ReadAhead()
    for _ in range(3):
        append(log, bytes(SLICE_BYTES_MIN))
    ahead.prepare_next(log, log.read(0, 1, 3), 1, 3, now_s=0)
    return log, ahead


def test_the_next_slice_is_not_read_again(prepared, monkeypatch: pytest.MonkeyPatch) -> None:
    log, ahead = prepared
    found = log.find(1, 1, 3)
    monkeypatch.setattr(LogFile, "read", Mock(side_effect=AssertionError))
    ahead.verify(found, now_s=0.1)
    assert found.end_offset == 2


@pytest.mark.parametrize(("later_ns", "now_s"), [(1, 0), (0, VALID_S)], ids=["by a program", "by the disk"])
def test_damage_after_the_verification_is_found(prepared, later_ns: int, now_s: float) -> None:
    log, ahead = prepared
    found = log.find(1, 1, 3)
    modified_ns = os.fstat(found.fd).st_mtime_ns
    with open(found.segment.path, "r+b") as file:
        file.seek(found.position + 100)
        file.write(b"x")
    os.utime(found.segment.path, ns=(modified_ns, modified_ns + later_ns))
    ahead.verify(found, now_s)
    assert found.length == 0
