"""An admin client for topics, settings, reassignments, leader elections and consumer groups.

Each method retries after retriable errors, and raises `KafkaError` with the broker's message if it fails.
Kafka counterpart: KafkaAdminClient.
"""

from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, NamedTuple

import trio

from brokerdemo.common.internal_topics import DRILL_GROUP, OFFSETS_TOPIC, TRANSACTIONS_TOPIC
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.configs import (
    DESCRIBE_CONFIGS,
    INCREMENTAL_ALTER_CONFIGS,
    ConfigChange,
    ConfigChanges,
    ConfigOperation,
    ConfigResource,
    ConfigSource,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    IncrementalAlterConfigsRequest,
)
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
from brokerdemo.kafka.api.metadata import (
    METADATA,
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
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
from brokerdemo.kafka.api.topics import (
    CREATE_PARTITIONS,
    CREATE_TOPICS,
    DELETE_TOPICS,
    CreatableTopic,
    CreatableTopicConfig,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
    CreateTopicsRequest,
    DeleteTopicsRequest,
    DeleteTopicState,
)
from brokerdemo.kafka.api.transactions import (
    DESCRIBE_TRANSACTIONS,
    INIT_PRODUCER_ID,
    DescribeTransactionsRequest,
    InitProducerIdRequest,
)
from brokerdemo.kafka.client.connection import PLAIN_PORT, Address, Connection, ConnectionEnded, Connections
from brokerdemo.kafka.client.security_settings import Login
from brokerdemo.kafka.client_ids import ADMIN_CLIENT_ID
from brokerdemo.kafka.errors import ErrorCode, KafkaError

PATIENCE_S = 10.0
ANSWER_WITHIN_S = 3.0
SOON_S = 1.0
RETRY_S = 0.05
CHANGED_TIMEOUT_MS = 30_000
CHANGED_WITHIN_S = 35.0  # longer than the timeout in the request
MOVE_PER_TOPIC_S = 0.05  # our brokers write the topics of a reassignment one by one
DELETE_GROUP_ATTEMPTS = 10  # a running consumer may join between the removal of the members and the deletion
ANY_MEMBER = ""
NO_BROKER = "no broker answers"
_SCOPES = {
    "cluster": (ConfigResource.BROKER, ConfigSource.ALL_BROKERS),  # Kafka's name for it is the broker ""
    "broker": (ConfigResource.BROKER, ConfigSource.BROKER),
    "topic": (ConfigResource.TOPIC, ConfigSource.TOPIC),
    "group": (ConfigResource.GROUP, ConfigSource.GROUP),
}
"""For each kind of scope, Kafka's resource type, and the source of the settings that are set in that scope."""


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


@dataclass(frozen=True, slots=True)
class GroupListing:
    """The groups that the brokers have listed, sorted by group id."""

    groups: list[ListedGroup]
    incomplete: str | None = None
    """Why the cluster may have further groups, such as "broker 2 does not respond"."""
    only_of: frozenset[int] | None = None
    """The brokers that were asked, if the client cannot see whether any other broker is needed as a coordinator."""


class Unavailable(NamedTuple):
    """The reason why a partition's offset could not be read."""

    why: str
    code: ErrorCode = ErrorCode.BROKER_NOT_AVAILABLE


class _NoResponseError(Exception):
    """The broker that must serve a request is missing or silent. The message says which."""


@dataclass(slots=True, eq=False)
class _Wait:
    since_s: float
    why: str = "the brokers have not responded yet"


@asynccontextmanager
async def connected(bootstrap: Iterable[Address], login: Login = PLAIN_PORT) -> AsyncIterator[AdminClient]:
    """Yield an `AdminClient` whose connections are closed when the block exits."""
    async with trio.open_nursery() as nursery:
        yield AdminClient(Connections(bootstrap, ADMIN_CLIENT_ID, nursery, login))
        nursery.cancel_scope.cancel()


class AdminClient:
    """Sends admin requests to a brokerdemo or Apache Kafka cluster."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._waits: list[_Wait] = []

    def waiting_for(self, longer_than_s: float) -> list[str]:
        """Return the last failure of the innermost call that has been running for longer than this, if any."""
        return [wait.why for wait in self._waits if trio.current_time() > wait.since_s + longer_than_s][-1:]

    async def _retrying[T](self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Await `attempt`, retrying for up to `PATIENCE_S` after `_NoResponseError` and retriable errors."""
        self._waits.append(wait := _Wait(trio.current_time()))
        try:
            while True:
                try:
                    return await attempt()
                except _NoResponseError as error:
                    login_failure = isinstance(error.__cause__, ConnectionEnded) and self._connections.login_failure()
                    failure = KafkaError(ErrorCode.BROKER_NOT_AVAILABLE, login_failure or str(error))
                except KafkaError as error:
                    if not error.retriable or error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                        raise
                    failure = error
                if trio.current_time() > wait.since_s + PATIENCE_S:
                    raise failure
                wait.why = str(failure)
                await trio.sleep(RETRY_S)
        finally:
            self._waits.remove(wait)

    @asynccontextmanager
    async def _to_broker(self, broker: int | None, within_s: float = ANSWER_WITHIN_S) -> AsyncIterator[Connection]:
        """Yield the connection to a broker, or for None to the one that has responded last.

        Raise `_NoResponseError` if the connection ends, or the block takes too long.
        """
        silent = NO_BROKER if broker is None else f"broker {broker} does not respond"
        with _expecting_response(silent):
            connection = await (self._connections.to_any() if broker is None else self._connections.to_broker(broker))
        try:
            with _expecting_response(silent, within_s):
                yield connection
        except _NoResponseError:
            await connection.close()  # a retry would wait behind this request
            raise

    async def ask(
        self,
        api: Api[Any, Any],
        request: object,
        results: Callable[[Any], Iterable[Any]] = lambda response: [response],
        answer_within_s: float = ANSWER_WITHIN_S,
        *,
        broker: int | None = None,
    ) -> Any:
        """Send a request to `broker`, or else to one that has just responded, and return the response.

        With ZooKeeper, Kafka's brokers do not forward admin requests, so after NOT_CONTROLLER the controller is asked.
        `results` extracts the parts of the response whose `error_code` is checked.
        """
        needs_controller = False

        async def ask() -> Any:
            nonlocal needs_controller
            metadata = await self._brokers()
            asked = metadata.controller_id if needs_controller else broker
            if asked is not None and asked not in {broker.node_id for broker in metadata.brokers}:
                if needs_controller:
                    raise _NoResponseError("there is no controller")
                raise KafkaError(ErrorCode.BROKER_NOT_AVAILABLE, f"there is no live broker {asked}")
            async with self._to_broker(asked, answer_within_s) as connection:
                response = await connection.request(api, request)
            for result in results(response):
                needs_controller |= broker is None and result.error_code == ErrorCode.NOT_CONTROLLER
                _check(result.error_code, getattr(result, "error_message", None))
            return response

        return await self._retrying(ask)

    async def _ask_any[T](self, api: Api[Any, T], request: object) -> T:
        """Return the first response from any broker. Raise `_NoResponseError` if none responds in time."""
        with _expecting_response(NO_BROKER):
            return await self._connections.ask_any(api, request)

    async def _brokers(self) -> MetadataResponse:
        """Return a Metadata response without topics, and learn the brokers' addresses from it."""
        metadata = await self._ask_any(METADATA, MetadataRequest(topics=[]))
        self._connections.learn(metadata)
        return metadata

    # --- topics

    async def cluster(self) -> tuple[MetadataResponse, dict[PartitionKey, MetadataResponsePartition]]:
        """Return the cluster's Metadata response, and its partitions indexed by (topic, partition)."""
        return await self._retrying(self._cluster)

    async def _cluster(self) -> tuple[MetadataResponse, dict[PartitionKey, MetadataResponsePartition]]:
        metadata = await self._metadata_of(None)
        return metadata, {(str(t.name), p.partition_index): p for t in metadata.topics for p in t.partitions}

    async def _metadata_of(self, topic: str | None) -> MetadataResponse:
        with _expecting_response(NO_BROKER):
            return await self._connections.metadata(topic)

    async def is_forbidden(self, topic: str) -> bool:
        """Return True if the client may not describe a topic. Kafka then does not reveal whether it exists."""
        metadata = await self._retrying(partial(self._metadata_of, topic))
        return any(topic.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED for topic in metadata.topics)

    async def described_topics(self, names: Collection[str]) -> list[MetadataResponseTopic]:
        """Return the metadata of these topics, with the operations that the client is authorized for. Create none."""
        topics = [MetadataRequestTopic(name=name) for name in sorted(names)]
        request = MetadataRequest(
            topics=topics, allow_auto_topic_creation=False, include_topic_authorized_operations=True
        )
        return list((await self.ask(METADATA, request, lambda _: ())).topics) if topics else []

    async def topic_ids(self) -> dict[str, bytes]:
        """Return the id of each topic, which tells it from an earlier topic with the same name."""
        return {str(topic.name): topic.topic_id for topic in (await self.cluster())[0].topics}

    async def create_topic(
        self, name: str, partitions: int, rf: int, config: Mapping[str, str], *, validate_only: bool = False
    ) -> None:
        """Create a topic. Its partitions may have no leaders yet when this returns."""
        configs = [CreatableTopicConfig(name=key, value=value) for key, value in config.items()]
        topic = CreatableTopic(
            name=name, num_partitions=partitions, replication_factor=rf, assignments=[], configs=configs
        )
        request = CreateTopicsRequest(topics=[topic], timeout_ms=CHANGED_TIMEOUT_MS, validate_only=validate_only)
        await self.ask(CREATE_TOPICS, request, lambda response: response.topics, CHANGED_WITHIN_S)

    async def create_partitions(self, topic: str, count: int) -> None:
        """Increase the topic's partition count to `count`."""
        wanted = CreatePartitionsTopic(name=topic, count=count, assignments=None)
        request = CreatePartitionsRequest(topics=[wanted], timeout_ms=CHANGED_TIMEOUT_MS, validate_only=False)
        await self.ask(CREATE_PARTITIONS, request, lambda response: response.results, CHANGED_WITHIN_S)

    async def delete_topic(self, name: str) -> None:
        """Delete a topic, and wait until the metadata no longer has it. A client may create it again at once."""
        topic_id = (await self.topic_ids()).get(name)
        states = [DeleteTopicState(name=name)]
        request = DeleteTopicsRequest(topics=states, topic_names=[name], timeout_ms=CHANGED_TIMEOUT_MS)
        await self.ask(DELETE_TOPICS, request, lambda response: response.responses, CHANGED_WITHIN_S)

        async def check_deleted() -> None:
            if (name, topic_id) in (await self.topic_ids()).items():
                raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, "the brokers still list the topic")

        await self._retrying(check_deleted)

    async def offsets(self, timestamps: Mapping[PartitionKey, int]) -> dict[PartitionKey, int]:
        """Return each partition's offset for a timestamp in ms, EARLIEST or LATEST; -1 if there is no such record."""

        async def ask() -> dict[PartitionKey, int]:
            offsets: dict[PartitionKey, int] = {}
            for partition, offset in (await self._list_offsets(timestamps)).items():
                if isinstance(offset, Unavailable):
                    is_silent = offset.code is ErrorCode.BROKER_NOT_AVAILABLE
                    raise _NoResponseError(offset.why) if is_silent else KafkaError(offset.code, offset.why)
                offsets[partition] = offset
            return offsets

        return await self._retrying(ask)

    async def available_offsets(
        self, timestamps: Mapping[PartitionKey, int], patience_s: float = SOON_S
    ) -> dict[PartitionKey, int | Unavailable]:
        """Return offsets as `offsets` does, but retry only briefly, and then return a partial result."""
        until_s = trio.current_time() + patience_s
        while True:
            is_last = trio.current_time() >= until_s
            offsets = await self._retrying(partial(self._list_offsets, timestamps))
            if is_last or not any(isinstance(offset, Unavailable) for offset in offsets.values()):
                return offsets
            await trio.sleep(RETRY_S)

    async def _list_offsets(self, timestamps: Mapping[PartitionKey, int]) -> dict[PartitionKey, int | Unavailable]:
        _, partitions = await self._cluster()
        offsets: dict[PartitionKey, int | Unavailable] = {}
        by_leader: dict[int, dict[str, list[ListOffsetsPartition]]] = defaultdict(lambda: defaultdict(list))
        for (topic, number), timestamp in timestamps.items():
            if (topic, number) not in partitions:
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no partition {topic}/{number}")
            if (leader := partitions[topic, number].leader_id) < 0:
                offsets[topic, number] = Unavailable(f"{topic}/{number} is offline")
            else:
                offsets[topic, number] = Unavailable(f"broker {leader} does not respond")  # until it does
                by_leader[leader][topic].append(ListOffsetsPartition(partition_index=number, timestamp=timestamp))

        async def ask(leader: int) -> None:
            topics = [ListOffsetsTopic(name=name, partitions=asked) for name, asked in by_leader[leader].items()]
            with suppress(_NoResponseError):
                async with self._to_broker(leader) as connection:
                    response = await connection.request(LIST_OFFSETS, ListOffsetsRequest(topics=topics))
                partitions = [(topic.name, partition) for topic in response.topics for partition in topic.partitions]
                for name, partition in partitions:
                    offsets[name, partition.partition_index] = partition.offset
                    if partition.error_code:
                        error = _error(partition.error_code, None)
                        reason = f"broker {leader} answers {error.code.name}"
                        offsets[name, partition.partition_index] = Unavailable(reason, error.code)

        async with trio.open_nursery() as nursery:
            for leader in by_leader:
                nursery.start_soon(ask, leader)
        return offsets

    # --- settings. A scope is `cluster`, `broker:ID`, `topic:NAME` or `group:ID`.

    async def settings(self, scope: str, broker: int | None = None) -> list[DescribeConfigsResourceResult]:
        """Describe the settings of a scope, as `broker` or else any broker knows them.

        For `cluster`, Kafka lists only those that are set.
        """
        kind, _, name = scope.partition(":")
        asked = DescribeConfigsResource(resource_type=_SCOPES[kind][0], resource_name=name, configuration_keys=None)
        request = DescribeConfigsRequest(resources=[asked], include_synonyms=True, include_documentation=True)
        broker = _owner_of(scope) if broker is None else broker
        response = await self.ask(DESCRIBE_CONFIGS, request, lambda response: response.results, broker=broker)
        return list(response.results[0].configs)

    async def own_settings(self, scope: str, broker: int | None = None) -> dict[str, str | None]:
        """Return the settings of a scope, without inherited ones. Kafka hides secret and unknown ones, as None."""
        _, source = _SCOPES[scope.partition(":")[0]]
        entries = await self.settings(scope, broker)
        return {entry.name: entry.value for entry in entries if entry.config_source == source}

    async def topic_setting(self, topics: Collection[str], key: str, *, only_own: bool = False) -> dict[str, str]:
        """Return the effective value of one setting, for each of these topics that the client may describe.

        With `only_own`, omit the topics that inherit it.
        """
        resources = [
            DescribeConfigsResource(resource_type=ConfigResource.TOPIC, resource_name=topic, configuration_keys=[key])
            for topic in topics
        ]
        response = await self.ask(DESCRIBE_CONFIGS, DescribeConfigsRequest(resources=resources), lambda _: ())
        return {
            result.resource_name: config.value
            for result in response.results
            for config in result.configs
            if config.name == key and config.value and (config.config_source == ConfigSource.TOPIC or not only_own)
        }

    async def change_settings(self, scope: str, settings: Mapping[str, str | None]) -> dict[int, float]:
        """Change settings; None deletes one. Return after how many ms each broker has shown the change.

        A broker that has not shown it within `ANSWER_WITHIN_S`, for example because it is paused, is left out.
        """
        owner, delays_ms = _owner_of(scope), dict[int, float]()
        before = await self.own_settings(scope)
        began_s = trio.current_time()
        await self._alter_configs({scope: settings}, owner)

        async def await_change(broker: int) -> None:
            with trio.move_on_after(ANSWER_WITHIN_S), suppress(KafkaError):
                while not _shows(settings, before, await self.own_settings(scope, broker)):  # noqa: ASYNC110
                    await trio.sleep(RETRY_S)
                delays_ms[broker] = round((trio.current_time() - began_s) * 1000, 3)

        brokers = (await self._retrying(self._brokers)).brokers
        async with trio.open_nursery() as nursery:
            for broker in brokers:
                if owner in (None, broker.node_id):
                    nursery.start_soon(await_change, broker.node_id)
        return delays_ms

    async def validate_settings(self, scope: str, settings: Mapping[str, str | None]) -> None:
        """Raise `KafkaError` if `change_settings` would fail. Change nothing."""
        await self._alter_configs({scope: settings}, _owner_of(scope), validate_only=True)

    async def change_topics(self, settings: Mapping[str, Mapping[str, str | None]]) -> None:
        """Change the settings of several topics with one request. Do not wait for the brokers to show the change."""
        await self._alter_configs({f"topic:{topic}": changes for topic, changes in settings.items()}, None)

    async def _alter_configs(
        self, by_scope: Mapping[str, Mapping[str, str | None]], broker: int | None, *, validate_only: bool = False
    ) -> None:
        resources = [_config_changes(scope, settings) for scope, settings in by_scope.items()]
        request = IncrementalAlterConfigsRequest(resources=resources, validate_only=validate_only)
        await self.ask(INCREMENTAL_ALTER_CONFIGS, request, lambda response: response.responses, broker=broker)

    # --- replicas and leaders

    async def move(
        self, replicas: Mapping[PartitionKey, list[int] | None], throttle: int = 0
    ) -> dict[PartitionKey, KafkaError]:
        """Start reassigning partitions to the given replicas; None cancels. Return the errors of those that failed.

        `throttle` is in bytes per second, and has an effect only if the cluster `throttles_moves`.
        """
        topics: dict[str, list[ReassignablePartition]] = defaultdict(list)
        for (topic, number), wanted in replicas.items():
            topics[topic].append(ReassignablePartition(partition_index=number, replicas=wanted))
        request = AlterPartitionReassignmentsRequest(
            topics=[ReassignableTopic(name=name, partitions=partitions) for name, partitions in topics.items()],
            throttle=throttle,
        )

        within_s = ANSWER_WITHIN_S + MOVE_PER_TOPIC_S * len(topics)
        response = await self.ask(ALTER_PARTITION_REASSIGNMENTS, request, answer_within_s=within_s)
        return {
            (topic.name, partition.partition_index): _error(partition.error_code, partition.error_message)
            for topic in response.responses
            for partition in topic.partitions
            if partition.error_code
        }

    async def throttles_moves(self) -> bool:
        """Return True if the brokers store a throttle with each move, as ours do and Kafka's do not."""
        response = await self.ask(LIST_PARTITION_REASSIGNMENTS, ListPartitionReassignmentsRequest(topics=[]))
        return bool(response.throttles_moves)

    async def moving(self) -> dict[PartitionKey, OngoingPartitionReassignment]:
        """Return the reassignments in progress, by partition."""
        response = await self.ask(LIST_PARTITION_REASSIGNMENTS, ListPartitionReassignmentsRequest())
        return {
            (topic.name, partition.partition_index): partition
            for topic in response.topics
            for partition in topic.partitions
        }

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

        def results(response: Any) -> list[Any]:
            # With ZooKeeper, Kafka reports NOT_CONTROLLER for each partition instead of for the request.
            parts = (partition for topic in response.replica_election_results for partition in topic.partition_result)
            return [response, *(partition for partition in parts if partition.error_code == ErrorCode.NOT_CONTROLLER)]

        response = await self.ask(ELECT_LEADERS, request, results, CHANGED_WITHIN_S)
        return {
            (topic.topic, result.partition_id): _error(result.error_code, result.error_message)
            if result.error_code
            else None
            for topic in response.replica_election_results
            for result in topic.partition_result
        }

    # --- consumer groups

    async def groups(self) -> list[ListedGroup]:
        """Return the groups of all live coordinators, sorted by group id."""
        return (await self.group_listing()).groups

    async def group_listing(self) -> GroupListing:
        """List the groups of all live coordinators, and say if that may have missed some."""

        async def ask() -> GroupListing:
            metadata = await self._metadata_of(OFFSETS_TOPIC)
            brokers, coordinators = frozenset(broker.node_id for broker in metadata.brokers), _leaders(metadata)
            groups: dict[str, ListedGroup] = {}
            incomplete = None
            for broker in sorted(brokers):
                with _expecting_response(silent := f"broker {broker} does not respond"):
                    try:
                        connection = await self._connections.to_broker(broker)
                    except ConnectionEnded:  # it has died, and its groups get other coordinators only later
                        incomplete = silent
                        continue
                    response = await connection.request(LIST_GROUPS, ListGroupsRequest())
                _check(response.error_code)
                # The lock of a drill has no consumers, and a test's cleanup must not remove it.
                groups |= {group.group_id: group for group in response.groups if group.protocol_type != DRILL_GROUP}
            # A group is missed if it moves from a broker that is asked late to one that was asked early.
            if _leaders(await self._metadata_of(OFFSETS_TOPIC)) != coordinators:
                raise KafkaError(ErrorCode.NOT_COORDINATOR, "the coordinators are changing")
            if offline := [number for number, leader in coordinators.items() if leader not in brokers]:
                incomplete = f"{OFFSETS_TOPIC}/{min(offline)} is offline"
            visible = (ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
            is_hidden = any(topic.error_code not in visible for topic in metadata.topics)
            return GroupListing([groups[name] for name in sorted(groups)], incomplete, brokers if is_hidden else None)

        return await self._retrying(ask)

    async def _ask_coordinator[T](self, group: str, ask: Callable[[Any], Awaitable[T]], key_type: int = GROUP) -> T:
        """Call `ask` with a connection to the coordinator of `group`, retrying if the coordinator moves."""

        async def attempt() -> T:
            async with self._to_broker(await self.find_coordinator(group, key_type)) as coordinator:
                return await ask(coordinator)

        return await self._retrying(attempt)

    async def find_coordinator(self, name: str, key_type: int) -> int:
        """Return the id of the broker that coordinates a group or a transactional id."""
        asked = FindCoordinatorRequest(key=name, key_type=key_type, coordinator_keys=[name])
        response: Any = await self._retrying(partial(self._ask_any, FIND_COORDINATOR, asked))
        (coordinator,) = response.coordinators or [response]
        _check(coordinator.error_code, coordinator.error_message)
        self._connections.learn_address(coordinator.node_id, (coordinator.host, coordinator.port))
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
                    coordinator = await self._connections.to_broker(broker)
                    knows_it = bool(await _describe(coordinator, name) or await _of_other_type(coordinator, name))
                return broker if knows_it else None

            if (group_coordinator := await self._retrying(ask)) is not None:
                return group_coordinator
        if TRANSACTIONS_TOPIC in topics:
            broker = await self.find_coordinator(name, TRANSACTION)
            asked = DescribeTransactionsRequest(transactional_ids=[name])
            with trio.move_on_after(SOON_S), suppress(ConnectionEnded):
                response = await (await self._connections.to_broker(broker)).request(DESCRIBE_TRANSACTIONS, asked)
                if response.transaction_states[0].error_code == ErrorCode.TRANSACTIONAL_ID_NOT_FOUND:
                    return None
            return broker
        return None

    async def group(self, name: str) -> GroupDescription:
        """Describe a group and its committed offsets.

        Raise `KafkaError` with GROUP_ID_NOT_FOUND if it does not exist, and with UNSUPPORTED_VERSION if it is a streams
        group or a share group, whose members need other requests.
        """

        async def ask(coordinator: Any) -> GroupDescription:
            group = await _describe(coordinator, name)
            if group is None:
                if listed := await _of_other_type(coordinator, name):
                    kind = f"{name} is a {listed.group_type.lower()} group in the state {listed.group_state}"
                    raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"{kind}, and only consumer groups are supported")
                raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"there is no group {name}")
            wanted = OffsetFetchRequestGroup(group_id=name, topics=None)
            response = await coordinator.request(
                OFFSET_FETCH, OffsetFetchRequest(group_id=name, topics=None, groups=[wanted])
            )
            offsets = response.groups[0] if response.groups else response
            _check(offsets.error_code)
            committed = {(t.name, p.partition_index): p.committed_offset for t in offsets.topics for p in t.partitions}
            return replace(group, offsets=committed)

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
            request = DeleteGroupsRequest(groups_names=[name])
            for _ in range(DELETE_GROUP_ATTEMPTS):
                await _remove_members(coordinator, name)
                (deleted,) = (await coordinator.request(DELETE_GROUPS, request)).results
                if deleted.error_code != ErrorCode.NON_EMPTY_GROUP:
                    break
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
            await self._retrying(partial(self.find_coordinator, ADMIN_CLIENT_ID, key_type))


