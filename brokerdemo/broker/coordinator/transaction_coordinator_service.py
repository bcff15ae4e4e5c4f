"""The transaction coordinator, for the partitions of __transaction_state that this broker leads.

When a transaction commits or aborts, the coordinator has the leader of each of its partitions append a marker. A new
coordinator completes the transactions that the previous one had decided. This module also allocates producer ids.

Kafka counterpart: TransactionCoordinator, TransactionMarkerChannelManager.
"""

from functools import partial

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.coordinator.broker_requests import BrokerRequests
from brokerdemo.broker.coordinator.coordinator_runtime import CoordinatorRuntime
from brokerdemo.broker.core.coordinator.transaction import (
    DataLoss,
    Stored,
    Transaction,
    TransactionStateManager,
    TxnState,
    Write,
    by_topic,
    transaction_record,
)
from brokerdemo.broker.membership.registration import OUTCOME_UNKNOWN
from brokerdemo.broker.metadata.metadata_cache import CurrentTopics
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.settings.definitions import TRANSACTION_VERSION, TRANSACTIONAL_ID_EXPIRATION_MS
from brokerdemo.broker.timers import Timers, monotonic_ms, wall_ms
from brokerdemo.broker.znodes import ProducerIdBlock
from brokerdemo.common.durations import NEVER_MS
from brokerdemo.common.internal_topics import TRANSACTIONS_TOPIC
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.api.transactions import (
    WRITE_TXN_MARKERS,
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.transaction_versions import V2, V2_SINCE

# A new leader rejects requests for a few milliseconds, until it has seen its own election.
RETRY_FIRST_S = 0.005
RETRY_MAX_S = 0.2
# INVALID_PRODUCER_EPOCH counts as success: a newer producer already writes there, so the transaction has ended.
MARKED = (ErrorCode.NONE, ErrorCode.INVALID_PRODUCER_EPOCH)
BLOCK_SIZE = 1000
EXPIRY_INTERVAL_S = 1.0


class ProducerIds:
    """Allocates producer ids from blocks that it reserves in a znode.

    No id is issued twice: a block whose reservation has an unknown outcome is skipped. Kafka counterpart:
    ZkProducerIdManager.
    """

    def __init__(self) -> None:
        self._block = range(0)
        self._one_at_a_time = trio.Lock()

    async def next(self, zk: coordination.Client | None) -> int:
        """Return an unused id. Raise a retriable `KafkaError` if the coordination service is unavailable."""
        if zk is None:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        while not self._block:
            async with self._one_at_a_time:
                if not self._block:
                    await self._take_block(zk)
        first, self._block = self._block[0], self._block[1:]
        return first

    async def _take_block(self, zk: coordination.Client) -> None:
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
        except coordination.BadVersionError, coordination.NodeExistsError:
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
        live: LiveSettings,
    ) -> None:
        super().__init__(TRANSACTIONS_TOPIC, TransactionStateManager, replicas, timers, nursery)
        self._brokers = brokers
        self._live = live
        self.topics = topics
        nursery.start_soon(self._expire_idle_ids)

    @property
    def version(self) -> int:
        """The cluster's `transaction.version`, which decides whether a timeout fences the producer."""
        return self._live.present.get(TRANSACTION_VERSION)

    def _loaded(self, state: TransactionStateManager) -> None:
        unreadable = state.load()
        fields = {"transactional_ids": len(state.transactions), "unreadable_records": unreadable}
        self._replicas.channel.log("info", "transactions_loaded", partition=state.number, **fields)
        for transaction in list(state.transactions.values()):
            self.process_outputs(state, transaction)
        if state.transactions:
            self._note_unmarked_commits(state)  # even if there is none, so that those of earlier leaders do not count

    def _stand_down(self, state: TransactionStateManager) -> None:
        for transaction in list(state.transactions.values()):
            transaction.stand_down(ErrorCode.NOT_COORDINATOR)
            self.process_outputs(state, transaction)

    def _time_passed(self, state: TransactionStateManager, name: str) -> None:
        transaction = state.transactions.get(name)
        if transaction is not None:
            transaction.tick(wall_ms(), self.version, self.data_loss(name))
            self.process_outputs(state, transaction)

    def process_outputs(self, shard: TransactionStateManager, transaction: Transaction) -> None:
        """Send the transaction's pending responses, append its writes, start its markers and schedule its timeout."""
        transactional_id, stored = transaction.transactional_id, transaction.stored
        if transaction.decided and stored is not None and stored.state is TxnState.PREPARE_COMMIT:
            shard.unmarked_commits[transactional_id] = shard.end_of(transactional_id)
            self._note_unmarked_commits(shard)
        while transaction.answers:
            answer = transaction.answers.pop(0)
            answer.respond(answer.error, answer.producer)
        while transaction.writes:
            write = transaction.writes.pop(0)
            record = transaction_record(transactional_id, write.value, wall_ms())
            self._append(shard, [record], partial(self._written, shard, transaction, write))
        if transaction.decided:
            transaction.decided = False
            self._nursery.start_soon(self._mark, shard, transaction)
        if transaction.is_unused:
            shard.transactions.pop(transactional_id, None)
        if (due_ms := transaction.next_deadline_ms()) < NEVER_MS:
            self._watch_time(shard, transactional_id, monotonic_ms() + max(0, due_ms - wall_ms()))

    def _note_unmarked_commits(self, shard: TransactionStateManager) -> None:
        """Tell the supervisor how much of the log the acknowledged commits need, until their markers are written."""
        if (log := self._log_of(shard)) is not None:
            end = max(shard.unmarked_commits.values(), default=0)
            self._replicas.channel.ack_table.set_end((TRANSACTIONS_TOPIC, shard.number), log.leader_epoch, end)

    def _written(
        self, shard: TransactionStateManager, transaction: Transaction, write: Write, error: ErrorCode
    ) -> None:
        write.done(error, wall_ms())
        self.process_outputs(shard, transaction)

    async def _expire_idle_ids(self) -> None:
        """Forget the transactional ids that have not been used for `transactional.id.expiration.ms`, if that is set."""
        while True:
            if (expiration_ms := self._live.present.get(TRANSACTIONAL_ID_EXPIRATION_MS)) < 0:
                await self._live.changed.wait()
                continue
            now_ms = wall_ms()
            for shard in self.shards:
                for transaction in [
                    transaction
                    for transaction in shard.transactions.values()
                    if transaction.is_idle_since(now_ms - expiration_ms)
                ]:
                    transaction.expire(lambda error, producer: None, now_ms)  # the next check retries a failed write
                    self.process_outputs(shard, transaction)
            await trio.sleep(EXPIRY_INTERVAL_S)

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
        pause_s, began_s = RETRY_FIRST_S, trio.current_time()
        while left and self._log_of(shard) is not None:
            by_leader: dict[int, set[PartitionKey]] = {}
            for where in left:
                partition = self._metadata.partition(*where)
                by_leader.setdefault(partition.leader if partition is not None else -1, set()).add(where)
            async with trio.open_nursery() as nursery:
                for leader, partitions in by_leader.items():
                    nursery.start_soon(self._mark_at, shard, stored, leader, partitions, left, began_s)
            if left:
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, RETRY_MAX_S)
                await self._metadata.until_each(left, self._metadata.is_settled, RETRY_MAX_S)
        if self._log_of(shard) is not None:
            shard.unmarked_commits.pop(transaction.transactional_id, None)
            self._note_unmarked_commits(shard)
            transaction.marked(wall_ms())
            self.process_outputs(shard, transaction)

    async def _mark_at(
        self,
        shard: TransactionStateManager,
        stored: Stored,
        leader: int,
        partitions: set[PartitionKey],
        left: set[PartitionKey],
        began_s: float,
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
            transaction_result=stored.state is TxnState.PREPARE_COMMIT,
            topics=[WritableTxnMarkerTopic(name=t, partition_indexes=numbers) for t, numbers in topics.items()],
            coordinator_epoch=log.leader_epoch,
            transaction_version=stored.marker_version,
        )
        request = WriteTxnMarkersRequest(markers=[marker])
        version = V2_SINCE[WRITE_TXN_MARKERS.name] if stored.marker_version == V2 else None
        response = await self._brokers.ask_leader(
            leader, partitions, WRITE_TXN_MARKERS, request, version, retried_for_s=trio.current_time() - began_s
        )
        for result in response.markers if response is not None else ():
            for topic_result in result.topics:
                for partition_result in topic_result.partitions:
                    if partition_result.error_code in MARKED:
                        left.discard((topic_result.name, partition_result.partition_index))
