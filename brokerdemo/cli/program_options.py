"""Command-line options shared by `certify` and `explore`, which run a user's program on a temporary cluster."""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.report_files import write_report
from brokerdemo.cli.up_settings import Setting, command_line_option, parse_fields, warn_of_ignored_settings
from brokerdemo.cluster.up_options import UpOptions, by_precedence
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.judge.verdict import ACCEPTABLE, Verdict
lazy from brokerdemo.testing.harness.programs.feed import Feed
lazy from brokerdemo.testing.harness.programs.program import parse_command

COMMAND = typer.Argument(
    metavar="'COMMAND ...'",
    description="Program to test. It gets the brokers' address as {bootstrap} and in $KAFKA_BOOTSTRAP_SERVERS.",
    show_default=False,
)
Command = Annotated[str, COMMAND]
FEED_FROM = typer.Option(
    "--feed-from", metavar="PATH", description="Feed a file's lines, in which {n} is a counter, or a folder's files."
)
FeedCommand = Annotated[
    str, typer.Option("--feed-command", metavar="COMMAND", description="Command that delivers the record on its stdin.")
]
Once = Annotated[bool, typer.Option("--once", description="Fail if a record is written twice.")]
KeyDelimiter = Annotated[
    str,
    typer.Option("-K", "--key-delimiter", metavar="TEXT", description="Split each line into key and value at TEXT."),
]
IdField = Annotated[
    str, typer.Option("--id-field", metavar="NAME", description="JSON field that links an output to its input.")
]
Reads = Annotated[
    list[str] | None,
    typer.Option(
        "--reads", metavar="TOPIC[:PARTS]", description="Create the service's input, and feed it. Repeatable."
    ),
]
Writes = Annotated[
    list[str] | None,
    typer.Option(
        "--writes", metavar="TOPIC[,DLQ]", description="Create its output, and count the records. Repeatable."
    ),
]
Ids = Annotated[
    list[str] | None,
    typer.Option("--id", metavar="[TOPIC=]PLACE", description="A record's id: key, value, header:NAME or field:PATH."),
]
Decode = Annotated[
    str, typer.Option("--decode", metavar="COMMAND", description="Command that turns a record's value into text.")
]
Encode = Annotated[
    str, typer.Option("--encode", metavar="COMMAND", description="Command that turns an input's text into bytes.")
]
Headers = Annotated[
    list[str] | None,
    typer.Option("--header", metavar="NAME=VALUE", description="Give each input a header. Repeatable."),
]
Group = Annotated[str, typer.Option("--group", metavar="NAME", description="Consumer group of the service.")]
Accept = Annotated[
    list[str] | None,
    typer.Option("--accept", metavar="NAME", description=f"Tolerate {', '.join(ACCEPTABLE)}. Repeatable."),
]
Junit = Annotated[str, typer.Option("--junit", metavar="FILE", description="Also write JUnit XML to this file.")]


class BehaviourFlags(NamedTuple):
    """The options for the brokers' behaviour, as a group for `with_option_groups`. See `chosen_behaviour`."""

    like_kafka: Annotated[bool | None, command_line_option("like-kafka")] = None
    session_timeout: Annotated[
        str,
        typer.Option(
            "--session-timeout", metavar="DURATION", description="Time until a silent broker is declared dead."
        ),
    ] = ""
    racks: Annotated[str, command_line_option("racks")] = ""
    certificates: Annotated[bool | None, command_line_option("certificates")] = None
    set: Annotated[list[str] | None, command_line_option("set")] = None
    kafka_version: Annotated[str, command_line_option("kafka-version")] = ""


class ListenerFlags(NamedTuple):
    """The options for the brokers' addresses and security, as a group for `with_option_groups`."""

    host: Annotated[str, command_line_option("host")] = ""
    advertise: Annotated[str, command_line_option("advertise")] = ""
    tls: Annotated[bool, command_line_option("tls")] = False
    sasl: Annotated[str, command_line_option("sasl")] = ""


def check_commands(command: str, *others: str) -> None:
    """Raise ClusterError (usage) if a command cannot be parsed."""
    for line in filter(None, [command or " ", *others]):
        parse_command(line)


@contextmanager
def saving_junit(path: str, xml: Callable[[str], str]) -> Iterator[None]:
    """Keep valid JUnit XML in a file, however the block ends. `xml` gets the reason why there is no verdict, if any."""

    def save(error: str) -> None:
        if path:
            write_report(Path(path), xml(error))

    save(error := "the command did not finish")  # this stays if we are killed, and a bad path fails now
    try:
        yield
        error = ""
    except ClusterError as cause:
        error = str(cause)
        raise
    finally:
        save(error)


def cluster_options(
    host: str, advertise: str, tls: bool, sasl: str, behaviour: Mapping[str, Setting], **defaults: Any
) -> UpOptions:
    """Return a command's `defaults` for its cluster, changed by these values. Raise ClusterError (usage).

    `behaviour` is a result of `chosen_behaviour`.
    """
    chosen = by_precedence(command_line=parse_fields(behaviour), defaults=defaults)
    options = UpOptions(host=host or UpOptions().host, advertise=advertise or None, tls=tls, sasl=sasl, **chosen)
    warn_of_ignored_settings(options)
    return options


def feed(path: str, key_delimiter: str) -> Feed:
    """Return the feed that `--feed-from` describes, or a feed of plain numbers. Raises ClusterError (usage)."""
    if key_delimiter and not path:
        raise opt.usage(
            "--key-delimiter describes the lines of a file, and there is none", "--feed-from orders.txt -K :"
        )
    given = Feed.read(Path(path), key_delimiter) if path else Feed()
    for warning in given.warnings:
        screen.warn(f"--feed-from {warning}")
    return given


def feeds(paths: Sequence[str], reads: Sequence[str], key_delimiter: str, headers: Sequence[str]) -> list[Feed]:
    """Return the feeds that `--feed-from` and `--header` describe, for `ServiceSpec.parse`. Raises ClusterError."""
    paths = paths or [""]
    if len(",".join(reads).split(",")) == 1:
        paths = paths[-1:]  # as with any option that takes one value, the last one counts
    parsed = tuple(map(_header, headers))
    return [replace(feed(path, key_delimiter), headers=parsed) for path in paths]


def _header(text: str) -> tuple[str, bytes]:
    name, has_value, value = text.partition("=")
    if not name or not has_value:
        raise opt.usage(f"--header {text!r} is not NAME=VALUE", "--header __TypeId__=com.example.Order")
    return name, os.fsencode(value)


def exit_code(verdict: Verdict) -> Code:
    return {Verdict.PASSED: Code.OK, Verdict.FAILED: Code.THRESHOLD, Verdict.NOT_JUDGED: Code.SCENARIO_BROKEN}[verdict]
