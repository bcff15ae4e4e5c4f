"""The requests `restart`, `add`, `remove` and `down`, which start and stop the processes of this host.

Each handler replies once its effect has been observed: the broker is registered or in sync, or its process has exited.
"""

import signal
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias, TypeVar

import trio

from brokerdemo import errors
from brokerdemo.cluster.context import GRACE_S, ClusterContext
from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.fault_injection import overdue
from brokerdemo.cluster.operations.drain import clean_up, drained
from brokerdemo.cluster.processes import host
from brokerdemo.cluster.processes.broker_processes import LocalBroker, start_failed
from brokerdemo.cluster.processes.coordination_server import CoordinationServer
from brokerdemo.cluster.replies import (
    AddedBroker,
    AddReply,
    DownReply,
    RemoveReply,
    RestartedBroker,
    RestartedServer,
    RestartReply,
)
from brokerdemo.cluster.targets import brokers_among
from brokerdemo.cluster.up_options import BROKERS_MAX
from brokerdemo.errors import ClusterError, Code
from brokerdemo.observe.event_types import BrokerRegistered, BrokerUnfenced, ProcessExited

SHARE_SCHEDULED_WITHIN_S = 0.5
# How long `restart` keeps its locks while it waits for the brokers to get in sync. Restarts normally run one after the
# other, but a longer wait may need another `restart` to end it.
KEEP_LOCKS_S = 2.0
DRAIN_WITHIN_MS = 120_000.0

T = TypeVar("T")
Returned: TypeAlias = BrokerRegistered | BrokerUnfenced | ProcessExited
"""An event that ends the wait for a broker."""


# --- registrations


async def wait_back(
    log: EventLog, brokers: Iterable[LocalBroker], since: int, on_back: Callable[[Returned], None]
) -> None:
    """Wait until each broker has registered, been unfenced or exited, and call `on_back` with that event.

    Only events after the `seq` `since` count.
    """
    left = {broker.broker_id: broker for broker in brokers}
    records = log.follow(since)
    while left:
        event = (await anext(records)).event
        if event["event"] not in ("broker_registered", "broker_unfenced", "process_exited"):
            continue
        broker = left.get(event.get("broker", -1))
        if broker is None or broker.child is None:
            continue
        if event["event"] == "process_exited" and event["pid"] != broker.child.pid:
            continue  # this is the exit of the broker's previous process
        del left[broker.broker_id]
        on_back(event)


async def wait_registered(log: EventLog, brokers: Iterable[LocalBroker], since: int) -> dict[int, int]:
    """Wait until newly started brokers have registered, and return when each did. Raise ClusterError if one exits."""
    by_id = {broker.broker_id: broker for broker in brokers}
    registered_ns: dict[int, int] = {}

    def on_back(event: Returned) -> None:
        if event["event"] == "process_exited":
            raise start_failed(by_id[event["broker"]], event)
        registered_ns[event["broker"]] = event["t_ns"]

    await wait_back(log, by_id.values(), since, on_back)
    return registered_ns


# --- restart


async def restart(context: ClusterContext, request: Request) -> RestartReply:
    """Restart the target processes, and wait until the brokers are in sync. `clean` deletes the brokers' data.

    The brokers restart concurrently, or one at a time with `rolling`.
    """
    targets, _state = await context.find_targets(request.targets())
    restart = _Restart(context, request, request.ms("within_ms"))
    for server in context.coordination_servers:
        if server.name in targets:
            await restart.coordination(server)
    ids = brokers_among(targets)
    for group in [[broker_id] for broker_id in ids] if request.flag("rolling") else [ids] if ids else []:
        await restart.brokers(group)
        restart.asked_ns = time.monotonic_ns()  # in a rolling restart, each broker's times count from its own turn
    if ids and not restart.done:
        raise ClusterError(Code.NOT_FOUND, f"broker {ids[0]} was removed by another command", "", "brokerdemo status")
    return {"restarted": restart.done}


