"""The tree digest: a checksum of all znodes, logged with each txn to detect corruption.

    digest of the tree   the sum of the digests of its znodes, as a long
    digest of a znode    crc32(path + data + czxid mzxid pzxid ctime mtime version creations aversion owner)

Znodes under /zookeeper/ are excluded, because each server maintains them locally.

The digest must be logged before the txn is applied, so `precalculate` predicts the txn's effect on the Stats of its
znodes. `_recent` holds the predicted state of the znodes that txns in flight have changed. The tree itself knows
nothing about digests, so they cost nothing while they are disabled (the default).

* `precalculate` must agree with `DataTree.apply`: the digest always equals `digest_of` the resulting tree.
* During recovery from a fuzzy snapshot, comparisons start at the txn that the snapshot's digest refers to. A
  snapshot from a leader has no digest, so comparisons start at the first txn that matches, if there is one.
* A mismatch is counted and logged. As in ZooKeeper, the server keeps running.

ZooKeeper counterparts: DigestCalculator, AdHash, and the digests that PrepRequestProcessor precalculates.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from struct import Struct
from typing import Any, NamedTuple
from zlib import crc32

from coordination.tree.data_tree import DataTree
from coordination.tree.quotas import QUOTA_ROOT
from coordination.tree.txn import (
    TXN_DIGEST,
    CloseSessionTxn,
    CreateContainerTxn,
    CreateTtlTxn,
    CreateTxn,
    DeleteTxn,
    ErrorTxn,
    MultiTxn,
    SetAclTxn,
    SetDataTxn,
    TxnBody,
    TxnDigest,
    TxnHeader,
)
from coordination.tree.znode import CONTAINER_OWNER, Node, StoredStat, owner_of_ttl, wrap32

DIGEST_VERSION = 2
HISTORY_EVERY, HISTORY_MAX = 128, 1024
"""The four letter word `hash` reports the digest of every 128th zxid, for the last 1024 such zxids."""

_LEFT_OUT = "/zookeeper/"
_LONG = (1 << 64) - 1
_RECENT_MAX = 4096
_STAT = Struct(">qqqqqiiiq")

type DigestStat = tuple[int, int, int, int, int, int, int, int, int]
"""A Stat in digest order: (czxid, mzxid, pzxid, ctime, mtime, version, creations, aversion, owner)."""

assert QUOTA_ROOT.startswith(_LEFT_OUT)


class ZxidDigest(NamedTuple):
    """The digest of the tree after the txn `zxid`."""

    zxid: int
    digest: int
    version: int = DIGEST_VERSION

    @property
    def signed(self) -> int:
        """The digest as a signed 64-bit number, as Java prints it."""
        return self.digest - (1 << 64) if self.digest >> 63 else self.digest


class Mismatch(NamedTuple):
    """A digest mismatch: after txn `zxid` the tree had the digest `found`, but the stored digest is `expected`."""

    zxid: int
    expected: int
    found: int


@dataclass(slots=True)
class _ZnodeState:
    """The state that a znode will have after the txns in flight."""

    path_crc: int | None
    """The crc32 of the path, or None if the znode is excluded from the digest."""
    data: bytes | None = None
    stat: DigestStat | None = None
    """The znode's Stat, or None if the znode does not exist."""
    digest: int = 0
    zxid: int = 0
    """The last txn in flight that changed the znode, or 0."""


def _path_crc(path: str) -> int | None:
    if path.startswith(_LEFT_OUT):
        return None
    return crc32(path.encode()) if path != "/" else 0


def _znode_digest(path_crc: int | None, data: bytes | None, stat: DigestStat) -> int:
    if path_crc is None:
        return 0
    return crc32(_STAT.pack(*stat), crc32(data, path_crc) if data else path_crc)


def znode_digest(path: str, data: bytes | None, stat: DigestStat) -> int:
    return _znode_digest(_path_crc(path), data, stat)


def stat_of(node: Node) -> DigestStat:
    return (
        node.czxid,
        node.mzxid,
        node.pzxid,
        node.ctime_ms,
        node.mtime_ms,
        node.version,
        node.creations,
        node.aversion,
        node.owner,
    )


def digest_stat(stored: StoredStat) -> DigestStat:
    """Reorder the fields of a snapshot's Stat into the order used for digests."""
    czxid, mzxid, ctime_ms, mtime_ms, version, creations, aversion, owner, pzxid = stored
    return czxid, mzxid, pzxid, ctime_ms, mtime_ms, version, creations, aversion, owner


def digest_of(nodes: Iterable[tuple[str, Node]]) -> int:
    """Compute the digest of these znodes from scratch."""
    return sum(znode_digest(path, node.data, stat_of(node)) for path, node in nodes) & _LONG


