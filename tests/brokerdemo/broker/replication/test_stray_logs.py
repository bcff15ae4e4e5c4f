"""Which of the logs that a broker finds at its start it deletes."""

from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from brokerdemo.broker import znodes
from brokerdemo.broker.replication.stray_logs import delete_stray_logs
from brokerdemo.broker.storage.log_directory import HIGH_WATERMARKS, read_offsets, write_offsets
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.storage.power_cuts import log_directories
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment
from tests.brokerdemo.broker.replication.local_replica import sync_without_thread  # noqa: F401 - a fixture
from tests.brokerdemo.broker.replication.replica_broker import OTHER_ID, TOPIC_ID, Broker
from tests.brokerdemo.broker.storage.log_operations import append


@pytest.mark.parametrize("has_had_topics", [True, False])
async def test_only_logs_that_no_election_can_need_are_deleted(
    has_had_topics: bool, tmp_path: Path, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    for topic in ("moved", "degraded", "offline", "recreated", "deleted", "malformed", "annotated"):
        append(PartitionLog.open(tmp_path, topic, 0, topic.encode().ljust(16), LogSettings()))
    (tmp_path / "annotated-0" / "notes.txt").touch()
    replicas = Broker(tmp_path, nursery).replicas
    metadata = replicas.metadata
    metadata.complete = True
    metadata.epochs |= {2: 20, 3: 30}
    isrs = {"moved": {2: 20, 3: 30}, "degraded": {2: 20}, "offline": {2: 19, 3: 29}, "recreated": {}}
    for topic, isr in isrs.items():
        metadata.put_topic(topic, topic.encode().ljust(16) if isr else bytes(16), {0: ReplicaAssignment((2, 3))})
        metadata.put_state(topic, 0, PartitionState(2, 0, tuple(isr), 1, isr))

    async def exists(path: str) -> object:
        is_there = path in (znodes.TOPICS, znodes.topic_path("malformed"))
        return SimpleNamespace(cversion=int(has_had_topics)) if is_there else None

    nursery.start_soon(delete_stray_logs, SimpleNamespace(exists=exists), replicas)
    await trio.sleep(10)
    kept = {"degraded-0", "offline-0", "malformed-0", "annotated-0"} | (set() if has_had_topics else {"deleted-0"})
    assert {path.name for path in log_directories(tmp_path)} == kept
    metadata.put_state("degraded", 0, PartitionState(2, 0, (2, 3), 1, isrs["moved"]))
    await trio.sleep(10)
    assert {path.name for path in log_directories(tmp_path)} == kept - {"degraded-0"}


@pytest.mark.parametrize("how", ["stray", "removed", "recreated"])
async def test_a_deleted_log_leaves_the_checkpoint_at_once(how, tmp_path: Path, nursery, autojump_clock) -> None:
    """After a kill, a high watermark without its log would look like lost data."""
    append(PartitionLog.open(tmp_path, "t", 0, TOPIC_ID, LogSettings()))
    kept = {("other", 0, TOPIC_ID): 5}
    write_offsets(str(tmp_path / HIGH_WATERMARKS), {("t", 0, TOPIC_ID): 1} | kept)
    broker = Broker(tmp_path, nursery)
    if how == "stray":
        broker.replicas.metadata.complete = True
        broker.replicas.metadata.put_topic("t", OTHER_ID, {})
        await delete_stray_logs(None, broker.replicas)
    elif how == "removed":
        broker.reads(1, 0)
        broker.replicas.remove("t", 0)
    else:
        broker.reads(1, 0, topic_id=OTHER_ID)
    assert (log_directories(tmp_path), read_offsets(str(tmp_path / HIGH_WATERMARKS))) == ([], kept)


async def test_a_log_is_kept_if_it_cannot_leave_the_checkpoint(tmp_path: Path, nursery, monkeypatch) -> None:
    append(PartitionLog.open(tmp_path, "t", 0, TOPIC_ID, LogSettings()))
    write_offsets(str(tmp_path / HIGH_WATERMARKS), {("t", 0, TOPIC_ID): 1})
    broker = Broker(tmp_path, nursery)
    broker.reads(1, 0)
    broker.replicas.disk_failed = Mock()
    monkeypatch.setattr(
        "brokerdemo.broker.replication.replica_manager.write_offsets", Mock(side_effect=OSError("full"))
    )
    broker.replicas.remove("t", 0)
    assert (log_directories(tmp_path), broker.replicas.disk_failed.call_count) == ([tmp_path / "t-0"], 1)
