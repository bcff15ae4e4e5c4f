"""Changes the state of a group, a transaction or a partition for a request fault.

An injected error that describes a state must be true, or the client's next request would meet a cluster that Kafka
cannot be in.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import trio

from brokerdemo.broker.core.coordinator.group.classic_group import ClassicGroup, ClassicState
from brokerdemo.broker.core.coordinator.group.consumer_group import ConsumerGroup
from brokerdemo.broker.core.coordinator.transaction import TransactionStateManager
from brokerdemo.broker.core.replication.partition import Role
from brokerdemo.broker.membership.registration import OUTCOME_UNKNOWN
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.replication.replica_selector import serves_as_follower
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.broker.serving.request_handlers.reassignments import request_elections
from brokerdemo.broker.settings.definitions import CLEANUP_POLICY
from brokerdemo.broker.timers import monotonic_ms, wall_ms
from brokerdemo.broker.znodes import ElectionRequest
from brokerdemo.common.internal_topics import INTERNAL_TOPICS
from brokerdemo.kafka.api.fetch import FetchPartition, FetchRequest
from brokerdemo.kafka.api.group_membership import MemberIdentity
from brokerdemo.kafka.api.group_offsets import OffsetFetchRequest
from brokerdemo.kafka.api.topics import DELETE_RECORDS, DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.request_faults import EXPIRED_ID, IMPLICIT_ADDS, REBALANCE_ERRORS, STALE_EPOCH, Action, Point

ELECTED_WITHIN_S = 5.0
DELETED_WITHIN_MS = 5_000
COMPLETING_REBALANCE_MS = 1_000
"""How long a group stays in CompletingRebalance after an injected error has said so."""


def missing_state(apis: KafkaApis, point: Point, body: Any) -> str:
    """Return the precondition that a fault is missing at this request, or "" if it can be applied."""
    if point.action is Action.EXPEL and not _members(apis, body):
        return "a member of its group"
    if point.error in REBALANCE_ERRORS:
        group = _group(apis, body)
        if not isinstance(group, ClassicGroup) or body.member_id not in group.members:
            return "a member of a classic group"
        if _needs_completing_rebalance(point) and group.state is ClassicState.PREPARING_REBALANCE:
            return "a group that is not preparing a rebalance, during which Kafka accepts commits"
    if point.error == STALE_EPOCH:
        group = _group(apis, sender := _sender(body))
        member = group.members.get(sender.member_id) if isinstance(group, ConsumerGroup) else None
        if member is None or member.classic is not None:
            return "a member with group.protocol=consumer"
    if point.action is Action.EXPIRE and point.request not in IMPLICIT_ADDS:
        shard = apis.transactions.now(body.transactional_id)
        transaction = None if isinstance(shard, ErrorCode) else shard.transactions.get(body.transactional_id)
        if transaction is None or not transaction.can_time_out:
            return "an open transaction"
    if point.error == EXPIRED_ID:
        shard = apis.transactions.now(body.transactional_id)
        transaction = None if isinstance(shard, ErrorCode) else shard.transactions.get(body.transactional_id)
        if transaction is None or transaction.is_open:
            return "a producer without an open transaction"
    if point.error == "OFFSET_OUT_OF_RANGE" and not any(_unread(apis, point, body)):
        return "a record at its fetch offset"
    if point.error == "FENCED_LEADER_EPOCH" and not _transferable(apis, point, body):
        return "a leader epoch, and a follower that is in sync"
    if point.error == "UNSTABLE_OFFSET_COMMIT" and not body.require_stable:
        return "a consumer that asks for stable offsets"
    if point.request == "Metadata" and point.error and body.topics == []:
        return "a topic"
    return ""


def expel(apis: KafkaApis, body: Any) -> None:
    """Remove members from their group, as a session timeout would."""
    if (group := _group(apis, body)) is not None:
        for member_id in _members(apis, body):
            group.leave(MemberIdentity(member_id=member_id), monotonic_ms())
        _group_changed(apis, body)


def start_rebalance(apis: KafkaApis, point: Point, body: Any) -> None:
    """Put a classic group into the phase of a rebalance in which Kafka responds with the point's error."""
    group = _group(apis, body)
    if not isinstance(group, ClassicGroup):
        return
    if _needs_completing_rebalance(point):
        group.reopen_rebalance(monotonic_ms() + COMPLETING_REBALANCE_MS)
    else:
        if point.error == "ILLEGAL_GENERATION":
            group.outdate(body.member_id)
        group.prepare_rebalance(monotonic_ms())
    _group_changed(apis, body)


def bump_group_epoch(apis: KafkaApis, body: Any) -> None:
    """Give the sender's group a new epoch, which the sender gets with its next heartbeat."""
    if isinstance(group := _group(apis, sender := _sender(body)), ConsumerGroup):
        group.bump_epoch()
        _group_changed(apis, sender)


def _sender(body: Any) -> Any:
    """Return the part of an OffsetCommit or OffsetFetch request that has the group id and the member id."""
    return body.all_groups[0] if isinstance(body, OffsetFetchRequest) and body.all_groups else body


def _needs_completing_rebalance(point: Point) -> bool:
    return (point.request, point.error) == ("OffsetCommit", "REBALANCE_IN_PROGRESS")


