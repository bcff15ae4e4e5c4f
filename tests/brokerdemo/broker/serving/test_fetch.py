"""A leader's incremental fetch responses to a follower of many partitions, few of which have new data."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest
import trio
from crc32c import crc32c
from trio.testing import wait_all_tasks_blocked

from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.core.replication.log_discard import Discard
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.metadata_cache import LiveBroker, MetadataCache
from brokerdemo.broker.replication.log_cleaner import Cleaner
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.serving.connection import PendingResponse
from brokerdemo.broker.serving.consumer_activity import ConsumerActivity
from brokerdemo.broker.serving.request_handlers.fetch import fetch
from brokerdemo.broker.serving.request_handlers.topics import _delete_from
from brokerdemo.broker.settings.model import Settings
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.timers import Timers
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment, Worker
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.api.fetch import FETCH, FetchPartition, FetchRequest, FetchResponse, FetchTopic
from brokerdemo.kafka.api.topics import DeleteRecordsPartitionResult
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.message_set import from_batches
from brokerdemo.kafka.record_batch import Record, TxnMarker, build
from brokerdemo.kafka.server_connection import Request
from tests.brokerdemo.broker.serving.fetching_follower import FOLLOWER_EPOCH, TOPIC_ID, Follower


@pytest.fixture
def apis(tmp_path: Path, nursery: trio.Nursery) -> Any:
    """The request handlers' state for broker 1, which leads two partitions."""
    metadata = MetadataCache()
    metadata.put_topic("t", TOPIC_ID, {number: ReplicaAssignment((1, 2)) for number in (0, 1)})
    manager = ReplicaManager(
        1, str(tmp_path), Channel(1), metadata, LiveSettings({}, 1), nursery, may_serve=lambda: True
    )
    manager.broker_epoch = 10
    for number in (0, 1):
        manager.become_leader_or_follower("t", TOPIC_ID, number, ReplicaAssignment((1, 2)), state(), 0)
    return SimpleNamespace(
        metadata=metadata,
        replica_manager=manager,
        consumer_activity=ConsumerActivity(),
        live=LiveSettings({}, 1),
        may_serve=lambda: True,
        timers=Timers(),
        leader_hint=lambda *_: (None, None),
    )


def state(isr: tuple[int, ...] = (1, 2), leader_epoch: int = 3) -> PartitionState:
    return PartitionState(1, leader_epoch, isr, 1, {1: 10, 2: FOLLOWER_EPOCH})


def decision_in(reply: Any) -> Discard | int:
    """Return why the follower must discard its log, or else the error code of the response's only partition."""
    (data,) = reply.answers[0].responses[0].partitions
    return data.discard_reason or data.error_code


def append(apis: Any, number: int) -> None:
    replica = apis.replica_manager.replicas["t", number]
    written = replica.log.append_as_leader(memoryview(build([Record(b"new")])), 3)
    apis.replica_manager.appended(replica, written)


async def test_an_unchanged_partition_is_in_only_one_response(apis: Any) -> None:
    follower = Follower(apis)
    assert follower.news({0: 0, 1: 0}) == {0: (0, False), 1: (0, False)}
    assert follower.news({}) == {}

    append(apis, 1)
    assert follower.news({}) == {1: (0, True)}
    assert follower.news({}) == {1: (0, True)}, "it did not take them"
    assert follower.news({1: 1}) == {1: (1, False)}, "the record is committed now"
    assert follower.news({}) == {}


async def test_the_loss_of_one_follower_is_no_news_to_another(apis: Any) -> None:
    follower, three = Follower(apis), ReplicaAssignment((1, 2, 3))
    apis.replica_manager.become_leader_or_follower("t", TOPIC_ID, 0, three, state(isr=(1, 2, 3)), 1)
    follower.news({0: 0})
    apis.replica_manager.become_leader_or_follower("t", TOPIC_ID, 0, three, state(isr=(1, 2)), 2)
    assert follower.news({}) == {}
    append(apis, 0)
    assert follower.news({}) == {0: (0, True)}


