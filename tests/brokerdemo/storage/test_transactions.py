"""A log's open and aborted transactions, across truncations, deletions and restarts."""

from brokerdemo.kafka.record_batch import Record, TxnMarker, build
from brokerdemo.storage.partition_log import PartitionLog
from tests.brokerdemo.storage.test_partition_log import Open, append


def write_in_transaction(log: PartitionLog, producer_id: int = 7) -> None:
    batch = build([Record(b"v")], producer_id=producer_id, producer_epoch=0, is_transactional=True)
    log.append_as_coordinator(memoryview(batch), 0)


def end_transaction(log: PartitionLog, *, committed: bool, producer_id: int = 7) -> None:
    log.append_marker(producer_id, 0, TxnMarker(committed, 0), 0, 0)


def test_the_last_stable_offset_never_exceeds_the_high_watermark(open_log: Open) -> None:
    log = open_log()
    for _ in range(3):
        append(log)
    write_in_transaction(log)
    assert [log.last_stable_offset(high_watermark) for high_watermark in range(5)] == [0, 1, 2, 3, 3]
