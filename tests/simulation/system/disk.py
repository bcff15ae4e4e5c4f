"""A machine's disk: a real directory, of which the simulation knows what has been synced. No fsync is executed.

The disk promises only what POSIX does. Syncing a file makes its content durable, but not its name. Syncing a directory
makes the creations, renames and deletions in it durable. A power cut keeps or undoes each other change of a directory,
except that the changes of one name stay in order. In a file, it keeps or undoes each unsynced sector and the length,
and whatever the file gained without getting its data is zeros or garbage.
"""

import errno
import os
import shutil
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from .kernel import kernel

INJECTED = "an injected disk error"
SECTOR_BYTES = 512


@dataclass(eq=False)
class _File:
    link: Path
    """A hard link outside the disk, through which the content stays readable after the file has been deleted."""
    synced: bytes = b""


@dataclass(eq=False)
class _Directory:
    synced: dict[str, _File | _Directory] = field(default_factory=dict)


_Change = dict[tuple[_Directory, str], _File | _Directory | None]
"""An atomic change of directory entries. None deletes an entry."""


@dataclass
class Crash:
    """A crash within a turn of the event loop. It happens `skipped` changes after the first that `is_trigger` accepts.

    `is_trigger` gets the name of a call and its path, which is empty for a descriptor. `action` kills the process, or
    impairs its disk.
    """

    is_trigger: Callable[[str, str], bool]
    skipped: int
    action: Callable[[], None]
    is_triggered: bool = False


class Disk:
    """The data directory of one machine, across its restarts. `seams.py` reports each file operation to it.

    Attributes:
        boot: How often the machine has lost power.
        failing_call: The name of a call, "open", "read" or "write", that is going to fail once; or "".
        is_full: While this is set, writes fail or are cut short.
        crash: The crash that is waiting for its moment, if any.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.boot = 0
        self.failing_call = ""
        self.is_full = False
        self.crash: Crash | None = None
        self._links = path.with_name(f"{path.name}.links")
        self._restore({})

    # --- faults in a call

    def before(self, call: str) -> None:
        """Raise the injected error if it is due."""
        if call == self.failing_call and kernel.random.random() < 0.5:
            self.failing_call = ""
            self.fail(call, errno.EIO)
        if call == "write" and self.is_full and kernel.random.random() < 0.5:  # the others get a part written first
            self.fail(call, errno.ENOSPC)

    def fail(self, call: str, code: int) -> None:
        kernel.current.had_disk_error = True
        kernel.note(kernel.current.name, f"gets {errno.errorcode[code]} from {call}")
        raise OSError(code, INJECTED)

    def before_change(self, call: str, path: str = "") -> None:
        """Carry out the crash if it is due. If that kills the current process, this function never returns."""
        if (crash := self.crash) is None:
            return
        crash.is_triggered = crash.is_triggered or crash.is_trigger(call, path)
        crash.skipped -= crash.is_triggered
        if crash.skipped < 0:
            self.crash, process = None, kernel.current
            kernel.note(process.name, f"is about to {call} {path}")
            kernel.current = None  # the file operations of the action are not those of the process
            crash.action()
            if not process.is_alive:
                process.abandon_turn()
            kernel.current = process

    # --- changes

    def created(self, path: str) -> None:
        self._unsynced.append({self._entry(path): self._register(path)})

    def renamed(self, source: str, target: str) -> None:
        self._unsynced.append({self._entry(source): None, self._entry(target): self._nodes[os.stat(target).st_ino]})

    def deleted(self, path: str) -> None:
        self._unsynced.append({self._entry(path): None})

    def sync(self, fd: int) -> None:
        node = self._nodes[os.fstat(fd).st_ino]
        if isinstance(node, _File):
            with open(node.link, "rb", buffering=0) as file:
                node.synced = file.readall()
            return
        needed: set[tuple[_Directory, str]] = set()
        durable, unsynced = [], []
        for change in reversed(self._unsynced):
            if any(entry in needed or entry[0] is node for entry in change):
                needed.update(change)
                durable.append(change)
            else:
                unsynced.append(change)
        for change in reversed(durable):
            _apply(change)
        self._unsynced = unsynced[::-1]

    def _entry(self, path: str) -> tuple[_Directory, str]:
        parent, name = os.path.split(path)
        return self._nodes[os.stat(parent).st_ino], name

    def _register(self, path: str | Path) -> _File | _Directory:
        inode = os.stat(path).st_ino
        if os.path.isdir(path):
            self._nodes[inode] = _Directory()
        else:
            self._nodes[inode] = _File(self._links / str(inode))
            os.link(path, self._nodes[inode].link)
        return self._nodes[inode]

    # --- losses

    def lose_power(self) -> None:
        """Undo a random part of what is not synced: nothing, everything, or anything in between."""
        self.boot += 1
        chance = kernel.random.choice((0, 0.5, 0.8, 0.8, 0.95))  # that a change is kept
        undone: set[tuple[_Directory, str]] = set()
        for change in self._unsynced:
            if undone.isdisjoint(change) and kernel.random.random() < chance:
                _apply(change)
            else:
                undone.update(change)
        self._restore(_surviving(self._root, kernel.random.choice((0, 0.5, 0.9))))

    def wipe(self) -> None:
        self._restore({})

    def _restore(self, tree: dict) -> None:
        """Replace everything on the disk with a tree of contents, all of which is durable."""
        for directory in (self.path, self._links):
            shutil.rmtree(directory, ignore_errors=True)
        self._links.mkdir()
        self._nodes: dict[int, _File | _Directory] = {}  # by inode
        self._unsynced: list[_Change] = []
        self._root = self._write(self.path, tree)

    def _write(self, path: Path, content: dict | bytes) -> _File | _Directory:
        if isinstance(content, bytes):
            path.write_bytes(content)
        else:
            path.mkdir()
            content = {name: self._write(path / name, child) for name, child in content.items()}
        node = self._register(path)
        node.synced = content
        return node


def _apply(change: _Change) -> None:
    for (directory, name), node in change.items():
        if node is None:
            directory.synced.pop(name, None)
        else:
            directory.synced[name] = node


def _surviving(node: _File | _Directory, chance: float) -> dict | bytes:
    """Return what a power cut leaves of a file or a directory. `chance` is that of an unsynced write being kept."""
    if isinstance(node, _Directory):
        return {name: _surviving(child, chance) for name, child in node.synced.items()}
    rng, old, new = kernel.random, node.synced, node.link.read_bytes()
    if old == new or rng.random() < chance:
        return new
    if not chance or rng.random() < 0.4:
        return old
    length = rng.choice((len(new), rng.randint(*sorted((len(old), len(new))))))
    filler = rng.choice((bytes, rng.randbytes))(length)
    versions = [content[:length] + filler[len(content) :] for content in (old, new, new)]
    return b"".join(rng.choice(versions)[at : at + SECTOR_BYTES] for at in range(0, length, SECTOR_BYTES))
