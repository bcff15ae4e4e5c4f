"""The conditions for which several operations wait: a state of the znodes, registrations, and a recovery."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial

import trio

from brokerdemo.cluster import obstacles
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.context import ClusterContext
from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.processes.broker_processes import LocalBroker, start_failed
from brokerdemo.cluster.waiting import OBSTACLE_S, Obstacle, Timeout, Unmet, wait_until
from brokerdemo.common.copy_progress import Pace, describe
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.events import in_display_order
from brokerdemo.common.plurals import some
from brokerdemo.common.suggestions import suggest
from brokerdemo.observe.fault_report import LABELS, STAGES, FaultReport
from brokerdemo.observe.model.fault import Fault

SLOW_READ_S = 5.0
"""How long a wait lets the coordination service be silent before it starts another read."""
NO_COORDINATION = "the coordination service to respond"


async def wait_for_state(
    context: ClusterContext,
    check: Callable[[ClusterState], Awaitable[str]],
    timeout: Timeout,
    find_obstacle: Callable[[], Obstacle | None] = lambda: None,
    *,
    grace_s: float = OBSTACLE_S,
) -> Unmet | None:
    """Wait as `wait_until` does, and pass the current state of the znodes to each check."""

    async def read_and_check() -> str:
        state, fresh = await context.coordination.read_or_last_known(SLOW_READ_S)
        return await check(state) if fresh else NO_COORDINATION

    pause_s = context.coordination.reread_pause_s
    return await wait_until(context.log, read_and_check, timeout, find_obstacle, pause_s=pause_s, grace_s=grace_s)


def streaming_copies(context: ClusterContext, request: Request) -> AbstractAsyncContextManager[None]:
    """Stream the progress of the copies of replicas to the client, during a block that moves some."""

    async def stream() -> None:
        pace = Pace()
        while True:
            progress = await context.copies.next_progress()
            if pace.is_due(trio.current_time()):
                request.step(*describe(progress).split(" ", 1))

    return _beside(stream)


def unless_coordination_hangs(
    context: ClusterContext, request: Request, within_ms: float | None = None
) -> AbstractAsyncContextManager[None]:
    """Make a block fail with UNHEALTHY instead of hanging if the coordination service does not respond.

    With `within_ms`, the block gets that long. Otherwise it fails at once if the service cannot return without a
    command, as after `pause` without `--for`. If the fault ends by itself, as with `pause --for 5s`, the block waits
    for that.
    """

    async def check() -> str:
        return NO_COORDINATION

    async def watch() -> None:
        find_obstacle = partial(obstacles.of_coordination, context)
        while unmet := await wait_until(None, check, request.timeout(within_ms), find_obstacle):
            has_timer = within_ms is None and not unmet.obstacle and obstacles.has_timer(context)
            if not has_timer and not (await context.coordination.read_or_last_known())[1]:
                why, do = unmet.obstacle or ("", suggest("status"))
                what = f"{request.call.verb.replace('_', ' ')}: the coordination service does not answer"
                raise ClusterError(Code.UNHEALTHY, what, why, do)

    return _beside(watch)


@asynccontextmanager
async def _beside(task: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
    """Run `task` beside a block, and cancel it when the block ends."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(task)
        yield
        nursery.cancel_scope.cancel()


async def wait_out_timed_outage(context: ClusterContext, timeout: Timeout) -> None:
    """Wait for the end of a timed fault of the coordination service, if there is one.

    For example, `topics create` during `pause coordination --for 5s` starts its work when the service has resumed.
    """

    async def check() -> str:
        return "" if (await context.coordination.read_or_last_known())[1] else NO_COORDINATION

    if obstacles.has_timer(context):
        await wait_until(context.log, check, timeout, partial(obstacles.of_coordination, context))


