"""The fork server: a process that imports all modules once, and forks the zygotes of many clusters.

The imports take most of the CPU time of a cluster's start, so a process that starts clusters keeps one fork server
until it exits. A forked zygote works like one that the launcher has spawned, and does not need the fork server
afterwards. It gets the caller's current directory and `PER_CLUSTER_VARIABLES`. If anything else that a child
inherits has changed, the fork server is replaced: a variable may affect the imports, and a limit cannot be raised.
"""

import atexit
import os
import resource
import signal
import socket
import sys
import threading
import time
from contextlib import suppress
from typing import NoReturn

from brokerdemo.cluster.processes.launcher import PER_CLUSTER_VARIABLES, Zygote, spawn, spawn_main
lazy from brokerdemo.cluster.processes import zygote


class ForkServer:
    """The handle for a fork server. Its process exits at `close`, or when this one does."""

    def __init__(self) -> None:
        self._inherited = _inherited_state()
        self._requests, theirs = socket.socketpair()
        theirs.setblocking(True)  # despite `socket.setdefaulttimeout`
        self._pid = spawn_main(__name__, theirs.detach())

    def is_usable(self) -> bool:
        """Return True if the process is alive, and a new one would inherit the same state."""
        try:
            return os.waitpid(self._pid, os.WNOHANG)[0] == 0 and self._inherited == _inherited_state()
        except ChildProcessError:  # the user's program has reaped it
            return False

    def fork(self) -> Zygote:
        """Return a new zygote. Raise OSError if the working directory cannot be opened."""
        directory = os.open(".", os.O_RDONLY)
        (to_read, to_write), (from_read, from_write), (exit_read, exit_write) = os.pipe(), os.pipe(), os.pipe()
        theirs = [to_read, from_write, exit_write, directory]
        with suppress(ConnectionError):  # if the fork server has died, the launcher reports a dead zygote
            socket.send_fds(self._requests, [b"\0"], theirs)
        for fd in theirs:
            os.close(fd)
        return _ForkedZygote(to_write, from_read, exit_read)

    def close(self) -> None:
        """Close the handle and, in the process that has created it, wait for the fork server to exit."""
        self._requests.close()
        with suppress(ChildProcessError):
            os.waitpid(self._pid, 0)


def _inherited_state() -> object:
    """Return a comparable snapshot of what a child of this process inherits."""
    variables = {name: value for name, value in os.environ.items() if name not in PER_CLUSTER_VARIABLES}
    limits = [resource.getrlimit(number) for name, number in vars(resource).items() if name.startswith("RLIMIT_")]
    cores = os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else None
    umask = os.umask(0o077)  # the only portable way to read it
    os.umask(umask)
    priority = os.getpriority(os.PRIO_PROCESS, 0)  # `os.nice(0)` would set it, which a sandbox may deny
    return sys.executable, variables, limits, cores, umask, priority, os.geteuid(), os.getegid()


_shared: ForkServer | None = None
_lock = threading.Lock()


def new_zygote() -> Zygote:
    """Return a zygote from this process's fork server, which is started if necessary. Any thread may call this."""
    with _lock:
        server = _usable_server()
        try:
            return server.fork()
        except OSError:
            return spawn()


def start_early() -> None:
    """Start this process's fork server ahead of time, so that its imports overlap with the caller's."""
    with _lock:
        _usable_server()


def _usable_server() -> ForkServer:
    global _shared
    if _shared is None or not _shared.is_usable():
        _close_shared()
        _shared = ForkServer()
    return _shared


def _close_shared() -> None:
    global _shared
    if _shared is not None:
        _shared.close()
        _shared = None


def _reset_in_child() -> None:
    """Keep a forked child, such as a worker of `multiprocessing`, from holding its parent's fork server open."""
    global _lock
    _lock = threading.Lock()
    _close_shared()


atexit.register(_close_shared)
os.register_at_fork(after_in_child=_reset_in_child)


class _ForkedZygote(Zygote):
    """A zygote that is not our child. The pipe `exit_fd` closes when it and all of its children have exited."""

    def __init__(self, to_fd: int, from_fd: int, exit_fd: int) -> None:
        super().__init__(None, to_fd, from_fd)
        self._exit_fd = exit_fd

    def abandon(self, *, wait: bool = False) -> None:
        super().abandon()
        if wait:
            os.read(self._exit_fd, 1)
        os.close(self._exit_fd)


def main(requests_fd: int) -> NoReturn:
    """Fork a zygote for each request, until the socket closes."""
    marks = zygote.initialize(is_shared=True)
    signal.signal(signal.SIGCHLD, _reap)
    with socket.socket(fileno=requests_fd) as requests:
        while fds := socket.recv_fds(requests, 1, 4)[1]:
            if os.fork() == 0:
                break
            for fd in fds:
                os.close(fd)
        else:
            os._exit(0)
    os.setsid()
    from_launcher, to_launcher, exit_fd, directory = fds
    os.fchdir(directory)
    os.close(directory)
    os.set_inheritable(exit_fd, False)
    os._exit(zygote.run(from_launcher, to_launcher, dict.fromkeys(marks, time.monotonic_ns())))


def _reap(_number: int, _frame: object) -> None:
    """Reap the zygotes that have exited. With SIG_IGN the kernel would, but `time` would then omit their CPU time."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
