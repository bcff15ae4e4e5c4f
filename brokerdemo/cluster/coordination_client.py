"""The supervisor's client of the coordination service. It reads the cluster's state and watches remote brokers.

The supervisor has one session. It owns no ephemeral znode, so its timeout is long. An expired session is replaced.
If its member of an ensemble is slow, a read uses a short session with another member.
Losing and regaining the connection emit `coordination_suspended` and `coordination_resumed`.
"""

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Container
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import replace
from functools import partial

import trio

import coordination
from brokerdemo.broker import identity, znodes
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.cluster import cluster_state
from brokerdemo.cluster.config_watch import watch_configs
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.processes.broker_processes import LocalBrokers
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import ControllerElected, ControllerEvent, LeaderStarted
from brokerdemo.common.events import partition_name
from brokerdemo.common.suggestions import suggest
from brokerdemo.observe.model.entities import Broker
from brokerdemo.observe.model.updates.znodes import compare
from coordination import connect_string
from coordination.exception_groups import first_leaf

# Within the range that ZooKeeper grants with its default settings.
OWN_SESSION_TIMEOUT_MS = 10_000
READ_WITHIN_S = 1.0
# After this time without a reply from its own member of an ensemble, a read also asks the others.
OWN_MEMBER_WITHIN_S = 0.3
CLOSE_WITHIN_MS = 100
# Each znode that was read extends that time, so that a large cluster is not mistaken for a silent service.
READ_EXTENSION_S = 0.003
RETRY_AFTER_S = 0.2
# The pause between two reads of a changing cluster, for each partition beyond those of a small cluster.
REREAD_PAUSE_S = 0.0002
SMALL_CLUSTER_PARTITIONS = 100
SOURCE = "znodes"
"""The `source` of events that are inferred from changed znodes."""


