"""Finds the error in the output of a program. Python prints it last, but Go, Node and Java print a stack after it."""

import re
from collections.abc import Sequence
from itertools import takewhile

LINE_CHARACTERS_MAX = 300
STACK_LINES_MAX = 10
_TRACEBACK = "Traceback (most recent call last):"
PORT_IN_USE = re.compile(r"already in use|EADDRINUSE|BindException|already allocated", re.IGNORECASE)
_FRAME = re.compile(
    r"""\s+(at\ |File\ "|\.\.\.\ \d+\ |/\S+:\d+|[\^~]+\s*$)  # Java, Node, Python, Go
    | goroutine\ \d+\ | created\ by\ | [\w./*()\[\]{}-]+\(.*\)$ | Traceback\ \( | \s*$""",
    re.VERBOSE,
)
_ERROR = re.compile(
    r"^(panic|fatal error|Caused by):|^Exception in thread|^\[?[\w.$]*(Error|Exception)\w*\b[]: ]|panicked at"
)
_LOGGED_ERROR = re.compile(r"\b(ERROR|FATAL|SEVERE|CRITICAL)\b|level\W+(error|fatal)")


def error_lines(output: str, count: int) -> list[str]:
    """Return up to `count` lines: the last errors and then the last other lines, in order and without stack frames."""
    lines = _lines(output)
    return [lines[index] for index in sorted(_most_relevant(lines, count))]


def excerpt(output: str, count: int) -> list[str]:
    """Return the lines of `error_lines` and the last stack trace, in order. `...` stands for omitted lines."""
    lines, shown, previous = _lines(output), [], None
    for index in sorted({*_most_relevant(lines, count), *_last_stack_trace(lines)}):
        if previous is not None and any(map(str.strip, lines[previous + 1 : index])):
            shown.append("...")
        shown.append(lines[index])
        previous = index
    return shown


def _lines(output: str) -> list[str]:
    return [line[:LINE_CHARACTERS_MAX] for line in output.strip("\n").splitlines()]


def _last_stack_trace(lines: Sequence[str]) -> list[int]:
    """Return the indexes of the last error that has a stack trace, and of its innermost frames."""
    for index in reversed(range(len(lines))):
        following = range(index + 1, len(lines))
        if _TRACEBACK in lines[index]:  # Python prints the innermost frame last, and then the error
            frames = list(takewhile(lambda number: lines[number].startswith(" "), following))
            return [index, *frames[-STACK_LINES_MAX:], *following[len(frames) :][:1]]
        if _ERROR.search(lines[index]):
            frames = list(takewhile(lambda number: _FRAME.match(lines[number]), following[:STACK_LINES_MAX]))
            if frames := [number for number in frames if lines[number].strip()]:
                return [index, *frames]
    return []


def _most_relevant(lines: Sequence[str], count: int) -> list[int]:
    latest_first = [index for index, line in enumerate(lines) if _ERROR.search(line) or not _FRAME.match(line)][::-1]
    latest_first = latest_first or [index for index, line in enumerate(lines) if line.strip()][::-1]
    errors = [index for index in latest_first if _ERROR.search(lines[index])]
    errors = errors or [index for index in latest_first if _LOGGED_ERROR.search(lines[index])]
    return list(dict.fromkeys([*errors[: (count + 1) // 2], *latest_first]))[:count]
