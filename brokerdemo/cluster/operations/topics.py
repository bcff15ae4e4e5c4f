"""The requests that create, list, describe, delete and rebalance topics.

They read and write znodes, as any ZooKeeper client could, and wait for the effect. The supervisor places the replicas
of a new topic with the controller's algorithm; the controller elects the leaders.
"""

import shlex
import time
import uuid
from collections import Counter
from typing import Any

import trio

import coordination
from brokerdemo import znodes
from brokerdemo.broker.controller_context import translate
from brokerdemo.broker.request_handlers.topics import check_new_name
from brokerdemo.broker.settings_watch import read_config
from brokerdemo.cluster.context import ClusterContext
from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.operations.settings import ANSWER_WITHIN_MS, checked
from brokerdemo.cluster.operations.status import as_served
from brokerdemo.cluster.replies import CreatedTopic, DeletedTopic, DescribedTopic, RebalanceReply, TopicsReply
from brokerdemo.controller.limits import check_partitions
from brokerdemo.controller.placement import assign_new_topic
from brokerdemo.errors import ClusterError, Code
from brokerdemo.observe.events import partition_name, some
from brokerdemo.plurals import plural

REBALANCE_WITHIN_MS = 600_000


async def create(
    context: ClusterContext, name: str, partitions: int, rf: int, configs: dict[str, Any] | None = None
) -> None:
    """Place a new topic's replicas and create its znode.

    Raise ClusterError if it exists or its arguments are invalid.
    """
    state = await context.coordination.read()
    try:
        check_new_name(name, state.topics, next(iter(context.brokers.by_id.values())).data_dir)
    except ValueError as error:
        raise ClusterError(Code.USAGE, str(error), "", "brokerdemo topics create orders") from None
    config = checked(f"topic:{name}", configs or {})
    racks = state.racks
    absent = sorted({*context.brokers.by_id, *context.remote_brokers.lost} - racks.keys() - state.draining.brokers)
    try:
        check_partitions(name, partitions, rf, Counter(topic for topic, _ in state.partitions))
    except ValueError as error:
        raise ClusterError(Code.USAGE, str(error), "", "brokerdemo topics list") from None
    try:
        existing = {key: p.replicas for key, p in state.partitions.items()}
        placed = assign_new_topic(partitions, rf, racks, existing, absent)
    except ValueError as error:
        raise ClusterError(
            Code.USAGE,
            f"topic {name} cannot be created",
            str(error),
            f"brokerdemo topics create {name} -p {partitions} -r {max(1, min(rf, len(racks) + len(absent)))}",
        ) from None
    topic = znodes.Topic(
        uuid.uuid4().hex, {number: znodes.ReplicaAssignment(replicas) for number, replicas in placed.items()}
    ).leaving_out(absent)
    async with context.coordination.client("topics create") as zk:
        creations = [coordination.Create(znodes.topic_path(name), topic.encode())]
        if config:
            creations.append(coordination.Create(znodes.topic_config_path(name), znodes.Config(config).encode()))
        try:
            await zk.multi([*creations, *map(translate, state.draining.checks)])
        except coordination.MultiError as error:
            if error.index == len(creations):  # a drain has just begun
                await create(context, name, partitions, rf, configs)
                return
            if not isinstance(error.error, coordination.NodeExistsError):
                raise
            there = "topic" if error.index == 0 else "a configuration for topic"
            raise ClusterError(
                Code.CONFLICT, f"{there} {name} exists already", "", f"brokerdemo topics describe {name}"
            ) from None
    context.log.emit({"event": "topic_created", "topic": name, "partitions": partitions, "rf": rf})


async def wait_led(context: ClusterContext, name: str, partitions: int, since: int) -> None:
    """Wait until every partition of a topic has a leader: a local one that is serving, or an elected remote one."""
    left = set(range(partitions))
    async with trio.open_nursery() as nursery:

        def note_leader(number: int) -> None:
            left.discard(number)
            if not left:
                nursery.cancel_scope.cancel()

        async def watch(number: int) -> None:
            """Watch a partition's state znode for a remote leader, because remote brokers send no events to
            this host.
            """
            async with (
                context.coordination.client("topics create") as zk,
                zk.watch_data(znodes.state_path(name, number)) as changes,
            ):
                async for znode in changes:
                    leader = znodes.PartitionState.decode(znode[0]).leader if znode else znodes.NO_LEADER
                    if leader >= 0 and leader not in context.brokers.by_id:
                        note_leader(number)
                        return

        for number in () if context.embedded else range(partitions):
            nursery.start_soon(watch, number)
        async for record in context.log.follow(since):
            if record.event["event"] == "leader_started" and record.event["topic"] == name:
                note_leader(record.event["partition"])


