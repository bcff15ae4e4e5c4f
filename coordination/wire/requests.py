"""The requests of ZooKeeper's protocol, one dataclass each. Clients encode them and servers decode them.

Source: zookeeper.jute (org.apache.zookeeper.proto) and MultiOperationRecord.

* The annotations of the fields give the wire types, in wire order; see `records.layout_of`.
* A truncated record or a bad length raises RemoteProtocolError. As in ZooKeeper, trailing bytes are ignored.
* No repr contains a credential.
* In a write, version -1 matches any version.
"""

from dataclasses import dataclass, field
from functools import partial
from typing import Annotated, ClassVar

from coordination.errors import RemoteProtocolError
from coordination.wire import opcodes
from coordination.wire.jute import FALSE, INT_INT, TRUE, get_int, get_nullable_string, pack_int, put_string
from coordination.wire.records import Acl, Field, Long, StringOrEmpty, get_fields, get_parts, layout_of, put_fields


@dataclass(slots=True)
class _Request:
    xid: int


@dataclass(slots=True)
class _WatchableRead(_Request):
    path: str
    watch: bool


@dataclass(slots=True)
class Exists(_WatchableRead):
    opcode: ClassVar[int] = opcodes.EXISTS


@dataclass(slots=True)
class GetData(_WatchableRead):
    opcode: ClassVar[int] = opcodes.GET_DATA


@dataclass(slots=True)
class GetChildren(_WatchableRead):
    opcode: ClassVar[int] = opcodes.GET_CHILDREN


@dataclass(slots=True)
class GetChildren2(_WatchableRead):
    """A getChildren request whose reply also includes the parent's Stat."""

    opcode: ClassVar[int] = opcodes.GET_CHILDREN2


@dataclass(slots=True)
class GetAcl(_Request):
    path: str
    opcode: ClassVar[int] = opcodes.GET_ACL


@dataclass(slots=True)
class GetAllChildrenNumber(_Request):
    """A request for the number of descendants of a znode."""

    path: str
    opcode: ClassVar[int] = opcodes.GET_ALL_CHILDREN_NUMBER


@dataclass(slots=True)
class GetEphemerals(_Request):
    """A request for this session's ephemeral znodes whose paths start with `prefix`."""

    prefix: StringOrEmpty
    opcode: ClassVar[int] = opcodes.GET_EPHEMERALS


@dataclass(slots=True)
class Sync(_Request):
    path: str
    opcode: ClassVar[int] = opcodes.SYNC


@dataclass(slots=True)
class Create(_Request):
    """A create (opcode 1), create2 (15) or createContainer (19) request. All three have the same fields."""

    opcode: int
    path: str
    data: bytes | None
    acl: tuple[Acl, ...]
    flags: int
    ttl_ms: ClassVar[int] = -1


@dataclass(slots=True)
class CreateTtl(_Request):
    path: str
    data: bytes | None
    acl: tuple[Acl, ...]
    flags: int
    ttl_ms: Long
    opcode: ClassVar[int] = opcodes.CREATE_TTL


@dataclass(slots=True)
class Delete(_Request):
    path: str
    version: int
    opcode: ClassVar[int] = opcodes.DELETE


@dataclass(slots=True)
class SetData(_Request):
    path: str
    data: bytes | None
    version: int
    opcode: ClassVar[int] = opcodes.SET_DATA


@dataclass(slots=True)
class SetAcl(_Request):
    """A setACL request. `version` is the expected version of the ACL, not of the data."""

    path: str
    acl: tuple[Acl, ...]
    version: int
    opcode: ClassVar[int] = opcodes.SET_ACL


@dataclass(slots=True)
class CheckVersion(_Request):
    """An operation in a multi that checks a znode's version.

    It cannot be sent as a request on its own (source: Request.isValid).
    """

    path: str
    version: int
    opcode: ClassVar[int] = opcodes.CHECK


@dataclass(slots=True)
class Reconfig(_Request):
    """A request to change the ensemble's membership.

    It has either `joining` and `leaving`, or `new_members`, each as a comma-separated list. `from_config` is the
    expected configuration version, or -1 for any.
    """

    joining: str | None
    leaving: str | None
    new_members: str | None
    from_config: Long
    opcode: ClassVar[int] = opcodes.RECONFIG


type WriteOperation = Create | CreateTtl | Delete | SetData | CheckVersion
"""The operations that a multi may contain."""


@dataclass(slots=True)
class SetWatches(_Request):
    """A request that restores a client's watches after a reconnect.

    The opcode is setWatches (101), or setWatches2 (105), which also carries persistent watches.
    """

    opcode: int
    relative_zxid: Long
    data: list[str]
    exist: list[str]
    child: list[str]
    persistent: list[str] = field(default_factory=list)
    persistent_recursive: list[str] = field(default_factory=list)


OLD_SET_WATCHES = layout_of(SetWatches)[:-2]
"""The layout of setWatches (101), which lacks the persistent watches."""


