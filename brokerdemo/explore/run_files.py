"""Decides which file each command of a run gets for a relative path: the project's original, or the run's own.

* A setup or a feed command gets copies, because it is written for an empty directory: `rm -rf ./data` must not delete
  the project's `data`, while `psql -f schema.sql` must find its file. Nothing in the text of a command tells these two
  apart. No symbolic link leads from the copies to the project's files or directories.
* The program and the check get the originals, except where the setup or the feed command names the same file, or the
  setup has written it. Such a file is *shared*: all commands get the run's copy.
"""

import glob
import os
import re
import shutil
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from brokerdemo.explore.project_files import absolute_path, with_absolute_paths, with_paths
from brokerdemo.explore.working_directory import file_versions

NEIGHBOUR_FILES_MAX, NEIGHBOUR_BYTES_MAX = 1_000, 32 << 20
"""The limits for all the files that are copied only because they lie beside a named one. Every run copies them."""
_SQLITE_SUFFIXES = ("-wal", "-shm", "-journal")
_BEGINS_WITH_CD = re.compile(r"[\s({]*cd\s")
_LEAVES_ITS_DIRECTORY = re.compile(r"\bcd\s+(\./?[\s;&]|[\w.].*\.\.|\.\.)", re.DOTALL)
"""Matches a command that needs a copy of the whole project, because the paths after `cd` are not rewritten."""
_BEFORE_CODE = re.compile(
    r"""(^|;|&&|(?<!>)\|) \s* (\w+=[^\s'"]*\s+)*                       # the start of a command, whose program follows,
        ((\S*/)?(python[\d.]*|sh|bash|node|ruby|perl|java\s+-jar)\s+)?\Z  # or the script of an interpreter
    | (\s(-cp|-classpath|--class-path)\s+ | \b(PYTHON|CLASS|NODE_)?PATH=) [^\s;&|<>]*\Z  # a search path""",
    re.VERBOSE,
)
"""Matches the text before a path that is only executed, so that it needs no copy."""
_BEFORE_WRAPPED_PROGRAM = re.compile(r"\b(env|exec|nice|time|timeout|xargs)(\s+(-\S+|\d\S*|\w+=\S*))*\s+\Z")
_DIRECTORY_BEFORE_VARIABLE = re.compile(r"(?<![^\s'\"=<>])([\w.][\w./-]*)/[\w.-]*[$`]")  # as in spool/$ID.json
_BEFORE_OUTPUT = re.compile(r">[|&]?\s*\Z")


class _Mention(NamedTuple):
    """A path of the project that a command names."""

    path: Path
    is_code: bool
    is_output: bool