@dataclass(slots=True)
class _Restart:
    """The progress of one `restart` request."""

    context: ClusterContext
    request: Request
    within_ms: float
    asked_ns: int = field(default_factory=time.monotonic_ns)
    done: list[RestartedBroker | RestartedServer] = field(default_factory=list)

    async def coordination(self, server: CoordinationServer) -> None:
        """Restart a coordination server: kill it and wait for the automatic restart, or start it if it is down."""
        fault = None
        if server.alive:
            faults, state = self.context.faults, self.context.coordination.last_known
            fault = faults.inject([server.name], "restart", signal.SIGKILL, state)[0]
            if not await faults.wait([fault], self.within_ms):
                raise overdue([fault], [fault.report()], self.within_ms)
            ready_ms = fault.report()["stages_ms"]["serving"]
        else:
            await server.start(self.context.nursery, again=True)
            ready_ms = server.ready_ms
        assert server.child is not None
        entry = RestartedServer(process=server.name, ready_ms=ready_ms, pid=server.child.pid)
        if fault is not None:
            entry["fault"] = fault.fault
        self.done.append(entry)

    async def brokers(self, ids: list[int]) -> None:
        """Stop these brokers, start them concurrently, and wait until they are in sync. One failure stops no other."""
        failed: list[ClusterError] = []
        waiting: list[_Started] = []

        @contextmanager
        def noting_failure() -> Iterator[None]:
            try:
                yield
            except Exception as error:
                if (known := errors.cause(error)) is None:
                    raise
                failed.append(known)

        async def start(broker: LocalBroker) -> None:
            with noting_failure():
                waiting.append(await self._start(broker))

        async def wait_in_sync(started: _Started) -> None:
            with noting_failure():
                await self._wait_in_sync(started)
            waiting.remove(started)

        async with self.context.brokers.changing(ids, "restart", self.within_ms / 1000) as brokers:
            # A client that disconnects now must not leave the brokers stopped.
            with trio.CancelScope(shield=True):
                await _stop(self.context, brokers, self.request)
                await _for_each(start, brokers)
            with trio.move_on_after(KEEP_LOCKS_S):
                await _for_each(wait_in_sync, waiting)
        await _for_each(wait_in_sync, waiting)
        if failed:
            failed[0].result = {"restarted": self.done}
            raise failed[0]

    async def _start(self, broker: LocalBroker) -> "_Started":
        """Start a broker, and wait until it has registered."""
        if self.request.flag("clean"):
            broker.remove_data()
        since = self.context.log.last_seq
        child = await broker.start(self.context.nursery)
        self.context.write_cluster_json()
        entry = RestartedBroker(broker=broker.broker_id, pid=child.pid, registered_ms=None, in_sync_ms=None)
        self.done.append(entry)
        with trio.move_on_after(self.within_ms / 1000) as scope:
            registered = await wait_registered(self.context.log, [broker], since)
            entry["registered_ms"] = round((registered[broker.broker_id] - self.asked_ns) / 1e6, 3)
            return _Started(broker, entry, since, scope.deadline)
        raise self._not_in_sync(broker, "it did not register")

    async def _wait_in_sync(self, started: "_Started") -> None:
        """Wait until the broker is in sync, and record the time. Raise ClusterError if it exits or takes too long."""
        broker, entry, log = started.broker, started.entry, self.context.log
        with trio.move_on_at(started.deadline):
            while True:
                if broker.child is not None and broker.child.asked_to_stop:
                    async with broker.change:
                        pass  # a later `restart` has replaced the process, and this wait continues with the new one
                child = broker.child
                assert child is not None
                if self.context.brokers.by_id.get(broker.broker_id) is not broker:
                    break  # a drain that was waiting for this restart has removed the broker
                if not child.alive:
                    async for record in log.follow(started.since):
                        if record.event["event"] == "process_exited" and record.event["pid"] == child.pid:
                            raise start_failed(broker, record.event)
                before = log.last_seq
                state, fresh = await self.context.coordination.read_or_last_known()
                if fresh and not state.out_of_sync(broker.broker_id):
                    break
                await self.context.coordination.wait_for_change(before)
            entry["in_sync_ms"] = round((time.monotonic_ns() - self.asked_ns) / 1e6, 3)
            partitions = self.context.coordination.last_known.partitions.values()
            if child.alive and not any(broker.broker_id in partition.replicas for partition in partitions):
                # Wait until `status` shows that the broker is due to receive replicas. The timeout is short, because
                # nothing is scheduled if `auto.replica.rebalance.enable` is off.
                with trio.move_on_after(SHARE_SCHEDULED_WITHIN_S):
                    seen = self.context.from_events
                    while all(due["broker"] != broker.broker_id for due in seen.replica_moves_due()):
                        await log.wait_change()
        if entry["in_sync_ms"] is None:
            raise self._not_in_sync(broker, "registered")
        self.request.step("in sync", f"broker {broker.broker_id}")

    def _not_in_sync(self, broker: LocalBroker, why: str) -> ClusterError:
        held = [p for p in self.context.coordination.last_known.partitions.values() if broker.broker_id in p.replicas]
        if awaited := sorted({other for partition in held for other in partition.waiting_for} - {broker.broker_id}):
            why += f"; some of its partitions are offline until these brokers return: {', '.join(map(str, awaited))}"
        what = f"broker {broker.broker_id} is not in sync within {self.within_ms:.0f} ms"
        return ClusterError(Code.TIMED_OUT, what, why, "brokerdemo status --wide")


class _Started(NamedTuple):
    """A restarted broker that has registered. `since` is the `seq` before its start; `deadline` is on trio's clock."""

    broker: LocalBroker
    entry: RestartedBroker
    since: int
    deadline: float


async def _for_each(step: Callable[[T], Awaitable[None]], items: Iterable[T]) -> None:
    async with trio.open_nursery() as nursery:
        for item in items:
            nursery.start_soon(step, item)


async def _stop(context: ClusterContext, brokers: list[LocalBroker], request: Request) -> None:
    await context.brokers.stop(brokers, grace_s=GRACE_S, on_stopped=lambda name: request.step("stopped", name))


# --- add


