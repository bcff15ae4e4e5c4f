"""Members of a consumer group, with the classic protocol and with the consumer protocol of KIP-848."""

import uuid

from brokerdemo.kafka.api import group_membership as membership
from brokerdemo.kafka.api import group_offsets as offsets
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import Record
from tests.simulation.checks.committed_log import name_of
from tests.simulation.system.kernel import kernel

from .client import Client, Coordinator, Leader
from .ledger import Ledger
from .offsets import commit_request, fetch_and_check_offset
from .reading import fetch

# A static member gets the last two while its previous process, or a delayed request of its own, holds its instance id.
LOST_MEMBERSHIP = (
    ErrorCode.UNKNOWN_MEMBER_ID,
    ErrorCode.GROUP_ID_NOT_FOUND,
    ErrorCode.FENCED_MEMBER_EPOCH,
    ErrorCode.FENCED_INSTANCE_ID,
    ErrorCode.UNRELEASED_INSTANCE_ID,
)
STALE_GENERATION = (ErrorCode.REBALANCE_IN_PROGRESS, ErrorCode.ILLEGAL_GENERATION, ErrorCode.STALE_MEMBER_EPOCH)
GROUP_ERRORS = (*LOST_MEMBERSHIP, *STALE_GENERATION)


class Member:
    """A member that subscribes to one topic. `positions` has the next offset of the partitions that it has begun.

    A static member has an `instance_id`.
    """

    def __init__(self, client: Client, ledger: Ledger, group: str, topic: str, instance_id: str | None) -> None:
        self.instance_id = instance_id
        self.client = client
        self.ledger = ledger
        self.group = group
        self.topic = topic
        self.coordinator = Coordinator(membership.GROUP, group)
        self.member_id = ""
        self.generation = 0
        self.partitions: list[int] = []
        self.positions: dict[int, int] = {}
        self.timeout_ms = int(2000 * client.cluster.parameters.session_s)
        self._has_read = False

    async def poll(self) -> None:
        """Send a heartbeat, and join the group if necessary. Afterwards, `partitions` is the current assignment."""
        raise NotImplementedError

    async def stays_in_group(self) -> bool:
        """Send a heartbeat if the cluster is degraded, because the work between two polls can then outlast the session.

        Return False if the assignment has changed.
        """
        before = self.generation, self.partitions
        if self.ledger.is_degraded:
            await self.poll()
        return (self.generation, self.partitions) == before

    def assign(self, generation: int, partitions: list[int]) -> None:
        if (generation, partitions) != (self.generation, self.partitions):
            kernel.note(self.client.name, f"has {partitions} in generation {generation}")
            self.generation, self.partitions, self.positions = generation, partitions, {}

    async def leave(self) -> None:
        """Leave the group without waiting for a response. The next `poll` joins it again."""
        raise NotImplementedError

    async def read(self, number: int, max_bytes: int = 2000) -> tuple[list[Record], int]:
        """Fetch the next committed records of a partition. Return them, and the position after them."""
        where = Leader(self.topic, number)
        if number not in self.positions:
            self.positions[number] = max(0, await fetch_and_check_offset(self.client, self.ledger, self.group, where))
        start = self.positions[number]
        records, position = await fetch(self.client, where, start, max_bytes=max_bytes)
        self._has_read |= position != start
        return records, position

    async def think(self) -> None:
        """Pause between two polls, unless the producers have finished and the member is still catching up."""
        has_read, self._has_read = self._has_read, False
        if self.ledger.is_writing and kernel.random.random() < 0.03:
            await self.leave()
        if self.ledger.is_writing or not has_read:
            await self.client.think()


