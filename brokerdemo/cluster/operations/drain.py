"""Drains brokers before `remove` stops them, and deletes the znodes that a drain or a removed broker leaves behind.

A drain creates /admin/draining/<id>, and the controller then moves the broker's replicas away. While the znode exists,
nothing assigns a replica to that broker (`controller.model.Draining`). A drain holds no lock while it waits, so any
command can repair what it is waiting for.
"""

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller.moves.drains import drain_obstacle
from brokerdemo.cluster import damaged_logs, obstacles
from brokerdemo.cluster.cluster_state import ClusterState, Registration
from brokerdemo.cluster.context import ClusterContext
from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.operations.conditions import wait_for_state
from brokerdemo.cluster.waiting import Timeout
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.events import in_display_order
from brokerdemo.common.internal_topics import PROBER_TOPIC
from brokerdemo.common.plurals import plural, some
from brokerdemo.common.suggestions import suggest
from brokerdemo.common.topic_partition import PartitionKey, TopicPartition

DRAIN_WITHIN_MS = 120_000
GRACE_S = 10.0
"""How long a drain outlasts an obstacle. Once it has ended, the brokers may be given new replicas."""
RETRY_AFTER_S = 0.5
CLEAN_UP_WAIT_S = 5.0


@asynccontextmanager
async def drained(
    context: ClusterContext, ids: frozenset[int], request: Request, timeout: Timeout
) -> AsyncIterator[None]:
    """Move all replicas off these brokers, and keep them empty until the block exits.

    Raise ClusterError if too few brokers would be left, or if the replicas have not moved in time.
    """
    context.brokers.drains.update(ids)
    try:
        await _wait_until_empty(context, ids, request, timeout)
        yield
    finally:
        context.brokers.drains.subtract(ids)
        await clean_up(context, ids)


async def _wait_until_empty(context: ClusterContext, ids: frozenset[int], request: Request, timeout: Timeout) -> None:
    state = await context.coordination.read()
    is_marked, reported = False, ""
    held: list[TopicPartition] = []
    live_at_mark: dict[int, Registration] = {}
    prober_replicas_min = _prober_replicas_min(state, ids)

    async def check(state: ClusterState) -> str:
        nonlocal is_marked, reported, held, live_at_mark
        held = _held(state, ids)
        if not is_marked:
            if not ids <= state.draining.brokers:
                _check_possible(state, ids)
                live_at_mark = state.workers
                with suppress(ClusterError):  # from here on, a drain outlasts an outage of the coordination service
                    await _mark(context, state, ids)
                return f"the mark in {znodes.DRAINING}"
            # Check again, because a topic may have been created in between. A broker that has gone down since the mark
            # is awaited unless it was removed, because the controller may already be moving replicas.
            members = {broker: epoch for broker, epoch in live_at_mark.items() if broker in context.brokers.by_id}
            _check_possible(replace(state, workers=members | state.workers), ids)
            is_marked = True
            if held:
                request.step("moving", plural(len(held), "replica"))
        if not held:
            return ""
        if removed := sorted(ids - context.brokers.by_id.keys()):
            what = f"broker {removed[0]} was removed by another command"
            raise ClusterError(Code.CONFLICT, what, "its drain was not complete", suggest("status", "--wide"))
        with suppress(ClusterError):
            await _request_moves(context, state, ids, prober_replicas_min)
        missing = f"the new replicas of {some(in_display_order(map(str, held)))}"
        absent = {broker for key in held for broker in state.partitions[key].waiting_for} - state.workers.keys()
        if awaited := absent - context.model.state.removed:
            missing = f"the return of {some(f'broker {broker}' for broker in sorted(awaited))}, to copy from"
            if missing != reported:
                request.step("waiting", f"for {missing}")
                reported = missing
        elif (waits := "; ".join(damaged_logs.waits_of_moves(state, held))) and waits != reported:
            request.step("waiting", waits)
            reported = waits
        return missing

    with trio.move_on_at(timeout.deadline):
        await check(state)  # no event follows the mark, so set it before the wait
    if unmet := await wait_for_state(
        context, check, timeout, lambda: obstacles.of_moves(context, held), grace_s=GRACE_S
    ):
        do = f"{suggest('status', '--wide')}, then run the same command again"
        left = f"{plural(len(held), 'partition still has', 'partitions still have')} replicas on the brokers to remove"
        raise unmet.error("the drain is not complete", do, f"{left}; none was stopped, and the reassignment continues")


