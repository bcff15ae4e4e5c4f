"""Write and read partition logs in tests."""

import resource
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.kafka.record_batch import Record, TxnMarker, batches, build, records

Open = Callable[..., PartitionLog]
DAY_MS = 24 * 3600 * 1000
FOREVER = 1 << 60


def append(log: PartitionLog, value: bytes = b"v", timestamp_ms: int = 0, leader_epoch: int = 0) -> int:
    batch = build([Record(value, timestamp_ms=timestamp_ms)])
    return log.append_as_leader(memoryview(batch), leader_epoch).first_offset


def values(log: PartitionLog) -> list[bytes | None]:
    found: list[bytes | None] = []
    offset = log.log_start_offset
    while (part := log.read(offset, 1 << 20, FOREVER)) is not None:
        for header, batch in batches(part.read_bytes()):
            found += [record.value for record in records(batch)]
            offset = header.last_offset + 1
    return found


@contextmanager
def files_end_at(size: int) -> Iterator[None]:
    """Make writes beyond the file size `size` fail as on a full disk, after writing the part that fits."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def write_in_transaction(log: PartitionLog, producer_id: int = 7) -> None:
    batch = build([Record(b"v")], producer_id=producer_id, producer_epoch=0, is_transactional=True)
    log.append_as_coordinator(memoryview(batch), 0)


def end_transaction(log: PartitionLog, *, committed: bool, producer_id: int = 7) -> None:
    log.append_marker(producer_id, 0, TxnMarker(committed, 0), 0, 0)
