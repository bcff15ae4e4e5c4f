"""Lets commands that run in an empty directory find the files of the user's project, which they name by relative paths.

`run_files.py` decides whether a command gets the original of a file or a copy.
"""

import os
import re
import shlex
from collections.abc import Callable
from pathlib import Path

_WORD = re.compile(r"""(?:'[^']*'|"[^"]*"|[^\s'";&|<>()])+""")
_FOLLOWED_BY_A_PATH = ("cd", "-cp", "-classpath", "--class-path")
_NOT_FOUND = re.compile(
    r"no such file|not ?found|ENOENT|no module named|(not|n't) (find|open|import|load|exist)", re.IGNORECASE
)


def with_absolute_paths(command: str, origin: Path) -> str:
    """Return the command with each relative path made absolute, if it exists in the directory `origin`."""
    return with_paths(command, lambda path, _before: absolute_path(path, origin))


def absolute_path(path: str, origin: Path) -> str:
    """Return a relative path made absolute if it exists in the directory `origin`, and otherwise unchanged."""
    return f"{origin}/{path}" if _exists(path, origin) else path


def with_paths(command: str, locate: Callable[[str, str], str]) -> str:
    """Replace each relative path in a command with the result of `locate`.

    `locate` gets the path, and the text of the command before it. A word counts as a path if it contains a slash or a
    dot, or follows `cd` or a class path option. So `python` is left unchanged even if a directory has that name.
    Everything after the argument of `cd` is also left unchanged.
    """
    previous, has_changed_directory = "", False

    def rewrite(match: re.Match[str]) -> str:
        nonlocal previous, has_changed_directory
        word, expects_path, is_final = match[0], previous in _FOLLOWED_BY_A_PATH, has_changed_directory
        previous, has_changed_directory = word, has_changed_directory or previous == "cd"
        if is_final or re.search(r"[$`\\]", word):
            return word
        (text,) = shlex.split(word)
        parts = re.split("([=:])", text)  # as in --config=app.toml, and in class paths
        for index, part in enumerate(parts):
            if (expects_path or re.search("[./]", part)) and part and not os.path.isabs(part):
                parts[index] = locate(part, command[: match.start()] + "".join(parts[:index]))
                if text == word and parts[index] != part:  # the shell must still expand a wildcard in the last name
                    directory, name = os.path.split(parts[index])
                    parts[index] = f"{shlex.quote(directory)}/{name}"
        if "".join(parts) == text:
            return word
        return "".join(parts) if text == word else shlex.quote("".join(parts))

    return _WORD.sub(rewrite, command)


def _exists(path: str, origin: Path) -> bool:
    return bool(path) and not os.path.isabs(path) and os.path.exists(origin / path.removesuffix("*"))


def missed_file(output: str, origin: Path, working_directory: Path) -> str:
    """Return a file or a Python module that a command's output reports as missing although it is in `origin`, or ""."""
    for line in filter(_NOT_FOUND.search, output.splitlines()):
        for word in reversed(re.findall(r"[\w./-]*\w", line.replace(f"{working_directory}/", ""))):
            is_name = re.search("[./]", word) or re.search(f"{word}['\":]", line)  # not a word of the message itself
            for name in (word, f"{word}.py") if is_name else ():
                if _exists(name, origin) and not _exists(name, working_directory):
                    return name
    return ""


def environment_for(command: str, origin: Path) -> dict[str, str]:
    """Return the environment variables that let `python -m` find the modules in `origin`."""
    if " -m " not in command:
        return {}
    return {"PYTHONPATH": os.pathsep.join(filter(None, [os.fspath(origin), os.environ.get("PYTHONPATH")]))}
