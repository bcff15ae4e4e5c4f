"""Handlers that create, grow and delete topics, and that delete records. Kafka counterpart: ZkAdminManager.

Any broker can create or delete a topic: it writes the znodes, and the controller reacts to them.
"""

import math
import uuid
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller.limits import CLUSTER_PARTITIONS_MAX, check_partitions
from brokerdemo.broker.core.controller.model import (
    MULTI_BYTES_MAX,
    MULTI_OPERATIONS_MAX,
    OPERATION_OVERHEAD_BYTES,
    Create,
    Operation,
)
from brokerdemo.broker.core.controller.placement import assign_new_topic
from brokerdemo.broker.core.replication.leader_epochs import NO_OFFSET
from brokerdemo.broker.core.replication.partition import Role
from brokerdemo.broker.membership.registration import OUTCOME_UNKNOWN
from brokerdemo.broker.metadata.controller_context import read_draining, translate
from brokerdemo.broker.metadata.topic_changes import check_new_name, request_deletion
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import KafkaApis, errors_in
from brokerdemo.broker.serving.request_handlers import rejections
from brokerdemo.broker.serving.request_handlers.configs import (
    check_config,
    describe_topic,
    settings_applied,
    topic_exists,
)
from brokerdemo.broker.settings.definitions import (
    CLEANUP_POLICY,
    NUM_PARTITIONS,
    OFFSETS_TOPIC_NUM_PARTITIONS,
    SETTINGS,
    TRANSACTIONS_TOPIC_NUM_PARTITIONS,
    replication_factor_of,
)
from brokerdemo.broker.settings.model import TOPIC
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import Config, ReplicaAssignment, Topic, TopicRequest
from brokerdemo.common.internal_topics import INTERNAL_TOPICS, OFFSETS_TOPIC, OWN_TOPICS, TRANSACTIONS_TOPIC
from brokerdemo.common.open_files import RESERVE_FILES, replicas_max
from brokerdemo.common.plurals import plural, some
from brokerdemo.kafka.api.topics import (
    CREATE_PARTITIONS,
    CREATE_TOPICS,
    DELETE_RECORDS,
    DELETE_TOPICS,
    CreatableTopic,
    CreatableTopicConfigs,
    CreatableTopicResult,
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
    CreatePartitionsTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
    DeletableTopicResult,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.schema import NO_UUID
from brokerdemo.kafka.server_connection import Request

DEFAULT = -1
NO_ASSIGNMENT: Mapping[int, tuple[int, ...]] = frozendict()
INTERNAL_NUM_PARTITIONS = {
    OFFSETS_TOPIC: OFFSETS_TOPIC_NUM_PARTITIONS,
    TRANSACTIONS_TOPIC: TRANSACTIONS_TOPIC_NUM_PARTITIONS,
}
CREATE_TIMEOUT_S = 3.0
TOPICS_PER_TURN = 100  # validating or describing thousands of topics at once would stall the broker
ALL_COMMITTED = -1  # in DeleteRecords, stands for the high watermark


def check_topic(
    apis: KafkaApis,
    name: str,
    partitions: int = DEFAULT,
    replication_factor: int = DEFAULT,
    assignment: Mapping[int, tuple[int, ...]] = NO_ASSIGNMENT,
) -> Topic:
    """Validate a new topic and return the value for its znode. -1 selects a default. May raise `KafkaError`."""
    try:
        check_new_name(name, apis.metadata.topics, apis.replica_manager.data_dir)
    except ValueError as error:
        raise rejections.invalid_name(name, error) from None
    if name in apis.metadata.topics:
        raise rejections.topic_exists(name)
    live, absent = apis.metadata.placement_candidates()
    if assignment:
        if partitions != DEFAULT or replication_factor != DEFAULT:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                "give either replica assignments or a partition count and replication factor, not both",
            )
        _check_size(apis, name, len(assignment), max(map(len, assignment.values())))
        _check_assignment(apis, assignment)
        check_open_files(apis, name, _per_broker(assignment.values()))
        return Topic(str(uuid.uuid4()), {p: ReplicaAssignment(r) for p, r in sorted(assignment.items())})
    present = apis.live.present
    if partitions == DEFAULT:
        partitions = present.get(INTERNAL_NUM_PARTITIONS.get(name, NUM_PARTITIONS))
    grows_to = 0
    if replication_factor == DEFAULT:
        # Cap the default at the cluster's size instead of rejecting the request. Replicas on the brokers that are down
        # could leave too few in sync for a write, so the controller adds those later.
        wanted = min(replication_factor_of(present, name), len(live) + len(absent))
        replication_factor = max(1, min(wanted, len(live)))
        grows_to = wanted if wanted > replication_factor and name not in INTERNAL_TOPICS else 0
    if 1 <= replication_factor <= len(live):
        _check_size(apis, name, partitions, replication_factor)
        check_open_files(apis, name, dict.fromkeys(live, math.ceil(partitions * replication_factor / len(live))))
        return Topic(str(uuid.uuid4()), request=TopicRequest(partitions, replication_factor), grows_to=grows_to)
    _check_size(apis, name, partitions, min(replication_factor, len(live) + len(absent)))
    placed = _place(apis, partitions, replication_factor)  # rejects a replication factor that is too high
    check_open_files(apis, name, _per_broker(placed.values()))
    topic = Topic(str(uuid.uuid4()), {p: ReplicaAssignment(replicas) for p, replicas in placed.items()})
    return topic.leaving_out(absent)


