"""The requests `restart`, `add`, `remove` and `down`, which start and stop the processes of this host.

Each method replies once its effect has been observed: the broker is registered or in sync, or its process has exited.
"""

import signal
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from math import inf
from typing import NamedTuple

import trio

from brokerdemo.broker.settings.definitions import RACK_LENGTH_MAX
from brokerdemo.cluster import obstacles
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.context import GRACE_S, ClusterContext
from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.control_socket.verbs import Duration, Ms, Targets
from brokerdemo.cluster.lost_records import reporting_losses
from brokerdemo.cluster.operations import last_copies
from brokerdemo.cluster.operations.base import Operations
from brokerdemo.cluster.operations.conditions import (
    not_recovered,
    raise_if_exited,
    streaming_copies,
    wait_for_state,
    wait_out_timed_outage,
    wait_recovered,
    wait_registered,
)
from brokerdemo.cluster.operations.drain import DRAIN_WITHIN_MS, clean_up, drained
from brokerdemo.cluster.partition_checks import TAKE_OVER_WITHIN_S
from brokerdemo.cluster.processes import host
from brokerdemo.cluster.processes.broker_processes import LocalBroker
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
from brokerdemo.cluster.targets import NoDeadBrokerError, as_list, brokers_among, parse
from brokerdemo.cluster.up_options import BROKERS_MAX
from brokerdemo.cluster.waiting import Obstacle, Timeout, wait_until
from brokerdemo.common import errors
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import GivenUp, RecordsGivenUp, is_a
from brokerdemo.common.events import describe_given_up, in_display_order
from brokerdemo.common.plurals import some
from brokerdemo.common.process_names import processes_name
from brokerdemo.common.suggestions import suggest
from brokerdemo.faults.kinds import Restart
from brokerdemo.observe.model.remedies import moves_due
from brokerdemo.observe.model.stop import Stop
from brokerdemo.observe.statements.conditions import grouped, would_block
from brokerdemo.observe.statements.wording import say

SHARE_SCHEDULED_WITHIN_MS = 500
# How long `restart` keeps its locks while it waits for the brokers to get in sync. Restarts normally run one after the
# other, but a longer wait may need another `restart` to end it.
KEEP_LOCKS_S = 2.0
REPORT_WAIT_AFTER_S = 3.0
OFFSETS_WITHIN_S = 5.0  # for the comparison of the logs after an election
EXPIRY_MARGIN_MS = 2_000  # a coordination server looks for expired sessions once per tick


