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
from functools import partial
from typing import Self

import trio

from brokerdemo.durations import parse_ms
from brokerdemo.harness.request_faults import REQUESTS_SHOWN, NotStruck, Process
from brokerdemo.harness.waiting import run_in_real_time
from brokerdemo.harness.zookeeper_history import Call, History
from brokerdemo.harness.zookeeper_points import Trigger, ZooKeeperPoint
from brokerdemo.harness.zookeeper_proxy import Lose, Proxy
from brokerdemo.kafka.request_faults import KILL_CLIENT_AFTER_MS, Action
from coordination import connect_string


class Injector:
    """Runs the proxy of the `zookeeper` fixture during a `with` block, and injects the armed faults."""

    def __init__(self, hosts: str) -> None:
        self.chroot = ""
        """The chroot of the current test."""
        self.armed: list[ZooKeeperFault] = []
        self._upstream = connect_string.parse(hosts)
        self._earlier_sessions: set[int] = set()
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
                self._proxy = Proxy(self._upstream.hosts, History(), self._nursery)
                self.hosts = self._proxy.address_for("client") + self._upstream.chroot
            except Exception as error:
                self._started.set_exception(error)
                return
            self._proxy.before_request = partial(self._inject, after=False)
            self._proxy.before_reply = partial(self._inject, after=True)
            self._started.set_result(trio.lowlevel.current_trio_token())

    def begin_test(self, chroot: str) -> None:
        """Forget the requests of earlier tests, and exempt the clients that they have left running."""
        history = self._proxy.history
        self.chroot, self._earlier_sessions = chroot, set(history.sessions)
        history.steps.clear()
        history.calls.clear()

    def interrupt(self, client: object, *, expire: bool) -> None:
        """Expire or disconnect the session of a client, or all sessions of the current test."""
        sessions = set(self._proxy.history.sessions)
        sessions &= sessions - self._earlier_sessions if client is None else {_session_id(client)}
        if not sessions:
            which = "no client has a" if client is None else f"{client!r} has no"
            raise ValueError(f"{which} session through zookeeper.proxy_hosts; connect to that address first")

        async def interrupt_all() -> None:
            for session_id in sessions:
                if expire:
                    await self._proxy.expire(session_id)
                else:
                    self._proxy.disconnect(session_id)

        self._run(interrupt_all)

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

    def disarm(self, fault: "ZooKeeperFault") -> None:
        """Disarm a fault, and wait for the kills and expiries that it has triggered."""

        async def disarm() -> None:
            self.armed.remove(fault)
            async with fault.in_progress:
                pass

        self._run(disarm)

    async def _inject(self, call: Call, *, after: bool) -> None:
        for fault in [fault for fault in self.armed[:] if fault.trigger.fires(call, after=after)]:
            point = fault.trigger.point
            if point.action is Action.DELAY:
                await trio.sleep(point.ms / 1000)
                continue
            with trio.CancelScope(shield=True):  # the connection may end first
                async with fault.in_progress:
                    if point.action is Action.EXPIRE:
                        await self._proxy.expire(call.session)
                    elif fault.pid is not None:
                        await trio.sleep((point.ms or KILL_CLIENT_AFTER_MS) / 1000)
                        with suppress(ProcessLookupError):
                            (os.killpg if os.getpgid(fault.pid) == fault.pid else os.kill)(fault.pid, signal.SIGKILL)
            raise Lose


def _session_id(client: object) -> object:
    if kazoo_session := getattr(client, "client_id", None):
        return kazoo_session[0]
    return getattr(client, "session_id", client)


class ZooKeeperFault:
    """A context manager that arms a fault on entry and disarms it on exit. It supports `with` and `async with`.

    On exit it waits until any kills and expiries that it triggered have happened.

    Raises:
        NotStruck: On exit, if no request triggered the fault and the block raised no other exception.
    """

    def __init__(self, injector: Injector, trigger: Trigger, pid: int | None) -> None:
        self.trigger = trigger
        self.pid = pid
        self.in_progress = trio.Lock()
        self._injector = injector

    @property
    def struck(self) -> int:
        """The number of requests that have triggered the fault so far."""
        return self.trigger.struck

    @property
    def seen(self) -> Counter[str]:
        """The number of requests received while the fault was armed, by request name."""
        return Counter(name for name, _path, _error in self.trigger.seen.copy().elements())

    def __enter__(self) -> Self:
        self.trigger = Trigger(self.trigger.point, self.trigger.times, self._injector.chroot)
        self._injector.armed.append(self)
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        __tracebackhide__ = True
        self._injector.disarm(self)
        if error_type is None and not self.struck:
            raise NotStruck(self._explain_miss())

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        __tracebackhide__ = True
        self.__exit__(error_type)

    def _explain_miss(self) -> str:
        point = self.trigger.point
        requests = sorted(self.trigger.seen.items(), key=lambda item: item[0][0] != point.request)
        if not requests:
            return f"the fault {point} did not strike: no client of zookeeper.proxy_hosts sent a request in the block"
        lines = [
            f"{count:>6}  {name} {path}" + f" (not counted: it failed with {error})" * bool(error)
            for (name, path, error), count in requests[:REQUESTS_SHOWN]
        ]
        return "\n".join([f"the fault {point} did not strike. Requests received inside the block:", *lines])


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
        return ZooKeeperFault(self._injector, Trigger(point, self._times), pid)
