"""How the replica manager applies partition states: roles, logs on disk, and repeated or stale states."""

from pathlib import Path
from unittest import mock

import pytest
import trio

from brokerdemo.broker.replication.log_cleaner import LogCleaner
from brokerdemo.broker.replication.replica_manager import HIGH_WATERMARKS
from brokerdemo.broker.storage.checksums import with_checksum
from brokerdemo.broker.storage.log_directory import topic_id_text
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment
from brokerdemo.kafka.record_batch import Record, build
from tests.brokerdemo.broker.replication.replica_broker import OTHER_ID, TOPIC_ID, Broker


@pytest.fixture
async def broker(tmp_path: Path, nursery: trio.Nursery) -> Broker:
    return Broker(tmp_path, nursery)


async def test_roles_follow_the_epochs_and_never_go_back(broker: Broker) -> None:
    for leader, epoch in ((1, 0), (1, 0), (2, 3), (1, 2), (-1, 4), (1, 5)):
        broker.reads(leader, epoch)
    assert broker.said == [("leader_started", 0), ("follower_started", 3), ("leader_started", 5)]
    assert broker.replicas.leads == [("t", 0)]


async def test_a_state_from_before_a_restart_makes_no_leader(broker: Broker) -> None:
    broker.reads(1, 4, isr_epoch=50)
    assert (broker.said, broker.replicas.leads) == ([], [])
    broker.reads(1, 5)
    assert broker.said == [("leader_started", 5)]


async def test_a_new_registration_ends_earlier_leaderships(broker: Broker) -> None:
    broker.reads(1, 4)
    broker.replicas.registered(200)
    assert broker.replicas.leads == []
    broker.reads(1, 5, isr_epoch=200)
    assert broker.said == [("leader_started", 4), ("leader_started", 5)]


async def test_a_recreated_topic_has_none_of_the_old_records(broker: Broker) -> None:
    broker.reads(1, 9)
    log = broker.replicas.replicas["t", 0].log
    log.append_as_leader(memoryview(build([Record(b"old")])), 9)
    broker.reads(1, 0, topic_id=OTHER_ID)
    assert broker.replicas.replicas["t", 0].log.log_end_offset == 0
    assert broker.said == [("leader_started", 9), ("leader_started", 0)]


async def test_a_directory_of_another_topic_is_never_discarded(broker: Broker, tmp_path: Path) -> None:
    """On a case-insensitive file system, `T-0` and `t-0` are the same directory."""
    broker.reads(1, 0)
    log = broker.replicas.replicas["t", 0].log
    log.append_as_leader(memoryview(build([Record(b"kept")])), 0)
    broker.replicas.metadata.put_topic("t", TOPIC_ID, {})
    (tmp_path / "T-0").symlink_to("t-0")
    replicas, state = ReplicaAssignment((1,)), PartitionState(1, 0, (1,), 1, {1: 100})
    broker.replicas.become_leader_or_follower("T", OTHER_ID, 0, replicas, state, 0)
    assert list(broker.replicas.replicas) == [("t", 0)]
    assert PartitionLog.open(tmp_path, "t", 0, TOPIC_ID, LogSettings()).log_end_offset == 1


def write_checkpoint(directory: Path, line: str) -> None:
    (directory / HIGH_WATERMARKS).write_bytes(with_checksum(f"0\n1\n{line}\n".encode()))


@pytest.mark.parametrize(
    ("line", "topic_id", "committed"),
    [
        (f"t 0 1 {topic_id_text(TOPIC_ID)}", TOPIC_ID, 1),
        (f"t 0 1 {topic_id_text(TOPIC_ID)}", OTHER_ID, 0),
        ("t 0 1", TOPIC_ID, 1),  # as earlier releases wrote it
    ],
)
async def test_a_high_watermark_on_disk_belongs_to_one_topic(
    tmp_path: Path, nursery: trio.Nursery, line: str, topic_id: bytes, committed: int
) -> None:
    log = PartitionLog.open(tmp_path, "t", 0, topic_id, LogSettings())
    log.append_as_leader(memoryview(build([Record(b"not committed")])), 0)
    write_checkpoint(tmp_path, line)
    broker = Broker(tmp_path, nursery)
    broker.reads(2, 1, topic_id=topic_id)
    assert broker.replicas.replicas["t", 0].partition.high_watermark == committed


async def test_records_with_old_timestamps_stay_for_one_retention_interval(
    broker: Broker, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    broker.reads(1, 0)
    replica = broker.replicas.replicas["t", 0]
    replica.log.append_as_leader(memoryview(build([Record(b"from 1970", timestamp_ms=0)])), 0)
    replica.partition.high_watermark = 1
    nursery.start_soon(broker.replicas.run)
    await trio.sleep(299)
    assert replica.log.log_start_offset == 0
    await trio.sleep(2)
    assert replica.log.log_start_offset == 1

    replica.log.append_as_leader(memoryview(build([Record(b"from 1970", timestamp_ms=0)])), 0)
    replica.partition.high_watermark = 2
    broker.live.put("/config/cluster", {"log.retention.check.interval.ms": 1000})
    await trio.sleep(2)
    assert replica.log.log_start_offset == 2


async def test_the_cleaner_starts_when_a_topic_becomes_compacted(
    broker: Broker, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    nursery.start_soon(broker.replicas.run)
    for configure_first in (False, True):
        broker.replicas.remove("t", 0)
        broker.live.put("/config/topics/t", {"cleanup.policy": "compact"} if configure_first else {})
        await trio.sleep(5)
        with mock.patch.object(LogCleaner, "_dirtiest", return_value=None) as dirtiest:
            broker.reads(1, 0)
            if not configure_first:
                await trio.sleep(5)
                assert not dirtiest.called
                broker.live.put("/config/topics/t", {"cleanup.policy": "compact"})
            await trio.sleep(5)
            assert dirtiest.called
