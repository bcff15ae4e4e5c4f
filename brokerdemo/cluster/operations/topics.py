"""The requests that create, list, describe, delete and rebalance topics.

They read and write znodes, as any ZooKeeper client could, and wait for the effect. The supervisor places the replicas
of a new topic with the controller's algorithm, and the controller elects the leaders. With `--connect`, the controller
does both.
"""

import time
import uuid
from collections import Counter
from collections.abc import Mapping
from functools import partial
from typing import Any

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.config.config_znodes import read_config
from brokerdemo.broker.core.controller.limits import check_partitions
from brokerdemo.broker.core.controller.placement import assign_new_topic
from brokerdemo.broker.metadata.controller_context import translate
from brokerdemo.broker.metadata.topic_changes import check_new_name, request_deletion
from brokerdemo.cluster import obstacles
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.context import ClusterContext
from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.control_socket.verbs import Ms
from brokerdemo.cluster.operations.conditions import (
    NO_COORDINATION,
    SLOW_READ_S,
    streaming_copies,
    wait_for_state,
    wait_out_timed_outage,
)
from brokerdemo.cluster.operations.settings import SettingRequests, checked
from brokerdemo.cluster.operations.status import as_served
from brokerdemo.cluster.processes import host
from brokerdemo.cluster.replies import CreatedTopic, DeletedTopic, DescribedTopic, RebalanceReply, TopicsReply
from brokerdemo.cluster.scope import Scope
from brokerdemo.cluster.waiting import Timeout, Unmet, wait_until
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.events import partition_name
from brokerdemo.common.plurals import plural, some
from brokerdemo.common.suggestions import suggest
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import NO_LEADER, Partition

REBALANCE_WITHIN_MS = 600_000


async def create(
    context: ClusterContext,
    name: str,
    partitions: int,
    rf: int,
    configs: Mapping[str, Any] | None = None,
    grows_to: int = 0,
) -> None:
    """Create a topic's znode. With `--connect`, the topic may not have its partitions yet; see `wait_led`.

    Raise ClusterError if it exists or its arguments are invalid.
    """
    state = await context.coordination.read()
    try:
        check_new_name(name, state.topics, next(iter(context.brokers.by_id.values())).data_dir)
    except ValueError as error:
        raise ClusterError(Code.USAGE, str(error), "", suggest("topics", "create", "orders")) from None
    config = await checked(context, Scope(f"topic:{name}"), configs or {})
    racks = state.racks
    absent = sorted(await _members(context) - racks.keys() - state.draining.brokers)
    try:
        check_partitions(name, partitions, rf, state.partition_counts())
    except ValueError as error:
        raise ClusterError(Code.USAGE, str(error), "", suggest("topics", "list")) from None
    try:
        existing = {(topic, number): p.replicas for (topic, number), p in state.partitions.items()}
        placed = assign_new_topic(partitions, rf, racks, existing, absent)
    except ValueError as error:
        raise ClusterError(
            Code.USAGE,
            f"topic {name} cannot be created",
            str(error),
            suggest("topics", "create", name, "-p", partitions, "-r", max(1, min(rf, len(racks) + len(absent)))),
        ) from None
    held = Counter(broker for replicas in [*existing.values(), *placed.values()] for broker in replicas)
    host.check_open_files(len(context.brokers.by_id), max(held[broker] for broker in context.brokers.by_id))
    if context.embedded:
        assigned = {number: znodes.ReplicaAssignment(replicas) for number, replicas in placed.items()}
        topic = znodes.Topic(uuid.uuid4().hex, assigned, grows_to=grows_to).leaving_out(absent)
    else:
        # A broker of another host may have joined since the read. The controller has then recorded that it has its
        # share of the replicas, so only a placement by the controller is certain to include it.
        topic = znodes.Topic(uuid.uuid4().hex, request=znodes.TopicRequest(partitions, rf), grows_to=grows_to)
    async with context.coordination.client("topics create") as zk:
        creations = [coordination.Create(znodes.topic_path(name), topic.encode())]
        if config:
            creations.append(coordination.Create(znodes.topic_config_path(name), znodes.Config(config).encode()))
        try:
            await zk.multi([*creations, *map(translate, state.draining.checks)])
        except coordination.MultiError as error:
            if error.index == len(creations):  # a drain has just begun
                await create(context, name, partitions, rf, configs, grows_to)
                return
            if not isinstance(error.error, coordination.NodeExistsError):
                raise
            there = "topic" if error.index == 0 else "a configuration for topic"
            raise ClusterError(
                Code.CONFLICT, f"{there} {name} exists already", "", suggest("topics", "describe", name)
            ) from None
    context.log.emit({"event": "topic_created", "topic": name, "partitions": partitions, "rf": rf})