class BrokerRequests(Operations):
    """Starts and stops the processes of this host."""

    async def restart(
        self,
        *,
        targets: Targets,
        rolling: bool = False,
        clean: bool = False,
        within_ms: Ms = None,
        down_for_ms: Duration = None,
        new_port: bool = False,
        undo_new_ports: int = 0,
        is_cleanup: bool = False,
    ) -> RestartReply:
        """Restart the target processes, and wait until the brokers are in sync. `clean` deletes the brokers' data.

        The brokers restart concurrently, or one at a time with `rolling`. Each stays down for `down_for_ms`, and
        returns on other ports with `new_port`, or on those that it had `undo_new_ports` changes ago.
        """
        context = self.context
        since = context.log.last_seq
        try:
            found, before = await context.find_targets(targets)
        except NoDeadBrokerError:
            return {"restarted": []}
        ids = brokers_among(found)
        if clean and len(ids) < len(found):
            raise ClusterError(
                Code.USAGE,
                "the coordination service of a running cluster cannot be restarted without its data",
                "the brokers' logs would belong to topics that no longer exist; nothing was restarted",
                f"for one member of an ensemble: {suggest('kill', 'coordination:2', '--lose-disk')}\n"
                'zookeeper.restart("all", clean=True) in a test of the `zookeeper` fixture',
            )
        as_dead = _selected_as_dead(context, targets, ids)
        if (new_port or down_for_ms) and len(ids) < len(found):
            raise ClusterError(
                Code.USAGE,
                "--down-for and --new-port apply to brokers only",
                "a coordination server restarts at once, on its own port; nothing was restarted",
                suggest("pause", "coordination", "--for", "5s"),
            )
        if any(broker.alive for broker in context.brokers.by_id.values() if broker.broker_id in ids):
            await context.sampler.before_fault()
        restart = _Restart(
            context, self.request, within_ms, down_for_ms or 0, as_dead, clean, is_cleanup, new_port, undo_new_ports
        )
        for server in context.coordination_servers:
            if server.name in found:
                await restart.coordination(server)
        try:
            if rolling or len(ids) == 1:
                await restart.one_by_one(ids)
            elif ids:
                await restart.brokers(ids)
        finally:
            if restart.stop is not None:
                context.stops.follow(restart.stop)
            await _warn_of_elections(context, self.request, before, since)
        if restart.stop is not None:
            await _wait_for_leaders(context)
            await context.sampler.before_report()
        if set(ids) - as_dead and not restart.done:
            raise ClusterError(Code.NOT_FOUND, f"broker {ids[0]} was removed by another command", "", suggest("status"))
        return restart.reply

    async def add(self, *, brokers: int = 1, rack: str | None = None, within_ms: Ms = None) -> AddReply:
        """Start additional brokers, one at a time. If one fails to register, remove it and skip the rest."""
        context = self.context
        await wait_out_timed_outage(context, self.request.timeout(within_ms))
        local, rack = context.brokers.by_id, _checked_rack(context, rack or "")
        if len(local) + brokers > BROKERS_MAX:
            why = f"the limit is {BROKERS_MAX} on one machine, and {len(local)} exist already"
            raise ClusterError(Code.USAGE, f"{len(local) + brokers} brokers are too many", why, suggest("add"))
        host.check_open_files(len(local) + brokers)
        places = range(context.brokers.next_place, context.brokers.next_place + brokers)
        host.check_ports_free(context.options.host, context.options.port_users(dict.fromkeys(places, "a new broker")))
        state = await context.coordination.read()
        first = max(local.keys() | state.workers.keys() | context.remote_brokers.seen.keys(), default=0) + 1
        ids = range(first, first + brokers)
        new = [context.new_broker(broker_id, rack or _thinnest_rack(context)) for broker_id in ids]
        had_data = {broker.broker_id for broker in new if broker.data_dir.exists()}
        added: list[AddedBroker] = []
        # A client that disconnects now must not leave brokers that are neither started nor removed.
        with trio.CancelScope(shield=True):
            async with context.brokers.changing(ids, "add", self.request.timeout(within_ms).ms / 1000):
                for broker in new:
                    try:
                        added.append(await _start_new(context, broker, self.request.timeout(within_ms)))
                    except ClusterError:
                        await broker.stop(grace_s=0)
                        for failed in new[len(added) :]:
                            local.pop(failed.broker_id, None)
                        context.write_cluster_json()
                        _store_brokers(context)
                        if broker.broker_id not in had_data:
                            await clean_up(context, [broker.broker_id])
                        raise
                    _store_brokers(context)
                    self.request.step("registered", f"broker {broker.broker_id}")
        return {"added": added}

    async def remove(
        self, *, targets: Targets, drain: bool = False, lose_data: bool = False, within_ms: Ms = None
    ) -> RemoveReply:
        """Stop brokers permanently and delete their data.

        First move the last in-sync copies to other brokers, unless `lose_data` is set. With `drain`, move all replicas.
        """
        async with streaming_copies(self.context, self.request):
            await wait_out_timed_outage(self.context, self.request.timeout(within_ms))
            return await _remove(
                self.context, self.request, targets, within_ms, drain=drain, keeps_records=not lose_data
            )

    async def down(self, *, force: bool = False, keep_data: bool = False, within_ms: Ms = None) -> DownReply:
        # A client that disconnects must not leave the cluster half stopped.
        with trio.CancelScope(shield=True):
            return await self.context.stop(
                force=force,
                keep_data=keep_data,
                grace_s=GRACE_S if within_ms is None else within_ms / 1000,
                reason="down",
                on_step=self.request.step,
            )
        raise AssertionError("nothing cancels this scope")


# --- restart


def _selected_as_dead(context: ClusterContext, targets: Targets, ids: list[int]) -> frozenset[int]:
    """Return the brokers that the target `dead` has just selected. Another command may start them at any time."""
    if not any(part.kind == "dead" and not part.excluded for part in parse(targets)):
        return frozenset()
    return frozenset(broker for broker in ids if _is_dead(context.brokers.by_id[broker]))


