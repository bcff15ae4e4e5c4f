"""The Stat, ACL and handshake records, and the field types that requests and txns are built from.

Source: zookeeper.jute (org.apache.zookeeper.data and .proto).
"""

from collections.abc import Callable
from dataclasses import fields
from functools import cache
from struct import Struct
from typing import Annotated, Any, NamedTuple, get_origin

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
from coordination.wire.opcodes import PERM_ALL, PERM_OF_LETTER

STAT = Struct(">qqqqiiiqiiq")
STAT_BYTES = STAT.size
assert STAT_BYTES == 68
PASSWORD_BYTES = 16


class Stat(NamedTuple):
    """The metadata of a znode, as defined by Stat in zookeeper.jute.

    Attributes:
        czxid: The zxid of the transaction that created the znode.
        mzxid: The zxid of the transaction that last modified its value.
        ctime_ms: The creation time on the server's clock, in milliseconds since the Unix epoch.
        mtime_ms: The time of the last modification of its value, in the same unit.
        version: The number of changes to its value.
        cversion: The number of changes to its list of children.
        aversion: The number of changes to its ACL.
        ephemeral_owner: The id of the owning session, or 0 if the znode is not ephemeral.
        data_length: The length of its value in bytes.
        num_children: The number of children.
        pzxid: The zxid of the transaction that last created or deleted a child.
    """

    czxid: int
    mzxid: int
    ctime_ms: int
    mtime_ms: int
    version: int
    cversion: int
    aversion: int
    ephemeral_owner: int
    data_length: int
    num_children: int
    pzxid: int


def get_stat(buf: bytes, pos: int, end: int) -> tuple[Stat, int]:
    if pos + STAT_BYTES > end:
        raise truncated("a Stat")
    return Stat(*STAT.unpack_from(buf, pos)), pos + STAT_BYTES


def java_hex(number: int) -> str:
    """Format a session id or a zxid as ZooKeeper does: in hexadecimal, with a negative number shown as unsigned."""
    return f"0x{number & 0xFFFFFFFFFFFFFFFF:x}"


class Acl(NamedTuple):
    """One entry of an access control list."""

    perms: int
    scheme: str
    id: str

    def encode(self) -> bytes:
        return pack_int(self.perms) + put_string(self.scheme) + put_string(self.id)

    @property
    def letters(self) -> str:
        return "".join(letter for letter, bit in PERM_OF_LETTER.items() if self.perms & bit)

    def text(self) -> str:
        return f"{self.scheme}:{self.id}:{self.letters}"

    def masked(self) -> Acl:
        """Return the entry with `x` for the hash of a digest."""
        return self._replace(id=f"{self.id.partition(':')[0]}:x") if self.scheme == "digest" else self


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


def _get_handshake[R](record: Callable[..., R], head: Struct, buf: bytes, pos: int, end: int) -> R:
    """Decode either record of the handshake: the numbers in `head`, the password, and the optional flag."""
    if end - pos < head.size:
        raise RemoteProtocolError(f"a {record.__name__} has at least {head.size} bytes, this one {end - pos}")
    numbers = head.unpack_from(buf, pos)
    password, pos = get_buffer(buf, pos + head.size, end)
    read_only = None if pos >= end else buf[pos] != 0
    return record(*numbers, password or b"", read_only)


def decode_connect_request(buf: bytes, pos: int, end: int) -> ConnectRequest:
    return _get_handshake(ConnectRequest, _CONNECT_HEAD, buf, pos, end)


def decode_connect_response(buf: bytes, pos: int, end: int) -> ConnectResponse:
    return _get_handshake(ConnectResponse, _CONNECTED_HEAD, buf, pos, end)


def get_parts[T](
    get_part: Callable[[int, bytes, int, int], tuple[T, int]], buf: bytes, pos: int, end: int
) -> tuple[list[T], int]:
    """Decode the parts of a multi or multiRead, or of the reply to one.

    `get_part(opcode, buf, pos, end)` decodes one part, or raises if its opcode is not allowed.
    """
    parts: list[T] = []
    while True:
        opcode, pos = get_int(buf, pos, end)
        done, pos = get_bool(buf, pos, end)
        _, pos = get_int(buf, pos, end)  # the error code, which the body of a reply repeats
        if done:
            return parts, pos
        part, pos = get_part(opcode, buf, pos, end)
        parts.append(part)


class Field(NamedTuple):
    """The decoder and encoder of one field type.

    `get(buf, pos, end)` returns a value and the next position. `put(value)` returns the encoded bytes.
    """

    get: Callable[[bytes, int, int], tuple[Any, int]]
    put: Callable[[Any], bytes]


type Layout = tuple[tuple[str, Field], ...]
"""The names and types of a record's fields in wire order, not counting the `xid` and `opcode` that precede them."""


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


_FIELD_OF: dict[Any, Field] = {
    bool: Field(get_bool, put_bool),
    int: Field(get_int, pack_int),
    str: Field(get_string, put_string),
    str | None: Field(get_nullable_string, put_nullable_string),
    bytes: Field(_get_present_buffer, put_buffer),
    bytes | None: Field(get_buffer, put_buffer),
    list[str]: Field(_get_present_strings, put_strings),
    tuple[Acl, ...]: Field(get_acls, put_acls),
}
Long = Annotated[int, Field(get_long, pack_long)]
StringOrEmpty = Annotated[str, Field(_get_string_or_empty, put_string)]  # null is read as an empty string


@cache
def layout_of(record: Any) -> Layout:
    """Return the layout of a dataclass. A field's annotation gives its wire type, unless it is `Annotated` with one."""
    body: dict[str, Any] = {each.name: each.type for each in fields(record) if each.name not in ("xid", "opcode")}
    return tuple(
        (name, hint.__metadata__[0] if get_origin(hint) is Annotated else _FIELD_OF[hint])
        for name, hint in body.items()
    )


def put_fields(record: Any, layout: Layout | None = None) -> bytes:
    """Encode the body of a record: the fields of `layout`, by default all except xid and opcode."""
    return b"".join([field.put(getattr(record, name)) for name, field in layout or layout_of(record.__class__)])


def get_fields(layout: Layout, buf: bytes, pos: int, end: int) -> tuple[list[Any], int]:
    """Decode the fields of `layout`, and return their values and the next position."""
    values: list[Any] = []
    for _, field in layout:
        value, pos = field.get(buf, pos, end)
        values.append(value)
    return values, pos


def decoder_of[R](
    record: Callable[..., R], *, opcode: int | None = None, layout: Layout | None = None
) -> Callable[[int, bytes, int, int], R]:
    """Return a function `(xid, buf, pos, end)` that decodes a request of the class `record`.

    Pass `opcode` and `layout` for a class that is shared by several opcodes.
    """
    getters = tuple(field.get for _, field in layout or layout_of(record))

    def decode(xid: int, buf: bytes, pos: int, end: int) -> R:
        values: list[Any] = [xid] if opcode is None else [xid, opcode]
        for get in getters:
            value, pos = get(buf, pos, end)
            values.append(value)
        return record(*values)

    return decode
