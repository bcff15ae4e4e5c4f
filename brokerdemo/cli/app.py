"""The CLI's entry point: looks up the command, runs it, and converts its outcome to an exit code.

Only the module of the requested command is imported; the full `--help` imports all of them. Global options may
appear anywhere on the command line.
"""

import importlib
import os
import signal
import sys
import traceback
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from types import FrameType
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from brokerdemo.cli import COMMANDS, screen, signals
from brokerdemo.errors import ClusterError, Code, cause

_FLAGS = ("--no-color", "--ascii", "--quiet", "-q")
_CLUSTER = ("--cluster", "--name")

MEANING: Mapping[Code, str] = {
    Code.OK: "success",
    Code.BUG: "internal error (a bug in brokerdemo)",
    Code.USAGE: "invalid usage",
    Code.NOT_FOUND: "cluster, broker or topic not found",
    Code.CONFLICT: "conflict: already running, port in use, lock held",
    Code.TIMED_OUT: "timeout",
    Code.UNHEALTHY: "cluster is unhealthy (status --check)",
    Code.ENVIRONMENT: "problem with this machine (see doctor)",
    Code.THRESHOLD: "scenario or check failed",
    Code.SCENARIO_BROKEN: "scenario or check could not run",
    Code.INTERRUPTED: "interrupted",
}
EPILOG = "\n".join(
    [
        "\b",
        "Exit codes:",
        *(f"  {code.value:>3}  {meaning}" for code, meaning in MEANING.items()),
        "",
        "\b",
        "Environment variables:",
        "  BROKERDEMO_CLUSTER      default for --cluster",
        "  BROKERDEMO_HOME         directory for the state and data of all clusters",
        "  NO_COLOR, FORCE_COLOR   disable or force colored output",
        "",
        "\b",
        "Examples:",
        "  brokerdemo up -n 5                # start five brokers in the foreground",
        "  brokerdemo kill controller        # in a second terminal: time a failover",
        "  brokerdemo scenario run kill_master --repeat 5",
    ]
)
"""The end of the top-level help. The examples come last, so that they stay on the screen."""
_SECTIONS = {
    "up": "Cluster",
    "kill": "Fault Injection",
    "events": "Inspection",
    "produce": "Kafka",
    "exercise": "Learning and Testing",
    "doctor": "Other",
}
"""The sections of the command list in `--help`, keyed by the command in `COMMANDS` that starts each."""
_FIRST_COMMANDS = (
    "up", "status", "dashboard", "kill", "pause", "cut", "heal", "restart", "timeline", "exercise", "scenario", "down",
)  # fmt: skip
"""The commands in the short help."""
_SHORT_EPILOG = """\b
Start with `brokerdemo up`, and run `brokerdemo kill 2` in a second terminal.
Options of a command: brokerdemo COMMAND --help
All commands, global options and exit codes: brokerdemo --help --all"""


class _SectionedGroup(TyperGroup):
    """The top-level command group, whose help lists the commands in sections."""

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        width = max(map(len, COMMANDS))
        sections: dict[str, list[tuple[str, str]]] = {}
        title = ""
        for name in COMMANDS:
            title = _SECTIONS.get(name, title)
            if (command := self.commands.get(name)) and not command.hidden:
                summary = command.get_short_help_str(formatter.width - width - 6)
                sections.setdefault(title, []).append((name.ljust(width), summary))
        for title, rows in sections.items():
            with formatter.section(f"{title} Commands"):
                formatter.write_dl(rows)


class _ShortHelpGroup(TyperGroup):
    """The top-level command group with a help that fits a screen of 80x24."""

    def format_options(self, ctx: Any, formatter: Any) -> None:
        width = formatter.width - max(map(len, _FIRST_COMMANDS)) - 4
        with formatter.section("Common Commands"):
            formatter.write_dl([(name, self.commands[name].get_short_help_str(width)) for name in _FIRST_COMMANDS])


def build(command: str | None, *, short_help: bool = False) -> typer.Typer:
    """Build the typer app with only the module of `command`, or if it is unknown, those that the help lists."""
    app = typer.Typer(
        name="brokerdemo",
        cls=_ShortHelpGroup if short_help else _SectionedGroup,
        help="Run a Kafka-style cluster on a ZooKeeper-compatible service, inject faults, and measure how it recovers.",
        epilog=screen.typeable(_SHORT_EPILOG if short_help else EPILOG),
        no_args_is_help=True,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"]},
        add_completion=command not in COMMANDS,
    )
    app.callback()(_globals)
    listed = _FIRST_COMMANDS if short_help and not _is_completing() else COMMANDS
    needed = [command] if command and command in COMMANDS else listed
    for module in dict.fromkeys(COMMANDS[name] for name in needed):
        importlib.import_module(f"brokerdemo.cli.{module}").add(app)
    return app


