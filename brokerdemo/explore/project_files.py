"""Lets commands that run in an empty directory find the files of the user's project, which they name by relative paths.

The program and the check get the originals. A setup or a feed command gets private copies, because it is written for
the empty directory: `rm -rf ./data` must not delete the project's `data`, while `psql -f schema.sql` must find its
file. Nothing in the text of a command tells these two apart.
"""

import glob
import os
import re
import shlex
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from brokerdemo.explore.working_directory import file_versions

_WORD = re.compile(r"""(?:'[^']*'|"[^"]*"|[^\s'";&|<>()])+""")
_FOLLOWED_BY_A_PATH = ("cd", "-cp", "-classpath", "--class-path")
_BEGINS_WITH_CD = re.compile(r"[\s({]*cd\s")
_BEFORE_CODE = re.compile(
    r"""(^|;|&&|(?<!>)\|) \s* (\w+=[^\s'"]*\s+)*                       # the start of a command, whose program follows,
        ((\S*/)?(python[\d.]*|sh|bash|node|ruby|perl|java\s+-jar)\s+)?\Z  # or the script of an interpreter
    | (\s(-cp|-classpath|--class-path)\s+ | \b(PYTHON|CLASS|NODE_)?PATH=) [^\s;&|<>]*\Z  # a search path""",
    re.VERBOSE,
)
"""Matches the text before a path that is only executed, so that it needs no copy."""
_NOT_FOUND = re.compile(
    r"no such file|not ?found|ENOENT|no module named|(not|n't) (find|open|import|load|exist)", re.IGNORECASE
)
_BEFORE_OUTPUT = re.compile(r">[|&]?\s*\Z")


def with_absolute_paths(command: str, origin: Path) -> str:
    """Return the command with each relative path made absolute, if it exists in the directory `origin`."""
    return _with_paths(command, origin, lambda path, _before: f"{origin}/{path}")


def _with_paths(command: str, origin: Path, locate: Callable[[str, str], str]) -> str:
    """Replace each relative path in a command that exists in `origin` with the result of `locate`.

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
            if (expects_path or re.search("[./]", part)) and _exists(part, origin):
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


class PrivateCopies:
    """The copies of the project's files that one setup or feed command gets. The methods block.

    Attributes:
        command: The command, with its paths rewritten to name the copies.
        originals: The files and directories of the project that are copied.
    """

    def __init__(self, command: str, origin: Path, working_directory: Path, root: Path) -> None:
        """Plan the copies. Each is placed below `root`, at the absolute path of its original."""
        self.originals: set[Path] = set()
        self._origin, self._working_directory, self._root = origin, working_directory, root
        self._versions: dict[str, tuple[int, int]] = {}
        if _BEGINS_WITH_CD.match(command):
            self.command = with_absolute_paths(command, origin)
            return
        self.command = _with_paths(command, origin, self._locate)
        if self.originals and re.search(r"\bcd\s.*\.\.", command, re.DOTALL):
            self.originals.add(origin)  # paths after `cd` are not rewritten, and `..` leads out of the copied directory

    def _locate(self, path: str, before: str) -> str:
        if _BEFORE_CODE.search(before):
            return f"{self._origin}/{path}"
        stem = path.removesuffix("*")
        is_whole_project = self._origin.is_relative_to(os.path.normpath(self._origin / stem))  # as in `jq .` or `./*`
        is_of_the_run = _BEFORE_OUTPUT.search(before) or os.path.lexists(self._working_directory / stem)
        if (is_whole_project or is_of_the_run) and before.split()[-1:] != ["cd"]:
            return path
        for match in glob.glob(glob.escape(stem) + path[len(stem) :], root_dir=self._origin):
            self.originals.add(Path(os.path.normpath(self._origin / match)))
        return os.path.normpath(self._copy_of(self._origin) / stem) + "/" * stem.endswith("/") + path[len(stem) :]

    def _copy_of(self, original: Path) -> Path:
        return self._root / original.relative_to("/")

    def create(self) -> None:
        """Copy the `originals`, and add symbolic links to the other files in their directories.

        The links let a copied script, such as `tools/setup.py`, still import `tools/helpers.py`.
        """
        for original in sorted(self.originals):
            self._copy(original)
        self._versions = self._current_versions()
        for original in self.originals:
            inside = (parent for parent in original.parents if parent.is_relative_to(self._origin))
            for directory in {original.parent, *inside}:
                for neighbour in directory.glob("*"):
                    with suppress(OSError):  # it has a copy
                        self._copy_of(neighbour).symlink_to(neighbour)

    def _copy(self, original: Path) -> None:
        """Copy a file or a tree. Symbolic links are followed, because a write to a link would reach its target."""
        copy, target = self._copy_of(original), Path(os.path.realpath(original))
        is_cycle = any(target == parent.resolve() for parent in original.parents)
        if os.path.lexists(copy) or is_cycle or target == self._root.resolve() or not os.access(target, os.R_OK):
            return
        copy.parent.mkdir(parents=True, exist_ok=True)
        is_installed_program = original.is_symlink() and not target.is_relative_to(self._origin.resolve())
        if target.is_dir():
            copy.mkdir()
            for child in original.iterdir():
                self._copy(child)
            os.utime(copy, (0, 0))  # so that a change within the same clock tick is noticed
        elif target.is_file() and not (is_installed_program and os.access(target, os.X_OK)):
            shutil.copy2(target, copy)
        else:
            copy.symlink_to(target)  # a socket, or a program such as .venv/bin/python, works only in its place

    def _current_versions(self) -> dict[str, tuple[int, int]]:
        return file_versions(self._copy_of(self._origin)) if self.originals else {}

    def move_changes(self) -> None:
        """Move what the command has written to the working directory, where the program will look for it.

        A symbolic link replaces each moved file, so that the next call of a feed command writes to the same file.
        """
        for name, version in self._current_versions().items():
            copy, relative = Path(name), Path(name).relative_to(self._copy_of(self._origin))
            is_named = any((self._origin / relative).is_relative_to(original) for original in self.originals)
            if not is_named or version == self._versions.get(name) or copy.is_symlink():
                continue
            moved = self._working_directory / relative
            (moved if copy.is_dir() else moved.parent).mkdir(parents=True, exist_ok=True)
            if not copy.is_dir():
                copy.symlink_to(copy.replace(moved))

    def remove(self) -> None:
        shutil.rmtree(self._root, ignore_errors=True)