class CoordinationClient:
    """The supervisor's session with the coordination service. `run` maintains it, and the other methods wait for it."""

    def __init__(self, log: EventLog) -> None:
        self.last_known = cluster_state.ClusterState()
        self.connect = ""
        self.is_embedded = False
        self._log = log
        self._zk: coordination.Client | None = None
        self._zk_ready = trio.Event()
        self._zk_error: ClusterError | None = None
        self._last_known_session: int | None = None
        self._last_known_zxid = 0
        """The server's zxid just before `last_known` was read."""
        self._reading = trio.Lock()
        """Held during a read. Two reads could reach a znode in either order, and undo each other's corrections."""
        self._patience: dict[trio.CancelScope, float] = {}
        """The timeout of each caller that awaits a read, and for how many seconds it lets the service be silent."""

    async def run(self, connect: str, connect_timeout_ms: int, key: identity.Key | None = None) -> None:
        """Maintain a session until cancelled.

        Return early if the first connection fails within `connect_timeout_ms`.
        """
        self.connect = connect
        try:
            async with identity.connect(
                connect, key, session_timeout_ms=OWN_SESSION_TIMEOUT_MS, connect_timeout_ms=connect_timeout_ms
            ) as zk:
                self._zk = zk
                self._zk_ready.set()
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self.in_each_session, partial(watch_configs, log=self._log, source=SOURCE))
                    await self._follow_session(zk)
                    nursery.cancel_scope.cancel()
        except* coordination.CoordinationError as group:
            self._zk_error = ClusterError(
                Code.ENVIRONMENT,
                f"no coordination service answers at {self.connect}",
                str(first_leaf(group)),
                "start it, or omit --connect to use the embedded one",
            )
            self._zk_ready.set()

    async def _follow_session(self, zk: coordination.Client) -> None:
        connected = True
        async for state in zk.states():
            if state is coordination.ConnectionState.CONNECTED:
                if not connected:
                    self._log.emit({"event": "coordination_resumed", "session": f"{zk.session_id:#x}"})
                connected = True
                continue
            if connected:
                self._log.emit({"event": "coordination_suspended"})
            connected = False
            if state is coordination.ConnectionState.LOST:
                await self._new_session(zk)

    async def _new_session(self, zk: coordination.Client) -> None:
        # Retry forever: the supervisor must survive any outage, because the brokers exit without it.
        while True:
            try:
                await zk.new_session()
                return
            except coordination.CoordinationError:
                await trio.sleep(RETRY_AFTER_S)

    async def session(self) -> coordination.Client:
        """Wait for the first connection and return the client. Raise ClusterError if it could not connect."""
        await self._zk_ready.wait()
        if self._zk is None:
            assert self._zk_error is not None
            raise self._zk_error
        return self._zk

    async def in_each_session(self, watch: Callable[[coordination.Client], Awaitable[None]]) -> None:
        """Run `watch` until cancelled, and again in each new session."""
        zk = await self.session()
        while True:
            since = self._log.last_seq
            try:
                await zk.wait_for(coordination.ConnectionState.CONNECTED)
                await watch(zk)
            except* coordination.CoordinationError:
                pass  # the session ended, and its watches with it
            # The next session is announced by an event.
            with trio.move_on_after(1):
                await self._log.wait_change(after=since)

    @asynccontextmanager
    async def client(self, what: str) -> AsyncIterator[coordination.Client]:
        """Yield the client for the command `what`, converting connection errors to ClusterError (UNHEALTHY)."""
        zk = await self.session()
        try:
            yield zk
        except (
            coordination.ConnectionLossError,
            coordination.SessionExpiredError,
            coordination.NotConnectedError,
        ) as error:
            raise ClusterError(
                Code.UNHEALTHY,
                f"{what}: the coordination service does not answer",
                str(error),
                f"{suggest('status')}, then try again",
            ) from error

    @property
    def reread_pause_s(self) -> float:
        """How long to wait between two reads of the state, so that reading does not slow a large cluster down."""
        return REREAD_PAUSE_S * max(0, len(self.last_known.partitions) - SMALL_CLUSTER_PARTITIONS)

    async def read(self) -> cluster_state.ClusterState:
        """Read the cluster's current state. Raise ClusterError (UNHEALTHY) if the service is silent for a second."""
        state, fresh = await self.read_or_last_known()
        if not fresh:
            raise ClusterError(
                Code.UNHEALTHY, f"the coordination service at {self.connect} does not answer", "", suggest("status")
            )
        return state

    async def read_or_last_known(self, silent_s: float = READ_WITHIN_S) -> tuple[cluster_state.ClusterState, bool]:
        """Return the current state and True, or the last known one and False if the service is silent too long.

        A read that differs from the model corrects it.
        """
        with trio.move_on_at(trio.current_time() + silent_s) as patience:
            self._patience[patience] = silent_s
            try:
                await self._zk_ready.wait()
                if self._zk is None:
                    return self.last_known, False
                if (state := await self._read_at_first_member(self._zk)) is not None:
                    return state, True
            finally:
                del self._patience[patience]
        known = self._log.model.state
        topics = sorted({key.topic for key in known.partitions})
        return replace(
            self.last_known, controller=known.controller, partitions=dict(known.partitions), topics=topics
        ), False

    async def _read_at_first_member(self, own: coordination.Client) -> cluster_state.ClusterState | None:
        """Read the state at the member that is up to date first. Return None if every attempt has failed.

        Example: the supervisor's member has a slow link to its leader, while the other two answer at once.
        """
        began_ns, servers = time.monotonic_ns(), connect_string.parse(self.connect)
        state, synced = None, trio.Event()

        async def read_at(session: AbstractAsyncContextManager[coordination.Client]) -> None:
            nonlocal state
            try:
                async with session as zk:
                    await zk.sync()  # a member of an ensemble may be behind the broker that has just registered
                    if not synced.is_set():
                        synced.set()
                        state = await self._read(zk, began_ns)
                        nursery.cancel_scope.cancel()
            except* coordination.CoordinationError:
                pass

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read_at, nullcontext(own))
            if len(servers.addresses) > 1:
                with trio.move_on_after(OWN_MEMBER_WITHIN_S):
                    await synced.wait()
                for address in () if synced.is_set() else servers.addresses:
                    member = connect_string.host_and_port(*address) + servers.chroot
                    nursery.start_soon(read_at, coordination.connect(member, close_timeout_ms=CLOSE_WITHIN_MS))
        return state

    async def _read(self, zk: coordination.Client, began_ns: int) -> cluster_state.ClusterState:
        """Return the state at a member that has synced since `began_ns`, and correct the model with it.

        The znodes are read only if one has changed since the last read began. So concurrent callers share a read.
        """
        needed_zxid = zk.last_zxid
        async with self._reading:
            session, zxid = zk.session_id, zk.last_zxid
            if session != self._last_known_session or needed_zxid > self._last_known_zxid:
                self.last_known = await cluster_state.read(zk, self._extend_patience, has_multi_read=self.is_embedded)
                self._last_known_session, self._last_known_zxid = session, zxid
            else:
                self.last_known = replace(self.last_known, read_ns=max(began_ns, self.last_known.read_ns))
            self._correct_model(self.last_known, began_ns)
            return self.last_known

    def _extend_patience(self) -> None:
        """Give every waiting caller more time, because a reply has arrived."""
        now = trio.current_time()
        for patience, silent_s in self._patience.items():
            patience.deadline = max(patience.deadline + READ_EXTENSION_S, now + silent_s)

    def _correct_model(self, read: cluster_state.ClusterState, began_ns: int) -> None:
        """Emit the differences between the model and a read that has every change before `began_ns`."""
        workers = {
            b: Broker(epoch=epoch, host=worker.host, port=worker.port) for b, (worker, epoch) in read.workers.items()
        }
        self._log.catch_up()
        if event := compare(self._log.model.state, began_ns, read.controller, workers, read.partitions):
            self._log.emit(event, SOURCE)


