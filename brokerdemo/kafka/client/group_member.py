"""A consumer group member: shares a topic's partitions with the other members, and commits its offsets.

It uses the classic protocol and the `range` assignor. It keeps reading while it looks for a new coordinator, for up to
a session timeout. After a rebalance or an expired session, it rejoins and continues from the committed offsets, or from
its own positions if those are further. Delivery is at least once: only a partition that moves can repeat records.

Kafka counterpart: ConsumerCoordinator, RangeAssignor.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator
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
from brokerdemo.kafka.client.connection import Connection, ConnectionEnded, Connections
from brokerdemo.kafka.client.consumer import Begin, Consumer, Place, Position, Reset
from brokerdemo.kafka.client.event_loops import Deliver, fetch_all
from brokerdemo.kafka.client.partitions import topic_in
from brokerdemo.kafka.client.timings import QUICK, Timings
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import Record

SESSION_TIMEOUT_MS = round(QUICK.session_s * 1000)
LEAVE_S = 4.0  # for the last commit and LeaveGroup, which may have to wait for a new coordinator
RANGE = "range"

type Positions = dict[tuple[bytes, int], Position]  # by topic id and partition


class GroupMember:
    """Consumes `topic` as a member of `group`. `begin` applies to partitions without a committed offset."""

    def __init__(
        self,
        group: str,
        topic: str,
        begin: Begin,
        connections: Connections,
        nursery: trio.Nursery,
        timings: Timings = QUICK,
    ) -> None:
        self.consumer: Consumer | None = None
        """The consumer of the assigned partitions, or None while the member is joining."""
        self.partitions: list[int] = []
        """The partitions that `consumer` reads."""
        self.coordinator_id: int | None = None
        """The broker that coordinates the group, or None until a lookup has found one."""
        self.heartbeat_s = trio.current_time()
        """When the coordinator last confirmed the membership, or else when the member was created."""
        self._group = group
        self._topic = topic
        self._begin = begin
        self._timings = timings
        self._join_within_s = timings.rebalance_s + timings.session_s
        self._to_end = False
        self._fetching = trio.CancelScope()
        self._next_commit_s = 0.0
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
        topic_id = self.consumer.topic_id
        earlier = {key: position for key, position in self._last_positions.items() if key[0] == topic_id}
        return earlier | {(topic_id, number): position for number, position in self.consumer.positions.items()}

    @property
    def uncommitted(self) -> Positions:
        """The positions that the coordinator has not stored."""
        return {key: position for key, position in self._positions.items() if self._committed.get(key) != position}

    def forget_uncommitted(self) -> None:
        """Commit nothing more, so that the group reads the latest records again. Call this before a cancellation."""
        self.consumer, self._last_positions = None, {}

    async def run(
        self,
        deliver: Deliver,
        on_reset: Callable[[Reset], None] = lambda _reset: None,
        *,
        to_end: bool,
        leaves: bool = True,
    ) -> None:
        """Deliver records from the assigned partitions until cancelled or, with `to_end`, done. Then leave the group.

        With `leaves=False` it ends as a crash does, without a last commit. Raise `KafkaError` for an error that is not
        retriable.
        """
        self._to_end = to_end
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._with_coordinator, self._take_part)
                await self._fetch(deliver, on_reset)
                nursery.cancel_scope.cancel()
        finally:
            self._stop_reading()
            if self._member_id and leaves:
                with trio.CancelScope(shield=True, deadline=trio.current_time() + LEAVE_S):
                    await self._with_coordinator(self._leave)

    async def _fetch(self, deliver: Deliver, on_reset: Callable[[Reset], None]) -> None:
        """Run one `consumer` after the other, until one is complete."""

        def deliver_if_current(broker: int, records: Iterator[tuple[int, Record]]) -> None:
            if not self._fetching.cancel_called:  # a response can arrive just before the cancellation takes effect
                deliver(broker, records)

        while True:
            with trio.CancelScope() as self._fetching:
                if self.consumer is None:
                    await trio.sleep_forever()
                await fetch_all(self.consumer, self._connections, deliver_if_current, on_reset)
                if not self._fetching.cancel_called:
                    return

    def _stop_reading(self) -> None:
        self._last_positions, self.consumer, self.partitions = self._positions, None, []
        self._fetching.cancel()

    def _read(self, topic_id: bytes, partitions: list[int]) -> None:
        """Read these partitions from now on."""
        self._stop_reading()
        begins = {number: self._begin_of(topic_id, number) for number in partitions}
        self.consumer = Consumer(self._topic, begins, to_end=self._to_end, topic_id=topic_id, timings=self._timings)
        self.partitions = partitions

    def _check(self, code: int) -> None:
        error = ErrorCode(code)  # type: ignore[call-arg]
        if error in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_INSTANCE_ID, ErrorCode.GROUP_ID_NOT_FOUND):
            self._member_id = ""
            raise _RebalanceError
        if error in (ErrorCode.REBALANCE_IN_PROGRESS, ErrorCode.ILLEGAL_GENERATION, ErrorCode.FENCED_MEMBER_EPOCH):
            raise _RebalanceError
        if error is not ErrorCode.NONE:
            raise _RetryError if error.retriable or error is ErrorCode.STALE_MEMBER_EPOCH else KafkaError(error)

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
                        if coordinator.is_busy:  # an abandoned JoinGroup would block all later requests
                            await coordinator.close()
                nursery.cancel_scope.cancel()
            if is_done:
                return
            if trio.current_time() >= self.heartbeat_s + self._timings.session_s:
                self._stop_reading()  # another member may have these partitions by now
            await trio.sleep(self._timings.retry_s)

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
            await trio.sleep(self._timings.heartbeat_s)
            is_silent = trio.current_time() > self.heartbeat_s + self._timings.heartbeat_s + self._timings.hang_s
            with suppress(ConnectionEnded, _RetryError):
                if is_silent and await self._find_coordinator() != broker:
                    scope.cancel()

    # --- joining

    async def _take_part(self, coordinator: Connection) -> None:
        """Join the group unless this member has its partitions, and stay in it. Raise `_RetryError` to join again."""
        with suppress(_RebalanceError):
            if self.consumer is None:
                await self._enter_generation(coordinator)
                self.heartbeat_s = trio.current_time()
                self._next_commit_s = self.heartbeat_s + self._timings.commit_s
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch_partition_counts)
                failure = await self._send_heartbeats(coordinator)
                nursery.cancel_scope.cancel()
            if failure:
                raise failure
        self._stop_reading()
        await self._commit(coordinator)
        raise _RetryError

    async def _enter_generation(self, coordinator: Connection) -> None:
        """Join the group, and begin to read the assigned partitions."""
        joined = await self._join(coordinator)
        await self._take_over(coordinator, await self._sync(coordinator, joined))
        # Until here, the old generation keeps the old positions from being committed for another member's partitions.
        self._generation = joined.generation_id

    async def _take_over(self, coordinator: Connection, partitions: list[int]) -> None:
        """Read the committed offsets of these partitions, and then these partitions and no others."""
        topic = topic_in(await self._connections.metadata(self._topic), self._topic)
        if partitions and not topic.partitions:
            raise _RetryError
        if topic.partitions:
            self._first_seen = self._first_seen or topic
        stored = await self._fetch_offsets(coordinator, topic.topic_id, partitions)
        self._stop_reading()
        self._adopt(stored)
        self._last_positions = {key: it for key, it in self._last_positions.items() if key[1] in partitions}
        self._read(topic.topic_id, partitions)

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

    async def _watch_partition_counts(self) -> None:
        """As the group leader, stop the reading when partitions were added. Rejoining then starts a rebalance."""
        while self._partition_counts:
            await trio.sleep(self._timings.metadata_age_s)
            with suppress(ConnectionEnded):
                for topic, count in self._partition_counts.items():
                    if len(topic_in(await self._connections.metadata(topic), topic).partitions) > count:
                        self._stop_reading()

    async def _join(self, coordinator: Connection) -> JoinGroupResponse:
        subscription = encode_subscription([self._topic])
        while True:
            request = JoinGroupRequest(
                group_id=self._group,
                session_timeout_ms=round(self._timings.session_s * 1000),
                rebalance_timeout_ms=round(self._timings.rebalance_s * 1000),
                member_id=self._member_id,
                protocol_type="consumer",
                protocols=[JoinGroupRequestProtocol(name=RANGE, metadata=subscription)],
            )
            response = await coordinator.request(JOIN_GROUP, request, timeout_s=self._join_within_s)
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
        response = await coordinator.request(SYNC_GROUP, request, timeout_s=self._join_within_s)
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
        response = await coordinator.request(OFFSET_FETCH, request, timeout_s=self._timings.session_s)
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

    async def _send_heartbeats(self, coordinator: Connection) -> Exception | None:
        """Send heartbeats and commits until the member has to rejoin, or one fails. Return the error, if any."""
        next_heartbeat_s = trio.current_time()
        try:
            # A recreated topic may have other partitions.
            while self.consumer is not None and not self.consumer.began_again:
                if trio.current_time() >= next_heartbeat_s:
                    interval_s = await self._send_heartbeat(coordinator)
                    self.heartbeat_s = trio.current_time()
                    next_heartbeat_s = self.heartbeat_s + interval_s
                if trio.current_time() >= self._next_commit_s:
                    self._next_commit_s = trio.current_time() + self._timings.commit_s
                    await self._commit(coordinator)
                await trio.sleep_until(min(next_heartbeat_s, self._next_commit_s))
        except (ConnectionEnded, _RetryError) as error:
            return error  # the caller's nursery would wrap it in a group
        return None

    async def _send_heartbeat(self, coordinator: Connection) -> float:
        """Send one heartbeat, and return the time until the next."""
        request = HeartbeatRequest(group_id=self._group, generation_id=self._generation, member_id=self._member_id)
        self._check((await coordinator.request(HEARTBEAT, request, timeout_s=self._timings.session_s)).error_code)
        return self._timings.heartbeat_s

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
            for topic in (await coordinator.request(OFFSET_COMMIT, request, timeout_s=self._timings.session_s)).topics:
                for partition in topic.partitions:
                    self._check(partition.error_code)
        self._committed |= positions

    async def _leave(self, coordinator: Connection) -> None:
        with suppress(_RebalanceError):  # the next generation reads these records again
            await self._commit(coordinator)
        with suppress(_RebalanceError):
            self._check(await self._send_leave(coordinator))

    async def _send_leave(self, coordinator: Connection) -> int:
        members = [MemberIdentity(member_id=self._member_id)]
        request = LeaveGroupRequest(group_id=self._group, member_id=self._member_id, members=members)
        return (await coordinator.request(LEAVE_GROUP, request)).error_code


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
