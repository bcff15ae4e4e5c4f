"""A replica with a log on disk, for the tests of the tasks that maintain logs."""

from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from brokerdemo.broker.core.replication.partition import Partition, ReplicationSettings
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.kafka.record_batch import Record, build

SETTINGS = LogSettings(segment_bytes=200, compact=True, min_cleanable_dirty_ratio=0.4)


@pytest.fixture(autouse=True)
def sync_without_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    """Sync files inline, because the mock clock would jump ahead while a thread works."""

    async def run_sync(function: Callable[..., None], *args: object) -> object:
        return function(*args)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_sync)


def replica(directory: Path, topic: str, records: int, committed: int) -> Replica:
    topic_id = topic.encode().ljust(16)
    log = PartitionLog.open(directory, topic, 0, topic_id, SETTINGS)
    for number in range(records):
        log.append_as_leader(memoryview(build([Record(b"%d" % number, b"key")])), 0)
    return Replica(topic, topic_id, 0, Partition(1, ReplicationSettings(1, 1000), committed, records, live={}), log)
