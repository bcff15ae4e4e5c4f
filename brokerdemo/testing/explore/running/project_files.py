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


type Locate = Callable[[str, str], str]
"""Returns the replacement for a relative path, given the path and the text of the command before it."""


def with_absolute_paths(command: str, origin: Path) -> str:
    """Return the command with each relative path made absolute, if it exists in the directory `origin`."""
    return with_paths(command, lambda path, _before: absolute_path(path, origin))


def absolute_path(path: str, origin: Path) -> str:
    """Return a relative path made absolute if it exists in the directory `origin`, and otherwise unchanged."""
    return f"{origin}/{path}" if _exists(path, origin) else path


def with_paths(command: str, locate: Locate) -> str:
    """Replace each relative path in a command with the result of `locate`.

    A word counts as a path if it contains a slash or a dot, or follows `cd` or a class path option. So `python` is left
    unchanged even if a directory has that name. Everything after the argument of `cd` is also left unchanged.
    """
    pieces, copied_until, previous_word = [], 0, ""
    for match in _WORD.finditer(command):
        word, before = match[0], command[: match.start()]
        pieces.append(command[copied_until : match.start()])
        pieces.append(_with_paths_in_word(word, before, locate, expects_path=previous_word in _FOLLOWED_BY_A_PATH))
        copied_until = match.end()
        if previous_word == "cd":
            break  # later paths are relative to that directory
        previous_word = word
    return "".join(pieces) + command[copied_until:]


def _with_paths_in_word(word: str, before: str, locate: Locate, *, expects_path: bool) -> str:
    """Replace the relative paths in one word of a shell command, such as `--config=app.cfg` or `'lib/*:classes'`."""
    if re.search(r"[$`\\]", word):
        return word  # only the shell knows its value
    (text,) = shlex.split(word)
    is_quoted = text != word
    result = ""
    for part in re.split("([=:])", text):
        looks_like_path = expects_path or bool(re.search("[./]", part))
        # A part is empty after the colon of `-cp lib:`, for example. It must not become the project's directory.
        is_relative_path = looks_like_path and part != "" and not os.path.isabs(part)
        located = locate(part, before + result) if is_relative_path else part
        if located != part and not is_quoted:  # the shell must still expand a wildcard in the last name
            directory, name = os.path.split(located)
            located = f"{shlex.quote(directory)}/{name}"
        result += located
    if result == text:
        return word
    return shlex.quote(result) if is_quoted else result


def _exists(path: str, origin: Path) -> bool:
    """Return whether a relative path exists in `origin`. For `data/*`, it is enough that `data` does."""
    return bool(path) and not os.path.isabs(path) and os.path.exists(origin / path.removesuffix("*"))


def environment_for(command: str, origin: Path) -> dict[str, str]:
    """Return the environment variables that let `python -m` find the modules in `origin`."""
    # `python -m app` searches the working directory, which is the run's, and it names no path that we could rewrite.
    if " -m " not in command:
        return {}
    return {"PYTHONPATH": os.pathsep.join(filter(None, [os.fspath(origin), os.environ.get("PYTHONPATH")]))}
