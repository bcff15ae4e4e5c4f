"""Deletes container znodes that have lost their last child, and TTL znodes that have expired.

* No timer runs while the tree has no containers or TTL znodes, so an idle server sleeps.
* At most `containers_per_minute` znodes are deleted per minute, spread over the seconds.
* One `tick` checks at most SEARCHED_MAX znodes, so a large scan is split into many short steps. Only the initial copy
  of the paths takes longer: 10 to 30 ms for a million.

ZooKeeper counterpart: ContainerManager.
"""

from collections.abc import Iterator

from coordination.errors import KeeperError
from coordination.processors.context import Context
from coordination.processors.prep import Prep
from coordination.tree.znode import CONTAINER_OWNER, ttl_of_owner
from coordination.wire import opcodes

SEARCHED_MAX = 2000
"""The number of znodes checked per `tick`. That takes 1 to 2 ms, plus 20 us for each deletion."""
SEARCH_PAUSE_MS = 10


class ContainerManager:
    def __init__(self, context: Context, prep: Prep) -> None:
        self._context = context
        self._prep = prep
        self._tree = context.tree
        self._settings = context.settings
        per_minute = context.settings.containers_per_minute
        self._deletions = self._deletions_left = max(1, per_minute // 60)
        """The number of deletions that remain before the next pause of `_deletions_pause_ms`."""
        self._deletions_pause_ms = max(1000, 60_000 // per_minute)
        self._deadline_ms: int | None = None
        self._paths: Iterator[str] | None = None
        """The paths that the current scan has yet to check, or None between scans."""

    def next_deadline(self) -> int | None:
        if self._deadline_ms is None and (self._tree.containers or self._tree.ttls):
            self._deadline_ms = self._context.now_ms + self._settings.container_check_ms
        return self._deadline_ms

    def tick(self) -> None:
        """Start or continue a scan for znodes to delete, if one is due."""
        now_ms = self._context.now_ms
        if self._deadline_ms is None or self._deadline_ms > now_ms:
            return
        if self._paths is None:
            self._paths = iter([*self._tree.containers, *self._tree.ttls])
        for _ in range(SEARCHED_MAX):
            path = next(self._paths, None)
            if path is None:
                self._paths = self._deadline_ms = None
                return
            if self._is_unused(path) and self._delete(path):
                self._deletions_left -= 1
                if not self._deletions_left:
                    self._deletions_left = self._deletions
                    self._deadline_ms = now_ms + self._deletions_pause_ms
                    return
        self._deadline_ms = now_ms + SEARCH_PAUSE_MS

    def _is_unused(self, path: str) -> bool:
        node = self._tree.nodes.get(path)
        if node is None or node.child_count:
            return False
        unchanged_ms = self._context.wall_ms - node.mtime_ms
        if path in self._tree.ttls:
            return unchanged_ms > ttl_of_owner(node.owner)
        if node.owner != CONTAINER_OWNER:  # the container was replaced by another znode during the scan
            return False
        if node.creations > 0:
            return True
        never_used_ms = self._settings.container_never_used_ms
        return never_used_ms > 0 and unchanged_ms > never_used_ms

    def _delete(self, path: str) -> bool:
        """Propose deleting the znode. Return False if a txn in flight has given it a child or already deleted it."""
        try:
            body = self._prep.delete_container(path)
        except KeeperError:
            return False
        self._prep.proposals.add(None, 0, 0, opcodes.DELETE_CONTAINER, body)
        return True
