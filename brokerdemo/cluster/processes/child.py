"""The supervisor's handles for child processes: forking through the zygote, sending signals and detecting exits.

The zygote is their parent, and reports each exit as soon as it has reaped the process. That works on every system, and
takes about as long as a pidfd would: nearly all of the time from a kill to either goes into freeing the memory.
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

from brokerdemo.broker.ack_table import AckTables
from brokerdemo.cluster.processes.fault_table import FaultTable
from brokerdemo.cluster.processes.host import start_time
from brokerdemo.cluster.targets import Target
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.suggestions import suggest
lazy from brokerdemo.common.event_types import ProcessExited

FDS_MAX = 8


class Child:
    """A handle for one forked process, which may have exited already."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.started_ns = time.monotonic_ns()
        self.start_time = start_time(pid)
        self.ended = trio.Event()
        self.ended_ns: int | None = None
        self.code: int | None = None
        """The exit code, or the negated number of the fatal signal. It stays None if the zygote has exited first."""
        self.stopped = False
        """True while the process is paused by SIGSTOP."""
        self.asked_to_stop = False
        """True once SIGTERM or SIGINT was sent, so the process may shut down gracefully."""
        self.doomed = False
        """True once a terminating signal was sent, even if the process has not exited yet."""
        self.expected_end = False
        """True if the supervisor itself is stopping the process, so that its exit is not a fault."""
        self.on_outside_signal: Callable[[bool, int], None] | None = None
        """If set, called when another program has stopped (True) or continued the process. It may set `stopped`."""
        self._signalled_ns = 0
        self._is_stop_confirmed = False

    @property
    def alive(self) -> bool:
        return not self.ended.is_set()

    def send(self, signum: signal.Signals) -> bool:
        """Send a signal. Return False if the process has already exited."""
        # The report of an exit may be unread, and another process may have got the pid since.
        is_pid_reused = self.start_time is not None and start_time(self.pid) not in (None, self.start_time)
        if not self.alive or is_pid_reused:
            return False
        try:
            os.kill(self.pid, signum)
        except ProcessLookupError:
            return False
        self._signalled_ns = time.monotonic_ns()
        if not self.stopped:
            self._is_stop_confirmed = False
        if signum == signal.SIGSTOP:
            self.stopped = True
        elif signum in (signal.SIGCONT, signal.SIGKILL):
            self.stopped = False
        if signum in (signal.SIGTERM, signal.SIGINT):
            self.asked_to_stop = True
        if signum in (signal.SIGTERM, signal.SIGINT, signal.SIGKILL):
            self.doomed = True
        return True

    async def stop(self, *, grace_s: float) -> bool:
        """Stop the process, and return True if it had to be killed.

        Sends SIGCONT if the process is paused, then SIGTERM, and SIGKILL after `grace_s`. With `grace_s=0` it sends
        SIGKILL at once, even while another task is waiting for a graceful exit.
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

    def note_job_control(self, is_stopped: bool, t_ns: int) -> None:
        """Apply the zygote's report that the process was stopped, or had continued, just after `t_ns`.

        The supervisor's own signals cause such reports too. They agree with `stopped`, unless another signal has
        followed: then the report is older than that signal, or the SIGSTOP has yet to take effect.
        """
        was_stopped, self._is_stop_confirmed = self._is_stop_confirmed, is_stopped
        is_news = is_stopped != self.stopped and t_ns > self._signalled_ns and (is_stopped or was_stopped)
        if is_news and self.alive and self.on_outside_signal is not None:
            self.on_outside_signal(is_stopped, t_ns)

    def note_end(self) -> None:
        if self.ended_ns is None:
            self.ended_ns = time.monotonic_ns()
            self.ended.set()

    async def wait_ended(self) -> int:
        """Wait for the process to exit, and return the monotonic time in ns at which the exit was detected."""
        await self.ended.wait()
        assert self.ended_ns is not None
        return self.ended_ns

    def exit_event(self, process: str) -> ProcessExited:
        """Return the `process_exited` event for this process, which must have ended."""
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


class Process:
    """A restartable member of the cluster: a broker, a coordination server or the prober."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.child: Child | None = None
        """The current process, or the most recent one if none is running."""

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
        """True once a terminating signal has been sent to the process."""
        return self.child is not None and self.child.doomed

    @property
    def killed(self) -> bool:
        """True once SIGKILL has been sent to a process that was not already shutting down."""
        return self.child is not None and self.child.doomed and not self.child.asked_to_stop


