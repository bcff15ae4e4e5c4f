"""The options with which `scenario run` and `certify` describe an external Kafka cluster."""

from typing import TYPE_CHECKING, Annotated

import typer

from brokerdemo.cli import shared_options as opt

if TYPE_CHECKING:
    from brokerdemo.external.commands import ExternalOptions

Bootstrap = Annotated[
    str,
    typer.Option(
        "--bootstrap", metavar="HOST:PORT,...", help="Use this external Kafka cluster instead of starting one."
    ),
]
Kill = Annotated[
    str, typer.Option("--kill", metavar="CMD", help="With --bootstrap: shell command that kills broker {broker}.")
]
Stop = Annotated[
    str,
    typer.Option(
        "--stop",
        metavar="CMD",
        help="With --bootstrap: shell command for a controlled shutdown of broker {broker}, before its restart.",
    ),
]
Restart = Annotated[
    str,
    typer.Option(
        "--restart", metavar="CMD", help="With --bootstrap: shell command that starts or restarts broker {broker}."
    ),
]
Pause = Annotated[
    str, typer.Option("--pause", metavar="CMD", help="With --bootstrap: shell command that pauses broker {broker}.")
]
Resume = Annotated[
    str,
    typer.Option("--resume", metavar="CMD", help="With --bootstrap: shell command that resumes broker {broker}."),
]
ClientConfig = Annotated[
    str,
    typer.Option(
        "--client-config",
        metavar="FILE",
        help="With --bootstrap: client.properties file with TLS and SASL settings.",
    ),
]
Shared = Annotated[
    bool, typer.Option("--shared", help="With --bootstrap: refuse a stop that would block other people's topics.")
]


def parse(bootstrap: str, shared: bool, **given: str) -> "ExternalOptions | None":
    """Return the external cluster, or None without `--bootstrap`. Raises ClusterError (usage)."""
    from brokerdemo.external.commands import ExternalOptions

    if not bootstrap:
        if names := [name.replace("_", "-") for name, value in {"shared": shared, **given}.items() if value]:
            raise opt.usage(f"--{names[0]} requires --bootstrap", "--bootstrap HOST:PORT")
        return None
    return ExternalOptions(bootstrap=bootstrap, shared=shared, **given)
