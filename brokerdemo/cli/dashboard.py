"""The command `dashboard`: a page that shows the cluster, and replays its faults in slow motion."""

import importlib.util
import json
import os
import socket
import subprocess
import sys
import webbrowser
from typing import Annotated

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import Interrupted
from brokerdemo.cluster import state_dir
from brokerdemo.errors import ClusterError, Code

LIBRARIES = ("starlette", "hypercorn")


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo dashboard             # Ctrl-C ends the page, not the cluster",
            "brokerdemo up --dashboard        # a cluster and its page",
            "brokerdemo dashboard --no-open   # only print the link",
            "brokerdemo dashboard --share 192.168.1.5   # others may watch there",
        )
    )(dashboard)


def dashboard(
    port: Annotated[str, typer.Option("--port", metavar="PORT", help="On 127.0.0.1 (18080, or a free one).")] = "",
    share: Annotated[str, typer.Option("--share", metavar="ADDRESS", help="Where others may watch.")] = "",
    no_open: Annotated[bool, typer.Option("--no-open", help="Do not open a browser.")] = False,
    until_down: Annotated[bool, typer.Option("--until-down", help="End when the cluster is stopped.")] = False,
    as_json: opt.Json = False,
) -> None:
    """Show the cluster in the browser. Kill brokers there, and replay each fault in slow motion."""
    check_installed()
    from brokerdemo.dashboard import server

    number = opt.whole_if_given(port, "--port")
    if number is not None and number > 65535:
        raise opt.usage(f"--port {port!r} is not a port", opt.corrected("--port", port, "18080"))
    place = _place()
    found = server.take_link(place, number)
    if share and found.listener is None:
        do = "end it with Ctrl-C where it runs, then try again"
        raise ClusterError(Code.CONFLICT, "the dashboard runs already, and is not shared", "", do)
    shared = _shared(share, found.port) if share else None

    def ready() -> None:
        if as_json:
            screen.emit({"cluster": place.name, "url": found.url}, schema="brokerdemo.dashboard/1")
        else:
            screen.out(f"Dashboard of the cluster {place.name}: {found.url}")
            if share:
                screen.out(f"Others may watch, and change nothing: http://{share}:{found.port}/")
            if found.listener is not None:
                screen.say("Ctrl-C ends the page, not the cluster.")
        # In a terminal without a screen, a text browser would take the terminal.
        has_screen = sys.platform == "darwin" or os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
        if has_screen and not no_open:
            webbrowser.open(found.url)

    if found.listener is None:
        ready()  # another process serves it
        return
    server.run(place.name, found.listener, found.token, until_down=until_down, ready=ready, shared=shared)
    if not until_down:
        raise Interrupted("\nThe dashboard has ended; the cluster has not.")


def _shared(address: str, port: int) -> socket.socket:
    """A socket for those who only watch; ClusterError if that cannot be."""
    try:
        return socket.create_server((address, port))
    except OSError as error:
        why = f"{error.strerror}; it has to be an IP address of this computer"
        raise ClusterError(Code.USAGE, f"{address} cannot be shared", why, "ip address") from None


def check_installed() -> None:
    """ClusterError 7 if the libraries of the extra `dashboard` are missing."""
    if missing := [name for name in LIBRARIES if importlib.util.find_spec(name) is None]:
        why = "they are in the extra `dashboard`, which is not installed"
        do = f"{sys.executable} -m pip install starlette 'hypercorn[trio]'"
        raise ClusterError(Code.ENVIRONMENT, f"the dashboard needs {' and '.join(missing)}", why, do)


def _place() -> state_dir.StateDir:
    """The cluster that runs, or else the one that is going to."""
    try:
        return state_dir.select()
    except ClusterError:
        if len(state_dir.running()) > 1:
            raise
        return state_dir.layout(os.environ.get("BROKERDEMO_CLUSTER") or state_dir.DEFAULT_NAME)


def start(name: str) -> str:
    """Start the dashboard of a running cluster in a process of its own, which ends with the cluster; its link."""
    command = [sys.executable, "-P", "-m", "brokerdemo", "dashboard", "--cluster", name, "--until-down", "--json"]
    with open(state_dir.layout(name).state_dir / "dashboard.log", "wb") as log:
        # In a session of its own: Ctrl-C is for the cluster, and the page shows how that stops.
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, start_new_session=True
        )
    assert process.stdout is not None
    with process.stdout:
        answer = process.stdout.readline()
    if not answer:
        raise ClusterError(Code.BUG, "the dashboard did not start", f"read {log.name}", "brokerdemo dashboard")
    url: str = json.loads(answer)["url"]
    return url
