"""The framework for the shell's verbs: their declaration, option parsing, output and errors.

ZooKeeper counterparts: CliCommand, CliException.
"""

import json
import re
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from coordination.tools.commands import Exit
from coordination.tools.shell import zkcli_texts
from coordination.tools.shell.hints import Hints
from coordination.tools.shell.zkcli_client import Client
from coordination.wire.records import Stat

_CONTROL = {code: f"\\x{code:02x}" for code in [*range(0x20), *range(0x7F, 0xA0)] if code not in (0x09, 0x0A)}
_PROGRESS_EVERY_S = 0.2
_CLEAR_LINE = "\r\x1b[K"
_NUMBER = re.compile(r"[+-]?[0-9]{1,40}")


class OptionError(Exception):
    """A verb's options are invalid. The message is the same as in Apache Commons CLI."""


@dataclass(slots=True)
class Parsed:
    """A verb's parsed positional arguments and options. A flag's value is the empty string."""

    args: list[str] = field(default_factory=list)
    options: dict[str, str] = field(default_factory=dict)

    def has(self, name: str) -> bool:
        return name in self.options


@dataclass(frozen=True, slots=True)
class Options:
    """The options that a verb accepts: flags, options with a value, and a mutually exclusive group."""

    flags: tuple[str, ...] = ()
    valued: tuple[str, ...] = ()
    one_of: tuple[str, ...] = ()
    one_needed: str = ""
    """If one option of `one_of` is required, the group's description for the error message."""

    @property
    def names(self) -> tuple[str, ...]:
        return *self.flags, *self.valued

    def parse(self, words: list[str]) -> Parsed:
        return _Parser(self).run(words)


class _Parser:
    """Parses a verb's arguments like the DefaultParser of Apache Commons CLI, which zkCli uses.

    * Options may appear before, between and after the arguments. `--` ends the options.
    * Single-letter options can be combined (`-sw`), and the last one may have its value attached (`-v3`, `-v=3`).
    * An unknown word that starts with `-` is an error, unless it is the value of an option.
    """

    def __init__(self, options: Options) -> None:
        self.options = options
        self.parsed = Parsed()
        self.waiting: str | None = None  # the option that still needs its value

    def run(self, words: list[str]) -> Parsed:
        rest = iter(words)
        for word in rest:
            if word == "--":
                self.parsed.args.extend(rest)
            elif self.waiting is not None and not self._is_option(word):
                self.parsed.options[self.waiting] = _unquoted(word)
                self.waiting = None
            elif word.startswith("-") and word != "-":
                self._option(word)
            else:
                self.parsed.args.append(word)
        self._nothing_waits()
        if self.options.one_needed and not any(self.parsed.has(each) for each in self.options.one_of):
            raise OptionError(f"Missing required option: [{self.options.one_needed}]")
        return self.parsed

    def _is_option(self, word: str) -> bool:
        if not word.startswith("-") or word == "-":
            return False
        name, _, _ = word.lstrip("-").partition("=")
        if word.startswith("--"):
            return any(len(option) > 1 and option.startswith(name) for option in self.options.names)
        return name in self.options.names or name[:1] in self.options.names

    def _option(self, word: str) -> None:
        name, equals, value = word.lstrip("-").partition("=")
        double = word.startswith("--")
        if name in self.options.names and not (double and len(name) == 1):
            self._add_option(name)
            if equals:
                if self.waiting is None:
                    raise OptionError(f"Unrecognized option: {word}")
                self.parsed.options[name], self.waiting = value, None
            return
        if double:
            raise OptionError(f"Unrecognized option: {word}")
        self._cluster(word[1:])

    def _cluster(self, letters: str) -> None:
        """Parse combined options such as `-sw` or `-v3`. Raise `OptionError` if a letter is not an option."""
        for at, letter in enumerate(letters):
            if letter not in self.options.names:
                raise OptionError(f"Unrecognized option: -{letters}")
            self._add_option(letter)
            if self.waiting is not None and at + 1 < len(letters):
                self.parsed.options[letter], self.waiting = _unquoted(letters[at + 1 :]), None
                return

    def _add_option(self, name: str) -> None:
        self._nothing_waits()
        group = self.options.one_of
        if name in group:
            chosen = next((each for each in group if self.parsed.has(each) and each != name), None)
            if chosen is not None:
                raise OptionError(
                    f"The option '{name}' was specified but an option from this group has already been selected: "
                    f"'{chosen}'"
                )
        self.parsed.options[name] = ""
        self.waiting = name if name in self.options.valued else None

    def _nothing_waits(self) -> None:
        if self.waiting is not None:
            raise OptionError(f"Missing argument for option: {self.waiting}")


def _unquoted(word: str) -> str:
    return word[1:-1] if len(word) > 1 and word[0] == word[-1] == '"' else word


