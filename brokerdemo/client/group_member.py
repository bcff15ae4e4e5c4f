"""A consumer group member: shares a topic's partitions with the other members, and commits its offsets.

It uses the classic protocol and the `range` assignor. After any failure, from a coordinator change to an expired
session, it rejoins and continues from the committed offsets, so delivery is at least once.

Kafka counterpart: ConsumerCoordinator, RangeAssignor.
"""

from collections.abc import Iterable
from typing import Any

import trio

from brokerdemo.client.connection import Connection, ConnectionEnded, Connections
from brokerdemo.client.consumer import Begin, Consumer, Place, Position
from brokerdemo.client.event_loops import Deliver, fetch_all
from brokerdemo.client.partitions import topic_in
from brokerdemo.kafka.api.group_membership import (
    FIND_COORDINATOR,
    HEARTBEAT,
    JOIN_GROUP,
    LEAVE_GROUP,
    SYNC_GROUP,
    FindCoordinatorRequest,
    HeartbeatRequest,
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
    LeaveGroupRequest,
    MemberIdentity,
    SyncGroupRequest,
    SyncGroupRequestAssignment,
    assigned_partitions,
    encode_assignment,
    encode_subscription,
    subscribed_topics,
)
from brokerdemo.kafka.api.group_offsets import (
    OFFSET_COMMIT,
    OFFSET_FETCH,
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError

SESSION_TIMEOUT_MS = 10_000
REBALANCE_TIMEOUT_MS = 60_000
# The interval between heartbeats and commits, and so the longest delay in noticing a rebalance.
INTERVAL_S = 0.5
# After this long without a response, the session may have expired or the coordinator may have moved.
ANSWER_WITHIN_S = SESSION_TIMEOUT_MS / 1000
JOIN_WITHIN_S = REBALANCE_TIMEOUT_MS / 1000 + ANSWER_WITHIN_S
RETRY_S = 0.05
LEAVE_S = 1.0
RANGE = "range"

Committed = dict[tuple[bytes, int], Position]  # by topic id and partition


class GroupMember:
    """Consumes `topic` as a member of `group`. `begin` applies to partitions without a committed offset."""

    def __init__(self, group: str, topic: str, begin: Begin, connections: Connections, nursery: trio.Nursery) -> None:
        self._group = group
        self._topic = topic
        self._begin = begin
        self._connections = connections
        self._to_coordinator = connections.another(nursery)  # a heartbeat does not wait behind a fetch
        self._member_id = ""
        self._generation = -1

    async def run(self, deliver: Deliver, *, to_end: bool) -> None:
        """Deliver records from the assigned partitions until cancelled or, with `to_end`, done. Then leave the group.

        Raise `KafkaError` for an error that is not retriable.
        """
        try:
            while True:
                if await self._run_generation(deliver, to_end=to_end):
                    return
                await trio.sleep(RETRY_S)
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + LEAVE_S):
                await self._leave()

    async def _run_generation(self, deliver: Deliver, *, to_end: bool) -> bool:
        """Join the group and consume until the next rebalance. Return True if everything has been read."""
        try:
            with trio.fail_after(ANSWER_WITHIN_S):
                coordinator = await self._coordinator(self._to_coordinator)
            with trio.fail_after(JOIN_WITHIN_S):
                joined = await self._join(coordinator)
                partitions = await self._sync(coordinator, joined)
                topic = topic_in(await self._connections.metadata(self._topic), self._topic)
                begins = await self._begins(coordinator, partitions)
        except (ConnectionEnded, _RejoinError, trio.TooSlowError):
            return False
        consumer = Consumer(self._topic, begins, to_end=to_end, topic_id=topic.topic_id)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._stay, coordinator, consumer, nursery.cancel_scope)
            await fetch_all(consumer, self._connections, deliver)
            nursery.cancel_scope.cancel()
        return consumer.complete

    def _check(self, code: int) -> None:
        error = ErrorCode(code)  # type: ignore[call-arg]
        if error in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION, ErrorCode.FENCED_INSTANCE_ID):
            self._member_id = ""
        elif error is not ErrorCode.NONE and error is not ErrorCode.REBALANCE_IN_PROGRESS and not error.retriable:
            raise KafkaError(error)
        if error is not ErrorCode.NONE:
            raise _RejoinError

    async def _coordinator(self, connections: Connections) -> Connection:
        connection = await connections.to_any()
        request = FindCoordinatorRequest(key=self._group, coordinator_keys=[self._group])
        response = await connection.request(FIND_COORDINATOR, request)
        found: Any = response.coordinators[0] if response.coordinators else response
        self._check(found.error_code)
        connections.learn_address(found.node_id, (found.host, found.port))  # it may have joined just now
        return await connections.to_broker(found.node_id)

    # --- joining

    async def _join(self, coordinator: Connection) -> JoinGroupResponse:
        subscription = encode_subscription([self._topic])
        while True:
            request = JoinGroupRequest(
                group_id=self._group,
                session_timeout_ms=SESSION_TIMEOUT_MS,
                rebalance_timeout_ms=REBALANCE_TIMEOUT_MS,
                member_id=self._member_id,
                protocol_type="consumer",
                protocols=[JoinGroupRequestProtocol(name=RANGE, metadata=subscription)],
            )
            response = await coordinator.request(JOIN_GROUP, request)
            self._member_id = response.member_id
            if response.error_code != ErrorCode.MEMBER_ID_REQUIRED:
                self._check(response.error_code)
                self._generation = response.generation_id
                return response

    async def _sync(self, coordinator: Connection, joined: JoinGroupResponse) -> list[int]:
        """Send SyncGroup and return this member's partitions. The group leader first computes all assignments."""
        assignments = await self._assign(joined) if joined.leader == self._member_id else []
        request = SyncGroupRequest(
            group_id=self._group,
            generation_id=self._generation,
            member_id=self._member_id,
            protocol_type="consumer",
            protocol_name=RANGE,
            assignments=assignments,
        )
        response = await coordinator.request(SYNC_GROUP, request)
        self._check(response.error_code)
        return [number for topic, number in assigned_partitions(response.assignment) if topic == self._topic]

    async def _assign(self, joined: JoinGroupResponse) -> list[SyncGroupRequestAssignment]:
        wanted: dict[str, list[str]] = {}
        for member in joined.members:
            for topic in subscribed_topics(member.metadata):
                wanted.setdefault(topic, []).append(member.member_id)
        assigned: dict[str, dict[str, list[int]]] = {member.member_id: {} for member in joined.members}
        for topic, members in wanted.items():
            (described,) = (await self._connections.metadata(topic)).topics
            for member_id, partitions in zip(
                sorted(members), ranges(len(described.partitions), len(members)), strict=True
            ):
                assigned[member_id][topic] = list(partitions)
        return [
            SyncGroupRequestAssignment(member_id=member_id, assignment=encode_assignment(topics))
            for member_id, topics in assigned.items()
        ]

    async def _begins(self, coordinator: Connection, partitions: list[int]) -> dict[int, Begin]:
        topics = [OffsetFetchRequestTopic(name=self._topic, partition_indexes=partitions)]
        groups = [OffsetFetchRequestGroup(group_id=self._group, topics=topics)]
        request = OffsetFetchRequest(group_id=self._group, topics=topics, groups=groups, require_stable=True)
        response = await coordinator.request(OFFSET_FETCH, request)
        found: Any = response.groups[0] if response.groups else response
        self._check(found.error_code)
        begins = dict.fromkeys(partitions, self._begin)
        for one in (partition for topic in found.topics for partition in topic.partitions):
            self._check(one.error_code)
            if one.committed_offset >= 0:
                begins[one.partition_index] = Begin(Place.OFFSET, one.committed_offset)
        return begins

    # --- heartbeats and commits

    async def _stay(self, coordinator: Connection, consumer: Consumer, reading: trio.CancelScope) -> None:
        """Send heartbeats and commits until there is a rebalance, then stop the reading and commit once more."""
        committed: Committed = {}
        try:
            while True:
                await trio.sleep(INTERVAL_S)
                if consumer.began_again:
                    # The new topic may have other partitions, and all of its records are new.
                    self._begin = Begin(Place.START)
                    raise _RejoinError
                beat = HeartbeatRequest(group_id=self._group, generation_id=self._generation, member_id=self._member_id)
                with trio.fail_after(ANSWER_WITHIN_S):
                    committed = await self._commit(coordinator, consumer, committed)
                    self._check((await coordinator.request(HEARTBEAT, beat)).error_code)
        except (ConnectionEnded, _RejoinError, trio.TooSlowError):
            reading.cancel()
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + LEAVE_S):
                try:
                    await self._commit(coordinator, consumer, committed)
                except (ConnectionEnded, _RejoinError):
                    pass  # the next generation reads these records again

    async def _commit(self, coordinator: Connection, consumer: Consumer, committed: Committed) -> Committed:
        positions = {(consumer.topic_id, number): position for number, position in consumer.positions.items()}
        changed = [
            OffsetCommitRequestPartition(
                partition_index=number,
                committed_offset=position.offset,
                committed_leader_epoch=position.leader_epoch,
                committed_metadata="",
            )
            for (topic_id, number), position in positions.items()
            if committed.get((topic_id, number)) != position
        ]
        if changed:
            request = OffsetCommitRequest(
                group_id=self._group,
                generation_id_or_member_epoch=self._generation,
                member_id=self._member_id,
                topics=[OffsetCommitRequestTopic(name=self._topic, partitions=changed)],
            )
            for topic in (await coordinator.request(OFFSET_COMMIT, request)).topics:
                for partition in topic.partitions:
                    self._check(partition.error_code)
        return positions

    async def _leave(self) -> None:
        if self._member_id:
            try:
                members = [MemberIdentity(member_id=self._member_id)]
                request = LeaveGroupRequest(group_id=self._group, member_id=self._member_id, members=members)
                # Use the other connection: the coordinator's may be blocked by a waiting JoinGroup.
                await (await self._coordinator(self._connections)).request(LEAVE_GROUP, request)
            except (ConnectionEnded, _RejoinError):
                pass  # the session will expire instead


class _RejoinError(Exception):
    """The member must rejoin, because the group is rebalancing or its coordinator has moved."""


def ranges(partitions: int, members: int) -> Iterable[range]:
    """Yield a range of consecutive partitions for each member. The first members get any remainder."""
    begin = 0
    for number in range(members):
        end = begin + partitions // members + (number < partitions % members)
        yield range(begin, end)
        begin = end
