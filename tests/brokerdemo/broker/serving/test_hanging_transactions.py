"""Transactions that a data loss has left open, on brokers that run in the test process."""

from collections.abc import Callable

import pytest
import trio

from brokerdemo.broker import znodes
from brokerdemo.broker.config.config_znodes import change_config
from brokerdemo.broker.core.coordinator.transaction import Producer
from brokerdemo.broker.serving import hanging_transactions
from brokerdemo.broker.timers import wall_ms
from brokerdemo.common.internal_topics import TRANSACTIONS_TOPIC
from brokerdemo.kafka.api import transactions as api
from brokerdemo.kafka.api.produce import PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record, TxnMarker, build
from brokerdemo.kafka.server_connection import Request
from tests.brokerdemo.broker.conftest import Cluster
from tests.tables import case, cases


class Scene:
    """Broker 1 leads the topic `orders`, and broker 2 is the transaction coordinator."""

    def __init__(self, cluster: Cluster) -> None:
        self.leader, self.coordinator = (cluster.brokers[n].broker._apis for n in (1, 2))

    def batch(self, producer: Producer) -> memoryview:
        fields = {"producer_id": producer.id, "producer_epoch": producer.epoch, "is_transactional": True}
        return memoryview(build([Record(b"order")], **fields))

    def write(self, producer: Producer, number: int = 0) -> None:
        replica = self.leader.replica_manager.replicas["orders", number]
        self.leader.replica_manager.appended(replica, replica.log.append_as_coordinator(self.batch(producer), 0))

    async def begin(self, producer_id: int, epochs: int = 1) -> Producer:
        """Let the coordinator begin a transaction in both partitions, after `epochs` calls of InitProducerId."""
        shard = await self.coordinator.transactions.ready("service")
        transaction, partitions = shard.transaction("service"), frozenset({("orders", 0), ("orders", 1)})

        async def call(method: Callable[..., None], *arguments: object) -> None:
            answered = trio.Event()
            method(*arguments, lambda *_: answered.set(), wall_ms())
            self.coordinator.transactions.process_outputs(shard, transaction)
            await answered.wait()

        for _ in range(epochs):
            await call(transaction.init_producer, Producer(), 600_000, producer_id)
        await call(transaction.add_partitions, transaction.stored.producer, partitions)
        return transaction.stored.producer

    @property
    def open_ids(self) -> set[int]:
        return set(self.leader.replica_manager.replicas["orders", 0].log.producers.with_open_transaction())


async def until(condition: Callable[[], bool]) -> None:
    with trio.fail_after(20):
        while not condition():  # noqa: ASYNC110 - the brokers emit no event for this
            await trio.sleep(0.01)