class Output:
    """Writes the output of shell commands, as text or as JSON.

    * With `--json`, stdout contains only JSON: one object per command, or one per line for a stream of events.
    * On a terminal, control characters in znode data are escaped.
    * Progress is shown on stderr if that is a terminal, and is erased at the end.
    """

    def __init__(self, as_json: bool = False) -> None:
        self.as_json = as_json
        self.fields: dict[str, object] = {}
        self._lock = threading.Lock()
        self._progress_at_s = 0.0
        self._progress_shown = False
        # Called after a watch event has been printed, so that the shell can redraw its prompt.
        self.after_event: Callable[[], None] | None = None

    def line(self, text: str) -> None:
        """Print a line of the result. With `--json` this does nothing."""
        if not self.as_json:
            with self._lock:
                sys.stdout.write(visible(text) + "\n")

    def note(self, text: str) -> None:
        """Print a line to stderr."""
        with self._lock:
            sys.stdout.flush()
            self._end_progress()
            sys.stderr.write(text + "\n")
            sys.stderr.flush()

    def progress(self, done: int, total: int, label: str) -> None:
        """Show the progress of a long operation. The next `note` or `finish` erases it."""
        now_s = time.monotonic()
        if not self._progress_at_s:
            self._progress_at_s = now_s  # a quick operation shows no progress
        elif now_s - self._progress_at_s >= _PROGRESS_EVERY_S and sys.stderr.isatty():
            self._progress_at_s, self._progress_shown = now_s, True
            sys.stderr.write(f"{_CLEAR_LINE}{label} {done:,} of {total:,}")
            sys.stderr.flush()

    def _end_progress(self) -> None:
        if self._progress_shown:
            sys.stderr.write(_CLEAR_LINE)
            sys.stderr.flush()
        self._progress_shown, self._progress_at_s = False, 0.0

    def put(self, **fields: object) -> None:
        """Add fields to the JSON object that `finish` prints with `--json`."""
        self.fields.update(fields)

    def event(self, text: str, fields: dict[str, object]) -> None:
        with self._lock:
            sys.stdout.write((json.dumps(fields) if self.as_json else visible(text)) + "\n")
            sys.stdout.flush()
        if self.after_event is not None:
            self.after_event()

    def finish(self) -> None:
        """Finish a command: erase the progress line and, with `--json`, print the collected fields."""
        self._end_progress()
        if self.as_json and self.fields:
            with self._lock:
                sys.stdout.write(json.dumps(self.fields) + "\n")
        self.fields = {}
        sys.stdout.flush()


def visible(text: str) -> str:
    return text.translate(_CONTROL) if sys.stdout.isatty() else text


class VerbError(Exception):
    """A verb failed. The message is the same as in zkCli, and `hint` suggests what to do."""

    def __init__(self, message: str, exit_code: int = Exit.USAGE, hint: str = "") -> None:
        super().__init__(message)
        self.exit_code = exit_code
        self.hint = hint


def as_given(text: str) -> bytes:
    """Encode a command-line word back to its original bytes, including bytes that are not valid UTF-8."""
    return text.encode(errors="surrogateescape")


@dataclass(frozen=True, slots=True)
class Call:
    verb: Verb
    words: Parsed
    client: Client
    out: Output
    stay: Callable[[int], None]
    """Blocks until the given number of watch events has been printed, or for 0 until Ctrl-C."""
    hints: Hints

    @property
    def path(self) -> str:
        return self.words.args[0]

    def argument(self, at: int) -> str | None:
        return self.words.args[at] if len(self.words.args) > at else None

    def has(self, option: str) -> bool:
        return self.words.has(option)

    def integer(self, option: str, default: int, message: str, *, bits: int = 32) -> int:
        """Return an option's value as a signed integer of `bits` bits, or `default` if the option is absent.

        Raise VerbError with `message` if the value is not such an integer.
        """
        text = self.words.options.get(option)
        if text is None:
            return default
        number = int(text) if _NUMBER.fullmatch(text) else None
        if number is None or not -(1 << bits - 1) <= number < 1 << bits - 1:
            raise VerbError(message)
        return number

    def show_stat(self, stat: Stat) -> None:
        """Add a Stat to the JSON output, and print it as text if -s was given."""
        self.out.put(stat=zkcli_texts.stat_json(stat))
        if self.has("s"):
            self.out.line(zkcli_texts.stat_lines(stat))

    def usage_error(self) -> VerbError:
        return VerbError(self.verb.usage_text())


@dataclass(frozen=True, slots=True)
class Verb:
    name: str
    usage: str
    """The usage text that follows the verb's name, as zkCli prints it."""
    run: Callable[[Call], None]
    options: Options = field(default_factory=Options)
    arguments_min: int = 0
    option_lines: tuple[str, ...] = ()
    watch_as_word: str = ""
    """For verbs that accept the deprecated form `ls PATH watch`, the usage to recommend instead."""
    optional_arguments: int = 0

    def usage_text(self) -> str:
        head = f"{self.name} {self.usage}"
        return "\n".join((head, *self.option_lines, "")) if self.option_lines else head