async def test_a_follower_that_reads_its_removal_before_the_leader_joins_with_its_next_fetch(apis: Any) -> None:
    follower, manager = Follower(apis), apis.replica_manager
    follower.learns(follower.asks({0: 0}, state_version=1))
    manager.become_leader_or_follower("t", TOPIC_ID, 0, ReplicaAssignment((1, 2)), state(isr=(1,)), 1)
    apis.metadata.epochs[2] = FOLLOWER_EPOCH
    follower.news({})
    assert manager.replicas["t", 0].partition.maximal_isr == (1, 2)


async def test_a_waiting_follower_is_answered_with_what_was_appended(apis: Any) -> None:
    follower = Follower(apis)
    follower.news({0: 0, 1: 0})
    reply = follower.asks({}, max_wait_ms=60_000)
    assert reply.answers == []
    append(apis, 0)
    append(apis, 1)
    await wait_all_tasks_blocked()
    assert follower.learns(reply) == {0: (0, True), 1: (0, True)}


async def test_a_waiting_follower_learns_at_once_that_its_leader_epoch_has_ended(apis: Any) -> None:
    follower = Follower(apis)
    follower.news({0: 0, 1: 0})
    reply = follower.asks({}, max_wait_ms=60_000)
    apis.replica_manager.become_leader_or_follower(
        "t", TOPIC_ID, 1, ReplicaAssignment((1, 2)), state(leader_epoch=4), 1
    )
    await wait_all_tasks_blocked()
    ((topic,),) = [answer.responses for answer in reply.answers]
    assert [(p.partition_index, p.error_code) for p in topic.partitions] == [(1, ErrorCode.FENCED_LEADER_EPOCH)]


async def test_a_follower_that_knows_a_later_epoch_waits_for_its_leader(apis: Any) -> None:
    append(apis, 0)
    append(apis, 1)
    follower, manager = Follower(apis), apis.replica_manager
    assert follower.learns(follower.asks({0: 1, 1: 0}, leader_epoch=4, last_fetched_epoch=3)) == {}
    reply = follower.asks({}, max_wait_ms=60_000)

    manager.become_leader_or_follower("t", TOPIC_ID, 0, ReplicaAssignment((1, 2)), state(leader_epoch=4), 1)
    await wait_all_tasks_blocked()
    assert (manager.replicas["t", 0].partition.high_watermark, reply.answers) == (1, [])

    manager.become_leader_or_follower("t", TOPIC_ID, 1, ReplicaAssignment((1, 2)), state(leader_epoch=4), 1)
    await wait_all_tasks_blocked()
    assert follower.learns(reply) == {0: (1, False), 1: (0, True)}


async def test_a_fetch_that_waits_for_a_leader_epoch_ends_with_its_session(apis: Any) -> None:
    append(apis, 0)
    manager = apis.replica_manager
    reply = Follower(apis).asks({0: 1}, max_wait_ms=60_000, leader_epoch=4, last_fetched_epoch=3)
    Follower(apis)
    manager.become_leader_or_follower("t", TOPIC_ID, 0, ReplicaAssignment((1, 2)), state(leader_epoch=4), 1)
    reply.end_wait()
    assert manager.replicas["t", 0].partition.high_watermark == 0


async def test_a_follower_joins_the_isr_without_listing_the_partition_again(apis: Any) -> None:
    """The follower's only fetch of the partition came before the leader knew that its broker is alive."""
    written: list[PartitionState] = []
    apis.replica_manager.isr_writer.write = lambda _, change: written.append(change.state)
    apis.replica_manager.become_leader_or_follower("t", TOPIC_ID, 0, ReplicaAssignment((1, 2)), state(isr=(1,)), 1)
    follower = Follower(apis)
    follower.news({0: 0, 1: 0})
    follower.news({})
    assert written == []
    apis.metadata.epochs[2] = FOLLOWER_EPOCH
    follower.news({})
    assert [change.isr for change in written] == [(1, 2)]


