"""The command `run`: runs a test command against a temporary cluster."""

import os
import shutil
import signal
import sysconfig
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated

import trio
import typer

from brokerdemo.cli import help_sections, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.up_settings import (
    Given,
    Setting,
    find_settings,
    parse_settings,
    warn_of_ignored_settings,
    with_up_options,
    written_settings,
)
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.processes.host import check_ports_free
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError, Code
lazy from brokerdemo.testing.harness.control.cluster import Cluster
lazy from brokerdemo.testing.harness.control.cluster_spec import ClusterSpec, open_cluster
lazy from brokerdemo.testing.harness.fixtures.shell_fixture import ShellFixture
lazy from brokerdemo.testing.harness.zookeeper import members
lazy from brokerdemo.testing.harness.zookeeper.fixture import zookeeper_server
lazy from brokerdemo.testing.judge.verdict import parse_accepted
lazy from coordination.tools.process_group import run_group

OWN_COMMANDS = ("brokerdemo", "coordination")
LEFTOVERS_END_WITHIN_S = 2.0
CANNOT_EXECUTE, NOT_FOUND = 126, 127
"""The exit codes that shells use for a command that is not executable or not found."""


def add(app: typer.Typer) -> None:
    app.command(
        cls=help_sections.with_sections(help_sections.OF_UP),
        context_settings={"allow_interspersed_args": False},
        epilog=opt.examples(
            "brokerdemo run -n 3 -- mvn test",
            "brokerdemo run -n 3 --topic orders:1:3 -- go test -count=1 ./...",
            "brokerdemo run -n 3 --like-kafka --set num.partitions=3 -- pytest",
            "brokerdemo run -n 0 -- pytest       # only the ZooKeeper-compatible service",
            "brokerdemo run --host 172.17.0.1 -- ./tests-in-containers.sh",
        ),
    )(run)


@with_up_options({"name": "a unique one", "base-port": "auto", "load": "0", "log-requests": "always on"})
def run(
    command: Annotated[
        list[str],
        typer.Argument(metavar="-- COMMAND...", description="Test command and its arguments."),
    ],
    *,
    report: Annotated[
        str,
        typer.Option("--report", metavar="DIR", description="Directory for the brokers' report if the command fails."),
    ] = "brokers-report",
    accept: Annotated[
        list[str] | None,
        typer.Option("--accept", metavar="NAME", description="Tolerate rejected, as of a share consumer."),
    ] = None,
    yes: opt.ManyBrokers = False,
    **given: str | bool | list[str] | None,
) -> None:
    """Run a test command against a temporary cluster.

    Starts a cluster, runs the command, removes the cluster, and exits with the command's exit code. The command finds
    the cluster through the environment variables KAFKA_BOOTSTRAP_SERVERS, ZOOKEEPER_CONNECT and BROKERDEMO_CLUSTER.
    If the command passes although the brokers have rejected a share consumer, the exit code is 10.

    The cluster options are the same as for `up`, but by default the cluster gets a unique name, free ports and no load.

    With -n 0, only the coordination service starts. It then takes --coordination and --observers, or for a single
    server --base-port as its own port.
    """
    settings, accepted = _settings(given), parse_accepted(accept or (), "run")
    if settings["brokers"].value == "0" and not settings["broker-ids"].value:
        raise typer.Exit(_run_without_brokers(command, settings))
    options = _options(settings)
    warn_of_ignored_settings(options)
    if not yes:
        opt.confirm_many_brokers(len(options.ids))
    _check_exists(command)
    with open_cluster(ClusterSpec(options), Cluster, patience_ms=0):
        fixture = ShellFixture(state_dir.layout(options.name))
        code = _execute(command, fixture.begin_run())
        if code not in (0, 128 + signal.SIGINT):
            # Omit the arguments, which may hold secrets. The cluster name gives each run its own directory.
            title = f"{Path(command[0]).name} {options.name}"
            try:
                text = fixture.explain(title, Path(report))
            except (ClusterError, OSError) as error:
                screen.warn(f"there is no report: {str(error).splitlines()[0]}")
            else:
                for line in ("", f"{command[0]} ended with exit code {code}.", "", *text.splitlines()):
                    screen.say(line)
        elif code == 0 and "rejected" not in accepted:
            _fail_if_rejected(fixture)
    raise typer.Exit(code)


