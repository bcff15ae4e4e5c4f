"""Asks the coordinator before a partition accepts the first records of a transaction.

A delayed batch can arrive after the abort marker of its transaction. Appending it would either start a transaction that
never ends and blocks read_committed consumers forever, or add the batch to the producer's next transaction. The log
alone cannot detect this, so the leader asks the coordinator, once per transaction and partition. In version 1 of the
transaction protocol it verifies that the producer has added the partition. In version 2 it adds the partition itself.

Kafka counterpart: AddPartitionsToTxnManager, VerificationGuard (KIP-890).
"""

from collections.abc import Iterator
from functools import partial

import trio

from brokerdemo.broker.coordinator.broker_requests import BrokerRequests
from brokerdemo.broker.coordinator.transaction_coordinator_service import TransactionCoordinatorService
from brokerdemo.broker.core.coordinator.transaction import NO_PRODUCER, WAIT_MS, Producer, TxnState, by_topic
from brokerdemo.broker.metadata.metadata_cache import is_current_epoch
from brokerdemo.broker.replication.replica import Replica, Replicas
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.api.produce import ProduceRequest
from brokerdemo.kafka.api.transactions import (
    ADD_PARTITIONS_TO_TXN,
    DESCRIBE_TRANSACTIONS,
    END_TXN,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
    DescribeTransactionsRequest,
    EndTxnRequest,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import HEADER_BYTES, NO_PRODUCER_EPOCH, CorruptBatchError, read_header
from brokerdemo.kafka.server_connection import Request
from brokerdemo.kafka.transaction_versions import ABORTABLE_SINCE, V2, V2_SINCE, transaction_version

# How long a request waits for a coordinator that fails over. An attempt that has begun is not cut short, because on a
# slow link every attempt would be.
RETRY_FOR_S = 2.0
KAFKA_RETRY_FOR_S = 0.1  # add.partitions.to.txn.retry.backoff.max.ms
RETRY_S = 0.01
# The final results of AddPartitionsToTxn, each with the error that a write gets for it. Any other result is retried.
_RESULT_OF_ADDING: dict[int, ErrorCode] = {
    ErrorCode.NONE: ErrorCode.NONE,
    ErrorCode.PRODUCER_FENCED: ErrorCode.INVALID_PRODUCER_EPOCH,
    ErrorCode.INVALID_PRODUCER_ID_MAPPING: ErrorCode.INVALID_PRODUCER_ID_MAPPING,
}


class TransactionVerifier:
    """Decides whether the transactional writes of a Produce or TxnOffsetCommit request may be appended."""

    def __init__(
        self, replicas: Replicas, transactions: TransactionCoordinatorService, brokers: BrokerRequests
    ) -> None:
        self._replicas = replicas
        self._transactions = transactions
        self._metadata = replicas.metadata
        self._brokers = brokers

    def is_open(self, producer: Producer, where: PartitionKey) -> bool:
        """Return True if the partition's log has an open transaction of this producer, which was already verified."""
        return self.open_epoch(producer.id, where) == producer.epoch >= 0

    def open_epoch(self, producer_id: int, where: PartitionKey) -> int:
        """Return the producer epoch of the transaction that is open in a partition's log, or -1."""
        replica = self._replicas.replicas.get(where)
        known = replica.log.producers.producers.get(producer_id) if replica is not None else None
        return known.epoch if known is not None and known.transaction_offset >= 0 else NO_PRODUCER_EPOCH

    def has_doubts(self, body: ProduceRequest) -> bool:
        """Return True if the request has transactional batches that `check` must verify with the coordinator."""
        return not all(self.is_open(producer, where) for producer, where in _transactional_writes(body))

    async def check(self, request: Request) -> ErrorCode:
        """Call `verify` for the transactional batches of a Produce request. Return the first error, or NONE.

        If one batch needs it, all are verified, because the transaction can end in any partition during the wait.
        """
        partitions: dict[Producer, set[PartitionKey]] = {}
        if self.has_doubts(request.body):
            for producer, where in _transactional_writes(request.body):
                partitions.setdefault(producer, set()).add(where)
        for producer, written in partitions.items():
            error = await self.verify(request, producer, written)
            if error is not ErrorCode.NONE:
                return error
        return ErrorCode.NONE

    async def verify(self, request: Request, producer: Producer, partitions: set[PartitionKey]) -> ErrorCode:
        """Return NONE if the producer may write to these partitions. The caller must then append without awaiting.

        Return INVALID_PRODUCER_EPOCH if the producer was fenced, INVALID_TXN_STATE or TRANSACTION_ABORTABLE if no
        transaction is open, and the retriable NOT_ENOUGH_REPLICAS if the coordinator does not respond. The same error
        rejects a write while a hanging transaction of an earlier epoch is open, because the new transaction would
        commit its records.
        """
        retry_until_s = trio.current_time() + (RETRY_FOR_S if self._metadata.takes_shortcuts else KAFKA_RETRY_FOR_S)
        while trio.current_time() < retry_until_s:
            before = self._last_markers(producer, partitions)
            error = await self._ask(request, producer, partitions)
            if error is None:
                await trio.sleep(RETRY_S)
            elif error is not ErrorCode.NONE:
                return error
            elif self._last_markers(producer, partitions) == before:
                is_hanging = any(0 <= self.open_epoch(producer.id, where) < producer.epoch for where in partitions)
                return ErrorCode.NOT_ENOUGH_REPLICAS if is_hanging else ErrorCode.NONE
        return ErrorCode.NOT_ENOUGH_REPLICAS

    async def time_out(self, write: Request) -> None:
        """Inject the fault `expire` at a Produce or TxnOffsetCommit request: abort the transaction that it belongs to.

        The coordinator may be another broker, so send it an EndTxn in the producer's name. In version 2 of the
        protocol, this leaves the same state as a timeout.
        """
        body = write.body
        if isinstance(body, ProduceRequest):
            producer = next((producer for producer, _ in _transactional_writes(body)), NO_PRODUCER)
        else:
            producer = Producer(body.producer_id, body.producer_epoch)
        log = self._transactions.partition_of(body.transactional_id)
        if log is None or (partition := self._metadata.partition(*log)) is None:
            return
        abort = EndTxnRequest(
            transactional_id=body.transactional_id,
            producer_id=producer.id,
            producer_epoch=producer.epoch,
            committed=False,
        )
        send = partial(self._brokers.ask_leader, partition.leader, [log], END_TXN, abort, V2_SINCE[END_TXN.name])
        for _ in range(2):  # the coordinator accepts the repetition only when it has written the markers
            retry_until_s = trio.current_time() + WAIT_MS / 1000
            while (response := await send()) is not None and trio.current_time() + RETRY_S < retry_until_s:
                if response.error_code != ErrorCode.CONCURRENT_TRANSACTIONS:
                    break
                await trio.sleep(RETRY_S)

    def _last_markers(self, producer: Producer, partitions: set[PartitionKey]) -> list[tuple[Replica | None, int]]:
        """Return each partition's replica and the offset of the producer's last marker in it.

        `verify` compares the results to detect that the transaction ended, or the topic was recreated, while it waited.
        """
        replicas = [self._replicas.replicas.get(where) for where in sorted(partitions)]
        known = [None if replica is None else replica.log.producers.producers.get(producer.id) for replica in replicas]
        return [
            (replica, -1 if producer is None else producer.marker_offset)
            for replica, producer in zip(replicas, known, strict=True)
        ]

    async def _ask(self, request: Request, producer: Producer, partitions: set[PartitionKey]) -> ErrorCode | None:
        """Return the coordinator's verdict, or None if it must be asked again.

        An error is fatal to the transaction. It counts only if the coordinator is confirmed to be current, because one
        that was replaced without knowing it has not heard of the latest transaction.
        """
        where = self._transactions.partition_of(request.body.transactional_id)
        partition = self._metadata.partition(*where) if where is not None else None
        if where is None or partition is None or partition.state is None or self._metadata.awaits_election(partition):
            return None
        coordinator_epoch = partition.state.leader_epoch
        ask = self._add if transaction_version(request.api.name, request.version) == V2 else self._describe
        error = await ask(partition.leader, where, request, producer, partitions)
        if not error or await is_current_epoch(self._transactions.topics.session, *where, coordinator_epoch):
            return error
        return None

    async def _add(
        self, coordinator: int, log: PartitionKey, write: Request, producer: Producer, partitions: set[PartitionKey]
    ) -> ErrorCode | None:
        """Add those of the partitions to the transaction that this broker has. The append rejects the others."""
        local = by_topic(where for where in partitions if where in self._replicas.replicas)
        if not local:
            return ErrorCode.NONE
        request = AddPartitionsToTxnRequest(
            transactional_id=write.body.transactional_id,
            producer_id=producer.id,
            producer_epoch=producer.epoch,
            topics=[AddPartitionsToTxnTopic(name=topic, partitions=numbers) for topic, numbers in local.items()],
        )
        response = await self._brokers.ask_leader(coordinator, [log], ADD_PARTITIONS_TO_TXN, request)
        if response is None:
            return None
        # The coordinator adds all partitions or none.
        return _RESULT_OF_ADDING.get(response.results_by_topic[0].results_by_partition[0].partition_error_code)

    async def _describe(
        self, coordinator: int, log: PartitionKey, write: Request, producer: Producer, partitions: set[PartitionKey]
    ) -> ErrorCode | None:
        """Check that the producer's transaction is open and contains the partitions."""
        request = DescribeTransactionsRequest(transactional_ids=[write.body.transactional_id])
        response = await self._brokers.ask_leader(coordinator, [log], DESCRIBE_TRANSACTIONS, request)
        if response is None:
            return None
        (state,) = response.transaction_states
        if state.error_code not in (ErrorCode.NONE, ErrorCode.TRANSACTIONAL_ID_NOT_FOUND):
            return None
        if state.producer_id != producer.id:
            return ErrorCode.INVALID_PRODUCER_ID_MAPPING
        if state.producer_epoch != producer.epoch:
            return ErrorCode.INVALID_PRODUCER_EPOCH
        added = {(topic.topic, number) for topic in state.topics for number in topic.partitions}
        if state.transaction_state == TxnState.ONGOING.title and partitions <= added:
            return ErrorCode.NONE
        is_understood = write.version >= ABORTABLE_SINCE[write.api.name]
        return ErrorCode.TRANSACTION_ABORTABLE if is_understood else ErrorCode.INVALID_TXN_STATE


def _transactional_writes(body: ProduceRequest) -> Iterator[tuple[Producer, PartitionKey]]:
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
