"""The order in which batches reach the log after a request that waits for an election, or after a rejected one."""

from collections.abc import Awaitable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.coordinator.transaction_coordinator_service import (
    BrokerRequests,
    TransactionCoordinatorService,
)
from brokerdemo.broker.coordinator.transaction_verifier import TransactionVerifier
from brokerdemo.broker.core.coordinator.transaction import Producer
from brokerdemo.broker.core.replication.producer_state_manager import KEPT_MS, ProducerStateManager, RejectedBatches
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.metadata_cache import CurrentTopics, LiveBroker, MetadataCache
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.serving.connection import PendingResponse
from brokerdemo.broker.serving.kafka_apis import InOrder
from brokerdemo.broker.serving.request_handlers.produce import produce
from brokerdemo.broker.timers import Timers, monotonic_ms
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment, Worker
from brokerdemo.common.internal_topics import TRANSACTIONS_TOPIC
from brokerdemo.kafka.api.produce import (
    PRODUCE,
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from brokerdemo.kafka.api.transactions import TransactionState
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import Record, build, read_header
from brokerdemo.kafka.server_connection import Request

SLOW_LINK_S = 3


def apis_of(manager: ReplicaManager, nursery: trio.Nursery) -> Any:
    """Return a stand-in for `KafkaApis` with the parts that the Produce handler uses."""
    brokers = BrokerRequests(1, manager.metadata, nursery)
    topics = CurrentTopics(manager.metadata)
    transactions = TransactionCoordinatorService(manager, Timers(), nursery, brokers, topics, LiveSettings({}, 1))
    verifier = TransactionVerifier(manager, transactions, brokers)
    return SimpleNamespace(
        producer_activity=Mock(),
        metadata=manager.metadata,
        replica_manager=manager,
        verifier=verifier,
        produces=InOrder(),
        timers=Timers(),
        rejected=RejectedBatches(monotonic_ms),
        leader_hint=lambda *_: (None, None),
    )


async def _await(answer: Awaitable[None]) -> None:
    await answer


@pytest.mark.parametrize("why", ["the leader is dead", "this broker has stalled"])
async def test_requests_of_a_connection_keep_their_order_whatever_task_runs_first(
    tmp_path: Path, nursery: trio.Nursery, why: str, mock_clock: trio.testing.MockClock
) -> None:
    metadata = MetadataCache()
    metadata.put_topic("t", b"x" * 16, {0: ReplicaAssignment((2, 3))})
    metadata.put_state("t", 0, PartitionState(2, 0, (2, 3), 1))
    leader = LiveBroker(7, Worker("127.0.0.1", 9092, "", "owner", "first"))
    manager = ReplicaManager(
        1, str(tmp_path), Channel(1), metadata, LiveSettings({}, 1), nursery, may_serve=lambda: True
    )
    if why == "this broker has stalled":
        metadata.put_broker(2, leader)
        manager.may_serve = lambda: False
    apis = apis_of(manager, nursery)
    connection = object()
    served: list[int] = []

    def send(number: int) -> Awaitable[None] | None:
        data = TopicProduceData(name="t", partition_data=[PartitionProduceData(index=0, records=None)])
        request = Request(PRODUCE, 9, number, "client", ProduceRequest(acks=-1, timeout_ms=1000, topic_data=[data]))
        pending = SimpleNamespace(
            arrived_ns=0,
            has_fault=False,
            connection=connection,
            listener="PLAINTEXT",
            answer=lambda response: served.append(number),
        )
        return produce(apis, request, cast("PendingResponse", pending))

    later = [send(number) for number in range(5)]
    async with trio.open_nursery() as tasks:
        for answer in reversed(later):
            if answer is not None:
                tasks.start_soon(_await, answer)
                await wait_all_tasks_blocked()
        assert served == []
        manager.may_serve = lambda: True
        metadata.put_broker(2, leader)
    assert served == [0, 1, 2, 3, 4]
    assert send(5) is None
    assert served == [0, 1, 2, 3, 4, 5]


@pytest.mark.parametrize("is_open", [True, False])
def test_a_response_is_counted_only_if_its_connection_is_open(is_open: bool) -> None:
    """A fenced broker closes a connection, and serves the requests that it has held once it is no longer fenced."""
    connection: Any = SimpleNamespace(counters=None, is_open=is_open, send_ready=lambda: None)
    body = ProduceRequest(acks=-1, timeout_ms=1000, topic_data=[])
    pending = PendingResponse(connection, Request(PRODUCE, 9, 1, "shop", body))
    counted: list[ProduceResponse] = []
    pending.on_answer = counted.append
    pending.answer(ProduceResponse(responses=[]))
    assert bool(counted) is is_open


def batch(sequence: int, producer_id: int = 7) -> bytes:
    return build([Record(b"value")], producer_id=producer_id, producer_epoch=0, base_sequence=sequence)


def test_a_batch_after_a_rejected_one_gets_the_same_error() -> None:
    now_ms = 0
    rejected, stored = RejectedBatches(lambda: now_ms), ProducerStateManager()

    def answer(number: int, sequence: int, producer_id: int = 7) -> ErrorCode:
        try:
            rejected.check("t", number, batch(sequence, producer_id), stored)
        except KafkaError as error:
            return error.code
        return ErrorCode.NONE

    rejected.note("t", 0, batch(4), ErrorCode.MESSAGE_TOO_LARGE, stored)  # the producer drops this batch
    assert answer(0, 5) is ErrorCode.NONE
    rejected.note("t", 0, batch(5), ErrorCode.NOT_LEADER_OR_FOLLOWER, stored)
    rejected.note("t", 0, batch(6), ErrorCode.NOT_ENOUGH_REPLICAS, stored)
    assert answer(0, 7) is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert [answer(1, 7), answer(0, 7, producer_id=8), answer(0, 5)] == [ErrorCode.NONE] * 3
    stored.update(read_header(batch(5)))  # it was retried, perhaps at another leader
    assert [answer(0, 7), answer(0, 6)] == [ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.NONE]
    now_ms += KEPT_MS // 2
    rejected.note("t", 0, batch(6), ErrorCode.NOT_ENOUGH_REPLICAS, stored)
    now_ms += KEPT_MS // 2
    assert answer(0, 7) is ErrorCode.NOT_ENOUGH_REPLICAS
    now_ms += KEPT_MS // 2
    assert answer(0, 7) is ErrorCode.NONE


def test_a_rejected_batch_may_have_been_acknowledged_as_a_duplicate() -> None:
    """A paused leader resumes, rejects a batch that it had already appended, and soon leads again."""
    rejected, stored = RejectedBatches(lambda: 0), ProducerStateManager()
    stored.update(read_header(batch(5)))
    rejected.note("t", 0, batch(5), ErrorCode.NOT_LEADER_OR_FOLLOWER, stored)
    rejected.check("t", 0, batch(6), stored)
    with pytest.raises(KafkaError):
        rejected.check("t", 0, batch(6), ProducerStateManager())  # no leader has taken it


class Leader:
    """Broker 1, which leads the only replica of t/0 in leader epoch 0."""

    def __init__(self, data_dir: Path, nursery: trio.Nursery) -> None:
        metadata = MetadataCache()
        metadata.put_topic("t", b"x" * 16, {0: ReplicaAssignment((1,))})
        state = PartitionState(1, 0, (1,), 1, {1: 10})
        metadata.put_state("t", 0, state)
        self.manager = ReplicaManager(
            1, str(data_dir), Channel(1), metadata, LiveSettings({}, 1), nursery, may_serve=lambda: True
        )
        self.manager.registered(10)
        self.manager.become_leader_or_follower("t", b"x" * 16, 0, ReplicaAssignment((1,)), state, 0)
        self.apis = apis_of(self.manager, nursery)

    async def send(self, sequence: int, *, may_serve: bool = True) -> int:
        self.manager.may_serve = lambda: may_serve
        answers: list[ProduceResponse] = []
        pending = SimpleNamespace(
            arrived_ns=0, has_fault=False, connection=None, listener="PLAINTEXT", answer=answers.append
        )
        data = TopicProduceData(
            name="t", partition_data=[PartitionProduceData(index=0, records=memoryview(batch(sequence)))]
        )
        body = ProduceRequest(acks=1, timeout_ms=1000, topic_data=[data])
        later = produce(self.apis, Request(PRODUCE, 9, sequence, "client", body), cast("PendingResponse", pending))
        if later is not None:
            await later
        (answer,) = answers
        return answer.responses[0].partition_responses[0].error_code


@pytest.mark.parametrize("first", [0, 1])
async def test_a_producer_retries_a_rejected_batch_and_its_successors(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock, first: int
) -> None:
    """The broker's fence is lifted between the second batch and the third."""
    send = Leader(tmp_path, nursery).send
    if first:  # the log knows the producer
        assert await send(0) == ErrorCode.NONE
    assert await send(first, may_serve=False) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert await send(first + 1) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert [await send(first), await send(first + 1)] == [ErrorCode.NONE, ErrorCode.NONE]


@pytest.mark.parametrize(
    ("stored_epoch", "error"),
    [
        (0, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (1, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (None, ErrorCode.NOT_LEADER_OR_FOLLOWER),
    ],
    ids=["leader", "replaced", "cut off"],
)
async def test_only_a_confirmed_leader_reports_a_sequence_gap(
    tmp_path: Path,
    nursery: trio.Nursery,
    autojump_clock: trio.testing.MockClock,
    stored_epoch: int | None,
    error: ErrorCode,
) -> None:
    async def sync(_path: str) -> None:
        await trio.sleep(SLOW_LINK_S if stored_epoch is not None else float("inf"))

    async def get(_path: str) -> tuple[bytes, None]:
        return PartitionState(1, stored_epoch, (1,), 1).encode(), None

    leader = Leader(tmp_path, nursery)
    leader.apis.session = SimpleNamespace(sync=sync, get=get, session_timeout_ms=6000)
    assert [await leader.send(0), await leader.send(2)] == [ErrorCode.NONE, error]


@pytest.mark.parametrize(
    ("stored_epoch", "version", "error"),
    [
        (0, 10, ErrorCode.INVALID_TXN_STATE),
        (0, 11, ErrorCode.TRANSACTION_ABORTABLE),
        (1, 10, ErrorCode.NOT_ENOUGH_REPLICAS),
    ],
    ids=["coordinator", "abortable", "replaced"],
)
async def test_only_a_confirmed_coordinator_denies_a_transaction(
    tmp_path, nursery, autojump_clock, stored_epoch, version, error
) -> None:
    ended = TransactionState(transactional_id="id", transaction_state="CompleteCommit", producer_id=7, producer_epoch=0)

    async def ask_leader(*_request: object) -> SimpleNamespace:
        await trio.sleep(SLOW_LINK_S)
        return SimpleNamespace(transaction_states=[ended])

    brokers = SimpleNamespace(ask_leader=ask_leader)
    manager = Leader(tmp_path, nursery).manager
    manager.metadata.put_broker(1, LiveBroker(10, Worker("127.0.0.1", 9092, "", "owner", "first")))
    manager.metadata.put_topic(TRANSACTIONS_TOPIC, b"y" * 16, {0: ReplicaAssignment((1,))})
    manager.metadata.put_state(TRANSACTIONS_TOPIC, 0, PartitionState(1, 0, (1,), 1))
    topics = CurrentTopics(manager.metadata)
    stored = PartitionState(1, stored_epoch, (1,), 1).encode()
    topics.session = SimpleNamespace(
        sync=AsyncMock(), get=AsyncMock(return_value=(stored, None)), session_timeout_ms=6000
    )
    transactions = TransactionCoordinatorService(manager, Timers(), nursery, brokers, topics, LiveSettings({}, 1))
    write = Request(PRODUCE, version, 0, "", SimpleNamespace(transactional_id="id"))
    assert await TransactionVerifier(manager, transactions, brokers).verify(write, Producer(7, 0), {("t", 0)}) == error
