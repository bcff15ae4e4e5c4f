"""The transaction coordinator, for the partitions of __transaction_state that this broker leads.

When a transaction commits or aborts, the coordinator has the leader of each of its partitions append a marker. A new
coordinator completes the transactions that the previous one had decided. This module also allocates producer ids and
verifies transactional writes.

Kafka counterpart: TransactionCoordinator, TransactionMarkerChannelManager.
"""

from collections.abc import Iterator
from functools import partial

import trio

import coordination
from brokerdemo import znodes
from brokerdemo.broker.broker_requests import BrokerRequests
from brokerdemo.broker.coordinator_runtime import CoordinatorRuntime
from brokerdemo.broker.membership import OUTCOME_UNKNOWN
from brokerdemo.broker.metadata_cache import CurrentTopics, MetadataCache, is_current_epoch
from brokerdemo.broker.replica import Replica, Replicas
from brokerdemo.broker.replica_manager import ReplicaManager
from brokerdemo.broker.timers import Timers, monotonic_ms, wall_ms
from brokerdemo.coordinator.transaction import (
    DataLoss,
    Producer,
    State,
    Stored,
    Transaction,
    TransactionStateManager,
    Write,
    by_topic,
    transaction_record,
)
from brokerdemo.durations import NEVER_MS
from brokerdemo.internal_topics import TRANSACTIONS_TOPIC
from brokerdemo.kafka.api.produce import ProduceRequest
from brokerdemo.kafka.api.transactions import (
    DESCRIBE_TRANSACTIONS,
    WRITE_TXN_MARKERS,
    DescribeTransactionsRequest,
    TransactionState,
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import HEADER_BYTES, NO_PRODUCER_EPOCH, CorruptBatchError, read_header
from brokerdemo.znodes import ProducerIdBlock

TopicPartition = tuple[str, int]
# A new leader rejects requests for a few milliseconds, until it has seen its own election.
RETRY_FIRST_S = 0.005
RETRY_MAX_S = 0.2
# INVALID_PRODUCER_EPOCH counts as success: a newer producer already writes there, so the transaction has ended.
MARKED = (ErrorCode.NONE, ErrorCode.INVALID_PRODUCER_EPOCH)
# How long a request waits for a coordinator that fails over.
WAIT_S = 2.0
RETRY_S = 0.01
BLOCK_SIZE = 1000


class ProducerIds:
    """Allocates producer ids from blocks that it reserves in a znode.

    No id is issued twice: a block whose reservation has an unknown outcome is skipped. Kafka counterpart:
    ZkProducerIdManager.
    """

    def __init__(self) -> None:
        self._block = range(0)
        self._one_at_a_time = trio.Lock()

    async def next(self, zk: "coordination.Client | None") -> int:
        """Return an unused id. Raise a retriable `KafkaError` if the coordination service is unavailable."""
        if zk is None:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        async with self._one_at_a_time:
            while not self._block:
                await self._take_block(zk)
            first, self._block = self._block[0], self._block[1:]
            return first

    async def _take_block(self, zk: "coordination.Client") -> None:
        path = znodes.PRODUCER_IDS
        try:
            try:
                value, stat = await zk.get(path)
            except coordination.NoNodeError:
                await zk.create(path, ProducerIdBlock(0).encode())
                return
            first = ProducerIdBlock.decode(value, path).next_id
            await zk.set(path, ProducerIdBlock(first + BLOCK_SIZE).encode(), stat.version)
            self._block = range(first, first + BLOCK_SIZE)
        except (coordination.BadVersionError, coordination.NodeExistsError):
            return  # another broker got there first; the caller retries
        except OUTCOME_UNKNOWN as error:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, str(error)) from error


