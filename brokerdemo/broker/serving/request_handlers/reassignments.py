"""Handlers for partition reassignments and leader elections.

The handler starts a reassignment with one write to the topic's znode, and the controller completes it. Elections are
passed to the controller, which elects the preferred replica or, if unclean, any live replica of a leaderless partition.

Kafka counterparts: KafkaController.alterPartitionReassignments, KafkaController.electLeaders.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import replace

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller import replica_moves
from brokerdemo.broker.membership.registration import OUTCOME_UNKNOWN
from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import KafkaApis, errors_in
from brokerdemo.broker.serving.request_handlers.topics import change_topic, check_open_files, check_replicas
from brokerdemo.broker.settings.definitions import REASSIGN_THROTTLE_RATE
from brokerdemo.broker.znodes import NO_LEADER, UNTHROTTLED, ElectionRequest, ReplicaAssignment, Topic
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.api.reassignments import (
    ALTER_PARTITION_REASSIGNMENTS,
    ELECT_LEADERS,
    LIST_PARTITION_REASSIGNMENTS,
    PREFERRED,
    REASSIGNED_PARTITIONS_MAX,
    UNCLEAN,
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ElectLeadersRequest,
    ElectLeadersResponse,
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment,
    OngoingTopicReassignment,
    PartitionResult,
    ReassignablePartition,
    ReassignablePartitionResponse,
    ReassignableTopic,
    ReassignableTopicResponse,
    ReplicaElectionResult,
    oversized_reassignment,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.server_connection import Request

SEEN_WITHIN_S = 1.0


@handles(ALTER_PARTITION_REASSIGNMENTS)
async def alter_partition_reassignments(
    apis: KafkaApis, request: Request[AlterPartitionReassignmentsRequest], pending: PendingResponse
) -> None:
    """Start or cancel reassignments, and respond without waiting for them. Each partition fails independently."""
    body = request.body
    if sum(len(topic.partitions) or 1 for topic in body.topics) > REASSIGNED_PARTITIONS_MAX:
        pending.answer(oversized_reassignment())
        return
    responses = [await _alter(apis, topic, body.throttle) for topic in body.topics]
    pending.answer(AlterPartitionReassignmentsResponse(responses=responses))


async def _alter(apis: KafkaApis, asked: ReassignableTopic, throttle: int) -> ReassignableTopicResponse:
    results: dict[int, ReassignablePartitionResponse] = {}
    begun: dict[int, ReplicaAssignment] = {}

    def begin(topic: Topic) -> Topic:
        begun.clear()
        added = Counter[int]()
        known = {*apis.metadata.brokers, *apis.metadata.absent_brokers()}
        for requested in asked.partitions:
            number = requested.partition_index
            result = results[number] = ReassignablePartitionResponse(partition_index=number)
            with errors_in(result):
                moved = _moved(topic.partitions, requested, known, apis.metadata.draining.brokers)
                new_brokers = set(moved.replicas) - set(topic.partitions[number].replicas)
                check_open_files(apis, asked.name, {broker: added[broker] + 1 for broker in new_brokers})
                added.update(new_brokers)
                if moved.adding:
                    moved = replace(moved, throttle=max(throttle or moved.throttle or UNTHROTTLED, UNTHROTTLED))
                if moved != topic.partitions[number]:
                    begun[number] = moved
        return replace(topic, partitions={**topic.partitions, **begun}, placed_without=(), grows_to=0)

    try:
        before = (await change_topic(apis, asked.name, begin)).partitions
    except KafkaError as error:
        for requested in asked.partitions:
            results[requested.partition_index] = ReassignablePartitionResponse(
                partition_index=requested.partition_index, error_code=error.code, error_message=str(error)
            )
    else:

        def seen() -> bool:
            known = {number: apis.metadata.partition(asked.name, number) for number in begun}
            return all(
                partition is None or partition.assignment != before[number] for number, partition in known.items()
            )

        # Wait for the cache, so that an immediate ListPartitionReassignments shows the change.
        await apis.metadata.until(seen, SEEN_WITHIN_S)
    return ReassignableTopicResponse(name=asked.name, partitions=list(results.values()))


def _moved(
    partitions: Mapping[int, ReplicaAssignment],
    asked: ReassignablePartition,
    known: Collection[int],
    draining: frozenset[int],
) -> ReplicaAssignment:
    """Return the assignment that starts or cancels a reassignment. Raise `KafkaError` if the request is invalid."""
    assignment = partitions.get(asked.partition_index)
    if assignment is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no partition {asked.partition_index}")
    if asked.replicas is None:
        if not assignment.moving:
            raise KafkaError(ErrorCode.NO_REASSIGNMENT_IN_PROGRESS)
        return replica_moves.cancel(assignment)
    check_replicas(asked.partition_index, tuple(asked.replicas), known, draining - set(assignment.replicas))
    return replica_moves.begin(assignment, tuple(asked.replicas), is_by_hand=True)


@handles(LIST_PARTITION_REASSIGNMENTS)
def list_partition_reassignments(
    apis: KafkaApis, request: Request[ListPartitionReassignmentsRequest], pending: PendingResponse
) -> None:
    """List the reassignments in progress."""
    body = request.body
    wanted = None if body.topics is None else {topic.name: topic.partition_indexes for topic in body.topics}
    topics = []
    known = apis.metadata.topics
    for name in sorted(known if wanted is None else wanted.keys() & known.keys()):
        moving = [
            OngoingPartitionReassignment(
                partition_index=number,
                replicas=list(partition.assignment.replicas),
                adding_replicas=list(partition.assignment.adding),
                removing_replicas=list(partition.assignment.removing),
                throttle=partition.assignment.throttle or apis.live.present.get(REASSIGN_THROTTLE_RATE),
            )
            for number, partition in known[name].partitions.items()
            if partition.assignment.moving and (wanted is None or number in wanted[name])
        ]
        if moving:
            topics.append(OngoingTopicReassignment(name=name, partitions=moving))
    pending.answer(ListPartitionReassignmentsResponse(topics=topics, throttles_moves=True))


@handles(ELECT_LEADERS)
async def elect_leaders(apis: KafkaApis, request: Request[ElectLeadersRequest], pending: PendingResponse) -> None:
    """Ask the controller for preferred or unclean leader elections, and respond when they are done."""
    body = request.body
    if body.topic_partitions is None:
        asked = [(topic.name, number) for topic in apis.metadata.topics.values() for number in topic.partitions]
    else:
        asked = [(topic.topic, number) for topic in body.topic_partitions for number in topic.partitions]
    errors = {where: _rejection(apis, *where, body.election_type) for where in asked}
    if body.election_type == UNCLEAN and body.topic_partitions is not None:
        # Damaged records are given up only in partitions that the request names.
        errors |= {where: None for where in asked if _has_unavailable_records(apis, where)}
    due = [where for where, error in errors.items() if error is None]
    if due:
        outcomes = await _elect(apis, due, body.timeout_ms / 1000, unclean=body.election_type == UNCLEAN)
        errors.update(outcomes)
    if body.topic_partitions is None:
        errors = {where: e for where, e in errors.items() if e is None or e.code is not ErrorCode.ELECTION_NOT_NEEDED}
    topics: dict[str, list[PartitionResult]] = {}
    for (topic, number), error in sorted(errors.items()):
        result = PartitionResult(partition_id=number)
        if error is not None:
            result.error_code, result.error_message = error.code, str(error)
        topics.setdefault(topic, []).append(result)
    results = [ReplicaElectionResult(topic=topic, partition_result=outcomes) for topic, outcomes in topics.items()]
    pending.answer(ElectLeadersResponse(replica_election_results=results))


def _has_unavailable_records(apis: KafkaApis, where: PartitionKey) -> bool:
    partition = apis.metadata.partition(*where)
    return partition is not None and partition.state is not None and partition.state.has_unavailable_records


def _rejection(apis: KafkaApis, topic: str, number: int, election_type: int) -> KafkaError | None:
    """Return the reason why the election is unnecessary or impossible, or None if it should be held."""
    partition = apis.metadata.partition(topic, number)
    if partition is None:
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no partition {topic}/{number}")
    if election_type == UNCLEAN:
        if partition.leader != NO_LEADER:
            return KafkaError(ErrorCode.ELECTION_NOT_NEEDED)
        if not apis.metadata.brokers.keys() & partition.replicas:
            return KafkaError(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, "no replica is alive: start one")
        return None
    if election_type != PREFERRED:
        return KafkaError(ErrorCode.INVALID_REQUEST, f"there is no election type {election_type}")
    preferred = partition.assignment.target[0]
    if partition.leader == preferred:
        return KafkaError(ErrorCode.ELECTION_NOT_NEEDED)
    if preferred not in apis.metadata.brokers:
        return KafkaError(ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, f"broker {preferred} is not live")
    if partition.state is None or preferred not in partition.state.isr:
        return KafkaError(ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, f"broker {preferred} is not in sync")
    return None


async def _elect(
    apis: KafkaApis, due: Collection[PartitionKey], timeout_s: float, *, unclean: bool
) -> dict[PartitionKey, KafkaError | None]:
    """Ask the controller, and wait for the new leaders. Return an error for each partition that has none yet."""
    damaged = {where for where in due if unclean and _has_unavailable_records(apis, where)}

    def is_elected(where: PartitionKey) -> bool:
        if where in damaged:
            return not _has_unavailable_records(apis, where)
        partition = apis.metadata.partition(*where)
        if partition is None or partition.leader == partition.assignment.target[0]:
            return True
        return unclean and partition.leader != NO_LEADER

    def obstacle(where: PartitionKey) -> KafkaError | None:
        """Return the error for a preferred replica that has died or fallen behind before it could take over."""
        return None if unclean else _rejection(apis, *where, PREFERRED)

    def has_ended(where: PartitionKey) -> bool:
        return is_elected(where) or obstacle(where) is not None

    reason = "the controller has not elected the leader yet"
    with trio.move_on_after(timeout_s):
        try:
            await request_elections(apis, ElectionRequest(frozenset(due), unclean=unclean))
            await apis.metadata.until_each(due, has_ended, timeout_s)
        except (KafkaError, *OUTCOME_UNKNOWN) as error:
            reason = str(error)
    timed_out = KafkaError(ErrorCode.REQUEST_TIMED_OUT, reason)
    return {where: obstacle(where) or timed_out for where in due if not is_elected(where)}


async def request_elections(apis: KafkaApis, request: ElectionRequest) -> None:
    """Leave a request for the controller, once it has processed the previous one. May raise `KafkaError`."""
    zk = apis.session_for_writes()
    while True:
        try:
            await zk.create(znodes.PREFERRED_REPLICA_ELECTION, request.encode())
            return
        except coordination.NodeExistsError:
            async with zk.watch_exists(znodes.PREFERRED_REPLICA_ELECTION) as changes:
                async for stat in changes:
                    if stat is None:
                        break
