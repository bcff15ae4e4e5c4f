"""An admin client for consumer groups, partitions, reassignments and leader elections.

Each method retries after retriable errors, and raises `KafkaError` with the broker's message if it fails.
Kafka counterpart: KafkaAdminClient.
"""

from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, TypeVar

import trio

from brokerdemo.client.connection import Address, Connection, ConnectionEnded, Connections
from brokerdemo.internal_topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC
from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.group_membership import (
    FIND_COORDINATOR,
    GROUP,
    LEAVE_GROUP,
    TRANSACTION,
    FindCoordinatorRequest,
    LeaveGroupRequest,
    MemberIdentity,
    assigned_partitions,
)
from brokerdemo.kafka.api.group_offsets import (
    OFFSET_COMMIT,
    OFFSET_FETCH,
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
)
from brokerdemo.kafka.api.groups import (
    CONSUMER_GROUP_DESCRIBE,
    DELETE_GROUPS,
    DESCRIBE_GROUPS,
    LIST_GROUPS,
    ConsumerGroupDescribeRequest,
    DeleteGroupsRequest,
    DescribedAssignment,
    DescribeGroupsRequest,
    ListedGroup,
    ListGroupsRequest,
)
from brokerdemo.kafka.api.list_offsets import LIST_OFFSETS, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from brokerdemo.kafka.api.metadata import MetadataResponse, MetadataResponsePartition
from brokerdemo.kafka.api.reassignments import (
    ALTER_PARTITION_REASSIGNMENTS,
    ELECT_LEADERS,
    LIST_PARTITION_REASSIGNMENTS,
    PREFERRED,
    UNCLEAN,
    AlterPartitionReassignmentsRequest,
    ElectLeadersRequest,
    ListPartitionReassignmentsRequest,
    OngoingPartitionReassignment,
    ReassignablePartition,
    ReassignableTopic,
    TopicPartitions,
)
from brokerdemo.kafka.api.topics import CREATE_PARTITIONS, CreatePartitionsRequest, CreatePartitionsTopic
from brokerdemo.kafka.api.transactions import (
    DESCRIBE_TRANSACTIONS,
    INIT_PRODUCER_ID,
    DescribeTransactionsRequest,
    InitProducerIdRequest,
)
from brokerdemo.kafka.client_ids import ADMIN_CLIENT_ID
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.topic_partition import PartitionKey

T = TypeVar("T")

PATIENCE_S = 10.0
ANSWER_WITHIN_S = 3.0
SOON_S = 1.0
RETRY_S = 0.05
CHANGED_TIMEOUT_MS = 30_000
CHANGED_WITHIN_S = 35.0  # longer than the timeout in the request
ANY_MEMBER = ""


@dataclass(frozen=True, slots=True)
class Member:
    """A member of a consumer group and its assigned partitions.

    `epoch` and `target` (the target assignment) are set only in groups that use the consumer protocol.
    """

    member_id: str
    client_id: str
    host: str
    partitions: list[PartitionKey]
    epoch: int | None = None
    target: list[PartitionKey] | None = None


@dataclass(frozen=True, slots=True)
class GroupDescription:
    """A group's state, members and committed offsets. `epoch` is None for a classic group."""

    state: str
    protocol: str
    members: list[Member]
    offsets: dict[PartitionKey, int] = field(default_factory=dict)
    epoch: int | None = None


@asynccontextmanager
async def connected(bootstrap: Iterable[Address]) -> AsyncIterator["AdminClient"]:
    """Yield an `AdminClient` that connects to the plaintext ports of the `bootstrap` brokers."""
    async with trio.open_nursery() as nursery:
        yield AdminClient(Connections(bootstrap, ADMIN_CLIENT_ID, nursery))
        nursery.cancel_scope.cancel()