class MessageSocket:
    """Carries JSON lines and file descriptors (SCM_RIGHTS) between the supervisor and the zygote.

    Each message states how many descriptors it carries. They arrive in order, no later than the message's last byte.
    The receiver must close them.
    """

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self._buffer = b""
        self._fds: list[int] = []

    def send(self, message: dict[str, Any], fds: list[int]) -> None:
        """Send a message with file descriptors. Raise OSError if the peer has closed the socket."""
        data = json.dumps({**message, "fds": len(fds)}).encode() + b"\n"
        sent = socket.send_fds(self.sock, [data], fds) if fds else self.sock.send(data)
        self.sock.sendall(data[sent:])

    def receive(self) -> bool:
        """Read once from the socket into the buffer. Return False at end of file."""
        data, fds, _flags, _address = socket.recv_fds(self.sock, 65536, FDS_MAX)
        for fd in fds:
            os.set_inheritable(fd, False)
        self._buffer += data
        self._fds += fds
        return bool(data)

    def messages(self) -> list[tuple[dict[str, Any], list[int]]]:
        """Remove the complete messages from the buffer and return them, each with its file descriptors."""
        *lines, self._buffer = self._buffer.split(b"\n")
        messages = []
        for line in lines:
            message = json.loads(line)
            count = message["fds"]
            messages.append((message, self._fds[:count]))
            del self._fds[:count]
        return messages


class ZygoteClient:
    """The supervisor's client of the zygote, which forks the cluster's processes and reports their exit codes."""

    def __init__(self, sock: socket.socket, fault_table: FaultTable) -> None:
        self.fault_table = fault_table
        self.ack_tables = AckTables()
        self._zygote = MessageSocket(sock)
        self._children: dict[int, Child] = {}
        self._forking = trio.Lock()
        self._forked, self._next_forked = trio.open_memory_channel[Child](1)

    async def run(self) -> None:
        """Process the zygote's messages until the zygote exits."""
        try:
            while await self._receive():
                pass
        finally:
            self._forked.close()
            for child in self._children.values():
                # Nobody will report these exits any more, so end every wait for one.
                child.expected_end = True
                child.send(signal.SIGKILL)
                child.note_end()

    async def _receive(self) -> bool:
        await trio.lowlevel.wait_readable(self._zygote.sock)
        try:
            if not self._zygote.receive():
                return False
        except OSError:
            return False
        for message, _fds in self._zygote.messages():
            if "forked" in message:
                child = Child(message["forked"])
                self._children[child.pid] = child
                self._forked.send_nowait(child)
            elif "signalled" in message:
                self._children[message["signalled"]].note_job_control(message["is_stopped"], message["t_ns"])
            else:
                ended = self._children.pop(message["exited"])
                ended.code = message["code"]
                ended.note_end()
        return True

    async def fork(self, kind: str, name: Target, options: dict[str, Any], fd: int, log: Path) -> Child:
        """Fork a child that runs `kind` with `options` and inherits `fd`. The caller closes its own copy of `fd`.

        `name` is the child's key in the fault table. Raises ClusterError if the zygote has exited. The call is
        shielded from cancellation, because the child exists as soon as the request is sent.
        """
        message = {"kind": kind, "name": name, "options": options, "log": os.fspath(log)}
        ack_table = self.ack_tables.fds_of(name) if isinstance(name, int) else []
        try:
            with trio.CancelScope(shield=True):
                async with self._forking:
                    # The socket stays open until the zygote has it: macOS may shut down one that is only in flight.
                    with self.fault_table.open(name) as faults:
                        # A request is far smaller than the socket's buffer, so this does not block.
                        self._zygote.send(message, [fd, *ack_table, faults.fileno()])
                        child = await self._next_forked.receive()
        except (OSError, trio.EndOfChannel) as error:
            raise ClusterError(
                Code.BUG, "no process can be started", "the zygote has ended", f"{suggest('down')}, then up"
            ) from error
        self.fault_table.forked(name, lambda: child.alive and not child.stopped)
        return child

    async def fork_with_socket(
        self, kind: str, name: Target, options: dict[str, Any], log: Path
    ) -> tuple[Child, socket.socket]:
        """Fork a child that inherits one end of a new socket pair. Return the child and the other end."""
        ours, theirs = socket.socketpair()
        try:
            with theirs:
                return await self.fork(kind, name, options, theirs.fileno(), log), ours
        except ClusterError:
            ours.close()
            raise


async def read_lines(stream: trio.abc.ReceiveStream, handle: Callable[[bytes], None]) -> None:
    """Call `handle` with each line read from the stream, until end of file."""
    rest = b""
    with suppress(trio.BrokenResourceError):
        async with stream:
            async for data in stream:
                *lines, rest = (rest + data).split(b"\n")
                for line in lines:
                    handle(line)
