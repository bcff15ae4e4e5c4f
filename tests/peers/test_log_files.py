"""Apache Kafka's DumpLogSegments can read the files of this project's partition logs."""

import subprocess
from pathlib import Path

import pytest

from bench import kafka_peer
from brokerdemo.broker.core.coordinator.transaction import Producer, Stored, TxnState, transaction_record
from brokerdemo.broker.replication.log_cleaner import Cleaner
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.kafka.record_batch import Record, TxnMarker, build
from coordination.testing import apache

pytestmark = [pytest.mark.peers, pytest.mark.timeout(300), pytest.mark.usefixtures("java_and_maven")]

BATCHES = 1500


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Return the directory of a log that has several segments and leader epochs, and was truncated once."""
    log = PartitionLog.open(tmp_path, "t", 0, bytes(range(16)), LogSettings(segment_bytes=300_000))
    for number in range(BATCHES):
        records = [Record(b"v" * (number % 900), b"key", 1000 + number, [("name", b"value")])] * 2
        batch = build(records, producer_id=9, producer_epoch=1, base_sequence=number * 2)
        log.append_as_leader(memoryview(batch), leader_epoch=number // 300)
        if number == BATCHES // 2:
            log.truncate_to(number * 2)
            log.append_as_leader(memoryview(batch), leader_epoch=number // 300)
    log.close()
    return Path(log.directory)


def dump(directory: Path, kind: str, *options: str, gaps: bool = False) -> str:
    """Return the output of DumpLogSegments for all `*.<kind>` files. Fail if it reports an inconsistency.

    The tool compares the indexes with the .log files, and reports gaps in the offsets, which `gaps` allows.
    """
    files = sorted(map(str, directory.glob(f"*.{kind}")))
    assert files
    jars = kafka_peer.class_path(kafka_peer.VERSION)
    command = ["java", *apache.QUICK_JVM, "-cp", jars, "kafka.tools.DumpLogSegments", *options]
    done = subprocess.run([*command, "--files", ",".join(files)], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr
    complaints = ("mismatch", "out of order") if gaps else ("mismatch", "out of order", "non-consecutive")
    assert not any(words in done.stderr.lower() for words in complaints), done.stderr
    return done.stdout


def test_record_batches(directory: Path) -> None:
    said = dump(directory, "log", "--deep-iteration")
    assert said.count("isvalid: true") == BATCHES
    assert said.count("| offset: ") == BATCHES * 2
    assert f"offset: {BATCHES * 2 - 1} CreateTime: {1000 + BATCHES - 1} " in said


def test_indexes(directory: Path) -> None:
    assert dump(directory, "index").count("offset: ") > 100
    assert dump(directory, "index", "--index-sanity-check").count("passed sanity check") >= 4
    assert dump(directory, "timeindex").count("timestamp: ") > 100


def test_a_compacted_log(tmp_path: Path) -> None:
    settings = LogSettings(segment_bytes=20_000, compact=True)
    log = PartitionLog.open(tmp_path, "t", 0, bytes(range(16)), settings)
    for number in range(BATCHES):
        value = None if number % 7 == 0 else b"%d" % number
        log.append_as_leader(memoryview(build([Record(value, b"%d" % (number % 400), 1000 + number)] * 2)), 0)
    for _ in Cleaner(log, log.log_end_offset, now_ms=5000).run():
        pass
    log.close()
    said = dump(Path(log.directory), "log", "--deep-iteration", gaps=True)
    assert said.count("isvalid: true") == said.count("baseOffset: ") < BATCHES
    assert "deleteHorizonMs: OptionalLong[86405000]" in said
    assert dump(Path(log.directory), "index", "--index-sanity-check").count("passed sanity check") >= 2
    # The first batch stays for its leader epoch, but is empty. The tool expects a record with each indexed timestamp.
    assert "baseOffset: 0 lastOffset: 1 count: 0 " in said
    Path(log.directory, f"{0:020}.timeindex").unlink()
    assert dump(Path(log.directory), "timeindex").count("timestamp: ") > 2


def test_snapshots_of_producers(directory: Path) -> None:
    said = dump(directory, "snapshot")
    assert f"lastSequence: {BATCHES * 2 - 1} lastOffset: {BATCHES * 2 - 1} " in said


def test_transactions(tmp_path: Path) -> None:
    """Kafka can read the index of aborted transactions, and the records of the transaction coordinator."""
    log = PartitionLog.open(tmp_path, "__transaction_state", 0, bytes(range(16)), LogSettings())
    log.append_as_coordinator(
        memoryview(build([Record(b"v")], producer_id=9, producer_epoch=1, is_transactional=True)), 0
    )
    log.append_marker(9, 1, TxnMarker(False, 3), 1000, 0)
    log.close()
    said = dump(Path(log.directory), "txnindex")
    assert "producerId: 9 firstOffset: 0 lastOffset: 1 lastStableOffset: 2" in said
    log = PartitionLog.open(tmp_path, "__transaction_state", 1, bytes(range(16)), LogSettings())
    stored = Stored(Producer(9, 1), 60_000, TxnState.PREPARE_COMMIT, frozenset({("t", 3)}), 1000, 900)
    log.append_as_leader(memoryview(build([transaction_record("id", stored)])), 0)
    log.close()
    said = dump(Path(log.directory), "log", "--transaction-log-decoder")
    assert "producerId:9,producerEpoch:1,state=PrepareCommit,partitions=[t-3]" in said