@pytest.fixture
async def scene(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Scene:
    monkeypatch.setattr(hanging_transactions, "INTERVAL_S", 0.02)
    await cluster.up(1, 2)
    # Otherwise the controller moves a partition to the empty broker 2, a second after that has joined.
    await change_config(cluster.zk, znodes.CONFIG_CLUSTER, lambda _: {"auto.replica.rebalance.enable": "false"})
    await cluster.topic("orders", (1,), (1,))
    await cluster.topic(TRANSACTIONS_TOPIC, (2, 1))
    return Scene(cluster)


async def test_only_a_transaction_that_no_coordinator_knows_is_aborted(scene: Scene) -> None:
    scene.write(await scene.begin(1))
    scene.write(Producer(2, 0))
    await until(lambda: 2 not in scene.open_ids)
    assert scene.open_ids == {1}


async def test_a_transaction_is_aborted_after_the_coordinators_topic_was_deleted(cluster: Cluster, monkeypatch) -> None:
    monkeypatch.setattr(hanging_transactions, "INTERVAL_S", 0.02)
    await cluster.up(1, 2)
    await cluster.topic("orders", (1,))
    scene = Scene(cluster)
    scene.write(Producer(2, 0))
    await until(lambda: not scene.open_ids)


async def test_nothing_is_aborted_while_a_coordinator_cannot_answer(scene: Scene, monkeypatch) -> None:
    shard, calls = await scene.coordinator.transactions.ready("service"), []
    hanging = hanging_transactions.HangingTransactions._hanging

    async def counted(self, suspects):
        calls.extend(suspects)
        return await hanging(self, suspects)

    monkeypatch.setattr(hanging_transactions.HangingTransactions, "_hanging", counted)
    shard.loaded = False
    scene.write(Producer(2, 0))
    await until(lambda: len(calls) > 2)
    assert scene.open_ids == {2}
    shard.loaded = True
    await until(lambda: not scene.open_ids)


def produce_request(topics: list[TopicProduceData]) -> Request:
    body = ProduceRequest(transactional_id="service", acks=-1, timeout_ms=1, topic_data=topics)
    return Request(PRODUCE, PRODUCE.sent_version, 0, "", body)


async def test_a_new_transaction_does_not_adopt_the_records_of_a_hanging_one(scene: Scene) -> None:
    producer = await scene.begin(1, epochs=2)
    scene.write(Producer(1, 0))
    write = produce_request([])
    while (error := await scene.leader.verifier.verify(write, producer, {("orders", 0)})) is not ErrorCode.NONE:
        assert error is ErrorCode.NOT_ENOUGH_REPLICAS
    assert not scene.open_ids


async def test_a_write_is_verified_again_if_its_transaction_ends_during_the_wait(scene: Scene, monkeypatch) -> None:
    producer, verifier = await scene.begin(1), scene.leader.verifier
    scene.write(producer)
    verdicts = [ErrorCode.NONE, ErrorCode.INVALID_TXN_STATE]

    async def ask(*_arguments: object) -> ErrorCode:
        scene.leader.replica_manager.replicas["orders", 0].log.append_marker(*producer, TxnMarker(False, 0), 0, 0)
        return verdicts.pop(0)

    monkeypatch.setattr(verifier, "_ask", ask)
    partitions = [PartitionProduceData(index=number, records=scene.batch(producer)) for number in (0, 1)]
    topics = [TopicProduceData(name="orders", partition_data=partitions)]
    assert await verifier.check(produce_request(topics)) is ErrorCode.INVALID_TXN_STATE


@cases(
    case("the transaction is open", is_open=True, expected=ErrorCode.NONE),
    case("the topic is the same", is_current=True, expected=ErrorCode.NONE),
    case("the topic may be new", expected=ErrorCode.NOT_LEADER_OR_FOLLOWER),
    is_open=False,
    is_current=False,
)
@pytest.mark.parametrize("commits", [True, False])
async def test_a_marker_that_ends_nothing_counts_only_if_the_topic_was_not_recreated(
    scene: Scene, monkeypatch, is_open: bool, is_current: bool, expected: ErrorCode, commits: bool
) -> None:
    """Otherwise the transaction would stay open in the new topic, and could get another outcome there."""
    producer = await scene.begin(1)
    if is_open:
        scene.write(producer)

    async def learn(_names: set[str]) -> bool:
        return is_current

    monkeypatch.setattr(scene.leader.groups.topics, "learn", learn)
    assert await write_marker(scene, producer.epoch, commits=commits) == expected


async def test_a_marker_is_not_acknowledged_by_a_broker_that_was_fenced_during_the_lookup(scene: Scene, monkeypatch):
    producer = await scene.begin(1)

    async def learn(_names: set[str]) -> bool:
        monkeypatch.setattr(scene.leader, "may_serve", lambda: False)
        return True

    monkeypatch.setattr(scene.leader.groups.topics, "learn", learn)
    assert await write_marker(scene, producer.epoch, commits=True) == ErrorCode.NOT_LEADER_OR_FOLLOWER


async def write_marker(scene: Scene, epoch: int, *, commits: bool) -> int:
    topics = [api.WritableTxnMarkerTopic(name="orders", partition_indexes=[0])]
    marker = api.WritableTxnMarker(
        producer_id=1, producer_epoch=epoch, transaction_result=commits, topics=topics, coordinator_epoch=0
    )
    response = await scene.coordinator.transactions._brokers.ask_leader(
        1, {("orders", 0)}, api.WRITE_TXN_MARKERS, api.WriteTxnMarkersRequest(markers=[marker])
    )
    return response.markers[0].topics[0].partitions[0].error_code
