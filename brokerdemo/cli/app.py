"""The CLI's entry point: looks up the command, runs it, and converts its outcome to an exit code.

Only the module of the requested command is imported. Global options may appear anywhere on the command line.
"""

import gc
import importlib
import itertools
import os
import shlex
import signal
import sys
import traceback
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from types import FrameType
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from brokerdemo.cli import COMMANDS, plain_parameters, screen, signals
from brokerdemo.common import redaction
from brokerdemo.common.errors import ClusterError, Code, cause
from brokerdemo.common.suggestions import SELECTION, Selection, suggest

_FLAGS = ("--no-color", "--ascii", "--quiet", "-q", redaction.OPTION)
_WITH_OWN_CLUSTER = ("run", "certify", "explore")
_SELECTING = {"up": {"--name"}, "down": {"--all"}, "scenario": {"--on"}}
"""The options that select a command's cluster, apart from `--cluster` and `--bootstrap`."""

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
    ]
)
"""The end of `--help --all`."""
_SECTIONS = {"up": "Cluster and Fault", "produce": "Kafka", "exercise": "Learning and Testing", "doctor": "Other"}
"""The sections that follow the demo's commands in the help, keyed by the command in `COMMANDS` that starts each."""
_DESCRIPTION = """\b
Run Kafka-style brokers, kill some, and time the failover. Each broker
registers under /workers, competes for /master and follows /config."""
_EXAMPLES = """\b
brokerdemo up -n 5                    # start five brokers
brokerdemo kill master                # in a second terminal: a failover
brokerdemo scenario run kill_master   # assert the recovery time"""
_DEMO_COMMANDS = ("up", "kill", "status", "dashboard", "zk", "config", "scenario", "down")
_HIDDEN_ALIASES = ("ps",)
_MORE_HELP = """\b
A command's options and examples: brokerdemo COMMAND --help
Global options, exit codes and variables: brokerdemo --help --all"""


class _SectionedGroup(TyperGroup):
    """The top-level command group, whose help lists the commands in sections, and then the options."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        plain_parameters.skip_validation(self, ctx)
        self._line = shlex.join(args)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: Any) -> Any:
        try:
            return super().invoke(ctx)
        except typer.TyperException as error:  # it may repeat the arguments of a command that lacks its quotes
            error.message = redaction.without(redaction.named_secrets(self._line), error.message)
            raise

    def format_options(self, ctx: Any, formatter: Any) -> None:
        sections = {"Demo": list(_DEMO_COMMANDS)}
        title = ""
        for name in COMMANDS:
            title = _SECTIONS.get(name, title)
            if name not in (*_DEMO_COMMANDS, *_HIDDEN_ALIASES):
                sections.setdefault(title, []).append(name)
        for title, names in sections.items():
            with formatter.section(f"{title} Commands"):
                self._describe(names, formatter)
        with formatter.section("Options"):
            formatter.write_dl([row for option in self.get_params(ctx) if (row := option.get_help_record(ctx))])

    def _describe(self, names: Sequence[str], formatter: Any) -> None:
        width = max(map(len, COMMANDS))
        room = formatter.width - width - 6
        formatter.write_dl([(name.ljust(width), self.commands[name].get_short_help_str(room)) for name in names])


class _ShortHelpGroup(_SectionedGroup):
    """The top-level command group with a help that fits a screen of 80x24. It describes only the demo's commands."""

    def format_options(self, ctx: Any, formatter: Any) -> None:
        others = [name for name in COMMANDS if name not in (*_DEMO_COMMANDS, *_HIDDEN_ALIASES)]
        with formatter.indentation():
            formatter.write_paragraph()
            self._describe(_DEMO_COMMANDS, formatter)
            formatter.write_paragraph()
            formatter.write_text(f"Other commands: {', '.join(others)}.")

    def format_epilog(self, ctx: Any, formatter: Any) -> None:
        with formatter.indentation():
            formatter.write_text(self.epilog)


def build(command: str | None, *, short_help: bool = False, full_help: bool = False) -> typer.Typer:
    """Build the typer app with the module of `command`, or with all modules if it is None.

    For a word that is no command, the app has only the names and summaries, which suffice for the help or an error.
    """
    app = typer.Typer(
        name="brokerdemo",
        cls=_ShortHelpGroup if short_help else _SectionedGroup,
        description=f"{_DESCRIPTION}\n\n{screen.typeable(_EXAMPLES)}",
        epilog=EPILOG if full_help else _MORE_HELP,
        no_args_is_help=True,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"]},
        add_completion=command not in COMMANDS,
    )
    app.callback()(_globals)
    if command is None or command in COMMANDS:
        needed = COMMANDS if command is None else [command]
        for module in dict.fromkeys(COMMANDS[name].module for name in needed):
            importlib.import_module(f"brokerdemo.cli.{module}").add(app)
    else:
        for name, listed in COMMANDS.items():
            app.command(name, description=listed.summary, hidden=name in _HIDDEN_ALIASES)(_never_called)
    return app


def _never_called() -> None:
    raise AssertionError("the module of a requested command is imported")


