"""The data tree: all znodes, indexed by path. Txns are applied to it in zxid order.

A txn has already been validated, so `apply` checks neither permissions nor versions. Applying a txn twice is harmless,
because a fuzzy snapshot may already contain its effect. After recovery, a txn that cannot be applied is a bug.

Invariants:

* A path is in `nodes` if and only if its name is among its parent's children. The root always exists.
* `ephemerals`, `containers` and `ttls` list exactly the znodes of those kinds.
* Any change to a znode or to its list of children invalidates its cached Stat.
* `acls` holds the number of znodes that use each ACL.
* After each txn, the usage of every subtree with a quota is up to date.

ZooKeeper counterpart: DataTree.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from coordination.errors import InternalError, NodeExistsError, NoNodeError
from coordination.tree.quotas import QUOTA_ROOT, QuotaUsage
from coordination.tree.txn import (
    CheckVersionTxn,
    CloseSessionTxn,
    CreateContainerTxn,
    CreateSessionTxn,
    CreateTtlTxn,
    CreateTxn,
    DeleteTxn,
    ErrorTxn,
    MultiTxn,
    SetAclTxn,
    SetDataTxn,
    TxnBody,
    TxnHeader,
)
from coordination.tree.znode import (
    CONTAINER_OWNER,
    AclTable,
    Node,
    OwnedNodes,
    StoredNode,
    children_of,
    dump_nodes,
    load_nodes,
    owner_of_ttl,
    wrap32,
)
from coordination.wire import opcodes
from coordination.wire.opcodes import EVENT_CREATED, EVENT_DATA_CHANGED, EVENT_DELETED
from coordination.wire.records import OPEN_ACL, READ_ACL, Acl

CONFIG_PATH = "/zookeeper/config"
SPECIAL_PATHS = frozenset(("/", "/zookeeper", QUOTA_ROOT, CONFIG_PATH))
"""Znodes that always exist and cannot be deleted."""


class Change(NamedTuple):
    """A change to a znode, which may trigger watches."""

    type: int
    """The kind of change: EVENT_CREATED, EVENT_DELETED or EVENT_DATA_CHANGED."""
    path: str
    acl: tuple[Acl, ...]
    parent_acl: tuple[Acl, ...]
    """The parent's ACL, which determines which of the parent's watchers may be notified."""


class PartResult(NamedTuple):
    """The result of applying a txn, or one operation of a multi."""

    type: int
    code: int
    """The error code, or 0 on success."""
    path: str
    stat: bytes
    """The encoded Stat, or empty if the reply does not include one."""


_NOTHING = b""
_new_change = tuple.__new__  # three times as fast as the constructor; a session may end with 100,000 ephemerals


class DataTree:
    def __init__(self) -> None:
        self.nodes: dict[str, Node] = {}
        self._owned = owned = OwnedNodes()
        self.ephemerals, self.containers, self.ttls = owned.ephemerals, owned.containers, owned.ttls
        self.last_zxid = 0
        self.data_bytes = sum(map(len, SPECIAL_PATHS))
        """The approximate total size of all paths and data, as ZooKeeper reports it."""
        self.quota_usage = QuotaUsage(self.nodes)
        self.limited = self.quota_usage.limited
        self.acls = AclTable()
        for path in ("/", "/zookeeper", QUOTA_ROOT):
            self.nodes[path] = Node(b"", OPEN_ACL, 0, 0, 0)
            parent_path, _, name = path.rpartition("/")
            if name:
                children_of(self.nodes, parent_path or "/")[name] = None
        self._create_config()

    def _create_config(self) -> None:
        self.nodes[CONFIG_PATH] = Node(b"", self.acls.use(READ_ACL), 0, 0, 0)
        parent_path, _, name = CONFIG_PATH.rpartition("/")
        children_of(self.nodes, parent_path)[name] = None
        self.nodes[CONFIG_PATH].aversion = -1  # as DataTree.addConfigNode does

    # --- reading

    def get(self, path: str) -> Node:
        """Return the znode at `path`, or raise `NoNodeError`. As in ZooKeeper, the empty path means the root."""
        node = self.nodes.get(path or "/")
        if node is None:
            raise NoNodeError(path)
        return node

    def descendants(self, path: str) -> int:
        """Return the number of descendants of `path`, like ZooKeeper's DataTree.getAllChildrenNumber."""
        if path in ("", "/"):  # ZooKeeper counts the root itself for the empty path
            return len(self.nodes) - (path == "/")
        count, todo = 0, [path]
        while todo:
            at = todo.pop()
            for name in self.nodes[at].children or ():
                below = f"{at}/{name}"
                count += 1
                if self.nodes[below].children:
                    todo.append(below)
        return count

    # --- applying

    def apply(self, header: TxnHeader, body: TxnBody, changes: list[Change]) -> PartResult | list[PartResult]:
        """Apply a txn, append its changes to `changes`, and return its result. A multi has one result per operation.

        For speed, `Final.commit` bypasses this method for a plain setData.
        """
        result: PartResult | list[PartResult]
        if type(body) is MultiTxn:
            failed = any(type_ == opcodes.ERROR for type_, _ in body.parts)
            if failed:
                result = [PartResult(opcodes.ERROR, _error_code(part), "", _NOTHING) for _, part in body.parts]
            else:
                result = [self._apply_part(header, type_, part, changes) for type_, part in body.parts]
        else:
            result = self._apply_part(header, header.type, body, changes)
        if header.zxid > self.last_zxid:
            self.last_zxid = header.zxid
        return result

    def replay(self, header: TxnHeader, body: TxnBody) -> None:
        """Apply a txn from the log during recovery.

        A txn that cannot be applied is ignored: either the fuzzy snapshot already contains its effect, or a later txn
        undoes it.
        """
        kind = type(body)
        if kind is SetDataTxn:
            if body.path in self.nodes:  # type: ignore[union-attr]
                self.set_data(header, body)  # type: ignore[arg-type]
        elif kind is CreateTxn:
            owner = header.client_id if body.ephemeral else 0  # type: ignore[union-attr]
            try:
                self._create(header, body.path, body.data, body.acl, owner, body.parent_cversion, None, with_stat=False)  # type: ignore[union-attr]
            except NoNodeError, NodeExistsError:
                pass
        elif kind is not ErrorTxn:
            self.apply(header, body, [])
        if header.zxid > self.last_zxid:
            self.last_zxid = header.zxid

    def _apply_part(self, header: TxnHeader, type_: int, body: TxnBody, changes: list[Change]) -> PartResult:
        try:
            if isinstance(body, SetDataTxn):
                node = self.set_data(header, body)
                changes.append(Change(EVENT_DATA_CHANGED, body.path, node.acl, OPEN_ACL))
                return PartResult(type_, 0, body.path, node.stat)
            if isinstance(body, CreateTxn):
                owner = header.client_id if body.ephemeral else 0
                with_stat = type_ != opcodes.CREATE
                stat = self._create(
                    header, body.path, body.data, body.acl, owner, body.parent_cversion, changes, with_stat=with_stat
                )
                return PartResult(type_, 0, body.path, stat)
            return self._apply_other(header, type_, body, changes)
        except (NoNodeError, NodeExistsError) as error:
            # This can happen only during recovery. In a running server, `Final` treats such a code as a bug.
            return PartResult(type_, error.code, error.path, _NOTHING)

    def _apply_other(self, header: TxnHeader, type_: int, body: TxnBody, changes: list[Change]) -> PartResult:
        match body:
            case DeleteTxn(path):
                self._delete(path, header.zxid, changes)
                return PartResult(type_, 0, path, _NOTHING)
            case CheckVersionTxn(path):
                return PartResult(type_, 0, path, self.get(path).stat)
            case SetAclTxn(path, acl, version):
                node = self.get(path)
                self._change_acl(node, acl)
                node.aversion = version
                node.encoded_stat = None
                return PartResult(type_, 0, path, node.stat)
            case CreateContainerTxn(path, data, acl, parent_cversion):
                stat = self._create(header, path, data, acl, CONTAINER_OWNER, parent_cversion, changes)
                return PartResult(type_, 0, path, stat)
            case CreateTtlTxn(path, data, acl, parent_cversion, ttl_ms):
                stat = self._create(header, path, data, acl, owner_of_ttl(ttl_ms), parent_cversion, changes)
                return PartResult(type_, 0, path, stat)
            case CloseSessionTxn(paths):
                self._close_session(header, paths, changes)
                return PartResult(type_, 0, "", _NOTHING)
            case CreateSessionTxn():
                return PartResult(type_, 0, "", _NOTHING)
            case ErrorTxn(code):
                return PartResult(opcodes.ERROR, code, "", _NOTHING)
        raise InternalError(f"a txn of type {type_} reached the tree: {body!r}")

    def _create(
        self,
        header: TxnHeader,
        path: str,
        data: bytes | None,
        acl: tuple[Acl, ...],
        owner: int,
        parent_cversion: int,
        changes: list[Change] | None,
        *,
        with_stat: bool = True,
    ) -> bytes:
        """Create a znode and return its encoded Stat, or b"" if `with_stat` is False.

        The Stat is taken before the quota usage is updated, because the new znode may be the one that stores the usage.
        Recovery passes None for `changes`, because no watches need to be triggered.
        """
        slash = path.rfind("/")
        parent_path = path[:slash] or "/"
        parent = self.nodes.get(parent_path)
        if parent is None:
            raise NoNodeError(parent_path)
        if parent_cversion == -1:
            parent_cversion = wrap32(parent.creations + 1)
        # The creation count never decreases: a fuzzy snapshot may already include this creation and later ones.
        if parent_cversion > parent.creations:
            parent.creations = parent_cversion
            parent.pzxid = header.zxid
            parent.encoded_stat = None
        existing = self.nodes.get(path)
        if existing is not None:
            self._change_acl(existing, acl)
            raise NodeExistsError(path)
        acl = self.acls.use(acl)
        node = self.nodes[path] = Node(data, acl, header.zxid, header.time_ms, owner)
        if parent.children is None:
            parent.children = {}
        parent.children[path[slash + 1 :]] = None
        parent.encoded_stat = None
        self.data_bytes += len(path) + (len(data) if data else 0)
        if owner:
            self._owned.add(path, owner)
        if changes is not None:
            changes.append(Change(EVENT_CREATED, path, acl, parent.acl))
        stat = _NOTHING
        if with_stat:
            stat, node.encoded_stat = node.stat, None  # saves 100 bytes for each znode that is never read
        if path.startswith(QUOTA_ROOT):
            self.data_bytes += self.quota_usage.created(path)
        if self.limited:
            self.data_bytes += self.quota_usage.grow(path, 1, len(data) if data else 0)
        return stat

    def _delete(self, path: str, zxid: int, changes: list[Change]) -> None:
        slash = path.rfind("/")
        parent = self.nodes.get(path[:slash] or "/")
        if parent is None:
            raise NoNodeError(path)
        if parent.children is not None:
            parent.children.pop(path[slash + 1 :], None)
        if zxid > parent.pzxid:
            parent.pzxid = zxid
        parent.encoded_stat = None
        node = self.nodes.pop(path, None)
        if node is None:
            raise NoNodeError(path)
        if node.children:
            # Only during recovery: the fuzzy snapshot holds a later znode with the same path. Its children were created
            # after this deletion, and will be recreated by later txns.
            self._delete_below(path, node)
        self.data_bytes -= len(path) + (len(node.data) if node.data else 0)
        if node.owner:
            self._owned.discard(path, node.owner)
        changes.append(Change(EVENT_DELETED, path, node.acl, parent.acl))
        self.acls.release(node.acl)
        if self.limited:
            self.quota_usage.deleted(path)
            self.data_bytes += self.quota_usage.grow(path, -1, -len(node.data) if node.data else 0)

    def _delete_below(self, path: str, node: Node) -> None:
        todo = [f"{path}/{name}" for name in node.children or ()]
        while todo:  # iterative, because clients control the depth of the tree
            below = todo.pop()
            child = self.nodes.pop(below)
            todo += [f"{below}/{name}" for name in child.children or ()]
            self.acls.release(child.acl)
            self.data_bytes -= len(below) + (len(child.data) if child.data else 0)
            if self.limited:
                self.data_bytes += self.quota_usage.grow(below, -1, -len(child.data) if child.data else 0)
            if child.owner:
                self._owned.discard(below, child.owner)

    def set_data(self, header: TxnHeader, txn: SetDataTxn) -> Node:
        """Apply a setData txn and return the znode. The caller must trigger the watches."""
        node = self.nodes.get(txn.path)
        if node is None:
            raise NoNodeError(txn.path)
        before, after = node.data, txn.data
        grown = (len(after) if after else 0) - (len(before) if before else 0)
        self.data_bytes += grown
        node.data = after
        node.version = txn.version
        node.mzxid = header.zxid
        node.mtime_ms = header.time_ms
        node.encoded_stat = None
        if self.limited:
            self.data_bytes += self.quota_usage.grow(txn.path, 0, grown)
        return node

    def _close_session(self, header: TxnHeader, paths: list[str] | None, changes: list[Change]) -> None:
        """Delete the paths listed in a closeSession txn, then any remaining ephemerals of the session.

        This is a faster equivalent of calling `_delete` for each path. A session may own 100,000 ephemerals, and all
        clients wait meanwhile.
        """
        zxid, session_id = header.zxid, header.client_id
        nodes, acls, limited = self.nodes, self.acls, self.limited
        parent_path: str | None = None
        parent = nodes["/"]  # cached, since consecutive paths usually share a parent
        for path in dict.fromkeys(paths or ()) | self.ephemerals.pop(session_id, {}):
            node = nodes.get(path)
            if node is None or node.owner != session_id or node.children or limited:
                # As in DataTree.deleteNodes, a listed path is deleted even if it now has another owner. It can only be
                # a later znode from a fuzzy snapshot, which a later txn recreates.
                try:
                    self._delete(path, zxid, changes)
                except NoNodeError:
                    pass  # not in the fuzzy snapshot
                continue
            slash = path.rfind("/")
            above = path[:slash]
            if above != parent_path:
                parent_path, parent = above, nodes[above or "/"]
                parent.pzxid = max(parent.pzxid, zxid)
                parent.encoded_stat = None
            del nodes[path]
            del parent.children[path[slash + 1 :]]  # type: ignore[union-attr]
            self.data_bytes -= len(path) + (len(node.data) if node.data else 0)
            acl = node.acl
            if acl is not OPEN_ACL:
                acls.release(acl)
            changes.append(_new_change(Change, (EVENT_DELETED, path, acl, parent.acl)))

    def _change_acl(self, node: Node, acl: tuple[Acl, ...]) -> None:
        before, node.acl = node.acl, self.acls.use(acl)
        self.acls.release(before)

    # --- snapshots

    def acl_table(self) -> dict[int, Sequence[Acl]]:
        """Return the ACL table for a snapshot, keyed by ACL number."""
        return self.acls.by_number()

    def dump(self) -> Iterator[StoredNode]:
        """Iterate over all znodes for a fuzzy snapshot. Txns may be applied during the iteration."""
        return dump_nodes(self.nodes, self.acls)

    def load(
        self, acls: Mapping[int, Sequence[tuple[int, str, str]]], nodes: Iterable[StoredNode], last_zxid: int
    ) -> None:
        """Replace the whole tree with the contents of a snapshot."""
        self.nodes.clear()
        self._owned.clear()
        self.acls = AclTable()
        self.last_zxid = last_zxid
        self.data_bytes = load_nodes(nodes, acls, self.nodes, self.acls, self._owned)
        if "/" not in self.nodes:
            raise InternalError("a snapshot without a root was loaded")
        if CONFIG_PATH not in self.nodes:  # the snapshot of a server older than 3.5
            self._create_config()
        self.data_bytes += self.quota_usage.loaded()


def _error_code(body: TxnBody) -> int:
    return body.code if type(body) is ErrorTxn else 0