class TreeDigest:
    def __init__(self, tree: DataTree) -> None:
        self._tree = tree
        self._recent: dict[str, _ZnodeState] = {}
        self._in_flight: deque[ZxidDigest] = deque()
        self._digest: int | None = None
        """The tree's digest after all txns in flight, or None if it has not been computed yet."""
        self._expected: ZxidDigest | None = None
        """The digest stored in a fuzzy snapshot, kept until the txn that it refers to has been replayed."""
        self._may_be_fuzzy = False
        """True from loading a snapshot that has no digest until the first txn whose digest matches."""
        self._applied = ZxidDigest(0, 0)
        self._history: deque[ZxidDigest] = deque(maxlen=HISTORY_MAX)
        self.mismatches = 0
        self.first_mismatch: Mismatch | None = None

    # --- recovery

    def snapshot_loaded(self, zxid: int, expected: ZxidDigest | None) -> None:
        """Reset the digest after loading the snapshot for `zxid`. `expected` is the digest stored in it, if any."""
        self._forget()
        self._may_be_fuzzy = zxid > 0 and expected is None
        if expected is not None and expected.zxid and expected.zxid >= zxid:
            self._expected = expected
            self._check_snapshot(zxid)

    def before_replay(self, header: TxnHeader, body: TxnBody) -> None:
        """Update the digest for a txn from the log. Call this before the txn is applied to the tree."""
        if self._digest is not None:
            self.precalculate(header, body)

    def after_replay(self, zxid: int, logged: TxnDigest | None) -> None:
        """Verify the digest after a txn from the log was applied. `logged` is the digest stored with that txn."""
        if self._expected is not None:
            self._check_snapshot(zxid)
            if self._expected is not None:
                return
        if self._digest is not None:
            self.applied(zxid)
        differs = self.compare(zxid, logged)
        if self._may_be_fuzzy and logged is not None and not differs:
            self._may_be_fuzzy, self.mismatches, self.first_mismatch = False, 0, None

    def finish_recovery(self) -> list[tuple[str, dict[str, Any]]]:
        """Finish recovery, and return a (name, fields) log event for each kind of mismatch that was found."""
        events: list[tuple[str, dict[str, Any]]] = []
        if self.first_mismatch is not None:
            events.append(("digest_mismatch", {**self.first_mismatch._asdict(), "mismatches": self.mismatches}))
        if self._expected is not None:
            events.append(("snapshot_ahead_of_log", {"zxid": self._expected.zxid, "log_zxid": self._tree.last_zxid}))
        self._expected = None
        self._applied = ZxidDigest(self._tree.last_zxid, self._current())
        return events

    def restart(self) -> None:
        """Recompute the digest from scratch, after the tree was changed without going through `precalculate`."""
        self._forget()
        self._applied = ZxidDigest(self._tree.last_zxid, self._current())

    def _check_snapshot(self, zxid: int) -> None:
        """Compare the tree with the snapshot's digest, once replay has reached the zxid of that digest."""
        expected = self._expected
        if expected is None or zxid < expected.zxid:
            return
        self._expected = None
        if zxid == expected.zxid and expected.version == DIGEST_VERSION:
            self._differs(zxid, expected.digest)

    def compare(self, zxid: int, logged: TxnDigest | None) -> bool:
        """Return True, and count a mismatch, if the current digest differs from the one logged with txn `zxid`."""
        return logged is not None and logged.version == DIGEST_VERSION and self._differs(zxid, logged.digest)

    def _differs(self, zxid: int, expected: int) -> bool:
        actual = self._current()
        if actual == expected & _LONG:
            return False
        self.mismatches += 1
        self.first_mismatch = self.first_mismatch or Mismatch(zxid, expected & _LONG, actual)
        return True

    def _current(self) -> int:
        if self._digest is None:
            self._digest = digest_of(self._tree.nodes.items())
        return self._digest & _LONG

    def _forget(self) -> None:
        self._recent.clear()
        self._in_flight.clear()
        self._history.clear()
        self._digest = self._expected = None

    # --- serving

    def precalculate(self, header: TxnHeader, body: TxnBody) -> bytes:
        """Update the digest for a new txn, and return the encoded TxnDigest to append to it.

        As in ZooKeeper, an error txn has no digest, so the result is empty.
        """
        kind = type(body)
        if kind is SetDataTxn:
            self._set_data(header, body)  # type: ignore[arg-type]
        elif kind is not ErrorTxn:
            self._precalculate_other(header, body)
        zxid, digest = header.zxid, self._digest & _LONG  # type: ignore[operator]
        entry = tuple.__new__(ZxidDigest, (zxid, digest, DIGEST_VERSION))  # faster than the constructor
        self._in_flight.append(entry)
        if zxid % HISTORY_EVERY == 0:
            self._history.append(entry)
        return b"" if kind is ErrorTxn else TXN_DIGEST.pack(DIGEST_VERSION, digest)

    def applied(self, zxid: int) -> None:
        """Record that all txns up to `zxid` have been applied to the tree."""
        in_flight = self._in_flight
        while in_flight and in_flight[0].zxid <= zxid:
            self._applied = in_flight.popleft()
        if len(self._recent) > _RECENT_MAX:
            self._recent = {path: znode for path, znode in self._recent.items() if znode.zxid > zxid}

    def latest(self) -> ZxidDigest:
        """Return the digest after the last applied txn."""
        return self._applied

    def history(self) -> list[ZxidDigest]:
        """Return the recorded digests (one per HISTORY_EVERY zxids) of applied txns, oldest first."""
        return [entry for entry in self._history if entry.zxid <= self._applied.zxid]

    # --- the effect of a txn on digests

    def _precalculate_other(self, header: TxnHeader, body: TxnBody) -> None:
        match body:
            case CreateTxn(path, data, _, ephemeral, parent_cversion):
                self._create(header, path, data, header.client_id if ephemeral else 0, parent_cversion)
            case DeleteTxn(path):
                self._delete(header.zxid, path)
            case SetAclTxn(path, _, version):
                self._set_acl(header.zxid, path, version)
            case CreateContainerTxn(path, data, _, parent_cversion):
                self._create(header, path, data, CONTAINER_OWNER, parent_cversion)
            case CreateTtlTxn(path, data, _, parent_cversion, ttl_ms):
                self._create(header, path, data, owner_of_ttl(ttl_ms), parent_cversion)
            case CloseSessionTxn(paths):
                for path in paths or ():
                    self._delete(header.zxid, path)
                for path in self._tree.ephemerals.get(header.client_id, ()):  # as DataTree does
                    # Txns in flight may have deleted the znode, and created it again for another session.
                    stat = self._find(path).stat
                    if stat is not None and stat[-1] == header.client_id:
                        self._delete(header.zxid, path)
            case MultiTxn(parts):
                if not any(type(part) is ErrorTxn for _, part in parts):
                    for _, part in parts:
                        self._precalculate_other(header, part)
            case SetDataTxn():
                self._set_data(header, body)

    def _set_data(self, header: TxnHeader, txn: SetDataTxn) -> None:
        znode = self._find(txn.path)
        if znode.stat is not None:
            zxid = header.zxid
            czxid, _, pzxid, ctime, _, _, creations, aversion, owner = znode.stat
            after = (czxid, zxid, pzxid, ctime, header.time_ms, txn.version, creations, aversion, owner)
            self._change(zxid, txn.path, znode, txn.data, after)

    def _set_acl(self, zxid: int, path: str, aversion: int) -> None:
        znode = self._find(path)
        if znode.stat is not None:
            czxid, mzxid, pzxid, ctime, mtime, version, creations, _, owner = znode.stat
            after = (czxid, mzxid, pzxid, ctime, mtime, version, creations, aversion, owner)
            self._change(zxid, path, znode, znode.data, after)

    def _create(self, header: TxnHeader, path: str, data: bytes | None, owner: int, parent_cversion: int) -> None:
        zxid, time_ms = header.zxid, header.time_ms
        parent_path = path[: path.rfind("/")] or "/"
        parent = self._find(parent_path)
        if parent.stat is None:
            return
        czxid, mzxid, _, ctime, mtime, version, creations, aversion, parent_owner = parent.stat
        if parent_cversion == -1:
            parent_cversion = wrap32(creations + 1)
        if parent_cversion > creations:
            after = (czxid, mzxid, zxid, ctime, mtime, version, parent_cversion, aversion, parent_owner)
            self._change(zxid, parent_path, parent, parent.data, after)
        znode = self._find(path)
        if znode.stat is None:
            self._change(zxid, path, znode, data, (zxid, zxid, zxid, time_ms, time_ms, 0, 0, 0, owner))

    def _delete(self, zxid: int, path: str) -> None:
        parent_path = path[: path.rfind("/")] or "/"
        parent = self._find(parent_path)
        if parent.stat is not None:
            czxid, mzxid, pzxid, ctime, mtime, version, creations, aversion, owner = parent.stat
            if zxid > pzxid:
                after = (czxid, mzxid, zxid, ctime, mtime, version, creations, aversion, owner)
                self._change(zxid, parent_path, parent, parent.data, after)
        znode = self._find(path)
        if znode.stat is not None:
            self._change(zxid, path, znode, None, None)

    def _find(self, path: str) -> _ZnodeState:
        """Return the state that the znode will have after all txns in flight."""
        recent = self._recent.get(path)
        if recent is not None:
            return recent
        node = self._tree.nodes.get(path)
        path_crc = _path_crc(path)
        if node is None:
            return _ZnodeState(path_crc)
        stat = stat_of(node)
        return _ZnodeState(path_crc, node.data, stat, _znode_digest(path_crc, node.data, stat))

    def _change(self, zxid: int, path: str, znode: _ZnodeState, data: bytes | None, stat: DigestStat | None) -> None:
        """Give `znode` its new data and Stat, and update the tree's digest."""
        digest = 0 if stat is None else _znode_digest(znode.path_crc, data, stat)
        self._digest += digest - znode.digest  # type: ignore[operator]
        znode.data, znode.stat = data, stat
        znode.digest, znode.zxid = digest, zxid
        self._recent[path] = znode