class AdminClient:
    """Sends admin requests to a brokerdemo or Apache Kafka cluster."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections

    async def _patiently(self, attempt: Callable[[], Awaitable[T]], answer_within_s: float = ANSWER_WITHIN_S) -> T:
        """Await `attempt`, retrying for up to `PATIENCE_S` after lost connections, timeouts and retriable errors."""
        until = trio.current_time() + PATIENCE_S
        while True:
            try:
                with trio.fail_after(answer_within_s):
                    return await attempt()
            except (ConnectionEnded, trio.TooSlowError):
                if trio.current_time() > until:
                    raise KafkaError(ErrorCode.BROKER_NOT_AVAILABLE, "no broker answers") from None
            except KafkaError as error:
                lasting = not error.retriable or error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                if lasting or trio.current_time() > until:
                    raise
            await trio.sleep(RETRY_S)

    async def _ask_any(self, api: Api[Any, Any], request: object, answer_within_s: float = ANSWER_WITHIN_S) -> Any:
        async def ask() -> Any:
            return await (await self._connections.to_any()).request(api, request)

        return await self._patiently(ask, answer_within_s)

    # --- topics

    async def cluster(self) -> tuple[MetadataResponse, dict[PartitionKey, MetadataResponsePartition]]:
        """Return the cluster's Metadata response, and its partitions indexed by (topic, partition)."""

        async def ask() -> MetadataResponse:
            return await self._connections.metadata(None)

        found = await self._patiently(ask)
        return found, {(str(t.name), p.partition_index): p for t in found.topics for p in t.partitions}

    async def create_partitions(self, topic: str, count: int) -> None:
        """Increase the topic's partition count to `count`."""
        wanted = CreatePartitionsTopic(name=topic, count=count, assignments=None)
        request = CreatePartitionsRequest(topics=[wanted], timeout_ms=CHANGED_TIMEOUT_MS, validate_only=False)
        (result,) = (await self._ask_any(CREATE_PARTITIONS, request, CHANGED_WITHIN_S)).results
        _check(result.error_code, result.error_message)

    async def offsets(self, timestamps: Mapping[PartitionKey, int]) -> dict[PartitionKey, int]:
        """Return each partition's offset for a timestamp in ms, EARLIEST or LATEST; -1 if there is no such record."""

        async def ask() -> dict[PartitionKey, int]:
            _, partitions = await self.cluster()
            by_leader: dict[int, dict[str, list[ListOffsetsPartition]]] = defaultdict(lambda: defaultdict(list))
            for (topic, number), timestamp in timestamps.items():
                if (topic, number) not in partitions:
                    raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no partition {topic}/{number}")
                asked = ListOffsetsPartition(partition_index=number, timestamp=timestamp)
                by_leader[partitions[topic, number].leader_id][topic].append(asked)
            found: dict[PartitionKey, int] = {}
            for leader, topics in by_leader.items():
                request = ListOffsetsRequest(topics=[ListOffsetsTopic(name=t, partitions=p) for t, p in topics.items()])
                response = await (await self._connections.to_broker(leader)).request(LIST_OFFSETS, request)
                for one in response.topics:
                    for partition in one.partitions:
                        _check(partition.error_code)
                        found[one.name, partition.partition_index] = partition.offset
            return found

        return await self._patiently(ask)

    # --- replicas and leaders

    async def ask(
        self,
        api: Api[Any, Any],
        request: object,
        results: Callable[[Any], Iterable[Any]] = lambda response: [response],
        answer_within_s: float = ANSWER_WITHIN_S,
        *,
        broker: int | None = None,
    ) -> Any:
        """Send a request to the controller, or to `broker`, and return the response.

        `results` extracts the parts of the response whose `error_code` and `error_message` are checked.
        """

        async def ask() -> Any:
            metadata, _ = await self.cluster()
            asked = metadata.controller_id if broker is None else broker
            if asked not in {one.node_id for one in metadata.brokers}:
                raise KafkaError(ErrorCode.BROKER_NOT_AVAILABLE, f"there is no live broker {asked}")
            response = await (await self._connections.to_broker(asked)).request(api, request)
            for result in results(response):
                _check(result.error_code, result.error_message)
            return response

        return await self._patiently(ask, answer_within_s)

    async def move(self, replicas: Mapping[PartitionKey, list[int] | None]) -> dict[PartitionKey, KafkaError]:
        """Start reassigning partitions to the given replicas; None cancels. Return the errors of those that failed."""
        topics: dict[str, list[ReassignablePartition]] = defaultdict(list)
        for (topic, number), wanted in replicas.items():
            topics[topic].append(ReassignablePartition(partition_index=number, replicas=wanted))
        request = AlterPartitionReassignmentsRequest(
            topics=[ReassignableTopic(name=name, partitions=partitions) for name, partitions in topics.items()]
        )

        response = await self.ask(ALTER_PARTITION_REASSIGNMENTS, request)
        return {
            (topic.name, one.partition_index): _error(one.error_code, one.error_message)
            for topic in response.responses
            for one in topic.partitions
            if one.error_code
        }

    async def moving(self) -> dict[PartitionKey, OngoingPartitionReassignment]:
        """Return the reassignments in progress, by partition."""
        response = await self.ask(LIST_PARTITION_REASSIGNMENTS, ListPartitionReassignmentsRequest())
        return {(topic.name, one.partition_index): one for topic in response.topics for one in topic.partitions}

    async def elect(
        self, partitions: Iterable[PartitionKey] | None, *, unclean: bool = False
    ) -> dict[PartitionKey, KafkaError | None]:
        """Run preferred or `unclean` leader elections, and return each partition's error or None.

        If `partitions` is None, elect a leader for every partition that needs one.
        """
        topics: dict[str, list[int]] = defaultdict(list)
        for topic, number in partitions or ():
            topics[topic].append(number)
        wanted = [TopicPartitions(topic=topic, partitions=numbers) for topic, numbers in topics.items()]
        request = ElectLeadersRequest(
            election_type=UNCLEAN if unclean else PREFERRED,
            topic_partitions=None if partitions is None else wanted,
            timeout_ms=CHANGED_TIMEOUT_MS,
        )
        response = await self._ask_any(ELECT_LEADERS, request, CHANGED_WITHIN_S)
        _check(response.error_code)
        return {
            (topic.topic, one.partition_id): _error(one.error_code, one.error_message) if one.error_code else None
            for topic in response.replica_election_results
            for one in topic.partition_result
        }

    # --- consumer groups

    async def groups(self) -> list[ListedGroup]:
        """Return the groups of all coordinators, sorted by group id."""
        metadata, _ = await self.cluster()
        found: dict[str, ListedGroup] = {}
        for broker in metadata.brokers:
            try:
                connection = await self._connections.to_broker(broker.node_id)
            except ConnectionEnded:
                continue  # it has died, and its groups have other coordinators

            async def ask(connection: Connection = connection) -> list[ListedGroup]:
                response = await connection.request(LIST_GROUPS, ListGroupsRequest())
                _check(response.error_code)
                return response.groups

            found |= {group.group_id: group for group in await self._patiently(ask)}
        return [found[name] for name in sorted(found)]

    async def _ask_coordinator(self, group: str, ask: Callable[[Any], Awaitable[T]], key_type: int = GROUP) -> T:
        """Call `ask` with a connection to the coordinator of `group`, retrying if the coordinator moves."""

        async def attempt() -> T:
            coordinator = await self.find_coordinator(group, key_type)
            await self.cluster()  # for the address
            return await ask(await self._connections.to_broker(coordinator))

        return await self._patiently(attempt)

    async def find_coordinator(self, name: str, key_type: int) -> int:
        """Return the id of the broker that coordinates a group or a transactional id."""
        asked = FindCoordinatorRequest(key=name, key_type=key_type, coordinator_keys=[name])
        found = await self._ask_any(FIND_COORDINATOR, asked)
        (coordinator,) = found.coordinators or [found]
        _check(coordinator.error_code, coordinator.error_message)
        return int(coordinator.node_id)

    async def coordinator(self, name: str) -> int | None:
        """Return the broker id that coordinates the group or, failing that, the transactional id `name`.

        Return None if neither exists. A coordinator that does not respond is assumed to know the name.
        """
        _, partitions = await self.cluster()
        topics = {topic for topic, _ in partitions}  # FindCoordinator would create a missing internal topic
        if OFFSETS_TOPIC in topics:

            async def ask() -> int | None:
                broker = await self.find_coordinator(name, GROUP)
                knows_it = True
                with trio.move_on_after(SOON_S), suppress(ConnectionEnded):
                    knows_it = await _describe(await self._connections.to_broker(broker), name) is not None
                return broker if knows_it else None

            found = await self._patiently(ask)
            if found is not None:
                return found
        if TRANSACTIONS_TOPIC in topics:
            broker = await self.find_coordinator(name, TRANSACTION)
            asked = DescribeTransactionsRequest(transactional_ids=[name])
            answer = await self._answer_of(broker, DESCRIBE_TRANSACTIONS, asked)
            if answer is None or answer.transaction_states[0].error_code != ErrorCode.TRANSACTIONAL_ID_NOT_FOUND:
                return broker
        return None

    async def _answer_of(self, broker: int, api: Api[Any, Any], request: object) -> Any:
        """Send a request to one broker and return its response, or None if there is none within `SOON_S`."""
        with trio.move_on_after(SOON_S), suppress(ConnectionEnded):
            return await (await self._connections.to_broker(broker)).request(api, request)
        return None

    async def group(self, name: str) -> GroupDescription:
        """Describe a group and its committed offsets.

        Raise `KafkaError` with GROUP_ID_NOT_FOUND if it does not exist.
        """

        async def ask(coordinator: Any) -> GroupDescription:
            group = await _describe(coordinator, name)
            if group is None:
                raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"there is no group {name}")
            wanted = OffsetFetchRequestGroup(group_id=name, topics=None)
            response = await coordinator.request(
                OFFSET_FETCH, OffsetFetchRequest(group_id=name, topics=None, groups=[wanted])
            )
            offsets = response.groups[0] if response.groups else response
            _check(offsets.error_code)
            found = {(t.name, p.partition_index): p.committed_offset for t in offsets.topics for p in t.partitions}
            return replace(group, offsets=found)

        return await self._ask_coordinator(name, ask)

    async def commit(self, group: str, offsets: Mapping[PartitionKey, int]) -> None:
        """Commit offsets for an empty group. Raise `KafkaError` with UNKNOWN_MEMBER_ID if it has members."""
        topics: dict[str, list[OffsetCommitRequestPartition]] = defaultdict(list)
        for (topic, number), offset in offsets.items():
            topics[topic].append(
                OffsetCommitRequestPartition(partition_index=number, committed_offset=offset, committed_metadata="")
            )
        request = OffsetCommitRequest(
            group_id=group,
            member_id=ANY_MEMBER,
            topics=[OffsetCommitRequestTopic(name=name, partitions=partitions) for name, partitions in topics.items()],
        )

        async def ask(coordinator: Any) -> None:
            for topic in (await coordinator.request(OFFSET_COMMIT, request)).topics:
                for partition in topic.partitions:
                    _check(partition.error_code)

        await self._ask_coordinator(group, ask)

    async def remove_group(self, name: str) -> None:
        """Delete a group and its offsets, after removing its members. Running members may then recreate it."""

        async def ask(coordinator: Any) -> None:
            await _remove_members(coordinator, name)
            (deleted,) = (await coordinator.request(DELETE_GROUPS, DeleteGroupsRequest(groups_names=[name]))).results
            if deleted.error_code != ErrorCode.GROUP_ID_NOT_FOUND:
                _check(deleted.error_code)

        await self._ask_coordinator(name, ask)

    async def remove_members(self, name: str, only: Collection[str] | None = None) -> None:
        """Remove all members from a group, or `only` those with these ids, as session timeouts would."""
        await self._ask_coordinator(name, lambda coordinator: _remove_members(coordinator, name, only))

    async def fence_producer(self, transactional_id: str) -> tuple[int, int]:
        """Abort the open transaction of a transactional id, and fence its producer. Return the new id and epoch."""

        async def ask(coordinator: Any) -> tuple[int, int]:
            request = InitProducerIdRequest(
                transactional_id=transactional_id, transaction_timeout_ms=CHANGED_TIMEOUT_MS
            )
            response = await coordinator.request(INIT_PRODUCER_ID, request)
            _check(response.error_code)
            return response.producer_id, response.producer_epoch

        return await self._ask_coordinator(transactional_id, ask, TRANSACTION)

    async def create_internal_topics(self) -> None:
        """Make the brokers create both coordinators' topics now, instead of on first use."""
        for key_type in (GROUP, TRANSACTION):
            await self._patiently(partial(self.find_coordinator, ADMIN_CLIENT_ID, key_type))