async def _members(context: ClusterContext) -> set[int]:
    """Return the brokers that belong to the cluster, whether or not they are running."""
    if context.embedded:
        return {*context.brokers.by_id, *context.remote_brokers.lost}
    # Only the znodes tell which brokers another host has removed.
    async with context.coordination.client("topics create") as zk:
        return set(znodes.parse_ids(await zk.children(znodes.DATA_DIRECTORIES)))


async def wait_led(context: ClusterContext, name: str, partitions: int, timeout: Timeout) -> Unmet | None:
    """Wait until every partition of a topic has a leader: an elected remote one, or a local one that is serving."""
    state, unled = context.model.state, [TopicPartition(name, number) for number in range(partitions)]

    def is_led(partition: Partition | None) -> bool:
        if partition is None or partition.leader == NO_LEADER:
            return False
        return partition.is_served or partition.leader not in context.brokers.by_id

    async def check() -> str:
        nonlocal unled
        if context.remote_brokers.seen:
            await context.coordination.read_or_last_known(SLOW_READ_S)
        unled = [key for key in unled if not is_led(state.partitions.get(key))]
        return f"a leader for {some(unled)}" if unled else ""

    return await wait_until(context.log, check, timeout, partial(obstacles.of_controller, context))


class ZnodeAdmin(SettingRequests):
    """Manages topics and settings through the znodes."""

    async def topics_create(
        self,
        *,
        name: str,
        partitions: int = 6,
        rf: int = 3,
        configs: Mapping[str, Any] | None = None,
        within_ms: Ms = None,
    ) -> CreatedTopic:
        context = self.context
        await wait_out_timed_outage(context, self.request.timeout(within_ms))
        timeout = self.request.timeout(within_ms)
        began_ns = time.monotonic_ns()
        await create(context, name, partitions, rf, configs)
        unmet = await wait_led(context, name, partitions, timeout)
        state = (await context.coordination.read_or_last_known())[0]
        ms = round((time.monotonic_ns() - began_ns) / 1e6, 3)
        result: CreatedTopic = {"name": name, "partitions": state.partitions_json(name), "ms": ms}
        if unmet:
            what = f"topic {name} is created, but some partitions got no leader"
            raise unmet.error(what, suggest("status", "--wide"), result=result)
        return result

    async def topics_list(self) -> TopicsReply:
        return {"topics": as_served(self.context, await self.context.coordination.read()).topics_json()}

    async def topics_describe(self, *, name: str) -> DescribedTopic:
        context = self.context
        state = await context.coordination.read()
        if name not in state.topics:
            raise no_topic(name, state.topics)
        async with context.coordination.client("topics describe") as zk:
            config, _version = await read_config(zk, znodes.topic_config_path(name))
        partitions = as_served(context, state).partitions_json(name)
        racks = {broker_id: broker.options["rack"] for broker_id, broker in context.brokers.by_id.items()}
        racks |= {broker_id: registration.worker.rack for broker_id, registration in state.workers.items()}
        named = {str(broker_id): rack for broker_id, rack in sorted(racks.items()) if rack}
        return {"name": name, "partitions": partitions, "config": dict(config.config), "racks": named}

    async def topics_delete(self, *, name: str, within_ms: Ms = None) -> DeletedTopic:
        """Ask the controller to delete a topic, and wait until the topic's znode is deleted."""
        context = self.context
        await wait_out_timed_outage(context, self.request.timeout(within_ms))
        timeout = self.request.timeout(within_ms)
        state = await context.coordination.read()
        if name not in state.topics:
            raise no_topic(name, state.topics)
        began_ns, created_zxid = time.monotonic_ns(), state.created_zxid[name]  # a client may create it again at once
        async with context.coordination.client("topics delete") as zk:
            await zk.ensure_path(znodes.DELETE_TOPICS)
            await request_deletion(zk, name)

        async def check() -> str:
            try:
                stat = await zk.exists(znodes.topic_path(name))
            except coordination.CoordinationError:
                return NO_COORDINATION
            return "the controller to delete it" if stat is not None and stat.czxid == created_zxid else ""

        if unmet := await wait_until(context.log, check, timeout, partial(obstacles.of_controller, context)):
            raise unmet.error(f"topic {name} was not deleted", suggest("status"), "the deletion remains pending")
        return {"name": name, "ms": round((time.monotonic_ns() - began_ns) / 1e6, 3)}

    async def topics_rebalance(self, *, within_ms: Ms = None) -> RebalanceReply:
        async with streaming_copies(self.context, self.request):
            await wait_out_timed_outage(self.context, self.request.timeout(within_ms))
            return await _rebalance(self.context, self.request, self.request.timeout(within_ms, REBALANCE_WITHIN_MS))


