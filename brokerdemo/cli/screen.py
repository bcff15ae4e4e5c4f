"""Terminal output: colours, tables and JSON. Data goes to stdout, everything else to stderr.

All text passes through `_print`, which escapes control characters. Until then, colours are represented by Unicode
noncharacters, which are reserved for internal use, so that they survive the escaping.

NO_COLOR, `--no-color`, TERM=dumb and a stdout that is not a terminal turn colours off; FORCE_COLOR turns them on.
On a terminal, long lines of text are wrapped between words; in a pipe they stay whole.
`--ascii` or an encoding other than UTF-8 keeps the output in ASCII. With `--json` stdout holds one JSON object, or one
per line for streams.

A command whose output cannot be written still runs to completion, so that its exit code stays meaningful. Commands that
only stream output call `stop_when_output_ends` instead.
"""

import errno
import functools
import json
import os
import re
import shlex
import shutil
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, TextIO

from brokerdemo.cli import COMMANDS
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.visible_text import visible_line, visible_lines
from coordination.closed_pipes import check_reader

_CODES = {"strong": "1", "dim": "2", "bad": "1;31", "good": "32", "warn": "33", "accent": "36"}
_COLOURS = {role: chr(0xFDD0 + n) for n, role in enumerate(_CODES)}
_PLAIN = chr(0xFDD0 + len(_CODES))
_SEQUENCES = {_COLOURS[role]: f"\x1b[{code}m" for role, code in _CODES.items()} | {_PLAIN: "\x1b[0m"}
_COLOUR = re.compile(f"([{''.join(_SEQUENCES)}])")


@dataclass(frozen=True, slots=True)
class Look:
    """The output style, derived from the terminal's capabilities and the user's options."""

    colour: bool
    unicode: bool
    width: int
    quiet: bool
    interactive: bool

    def paint(self, text: str, role: str) -> str:
        """Return `text` marked with the colour for `role`, or unchanged if colours are off."""
        return f"{_COLOURS[role]}{text}{_PLAIN}" if self.colour and role in _COLOURS and text else text


_look: Look | None = None
_output_error: OSError | None = None
_stops_with_output = False


def set_look(*, no_colour: bool = False, ascii_only: bool = False, quiet: bool = False) -> Look:
    """Set this process's output style from the options, the environment and the terminal, and return it."""
    global _look, _output_error, _stops_with_output
    _output_error, _stops_with_output = None, False
    tty = sys.stdout.isatty()
    colour = bool(os.environ.get("FORCE_COLOR")) or (tty and os.environ.get("TERM") != "dumb")
    encoding = (sys.stdout.encoding or "ascii").lower().replace("-", "")
    _look = Look(
        colour=colour and "NO_COLOR" not in os.environ and not no_colour,
        unicode=encoding == "utf8" and not ascii_only,
        width=max(80, min(140, shutil.get_terminal_size((100, 24)).columns)),
        quiet=quiet,
        interactive=tty and sys.stdin.isatty(),
    )
    return _look


def look() -> Look:
    return _look or set_look()


@functools.cache
def program() -> str:
    """Return the program name for suggested commands: `brokerdemo`, or its path if it is not on PATH."""
    typed = sys.argv[0]
    if os.path.basename(typed) != "brokerdemo" or not os.path.exists(typed):
        return "brokerdemo"
    on_path = shutil.which("brokerdemo")
    if on_path is not None and os.path.samefile(on_path, typed):
        return "brokerdemo"
    with suppress(OSError):  # the working directory may have been deleted
        typed = min(typed, os.path.relpath(typed), key=len)
    return shlex.quote(typed)


def typeable(text: str, *options: str) -> str:
    """Begin each command in `text` with `program()` and these global options, so that it can be pasted."""
    return _COMMAND.sub(lambda _: " ".join([program(), *options]), text)


_COMMAND = re.compile(rf"(?:(?<![\w/])|(?<={_PLAIN}))brokerdemo(?= (?:{'|'.join(COMMANDS)})\b)")


class ReaderGone(BaseException):
    """A streaming command can no longer write its output, because the pipe was closed or the disk is full."""


