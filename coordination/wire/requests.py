"""The requests of ZooKeeper's protocol, one dataclass each. Clients encode them and servers decode them.

Source: zookeeper.jute (org.apache.zookeeper.proto) and MultiOperationRecord.

* The dataclass fields give the Python types, and `layout` gives the corresponding wire types.
* A truncated record or a bad length raises RemoteProtocolError. As in ZooKeeper, trailing bytes are ignored.
* No repr contains a credential.
* In a write, version -1 matches any version.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, ClassVar

from coordination.errors import RemoteProtocolError
from coordination.wire import opcodes
from coordination.wire.jute import FALSE, INT_INT, TRUE, get_bool, get_int, get_nullable_string, pack_int, put_string
from coordination.wire.records import (
    ACLS,
    BOOL,
    BUFFER,
    INT,
    LONG,
    NULLABLE_STRING,
    PRESENT_BUFFER,
    STRING,
    STRING_OR_EMPTY,
    STRINGS,
    Acl,
    Field,
    Layout,
    get_fields,
    put_fields,
)


@dataclass(slots=True)
class Exists:
    xid: int
    path: str
    watch: bool
    opcode: ClassVar[int] = opcodes.EXISTS
    layout: ClassVar[Layout] = (STRING, BOOL)


@dataclass(slots=True)
class GetData:
    xid: int
    path: str
    watch: bool
    opcode: ClassVar[int] = opcodes.GET_DATA
    layout: ClassVar[Layout] = (STRING, BOOL)


@dataclass(slots=True)
class GetChildren:
    xid: int
    path: str
    watch: bool
    opcode: ClassVar[int] = opcodes.GET_CHILDREN
    layout: ClassVar[Layout] = (STRING, BOOL)


@dataclass(slots=True)
class GetChildren2:
    """A getChildren request whose reply also includes the parent's Stat."""

    xid: int
    path: str
    watch: bool
    opcode: ClassVar[int] = opcodes.GET_CHILDREN2
    layout: ClassVar[Layout] = (STRING, BOOL)


@dataclass(slots=True)
class GetAcl:
    xid: int
    path: str
    opcode: ClassVar[int] = opcodes.GET_ACL
    layout: ClassVar[Layout] = (STRING,)


@dataclass(slots=True)
class GetAllChildrenNumber:
    """A request for the number of descendants of a znode."""

    xid: int
    path: str
    opcode: ClassVar[int] = opcodes.GET_ALL_CHILDREN_NUMBER
    layout: ClassVar[Layout] = (STRING,)


@dataclass(slots=True)
class GetEphemerals:
    """A request for this session's ephemeral znodes whose paths start with `prefix`."""

    xid: int
    prefix: str
    opcode: ClassVar[int] = opcodes.GET_EPHEMERALS
    layout: ClassVar[Layout] = (STRING_OR_EMPTY,)


@dataclass(slots=True)
class Sync:
    xid: int
    path: str
    opcode: ClassVar[int] = opcodes.SYNC
    layout: ClassVar[Layout] = (STRING,)


@dataclass(slots=True)
class Create:
    """A create (opcode 1), create2 (15) or createContainer (19) request. All three have the same fields."""

    xid: int
    opcode: int
    path: str
    data: bytes | None
    acl: tuple[Acl, ...]
    flags: int
    ttl_ms: ClassVar[int] = -1
    layout: ClassVar[Layout] = (STRING, BUFFER, ACLS, INT)


@dataclass(slots=True)
class CreateTtl:
    xid: int
    path: str
    data: bytes | None
    acl: tuple[Acl, ...]
    flags: int
    ttl_ms: int
    opcode: ClassVar[int] = opcodes.CREATE_TTL
    layout: ClassVar[Layout] = (*Create.layout, LONG)


@dataclass(slots=True)
class Delete:
    xid: int
    path: str
    version: int
    opcode: ClassVar[int] = opcodes.DELETE
    layout: ClassVar[Layout] = (STRING, INT)


@dataclass(slots=True)
class SetData:
    xid: int
    path: str
    data: bytes | None
    version: int
    opcode: ClassVar[int] = opcodes.SET_DATA
    layout: ClassVar[Layout] = (STRING, BUFFER, INT)


@dataclass(slots=True)
class SetAcl:
    """A setACL request. `version` is the expected version of the ACL, not of the data."""

    xid: int
    path: str
    acl: tuple[Acl, ...]
    version: int
    opcode: ClassVar[int] = opcodes.SET_ACL
    layout: ClassVar[Layout] = (STRING, ACLS, INT)


