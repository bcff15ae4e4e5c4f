"""The znode class, the tables of znode owners and ACLs, and conversion to and from snapshots.

A server may hold a million znodes, so each one must be small. A znode does not store its own path, and encodes its Stat
only when a client requests it.

ZooKeeper counterparts: DataNode, StatPersisted and EphemeralType.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from coordination.errors import NoNodeError
from coordination.wire.records import OPEN_ACL, STAT, Acl

CONTAINER_OWNER = -(1 << 63)
_TTL_TOP = 0xFF
_TTL_VALUE = (1 << 40) - 1
TTL_MS_MAX = _TTL_VALUE

PLAIN, EPHEMERAL, CONTAINER, TTL = "plain", "ephemeral", "container", "ttl"
"""The kinds of znodes, as returned by `kind_of`."""


def kind_of(owner: int) -> str:
    """Return the kind of znode that an ephemeralOwner value encodes, like ZooKeeper's EphemeralType."""
    if owner == 0:
        return PLAIN
    if owner == CONTAINER_OWNER:
        return CONTAINER
    return TTL if (owner >> 56) & 0xFF == _TTL_TOP else EPHEMERAL


def owner_of_ttl(ttl_ms: int) -> int:
    """Return the ephemeralOwner value of a TTL znode: 0xff in the top byte and the TTL in the low 40 bits, signed."""
    assert 0 < ttl_ms <= _TTL_VALUE
    return ((_TTL_TOP << 56) | ttl_ms) - (1 << 64)


def ttl_of_owner(owner: int) -> int:
    """Return the TTL in ms that is encoded in a TTL znode's ephemeralOwner value."""
    return owner & _TTL_VALUE


class Node:
    __slots__ = (
        "acl",
        "aversion",
        "children",
        "creations",
        "ctime_ms",
        "czxid",
        "data",
        "encoded_stat",
        "mtime_ms",
        "mzxid",
        "owner",
        "pzxid",
        "version",
    )

    def __init__(self, data: bytes | None, acl: tuple[Acl, ...], zxid: int, time_ms: int, owner: int) -> None:
        self.data = data
        self.acl = acl
        self.czxid = self.mzxid = self.pzxid = zxid
        self.ctime_ms = self.mtime_ms = time_ms
        self.version = self.aversion = 0
        self.creations = 0
        """The number of children ever created. ZooKeeper's snapshots store this number as the cversion."""
        self.owner = owner
        self.children: dict[str, None] | None = None
        self.encoded_stat: bytes | None = None
        """The cached result of `stat`. Code that changes a field must reset it to None."""

    @property
    def data_length(self) -> int:
        return len(self.data) if self.data else 0

    @property
    def child_count(self) -> int:
        return len(self.children) if self.children else 0

    @property
    def stat(self) -> bytes:
        """The znode's Stat in wire format (68 bytes).

        As in DataNode.copyStat, its cversion counts child creations and deletions: 2 * creations - children.
        """
        encoded = self.encoded_stat
        if encoded is None:
            children = len(self.children) if self.children else 0
            encoded = self.encoded_stat = STAT.pack(
                self.czxid,
                self.mzxid,
                self.ctime_ms,
                self.mtime_ms,
                self.version,
                wrap32(self.creations * 2 - children),
                self.aversion,
                self.owner if self.owner and kind_of(self.owner) == EPHEMERAL else 0,
                len(self.data) if self.data else 0,
                children,
                self.pzxid,
            )
        return encoded


type StoredStat = tuple[int, int, int, int, int, int, int, int, int]
"""A Stat as stored in a snapshot: (czxid, mzxid, ctime, mtime, version, creations, aversion, owner, pzxid)."""
type StoredNode = tuple[str, bytes | None, int, StoredStat]
"""A znode as stored in a snapshot: (path, data, ACL number, Stat)."""


def wrap32(number: int) -> int:
    """Wrap a number to a signed 32-bit integer, as Java's int overflow does."""
    return number if -0x80000000 <= number <= 0x7FFFFFFF else (number + 0x80000000) % (1 << 32) - 0x80000000


class OwnedNodes:
    """Indexes of the ephemeral (by session), container and TTL znodes, each in creation order.

    ZooKeeper counterparts: the maps `ephemerals`, `containers` and `ttls` of DataTree.
    """

    __slots__ = ("containers", "ephemerals", "ttls")

    def __init__(self) -> None:
        self.ephemerals: dict[int, dict[str, None]] = {}
        """The ephemeral paths of each session, by session id. A session without ephemerals has no entry."""
        self.containers: dict[str, None] = {}
        self.ttls: dict[str, None] = {}

    def add(self, path: str, owner: int) -> None:
        """Add a znode to the index for its kind (see `kind_of`). `owner` must not be 0."""
        kind = kind_of(owner)
        if kind == EPHEMERAL:
            self.ephemerals.setdefault(owner, {})[path] = None
        else:
            (self.containers if kind == CONTAINER else self.ttls)[path] = None

    def discard(self, path: str, owner: int) -> None:
        """Remove a deleted znode from its index, if it is there."""
        kind = kind_of(owner)
        if kind == EPHEMERAL:
            owned = self.ephemerals.get(owner)
            if owned is not None:
                owned.pop(path, None)
                if not owned:
                    del self.ephemerals[owner]
        else:
            (self.containers if kind == CONTAINER else self.ttls).pop(path, None)

    def clear(self) -> None:
        self.ephemerals.clear()
        self.containers.clear()
        self.ttls.clear()


type AclList = tuple[Acl, ...]

OPEN_ACL_NUMBER = -1


@dataclass(slots=True)
class _AclUse:
    acl: AclList
    number: int
    uses: int = 0