class TransactionCoordinatorService(CoordinatorRuntime[TransactionStateManager]):
    """A broker's transaction coordinator: connects the sans-IO transactions to the log, timers and other brokers."""

    # Markers for a decision that the next coordinator does not find would commit only a part of the transaction.
    _needs_committed_log = True

    def __init__(
        self,
        replicas: ReplicaManager,
        timers: Timers,
        nursery: trio.Nursery,
        brokers: BrokerRequests,
        topics: CurrentTopics,
    ) -> None:
        super().__init__(TRANSACTIONS_TOPIC, TransactionStateManager, replicas, timers, nursery)
        self._brokers = brokers
        self.topics = topics

    def _loaded(self, state: TransactionStateManager) -> None:
        unreadable = state.load()
        fields = {"transactional_ids": len(state.transactions), "unreadable_records": unreadable}
        self._replicas.channel.log("info", "transactions_loaded", partition=state.number, **fields)
        for transaction in list(state.transactions.values()):
            self.process_outputs(state, transaction)

    def _stand_down(self, state: TransactionStateManager) -> None:
        for transaction in list(state.transactions.values()):
            transaction.stand_down(ErrorCode.NOT_COORDINATOR)
            self.process_outputs(state, transaction)

    def _time_passed(self, state: TransactionStateManager, name: str) -> None:
        transaction = state.transactions.get(name)
        if transaction is not None:
            transaction.tick(wall_ms())
            self.process_outputs(state, transaction)

    def process_outputs(self, shard: TransactionStateManager, transaction: Transaction) -> None:
        """Send the transaction's pending responses, append its writes, start its markers and schedule its timeout."""
        transactional_id = transaction.transactional_id
        while transaction.answers:
            answer = transaction.answers.pop(0)
            answer.respond(answer.error, answer.producer)
        while transaction.writes:
            write = transaction.writes.pop(0)
            record = transaction_record(transactional_id, write.value)
            self._append(shard, [record], partial(self._written, shard, transaction, write))
        if transaction.decided:
            transaction.decided = False
            self._nursery.start_soon(self._mark, shard, transaction)
        if transaction.is_unused:
            shard.transactions.pop(transactional_id, None)
        if (due_ms := transaction.next_deadline_ms()) < NEVER_MS:
            self._watch_time(shard, transactional_id, monotonic_ms() + max(0, due_ms - wall_ms()))

    def _written(
        self, shard: TransactionStateManager, transaction: Transaction, write: Write, error: ErrorCode
    ) -> None:
        write.done(error, wall_ms())
        self.process_outputs(shard, transaction)

    def data_loss(self, transactional_id: str) -> DataLoss:
        """Return when the log of a transactional id may last have lost committed records."""
        where = self.partition_of(transactional_id)
        replica = self._replicas.replicas.get(where) if where is not None else None
        state = replica.partition.state if replica is not None else None
        return DataLoss() if state is None else DataLoss(state.loss_epoch, state.leader_epoch)

    # --- markers

    async def _mark(self, shard: TransactionStateManager, transaction: Transaction) -> None:
        """Write a marker to every partition of the transaction, retrying for as long as this broker coordinates it.

        Producers identify topics by name. If a topic was deleted and recreated meanwhile, the transaction's records may
        be in the new one, where they would block read_committed consumers forever. The marker therefore goes to the
        partition that currently has the name. Partitions that no longer exist are skipped.
        """
        stored = transaction.stored
        assert stored is not None
        left = set(stored.partitions)
        pause_s = RETRY_FIRST_S
        while left and self._log_of(shard) is not None:
            by_leader: dict[int, set[TopicPartition]] = {}
            for where in left:
                partition = self._metadata.partition(*where)
                by_leader.setdefault(partition.leader if partition is not None else -1, set()).add(where)
            async with trio.open_nursery() as nursery:
                for leader, partitions in by_leader.items():
                    nursery.start_soon(self._mark_at, shard, stored, leader, partitions, left)
            if left:
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, RETRY_MAX_S)
                await self._metadata.until(lambda: not any(map(self._awaits_election, left)), RETRY_MAX_S)
        if self._log_of(shard) is not None:
            transaction.marked(wall_ms())
            self.process_outputs(shard, transaction)

    async def _mark_at(
        self,
        shard: TransactionStateManager,
        stored: Stored,
        leader: int,
        partitions: set[TopicPartition],
        left: set[TopicPartition],
    ) -> None:
        """Send WriteTxnMarkers to one leader, and remove the partitions that succeeded from `left`."""
        log = self._log_of(shard)
        if log is None:
            return
        topics = by_topic(partitions)
        if leader not in self._metadata.brokers:
            if await self.topics.learn(topics):
                left -= {where for where in partitions if self._metadata.partition(*where) is None}
            return
        marker = WritableTxnMarker(
            producer_id=stored.producer.id,
            producer_epoch=stored.producer.epoch,
            transaction_result=stored.state is State.PREPARE_COMMIT,
            topics=[WritableTxnMarkerTopic(name=t, partition_indexes=numbers) for t, numbers in topics.items()],
            coordinator_epoch=log.leader_epoch,
        )

        request = WriteTxnMarkersRequest(markers=[marker])
        response = await self._brokers.ask_leader(leader, partitions, WRITE_TXN_MARKERS, request)
        for result in response.markers if response is not None else ():
            for topic_result in result.topics:
                for one in topic_result.partitions:
                    if one.error_code in MARKED:
                        left.discard((topic_result.name, one.partition_index))

    def _awaits_election(self, where: TopicPartition) -> bool:
        partition = self._metadata.partition(*where)
        return partition is not None and self._metadata.awaits_election(partition)