class RunFiles:
    """The copies of the project's files for one run. The methods block.

    Call `create`, run the setup, call `share`, and then run the other commands.

    Attributes:
        originals: The files and directories of the project that are copied because a command names them.
        shared: The originals whose copy the program and the check get too.
        left_out: The files and directories beside the originals that are too large to be copied.
    """

    def __init__(
        self, origin: Path, working_directory: Path, root: Path, *, helpers: Sequence[str], programs: Sequence[str]
    ) -> None:
        """Plan the copies. Each is placed below `root`, at the absolute path of its original.

        `helpers` are the setup and the feed command, and `programs` are the program and the check.
        """
        self._origin, self._working_directory, self._root = origin, working_directory, root
        self._versions: dict[str, tuple[int, int]] = {}
        self._written_by_setup: set[Path] = set()
        self.left_out: list[Path] = []
        self._in_project = [command for command in (*helpers, *programs) if _BEGINS_WITH_CD.match(command)]
        helpers = [command for command in helpers if not _BEGINS_WITH_CD.match(command)]
        self._of_helpers = named = [one for one in self._mentions(helpers) if not one.is_code]
        programs = [command for command in programs if not _BEGINS_WITH_CD.match(command)]
        self._of_programs = [one for one in self._mentions(programs) if os.path.exists(one.path)]
        self.shared = {
            one.path
            for one in self._of_programs
            if not one.is_code and any(_overlap(one.path, other.path) for other in named)
        }
        wanted = self.shared | {one.path for one in named if not one.is_output}
        wanted |= {Path(f"{path}{suffix}") for path in wanted for suffix in _SQLITE_SUFFIXES}
        self.originals = {path for path in wanted if os.path.exists(path)}
        if any(_LEAVES_ITS_DIRECTORY.search(command) for command in helpers):
            self.originals.add(origin)

    def _mentions(self, commands: Iterable[str]) -> list[_Mention]:
        mentions: list[_Mention] = []

        def note(path: str, before: str) -> str:
            stem = path.removesuffix("*")
            if not self._is_whole_project(stem):
                matches = glob.glob(glob.escape(stem) + path[len(stem) :], root_dir=self._origin)
                is_output = bool(_BEFORE_OUTPUT.search(before))
                originals = map(self._original, matches or [stem])
                mentions.extend(_Mention(one, self._is_code(one, before), is_output) for one in originals)
            return path

        for command in commands:
            with_paths(command, note)
            directories = map(self._original, _DIRECTORY_BEFORE_VARIABLE.findall(command))
            mentions.extend(_Mention(directory, is_code=False, is_output=True) for directory in directories)
        return [
            one for one in mentions if os.path.exists(one.path.parent) and not self._origin.is_relative_to(one.path)
        ]

    def _original(self, path: str) -> Path:
        return Path(os.path.normpath(self._origin / path.removesuffix("*")))

    def _copy_of(self, original: Path) -> Path:
        return self._root / original.relative_to("/")

    def _in_working_directory(self, original: Path) -> Path | None:
        is_inside = original.is_relative_to(self._origin)
        return self._working_directory / original.relative_to(self._origin) if is_inside else None

    def _is_whole_project(self, path: str) -> bool:
        """Return True for a path such as the `.` in `jq .` or the `./*` in `rm ./*`."""
        return self._origin.is_relative_to(self._original(path))

    def _is_code(self, original: Path, before: str) -> bool:
        is_wrapped = _BEFORE_WRAPPED_PROGRAM.search(before) and self._is_installed_program(original)
        return bool(is_wrapped or _BEFORE_CODE.search(before))

    def _is_installed_program(self, original: Path) -> bool:
        """Return True for a link such as .venv/bin/python, which leads to a program outside the project."""
        target = Path(os.path.realpath(original))
        is_outside = os.path.islink(original) and not target.is_relative_to(self._origin.resolve())
        return is_outside and target.is_file() and os.access(target, os.X_OK)

    # --- the commands

    def for_helper(self, command: str) -> str:
        """Return the setup or the feed command, with its paths rewritten to name the run's files."""
        if _BEGINS_WITH_CD.match(command):
            return with_absolute_paths(command, self._origin)

        def locate(path: str, before: str) -> str:
            original = self._original(path)
            if own := self._own_path(path):
                return own
            if self._is_code(original, before):
                return absolute_path(path, self._origin)
            is_of_the_run = _BEFORE_OUTPUT.search(before) or os.path.lexists(self._working_directory / path)
            if (self._is_whole_project(path) or is_of_the_run) and before.split()[-1:] != ["cd"]:
                return path
            return self._path_of_copy(path) if os.path.exists(original) else path

        return with_paths(command, locate)

    def for_program(self, command: str) -> str:
        """Return the program or the check, with its paths rewritten to name the originals or the shared files."""
        if _BEGINS_WITH_CD.match(command):
            return with_absolute_paths(command, self._origin)

        def locate(path: str, _before: str) -> str:
            return self._own_path(path) or absolute_path(path, self._origin)

        return with_paths(command, locate)

    def split_names(self) -> list[str]:
        """Return the names of the run's files that also occur in a command which runs in the project itself."""
        names = {os.path.relpath(one.path, self._origin) for one in self._of_helpers}
        words = {os.path.normpath(word) for command in self._in_project for word in re.findall(r"[\w./-]+", command)}
        return sorted(names & words)

    def _own_path(self, path: str) -> str:
        """Return the path that all commands get for a file of the run, or "" if the file is not one."""
        original = self._original(path)
        if _is_within(original, self.shared):
            return self._path_of_copy(path)
        return path if _is_within(original, self._written_by_setup) else ""

    def _path_of_copy(self, path: str) -> str:
        directory, name = os.path.split(path)  # the last name stays as it is written, such as `*` or `.`
        return f"{self._copy_of(self._original(directory))}/{name}"

    # --- the copies

    def create(self) -> None:
        """Copy the `originals`, and as many of the files beside them as the limits allow, the smallest first.

        The neighbours let a copied script, such as `tools/setup.py`, still import `tools/helpers.py`.
        """
        for original in sorted(self.originals):
            self._copy(original)
        files = size = 0
        sizes = {neighbour: _size(neighbour) for neighbour in self._neighbours()}
        for neighbour in sorted(sizes, key=lambda path: (_share_of_limits(*sizes[path]), path)):
            files, size = files + sizes[neighbour][0], size + sizes[neighbour][1]
            if _share_of_limits(files, size) > 1:
                self.left_out.append(neighbour)
            else:
                self._copy(neighbour, is_named=False)
        self._versions = self._current_versions()

    def _neighbours(self) -> Iterator[Path]:
        directories = {original.parent for original in self.originals if original != self._origin}
        directories |= {parent for one in directories for parent in one.parents if parent.is_relative_to(self._origin)}
        for directory in directories:
            for path in directory.glob("*"):
                # This leaves out .git and .venv, and all hidden files of a directory such as $HOME.
                is_private = path.name.startswith(".") and (path.is_dir() or not path.is_relative_to(self._origin))
                if not is_private and not self._is_installed_program(path) and not os.path.lexists(self._copy_of(path)):
                    yield path

    def _copy(self, original: Path, *, is_named: bool = True) -> None:
        """Copy a file or a tree. Symbolic links are followed, because a write to a link would reach its target."""
        copy, target = self._copy_of(original), Path(os.path.realpath(original))
        if os.path.lexists(copy) or _is_cycle(original) or target == self._root.resolve():
            return
        if not os.access(target, os.R_OK):
            return
        copy.parent.mkdir(parents=True, exist_ok=True)
        if target.is_dir():
            copy.mkdir()
            for child in original.iterdir():
                self._copy(child, is_named=is_named)
            os.utime(copy, (0, 0))  # so that a change within the same clock tick is noticed
        elif target.is_file() and not self._is_installed_program(original):
            shutil.copy2(target, copy)
        elif is_named:
            copy.symlink_to(target)  # a socket or an installed program works only in its place

    def _current_versions(self) -> dict[str, tuple[int, int]]:
        return file_versions(self._copy_of(self._origin)) if self.originals else {}

    def share(self) -> None:
        """Give the other commands what the setup has written, whether or not it named those files.

        A symbolic link in the working directory leads to each shared copy, for commands that open it by a relative
        path of their own.
        """
        now = self._current_versions()
        changed = [Path(name) for name in now.keys() | self._versions if now.get(name) != self._versions.get(name)]
        changed = [path for path in changed if path.name != "__pycache__" and path.parent.name != "__pycache__"]
        for original in {one.path for one in self._of_programs}:
            own = self._in_working_directory(original)
            if any(path.is_relative_to(self._copy_of(original)) and not path.is_dir() for path in changed):
                self.shared.add(original)
            elif own and os.path.lexists(own) and not _is_within(original, self.shared):
                self._written_by_setup.add(original)
        for copy, own in self._links():
            if own.is_dir():
                shutil.copytree(own, copy, symlinks=True, dirs_exist_ok=True)
                shutil.rmtree(own)
            elif os.path.lexists(own):
                own.replace(copy)
            if copy.exists():
                own.parent.mkdir(parents=True, exist_ok=True)
                own.symlink_to(copy)
        self.move_changes()

    def _links(self) -> Iterator[tuple[Path, Path]]:
        """Yield each shared copy that is not part of another one, with its path in the working directory."""
        for original in self.shared:
            if (own := self._in_working_directory(original)) and not _is_within(original.parent, self.shared):
                yield self._copy_of(original), own

    def move_changes(self) -> None:
        """Move what a command has written to its unshared copies to the working directory, where the program looks.

        A symbolic link replaces each moved file, so that the next call of a feed command writes to the same file.
        """
        for name, version in self._current_versions().items():
            copy, relative = Path(name), Path(name).relative_to(self._copy_of(self._origin))
            original = self._origin / relative
            is_shared = _is_within(Path(re.sub(f"({'|'.join(_SQLITE_SUFFIXES)})$", "", str(original))), self.shared)
            if is_shared or not _is_within(original, self.originals):
                continue
            if version == self._versions.get(name) or copy.is_symlink():
                continue
            moved = self._working_directory / relative
            (moved if copy.is_dir() else moved.parent).mkdir(parents=True, exist_ok=True)
            if not copy.is_dir():
                copy.symlink_to(copy.replace(moved))

    def remove(self) -> None:
        """Delete the copies. The shared ones are results of the run, so they move to the working directory."""
        for copy, own in self._links():
            if own.is_symlink() and copy.exists():
                own.unlink()
                copy.replace(own)
        shutil.rmtree(self._root, ignore_errors=True)


def _is_within(path: Path, places: Iterable[Path]) -> bool:
    return any(path.is_relative_to(place) for place in places)


def _overlap(one: Path, other: Path) -> bool:
    return one.is_relative_to(other) or other.is_relative_to(one)


def _is_cycle(path: Path) -> bool:
    return path.is_symlink() and any(Path(os.path.realpath(path)) == parent.resolve() for parent in path.parents)


def _share_of_limits(files: int, size: int) -> float:
    return max(files / NEIGHBOUR_FILES_MAX, size / NEIGHBOUR_BYTES_MAX)


def _size(path: Path) -> tuple[int, int]:
    """Return the numbers of files and of bytes in a tree. The count stops as soon as it exceeds the limits."""
    files, size, remaining = 0, 0, [path]
    while remaining and _share_of_limits(files + len(remaining), size) <= 1:
        path, files = remaining.pop(), files + 1
        if os.path.isfile(path):
            size += path.stat().st_size
        elif not _is_cycle(path):
            remaining += path.glob("*")
    return files + len(remaining), size
