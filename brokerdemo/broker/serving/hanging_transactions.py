"""Aborts transactions that are open in a partition although no coordinator is going to end them.

A transaction hangs if a power cut or an unclean election has lost its marker or its coordinator's records. It would
block read_committed consumers for ever. Its age only decides when the partition's leader asks about it. The leader
aborts it once all current coordinators have answered from their committed state, and none has it in progress.

Kafka leaves this to an operator: `kafka-transactions.sh find-hanging` and `abort` (KIP-664).
"""

from collections import defaultdict
from collections.abc import Collection
from typing import NamedTuple

import trio

from brokerdemo.broker.core.coordinator.transaction import ENDING, Producer, TxnState
from brokerdemo.broker.core.replication.partition import Role
from brokerdemo.broker.metadata.metadata_cache import is_current_epoch
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.broker.serving.request_handlers.topics import create_internal_topic
from brokerdemo.broker.serving.request_handlers.transactions import write_marker
from brokerdemo.common.internal_topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC
from brokerdemo.kafka.api.list_offsets import (
    OFFSET_FOR_LEADER_EPOCH,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from brokerdemo.kafka.api.transactions import (
    DESCRIBE_TRANSACTIONS,
    LIST_TRANSACTIONS,
    DescribeTransactionsRequest,
    ListTransactionsRequest,
    TransactionState,
)
from brokerdemo.kafka.record_batch import TxnMarker

INTERVAL_S = 5.0

type LeaderEpochs = dict[int, int]
"""The leader epochs of some partitions of __transaction_state, by partition number."""


class OpenTransaction(NamedTuple):
    """A transaction in a replica's log. It changes with each write, which may be that of the producer's next one."""

    replica: Replica
    producer: Producer
    last_offset: int
    truncations: int

    def will_be_ended_by(self, state: TransactionState) -> bool:
        """Return True if a coordinator with this state is going to send this transaction's marker."""
        partitions = {(topic.topic, number) for topic in state.topics for number in topic.partitions}
        if state.producer_id != self.producer.id or self.replica.where not in partitions:
            return False
        if state.transaction_state == TxnState.ONGOING.title:
            return state.producer_epoch == self.producer.epoch
        return state.transaction_state in {ending.title for ending in ENDING}


class HangingTransactions:
    """The broker's background task that finds and aborts hanging transactions in the partitions that it leads."""

    def __init__(self, apis: KafkaApis) -> None:
        self._apis = apis
        self._brokers = apis.broker_requests

    async def run(self) -> None:
        """Ask about each transaction that has stayed open and unchanged for a whole interval, until cancelled."""
        earlier: set[OpenTransaction] = set()
        while True:
            await trio.sleep(INTERVAL_S)
            current = self._open_transactions()
            hanging = await self._hanging([transaction for transaction in current if transaction in earlier])
            for transaction in self._open_transactions() if hanging else ():
                if transaction in hanging:
                    self._abort(transaction)
            earlier = set(current)

    def _open_transactions(self) -> list[OpenTransaction]:
        """Return the open transactions of the partitions to which this broker can append a marker without waiting."""
        loaded = {shard.number for shard in self._apis.groups.shards if shard.loaded}
        return [
            OpenTransaction(replica, Producer(id_, known.epoch), known.last_offset, replica.log.truncations)
            for replica in self._apis.replica_manager.replicas.values()
            if replica.partition.role is Role.LEADER and (replica.topic != OFFSETS_TOPIC or replica.number in loaded)
            for id_, known in replica.log.producers.with_open_transaction().items()
        ]

    async def _hanging(self, suspects: list[OpenTransaction]) -> set[OpenTransaction]:
        """Return the suspects that certainly hang. That is none, unless every current coordinator answers."""
        if suspects:
            await create_internal_topic(self._apis, TRANSACTIONS_TOPIC)  # someone may have deleted it
        topic = self._apis.metadata.topics.get(TRANSACTIONS_TOPIC)
        if not suspects or topic is None or not topic.led:
            return set()
        coordinators: dict[int, LeaderEpochs] = defaultdict(dict)
        for number, partition in topic.partitions.items():
            assert partition.state is not None, "it has a leader"
            coordinators[partition.leader][number] = partition.state.leader_epoch
        hanging = set(suspects)
        for broker_id, epochs in coordinators.items():
            states = await self._describe(broker_id, epochs, {suspect.producer.id for suspect in hanging})
            if states is None:
                return set()
            hanging = {suspect for suspect in hanging if not any(map(suspect.will_be_ended_by, states))}
            if not hanging:
                return hanging
        # A coordinator that was replaced without knowing it has not heard of the latest transactions.
        for epochs in coordinators.values():
            for number, epoch in epochs.items():
                if not await is_current_epoch(self._apis.session, TRANSACTIONS_TOPIC, number, epoch):
                    return set()
        return hanging

    async def _describe(
        self, broker_id: int, epochs: LeaderEpochs, producer_ids: Collection[int]
    ) -> list[TransactionState] | None:
        """Return what a coordinator knows about these producers, or None if its answer may be incomplete.

        ListTransactions does not say which partitions it covers, so the broker must lead them before and afterwards.
        """
        partitions = [(TRANSACTIONS_TOPIC, number) for number in epochs]
        if not await self._leads(broker_id, epochs):
            return None
        listing = ListTransactionsRequest(producer_id_filters=sorted(producer_ids))
        listed = await self._brokers.ask_leader(broker_id, partitions, LIST_TRANSACTIONS, listing)
        if listed is None or listed.error_code or not await self._leads(broker_id, epochs):
            return None
        request = DescribeTransactionsRequest(transactional_ids=[t.transactional_id for t in listed.transaction_states])
        described = await self._brokers.ask_leader(broker_id, partitions, DESCRIBE_TRANSACTIONS, request)
        if described is None or any(state.error_code for state in described.transaction_states):
            return None
        return described.transaction_states

    async def _leads(self, broker_id: int, epochs: LeaderEpochs) -> bool:
        """Return True if the broker confirms that it leads these partitions in these epochs."""
        asked = [
            OffsetForLeaderPartition(partition=n, current_leader_epoch=e, leader_epoch=e) for n, e in epochs.items()
        ]
        request = OffsetForLeaderEpochRequest(topics=[OffsetForLeaderTopic(topic=TRANSACTIONS_TOPIC, partitions=asked)])
        partitions = [(TRANSACTIONS_TOPIC, number) for number in epochs]
        response = await self._brokers.ask_leader(broker_id, partitions, OFFSET_FOR_LEADER_EPOCH, request)
        return response is not None and not any(answer.error_code for answer in response.topics[0].partitions)

    def _abort(self, transaction: OpenTransaction) -> None:
        """Append an abort marker. If that fails, the transaction is still open at the next check."""
        replica, producer = transaction.replica, transaction.producer
        known = replica.log.producers.producers[producer.id]
        marker, first_offset = TxnMarker(False, known.coordinator_epoch), known.transaction_offset
        end_offset = replica.log.log_end_offset
        write_marker(self._apis, producer, marker, replica.where, lambda error: None)
        if replica.log.log_end_offset > end_offset:
            fields = {"producer_id": producer.id, "first_offset": first_offset}
            self._apis.channel.log(
                "warning", "hanging_transaction_aborted", topic=replica.topic, partition=replica.number, **fields
            )
