"""The fork server: a process that imports all modules once, and forks the zygotes of many clusters.

The imports take most of the CPU time of a cluster's start, and `explore` starts up to 32 clusters. A forked zygote
works like one that the launcher has spawned, and does not need the fork server afterwards.
"""

import os
import signal
import socket
import time
from contextlib import suppress

from brokerdemo.cluster.processes import launcher, zygote


class ForkServer:
    """The handle for a fork server. Its process exits at `close`, or when this one does."""

    def __init__(self) -> None:
        self._requests, theirs = socket.socketpair()
        self._pid = launcher.spawn_main(__name__, theirs.detach())

    def fork(self) -> launcher.Zygote:
        """Return a new zygote. Any thread may call this."""
        (to_read, to_write), (from_read, from_write), (exit_read, exit_write) = os.pipe(), os.pipe(), os.pipe()
        theirs = [to_read, from_write, exit_write]
        with suppress(ConnectionError):  # if the fork server has died, the launcher reports a dead zygote
            socket.send_fds(self._requests, [b"\0"], theirs)
        for fd in theirs:
            os.close(fd)
        return _ForkedZygote(to_write, from_read, exit_read)

    def close(self) -> None:
        self._requests.close()
        os.waitpid(self._pid, 0)


class _ForkedZygote(launcher.Zygote):
    """A zygote that is not our child. The pipe `exit_fd` closes when it and all of its children have exited."""

    def __init__(self, to_fd: int, from_fd: int, exit_fd: int) -> None:
        super().__init__(None, to_fd, from_fd)
        self._exit_fd = exit_fd

    def abandon(self, *, wait: bool = False) -> None:
        super().abandon()
        if wait:
            os.read(self._exit_fd, 1)
        os.close(self._exit_fd)


def main(requests_fd: int) -> int:
    """Fork a zygote for each request, until the socket closes. In a zygote, return its exit code."""
    marks = zygote.initialize()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel then reaps the zygotes
    with socket.socket(fileno=requests_fd) as requests:
        while fds := socket.recv_fds(requests, 1, 3)[1]:
            if os.fork() == 0:
                break
            for fd in fds:
                os.close(fd)
        else:
            os._exit(0)
    os.setsid()
    from_launcher, to_launcher, exit_fd = fds
    os.set_inheritable(exit_fd, False)
    return zygote.run(from_launcher, to_launcher, dict.fromkeys(marks, time.monotonic_ns()))
