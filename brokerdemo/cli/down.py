"""The command `down`, which stops clusters."""

import os
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.processes.host import start_time
from brokerdemo.errors import ClusterError, Code

if TYPE_CHECKING:
    from brokerdemo.cluster.replies import DownReply


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo down           # shut down gracefully",
            "brokerdemo down --force   # kill all processes with SIGKILL",
            "brokerdemo down --all -y",
        )
    )(down)


def down(
    force: Annotated[
        bool, typer.Option("--force", help="Kill all processes instead of shutting down gracefully.")
    ] = False,
    keep_data: Annotated[bool, typer.Option("--keep-data", help="Keep the data and logs for the next `up`.")] = False,
    every: Annotated[bool, typer.Option("--all", help="Stop all running clusters.")] = False,
    yes: Annotated[bool, typer.Option("-y", "--yes", help="Skip the confirmation prompt of --all.")] = False,
    as_json: opt.Json = False,
    within: Annotated[
        str,
        typer.Option(
            "--within", metavar="DURATION", help="Kill a process that has not shut down after this time (default: 5s)."
        ),
    ] = "",
) -> None:
    """Stop the cluster.

    Stops the brokers, the coordination servers and the supervisor. The cluster's data is deleted, unless you pass
    --keep-data or the cluster was started with --data.
    """
    how: dict[str, int] = {"force": force, "keep_data": keep_data}
    if (within_ms := opt.duration_ms(within, "--within")) is not None:
        how["within_ms"] = within_ms
    names = state_dir.running() if every else [state_dir.select_of_any_release().name]
    if every and names and not yes:
        opt.confirm(f"Stop {len(names)} clusters ({', '.join(names)})?", "brokerdemo down --all -y")
    stopped = []
    for name in names:
        result = stop_cluster(name, None if as_json else screen.say_step, **how)
        stopped.append({"cluster": name, **result})
        if not as_json:
            screen.out(f'Cluster "{name}" is down after {result["ms"]:.0f} ms.')
    if as_json:
        screen.emit({"stopped": stopped}, schema="brokerdemo.down/1")
    elif not names:
        screen.out("No cluster is running.")


def stop_cluster(name: str, on_step: Callable[[dict[str, Any]], None] | None = None, **how: Any) -> "DownReply":
    """Stop a cluster, wait until its supervisor has exited, and return the response to `down`.

    With `force`, an unresponsive supervisor is killed. Its child processes exit with it, and their data is kept.
    """
    began, place = time.monotonic(), state_dir.layout(name)
    try:
        result = ControlClient.of(state_dir.select_of_any_release(name)).call(verbs.down(**how), on_step)
    except ClusterError as error:
        recorded = state_dir.read_cluster_json(place)
        pid = recorded.get("pid")
        is_alive = pid and state_dir.is_running(place) and start_time(pid) == recorded.get("start_time")
        if error.code not in (Code.TIMED_OUT, Code.NOT_FOUND) or not is_alive:
            raise
        if not how.get("force"):
            raise ClusterError(error.code, error.what, error.why, f"brokerdemo down --force --cluster {name}") from None
        with suppress(ProcessLookupError):
            os.kill(recorded["pid"], signal.SIGKILL)
        screen.warn("the supervisor did not answer and was killed; the data of the cluster stays")
        result = {"cluster": name, "ms": round((time.monotonic() - began) * 1000, 1), "killed": []}
    state_dir.wait_released(place)
    return result
