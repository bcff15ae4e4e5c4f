"""How a consumer reads a partition, and a client that looks up offsets."""

from brokerdemo.broker.timers import wall_ms
from brokerdemo.kafka.api import list_offsets as offsets
from brokerdemo.kafka.api.fetch import FETCH, READ_COMMITTED, FetchPartition, FetchRequest, FetchTopic, PartitionData
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record
from tests.simulation.checks.committed_log import Batch, decode
from tests.simulation.system.kernel import kernel

from .client import Client, Leader, ReadReplica

READ_UNCOMMITTED = 0
LAST_MESSAGE_SET_VERSION = 3
"""The last version of Fetch whose response has message sets instead of record batches."""


async def fetch(
    client: Client, where: Leader, position: int, isolation_level: int = READ_COMMITTED, max_bytes: int = 2000
) -> tuple[list[Record], int]:
    """Return the next records from `position` on, and the position after them.

    A position outside the log is reset to its nearer end.
    """
    wanted = FetchPartition(partition=where.partition, fetch_offset=position, partition_max_bytes=max_bytes)
    request = FetchRequest(
        max_wait_ms=kernel.random.choice((0, 100)),
        min_bytes=1,
        isolation_level=isolation_level,
        topics=[FetchTopic(topic=where.topic, partitions=[wanted])],
        rack_id=client.rack,
    )
    data = await _fetch_from_follower(client, where, request)
    if data is None:
        response = await client.call(where, FETCH, request, accept=[ErrorCode.OFFSET_OUT_OF_RANGE])
        data = response.responses[0].partitions[0]
    if data.preferred_read_replica >= 0:
        expires_s = kernel.now + kernel.random.choice((1, 3, 6)) * client.cluster.parameters.session_s
        client.read_replicas[where] = ReadReplica(data.preferred_read_replica, expires_s)
        data = await _fetch_from_follower(client, where, request) or data
    if data.error_code:
        start = await list_offset(client, where, offsets.EARLIEST)
        return [], start if position <= start else min(position, await list_offset(client, where, offsets.LATEST))
    batches = decode(data.records or b"")
    delivered = committed_batches(batches, data) if isolation_level == READ_COMMITTED else batches
    records = [record for batch in delivered for record in batch.records if record.offset >= position]
    return records, batches[-1].end if batches else position


async def _fetch_from_follower(client: Client, where: Leader, request: FetchRequest) -> PartitionData | None:
    """Fetch once from the client's read replica. Return None, and forget that replica, if the leader must be asked."""
    follower = client.read_replicas.pop(where, None)
    if follower is None or kernel.now > follower.expires_s:
        return None
    for response in await client.attempt(follower, FETCH, request):
        data = response.responses[0].partitions[0]
        if not data.error_code and data.preferred_read_replica < 0:
            client.read_replicas[where] = follower
            return data
    return None


def committed_batches(batches: list[Batch], data: PartitionData) -> list[Batch]:
    """Return the batches of a response without those of aborted transactions, as Java's consumer finds them."""
    committed = []
    aborted = sorted(data.aborted_transactions or [], key=lambda each: each.first_offset)
    aborting_producers = set()
    for batch in batches:
        header = batch.header
        while aborted and aborted[0].first_offset <= header.last_offset:
            aborting_producers.add(aborted.pop(0).producer_id)
        if batch.commits is False:
            aborting_producers.discard(header.producer_id)
        elif not header.is_transactional or header.producer_id not in aborting_producers:
            committed.append(batch)
    return committed


async def read_everything(client: Client, where: Leader, end: int) -> list[Record]:
    """Read a partition from its start to `end` under both isolation levels. Return the committed records."""
    for isolation_level in (READ_UNCOMMITTED, READ_COMMITTED):
        records, position = [], await list_offset(client, where, offsets.EARLIEST)
        while position < end:
            fetched, position = await fetch(client, where, position, isolation_level, max_bytes=1 << 20)
            records += fetched
    await look_up_offsets(client, where)
    return records


async def list_offset(client: Client, where: Leader, timestamp: int) -> int:
    response = await client.call(where, offsets.LIST_OFFSETS, list_request(where, timestamp))
    return response.topics[0].partitions[0].offset


def list_request(where: Leader, *timestamps: int) -> offsets.ListOffsetsRequest:
    asked = [offsets.ListOffsetsPartition(partition_index=where.partition, timestamp=each) for each in timestamps]
    return offsets.ListOffsetsRequest(topics=[offsets.ListOffsetsTopic(name=where.topic, partitions=asked)])


async def look_up_offsets(client: Client, where: Leader) -> None:
    """Ask once for some timestamps, the ends of all epochs and a message set. `ResponseInvariants` checks them."""
    timestamps = [wall_ms() - kernel.random.randrange(limit_ms) for limit_ms in (2000, 10_000, 30_000)]
    request = list_request(where, offsets.EARLIEST, offsets.LATEST, *timestamps)
    for response in await client.attempt(where, offsets.LIST_OFFSETS, request):
        epochs = range(response.topics[0].partitions[0].leader_epoch + 1)
        asked = [offsets.OffsetForLeaderPartition(partition=where.partition, leader_epoch=epoch) for epoch in epochs]
        topic = offsets.OffsetForLeaderTopic(topic=where.topic, partitions=asked)
        await client.attempt(
            where, offsets.OFFSET_FOR_LEADER_EPOCH, offsets.OffsetForLeaderEpochRequest(topics=[topic])
        )
        start, end = sorted(each.offset for each in response.topics[0].partitions[:2])
        await _fetch_message_set(client, where, kernel.random.randint(start, end))


async def _fetch_message_set(client: Client, where: Leader, position: int) -> None:
    """Fetch once, as a consumer older than Kafka 0.11 does."""
    wanted = FetchPartition(partition=where.partition, fetch_offset=position, partition_max_bytes=1)
    request = FetchRequest(max_wait_ms=0, min_bytes=1, topics=[FetchTopic(topic=where.topic, partitions=[wanted])])
    usual, client.versions = client.versions, {FETCH.name: LAST_MESSAGE_SET_VERSION}
    await client.attempt(where, FETCH, request)
    client.versions = usual
