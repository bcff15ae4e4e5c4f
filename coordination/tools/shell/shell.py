"""The shell behind `coordination cli`: its session, its history and the table of verbs.

ZooKeeper counterpart: ZooKeeperMain.

An error never ends the shell, which exits with the exit code of its last command. Without a connection, verbs that need
one fail with `Not connected`, and the others still work.
"""

import difflib
import queue
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
lazy from importlib.metadata import version

from coordination import connect_string
from coordination.closed_pipes import has_reader
from coordination.errors import CoordinationError, KeeperError
from coordination.tools.commands import Exit
from coordination.tools.shell import hints, verbs_quota, verbs_read, verbs_write, zkcli_texts
from coordination.tools.shell.hints import Hints
from coordination.tools.shell.verb import Call, OptionError, Output, Verb, VerbError
from coordination.tools.shell.verb_help import DESCRIPTIONS
from coordination.tools.shell.zkcli_client import Client, LocalPathError
from coordination.tools.shell.zkcli_session import Event

VERBS: dict[str, Verb] = {verb.name: verb for verb in (*verbs_read.VERBS, *verbs_write.VERBS, *verbs_quota.VERBS)}
# The usage of the verbs that the shell implements itself.
OWN_VERBS = {
    "close": "",
    "connect": "host:port",
    "exit": "",
    "help": "[verb]",
    "history": "",
    "printwatches": "on|off",
    "quit": "",
    "redo": "cmdno",
    "version": "",
}
USAGES = dict(sorted(({verb.name: verb.usage for verb in VERBS.values()} | OWN_VERBS).items()))
_HISTORY_SHOWN = 10
# Matches one word, which may be quoted. As in zkCli, there are no escapes.
_WORD = re.compile(r"""\s*([^"']\S*|"[^"]*"|'[^']*')\s*""")


def split_line(line: str) -> list[str]:
    """Split a line into words, and remove their quotes (source: MyCommandOptions.parseCommand)."""
    words = (match[1] for match in _WORD.finditer(line.strip()))
    return [each[1:-1] if len(each) > 1 and each[0] in "\"'" and each[0] == each[-1] else each for each in words]


@dataclass(frozen=True, slots=True)
class Settings:
    make_client: Callable[..., Client]
    connect_timeout_s: float = 10.0
    state_events: bool = True
    """Also print session state changes, as zkCli does. This is off when running a single command."""
    program: str = ""
    """What the user has typed before that single command. Hints repeat it."""


class QuitError(Exception):
    """Raised by `quit` and `exit` to leave the shell."""