def _fail_if_rejected(fixture: ShellFixture) -> None:
    """Raise ClusterError if a client of a command that has passed could not do its work."""
    rejections = []
    with suppress(ClusterError, OSError):  # the command may have stopped the cluster
        rejections = fixture.rejections()
    if rejections:
        what, do = "the command has passed, but the brokers have rejected a client", "--accept rejected, if intended"
        raise ClusterError(Code.THRESHOLD, what, "\n".join(rejections), do)


def _run_without_brokers(command: list[str], settings: Mapping[str, Setting]) -> int:
    """Run the command against the coordination service of the `zookeeper` fixture, and return its exit code."""
    applied = {name: settings[name] for name in ("coordination", "observers", "base-port")}
    for name in sorted(settings.keys() - applied.keys() - {"brokers"}):
        if settings[name].origin == f"--{name}":
            raise opt.usage(f"--{name} does not apply without brokers", "leave it out, or start brokers with -n 3")
    options = parse_settings(applied)
    if options.coordination > 1 and options.base_port:
        raise opt.usage("without brokers, --base-port applies only to a single server", "leave it out")
    _check_exists(command)
    check_ports_free(options.host, {options.base_port: "the coordination service"})
    with ExitStack() as stack:
        if options.coordination > 1:
            connect, _members = stack.enter_context(members.running(options.coordination, options.observers))
        else:
            connect = stack.enter_context(zookeeper_server(options.base_port)).hosts
        return _execute(command, {**os.environ, "ZOOKEEPER_CONNECT": connect, "COORDINATION_CONNECT": connect})


def _check_exists(command: list[str]) -> None:
    if shutil.which(command[0]) is None and command[0] not in OWN_COMMANDS and not os.path.exists(command[0]):
        raise ClusterError(NOT_FOUND, f"there is no command {command[0]!r}", "", "brokerdemo run -n 3 -- mvn test")


def _execute(command: list[str], environment: dict[str, str]) -> int:
    """Run the command in its own process group, end that group, and return the exit code."""
    if not all(map(shutil.which, OWN_COMMANDS)):  # the virtual environment is not activated
        environment = environment | {"PATH": os.pathsep.join([*os.get_exec_path(), sysconfig.get_path("scripts")])}
    try:
        return trio.run(partial(run_group, command, environment, LEFTOVERS_END_WITHIN_S, always_end_group=True))
    except OSError as error:
        raise ClusterError(CANNOT_EXECUTE, f"{command[0]} cannot be executed", str(error.strerror)) from None


def _settings(given: Given) -> dict[str, Setting]:
    """Read the `up` options. Those that identify a cluster must not be shared, so only the command line sets them."""
    connect = written_settings(given).get("connect")
    if connect and connect.value and not given["connect"]:
        screen.warn(f"connect from {connect.origin} is ignored: a temporary cluster has its own coordination server")
    own = {"name": f"run-{os.urandom(4).hex()}", "base-port": "auto", "data": "", "connect": ""}
    return find_settings(given, {"load": "0", **own}, fixed=own)


def _options(settings: Mapping[str, Setting]) -> UpOptions:
    """Parse the options of the cluster. Raise ClusterError if its name is taken."""
    options = parse_settings(settings)
    place = state_dir.layout(options.name)
    if state_dir.is_running(place):
        raise state_dir.already_running(place)
    if any(place.state_dir.glob("**/brokers/*/data")):
        what, why = f'an earlier cluster "{place.name}" has left data', f"`run` would delete {place.state_dir}"
        raise ClusterError(Code.CONFLICT, what, why, "choose another --name, or none")
    return replace(options, logs_requests=True)
