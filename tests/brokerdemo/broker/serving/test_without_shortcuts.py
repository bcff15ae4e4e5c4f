"""With `--like-kafka`, a broker knows no more about its peers than Kafka's does, and holds no request for them."""

import math
import signal
from collections.abc import Callable
from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from brokerdemo.broker import znodes
from brokerdemo.broker.config.config_znodes import change_config
from brokerdemo.broker.coordinator import coordinator_runtime, transaction_verifier
from brokerdemo.broker.core.coordinator import transaction
from brokerdemo.broker.membership.controlled_shutdown import hand_over
from brokerdemo.broker.metadata.metadata_cache import LiveBroker, MetadataCache
from brokerdemo.broker.serving.request_handlers import group_membership, metadata, produce
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment, Worker
from brokerdemo.common.internal_topics import OFFSETS_TOPIC, PROBER_TOPIC, TRANSACTIONS_TOPIC
from brokerdemo.common.listeners import PLAINTEXT
from brokerdemo.kafka.api import API_VERSIONS, Api, ApiVersionsRequest
from brokerdemo.kafka.api.fetch import FETCH, FetchPartition, FetchRequest, FetchTopic
from brokerdemo.kafka.api.group_membership import (
    FIND_COORDINATOR,
    HEARTBEAT,
    JOIN_GROUP,
    SYNC_GROUP,
    FindCoordinatorRequest,
)
from brokerdemo.kafka.api.group_offsets import (
    OFFSET_COMMIT,
    OFFSET_FETCH,
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetFetchRequest,
)
from brokerdemo.kafka.api.metadata import (
    DESCRIBE_TOPIC_PARTITIONS,
    METADATA,
    Cursor,
    DescribeTopicPartitionsRequest,
    MetadataRequest,
    MetadataRequestTopic,
    TopicRequest,
)
from brokerdemo.kafka.api.produce import PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.api.transactions import INIT_PRODUCER_ID, InitProducerIdRequest
from brokerdemo.kafka.client.connection import Connection
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record, build
from tests.brokerdemo.broker.conftest import PATIENCE_S, Cluster
from tests.peers import group_requests as requests

LIKE_KAFKA = {"like_kafka": True, "session_timeout_ms": 30_000}
ANSWERED_WITHIN_S = 10  # before the session of a dead broker ends
LOADING = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
ORDERS = MetadataRequest(topics=[MetadataRequestTopic(name="orders")])


