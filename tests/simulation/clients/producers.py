"""Producers: an idempotent one with several batches in flight, and one that writes to the topic that is recreated."""

import itertools

import trio

from brokerdemo.kafka.api.produce import ACKS_ALL, ACKS_LEADER, PRODUCE, ProduceRequest
from brokerdemo.kafka.api.transactions import INIT_PRODUCER_ID, InitProducerIdRequest
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from tests.simulation.parameters import SCRATCH
from tests.simulation.system.kernel import kernel

from .client import ANY_BROKER, RETRY_FIRST_S, RETRY_MAX_S, Client, Leader, error_of, is_retriable
from .ledger import Ledger

BATCHES_IN_FLIGHT = (1, 1, 2, 5)


async def produce_idempotently(client: Client, ledger: Ledger, where: Leader) -> None:
    """Write numbered records to one partition with acks=all, and retry each until it is acknowledged."""
    request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=0)
    producer_id = (await client.call(ANY_BROKER, INIT_PRODUCER_ID, request)).producer_id
    sent = ledger.sent[where]
    while ledger.is_writing:
        batches = []
        for _ in range(kernel.random.choice(BATCHES_IN_FLIGHT)):
            values = [b"%d.%d" % (where.partition, len(sent) + number) for number in range(kernel.random.randint(1, 2))]
            identity = {"producer_id": producer_id, "producer_epoch": 0, "base_sequence": len(sent)}
            batches.append((values, client.produce_request(where, values, **identity)))
            sent += values
        await _deliver(client, ledger, where, batches)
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
            values, _ = batches.pop(0)
            for offset, value in enumerate(values, response.responses[0].partition_responses[0].base_offset):
                ledger.saw(client.name, where, offset, value)
        if not batches:
            return
        await trio.sleep(backoff_s)
        backoff_s = min(2 * backoff_s, RETRY_MAX_S)


async def produce_to_scratch(client: Client, ledger: Ledger) -> None:
    """Write to the topic that is deleted and recreated, with acks=1 or acks=all, and without retries."""
    for number in itertools.count():
        if not ledger.is_writing:
            return
        value, where = b"%s.%d" % (b"-" * 200, number), Leader(SCRATCH, kernel.random.randrange(2))
        request = client.produce_request(where, [value], acks=kernel.random.choice((ACKS_LEADER, ACKS_ALL)))
        responses = await client.attempt(where, PRODUCE, request)
        if responses and error_of(responses) is ErrorCode.NONE:
            ledger.scratch_acknowledged_s[value] = kernel.now
        await client.think()
