"""Puts the instances of a program behind the ZooKeeper proxy, and ends their sessions as their timeouts would."""

import time
from collections.abc import Awaitable, Callable

import trio

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.testing.explore.planning.plan import FIRST
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.explore.state.run_states import RunState
from brokerdemo.testing.explore.zookeeper.interference import Interference
from brokerdemo.testing.explore.zookeeper.server import LazyProxy, Server
from brokerdemo.testing.harness.programs.program import Program
from brokerdemo.testing.harness.programs.service_runner import ServiceRunner

CONNECT_VARIABLE, INSTANCE_VARIABLE = "ZOOKEEPER_CONNECT", "BROKERDEMO_INSTANCE"
ABANDONED_NS = 5 * NS_PER_S
"""How long a session may be without a connection before we expire it.

The real session timeout is 60 s (see `server.py`). An instance that waits for an ephemeral znode of an abandoned
session would count as stuck long before that. The time in which the program has yet to reconnect after a fault does not
count.
"""


class Instances:
    """The instances of a program in one run."""

    def __init__(self, run: Run, server: Server, nursery: trio.Nursery) -> None:
        self._run = run
        self._nursery = nursery
        self._history = run.zookeeper.history
        self._proxy = LazyProxy(server, self._history, nursery, self._note_connections)
        self.programs: dict[str, Program] = {}
        self._connections: set[object] = set()
        self._connected_ns: dict[int, int] = {}
        """When each session last had a connection, or a reason to lack one."""

    def create(self, runner: ServiceRunner, evict: Callable[[], Awaitable[None]]) -> None:
        """Create the `programs`. `evict` removes a paused instance from its Kafka groups."""
        self.programs = {name: runner.instance(number) for number, name in enumerate(self._run.plan.names, 1)}
        self._interference = Interference(self._run.zookeeper, self._proxy, self.programs[FIRST], self._nursery, evict)

    def address_for(self, name: str) -> str:
        """Return the connect string of an instance, or of another command of the run."""
        return self._proxy.address_for(name)

    def _note_connections(self) -> None:
        """Tell the run which sessions have a connection. The proxy calls this after each change."""
        zookeeper, sessions = self._run.zookeeper, self._history.sessions
        established = {connection for connection in self._proxy.connections if connection.session in sessions}
        for connection in established - self._connections:
            zookeeper.session_connected(sessions[connection.session].program, time.monotonic_ns())
        self._connections = set(established)
        zookeeper.connected = {connection.session for connection in established}

    async def expire_abandoned_sessions(self) -> None:
        """Expire each session that has had no connection for `ABANDONED_NS`, as its timeout would."""
        run, now_ns = self._run, time.monotonic_ns()
        connected = {connection.session for connection in self._proxy.connections}
        may_reconnect = run.state in (RunState.IN_FAULT, RunState.RECOVERING) and not run.zookeeper.has_reconnected
        for session_id, session in list(self._history.sessions.items()):
            if session_id in connected or may_reconnect:
                self._connected_ns[session_id] = now_ns
            # A session that has connected and disconnected between two calls has no entry yet. Its time starts now.
            elif now_ns > self._connected_ns.setdefault(session_id, now_ns) + ABANDONED_NS:
                run.note("explore expires a session that has no connection", now_ns, session.program)
                run.zookeeper.ended_by_us.add(session_id)
                await self._proxy.expire(session_id)
                # This restarts the idle time, so that an instance that waits for the session's znodes can react.
                run.zookeeper.progressed("expiry", now_ns)

    async def stop(self, within_s: float) -> None:
        """Send SIGTERM to all instances, kill them after `within_s`, and end their sessions."""
        self._proxy.before_request = self._proxy.before_reply = None
        async with trio.open_nursery() as nursery:
            for program in self.programs.values():
                nursery.start_soon(program.stop, within_s)
        for name in self.programs:
            await self.close_sessions(name)

    async def close_sessions(self, name: str) -> None:
        """End the sessions of a process that has exited, so that nobody waits for their timeout."""
        for session_id in self._history.sessions_of(name):
            await self._proxy.close_session(session_id)