def _held(state: ClusterState, ids: frozenset[int]) -> list[TopicPartition]:
    return [key for key, partition in state.partitions.items() if not ids.isdisjoint(partition.replicas)]


def _check_possible(state: ClusterState, ids: frozenset[int]) -> None:
    """Raise ClusterError (CONFLICT) if too few live brokers would be left."""
    targets = state.targets | _fewer_prober_replicas(state, ids)
    if obstacle := drain_obstacle(targets, state.unplaced, state.racks.keys() - ids, ids):
        raise ClusterError(Code.CONFLICT, obstacle, "no replica was moved and no broker was stopped", suggest("add"))


def _prober_replicas_min(state: ClusterState, ids: frozenset[int]) -> int:
    """Return how many replicas the prober keeps if other brokers are down for a moment during the drain.

    It never regains replicas, and with fewer than the users' topics it would report losses that these cannot have.
    """
    of_others = (len(partition.target) for key, partition in state.partitions.items() if key.topic != PROBER_TOPIC)
    return max(1, min(len(state.racks.keys() - ids), max(of_others, default=1)))


def _fewer_prober_replicas(
    state: ClusterState, ids: frozenset[int], fewest: int = 1
) -> dict[PartitionKey, tuple[int, ...]]:
    """Return new replicas for the prober's partitions that have more replicas than the remaining brokers can hold."""
    left = state.racks.keys() - ids
    shrunk: dict[PartitionKey, tuple[int, ...]] = {}
    for key in _held(state, ids):
        replicas = state.partitions[key].target
        if key.topic == PROBER_TOPIC and fewest <= len(left) < len(replicas):
            kept = [broker for broker in replicas if broker in left]
            shrunk[key] = (*kept, *sorted(left - set(kept)))
    return shrunk


async def _mark(context: ClusterContext, state: ClusterState, ids: frozenset[int]) -> None:
    """List the brokers in /admin/draining and increment its version, unless another drain has begun since `state`."""
    version = state.draining.version
    marks = [coordination.Create(znodes.draining_path(broker)) for broker in sorted(ids - state.draining.brokers)]
    async with context.coordination.client("remove") as zk:
        if version is None:
            await zk.ensure_path(znodes.DRAINING)
            return
        try:
            await zk.multi([coordination.Set(znodes.DRAINING, b"", version), *marks])
        except coordination.MultiError as rejected:
            if not isinstance(rejected.error, coordination.BadVersionError | coordination.NodeExistsError):
                raise


async def _request_moves(
    context: ClusterContext, state: ClusterState, ids: frozenset[int], prober_replicas_min: int
) -> None:
    """Request the moves that lower the prober's replication factor, which the controller never does by itself."""
    if state.controller is not None and (moves := _fewer_prober_replicas(state, ids, prober_replicas_min)):
        async with context.coordination.client("remove") as zk:
            with suppress(coordination.NodeExistsError):  # an earlier request is still pending
                await zk.create(znodes.REASSIGN_PARTITIONS, znodes.ReassignRequest(moves).encode())


async def clean_up(context: ClusterContext, ids: Collection[int]) -> None:
    """Delete the znodes that no longer apply to these brokers: those of a removed broker, and of a drain that ended.

    If the coordination service does not respond, return after a few seconds and keep trying in the background.
    """
    done = trio.Event()

    async def delete(zk: coordination.Client) -> None:
        # A broker that is listed in /data_directories can be given replicas while it is down.
        for broker in set(ids) - context.brokers.by_id.keys():
            with suppress(coordination.NoNodeError):
                await zk.delete(znodes.data_directory_path(broker))
        await zk.sync()  # a cancelled drain may have sent its multi, and not have waited for the reply
        for broker in znodes.parse_ids(await zk.children(znodes.DRAINING)):
            if broker in ids and not context.brokers.drains[broker]:
                with suppress(coordination.NoNodeError):
                    await zk.delete(znodes.draining_path(broker))

    async def keep_trying() -> None:
        while not done.is_set():
            try:
                with suppress(coordination.CoordinationError):  # not a connection error, so a retry would fail too
                    async with context.coordination.client("remove") as zk:
                        await delete(zk)
                done.set()
            except ClusterError:
                await trio.sleep(RETRY_AFTER_S)

    context.nursery.start_soon(keep_trying)
    with trio.CancelScope(shield=True, deadline=trio.current_time() + CLEAN_UP_WAIT_S):
        await done.wait()