@contextmanager
def _expecting_response(otherwise: str, within_s: float = ANSWER_WITHIN_S) -> Iterator[None]:
    try:
        with trio.fail_after(within_s):
            yield
    except (ConnectionEnded, trio.TooSlowError) as error:
        raise _NoResponseError(otherwise) from error


def _leaders(metadata: MetadataResponse) -> dict[int, int]:
    """Return the leader of each partition in the metadata of one topic."""
    return {
        partition.partition_index: partition.leader_id for topic in metadata.topics for partition in topic.partitions
    }


def _owner_of(scope: str) -> int | None:
    """Return the broker that must get the requests about a scope, or None if any will do."""
    kind, _, name = scope.partition(":")
    return int(name) if kind == "broker" and name.isdecimal() else None


def _config_changes(scope: str, settings: Mapping[str, str | None]) -> ConfigChanges:
    kind, _, name = scope.partition(":")
    changes = [
        ConfigChange(
            name=key, config_operation=ConfigOperation.DELETE if value is None else ConfigOperation.SET, value=value
        )
        for key, value in settings.items()
    ]
    return ConfigChanges(resource_type=_SCOPES[kind][0], resource_name=name, configs=changes)


def _shows(changes: Mapping[str, str | None], before: Mapping[str, object], now: Mapping[str, object]) -> bool:
    """Return True if a scope's settings show these changes. Kafka may hide a value, or spell it differently."""
    return all(
        key not in now if value is None else key in now and (now[key] in (value, None) or now[key] != before.get(key))
        for key, value in changes.items()
    )


