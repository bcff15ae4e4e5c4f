"""Queries about the host's processes, ports and file limits, and the checks that run before a cluster starts."""

import errno
import json
import os
import resource
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

lazy import psutil

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.open_files import files_needed
from brokerdemo.common.suggestions import suggest
from coordination.ports import check_free
lazy from brokerdemo.cluster.up_options import PORT_MAX

_TAIL_LINES = 3


def start_time(pid: int) -> int | None:
    """Return a process's start time in clock ticks since boot; None if it has exited or there is no /proc.

    Pids are reused, but the pair of pid and start time identifies a process.
    """
    fields = _stat(pid)
    return None if not fields or fields[0] in "ZX" else int(fields[19])


def rss_bytes(pid: int) -> int | None:
    """Return the resident memory of a process, or None on systems without /proc."""
    fields = _stat(pid)
    return int(fields[21]) * os.sysconf("SC_PAGESIZE") if fields else None


def _stat(pid: int) -> list[str]:
    """Return the fields of /proc/PID/stat that follow the process name, which may contain spaces and brackets.

    The supervisor asks this at each fork and for `status`, and importing psutil would delay it. Also, psutil's start
    times change when the system's clock is set, so that one from a file could not identify a process.
    """
    try:
        return Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()
    except OSError:
        return []


def _ask[Answer](pid: int, question: Callable[[psutil.Process], Answer]) -> Answer | None:
    """Return what psutil knows about a process, or None if the process has exited or belongs to another user."""
    try:
        return question(psutil.Process(pid))
    except psutil.Error, OSError:
        return None


def is_stopped(pid: int) -> bool:
    """Return True if a signal or a debugger has stopped the process."""
    return _ask(pid, lambda process: process.status()) in ("stopped", "tracing-stop")


def is_zombie(pid: int) -> bool:
    return _ask(pid, lambda process: process.status()) == "zombie"


def cpu_s(pid: int) -> float | None:
    """Return the CPU time that all threads of a process have used, or None if it has exited."""
    times = _ask(pid, lambda process: process.cpu_times())
    return times.user + times.system if times else None


def files_written(pid: int) -> list[str]:
    """Return the regular files that a process has open for writing. Only Linux tells the mode of an open file."""
    files = _ask(pid, lambda process: process.open_files()) or ()
    return [file.path for file in files if getattr(file, "mode", "r") != "r"]


def group_members(group: int) -> list[int]:
    """Return the pids in a process group."""
    members = []
    for pid in psutil.pids():
        with suppress(OSError):  # it has exited
            if os.getpgid(pid) == group:
                members.append(pid)
    return members


def left_over(cluster_json: Mapping[str, Any]) -> list[int]:
    """Return the pids of the processes listed in a cluster.json that are still running."""
    listed = [(process.get("pid"), process.get("start_time")) for process in cluster_json.get("processes", ())]
    return [pid for pid, started in listed if isinstance(pid, int) and started and start_time(pid) == started]


def log_tail(path: Path) -> str:
    """Return the end of a log as one line for an error message, or "" if there is no log.

    A process prints its last error as plain text. JSON lines are used only if the log does not end with such text.
    """
    try:
        tail = [line.strip() for line in path.read_text(errors="replace").strip().splitlines()[-_TAIL_LINES:]]
    except OSError:
        return ""
    return " / ".join([line for line in tail if not line.startswith("{")] or filter(None, map(_readable, tail)))


def _readable(log_line: str) -> str:
    try:
        record = json.loads(log_line)
    except ValueError:
        return ""  # a full disk has cut the line short
    return ": ".join(str(record[key]) for key in ("event", "reason", "error") if key in record)


def check_open_files(brokers: int, replicas: int = 0) -> str:
    """Check that the open-file limit suffices for these brokers and each one's `replicas`, and describe the limit.

    Raises ClusterError (ENVIRONMENT) if the limit is too low. Brokers that reached it would hang silently.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return "no limit"
    files = files_needed(brokers, replicas)
    if soft >= files:
        return f"at most {soft} in each process"
    if hard == resource.RLIM_INFINITY or hard >= files:
        do = f"ulimit -n {files}"
    elif sys.platform == "linux":
        do = f"sudo prlimit --pid $$ --nofile={files}\nor, as root: ulimit -n {files}"
    else:
        do = f"ulimit -n {files}, in a new terminal"
    holding = f" of {replicas} replicas each" if replicas else ""
    raise ClusterError(
        Code.ENVIRONMENT,
        f"a process may open only {soft} files here",
        f"with {brokers} brokers{holding}, each process needs up to {files}, and the hard limit is {hard}",
        do,
    )


def check_ports_free(host: str, users: Mapping[int, str]) -> None:
    """Raise ClusterError if a port is in use or cannot be bound on `host`. `users` maps each port to its purpose."""
    for port, user in users.items():
        if not 0 <= port <= PORT_MAX:
            raise ClusterError(Code.USAGE, f"{user} would need port {port}", "", suggest("up", "--base-port", "auto"))
        try:
            check_free(host, port)
        except (OSError, UnicodeError) as error:
            if isinstance(error, OSError) and error.errno == errno.EADDRINUSE:
                raise _busy(port, user) from None
            reason = getattr(error, "strerror", "it is not a host name")
            what = f"port {port} cannot be bound: {reason}" if port else f"{host} cannot be bound: {reason}"
            do = suggest("up", "--base-port", "auto") if port else suggest("up", "--host", "127.0.0.1")
            raise ClusterError(Code.ENVIRONMENT, what, "", do) from None


def _busy(port: int, user: str) -> ClusterError:
    by = ""
    if listener := owner(port):
        pid, name = listener
        by = f" by pid {pid} ({name})"
    return ClusterError(
        Code.CONFLICT,
        f"port {port} is in use{by}",
        f"it is needed for {user}",
        f"{suggest('up', '--base-port', 'auto')}        or: {suggest('up', '--base-port', '29092')}",
    )


def owner(port: int) -> tuple[int, str] | None:
    """Return the pid and name of the process listening on `port`, or None if it belongs to another user."""
    with suppress(psutil.Error, OSError):  # macOS shows the sockets only to root
        for socket in psutil.net_connections("tcp"):
            if socket.pid and socket.status == psutil.CONN_LISTEN and socket.laddr and socket.laddr.port == port:
                return socket.pid, psutil.Process(socket.pid).name()
    return None
