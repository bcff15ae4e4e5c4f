"""Handlers for the committed offsets of groups: OffsetCommit, TxnOffsetCommit, OffsetFetch and OffsetDelete."""

from collections.abc import Awaitable
from functools import partial
from itertools import groupby
from operator import itemgetter

from brokerdemo.broker.coordinator.coordinator_runtime import outcome
from brokerdemo.broker.core.coordinator.group.classic_group import ClassicGroup
from brokerdemo.broker.core.coordinator.group.group_metadata_manager import AnyGroup, GroupMetadataManager
from brokerdemo.broker.core.coordinator.group.records import Key, OffsetKey, OffsetValue
from brokerdemo.broker.core.coordinator.transaction import NO_PRODUCER, Producer
from brokerdemo.broker.core.replication.leader_epochs import NO_EPOCH
from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.broker.timers import monotonic_ms, wall_ms
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.api import PartitionOutcome, TopicOutcome
from brokerdemo.kafka.api.group_offsets import (
    OFFSET_COMMIT,
    OFFSET_DELETE,
    OFFSET_FETCH,
    TXN_OFFSET_COMMIT,
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartition,
    OffsetFetchResponseTopic,
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.server_connection import Request

METADATA_LENGTH_MAX = 4096
MEMBER_EPOCHS_SINCE = 9  # version of OffsetCommit
GROUP_ERROR_SINCE = 2  # version of OffsetFetch
NO_RETENTION_TIME = -1

type AnyCommit = OffsetCommitRequest | TxnOffsetCommitRequest


@handles(OFFSET_COMMIT)
def offset_commit(
    apis: KafkaApis, request: Request[OffsetCommitRequest], pending: PendingResponse
) -> Awaitable[None] | None:
    """Store the offsets, and respond when every in-sync replica has them."""

    async def commit_later() -> None:
        _commit(apis, request, pending, await _learn_topics(apis, request.body))

    waits = apis.commits.waits(pending.connection) or isinstance(apis.groups.now(request.body.group_id), ErrorCode)
    if waits or _doubtful_topics(apis, request.body):
        return apis.commits.serve(pending.connection, commit_later)
    _commit(apis, request, pending, ErrorCode.NONE)
    return None


@handles(TXN_OFFSET_COMMIT)
def txn_offset_commit(
    apis: KafkaApis, request: Request[TxnOffsetCommitRequest], pending: PendingResponse
) -> Awaitable[None] | None:
    """Store offsets that take effect when the producer's transaction commits. Respond once they are replicated."""
    body = request.body
    producer = Producer(body.producer_id, body.producer_epoch)

    async def commit() -> None:
        error = await _learn_topics(apis, body) if body.group_id else ErrorCode.INVALID_GROUP_ID
        where = apis.groups.partition_of(body.group_id)
        if error is ErrorCode.NONE and where is not None and not apis.verifier.is_open(producer, where):
            error = await apis.verifier.verify(request, producer, {where})
            error = ErrorCode.COORDINATOR_NOT_AVAILABLE if error is ErrorCode.NOT_ENOUGH_REPLICAS else error
        _commit(apis, request, pending, error, producer)

    return apis.commits.serve(pending.connection, commit)


def _doubtful_topics(apis: KafkaApis, body: AnyCommit) -> set[str]:
    """Return the topics in a commit that may have been recreated without this broker knowing yet.

    A recreated topic continues with higher leader epochs, so a known leader epoch identifies the topic.
    """

    def is_known(topic: str, number: int, leader_epoch: int) -> bool:
        partition = apis.metadata.partition(topic, number)
        if partition is None or partition.state is None:
            return False
        return apis.metadata.topics[topic].first_leader_epoch <= leader_epoch <= partition.state.leader_epoch

    return {
        topic.name
        for topic in body.topics
        for asked in topic.partitions
        if not is_known(topic.name, asked.partition_index, asked.committed_leader_epoch)
    }


async def _learn_topics(apis: KafkaApis, body: AnyCommit) -> ErrorCode:
    """Wait for the group's shard and for current metadata of the committed topics. Return NONE or an error code."""
    shard = await apis.groups.ready(body.group_id)
    if isinstance(shard, ErrorCode):
        return shard
    known = await apis.groups.topics.learn(_doubtful_topics(apis, body))
    return ErrorCode.NONE if known else apis.groups.not_ready()


def _commit(
    apis: KafkaApis,
    request: Request,
    pending: PendingResponse,
    error: ErrorCode,
    producer: Producer = NO_PRODUCER,
) -> None:
    """Validate the sender and the topics, and append the offsets.

    This function is deliberately synchronous: during any wait, the member could be expelled or a topic deleted.
    """
    body: AnyCommit = request.body
    shard = apis.groups.now(body.group_id)
    if error is ErrorCode.NONE:
        error = shard if isinstance(shard, ErrorCode) else _group_error(apis, shard, request)
    now_ms = wall_ms()
    retention_ms = body.retention_time_ms if isinstance(body, OffsetCommitRequest) else NO_RETENTION_TIME
    topics: list[TopicOutcome] = []
    stored: list[PartitionOutcome] = []
    offsets: list[tuple[Key, OffsetValue]] = []
    for topic in body.topics:
        topics.append(TopicOutcome(name=topic.name, partitions=[]))
        for asked in topic.partitions:
            rejection = error or _offset_error(apis, body, topic.name, asked)
            result = PartitionOutcome(partition_index=asked.partition_index, error_code=rejection)
            topics[-1].partitions.append(result)
            if rejection is ErrorCode.NONE:
                known = apis.metadata.topics[topic.name]
                # A consumer that fetched an epoch from before the topic's first would assume that the log is truncated.
                epoch = asked.committed_leader_epoch
                value = OffsetValue(
                    offset=asked.committed_offset,
                    leader_epoch=NO_EPOCH if 0 <= epoch < known.first_leader_epoch else epoch,
                    metadata=asked.committed_metadata or "",
                    commit_timestamp_ms=now_ms,
                    topic_id=known.topic_id,
                    expiry_ms=None if retention_ms == NO_RETENTION_TIME else now_ms + retention_ms,
                )
                offsets.append(
                    (OffsetKey(group=body.group_id, topic=topic.name, partition=asked.partition_index), value)
                )
                stored.append(result)

    def done(error: ErrorCode) -> None:
        for result in stored:
            result.error_code = error
        pending.answer(request.api.response(topics=topics))

    if offsets and not isinstance(shard, ErrorCode):
        apis.groups.commit(shard, offsets, done, producer)
    else:
        done(ErrorCode.NONE)


def _group_error(apis: KafkaApis, shard: GroupMetadataManager, request: Request) -> ErrorCode:
    """Return NONE if the sender may commit offsets for the group, otherwise the error code."""
    body, group = request.body, shard.known_group(request.body.group_id)
    known = apis.metadata.topics
    partitions = [
        (known[topic.name].topic_id, asked.partition_index)
        for topic in body.topics
        for asked in topic.partitions
        if asked.partition_index in apis.metadata.partitions_of(topic.name)
    ]
    is_transactional = request.api is TXN_OFFSET_COMMIT
    has_member_epoch = not is_transactional and request.version >= MEMBER_EPOCHS_SINCE
    epoch = body.generation_id if is_transactional else body.generation_id_or_member_epoch
    if epoch >= 0 and body.group_id not in shard.groups:
        return ErrorCode.GROUP_ID_NOT_FOUND if has_member_epoch else ErrorCode.ILLEGAL_GENERATION
    if is_transactional:
        return group.txn_commit_error(body.member_id, body.group_instance_id, epoch, partitions)
    if not has_member_epoch and _uses_consumer_protocol(group, body.member_id):
        return ErrorCode.UNSUPPORTED_VERSION
    # A client that does not use group membership creates the group with its first commit.
    return group.commit_error(body.member_id, body.group_instance_id, epoch, monotonic_ms(), partitions)


def _uses_consumer_protocol(group: AnyGroup, member_id: str) -> bool:
    is_mixed = not isinstance(group, ClassicGroup)
    return is_mixed and member_id in group.members and group.members[member_id].classic is None


def _offset_error(
    apis: KafkaApis, body: AnyCommit, name: str, asked: OffsetCommitRequestPartition | TxnOffsetCommitRequestPartition
) -> ErrorCode:
    topic = apis.metadata.topics.get(name)
    if topic is None or asked.partition_index not in topic.partitions:
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    epoch, deleted_ms = asked.committed_leader_epoch, apis.metadata.deleted_ms.get(name)
    is_of_deleted_topic = deleted_ms is not None and 0 <= epoch < topic.first_leader_epoch
    if is_of_deleted_topic and (epoch > 0 or _may_have_read_deleted_topic(apis, body, name)):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    too_long = len(asked.committed_metadata or "") > METADATA_LENGTH_MAX
    return ErrorCode.OFFSET_METADATA_TOO_LARGE if too_long else ErrorCode.NONE


def _may_have_read_deleted_topic(apis: KafkaApis, body: AnyCommit, name: str) -> bool:
    """Return True if a commit with leader epoch 0 may hold an offset of the deleted topic `name`.

    The epoch alone proves nothing, because some clients, such as sarama, always send 0. Clients of the consumer
    protocol do not. A member of a classic group is in doubt if its assignment is older than the deletion. That group
    starts a rebalance, after which its members have fetched their positions again and may commit.
    """
    shard = apis.groups.now(body.group_id)
    if isinstance(shard, ErrorCode) or not body.member_id:
        return False
    group = shard.known_group(body.group_id)
    if not isinstance(group, ClassicGroup):
        return _uses_consumer_protocol(group, body.member_id)
    if group.changed_ms > apis.metadata.deleted_ms[name]:
        return False
    group.prepare_rebalance(monotonic_ms())
    apis.groups.process_outputs(shard, group)
    return True


@handles(OFFSET_FETCH)
def offset_fetch(
    apis: KafkaApis, request: Request[OffsetFetchRequest], pending: PendingResponse
) -> Awaitable[None] | None:
    """Respond with the committed offsets, or -1 for a partition that has none.

    With `require_stable`, a partition whose offset is part of an open transaction gets UNSTABLE_OFFSET_COMMIT, and the
    consumer retries (KIP-447).

    A group's error is repeated in each partition, because aiokafka takes a response without partitions for "nothing is
    committed", and resets its position. With `--like-kafka`, the errors that Kafka has too come without partitions.
    """
    results = []
    for group in request.body.all_groups:
        shard = apis.groups.now(group.group_id)
        if isinstance(shard, ErrorCode) or _must_wait(apis, shard, group):
            return _fetch_later(apis, request, pending)
        results.append(_fetch(apis, group, shard, request))
    pending.answer(OffsetFetchResponse.of(results))
    return None


def _must_wait(apis: KafkaApis, shard: GroupMetadataManager, group: OffsetFetchRequestGroup) -> bool:
    names = {topic for topic, _ in _requested_offsets(shard, group)}
    return not (apis.metadata.takes_shortcuts and apis.groups.topics.are_current(names))


async def _fetch_later(apis: KafkaApis, request: Request[OffsetFetchRequest], pending: PendingResponse) -> None:
    """Respond once the groups' shards are loaded, and the topics of their offsets are confirmed."""
    groups: list[OffsetFetchRequestGroup] = request.body.all_groups
    names: set[str] = set()
    timed_out: set[str] = set()
    for group in groups:
        shard = await apis.groups.ready(group.group_id)
        if not isinstance(shard, ErrorCode):
            if request.body.require_stable and await outcome(partial(apis.groups.after_writes, shard)):
                timed_out.add(group.group_id)
            names.update(topic for topic, _ in _requested_offsets(shard, group))
    if not names and not apis.metadata.takes_shortcuts:
        # A fenced broker serves too, and its successor may have the group's first offsets. Any lookup fails without a
        # session, so that the consumer retries instead of starting over.
        names.add(OFFSETS_TOPIC)
    known = await apis.groups.topics.learn(names)
    results = []
    for group in groups:
        # Clients do not expect COORDINATOR_NOT_AVAILABLE here, so Kafka reports a timeout as NOT_COORDINATOR.
        shard = ErrorCode.NOT_COORDINATOR if group.group_id in timed_out else apis.groups.now(group.group_id)
        is_rejected = isinstance(shard, ErrorCode)
        if not is_rejected:
            shard = _shard_after_lookup(apis, group, names) if known else apis.groups.not_ready()
        results.append(result := _fetch(apis, group, shard, request))
        is_error_of_kafka = result.error_code and (is_rejected or not isinstance(shard, ErrorCode))
        if is_error_of_kafka and request.version >= GROUP_ERROR_SINCE and not apis.metadata.takes_shortcuts:
            result.topics = []
    pending.answer(OffsetFetchResponse.of(results))


def _requested_offsets(shard: GroupMetadataManager, group: OffsetFetchRequestGroup) -> dict[PartitionKey, OffsetValue]:
    """Return the group's committed offsets that the request asks for. Some may belong to a deleted topic."""
    offsets = shard.offsets.get(group.group_id, {})
    if group.topics is None:
        return offsets
    requested = ((topic.name, number) for topic in group.topics for number in topic.partition_indexes)
    return {partition: offsets[partition] for partition in requested if partition in offsets}


def _shard_after_lookup(
    apis: KafkaApis, group: OffsetFetchRequestGroup, looked_up: set[str]
) -> GroupMetadataManager | ErrorCode:
    """Return the group's shard, or a retriable error if the topic of a requested offset still needs a lookup.

    Such an offset was loaded or committed while the request waited. Its topic may be new to this broker, not deleted.
    """
    shard = apis.groups.now(group.group_id)
    offsets = {} if isinstance(shard, ErrorCode) else _requested_offsets(shard, group)
    if any(topic not in looked_up and apis.groups.is_lost(topic, offset) for (topic, _), offset in offsets.items()):
        return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    return shard


def _fetch(
    apis: KafkaApis, group: OffsetFetchRequestGroup, shard: GroupMetadataManager | ErrorCode, request: Request
) -> OffsetFetchResponseGroup:
    """Return one group's committed offsets, or its error for the group and for each partition."""
    stored, unstable = {}, set()
    if isinstance(shard, ErrorCode):
        error = shard
    else:
        offsets = _requested_offsets(shard, group)
        stored = {(t, p): offset for (t, p), offset in offsets.items() if not apis.groups.is_lost(t, offset)}
        unstable = shard.unstable(group.group_id) if request.body.require_stable else set()
        error = shard.known_group(group.group_id).fetch_error(group.member_id, group.member_epoch)
    wanted = [(topic.name, topic.partition_indexes) for topic in group.topics or ()]
    if group.topics is None and error is ErrorCode.NONE:
        wanted = [(name, [number for _, number in keys]) for name, keys in groupby(sorted(stored), itemgetter(0))]

    def fetch(topic: str, partition: int) -> OffsetFetchResponsePartition:
        result = OffsetFetchResponsePartition(partition_index=partition, error_code=error)
        committed = stored.get((topic, partition))
        if error is not ErrorCode.NONE:
            return result
        if (topic, partition) in unstable:
            result.error_code = ErrorCode.UNSTABLE_OFFSET_COMMIT
        elif committed is not None:
            result.committed_offset, result.committed_leader_epoch = committed.offset, committed.leader_epoch
            result.metadata = committed.metadata
        elif request.version == 0:
            result.error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION  # how version 0 reports a missing offset
        return result

    topics = [
        OffsetFetchResponseTopic(name=name, partitions=[fetch(name, number) for number in numbers])
        for name, numbers in wanted
    ]
    return OffsetFetchResponseGroup(group_id=group.group_id, topics=topics, error_code=error)


@handles(OFFSET_DELETE)
async def offset_delete(apis: KafkaApis, request: Request[OffsetDeleteRequest], pending: PendingResponse) -> None:
    """Delete a group's offsets for topics that no member subscribes to. The group is kept even if it is empty."""
    body = request.body
    shard = await apis.groups.ready(body.group_id) if body.group_id else ErrorCode.INVALID_GROUP_ID
    error, read = ErrorCode.NONE, set[str]()
    if isinstance(shard, ErrorCode):
        error = shard
    elif (group := shard.groups.get(body.group_id)) is None:
        error = ErrorCode.GROUP_ID_NOT_FOUND
    elif group.members and group.protocol_type != "consumer":
        error = ErrorCode.NON_EMPTY_GROUP
    else:
        read.update(group.subscriptions())
        keys: list[Key] = [
            OffsetKey(group=body.group_id, topic=topic.name, partition=asked.partition_index)
            for topic in body.topics
            for asked in topic.partitions
            if topic.name not in read and asked.partition_index in apis.metadata.partitions_of(topic.name)
        ]
        if keys:
            error = await outcome(partial(apis.groups.remove, shard, keys))

    def result(topic: str, partition: int) -> PartitionOutcome:
        error = ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC if topic in read else ErrorCode.NONE
        if partition not in apis.metadata.partitions_of(topic):
            error = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        return PartitionOutcome(partition_index=partition, error_code=error)

    topics = [
        TopicOutcome(name=t.name, partitions=[result(t.name, p.partition_index) for p in t.partitions])
        for t in body.topics
    ]
    pending.answer(OffsetDeleteResponse(error_code=error, topics=[] if error else topics))
