"""Starts a cluster from the options of `up` and reports the progress.

The launcher starts one interpreter, the zygote, which forks the supervisor and all other processes. If the launcher
exits before the cluster is ready, the supervisor sees their pipe close and stops what it has started. Once it is ready,
the cluster no longer needs the launcher.

`up` starts the zygote before it imports the command-line libraries. Both processes then import in parallel, which saves
60 to 100 ms. For the same reason, this module has no top-level imports from the project.
A process that starts many clusters gets their zygotes from `fork_server.new_zygote` instead.
"""

import os
import signal
import sys
import time
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import Any

lazy from brokerdemo.cluster import state_dir
lazy from brokerdemo.cluster.control_socket import client
lazy from brokerdemo.cluster.up_options import UpOptions
lazy from brokerdemo.common.errors import ClusterError, Code
lazy from brokerdemo.common.suggestions import SELECTION

RECEIVED = b"\n"
"""The launcher's acknowledgement that the cluster is ready. If it does not arrive, the supervisor stops the cluster."""
PER_CLUSTER_VARIABLES = ("BROKERDEMO_HOME", "BROKERDEMO_CLUSTER", "PYTEST_CURRENT_TEST")
"""The environment variables that are sent with the options, because they often change while a fork server runs."""


class Zygote:
    """The launcher's handle for a zygote process, with the pipes to it (`to_fd`) and from it (`from_fd`).

    `pid` is None if the zygote is not a child of this process.
    """

    def __init__(self, pid: int | None, to_fd: int, from_fd: int) -> None:
        self.pid = pid
        self.to_fd = to_fd
        self.from_fd = from_fd
        self.started_ns = time.monotonic_ns()

    def abandon(self, *, wait: bool = False) -> None:
        """Close the pipes. The zygote then exits, unless it is running a cluster. With `wait`, wait for that."""
        os.close(self.to_fd)
        os.close(self.from_fd)
        if wait and self.pid is not None:
            _spawned.discard(self.pid)
            os.waitpid(self.pid, 0)


_early: Zygote | None = None
_spawned: set[int] = set()


def spawn_early() -> None:
    """Start a zygote ahead of time, for the next call of `start` in this process."""
    global _early
    _early = _early or spawn()


def abandon_early() -> None:
    """Let the zygote from `spawn_early` exit, if no cluster has used it."""
    global _early
    if _early is not None:
        _early.abandon()
        _early = None


def spawn() -> Zygote:
    """Start a zygote in a new interpreter."""
    for pid in list(_spawned):  # reap zygotes that have exited
        if os.waitpid(pid, os.WNOHANG)[0] == pid:
            _spawned.discard(pid)
    to_read, to_write = os.pipe()
    from_read, from_write = os.pipe()
    pid = spawn_main("brokerdemo.cluster.processes.zygote", to_read, from_write)
    _spawned.add(pid)
    return Zygote(pid, to_write, from_read)


def spawn_main(module: str, *fds: int) -> int:
    """Call `main(*fds)` of a module in a new interpreter, and return its pid. Close `fds` in this process."""
    for fd in fds:
        os.set_inheritable(fd, True)
    # -c and not -m: runpy alone costs several ms. -P: a queue.py in the working directory must not be imported.
    code = f"from {module} import main; raise SystemExit(main({', '.join(map(str, fds))}))"
    try:
        return os.posix_spawn(
            sys.executable,
            [sys.executable, "-P", "-c", code],
            os.environ,
            file_actions=[
                (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
                (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
            ],
            setsigmask=[signal.SIGINT],  # block Ctrl-C until the process has detached from the terminal
        )
    finally:
        for fd in fds:
            os.close(fd)


def start(options: UpOptions, new_zygote: Callable[[], Zygote] = spawn) -> Generator[dict[str, Any]]:
    """Start a cluster, and yield its progress.

    Yields `{"step": {"name", "detail", "ms"}}` for each finished step. Once every broker is registered and every
    partition has a leader, it yields `{"ok": true, "result": ...}` with an `UpReply`. Closing the generator earlier
    aborts the start.

    Raises ClusterError, after stopping every process that was started: CONFLICT if a cluster of that name is running or
    a port or broker id is in use, TIMED_OUT if the cluster is not ready in time, and ENVIRONMENT if the system lacks
    something.
    """
    global _early
    place = state_dir.layout(options.name)
    if state_dir.is_running(place):
        abandon_early()
        raise state_dir.already_running(place)
    zygote, _early = _early or new_zygote(), None
    variables = {name: os.environ.get(name) for name in PER_CLUSTER_VARIABLES}
    request = {"options": options.to_json(), "asked_ns": zygote.started_ns, "variables": variables}
    request["selection"] = SELECTION.get()
    started = False
    try:
        with suppress(BrokenPipeError):  # a zygote that has died is reported below
            os.write(zygote.to_fd, client.encode(request))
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
            "its supervisor exited without reporting an error",
            "read supervisor.log in the state directory",
        )
    finally:
        zygote.abandon(wait=not started)  # the zygote exits after all of its children
