"""The Stat, ACL and handshake records, and the field types that requests are built from.

Source: zookeeper.jute (org.apache.zookeeper.data and .proto).
"""

from collections.abc import Callable
from functools import cache
from struct import Struct
from typing import Any, NamedTuple, Protocol

from coordination.errors import RemoteProtocolError
from coordination.wire.jute import (
    get_bool,
    get_buffer,
    get_int,
    get_long,
    get_nullable_string,
    get_string,
    get_strings,
    get_vector,
    pack_int,
    pack_long,
    put_bool,
    put_buffer,
    put_nullable_string,
    put_string,
    put_strings,
    put_vector,
    truncated,
    unpack_int,
)
from coordination.wire.opcodes import PERM_ALL

STAT = Struct(">qqqqiiiqiiq")
STAT_BYTES = STAT.size
assert STAT_BYTES == 68
PASSWORD_BYTES = 16


class Stat(NamedTuple):
    """The metadata of a znode. Times are milliseconds since the Unix epoch; `ephemeral_owner` is a session id or 0."""

    czxid: int
    mzxid: int
    ctime: int
    mtime: int
    version: int
    cversion: int
    aversion: int
    ephemeral_owner: int
    data_length: int
    num_children: int
    pzxid: int

    def encode(self) -> bytes:
        return STAT.pack(*self)


def get_stat(buf: bytes, pos: int, end: int) -> tuple[Stat, int]:
    if pos + STAT_BYTES > end:
        raise truncated("a Stat")
    return Stat(*STAT.unpack_from(buf, pos)), pos + STAT_BYTES


class Acl(NamedTuple):
    """One entry of an access control list."""

    perms: int
    scheme: str
    id: str

    def encode(self) -> bytes:
        return pack_int(self.perms) + put_string(self.scheme) + put_string(self.id)


class _NoId(str):
    __slots__ = ()


NO_ID = _NoId()
"""Marks an ACL id that was null on the wire.

It compares equal to the empty string, because kazoo encodes an empty string as null. Test for it with `is`.
"""


def get_acl(buf: bytes, pos: int, end: int) -> tuple[Acl, int]:
    perms, pos = get_int(buf, pos, end)
    # A null scheme makes the ACL invalid, not the request malformed.
    scheme, pos = get_nullable_string(buf, pos, end)
    id_, pos = get_nullable_string(buf, pos, end)
    return Acl(perms, scheme or "", NO_ID if id_ is None else id_), pos


OPEN_ACL = (Acl(PERM_ALL, "world", "anyone"),)
_OPEN_ACL_BYTES = put_vector(OPEN_ACL, Acl.encode)
_OPEN_ACL_LENGTH = len(_OPEN_ACL_BYTES)


def get_acls(buf: bytes, pos: int, end: int) -> tuple[tuple[Acl, ...], int]:
    """Read an ACL.

    The open ACL, which almost every request carries, is matched by its bytes and returned as OPEN_ACL.
    """
    after = pos + _OPEN_ACL_LENGTH
    if after <= end and buf[pos:after] == _OPEN_ACL_BYTES:
        return OPEN_ACL, after
    acls, pos = get_vector(buf, pos, end, get_acl)
    return tuple(acls), pos


def put_acls(acls: tuple[Acl, ...]) -> bytes:
    return _OPEN_ACL_BYTES if acls is OPEN_ACL else put_vector(acls, Acl.encode)


READ_ACL = (Acl(1, "world", "anyone"),)

_CONNECT_HEAD = Struct(">iqiq")
_CONNECTED_HEAD = Struct(">iiq")


class ConnectRequest(NamedTuple):
    """The first message that a client sends, to create a session or reconnect to one.

    `read_only` is None for an old client, which neither sends the flag nor expects it in the response.
    """

    protocol_version: int
    last_zxid_seen: int
    timeout_ms: int
    session_id: int
    password: bytes
    read_only: bool | None = False

    def __repr__(self) -> str:
        return f"ConnectRequest(session 0x{self.session_id:x}, {self.timeout_ms} ms, password masked)"

    def encode(self) -> bytes:
        head = _CONNECT_HEAD.pack(self.protocol_version, self.last_zxid_seen, self.timeout_ms, self.session_id)
        tail = b"" if self.read_only is None else put_bool(self.read_only)
        return head + put_buffer(self.password) + tail


class ConnectResponse(NamedTuple):
    """The server's reply to a ConnectRequest. A timeout of 0 means that the session has expired."""

    protocol_version: int
    timeout_ms: int
    session_id: int
    password: bytes
    read_only: bool | None = False

    def __repr__(self) -> str:
        return f"ConnectResponse(session 0x{self.session_id:x}, {self.timeout_ms} ms, password masked)"

    def encode(self) -> bytes:
        head = _CONNECTED_HEAD.pack(self.protocol_version, self.timeout_ms, self.session_id)
        tail = b"" if self.read_only is None else put_bool(self.read_only)
        return head + put_buffer(self.password) + tail


