"""The command `zk`: runs `coordination cli` against the cluster's coordination service."""

import signal
from typing import Annotated

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.common.suggestions import suggest
from coordination.__main__ import main as coordination


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo zk get /master",
            "brokerdemo zk ls -R /workers",
            "brokerdemo zk --json get /master | jq .data",
            "brokerdemo zk                  # open an interactive shell",
        ),
        context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
    )(zk)


def zk(
    words: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[COMMAND [ARG]...]",
            description="A zkCli.sh command, such as ls, get or set (default: open a shell).",
        ),
    ] = None,
) -> None:
    """Read and write the cluster's znodes."""
    opt.refuse_external("zk")
    connect = opt.client().call(verbs.status(brief=True))["coordination"]["connect"]
    signal.signal(signal.SIGINT, signal.default_int_handler)
    program = screen.typeable(suggest("zk"))
    raise typer.Exit(coordination(["cli", "-c", connect, f"--program={program}", *(words or [])]))