async def _remove_members(coordinator: Connection, name: str, only: Collection[str] | None = None) -> None:
    group = await _describe(coordinator, name)
    ids = [member.member_id for member in (group.members if group else ())]
    if members := [MemberIdentity(member_id=member_id) for member_id in ids if only is None or member_id in only]:
        _check((await coordinator.request(LEAVE_GROUP, LeaveGroupRequest(group_id=name, members=members))).error_code)


async def _of_other_type(coordinator: Connection, name: str) -> ListedGroup | None:
    """Return the entry of ListGroups for a group that `_describe` cannot know, such as a streams or share group."""
    groups = (await coordinator.request(LIST_GROUPS, ListGroupsRequest())).groups
    others = (group for group in groups if group.group_type.lower() not in ("", "classic", "consumer"))
    return next((group for group in others if group.group_id == name), None)


async def _describe(coordinator: Connection, name: str) -> GroupDescription | None:
    """Describe a consumer group of either protocol, without its offsets. Return None if there is no such group."""
    if CONSUMER_GROUP_DESCRIBE.key in coordinator.versions:
        asked = ConsumerGroupDescribeRequest(group_ids=[name])
        (group,) = (await coordinator.request(CONSUMER_GROUP_DESCRIBE, asked)).groups
        if not group.error_code:
            members = [
                Member(
                    m.member_id,
                    m.client_id,
                    m.client_host,
                    _partitions_of(m.assignment),
                    m.member_epoch,
                    _partitions_of(m.target_assignment),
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
        Member(member.member_id, member.client_id, member.client_host, assigned_partitions(member.member_assignment))
        for member in classic.members
    ]
    return GroupDescription(classic.group_state, classic.protocol_data, members)


def _partitions_of(assignment: DescribedAssignment) -> list[PartitionKey]:
    return [(topic.topic_name, number) for topic in assignment.topic_partitions for number in topic.partitions]


def _error(code: int, message: str | None) -> KafkaError:
    return KafkaError(ErrorCode(code), message or "")  # type: ignore[call-arg]


def _check(code: int, message: str | None = None) -> None:
    if code:
        raise _error(code, message)