def _size_of(topic: Topic) -> TopicRequest:
    return topic.request or TopicRequest(len(topic.partitions), len(topic.partitions[0].replicas))


def _check_size(apis: KafkaApis, name: str, partitions: int, replication_factor: int) -> None:
    existing = {topic.name: len(topic.partitions) for topic in apis.metadata.topics.values()}
    existing |= {other: size.partitions for other, size in apis.metadata.being_created.items()}
    try:
        check_partitions(name, partitions, replication_factor, existing)
    except ValueError as error:
        raise rejections.invalid_partition_count(partitions, error) from None


def _per_broker(partitions: Iterable[tuple[int, ...]]) -> Counter[int]:
    return Counter(broker for replicas in partitions for broker in replicas)


def check_open_files(apis: KafkaApis, name: str, added: Mapping[int, int]) -> None:
    """Raise `KafkaError` unless each broker can open the logs of so many more replicas of the topic `name`.

    Every request that adds replicas calls this. It assumes that all brokers have this one's limit, and that the topics
    in progress will be spread evenly. Where that is wrong, `ReplicaManager` leaves the surplus replicas offline.
    """
    metadata = apis.metadata
    brokers = max(len(metadata.brokers), 1)
    limit = replicas_max(brokers) + (RESERVE_FILES if name in OWN_TOPICS else 0)
    if limit > 2 * CLUSTER_PARTITIONS_MAX:
        return  # no cluster is that large, and the count is slow for thousands of new topics
    in_progress = 0
    for other, size in metadata.being_created.items():
        placed = len(metadata.topics[other].partitions) if other in metadata.topics else 0
        in_progress += (size.partitions - placed) * size.replication_factor if other != name else 0
    for broker, count in added.items():
        if (total := metadata.replicas_per_broker[broker] + in_progress // brokers + count) > limit:
            raise KafkaError(
                ErrorCode.POLICY_VIOLATION,
                f"with topic {name}, broker {broker} would have {total} replicas, but it can open the files of only "
                f"{max(limit, 0)}: ask for fewer, delete a topic, or start the brokers with a higher ulimit -n",
            )


def _place(apis: KafkaApis, partitions: int, replication_factor: int) -> dict[int, tuple[int, ...]]:
    """Choose the replicas of new partitions. Raises `KafkaError` if the cluster has too few brokers."""
    metadata = apis.metadata
    existing = {
        (topic.name, p): placed.replicas for topic in metadata.topics.values() for p, placed in topic.partitions.items()
    }
    racks, absent = metadata.placement_candidates()
    try:
        return assign_new_topic(partitions, replication_factor, racks, existing, absent)
    except ValueError as error:
        raise rejections.invalid_replication_factor(replication_factor, len(racks) + len(absent), error) from None


def _check_assignment(apis: KafkaApis, assignment: Mapping[int, tuple[int, ...]], first: int = 0) -> None:
    """Raise `KafkaError` if this is not a valid assignment for new partitions numbered from `first`."""
    live = apis.metadata.brokers.keys()
    known = {*live, *apis.metadata.absent_brokers()}
    for partition, replicas in assignment.items():
        check_replicas(partition, replicas, known, apis.metadata.draining.brokers)
    if sorted(assignment) != list(range(first, first + len(assignment))):
        problem = f"the partitions are {some(sorted(assignment), 10)}; number them from {first} without gaps"
        raise KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, problem)
    if len(sizes := list(dict.fromkeys(map(len, assignment.values())))) > 1:
        raise rejections.uneven_assignment(sizes[1], sizes[0], "all partitions need the same number of replicas")
    if leaderless := [partition for partition, replicas in assignment.items() if live.isdisjoint(replicas)]:
        problem = f"partition {leaderless[0]} needs a replica on a live broker ({', '.join(map(str, sorted(live)))})"
        raise KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, problem)


