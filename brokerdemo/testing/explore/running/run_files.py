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
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.explore.running.project_files import absolute_path, with_absolute_paths, with_paths
from brokerdemo.testing.explore.running.working_directory import FileVersion, file_versions
from brokerdemo.testing.harness.programs.tree_size import is_cycle, smallest_within_limits

_SQLITE_SUFFIXES = ("-wal", "-shm", "-journal")
_BEGINS_WITH_CD = re.compile(r"[\s({]*cd\s")
_ENDS_WITH_CD = re.compile(r"(^|[\s;&|(])cd\s+$")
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
    """True if the file is only executed, as in `python tools/seed.py`."""
    is_output: bool
    """True if the command writes there without reading, as in `> shop.db`."""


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
        self._versions: dict[str, FileVersion] = {}
        """The version of each copy when it was made."""
        self._written_by_setup: set[Path] = set()
        """The originals that the program names, and in whose place the setup has written to the working directory."""
        self._in_project = [command for command in (*helpers, *programs) if _runs_in_project(command)]
        self._of_helpers = [mention for mention in self._mentions(helpers) if not mention.is_code]
        # A path of a program that is not in the project stays relative, and so names a file in the working directory.
        self._of_programs = [mention for mention in self._mentions(programs) if os.path.exists(mention.path)]
        self._split: dict[str, dict[str, FileVersion]] = {}
        """The versions of the run's files when they were copied, for each of `_split_names`."""
        self.left_out: list[Path] = []
        self.shared = self._named_by_both()
        self.originals = self._files_to_copy()
        if any(_needs_whole_project(command) for command in helpers):
            self.originals.add(origin)

    def _named_by_both(self) -> set[Path]:
        """Return the data files that the program or the check names, and that a helper names too.

        Example: the feed command appends to `data/notes.txt`, and the program reads that file or lists `./data`.
        """
        data_files = (mention.path for mention in self._of_programs if not mention.is_code)
        return {path for path in data_files if any(_overlap(path, mention.path) for mention in self._of_helpers)}

    def _files_to_copy(self) -> set[Path]:
        """Return the existing files that are shared, or that a helper may read."""
        paths = self.shared | {mention.path for mention in self._of_helpers if not mention.is_output}
        # The latest rows of an open `shop.db` are in `shop.db-wal`.
        paths |= {Path(f"{path}{suffix}") for path in paths for suffix in _SQLITE_SUFFIXES}
        return {path for path in paths if os.path.exists(path)}

    def _mentions(self, commands: Iterable[str]) -> list[_Mention]:
        """Return the paths that the commands name in existing directories, unless a command runs in the project.

        A path with a variable, such as `spool/$ID.json`, counts as a write to its directory. The project's directory
        and its parents are left out, so that the `.` in `jq .` does not copy the whole project.
        """
        mentions: list[_Mention] = []

        def collect(path: str, before: str) -> str:
            mentions.extend(self._mentions_of_path(path, before))
            return path

        for command in commands:
            if _runs_in_project(command):
                continue
            with_paths(command, collect)
            directories = map(self._original, _DIRECTORY_BEFORE_VARIABLE.findall(command))
            mentions.extend(_Mention(directory, is_code=False, is_output=True) for directory in directories)
        # The file itself need not exist: a helper may create `data/new.txt` for a program that lists `./data`.
        in_existing_directories = (mention for mention in mentions if os.path.exists(mention.path.parent))
        return [mention for mention in in_existing_directories if not self._origin.is_relative_to(mention.path)]

    def _mentions_of_path(self, path: str, before: str) -> list[_Mention]:
        """Return a mention of a path, or of each file that matches it if it ends in a wildcard, as `shop.db*` does."""
        stem = path.removesuffix("*")
        if self._is_whole_project(stem):
            return []
        wildcard = path[len(stem) :]
        matches = glob.glob(glob.escape(stem) + wildcard, root_dir=self._origin)
        # Nothing matches a file that is yet to be written, or `spool/*` while that directory is empty.
        originals = map(self._original, matches or [stem])
        is_output = bool(_BEFORE_OUTPUT.search(before))
        return [_Mention(original, self._is_code(original, before), is_output) for original in originals]

    def _original(self, path: str) -> Path:
        """Return the absolute path in the project for a path of a command, without a final wildcard."""
        return Path(os.path.normpath(self._origin / path.removesuffix("*")))

    def _copy_of(self, original: Path) -> Path:
        return self._root / original.relative_to("/")

    def _in_working_directory(self, original: Path) -> Path | None:
        """Return the path with the same relative name in the working directory, or None for one outside the project."""
        is_inside = original.is_relative_to(self._origin)
        return self._working_directory / original.relative_to(self._origin) if is_inside else None

    def _is_whole_project(self, path: str) -> bool:
        """Return True for a path such as the `.` in `jq .` or the `./*` in `rm ./*`."""
        return self._origin.is_relative_to(self._original(path))

    def _is_code(self, original: Path, before: str) -> bool:
        """Return whether a file is only executed, judging by the text of the command `before` its path."""
        if _BEFORE_CODE.search(before):
            return True
        # After a wrapper, a path may be a program, as in `env ./python`, or data, as in `env -C ./tools`.
        return bool(_BEFORE_WRAPPED_PROGRAM.search(before)) and self._is_installed_program(original)

    def _is_installed_program(self, original: Path) -> bool:
        """Return True for a link such as .venv/bin/python, which leads to a program outside the project."""
        target = Path(os.path.realpath(original))
        is_outside = os.path.islink(original) and not target.is_relative_to(self._origin.resolve())
        return is_outside and target.is_file() and os.access(target, os.X_OK)

    # --- the commands

    def for_helper(self, command: str) -> str:
        """Return the setup or the feed command, with its paths rewritten to name the run's files."""
        if _runs_in_project(command):
            return with_absolute_paths(command, self._origin)
        return with_paths(command, self._path_for_helper)

    def _path_for_helper(self, path: str, before: str) -> str:
        """Return what a helper gets for a path. A path that stays relative names a file in the working directory."""
        original = self._original(path)
        if path_in_run := self._own_path(path):
            return path_in_run
        if self._is_code(original, before):
            return absolute_path(path, self._origin)
        if not os.path.exists(original):
            return path
        if _ENDS_WITH_CD.search(before):
            return self._path_of_copy(path)  # even for `.`, as in `mkdir out && cd . && make`
        is_output = bool(_BEFORE_OUTPUT.search(before))  # as in `echo new > shop.db`
        is_in_working_directory = os.path.lexists(self._working_directory / path)  # an earlier command has written it
        if is_output or is_in_working_directory or self._is_whole_project(path):
            return path
        return self._path_of_copy(path)

    def for_program(self, command: str) -> str:
        """Return the program or the check, with its paths rewritten to name the originals or the shared files."""
        if _runs_in_project(command):
            return with_absolute_paths(command, self._origin)

        def locate(path: str, _before: str) -> str:
            return self._own_path(path) or absolute_path(path, self._origin)

        return with_paths(command, locate)

    def _split_names(self) -> list[str]:
        """Return the names that mean the run's file in one command and the original in another.

        Example: the setup `sqlite3 ./shop.db` gets a copy, but the program `cd . && ./app shop.db` opens the original.
        """
        names = {os.path.relpath(mention.path, self._origin) for mention in self._of_helpers}
        words = {os.path.normpath(word) for command in self._in_project for word in re.findall(r"[\w./-]+", command)}
        return sorted(names & words)

    def _versions_in_run(self, name: str) -> dict[str, FileVersion]:
        """Return the versions of the files that a helper can reach by a name, except Python's caches."""
        versions: dict[str, FileVersion] = {}
        for path in (self._copy_of(self._original(name)), self._working_directory / name):
            versions |= file_versions(path)
            if path.is_file():
                versions[str(path)] = FileVersion(path.stat().st_mtime_ns, path.stat().st_size)
        return {path: version for path, version in versions.items() if not _is_cache_or_directory(Path(path))}

    def _refuse_split_writes(self) -> None:
        """Raise ClusterError (usage) if a helper has changed a file of which another command gets the original."""
        for name, versions in self._split.items():
            if self._versions_in_run(name) != versions:
                why = "the setup or the feed command has changed a copy, but a command with `cd` gets the original"
                raise ClusterError(Code.USAGE, f"{name} means two files", why, "begin all of them with `cd`, or none")

    def _own_path(self, path: str) -> str:
        """Return the path that all commands get for a file of the run, or "" if the file is not one."""
        original = self._original(path)
        if _is_within(original, self.shared):
            return self._path_of_copy(path)
        # What the setup has written is in the working directory, so its path stays relative.
        return path if _is_within(original, self._written_by_setup) else ""

    def _path_of_copy(self, path: str) -> str:
        """Return the absolute path of the copy for a path of a command."""
        directory, name = os.path.split(path)  # the last name stays as it is written, such as `*` or `.`
        return f"{self._copy_of(self._original(directory))}/{name}"

    # --- the copies

    def create(self) -> None:
        """Copy the `originals`, and as many of the files beside them as the limits allow, the smallest first.

        The neighbours let a copied script, such as `tools/setup.py`, still import `tools/helpers.py`.
        """
        for original in sorted(self.originals):  # `data` before `data/a`, since `_copy` skips an existing directory
            self._copy(original)
        fitting, self.left_out = smallest_within_limits(self._neighbours())
        for neighbour in fitting:
            with suppress(FileNotFoundError):  # it has just been deleted, and the command may not need it
                self._copy(neighbour, is_named=False)
        self._versions = self._current_versions()
        self._split = {name: self._versions_in_run(name) for name in self._split_names()}

    def _neighbours(self) -> Iterator[Path]:
        """Yield the uncopied files and directories beside each original, and beside its parents in the project."""
        directories = {original.parent for original in self.originals if original != self._origin}
        ancestors = {ancestor for directory in directories for ancestor in directory.parents}
        directories |= {ancestor for ancestor in ancestors if ancestor.is_relative_to(self._origin)}
        for directory in directories:
            yield from filter(self._is_worth_copying, directory.glob("*"))

    def _is_worth_copying(self, neighbour: Path) -> bool:
        """Return whether to copy a file or a directory that no command names."""
        if neighbour.name.startswith("."):
            if neighbour.is_dir():
                return False  # such as .git and .venv
            if not neighbour.is_relative_to(self._origin):
                return False  # such as the hidden files of $HOME
        # The directory of the runs may lie in the project, and must not be copied into itself.
        contains_the_copies = self._root.is_relative_to(neighbour)
        is_copied = os.path.lexists(self._copy_of(neighbour))
        return not contains_the_copies and not is_copied and not self._is_installed_program(neighbour)

    def _copy(self, original: Path, *, is_named: bool = True) -> None:
        """Copy a file or a tree. Symbolic links are followed, because a write to a link would reach its target."""
        copy, target = self._copy_of(original), Path(os.path.realpath(original))
        # It has been copied with its directory, or the copy would never end: it links to a parent, or holds the copies.
        if os.path.lexists(copy) or is_cycle(original) or target == self._root.resolve():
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
        elif is_named:  # a mere neighbour gets no link, as the links lead out of the copies
            copy.symlink_to(target)  # a socket or an installed program works only in its place

    def _current_versions(self) -> dict[str, FileVersion]:
        """Return the version of each copy of a file in the project, by its path."""
        return file_versions(self._copy_of(self._origin)) if self.originals else {}

    def share(self) -> None:
        """Give the other commands what the setup has written, whether or not it named those files.

        A symbolic link in the working directory leads to each shared copy, for commands that open it by a relative
        path of their own.
        """
        self._refuse_split_writes()
        changed_copies = self._changed_copies()
        for original in {mention.path for mention in self._of_programs}:
            work_path = self._in_working_directory(original)
            if any(copy.is_relative_to(self._copy_of(original)) for copy in changed_copies):
                self.shared.add(original)  # for example, a copied script has emptied the `app.cfg` beside it
            elif work_path and os.path.lexists(work_path) and not _is_within(original, self.shared):
                self._written_by_setup.add(original)  # for example, with `> $name.cfg`
        for copy, work_path in self._links():
            _replace_with_link(work_path, copy)
        self._split = {name: self._versions_in_run(name) for name in self._split}  # a link may have been added
        self.move_changes()

    def _changed_copies(self) -> list[Path]:
        """Return the files among the copies that have been created, written or deleted, except Python's caches."""
        before, now = self._versions, self._current_versions()
        changed = (Path(name) for name in before.keys() | now.keys() if before.get(name) != now.get(name))
        return [path for path in changed if not _is_cache_or_directory(path)]

    def _links(self) -> Iterator[tuple[Path, Path]]:
        """Yield each shared copy that is not part of another one, with its path in the working directory."""
        for original in self.shared:
            if (work_path := self._in_working_directory(original)) and not _is_within(original.parent, self.shared):
                yield self._copy_of(original), work_path

    def move_changes(self) -> None:
        """Move what a command has written to its unshared copies to the working directory, where the program looks.

        A symbolic link replaces each moved file, so that the next call of a feed command writes to the same file.
        """
        self._refuse_split_writes()
        for name, version in self._current_versions().items():
            copy = Path(name)
            relative = copy.relative_to(self._copy_of(self._origin))
            original = self._origin / relative
            is_shared = _is_within(_without_sqlite_suffix(original), self.shared)
            is_only_a_neighbour = not _is_within(original, self.originals)
            is_unchanged = version == self._versions.get(name)
            # A shared copy stays where all commands use it. A link is left by an earlier move, or leads to a socket or
            # an installed program.
            if is_shared or is_only_a_neighbour or is_unchanged or copy.is_symlink():
                continue
            moved = self._working_directory / relative
            if copy.is_dir():
                moved.mkdir(parents=True, exist_ok=True)
            else:
                moved.parent.mkdir(parents=True, exist_ok=True)
                copy.replace(moved)
                copy.symlink_to(moved)

    def remove(self) -> None:
        """Delete the copies. The shared ones are results of the run, so they move to the working directory."""
        for copy, work_path in self._links():
            # The program may have replaced the link with a file of its own, or have deleted the link or the copy.
            if work_path.is_symlink() and copy.exists():
                work_path.unlink()
                copy.replace(work_path)
        shutil.rmtree(self._root, ignore_errors=True)


