"""Launcher: starts a cluster from the options of `up` and reports each step.

It starts one interpreter, the zygote, which forks the supervisor and everything else. If the launcher ends before the
cluster is ready, the supervisor sees the end of their pipe and stops what it has started; afterwards the cluster does
not need the launcher.

The command `up` starts the zygote before it imports the libraries of the command line. The two then import side by
side, which saves 60 to 100 ms. For the same reason this module imports nothing of the project at first.
"""

import os
import signal
import sys
import time
from collections.abc import Generator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from brokerdemo.cluster.up_options import UpOptions

RECEIVED = b"\n"
"""What the supervisor is told when the launcher knows that the cluster runs. Without it the cluster ends again."""


class Zygote:
    """The process while it imports, and the pipes to it (`to_fd`) and from it (`from_fd`)."""

    def __init__(self, pid: int, to_fd: int, from_fd: int) -> None:
        self.pid = pid
        self.to_fd = to_fd
        self.from_fd = from_fd
        self.started_ns = time.monotonic_ns()

    def abandon(self) -> None:
        """Close the pipes. A zygote without a cluster ends then."""
        os.close(self.to_fd)
        os.close(self.from_fd)

    def wait(self) -> None:
        """Wait for its end."""
        _spawned.discard(self.pid)
        os.waitpid(self.pid, 0)


_early: Zygote | None = None
_spawned: set[int] = set()


def spawn_early() -> None:
    """Start a zygote now, for the next `start` in this process."""
    global _early
    _early = _early or _spawn()


def abandon_early() -> None:
    """End the zygote that was started early, if no cluster has used it."""
    global _early
    if _early is not None:
        _early.abandon()
        _early = None


def _spawn() -> Zygote:
    for pid in list(_spawned):  # reap earlier ones
        if os.waitpid(pid, os.WNOHANG)[0] == pid:
            _spawned.discard(pid)
    to_read, to_write = os.pipe()
    from_read, from_write = os.pipe()
    for fd in (to_read, from_write):
        os.set_inheritable(fd, True)
    # -c and not -m: runpy alone costs several ms. -P: a queue.py in the working directory must not be imported.
    code = f"from brokerdemo.cluster.processes.zygote import main; raise SystemExit(main({to_read}, {from_write}))"
    try:
        pid = os.posix_spawn(
            sys.executable,
            [sys.executable, "-P", "-c", code],
            os.environ,
            file_actions=[
                (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
                (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
            ],
            setsigmask=[signal.SIGINT],  # Ctrl-C is for the command, also before the zygote has left the terminal
        )
    finally:
        os.close(to_read)
        os.close(from_write)
    _spawned.add(pid)
    return Zygote(pid, to_write, from_read)


def start(options: "UpOptions") -> Generator[dict[str, Any], None, None]:
    """Start a cluster; yield `{"step": {"name", "detail", "ms"}}` for each step as it finishes, then
    `{"ok": true, "result": {...}}` once every broker is registered and every partition led.

    `result`: `cluster`, `socket`, `connect`, `mode`, `brokers` [{id, host, port, pid}], `controller` {id, epoch},
    `topics`, `warnings`, `session_timeout_ms`, `ms` (since the interpreter was started), `where_ms` (by step).
    ClusterError: 4 when one of that name runs, a port is busy or a broker id is taken; 5 when it is not ready in time;
    7 when the system lacks something. Whatever was started is gone by then. Closing the iterator before the end stops
    the start.
    """
    global _early
    from brokerdemo.cluster import state_dir
    from brokerdemo.cluster.control_socket import client
    from brokerdemo.errors import ClusterError, Code

    place = state_dir.layout(options.name)
    if state_dir.is_running(place):
        abandon_early()
        raise state_dir.already_running(place)
    zygote, _early = _early or _spawn(), None
    started = False
    try:
        os.write(zygote.to_fd, client.encode({"options": options.to_json(), "asked_ns": zygote.started_ns}))
        with open(zygote.from_fd, "rb", closefd=False) as lines:
            for line in lines:
                answer = client.decode(line)
                if answer.get("ok") is False:
                    raise ClusterError.from_json(answer["error"])
                if answer.get("ok"):
                    os.write(zygote.to_fd, RECEIVED)
                    started = True
                yield answer
                if started:
                    return
        raise ClusterError(
            Code.BUG,
            "the cluster ended while it was starting",
            "its supervisor died before it could say why",
            "read supervisor.log in the state directory",
        )
    finally:
        zygote.abandon()
        if not started:
            zygote.wait()  # it ends after the processes that it has started