async def topics_create(context: ClusterContext, request: Request) -> CreatedTopic:
    name = request.text("name")
    partitions = request.whole("partitions", 6, least=1)
    rf = request.whole("rf", 3, least=1, most=200)
    within_ms = request.ms("within_ms", ANSWER_WITHIN_MS)
    began_ns = time.monotonic_ns()
    since = context.log.last_seq
    await create(context, name, partitions, rf, request.mapping("configs"))
    with trio.move_on_after(within_ms / 1000) as scope:
        await wait_led(context, name, partitions, since)
    state = (await context.coordination.read_or_last_known())[0]
    ms = round((time.monotonic_ns() - began_ns) / 1e6, 3)
    result: CreatedTopic = {"name": name, "partitions": state.partitions_json(name), "ms": ms}
    if scope.cancelled_caught:
        raise ClusterError(
            Code.TIMED_OUT, f"topic {name} is created, but some partitions got no leader within {within_ms:.0f} ms",
            "there may be no controller now", "brokerdemo status --wide", result=result,
        )  # fmt: skip
    return result


async def topics_list(context: ClusterContext, request: Request) -> TopicsReply:
    return {"topics": as_served(context, await context.coordination.read(), True).topics_json()}


async def topics_describe(context: ClusterContext, request: Request) -> DescribedTopic:
    name = request.text("name")
    state = await context.coordination.read()
    if name not in state.topics:
        raise no_topic(name, state.topics)
    async with context.coordination.client("topics describe") as zk:
        config, _version = await read_config(zk, znodes.topic_config_path(name))
    partitions = as_served(context, state, True).partitions_json(name)
    return {"name": name, "partitions": partitions, "config": dict(config.config)}


async def topics_delete(context: ClusterContext, request: Request) -> DeletedTopic:
    """Ask the controller to delete a topic, and wait until the topic's znode is deleted."""
    name, within_ms = request.text("name"), request.ms("within_ms", ANSWER_WITHIN_MS)
    state = await context.coordination.read()
    if name not in state.topics:
        raise no_topic(name, state.topics)
    began_ns = time.monotonic_ns()
    async with context.coordination.client("topics delete") as zk:
        try:
            await zk.create(znodes.delete_topic_path(name), b"", makepath=True)
        except coordination.NodeExistsError:
            pass  # another client has already requested the deletion
        with trio.move_on_after(within_ms / 1000) as scope:
            async with zk.watch_exists(znodes.topic_path(name)) as changes:
                async for stat in changes:
                    if stat is None:
                        break
    if scope.cancelled_caught:
        raise ClusterError(
            Code.TIMED_OUT, f"topic {name} was not deleted within {within_ms:.0f} ms",
            "the deletion remains pending until a controller performs it", "brokerdemo status",
        )  # fmt: skip
    return {"name": name, "ms": round((time.monotonic_ns() - began_ns) / 1e6, 3)}


def no_topic(name: str, known: list[str]) -> ClusterError:
    create = f"brokerdemo topics create {shlex.quote(name)}"
    return ClusterError(Code.NOT_FOUND, f"no topic {name}", f"topics: {some(known, 20) or 'none'}", create)


async def topics_rebalance(context: ClusterContext, request: Request) -> RebalanceReply:
    """Ask the controller for an even spread of replicas and leaders, and wait until every move is complete."""
    within_ms = request.ms("within_ms", REBALANCE_WITHIN_MS)
    before = (await context.coordination.read()).partitions
    began_ns = time.monotonic_ns()
    left: int | None = None
    with trio.move_on_after(within_ms / 1000):
        await _request_rebalance(context)
        while left != 0:
            seen = context.log.last_seq
            partitions = (await context.coordination.read()).partitions
            moving = sum(partition.moving for partition in partitions.values())
            if moving != left:
                left = moving
                request.step("moving", f"{plural(left, 'partition')} not complete yet" if left else "complete")
            if left:
                await context.coordination.wait_for_change(seen)
    if left != 0:
        raise ClusterError(
            Code.TIMED_OUT, f"the replicas have not all moved within {within_ms:.0f} ms",
            "the controller continues the reassignment", "brokerdemo status --wide",
        )  # fmt: skip
    changed = {
        partition_name(*key): list(p.replicas)
        for key, p in sorted(partitions.items())
        if key in before and p.replicas != before[key].replicas
    }
    moves = sum(len(set(p.replicas) - set(before[key].replicas)) for key, p in partitions.items() if key in before)
    return {"moves": moves, "partitions": changed, "ms": round((time.monotonic_ns() - began_ns) / 1e6, 3)}


async def _request_rebalance(context: ClusterContext) -> None:
    """Create the rebalance request znode, and wait until the controller has started the moves and deleted it."""
    async with context.coordination.client("topics rebalance") as zk:
        try:
            await zk.create(znodes.REASSIGN_PARTITIONS, znodes.ReassignRequest(rebalance=True).encode())
        except coordination.NodeExistsError:
            raise ClusterError(
                Code.CONFLICT, "another request to move replicas is pending",
                f"the controller has not processed {znodes.REASSIGN_PARTITIONS} yet", "brokerdemo status",
            ) from None  # fmt: skip
        async with zk.watch_exists(znodes.REASSIGN_PARTITIONS) as changes:
            async for stat in changes:
                if stat is None:
                    return
