"""A consumer group member: shares a topic's partitions with the other members, and commits its offsets.

It uses the classic protocol and the `range` assignor. After any failure, from a coordinator change to an expired
session, it rejoins and continues from the committed offsets, or from its own positions if those are further. Delivery
is at least once: only a partition that moves to another member can repeat records.

Kafka counterpart: ConsumerCoordinator, RangeAssignor.
"""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from itertools import pairwise
from typing import Any

import trio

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
from brokerdemo.kafka.api.metadata import MetadataResponseTopic
from brokerdemo.kafka.client.connection import HANGS_AFTER_S, Connection, ConnectionEnded, Connections
from brokerdemo.kafka.client.consumer import Begin, Consumer, Place, Position, Reset
from brokerdemo.kafka.client.event_loops import Deliver, fetch_all
from brokerdemo.kafka.client.partitions import METADATA_MAX_AGE_S, topic_in
from brokerdemo.kafka.errors import ErrorCode, KafkaError

SESSION_TIMEOUT_MS = 10_000
REBALANCE_TIMEOUT_MS = 60_000
# The interval between heartbeats and commits, and so the longest delay in noticing a rebalance.
INTERVAL_S = 0.5
# After this long without a response, the session may have expired or the coordinator may have moved.
ANSWER_WITHIN_S = SESSION_TIMEOUT_MS / 1000
JOIN_WITHIN_S = REBALANCE_TIMEOUT_MS / 1000 + ANSWER_WITHIN_S
RETRY_S = 0.05
LEAVE_S = 4.0  # for the last commit and LeaveGroup, which may have to wait for a new coordinator
RANGE = "range"

type Positions = dict[tuple[bytes, int], Position]  # by topic id and partition


