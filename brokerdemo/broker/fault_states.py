"""Changes the state of a group, a transaction or a partition for a request fault.

An injected error that describes a state must be true, or the client's next request would meet a cluster that Kafka
cannot be in.
"""

from collections.abc import Iterator
from typing import Any

import trio

from brokerdemo.broker.kafka_apis import KafkaApis
from brokerdemo.broker.replica import Replica
from brokerdemo.broker.timers import monotonic_ms, wall_ms
from brokerdemo.client import admin
from brokerdemo.coordinator.group.classic_group import ClassicGroup
from brokerdemo.kafka.api.fetch import FetchPartition, FetchRequest
from brokerdemo.kafka.api.group_membership import MemberIdentity
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.request_faults import REBALANCE_ERRORS, Action, Point
from brokerdemo.kafka.request_log_entry import TopicPartition

ELECTED_WITHIN_S = 5.0
ELECTION_RETRY_S = 0.02


def missing_state(apis: KafkaApis, point: Point, body: Any) -> str:
    """Return the precondition that a fault is missing at this request, or "" if it can be applied."""
    if point.action is Action.EXPEL and not _members(apis, body):
        return "a member of its group"
    if point.error in REBALANCE_ERRORS:
        is_member = body.member_id and _members(apis, body)
        return "" if is_member and isinstance(_group(apis, body), ClassicGroup) else "a member of a classic group"
    if point.action is Action.EXPIRE:
        shard = apis.transactions.now(body.transactional_id)
        transaction = None if isinstance(shard, ErrorCode) else shard.transactions.get(body.transactional_id)
        if transaction is None or not transaction.can_time_out:
            return "an open transaction"
    if point.error == "OFFSET_OUT_OF_RANGE" and not any(_unread(apis, point, body)):
        return "a record at its fetch offset"
    if point.error == "FENCED_LEADER_EPOCH" and not _successors(apis, point, body):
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


def start_rebalance(apis: KafkaApis, body: Any, *, in_new_generation: bool) -> None:
    """Make a classic group rebalance, as if another member had joined."""
    if isinstance(group := _group(apis, body), ClassicGroup):
        group.generation += in_new_generation
        group.prepare_rebalance(monotonic_ms())
        _group_changed(apis, body)


def expire(apis: KafkaApis, transactional_id: str) -> None:
    """Time out an open transaction."""
    shard = apis.transactions.now(transactional_id)
    assert not isinstance(shard, ErrorCode)
    transaction = shard.transactions[transactional_id]
    transaction.time_out(wall_ms())
    apis.transactions.process_outputs(shard, transaction)


def delete_next_record(apis: KafkaApis, point: Point, body: FetchRequest) -> None:
    """Delete the records up to and including the fetch offset, as retention would."""
    for replica, asked in list(_unread(apis, point, body)):
        replica.log.delete_records(asked.fetch_offset + 1)
        apis.replica_manager.notify_followers(replica)


async def elect_followers(apis: KafkaApis, point: Point, body: FetchRequest) -> None:
    """Hand the leadership of the fetched partitions to followers, which increments their leader epochs."""
    successors = _successors(apis, point, body)
    addresses = [(broker.worker.host, broker.worker.port) for broker in apis.metadata.brokers.values()]
    with trio.move_on_after(ELECTED_WITHIN_S):
        async with admin.connected(addresses) as client:
            await client.move(successors)
            while any(not isinstance(apis.led_replica(*partition), ErrorCode) for partition in successors):
                await client.elect(successors)  # this has no effect until the controller has reordered the replicas
                await trio.sleep(ELECTION_RETRY_S)


def topic_name(apis: KafkaApis, topic: Any) -> str:
    """Return the name of a topic that a request identifies by name or by id."""
    name = getattr(topic, "name", None) or getattr(topic, "topic", None)
    return name or apis.metadata.names.get(getattr(topic, "topic_id", b""), "")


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


def _led(apis: KafkaApis, point: Point, body: FetchRequest) -> Iterator[tuple[TopicPartition, Replica, FetchPartition]]:
    for topic in body.topics:
        for asked in topic.partitions if point.concerns(name := topic_name(apis, topic)) else ():
            if not isinstance(replica := apis.led_replica(name, asked.partition), ErrorCode):
                yield (name, asked.partition), replica, asked


def _unread(apis: KafkaApis, point: Point, body: FetchRequest) -> Iterator[tuple[Replica, FetchPartition]]:
    led = _led(apis, point, body)
    return ((replica, asked) for _, replica, asked in led if asked.fetch_offset < replica.partition.high_watermark)


def _successors(apis: KafkaApis, point: Point, body: FetchRequest) -> dict[TopicPartition, list[int] | None]:
    """Return the replicas of each fetched partition that can change its leader, with an in-sync follower first."""
    orders: dict[TopicPartition, list[int] | None] = {}
    for partition, replica, asked in _led(apis, point, body):
        followers = set(replica.partition.isr) - {replica.partition.broker_id}
        if followers and asked.current_leader_epoch >= 0 and (known := apis.metadata.partition(*partition)):
            orders[partition] = sorted(known.replicas, key=followers.__contains__, reverse=True)
    return orders
