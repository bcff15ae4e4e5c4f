"""Keeps the files that a service has before its first start, so that a control can begin with the same state.

Otherwise a control would find the ids that the service has seen, or add to its totals, and would change its files.
"""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from brokerdemo.cluster import state_dir
from brokerdemo.testing.harness.programs.service_runner import Launch
from brokerdemo.testing.harness.programs.tree_size import smallest_within_limits

STREAMS_STATE = "kafka-streams"
"""The default `state.dir` of Kafka Streams, within the JVM's temporary directory."""
_PLAIN_PATH = re.compile(r"[\w./+@-]*")


@dataclass(frozen=True, slots=True)
class ControlWorkspace:
    """Where a control runs."""

    origin: Path
    directory: Path
    """The copy of the working directory `origin`, or that directory itself."""
    temporary: Path

    def __call__(self, launch: Launch) -> Launch:
        environment = {**self.environment, **launch.environment}
        return launch._replace(line=self.redirect(launch.line), environment=environment, directory=self.directory)

    def redirect(self, text: str) -> str:
        """Make each absolute path into the working directory lead into its copy instead."""
        # The text may be a shell command, so the new prefix must have no character that would need quoting.
        is_quoted_alike = _PLAIN_PATH.fullmatch(str(self.directory).removesuffix(str(self.origin)))
        # Only a whole path matches: for /srv/shop, neither /old/srv/shop nor /srv/shop2 does.
        path = rf"(?<![\w./-]){re.escape(str(self.origin))}(?![^/\s'\";:&|)])"
        return re.sub(path, lambda _: str(self.directory), text) if is_quoted_alike else text

    @property
    def environment(self) -> dict[str, str]:
        """The variables that differ from those of the service's first instance."""
        inherited = {name: text for name, text in os.environ.items() if not name.startswith(("BROKERDEMO_", "PATH"))}
        changed = {name: self.redirect(text) for name, text in inherited.items() if self.redirect(text) != text}
        # The JVM on Linux ignores TMPDIR, and Kafka Streams keeps its state in the JVM's temporary directory.
        java_options = f"{os.environ.get('JAVA_TOOL_OPTIONS', '')} -Djava.io.tmpdir='{self.temporary}'"
        return changed | {"TMPDIR": str(self.temporary), "JAVA_TOOL_OPTIONS": java_options.strip()}


class InitialState:
    """A copy, in the empty directory `scratch`, of the working directory and of Kafka Streams' local state.

    What is hidden or too large, such as `.venv` or `node_modules`, is linked instead.
    """

    def __init__(self, scratch: Path) -> None:
        self._scratch = scratch
        self._origin = Path.cwd()
        temporary = Path(tempfile.gettempdir()).resolve()
        # A working directory that contains the home or the temporary directory, such as /, is not copied.
        self._is_project = not any(shared.is_relative_to(self._origin) for shared in (Path.home(), temporary))
        _mirror(self._origin if self._is_project else None, scratch / "project")
        _mirror(temporary / STREAMS_STATE, scratch / STREAMS_STATE)

    def workspace(self, name: str) -> ControlWorkspace:
        """Return a new copy of the initial state."""
        root = self._scratch / name
        shutil.copytree(self._scratch / STREAMS_STATE, root / "temporary" / STREAMS_STATE, symlinks=True)
        if not self._is_project:
            return ControlWorkspace(self._origin, self._origin, root / "temporary")
        directory = root / "files" / self._origin.relative_to(self._origin.anchor)
        shutil.copytree(self._scratch / "project", directory, symlinks=True)
        for original, copy in zip(self._origin.parents, directory.parents, strict=False):  # for `../lib/shop.jar`
            for entry in original.glob("*"):
                with suppress(FileExistsError):
                    (copy / entry.name).symlink_to(entry)
        return ControlWorkspace(self._origin, directory, root / "temporary")


def _mirror(directory: Path | None, copy: Path) -> None:
    """Copy the small files and directories of a directory, if it exists, and link to the others."""
    copy.mkdir()
    entries = list(directory.glob("*")) if directory else []
    small, _ = smallest_within_limits(filter(_may_be_copied, entries))
    if small:
        _copy(small, copy)
    for entry in entries:
        if not os.path.lexists(copy / entry.name):
            (copy / entry.name).symlink_to(entry)


def _may_be_copied(entry: Path) -> bool:
    """Return False for a link, a socket, a named pipe, a hidden directory, and the directory of our own clusters."""
    if entry.is_symlink():
        return False
    is_visible_directory = os.path.isdir(entry) and not entry.name.startswith(".")
    return os.path.isfile(entry) or (is_visible_directory and not state_dir.home().resolve().is_relative_to(entry))


def _copy(originals: Sequence[Path], directory: Path) -> None:
    """Copy files and trees into a directory, as far as they can be read.

    Another process does that. If this one closed a file, it would lose its POSIX locks on it, such as those of a
    SQLite connection that a test has open.
    """
    subprocess.run(["cp", "-RPp", *originals, directory], stderr=subprocess.DEVNULL)
