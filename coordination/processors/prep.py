"""The first processing stage for writes: validates a request and turns it into a txn, or rejects it.

* Validation sees the effects of all earlier txns, committed or not (`OutstandingChanges`).
* A rejected request leaves no outstanding change. A multi leaves the changes of all its operations, or of none.

ZooKeeper counterpart: PrepRequestProcessor.
"""

from collections.abc import Callable
from typing import Any

from coordination.auth.acl import Identities
from coordination.errors import (
    BadArgumentsError,
    BadVersionError,
    InvalidACLError,
    KeeperError,
    MarshallingError,
    NoChildrenForEphemeralsError,
    NodeExistsError,
    NoNodeError,
    NotEmptyError,
    QuotaExceededError,
    ReconfigDisabledError,
    ReconfigInProcessError,
    RuntimeInconsistencyError,
    UnimplementedError,
)
from coordination.paths import parent_of, validate, with_sequence
from coordination.processors.context import Context
from coordination.processors.proposals import ChangeRecord, Proposals
from coordination.tree.data_tree import CONFIG_PATH, SPECIAL_PATHS
from coordination.tree.txn import (
    CheckVersionTxn,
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
)
from coordination.tree.znode import CONTAINER_OWNER, EPHEMERAL, PLAIN, TTL_MS_MAX, Node, kind_of, owner_of_ttl, wrap32
from coordination.wire import opcodes
from coordination.wire.opcodes import PERM_ADMIN, PERM_CREATE, PERM_DELETE, PERM_READ, PERM_WRITE
from coordination.wire.records import OPEN_ACL, Acl
from coordination.wire.requests import (
    CheckVersion,
    Create,
    CreateTtl,
    Delete,
    Multi,
    Reconfig,
    SetAcl,
    SetData,
    WriteOperation,
)

ACL_ENTRIES_PER_REQUEST_MAX = 50_000
"""The maximum number of ACL entries that one request may store.

Within the default jute.maxbuffer, a request can reach this limit only through the `auth` scheme, which expands to one
entry per identity.
"""
CLOSE_SESSION_BYTES_MAX = 500_000
"""The maximum total length of the ephemeral paths that a closeSession txn lists.

An Apache ZooKeeper member fails on a txn larger than jute.maxbuffer (ZOOKEEPER-4306). Without the list, each member
deletes the session's ephemerals from its own tree, with the same result.
"""

type WriteRequest = WriteOperation | SetAcl | Multi | Reconfig
WRITES = (SetData, Create, CreateTtl, Delete, SetAcl, Multi, Reconfig)
"""The write requests that clients can send. CheckVersion is valid only inside a Multi."""
type Decider = Callable[[Any, int, int, Identities], TxnBody]
"""A function that turns a request into a txn body, given the request, session id, zxid and client identities."""

_EPHEMERAL_FLAGS = (opcodes.EPHEMERAL, opcodes.EPHEMERAL_SEQUENTIAL)


