"""Proposed but uncommitted txns: their zxids, their requests, and their pending effects on znodes.

* Each proposal gets the next zxid. The payloads for the log have the same zxids, in the same order.
* A connection that sent a write waits for its proposal to commit, so replies keep the request order.
"""

from collections import Counter, deque
from dataclasses import dataclass
from typing import NamedTuple

from coordination.errors import NoNodeError
from coordination.processors.connection import Connection
from coordination.processors.context import Context
from coordination.tree.data_tree import DataTree
from coordination.tree.txn import ErrorTxn, TxnBody, TxnHeader, encode
from coordination.tree.znode import Node
from coordination.wire import opcodes
from coordination.wire.records import Acl


@dataclass(slots=True, eq=False)
class Proposal:
    """An uncommitted txn, together with the client request that produced it."""

    header: TxnHeader
    body: TxnBody
    connection: Connection | None
    xid: int
    request_opcode: int
    """The request's opcode, which differs from the txn's type if the request was rejected."""
    received_ms: int


class Proposals:
    """Assigns the next zxid to each new txn, and holds the txn until it is committed.

    ZooKeeper counterparts: ProposalRequestProcessor and ZooKeeperServer.getNextZxid.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self.changes = OutstandingChanges(context.tree)
        self.last_zxid = 0
        """The zxid of the latest proposal or, if there is none yet, of the last recovered txn."""
        self.outstanding: deque[Proposal] = deque()
        """The uncommitted proposals, oldest first."""
        self._payloads: list[bytes] = []

    def add(self, connection: Connection | None, session_id: int, xid: int, request_opcode: int, body: TxnBody) -> None:
        """Propose a txn with the next zxid. `connection` receives the reply; it is None if no local client waits."""
        context = self._context
        zxid = self.last_zxid = self.last_zxid + 1
        type_ = opcodes.ERROR if type(body) is ErrorTxn else request_opcode
        header = tuple.__new__(TxnHeader, (session_id, xid, zxid, context.wall_ms, type_))  # faster than TxnHeader()
        proposal = Proposal(header, body, connection, xid, request_opcode, context.now_ms)
        self.outstanding.append(proposal)
        payload = encode(header, body)
        if context.digest is not None:
            payload += context.digest.precalculate(header, body)
        self._payloads.append(payload)
        if connection is not None:
            connection.waiting.append(proposal)

    def clear(self) -> None:
        """Discard all proposals, including those not yet taken for the log. Called when the server's role ends."""
        self.changes.clear()
        self.outstanding.clear()
        self._payloads.clear()

    @property
    def has_payloads(self) -> bool:
        """True if there are new txns for `take` to return."""
        return bool(self._payloads)

    def take(self) -> list[bytes]:
        """Return the payloads of the txns proposed since the previous call, for writing to the log."""
        payloads, self._payloads = self._payloads, []
        return payloads


@dataclass(slots=True, init=False, eq=False, repr=False)
class ChangeRecord:
    """The state of a znode after an uncommitted txn. It has only the `Node` fields that validation needs."""

    zxid: int
    path: str
    exists: bool
    version: int
    creations: int
    aversion: int
    owner: int
    child_count: int
    data_length: int
    acl: tuple[Acl, ...]

    def __init__(self, zxid: int, path: str, before: Node | ChangeRecord | None) -> None:
        """Copy the fields of `before`, the znode's previous state. If it is None, record that the znode is absent."""
        self.zxid = zxid
        self.path = path
        self.exists = before is not None
        if before is not None:
            self.version = before.version
            self.creations = before.creations
            self.aversion = before.aversion
            self.owner = before.owner
            self.child_count = before.child_count
            self.data_length = before.data_length
            self.acl = before.acl


class _ClosingSession(NamedTuple):
    """The ephemerals that an uncommitted closeSession txn deletes. They all share one change record."""

    deletion: ChangeRecord
    paths: list[str]