@dataclass(slots=True)
class AddWatch(_Request):
    """A request to set a persistent watch. `mode` is opcodes.MODE_PERSISTENT or MODE_PERSISTENT_RECURSIVE."""

    path: str
    mode: int
    opcode: ClassVar[int] = opcodes.ADD_WATCH


@dataclass(slots=True)
class CheckWatches(_Request):
    """A request to check whether a watch is set. `kind` is one of the opcodes.WATCHES_* constants."""

    path: str
    kind: int
    opcode: ClassVar[int] = opcodes.CHECK_WATCHES


@dataclass(slots=True)
class RemoveWatches(_Request):
    """A request to remove watches. `kind` is one of the opcodes.WATCHES_* constants."""

    path: str
    kind: int
    opcode: ClassVar[int] = opcodes.REMOVE_WATCHES


def _get_scheme(buf: bytes, pos: int, end: int) -> tuple[str, int]:
    _, pos = get_int(buf, pos, end)
    scheme, pos = get_nullable_string(buf, pos, end)
    return scheme or "", pos


def _put_scheme(scheme: str) -> bytes:
    return pack_int(0) + put_string(scheme)


SCHEME = Field(_get_scheme, _put_scheme)  # also covers AuthPacket's `type` field, which servers ignore


@dataclass(slots=True)
class Ping(_Request):
    opcode: ClassVar[int] = opcodes.PING


@dataclass(slots=True)
class Auth(_Request):
    scheme: Annotated[str, SCHEME]
    credential: bytes | None
    opcode: ClassVar[int] = opcodes.AUTH

    def __repr__(self) -> str:
        return f"Auth(xid={self.xid}, scheme={self.scheme!r}, credential masked)"


@dataclass(slots=True)
class Sasl(_Request):
    token: bytes
    opcode: ClassVar[int] = opcodes.SASL

    def __repr__(self) -> str:
        return f"Sasl(xid={self.xid}, token masked)"


@dataclass(slots=True)
class WhoAmI(_Request):
    opcode: ClassVar[int] = opcodes.WHO_AM_I


@dataclass(slots=True)
class CloseSession(_Request):
    opcode: ClassVar[int] = opcodes.CLOSE_SESSION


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


def _put_operations(operations: list[WriteOperation] | list[ReadOperation]) -> bytes:
    parts = [pack_int(each.opcode) + FALSE + pack_int(-1) + put_fields(each) for each in operations]
    return b"".join([*parts, _END])


def _get_write(opcode: int, buf: bytes, pos: int, end: int) -> tuple[WriteOperation, int]:
    if opcode in _CREATES:
        return _get_create(opcode, buf, pos, end)
    make = _OTHERS.get(opcode)
    if make is None:
        raise RemoteProtocolError(f"opcode {opcode} cannot be part of a multi")
    values, pos = get_fields(layout_of(make), buf, pos, end)  # type: ignore[arg-type]
    return make(0, *values), pos


def _get_create(opcode: int, buf: bytes, pos: int, end: int) -> tuple[Create | CreateTtl, int]:
    """Decode a create inside a multi, where an invalid create mode is a decoding error.

    Source: MultiOperationRecord, Op.Create.
    """
    with_ttl = opcode == opcodes.CREATE_TTL
    values, pos = get_fields(layout_of(CreateTtl if with_ttl else Create), buf, pos, end)
    flags = values[3]
    if flags in opcodes.TTL_FLAGS:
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
    (path, _), pos = get_fields(layout_of(GetData), buf, pos, end)
    # A multiRead ignores the watch flags of its operations (source: Op.GetData, Op.GetChildren).
    if opcode == opcodes.GET_DATA:
        return GetData(0, path, watch=False), pos
    if opcode == opcodes.GET_CHILDREN:
        return GetChildren(0, path, watch=False), pos
    raise RemoteProtocolError(f"opcode {opcode} cannot be part of a multiRead")


@dataclass(slots=True)
class Multi(_Request):
    operations: Annotated[list[WriteOperation], Field(partial(get_parts, _get_write), _put_operations)]
    opcode: ClassVar[int] = opcodes.MULTI


@dataclass(slots=True)
class MultiRead(_Request):
    operations: Annotated[list[ReadOperation], Field(partial(get_parts, _get_read), _put_operations)]
    opcode: ClassVar[int] = opcodes.MULTI_READ


HEADER_BYTES = 8
"""The size of a request header, which consists of the xid and the opcode."""

Read = Exists | GetData | GetAcl | GetChildren | GetChildren2 | GetAllChildrenNumber | GetEphemerals | Sync | MultiRead
Watch = AddWatch | CheckWatches | RemoveWatches | SetWatches
Write = Create | CreateTtl | Delete | SetData | SetAcl | Multi | Reconfig
Request = Read | Watch | Write | Ping | Auth | Sasl | WhoAmI | CloseSession


def encode(request: Request) -> bytes:
    """Encode a request as a frame, including its length prefix."""
    is_old = type(request) is SetWatches and request.opcode == opcodes.SET_WATCHES
    body = put_fields(request, OLD_SET_WATCHES if is_old else None)
    return pack_int(HEADER_BYTES + len(body)) + INT_INT.pack(request.xid, request.opcode) + body
