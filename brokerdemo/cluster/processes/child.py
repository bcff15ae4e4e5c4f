"""Child processes of the cluster: fork requests to the zygote, signals, and the proof that a process has ended.

Signals go through a pidfd, so they reach that process or none, even if the kernel has reused the pid. The end of a
process is proven by its pidfd or by the zygote's report that it reaped the process, whichever comes first.
"""

import json
import os
import signal
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import trio

from brokerdemo.cluster.processes.fault_table import FaultTable
from brokerdemo.cluster.processes.host import start_time
from brokerdemo.cluster.targets import Target
from brokerdemo.errors import ClusterError, Code
from brokerdemo.observe.event_types import ProcessExited

FDS_MAX = 8


class Child:
    """One process: forked, maybe ended."""

    def __init__(self, pid: int, pidfd: int | None) -> None:
        self.pid = pid
        self.started_ns = time.monotonic_ns()
        self.start_time = start_time(pid)
        self.ended = trio.Event()
        self.ended_ns: int | None = None
        self.reaped = trio.Event()
        self.code: int | None = None
        self.stopped = False
        """SIGSTOP was sent and SIGCONT was not."""
        self.told_to_go = False
        """SIGTERM or SIGINT was sent: it may say goodbye."""
        self.doomed = False
        """A signal that ends it was sent, and the kernel may not have got there yet."""
        self.expected_end = False
        """The supervisor itself is stopping the process, so its end is not a fault."""
        self._pidfd = pidfd

    @property
    def alive(self) -> bool:
        return not self.ended.is_set()

    def send(self, signum: signal.Signals) -> bool:
        """Send a signal; False when the process is gone already."""
        if not self.alive:
            return False
        try:
            if self._pidfd is not None:
                signal.pidfd_send_signal(self._pidfd, signum)
            else:
                os.kill(self.pid, signum)
        except ProcessLookupError:
            return False
        if signum == signal.SIGSTOP:
            self.stopped = True
        elif signum in (signal.SIGCONT, signal.SIGKILL):
            self.stopped = False
        if signum in (signal.SIGTERM, signal.SIGINT):
            self.told_to_go = True
        if signum in (signal.SIGTERM, signal.SIGINT, signal.SIGKILL):
            self.doomed = True
        return True

    async def stop(self, *, grace_s: float) -> bool:
        """End the process: SIGCONT if it is paused, SIGTERM, and SIGKILL after `grace_s`. Whether it took SIGKILL.

        With `grace_s` 0 the first signal is SIGKILL, also while another task waits for a graceful end.
        """
        if not self.alive:
            return False
        self.expected_end = True
        if self.stopped:
            self.send(signal.SIGCONT)
        if grace_s > 0:
            self.send(signal.SIGTERM)
            with trio.move_on_after(grace_s):
                await self.ended.wait()
        killed = self.send(signal.SIGKILL)
        await self.ended.wait()
        return killed

    def note_end(self) -> None:
        if self.ended_ns is None:
            self.ended_ns = time.monotonic_ns()
            self.ended.set()

    async def wait_ended(self) -> int:
        """Wait for the end; the monotonic ns at which it was proven. Woken by the kernel, through no other task."""
        if self._pidfd is not None and self.alive:
            await trio.lowlevel.wait_readable(self._pidfd)
            self.note_end()
        await self.ended.wait()
        assert self.ended_ns is not None
        return self.ended_ns

    async def wait_reaped(self) -> int | None:
        """The exit code (negative: the signal), which the zygote reports; None when it does not say within a second."""
        with trio.move_on_after(1):
            await self.reaped.wait()
        return self.code

    def exit_event(self, process: str) -> ProcessExited:
        """Return the event that says how the process ended. Call `wait_reaped` first."""
        event = ProcessExited(
            event="process_exited", process=process, pid=self.pid, certainty="proven", expected=self.expected_end
        )
        if self.ended_ns is not None:
            event["t_ns"] = self.ended_ns
        if self.code is not None and self.code < 0:
            event["signal"] = signal.Signals(-self.code).name
        else:
            event["code"] = self.code
        return event

    def close(self) -> None:
        if self._pidfd is not None:
            os.close(self._pidfd)
            self._pidfd = None