class RemoteBrokers:
    """Watches the brokers that have joined this cluster with `up --connect`, usually from other hosts.

    Changes of /workers, /master and /topics are converted to the events that a local broker would have sent, so that
    the recovery from a local fault can be followed on other hosts. These events have `source: znodes` and `certainty:
    committed`. Their time is when the watch fired here, slightly after the change. Such a `leader_started` means that
    the controller has elected the leader, not that the leader is serving yet.
    """

    def __init__(self, brokers: LocalBrokers) -> None:
        self.seen: dict[int, znodes.Worker] = {}
        """The latest registration of every remote broker seen since the supervisor started, including lost brokers."""
        self.lost: set[int] = set()
        """The remote brokers that were seen earlier and are no longer registered."""
        self._brokers = brokers
        self._controller: int | None = None
        self._has_joined = trio.Event()
        self._stored: Container[int] = ()

    def forget(self, broker: int) -> None:
        """Stop reporting a remote broker as dead, because it was removed from the cluster."""
        del self.seen[broker]
        self.lost.discard(broker)

    def _is_here(self, broker: int) -> bool:
        return broker in self._brokers.by_id

    @property
    def _controller_elsewhere(self) -> bool:
        return self._controller is not None and not self._is_here(self._controller)

    def _emit(self, event: ControllerElected | LeaderStarted | ControllerEvent) -> None:
        event["certainty"] = "committed"
        self._brokers.add_cause_of_loss(event)
        self._brokers.log.emit(event, SOURCE)

    async def run(self, client: CoordinationClient, stored: Container[int] = ()) -> None:
        """Watch the znodes until cancelled, and set the watches again in each new session.

        Only /workers is watched until a remote broker appears there, so that a cluster on one host pays for no other
        watch. `stored` are the brokers in this host's stored data, whose old registrations may outlast a crash.
        """
        self._stored = stored
        await client.in_each_session(self._watch)

    async def _watch(self, zk: coordination.Client) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._workers, zk)
            await self._has_joined.wait()
            nursery.start_soon(self._master, zk)
            nursery.start_soon(self._children, zk, znodes.TOPICS, self._topic)

    async def _master(self, zk: coordination.Client) -> None:
        async with zk.watch_data(znodes.MASTER) as changes:
            async for znode in changes:
                master = _decoded(znodes.Master.decode, znode)
                if master is None:
                    continue
                self._controller = master.broker
                if not self._is_here(master.broker):
                    self._emit(
                        {
                            "event": "controller_elected",
                            "broker": master.broker,
                            "controller_epoch": master.controller_epoch,
                        }
                    )

    async def _workers(self, zk: coordination.Client) -> None:
        before: set[int] = set()
        async with zk.watch_children(znodes.WORKERS) as changes:
            async for names in changes:
                now = {broker for name in names or () if (broker := znodes.parse_id(name)) is not None}
                for broker in sorted(before - now):
                    self._brokers.report_registration_ended(broker)
                for broker in now - before:
                    await self._remember(zk, broker)
                self.lost = self.seen.keys() - now
                if self._controller_elsewhere:
                    for broker in sorted(before - now):
                        self._emit({"event": "broker_lost", "broker": broker, "by": "unknown"})
                before = now

    async def _remember(self, zk: coordination.Client, broker: int) -> None:
        if self._is_here(broker) or broker in self._stored:
            return
        try:
            worker = _decoded(znodes.Worker.decode, await zk.get(znodes.worker_path(broker)))
        except coordination.NoNodeError:
            return  # the broker's registration was deleted in the meantime
        if worker is not None:
            self.seen[broker] = worker
            self._has_joined.set()

    async def _children(
        self, zk: coordination.Client, parent: str, follow: Callable[[coordination.Client, str], Awaitable[None]]
    ) -> None:
        """Run a `follow` task for each child of the znode `parent`, and cancel it when that child is deleted."""
        running: dict[str, trio.CancelScope] = {}

        async def follow_child(name: str, scope: trio.CancelScope) -> None:
            with scope:
                await follow(zk, name)

        async with trio.open_nursery() as nursery, zk.watch_children(parent) as changes:
            async for names in changes:
                present = set(names or ())
                for gone in running.keys() - present:
                    running.pop(gone).cancel()
                for new in sorted(present - running.keys()):
                    running[new] = trio.CancelScope()
                    nursery.start_soon(follow_child, new, running[new])

    async def _topic(self, zk: coordination.Client, topic: str) -> None:
        async def partition(zk: coordination.Client, name: str) -> None:
            number = znodes.parse_id(name)
            if number is not None:
                await self._partition(zk, topic, number)

        await self._children(zk, znodes.partitions_path(topic), partition)

    async def _partition(self, zk: coordination.Client, topic: str, number: int) -> None:
        known: znodes.PartitionState | None = None
        async with zk.watch_data(znodes.state_path(topic, number)) as changes:
            async for znode in changes:
                state = _decoded(znodes.PartitionState.decode, znode)
                if state is None:
                    continue
                before, known = known, state
                is_new_epoch = not before or (before.leader, before.leader_epoch) != (state.leader, state.leader_epoch)
                # The loss of a follower begins no epoch. The znode does not tell if the leader has removed it instead.
                if self._controller_elsewhere and before and (is_new_epoch or set(before.isr) - set(state.isr)):
                    written = [partition_name(topic, number)]
                    self._emit(
                        {
                            "event": "assignment_written",
                            "controller_epoch": state.controller_epoch,
                            "partitions": written,
                        }
                    )
                if not is_new_epoch:
                    continue
                if state.leader == znodes.NO_LEADER:
                    if self._controller_elsewhere:
                        self._emit(
                            {"event": "partition_offline", "topic": topic, "partition": number, "isr": list(state.isr)}
                        )
                elif not self._is_here(state.leader):
                    self._emit(
                        {
                            "event": "leader_started",
                            "broker": state.leader,
                            "topic": topic,
                            "partition": number,
                            "leader_epoch": state.leader_epoch,
                        }
                    )


def _decoded[T](decode: Callable[[bytes], T], znode: tuple[bytes, coordination.Stat] | None) -> T | None:
    """Decode a znode's value. Return None if the znode is missing or invalid; `status` reports invalid znodes."""
    if znode is None:
        return None
    value, _stat = znode
    try:
        return decode(value)
    except ZnodeValueError:
        return None
