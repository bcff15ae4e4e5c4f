"""The operations of a multi, Stat, and the requests that kazoo's connection thread sends for the client."""

# kazoo has no types.
# mypy: disable-error-code=no-untyped-call

import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from kazoo.protocol import serialization
from kazoo.protocol.serialization import int_struct, write_string
from kazoo.security import ACL, OPEN_ACL_UNSAFE, Id

from coordination import paths
from coordination.errors import BadArgumentsError, MultiError, from_code
from coordination.wire import opcodes

ANY_VERSION = -1
HEADER_BYTES = 8  # xid and type

# (permissions, scheme, id), such as (31, "world", "anyone"). The bits: 1 read, 2 write, 4 create, 8 delete, 16 admin.
Acl = tuple[int, str, str]


class Stat(NamedTuple):
    """The metadata of a znode (source: zookeeper.jute, Stat)."""

    czxid: int  # the txn that created it
    mzxid: int  # the txn that last set its value
    ctime_ms: int  # wall clock of the server, ms since 1970
    mtime_ms: int
    version: int  # changes of the value
    cversion: int  # changes of the children
    aversion: int  # changes of the ACL
    ephemeral_owner: int  # session id; 0 = not ephemeral
    data_length: int  # bytes
    num_children: int
    pzxid: int  # the txn that last created or deleted a child


@dataclass(frozen=True, slots=True)
class Create:
    path: str
    value: bytes = b""
    ephemeral: bool = False
    sequence: bool = False
    acl: Sequence[Acl] | None = None


@dataclass(frozen=True, slots=True)
class Set:
    path: str
    value: bytes
    version: int = ANY_VERSION


@dataclass(frozen=True, slots=True)
class Delete:
    path: str
    version: int = ANY_VERSION


@dataclass(frozen=True, slots=True)
class Check:
    """Make the multi fail unless the znode's version is `version`."""

    path: str
    version: int = ANY_VERSION


Operation = Create | Set | Delete | Check
# The result of an operation in a multi: the created path, the new Stat, or True.
Result = str | Stat | bool


def create_flags(ephemeral: bool, sequence: bool) -> int:
    return opcodes.EPHEMERAL * ephemeral + opcodes.PERSISTENT_SEQUENTIAL * sequence


def kazoo_acl(acl: Sequence[Acl] | None) -> list[Any]:
    return OPEN_ACL_UNSAFE if acl is None else [ACL(permissions, Id(scheme, name)) for permissions, scheme, name in acl]


def kazoo_request(operation: Operation, server_path: Callable[[str], str]) -> Any:
    """One of kazoo's requests for an operation of a multi."""
    match operation:
        case Create(path, value, ephemeral, sequence, acl):
            paths.validate(path + "0" if sequence else path)
            return serialization.Create(server_path(path), value, kazoo_acl(acl), create_flags(ephemeral, sequence))
        case Set(path, value, version):
            return serialization.SetData(server_path(paths.validate(path)), value, version)
        case Delete(path, version):
            return serialization.Delete(server_path(paths.validate(path)), version)
        case Check(path, version):
            return serialization.CheckVersion(server_path(paths.validate(path)), version)


def results_of(
    answers: Sequence[Any], operations: Sequence[Operation], client_path: Callable[[str], str]
) -> list[Result]:
    """The results of a multi for kazoo's answers. Raises the MultiError if it was rejected."""
    failed = [(i, answer) for i, answer in enumerate(answers) if isinstance(answer, BaseException)]
    if failed:
        # The others were rolled back before the operation that failed (0), or not tried after it (-2).
        at_fault = [(i, error) for i, error in failed if getattr(error, "code", 0) not in (0, -2)]
        index, error = (at_fault or failed)[0]
        raise MultiError(index, from_code(getattr(error, "code", -1), operations[index].path))

    def result(answer: Any) -> Result:
        if isinstance(answer, str):
            return client_path(answer)
        return Stat._make(answer) if isinstance(answer, tuple) else bool(answer)

    return [result(answer) for answer in answers]


# --- requests that kazoo lacks


class WatchRequest(NamedTuple):
    """A path and a number. The reply has no content."""

    path: str
    number: int

    def serialize(self) -> bytes:
        return bytes(write_string(self.path) + int_struct.pack(self.number))

    @classmethod
    def deserialize(cls, _buffer: bytes, _offset: int) -> bool:
        return True


class AddWatch(WatchRequest):
    type = opcodes.ADD_WATCH


class RemoveWatches(WatchRequest):
    type = opcodes.REMOVE_WATCHES


class CreateContainer(serialization.Create2):
    """create2 with another opcode."""

    type = opcodes.CREATE_CONTAINER


class EncodedRequest:
    """One of kazoo's requests in bytes, encoded in the task that makes it.

    kazoo encodes a request when it sends it. An argument that cannot be encoded would end the session of the whole
    program. kazoo notes no watcher for this request; `WatchTable` has all of them.
    """

    __slots__ = ("_body", "deserialize", "size_bytes", "type", "was_sent")

    def __init__(self, request: Any, path: str, bytes_max: int | None) -> None:
        """Raise BadArgumentsError if a number does not fit into its field or the request is larger than `bytes_max`,
        and TypeError if an argument has the wrong type.
        """
        try:
            self._body = bytes(request.serialize())
        except struct.error as error:
            raise BadArgumentsError(
                path, f"the request has a number that the protocol cannot express ({error})"
            ) from None
        self.size_bytes = len(self._body) + HEADER_BYTES
        if bytes_max is not None and self.size_bytes > bytes_max:
            raise BadArgumentsError(
                path, f"the request has {self.size_bytes} bytes, more than connect(jute_maxbuffer={bytes_max}) allows"
            )
        self.was_sent = False
        self.type = request.type
        self.deserialize = request.deserialize

    def serialize(self) -> bytes:
        self.was_sent = True  # kazoo calls this when it writes the request
        return self._body
