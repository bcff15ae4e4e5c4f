"""Tracks which clients watch which znodes, and sends the watch events.

ZooKeeper counterparts: WatchManager, and the calls of triggerWatch in DataTree.
"""

from collections.abc import KeysView
from typing import Protocol

from coordination.auth.acl import AccessControl, Identities
from coordination.processors.stats import Counters
from coordination.tree.data_tree import Change
from coordination.wire.opcodes import (
    EVENT_CHILDREN_CHANGED,
    EVENT_CREATED,
    EVENT_DATA_CHANGED,
    EVENT_DELETED,
    PERM_READ,
)
from coordination.wire.records import OPEN_ACL, Acl
from coordination.wire.replies import event


class Watcher(Protocol):
    """The part of a client connection that the watch manager uses."""

    identities: Identities
    out: list[bytes]
    events_sent: int


ONE_SHOT = 1
PERSISTENT = 2
RECURSIVE = 4


class WatchTable[W: Watcher]:
    """A set of watches, indexed by path and by watcher.

    * A one-shot watch is removed when it is triggered.
    * `trigger` returns each watcher once, even if several of its watches match, in order of registration.
    * A recursive watch covers its path and all descendants. Other watches cover only their own path.
    """

    __slots__ = ("_by_path", "_by_watcher", "recursive", "watched")

    def __init__(self) -> None:
        self._by_path: dict[str, dict[W, int]] = {}
        self._by_watcher: dict[W, dict[str, None]] = {}
        self.watched: KeysView[str] = self._by_path.keys()
        """The paths that have at least one watch."""
        self.recursive = 0
        """The number of recursive watches. If it is 0, `trigger` does not check a path's ancestors."""

    def __len__(self) -> int:
        return sum(len(watchers) for watchers in self._by_path.values())

    @property
    def paths(self) -> int:
        return len(self._by_path)

    @property
    def watchers(self) -> int:
        return len(self._by_watcher)

    def add(self, path: str, watcher: W, mode: int = ONE_SHOT) -> None:
        watchers = self._by_path.get(path)
        if watchers is None:
            watchers = self._by_path[path] = {}
        before = watchers.get(watcher, 0)
        watchers[watcher] = before | mode
        if mode & RECURSIVE and not before & RECURSIVE:
            self.recursive += 1
        paths = self._by_watcher.get(watcher)
        if paths is None:
            paths = self._by_watcher[watcher] = {}
        paths[path] = None

    def is_watched(self, path: str) -> bool:
        """Return False if `trigger` would certainly find no watcher. This is a cheap pre-check."""
        return path in self._by_path or self.recursive > 0

    def modes(self, path: str, watcher: W) -> int:
        """Return the modes of the watches that `watcher` has on exactly `path`, as a bit mask; 0 if it has none."""
        watchers = self._by_path.get(path)
        return watchers.get(watcher, 0) if watchers else 0

    def remove(self, path: str, watcher: W, modes: int) -> bool:
        """Remove the watcher's watches on `path` that match the bit mask `modes`. Return True if there were any."""
        before = self.modes(path, watcher)
        if not before & modes:
            return False
        self._set(path, watcher, before, before & ~modes)
        return True

    def forget(self, watcher: W) -> None:
        """Remove all watches of a watcher."""
        for path in list(self._by_watcher.get(watcher, ())):
            self._set(path, watcher, self._by_path[path][watcher], 0)

    def trigger(self, path: str) -> list[W]:
        """Return the watchers of `path`, and remove its one-shot watches."""
        triggered: list[W] = []
        watchers = self._by_path.get(path)
        if watchers:
            triggered = list(watchers)
            self._remove_one_shots(path, watchers)
        if self.recursive and path != "/":
            self._add_recursive_parents(path, triggered)
        return triggered

    def _remove_one_shots(self, path: str, watchers: dict[W, int]) -> None:
        """Remove all one-shot watches on `path` in a single pass, since there may be thousands."""
        by_watcher = self._by_watcher
        kept: dict[W, int] = {}
        for watcher, modes in watchers.items():
            if modes != ONE_SHOT:
                kept[watcher] = modes & ~ONE_SHOT
                continue
            paths = by_watcher[watcher]
            if len(paths) == 1:
                del by_watcher[watcher]
            else:
                del paths[path]
        if kept:
            self._by_path[path] = kept
        else:
            del self._by_path[path]

    def _add_recursive_parents(self, path: str, triggered: list[W]) -> None:
        seen = set(triggered)
        parent = path
        while parent != "/":
            parent = parent[: parent.rfind("/")] or "/"
            for watcher, mode in self._by_path.get(parent, {}).items():
                if mode & RECURSIVE and watcher not in seen:
                    seen.add(watcher)
                    triggered.append(watcher)

    def _set(self, path: str, watcher: W, before: int, after: int) -> None:
        if before & RECURSIVE and not after & RECURSIVE:
            self.recursive -= 1
        watchers = self._by_path[path]
        if after:
            watchers[watcher] = after
            return
        del watchers[watcher]
        if not watchers:
            del self._by_path[path]
        paths = self._by_watcher[watcher]
        del paths[path]
        if not paths:
            del self._by_watcher[watcher]

    def by_watcher(self) -> dict[W, list[str]]:
        return {watcher: list(paths) for watcher, paths in self._by_watcher.items()}

    def by_path(self) -> dict[str, list[W]]:
        return {path: list(watchers) for path, watchers in self._by_path.items()}