class AclTable:
    """A reference-counted table of the ACLs in use, so that znodes with equal ACLs share one object and one number.

    * The open ACL is always the object OPEN_ACL. It is neither counted nor stored in the table.
    * Every other ACL stays in the table as long as a znode uses it.
    * Numbers are never reused, because a fuzzy snapshot may combine an older table with a newer znode.

    ZooKeeper counterpart: ReferenceCountedACLCache.
    """

    def __init__(self) -> None:
        self._entries: dict[AclList, _AclUse] = {}
        self._last_number = 0

    def __len__(self) -> int:
        return len(self._entries)

    def use(self, acl: AclList) -> AclList:
        """Increment the reference count of `acl`, and return the shared object that the znode should store."""
        if acl is OPEN_ACL or acl == OPEN_ACL:
            return OPEN_ACL
        entry = self._entries.get(acl)
        if entry is None:
            self._last_number += 1
            entry = self._entries[acl] = _AclUse(acl, self._last_number)
        entry.uses += 1
        return entry.acl

    def release(self, acl: AclList) -> None:
        """Decrement the reference count of `acl`, and remove it from the table at zero."""
        if acl is OPEN_ACL:
            return
        entry = self._entries[acl]
        entry.uses -= 1
        if not entry.uses:
            del self._entries[acl]

    def number(self, acl: AclList) -> int:
        """Return the number of an ACL that is in use."""
        return OPEN_ACL_NUMBER if acl is OPEN_ACL else self._entries[acl].number

    def by_number(self) -> dict[int, Sequence[Acl]]:
        """Return all ACLs in use except the open ACL, keyed by number."""
        return {entry.number: entry.acl for entry in self._entries.values()}

    def uses(self) -> dict[AclList, int]:
        """Return the number of znodes that use each ACL."""
        return {entry.acl: entry.uses for entry in self._entries.values()}


UNKNOWN_ACL = (Acl(0, "world", "anyone"),)
"""A deny-all placeholder for an ACL that is missing from a fuzzy snapshot's table.

Replaying the log restores the znode's real ACL.
"""


def dump_nodes(nodes: Mapping[str, Node], acls: AclTable) -> Iterator[StoredNode]:
    """Yield all znodes in snapshot form, parents before children.

    Txns may change the tree during the iteration. The result is then a fuzzy snapshot, which may or may not include the
    znodes that were created or deleted meanwhile; replaying the txn log from the snapshot's zxid corrects that. Each
    step handles one znode, but must copy the names of its children (10 ms for a million).
    """
    yield _stored("/", nodes["/"], acls)
    open_parents = [("/", iter(list(nodes["/"].children or ())))]
    while open_parents:
        prefix, names = open_parents[-1]
        for name in names:
            path = prefix + name
            node = nodes.get(path)
            if node is None:
                continue
            yield _stored(path, node, acls)
            if node.children:
                open_parents.append((path + "/", iter(list(node.children))))
                break
        else:
            open_parents.pop()


def _stored(path: str, node: Node, acls: AclTable) -> StoredNode:
    stat = (
        node.czxid,
        node.mzxid,
        node.ctime_ms,
        node.mtime_ms,
        node.version,
        node.creations,
        node.aversion,
        node.owner,
        node.pzxid,
    )
    return path, node.data, acls.number(node.acl), stat


def load_nodes(
    stored: Iterable[StoredNode],
    stored_acls: Mapping[int, Sequence[tuple[int, str, str]]],
    nodes: dict[str, Node],
    acls: AclTable,
    owned: OwnedNodes,
) -> int:
    """Load a snapshot into the empty tables `nodes`, `acls` and `owned`. Return the total size of paths and data.

    An ACL may be missing from `stored_acls`, because ZooKeeper writes the ACL table before the znodes (see
    ReferenceCountedACLCache.addUsage).
    """
    by_number = {number: tuple(Acl(*entry) for entry in entries) for number, entries in stored_acls.items()}
    by_number[OPEN_ACL_NUMBER] = OPEN_ACL
    use, open_acl = acls.use, OPEN_ACL
    time_ms = data_bytes = 0
    parent_path: str | None = None
    siblings: dict[str, None] = {}  # cached, since consecutive znodes usually share a parent
    for path, data, acl_number, stat in stored:
        zxid, mzxid, ctime_ms, mtime_ms, version, creations, aversion, owner, pzxid = stat
        # Share one int object between equal fields, as a tree built from txns does. This saves 100 bytes per znode.
        if ctime_ms == time_ms:
            ctime_ms = time_ms
        time_ms = ctime_ms
        acl = open_acl if acl_number == OPEN_ACL_NUMBER else use(by_number.get(acl_number, UNKNOWN_ACL))
        node = Node(data, acl, zxid, ctime_ms, owner)
        if mzxid != zxid:
            node.mzxid = mzxid
        if pzxid != zxid:
            node.pzxid = pzxid
        if mtime_ms != ctime_ms:
            node.mtime_ms = mtime_ms
        node.version, node.creations, node.aversion = version, creations, aversion
        nodes[path] = node
        data_bytes += len(path) + (len(data) if data else 0)
        if path != "/":
            above, _, name = path.rpartition("/")
            if above != parent_path:
                parent_path, siblings = above, children_of(nodes, above or "/")
            siblings[name] = None
        if owner:
            owned.add(path, owner)
    return data_bytes


def children_of(nodes: Mapping[str, Node], path: str) -> dict[str, None]:
    """Return the znode's mutable dict of child names, creating it if necessary. Raises `NoNodeError`."""
    node = nodes.get(path)
    if node is None:
        raise NoNodeError(path)
    if node.children is None:
        node.children = {}
    return node.children
