"""The zygote: a process that imports the shared modules once and then forks the other processes of the cluster.

    launcher --options--> zygote --fork--> supervisor --"fork broker 3"--> zygote --fork--> broker 3
                                                     <----pid, exits-------

A fork takes milliseconds and shares the memory of the imported modules. The zygote has one thread and no event loop, so
it can fork safely at any time.

No process outlives the cluster. When the supervisor's socket closes, the zygote kills and reaps all children, including
paused ones. When the zygote exits, the supervisor exits too, and each child exits when its channel to the supervisor
closes. On Linux the kernel also kills every child at once (PR_SET_PDEATHSIG).
"""

import gc
import io
import json
import os
import select
import signal
import socket
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, NoReturn
lazy import ctypes

import coordination.__main__
from brokerdemo.cluster import state_dir
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.suggestions import SELECTION, Selection
from coordination.faults import disk
from coordination.faults.sockets import network
from coordination.storage.last_commit import last_commit
lazy from brokerdemo.broker import main as broker_main
lazy from brokerdemo.broker.identity import login_with
lazy from brokerdemo.broker.security import overlay
lazy from brokerdemo.broker.serving import request_interceptor
lazy from brokerdemo.broker.settings.startup import StartSettings
lazy from brokerdemo.cluster import supervisor
lazy from brokerdemo.cluster.prober import main as prober_main
lazy from brokerdemo.cluster.processes import fault_table, warm_up
lazy from brokerdemo.cluster.processes.child import MessageSocket
lazy from brokerdemo.kafka.client import demo_clients

_PR_SET_PDEATHSIG = 1
CONTINUED_POLL_MS = 50
"""How often a stopped child is checked. Not every system sends SIGCHLD when it continues."""


@contextmanager
def _importing() -> Iterator[None]:
    """Freeze what the block imports. The collector then never writes to it, so children keep sharing its pages."""
    gc.disable()  # during imports it finds nothing and takes an eighth of the time (measured)
    yield
    gc.freeze()
    gc.enable()


def main(from_launcher: int, to_launcher: int) -> int:
    """Run the zygote until the supervisor exits, and return the supervisor's exit code.

    The arguments are the inherited pipes from and to the launcher.
    """
    return run(from_launcher, to_launcher, initialize())


def initialize(*, is_shared: bool = False) -> dict[str, int]:
    """Detach this process from the terminal, and import the modules. Return monotonic timestamps, for `where_ms`.

    The supervisor and the coordination server import their own modules after the fork, because all other children would
    carry them too. Only a process that `is_shared` by many clusters imports them in advance.
    """
    started_ns = time.monotonic_ns()
    os.setsid()  # Ctrl-C in the terminal must not reach the cluster; discard one that is already pending
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
    signal.signal(signal.SIGINT, signal.default_int_handler)
    coordination.__main__.prepare()
    with _importing():
        warm_up.run()
        if is_shared:
            coordination.__main__.preload()
            _ = supervisor.main
    return {"zygote_started": started_ns, "all_imported": time.monotonic_ns()}