def _still_selected(locked: list[LocalBroker], as_dead: frozenset[int]) -> list[LocalBroker]:
    """Return the locked brokers, without those that were selected as dead and have been started since."""
    return [broker for broker in locked if broker.broker_id not in as_dead or _is_dead(broker)]


def _is_dead(broker: LocalBroker) -> bool:
    return not broker.alive or broker.doomed


async def _warn_of_elections(context: ClusterContext, request: Request, before: ClusterState, since: int) -> None:
    """Warn of the records that Kafka 4's elections have given up since the state `before` and the event `since`."""
    elections = context.coordination.last_known.loss_epochs.items() - before.loss_epochs.items()
    unknown = {str(key) for key, _leader_epoch in elections}
    given_up: list[GivenUp] = []
    with trio.move_on_after(OFFSETS_WITHIN_S):
        while unknown:
            await context.log.wait_change(since)
            for event in context.log.kept(since):
                since = event["seq"]
                if is_a(event, RecordsGivenUp) and event.get("elected") in unknown:
                    unknown.remove(event["elected"])
                    given_up += event["records"]
    for sentence in describe_given_up(given_up):
        request.step("warning", sentence)
    if unknown:
        request.step("warning", f"any records that the new leaders lack are given up: {some(sorted(unknown))}")