def _globals(
    cluster: Annotated[
        str,
        typer.Option(
            "--cluster",
            metavar="NAME",
            help="Cluster to operate on (default: the cluster named 'default', or the only running one).",
        ),
    ] = "",
    no_color: Annotated[bool, typer.Option("--no-color", help="Disable colored output.")] = False,
    ascii_only: Annotated[bool, typer.Option("--ascii", help="Use only ASCII characters in the output.")] = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Suppress progress messages and hints.")] = False,
) -> None:
    is_usual = cluster == (os.environ.get("BROKERDEMO_CLUSTER") or "default")
    if cluster:
        os.environ["BROKERDEMO_CLUSTER"] = cluster
    screen.set_look(no_colour=no_color, ascii_only=ascii_only, quiet=quiet)
    screen.note_scope(cluster="" if is_usual else cluster)


def globals_first(argv: list[str]) -> list[str]:
    """Move the global options to the front, where typer expects them. Arguments after `--` are left alone.

    `--name` is an alias for `--cluster`, except for `up` and `run`, which have their own `--name` option.
    """
    front: list[str] = []
    rest: list[str] = []
    words = iter(argv)
    names = _CLUSTER if command_of(argv) not in ("up", "run") else _CLUSTER[:1]
    for word in words:
        option, equals, value = word.partition("=")
        if word == "--":
            rest += [word, *words]
        elif word in _FLAGS:
            front.append(word)
        elif option in names:
            value = value if equals else next(words, "")
            if not value:
                raise ClusterError(Code.USAGE, f"{option} needs a name", "", f"brokerdemo status {option} default")
            front += ["--cluster", value]
        else:
            rest.append(word)
    return front + rest


def command_of(argv: list[str]) -> str | None:
    """Return the command name: the first argument that is neither an option nor the value of `--cluster`."""
    words = iter(argv)
    for word in words:
        if word in _CLUSTER:
            next(words, None)
        elif not word.startswith("-"):
            return word
    return None


def run(words: list[str]) -> int:
    """Run a command line without the program's name, and return the exit code."""
    # In the shell of `zk`, Ctrl-C only clears the line.
    with nullcontext() if command_of(words) == "zk" else signals.as_ctrl_c():
        code = _run(words)
    screen.forget_scope()
    if lost := screen.lost_output():
        screen.fail(lost)
        return code or lost.code
    return code


def _run(words: list[str]) -> int:
    try:
        signal.signal(signal.SIGINT, _interrupt)
        line = ["version"] if words == ["--version"] else globals_first(words)
        app = build(None if _is_completing() else command_of(line), short_help=_wants_short_help(line))
        if set(line) in ({"--help", "--all"}, {"-h", "--all"}):
            line = ["--help"]
        app(args=line, prog_name=screen.program())
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else int(bool(end.code))
    except Interrupted as stop:
        for note in stop.note.split("\n"):
            screen.say(note)
        return Code.INTERRUPTED
    except screen.ReaderGone:
        return Code.OK
    except Exception as unexpected:
        error = cause(unexpected) or _deleted_working_directory(unexpected)
        if error is None:
            traceback.print_exc()
            do = "report the lines above with the output of: brokerdemo doctor --json"
            screen.fail(ClusterError(Code.BUG, "this is a bug in brokerdemo", "", do))
            return Code.BUG
        screen.fail(error)
        if "--json" in words and not isinstance(error, PrintedError):
            screen.emit({"error": error.to_json() | {"do": screen.in_scope(error.do)}}, schema="brokerdemo.error/1")
        return error.code
    return Code.OK


def _is_completing() -> bool:
    """Return True if a shell asks for completions, which need all commands."""
    return any(name.endswith("_COMPLETE") and "BROKERDEMO" in name for name in os.environ)


def _wants_short_help(words: list[str]) -> bool:
    """Return True without arguments, and for `--help` on a screen. A pipe gets the full help."""
    return not words or (words in (["--help"], ["-h"]) and sys.stdout.isatty())


def _deleted_working_directory(error: Exception) -> ClusterError | None:
    """Return the error to show if `error` comes from a working directory that no longer exists."""
    try:
        os.getcwd()
    except FileNotFoundError:
        if isinstance(error, FileNotFoundError):
            return ClusterError(Code.ENVIRONMENT, "the working directory has been deleted", "", "cd to another one")
    return None


def _interrupt(signum: int, frame: FrameType | None) -> None:
    raise Interrupted()


# --- early exits


class Interrupted(BaseException):
    """Raised on Ctrl-C in place of KeyboardInterrupt, which typer would catch. `note` is printed before exiting."""

    def __init__(self, note: str = "") -> None:
        super().__init__(note)
        self.note = note


@contextmanager
def cleaning_up_first(note: str) -> Iterator[None]:
    """Let trio shut down cleanly inside the block on Ctrl-C, SIGTERM or SIGHUP, then raise `Interrupted`.

    This is for commands whose child processes would otherwise outlive them. It installs `default_int_handler`, because
    trio only handles SIGINT if that handler is in place.
    """

    def interrupt(signum: int, frame: object) -> None:
        signal.raise_signal(signal.SIGINT)

    before = {each: signal.signal(each, interrupt) for each in signals.terminating()}
    before[signal.SIGINT] = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        yield
    except KeyboardInterrupt:
        raise Interrupted(note) from None
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


class PrintedError(ClusterError):
    """An error whose result has already been printed. With `--json`, no additional error object is printed."""
