"""Encodes and decodes txns, the entries of the transaction log.

An entry's payload consists of a header, a body and, optionally, a TxnDigest: the digest of the tree after this txn (see
`tree_digest`).

* `payload[12:20]` is the zxid, big-endian. The storage layer relies on this position.
* `decode_entry` is the inverse of `encode` for every type of body.
* A rejected request also produces a txn, which has the type ERROR and holds the error code. A rejected multi has the
  type MULTI, and all its parts have the type ERROR.

ZooKeeper counterparts: TxnHeader, the records of org.apache.zookeeper.txn, and SerializeUtils.
"""

from collections.abc import Callable
from dataclasses import dataclass
from struct import Struct
from typing import NamedTuple, Self

from coordination.errors import RemoteProtocolError
from coordination.wire import opcodes
from coordination.wire.jute import (
    get_bool,
    get_buffer,
    get_count,
    get_int,
    get_string,
    get_string_and_buffer,
    get_strings,
    pack_int,
    put_bool,
    put_buffer,
    put_string,
    put_strings,
    truncated,
    unpack_int,
)
from coordination.wire.records import Acl, Long, get_acls, get_fields, layout_of, put_acls, put_fields

HEADER = Struct(">qiqqi")
HEADER_BYTES = HEADER.size
TXN_DIGEST = Struct(">iQ")
TXN_DIGEST_BYTES = TXN_DIGEST.size


class TxnHeader(NamedTuple):
    client_id: int
    """The id of the session that sent the request."""
    cxid: int
    """The xid of the request."""
    zxid: int
    time_ms: int
    """The time of the txn, as Unix time in ms."""
    type: int
    """The type of the txn, as an opcode."""


class TxnDigest(NamedTuple):
    version: int
    """The version of the digest algorithm."""
    digest: int
    """The digest of the tree, as an unsigned number."""


class _RareTxn:
    """A txn that is rare enough for the generic encoder and decoder, which follow the annotations of its fields."""

    __slots__ = ()

    def encode(self) -> bytes:
        return put_fields(self)

    @classmethod
    def decode(cls, buf: bytes, pos: int, end: int) -> tuple[Self, int]:
        values, pos = get_fields(layout_of(cls), buf, pos, end)  # type: ignore[arg-type]
        return cls(*values), pos


@dataclass(slots=True)
class CreateTxn:
    path: str
    data: bytes | None
    acl: tuple[Acl, ...]
    ephemeral: bool
    parent_cversion: int

    def encode(self) -> bytes:
        return b"".join(
            (
                put_string(self.path),
                put_buffer(self.data),
                put_acls(self.acl),
                put_bool(self.ephemeral),
                pack_int(self.parent_cversion),
            )
        )


@dataclass(slots=True)
class CreateContainerTxn(_RareTxn):
    path: str
    data: bytes | None
    acl: tuple[Acl, ...]
    parent_cversion: int


@dataclass(slots=True)
class CreateTtlTxn(_RareTxn):
    path: str
    data: bytes | None
    acl: tuple[Acl, ...]
    parent_cversion: int
    ttl_ms: Long


@dataclass(slots=True)
class DeleteTxn:
    path: str

    def encode(self) -> bytes:
        return put_string(self.path)


@dataclass(slots=True)
class SetDataTxn:
    path: str
    data: bytes | None
    version: int

    def encode(self) -> bytes:
        return put_string(self.path) + put_buffer(self.data) + pack_int(self.version)


@dataclass(slots=True)
class CheckVersionTxn(_RareTxn):
    path: str
    version: int

    def encode(self) -> bytes:  # written out for speed: each fenced write of a controller has one
        return put_string(self.path) + pack_int(self.version)


@dataclass(slots=True)
class SetAclTxn(_RareTxn):
    path: str
    acl: tuple[Acl, ...]
    version: int


@dataclass(slots=True)
class CreateSessionTxn(_RareTxn):
    timeout_ms: int


@dataclass(slots=True)
class CloseSessionTxn:
    paths: list[str] | None
    """The session's ephemerals, or None if the txn does not list them, as with servers older than 3.6."""

    def encode(self) -> bytes:
        return b"" if self.paths is None else put_strings(self.paths)


@dataclass(slots=True)
class ErrorTxn(_RareTxn):
    code: int


@dataclass(slots=True)
class MultiTxn:
    parts: list[tuple[int, TxnBody]]
    """The (opcode, body) pair of each operation in the multi."""

    def encode(self) -> bytes:
        out = [pack_int(len(self.parts))]
        for type_, body in self.parts:
            out.append(pack_int(type_))
            out.append(put_buffer(body.encode()))
        return b"".join(out)


type TxnBody = (
    CreateTxn
    | CreateContainerTxn
    | CreateTtlTxn
    | DeleteTxn
    | SetDataTxn
    | CheckVersionTxn
    | SetAclTxn
    | CreateSessionTxn
    | CloseSessionTxn
    | ErrorTxn
    | MultiTxn
)


type Decoder = Callable[[bytes, int, int], tuple[TxnBody, int]]


