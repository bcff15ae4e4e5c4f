"""A follower's replica fetcher, against a leader that the test plays."""

import errno
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.metadata_cache import LiveBroker, MetadataCache
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.storage.log_directory import HIGH_WATERMARKS, read_offsets, write_offsets
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment, Worker
from brokerdemo.kafka.api.fetch import (
    FETCH,
    EpochEndOffset,
    FetchableTopicResponse,
    FetchRequest,
    FetchResponse,
    PartitionData,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record, build
from brokerdemo.kafka.server_connection import ServedApis, ServerConnection
from tests.brokerdemo.broker.storage.log_operations import append
from tests.steady_clock import steady_clock  # noqa: F401 (fixture)

TOPIC_ID = b"x" * 16


Leader = Callable[[FetchRequest], Awaitable[FetchResponse | None]]


@pytest.fixture
def follow(tmp_path: Path, nursery: trio.Nursery) -> Callable[..., Awaitable[ReplicaManager]]:
    """A function that makes broker 1 follow partitions of a fake broker 2, whose responses the test supplies."""

    async def follow(leader: Leader, partitions: int, connections: list[trio.SocketStream]) -> ReplicaManager:
        async def serve(stream: trio.SocketStream) -> None:
            connections.append(stream)
            connection = ServerConnection(ServedApis([FETCH]))
            with suppress(trio.BrokenResourceError):  # the fetcher may give up on this connection
                async for data in stream:
                    for request in connection.events(connection.frames.receive(bytes(data))):
                        if (response := await leader(request.body)) is not None:
                            await stream.send_all(b"".join(request.frame(response)))

        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, serve, listeners)
        metadata = MetadataCache()
        metadata.put_broker(2, LiveBroker(20, Worker("127.0.0.1", listeners[0].socket.getsockname()[1], "", "o", "i")))
        replicas = ReplicaManager(
            1, str(tmp_path), Channel(1), metadata, LiveSettings({}, 1), nursery, may_serve=lambda: True
        )
        replicas.registered(10)
        state, assignment = PartitionState(2, 3, (2,), 1, {2: 20}), ReplicaAssignment((1, 2))
        for number in range(partitions):
            replicas.become_leader_or_follower("t", TOPIC_ID, number, assignment, state, 0)
        return replicas

    return follow


def rejection(request: FetchRequest) -> FetchResponse:
    topics = []
    for topic in request.topics:
        partitions = [
            PartitionData(
                partition_index=p.partition, error_code=ErrorCode.UNKNOWN_LEADER_EPOCH, high_watermark=-1, records=b""
            )
            for p in topic.partitions
        ]
        topics.append(FetchableTopicResponse(topic_id=topic.topic_id, partitions=partitions))
    return FetchResponse(responses=topics)


async def test_the_fetcher_backs_off_after_errors(follow) -> None:
    asked_s: list[float] = []
    enough = trio.Event()

    async def leader(request: FetchRequest) -> FetchResponse:
        if request.topics:  # the first, empty fetch only opens the session
            asked_s.append(trio.current_time())
        if len(asked_s) == 5:
            enough.set()
        # Slower than the first backoffs: the follower must wait for the response before it retries.
        await trio.sleep(0.02)
        return rejection(request)

    await follow(leader, 1, [])
    with trio.fail_after(20):
        await enough.wait()
    pauses_s = [b - a for a, b in pairwise(asked_s)]
    assert min(pauses_s) > 0.02, "asked again before the answer"
    assert pauses_s[-1] > 0.04, "the pause does not grow"


async def test_a_death_is_noticed_before_the_task_that_reads_the_connection_runs(follow) -> None:
    async def leader(request: FetchRequest) -> FetchResponse | None:
        return None if request.session_epoch else rejection(request)

    connections: list[trio.SocketStream] = []
    replicas = await follow(leader, 0, connections)
    while not replicas.fetcher(2).connected:
        await wait_all_tasks_blocked(0.01)
    replicas.notice_deaths()
    assert replicas.metadata.unreachable == set()
    connections[0].socket.close()
    replicas.notice_deaths()
    assert replicas.metadata.unreachable == {2}


