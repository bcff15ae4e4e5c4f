"""A coordinator's log: what it may delete, and when its state may be used."""

from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from brokerdemo.broker.coordinator.transaction_coordinator_service import TransactionCoordinatorService
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment
from brokerdemo.common.internal_topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC
from brokerdemo.kafka.api.fetch import PartitionData
from brokerdemo.kafka.record_batch import Record, build
from tests.brokerdemo.broker.coordinator.group_broker import SEGMENT_BYTES, TOPIC_ID, Broker


@pytest.mark.parametrize(("topic", "is_usable_alone"), [(TRANSACTIONS_TOPIC, False), (OFFSETS_TOPIC, True)])
async def test_only_a_group_coordinator_uses_a_log_that_cannot_be_committed(
    topic: str, is_usable_alone: bool, tmp_path: Path, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    broker, assignment = Broker(tmp_path, nursery), ReplicaAssignment((1, 2, 3))
    transactions = TransactionCoordinatorService(
        broker.replicas, None, nursery, None, broker.groups.topics, broker.groups._live
    )
    coordinator = broker.groups if topic == OFFSETS_TOPIC else transactions

    def apply(version: int, leader: int, *isr: int) -> None:
        state = PartitionState(leader, min(version, 1), isr, 1, dict.fromkeys(isr, 100))
        broker.replicas.become_leader_or_follower(topic, TOPIC_ID, 0, assignment, state, version)

    apply(0, -1, 1)
    replica = broker.replicas.replicas[topic, 0]
    replica.log.append_as_coordinator(memoryview(build([Record(b"uncommitted")])), 0)
    broker.replicas.copied(replica, 0)
    apply(1, 1, 1)
    await trio.sleep(10)
    assert [shard.loaded for shard in coordinator.shards] == [is_usable_alone]
    broker.replicas.follower_fetched(replica, 2, 100, 1)
    apply(2, 1, 1, 2)
    await trio.sleep(10)
    assert [shard.loaded for shard in coordinator.shards] == [True]


async def test_compaction_deletes_nothing_before_the_copies_are_synced(tmp_path: Path, nursery: trio.Nursery) -> None:
    broker = Broker(tmp_path, nursery)
    broker.reads(1, 0)
    shard, log = await broker.shard(), broker.replicas.replicas[OFFSETS_TOPIC, 0].log
    broker.commit(shard, 5, "idle")
    earlier_flush = log.begin_flush()
    while log.size_bytes < 3 * SEGMENT_BYTES:
        broker.commit(shard, 1)
    await wait_all_tasks_blocked()
    log.finish_flush(earlier_flush)
    assert log.log_start_offset == 0
    nursery.start_soon(broker.replicas.run)
    with trio.fail_after(20):
        while log.has_deferred_deletion:
            await wait_all_tasks_blocked(0.01)
    assert 0 < log.log_start_offset < log.flushed_offset == log.log_end_offset


async def test_a_sync_during_the_load_deletes_no_segment(tmp_path: Path, nursery: trio.Nursery, monkeypatch) -> None:
    monkeypatch.setattr("brokerdemo.broker.coordinator.coordinator_runtime.READ_BYTES", 1)
    broker, failures = Broker(tmp_path, nursery), []
    broker.replicas.disk_failed = failures.append
    broker.reads(1, 0)
    shard, log = await broker.shard(), broker.replicas.replicas[OFFSETS_TOPIC, 0].log
    while log.size_bytes < 3 * SEGMENT_BYTES:
        broker.commit(shard, 1)
    await wait_all_tasks_blocked()
    flush = log.begin_flush()
    assert flush.deletion.deferred_offset > 0
    broker.reads(-1, 1)
    broker.reads(1, 2)
    for _ in range(3):
        await trio.lowlevel.checkpoint()
    log.finish_flush(flush)
    await wait_all_tasks_blocked()
    assert (failures, [shard.loaded for shard in broker.groups.shards]) == ([], [True])


@pytest.mark.parametrize("leader_epoch", [0, 1])
async def test_a_follower_keeps_the_originals_until_it_has_the_copies(
    tmp_path: Path, nursery: trio.Nursery, leader_epoch: int
) -> None:
    """The leader's log is 2 to 6 and ends with the copies. After a restart, its high watermark is its log start."""
    broker, assignment = Broker(tmp_path, nursery), ReplicaAssignment((1, 2, 3))
    state = PartitionState(2, leader_epoch, (2,), 1, {2: 100})
    broker.replicas.become_leader_or_follower(OFFSETS_TOPIC, TOPIC_ID, 0, assignment, state, 0)
    replica = broker.replicas.replicas[OFFSETS_TOPIC, 0]
    log = replica.log

    def fetch(offsets: range, log_start_offset: int) -> None:
        fetched = b"".join(build([Record(b"x" * (SEGMENT_BYTES // 2))], base_offset=n, leader_epoch=0) for n in offsets)
        data = PartitionData(
            partition_index=0,
            high_watermark=2 if leader_epoch else 6,
            log_start_offset=log_start_offset,
            records=memoryview(fetched),
        )
        broker.replicas.fetcher(2)._apply_partition(replica, data)
        log.finish_flush(log.begin_flush())

    fetch(range(3), 0)
    fetch(range(3, 4), 2)
    assert log.log_start_offset == 0
    fetch(range(4, 6), 2)
    fetch(range(0), 2)
    assert log.log_start_offset == 2
