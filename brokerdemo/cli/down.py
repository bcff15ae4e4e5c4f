"""The command `down`, which stops clusters."""

import os
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Annotated, Any

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import plural
from brokerdemo.common.suggestions import suggest
lazy from brokerdemo.cluster.processes.host import start_time
lazy from brokerdemo.cluster.replies import DownReply


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo down                 # shut down gracefully",
            "brokerdemo down --force         # kill all processes with SIGKILL",
            "brokerdemo down --keep-data     # keep the records until --delete-data",
            "brokerdemo down --all -y",
        )
    )(down)


def down(
    force: Annotated[
        bool, typer.Option("--force", description="Kill all processes instead of shutting down gracefully.")
    ] = False,
    keep_data: Annotated[
        bool, typer.Option("--keep-data", description="Keep the data and logs for every later `up`.")
    ] = False,
    delete_data: Annotated[
        bool,
        typer.Option("--delete-data", description="Delete data that --keep-data has kept, also of a stopped cluster."),
    ] = False,
    every: Annotated[bool, typer.Option("--all", description="Stop all running clusters.")] = False,
    yes: Annotated[bool, typer.Option("-y", "--yes", description="Skip the confirmation prompt of --all.")] = False,
    as_json: opt.Json = False,
    within: Annotated[
        str,
        typer.Option(
            "--within",
            metavar="DURATION",
            description="Kill a process that has not shut down after this time (default: 5s).",
        ),
    ] = "",
) -> None:
    """Stop the cluster.

    Stops the brokers, the coordination servers and the supervisor. The cluster's data is deleted, unless it has been
    kept with --keep-data, now or earlier, or the cluster was started with --data.
    """
    if keep_data and delete_data:
        raise opt.usage("--keep-data and --delete-data contradict each other", "leave one of them out")
    how: dict[str, int] = {"force": force, "keep_data": keep_data}
    if (within_ms := opt.duration_ms(within, "--within")) is not None:
        how["within_ms"] = within_ms
    names = state_dir.running() if every else [_select(delete_data=delete_data).name]
    for place in map(state_dir.layout, names if keep_data else ()):
        if state_dir.read_cluster_json(place).get("is_temporary") and not state_dir.data_elsewhere(place):
            what = f'the data of the temporary cluster "{place.name}" cannot be kept'
            why = "the command that started it removes its files"
            raise ClusterError(Code.USAGE, what, why, "start it with --data DIR")
    if every and names and not yes:
        opt.confirm(f"Stop {plural(len(names), 'cluster')} ({', '.join(names)})?", opt.with_arguments("--yes"))
    stopped = []
    for place in map(state_dir.layout, names):
        is_stopped = delete_data and not state_dir.is_running(place)
        is_in_state_dir = is_stopped or not state_dir.data_elsewhere(place)
        if not is_stopped:
            result = stop_cluster(place.name, None if as_json else screen.say_step, **how)
            stopped.append({"cluster": place.name, **result})
            if not as_json:
                screen.out(f'Cluster "{place.name}" is down after {result["ms"]:.0f} ms.')
        if delete_data and is_in_state_dir:
            state_dir.delete_data(place)
            screen.say(f'The data of cluster "{place.name}" is deleted.')
        elif is_in_state_dir and place.keep_mark.exists():
            screen.say(f"Its data is kept until: {suggest('down', '--delete-data', '--cluster', place.name)}")
            screen.say(f"To start it again: {state_dir.reopen_command(place)}")
    if as_json:
        screen.emit({"stopped": stopped}, schema="brokerdemo.down/1")
    elif not names:
        screen.out("No cluster is running.")


def _select(*, delete_data: bool) -> state_dir.StateDir:
    """Return the cluster to stop. Raise ClusterError if its data cannot be deleted as the user has asked."""
    named = os.environ.get("BROKERDEMO_CLUSTER")
    usual = state_dir.layout(named or state_dir.DEFAULT_NAME)
    if delete_data and any(usual.state_dir.glob("brokers/*/data")) and not state_dir.is_running(usual):
        if not named and (others := state_dir.running()):
            what = f'cluster "{usual.name}" has left data, and "{others[0]}" is running'
            raise ClusterError(Code.USAGE, what, "nothing was changed", "name the cluster with --cluster NAME")
        return usual
    place = state_dir.select_of_any_release()
    elsewhere = state_dir.data_elsewhere(place)
    if delete_data and elsewhere:
        what, why = "--delete-data does not delete the directory of --data", "nothing was changed"
        raise ClusterError(Code.USAGE, what, why, f"{suggest('down')}, and then delete {elsewhere} yourself")
    return place


def stop_cluster(name: str, on_step: Callable[[dict[str, Any]], None] | None = None, **how: Any) -> DownReply:
    """Stop a cluster, wait until its supervisor has exited, and return the response to `down`.

    With `force`, an unresponsive supervisor is killed. Its child processes exit with it, and their data is kept.
    """
    began, place = time.monotonic(), state_dir.layout(name)
    if not state_dir.data_elsewhere(place):
        if how.get("keep_data"):
            # Mark the data first, so that neither a concurrent stop nor a crash during this one discards it.
            with suppress(OSError):  # on a full disk, the request alone keeps the data
                place.keep_mark.touch()
        if place.keep_mark.exists():
            how["keep_data"] = True  # a running supervisor of d5f138fa ignores the mark, and would delete the data
    try:
        result = ControlClient.of(state_dir.select_of_any_release(name)).call(verbs.down(**how), on_step)
    except ClusterError as error:
        recorded = state_dir.read_cluster_json(place)
        pid = recorded.get("pid")
        is_alive = pid and state_dir.is_running(place) and start_time(pid) == recorded.get("start_time")
        if error.code not in (Code.TIMED_OUT, Code.NOT_FOUND) or not is_alive:
            raise
        if not how.get("force"):
            raise ClusterError(
                error.code, error.what, error.why, suggest("down", "--force", "--cluster", name)
            ) from None
        with suppress(ProcessLookupError):
            os.kill(recorded["pid"], signal.SIGKILL)
        screen.warn("the supervisor did not answer and was killed; the data of the cluster stays")
        result = {"cluster": name, "ms": round((time.monotonic() - began) * 1000, 1), "killed": []}
    state_dir.wait_released(place)
    return result
