"""The log cleaner task: it picks the dirtiest log, and remembers how far it has compacted."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio

from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.replication import log_cleaner
from brokerdemo.broker.replication.log_cleaner import LogCleaner
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment
from brokerdemo.kafka.record_batch import HEADER_BYTES, Record, TxnMarker, build
from tests.brokerdemo.broker.replication.local_replica import SETTINGS, replica
from tests.brokerdemo.broker.replication.local_replica import sync_without_thread as sync_without_thread
from tests.brokerdemo.broker.storage.log_operations import values


def damage_first_record(log: PartitionLog) -> None:
    first = min(Path(log.directory).glob("*.log"))
    data = bytearray(first.read_bytes())
    data[HEADER_BYTES] = 0x7E  # its length
    first.write_bytes(data)


def lose_first_segment(log: PartitionLog) -> None:
    log.settings = replace(SETTINGS, min_compaction_lag_ms=1)  # so that the cleaner asks for the segment's age
    min(Path(log.directory).glob("*.log")).unlink()


def left_in(directory: Path) -> list[str]:
    paths = (*directory.iterdir(), *directory.glob("log-summaries/*"))
    return [path.name for path in paths if not path.name.endswith(("-delete", "log-summaries"))]


async def test_committed_records_are_compacted_once(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    made = [replica(tmp_path, "hot", 20, 20), replica(tmp_path, "behind", 20, 1), replica(tmp_path, "plain", 20, 20)]
    hot, behind, plain = made
    plain.log.settings = replace(SETTINGS, compact=False)
    before = [replica.log.size_bytes for replica in made]
    cleaner = LogCleaner({replica.where: replica for replica in made}, Channel(1))
    nursery.start_soon(cleaner.run)
    await trio.sleep(10)
    assert hot.log.size_bytes < before[0] / 4
    assert [behind.log.size_bytes, plain.log.size_bytes] == before[1:]
    assert PartitionLog.open(tmp_path, "hot", 0, hot.topic_id, SETTINGS).clean_offset == 18


async def test_a_transaction_replaces_no_record_until_its_marker_is_committed_even_after_a_restart(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    accounts = replica(tmp_path, "accounts", 0, 0)
    log = accounts.log
    log.append_as_leader(memoryview(build([Record(b"committed", b"key")])), 0)
    for sequence in range(20):
        producer = {"producer_id": 7, "producer_epoch": 0, "base_sequence": sequence, "is_transactional": True}
        log.append_as_leader(memoryview(build([Record(b"undecided", b"key")], **producer)), 0)
    accounts.partition.high_watermark = log.log_end_offset
    log.append_marker(7, 0, TxnMarker(True, 0), 0, 0)
    log.close()
    accounts.log = log = PartitionLog.open(tmp_path, "accounts", 0, accounts.topic_id, SETTINGS)
    nursery.start_soon(LogCleaner({accounts.where: accounts}, Channel(1)).run)
    await trio.sleep(10)  # simulated time, in which the cleaner makes several passes
    assert b"committed" in values(log)
    accounts.partition.high_watermark = log.log_end_offset
    await trio.sleep(10)
    assert b"committed" not in values(log)


@pytest.mark.parametrize("harm", [damage_first_record, lose_first_segment])
async def test_a_damaged_log_is_left_for_its_repair_and_others_go_on(
    harm: Callable[[PartitionLog], None],
    tmp_path: Path,
    nursery: trio.Nursery,
    autojump_clock: trio.testing.MockClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bad, good = replica(tmp_path, "bad", 40, 40), replica(tmp_path, "good", 20, 20)
    harm(bad.log)
    said: list[object] = []
    channel = Channel(1)
    monkeypatch.setattr(channel, "log", lambda level, event, **fields: said.append((event, fields["topic"])))
    cleaner = LogCleaner({replica.where: replica for replica in (bad, good)}, channel)
    nursery.start_soon(cleaner.run)
    await trio.sleep(10)
    assert said == [("log_compacted", "good")]
    assert [segment.base_offset for segment in bad.log.damaged_segments] == [0]


async def test_a_topic_that_is_deleted_during_its_compaction_leaves_nothing_behind(
    tmp_path: Path,
    nursery: trio.Nursery,
    autojump_clock: trio.testing.MockClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(log_cleaner, "STEPS_S", -1)  # a pause after each step
    deleted = replica(tmp_path, "deleted", 20, 20)
    replicas = {deleted.where: deleted}
    channel = Channel(1)
    said: list[str] = []
    monkeypatch.setattr(channel, "log", lambda level, event, **fields: said.append(event))
    cleaner = LogCleaner(replicas, channel)
    nursery.start_soon(cleaner.run)
    await trio.sleep(log_cleaner.INTERVAL_S + 5 * log_cleaner.PAUSE_S)
    del replicas[deleted.where]
    deleted.log.delete()
    await trio.sleep(10)
    assert said == []
    assert left_in(tmp_path) == []


@pytest.mark.parametrize(("isr", "is_kept"), [((1, 2), False), ((1,), True)])
async def test_an_expired_tombstone_stays_while_a_replica_is_out_of_sync(
    isr: tuple[int, ...], is_kept: bool, tmp_path: Path, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    accounts = replica(tmp_path, "accounts", 0, 0)
    log, accounts.partition.assignment = accounts.log, ReplicaAssignment((1, 2))
    log.settings = replace(SETTINGS, delete_retention_ms=0)
    log.append_as_leader(memoryview(build([Record(None, b"closed")])), 0)
    cleaner = LogCleaner({accounts.where: accounts}, Channel(1))
    cleaner.session = AsyncMock(
        session_timeout_ms=6000, get=AsyncMock(return_value=(PartitionState(1, 0, isr, 1, {}).encode(), None))
    )
    nursery.start_soon(cleaner.run)
    for _ in range(2):
        for _ in range(20):
            log.append_as_leader(memoryview(build([Record(b"v", b"open")])), 0)
        accounts.partition.high_watermark = log.log_end_offset
        await trio.sleep(10)
    assert (None in values(log)) == is_kept