@pytest.fixture(autouse=True)
def endless_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a request that is held time out in the test, so that no test has to measure a short delay."""
    for handlers in (group_membership, metadata, produce):
        monkeypatch.setattr(handlers, "ELECTION_WAIT_S", math.inf)
    monkeypatch.setattr(coordinator_runtime, "READY_WAIT_S", math.inf)
    monkeypatch.setattr(transaction_verifier, "RETRY_FOR_S", math.inf)
    monkeypatch.setattr(transaction, "WAIT_MS", 600_000)


class Client:
    """Sends requests to broker 1, each on a new connection."""

    def __init__(self, cluster: Cluster, nursery: trio.Nursery) -> None:
        self.broker = cluster.brokers[1].broker
        self._port = cluster.events.all(event="broker_registered", broker=1)[0]["port"]
        self._nursery = nursery

    async def connect(self) -> Connection:
        connection = Connection(await trio.open_tcp_stream("127.0.0.1", self._port), "shop", ANSWERED_WITHIN_S)
        self._nursery.start_soon(connection.receive)
        return connection

    async def ask(self, api: Api[Any, Any], body: Any, version: int | None = None) -> Any:
        connection = await self.connect()
        try:
            return await connection.request(api, body, version)
        finally:
            await connection.close()

    async def write(self, acks: int = 1, transactional_id: str | None = None, topic: str = "orders") -> ErrorCode:
        producer = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0, "is_transactional": True}
        batch = build([Record(b"order")], **(producer if transactional_id else {}))
        data = TopicProduceData(name=topic, partition_data=[PartitionProduceData(index=0, records=batch)])
        request = ProduceRequest(acks=acks, timeout_ms=60_000, topic_data=[data], transactional_id=transactional_id)
        return (await self.ask(PRODUCE, request)).responses[0].partition_responses[0].error_code

    async def commit(self, leader_epoch: int) -> ErrorCode:
        offset = OffsetCommitRequestPartition(
            partition_index=0, committed_offset=1, committed_leader_epoch=leader_epoch, committed_metadata=""
        )
        topics = [OffsetCommitRequestTopic(name="orders", partitions=[offset])]
        response = await self.ask(OFFSET_COMMIT, OffsetCommitRequest(group_id="shop", topics=topics))
        return response.topics[0].partitions[0].error_code


def fence(client: Client) -> None:
    """Fence broker 1 for good, as if it were cut off from the coordination service."""
    client.broker._fence.lift = Mock()
    client.broker._fence.fence("the session expired")
    client.broker._topics.session = None


@pytest.fixture
async def client(cluster: Cluster, nursery: trio.Nursery) -> Client:
    await cluster.up(1, **LIKE_KAFKA)
    await cluster.events.first(event="controller_elected")
    return Client(cluster, nursery)


async def until(reached: Callable[[], object]) -> None:
    with trio.fail_after(PATIENCE_S):
        while not reached():
            await trio.lowlevel.checkpoint()


async def kill_second_broker(cluster: Cluster, replicas_by_topic: dict[str, tuple[int, ...]]) -> None:
    """Start broker 2, create the topics, and kill it. It stays registered."""
    second = cluster.child(2, **LIKE_KAFKA)
    await second.events.first(event="broker_registered")
    for topic, replicas in replicas_by_topic.items():
        await cluster.topic(topic, replicas)
        await cluster.events.first(event="follower_started", topic=topic)
    second.signal(signal.SIGKILL)
    await second.ended()


async def test_a_dead_leader_and_coordinator_is_named_at_once(cluster: Cluster, client: Client) -> None:
    await kill_second_broker(cluster, {"orders": (2, 1), OFFSETS_TOPIC: (2, 1)})
    assert (await client.ask(METADATA, ORDERS)).topics[0].partitions[0].leader_id == 2
    assert (await client.ask(FIND_COORDINATOR, FindCoordinatorRequest(key="shop"), 3)).node_id == 2
    assert await client.write() == ErrorCode.NOT_LEADER_OR_FOLLOWER


async def test_a_broker_that_has_left_is_listed_exactly_until_its_leaders_are_replaced() -> None:
    cache = MetadataCache(takes_shortcuts=False)
    cache.put_broker(2, LiveBroker(7, Worker("127.0.0.1", 9092, "", "owner", "first")))
    cache.put_topic("orders", b"x" * 16, {0: ReplicaAssignment((2, 3))})
    cache.put_state("orders", 0, PartitionState(2, 0, (2, 3), 1))
    cache.remove_broker(2)
    assert not cache.awaits_election(cache.partition("orders", 0))
    assert cache.listed_brokers(PLAINTEXT) == [(2, ("127.0.0.1", 9092), None)]
    assert cache.leader_hint("orders", 0, PLAINTEXT)[0].leader_id == 2
    cache.put_state("orders", 0, PartitionState(3, 1, (3,), 1))
    assert cache.listed_brokers(PLAINTEXT, with_departed=True) == []


async def test_a_write_does_not_wait_for_a_dead_transaction_coordinator(cluster: Cluster, client: Client) -> None:
    await kill_second_broker(cluster, {"orders": (1, 2), TRANSACTIONS_TOPIC: (2, 1)})
    assert await client.write(-1, "shop") == ErrorCode.NOT_ENOUGH_REPLICAS


@pytest.mark.parametrize(
    ("api", "fields", "error"),
    [
        (JOIN_GROUP, {"session_timeout_ms": 10_000, "protocol_type": "consumer", "protocols": []}, LOADING),
        (SYNC_GROUP, {"generation_id": 1, "assignments": []}, ErrorCode.REBALANCE_IN_PROGRESS),
        (HEARTBEAT, {"generation_id": 1}, ErrorCode.NONE),
    ],
    ids=["JoinGroup", "SyncGroup", "Heartbeat"],
)
async def test_a_loading_coordinator_responds_at_once_as_clients_expect(
    api: Api, fields: dict[str, Any], error: ErrorCode, cluster: Cluster, client: Client, monkeypatch
) -> None:
    monkeypatch.setattr(coordinator_runtime.StateLog, "load", AsyncMock(return_value=False))
    await cluster.topic(OFFSETS_TOPIC, (1,))
    request = api.request(group_id="shop", member_id="first", **fields)
    assert (await client.ask(api, request)).error_code == error
    fence(client)
    assert (await client.ask(api, request)).error_code == ErrorCode.NOT_COORDINATOR


async def test_a_busy_transaction_rejects_requests(cluster: Cluster, client: Client) -> None:
    await kill_second_broker(cluster, {TRANSACTIONS_TOPIC: (1, 2)})
    request = InitProducerIdRequest(transactional_id="shop", transaction_timeout_ms=60_000)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(client.ask, INIT_PRODUCER_ID, request)
        await until(lambda: client.broker.replicas.replicas[TRANSACTIONS_TOPIC, 0].partition.has_unacknowledged)
        assert (await client.ask(INIT_PRODUCER_ID, request)).error_code == ErrorCode.CONCURRENT_TRANSACTIONS
        nursery.cancel_scope.cancel()


async def test_a_stopping_leader_takes_writes(cluster: Cluster, client: Client) -> None:
    await kill_second_broker(cluster, {"orders": (1, 2)})
    client.broker.replicas.stopping = True
    assert await client.write() == ErrorCode.NONE


async def test_a_replaced_leader_fails_the_writes_that_wait_for_followers(cluster: Cluster, client: Client) -> None:
    await kill_second_broker(cluster, {"orders": (1, 2)})
    await client.write()
    replicas, outcomes = client.broker.replicas, []
    replica = replicas.replicas["orders", 0]
    replicas.when_committed(replica, outcomes.append)
    replaced = PartitionState(2, 9, (1, 2), 1)
    replicas.become_leader_or_follower("orders", replica.topic_id, 0, ReplicaAssignment((1, 2)), replaced, 9)
    assert outcomes == [ErrorCode.NOT_LEADER_OR_FOLLOWER]


async def test_a_fenced_broker_serves_everything_but_committed_offsets(cluster: Cluster, client: Client) -> None:
    await cluster.topic(OFFSETS_TOPIC, (1,))
    await cluster.topic("orders", (1,))
    fence(client)
    assert await client.write() == ErrorCode.NONE
    assert (await client.ask(METADATA, ORDERS)).topics[0].partitions[0].leader_id == 1
    offsets = await client.ask(OFFSET_FETCH, OffsetFetchRequest(group_id="shop", topics=None), 3)
    assert offsets.error_code == ErrorCode.NOT_COORDINATOR
    assert await client.commit(leader_epoch=-1) == ErrorCode.NOT_COORDINATOR
    assert await client.commit(leader_epoch=0) == ErrorCode.NONE


async def test_a_fenced_coordinator_rejects_writes_that_are_not_replicated(cluster, client, monkeypatch) -> None:
    monkeypatch.setattr(coordinator_runtime, "FENCED_WRITE_TIMEOUT_S", 0.01)
    await kill_second_broker(cluster, {"orders": (1, 2), OFFSETS_TOPIC: (1, 2), TRANSACTIONS_TOPIC: (1, 2)})
    client.broker.replicas.is_fenced = is_fenced = Mock(wraps=client.broker.replicas.is_fenced)

    async def fence_after_two_timeouts() -> None:
        await until(lambda: is_fenced.call_count >= 2)
        assert client.broker.replicas.replicas[OFFSETS_TOPIC, 0].partition.has_unacknowledged
        fence(client)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(fence_after_two_timeouts)
        assert await client.commit(leader_epoch=0) == ErrorCode.NOT_COORDINATOR
    request = InitProducerIdRequest(transactional_id="shop", transaction_timeout_ms=60_000)
    assert (await client.ask(INIT_PRODUCER_ID, request)).error_code == ErrorCode.NOT_COORDINATOR


async def test_requests_of_groups_time_out_while_a_follower_is_dead(cluster: Cluster, client: Client) -> None:
    await change_config(cluster.zk, znodes.CONFIG_CLUSTER, lambda _: {"offsets.commit.timeout.ms": 50})
    await kill_second_broker(cluster, {"orders": (1, 2), OFFSETS_TOPIC: (1, 2)})
    assert await client.commit(leader_epoch=0) == ErrorCode.COORDINATOR_NOT_AVAILABLE
    member = (await client.ask(*requests.join("other"), 3)).member_id
    for request in (requests.heartbeat, requests.sync, requests.leave):
        assert (await client.ask(*request("other", member))).error_code == ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert (await client.ask(*requests.consumer_heartbeat("third"))).error_code == ErrorCode.COORDINATOR_NOT_AVAILABLE
    stable = await client.ask(*requests.fetch("shop", stable=True), 7)
    assert (stable.error_code, stable.topics) == (ErrorCode.NOT_COORDINATOR, [])
    assert (await client.ask(*requests.fetch("shop"), 7)).topics[0].partitions[0].committed_offset == -1

    await cluster.zk.delete(znodes.worker_path(2))  # the ISR shrinks, which commits the offset after all
    await until(lambda: "shop" in client.broker._apis.groups.shards[0].offsets)
    assert (await client.ask(*requests.fetch("shop"), 7)).topics[0].partitions[0].committed_offset == 1


async def test_the_next_request_does_not_end_the_wait_of_a_fetch(cluster: Cluster, client: Client) -> None:
    await cluster.topic("orders", (1,))
    topic = FetchTopic(topic="orders", partitions=[FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=99)])
    connection, began_s = await client.connect(), trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(connection.request, FETCH, FetchRequest(max_wait_ms=300, min_bytes=1, topics=[topic]), 11)
        await until(lambda: connection.is_busy)
        await connection.request(METADATA, ORDERS)
    await connection.close()
    assert trio.current_time() - began_s >= 0.3


@pytest.mark.parametrize(
    ("takes_shortcuts", "stopping", "stays_s"),
    [
        pytest.param(True, ["1"], 0.3, id="to redirect its clients"),
        pytest.param(True, ["1", "2"], 0, id="with no broker to redirect them to"),
        pytest.param(False, ["1"], 2, id="like Kafka"),
    ],
)
async def test_how_long_a_stopping_broker_stays(autojump_clock, takes_shortcuts, stopping, stays_s) -> None:
    replicas = Mock(broker_id=1, leads=[("orders", 0)], metadata=MetadataCache(takes_shortcuts=takes_shortcuts))
    replicas.lacking_unreplicated = set
    for broker_id in (1, 2):
        replicas.metadata.put_broker(broker_id, Mock())

    async def elect(*_: object, **__: object) -> None:
        await trio.sleep(1)
        replicas.leads = []

    await hand_over(Mock(create=elect, children=AsyncMock(return_value=stopping)), replicas)
    assert trio.current_time() == pytest.approx(1 + stays_s)


@pytest.mark.parametrize(("takes_shortcuts", "stays_s"), [(True, 0), (False, 2)])
async def test_how_long_a_broker_stays_that_can_hand_nothing_over(autojump_clock, takes_shortcuts, stays_s) -> None:
    replicas = Mock(broker_id=1, leads=[("orders", 0)], metadata=MetadataCache(takes_shortcuts=takes_shortcuts))
    replicas.replicas, replicas.lacking_unreplicated = {("orders", 0): Mock(partition=Mock(isr=(1,)))}, set
    for broker_id in (1, 2):
        replicas.metadata.put_broker(broker_id, Mock())
    await hand_over(AsyncMock(children=AsyncMock(return_value=["1"])), replicas)
    assert trio.current_time() == pytest.approx(stays_s)


async def test_the_fault_expire_retries_until_the_markers_are_written(autojump_clock) -> None:
    errors = [ErrorCode.NONE, ErrorCode.CONCURRENT_TRANSACTIONS, ErrorCode.CONCURRENT_TRANSACTIONS, ErrorCode.NONE]
    brokers = Mock(ask_leader=AsyncMock(side_effect=[Mock(error_code=error) for error in errors]))
    transactions = Mock(partition_of=lambda _: (TRANSACTIONS_TOPIC, 0))
    await transaction_verifier.TransactionVerifier(Mock(), transactions, brokers).time_out(Mock())
    assert brokers.ask_leader.await_count == len(errors)


async def test_a_pending_write_waits_until_the_isr_is_back_at_its_minimum(
    cluster: Cluster, client: Client, nursery: trio.Nursery
) -> None:
    await change_config(cluster.zk, znodes.CONFIG_CLUSTER, lambda _: {"min.insync.replicas": 2})
    await cluster.events.first(event="config_applied", znode=znodes.CONFIG_CLUSTER)
    await kill_second_broker(cluster, {"orders": (1, 2), PROBER_TOPIC: (1, 2)})
    replicas, errors = client.broker.replicas.replicas, {}

    async def write(topic: str) -> None:
        errors[topic] = await client.write(-1, topic=topic)

    for topic in ("orders", PROBER_TOPIC):
        nursery.start_soon(write, topic)
    await until(lambda: all(replica.partition.has_unacknowledged for replica in replicas.values()))
    await cluster.zk.delete(znodes.worker_path(2))
    await until(lambda: errors and replicas["orders", 0].partition.isr == (1,))
    assert errors == {PROBER_TOPIC: ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND}, "only the prober is told at once"
    await cluster.up(2, **LIKE_KAFKA)
    await until(lambda: "orders" in errors)
    assert errors["orders"] == ErrorCode.NONE


@pytest.mark.parametrize(("like_kafka", "error"), [(True, ErrorCode.PRODUCER_FENCED), (False, ErrorCode.NONE)])
async def test_the_next_coordinator_fences_a_repeated_init_producer_id(
    like_kafka: bool, error: ErrorCode, cluster: Cluster, nursery: trio.Nursery
) -> None:
    await cluster.up(1, like_kafka=like_kafka, session_timeout_ms=30_000)
    await cluster.topic(TRANSACTIONS_TOPIC, (1,))
    client = Client(cluster, nursery)

    async def init(**producer: int) -> Any:
        request = InitProducerIdRequest(transactional_id="shop", transaction_timeout_ms=60_000, **producer)
        retriable = (LOADING, ErrorCode.NOT_COORDINATOR)
        while (response := await client.ask(INIT_PRODUCER_ID, request)).error_code in retriable:
            pass
        return response

    first = {"producer_id": (await init()).producer_id, "producer_epoch": 0}
    assert [(await init(**first)).producer_epoch for _ in range(2)] == [1, 1]
    # Losing and regaining the leadership makes the coordinator load its log, as a successor would.
    since, state = len(cluster.events.heard), await cluster.state(TRANSACTIONS_TOPIC, 0)
    offline = replace(state, leader=znodes.NO_LEADER, leader_epoch=state.leader_epoch + 1)
    await cluster.zk.set(znodes.state_path(TRANSACTIONS_TOPIC, 0), offline.encode())
    await cluster.topic("orders", (1,))  # makes the controller plan
    await cluster.events.first(since, event="leader_started", topic=TRANSACTIONS_TOPIC)
    assert (await init(**first)).error_code == error
    assert (await init(**first | {"producer_epoch": 1})).producer_epoch == 2


@pytest.mark.parametrize(
    ("options", "is_listed"),
    [({"like_kafka": True, "kafka_version": 4}, True), ({"like_kafka": True}, False), ({"kafka_version": 4}, False)],
)
async def test_only_kafka_4_has_eligible_leader_replicas(
    options: dict[str, Any], is_listed: bool, cluster: Cluster, nursery: trio.Nursery
) -> None:
    await cluster.up(1, **options)
    await cluster.topic("orders", (1,))
    listed = (await Client(cluster, nursery).ask(API_VERSIONS, ApiVersionsRequest())).api_keys
    assert (DESCRIBE_TOPIC_PARTITIONS.key in [api.api_key for api in listed]) == is_listed
    assert (await cluster.state("orders", 0)).elr == (() if is_listed else None)


async def test_partitions_are_described_in_pages(cluster: Cluster, client: Client) -> None:
    for name in ("b", "a"):
        await cluster.topic(name, (1,), (1,), (1,))

    async def page(limit: int, cursor: tuple[str, int] | None, *names: str) -> tuple[list[Any], Any]:
        request = DescribeTopicPartitionsRequest(
            topics=[TopicRequest(name=name) for name in names],
            response_partition_limit=limit,
            cursor=cursor and Cursor(topic_name=cursor[0], partition_index=cursor[1]),
        )
        response = await client.ask(DESCRIBE_TOPIC_PARTITIONS, request)
        topics = [(t.name, t.error_code or [p.partition_index for p in t.partitions]) for t in response.topics]
        return topics, response.next_cursor and (response.next_cursor.topic_name, response.next_cursor.partition_index)

    assert await page(4, None) == ([("a", [0, 1, 2]), ("b", [0])], ("b", 1))
    assert await page(4, ("b", 1)) == ([("b", [1, 2])], None)
    assert await page(2, ("a", 1), "b", "a") == ([("a", [1, 2])], ("b", 0))
    assert await page(-5, None, "b") == ([("b", [0])], ("b", 1))
    errors = [("?", ErrorCode.INVALID_TOPIC_EXCEPTION), ("c", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)]
    assert await page(9, None, "c", "?") == (errors, None)
    for cursor in (("b", 0), ("a", -1)):
        assert await page(9, cursor, "a") == ([("a", ErrorCode.INVALID_REQUEST)], None)
