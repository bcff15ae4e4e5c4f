"""Clients that use many topics in one request, while a fault lasts. Each function returns when its work is done."""

from brokerdemo.kafka.api import group_offsets as offsets
from brokerdemo.kafka.api import transactions
from brokerdemo.kafka.api.group_membership import GROUP, TRANSACTION
from brokerdemo.kafka.api.produce import PRODUCE
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from tests.simulation.checks.committed_log import name_of
from tests.simulation.system.kernel import kernel

from .client import Client, Coordinator, Leader, error_of
from .offsets import commit_request
from .reading import fetch

REGIONS = tuple(f"region-{number}" for number in range(6))
"""The topics, each with one partition."""
TRANSACTION_TIMEOUT_MS = 600_000
OUTDATED = (ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.INVALID_PRODUCER_ID_MAPPING)
"""The errors of a producer whose id has expired, or whose own InitProducerId was executed again after a timeout."""


async def commit_and_fetch_offsets(client: Client) -> None:
    """Commit an offset for all topics in one request, and fetch them as a consumer does when it starts."""
    coordinator = Coordinator(GROUP, client.name)
    commit = commit_request(client.name, Leader(REGIONS[0], 0), 7)
    commit.topics = [commit_request(client.name, Leader(topic, 0), 7).topics[0] for topic in REGIONS]
    await client.call(coordinator, offsets.OFFSET_COMMIT, commit)
    request = offsets.OffsetFetchRequest(groups=[offsets.OffsetFetchRequestGroup(group_id=client.name, topics=None)])
    (group,) = (await client.call(coordinator, offsets.OFFSET_FETCH, request)).groups
    fetched = {topic.name: topic.partitions[0].committed_offset for topic in group.topics}
    if fetched != dict.fromkeys(REGIONS, 7):
        kernel.fail(f"group {client.name} has committed offset 7 for all of {REGIONS}, but has {fetched}")


async def run_transactions(client: Client) -> None:
    """Abort one transaction, commit another, and read the result. Then write as the fenced producer of the first."""
    outputs = [Leader(topic, 0) for topic in REGIONS[:2]]
    fenced = await _transact(client, outputs, b"aborted", is_committed=False)
    await _transact(client, outputs, b"committed", is_committed=True)
    for where in outputs:
        names, position = [], 0
        while not names:
            records, position = await fetch(client, where, position)
            names = [name_of(record) for record in records]
            await client.think()
        if names[0] != b"committed":
            kernel.fail(f"a consumer of {where} with read_committed got {names}")
    # No marker has reached this partition, so only the coordinator can tell that the producer is fenced.
    unused = Leader(REGIONS[-1], 0)
    if not error_of(await client.call(unused, PRODUCE, _write(client, unused, b"late", fenced), accept=OUTDATED)):
        kernel.fail(f"{unused} accepted a record of a fenced producer")


async def _transact(client: Client, outputs: list[Leader], name: bytes, *, is_committed: bool) -> dict[str, int]:
    """Write a record to each output in a transaction of a new producer epoch, and return that producer."""
    coordinator = Coordinator(TRANSACTION, client.name)
    init = transactions.InitProducerIdRequest(
        transactional_id=client.name, transaction_timeout_ms=TRANSACTION_TIMEOUT_MS
    )
    # All partitions are added, so that most of them get a marker without a record.
    topics = [transactions.AddPartitionsToTxnTopic(name=topic, partitions=[0]) for topic in REGIONS[:-1]]
    while True:
        response = await client.call(coordinator, transactions.INIT_PRODUCER_ID, init)
        producer = {"producer_id": response.producer_id, "producer_epoch": response.producer_epoch}
        identity = {"transactional_id": client.name, **producer}
        try:
            add = transactions.AddPartitionsToTxnRequest(**identity, topics=topics)
            await client.call(coordinator, transactions.ADD_PARTITIONS_TO_TXN, add)
            for where in outputs:
                await client.call(where, PRODUCE, _write(client, where, name, producer))
            await client.call(
                coordinator, transactions.END_TXN, transactions.EndTxnRequest(**identity, committed=is_committed)
            )
            return producer
        except KafkaError as error:
            if error.code not in OUTDATED:
                raise


def _write(client: Client, where: Leader, name: bytes, producer: dict[str, int]) -> object:
    batch = client.batch([name], is_transactional=True, base_sequence=0, **producer)
    return client.produce_request({where: batch}, transactional_id=client.name)
