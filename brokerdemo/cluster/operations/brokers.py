"""The requests `restart`, `add`, `remove` and `down`, which start and stop the processes of this host.

Each handler replies once its effect has been observed: the broker is registered or in sync, or its process has exited.
"""

import signal
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TypeAlias

import trio

import coordination
from brokerdemo import errors, znodes
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.context import GRACE_S, ClusterContext
from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.fault_injection import overdue
from brokerdemo.cluster.processes import host
from brokerdemo.cluster.processes.broker_processes import LocalBroker, start_failed
from brokerdemo.cluster.processes.child import Child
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
from brokerdemo.controller.placement import plan_moves
from brokerdemo.errors import ClusterError, Code
from brokerdemo.observe.event_types import BrokerRegistered, BrokerUnfenced, ProcessExited

SHARE_SCHEDULED_WITHIN_S = 0.5
FORGET_WITHIN_S = 5.0
DRAIN_WITHIN_MS = 120_000.0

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
        async with context.brokers.changing(group, "restart", restart.within_ms / 1000):
            # A client that disconnects now must not leave the brokers stopped.
            with trio.CancelScope(shield=True):
                await restart.brokers([context.brokers.by_id[broker_id] for broker_id in group])
        restart.asked_ns = time.monotonic_ns()  # in a rolling restart, each broker's times count from its own turn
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

    async def brokers(self, brokers: list[LocalBroker]) -> None:
        """Stop these brokers, then start them concurrently. If one fails to start, the others still start."""
        failed: list[ClusterError] = []

        async def start(broker: LocalBroker) -> None:
            try:
                await self._start(broker)
            except Exception as error:
                if (known := errors.cause(error)) is None:
                    raise
                failed.append(known)
            else:
                self.request.step("in sync", f"broker {broker.broker_id}")

        await _stop(self.context, brokers, self.request)
        async with trio.open_nursery() as nursery:
            for broker in brokers:
                nursery.start_soon(start, broker)
        if failed:
            failed[0].result = {"restarted": self.done}
            raise failed[0]

    async def _start(self, broker: LocalBroker) -> None:
        if self.request.flag("clean"):
            broker.remove_data()
        since = self.context.log.last_seq
        child = await broker.start(self.context.nursery)
        self.context.write_cluster_json()
        entry = RestartedBroker(broker=broker.broker_id, pid=child.pid, registered_ms=None, in_sync_ms=None)
        self.done.append(entry)
        with trio.move_on_after(self.within_ms / 1000):
            registered = await wait_registered(self.context.log, [broker], since)
            entry["registered_ms"] = round((registered[broker.broker_id] - self.asked_ns) / 1e6, 3)
            await self._wait_in_sync(broker, child, entry)
            if entry["in_sync_ms"] is None:
                async for record in self.context.log.follow(since):
                    if record.event["event"] == "process_exited" and record.event["pid"] == child.pid:
                        raise start_failed(broker, record.event)
        if entry["in_sync_ms"] is None:
            why = "registered" if entry["registered_ms"] is not None else "it did not register"
            held = [
                p for p in self.context.coordination.last_known.partitions.values() if broker.broker_id in p.replicas
            ]
            if awaited := sorted({other for partition in held for other in partition.waiting_for} - {broker.broker_id}):
                why += (
                    f"; some of its partitions are offline until these brokers return: {', '.join(map(str, awaited))}"
                )
            raise ClusterError(
                Code.TIMED_OUT,
                f"broker {broker.broker_id} is not in sync within {self.within_ms:.0f} ms",
                why,
                "brokerdemo status --wide",
            )

    async def _wait_in_sync(self, broker: LocalBroker, child: Child, entry: RestartedBroker) -> None:
        """Wait until the broker is in sync and record the time in `entry`. Return early if the broker exits."""
        log = self.context.log
        while child.alive:
            before = log.last_seq
            state, fresh = await self.context.coordination.read_or_last_known()
            if fresh and not state.out_of_sync(broker.broker_id):
                entry["in_sync_ms"] = round((time.monotonic_ns() - self.asked_ns) / 1e6, 3)
                if not any(broker.broker_id in partition.replicas for partition in state.partitions.values()):
                    # Wait until `status` shows that the broker is due to receive replicas. The timeout is short,
                    # because nothing is scheduled if `auto.replica.rebalance.enable` is off.
                    with trio.move_on_after(SHARE_SCHEDULED_WITHIN_S):
                        seen = self.context.from_events
                        while all(due["broker"] != broker.broker_id for due in seen.replica_moves_due()):
                            await log.wait_change()
                return
            await self.context.coordination.wait_for_change(before)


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
    added: list[AddedBroker] = []
    # A client that disconnects now must not leave brokers that are neither started nor removed.
    with trio.CancelScope(shield=True):
        for broker in brokers:
            try:
                added.append(await _start_new(context, broker, within_ms))
            except ClusterError:
                await broker.stop(grace_s=0)
                for failed in brokers[len(added) :]:
                    del local[failed.broker_id]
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
        await _forget_data_directories(context, forgotten)
        return {"removed": forgotten}
    targets, _state = await context.find_targets(request.targets())
    ids = brokers_among(targets)
    if len(ids) < len(targets):
        raise ClusterError(Code.USAGE, "only brokers can be removed", "", "brokerdemo remove 3 --drain")
    local = context.brokers.by_id
    if len(ids) == len(local):
        raise ClusterError(
            Code.CONFLICT, "the last broker of this host cannot be removed", "", "brokerdemo down  (stops everything)"
        )
    async with context.brokers.changing(ids, "remove", within_ms / 1000):
        if drain:
            await _drain(context, frozenset(ids), within_ms, request)
        with trio.CancelScope(shield=True):
            present = context.fault_registry.present
            await context.faults.heal([name for name, one in present.items() if one["target"] in ids])
            brokers = [local[broker_id] for broker_id in ids]
            await _stop(context, brokers, request)
            for broker in brokers:
                broker.remove_data()
                del local[broker.broker_id]
                context.log.emit({"event": "broker_removed", "broker": broker.broker_id})
            context.write_cluster_json()
            await _forget_data_directories(context, ids)
    return {"removed": ids}