def check_replicas(
    partition: int, replicas: tuple[int, ...], known: Collection[int], draining: Collection[int]
) -> None:
    """Raise `KafkaError` if a partition's replica list is invalid.

    `known` holds all brokers, live or not, and `draining` those that must not receive a replica.
    """
    if not replicas or len(set(replicas)) != len(replicas):
        repeated = max(replicas, key=replicas.count, default=None)
        includes = "an empty replica list" if repeated is None else f"the broker {repeated} more than once"
        reason = f"partition {partition} needs replicas on different brokers, not {list(replicas)}"
        raise rejections.invalid_assignment(includes, reason)
    if unknown := [broker for broker in replicas if broker not in known]:
        reason = f"partition {partition}: there is no broker {unknown[0]}; use {', '.join(map(str, sorted(known)))}"
        raise rejections.invalid_assignment(f"broker {unknown[0]}, but no such broker is registered", reason)
    if leaving := [broker for broker in replicas if broker in draining]:
        reason = f"partition {partition}: broker {leaving[0]} is being drained; use another broker"
        raise KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, reason)


@dataclass(slots=True)
class _Creation:
    """A new topic that has been validated. Until `release` is called, its partitions count toward the limit."""

    apis: KafkaApis
    name: str
    topic: Topic
    config: Mapping[str, str]
    error: KafkaError | None = None
    checks: Sequence[Operation] = field(init=False)
    """The conditions under which the validation still holds."""
    writes: list[Create] = field(init=False)

    def __post_init__(self) -> None:
        self.checks = self.apis.metadata.draining.checks
        self.writes = [Create(znodes.topic_path(self.name), self.topic.encode())]
        if self.config:
            self.writes.insert(0, Create(znodes.topic_config_path(self.name), Config(self.config).encode()))
        self.apis.metadata.being_created[self.name] = _size_of(self.topic)

    def release(self) -> None:
        self.apis.metadata.being_created.pop(self.name, None)

    async def wait(self, timeout_s: float, began_s: float) -> None:
        """Wait until every partition has a leader, at most for `timeout_s` from `began_s`. May raise `KafkaError`."""
        if self.error:
            raise self.error
        name, metadata, left_s = self.name, self.apis.metadata, max(0, began_s + timeout_s - trio.current_time())
        if not await metadata.until_topic(name, lambda: name in metadata.topics and metadata.topics[name].led, left_s):
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"topic {name} has no leaders after {timeout_s:g} s")
        if self.config:
            await settings_applied(self.apis, TOPIC, znodes.topic_config_path(name), self.config)