class GroupMember:
    """Consumes `topic` as a member of `group`. `begin` applies to partitions without a committed offset."""

    def __init__(self, group: str, topic: str, begin: Begin, connections: Connections, nursery: trio.Nursery) -> None:
        self.consumer: Consumer | None = None
        """The consumer of the assigned partitions, or None while the member is joining."""
        self.coordinator_id: int | None = None
        """The broker that coordinates the group, or None until a lookup has found one."""
        self.heartbeat_s = trio.current_time()
        """When the coordinator last confirmed the membership, or else when the member was created."""
        self._group = group
        self._topic = topic
        self._begin = begin
        self._connections = connections
        self._to_coordinator = connections.another(nursery)  # a heartbeat does not wait behind a fetch
        self._member_id = ""
        self._generation = -1
        self._first_seen: MetadataResponseTopic | None = None
        self._partition_counts: dict[str, int] = {}  # of the topics that this member has assigned as group leader
        self._last_positions: Positions = {}
        self._committed: Positions = {}
        self._sent: Positions = {}
        """The positions of the latest commit, which the coordinator may have stored without our knowledge."""

    @property
    def _positions(self) -> Positions:
        if self.consumer is None:
            return self._last_positions
        return {(self.consumer.topic_id, number): position for number, position in self.consumer.positions.items()}

    @property
    def uncommitted(self) -> Positions:
        """The positions that the coordinator has not stored."""
        return {key: position for key, position in self._positions.items() if self._committed.get(key) != position}

    def forget_uncommitted(self) -> None:
        """Commit nothing more, so that the group reads the latest records again. Call this before a cancellation."""
        self.consumer, self._last_positions = None, {}

    async def run(
        self, deliver: Deliver, on_reset: Callable[[Reset], None] = lambda _reset: None, *, to_end: bool
    ) -> None:
        """Deliver records from the assigned partitions until cancelled or, with `to_end`, done. Then leave the group.

        Raise `KafkaError` for an error that is not retriable.
        """

        async def read(coordinator: Connection) -> None:
            consumer = await self._enter_generation(coordinator, to_end=to_end)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._send_heartbeats, coordinator, consumer, nursery.cancel_scope)
                nursery.start_soon(self._watch_partition_counts, nursery.cancel_scope)
                await fetch_all(consumer, self._connections, deliver, on_reset)
                nursery.cancel_scope.cancel()
            if not consumer.complete:
                await self._commit(coordinator)
                raise _RetryError

        try:
            await self._with_coordinator(read)
        finally:
            if self._member_id:
                with trio.CancelScope(shield=True, deadline=trio.current_time() + LEAVE_S):
                    await self._with_coordinator(self._leave)

    def _check(self, code: int) -> None:
        error = ErrorCode(code)  # type: ignore[call-arg]
        if error in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_INSTANCE_ID):
            self._member_id = ""
            raise _RebalanceError
        if error in (ErrorCode.REBALANCE_IN_PROGRESS, ErrorCode.ILLEGAL_GENERATION):
            raise _RebalanceError
        if error is not ErrorCode.NONE:
            raise _RetryError if error.retriable else KafkaError(error)

    # --- following the coordinator

    async def _with_coordinator(self, work: Callable[[Connection], Awaitable[None]]) -> None:
        """Call `work` with a connection to the coordinator, and again whenever it fails or the coordinator moves."""
        is_done = False
        while True:
            async with trio.open_nursery() as nursery:
                with suppress(ConnectionEnded, _RetryError):
                    self.coordinator_id = None
                    broker = self.coordinator_id = await self._find_coordinator()
                    nursery.start_soon(self._watch_coordinator, broker, nursery.cancel_scope)
                    coordinator = await self._to_coordinator.to_broker(broker)
                    try:
                        await work(coordinator)
                        is_done = True
                    finally:
                        self._last_positions, self.consumer = self._positions, None
                        if coordinator.is_busy:  # an abandoned JoinGroup would block all later requests
                            await coordinator.close()
                nursery.cancel_scope.cancel()
            if is_done:
                return
            await trio.sleep(RETRY_S)

    async def _find_coordinator(self) -> int:
        request = FindCoordinatorRequest(key=self._group, coordinator_keys=[self._group])
        response = await self._to_coordinator.ask_any(FIND_COORDINATOR, request)
        coordinator: Any = response.coordinators[0] if response.coordinators else response
        self._check(coordinator.error_code)
        # The broker may have joined just now.
        self._to_coordinator.learn_address(coordinator.node_id, (coordinator.host, coordinator.port))
        return int(coordinator.node_id)

    async def _watch_coordinator(self, broker: int, scope: trio.CancelScope) -> None:
        """Cancel `scope` when a silent coordinator has been replaced. A JoinGroup would wait a minute for it."""
        while True:
            await trio.sleep(INTERVAL_S)
            with suppress(ConnectionEnded, _RetryError):
                if trio.current_time() > self.heartbeat_s + HANGS_AFTER_S and await self._find_coordinator() != broker:
                    scope.cancel()

    # --- joining

    async def _enter_generation(self, coordinator: Connection, *, to_end: bool) -> Consumer:
        """Join the group, and return a consumer for the assigned partitions."""
        joined = await self._join(coordinator)
        partitions = await self._sync(coordinator, joined)
        topic = topic_in(await self._connections.metadata(self._topic), self._topic)
        if partitions and not topic.partitions:
            raise _RetryError
        if topic.partitions:
            self._first_seen = self._first_seen or topic
        self._adopt(await self._fetch_offsets(coordinator, topic.topic_id, partitions))
        begins = {number: self._begin_of(topic.topic_id, number) for number in partitions}
        # Until here, the old generation keeps the old positions from being committed for another member's partitions.
        self._generation, self.heartbeat_s = joined.generation_id, trio.current_time()
        self.consumer = Consumer(self._topic, begins, to_end=to_end, topic_id=topic.topic_id)
        return self.consumer

    def _adopt(self, stored: Positions) -> None:
        """Accept the group's offsets, and forget our own position wherever somebody else has changed them.

        Example: while this process is suspended, its session expires and the user runs `groups reset-offsets`.
        Elsewhere our position stands, so that records whose commit has failed are not delivered again.
        """
        self._last_positions = {
            key: position
            for key, position in self._last_positions.items()
            if stored.get(key) in (self._committed.get(key), self._sent.get(key, self._committed.get(key)))
        }
        self._committed, self._sent = stored, {}

    def _begin_of(self, topic_id: bytes, partition: int) -> Begin:
        key = (topic_id, partition)
        if (position := (self._committed | self._last_positions).get(key)) is not None:
            return Begin(Place.OFFSET, *position)
        first = self._first_seen
        existed = first is not None and first.topic_id == topic_id and partition < len(first.partitions)
        return self._begin if existed else Begin(Place.START)  # even with `--from end`, all of its records are new

    async def _watch_partition_counts(self, reading: trio.CancelScope) -> None:
        """As the group leader, stop the reading when partitions were added. Rejoining then starts a rebalance."""
        while self._partition_counts:
            await trio.sleep(METADATA_MAX_AGE_S)
            with suppress(ConnectionEnded):
                for topic, count in self._partition_counts.items():
                    if len(topic_in(await self._connections.metadata(topic), topic).partitions) > count:
                        reading.cancel()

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
            response = await coordinator.request(JOIN_GROUP, request, timeout_s=JOIN_WITHIN_S)
            self._member_id = response.member_id or self._member_id
            if response.error_code != ErrorCode.MEMBER_ID_REQUIRED:
                self._check(response.error_code)
                return response

    async def _sync(self, coordinator: Connection, joined: JoinGroupResponse) -> list[int]:
        """Send SyncGroup and return this member's partitions. The group leader first computes all assignments."""
        self._partition_counts = {}
        assignments = await self._assign(joined) if joined.leader == self._member_id else []
        request = SyncGroupRequest(
            group_id=self._group,
            generation_id=joined.generation_id,
            member_id=self._member_id,
            protocol_type="consumer",
            protocol_name=RANGE,
            assignments=assignments,
        )
        response = await coordinator.request(SYNC_GROUP, request, timeout_s=JOIN_WITHIN_S)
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
            self._partition_counts[topic] = len(described.partitions)
            for member_id, partitions in zip(
                sorted(members), ranges(len(described.partitions), len(members)), strict=True
            ):
                assigned[member_id][topic] = list(partitions)
        return [
            SyncGroupRequestAssignment(member_id=member_id, assignment=encode_assignment(topics))
            for member_id, topics in assigned.items()
        ]

    async def _fetch_offsets(self, coordinator: Connection, topic_id: bytes, partitions: list[int]) -> Positions:
        topics = [OffsetFetchRequestTopic(name=self._topic, partition_indexes=partitions)]
        groups = [OffsetFetchRequestGroup(group_id=self._group, topics=topics)]
        request = OffsetFetchRequest(group_id=self._group, topics=topics, groups=groups, require_stable=True)
        response = await coordinator.request(OFFSET_FETCH, request, timeout_s=ANSWER_WITHIN_S)
        offsets: Any = response.groups[0] if response.groups else response
        self._check(offsets.error_code)
        committed: Positions = {}
        for result in (partition for topic in offsets.topics for partition in topic.partitions):
            self._check(result.error_code)
            if result.committed_offset >= 0:
                committed[topic_id, result.partition_index] = Position(
                    result.committed_offset, result.committed_leader_epoch
                )
        return committed

    # --- heartbeats and commits

    async def _send_heartbeats(self, coordinator: Connection, consumer: Consumer, reading: trio.CancelScope) -> None:
        """Send heartbeats and commits until the member has to rejoin, and then stop the reading."""
        beat = HeartbeatRequest(group_id=self._group, generation_id=self._generation, member_id=self._member_id)
        with suppress(ConnectionEnded, _RetryError):
            while not consumer.began_again:  # a recreated topic may have other partitions
                await trio.sleep(INTERVAL_S)
                await self._commit(coordinator)
                self._check((await coordinator.request(HEARTBEAT, beat, timeout_s=ANSWER_WITHIN_S)).error_code)
                self.heartbeat_s = trio.current_time()
        reading.cancel()

    async def _commit(self, coordinator: Connection) -> None:
        positions = self._sent = self.uncommitted
        changed = [
            OffsetCommitRequestPartition(
                partition_index=number,
                committed_offset=position.offset,
                committed_leader_epoch=position.leader_epoch,
                committed_metadata="",
            )
            for (_, number), position in positions.items()
        ]
        if changed:
            request = OffsetCommitRequest(
                group_id=self._group,
                generation_id_or_member_epoch=self._generation,
                member_id=self._member_id,
                topics=[OffsetCommitRequestTopic(name=self._topic, partitions=changed)],
            )
            for topic in (await coordinator.request(OFFSET_COMMIT, request, timeout_s=ANSWER_WITHIN_S)).topics:
                for partition in topic.partitions:
                    self._check(partition.error_code)
        self._committed |= positions

    async def _leave(self, coordinator: Connection) -> None:
        with suppress(_RebalanceError):  # the next generation reads these records again
            await self._commit(coordinator)
        members = [MemberIdentity(member_id=self._member_id)]
        request = LeaveGroupRequest(group_id=self._group, member_id=self._member_id, members=members)
        with suppress(_RebalanceError):
            self._check((await coordinator.request(LEAVE_GROUP, request)).error_code)


class _RetryError(Exception):
    """A request has failed with a retriable error. The coordinator may have moved."""


class _RebalanceError(_RetryError):
    """The member's generation has ended, so it must rejoin."""


def ranges(partitions: int, members: int) -> Iterable[range]:
    """Yield a range of consecutive partitions for each member. The first members get any remainder."""
    share, remainder = divmod(partitions, members)
    starts = [number * share + min(number, remainder) for number in range(members + 1)]
    for begin, end in pairwise(starts):
        yield range(begin, end)
