"""Quotas: how limits and usage are stored, and which limit applies to a path.

    /zookeeper/quota/a/b/zookeeper_limits   count=10,bytes=1000=;byteHardLimit=2000;countHardLimit=20
    /zookeeper/quota/a/b/zookeeper_stats    count=3,bytes=120    the usage of /a/b and its descendants

* Only the nearest quota at or above a path applies, and only that quota's usage is updated.
* -1 or a missing key means unlimited. Exceeding a soft limit is only logged. A write that exceeds a hard limit is
  rejected if quotas are enforced (zookeeper.enforceQuota).
* As in ZooKeeper, limits that cannot be parsed cause every write under them to be rejected.
* Usage is not written by txns of its own. Each server updates it while applying txns, so it is the same on every server
  and matches the subtree after each txn.

ZooKeeper counterparts: Quotas, StatsTrack, PathTrie, ZooKeeperServer.checkQuota and DataTree.updateQuotaForPath.
"""

import re
from collections.abc import Collection, Mapping
from typing import NamedTuple

from coordination.errors import MarshallingError
from coordination.tree.znode import Node

QUOTA_ROOT = "/zookeeper/quota"
LIMITS_NAME = "zookeeper_limits"
USAGE_NAME = "zookeeper_stats"
COUNT, BYTES, COUNT_HARD, BYTES_HARD = "count", "bytes", "countHardLimit", "byteHardLimit"

_SEPARATOR = re.compile("[,;]+")
_NUMBER = re.compile(r"([+-]?)0*([0-9]{1,19})")  # at most 19 digits, like a Java long; `int` rejects very long strings
_LONGS = range(-(1 << 63), 1 << 63)


def limits_path(path: str) -> str:
    """Return the path of the znode that stores the quota limits of `path`."""
    return f"{QUOTA_ROOT}{path}/{LIMITS_NAME}"


def usage_path(path: str) -> str:
    """Return the path of the znode that stores the quota usage of `path`."""
    return f"{QUOTA_ROOT}{path}/{USAGE_NAME}"


def path_of_limits(znode: str) -> str | None:
    """Return the path whose quota limits are stored in `znode`, or None if it is not a zookeeper_limits znode."""
    return _limited_path(znode, "/" + LIMITS_NAME)


def path_of_usage(znode: str) -> str | None:
    """Return the path whose quota usage is stored in `znode`, or None if it is not a zookeeper_stats znode."""
    return _limited_path(znode, "/" + USAGE_NAME)


def _limited_path(znode: str, suffix: str) -> str | None:
    if znode.startswith(QUOTA_ROOT + "/") and znode.endswith(suffix):
        return znode[len(QUOTA_ROOT) : -len(suffix)]
    return None


def parse(data: bytes | None) -> dict[str, int]:
    """Parse quota limits or usage in the format of ZooKeeper's StatsTrack. Raises `MarshallingError` if invalid."""
    if data is None:
        raise MarshallingError(message="the data of a quota is null")
    text = data.decode("utf-8", "replace")
    numbers: dict[str, int] = {}
    for pair in _SEPARATOR.split(text) if text else ():
        key, _, value = pair.partition("=")
        number = value.partition("=")[0]
        match = _NUMBER.fullmatch(number)
        if match is None or int(match[1] + match[2]) not in _LONGS:
            raise MarshallingError(message=f"a quota holds {pair[:80]!r}, which is not key=number")
        numbers[key] = int(match[1] + match[2])
    return numbers


def encode(numbers: Mapping[str, int]) -> bytes:
    """Encode quota limits or usage in the format of ZooKeeper's StatsTrack.

    `count` and `bytes` come first. The extra `=` after them makes clients older than 3.5 ignore the other keys.
    """
    text = f"{COUNT}={numbers.get(COUNT, -1)},{BYTES}={numbers.get(BYTES, -1)}"
    others = sorted(numbers.keys() - {COUNT, BYTES})
    return (text + ("=" if others else "") + "".join(f";{key}={numbers[key]}" for key in others)).encode()


class Exceeded(NamedTuple):
    """A quota limit that a write would exceed."""

    path: str
    what: str
    """The kind of limit: COUNT or BYTES."""
    limit: int
    would_be: int
    hard: bool


