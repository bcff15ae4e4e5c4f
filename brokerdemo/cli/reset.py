"""The command `reset`: the cleanup that the pytest fixture does between tests, for tests in other languages."""

import time
from typing import Annotated

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster import state_dir
from brokerdemo.errors import ClusterError, Code


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo reset               # run this before each test",
            "brokerdemo reset --heal-only   # if a service keeps running between tests",
        )
    )(reset)


def reset(
    heal_only: Annotated[
        bool, typer.Option("--heal-only", help="Only heal; keep topics, records, consumer groups and settings.")
    ] = False,
    yes: Annotated[
        bool, typer.Option("-y", "--yes", help="Reset even if the cluster has persistent data (up --data).")
    ] = False,
    as_json: opt.Json = False,
) -> None:
    """Reset the cluster to its initial state.

    Heals all faults, restarts dead brokers, and deletes all records, consumer groups and settings. Only the topics
    that the cluster was started with remain.
    """
    began = time.monotonic()
    place = state_dir.select()
    started = state_dir.read_cluster_json(place)
    if not heal_only and "topics" not in started:
        what = f"version {started.get('version')} started this cluster and did not record its initial topics"
        raise ClusterError(Code.CONFLICT, what, "", "brokerdemo down, then brokerdemo up as before")
    if not heal_only and started["keeps_data"] and not yes:
        raise ClusterError(
            Code.CONFLICT,
            "reset would delete data that is meant to outlive this cluster",
            "the cluster was started with --data or --connect, or on data that `down --keep-data` had kept",
            "brokerdemo reset --heal-only\nor to delete all records: brokerdemo reset --yes",
        )
    from brokerdemo.harness.shell_fixture import ShellFixture

    if heal_only:
        ShellFixture(place).heal()
    else:
        ShellFixture(place).reset(started["topics"])
    ms = round((time.monotonic() - began) * 1000, 1)
    if as_json:
        screen.emit({"cluster": place.name, "ms": ms}, schema="brokerdemo.reset/1")
    else:
        screen.say(f'Cluster "{place.name}" was {"healed" if heal_only else "reset"} in {ms:.0f} ms.')