@pytest.mark.parametrize("cause", ["timeout", "restart"])
async def test_the_fetcher_replaces_a_silent_connection(follow, monkeypatch: pytest.MonkeyPatch, cause: str) -> None:
    if cause == "timeout":
        monkeypatch.setattr("brokerdemo.broker.replication.replica_fetcher.RESPONSE_TIMEOUT_S", 0.05, raising=False)
    connections: list[trio.SocketStream] = []
    asked, asked_again = trio.Event(), trio.Event()

    async def leader(request: FetchRequest) -> FetchResponse | None:
        if not request.topics:
            return rejection(request)
        (asked if len(connections) == 1 else asked_again).set()
        return None

    metadata = (await follow(leader, 1, connections)).metadata
    await asked.wait()
    if cause == "restart":
        metadata.put_broker(2, LiveBroker(20, replace(metadata.brokers[2].worker, incarnation="another")))
    with trio.fail_after(20):
        await asked_again.wait()


async def test_the_fetcher_connects_over_a_link_that_is_slower_than_its_first_timeout(follow, monkeypatch) -> None:
    monkeypatch.setattr("brokerdemo.broker.replication.replica_fetcher.CONNECT_TIMEOUT_S", 0.02)
    is_fetching = trio.Event()

    async def leader(request: FetchRequest) -> FetchResponse | None:
        if request.topics:
            is_fetching.set()
            return None
        await trio.sleep(0.05)
        return rejection(request)

    await follow(leader, 1, [])
    with trio.fail_after(20):
        await is_fetching.wait()


async def test_a_follower_counts_what_came_before_a_damaged_batch(follow) -> None:
    sent = bytearray()
    for offset, epoch in enumerate([0, 1, 1]):
        sent += build([Record(b"record")], base_offset=offset, leader_epoch=epoch)
    sent[-1] ^= 1
    fetched = PartitionData(partition_index=0, high_watermark=1, records=memoryview(sent))
    asked_again = trio.Event()

    async def leader(request: FetchRequest) -> FetchResponse | None:
        topics = [FetchableTopicResponse(topic_id=t.topic_id, partitions=[fetched]) for t in request.topics]
        if topics and request.topics[0].partitions[0].fetch_offset == 1:
            asked_again.set()
            return None
        return FetchResponse(responses=topics)

    replicas = await follow(leader, 1, [])
    with trio.fail_after(20):
        await asked_again.wait()
    partition = replicas.replicas["t", 0].partition
    assert (partition.log_end_offset, partition.high_watermark) == (1, 1)


async def test_a_follower_reports_why_it_discards_its_log(follow, tmp_path: Path) -> None:
    append(PartitionLog.open(tmp_path, "t", 0, TOPIC_ID, LogSettings()))
    write_offsets(str(tmp_path / HIGH_WATERMARKS), {("t", 0, TOPIC_ID): 1})
    discard = PartitionData(partition_index=0, high_watermark=9, log_start_offset=7, discard_reason="left_over")
    discard.diverging_epoch = EpochEndOffset(epoch=-1, end_offset=0)
    events, has_restarted = [], trio.Event()

    async def leader(request: FetchRequest) -> FetchResponse | None:
        if request.topics and request.topics[0].partitions[0].fetch_offset == 7:
            has_restarted.set()
            return None
        topics = [FetchableTopicResponse(topic_id=TOPIC_ID, partitions=[discard]) for _ in request.topics]
        return FetchResponse(responses=topics)

    (await follow(leader, 1, [])).channel.listeners.append(events.append)
    with trio.fail_after(20):
        await has_restarted.wait()
    assert [(each["event"], each["topic"], each["reason"]) for each in events] == [("log_discarded", "t", "left_over")]
    assert 1 not in read_offsets(str(tmp_path / HIGH_WATERMARKS)).values(), "a kill could have left an empty log"


