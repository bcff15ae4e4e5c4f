"""Writes the odd record of an `Input` point: an unusual value, an aborted transaction, or a gap in the offsets."""

import time
from typing import Any, Final

from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.group_membership import TRANSACTION
from brokerdemo.kafka.api.produce import ACKS_ALL, PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.api.transactions import (
    ADD_PARTITIONS_TO_TXN,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
)
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.record_batch import Record
from brokerdemo.kafka.request_faults import Action
from brokerdemo.testing.judge.matching import TopicRecord

TRANSACTIONAL_ID: Final = "brokerdemo-odd-input"
TIMEOUT_MS: Final = 60_000
_VALUES: Final = {Action.NULL_VALUE: None, Action.EMPTY_VALUE: b"", Action.UNPARSABLE_VALUE: b'\xff{"unparsable'}


async def write_odd_input(admin: AdminClient, action: Action, before: TopicRecord, aborted_value: bytes) -> None:
    """Write odd input to the partition of the input record `before`, which is fed next."""
    now_ms = time.time_ns() // 1_000_000
    if action in _VALUES:
        key = b"odd" if before.key else before.key  # it has a key if the other records do, but not one of theirs
        await _produce(admin, before, record_batch.build([Record(_VALUES[action], key, now_ms)]), None)
        return
    # The marker of an aborted transaction takes an offset, so even one without a record leaves a gap.
    coordinator = await admin.find_coordinator(TRANSACTIONAL_ID, TRANSACTION)
    # This sends InitProducerId, as any transactional producer does at its start.
    producer_id, epoch = await admin.fence_producer(TRANSACTIONAL_ID)
    producer: dict[str, Any] = {"producer_id": producer_id, "producer_epoch": epoch}
    topics = [AddPartitionsToTxnTopic(name=before.topic, partitions=[before.partition])]
    add = AddPartitionsToTxnRequest(transactional_id=TRANSACTIONAL_ID, topics=topics, **producer)
    await admin.ask(ADD_PARTITIONS_TO_TXN, add, lambda _: (), broker=coordinator)
    # `OFFSET_GAP`, the only other action left, aborts the transaction without a record.
    if action is Action.ABORTED_TRANSACTION:
        records = [Record(aborted_value, before.key, now_ms)]
        batch = record_batch.build(records, base_sequence=0, is_transactional=True, **producer)
        await _produce(admin, before, batch, TRANSACTIONAL_ID)
    await admin.fence_producer(TRANSACTIONAL_ID)  # this aborts the transaction, and waits for its marker


async def _produce(admin: AdminClient, place: TopicRecord, batch: bytes, transactional_id: str | None) -> None:
    """Write a batch to the partition of the record `place`."""
    _, partitions = await admin.cluster()
    data = TopicProduceData(
        name=place.topic, partition_data=[PartitionProduceData(index=place.partition, records=memoryview(batch))]
    )
    request = ProduceRequest(transactional_id=transactional_id, acks=ACKS_ALL, timeout_ms=TIMEOUT_MS, topic_data=[data])
    leader = partitions[place.topic, place.partition].leader_id
    await admin.ask(PRODUCE, request, lambda response: response.responses[0].partition_responses, broker=leader)