def no_topic(name: str, known: list[str]) -> ClusterError:
    create = suggest("topics", "create", name)
    return ClusterError(Code.NOT_FOUND, f"no topic {name}", f"topics: {some(known, 20) or 'none'}", create)


async def _rebalance(context: ClusterContext, request: Request, timeout: Timeout) -> RebalanceReply:
    """Ask the controller for an even spread of replicas and leaders, and wait until every move is complete."""
    before = (await context.coordination.read()).partitions
    began_ns = time.monotonic_ns()
    await _request_rebalance(context, timeout)
    partitions, reported = before, None

    async def check(state: ClusterState) -> str:
        nonlocal partitions, reported
        partitions = state.partitions
        moving = [partition_name(*key) for key, partition in sorted(partitions.items()) if partition.moving]
        if len(moving) != reported:
            reported = len(moving)
            request.step("moving", f"{plural(reported, 'partition')} not complete yet" if moving else "complete")
        return f"the new replicas of {some(moving)}" if moving else ""

    if unmet := await wait_for_state(context, check, timeout, lambda: obstacles.of_moves(context, partitions)):
        note = "the controller continues the reassignment"
        raise unmet.error("the replicas have not all moved", suggest("status", "--wide"), note)
    changed = {
        partition_name(*key): list(p.replicas)
        for key, p in sorted(partitions.items())
        if key in before and p.replicas != before[key].replicas
    }
    moves = sum(len(set(p.replicas) - set(before[key].replicas)) for key, p in partitions.items() if key in before)
    return {"moves": moves, "partitions": changed, "ms": round((time.monotonic_ns() - began_ns) / 1e6, 3)}


async def _request_rebalance(context: ClusterContext, timeout: Timeout) -> None:
    """Create the rebalance request znode, and wait until the controller has started the moves and deleted it."""
    async with context.coordination.client("topics rebalance") as zk:
        try:
            await zk.create(znodes.REASSIGN_PARTITIONS, znodes.ReassignRequest(rebalance=True).encode())
        except coordination.NodeExistsError:
            raise ClusterError(
                Code.CONFLICT,
                "another request to move replicas is pending",
                f"the controller has not processed {znodes.REASSIGN_PARTITIONS} yet",
                suggest("status"),
            ) from None

        async def check() -> str:
            return "the controller to accept the request" if await zk.exists(znodes.REASSIGN_PARTITIONS) else ""

        if unmet := await wait_until(context.log, check, timeout, partial(obstacles.of_controller, context)):
            raise unmet.error("the replicas have not all moved", suggest("status"), "the request remains pending")