@dataclass(slots=True)
class _Restart:
    """The progress of one `restart` request."""

    context: ClusterContext
    request: Request
    within_ms: Ms
    down_for_ms: int
    as_dead: frozenset[int]
    clean: bool
    is_cleanup: bool
    new_port: bool
    undo_new_ports: int
    asked_ns: int = field(default_factory=time.monotonic_ns)
    done: list[RestartedBroker | RestartedServer] = field(default_factory=list)
    given_up: list[GivenUp] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    stop: Stop | None = None
    """None until a running broker is stopped. The start of a dead one belongs to the fault that has killed it."""

    @property
    def reply(self) -> RestartReply:
        reply: RestartReply = {"restarted": self.done}
        if self.given_up:
            reply["given_up"] = self.given_up
        if self.warnings:
            reply["warnings"] = self.warnings
        if self.stop is not None:
            reply["report"] = self.context.model.stop_report(self.stop, time.monotonic_ns())
            reply["stops"] = reply["report"]["stops"]
        return reply

    async def one_by_one(self, ids: list[int]) -> None:
        """Restart one broker at a time. Warn about each partition that this blocks, as soon as that is known."""
        blocked: set[str] = set()
        for number, broker_id in enumerate(ids):
            # A dead broker that has its turn first refills the ISRs for the others.
            ahead = list(takewhile(lambda other: self.context.model.state.broker(other).is_running, ids[number:]))
            if warning := would_block(self.context.model.state, ahead, blocked):
                blocked.update(warning.subjects)
                self.warnings.append(say(warning))
                self.request.step("warning", say(warning))
            await self.brokers([broker_id])
            self.asked_ns = time.monotonic_ns()  # each broker's times count from its own turn

    async def coordination(self, server: CoordinationServer) -> None:
        """Restart a coordination server: kill it and wait for the automatic restart, or start it if it is down."""
        fault = None
        if server.alive:
            (fault,) = self.context.faults.inject([server.name], Restart, signal.SIGKILL)
            unmet = await wait_recovered(self.context, [fault], self.request.timeout(self.within_ms))
            report = self.context.model.report(fault)
            if unmet:
                raise not_recovered(unmet, [report])
            ready_ms = report["stages_ms"]["serving"]
        else:
            await server.start(self.context.nursery, again=True)
            ready_ms = server.ready_ms
        assert server.child is not None
        entry = RestartedServer(process=server.name, ready_ms=ready_ms, pid=server.child.pid)
        if fault is not None:
            entry["fault"] = fault.id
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
                started = await self._start(broker)
                waiting.append(started)
                if broker.broker_id in running:
                    started.entry["stopped_ns"] = self.asked_ns

        async def wait_in_sync(started: _Started) -> None:
            with noting_failure():
                await self._wait_in_sync(started)
            waiting.remove(started)

        within_s = self.request.timeout(self.within_ms).ms / 1000
        async with self.context.brokers.changing(ids, "restart", within_s) as locked:
            if not (brokers := _still_selected(locked, self.as_dead)):
                return
            whys = ((broker.exit and broker.exit["why"], broker.broker_id) for broker in brokers)
            for why, ended in () if self.context.options.hides_faults else grouped(whys):
                self.request.step("warning", f"{processes_name(ended)} had stopped: {why}")
            running = {broker.broker_id for broker in brokers if broker.alive and not broker.killed}
            if running:
                self.stop = self.context.stops.begin("restart", sorted(running), self.asked_ns, self.stop)
            # A client that disconnects now must not leave the brokers stopped. It only ends their downtime early.
            with trio.CancelScope(shield=True):
                await _stop(self.context, brokers, self.request)
                if self.clean:
                    self.given_up += await _remove_data(self.context, brokers, "restart --clean")
            try:
                await trio.sleep(self.down_for_ms / 1000)  # the duration that the user asked for
            finally:
                with trio.CancelScope(shield=True):
                    await _for_each(start, brokers)
            with trio.move_on_after(KEEP_LOCKS_S):
                await _for_each(wait_in_sync, waiting)
        await _for_each(wait_in_sync, waiting)
        if failed:
            failed[0].result = dict(self.reply)
            raise failed[0]

    async def _start(self, broker: LocalBroker) -> _Started:
        """Start a broker, and wait until it has registered."""
        if self.context.options.restart_awaits_expiry and not self.is_cleanup:
            await _wait_until_session_expired(self.context, broker.broker_id)
        if self.new_port:
            await self.context.give_new_ports(broker)
        elif self.undo_new_ports:
            await self.context.undo_new_ports(broker, self.undo_new_ports)
        child = await broker.start(self.context.nursery)
        self.context.write_cluster_json()
        entry = RestartedBroker(broker=broker.broker_id, pid=child.pid, registered_ms=None, in_sync_ms=None)
        if self.new_port:
            entry["port"] = broker.port
        self.done.append(entry)
        timeout = self.request.timeout(self.within_ms)
        if unmet := await wait_registered(self.context, [broker], timeout):
            raise unmet.error(f"{broker.name} did not register", suggest("status", "--wide"))
        entry["registered_ms"] = _ms_to_register(broker, self.asked_ns)
        return _Started(broker, entry, timeout)

    async def _wait_in_sync(self, started: _Started) -> None:
        """Wait until the broker is in sync, and record the time. Raise ClusterError if it exits or takes too long."""
        context, broker, broker_id = self.context, started.broker, started.broker.broker_id
        report_at_s = trio.current_time() + REPORT_WAIT_AFTER_S

        async def check(state: ClusterState) -> str:
            nonlocal report_at_s
            if context.brokers.by_id.get(broker_id) is not broker:
                return ""  # a drain that was waiting for this restart has removed the broker
            if broker.child is not None and broker.child.asked_to_stop and broker.change.locked():
                return f"another command ({broker.changed_by})"  # after a `restart`, continue with the new process
            await raise_if_exited(broker)
            if (
                missing := _behind(state, broker_id, context.model.state.removed)
            ) and trio.current_time() > report_at_s:
                self.request.step("waiting", missing)
                report_at_s = inf
            return missing

        def find_obstacle() -> Obstacle | None:
            if broker.change.locked():
                return None  # see KEEP_LOCKS_S
            partitions = context.coordination.last_known.partitions.items()
            held = ((key, partition) for key, partition in partitions if broker_id in partition.replicas)
            behind = [(key, broker_id) for key, partition in held if broker_id not in partition.isr]
            return obstacles.of_catching_up(context, behind)

        if unmet := await wait_for_state(context, check, started.timeout, find_obstacle):
            raise unmet.error(f"{broker.name} is not in sync", suggest("status", "--wide"))
        if any(broker_id in stale for stale in context.coordination.last_known.stale_isr.values()):
            return  # some of its partitions stay offline, so the broker is not known to be in sync
        in_sync_ns = time.monotonic_ns()
        started.entry["in_sync_ms"] = round((in_sync_ns - self.asked_ns) / 1e6, 3)
        if "stopped_ns" in started.entry:
            context.log.emit({"event": "broker_in_sync", "broker": broker_id, "t_ns": in_sync_ns})
        partitions = context.coordination.last_known.partitions.values()
        if broker.alive and not any(broker_id in partition.replicas for partition in partitions):
            await _wait_until_share_is_due(context, broker_id)
        self.request.step("in sync", broker.name)


