"""Finds the error in the output of a program. Python prints it last, but Go, Node and Java print a stack after it."""

import re

LINE_CHARACTERS_MAX = 300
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
    lines = [
        line[:LINE_CHARACTERS_MAX] for line in output.splitlines() if _ERROR.search(line) or not _FRAME.match(line)
    ]
    lines = lines or output.strip().splitlines()
    latest_first = range(len(lines))[::-1]
    errors = [index for index in latest_first if _ERROR.search(lines[index])]
    errors = errors or [index for index in latest_first if _LOGGED_ERROR.search(lines[index])]
    chosen = dict.fromkeys([*errors[: (count + 1) // 2], *latest_first])
    return [lines[index] for index in sorted(list(chosen)[:count])]
