"""`coordination cli`: runs a single command, a script from stdin, or an interactive shell with history and completion.

ZooKeeper counterparts: zkCli.sh, and the options and JLine part of ZooKeeperMain.

* Options come before the verb, except that `--json` may also follow it.
* `addauth` lines contain credentials, so they are not written to the history file.
* Ctrl-C cancels the current line, and Ctrl-D exits the shell.
"""

import os
import sys
from argparse import REMAINDER, SUPPRESS
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
lazy import readline

from coordination.closed_pipes import has_reader
from coordination.errors import AuthFailedError, CoordinationError, KeeperError
from coordination.tools.commands import (
    AUTH_HELP,
    CONNECT_HELP,
    DEFAULT_CONNECT,
    Exit,
    Parser,
    add_tls_options,
    context_of_file,
    duration_ms,
    fail,
    stdin_lines,
    tls_context,
)
from coordination.tools.shell import zkcli_texts
from coordination.tools.shell.hints import quoted
from coordination.tools.shell.shell import OWN_VERBS, USAGES, VERBS, QuitError, Settings, Shell, split_line
from coordination.tools.shell.verb import Output, as_given
from coordination.tools.shell.zkcli_client import Client

_HISTORY_LINES = 1000
_EPILOG = """\
examples:
  coordination cli ls -R /
  coordination cli -c 10.0.0.1:2181,10.0.0.2:2181/app create -e /member data
  coordination cli --json get /config | jq .data
  coordination cli watch -R /                # print every change until interrupted
  coordination cli                           # interactive shell: 'help' lists the commands, Tab completes

exit codes: 0 success, 2 usage error, 3 no such znode, 4 request rejected, 5 server unreachable, 130 interrupted"""


def _parser() -> Parser:
    description = "Run a zkCli.sh command against any ZooKeeper server, or open an interactive shell."
    parser = Parser("coordination cli", description, _EPILOG)
    option = parser.add_argument
    option(
        "-c",
        "--connect",
        "-server",
        metavar="HOSTS",
        help=CONNECT_HELP,
        default=os.environ.get("COORDINATION_CONNECT", DEFAULT_CONNECT),
    )
    option(
        "--session-timeout",
        "-timeout",
        metavar="DURATION",
        default="30s",
        help="session timeout; a number without a unit is milliseconds (default: 30s)",
    )
    option("--connect-timeout", metavar="DURATION", default="10s", help="how long to try to connect (default: 10s)")
    option("-r", "--read-only", action="store_true", help="allow connecting to a read-only server (one without quorum)")
    option(
        "-waitforconnection", action="store_true", help="ignored, for zkCli.sh compatibility: the shell always waits"
    )
    option("--auth", action="append", default=[], metavar="SCHEME:CREDENTIAL", help=AUTH_HELP)
    option("--json", action="store_true", help="print one JSON object per command")
    option("-client-configuration", metavar="FILE", help="read TLS settings from a zkCli.sh properties file")
    add_tls_options(parser)
    option("--program", default="coordination cli", help=SUPPRESS)  # `brokerdemo zk` passes its own name, for the hints
    option("command", nargs=REMAINDER, metavar="COMMAND", help="command and its arguments; omit to open the shell")
    return parser


def run(argv: list[str]) -> int:
    options = _parser().parse_args(argv)
    command: list[str] = options.command
    program = _as_typed(options.program, argv[: -len(command)], options.auth) if command else ""
    as_json = bool(options.json)
    if "--json" in command and "--" not in command[: command.index("--json")]:
        command.remove("--json")
        as_json = True
    try:
        session_ms = duration_ms(options.session_timeout, bare="ms")
        connect_s = duration_ms(options.connect_timeout) / 1000
        tls = tls_context(options)
        if options.client_configuration:
            if tls is not None:
                raise ValueError("-client-configuration and the --tls options exclude each other")
            tls = context_of_file(options.client_configuration)
    except (ValueError, OSError) as error:
        return fail(str(error), "coordination cli --help", as_json=as_json)
    out = Output(as_json)
    make_client = partial(Client, session_timeout_ms=session_ms, read_only=options.read_only, tls=tls)
    settings = Settings(make_client, connect_s, state_events=not command, program=program)
    shell = Shell(options.connect, settings, out)
    terminal = not command and sys.stdin.isatty()
    if terminal:
        print(f"Connecting to {options.connect}")
    try:
        return _connect_and_run(shell, options.auth, command, terminal)
    except KeyboardInterrupt:
        return Exit.INTERRUPTED
    finally:
        shell.print_watches = False
        shell.close()


