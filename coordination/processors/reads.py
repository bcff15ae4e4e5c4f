"""Handlers for read requests, and for the requests that set, check and remove watches.

* `HANDLERS` has one function per request type, which returns the reply's body or raises a `KeeperError`.
  Only `multi_read` can also raise `ReplyTooLargeError`.
* As in ZooKeeper's DataTree.nodes, the empty path means the root.
* A read sets its watch only if the client may read the znode. `exists` also sets a watch on a missing znode.

ZooKeeper counterparts: the reads in FinalRequestProcessor, and DataTree.setWatches.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Any

from coordination.errors import (
    BadArgumentsError,
    KeeperError,
    MarshallingError,
    NoNodeError,
    NoWatcherError,
)
from coordination.processors.connection import Connection
from coordination.processors.context import Context
from coordination.processors.watch_manager import ONE_SHOT, PERSISTENT, RECURSIVE
from coordination.tree.znode import Node
from coordination.wire import opcodes, requests
from coordination.wire.jute import NULL, pack_int, put_string, put_strings, put_vector
from coordination.wire.opcodes import (
    EVENT_CHILDREN_CHANGED,
    EVENT_CREATED,
    EVENT_DATA_CHANGED,
    EVENT_DELETED,
    PERM_ADMIN,
    PERM_READ,
)
from coordination.wire.records import OPEN_ACL, put_acls
from coordination.wire.replies import MULTI_END, event, multi_error, multi_part

_SUCCESS_BODY = pack_int(0)
MISSED_EVENT_ZXID = -1
"""The zxid of watch events that a client missed while it was disconnected."""
CACHED_CHILDREN_MIN = 1000
MULTI_READ_BYTES_MAX = 16 << 20
"""The maximum size of a multi-read reply. A 1 MB request could otherwise fetch a 1 MB znode 30,000 times."""


class ReplyTooLargeError(Exception):
    """A read's reply would exceed this server's limit, so its client must be disconnected.

    ZooKeeper sends a reply of any size, and its Java client drops the connection if the reply is too large. Programs
    therefore split a batch of reads after a lost connection, whereas they take an error code as final.
    """


def get_data(context: Context, connection: Connection, request: requests.GetData) -> bytes:
    path = request.path
    node = context.tree.nodes.get(path or "/")
    if node is None:
        raise NoNodeError(path)
    if node.acl is not OPEN_ACL:
        context.access.check(node.acl, PERM_READ, connection.identities, path)
    if request.watch:
        context.watches.data.add(path, connection)
    data = node.data
    if data is None:
        return NULL + node.stat
    return pack_int(len(data)) + data + node.stat


def exists(context: Context, connection: Connection, request: requests.Exists) -> bytes:
    path = request.path
    node = context.tree.nodes.get(path or "/")
    if node is not None and node.acl is not OPEN_ACL:
        context.access.check(node.acl, PERM_READ, connection.identities, path)
    elif node is None and "\0" in path:
        raise BadArgumentsError(path)
    if request.watch:
        context.watches.data.add(path, connection)
    if node is None:
        raise NoNodeError(path)
    return node.stat


def get_children(
    context: Context, connection: Connection, request: requests.GetChildren | requests.GetChildren2
) -> bytes:
    path = request.path
    node = context.tree.get(path)
    if node.acl is not OPEN_ACL:
        context.access.check(node.acl, PERM_READ, connection.identities, path)
    if request.watch:
        context.watches.children.add(path, connection)
    if node.child_count < CACHED_CHILDREN_MIN:
        return put_strings(tuple(node.children or ()))
    return _long_list(node, node.pzxid, node.child_count)


@lru_cache(maxsize=8)
def _long_list(node: Node, pzxid: int, child_count: int) -> bytes:
    """Return the encoded child names of a znode with many children, cached so that many clients share one encoding.

    `pzxid` and `child_count` serve as the cache key: creating or deleting a child changes at least one of them.

    ZooKeeper counterpart: ResponseCache.
    """
    return put_strings(tuple(node.children or ()))


def get_children2(context: Context, connection: Connection, request: requests.GetChildren2) -> bytes:
    return get_children(context, connection, request) + context.tree.get(request.path).stat


def get_acl(context: Context, connection: Connection, request: requests.GetAcl) -> bytes:
    node = context.tree.get(request.path)
    context.access.check(node.acl, PERM_READ | PERM_ADMIN, connection.identities, request.path)
    return put_acls(context.access.shown(node.acl, connection.identities)) + node.stat


def get_all_children_number(context: Context, connection: Connection, request: requests.GetAllChildrenNumber) -> bytes:
    node = context.tree.get(request.path)
    context.access.check(node.acl, PERM_READ, connection.identities, request.path)
    return pack_int(context.tree.descendants(request.path))


def get_ephemerals(context: Context, connection: Connection, request: requests.GetEphemerals) -> bytes:
    owned = context.tree.ephemerals.get(connection.session_id, {})
    prefix = request.prefix.strip()
    everything = prefix in ("", "/")
    return put_strings([path for path in owned if everything or path.startswith(request.prefix)])


def sync(context: Context, connection: Connection, request: requests.Sync) -> bytes:
    # A standalone server is always up to date. The reply follows those to the client's earlier writes.
    return put_string(request.path)


def ping(context: Context, connection: Connection, request: requests.Ping) -> bytes:
    return b""


def who_am_i(context: Context, connection: Connection, request: requests.WhoAmI) -> bytes:
    def line(info: tuple[str, str]) -> bytes:
        scheme, user = info
        return put_string(scheme) + put_string(user)

    return put_vector(context.access.client_infos(connection.identities), line)


def multi_read(context: Context, connection: Connection, request: requests.MultiRead) -> bytes:
    """Run the reads of a multi. Raises `ReplyTooLargeError` if the reply would exceed MULTI_READ_BYTES_MAX."""
    parts: list[bytes] = []
    bytes_left = MULTI_READ_BYTES_MAX
    for operation in request.operations:
        try:
            if isinstance(operation, requests.GetData):
                body = get_data(context, connection, operation)
            else:
                body = get_children(context, connection, operation)
            parts.append(multi_part(operation.opcode, body))
            bytes_left -= len(body)
        except KeeperError as error:
            parts.append(multi_error(error.code))
        if bytes_left < 0:
            raise ReplyTooLargeError
    parts.append(MULTI_END)
    return b"".join(parts)


# --- watches


def set_watches(context: Context, connection: Connection, request: requests.SetWatches) -> bytes:
    """Restore the watches of a client that has reconnected.

    If a watched znode has changed since `relative_zxid`, the missed event is sent immediately. Otherwise the watch is
    set again. No event is sent for a znode that the client may not read (CVE-2026-59739). Its watch is still set,
    because permissions are checked again when it fires.
    """
    nodes, since = context.tree.nodes, request.relative_zxid

    def send_event(type_: int, path: str) -> None:
        connection.out.append(event(type_, path, MISSED_EVENT_ZXID))

    def readable(path: str) -> bool:
        node = nodes.get(path or "/")
        return node is None or context.access.allows(node.acl, PERM_READ, connection.identities)

    for path in request.data:
        node = nodes.get(path or "/")
        if node is None:
            send_event(EVENT_DELETED, path)
        elif node.mzxid > since and readable(path):
            send_event(EVENT_DATA_CHANGED, path)
        else:
            context.watches.data.add(path, connection)
    for path in request.exist:
        node = nodes.get(path or "/")
        if node is not None and readable(path):
            send_event(EVENT_CREATED, path)
        else:
            context.watches.data.add(path, connection)
    for path in request.child:
        node = nodes.get(path or "/")
        if node is None:
            send_event(EVENT_DELETED, path)
        elif node.pzxid > since and readable(path):
            send_event(EVENT_CHILDREN_CHANGED, path)
        else:
            context.watches.children.add(path, connection)
    for path in request.persistent:
        context.watches.data.add(path, connection, PERSISTENT)
        context.watches.children.add(path, connection, PERSISTENT)
    for path in request.persistent_recursive:
        context.watches.data.add(path, connection, RECURSIVE)
    return b""


def add_watch(context: Context, connection: Connection, request: requests.AddWatch) -> bytes:
    # As in DataTree.addWatch, any string can be watched, even an invalid path.
    if request.mode == opcodes.MODE_PERSISTENT:
        context.watches.data.add(request.path, connection, PERSISTENT)
        context.watches.children.add(request.path, connection, PERSISTENT)
    elif request.mode == opcodes.MODE_PERSISTENT_RECURSIVE:
        context.watches.data.add(request.path, connection, RECURSIVE)
    else:
        raise MarshallingError(request.path, f"{request.mode} is not an addWatch mode")
    return _SUCCESS_BODY


_ALL = ONE_SHOT | PERSISTENT | RECURSIVE
# For each watcher type, the modes that it matches among data and child watches (see DataTree.containsWatcher).
_WATCHER_TYPES: dict[int, tuple[int, int]] = {
    opcodes.WATCHES_CHILDREN: (0, ONE_SHOT),
    opcodes.WATCHES_DATA: (ONE_SHOT, 0),
    opcodes.WATCHES_PERSISTENT: (PERSISTENT, PERSISTENT),
    opcodes.WATCHES_PERSISTENT_RECURSIVE: (RECURSIVE, 0),
    opcodes.WATCHES_ANY: (_ALL, _ALL),
}


def check_watches(context: Context, connection: Connection, request: requests.CheckWatches) -> bytes:
    in_data, in_child = _modes_of(request.kind, request.path)
    data_modes = context.watches.data.modes(request.path, connection) & in_data
    if not data_modes | context.watches.children.modes(request.path, connection) & in_child:
        raise NoWatcherError(request.path)
    return b""


def remove_watches(context: Context, connection: Connection, request: requests.RemoveWatches) -> bytes:
    in_data, in_child = _modes_of(request.kind, request.path)
    had_data_watch = context.watches.data.remove(request.path, connection, in_data)
    had_child_watch = context.watches.children.remove(request.path, connection, in_child)
    if not had_data_watch and not had_child_watch:
        raise NoWatcherError(request.path)
    return b""


def _modes_of(kind: int, path: str) -> tuple[int, int]:
    modes = _WATCHER_TYPES.get(kind)
    if modes is None:
        raise MarshallingError(path, f"{kind} is not a watcher type")
    return modes


HANDLERS: dict[type, Callable[[Context, Connection, Any], bytes]] = {
    requests.GetData: get_data,
    requests.Exists: exists,
    requests.GetChildren: get_children,
    requests.GetChildren2: get_children2,
    requests.GetAcl: get_acl,
    requests.GetAllChildrenNumber: get_all_children_number,
    requests.GetEphemerals: get_ephemerals,
    requests.Sync: sync,
    requests.Ping: ping,
    requests.WhoAmI: who_am_i,
    requests.MultiRead: multi_read,
    requests.SetWatches: set_watches,
    requests.AddWatch: add_watch,
    requests.CheckWatches: check_watches,
    requests.RemoveWatches: remove_watches,
}
MEMBER_HANDLERS = {type_: handler for type_, handler in HANDLERS.items() if type_ is not requests.Sync}
"""The read handlers of a leader or learner. They exclude `sync`, which needs the confirmation of a quorum."""
SEARCHES: dict[type, Callable[[Context, Connection], int]] = {
    requests.GetAllChildrenNumber: lambda context, connection: len(context.tree.nodes),
    requests.GetEphemerals: lambda context, connection: len(context.tree.ephemerals.get(connection.session_id, ())),
}
"""Reads that scan many znodes for a short reply, each with a function that bounds the number of znodes scanned."""
SEARCH_COST_BYTES = 32
"""The cost of scanning one znode, expressed as the number of reply bytes that take as long to send."""