def run(from_launcher: int, to_launcher: int, loaded: dict[str, int]) -> int:
    """Start the cluster that the launcher asks for, and return the supervisor's exit code."""
    launcher = (from_launcher, to_launcher)
    for fd in launcher:
        os.set_inheritable(fd, False)
    with open(from_launcher, "rb", closefd=False) as pipe:
        line = pipe.readline()
    if not line:
        return 0  # the command failed before it started a cluster
    asked = json.loads(line)
    SELECTION.set(Selection(*asked["selection"]))  # for the errors and warnings of the start
    for name, value in asked["variables"].items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
    place = state_dir.layout(asked["options"]["name"])  # the launcher has checked the name
    try:
        if asked["options"]["metrics"]:
            with _importing():
                warm_up.import_metrics()
        if oauth := asked["options"]["oauth"]:
            with _importing():
                warm_up.import_oauth(has_endpoint=oauth == "endpoint")
        place.prepare()
        log = os.open(place.supervisor_log, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
    except (ClusterError, OSError) as error:
        failure = error if isinstance(error, ClusterError) else state_dir.unwritable(place.state_dir, error)
        os.write(to_launcher, json.dumps({"ok": False, "error": failure.to_json()}).encode() + b"\n")
        return failure.code
    # Release the terminal, so that `up -d | cat` ends when the command does.
    _redirect(log)
    sys.stdout = sys.stderr = io.TextIOWrapper(
        _LogFile(2, "w", closefd=False), errors="backslashreplace", line_buffering=True
    )
    last_commit.share()
    return _Zygote(launcher, asked, loaded).run()


class _LogFile(io.FileIO):
    """The stderr of the cluster's processes. It ignores write errors, so that logging on a full disk never raises."""

    def write(self, data: Any, /) -> int:
        try:
            return super().write(data)
        except OSError:
            return len(data)


def _redirect(log_fd: int) -> None:
    null = os.open(os.devnull, os.O_RDONLY)
    os.dup2(null, 0)
    os.dup2(log_fd, 1)
    os.dup2(log_fd, 2)
    os.close(null)
    os.close(log_fd)


class _Zygote:
    def __init__(self, launcher: tuple[int, int], asked: dict[str, Any], loaded: dict[str, int]) -> None:
        self._pid = os.getpid()
        self._children: set[int] = set()
        self._stopped: set[int] = set()
        ours, theirs = socket.socketpair()
        self._requests = MessageSocket(ours)
        self._wake_read, self._wake_write = socket.socketpair()
        self._wake_write.setblocking(False)
        signal.signal(signal.SIGCHLD, lambda _signum, _frame: None)
        signal.set_wakeup_fd(self._wake_write.fileno(), warn_on_full_buffer=False)
        args = {"options": asked["options"], "asked_ns": asked["asked_ns"], "loaded": loaded, "zygote_pid": self._pid}
        self._supervisor = self._fork(lambda: _supervisor(args, theirs, launcher), pdeathsig=False)
        theirs.close()
        for fd in launcher:
            os.close(fd)

    def run(self) -> int:
        """Fork children on request and reap them, until the supervisor exits."""
        poll = select.poll()
        poll.register(self._requests.sock, select.POLLIN)
        poll.register(self._wake_read, select.POLLIN)
        while True:
            ready = {fd for fd, _ in poll.poll(CONTINUED_POLL_MS if self._stopped else None)}
            if self._wake_read.fileno() in ready:
                self._wake_read.recv(4096)
            if self._wake_read.fileno() in ready or not ready:
                self._reap()
            if self._requests.sock.fileno() in ready:
                if not self._requests.receive():
                    return self._end()
                for message, fds in self._requests.messages():
                    self._serve(message, fds)

    def _serve(self, message: dict[str, Any], fds: list[int]) -> None:
        *own, faults = fds

        def run() -> int:
            network.dial_as(message["name"])
            fault_table.follow(faults, FAULTS, on_end=lambda: os._exit(1))
            return _KINDS[message["kind"]](message["options"], own)

        pid = self._fork(run, log=message["log"])
        self._children.add(pid)
        self._requests.send({"forked": pid}, [])
        for fd in fds:
            os.close(fd)

    def _fork(self, body: Callable[[], int], *, log: str | None = None, pdeathsig: bool = True) -> int:
        pid = os.fork()
        if pid == 0:
            self._become(body, log, pdeathsig)
        return pid

    def _become(self, body: Callable[[], int], log: str | None, pdeathsig: bool) -> NoReturn:
        """Run `body` in the forked child and exit."""
        code = 1
        try:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            for sock in (self._requests.sock, self._wake_read, self._wake_write):
                sock.close()
            os.setsid()
            if pdeathsig:
                _die_with_parent(self._pid)
            if log is not None:
                _redirect(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600))
            code = body()
        except SystemExit as left:
            code = left.code if isinstance(left.code, int) else 1
        except BaseException:
            traceback.print_exc()
        finally:
            try:
                sys.stdout.flush()
                sys.stderr.flush()
            finally:
                os._exit(code)

    def _reap(self) -> None:
        """Report the children that have exited, and those that a signal has stopped or continued."""
        while True:
            t_ns = time.monotonic_ns()
            try:
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED | os.WCONTINUED)
            except ChildProcessError:
                return
            if pid == 0:
                return
            self._stopped.discard(pid)
            if os.WIFSTOPPED(status):
                self._stopped.add(pid)
            if os.WIFSTOPPED(status) or os.WIFCONTINUED(status):
                message = {"signalled": pid, "is_stopped": os.WIFSTOPPED(status), "t_ns": t_ns}
            else:
                self._children.discard(pid)
                message = {"exited": pid, "code": os.waitstatus_to_exitcode(status)}
            if pid != self._supervisor:
                try:
                    self._requests.send(message, [])
                except OSError:
                    return  # the supervisor has exited, which `run` notices next

    def _end(self) -> int:
        """Kill and reap all children. They are not reaped yet, so their pids cannot have been reused."""
        for pid in self._children:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        code = 0
        try:
            while True:
                pid, status = os.wait()
                if pid == self._supervisor:
                    code = os.waitstatus_to_exitcode(status)
        except ChildProcessError:
            return code if code >= 0 else 1


def _die_with_parent(parent: int) -> None:
    """Ask the kernel to kill this process when the zygote exits (Linux only)."""
    if not sys.platform.startswith("linux"):
        return
    # If a sandbox refuses this, the process still exits when its channel closes, as on macOS.
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)
    if os.getppid() != parent:
        os._exit(1)  # the zygote exited before the prctl call


# --- the entry points of the children


def _supervisor(args: dict[str, Any], zygote: socket.socket, launcher: tuple[int, int]) -> int:
    with _importing():
        supervise = supervisor.main
    return supervise(args, zygote, launcher)


def _broker(options: dict[str, Any], fds: list[int]) -> int:
    channel, *ack_table = fds
    return broker_main.run(StartSettings(**options, channel_fd=channel), ack_table_fd=next(iter(ack_table), None))


def _coordination_server(options: dict[str, Any], fds: list[int]) -> int:
    (ready,) = fds
    with _importing():
        coordination.__main__.preload()
    told = ["--ready-fd", str(ready), "--log-fd", str(os.dup(ready))]  # the server closes the first one
    return coordination.__main__.main([*options["argv"], *told])


def _prober(options: dict[str, Any], fds: list[int]) -> int:
    (channel,) = fds
    return prober_main.run(prober_main.ProberOptions(**options, channel_fd=channel))


def _demo_client(options: dict[str, Any], fds: list[int]) -> int:
    (channel,) = fds
    login = login_with(options.pop("login_file"))
    return demo_clients.run(demo_clients.DemoOptions(**options, login=login, channel_fd=channel))


def _apply_credential_faults(cell: Any) -> None:
    overlay.apply(cell)


def _apply_request_faults(rules: Any) -> None:
    request_interceptor.apply(rules)


FAULTS: dict[str, Callable[[Any], None]] = {
    "credentials": _apply_credential_faults,
    "disk": disk.apply,
    "network": network.apply,
    "requests": _apply_request_faults,
}
"""For each part of the fault table, the function that applies it in a child process."""

_KINDS: dict[str, Callable[[dict[str, Any], list[int]], int]] = {
    "broker": _broker,
    "coordination": _coordination_server,
    "demo client": _demo_client,
    "prober": _prober,
}