def _as_typed(program: str, options: list[str], auths: list[str]) -> str:
    """Return the command line up to the verb, with a placeholder for each credential."""
    own = f"--program={program}"
    words = options[options.index(own) + 1 :] if own in options else options  # that program has added the others
    for auth in auths:
        words = [word.replace(auth, f"{auth.partition(':')[0]}:USER:PASSWORD") for word in words]
    return " ".join([program, *map(quoted, words)])


def _connect_and_run(shell: Shell, auths: list[str], command: list[str], terminal: bool) -> int:
    as_json = shell.out.as_json
    try:
        shell.connect(shell.host)
        for each in auths:
            scheme, _, credential = each.partition(":")
            assert shell.client is not None
            shell.client.add_auth(scheme, as_given(credential))
    except KeeperError as error:
        message = f"no session with {shell.host}: {error.args[0]}"
        return fail(message, _hint_without_session(shell, error), zkcli_texts.exit_code(error), as_json)
    except CoordinationError as error:
        return fail(str(error), "coordination cli -c HOST:PORT", as_json=as_json)
    if command:
        try:
            return shell.run_words(command)
        except QuitError:
            return Exit.OK
    return run_terminal(shell) if terminal else run_stream(shell)


def _hint_without_session(shell: Shell, error: KeeperError) -> str:
    if isinstance(error, AuthFailedError):
        return "the server rejected the credentials; correct them: --auth digest:USER:PASSWORD"
    if shell.host != DEFAULT_CONNECT:
        return f"is the server up? coordination 4lw srvr {quoted(shell.host)}"
    return (
        "is the server up? start one: coordination serve --in-memory, or name it: coordination cli -c HOST:PORT"
        "; for that of `brokerdemo up`: brokerdemo zk"
    )


def complete(line: str, text: str, children: Callable[[str], list[str]]) -> list[str]:
    """Return the verbs, options or paths that complete `text`, the last word of `line`.

    `children` returns the names of a znode's children, or an empty list if they cannot be read.
    """
    before = split_line(line[: len(line) - len(text)] if text else line)
    if before in ([], ["help"]):
        return [each for each in USAGES if each.startswith(text)]
    if text.startswith("-"):
        verb = VERBS.get(before[0])
        names = verb.options.names if verb is not None else ()
        return sorted(f"-{each}" for each in names if f"-{each}".startswith(text) and each != "?")
    if text and not text.startswith("/"):
        return []
    if before[0] in OWN_VERBS:
        return []
    directory, _, start = text.rpartition("/")
    return sorted(f"{directory}/{name}" for name in children(directory or "/") if name.startswith(start))


def run_stream(shell: Shell) -> int:
    """Execute every line of stdin without a prompt, as zkCli does without a terminal."""
    for line in stdin_lines():
        try:
            shell.run_line(line)
        except QuitError:
            break
        if not has_reader(sys.stdout):
            break
    return shell.exit_code


def run_terminal(shell: Shell) -> int:
    """Read and execute lines until `quit` or Ctrl-D."""

    def draw_again() -> None:
        sys.stdout.write(shell.prompt + readline.get_line_buffer())
        sys.stdout.flush()

    _set_up(shell)
    shell.out.after_event = draw_again
    try:
        while True:
            try:
                line = input(shell.prompt)
            except KeyboardInterrupt:
                print("^C")
                continue
            except EOFError:
                print()
                break
            if line.strip() and "addauth" not in line:
                readline.add_history(line)
            try:
                shell.run_line(line)
            except KeyboardInterrupt:
                print("^C")
            except QuitError:
                break
    finally:
        shell.out.after_event = None
        path = history_path()
        with suppress(OSError):
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            os.close(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600))
            readline.write_history_file(str(path))
    return shell.exit_code


def history_path() -> Path:
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    return Path(state) / "brokerdemo" / "coordination_cli_history"


def _set_up(shell: Shell) -> None:
    readline.set_auto_history(False)
    readline.set_history_length(_HISTORY_LINES)
    with suppress(OSError):
        readline.read_history_file(str(history_path()))
    completions: list[str] = []

    def completer(text: str, at: int) -> str | None:
        if at == 0:
            line = readline.get_line_buffer()[: readline.get_endidx()]
            completions[:] = complete(line, text, lambda path: _children(shell, path))
        return completions[at] if at < len(completions) else None

    readline.set_completer(completer)
    readline.set_completer_delims(" \t\n")
    libedit = "libedit" in (readline.__doc__ or "")
    readline.parse_and_bind("bind ^I rl_complete" if libedit else "tab: complete")


def _children(shell: Shell, path: str) -> list[str]:
    client = shell.client
    if client is None or not client.state.is_connected:
        return []
    try:
        return client.child_names(path)
    except CoordinationError:
        return []