class OutstandingChanges:
    """The pending effects of uncommitted txns, as an overlay on the data tree.

    * `find` sees every proposed txn, committed or not: it checks the outstanding changes first, then the tree.
    * After `applied(zxid)`, no change with that zxid or a lower one remains.

    ZooKeeper counterparts: ZooKeeperServer.outstandingChanges and ChangeRecord.
    """

    def __init__(self, tree: DataTree) -> None:
        self._tree = tree
        self._by_path: dict[str, ChangeRecord] = {}
        self._queue: deque[ChangeRecord] = deque()
        self._created: dict[int, dict[str, ChangeRecord]] = {}
        """The owned znodes that uncommitted txns create, by owner. Includes znodes that a later txn deletes again."""
        self._closed_sessions: deque[_ClosingSession] = deque()
        self._before_multi: dict[str, ChangeRecord | None] | None = None
        """During a multi, the records that its operations replaced in `_by_path`, kept for a rollback."""

    def __len__(self) -> int:
        return len(self._queue) + len(self._closed_sessions)

    def find(self, path: str) -> Node | ChangeRecord | None:
        """Return the znode's state after all uncommitted txns, or None if it will not exist."""
        change = self._by_path.get(path)
        if change is not None:
            return change if change.exists else None
        return self._tree.nodes.get(path)

    def get(self, path: str) -> Node | ChangeRecord:
        """Return the znode's state after all uncommitted txns. Raises `NoNodeError` if it will not exist."""
        node = self.find(path)
        if node is None:
            raise NoNodeError(path)
        return node

    # --- adding changes

    def add(self, zxid: int, path: str, before: Node | ChangeRecord | None) -> ChangeRecord:
        """Add and return a copy of `before` for the caller to modify. If `before` is None, record a deletion."""
        change = ChangeRecord(zxid, path, before)
        if self._before_multi is not None:
            self._before_multi.setdefault(path, self._by_path.get(path))
        self._by_path[path] = change
        self._queue.append(change)
        return change

    def create(self, zxid: int, path: str, owner: int, acl: tuple[Acl, ...], data_length: int) -> None:
        """Record the creation of a znode."""
        new = self.add(zxid, path, None)
        new.exists = True
        new.version = new.creations = new.aversion = new.child_count = 0
        new.data_length = data_length
        new.owner = owner
        new.acl = acl
        if owner:
            self._add_created(new)

    def delete_ephemerals(self, zxid: int, session_id: int) -> list[str]:
        """Record the deletion of all of a session's ephemerals, including uncommitted ones, and return their paths."""
        by_path = self._by_path
        candidates = self._tree.ephemerals.get(session_id, {}) | dict.fromkeys(self._created.get(session_id, ()))
        # An ephemeral without an outstanding change is in the tree, and belongs to this session.
        paths = [
            path
            for path in candidates
            if (change := by_path.get(path)) is None or (change.exists and change.owner == session_id)
        ]
        for parent, count in Counter([path[: path.rfind("/")] for path in paths]).items():
            parent_path = parent or "/"
            self.add(zxid, parent_path, self.get(parent_path)).child_count -= count
        deleted = ChangeRecord(zxid, "", None)
        by_path.update(dict.fromkeys(paths, deleted))
        self._closed_sessions.append(_ClosingSession(deleted, paths))
        return paths

    # --- removing changes

    def applied(self, zxid: int) -> None:
        """Discard the changes of all txns up to `zxid`, which have now been applied to the tree."""
        queue, closed_sessions, by_path = self._queue, self._closed_sessions, self._by_path
        while queue and queue[0].zxid <= zxid:
            change = queue.popleft()
            if by_path.get(change.path) is change:
                del by_path[change.path]
            if change.exists and change.owner:
                self._discard_created(change)
        while closed_sessions and closed_sessions[0].deletion.zxid <= zxid:
            change, paths = closed_sessions.popleft()
            for path in paths:
                if by_path.get(path) is change:
                    del by_path[path]

    def clear(self) -> None:
        """Discard all outstanding changes."""
        self._queue.clear()
        self._closed_sessions.clear()
        self._by_path.clear()
        self._created.clear()

    def begin_multi(self) -> None:
        self._before_multi = {}

    def end_multi(self) -> None:
        """Finish a successful multi, keeping its changes."""
        self._before_multi = None

    def roll_back_multi(self, zxid: int) -> None:
        """Undo the changes of the failed multi with this zxid, restoring the records that they replaced."""
        assert self._before_multi is not None
        replaced, self._before_multi = self._before_multi, None
        queue = self._queue
        while queue and queue[-1].zxid == zxid:
            change = queue.pop()
            if change.exists and change.owner:
                self._discard_created(change)
        for path, before in replaced.items():
            if before is None:
                del self._by_path[path]
                continue
            self._by_path[path] = before
            if before.exists and before.owner:
                self._add_created(before)

    def _add_created(self, change: ChangeRecord) -> None:
        self._created.setdefault(change.owner, {})[change.path] = change

    def _discard_created(self, change: ChangeRecord) -> None:
        created = self._created.get(change.owner)
        if created is not None and created.get(change.path) is change:
            del created[change.path]
            if not created:
                del self._created[change.owner]