class _Started(NamedTuple):
    """A restarted broker that has registered, and the time limit for it to get in sync."""

    broker: LocalBroker
    entry: RestartedBroker
    timeout: Timeout


def _behind(state: ClusterState, broker: int, removed: frozenset[int] = frozenset()) -> str:
    """Describe the ISRs that a broker has yet to join. Return an empty string if there are none."""
    names = state.out_of_sync()[broker]
    for key, stale in state.stale_isr.items():
        needed = set(state.partitions[key].waiting_for)
        # If the election has this broker's report and needs that of an absent one, the restart can achieve no more.
        if broker in stale and (broker in needed or needed <= state.workers.keys()):
            names.append(str(key))
    if not names:
        return ""
    missing = f"broker {broker} to join the ISR of {some(in_display_order(names))}"
    held = [partition for partition in state.partitions.values() if broker in partition.replicas]
    awaited = sorted({other for partition in held for other in partition.waiting_for} - {broker} - removed)
    if len(awaited) > 1 and state.last_leaders:
        missing += f"; some of its partitions are offline until one or more of {processes_name(awaited)} return"
    elif awaited:
        missing += f"; some of its partitions are offline until these brokers return: {', '.join(map(str, awaited))}"
    return missing


async def _wait_until_session_expired(context: ClusterContext, broker: int) -> None:
    """Wait until a killed broker is no longer registered, because KRaft rejects its next incarnation until then.

    A quick restart therefore does not shorten the outage. No session expires while the coordination service is away,
    so the wait has a limit.
    """

    async def check(state: ClusterState) -> str:
        return "its session to expire" if broker in state.workers and not context.brokers.stopping else ""

    await wait_for_state(context, check, Timeout(None, context.faults.session_timeout_ms + EXPIRY_MARGIN_MS))


async def _wait_for_leaders(context: ClusterContext) -> None:
    """Wait briefly until elected leaders serve. The only replica of a partition is in sync a moment before that."""
    with trio.move_on_after(TAKE_OVER_WITHIN_S):
        while context.model.outages.awaits_takeover:
            await context.log.wait_change()


async def _wait_until_share_is_due(context: ClusterContext, broker: int) -> None:
    """Wait until `status` shows that a broker without replicas is due to receive some.

    The timeout is short, because nothing is scheduled if `auto.replica.rebalance.enable` is off.
    """

    async def check() -> str:
        is_due = broker in moves_due(context.model.state)
        return "" if is_due else "the controller to schedule its share"

    await wait_until(context.log, check, Timeout(SHARE_SCHEDULED_WITHIN_MS))


def _ms_to_register(broker: LocalBroker, since_ns: int) -> float:
    assert broker.registered_ns is not None
    return round((broker.registered_ns - since_ns) / 1e6, 3)


async def _for_each[T](step: Callable[[T], Awaitable[None]], items: Iterable[T]) -> None:
    async with trio.open_nursery() as nursery:
        for item in items:
            nursery.start_soon(step, item)


async def _stop(context: ClusterContext, brokers: list[LocalBroker], request: Request) -> None:
    grace_s = GRACE_S + context.options.shutdown_delay_s
    await context.brokers.stop(brokers, grace_s=grace_s, on_stopped=lambda name: request.step("stopped", name))


async def _remove_data(context: ClusterContext, brokers: list[LocalBroker], command: str) -> list[GivenUp]:
    """Delete the data of brokers that have exited, and return the records that no other replica has."""
    ids, state = [broker.broker_id for broker in brokers], context.coordination.last_known
    async with reporting_losses(context.brokers, ids, state, command) as given_up:
        for broker in brokers:
            broker.remove_data()
    return given_up


# --- add


def _checked_rack(context: ClusterContext, rack: str) -> str:
    """Return the rack that `add` was given, or an empty string. Raise ClusterError (USAGE) if it cannot be used."""
    rack = rack.strip()
    if rack and not any(broker.options["rack"] for broker in context.brokers.by_id.values()):
        raise ClusterError(Code.USAGE, "this cluster has no racks", "", suggest("up", "--racks", "a,b,c"))
    if len(rack) > RACK_LENGTH_MAX or "," in rack or not rack.isprintable():
        why = f"it must have at most {RACK_LENGTH_MAX} printable characters, and no comma"
        raise ClusterError(Code.USAGE, f"{rack[:40]!r} is not the name of a rack", why, suggest("status"))
    return rack


