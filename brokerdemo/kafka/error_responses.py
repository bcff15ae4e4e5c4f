"""Responses that reject a whole request with one error code. Kafka counterpart: AbstractRequest.getErrorResponse."""

from typing import Any

from brokerdemo.kafka.api import (
    fetch,
    group_membership,
    group_offsets,
    list_offsets,
    metadata,
    produce,
    reassignments,
    topics,
    transactions,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.sasl import SaslAuthenticateRequest
from brokerdemo.kafka.server_connection import Request


def error_response(request: Request, error: ErrorCode) -> Any:
    """Return the response that has `error` for every partition, group or key of a request in `LEGAL_ERRORS`."""
    body, response = request.body, request.api.response
    failure: dict[str, Any] = {"error_code": error, "error_message": error.message}
    match body:
        case produce.ProduceRequest():
            return response(responses=[_produce_topic(topic, error) for topic in body.topic_data])
        case fetch.FetchRequest():
            return response(responses=[_fetch_topic(topic, error) for topic in body.topics])
        case list_offsets.ListOffsetsRequest():
            return response(topics=[_list_offsets_topic(topic, error) for topic in body.topics])
        case group_offsets.OffsetCommitRequest() | group_offsets.TxnOffsetCommitRequest():
            return response(topics=[_commit_topic(topic, error) for topic in body.topics])
        case group_offsets.OffsetFetchRequest():
            return response.of([_offset_fetch_group(group, error, request.version) for group in body.all_groups])
        case transactions.AddPartitionsToTxnRequest():
            return response(results_by_topic=[_added_topic(topic, error) for topic in body.topics])
        case transactions.InitProducerIdRequest():
            return response(error_code=error, producer_epoch=-1)
        case group_membership.FindCoordinatorRequest():
            coordinator = group_membership.Coordinator
            return response.of(
                [coordinator(key=key, node_id=-1, host="", port=-1, error_code=error) for key in body.all_keys]
            )
        case group_membership.JoinGroupRequest():
            return response(error_code=error, protocol_name="", leader="", member_id=body.member_id, members=[])
        case group_membership.SyncGroupRequest():
            return response(error_code=error, assignment=b"")
        case SaslAuthenticateRequest():
            return response(error_code=error, error_message="Authentication failed (an injected fault)", auth_bytes=b"")
        # The `CONTROLLER_REQUESTS`:
        case topics.CreateTopicsRequest():
            return response(topics=[topics.CreatableTopicResult(name=topic.name, **failure) for topic in body.topics])
        case topics.DeleteTopicsRequest():
            result = topics.DeletableTopicResult
            return response(responses=[result(name=t.name, topic_id=t.topic_id, **failure) for t in body.all_topics])
        case topics.CreatePartitionsRequest():
            return response(results=[topics.CreatePartitionsTopicResult(name=t.name, **failure) for t in body.topics])
        case reassignments.ElectLeadersRequest():
            results = [_election_topic(topic, error) for topic in body.topic_partitions or ()]
            return response(error_code=error, replica_election_results=results)
        case reassignments.AlterPartitionReassignmentsRequest():
            return response(responses=[], **failure)
        case reassignments.ListPartitionReassignmentsRequest():
            return response(topics=[], **failure)
    return response(error_code=error)


def topic_results(response: Any) -> list[list[Any]]:
    """Return the lists in which a response has the results of its topics. OffsetFetch has one for each group."""
    match response:
        case fetch.FetchResponse():
            return [response.responses]
        case transactions.AddPartitionsToTxnResponse():
            return [response.results_by_topic]
        case group_offsets.OffsetFetchResponse() if response.groups:
            return [group.topics for group in response.groups]
    return [response.topics]


def reject_metadata(topic: metadata.MetadataResponseTopic, error: ErrorCode) -> None:
    """Change the metadata of a topic so that it has no leaders, or so that the topic itself has the error."""
    if error is not ErrorCode.LEADER_NOT_AVAILABLE:
        topic.error_code, topic.partitions = error, []
    for partition in topic.partitions:
        partition.error_code, partition.leader_id = error, -1


def _produce_topic(topic: produce.TopicProduceData, error: ErrorCode) -> produce.TopicProduceResponse:
    partitions = [produce.PartitionProduceResponse(index=data.index, error_code=error) for data in topic.partition_data]
    return produce.TopicProduceResponse(name=topic.name, partition_responses=partitions)


def _fetch_topic(topic: fetch.FetchTopic, error: ErrorCode) -> fetch.FetchableTopicResponse:
    partitions = [
        fetch.PartitionData(partition_index=asked.partition, error_code=error, high_watermark=-1, records=b"")
        for asked in topic.partitions
    ]
    return fetch.FetchableTopicResponse(topic=topic.topic, topic_id=topic.topic_id, partitions=partitions)


def _list_offsets_topic(
    topic: list_offsets.ListOffsetsTopic, error: ErrorCode
) -> list_offsets.ListOffsetsTopicResponse:
    partitions = [
        list_offsets.ListOffsetsPartitionResponse(partition_index=asked.partition_index, error_code=error)
        for asked in topic.partitions
    ]
    return list_offsets.ListOffsetsTopicResponse(name=topic.name, partitions=partitions)


def _commit_topic(
    topic: group_offsets.OffsetCommitRequestTopic | group_offsets.TxnOffsetCommitRequestTopic, error: ErrorCode
) -> group_offsets.OffsetCommitResponseTopic:
    partitions = [
        group_offsets.OffsetCommitResponsePartition(partition_index=asked.partition_index, error_code=error)
        for asked in topic.partitions
    ]
    return group_offsets.OffsetCommitResponseTopic(name=topic.name, partitions=partitions)


def _offset_fetch_group(
    group: group_offsets.OffsetFetchRequestGroup, error: ErrorCode, version: int
) -> group_offsets.OffsetFetchResponseGroup:
    # Before version 2 the response has no error code of its own, so each partition carries it.
    is_of_partitions = version < 2 or error is ErrorCode.UNSTABLE_OFFSET_COMMIT
    results = [
        group_offsets.OffsetFetchResponseTopic(
            name=topic.name,
            partitions=[
                group_offsets.OffsetFetchResponsePartition(partition_index=index, error_code=error)
                for index in topic.partition_indexes
            ],
        )
        for topic in (group.topics or () if is_of_partitions else ())
    ]
    error = ErrorCode.NONE if error is ErrorCode.UNSTABLE_OFFSET_COMMIT else error
    return group_offsets.OffsetFetchResponseGroup(group_id=group.group_id, topics=results, error_code=error)


def _added_topic(
    topic: transactions.AddPartitionsToTxnTopic, error: ErrorCode
) -> transactions.AddPartitionsToTxnTopicResult:
    partitions = [
        transactions.AddPartitionsToTxnPartitionResult(partition_index=index, partition_error_code=error)
        for index in topic.partitions
    ]
    return transactions.AddPartitionsToTxnTopicResult(name=topic.name, results_by_partition=partitions)


def _election_topic(topic: reassignments.TopicPartitions, error: ErrorCode) -> reassignments.ReplicaElectionResult:
    partitions = [reassignments.PartitionResult(partition_id=index, error_code=error) for index in topic.partitions]
    return reassignments.ReplicaElectionResult(topic=topic.topic, partition_result=partitions)