async def _write(apis: KafkaApis, creations: Sequence[_Creation]) -> None:
    """Create the znodes of new topics with few multis, and set the `error` of each topic that is rejected.

    Every broker lists all topics after each multi, so one multi per topic would take quadratic time. A multi that is
    too large, or that fails because of one of its topics, is split in half.
    """
    writes = [write for creation in creations for write in creation.writes]
    size_bytes = sum(OPERATION_OVERHEAD_BYTES + len(write.path) + len(write.value) for write in writes)
    if len(creations) == 1 or (0 < len(writes) < MULTI_OPERATIONS_MAX and size_bytes <= MULTI_BYTES_MAX):
        checks = dict.fromkeys(check for creation in creations for check in creation.checks)
        try:
            with suppress(*OUTCOME_UNKNOWN):  # `_Creation.wait` shows whether it succeeded
                await apis.session_for_writes().multi([*map(translate, [*checks, *writes])])
            return
        except (coordination.MultiError, KafkaError) as error:
            if len(creations) == 1:
                creations[0].error = await _explained(apis, creations[0].name, error)
                return
    for half in filter(None, (creations[: len(creations) // 2], creations[len(creations) // 2 :])):
        await _write(apis, half)


async def _explained(apis: KafkaApis, name: str, error: coordination.MultiError | KafkaError) -> KafkaError:
    """Return the error for a client whose topic could not be written."""
    if isinstance(error, KafkaError):
        return error
    if isinstance(error.error, coordination.NodeExistsError):
        return rejections.topic_exists(name)
    if not isinstance(error.error, coordination.BadVersionError):
        return KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, str(error))
    with suppress(KafkaError, *OUTCOME_UNKNOWN):
        apis.metadata.draining = await read_draining(apis.session_for_writes())
    return KafkaError(ErrorCode.REQUEST_TIMED_OUT, "the drain of a broker has just begun: try again")


async def create_topic(apis: KafkaApis, name: str, topic: Topic) -> None:
    """Create the topic that `check_topic` has just returned, and wait for its leaders. May raise `KafkaError`."""
    creation = _Creation(apis, name, topic, {})
    try:
        await _write(apis, [creation])
        await creation.wait(CREATE_TIMEOUT_S, trio.current_time())
    finally:
        creation.release()


async def change_topic(apis: KafkaApis, name: str, change: Callable[[Topic], Topic], *, write: bool = True) -> Topic:
    """Replace a topic's znode value with `change(topic)`, and return the previous value. May raise `KafkaError`.

    After a version conflict, `change` is called again. With `write=False` the change is only validated.
    """
    zk, path = apis.session_for_writes(), znodes.topic_path(name)
    while True:
        try:
            value, stat = await zk.get(path)
            topic = Topic.decode(value, path)
            changed = change(topic)
            if write and changed != topic:
                checks = map(translate, apis.metadata.draining.checks)
                await zk.multi([*checks, coordination.Set(path, changed.encode(), stat.version)])
            return topic
        except coordination.MultiError as rejected:
            if not isinstance(rejected.error, coordination.BadVersionError | coordination.NoNodeError):
                raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, str(rejected)) from rejected
            apis.metadata.draining = await read_draining(zk)
        except coordination.NoNodeError:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name}") from None
        except OUTCOME_UNKNOWN as error:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, str(error)) from error
        except ZnodeValueError as error:
            raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, str(error)) from error


async def create_internal_topic(apis: KafkaApis, name: str) -> None:
    """Create a coordinator's topic if it is missing, and wait up to a few seconds for its leaders."""
    topics = apis.metadata.topics
    if name in topics and topics[name].partitions:
        return
    try:
        if name not in topics:
            await create_topic(apis, name, check_topic(apis, name))
    except KafkaError as error:
        if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
            apis.channel.log("warning", "topic_not_created", topic=name, reason=str(error))
            return
    await apis.metadata.until(lambda: name in topics and topics[name].led, CREATE_TIMEOUT_S)


# --- requests


@handles(CREATE_TOPICS)
async def create_topics(apis: KafkaApis, request: Request[CreateTopicsRequest], pending: PendingResponse) -> None:
    """Create topics, and respond when each has leaders for all partitions or has failed."""
    body = request.body
    # A broker that has just started does not know how many others there are.
    await apis.metadata.until(lambda: apis.metadata.complete, body.timeout_ms / 1000)
    results = [CreatableTopicResult(name=topic.name) for topic in body.topics]
    mentions = Counter(topic.name for topic in body.topics)
    valid: list[tuple[_Creation, CreatableTopicResult]] = []
    with ExitStack() as releases:
        for count, (asked, result) in enumerate(zip(body.topics, results, strict=True), 1):
            with errors_in(result):
                if mentions[asked.name] > 1:
                    raise KafkaError(ErrorCode.INVALID_REQUEST, f"topic {asked.name} is named twice")
                valid.append((creation := _validated(apis, asked), result))
                releases.callback(creation.release)
            if count % TOPICS_PER_TURN == 0:
                await trio.lowlevel.checkpoint()
        if not body.validate_only:
            await _write(apis, [creation for creation, _ in valid])
        written_s = trio.current_time()
        for count, (creation, result) in enumerate(valid, 1):
            with errors_in(result):
                if not body.validate_only:
                    await creation.wait(body.timeout_ms / 1000, written_s)
                _describe(apis, creation, result)
            if count % TOPICS_PER_TURN == 0:
                await trio.lowlevel.checkpoint()
    pending.answer(CreateTopicsResponse(topics=results))


