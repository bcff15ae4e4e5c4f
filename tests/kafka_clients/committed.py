"""Reads what a cluster has committed. These functions retry during faults, so the caller must set a deadline."""

from collections.abc import Iterable

from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.client.connection import Address
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.testing.harness.observation.topic_reader import connected, read_all
from brokerdemo.testing.judge.matching import TopicRecord


async def committed_records(bootstrap: Iterable[Address], topic: str) -> list[TopicRecord]:
    """Return the records that a `read_committed` consumer gets now, ordered by partition and offset."""
    return sorted(TopicRecord.of(topic, partition, record) for partition, record in await read_all(bootstrap, topic))


async def committed_offsets(bootstrap: Iterable[Address], group: str) -> dict[PartitionKey, int]:
    """Return the offsets that a group has committed, or an empty dict if the group does not exist."""
    offsets: dict[PartitionKey, int] = {}
    async with connected(bootstrap) as (connections, _):
        try:
            offsets = (await AdminClient(connections).group(group)).offsets
        except KafkaError as error:
            if error.code != ErrorCode.GROUP_ID_NOT_FOUND:
                raise
    return offsets
