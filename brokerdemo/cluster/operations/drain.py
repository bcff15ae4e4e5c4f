"""Drains brokers before `remove` stops them, and deletes the znodes that a drain or a removed broker leaves behind.

A drain creates /admin/draining/<id>, and the controller then moves the broker's replicas away. While the znode exists,
nothing assigns a replica to that broker (`controller.model.Draining`). A drain holds no lock while it waits, so any
command can repair what it is waiting for.
"""

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress

import trio

import coordination
from brokerdemo import znodes
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.context import ClusterContext
from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.controller.replica_moves import drain_obstacle, off_brokers
from brokerdemo.errors import ClusterError, Code
from brokerdemo.plurals import plural

# Changes on remote brokers cause no local event, so a drain also polls.
POLL_S = 0.5
CLEAN_UP_WAIT_S = 5.0


@asynccontextmanager
async def drained(
    context: ClusterContext, ids: frozenset[int], within_ms: float, request: Request
) -> AsyncIterator[None]:
    """Move all replicas off these brokers, and keep them empty until the block exits.

    Raise ClusterError if too few brokers would be left, or if the replicas have not moved within `within_ms`.
    """
    context.brokers.drains.update(ids)
    try:
        await _wait_until_empty(context, ids, within_ms, request)
        yield
    finally:
        context.brokers.drains.subtract(ids)
        await clean_up(context, ids)


async def _wait_until_empty(context: ClusterContext, ids: frozenset[int], within_ms: float, request: Request) -> None:
    state = await context.coordination.read()
    with trio.move_on_after(within_ms / 1000):
        # The check is repeated once the brokers are marked, because a topic may have been created in between.
        while not (obstacle := _obstacle(state, ids)) and not ids <= state.draining.brokers:
            with suppress(ClusterError):  # from here on, a drain outlasts an outage of the coordination service
                await _mark(context, state, ids)
            state = await _read(context)
        if obstacle:
            raise ClusterError(
                Code.CONFLICT, obstacle, "no replica was moved and no broker was stopped", "brokerdemo add"
            )
        if held := _held(state, ids):
            request.step("moving", plural(held, "replica"))
        while _held(state, ids):
            if removed := sorted(ids - context.brokers.by_id.keys()):
                what = f"broker {removed[0]} was removed by another command"
                raise ClusterError(Code.CONFLICT, what, "its drain was not complete", "brokerdemo status --wide")
            before = context.log.last_seq
            with suppress(ClusterError):
                await _request_moves(context, state, ids)
            state = await _read(context)
            if _held(state, ids):
                with trio.move_on_after(POLL_S):
                    await context.coordination.wait_for_change(before)
        return
    raise ClusterError(
        Code.TIMED_OUT,
        f"{plural(_held(state, ids), 'partition still has', 'partitions still have')} replicas on the brokers to remove"
        f" after {within_ms:.0f} ms",
        "no broker was stopped; the reassignment continues",
        "brokerdemo status --wide, then run the same command again",
    )


def _held(state: ClusterState, ids: frozenset[int]) -> int:
    return sum(not ids.isdisjoint(partition.replicas) for partition in state.partitions.values())


def _obstacle(state: ClusterState, ids: frozenset[int]) -> str:
    return drain_obstacle(state.targets, state.unplaced, state.racks.keys() - ids, ids)


async def _read(context: ClusterContext) -> ClusterState:
    """Read the cluster's state, and wait for the coordination service if necessary."""
    while True:
        with suppress(ClusterError):
            return await context.coordination.read()
        await trio.sleep(POLL_S)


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


async def _request_moves(context: ClusterContext, state: ClusterState, ids: frozenset[int]) -> None:
    """Request the moves from a controller on another host, which may run a release that ignores /admin/draining."""
    if state.controller is None or state.controller.broker in context.brokers.by_id:
        return
    if moves := off_brokers(state.targets, state.racks, ids).targets:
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
                await trio.sleep(POLL_S)

    context.nursery.start_soon(keep_trying)
    with trio.CancelScope(shield=True, deadline=trio.current_time() + CLEAN_UP_WAIT_S):
        await done.wait()
