"""`zookeeper.on(...)`: faults that are triggered by a specific ZooKeeper request inside a `with` block.

The proxy runs in a thread with its own trio loop, so that a test may block, or use any event loop.
"""

import os
import signal
import threading
from collections import Counter
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Self

import trio

from brokerdemo.common.durations import parse_ms
from brokerdemo.common.plurals import plural
from brokerdemo.kafka.request_faults import Action
from brokerdemo.testing.harness.control.selected_request import REQUESTS_SHOWN, Process, report_miss
from brokerdemo.testing.harness.observation import idle_calls
from brokerdemo.testing.harness.observation.waiting import run_in_real_time
from brokerdemo.testing.harness.zookeeper.closed_connections import reasons_in, size_of
from brokerdemo.testing.harness.zookeeper.history import Call, History
from brokerdemo.testing.harness.zookeeper.members import Members
from brokerdemo.testing.harness.zookeeper.points import RequestCounter, ZooKeeperPoint, name_and_path
from brokerdemo.testing.harness.zookeeper.proxy import Lose, Proxy
from brokerdemo.testing.harness.zookeeper.recent_traffic import RecentTraffic
from coordination import connect_string

_OUTSIDE_CHROOT = "it is outside the test's chroot"


class Injector:
    """Runs the proxy of the `zookeeper` fixture during a `with` block, and injects the armed faults."""

    def __init__(self, hosts: str) -> None:
        self.members: Members | None = None
        """The processes of the ensemble, if the fixture may signal them."""
        self.chroot = ""
        """The chroot of the current test."""
        self.armed: list[ZooKeeperFault] = []
        self.recent = RecentTraffic()
        self.logs: dict[str, Path] = {}
        """The log of each server that the fixture has started, by a name for its copy."""
        self._earlier_log_bytes: dict[str, int] = {}
        self._upstream = connect_string.parse(hosts)
        self._earlier_sessions: set[int] = set()
        self._known_sessions: set[int] = set()  # including those that have ended
        self._started = Future[trio.lowlevel.TrioToken]()
        self._thread = threading.Thread(target=run_in_real_time, args=[self._serve], name="zookeeper", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        self._token = self._started.result()
        return self

    def __exit__(self, *_: object) -> None:
        self._token.run_sync_soon(self._nursery.cancel_scope.cancel)
        self._thread.join()

    async def _serve(self) -> None:
        async with trio.open_nursery() as self._nursery:
            try:
                self._proxy = Proxy(self._upstream.hosts, History(), self._nursery, self._note_sessions)
                self.hosts = self._proxy.mirror_for("client") + self._upstream.chroot
            except Exception as error:
                self._started.set_exception(error)
                return
            self._proxy.is_recording, self._proxy.recent = False, self.recent
            self._proxy.before_request = self._before_request
            self._proxy.before_reply = self._before_reply
            self._started.set_result(trio.lowlevel.current_trio_token())

    def control(self, members: Members) -> None:
        """Make the processes behind the proxy available for faults."""
        self.members, self._proxy.responsive_hosts = members, members.responsive_hosts
        members.note_fault, self.logs = self.recent.note_fault, members.logs()

    def _note_sessions(self) -> None:
        self._known_sessions.update(islice(reversed(self._proxy.history.sessions), 1))  # only the newest can be unknown

    def begin_test(self, chroot: str) -> None:
        """Exempt the clients that earlier tests have left running."""
        self.chroot, self._earlier_sessions = chroot, set(self._proxy.history.sessions)
        self._earlier_log_bytes = {name: size_of(log) for name, log in self.logs.items()}
        self.recent.clear()

    def describe_closed_connections(self) -> list[str]:
        """Return a line for each reason for which a server has closed a connection during this test."""
        return [
            f"{name}: {reason}"
            for name, log in self.logs.items()
            for reason in reasons_in(log, self._earlier_log_bytes.get(name, 0))
        ]

    def describe_sessions(self) -> list[str]:
        """Return a line for each session of the current test that the proxy has not seen end."""
        ports, lines = self._server_ports(), []
        for session_id, session in dict(self._proxy.history.sessions).items():
            if session_id not in self._earlier_sessions:
                state = "connected" if session_id in ports else "no connection"
                if self.members and (member := self.members.at_port(ports.get(session_id))):
                    state = f"at member {member}"
                cut = ", cut off" if self._proxy.is_cut(session_id) else ""
                name = f"{self.recent.name(session_id)} (0x{session_id:x})"
                lines.append(f"{name}: timeout {session.timeout_ms} ms, {state}{cut}")
        return lines

    def _explain_missing_session(self, client: object) -> str:
        session_id = _session_id(client)
        if client is None:
            return (
                "no client has a session through zookeeper.proxy_hosts at the moment; "
                "connect to that address, or wait until a client whose session has ended has reconnected"
            )
        if isinstance(session_id, str):
            return f"{client!r} is not a client: pass a client object, or the id of its session as an integer"
        if not session_id:
            return f"{client!r} has no session at the moment; wait until it has connected or reconnected"
        if session_id in self._known_sessions:
            return f"{client!r} has no session any more, because it has ended; wait until the client has reconnected"
        return f"{client!r} has no session through zookeeper.proxy_hosts; connect to that address first"

    def disconnected_sessions(self) -> set[int]:
        """Return the sessions of the current test that have no connection."""
        connected = {connection.session for connection in set(self._proxy.connections)}
        return set(self._proxy.history.sessions) - self._earlier_sessions - connected

    def interrupt(self, client: object, *, expire: bool) -> None:
        """Expire or disconnect the session of a client, or all sessions of the current test."""
        sessions = set(self._proxy.history.sessions)
        if client is None:
            sessions -= self._earlier_sessions
        else:
            sessions &= {_session_id(client)}
        if not sessions:
            raise ValueError(self._explain_missing_session(client))

        if expire and self.members:
            if not self.members.has_quorum:
                raise ValueError(f"no session can expire without a quorum ({self.members.describe()})")
            self.members.leader()

        async def interrupt_all() -> None:
            for session_id in sessions:
                self.recent.note_fault(f"{'expire' if expire else 'disconnect'} {self.recent.name(session_id)}")
                if expire:
                    await self._proxy.expire(session_id)
                else:
                    self._proxy.disconnect(session_id)

        self._run(interrupt_all)

    def session_of(self, client: object) -> int:
        """Return the session id of a client. Raise ValueError if the proxy knows no such session."""
        session_id = _session_id(client)
        if not isinstance(session_id, int) or session_id not in self._proxy.history.sessions:
            raise ValueError(self._explain_missing_session(client))
        return session_id

    def server_port_of(self, client: object) -> int | None:
        """Return the port of the member that a client is connected to, or None while it has no connection."""
        return self._server_ports().get(_session_id(client))

    def _server_ports(self) -> dict[object, int]:
        """Return the port of the member that each session is connected to."""
        connections = set(self._proxy.connections)
        return {connection.session: connection.server_port for connection in connections if connection.server_port}

    def cut(self, client: object) -> int | None:
        """Cut off one client, or with None all of them. Return the cut, for `heal`."""
        session_id = None if client is None else self.session_of(client)

        async def cut() -> None:
            self.recent.note_fault(f"cut {'all clients' if session_id is None else self.recent.name(session_id)}")
            self._proxy.cut(session_id)

        self._run(cut)
        return session_id

    def heal(self, *cuts: int | None) -> None:
        """End these cuts, or by default all."""

        async def heal() -> None:
            if cuts:
                self.recent.note_fault("end the cut")
            self._proxy.heal(*cuts)

        self._run(heal)

    def _run(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run a function in the proxy's thread. Unlike `trio.from_thread.run`, this also works in a trio test."""
        done = threading.Event()

        async def run() -> None:
            try:
                await work()
            finally:
                done.set()

        self._token.run_sync_soon(self._nursery.start_soon, run)
        done.wait()

    def arm(self, fault: ZooKeeperFault) -> None:
        async def arm() -> None:
            self.armed.append(fault)
            self._proxy.is_recording = True

        self._run(arm)

    def disarm(self, fault: ZooKeeperFault) -> None:
        """Disarm a fault, and wait for the kills and expiries that it has triggered."""

        async def disarm() -> None:
            self.armed.remove(fault)
            self._proxy.is_recording = bool(self.armed)
            self._proxy.history.steps.clear()
            self._proxy.history.calls.clear()
            async with fault.in_progress:
                pass

        self._run(disarm)

    async def _before_request(self, call: Call) -> None:
        """Let the oldest fault that is due take the request. As with brokers, a newer one takes the next request."""
        due = [fault for fault in self.armed if fault.count_request(call)]
        if due and not due[0].point.after:
            await self._inject(due[0], call)

    async def _before_reply(self, call: Call) -> None:
        if due := [fault for fault in self.armed if fault.count_reply(call)]:
            await self._inject(due[0], call)

    async def _inject(self, fault: ZooKeeperFault, call: Call) -> None:
        point = fault.point
        fault.struck += 1
        self.recent.note_fault(f"{point} strikes {self.recent.name(call.session)}")
        if point.action is Action.DELAY:
            await trio.sleep(point.ms / 1000)
            return
        with trio.CancelScope(shield=True):  # the connection may end first
            async with fault.in_progress:
                if point.action is Action.EXPIRE:
                    await self._proxy.expire(call.session)
                elif fault.pid is not None:
                    await trio.sleep(point.duration_ms / 1000)
                    with suppress(ProcessLookupError):
                        kill = os.killpg if os.getpgid(fault.pid) == fault.pid else os.kill
                        kill(fault.pid, signal.SIGKILL)
        raise Lose


def _session_id(client: object) -> object:
    """Return the session id of a client. kazoo's public `client_id` is None while the client reconnects."""
    if kazoo_session := getattr(client, "client_id", None):
        return kazoo_session[0]
    return getattr(client, "session_id", getattr(client, "_session_id", client))


class LastingFault[T]:
    """A context manager that injects a fault on entry and ends it on exit. It supports `with` and `async with`."""

    def __init__(self, begin: Callable[[], T], end: Callable[[T], None], call: str) -> None:
        self._begin, self._end = begin, end
        self._entered = idle_calls.expect(call, "with")

    def __enter__(self) -> T:
        self._entered()
        self._target = self._begin()
        return self._target

    def __exit__(self, *_: object) -> None:
        self._end(self._target)

    async def __aenter__(self) -> T:
        return self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        self.__exit__()


class ZooKeeperFault:
    """A context manager that arms a fault on entry and disarms it on exit. It supports `with` and `async with`.

    On exit it waits until any kills and expiries that it triggered have happened.

    Raises:
        NotStruck: On exit, if no request triggered the fault and the block raised no other exception.
    """

    struck: int
    """The number of requests that have triggered the fault so far."""

    def __init__(self, injector: Injector, point: ZooKeeperPoint, times: int, pid: int | None) -> None:
        if times < 1:
            raise ValueError(f"times={times!r} is not valid: a fault strikes at least once")
        self.point = point
        self.pid = pid
        self.in_progress = trio.Lock()
        self._injector = injector
        self._times = times
        self._entered = idle_calls.expect("on", "with")
        self._reset()

    def _reset(self) -> None:
        self.struck = 0
        self._counter = RequestCounter(self.point, self._injector.chroot)
        self._received = Counter[tuple[str, str, str]]()  # by name, path, and the reason why they did not count
        self._unanswered: set[Call] = set()

    @property
    def seen(self) -> Counter[str]:
        """The number of requests received while the fault was armed, by request name."""
        received = self._received.copy().elements()
        return Counter(name for name, _path, reason in received if reason != _OUTSIDE_CHROOT)

    def count_request(self, call: Call) -> bool:
        """Take note of a request. Return whether the fault is due at it or, should it succeed, at its reply."""
        if not self._counter.is_in_chroot(call):
            self._received[*name_and_path(call), _OUTSIDE_CHROOT] += 1
            return False
        if not self.point.after:
            return self._count(call)
        self._unanswered.add(call)
        return self.point.selects(call, self._counter.chroot) and self._is_due(self._counter.matches + 1)

    def count_reply(self, call: Call) -> bool:
        """Take note of a reply, and return whether the fault is due at it."""
        if call not in self._unanswered:
            return False
        self._unanswered.remove(call)
        return self._count(call)

    def _count(self, call: Call) -> bool:
        reason = f"it failed with {call.error}" if call.is_write and call.error else ""
        self._received[*self._name_and_path(call), reason] += 1
        return self._is_due(self._counter.count(call))

    def _is_due(self, number: int) -> bool:
        return number >= self.point.nth and self.struck < self._times

    def _name_and_path(self, call: Call) -> tuple[str, str]:
        name, path = name_and_path(call)
        return name, path.removeprefix(self._counter.chroot) or "/"

    def __enter__(self) -> Self:
        self._entered()
        self._reset()
        self._injector.arm(self)
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        __tracebackhide__ = True
        self._injector.disarm(self)
        if not self.struck:
            report_miss(self._explain_miss(), error_type)

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        __tracebackhide__ = True
        self.__exit__(error_type)

    def _explain_miss(self) -> str:
        unanswered = Counter((*self._name_and_path(call), "it got no reply in the block") for call in self._unanswered)
        requests = sorted((self._received + unanswered).items(), key=lambda item: item[0][0] != self.point.request)
        lines = [f"the fault {self.point} did not strike. Requests received inside the block:"]
        if not requests:
            reason = "no request that a fault can strike arrived at zookeeper.proxy_hosts inside the block"
            lines = [f"the fault {self.point} did not strike: {reason}"]
        lines += [
            f"{count:>6}  {name} {path}" + (f" (not counted: {reason})" if reason else "")
            for (name, path, reason), count in requests[:REQUESTS_SHOWN]
        ]
        if self._counter.matches >= self.point.nth:
            lines.append("An older fault took the matching request, and no further one arrived.")
        if any(reason == _OUTSIDE_CHROOT for _name, _path, reason in self._received):
            lines.append(f"A client without chroot support must begin its paths with {self._counter.chroot}.")
        if disconnected := self._injector.disconnected_sessions():
            lines.append(f"{plural(len(disconnected), 'session')} had no connection; a client may be reconnecting.")
        return "\n".join(lines)


@dataclass(frozen=True, slots=True)
class SelectedZooKeeperRequest:
    """A selection of requests, as returned by `zookeeper.on(...)`. Each method chooses a fault."""

    _injector: Injector
    _request: str
    _path: str
    _nth: int
    _times: int

    def drop_request(self) -> ZooKeeperFault:
        """Close the connection before the request takes effect. The session stays alive."""
        return self._fault(Action.DROP, after=False)

    def drop_reply(self) -> ZooKeeperFault:
        """Close the connection after the request has taken effect, so that the client gets no reply."""
        return self._fault(Action.DROP, after=True)

    def delay(self, duration: str) -> ZooKeeperFault:
        """Let the request take effect, and delay its reply and all later ones by `duration`, such as `"3s"`."""
        return self._fault(Action.DELAY, after=True, duration=duration)

    def expire(self, *, after: bool = False) -> ZooKeeperFault:
        """Expire the client's session on the server. The client sees a connection loss, and then the expiry.

        Args:
            after: Let the request take effect first. By default it has no effect.
        """
        return self._fault(Action.EXPIRE, after=after)

    def kill_client(self, process: Process | int, *, after: bool = True, delay: str = "") -> ZooKeeperFault:
        """Hold back the reply or the request, and kill a client process with SIGKILL.

        Its session lasts until its timeout, or until `zookeeper.expire()`.

        Args:
            process: The process or its pid. If it is a process group leader, the whole group is killed.
            after: Let the request take effect, and hold back the reply. If False, hold back the request.
            delay: How long the process keeps running before it is killed. The default is 250 ms.
        """
        pid = process if isinstance(process, int) else process.pid
        if pid is None or pid <= 1 or pid in (os.getpid(), os.getpgrp()):
            raise ValueError("kill_client needs a process that has been started, other than the test's own")
        return self._fault(Action.KILL_CLIENT, after=after, duration=delay, pid=pid)

    def _fault(self, action: Action, *, after: bool, duration: str = "", pid: int | None = None) -> ZooKeeperFault:
        ms = parse_ms(duration) if duration else 0
        point = ZooKeeperPoint(self._request, action, after, self._nth, ms=ms, topic=self._path)
        return ZooKeeperFault(self._injector, point, self._times, pid)