async def _remove_members(coordinator: Connection, name: str, only: Collection[str] | None = None) -> None:
    group = await _describe(coordinator, name)
    ids = [one.member_id for one in (group.members if group else ())]
    if members := [MemberIdentity(member_id=one) for one in ids if only is None or one in only]:
        _check((await coordinator.request(LEAVE_GROUP, LeaveGroupRequest(group_id=name, members=members))).error_code)


async def _describe(coordinator: Connection, name: str) -> GroupDescription | None:
    """Describe a group of either protocol, without its offsets. Return None if it does not exist."""
    if CONSUMER_GROUP_DESCRIBE.key in coordinator.versions:
        asked = ConsumerGroupDescribeRequest(group_ids=[name])
        (group,) = (await coordinator.request(CONSUMER_GROUP_DESCRIBE, asked)).groups
        if not group.error_code:
            members = [
                Member(
                    m.member_id,
                    m.client_id,
                    m.client_host,
                    _parts(m.assignment),
                    m.member_epoch,
                    _parts(m.target_assignment),
                )
                for m in group.members
            ]
            return GroupDescription(group.group_state, group.assignor_name, members, epoch=group.group_epoch)
        # Apache Kafka may know the request without offering the protocol.
        if group.error_code not in (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNSUPPORTED_VERSION):
            _check(group.error_code, group.error_message)
    (classic,) = (await coordinator.request(DESCRIBE_GROUPS, DescribeGroupsRequest(groups=[name]))).groups
    if classic.group_state == "Dead":
        return None
    _check(classic.error_code, classic.error_message)
    members = [
        Member(one.member_id, one.client_id, one.client_host, assigned_partitions(one.member_assignment))
        for one in classic.members
    ]
    return GroupDescription(classic.group_state, classic.protocol_data, members)


def _parts(assignment: DescribedAssignment) -> list[PartitionKey]:
    return [(topic.topic_name, number) for topic in assignment.topic_partitions for number in topic.partitions]


def _error(code: int, message: str | None) -> KafkaError:
    return KafkaError(ErrorCode(code), message or "")  # type: ignore[call-arg]


def _check(code: int, message: str | None = None) -> None:
    if code:
        raise _error(code, message)
