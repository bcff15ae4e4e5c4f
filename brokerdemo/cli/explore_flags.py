"""The flags of `explore` that decide what is explored and how it is judged. `--resume` restores them by their names."""

from dataclasses import field
from typing import Annotated

import typer

from brokerdemo.cli.program_options import ServiceFlags, flag_group
from brokerdemo.testing.judge.verdict import ACCEPTABLE


@flag_group()
class ExploreFlags(ServiceFlags):
    """The flags of a service, and those that only `explore` has or gives another meaning."""

    feed: Annotated[str, typer.Option("--feed", metavar="N", description="Feed N records (default: 12).")] = ""
    ordered: Annotated[bool, typer.Option("--ordered", description="Fail if the outputs of a key change order.")] = (
        False
    )
    odd_input: Annotated[
        bool, typer.Option("--odd-input", description="Also try null, unparsable and aborted input.")
    ] = False
    setup: Annotated[str, typer.Option("--setup", metavar="COMMAND", description="Command that prepares each run.")] = (
        ""
    )
    destination: Annotated[
        str,
        typer.Option(
            "--destination", metavar="HOST:PORT", description="Also fail this server, reached at {destination}."
        ),
    ] = ""
    proxy_host: Annotated[
        str,
        typer.Option(
            "--proxy-host", metavar="ADDRESS", description="Address of the destination's proxy (default: loopback)."
        ),
    ] = ""
    instances: Annotated[
        str, typer.Option("--instances", metavar="N", description="Run N copies at once. Faults hit the first.")
    ] = "1"
    at: Annotated[
        list[str],
        typer.Option("--at", metavar="POINT", description="Try only this point (see --list). Repeatable."),
    ] = field(default_factory=list)
    accept: Annotated[
        list[str],
        typer.Option("--accept", metavar="NAME", description=f"Tolerate {', '.join(ACCEPTABLE)}, or a point."),
    ] = field(default_factory=list)
    strict: Annotated[bool, typer.Option("--strict", description="Fail on a failure that is not reproduced.")] = False
    within: Annotated[
        str, typer.Option("--within", metavar="DURATION", description="Time without progress that counts as stuck.")
    ] = "15s"
    jobs: Annotated[
        str, typer.Option("-j", "--jobs", metavar="N", description="Parallel runs (by CPU use; 1 with only --check).")
    ] = ""
    brokers: Annotated[str, typer.Option("-n", "--brokers", metavar="N", description="Number of brokers.")] = "3"
    stop_within: Annotated[
        str, typer.Option("--stop-within", metavar="DURATION", description="Time to exit after SIGTERM (default: 5s).")
    ] = ""