async def test_a_follower_lists_only_changed_partitions(follow) -> None:
    """Of three partitions, one has a new record, one gets an error, and one is unchanged."""
    named: list[tuple[dict[int, int], list[int]]] = []
    enough = trio.Event()

    def first_answer(request: FetchRequest) -> FetchResponse:
        rejected = rejection(request)
        (topic,) = rejected.responses
        record = memoryview(build([Record(b"record")], leader_epoch=3))
        topic.partitions = [
            PartitionData(partition_index=0, high_watermark=0, records=record),
            *(data for data in topic.partitions if data.partition_index == 1),
            PartitionData(partition_index=2, high_watermark=0, records=memoryview(b"")),
        ]
        return rejected

    async def leader(request: FetchRequest) -> FetchResponse | None:
        if request.session_epoch == 0:
            return FetchResponse(session_id=7, responses=[])
        assert (request.session_id, request.session_epoch) == (7, len(named) + 1)
        offsets = {p.partition: p.fetch_offset for topic in request.topics for p in topic.partitions}
        named.append((offsets, [p for topic in request.forgotten_topics_data for p in topic.partitions]))
        if len(named) == 3:
            enough.set()
        return first_answer(request) if len(named) == 1 else None

    await follow(leader, 3, [])
    with trio.fail_after(20):
        await enough.wait()
    assert named == [({0: 0, 1: 0, 2: 0}, []), ({0: 1}, [1]), ({1: 0}, [])]


async def test_a_leader_that_has_restarted_is_not_asked_until_it_is_elected_again(follow) -> None:
    """Thousands of rejected partitions would keep both brokers too busy to hold the elections."""
    epochs, asked = [], trio.Event()

    async def leader(request: FetchRequest) -> FetchResponse:
        if request.topics:
            epochs.extend(partition.current_leader_epoch for partition in request.topics[0].partitions)
            asked.set()
        return rejection(request)

    replicas = await follow(leader, 1, [])
    replicas.metadata.put_broker(2, LiveBroker(21, replicas.metadata.brokers[2].worker))
    while not replicas.fetcher(2).connected:
        await wait_all_tasks_blocked(0.01)
    await wait_all_tasks_blocked(0.01)
    replicas.become_leader_or_follower(
        "t", TOPIC_ID, 0, ReplicaAssignment((1, 2)), PartitionState(2, 4, (2,), 1, {2: 21}), 1
    )
    await asked.wait()
    assert epochs[0] == 4


@pytest.mark.parametrize(("lag_ms", "idle_wait_ms"), [(10_000, 2000), (60_000, 2000), (4000, 800), (1000, 500)])
async def test_an_idle_follower_fetches_less_often(follow, lag_ms: int, idle_wait_ms: int) -> None:
    waits_ms, enough = list[int](), trio.Event()
    record = PartitionData(
        partition_index=0, high_watermark=0, records=memoryview(build([Record(b"r")], leader_epoch=3))
    )

    async def leader(request: FetchRequest) -> FetchResponse | None:
        waits_ms.append(request.max_wait_ms)
        if len(waits_ms) == 6:
            enough.set()
            return None
        topic = FetchableTopicResponse(topic_id=TOPIC_ID, partitions=[record])
        return FetchResponse(responses=[topic] if len(waits_ms) == 4 else [])

    replicas = await follow(leader, 1, [])
    replicas.replicas["t", 0].partition.settings.replica_lag_time_max_ms = lag_ms
    with trio.fail_after(20):
        await enough.wait()
    assert waits_ms[1:] == [500, idle_wait_ms, idle_wait_ms, 500, idle_wait_ms]