class Prep:
    """Validates write requests and turns them into txns, in zxid order."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._tree = context.tree
        self._access = context.access
        self._settings = context.settings
        self.proposals = Proposals(context)
        self._changes = self.proposals.changes
        self.reconfigure: Callable[[Reconfig, int], str] | None = None
        """Returns the new configuration's text for a reconfig request and its zxid. None on a standalone server."""
        self._deciders: dict[type, Decider] = {
            SetData: self._set_data,
            Create: self._create,
            CreateTtl: self._create,
            Delete: self._delete,
            SetAcl: self._set_acl,
            CheckVersion: self._check,
            Multi: self._multi,
            Reconfig: self._reconfig,
        }
        self._acl_zxid = self._acl_entries = 0  # the number of ACL entries stored so far by the request with this zxid

    def decide(self, request: WriteRequest, session_id: int, identities: Identities) -> TxnBody:
        """Validate a request and return its txn body, for the next zxid. Raises a `KeeperError` to reject it."""
        return self._deciders[type(request)](request, session_id, self.proposals.last_zxid + 1, identities)

    def _set_data(self, request: SetData, session_id: int, zxid: int, identities: Identities) -> SetDataTxn:
        path = request.path
        node = self._changes.find(path)
        if node is None:
            validate(path)
            raise NoNodeError(path)
        if node.acl is not OPEN_ACL:
            self._access.check(node.acl, PERM_WRITE, identities, path)
        if self._settings.enforce_quota and self._tree.limited:
            held = self._tree.nodes.get(path)
            before = len(held.data) if held is not None and held.data else 0
            self._check_quota(path, 0, (len(request.data) if request.data else 0) - before)
        version = next_version(node.version, request.version, path)
        change = self._changes.add(zxid, path, node)
        change.version = version
        change.data_length = len(request.data) if request.data else 0
        return SetDataTxn(path, request.data, version)

    def _set_acl(self, request: SetAcl, session_id: int, zxid: int, identities: Identities) -> SetAclTxn:
        path = validate(request.path)
        acl = self._expand(request.acl, identities, path, zxid)
        node = self._changes.get(path)
        self._access.check(node.acl, PERM_ADMIN, identities, path)
        version = next_version(node.aversion, request.version, path)
        change = self._changes.add(zxid, path, node)
        change.aversion = version
        change.acl = acl
        return SetAclTxn(path, acl, version)

    def _expand(self, given: tuple[Acl, ...], identities: Identities, path: str, zxid: int) -> tuple[Acl, ...]:
        """Return the expanded ACL to store. Raises `InvalidACLError` if the request exceeds its limit of entries."""
        acl = self._access.expand(given, identities, path)
        if zxid != self._acl_zxid:
            self._acl_zxid, self._acl_entries = zxid, 0
        self._acl_entries += len(acl)
        if self._acl_entries > ACL_ENTRIES_PER_REQUEST_MAX:
            raise InvalidACLError(path)
        return acl

    def _create(
        self, request: Create | CreateTtl, session_id: int, zxid: int, identities: Identities
    ) -> CreateTxn | CreateContainerTxn | CreateTtlTxn:
        path, flags = request.path, request.flags
        if not 0 <= flags <= opcodes.PERSISTENT_SEQUENTIAL_WITH_TTL:
            raise BadArgumentsError(path, f"{flags} is not a create mode")
        with_ttl = flags in opcodes.TTL_FLAGS
        if with_ttl and not self._settings.extended_types:
            raise UnimplementedError(path, "TTL znodes need extendedTypesEnabled")
        if with_ttl != (request.opcode == opcodes.CREATE_TTL) or (with_ttl and not 0 < request.ttl_ms <= TTL_MS_MAX):
            raise BadArgumentsError(path, "a TTL needs a TTL create mode, and must be from 1 ms to 34 years")
        slash = path.rfind("/")
        if slash == -1 or "\0" in path:
            raise BadArgumentsError(path)
        parent_path = path[:slash] or "/"
        acl = OPEN_ACL if request.acl is OPEN_ACL else self._expand(request.acl, identities, path, zxid)
        parent = self._changes.get(parent_path)
        self._access.check(parent.acl, PERM_CREATE, identities, path)
        if flags in opcodes.SEQUENTIAL_FLAGS:
            path = with_sequence(path, parent.creations)
        validate(path)
        if self._changes.find(path) is not None:
            raise NodeExistsError(path)
        if kind_of(parent.owner) == EPHEMERAL:
            raise NoChildrenForEphemeralsError(path)
        if self._settings.enforce_quota and self._tree.limited:
            self._check_quota(path, 1, len(request.data) if request.data else 0)
        creations = wrap32(parent.creations + 1)
        ephemeral = flags in _EPHEMERAL_FLAGS
        txn: CreateTxn | CreateContainerTxn | CreateTtlTxn
        if request.opcode == opcodes.CREATE_CONTAINER:  # regardless of the flags, as in ZooKeeper
            owner = CONTAINER_OWNER
            txn = CreateContainerTxn(path, request.data, acl, creations)
        elif with_ttl:
            owner = owner_of_ttl(request.ttl_ms)
            txn = CreateTtlTxn(path, request.data, acl, creations, request.ttl_ms)
        else:
            owner = session_id if ephemeral else 0
            txn = CreateTxn(path, request.data, acl, ephemeral, creations)
        changed_parent = self._changes.add(zxid, parent_path, parent)
        changed_parent.creations = creations
        changed_parent.child_count += 1
        self._changes.create(zxid, path, owner, acl, len(request.data) if request.data else 0)
        return txn

    def _delete(self, request: Delete, session_id: int, zxid: int, identities: Identities) -> DeleteTxn:
        path = request.path
        if "/" not in path or "\0" in path or path in SPECIAL_PATHS:
            raise BadArgumentsError(path)
        parent_path = parent_of(path)
        parent = self._changes.get(parent_path)
        self._access.check(parent.acl, PERM_DELETE, identities, path)
        node = self._changes.get(path)
        next_version(node.version, request.version, path)
        return self._remove(path, parent_path, parent, node, zxid)

    def delete_container(self, path: str) -> DeleteTxn:
        """Return the txn that deletes an unused container or TTL znode.

        Raises a `KeeperError` if the znode is missing, is of another kind, or has gained a child.
        """
        parent_path = parent_of(path)
        node = self._changes.get(path)
        if kind_of(node.owner) in (PLAIN, EPHEMERAL):
            raise BadVersionError(path)
        return self._remove(path, parent_path, self._changes.get(parent_path), node, self.proposals.last_zxid + 1)

    def _remove(
        self, path: str, parent_path: str, parent: Node | ChangeRecord, node: Node | ChangeRecord, zxid: int
    ) -> DeleteTxn:
        if node.child_count:
            raise NotEmptyError(path)
        self._changes.add(zxid, parent_path, parent).child_count -= 1
        self._changes.add(zxid, path, None)
        return DeleteTxn(path)

    def _check(self, request: CheckVersion, session_id: int, zxid: int, identities: Identities) -> CheckVersionTxn:
        path = validate(request.path)
        node = self._changes.get(path)
        self._access.check(node.acl, PERM_READ, identities, path)
        return CheckVersionTxn(path, next_version(node.version, request.version, path))

    def close_session(self, session_id: int) -> CloseSessionTxn:
        """Return the txn that closes a session. It lists the session's ephemerals, unless the list is too large."""
        paths = self._changes.delete_ephemerals(self.proposals.last_zxid + 1, session_id)
        return CloseSessionTxn(paths if sum(map(len, paths)) < CLOSE_SESSION_BYTES_MAX else None)

    def _new_configuration(self, request: Reconfig, zxid: int, identities: Identities) -> SetDataTxn:
        if self.reconfigure is None:
            raise UnimplementedError(message="a standalone server cannot be reconfigured")
        if isinstance(node := self._changes.get(CONFIG_PATH), ChangeRecord):
            raise ReconfigInProcessError
        text = self.reconfigure(request, zxid)
        self._access.check(node.acl, PERM_WRITE, identities, CONFIG_PATH)
        self._changes.add(zxid, CONFIG_PATH, node)
        return SetDataTxn(CONFIG_PATH, text.encode(), -1)

    def _reconfig(self, request: Reconfig, session_id: int, zxid: int, identities: Identities) -> TxnBody:
        if self._settings.reconfig_enabled:
            return self._new_configuration(request, zxid, identities)
        raise ReconfigDisabledError

    def _multi(self, request: Multi, session_id: int, zxid: int, identities: Identities) -> MultiTxn:
        """Validate the operations of a multi, which succeed or fail together.

        The txn of a failed multi has one error code per operation: 0 for those before the failure, then the actual
        error, then -2 (RuntimeInconsistency) for the rest.
        """
        self._changes.begin_multi()
        parts: list[tuple[int, TxnBody]] = []
        for operation in request.operations:
            try:
                part = self._deciders[type(operation)](operation, session_id, zxid, identities)
                parts.append((operation.opcode, part))
            except KeeperError as error:
                self._changes.roll_back_multi(zxid)
                if isinstance(error, MarshallingError):
                    raise  # ZooKeeper rejects the whole multi in this case, not just one operation
                rest = len(request.operations) - len(parts) - 1
                codes = [0] * len(parts) + [error.code] + [RuntimeInconsistencyError.code] * rest
                return MultiTxn([(opcodes.ERROR, ErrorTxn(code)) for code in codes])
        self._changes.end_multi()
        return MultiTxn(parts)

    def _check_quota(self, path: str, count: int, size: int) -> None:
        """Log each quota that `count` more znodes and `size` more bytes exceed. Raise if it is a hard limit."""
        for each in self._tree.quota_usage.exceeded(path, count, size):
            self._context.responses.log("quota_exceeded", **each._asdict())
            if each.hard:
                namespace, rejected = path.split("/")[1], self._context.counters.quota_exceeded
                rejected[namespace] = rejected.get(namespace, 0) + 1
                raise QuotaExceededError(each.path)


def next_version(current: int, expected: int, path: str) -> int:
    """Return the version after an update. Raises `BadVersionError` unless `expected` is `current` or -1.

    When versions wrap around, -1 is skipped, because it means "any version" (ZOOKEEPER-4743).
    """
    if expected not in (-1, current):
        raise BadVersionError(path)
    following = current + 1
    if following == 0x80000000:
        return -0x80000000
    return 0 if following == -1 else following