class Process:
    """A process of the cluster that can be started again: a broker, a coordination server or the prober."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.child: Child | None = None
        """The present one, or the last one."""

    @property
    def running(self) -> Child | None:
        return self.child if self.child is not None and self.child.alive else None

    @property
    def alive(self) -> bool:
        return self.running is not None

    @property
    def paused(self) -> bool:
        return self.running is not None and self.running.stopped

    @property
    def doomed(self) -> bool:
        """Whether a signal that ends the process has been sent."""
        return self.child is not None and self.child.doomed


class MessageSocket:
    """JSON lines with file descriptors over a unix socket (SCM_RIGHTS), between the supervisor and the zygote.

    A message says how many descriptors it carries; they arrive in order and no later than its last byte. The receiver
    has to close them.
    """

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self._buffer = b""
        self._fds: list[int] = []

    def send(self, message: dict[str, Any], fds: list[int]) -> None:
        """OSError when the other side is gone."""
        data = json.dumps({**message, "fds": len(fds)}).encode() + b"\n"
        sent = socket.send_fds(self.sock, [data], fds) if fds else self.sock.send(data)
        self.sock.sendall(data[sent:])

    def receive(self) -> bool:
        """Receive once; False at the end of the stream."""
        data, fds, _flags, _address = socket.recv_fds(self.sock, 65536, FDS_MAX)
        for fd in fds:
            os.set_inheritable(fd, False)
        self._buffer += data
        self._fds += fds
        return bool(data)

    def messages(self) -> list[tuple[dict[str, Any], list[int]]]:
        """The messages that are complete, each with its descriptors."""
        *lines, self._buffer = self._buffer.split(b"\n")
        found = []
        for line in lines:
            message = json.loads(line)
            count = message["fds"]
            found.append((message, self._fds[:count]))
            del self._fds[:count]
        return found


class ForkServer:
    """Client of the zygote, which forks the children of the cluster and reports their exit codes."""

    def __init__(self, sock: socket.socket, fault_table: FaultTable) -> None:
        self.fault_table = fault_table
        self._zygote = MessageSocket(sock)
        self._children: dict[int, Child] = {}
        self._forking = trio.Lock()
        self._forked, self._next_forked = trio.open_memory_channel[Child](1)

    async def run(self) -> None:
        """Handle the zygote's answers and reports; returns when the zygote has ended."""
        try:
            while await self._receive():
                pass
        finally:
            self._forked.close()
            for child in self._children.values():
                if child.stopped:  # it has to see that the supervisor ends
                    child.send(signal.SIGCONT)

    async def _receive(self) -> bool:
        await trio.lowlevel.wait_readable(self._zygote.sock)
        try:
            if not self._zygote.receive():
                return False
        except OSError:
            return False
        for message, fds in self._zygote.messages():
            if "forked" in message:
                child = Child(message["forked"], fds[0] if fds else None)
                self._children[child.pid] = child
                self._forked.send_nowait(child)
            else:
                ended = self._children.pop(message["exited"])
                ended.code = message["code"]
                ended.reaped.set()
                ended.note_end()
        return True

    async def fork(self, kind: str, name: Target, options: dict[str, Any], fd: int, log: Path) -> Child:
        """Fork a child that runs `kind` with `options` and inherits `fd`; the caller closes its own copy.

        `name` is its row in the fault table. ClusterError 1 when the zygote has ended. Callers shield this from
        cancellation: the child exists as soon as the request is sent.
        """
        message = {"kind": kind, "name": name, "options": options, "log": os.fspath(log)}
        async with self._forking:
            try:
                # The socket stays open until the zygote has it: macOS may shut down a socket that is only in flight.
                with self.fault_table.open(name) as faults:
                    # A request is far smaller than the socket's buffer, so this does not block.
                    self._zygote.send(message, [fd, faults.fileno()])
                    child = await self._next_forked.receive()
            except (OSError, trio.EndOfChannel) as error:
                raise ClusterError(
                    Code.BUG, "no process can be started", "the fork server has ended", "brokerdemo down, then up"
                ) from error
        self.fault_table.forked(name, lambda: child.alive and not child.stopped)
        return child

    async def fork_with_socket(
        self, kind: str, name: Target, options: dict[str, Any], log: Path
    ) -> tuple[Child, socket.socket]:
        """The same with a new socket pair: the child inherits one end, and the caller gets the other one."""
        ours, theirs = socket.socketpair()
        try:
            with theirs:
                return await self.fork(kind, name, options, theirs.fileno(), log), ours
        except ClusterError:
            ours.close()
            raise


async def read_lines(stream: trio.abc.ReceiveStream, handle: Callable[[bytes], None]) -> None:
    """Pass each line that a process writes to `handle`, until its end."""
    rest = b""
    with suppress(trio.BrokenResourceError):
        async with stream:
            async for data in stream:
                *lines, rest = (rest + data).split(b"\n")
                for line in lines:
                    handle(line)