def stop_when_output_ends() -> None:
    """Make the next failed write raise `ReaderGone`. For commands that would otherwise print forever."""
    global _stops_with_output
    _stops_with_output = True
    if _output_error is not None:
        raise ReaderGone


def output_failed(stream: TextIO, error: OSError) -> None:
    """Record that writing to `stream` failed, and redirect it to /dev/null."""
    global _output_error
    null = os.open(os.devnull, os.O_WRONLY)
    os.dup2(null, stream.fileno())  # the interpreter flushes the stream once more when it exits
    os.close(null)
    if stream is sys.stdout or error.errno in _READER_GONE:
        _output_error = _output_error or error


def lost_output() -> ClusterError | None:
    """Return an error if writing to stdout failed for a reason other than the reader closing it, else None."""
    if _output_error is None or _output_error.errno in _READER_GONE:
        return None
    return ClusterError(Code.ENVIRONMENT, "the output cannot be written", str(_output_error.strerror))


_READER_GONE = (errno.EPIPE, errno.EIO, errno.ECONNRESET)


def _write(stream: TextIO, text: str) -> None:
    global _stops_with_output
    try:
        encoding = stream.encoding or "utf-8"  # user-supplied names may not be encodable
        stream.write(text if text.isascii() else text.encode(encoding, "backslashreplace").decode(encoding))
        stream.flush()
        check_reader(stream)
    except OSError as error:
        output_failed(stream, error)
        if _stops_with_output and _output_error is not None:
            _stops_with_output = False  # the command may print while it cleans up
            raise ReaderGone from None


def _print(stream: TextIO, text: str, visible: Callable[[str], str] = visible_line) -> None:
    _write(stream, "".join(_SEQUENCES.get(part) or visible(part) for part in _COLOUR.split(text)) + "\n")


def _print_wrapped(stream: TextIO, text: str) -> None:
    for line in wrapped(text, look().width) if stream.isatty() else [text]:
        _print(stream, line)