async def test_partitions_are_not_repeated_while_an_earlier_isr_write_is_in_flight(apis: Any) -> None:
    """With thousands of partitions, every response would otherwise list all of them."""
    manager = apis.replica_manager
    changes = []
    manager.isr_writer.write = lambda _, change: changes.append(change)
    apis.metadata.epochs |= {2: FOLLOWER_EPOCH, 3: 30}
    manager.become_leader_or_follower("t", TOPIC_ID, 0, ReplicaAssignment((1, 2, 3)), state(isr=(1,)), 1)
    manager.follower_fetched(manager.replicas["t", 0], 3, 30, 0, 0, 1)  # broker 3 joins first
    follower = Follower(apis)
    assert follower.news({0: 0}) == {0: (0, False)}
    assert follower.news({}) == {}

    manager.isr_written(manager.replicas["t", 0], changes[0])
    follower.asks({0: 0}, state_version=2)
    assert [change.state.isr for change in changes] == [(1, 3), (1, 2, 3)]


async def test_a_follower_joins_the_isr_once_its_fetch_names_the_current_topic_version(apis: Any) -> None:
    manager, changes = apis.replica_manager, []
    manager.isr_writer.write = lambda _, change: changes.append(change.state.isr)
    apis.metadata.epochs[2] = FOLLOWER_EPOCH
    apis.metadata.put_topic("t", TOPIC_ID, {0: ReplicaAssignment((1, 2))}, version=5)
    manager.topic_changed("t")
    manager.become_leader_or_follower("t", TOPIC_ID, 0, ReplicaAssignment((1, 2)), state(isr=(1,)), 1)
    follower = Follower(apis)
    follower.asks({0: 0}, topic_version=4)
    assert changes == []
    follower.asks({0: 0}, topic_version=5)
    assert changes == [(1, 2)]


async def test_a_reassigned_follower_counts_without_listing_the_partition_again(apis: Any) -> None:
    """The leader forgets a follower's offset when it leaves the assignment, and must relearn it from the session."""
    follower = Follower(apis)
    follower.news({0: 0, 1: 0})
    reply = follower.asks({}, max_wait_ms=60_000)
    for replicas in ((1,), (1, 2)):
        apis.replica_manager.become_leader_or_follower("t", TOPIC_ID, 0, ReplicaAssignment(replicas), state(), 0)
    append(apis, 1)
    await wait_all_tasks_blocked()
    assert follower.learns(reply).keys() == {0, 1}
    follower.news({1: 1})
    assert apis.replica_manager.replicas["t", 0].partition.is_level(2)


@pytest.mark.parametrize(("version", "error"), [(3, ErrorCode.UNSUPPORTED_VERSION), (4, ErrorCode.NONE)])
async def test_a_topic_may_forbid_the_conversion_for_old_consumers(apis: Any, version: int, error: ErrorCode) -> None:
    apis.live.present = Settings(topics={"t": {"message.downconversion.enable": False}})
    asked = FetchTopic(topic="t", partitions=[FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=9999)])
    request = FetchRequest(max_wait_ms=0, min_bytes=1, topics=[asked])
    answers: list[FetchResponse] = []
    pending = Mock(answer=answers.append, frame=None, arrived_ns=0)
    fetch(apis, Request(FETCH, version, 1, "consumer", request), cast("PendingResponse", pending))
    assert answers[0].responses[0].partitions[0].error_code == error