async def _forget_data_directories(context: ClusterContext, ids: list[int]) -> None:
    """Delete the data directory znodes of removed brokers, so that new topics no longer place replicas on them."""
    with suppress(ClusterError), trio.move_on_after(FORGET_WITHIN_S):  # the brokers are removed in any case
        async with context.coordination.client("remove") as zk:
            for broker_id in ids:
                with suppress(coordination.NoNodeError):
                    await zk.delete(znodes.data_directory_path(broker_id))


def _forget_remote(context: ClusterContext, targets: list[str | int]) -> list[int]:
    """If all targets are dead remote brokers, remove them from `status` and return their ids; otherwise return []."""
    remote = context.remote_brokers
    ids = [int(target) for target in targets if str(target) in map(str, remote.lost)]
    if len(ids) != len(targets):
        return []
    for broker_id in ids:
        remote.forget(broker_id)
    return ids


async def _drain(context: ClusterContext, ids: frozenset[int], within_ms: float, request: Request) -> None:
    """Ask the controller to move all replicas off these brokers, and wait until it has finished."""
    asked = False
    with trio.move_on_after(within_ms / 1000):
        while True:
            before = context.log.last_seq
            state = await context.coordination.read()
            held = {key: p.replicas for key, p in state.partitions.items() if ids & set(p.replicas)}
            if not held:
                return
            if not asked:
                asked = await _request_moves(context, _moves_off(state, ids))
                if asked:
                    request.step("moving", f"{len(held)} replicas")
            # Also poll, because changes on remote brokers cause no local event.
            with trio.move_on_after(0.5):
                await context.log.wait_change(after=before)
    raise ClusterError(
        Code.TIMED_OUT,
        f"{len(held)} partitions still have replicas on the brokers to remove after {within_ms:.0f} ms",
        "no broker was stopped; the reassignment continues",
        "brokerdemo status --wide, then run the same command again",
    )


async def _request_moves(context: ClusterContext, moves: dict[tuple[str, int], tuple[int, ...]]) -> bool:
    """Create the reassignment request znode. Return False if an earlier request is still pending."""
    async with context.coordination.client("remove") as zk:
        try:
            await zk.create(znodes.REASSIGN_PARTITIONS, znodes.ReassignRequest(moves).encode())
        except coordination.NodeExistsError:
            return False
    return True


def _moves_off(state: ClusterState, ids: frozenset[int]) -> dict[tuple[str, int], tuple[int, ...]]:
    """Plan new replicas for each partition stored on the brokers `ids`.

    Raise ClusterError if too few brokers remain.
    """
    racks = {broker_id: worker.rack for broker_id, (worker, _epoch) in state.workers.items() if broker_id not in ids}
    assignments = {key: p.replicas for key, p in state.partitions.items()}
    moves = dict(plan_moves(assignments, racks, gone=ids).assignments)
    stuck = [key for key, replicas in assignments.items() if ids & set(moves.get(key, replicas))]
    if stuck:
        (topic, partition), needed = stuck[0], len(assignments[stuck[0]])
        raise ClusterError(
            Code.CONFLICT,
            f"{topic}/{partition} has {needed} replicas, and only {len(racks)} live brokers would be left",
            "no replica was moved and no broker was stopped",
            "brokerdemo add",
        )
    return {key: replicas for key, replicas in moves.items() if ids & set(assignments[key])}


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
