"""Encoders for the replies and watch events that a server sends, and the decoders that a client uses for them.

Source: ReplyHeader, WatcherEvent, the Response records and MultiResponse in zookeeper.jute.

* An error reply has no body.
* A watch event has xid -1 and the zxid of the transaction that caused it. Events replayed by setWatches have zxid -1.
* A body decoder takes (buffer, position, end) and returns only the value. It raises RemoteProtocolError if the body is
  truncated or malformed.
"""

from struct import Struct
from typing import NamedTuple

from coordination import errors
from coordination.errors import KeeperError, RemoteProtocolError
from coordination.wire import opcodes
from coordination.wire.jute import (
    FALSE,
    get_buffer,
    get_int,
    get_string,
    get_strings,
    get_vector,
    pack_int,
    put_string,
)
from coordination.wire.opcodes import ERROR, STATE_SYNC_CONNECTED, XID_NOTIFICATION
from coordination.wire.records import Acl, Stat, get_acls, get_parts, get_stat

LENGTH_AND_HEADER = Struct(">iiqi")
HEADER = Struct(">iqi")
HEADER_BYTES = HEADER.size
pack_reply_head = LENGTH_AND_HEADER.pack

_EVENT_HEAD = Struct(">iiqiii")
_MULTI_HEADER = Struct(">ibi")
MULTI_END = _MULTI_HEADER.pack(-1, 1, -1)


class ReplyHeader(NamedTuple):
    """The header of every reply. `err` is ZooKeeper's error code, or 0 for success."""

    xid: int
    zxid: int
    err: int


class WatcherEvent(NamedTuple):
    """A watch event. `type` and `state` are the EVENT_* and STATE_* constants in `opcodes`."""

    type: int
    state: int
    path: str
    zxid: int = -1


def reply(xid: int, zxid: int, body: bytes = b"") -> bytes:
    return pack_reply_head(HEADER_BYTES + len(body), xid, zxid, 0) + body


def error_reply(xid: int, zxid: int, code: int) -> bytes:
    return pack_reply_head(HEADER_BYTES, xid, zxid, code)


def event(type_: int, path: str, zxid: int) -> bytes:
    body = put_string(path)
    length = HEADER_BYTES + 8 + len(body)
    return _EVENT_HEAD.pack(length, XID_NOTIFICATION, zxid, 0, type_, STATE_SYNC_CONNECTED) + body


def multi_part(opcode: int, body: bytes = b"") -> bytes:
    """Encode the result of one successful operation in a MultiResponse."""
    return pack_int(opcode) + FALSE + pack_int(0) + body


def multi_error(code: int) -> bytes:
    """Encode the error of one operation in a MultiResponse. The code appears in both its header and its body."""
    return _MULTI_HEADER.pack(ERROR, 0, code) + pack_int(code)


def frame(body: bytes) -> bytes:
    return pack_int(len(body)) + body


# --- decoders for clients


def decode_header(buf: bytes, pos: int, end: int) -> tuple[ReplyHeader, int]:
    if pos + HEADER_BYTES > end:
        raise RemoteProtocolError(f"a reply has at least {HEADER_BYTES} bytes, this one {end - pos}")
    return ReplyHeader(*HEADER.unpack_from(buf, pos)), pos + HEADER_BYTES


def decode_event(buf: bytes, pos: int, end: int, zxid: int = -1) -> WatcherEvent:
    """Decode the body of a watch event. `zxid` is taken from its reply header."""
    type_, pos = get_int(buf, pos, end)
    state, pos = get_int(buf, pos, end)
    path, _ = get_string(buf, pos, end)
    return WatcherEvent(type_, state, path, zxid)


type WriteResult = str | tuple[str, Stat] | Stat | KeeperError | None
"""The result of one operation of a multi: a path (create), path and Stat (create2), a Stat (setData), None (delete and
check), or the error."""
type ReadResult = tuple[bytes | None, Stat] | list[str] | KeeperError


def path(buf: bytes, pos: int, end: int) -> str:
    return get_string(buf, pos, end)[0]


def path_and_stat(buf: bytes, pos: int, end: int) -> tuple[str, Stat]:
    created, pos = get_string(buf, pos, end)
    return created, get_stat(buf, pos, end)[0]


def stat(buf: bytes, pos: int, end: int) -> Stat:
    return get_stat(buf, pos, end)[0]


def data(buf: bytes, pos: int, end: int) -> tuple[bytes | None, Stat]:
    value, pos = get_buffer(buf, pos, end)
    return value, get_stat(buf, pos, end)[0]


def acl(buf: bytes, pos: int, end: int) -> tuple[tuple[Acl, ...], Stat]:
    entries, pos = get_acls(buf, pos, end)
    return entries, get_stat(buf, pos, end)[0]


def children(buf: bytes, pos: int, end: int) -> list[str]:
    return get_strings(buf, pos, end)[0]


def children_and_stat(buf: bytes, pos: int, end: int) -> tuple[list[str], Stat]:
    names, pos = get_strings(buf, pos, end)
    return names, get_stat(buf, pos, end)[0]


def number(buf: bytes, pos: int, end: int) -> int:
    return get_int(buf, pos, end)[0]


def identities(buf: bytes, pos: int, end: int) -> list[tuple[str, str]]:
    """Decode a whoAmI reply into (scheme, user) pairs."""
    return get_vector(buf, pos, end, _identity)[0]


def _identity(buf: bytes, pos: int, end: int) -> tuple[tuple[str, str], int]:
    scheme, pos = get_string(buf, pos, end)
    user, pos = get_string(buf, pos, end)
    return (scheme, user), pos


def multi(buf: bytes, pos: int, end: int) -> list[WriteResult]:
    """Decode a multi reply into one result per operation.

    If an operation failed, none was applied. Its result is then the error, earlier results are None, and later ones are
    RuntimeInconsistencyError.
    """
    return get_parts(_write_result, buf, pos, end)[0]


def _write_result(opcode: int, buf: bytes, pos: int, end: int) -> tuple[WriteResult, int]:
    if opcode == opcodes.ERROR:
        code, pos = get_int(buf, pos, end)
        return errors.from_code(code) if code else None, pos
    if opcode == opcodes.CREATE:
        return get_string(buf, pos, end)
    if opcode == opcodes.CREATE2:
        created, pos = get_string(buf, pos, end)
        znode_stat, pos = get_stat(buf, pos, end)
        return (created, znode_stat), pos
    if opcode == opcodes.SET_DATA:
        return get_stat(buf, pos, end)
    if opcode in (opcodes.DELETE, opcodes.CHECK):
        return None, pos
    raise RemoteProtocolError(f"a multi was answered with a part of opcode {opcode}")


def multi_read(buf: bytes, pos: int, end: int) -> list[ReadResult]:
    """Decode a multiRead reply into one result per operation."""
    return get_parts(_read_result, buf, pos, end)[0]


def _read_result(opcode: int, buf: bytes, pos: int, end: int) -> tuple[ReadResult, int]:
    if opcode == opcodes.ERROR:
        code, pos = get_int(buf, pos, end)
        return errors.from_code(code), pos
    if opcode == opcodes.GET_DATA:
        value, pos = get_buffer(buf, pos, end)
        znode_stat, pos = get_stat(buf, pos, end)
        return (value, znode_stat), pos
    if opcode == opcodes.GET_CHILDREN:
        return get_strings(buf, pos, end)
    raise RemoteProtocolError(f"a multiRead was answered with a part of opcode {opcode}")