@dataclass(slots=True)
class CheckVersion:
    """An operation in a multi that checks a znode's version.

    It cannot be sent as a request on its own (source: Request.isValid).
    """

    xid: int
    path: str
    version: int
    opcode: ClassVar[int] = opcodes.CHECK
    layout: ClassVar[Layout] = (STRING, INT)


@dataclass(slots=True)
class Reconfig:
    """A request to change the ensemble's membership.

    It has either `joining` and `leaving`, or `new_members`, each as a comma-separated list. `from_config` is the
    expected configuration version, or -1 for any.
    """

    xid: int
    joining: str | None
    leaving: str | None
    new_members: str | None
    from_config: int
    opcode: ClassVar[int] = opcodes.RECONFIG
    layout: ClassVar[Layout] = (NULLABLE_STRING, NULLABLE_STRING, NULLABLE_STRING, LONG)


type WriteOperation = Create | CreateTtl | Delete | SetData | CheckVersion
"""The operations that a multi may contain."""


SET_WATCHES: Layout = (LONG, STRINGS, STRINGS, STRINGS)
SET_WATCHES2: Layout = (*SET_WATCHES, STRINGS, STRINGS)


@dataclass(slots=True)
class SetWatches:
    """A request that restores a client's watches after a reconnect.

    The opcode is setWatches (101), or setWatches2 (105), which also carries persistent watches.
    """

    xid: int
    opcode: int
    relative_zxid: int
    data: list[str]
    exist: list[str]
    child: list[str]
    persistent: list[str] = field(default_factory=list)
    persistent_recursive: list[str] = field(default_factory=list)

    @property
    def layout(self) -> Layout:
        return SET_WATCHES2 if self.opcode == opcodes.SET_WATCHES2 else SET_WATCHES


@dataclass(slots=True)
class AddWatch:
    """A request to set a persistent watch. `mode` is opcodes.MODE_PERSISTENT or MODE_PERSISTENT_RECURSIVE."""

    xid: int
    path: str
    mode: int
    opcode: ClassVar[int] = opcodes.ADD_WATCH
    layout: ClassVar[Layout] = (STRING, INT)


@dataclass(slots=True)
class CheckWatches:
    """A request to check whether a watch is set. `kind` is one of the opcodes.WATCHES_* constants."""

    xid: int
    path: str
    kind: int
    opcode: ClassVar[int] = opcodes.CHECK_WATCHES
    layout: ClassVar[Layout] = (STRING, INT)


@dataclass(slots=True)
class RemoveWatches:
    """A request to remove watches. `kind` is one of the opcodes.WATCHES_* constants."""

    xid: int
    path: str
    kind: int
    opcode: ClassVar[int] = opcodes.REMOVE_WATCHES
    layout: ClassVar[Layout] = (STRING, INT)


def _get_scheme(buf: bytes, pos: int, end: int) -> tuple[str, int]:
    _, pos = get_int(buf, pos, end)
    scheme, pos = get_nullable_string(buf, pos, end)
    return scheme or "", pos


def _put_scheme(scheme: str) -> bytes:
    return pack_int(0) + put_string(scheme)


SCHEME = Field(_get_scheme, _put_scheme)  # also covers AuthPacket's `type` field, which servers ignore


@dataclass(slots=True)
class Ping:
    xid: int
    opcode: ClassVar[int] = opcodes.PING
    layout: ClassVar[Layout] = ()


@dataclass(slots=True)
class Auth:
    xid: int
    scheme: str
    credential: bytes | None
    opcode: ClassVar[int] = opcodes.AUTH
    layout: ClassVar[Layout] = (SCHEME, BUFFER)

    def __repr__(self) -> str:
        return f"Auth(xid={self.xid}, scheme={self.scheme!r}, credential masked)"


@dataclass(slots=True)
class Sasl:
    xid: int
    token: bytes
    opcode: ClassVar[int] = opcodes.SASL
    layout: ClassVar[Layout] = (PRESENT_BUFFER,)

    def __repr__(self) -> str:
        return f"Sasl(xid={self.xid}, token masked)"


@dataclass(slots=True)
class WhoAmI:
    xid: int
    opcode: ClassVar[int] = opcodes.WHO_AM_I
    layout: ClassVar[Layout] = ()


@dataclass(slots=True)
class CloseSession:
    xid: int
    opcode: ClassVar[int] = opcodes.CLOSE_SESSION
    layout: ClassVar[Layout] = ()


# A multi applies its writes atomically, and a multiRead runs each of its reads independently. Both are encoded as:
#
#     (opcode, done = false, -1) operation ... (-1, done = true, -1)
#
# Source: MultiOperationRecord, Op. The operations are records with xid 0. An unsupported operation, or a create with an
# unknown mode, makes the whole request malformed.

type ReadOperation = GetData | GetChildren
"""The operations that a multiRead may contain."""

