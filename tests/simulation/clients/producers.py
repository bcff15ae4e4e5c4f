"""Clients outside groups: an idempotent producer, a plain one, and one that looks up offsets and deletes records."""

import itertools

import trio

from brokerdemo.kafka.api import topics
from brokerdemo.kafka.api.list_offsets import LATEST, LIST_OFFSETS
from brokerdemo.kafka.api.produce import ACKS_ALL, ACKS_LEADER, PRODUCE, ProduceRequest
from brokerdemo.kafka.api.transactions import INIT_PRODUCER_ID, InitProducerIdRequest
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from tests.simulation.parameters import INVOICES, ORDERS, SCRATCH
from tests.simulation.system.kernel import kernel

from .client import ANY_BROKER, RETRY_FIRST_S, RETRY_MAX_S, Client, Leader, error_of, is_retriable
from .ledger import Ledger, UnreplicatedWrite
from .reading import list_request, look_up_offsets

BATCHES_IN_FLIGHT = (1, 1, 2, 5)


async def produce_idempotently(client: Client, ledger: Ledger, where: Leader) -> None:
    """Write numbered records to one partition with acks=all, and retry each until it is acknowledged."""
    sent, producer_id, sequence = ledger.sent[where], None, 0
    while ledger.is_writing:
        if producer_id is None:
            request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=0)
            producer_id, sequence = (await client.call(ANY_BROKER, INIT_PRODUCER_ID, request)).producer_id, 0
        batches = []
        for _ in range(kernel.random.choice(BATCHES_IN_FLIGHT)):
            names = [b"%s%d.%d" % (where.topic[:1].encode(), where.partition, len(sent) + n) for n in range(2)]
            names = names[: kernel.random.randint(1, 2)]
            identity = {"producer_id": producer_id, "producer_epoch": 0, "base_sequence": sequence}
            batches.append((names, client.produce_request({where: client.batch(names, **identity)})))
            sent += names
            sequence += len(names)
        try:
            await _deliver(client, ledger, where, batches)
        except KafkaError as error:
            is_gap = error.code is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
            if not is_gap or not ledger.may_be_out_of_order(where, producer_id, batches[0][0]):
                raise
            producer_id = None
        await client.think()


async def _deliver(
    client: Client, ledger: Ledger, where: Leader, batches: list[tuple[list[bytes], ProduceRequest]]
) -> None:
    """Send the batches together. After an error, send all again from the first one that was not acknowledged."""
    backoff_s = RETRY_FIRST_S
    while True:
        for response in await client.attempt(where, PRODUCE, *(request for _, request in batches)):
            if error := error_of(response):
                if not is_retriable(error):
                    raise KafkaError(error, f"{client.name} got {error.name} for its first unacknowledged batch")
                break
            names, _ = batches.pop(0)
            ledger.acknowledged(client.name, where, response.responses[0].partition_responses[0].base_offset, names)
        if not batches:
            return
        await trio.sleep(backoff_s)
        backoff_s = min(2 * backoff_s, RETRY_MAX_S)


def _some_partition(client: Client, *names: str) -> Leader:
    topic = kernel.random.choice(names)
    return Leader(topic, kernel.random.randrange(client.cluster.parameters.partitions[topic]))


async def produce_without_retries(client: Client, ledger: Ledger) -> None:
    """Write to several partitions in one request, with acks=1 or acks=all. Not all may have the same leader."""
    numbers = itertools.count()
    while ledger.is_writing:
        partitions = [_some_partition(client, SCRATCH), *(_some_partition(client, ORDERS, INVOICES) for _ in range(2))]
        names = {where: b"p%d" % next(numbers) for where in partitions}
        acks = kernel.random.choice((ACKS_LEADER, ACKS_ALL))
        request = client.produce_request({where: client.batch([name]) for where, name in names.items()}, acks=acks)
        states = {where: _leader_epoch(client, where) for where in names}
        for response in await client.attempt(kernel.random.choice(partitions), PRODUCE, request):
            for topic in response.responses:
                for answer in (each for each in topic.partition_responses if not each.error_code):
                    where = Leader(topic.name, answer.index)
                    if acks == ACKS_ALL:
                        ledger.acknowledged(client.name, where, answer.base_offset, [names[where]])
                    elif (state := states[where]) is not None and state == _leader_epoch(client, where):
                        write = UnreplicatedWrite(answer.base_offset, names[where], state[1])
                        ledger.unreplicated[ledger.logs[state[0]]].append(write)
        await client.think()


def _leader_epoch(client: Client, where: Leader) -> tuple[object, int] | None:
    """Return a partition's key and leader epoch, or None unless every live broker knows them."""
    stored = client.cluster.stored
    partition = stored.partitions.get(stored.key_of(*where)) if where.topic in stored.topics else None
    caches = (broker.broker.metadata.partition(*where) for broker in client.cluster.brokers.values() if broker.is_alive)
    if partition is None or partition.state is None or any(not c or c.state != partition.state for c in caches):
        return None
    return partition.key, partition.state.leader_epoch


async def look_up_and_delete(client: Client, ledger: Ledger, purged_topics: list[str]) -> None:
    """Look up offsets, and delete the records of `purged_topics` soon after they are written, as Kafka Streams does."""
    while ledger.is_writing:
        where = _some_partition(client, ORDERS, INVOICES)
        await look_up_offsets(client, where)
        if purged_topics:
            where = _some_partition(client, *purged_topics)
            for response in await client.attempt(where, LIST_OFFSETS, list_request(where, LATEST)):
                latest = response.topics[0].partitions[0].offset
                await delete_records(client, where, max(0, latest - kernel.random.choice((0, 0, 1, 5))))
        await client.think()


async def delete_records(client: Client, where: Leader, offset: int) -> None:
    partition = topics.DeleteRecordsPartition(partition_index=where.partition, offset=offset)
    request = topics.DeleteRecordsRequest(
        topics=[topics.DeleteRecordsTopic(name=where.topic, partitions=[partition])], timeout_ms=1000
    )
    await client.attempt(where, topics.DELETE_RECORDS, request)