def _is_cache_or_directory(path: Path) -> bool:
    # A mere import writes `__pycache__`, and thereby also changes the modification time of the directory above it.
    return "__pycache__" in (path.name, path.parent.name) or path.is_dir()


def _runs_in_project(command: str) -> bool:
    """Return whether a command begins with `cd`, as in `cd . && make reset`. It then works on the project's files."""
    return bool(_BEGINS_WITH_CD.match(command))


def _needs_whole_project(helper: str) -> bool:
    """Return whether a helper may reach any file after a later `cd`, as in `true; cd data && : >../shop.db`."""
    return not _runs_in_project(helper) and bool(_LEAVES_ITS_DIRECTORY.search(helper))


def _replace_with_link(work_path: Path, copy: Path) -> None:
    """Move what the setup has written at `work_path` into a shared copy, and link to the copy."""
    if work_path.is_dir():
        shutil.copytree(work_path, copy, symlinks=True, dirs_exist_ok=True)
        shutil.rmtree(work_path)
    elif os.path.lexists(work_path):
        work_path.replace(copy)
    if copy.exists():  # the setup may have deleted it
        work_path.parent.mkdir(parents=True, exist_ok=True)
        work_path.symlink_to(copy)


def _without_sqlite_suffix(path: Path) -> Path:
    """Return `shop.db` for `shop.db-wal`, which must stay beside its database, and any other path unchanged."""
    return Path(re.sub(f"({'|'.join(_SQLITE_SUFFIXES)})$", "", str(path)))


def _is_within(path: Path, places: Iterable[Path]) -> bool:
    return any(path.is_relative_to(place) for place in places)


def _overlap(first: Path, second: Path) -> bool:
    """Return whether two paths are equal, or one contains the other."""
    return first.is_relative_to(second) or second.is_relative_to(first)
