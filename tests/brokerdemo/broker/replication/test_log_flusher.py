"""Nothing is acknowledged, or confirmed to a leader, before the sync that `flush.messages` requires."""

import errno
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from brokerdemo.broker import znodes
from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.membership.data_directory import LastRun
from brokerdemo.broker.metadata.metadata_cache import MetadataCache
from brokerdemo.broker.replication import log_flusher
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.storage.power_cuts import SyncError
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record, build

TOPIC_ID = b"x" * 16


class Broker:
    """Broker 1 with one replica, on a disk whose syncs complete only when the test allows it."""

    def __init__(self, data_dir: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> None:
        self.live = LiveSettings({}, 1)
        self.manager = ReplicaManager(
            1, str(data_dir), Channel(1), MetadataCache(), self.live, nursery, may_serve=lambda: True
        )
        self.manager.registered(100)
        self.failures: list[str] = []
        self.manager.disk_failed = self.failures.append
        self.acknowledged: list[ErrorCode] = []
        self._finish, outcomes = trio.open_memory_channel[OSError | None](0)

        async def run_sync(function: object, *args: object) -> None:
            if function is log_flusher.sync_files and (error := await outcomes.receive()):
                raise error

        monkeypatch.setattr(trio.to_thread, "run_sync", run_sync)
        nursery.start_soon(self.manager.run)

    async def hold(self, leader: int, settings: dict[str, int]) -> None:
        self.live.put(znodes.topic_config_path("t"), dict(settings))
        state = PartitionState(leader, 0, (leader,), 1, {leader: 100})
        self.manager.become_leader_or_follower("t", TOPIC_ID, 0, ReplicaAssignment(tuple({1, leader})), state, 0)
        self.replica = self.manager.replicas["t", 0]
        await wait_all_tasks_blocked()

    async def append(self) -> None:
        written = self.replica.log.append_as_leader(memoryview(build([Record(b"v")])), 0)
        self.manager.appended(self.replica, written, self.acknowledged.append)
        await wait_all_tasks_blocked()

    async def finish_sync(self, error: OSError | None = None) -> None:
        await wait_all_tasks_blocked()
        self._finish.send_nowait(error)  # WouldBlock if no sync is running
        await wait_all_tasks_blocked()


@pytest.fixture
async def broker(tmp_path: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> Broker:
    return Broker(tmp_path, nursery, monkeypatch)


async def test_records_that_arrive_during_a_sync_share_the_next_one(broker: Broker) -> None:
    await broker.hold(1, {"flush.messages": 1})
    for _ in range(4):
        await broker.append()
    assert (broker.acknowledged, broker.replica.partition.high_watermark) == ([], 0)
    await broker.finish_sync()
    assert broker.acknowledged == [ErrorCode.NONE]
    await broker.finish_sync()
    assert broker.acknowledged == [ErrorCode.NONE] * 4


async def test_only_the_record_that_reaches_the_limit_waits(broker: Broker) -> None:
    await broker.hold(1, {"flush.messages": 3})
    for _ in range(3):
        await broker.append()
    assert len(broker.acknowledged) == 2
    await broker.finish_sync()
    assert len(broker.acknowledged) == 3


async def test_flush_ms_syncs_in_the_background(mock_clock: MockClock, broker: Broker) -> None:
    await broker.hold(1, {"flush.ms": 500})
    await broker.append()
    assert broker.acknowledged == [ErrorCode.NONE]
    mock_clock.jump(0.4)
    with pytest.raises(trio.WouldBlock):
        await broker.finish_sync()
    mock_clock.jump(0.2)
    await broker.finish_sync()
    assert broker.replica.log.flushed_offset == 1


async def test_a_failed_sync_stops_the_broker_and_is_not_repeated(broker: Broker) -> None:
    await broker.hold(1, {"flush.messages": 1})
    await broker.append()
    await broker.append()
    await broker.finish_sync(OSError(errno.EIO, "Input/output error"))
    assert (broker.acknowledged, len(broker.failures)) == ([], 1)
    with pytest.raises(trio.WouldBlock):
        await broker.finish_sync()


async def test_a_failed_sync_ends_the_proof_that_no_data_was_lost(broker: Broker, tmp_path: Path) -> None:
    LastRun(["this process"], "this boot").write(tmp_path)
    await broker.hold(1, {"flush.messages": 1})
    await broker.append()
    await broker.finish_sync(SyncError(errno.EIO, "Input/output error"))
    assert LastRun.read(tmp_path) == LastRun([], "")


async def test_a_follower_fetches_past_an_offset_only_after_its_sync(broker: Broker) -> None:
    await broker.hold(2, {"flush.messages": 1})
    fetcher, key = broker.manager.fetcher(2), broker.replica.key
    broker.replica.log.append_as_follower(memoryview(build([Record(b"v")], leader_epoch=0)))
    broker.manager.copied(broker.replica, 0)
    fetcher._ask()
    assert key not in fetcher._due
    await broker.finish_sync()
    assert key in fetcher._due