_END = pack_int(-1) + TRUE + pack_int(-1)
_CREATES = (opcodes.CREATE, opcodes.CREATE2, opcodes.CREATE_CONTAINER, opcodes.CREATE_TTL)
_OTHERS: dict[int, type[Delete | SetData | CheckVersion]] = {
    opcodes.DELETE: Delete,
    opcodes.SET_DATA: SetData,
    opcodes.CHECK: CheckVersion,
}


def _operations_of(get_part: Callable[[int, bytes, int, int], tuple[Any, int]]) -> Field:
    """Return the field type for the operation list of a multi or multiRead.

    `get_part(opcode, buf, pos, end)` decodes one operation, or raises if its opcode is not allowed.
    """

    def get(buf: bytes, pos: int, end: int) -> tuple[list[Any], int]:
        operations: list[Any] = []
        while True:
            opcode, pos = get_int(buf, pos, end)
            done, pos = get_bool(buf, pos, end)
            _, pos = get_int(buf, pos, end)
            if done:
                return operations, pos
            operation, pos = get_part(opcode, buf, pos, end)
            operations.append(operation)

    return Field(get, _put_operations)


def _put_operations(operations: list[WriteOperation] | list[ReadOperation]) -> bytes:
    parts = [pack_int(each.opcode) + FALSE + pack_int(-1) + put_fields(each) for each in operations]
    return b"".join([*parts, _END])


def _get_write(opcode: int, buf: bytes, pos: int, end: int) -> tuple[WriteOperation, int]:
    if opcode in _CREATES:
        return _get_create(opcode, buf, pos, end)
    make = _OTHERS.get(opcode)
    if make is None:
        raise RemoteProtocolError(f"opcode {opcode} cannot be part of a multi")
    values, pos = get_fields(make.layout, buf, pos, end)
    return make(0, *values), pos


def _get_create(opcode: int, buf: bytes, pos: int, end: int) -> tuple[Create | CreateTtl, int]:
    """Decode a create inside a multi, where an invalid create mode is a decoding error.

    Source: MultiOperationRecord, Op.Create.
    """
    with_ttl = opcode == opcodes.CREATE_TTL
    values, pos = get_fields((CreateTtl if with_ttl else Create).layout, buf, pos, end)
    flags = values[3]
    if flags in (opcodes.PERSISTENT_WITH_TTL, opcodes.PERSISTENT_SEQUENTIAL_WITH_TTL):
        if not with_ttl:
            raise RemoteProtocolError(f"a create with flags {flags} has no time to live")
        return CreateTtl(0, *values), pos
    if not with_ttl and not 0 <= flags <= opcodes.CONTAINER:
        raise RemoteProtocolError(f"{flags} is not a create mode")
    if flags == opcodes.CONTAINER:
        opcode = opcodes.CREATE_CONTAINER
    elif with_ttl:
        opcode = opcodes.CREATE
    return Create(0, opcode, *values[:4]), pos


def _get_read(opcode: int, buf: bytes, pos: int, end: int) -> tuple[ReadOperation, int]:
    (path, _), pos = get_fields(GetData.layout, buf, pos, end)
    # A multiRead ignores the watch flags of its operations (source: Op.GetData, Op.GetChildren).
    if opcode == opcodes.GET_DATA:
        return GetData(0, path, watch=False), pos
    if opcode == opcodes.GET_CHILDREN:
        return GetChildren(0, path, watch=False), pos
    raise RemoteProtocolError(f"opcode {opcode} cannot be part of a multiRead")


@dataclass(slots=True)
class Multi:
    xid: int
    operations: list[WriteOperation]
    opcode: ClassVar[int] = opcodes.MULTI
    layout: ClassVar[Layout] = (_operations_of(_get_write),)


@dataclass(slots=True)
class MultiRead:
    xid: int
    operations: list[ReadOperation]
    opcode: ClassVar[int] = opcodes.MULTI_READ
    layout: ClassVar[Layout] = (_operations_of(_get_read),)


HEADER_BYTES = 8
"""The size of a request header, which consists of the xid and the opcode."""

Read = Exists | GetData | GetAcl | GetChildren | GetChildren2 | GetAllChildrenNumber | GetEphemerals | Sync | MultiRead
Watch = AddWatch | CheckWatches | RemoveWatches | SetWatches
Write = Create | CreateTtl | Delete | SetData | SetAcl | Multi | Reconfig
Request = Read | Watch | Write | Ping | Auth | Sasl | WhoAmI | CloseSession


def encode(request: Request) -> bytes:
    """Encode a request as a frame, including its length prefix."""
    body = put_fields(request)
    return pack_int(HEADER_BYTES + len(body)) + INT_INT.pack(request.xid, request.opcode) + body