def exceeded(path: str, limits: bytes | None, usage: bytes | None, count: int, size: int) -> list[Exceeded]:
    """Return the limits of `path` that would be exceeded by adding `count` znodes and `size` bytes.

    As in ZooKeeperServer.checkQuota, a hard limit overrides the soft limit of the same kind, and a quantity that does
    not change is not checked. Raises `MarshallingError` if the limits or the usage cannot be parsed.
    """
    allowed = parse(limits)
    violations: list[Exceeded] = []
    for kind, hard_key, growth in ((COUNT, COUNT_HARD, count), (BYTES, BYTES_HARD, size)):
        hard = allowed.get(hard_key, -1)
        limit = hard if hard > -1 else allowed.get(kind, -1)
        if growth == 0 or limit == -1:
            continue
        would_be = parse(usage).get(kind, -1) + growth
        if would_be > limit:
            violations.append(Exceeded(path, kind, limit, would_be, hard > -1))
    return violations


def nearest(limited: Collection[str], path: str) -> str | None:
    """Return the nearest path in `limited` that is `path` or one of its ancestors, or None."""
    while path and path not in limited:
        path = path[: path.rfind("/")]
    return path or None


class QuotaUsage:
    """Maintains the usage of every subtree that has a quota.

    The methods that update a usage znode return the change in its data size, in bytes.
    """

    def __init__(self, nodes: dict[str, Node]) -> None:
        self._nodes = nodes
        self.limited: set[str] = set()
        """The paths that have a quota. While it is empty, callers can skip `exceeded`, `deleted` and `grow`."""

    def exceeded(self, path: str, count: int, size: int) -> list[Exceeded]:
        """Return the limits that would be exceeded by adding `count` znodes and `size` bytes at `path`.

        As in ZooKeeper, the usage includes only committed txns, not writes in flight.
        """
        limited = nearest(self.limited, path)
        limits = None if limited is None else self._nodes.get(limits_path(limited))
        if limited is None or limits is None:
            return []
        usage = self._nodes.get(usage_path(limited))
        if usage is None:
            parse(limits.data)  # unparsable limits reject the write even without a usage znode
            return []
        return exceeded(limited, limits.data, usage.data, count, size)

    def created(self, path: str) -> int:
        """Handle a new znode under /zookeeper/quota: register a limit, or compute a subtree's initial usage."""
        limited = path_of_limits(path)
        if limited:  # ZooKeeper stores limits of the root, but ignores them
            self.limited.add(limited)
        counted = path_of_usage(path)
        return 0 if counted is None else self._count(counted)

    def deleted(self, path: str) -> None:
        """Unregister a quota if the deleted znode `path` stored its limits."""
        limited = path_of_limits(path)
        if limited is not None:
            self.limited.discard(limited)

    def grow(self, path: str, count: int, size: int) -> int:
        """Add `count` znodes and `size` bytes to the usage of the quota that covers `path`. Both may be negative."""
        limited = nearest(self.limited, path)
        node = None if limited is None else self._nodes.get(usage_path(limited))
        if limited is None or node is None:
            return 0
        try:
            usage = parse(node.data)
        except MarshallingError:  # a client has overwritten it
            return self._count(limited)
        usage[COUNT] = usage.get(COUNT, -1) + count
        usage[BYTES] = usage.get(BYTES, -1) + size
        return self._store(node, usage)

    def loaded(self) -> int:
        """Find all quotas and recompute their usage, after a snapshot has been loaded."""
        self.limited.clear()
        grown = 0
        for path in self._below(QUOTA_ROOT):
            limited = path_of_limits(path)
            if limited is not None:
                grown += self._count(limited)
            if limited:
                self.limited.add(limited)
        return grown

    def _count(self, limited: str) -> int:
        """Recompute and store the usage of the subtree at `limited`."""
        node = self._nodes.get(usage_path(limited))
        if node is None:
            return 0
        counted = [self._nodes[path].data for path in self._below(limited)]
        if limited in self._nodes:
            counted.append(self._nodes[limited].data)
        size = sum(len(data) for data in counted if data)
        return self._store(node, {COUNT: len(counted), BYTES: size})

    def _store(self, node: Node, usage: Mapping[str, int]) -> int:
        data = encode(usage)
        grown = len(data) - (len(node.data) if node.data else 0)
        node.data = data
        node.encoded_stat = None
        return grown

    def _below(self, path: str) -> list[str]:
        """Return the paths of all descendants of `path`."""
        descendants: list[str] = []
        todo = [path]
        while todo:
            at = todo.pop()
            node = self._nodes.get(at)
            if node is not None and node.children:
                below = [f"{at}/{name}" for name in node.children]
                descendants += below
                todo += below
        return descendants