_HEADER_AND_LENGTH = Struct(">qiqqii")
_CREATE_TAIL = Struct(">?i")


def encode(header: TxnHeader, body: TxnBody) -> bytes:
    """Encode a txn as the payload of a log entry.

    The most frequent txns, setData and create, are encoded inline for speed.
    """
    if type(body) is SetDataTxn and body.data is not None:
        path, data = body.path.encode(), body.data
        head = _HEADER_AND_LENGTH.pack(*header, len(path))
        return b"".join((head, path, pack_int(len(data)), data, pack_int(body.version)))
    if type(body) is CreateTxn and body.data is not None:
        path, data = body.path.encode(), body.data
        head = _HEADER_AND_LENGTH.pack(*header, len(path))
        tail = _CREATE_TAIL.pack(body.ephemeral, body.parent_cversion)
        return b"".join((head, path, pack_int(len(data)), data, put_acls(body.acl), tail))
    return HEADER.pack(*header) + body.encode()


def decode_entry(payload: bytes) -> tuple[TxnHeader, TxnBody, TxnDigest | None]:
    """Decode the payload of a log entry into header, body and digest (None if absent).

    Raises `RemoteProtocolError` if the payload is malformed. ZooKeeper counterpart: SerializeUtils.
    """
    end = len(payload)
    if end < HEADER_BYTES:
        raise truncated("a txn header")
    header = tuple.__new__(TxnHeader, HEADER.unpack_from(payload, 0))  # three times as fast as the constructor
    body, pos = _DECODERS[header.type](payload, HEADER_BYTES, end)
    return header, body, TxnDigest(*TXN_DIGEST.unpack_from(payload, pos)) if end - pos >= TXN_DIGEST_BYTES else None


def _create(buf: bytes, pos: int, end: int) -> tuple[CreateTxn, int]:
    path, data, pos = get_string_and_buffer(buf, pos, end)
    acl, pos = get_acls(buf, pos, end)
    ephemeral, pos = get_bool(buf, pos, end)
    if pos == end:  # CreateTxnV0, from servers older than 3.4
        return CreateTxn(path, data, acl, ephemeral, -1), pos
    parent_cversion, pos = get_int(buf, pos, end)
    return CreateTxn(path, data, acl, ephemeral, parent_cversion), pos


def _delete(buf: bytes, pos: int, end: int) -> tuple[DeleteTxn, int]:
    path, pos = get_string(buf, pos, end)
    return DeleteTxn(path), pos


def _set_data(buf: bytes, pos: int, end: int) -> tuple[SetDataTxn, int]:
    path, data, pos = get_string_and_buffer(buf, pos, end)
    if pos + 4 > end:
        raise truncated("the version of a setData")
    return SetDataTxn(path, data, unpack_int(buf, pos)[0]), pos + 4


def _close_session(buf: bytes, pos: int, end: int) -> tuple[CloseSessionTxn, int]:
    # If closeSession has no body (zookeeper.closeSessionTxn.enabled=false), a 12-byte digest may follow directly. Its
    # version, 2, looks like the length of a path list, but a list of two paths needs more than 12 bytes.
    if pos == end or (end - pos == TXN_DIGEST_BYTES and TXN_DIGEST.unpack_from(buf, pos)[0] == 2):
        return CloseSessionTxn(None), pos
    paths, pos = get_strings(buf, pos, end)
    return CloseSessionTxn(paths), pos


def _multi(buf: bytes, pos: int, end: int) -> tuple[MultiTxn, int]:
    count, pos = get_count(buf, pos, end)
    parts: list[tuple[int, TxnBody]] = []
    for _ in range(count):
        type_, pos = get_int(buf, pos, end)
        raw, pos = get_buffer(buf, pos, end)
        if raw is None or type_ == opcodes.MULTI:
            raise RemoteProtocolError("a multi holds an empty part or another multi")
        parts.append((type_, _DECODERS[type_](raw, 0, len(raw))[0]))
    return MultiTxn(parts), pos


class _Decoders(dict[int, Decoder]):
    def __missing__(self, type_: int) -> Decoder:
        raise RemoteProtocolError(f"a txn of unknown type {type_}")


_DECODERS = _Decoders(
    {
        opcodes.CREATE: _create,
        opcodes.CREATE2: _create,
        opcodes.CREATE_CONTAINER: CreateContainerTxn.decode,
        opcodes.CREATE_TTL: CreateTtlTxn.decode,
        opcodes.DELETE: _delete,
        opcodes.DELETE_CONTAINER: _delete,
        opcodes.SET_DATA: _set_data,
        opcodes.RECONFIG: _set_data,
        opcodes.CHECK: CheckVersionTxn.decode,
        opcodes.SET_ACL: SetAclTxn.decode,
        opcodes.CREATE_SESSION: CreateSessionTxn.decode,
        opcodes.CLOSE_SESSION: _close_session,
        opcodes.ERROR: ErrorTxn.decode,
        opcodes.MULTI: _multi,
    }
)
