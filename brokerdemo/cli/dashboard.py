"""The command `dashboard`: serves a web page that shows the cluster and replays its faults in slow motion."""

import importlib.util
import json
import os
import shlex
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
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.suggestions import suggest
lazy from brokerdemo.dashboard import server

LIBRARIES = ("starlette", "hypercorn")


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo dashboard             # open the dashboard in a browser",
            "brokerdemo up --dashboard        # start a cluster with its dashboard",
            "brokerdemo dashboard --no-open   # only print the URL",
            "brokerdemo dashboard --share 192.168.1.5   # also share a read-only view",
        )
    )(dashboard)


def dashboard(
    port: Annotated[
        str,
        typer.Option(
            "--port", metavar="PORT", description="Port to listen on at 127.0.0.1 (default: 18080, or a free port)."
        ),
    ] = "",
    share: Annotated[
        str,
        typer.Option(
            "--share", metavar="ADDRESS", description="Also serve a read-only view on this IP address of the machine."
        ),
    ] = "",
    no_open: Annotated[bool, typer.Option("--no-open", description="Do not open a browser.")] = False,
    until_down: Annotated[bool, typer.Option("--until-down", description="Exit when the cluster stops.")] = False,
    as_json: opt.Json = False,
) -> None:
    """Open a live view of the cluster in the browser.

    In the dashboard you can inject faults and replay each recovery in slow motion. Ctrl-C stops the dashboard and
    leaves the cluster running.
    """
    check_installed()
    number = opt.whole_if_given(port, "--port")
    if number is not None and number > 65535:
        raise opt.usage(f"--port {port!r} is not a port", opt.corrected("--port", port, "18080"))
    opt.refuse_external("dashboard")
    place = _place()
    link = server.take_link(place, number)
    if share and link.listener is None:
        do = "stop it with Ctrl-C in its terminal, then try again"
        raise ClusterError(Code.CONFLICT, "the dashboard is already running without --share", "", do)
    shared = _shared(share, link.port) if share else None

    def ready() -> None:
        if as_json:
            screen.emit({"cluster": place.name, "url": link.url}, schema="brokerdemo.dashboard/1")
        else:
            screen.out(f"Dashboard of the cluster {place.name}: {link.url}")
            if share:
                screen.out(f"Read-only view for others: http://{share}:{link.port}/")
            if link.listener is not None:
                screen.say("Ctrl-C stops the dashboard; the cluster keeps running.")
        # Without a display, `webbrowser` would start a text-mode browser that takes over the terminal.
        has_screen = sys.platform == "darwin" or os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
        if has_screen and not no_open:
            webbrowser.open(link.url_for_browser())

    if link.listener is None:
        ready()  # another process is already serving the dashboard
        return
    server.run(place.name, link.listener, link.token, until_down=until_down, ready=ready, shared=shared)
    if not until_down:
        raise Interrupted("\nDashboard stopped; the cluster is not affected.")


def _shared(address: str, port: int) -> socket.socket:
    """Open the listening socket for read-only viewers. Raise ClusterError if the address cannot be bound."""
    try:
        return socket.create_server((address, port))
    except OSError as error:
        why = f"{error.strerror}; it has to be an IP address of this computer"
        raise ClusterError(Code.USAGE, f"{address} cannot be shared", why, "ip address") from None


def check_installed() -> None:
    """Raise ClusterError if the dependencies of the `dashboard` extra are not installed."""
    if missing := [name for name in LIBRARIES if importlib.util.find_spec(name) is None]:
        why = "they are in the extra `dashboard`, which is not installed"
        do = f"{shlex.quote(sys.executable)} -m pip install starlette 'hypercorn[trio]'"
        raise ClusterError(Code.ENVIRONMENT, f"the dashboard needs {' and '.join(missing)}", why, do)


def _place() -> state_dir.StateDir:
    """Return the state directory of the running cluster or, if there is none, of the one that `up` would start."""
    try:
        return state_dir.select()
    except ClusterError as error:
        if error.code != Code.NOT_FOUND or len(state_dir.running()) > 1:
            raise
        return state_dir.layout(os.environ.get("BROKERDEMO_CLUSTER") or state_dir.DEFAULT_NAME)


def start(name: str) -> str:
    """Start a background process that serves the dashboard until the cluster stops, and return its URL."""
    command = [sys.executable, "-P", "-m", "brokerdemo", "dashboard", "--cluster", name, "--until-down", "--json"]
    with open(state_dir.layout(name).state_dir / "dashboard.log", "wb") as log:
        # Use a new session, so that Ctrl-C stops only the cluster and the page can still show the shutdown.
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, start_new_session=True
        )
    assert process.stdout is not None
    with process.stdout:
        answer = process.stdout.readline()
    if not answer:
        raise ClusterError(Code.BUG, "the dashboard did not start", f"read {log.name}", suggest("dashboard"))
    url: str = json.loads(answer)["url"]
    return url