async def test_an_old_consumer_gets_no_bytes_of_a_batch_that_cannot_be_converted(apis: Any, tmp_path: Path) -> None:
    append(apis, 0)
    append(apis, 0)
    Follower(apis).news({0: 2})
    segment = tmp_path / "t-0" / f"{0:020}.log"
    stored = segment.read_bytes()
    first, damaged = stored[: len(stored) // 2], bytearray(stored[len(stored) // 2 :])
    damaged[22] |= 1  # the batch claims to be compressed with gzip
    damaged[17:21] = crc32c(damaged[21:]).to_bytes(4)  # as if its producer had sent it so
    segment.write_bytes(first + damaged)
    asked = FetchTopic(topic="t", partitions=[FetchPartition(partition=0, fetch_offset=1, partition_max_bytes=9999)])
    request = FetchRequest(max_wait_ms=0, min_bytes=1, topics=[asked])
    answers: list[FetchResponse] = []
    pending = Mock(answer=answers.append, frame=None, arrived_ns=0)
    fetch(apis, Request(FETCH, 2, 1, "consumer", request), cast("PendingResponse", pending))
    (data,) = answers[0].responses[0].partitions
    assert (data.error_code, data.records) == (ErrorCode.CORRUPT_MESSAGE, b"")


@pytest.mark.parametrize(("segment_bytes", "max_bytes"), [(100, 9999), (9999, 100)])
async def test_an_old_consumer_gets_past_batches_without_records(apis: Any, segment_bytes: int, max_bytes: int) -> None:
    """A message set has no markers, so a response with only those would leave the consumer at the same offset."""
    log = apis.replica_manager.replicas["t", 0].log
    log.settings = LogSettings(segment_bytes=segment_bytes)
    for producer_id in (7, 8):
        log.append_marker(producer_id, 0, TxnMarker(True, 0), 0, 3)
    append(apis, 0)
    Follower(apis).news({0: 3})
    partition = FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=max_bytes)
    request = FetchRequest(max_wait_ms=0, min_bytes=1, topics=[FetchTopic(topic="t", partitions=[partition])])
    answers: list[FetchResponse] = []
    pending = Mock(answer=answers.append, frame=None, arrived_ns=0)
    fetch(apis, Request(FETCH, 3, 1, "consumer", request), cast("PendingResponse", pending))
    (data,) = answers[0].responses[0].partitions
    assert data.records == from_batches(build([Record(b"new")], base_offset=2), 1, 2)


async def test_a_new_connection_ends_the_session_of_the_last_one(apis: Any) -> None:
    before = Follower(apis)
    before.news({0: 0, 1: 0})
    append(apis, 0)
    now = Follower(apis)
    assert now.news({0: 1, 1: 0}) == {0: (1, False), 1: (0, False)}
    late = before.asks({0: 0})
    assert [answer.error_code for answer in late.answers] == [ErrorCode.FETCH_SESSION_ID_NOT_FOUND]
    assert apis.replica_manager.replicas["t", 0].partition.is_level(2)


