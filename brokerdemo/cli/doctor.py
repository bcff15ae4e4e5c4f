"""The commands `doctor`, which checks this machine and its clusters for problems, and `version`."""

import importlib.metadata
import os
import platform
import shutil
import sys
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from typing import Literal

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import PrintedError
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.processes import host
from brokerdemo.cluster.up_options import DEFAULT_BASE_PORT, DEFAULT_COORDINATION_PORT, UpOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import plural
from brokerdemo.common.suggestions import suggest
from brokerdemo.version import version as own_version

type Level = Literal["ok", "warn", "fail"]


@dataclass(frozen=True, slots=True)
class Check:
    """The result of one `doctor` check. `do` is the suggested fix, if any."""

    name: str
    level: Level
    detail: str
    do: str = ""


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples("brokerdemo doctor", "brokerdemo doctor --json | jq '.checks[] | select(.level != \"ok\")'")
    )(doctor)
    app.command()(version)


def doctor(as_json: opt.Json = False) -> None:
    """Check this machine and its clusters for problems.

    Checks the operating system, the open file limit, disk space, ports and leftover processes. Exits with code 7 if a
    check fails.
    """
    checks = list(examine())
    if as_json:
        passed = not any(check.level == "fail" for check in checks)
        report = {"passed": passed, "checks": [asdict(check) for check in checks], "versions": versions()}
        screen.emit(report, schema="brokerdemo.doctor/1")
    else:
        paint = screen.look().paint
        marks = {"ok": ("[ok]  ", "good"), "warn": ("[warn]", "warn"), "fail": ("[FAIL]", "bad")}
        for check in checks:
            screen.out(f"{paint(*marks[check.level])} {check.name:<14} {check.detail}")
            if check.do:
                screen.out(f"       {'':<14} try: {check.do}")
    failed = [check for check in checks if check.level == "fail"]
    if failed:
        names = ", ".join(check.name for check in failed)
        raise PrintedError(Code.ENVIRONMENT, f"{plural(len(failed), 'check')} failed: {names}", "", failed[0].do)


def examine() -> Iterator[Check]:
    """Run all checks. An error that would stop `up` fails its check, and any other exception is a warning."""
    checks: list[Callable[[], Iterator[Check]]] = [_system, _open_files, _directories, _ports, _clusters]
    for check in checks:
        name = check.__name__.replace("_", " ").strip()
        try:
            yield from check()
        except Exception as error:
            if isinstance(error, ClusterError) and error.code == Code.ENVIRONMENT:
                yield Check(name, "fail", f"{error.what}: {error.why}", error.do)
            else:
                yield Check(name, "warn", f"could not be checked: {error}")


def _system() -> Iterator[Check]:
    yield Check("python", "ok", f"{platform.python_version()} at {sys.executable}")
    yield Check("system", "ok", f"{platform.system()} {platform.release()}, {os.cpu_count()} CPUs")
    load = os.getloadavg()[0]
    busy = load > 2 * (os.cpu_count() or 1)
    yield Check("load", "warn" if busy else "ok", f"{load:.1f}", "measure on a less busy machine" if busy else "")


def _open_files() -> Iterator[Check]:
    usual = UpOptions()
    yield Check("open files", "ok", host.check_open_files(len(usual.ids), usual.replicas_per_broker))


def _directories() -> Iterator[Check]:
    place = state_dir.layout()
    parent = next(path for path in [place.state_dir, *place.state_dir.parents] if path.exists())
    if not parent.is_dir() or not os.access(parent, os.W_OK):
        what = f"{parent} is not a writable directory"
        yield Check("state", "fail", what, "set BROKERDEMO_HOME to a writable directory")
        return
    free_mib = shutil.disk_usage(parent).free >> 20
    low = free_mib < 500
    # The transaction log is preallocated, so on a nearly full disk even the first write fails.
    yield Check(
        "state", "warn" if low else "ok", f"{state_dir.home()}, {free_mib} MiB free", "free some space" if low else ""
    )
    if place.socket_path.parent.exists():
        state_dir.check_private(place.socket_path.parent)
    yield Check("socket", "ok", str(place.socket_path.parent))


def _ports() -> Iterator[Check]:
    if state_dir.running():
        return
    wanted = [DEFAULT_COORDINATION_PORT, *range(DEFAULT_BASE_PORT, DEFAULT_BASE_PORT + 5)]
    busy = [port for port in wanted if not _free(port)]
    if busy:
        yield Check("ports", "warn", f"in use: {', '.join(map(str, busy))}", suggest("up", "--base-port", "auto"))
    else:
        yield Check("ports", "ok", f"{wanted[0]} and {wanted[1]}-{wanted[-1]} are free")


def _free(port: int) -> bool:
    try:
        host.check_ports_free("127.0.0.1", {port: ""})
    except ClusterError:
        return False
    return True


def _clusters() -> Iterator[Check]:
    alive = state_dir.running()
    for name in alive:
        try:
            reply = ControlClient(state_dir.layout(name).socket_path, timeout_s=2).call(verbs.ping())
            yield Check("cluster", "ok", f"{name}: supervisor pid {reply.get('pid')} answers")
        except ClusterError as error:
            keep = [] if state_dir.read_cluster_json(state_dir.layout(name)).get("is_temporary") else ["--keep-data"]
            yield Check(
                "cluster", "fail", f"{name}: {error.what}", suggest("down", "--force", *keep, "--cluster", name)
            )
    for place in map(state_dir.layout, state_dir.known()):
        directory = place.state_dir
        if directory.name not in alive and place.cluster_json.exists():
            if left := " ".join(map(str, host.left_over(state_dir.read_cluster_json(place)))):
                yield Check(
                    "left over", "fail", f"{directory.name}: processes {left} are still running", f"kill -9 {left}"
                )
            else:
                yield Check("left over", "ok", f"{directory.name}: was killed", state_dir.not_running(place).do)
        elif directory.name not in alive and place.keep_mark.exists():
            found = f"{directory}: kept until: {suggest('down', '--delete-data', '--cluster', place.name)}"
            yield Check("kept data", "ok", found, state_dir.reopen_command(place))
        for previous in sorted(directory.glob("previous-*")):
            found = f"{previous}: from a crashed cluster; delete it if you do not need it"
            yield Check("old data", "ok", found, state_dir.reopen_command(place, previous))


def versions() -> dict[str, str]:
    """Return the versions of brokerdemo, Python, the operating system and the dependencies."""
    release, _, commit = own_version().partition("+")
    by_name = {"brokerdemo": release, "commit": commit or "unknown"}
    by_name |= {"python": platform.python_version(), "system": platform.platform()}
    return by_name | {name: importlib.metadata.version(name) for name in ("trio", "kazoo", "structlog", "typer")}


def version(as_json: opt.Json = False) -> None:
    """Show version information."""
    by_name = versions()
    if as_json:
        screen.emit(by_name, schema="brokerdemo.version/1")
        return
    screen.out(f"brokerdemo {by_name.pop('brokerdemo')}")
    for name, value in by_name.items():
        screen.out(f"  {name:<10} {value}")