def _password_and_flag(buf: bytes, pos: int, end: int) -> tuple[bytes, bool | None]:
    password, pos = get_buffer(buf, pos, end)
    read_only = None if pos >= end else buf[pos] != 0
    return password or b"", read_only


def decode_connect_request(buf: bytes, pos: int, end: int) -> ConnectRequest:
    if end - pos < _CONNECT_HEAD.size:
        raise RemoteProtocolError(f"a ConnectRequest has at least {_CONNECT_HEAD.size} bytes, this one {end - pos}")
    head: tuple[int, int, int, int] = _CONNECT_HEAD.unpack_from(buf, pos)
    password, read_only = _password_and_flag(buf, pos + _CONNECT_HEAD.size, end)
    return ConnectRequest(*head, password, read_only)


def decode_connect_response(buf: bytes, pos: int, end: int) -> ConnectResponse:
    if end - pos < _CONNECTED_HEAD.size:
        raise RemoteProtocolError(f"a ConnectResponse has at least {_CONNECTED_HEAD.size} bytes, this one {end - pos}")
    head: tuple[int, int, int] = _CONNECTED_HEAD.unpack_from(buf, pos)
    password, read_only = _password_and_flag(buf, pos + _CONNECTED_HEAD.size, end)
    return ConnectResponse(*head, password, read_only)


class Field(NamedTuple):
    """The decoder and encoder of one field type.

    `get(buf, pos, end)` returns a value and the next position. `put(value)` returns the encoded bytes.
    """

    get: Callable[[bytes, int, int], tuple[Any, int]]
    put: Callable[[Any], bytes]


type Layout = tuple[Field, ...]
"""The types of a record's fields in wire order, not counting the `xid` and `opcode` that precede them."""


class Record(Protocol):
    @property
    def layout(self) -> Layout: ...


def _get_string_or_empty(buf: bytes, pos: int, end: int) -> tuple[str, int]:
    value, pos = get_nullable_string(buf, pos, end)
    return value or "", pos


def _get_present_buffer(buf: bytes, pos: int, end: int) -> tuple[bytes, int]:
    value, pos = get_buffer(buf, pos, end)
    if value is None:
        raise RemoteProtocolError("a buffer that must be there is null")
    return value, pos


def _get_present_strings(buf: bytes, pos: int, end: int) -> tuple[list[str], int]:
    if pos + 4 <= end and unpack_int(buf, pos)[0] == -1:
        raise RemoteProtocolError("a list that must be there is null")
    return get_strings(buf, pos, end)


BOOL = Field(get_bool, put_bool)
INT = Field(get_int, pack_int)
LONG = Field(get_long, pack_long)
STRING = Field(get_string, put_string)
NULLABLE_STRING = Field(get_nullable_string, put_nullable_string)
STRING_OR_EMPTY = Field(_get_string_or_empty, put_string)  # null is read as an empty string
BUFFER = Field(get_buffer, put_buffer)  # may be null
PRESENT_BUFFER = Field(_get_present_buffer, put_buffer)
STRINGS = Field(_get_present_strings, put_strings)
ACLS = Field(get_acls, put_acls)


@cache
def _names(record: type) -> tuple[str, ...]:
    slots: tuple[str, ...] = record.__slots__  # type: ignore[attr-defined]
    return tuple(name for name in slots if name not in ("xid", "opcode"))


def put_fields(record: Record) -> bytes:
    """Encode the body of a record: all its fields except xid and opcode."""
    names = _names(type(record))
    return b"".join([field.put(getattr(record, name)) for name, field in zip(names, record.layout, strict=False)])


def get_fields(layout: Layout, buf: bytes, pos: int, end: int) -> tuple[list[Any], int]:
    """Decode the fields of `layout`, and return their values and the next position."""
    values: list[Any] = []
    for field in layout:
        value, pos = field.get(buf, pos, end)
        values.append(value)
    return values, pos


def decoder_of[R](
    record: Callable[..., R], *, opcode: int | None = None, layout: Layout | None = None
) -> Callable[[int, bytes, int, int], R]:
    """Return a function `(xid, buf, pos, end)` that decodes a request of the class `record`.

    Pass `opcode` and `layout` for a class that is shared by several opcodes.
    """
    fields: Layout = record.layout if layout is None else layout  # type: ignore[attr-defined]
    getters = tuple(field.get for field in fields)

    def decode(xid: int, buf: bytes, pos: int, end: int) -> R:
        values: list[Any] = [xid] if opcode is None else [xid, opcode]
        for get in getters:
            value, pos = get(buf, pos, end)
            values.append(value)
        return record(*values)

    return decode