async def add(context: ClusterContext, request: Request) -> AddReply:
    """Start additional brokers, one at a time. If one fails to register, remove it and skip the rest."""
    count, within_ms = request.whole("brokers", 1, least=1, most=BROKERS_MAX), request.ms("within_ms")
    local = context.brokers.by_id
    if len(local) + count > BROKERS_MAX:
        why = f"the limit is {BROKERS_MAX} on one machine, and {len(local)} exist already"
        raise ClusterError(Code.USAGE, f"{len(local) + count} brokers are too many", why, "brokerdemo add")
    host.check_open_files(len(local) + count)
    if context.options.base_port:
        first_port = max(broker.port for broker in local.values()) + 1
        ports = dict.fromkeys(range(first_port, first_port + count), "a new broker")
        host.check_ports_free(context.options.host, context.options.with_secure_ports(ports))
    state = await context.coordination.read()
    first = max(local.keys() | state.workers.keys() | context.remote_brokers.seen.keys(), default=0) + 1
    brokers = [context.new_broker(broker_id) for broker_id in range(first, first + count)]
    had_data = {broker.broker_id for broker in brokers if broker.data_dir.exists()}
    added: list[AddedBroker] = []
    # A client that disconnects now must not leave brokers that are neither started nor removed.
    with trio.CancelScope(shield=True):
        async with context.brokers.changing((broker.broker_id for broker in brokers), "add", within_ms / 1000):
            for broker in brokers:
                try:
                    added.append(await _start_new(context, broker, within_ms))
                except ClusterError:
                    await broker.stop(grace_s=0)
                    for failed in brokers[len(added) :]:
                        local.pop(failed.broker_id, None)
                    context.write_cluster_json()
                    if broker.broker_id not in had_data:
                        await clean_up(context, [broker.broker_id])
                    raise
                request.step("registered", f"broker {broker.broker_id}")
    return {"added": added}


async def _start_new(context: ClusterContext, broker: LocalBroker, within_ms: float) -> AddedBroker:
    since, began_ns = context.log.last_seq, time.monotonic_ns()
    child = await broker.start(context.nursery)
    context.write_cluster_json()
    with trio.move_on_after(within_ms / 1000):
        registered = await wait_registered(context.log, [broker], since)
        ms = round((registered[broker.broker_id] - began_ns) / 1e6, 3)
        return {"broker": broker.broker_id, "port": broker.port, "pid": child.pid, "registered_ms": ms}
    raise ClusterError(
        Code.TIMED_OUT,
        f"broker {broker.broker_id} did not register within {within_ms:.0f} ms",
        "it was stopped again",
        "brokerdemo status",
    )


# --- remove


async def remove(context: ClusterContext, request: Request) -> RemoveReply:
    """Stop brokers permanently and delete their data. With `drain`, move their replicas to other brokers first."""
    within_ms, drain = request.ms("within_ms", DRAIN_WITHIN_MS), request.flag("drain")
    if forgotten := _forget_remote(context, request.targets()):
        await clean_up(context, forgotten)
        return {"removed": forgotten}
    targets, _state = await context.find_targets(request.targets())
    ids = brokers_among(targets)
    if len(ids) < len(targets):
        raise ClusterError(Code.USAGE, "only brokers can be removed", "", "brokerdemo remove 3 --drain")
    _check_not_last(context, ids)
    async with (
        drained(context, frozenset(ids), within_ms, request) if drain else nullcontext(),
        context.brokers.changing(ids, "remove", within_ms / 1000) as brokers,
    ):
        _check_not_last(context, ids)  # another command may have removed the others
        with trio.CancelScope(shield=True):
            present = context.fault_registry.present
            await context.faults.heal([name for name, one in present.items() if one["target"] in ids])
            await _stop(context, brokers, request)
            for broker in brokers:
                broker.remove_data()
                del context.brokers.by_id[broker.broker_id]
                context.log.emit({"event": "broker_removed", "broker": broker.broker_id})
            context.write_cluster_json()
            if not drain:
                await clean_up(context, ids)
    return {"removed": ids}


def _check_not_last(context: ClusterContext, ids: list[int]) -> None:
    if context.brokers.by_id.keys() <= set(ids):
        raise ClusterError(
            Code.CONFLICT, "the last broker of this host cannot be removed", "", "brokerdemo down  (stops everything)"
        )


def _forget_remote(context: ClusterContext, targets: list[str | int]) -> list[int]:
    """If all targets are dead remote brokers, remove them from `status` and return their ids; otherwise return []."""
    remote = context.remote_brokers
    ids = [int(target) for target in targets if str(target) in map(str, remote.lost)]
    if len(ids) != len(targets):
        return []
    for broker_id in ids:
        remote.forget(broker_id)
    return ids


# --- down


async def down(context: ClusterContext, request: Request) -> DownReply:
    # A client that disconnects must not leave the cluster half stopped.
    with trio.CancelScope(shield=True):
        return await context.stop(
            force=request.flag("force"),
            keep_data=request.flag("keep_data"),
            reason="down",
            on_stopped=lambda name: request.step("stopped", name),
        )
    raise AssertionError("nothing cancels this scope")