async def wait_registered(context: ClusterContext, brokers: Sequence[LocalBroker], timeout: Timeout) -> Unmet | None:
    """Wait until newly started brokers have registered. Raise ClusterError if one exits first."""

    async def check() -> str:
        missing = [broker for broker in brokers if broker.registered_ns is None]
        for broker in missing:
            await raise_if_exited(broker)
        return f"the registration of {some(broker.name for broker in missing)}" if missing else ""

    ids = [broker.broker_id for broker in brokers]
    return await wait_until(context.log, check, timeout, lambda: obstacles.of_brokers(context, ids))


async def raise_if_exited(broker: LocalBroker) -> None:
    """Raise ClusterError, with the cause, if the process of a broker that was just started has exited."""
    child = broker.child
    if child is not None and not child.alive:
        raise start_failed(broker, child.exit_event(broker.name))


async def wait_recovered(context: ClusterContext, faults: Sequence[Fault], timeout: Timeout) -> Unmet | None:
    """Wait until these faults are settled and the prober has checked its records. A late check is no failure.

    Raise ClusterError if a killed coordination server cannot start, because its data is damaged.
    """
    kills = [fault for fault in faults if fault.kind.ends_process]
    servers = context.coordination_servers
    killed_servers = [(server, fault) for server in servers for fault in kills if fault.target == server.name]

    async def check() -> str:
        if damaged := [server for server, _fault in killed_servers if server.damage]:
            raise damaged[0].damage_error()
        if not all(fault.settled for fault in faults):
            return "the failover"  # its details take long to list in a large one, and only the last are needed
        # The rest of an ensemble can serve again before it is known whether the killed member can start.
        if absent := [server.name for server, fault in killed_servers if server.ready_pid == fault.injected.get("pid")]:
            return f"the restart of {some(absent)}"
        return "the prober's check" if context.faults.unchecked & {fault.id for fault in faults} else ""

    def find_obstacle() -> Obstacle | None:
        late = [fault for fault in faults if not fault.settled]
        if any(isinstance(fault.target, int) for fault in late):
            return obstacles.of_controller(context)
        return obstacles.of_coordination(context) if late else None

    unmet = await wait_until(context.log, check, timeout, find_obstacle)
    if unmet and (steps := dict.fromkeys(step for fault in faults if not fault.settled for step in _missing(fault))):
        unmet = unmet._replace(missing=some(steps, 8))
    if unmet and not timeout.is_given and obstacles.of_coordination(context):
        await _wait_fenced(context)
    return None if all(fault.settled for fault in faults) else unmet


async def _wait_fenced(context: ClusterContext) -> None:
    """Wait until the brokers have noticed that the coordination service is paused, so that the report can say so."""

    async def check() -> str:
        serves = any(broker.registered and not broker.paused for broker in context.brokers.by_id.values())
        return "the brokers to fence themselves" if serves and obstacles.of_coordination(context) else ""

    await wait_until(context.log, check, Timeout(None, context.faults.session_timeout_ms))


def _missing(fault: Fault) -> list[str]:
    """Describe the steps of a failover that have not been observed yet."""
    if isinstance(fault.target, str):
        return [NO_COORDINATION]
    reached, partitions = fault.failover.reached, fault.failover.partitions
    needed = STAGES if partitions.probed else STAGES[:-1]
    missing = [LABELS.get(stage, stage).upper() for stage in needed if getattr(reached, stage) is None]
    if reached.controller is not None and (awaited := partitions.unserved or partitions.unacked):
        what = "a leader for" if partitions.unserved else "an acknowledged write to"
        missing.append(f"{what} {some(in_display_order(map(str, awaited)))}")
    return missing


def not_recovered(unmet: Unmet, reports: list[FaultReport]) -> ClusterError:
    """Return the error for a recovery that has not happened. Its `result` has the reports so far."""
    names = ", ".join(str(report["target"]) for report in reports)
    do = f"{suggest('status')}\n{suggest('events', '--since', 'last-fault')}"
    return unmet.error(f"not recovered from losing {names}", do, result={"faults": reports})
