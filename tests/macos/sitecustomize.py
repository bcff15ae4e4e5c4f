"""Simulates the limitations of macOS on Linux. Python imports this file at startup if its folder is in PYTHONPATH.

    PYTHONPATH=tests/macos brokerdemo up

A process then lacks the calls that macOS lacks, and has its limits. Some things need a real Mac and stay untested:
kqueue, the cost of F_FULLFSYNC, and the behaviour of Apple's libraries after a fork.
"""

import errno
import fcntl
import functools
import io
import os
import resource
import select
import selectors
import signal
import socket
import sys
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import psutil  # imported first, so that it still chooses Linux
import trio  # imported first, so that it still chooses epoll

psutil.PROCFS_PATH = "/./proc"  # psutil works on macOS too, so it alone gets to see /proc
trio._core._io_epoll.select = SimpleNamespace(**vars(select))

LINUX_ONLY: dict[Any, str] = {
    fcntl: "F_OFD_SETLK F_OFD_SETLKW",
    os: "copy_file_range eventfd fdatasync memfd_create O_DIRECT O_PATH pidfd_open pipe2 posix_fadvise"
    " posix_fallocate sched_getaffinity splice waitid",
    select: "epoll",
    signal: "pidfd_send_signal sigtimedwait sigwaitinfo",
    socket: "MSG_CMSG_CLOEXEC MSG_MORE MSG_NOSIGNAL SO_DOMAIN SO_PEERCRED SO_PROTOCOL SOCK_CLOEXEC SOCK_NONBLOCK"
    " TCP_CORK TCP_INFO TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
}
for module, names in LINUX_ONLY.items():
    for name in names.split():
        vars(module).pop(name, None)
os.process_cpu_count = os.cpu_count  # as `os` defines it where there is no `sched_getaffinity`


def around(owner: Any, name: str) -> Callable[[Any], None]:
    """Return a decorator that replaces `owner.name` with a function that gets the original as its first argument."""
    original = getattr(owner, name)

    def replace(new: Any) -> None:
        setattr(owner, name, functools.wraps(original)(lambda *args, **named: new(original, *args, **named)))

    return replace


# --- files: there is no /proc, and paths in a broker's data directory are case-insensitive


def found(path: Any) -> Any:
    if not isinstance(path, str | bytes | os.PathLike):
        return path
    text = os.fsdecode(path)
    if f"{text}/".startswith("/proc/"):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), text)
    before, data, below = text.partition("/data/")
    return before + data + below.lower() if "/brokers/" in before else path


for name in ["access", "listdir", "lstat", "mkdir", "open", "readlink", "remove", "rmdir", "scandir", "stat", "unlink"]:

    @around(os, name)
    def _(original: Any, path: Any = ".", *args: Any, **named: Any) -> Any:
        return original(found(path), *args, **named)


for name in ("rename", "replace"):

    @around(os, name)
    def _(original: Any, source: Any, target: Any, **named: Any) -> None:
        original(found(source), found(target), **named)


@around(io, "open")
def _(original: Any, path: Any, *args: Any, **named: Any) -> Any:
    return original(found(path), *args, **named)


__builtins__["open"] = io.open

fcntl.F_FULLFSYNC = 51


@around(fcntl, "fcntl")
def _(original: Any, fd: Any, command: int, *args: Any) -> Any:
    return os.fsync(fd) if command == fcntl.F_FULLFSYNC else original(fd, command, *args)


# --- limits: 256 open files, no hard limit, and older releases accept 10240 at most

linux_limits = resource.getrlimit
if "SIMULATED_MACOS" not in os.environ:
    os.environ["SIMULATED_MACOS"] = "1"
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, linux_limits(resource.RLIMIT_NOFILE)[1]))


@around(resource, "getrlimit")
def _(original: Any, which: int) -> tuple[int, int]:
    soft, hard = original(which)
    return (soft, resource.RLIM_INFINITY) if which == resource.RLIMIT_NOFILE else (soft, hard)


@around(resource, "setrlimit")
def _(original: Any, which: int, limits: tuple[int, int]) -> None:
    if which == resource.RLIMIT_NOFILE:
        if not 0 <= limits[0] <= 10_240:
            raise ValueError("current limit exceeds maximum limit")
        limits = (limits[0], linux_limits(which)[1])
    original(which, limits)


# --- sockets: one loopback address, small socket pair buffers, and no socket options on a reset connection


def was_reset(sock: socket.socket) -> bool:
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    return sock.family in (socket.AF_INET, socket.AF_INET6) and bool(
        [events for _, events in poll.poll(0) if events & select.POLLHUP and events & select.POLLERR]
    )


for name in ("bind", "connect", "connect_ex"):

    @around(socket.socket, name)
    def _(original: Any, sock: socket.socket, address: Any) -> Any:
        if sock.family == socket.AF_INET and address[0].startswith("127.") and address[0] != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
        return original(sock, address)


for name in ("getpeername", "setsockopt"):

    @around(socket.socket, name)
    def _(original: Any, sock: socket.socket, *args: Any) -> Any:
        if was_reset(sock):
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        return original(sock, *args)


@around(socket, "socketpair")
def _(original: Any, *args: Any) -> tuple[socket.socket, socket.socket]:
    pair = original(*args)
    for each in pair:
        each.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)  # Linux doubles it
    return pair


class KqueueSelector(selectors.EpollSelector):
    """Like kqueue, reports a socket that is both readable and writable as two separate events."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        kinds = (selectors.EVENT_READ, selectors.EVENT_WRITE)
        return [(key, kind) for key, events in super().select(timeout) for kind in kinds if events & kind]


selectors.DefaultSelector = KqueueSelector
sys.platform = "darwin"