def _validated(apis: KafkaApis, asked: CreatableTopic) -> _Creation:
    """Return the topic that a client has asked for. Raise `KafkaError` if the topic or a setting is invalid."""
    assignment = {assignment.partition_index: tuple(assignment.broker_ids) for assignment in asked.assignments}
    if len(assignment) < len(asked.assignments):
        raise KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, "a partition has two assignments; give it one")
    topic = check_topic(apis, asked.name, asked.num_partitions, asked.replication_factor, assignment)
    if empty := [config.name for config in asked.configs if config.value is None]:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"{empty[0]} needs a value")
    config = {config.name: config.value for config in asked.configs if config.value is not None}
    check_config(apis, TOPIC, config)
    return _Creation(apis, asked.name, topic, config)


def _describe(apis: KafkaApis, creation: _Creation, result: CreatableTopicResult) -> None:
    """Add a new topic's id, size and settings to its result."""
    name, size = creation.name, _size_of(creation.topic)
    if (created := apis.metadata.topics.get(name)) is not None:
        result.topic_id = created.topic_id
    result.num_partitions, result.replication_factor = size.partitions, size.replication_factor
    settings = replace(apis.live.present, topics={name: SETTINGS.check(TOPIC, creation.config)[0]})
    result.configs = [
        CreatableTopicConfigs(
            name=config.name,
            value=config.value,
            read_only=config.read_only,
            config_source=config.config_source,
            is_sensitive=config.is_sensitive,
        )
        for config in describe_topic(settings, name, size.replication_factor)
    ]


@handles(DELETE_TOPICS)
async def delete_topics(apis: KafkaApis, request: Request[DeleteTopicsRequest], pending: PendingResponse) -> None:
    """Delete topics, and respond when the controller has removed them."""
    body = request.body
    results = []
    async with trio.open_nursery() as nursery:
        for topic in body.all_topics:
            name = topic.name if topic.name is not None else apis.metadata.names.get(topic.topic_id)
            result = DeletableTopicResult(name=name, topic_id=topic.topic_id)
            results.append(result)
            if topic.name is not None and topic.topic_id != NO_UUID:
                result.error_code, result.error_message = ErrorCode.INVALID_REQUEST, "give a name or an id, not both"
            elif name is None:
                result.error_code = ErrorCode.UNKNOWN_TOPIC_ID
            else:
                nursery.start_soon(partial(_delete, apis, name, body.timeout_ms / 1000, result))
    pending.answer(DeleteTopicsResponse(responses=results))


async def _delete(apis: KafkaApis, name: str, timeout_s: float, result: DeletableTopicResult) -> None:
    """Ask the controller to delete a topic, and wait until it is gone."""
    if name in apis.metadata.topics:
        result.topic_id = apis.metadata.topics[name].topic_id
    with errors_in(result):
        zk = apis.session_for_writes()
        if not await topic_exists(apis, name):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name}")
        before = await zk.exists(znodes.topic_path(name))
        with suppress(*OUTCOME_UNKNOWN):
            await request_deletion(zk, name)
        if not await apis.metadata.until_topic(name, lambda: name not in apis.metadata.topics, timeout_s):
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"topic {name} has not been deleted after {timeout_s:g} s")
        # A cache that is catching up may only have dropped an earlier topic of the same name.
        after = await zk.exists(znodes.topic_path(name))
        if before is not None and after is not None and before.czxid == after.czxid:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"topic {name} has not been deleted yet")


@handles(CREATE_PARTITIONS)
async def create_partitions(
    apis: KafkaApis, request: Request[CreatePartitionsRequest], pending: PendingResponse
) -> None:
    """Add partitions to topics, and respond when each has a leader. The client may specify their replicas."""
    asked = {topic.name: topic for topic in request.body.topics}
    results = {name: CreatePartitionsTopicResult(name=name) for name in asked}
    with ExitStack() as releases:
        async with trio.open_nursery() as nursery:
            for name, topic in asked.items():
                releases.callback(apis.metadata.being_created.pop, name, None)  # `_grown` adds it
                nursery.start_soon(partial(_add_partitions, apis, request.body, topic, results[name]))
    pending.answer(CreatePartitionsResponse(results=list(results.values())))


async def _add_partitions(
    apis: KafkaApis, body: CreatePartitionsRequest, asked: CreatePartitionsTopic, result: CreatePartitionsTopicResult
) -> None:
    def complete() -> bool:
        topic = apis.metadata.topics.get(asked.name)
        return topic is None or (len(topic.partitions) >= asked.count and topic.led)

    with errors_in(result):
        if [topic.name for topic in body.topics].count(asked.name) > 1:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"topic {asked.name} is named twice")
        await change_topic(apis, asked.name, partial(_grown, apis, asked), write=not body.validate_only)
        if not body.validate_only and not await apis.metadata.until_topic(asked.name, complete, body.timeout_ms / 1000):
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"not all partitions of {asked.name} have a leader yet")