class ClassicMember(Member):
    async def leave(self) -> None:
        identity = membership.MemberIdentity(member_id=self.member_id, group_instance_id=self.instance_id)
        request = membership.LeaveGroupRequest(group_id=self.group, members=[identity])
        if self.member_id:
            await self.client.attempt(self.coordinator, membership.LEAVE_GROUP, request)
        self.member_id = ""
        self.assign(0, [])

    async def poll(self) -> None:
        try:
            if self.generation > 0:
                request = membership.HeartbeatRequest(
                    group_id=self.group,
                    generation_id=self.generation,
                    member_id=self.member_id,
                    group_instance_id=self.instance_id,
                )
                await self.client.call(self.coordinator, membership.HEARTBEAT, request)
            else:
                await self._join()
        except KafkaError as error:
            if error.code not in GROUP_ERRORS:
                raise
            if error.code in LOST_MEMBERSHIP:
                self.member_id = ""
            self.assign(0, [])

    async def _join(self) -> None:
        protocol = membership.JoinGroupRequestProtocol(
            name="roundrobin", metadata=membership.encode_subscription([self.topic])
        )
        request = membership.JoinGroupRequest(
            group_id=self.group,
            session_timeout_ms=self.timeout_ms,
            rebalance_timeout_ms=self.timeout_ms,
            member_id=self.member_id,
            group_instance_id=self.instance_id,
            protocol_type="consumer",
            protocols=[protocol],
        )
        accept = [ErrorCode.MEMBER_ID_REQUIRED]
        joined = await self.client.call(self.coordinator, membership.JOIN_GROUP, request, accept=accept)
        self.member_id = joined.member_id
        if joined.error_code:
            await self._join()
            return
        numbers = range(self.client.cluster.parameters.partitions[self.topic])
        assignments = [
            membership.SyncGroupRequestAssignment(
                member_id=member.member_id,
                assignment=membership.encode_assignment({self.topic: list(numbers[index :: len(joined.members)])}),
            )
            for index, member in enumerate(joined.members)
        ]
        request = membership.SyncGroupRequest(
            group_id=self.group,
            generation_id=joined.generation_id,
            member_id=self.member_id,
            group_instance_id=self.instance_id,
            assignments=assignments,
        )
        synced = await self.client.call(self.coordinator, membership.SYNC_GROUP, request)
        self.assign(joined.generation_id, [number for _, number in membership.assigned_partitions(synced.assignment)])


class ConsumerProtocolMember(Member):
    async def leave(self) -> None:
        epoch = membership.LEAVE if self.instance_id is None else membership.LEAVE_FOR_A_WHILE
        request = membership.ConsumerGroupHeartbeatRequest(
            group_id=self.group, member_id=self.member_id, member_epoch=epoch, instance_id=self.instance_id
        )
        await self.client.attempt(self.coordinator, membership.CONSUMER_GROUP_HEARTBEAT, request)
        self.member_id = ""
        self.assign(membership.JOIN, [])

    async def poll(self) -> None:
        self.member_id = self.member_id or str(uuid.uuid4())
        topic_id, _ = self.client.cluster.stored.key_of(self.topic, 0)
        owned = [membership.TopicPartitions(topic_id=topic_id, partitions=self.partitions)] if self.partitions else []
        request = membership.ConsumerGroupHeartbeatRequest(
            group_id=self.group,
            member_id=self.member_id,
            member_epoch=self.generation,
            instance_id=self.instance_id,
            rebalance_timeout_ms=self.timeout_ms,
            subscribed_topic_names=[self.topic],
            topic_partitions=owned,
        )
        response = await self.client.call(
            self.coordinator, membership.CONSUMER_GROUP_HEARTBEAT, request, accept=LOST_MEMBERSHIP
        )
        if response.error_code:
            self.assign(membership.JOIN, [])
        elif response.assignment is None:
            self.assign(response.member_epoch, self.partitions)
        else:
            assigned = [number for topic in response.assignment.topic_partitions for number in topic.partitions]
            self.assign(response.member_epoch, sorted(assigned))


async def consume(member: Member) -> None:
    """Read the assigned partitions and commit their offsets, until cancelled."""
    while True:
        await member.poll()
        heartbeat_due_s = kernel.now + member.timeout_ms / 2000
        for number in member.partitions:
            records, position = await member.read(number)
            member.ledger.consumed[Leader(member.topic, number)].update(map(name_of, records))
            if kernel.now > heartbeat_due_s and not await member.stays_in_group():
                break
            if position != member.positions[number]:
                await _commit(member, number, position)
        await member.think()


async def _commit(member: Member, number: int, position: int) -> None:
    acknowledge = member.ledger.begin_commit(member.group, Leader(member.topic, number), position)
    lost_responses = member.client.lost_responses
    request = commit_request(member.group, Leader(member.topic, number), position, member.generation, member.member_id)
    response = await member.client.call(member.coordinator, offsets.OFFSET_COMMIT, request, accept=GROUP_ERRORS)
    if member.client.lost_responses > lost_responses:
        member.ledger.begin_commit(member.group, Leader(member.topic, number), position)  # it may still arrive
    if response.topics[0].partitions[0].error_code:
        del member.positions[number]
    else:
        member.positions[number] = position
        acknowledge()