async def test_a_follower_ends_its_wait_when_the_allowed_lag_is_lowered(follow, nursery: trio.Nursery) -> None:
    send, requests = trio.open_memory_channel[FetchRequest](10)

    async def leader(request: FetchRequest) -> FetchResponse | None:
        await send.send(request)
        return FetchResponse(responses=[]) if request.max_wait_ms == 500 and request.session_epoch < 2 else None

    replicas = await follow(leader, 1, [])
    nursery.start_soon(replicas._follow_settings)
    with trio.fail_after(20):
        assert [(await requests.receive()).max_wait_ms for _ in range(3)] == [500, 500, 2000]
        replicas._live.put("/config/cluster", {"replica.lag.time.max.ms": 1000})
        assert (await requests.receive()).max_wait_ms == 500


async def test_a_follower_outside_the_isr_reports_each_assignment_that_it_reads(follow) -> None:
    send, versions = trio.open_memory_channel(10)

    async def leader(request: FetchRequest) -> FetchResponse | None:
        if not request.topics:
            return FetchResponse(responses=[])
        await send.send(request.topics[0].partitions[0].topic_version)
        return None

    replicas = await follow(leader, 1, [])
    await versions.receive()
    replicas.metadata.put_topic("t", TOPIC_ID, {0: ReplicaAssignment((1, 2))}, version=5)
    replicas.topic_changed("t")
    with trio.fail_after(20):
        assert await versions.receive() == 5


async def former_leader(follow, *answers: PartitionData, **producer) -> tuple:
    """Let broker 1 append one record as the leader, and then follow a leader that responds with `answers`.

    Return its replica, and the error codes with which the record was acknowledged.
    """
    remaining, answered = list(answers), trio.Event()

    async def leader(request: FetchRequest) -> FetchResponse | None:
        if not request.topics:
            return FetchResponse(responses=[]) if request.session_epoch == 0 else None
        if not remaining:
            answered.set()
            return None
        return FetchResponse(responses=[FetchableTopicResponse(topic_id=TOPIC_ID, partitions=[remaining.pop(0)])])

    replicas, assignment, acknowledgements = await follow(leader, 0, []), ReplicaAssignment((1, 2)), []
    replicas.become_leader_or_follower("t", TOPIC_ID, 0, assignment, PartitionState(1, 0, (1, 2), 1, {}), 0)
    replica = replicas.replicas["t", 0]
    written = replica.log.append_as_coordinator(memoryview(build([Record(b"uncommitted")], **producer)), 0)
    replicas.appended(replica, written, acknowledgements.append)
    replicas.become_leader_or_follower("t", TOPIC_ID, 0, assignment, PartitionState(2, 1, (2,), 1, {2: 20}), 1)
    with trio.fail_after(20):
        await answered.wait()
    return replica, acknowledgements


def records_from(offset: int) -> PartitionData:
    """Return the response of a leader whose log starts at `offset`, and has one committed record."""
    batch = memoryview(build([Record(b"new")], base_offset=offset, leader_epoch=1))
    return PartitionData(partition_index=0, high_watermark=offset + 1, log_start_offset=offset, records=batch)


async def test_a_former_leader_that_starts_over_fails_its_waiting_acknowledgements(follow) -> None:
    out_of_range = PartitionData(
        partition_index=0, error_code=ErrorCode.OFFSET_OUT_OF_RANGE, high_watermark=6, log_start_offset=5, records=b""
    )
    replica, acknowledgements = await former_leader(follow, out_of_range, records_from(5))
    assert acknowledgements == [ErrorCode.NOT_LEADER_OR_FOLLOWER]
    assert (replica.log.log_start_offset, replica.partition.high_watermark) == (5, 6)


async def test_a_follower_forgets_a_transaction_whose_offsets_the_leader_has_deleted(follow) -> None:
    producer = {"producer_id": 7, "producer_epoch": 0, "is_transactional": True}
    replica, acknowledgements = await former_leader(follow, records_from(1), **producer)
    assert acknowledgements == [ErrorCode.NOT_LEADER_OR_FOLLOWER]
    assert replica.log.last_stable_offset(2) == 2
    reopened = PartitionLog.open(Path(replica.log.directory).parent, "t", 0, TOPIC_ID, replica.log.settings)
    assert (reopened.log_start_offset, reopened.last_stable_offset(2)) == (1, 2)


