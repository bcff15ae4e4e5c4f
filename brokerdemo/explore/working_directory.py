"""Isolates the files of each run in an empty working directory, and notices changes and files that escape from it."""

import os
import re
import shlex
import stat
import time
from contextlib import suppress
from pathlib import Path

IDLE_PER_SCAN = 10
"""After a scan of the working directory, we wait this many times as long, so that scans take a tenth of a core."""
_WORD = re.compile(r"""(?:'[^']*'|"[^"]*"|[^\s'";&|<>()])+""")
_FOLLOWED_BY_A_PATH = ("cd", "-cp", "-classpath", "--class-path")
_NOT_STATE = re.compile(r"^/(dev|proc|sys)/|/hsperfdata_|\.log$| \(deleted\)$")


def with_absolute_paths(command: str, origin: Path) -> str:
    """Return the command with each relative path made absolute, if it exists in `origin`.

    A word counts as a path if it contains a slash or a dot, or follows `cd` or a class path option. So `python` is left
    unchanged even if a directory has that name. Everything after the argument of `cd` is also left unchanged.
    """
    previous, has_changed_directory = "", False

    def rewrite(found: re.Match[str]) -> str:
        nonlocal previous, has_changed_directory
        word, expects_path, is_final = found[0], previous in _FOLLOWED_BY_A_PATH, has_changed_directory
        previous, has_changed_directory = word, has_changed_directory or previous == "cd"
        if is_final or re.search(r"[$`\\]", word):
            return word
        (text,) = shlex.split(word)
        prefix = f"{shlex.quote(os.fspath(origin))}/" if text == word else f"{origin}/"
        parts = [
            prefix + part if (expects_path or re.search("[./]", part)) and _exists(part, origin) else part
            for part in re.split("([=:])", text)  # as in --config=app.toml, and in class paths
        ]
        if "".join(parts) == text:
            return word
        return "".join(parts) if text == word else shlex.quote("".join(parts))

    return _WORD.sub(rewrite, command)


def _exists(path: str, origin: Path) -> bool:
    return bool(path) and not os.path.isabs(path) and os.path.exists(origin / path.removesuffix("*"))


def environment_for(command: str, origin: Path) -> dict[str, str]:
    """Return the environment variables that let `python -m` find the modules in `origin`."""
    if " -m " not in command:
        return {}
    return {"PYTHONPATH": os.pathsep.join(filter(None, [os.fspath(origin), os.environ.get("PYTHONPATH")]))}


class FileWatcher:
    """Notices changes in a directory by scanning it. A scan blocks, so it belongs in a thread."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._versions: dict[str, tuple[int, int]] = {}
        self._due_s = 0.0

    @property
    def is_due(self) -> bool:
        return time.monotonic() >= self._due_s

    def has_changed(self) -> bool:
        """Return whether a file has been created, written or removed since the last call."""
        began_s, before, self._versions = time.monotonic(), self._versions, {}
        for parent, directories, files in os.walk(self._directory):
            for name in (*directories, *files):
                with suppress(OSError):  # it has just been removed
                    status = os.lstat(path := os.path.join(parent, name))
                    self._versions[path] = status.st_mtime_ns, status.st_size
        self._due_s = time.monotonic() + IDLE_PER_SCAN * (time.monotonic() - began_s)
        return self._versions != before


def files_open_outside(process_group: int, directory: Path) -> list[str]:
    """Return the files outside `directory` that a process group has open for writing. This needs Linux's /proc."""
    files = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if os.getpgid(int(process.name)) != process_group:
                continue
            for descriptor in (process / "fd").iterdir():
                if descriptor.lstat().st_mode & stat.S_IWUSR and descriptor.is_file():
                    files.add(os.readlink(descriptor))
    return sorted(
        one for one in files if not Path(one).is_relative_to(directory.resolve()) and not _NOT_STATE.search(one)
    )