async def test_an_idle_fetch_is_no_lag_when_the_allowed_lag_is_lowered(
    apis: Any, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    manager, written = apis.replica_manager, list[PartitionState]()
    manager.isr_writer.write = lambda _, change: written.append(change.state)
    nursery.start_soon(manager._follow_settings)
    follower = Follower(apis)
    follower.news({0: 0, 1: 0})
    follower.asks({}, max_wait_ms=2000)
    await trio.sleep(1.5)
    manager._live.put("/config/cluster", {"replica.lag.time.max.ms": 1000})
    await trio.sleep(0.1)
    assert written == []
    await trio.sleep(1)
    manager.check_followers()
    assert [change.isr for change in written] == [(1,), (1,)]


@pytest.mark.parametrize(
    ("is_compacted", "last_fetched_epoch", "error"),
    [(False, 3, ErrorCode.NONE), (True, 3, Discard.LEFT_OVER), (False, -1, Discard.NO_EPOCH)],
)
async def test_a_new_follower_starts_over_unless_its_epochs_prove_that_its_log_matches(
    apis: Any, is_compacted: bool, last_fetched_epoch: int, error: ErrorCode
) -> None:
    manager, assignment = apis.replica_manager, ReplicaAssignment((1, 2), adding=(2,))
    manager.become_leader_or_follower("t", TOPIC_ID, 0, assignment, state(isr=(1,)), 1)
    append(apis, 0)
    manager.replicas["t", 0].log.settings = LogSettings(compact=is_compacted)
    follower = Follower(apis)

    def error_at(offset: int, epoch: int) -> int:
        return decision_in(follower.asks({0: offset}, last_fetched_epoch=epoch))

    assert error_at(1, last_fetched_epoch) == error
    assert (error_at(0, -1), error_at(1, 3)) == (ErrorCode.NONE, ErrorCode.NONE)


async def test_a_removed_replica_cannot_fetch_past_the_tombstones_that_it_has_missed(apis: Any) -> None:
    manager = apis.replica_manager
    manager.become_leader_or_follower("t", TOPIC_ID, 0, ReplicaAssignment((1, 3)), state(isr=(1,)), 1)
    for _ in range(2):
        append(apis, 0)
    manager.replicas["t", 0].log.settings = LogSettings(compact=True)
    (answer,) = Follower(apis).asks({0: 1}, last_fetched_epoch=3).answers[0].responses[0].partitions
    assert (answer.error_code, bool(answer.records)) == (ErrorCode.REPLICA_NOT_AVAILABLE, False)


@pytest.mark.parametrize(
    ("intact_since", "clean_offset", "error"),
    [
        (5, 2, ErrorCode.NONE),
        (FOLLOWER_EPOCH, 1, ErrorCode.NONE),
        (FOLLOWER_EPOCH, 2, Discard.LOST_TOMBSTONE),
        (None, 2, ErrorCode.BROKER_NOT_AVAILABLE),
    ],
)
async def test_a_follower_starts_over_if_it_may_have_lost_a_tombstone_that_is_compacted_away(
    apis: Any, intact_since: int | None, clean_offset: int, error: ErrorCode
) -> None:
    before_restart = PartitionState(1, 3, (1, 2), 1, {1: 10, 2: 5})
    apis.replica_manager.become_leader_or_follower("t", TOPIC_ID, 0, ReplicaAssignment((1, 2)), before_restart, 1)
    for _ in range(3):
        append(apis, 0)
    apis.replica_manager.replicas["t", 0].log.note_cleaned(clean_offset)
    if intact_since is not None:
        apis.metadata.put_broker(2, LiveBroker(FOLLOWER_EPOCH, Worker("", 0, "", "o", "i", intact_since=intact_since)))
    follower = Follower(apis)

    def error_at(offset: int, epoch: int) -> int:
        return decision_in(follower.asks({0: offset}, last_fetched_epoch=epoch))

    assert error_at(1, 3) == error
    assert (error_at(0, -1), error_at(1, 3)) == (ErrorCode.NONE, ErrorCode.NONE)


@pytest.mark.parametrize("is_still_compacted", [True, False])
@pytest.mark.parametrize("is_tombstone_removed", [False, True])
async def test_a_follower_starts_over_if_the_leader_has_copied_a_log_without_the_tombstone(
    apis: Any, tmp_path: Path, nursery: trio.Nursery, is_tombstone_removed: bool, is_still_compacted: bool
) -> None:
    """The follower has lost everything but the deleted value. The leader has never compacted its own log."""
    settings = LogSettings(segment_bytes=260, compact=True, delete_retention_ms=0)
    source = PartitionLog.open(tmp_path / "former leader", "t", 0, TOPIC_ID, settings)
    for key, value in [(b"deleted", b"old"), (b"deleted", None), *[(b"other", b"new")] * 12]:
        source.append_as_leader(memoryview(build([Record(value, key)])), 3)
        if is_tombstone_removed:
            list(Cleaner(source, source.log_end_offset, 1).run())
    manager, assignment = apis.replica_manager, ReplicaAssignment((1, 2))
    nursery.start_soon(manager._flusher.run)
    replica = manager.replicas["t", 0]
    log = replica.log
    log.settings = LogSettings(compact=is_still_compacted)
    manager.become_leader_or_follower("t", TOPIC_ID, 0, assignment, PartitionState(-1, 4, (1,), 1, {1: 10}), 1)
    while found := source.read(log.log_end_offset, 9999, source.log_end_offset):
        log.append_as_follower(memoryview(found.read_bytes()))
    reopened = PartitionLog.open(manager.data_dir, "t", 0, TOPIC_ID, log.settings)
    assert reopened.was_compacted == is_tombstone_removed
    manager.copied(replica, log.log_end_offset)
    manager.become_leader_or_follower("t", TOPIC_ID, 0, assignment, PartitionState(1, 5, (1,), 1, {1: 10}), 2)
    apis.metadata.put_broker(2, LiveBroker(FOLLOWER_EPOCH, Worker("", 0, "", "o", "i", intact_since=FOLLOWER_EPOCH)))
    follower = Follower(apis)

    def error() -> int:
        reply = follower.asks({0: 1}, leader_epoch=5, last_fetched_epoch=3)
        return decision_in(reply)

    with trio.fail_after(20):
        while (code := error()) == ErrorCode.REPLICA_NOT_AVAILABLE:
            await wait_all_tasks_blocked(0.01)
    # The follower may hold the only synced copy, so it discards its log only after the leader has synced.
    expected = (Discard.LOST_TOMBSTONE, log.log_end_offset) if is_tombstone_removed else (ErrorCode.NONE, 0)
    assert (code, log.flushed_offset) == expected


@pytest.mark.parametrize(
    ("topic", "loss_epoch", "start_offset", "isr", "error"),
    [
        (OFFSETS_TOPIC, 4, 1, (1,), Discard.LOST_COPIES),
        (OFFSETS_TOPIC, 4, 0, (1,), ErrorCode.NONE),
        (OFFSETS_TOPIC, 3, 1, (1,), ErrorCode.NONE),
        (OFFSETS_TOPIC, 4, 1, (1, 2), ErrorCode.NONE),
        ("orders", 4, 1, (1,), ErrorCode.NONE),
    ],
    ids=["copies lost", "nothing deleted", "in sync since the loss", "in sync", "not a coordinator's log"],
)
async def test_a_follower_starts_over_if_an_election_may_have_lost_the_copies_of_records_that_it_deleted(
    apis: Any, nursery: trio.Nursery, topic: str, loss_epoch: int, start_offset: int, isr: tuple, error: ErrorCode
) -> None:
    manager, assignment = apis.replica_manager, ReplicaAssignment((1, 2))
    nursery.start_soon(manager._flusher.run)
    apis.metadata.put_topic(topic, TOPIC_ID, {0: assignment})
    manager.become_leader_or_follower(topic, TOPIC_ID, 0, assignment, state(isr), 0)
    replica = manager.replicas[topic, 0]
    for _ in range(2):
        manager.appended(replica, replica.log.append_as_leader(memoryview(build([Record(b"offset")])), 3))
    elected = replace(state().with_isr(isr, state(isr).broker_epochs, (1, 2)), leader_epoch=4, loss_epoch=loss_epoch)
    manager.become_leader_or_follower(topic, TOPIC_ID, 0, assignment, elected, 1)
    follower = Follower(apis)

    def fetch_error() -> int:
        reply = follower.asks({0: 2}, leader_epoch=4, start_offset=start_offset, last_fetched_epoch=3)
        return decision_in(reply)

    with trio.fail_after(20):
        while (code := fetch_error()) == ErrorCode.REPLICA_NOT_AVAILABLE:
            await wait_all_tasks_blocked(0.01)
    assert (code, replica.log.flushed_offset) == (error, 2 if error else 0)
    assert replica.partition.is_first_fetch(2, FOLLOWER_EPOCH) == bool(error), "a rejected fetch must not count"


@pytest.mark.parametrize(("loss_epoch", "flushed_offset"), [(4, 2), (3, 0)], ids=["after a loss", "in sync since"])
async def test_a_leader_syncs_its_log_before_a_follower_learns_that_committed_records_may_be_lost(
    apis: Any, nursery: trio.Nursery, loss_epoch: int, flushed_offset: int
) -> None:
    manager, follower = apis.replica_manager, Follower(apis)
    nursery.start_soon(manager._flusher.run)
    replica = manager.replicas["t", 0]
    for _ in range(2):
        manager.appended(replica, replica.log.append_as_leader(memoryview(build([Record(b"value", b"key")])), 3))
    elected = replace(state().with_isr((1,), {1: 10}, (1, 2)), leader_epoch=4, loss_epoch=loss_epoch)
    manager.become_leader_or_follower("t", TOPIC_ID, 0, ReplicaAssignment((1, 2)), elected, 1)

    def fetch_beyond_the_end() -> Any:
        return follower.asks({0: 5}, leader_epoch=4, last_fetched_epoch=3).answers[0].responses[0].partitions[0]

    with trio.fail_after(20):
        while (data := fetch_beyond_the_end()).error_code == ErrorCode.REPLICA_NOT_AVAILABLE:
            await wait_all_tasks_blocked(0.01)
    assert (data.diverging_epoch.end_offset, replica.log.flushed_offset) == (2, flushed_offset)


async def test_the_size_limit_does_not_hide_the_copies_in_a_coordinators_log(apis: Any) -> None:
    """The follower would otherwise delete the originals before it has fetched their copies."""
    manager, assignment, offsets_id = apis.replica_manager, ReplicaAssignment((1, 2)), b"o" * 16
    apis.metadata.put_topic(OFFSETS_TOPIC, offsets_id, {0: assignment})
    manager.become_leader_or_follower(OFFSETS_TOPIC, offsets_id, 0, assignment, state(), 0)
    log = manager.replicas[OFFSETS_TOPIC, 0].log
    for value in (b"original", b"copy"):
        log.append_as_coordinator(memoryview(build([Record(value)])), 3)
    log.delete_records(1)
    append(apis, 0)
    follower = Follower(apis)
    request = follower._request()
    request.max_bytes = 1
    request.topics = [
        FetchTopic(
            topic_id=topic_id,
            partitions=[
                FetchPartition(
                    partition=0, fetch_offset=offset, last_fetched_epoch=3, log_start_offset=0, partition_max_bytes=9999
                )
            ],
        )
        for topic_id, offset in ((TOPIC_ID, 0), (offsets_id, 1))
    ]
    data = follower._send(request).answers[0].responses[1].partitions[0]
    assert (data.error_code, data.log_start_offset, bool(data.records)) == (ErrorCode.NONE, 1, True)


def lead_alone_with_one_record(apis: Any) -> Any:
    """Return the replica of partition 0, whose follower is alive but not in the ISR."""
    manager = apis.replica_manager
    manager.become_leader_or_follower("t", TOPIC_ID, 0, ReplicaAssignment((1, 2)), state(isr=(1,)), 1)
    replica = manager.replicas["t", 0]
    replica.partition.settings.min_insync_replicas = 1
    append(apis, 0)
    apis.metadata.put_broker(2, LiveBroker(FOLLOWER_EPOCH, Worker("", 0, "", "o", "i")))
    apis.led_replica, apis.live = lambda *_: replica, LiveSettings({}, 1)
    return replica


async def delete_first_record(apis: Any) -> int:
    result = DeleteRecordsPartitionResult(partition_index=0, low_watermark=-1)
    await _delete_from(apis, "t", 1, 0.01, result)
    return result.error_code


async def test_a_follower_joins_the_isr_only_after_it_has_applied_delete_records(apis: Any) -> None:
    """It could otherwise be elected, and serve the deleted records."""
    partition, follower = lead_alone_with_one_record(apis).partition, Follower(apis)
    assert await delete_first_record(apis) == ErrorCode.NONE
    follower.asks({0: 1}, last_fetched_epoch=3)
    assert partition.maximal_isr == (1,)
    follower.asks({0: 1}, start_offset=1, last_fetched_epoch=3)
    assert partition.maximal_isr == (1, 2)


async def test_delete_records_waits_for_a_follower_that_is_joining_the_isr(apis: Any) -> None:
    partition, follower = lead_alone_with_one_record(apis).partition, Follower(apis)
    follower.asks({0: 1}, last_fetched_epoch=3)
    assert (partition.isr, partition.maximal_isr) == ((1,), (1, 2))
    assert await delete_first_record(apis) == ErrorCode.REQUEST_TIMED_OUT
    follower.asks({0: 1}, start_offset=1, last_fetched_epoch=3)
    assert await delete_first_record(apis) == ErrorCode.NONE