class Shell:
    """Runs zkCli commands on one session. Call `connect`, then `run_line` or `run_words`, and finally `close`."""

    def __init__(self, host: str, settings: Settings, out: Output) -> None:
        self.host, self.settings, self.out = host, settings, out
        self.client: Client | None = None
        self.print_watches = True
        self.history: dict[int, str] = {}
        self.count = 0
        self.exit_code = 0
        self._events = self._events_before_command = 0
        self._wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()
        """Wakes `_stay` after an event. With a `threading.Condition`, Ctrl-C in the wait can cause a RuntimeError."""

    @property
    def prompt(self) -> str:
        state = self.client.state.value if self.client is not None else "NOT_CONNECTED"
        return f"[zk: {self.host}({state}) {self.count}] "

    def connect(self, host: str) -> None:
        """Close the current session and start a new one at `host`. Raise KeeperError if that fails."""
        self.close()
        where = connect_string.parse(host)
        self.host = host
        client = self.settings.make_client(where, on_event=self._event)
        client.start(self.settings.connect_timeout_s)
        self.client = client

    def close(self) -> None:
        if self.client is not None:
            self.client.close()

    def run_line(self, line: str) -> int:
        """Execute a line, add it to the history, and return its exit code. A line that begins with # is a comment."""
        if not line.strip() or line.lstrip().startswith("#"):
            return self.exit_code
        self.history[self.count] = line
        try:
            self.run_words(split_line(line))
        finally:
            self.count += 1
        return self.exit_code

    def run_words(self, command: list[str]) -> int:
        """Execute one command and return its exit code. Errors are printed, not raised."""
        self.exit_code, self._events_before_command = 0, self._events
        try:
            try:
                self._run(command)
            except KeeperError as error:
                hint = self._hint(error, command)
                raise VerbError(zkcli_texts.keeper_error(error), zkcli_texts.exit_code(error), hint) from error
            except LocalPathError as error:
                raise VerbError(str(error), hint="a path is /NAME/NAME..., or / itself") from error
            except UnicodeEncodeError as error:  # in an ACL, a scheme or a list of members
                raise VerbError("only values and credentials may contain bytes that are not UTF-8") from error
            except CoordinationError as error:
                raise VerbError(str(error), Exit.NO_ANSWER) from error
        except VerbError as error:
            self.exit_code = error.exit_code
            self.out.fields = {"error": {"message": str(error), "hint": error.hint, "exit_code": error.exit_code}}
            self.out.note(str(error))
            if error.hint:
                self.out.note(f"  try: {error.hint}")
        self.out.finish()
        return self.exit_code

    # --- internals

    def _run(self, command: list[str]) -> None:
        if not command:  # the line was just a quote character
            raise VerbError("No command entered", hint="help")
        name, rest = command[0], command[1:]
        if name in OWN_VERBS:
            self._run_own(name, rest)
            return
        verb = VERBS.get(name)
        if verb is None:
            raise VerbError(f"Command not found: {name}", hint=_nearest(name))
        client = self._alive_client()
        try:
            if verb.watch_as_word and len(rest) > 1:
                rest = self._old_watch(verb, rest)
            parsed = verb.options.parse(rest)
        except OptionError as error:
            raise VerbError(str(error), hint=f"{verb.name} {verb.usage}") from error
        if len(parsed.args) < verb.arguments_min:
            raise VerbError(verb.usage_text())
        if len(parsed.args) > verb.arguments_min + verb.optional_arguments:
            # zkCli drops them, so that `delete /a 5` deletes any version, and `set /a two words` stores one word.
            raise VerbError(f"{verb.name} has too many arguments", hint=f"{verb.name} {verb.usage}")
        verb.run(Call(verb, parsed, client, self.out, self._stay, Hints(client, self.settings.program)))

    def _hint(self, error: KeeperError, command: list[str]) -> str:
        if command[0] == "redo":  # the history now has the repeated line in its place
            command = split_line(self.history[self.count])
        if self.client is None or command[0] == "connect":
            return hints.for_lost_connection(error, connect_string.parse(self.host))
        return Hints(self.client, self.settings.program).for_error(error, command)

    def _alive_client(self) -> Client:
        if self.client is None or not self.client.state.is_alive:
            raise VerbError("Not connected", Exit.NO_ANSWER, f"connect {self.host}")
        return self.client

    def _old_watch(self, verb: Verb, rest: list[str]) -> list[str]:
        if len(verb.options.parse(rest).args) < 2:
            return rest
        self.out.note(f"'{verb.name} path [watch]' has been deprecated. Please use '{verb.watch_as_word}' instead.")
        return [rest[0], "-w", *rest[2:]]

    def _run_own(self, name: str, rest: list[str]) -> None:
        if name in ("quit", "exit"):
            raise QuitError
        if name == "connect":
            self.connect(rest[0] if rest else self.host)
            self.out.put(connected=True, server=self.host)
        elif name == "close":
            self._alive_client().close()
            self.out.put(connected=False, server=self.host)
        elif name == "history":
            for at in range(max(0, self.count - _HISTORY_SHOWN), self.count + 1):
                self.out.line(f"{at} - {_without_secret(self.history.get(at, 'null'))}")
            self.out.put(history={at: _without_secret(line) for at, line in self.history.items()})
        elif name == "redo":
            self._redo(rest)
        elif name == "printwatches":
            if rest:
                self.print_watches = rest[0] == "on"
            else:
                self.out.line(f"printwatches is {'on' if self.print_watches else 'off'}")
            self.out.put(printwatches=self.print_watches)
        elif name == "version":
            self._version()
        else:
            self._help(rest)

    def _redo(self, rest: list[str]) -> None:
        if not rest:
            raise VerbError("redo cmdno")
        try:
            number = int(rest[0], 0)
        except ValueError:
            raise VerbError(f"{rest[0]} is not a number", hint="list the command numbers: history") from None
        if not 0 <= number < self.count:
            raise VerbError("Command index out of range", hint="list the command numbers: history")
        line = self.history[number]
        again = split_line(line)
        if again and again[0] == "redo":
            raise VerbError("No redoing redos")
        self.history[self.count] = line
        if again:
            self._run(again)

    def _version(self) -> None:
        own = version("brokerdemo")
        self.out.line(f"ZooKeeper CLI version: brokerdemo {own}, verbs of ZooKeeper 3.9")
        self.out.put(version=own, verbs="3.9")

    def _help(self, rest: list[str]) -> None:
        if rest:
            if rest[0] not in USAGES:
                raise VerbError(f"Command not found: {rest[0]}", hint=_nearest(rest[0]))
            usage = VERBS[rest[0]].usage_text() if rest[0] in VERBS else f"{rest[0]} {USAGES[rest[0]]}".rstrip()
            head, *options = usage.splitlines()
            self.out.line("\n".join((head, DESCRIPTIONS[rest[0]], *options)))
            self.out.put(verb=rest[0], usage=usage)
            return
        for name, usage in USAGES.items():
            self.out.line(f"\t{name} {usage}".rstrip())
        self.out.put(verbs=list(USAGES))

    def _event(self, event: Event) -> None:
        if event.type == -1 and not self.settings.state_events:
            return
        if self.print_watches:
            self.out.event(zkcli_texts.event_lines(event), zkcli_texts.event_json(event))
        if event.type != -1:
            self._events += 1
        if self._wakeups.empty():
            self._wakeups.put(None)

    def _stay(self, count: int) -> None:
        """Wait for `count` watch events, counted from the start of the command. A count of 0 means no limit.

        Return sooner if the session ends or standard output is closed.
        """
        client = self.client
        assert client is not None
        target = self._events_before_command + count
        while client.state.is_alive and has_reader(sys.stdout) and not (count and self._events >= target):
            with suppress(queue.Empty):
                self._wakeups.get(timeout=0.5)


def _without_secret(line: str) -> str:
    """Return a history line with the credential of an `addauth` command masked."""
    words = split_line(line)
    return " ".join([*words[:2], "***"]) if words[:1] == ["addauth"] and len(words) > 2 else line


def _nearest(name: str) -> str:
    by_case = [each for each in USAGES if each.lower() == name.lower()]
    return next(iter(by_case or difflib.get_close_matches(name, USAGES, 1, 0.6)), "help")