def wrapped(text: str, width: int) -> list[str]:
    """Split a line between words so that its parts fit into `width` columns. A suggested command is never split.

    A line whose fields are separated by three spaces is split between fields if possible. Continuation lines are
    indented to the line's second column, if it has columns and the longest word fits there.
    """
    plain = _COLOUR.sub("", text)
    if len(plain) <= width:
        return [text]
    columns = [max(2, len(plain) - len(plain.lstrip(" "))), *(gap.end() for gap in re.finditer(r"[^ ] {2,}", plain))]
    room = min(width // 2, width - max(map(len, plain.split(" "))))
    indent = " " * max((column for column in columns[:2] if column <= room), default=2)
    lines = [""]
    for piece in _pieces(text, width - len(indent)):
        if lines[-1].strip() and _length(lines[-1] + piece) > width:
            lines.append(indent + piece.lstrip(" "))
        else:
            lines[-1] += piece
    return lines


def _pieces(text: str, width: int) -> Iterator[str]:
    """Yield the parts of a line that stay together, each with its leading spaces: short fields, commands and words."""
    for field in re.split(r"(?<=[^ ])(?= {3})", text):
        if _length(field.lstrip(" ")) <= width:
            yield field
        else:
            yield from re.findall(rf" *(?:[^ ]*brokerdemo (?:{'|'.join(COMMANDS)})\b.*|[^ ]+)", field)


def _length(text: str) -> int:
    return len(_COLOUR.sub("", text))


def out(text: str = "") -> None:
    """Print a line of text on stdout."""
    _print_wrapped(sys.stdout, text)


def document(text: str) -> None:
    """Print multi-line text on stdout."""
    _print(sys.stdout, text, visible_lines)


def redraw(lines: Sequence[str]) -> None:
    """Replace the terminal's contents with `lines`."""
    # Overwriting line by line avoids the flicker of a cleared screen.
    control("\x1b[H")
    for line in lines:
        for part in wrapped(line, look().width):
            control("\x1b[K")
            _print(sys.stdout, part)
    control("\x1b[J")


@contextmanager
def alternate_screen() -> Iterator[None]:
    """Switch to the terminal's alternate screen, without a cursor, for a display that `redraw` updates."""
    control("\x1b[?1049h\x1b[?25l")
    try:
        yield
    finally:
        control("\x1b[?25h\x1b[?1049l")


def control(sequence: str) -> None:
    """Send a control sequence to the terminal."""
    _write(sys.stdout, sequence)


def say(text: str = "") -> None:
    """Print progress or a hint on stderr, unless `--quiet` is given."""
    if not look().quiet:
        _print_wrapped(sys.stderr, typeable(text))


def say_step(answer: Mapping[str, Any]) -> None:
    """Print the progress step in a streamed supervisor response, if it contains one."""
    if step := answer.get("step"):
        say(f"  {step.get('name', '')} {step.get('detail', '')}".rstrip())


def say_obstacle(text: str) -> None:
    """Say that a command keeps waiting for something that needs a repair."""
    say(f"waiting: {text}")


def warn(text: str) -> None:
    """Print a warning on stderr, also with `--quiet`."""
    _print_wrapped(sys.stderr, paint_err("warning: ", "warn") + typeable(text))


def fail(error: ClusterError) -> None:
    """Print an error's message, cause and suggested fix on stderr, even with `--quiet`."""
    global _stops_with_output
    _stops_with_output = False
    _write(sys.stdout, "")  # flush stdout, so that the error comes last
    what = error.what if error.what.endswith((".", "?", "!")) else f"{error.what}."
    _print_wrapped(sys.stderr, f"{paint_err('error:', 'bad')} {visible_line(what)}")
    for line in error.why.splitlines():
        _print_wrapped(sys.stderr, typeable(f"  {line}"))
    for number, line in enumerate(error.do.splitlines()):
        _print(sys.stderr, typeable(f"  {'     ' if number else 'try: '}{line}"))


def paint_err(text: str, role: str) -> str:
    """Return `text` coloured for `role` if stderr is a terminal or FORCE_COLOR is set."""
    return look().paint(text, role) if sys.stderr.isatty() or "FORCE_COLOR" in os.environ else text


def emit(value: Mapping[str, Any], *, schema: str = "") -> None:
    """Print a JSON object on one line. If `schema` is given, it becomes the first field."""
    fields = {"schema": schema, **value} if schema else value
    _print(sys.stdout, json.dumps(fields, separators=(",", ":"), ensure_ascii=not look().unicode))


def ids(brokers: Iterable[int]) -> str:
    """Format broker ids for a table cell: comma-separated, or `-` if there are none."""
    return ",".join(map(str, brokers)) or "-"


def print_table(header: Sequence[str], rows: Iterable[Sequence[object]], *, right: Sequence[int] = ()) -> None:
    """Print a table on stdout, in several parts if it is too wide."""
    for number, lines in enumerate(tables(header, rows, right=right)):
        for line in ["", *lines] if number else lines:
            out(line)


def tables(header: Sequence[str], rows: Iterable[Sequence[object]], *, right: Sequence[int] = ()) -> list[list[str]]:
    """Format a `table` in as many parts as the terminal's width requires. Each part repeats the first column."""
    cells = list(rows)

    def part(columns: list[int]) -> list[str]:
        aligned = [place for place, column in enumerate(columns) if column in right]
        return table([header[i] for i in columns], ([row[i] for i in columns] for row in cells), right=aligned)

    parts = [[0]]
    for column in range(1, len(header)):
        if sys.stdout.isatty() and parts[-1] != [0] and max(map(len, part([*parts[-1], column]))) > look().width:
            parts.append([0])
        parts[-1].append(column)
    return [part(columns) for columns in parts]


def table(header: Sequence[str], rows: Iterable[Sequence[object]], *, right: Sequence[int] = ()) -> list[str]:
    """Format a table as lines. `right` holds the indexes of the right-aligned columns."""
    cells = [[visible_line(str(cell)) for cell in row] for row in rows]
    widths = [max(len(row[i]) for row in [list(header), *cells]) for i in range(len(header))]

    def line(row: Sequence[str]) -> str:
        placed = (c.rjust(w) if i in right else c.ljust(w) for i, (c, w) in enumerate(zip(row, widths, strict=True)))
        return "  ".join(placed).rstrip()

    return [line(list(header)), *(line(row) for row in cells)]