def _grown(apis: KafkaApis, asked: CreatePartitionsTopic, topic: Topic) -> Topic:
    """Return the topic with the new partitions, and count them toward the limits. Raises `KafkaError`."""
    present = len(topic.partitions)
    added = asked.count - present
    if added <= 0:
        reason = f"topic {asked.name} has {plural(present, 'partition')}: ask for more than that, not for {asked.count}"
        raise rejections.no_more_partitions(asked.name, present, asked.count, reason)
    if not present:
        raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"topic {asked.name} is still being created")
    replication_factor = len(topic.partitions[0].target)
    _check_size(apis, asked.name, asked.count, replication_factor)
    if asked.assignments is None:
        placed = {present + number: replicas for number, replicas in _place(apis, added, replication_factor).items()}
        topic = topic.leaving_out(apis.metadata.absent_brokers())
    else:
        placed = {number: tuple(assignment.broker_ids) for number, assignment in enumerate(asked.assignments, present)}
        if len(placed) != added:
            raise KafkaError(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                f"{added} partitions are being added, but {len(placed)} assignments were given",
            )
        _check_assignment(apis, placed, present)
        if len(placed[present]) != replication_factor:
            reason = f"partition {present} needs {plural(replication_factor, 'replica')}, as the others have"
            raise rejections.uneven_assignment(len(placed[present]), replication_factor, reason)
    check_open_files(apis, asked.name, _per_broker(placed.values()))
    apis.metadata.being_created[asked.name] = TopicRequest(asked.count, replication_factor)
    new = {number: ReplicaAssignment(replicas) for number, replicas in placed.items()}
    hashed_partitions = topic.hashed_partitions or (present if asked.name in INTERNAL_TOPICS else 0)
    return replace(topic, partitions={**topic.partitions, **new}, hashed_partitions=hashed_partitions)


@handles(DELETE_RECORDS)
async def delete_records(apis: KafkaApis, request: Request[DeleteRecordsRequest], pending: PendingResponse) -> None:
    """Advance log start offsets. Respond once all in-sync replicas have done so, so no new leader can undo it."""
    body = request.body
    topics = []
    async with trio.open_nursery() as nursery:
        for topic in body.topics:
            results = [
                DeleteRecordsPartitionResult(partition_index=asked.partition_index, low_watermark=NO_OFFSET)
                for asked in topic.partitions
            ]
            topics.append(DeleteRecordsTopicResult(name=topic.name, partitions=results))
            for asked, result in zip(topic.partitions, results, strict=True):
                nursery.start_soon(_delete_from, apis, topic.name, asked.offset, body.timeout_ms / 1000, result)
    pending.answer(DeleteRecordsResponse(topics=topics))


async def _delete_from(
    apis: KafkaApis, topic: str, offset: int, timeout_s: float, result: DeleteRecordsPartitionResult
) -> None:
    try:
        if topic in INTERNAL_TOPICS:
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION)
        replica = apis.led_replica(topic, result.partition_index)
        if isinstance(replica, ErrorCode):
            raise KafkaError(replica)
        partition = replica.partition
        offset = partition.high_watermark if offset == ALL_COMMITTED else offset
        if not 0 <= offset <= partition.high_watermark:
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE)
        if "delete" not in apis.live.present.get(CLEANUP_POLICY, topic):
            raise KafkaError(ErrorCode.POLICY_VIOLATION)
        apis.replica_manager.delete_records(replica, offset)
    except KafkaError as error:
        result.error_code = error.code
        return
    apis.replica_manager.notify_followers(replica)
    if not await apis.metadata.until(
        lambda: partition.role is not Role.LEADER or _low_watermark(replica) >= offset, timeout_s
    ):
        result.error_code = ErrorCode.REQUEST_TIMED_OUT
    elif partition.role is not Role.LEADER:
        result.error_code = ErrorCode.NOT_LEADER_OR_FOLLOWER
    else:
        result.low_watermark = _low_watermark(replica)


def _low_watermark(replica: Replica) -> int:
    """Return the lowest log start offset among the in-sync replicas, including those that are joining the ISR."""
    partition = replica.partition
    starts = [replica.follower_starts.get(b, 0) for b in partition.maximal_isr if b != partition.broker_id]
    return min([replica.log.log_start_offset, *starts])
