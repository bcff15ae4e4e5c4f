"""Requests for committed offsets, and a client that commits offsets for the topic that is recreated."""

import itertools

from brokerdemo.kafka.api import group_offsets as offsets
from brokerdemo.kafka.api.group_membership import GROUP
from tests.simulation.parameters import SCRATCH
from tests.simulation.system.kernel import kernel

from .client import Client, Coordinator, Leader, error_of
from .ledger import Commit, Ledger

NO_OFFSET = -1


def commit_request(
    group: str, where: Leader, offset: int, generation: int = -1, member_id: str = ""
) -> offsets.OffsetCommitRequest:
    partition = offsets.OffsetCommitRequestPartition(
        partition_index=where.partition, committed_offset=offset, committed_metadata=""
    )
    return offsets.OffsetCommitRequest(
        group_id=group,
        generation_id_or_member_epoch=generation,
        member_id=member_id,
        topics=[offsets.OffsetCommitRequestTopic(name=where.topic, partitions=[partition])],
    )


async def fetch_offset(client: Client, group: str, where: Leader) -> int:
    """Return a group's committed offset or `NO_OFFSET`, once no open transaction has one."""
    topic = offsets.OffsetFetchRequestTopic(name=where.topic, partition_indexes=[where.partition])
    request = offsets.OffsetFetchRequest(
        groups=[offsets.OffsetFetchRequestGroup(group_id=group, topics=[topic])], require_stable=True
    )
    response = await client.call(Coordinator(GROUP, group), offsets.OFFSET_FETCH, request)
    return response.groups[0].topics[0].partitions[0].committed_offset


async def fetch_and_check_offset(client: Client, ledger: Ledger, group: str, where: Leader) -> int:
    asked_s = kernel.now
    offset = await fetch_offset(client, group, where)
    ledger.fetched_offset(group, where, offset, asked_s)
    return offset


async def commit_to_scratch(client: Client, ledger: Ledger) -> None:
    """Commit offsets outside any group, and check that each lasts exactly as long as its topic."""
    group, where = client.name, Leader(SCRATCH, 0)

    def current_topic() -> str | None:
        topic = client.cluster.stored.topics.get(SCRATCH)
        return topic and topic.topic_id

    for offset in itertools.count():
        if not ledger.is_writing:
            return
        topic = current_topic()
        request, commit = commit_request(group, where, offset), Commit(offset, kernel.now)
        ledger.commits[group, where].append(commit)
        responses = await client.attempt(Coordinator(GROUP, group), offsets.OFFSET_COMMIT, request)
        is_acknowledged = responses and not error_of(responses) and topic is not None and current_topic() == topic
        await client.think()
        if not is_acknowledged:
            continue
        was_deleted = current_topic() != topic
        fetched = await fetch_offset(client, group, where)
        if was_deleted and fetched == offset:
            kernel.fail(f"the offset {offset} of group {group} has outlived its topic")
        if current_topic() == topic and fetched != offset and not (client.lost_responses or commit.is_lost):
            kernel.fail(f"group {group} has the offset {fetched}, although it has committed {offset}")