REPORT_EVERY = 64
"""A connection is added to `to_send` again after this many queued events.

This lets the server notice when events pile up for a client that does not read.
"""


class WatchManager[W: Watcher]:
    """All watches of a server: `data` holds the data and exists watches, and `children` holds the child watches.

    * A client with both a data watch and a child watch on a znode gets one event when the znode is deleted.
    * Each event is encoded once, regardless of the number of recipients.
    * A client gets no event for a znode that it may not read (CVE-2024-23944).
    """

    def __init__(self, access: AccessControl, counters: Counters) -> None:
        self.data: WatchTable[W] = WatchTable()
        self.children: WatchTable[W] = WatchTable()
        self._access = access
        self._counters = counters

    def __len__(self) -> int:
        return len(self.data) + len(self.children)

    def forget(self, watcher: W) -> None:
        """Remove all watches of a watcher."""
        self.data.forget(watcher)
        self.children.forget(watcher)

    def fire(self, change: Change, zxid: int, to_send: list[W]) -> None:
        """Trigger the watches for one change: append the events to the watchers' output, and add them to `to_send`.

        Changes must be passed in the order in which the txn made them.
        """
        type_, path, acl, parent_acl = change
        data, children = self.data, self.children
        parent = path[: path.rfind("/")] or "/"
        watched = children.watched
        if not (data.recursive or path in data.watched or path in watched or parent in watched):
            return  # fast path, since closing a session may delete 100,000 ephemerals
        watchers = data.trigger(path)
        counters = self._counters
        if watchers:
            self._send(watchers, event(type_, path, zxid), acl, to_send)
            if type_ == EVENT_DATA_CHANGED:
                counters.changed_watchers.observe(len(watchers))
            else:
                (counters.created_watchers if type_ == EVENT_CREATED else counters.deleted_watchers).observe(
                    len(watchers)
                )
        if type_ == EVENT_DATA_CHANGED:
            return
        if type_ == EVENT_DELETED:
            notified = set(watchers)
            others = [each for each in children.trigger(path) if each not in notified]
            if others:
                self._send(others, event(EVENT_DELETED, path, zxid), acl, to_send)
        watchers = children.trigger(parent)
        if watchers:
            self._send(watchers, event(EVENT_CHILDREN_CHANGED, parent, zxid), parent_acl, to_send)
            counters.children_watchers.observe(len(watchers))

    def _send(self, watchers: list[W], encoded: bytes, acl: tuple[Acl, ...], to_send: list[W]) -> None:
        """Send one event to all watchers that may read the znode."""
        sent = 0
        for watcher in watchers:
            if acl is not OPEN_ACL and not self._access.allows(acl, PERM_READ, watcher.identities):
                continue
            if len(watcher.out) % REPORT_EVERY == 0:
                to_send.append(watcher)
            watcher.out.append(encoded)
            watcher.events_sent += 1
            sent += 1
        self._counters.events_sent += sent
        self._counters.watch_bytes += sent * len(encoded)
