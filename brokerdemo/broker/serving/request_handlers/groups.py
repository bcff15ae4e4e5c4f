"""Handlers for the admin requests that list, describe and delete consumer groups."""

from collections.abc import Awaitable
from functools import partial
from typing import Any

from brokerdemo.broker.coordinator.coordinator_runtime import outcome
from brokerdemo.broker.core.coordinator.group.classic_group import ClassicGroup
from brokerdemo.broker.core.coordinator.group.mixed_group import MixedGroup
from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.broker.settings.group_timing import group_policy
from brokerdemo.kafka.api.groups import (
    CONSUMER_GROUP_DESCRIBE,
    DELETE_GROUPS,
    DESCRIBE_GROUPS,
    LIST_GROUPS,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DeletableGroupResult,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
    DescribedConsumerGroup,
    DescribedGroup,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
    ListedGroup,
    ListGroupsRequest,
    ListGroupsResponse,
)
from brokerdemo.kafka.api.metadata import ON_GROUP
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.server_connection import Request

NOT_FOUND_SINCE = 6  # version of DescribeGroups


@handles(LIST_GROUPS)
def list_groups(apis: KafkaApis, request: Request[ListGroupsRequest], pending: PendingResponse) -> None:
    """List the groups that this broker coordinates. A client asks every broker for the complete list."""
    shards = apis.groups.shards
    if not all(shard.loaded for shard in shards):
        pending.answer(ListGroupsResponse(error_code=ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, groups=[]))
        return
    states = {state.strip().lower() for state in request.body.states_filter}
    types = {type_.lower() for type_ in request.body.types_filter}
    groups = [
        ListedGroup(
            group_id=group.group_id,
            protocol_type=group.protocol_type,
            group_state=group.state_name,
            group_type=group.type_name,
        )
        for shard in shards
        for group in shard.groups.values()
        if (not states or group.state_name.lower() in states) and (not types or group.type_name in types)
    ]
    pending.answer(ListGroupsResponse(groups=groups))


@handles(DESCRIBE_GROUPS)
def describe_groups(
    apis: KafkaApis, request: Request[DescribeGroupsRequest], pending: PendingResponse
) -> Awaitable[None] | None:
    """Describe the state and members of classic groups. As in Kafka, any other group is described as dead."""
    names = request.body.groups

    def answer() -> None:
        groups = [_describe(apis, request, name, DescribedGroup(group_id=name)) for name in names]
        pending.answer(DescribeGroupsResponse(groups=groups))

    return apis.groups.after_ready(names, answer)


@handles(CONSUMER_GROUP_DESCRIBE)
def consumer_group_describe(
    apis: KafkaApis, request: Request[ConsumerGroupDescribeRequest], pending: PendingResponse
) -> Awaitable[None] | None:
    """Describe the epochs and members of groups that use the consumer protocol (KIP-848)."""
    names = request.body.group_ids

    def answer() -> None:
        groups = [_describe(apis, request, name, DescribedConsumerGroup(group_id=name)) for name in names]
        pending.answer(ConsumerGroupDescribeResponse(groups=groups))

    if group_policy(apis.live.present).has_consumer_protocol:
        return apis.groups.after_ready(names, answer)
    groups = [DescribedConsumerGroup(group_id=name, error_code=ErrorCode.UNSUPPORTED_VERSION) for name in names]
    pending.answer(ConsumerGroupDescribeResponse(groups=groups))
    return None


def _describe(apis: KafkaApis, request: Request, name: str, described: Any) -> Any:
    """Describe a group. If none of the request's protocol has this name, return the placeholder `described`."""
    protocol = ClassicGroup if request.api is DESCRIBE_GROUPS else MixedGroup
    shard = apis.groups.now(name) if name or protocol is ClassicGroup else ErrorCode.INVALID_GROUP_ID
    if isinstance(shard, ErrorCode):
        described.error_code, described.group_state = shard, ""
    elif isinstance(group := shard.groups.get(name), protocol):
        described = group.describe()
    elif protocol is MixedGroup or request.version >= NOT_FOUND_SINCE:
        described.error_code = ErrorCode.GROUP_ID_NOT_FOUND
        described.error_message = f"there is no group {name} of the {protocol.type_name} protocol"
    if request.body.include_authorized_operations and not described.error_code:
        described.authorized_operations = ON_GROUP
    return described


@handles(DELETE_GROUPS)
async def delete_groups(apis: KafkaApis, request: Request[DeleteGroupsRequest], pending: PendingResponse) -> None:
    """Delete empty groups and their offsets."""
    results = []
    for name in dict.fromkeys(request.body.groups_names):
        shard = await apis.groups.ready(name)
        if isinstance(shard, ErrorCode):
            error = shard
        elif name not in shard.groups:
            error = ErrorCode.GROUP_ID_NOT_FOUND
        elif shard.groups[name].members:
            error = ErrorCode.NON_EMPTY_GROUP
        else:
            error = await outcome(partial(apis.groups.remove, shard, shard.keys_of_group(name)))
        results.append(DeletableGroupResult(group_id=name, error_code=error))
    pending.answer(DeleteGroupsResponse(results=results))