def expire(apis: KafkaApis, transactional_id: str) -> None:
    """Time out an open transaction."""
    shard = apis.transactions.now(transactional_id)
    assert not isinstance(shard, ErrorCode)
    transaction = shard.transactions[transactional_id]
    transaction.time_out(wall_ms(), apis.transactions.version, apis.transactions.data_loss(transactional_id))
    apis.transactions.process_outputs(shard, transaction)


def expire_id(apis: KafkaApis, transactional_id: str, respond: Callable[[ErrorCode], None]) -> None:
    """Forget a transactional id, as after a quiet week. Then call `respond` with the error that its producer gets."""

    def forget(shard: TransactionStateManager) -> None:
        transaction = shard.transaction(transactional_id)
        transaction.expire(lambda error, _producer: respond(error), wall_ms())
        apis.transactions.process_outputs(shard, transaction)

    apis.transactions.when_ready(transactional_id, forget, respond)


async def delete_next_record(apis: KafkaApis, point: Point, body: FetchRequest) -> None:
    """Delete the records up to and including the fetch offset, as retention would."""
    for replica, asked in list(_unread(apis, point, body)):
        if replica.partition.role is Role.LEADER:
            apis.replica_manager.delete_records(replica, asked.fetch_offset + 1)
            apis.replica_manager.notify_followers(replica)
            continue
        # The consumer would find the record at the leader, which responds once its followers have deleted it too.
        partition = DeleteRecordsPartition(partition_index=replica.number, offset=asked.fetch_offset + 1)
        topic = DeleteRecordsTopic(name=replica.topic, partitions=[partition])
        request = DeleteRecordsRequest(topics=[topic], timeout_ms=DELETED_WITHIN_MS)
        await apis.broker_requests.ask_leader(replica.partition.leader, [replica.where], DELETE_RECORDS, request)


async def elect_followers(apis: KafkaApis, point: Point, body: FetchRequest) -> None:
    """Hand the leadership of the fetched partitions to followers, which increments their leader epochs."""
    old_leaders = {replica: replica.partition.leader for replica in _transferable(apis, point, body)}

    def have_resigned() -> bool:
        return all(replica.partition.leader != leader for replica, leader in old_leaders.items())

    with trio.move_on_after(ELECTED_WITHIN_S), suppress(KafkaError, *OUTCOME_UNKNOWN):
        for resigning in sorted(set(old_leaders.values())):
            partitions = frozenset(replica.where for replica, leader in old_leaders.items() if leader == resigning)
            await request_elections(apis, ElectionRequest(partitions, resigning=resigning))
        await apis.metadata.until(have_resigned, ELECTED_WITHIN_S)


def _group(apis: KafkaApis, body: Any) -> Any:
    shard = apis.groups.now(body.group_id)
    return None if isinstance(shard, ErrorCode) else shard.groups.get(body.group_id)


def _group_changed(apis: KafkaApis, body: Any) -> None:
    shard = apis.groups.now(body.group_id)
    assert not isinstance(shard, ErrorCode)
    apis.groups.process_outputs(shard, shard.groups[body.group_id])


def _members(apis: KafkaApis, body: Any) -> list[str]:
    """Return the group member that sent the request, or all members if the request has no member id."""
    group = _group(apis, body)
    return [member for member in (group.members if group else ()) if body.member_id in ("", member)]


def _served(apis: KafkaApis, point: Point, body: FetchRequest) -> Iterator[tuple[Replica, FetchPartition]]:
    """Yield the selected partitions that this broker serves to the consumer, as their leader or as a follower."""
    may_follow = bool(body.rack_id) and apis.replica_manager.followers_serve and apis.may_serve()
    for topic in body.topics:
        name = topic.topic or apis.metadata.names.get(topic.topic_id, "")
        for asked in topic.partitions if point.concerns(name) else ():
            replica = apis.replica_manager.replicas.get((name, asked.partition))
            leads = not isinstance(apis.led_replica(name, asked.partition), ErrorCode)
            if replica is not None and (leads or (may_follow and serves_as_follower(replica))):
                yield replica, asked


def _unread(apis: KafkaApis, point: Point, body: FetchRequest) -> Iterator[tuple[Replica, FetchPartition]]:
    """Yield the partitions whose next record may be deleted. Those of the coordinators are no client's to delete."""
    for replica, asked in _served(apis, point, body):
        # A follower has to send DeleteRecords, which the leader rejects for a topic that is only compacted.
        is_leader = replica.partition.role is Role.LEADER
        may_delete = is_leader or "delete" in apis.live.present.get(CLEANUP_POLICY, replica.topic)
        has_record = asked.fetch_offset < replica.partition.high_watermark
        if may_delete and has_record and replica.topic not in INTERNAL_TOPICS:
            yield replica, asked


def _transferable(apis: KafkaApis, point: Point, body: FetchRequest) -> list[Replica]:
    """Return the partitions that are fetched with a leader epoch, and have an in-sync follower that could lead."""
    return [
        replica
        for replica, asked in _served(apis, point, body)
        if len(replica.partition.isr) > 1 and asked.current_leader_epoch >= 0
    ]