def _globals(
    cluster: Annotated[
        str,
        typer.Option(
            "--cluster",
            metavar="NAME",
            description="Cluster to operate on (default: the cluster named 'default', or the only running one).",
        ),
    ] = "",
    no_color: Annotated[bool, typer.Option("--no-color", description="Disable colored output.")] = False,
    ascii_only: Annotated[
        bool, typer.Option("--ascii", description="Use only ASCII characters in the output.")
    ] = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", description="Suppress progress messages and hints.")] = False,
    show_secrets: Annotated[
        bool,
        typer.Option(redaction.OPTION, description="Show and save the arguments of commands, and ignored settings."),
    ] = False,
) -> None:
    is_usual = cluster == (os.environ.get("BROKERDEMO_CLUSTER") or "default")
    if cluster:
        os.environ["BROKERDEMO_CLUSTER"] = cluster
    if show_secrets:
        os.environ[redaction.VARIABLE] = "1"
    screen.set_look(no_colour=no_color, ascii_only=ascii_only, quiet=quiet)
    SELECTION.set(Selection(cluster="" if is_usual else cluster))


def globals_first(argv: list[str]) -> list[str]:
    """Move the global options to the front, where typer expects them. Arguments after `--` are left alone."""
    front: list[str] = []
    rest: list[str] = []
    words = iter(argv)
    for word in words:
        option, equals, value = word.partition("=")
        if word == "--":
            rest += [word, *words]
        elif word in _FLAGS:
            front.append(word)
        elif option == "--cluster":
            value = value if equals else next(words, "")
            if not value or value.startswith("-"):
                raise ClusterError(Code.USAGE, "--cluster needs a name", "", suggest("status", "--cluster", "default"))
            front += ["--cluster", value]
        else:
            rest.append(word)
    if "--cluster" in front:
        _check_cluster_applies(rest, front[front.index("--cluster") + 1])
    return front + rest


def _check_cluster_applies(words: list[str], cluster: str) -> None:
    """Raise ClusterError if a command line that had `--cluster` would act on another cluster."""
    command = command_of(words) or ""
    if command in _WITH_OWN_CLUSTER:
        raise ClusterError(Code.USAGE, f"`{command}` starts a cluster of its own", "", "leave out --cluster")
    options = {word.partition("=")[0] for word in itertools.takewhile("--".__ne__, words)}
    others = options & {"--bootstrap", "-b", *_SELECTING.get(command, ())}
    agrees = any(pair[0] in others and pair[1] == cluster for pair in itertools.pairwise(words))
    if others and not agrees and command != "zk":  # whose -b is that of zkCli
        raise ClusterError(Code.USAGE, f"--cluster and {min(others)} both select a cluster", "", "leave one out")


def command_of(argv: list[str]) -> str | None:
    """Return the command name: the first argument that is neither an option nor the value of `--cluster`."""
    words = iter(argv)
    for word in words:
        if word == "--cluster":
            next(words, None)
        elif not word.startswith("-"):
            return word
    return None


def run(words: list[str], *, owns_process: bool = False) -> int:
    """Run a command line without the program's name, and return the exit code.

    With `owns_process`, the imported modules are exempted from garbage collection. At the exit it would take a tenth of
    a command's time, and `scenario run` collects after each run.
    """
    # In the shell of `zk`, Ctrl-C only clears the line.
    with nullcontext() if command_of(words) == "zk" else signals.as_ctrl_c(), SELECTION.set(Selection()):
        code = _run(words, owns_process)
    if lost := screen.lost_output():
        screen.fail(lost)
        return code or lost.code
    return code


def _run(words: list[str], owns_process: bool) -> int:
    try:
        signal.signal(signal.SIGINT, _interrupt)
        line = ["version"] if words == ["--version"] else globals_first(words)
        full_help = set(line) in ({"--help", "--all"}, {"-h", "--all"})
        command = "" if _wants_main_help(line) else command_of(line) or ""
        app = build(None if _is_completing() else command, short_help=_wants_short_help(line), full_help=full_help)
        if owns_process:
            gc.freeze()
        app(args=["--help"] if full_help else line, prog_name=screen.program())
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else int(bool(end.code))
    except Interrupted as stop:
        for note in str(stop).split("\n"):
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
            screen.emit({"error": error.to_json()}, schema="brokerdemo.error/1")
        return error.code
    return Code.OK


def _is_completing() -> bool:
    """Return True if a shell asks for completions, which need all commands."""
    return any(name.endswith("_COMPLETE") and "BROKERDEMO" in name for name in os.environ)


def _wants_main_help(words: list[str]) -> bool:
    """Return True if the help is asked for before a command, as in `brokerdemo --help kill`."""
    return bool({"--help", "-h"} & set(itertools.takewhile(lambda word: word != command_of(words), words)))


def _wants_short_help(words: list[str]) -> bool:
    """Return True without arguments, and for `--help` on a screen. A pipe gets a line for every command."""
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
    """Raised on Ctrl-C in place of KeyboardInterrupt, which typer would catch. Its text is printed before exiting."""


@contextmanager
def cleaning_up_first(note: str) -> Iterator[None]:
    """Let trio shut down cleanly inside the block on Ctrl-C, SIGTERM or SIGHUP, then raise `Interrupted`.

    This is for commands whose child processes would otherwise outlive them. It installs `default_int_handler`, because
    trio only handles SIGINT if that handler is in place.
    """

    def interrupt(signum: int, frame: object) -> None:
        signal.raise_signal(signal.SIGINT)

    before = {number: signal.signal(number, interrupt) for number in signals.terminating()}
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