def _thinnest_rack(context: ClusterContext) -> str:
    """Return the rack with the fewest brokers that are not dead, so that a replacement fills the gap."""
    members = context.brokers.by_id.values()
    racks = dict.fromkeys([*context.options.racks, *(broker.options["rack"] for broker in members)])
    # A broker without a process so far is one that the same command is adding.
    sizes = Counter(broker.options["rack"] for broker in members if broker.alive or broker.child is None)
    return min(racks, key=lambda rack: sizes[rack], default="")


def _store_brokers(context: ClusterContext) -> None:
    brokers = sorted(context.brokers.by_id.items())
    context.data.store_brokers({broker_id: broker.options["rack"] for broker_id, broker in brokers})


async def _start_new(context: ClusterContext, broker: LocalBroker, timeout: Timeout) -> AddedBroker:
    began_ns = time.monotonic_ns()
    child = await broker.start(context.nursery)
    context.write_cluster_json()
    if unmet := await wait_registered(context, [broker], timeout):
        raise unmet.error(f"{broker.name} did not register", suggest("status"), "it was stopped again")
    ms = _ms_to_register(broker, began_ns)
    rack = broker.options["rack"]
    return {"broker": broker.broker_id, "port": broker.port, "pid": child.pid, "registered_ms": ms, "rack": rack}


# --- remove


async def _remove(
    context: ClusterContext, request: Request, texts: Targets, within_ms: Ms, *, drain: bool, keeps_records: bool
) -> RemoveReply:
    timeout = partial(request.timeout, within_ms, DRAIN_WITHIN_MS)
    if forgotten := _forget_remote(context, as_list(texts)):
        await clean_up(context, forgotten)
        return {"removed": forgotten}
    targets, _state = await context.find_targets(texts)
    ids = brokers_among(targets)
    if len(ids) < len(targets):
        raise ClusterError(Code.USAGE, "only brokers can be removed", "", suggest("remove", "3", "--drain"))
    _check_not_last(context, ids)
    as_dead = _selected_as_dead(context, texts, ids)
    if keeps_records and not drain:
        await last_copies.move_away(context, frozenset(ids), request, timeout())
    await context.sampler.before_fault()
    async with (
        drained(context, frozenset(ids), request, timeout()) if drain else nullcontext(),
        context.brokers.changing(ids, "remove", timeout().ms / 1000) as brokers,
    ):
        _check_not_last(context, ids)  # another command may have removed the others
        if len(_still_selected(brokers, as_dead)) < len(brokers):
            why = "another command has started it; no broker was removed"
            raise ClusterError(Code.CONFLICT, "a broker that was dead is running again", why, suggest("status"))
        if warning := would_block(context.model.state, ids, is_removal=True):
            request.step("warning", say(warning))
        running = [broker.broker_id for broker in brokers if broker.alive and not broker.killed]
        stop = context.stops.begin("remove", running, time.monotonic_ns()) if running else None
        if stop is not None:
            context.stops.follow(stop)  # a broker returns if it is stopped, but then cannot be removed
        with trio.CancelScope(shield=True):
            await context.faults.heal([fault["fault"] for fault in context.faults.present if fault["target"] in ids])
            await _stop(context, brokers, request)
            if keeps_records:
                await last_copies.check_none_left(context, frozenset(ids))
            given_up = await _remove_data(context, brokers, "remove")
            for broker in brokers:
                del context.brokers.by_id[broker.broker_id]
                # Otherwise `status` would take it for a live broker of another host while the znodes cannot be read.
                context.coordination.last_known.workers.pop(broker.broker_id, None)
                context.log.emit({"event": "broker_removed", "broker": broker.broker_id})
            context.write_cluster_json()
            _store_brokers(context)
            if not drain:
                await clean_up(context, ids)
    reply: RemoveReply = {"removed": ids, "given_up": given_up} if given_up else {"removed": ids}
    if stop is not None:
        await _wait_for_leaders(context)
        await context.sampler.before_report()
        reply["report"] = context.model.stop_report(stop, time.monotonic_ns())
    return reply


def _check_not_last(context: ClusterContext, ids: list[int]) -> None:
    if context.brokers.by_id.keys() <= set(ids):
        raise ClusterError(
            Code.CONFLICT,
            "the last broker of this host cannot be removed",
            "",
            f"{suggest('down')}  (stops everything)",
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