class TransactionVerifier:
    """Verifies with the coordinator that a transaction is open before a partition accepts its first records.

    A delayed batch can arrive after the abort marker of its transaction. Appending it would either start a transaction
    that never ends and blocks read_committed consumers forever, or add the batch to the producer's next transaction.
    The log alone cannot detect this, so the leader asks the coordinator, once per transaction and partition.

    Kafka counterpart: AddPartitionsToTxnManager, VerificationGuard (KIP-890).
    """

    def __init__(
        self, replicas: Replicas, transactions: TransactionCoordinatorService, brokers: BrokerRequests
    ) -> None:
        self._replicas = replicas
        self._transactions = transactions
        self._metadata: MetadataCache = replicas.metadata
        self._brokers = brokers

    def is_open(self, producer: Producer, where: TopicPartition) -> bool:
        """Return True if the partition's log has an open transaction of this producer, which was already verified."""
        return self._open_epoch(producer.id, where) == producer.epoch >= 0

    def _open_epoch(self, producer_id: int, where: TopicPartition) -> int:
        """Return the producer epoch of the transaction that is open in a partition's log, or -1."""
        replica = self._replicas.replicas.get(where)
        known = replica.log.producers.producers.get(producer_id) if replica is not None else None
        return known.epoch if known is not None and known.transaction_offset >= 0 else NO_PRODUCER_EPOCH

    def has_doubts(self, body: ProduceRequest) -> bool:
        """Return True if the request has transactional batches that `check` must verify with the coordinator."""
        return not all(self.is_open(producer, where) for producer, where in _transactional_writes(body))

    async def check(self, body: ProduceRequest) -> ErrorCode:
        """Call `verify` for the transactional batches of a Produce request. Return the first error, or NONE.

        If one batch needs it, all are verified, because the transaction can end in any partition during the wait.
        """
        partitions: dict[Producer, set[TopicPartition]] = {}
        if self.has_doubts(body):
            for producer, where in _transactional_writes(body):
                partitions.setdefault(producer, set()).add(where)
        for producer, written in partitions.items():
            error = await self.verify(body.transactional_id or "", producer, written)
            if error is not ErrorCode.NONE:
                return error
        return ErrorCode.NONE

    async def verify(self, transactional_id: str, producer: Producer, partitions: set[TopicPartition]) -> ErrorCode:
        """Return NONE if the producer may write to these partitions. The caller must then append without awaiting.

        Return INVALID_PRODUCER_EPOCH if the producer was fenced, INVALID_TXN_STATE if no transaction is open, and the
        retriable NOT_ENOUGH_REPLICAS if the coordinator does not respond. The same error rejects a write while a
        hanging transaction of an earlier epoch is open, because the new transaction would commit its records.
        """
        with trio.move_on_after(WAIT_S):
            while True:
                before = self._last_markers(producer, partitions)
                error = await self._ask(transactional_id, producer, partitions)
                if error is None:
                    await trio.sleep(RETRY_S)
                elif error is not ErrorCode.NONE:
                    return error
                elif self._last_markers(producer, partitions) == before:
                    is_hanging = any(0 <= self._open_epoch(producer.id, where) < producer.epoch for where in partitions)
                    return ErrorCode.NOT_ENOUGH_REPLICAS if is_hanging else ErrorCode.NONE
        return ErrorCode.NOT_ENOUGH_REPLICAS

    def _last_markers(self, producer: Producer, partitions: set[TopicPartition]) -> list[tuple[Replica | None, int]]:
        """Return each partition's replica and the offset of the producer's last marker in it.

        `verify` compares the results to detect that the transaction ended, or the topic was recreated, while it waited.
        """
        replicas = [self._replicas.replicas.get(where) for where in sorted(partitions)]
        known = [None if replica is None else replica.log.producers.producers.get(producer.id) for replica in replicas]
        return [
            (replica, -1 if one is None else one.marker_offset) for replica, one in zip(replicas, known, strict=True)
        ]

    async def _ask(
        self, transactional_id: str, producer: Producer, partitions: set[TopicPartition]
    ) -> ErrorCode | None:
        """Return the coordinator's verdict, or None if it must be asked again.

        An error is fatal to the producer. It counts only if the coordinator is confirmed to be current, because one
        that was replaced without knowing it has not heard of the latest transaction.
        """
        where = self._transactions.partition_of(transactional_id)
        partition = self._metadata.partition(*where) if where is not None else None
        if where is None or partition is None or partition.state is None or self._metadata.awaits_election(partition):
            return None
        coordinator_epoch = partition.state.leader_epoch
        request = DescribeTransactionsRequest(transactional_ids=[transactional_id])
        response = await self._brokers.ask_leader(partition.leader, [where], DESCRIBE_TRANSACTIONS, request)
        if response is None:
            return None
        (state,) = response.transaction_states
        if state.error_code not in (ErrorCode.NONE, ErrorCode.TRANSACTIONAL_ID_NOT_FOUND):
            return None
        error, zk = _error(state, producer, partitions), self._transactions.topics.session
        if error is ErrorCode.NONE or await is_current_epoch(zk, *where, coordinator_epoch):
            return error
        return None


def _transactional_writes(body: ProduceRequest) -> Iterator[tuple[Producer, TopicPartition]]:
    for topic in body.topic_data if body.transactional_id is not None else ():
        for data in topic.partition_data:
            if data.records is None or len(data.records) < HEADER_BYTES:
                continue
            try:
                header = read_header(data.records)
            except CorruptBatchError:
                continue  # the append will reject it
            if header.is_transactional:
                yield Producer(header.producer_id, header.producer_epoch), (topic.name, data.index)


def _error(found: TransactionState, producer: Producer, partitions: set[TopicPartition]) -> ErrorCode:
    if found.producer_id != producer.id:
        return ErrorCode.INVALID_PRODUCER_ID_MAPPING
    if found.producer_epoch != producer.epoch:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    written = {(topic.topic, number) for topic in found.topics for number in topic.partitions}
    is_open = found.transaction_state == State.ONGOING.title and partitions <= written
    return ErrorCode.NONE if is_open else ErrorCode.INVALID_TXN_STATE