async def test_a_response_truncates_only_a_few_logs_at_once(follow, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("brokerdemo.broker.replication.replica_fetcher.TRUNCATIONS_MAX", 2)
    behind_counts, done = [], trio.Event()

    async def leader(request: FetchRequest) -> FetchResponse | None:
        behind = [asked.partition for topic in request.topics for asked in topic.partitions if not asked.fetch_offset]
        if request.topics and not behind:
            done.set()
            return None
        behind_counts.append(len(behind))
        error = {"error_code": ErrorCode.OFFSET_OUT_OF_RANGE, "high_watermark": 5, "log_start_offset": 5}
        partitions = [PartitionData(partition_index=number, records=b"", **error) for number in behind]
        return FetchResponse(responses=[FetchableTopicResponse(topic_id=TOPIC_ID, partitions=partitions)])

    replicas = await follow(leader, 5, [])
    with trio.fail_after(20):
        await done.wait()
    assert list(dict.fromkeys(behind_counts)) == [0, 5, 3, 1]
    assert [replica.log.log_end_offset for replica in replicas.replicas.values()] == [5] * 5


@pytest.mark.parametrize(
    ("was_compacted", "loss_epoch", "kept"),
    [(False, 3, 1), (True, 0, 1), (True, 3, 0)],
    ids=["never compacted", "no loss", "compacted before a loss"],
)
async def test_a_follower_copies_the_log_again_if_it_was_compacted_by_records_that_are_lost(
    follow, was_compacted: bool, loss_epoch: int, kept: int
) -> None:
    fetch_offsets, asked_again = [], trio.Event()

    async def leader(request: FetchRequest) -> FetchResponse | None:
        if not request.topics:
            return FetchResponse(responses=[]) if request.session_epoch == 0 else None
        fetch_offsets.append(request.topics[0].partitions[0].fetch_offset)
        if len(fetch_offsets) > 1:
            asked_again.set()
            return None
        epoch_end = EpochEndOffset(epoch=0, end_offset=1)
        answer = PartitionData(partition_index=0, high_watermark=0, diverging_epoch=epoch_end, records=b"")
        return FetchResponse(responses=[FetchableTopicResponse(topic_id=TOPIC_ID, partitions=[answer])])

    replica = (await follow(leader, 1, [])).replicas["t", 0]
    replica.partition.state = replace(replica.partition.state, loss_epoch=loss_epoch)
    for _ in range(4):
        append(replica.log)
    if was_compacted:
        replica.log.mark_compacted()
    with trio.fail_after(20):
        await asked_again.wait()
    assert fetch_offsets == [4, kept]


async def test_a_log_stays_out_of_the_checkpoint_if_discarding_it_fails(follow, tmp_path: Path, monkeypatch) -> None:
    """The next start would take the emptied log for a loss of data."""
    append(PartitionLog.open(tmp_path, "t", 0, TOPIC_ID, LogSettings()))
    write_offsets(str(tmp_path / HIGH_WATERMARKS), {("t", 0, TOPIC_ID): 1})
    behind = PartitionData(partition_index=0, error_code=ErrorCode.OFFSET_OUT_OF_RANGE, high_watermark=9)
    behind.log_start_offset, has_failed = 7, trio.Event()

    async def leader(request: FetchRequest) -> FetchResponse:
        return FetchResponse(
            responses=[FetchableTopicResponse(topic_id=TOPIC_ID, partitions=[behind]) for _ in request.topics]
        )

    def fail(*_arguments) -> None:
        has_failed.set()
        raise OSError(errno.ENOSPC, "the disk is full")

    replicas = await follow(leader, 1, [])
    monkeypatch.setattr(PartitionLog, "_begin_at", fail)
    with trio.fail_after(20):
        await has_failed.wait()
    replicas._write_checkpoint()
    assert read_offsets(str(tmp_path / HIGH_WATERMARKS)) == {}
