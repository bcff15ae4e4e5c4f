"""The wire format of the quorum port: jute-encoded QuorumPackets and the records in their data field.

A packet has no length prefix. It consists of type, zxid, data and authinfo.

ZooKeeper counterparts: QuorumPacket, LearnerInfo, and the constants of Leader.
"""

from collections.abc import Generator, Iterable, Sequence
from functools import lru_cache
from struct import Struct
from typing import NamedTuple

from coordination.errors import RemoteProtocolError
from coordination.wire.jute import FRAME_BYTES_MAX, NULL, get_string, pack_int, put_string, unpack_int

SIGNATURE = put_string("BenWasHere")
_SESSION_BYTES = 12
_ZNODE_TAIL_BYTES = 68
"""The size of the fields that follow a znode's data in a snapshot: the ACL number and the persisted Stat."""


class SnapshotScanner:
    """Finds the end of a snapshot that the leader streams without a length prefix.

        snapshot  = sessions acls znode* "/":string     as in a snapshot file, without its header and its checksum
        signature = "BenWasHere":string

    ZooKeeper counterpart: SerializeUtils.deserializeSnapshot, called by Learner.syncWithLeader.
    """

    def __init__(self) -> None:
        self._bytes = bytearray()
        self._end = 0
        self._scan = self._find_end()
        next(self._scan)

    def feed(self, data: bytes) -> bytes | None:
        """Buffer `data`. Return the bytes that follow the snapshot, or None while the snapshot is incomplete.

        Raises `RemoteProtocolError` if the snapshot is malformed.
        """
        self._bytes += data
        try:
            next(self._scan)
        except StopIteration:
            rest = bytes(self._bytes[self._end + len(SIGNATURE) :])
            del self._bytes[self._end :]
            return rest
        return None

    def snapshot(self) -> bytes:
        """Return the complete snapshot, without its signature."""
        return bytes(self._bytes)

    def _find_end(self) -> Generator[None]:
        """Scan the buffer for the end of the snapshot, yielding whenever more bytes are needed."""
        buffer = self._bytes
        pos = 0

        def length_at(at: int, *, null_too: bool = False) -> int:
            value: int = unpack_int(buffer, at)[0]
            if value < 0 and not (null_too and value == -1):
                raise RemoteProtocolError(f"the snapshot that the leader sent has a length of {value} at byte {at}")
            return max(value, 0)

        yield
        while len(buffer) < 4:
            yield
        pos = 4 + _SESSION_BYTES * length_at(0)
        while len(buffer) < pos + 4:
            yield
        acls = length_at(pos)
        pos += 4
        for _ in range(acls):
            while len(buffer) < pos + 12:
                yield
            entries = length_at(pos + 8, null_too=True)
            pos += 12
            for _ in range(entries):
                pos += 4
                for _ in range(2):  # scheme and id
                    while len(buffer) < pos + 4:
                        yield
                    pos += 4 + length_at(pos, null_too=True)
        while True:
            while len(buffer) < pos + 4:
                yield
            path_bytes = length_at(pos)
            while len(buffer) < pos + 4 + path_bytes:
                yield
            if path_bytes == 1 and buffer[pos + 4] == 0x2F:
                pos += 5
                break
            pos += 4 + path_bytes
            while len(buffer) < pos + 4:
                yield
            pos += 4 + length_at(pos, null_too=True) + _ZNODE_TAIL_BYTES
        while len(buffer) < pos + len(SIGNATURE):
            yield
        if buffer[pos : pos + len(SIGNATURE)] != SIGNATURE:
            raise RemoteProtocolError("the snapshot that the leader sent does not end with its signature")
        self._end = pos


REQUEST = 1
PROPOSAL = 2
ACK = 3
COMMIT = 4
PING = 5
REVALIDATE = 6
SYNC = 7
INFORM = 8
COMMITANDACTIVATE = 9
NEWLEADER = 10
FOLLOWERINFO = 11
UPTODATE = 12
DIFF = 13
TRUNC = 14
SNAP = 15
OBSERVERINFO = 16
LEADERINFO = 17
ACKEPOCH = 18
INFORMANDACTIVATE = 19

NAMES = {value: name for name, value in list(globals().items()) if name.isupper() and isinstance(value, int)}

PROTOCOL_VERSION = 0x10000
DATA_BYTES_MAX = 2 * FRAME_BYTES_MAX
"""The default jute.maxbuffer plus the default jute.maxbuffer.extrasize, since a txn can outgrow its request."""

type AuthInfo = tuple[tuple[str, str], ...]
"""A client's identities, as (scheme, id) pairs."""
AUTHINFOS_KEPT = 1000

_HEAD = Struct(">iqi")
_BARE = Struct(">iqii")
_LEARNER_INFO = Struct(">qiq")
_REQUEST_HEAD = Struct(">qii")
_SESSION_AND_TIMEOUT = Struct(">qi")
_SESSION_AND_VALIDITY = Struct(">q?")


class Packet(NamedTuple):
    """One QuorumPacket. For SNAP, `data` holds the snapshot that follows the packet on the wire."""

    type: int
    zxid: int
    data: bytes | None = None
    authinfo: AuthInfo | None = None

    def __repr__(self) -> str:
        size = "null" if self.data is None else f"{len(self.data)} bytes"
        return f"<{NAMES.get(self.type, self.type)} 0x{self.zxid & 0xFFFFFFFFFFFFFFFF:x} {size}>"


def encode(type_: int, zxid: int, data: bytes | None = None, authinfo: AuthInfo | None = None) -> bytes:
    if data is None and authinfo is None:
        return _BARE.pack(type_, zxid, -1, -1)
    head = _BARE.pack(type_, zxid, -1, 0)[:-4] if data is None else _HEAD.pack(type_, zxid, len(data)) + data
    return head + (NULL if authinfo is None else _encode_authinfo(authinfo))


@lru_cache(maxsize=AUTHINFOS_KEPT)
def _encode_authinfo(authinfo: AuthInfo) -> bytes:
    """Encode a client's identities. The result is cached, because every request of a client repeats them."""
    return pack_int(len(authinfo)) + b"".join([put_string(text) for pair in authinfo for text in pair])


def encode_proposals(type_: int, first_zxid: int, payloads: Sequence[bytes]) -> bytes:
    """Encode a PROPOSAL or INFORM packet for each payload, with consecutive zxids starting at `first_zxid`."""
    parts: list[bytes] = []
    add, head = parts.append, _HEAD.pack
    for zxid, payload in enumerate(payloads, first_zxid):
        add(head(type_, zxid, len(payload)))
        add(payload)
        add(NULL)
    return b"".join(parts)


def encode_each(type_: int, zxids: Iterable[int]) -> bytes:
    """Encode one ACK or COMMIT packet per zxid. Neither packet type is cumulative."""
    pack = _BARE.pack
    return b"".join([pack(type_, zxid, -1, -1) for zxid in zxids])


class PacketReader:
    """Splits the byte stream of one quorum connection into packets."""

    def __init__(self, data_bytes_max: int = DATA_BYTES_MAX) -> None:
        self._data_bytes_max = data_bytes_max
        self._buffer = bytearray()
        self._needed = 0
        self._snapshot: SnapshotScanner | None = None
        self._snapshot_zxid = 0
        self._authinfo: AuthInfo = ()
        """The most recently decoded authinfo. It is cached because a client's requests tend to be consecutive."""
        self._encoded_authinfo = NULL

    def receive_data(self, data: bytes) -> list[Packet]:
        """Buffer `data` and return all complete packets. Raises `RemoteProtocolError` on malformed input."""
        if self._snapshot is not None:
            return self._receive_snapshot(self._snapshot, data)
        if self._buffer:
            self._buffer += data
            if len(self._buffer) < self._needed:
                return []
            data = bytes(self._buffer)
            self._buffer.clear()
        packets: list[Packet] = []
        pos, size = 0, len(data)
        add, head, head_bytes, limit = packets.append, _HEAD.unpack_from, _HEAD.size, self._data_bytes_max
        needed = 0
        while size - pos >= _BARE.size:
            type_, zxid, length = head(data, pos)
            body = pos + head_bytes
            if length == -1:
                value = None
            elif not 0 <= length <= limit:
                raise RemoteProtocolError(f"a packet of type {type_} with {length} bytes of data; the limit is {limit}")
            else:
                if body + length + 4 > size:
                    needed = head_bytes + length + 4
                    break
                value = data[body : body + length]
                body += length
            authinfo = None
            if data[body : body + 4] == NULL:
                body += 4
            elif data.startswith(self._encoded_authinfo, body):
                body += len(self._encoded_authinfo)
                authinfo = self._authinfo
            else:
                decoded = _decode_authinfo(data, body)
                if decoded is None:
                    needed = size - pos + 1
                    break
                authinfo, end = decoded
                self._authinfo, self._encoded_authinfo = authinfo, data[body:end]
                body = end
            pos = body
            if type_ == SNAP:
                self._snapshot, self._snapshot_zxid = SnapshotScanner(), zxid
                return packets + self._receive_snapshot(self._snapshot, data[pos:])
            add(tuple.__new__(Packet, (type_, zxid, value, authinfo)))  # faster than the constructor
        if pos < size:
            self._buffer += data[pos:]
            self._needed = needed or _BARE.size
        return packets

    def _receive_snapshot(self, scanner: SnapshotScanner, data: bytes) -> list[Packet]:
        rest = scanner.feed(data)
        if rest is None:
            return []
        self._snapshot = None
        return [Packet(SNAP, self._snapshot_zxid, scanner.snapshot()), *self.receive_data(rest)]


def _decode_authinfo(data: bytes, pos: int) -> tuple[AuthInfo, int] | None:
    """Decode the identities at `pos`. Return them with the end position, or None if `data` is incomplete."""
    size = len(data)
    (count,) = unpack_int(data, pos)
    if not 0 <= count <= 10_000:
        raise RemoteProtocolError(f"a packet names {count} identities")
    pos += 4
    texts: list[str] = []
    for _ in range(2 * count):
        if pos + 4 > size:
            return None
        (length,) = unpack_int(data, pos)
        if length > DATA_BYTES_MAX:
            raise RemoteProtocolError(f"an identity of {length} bytes")
        if pos + 4 + max(length, 0) > size:
            return None
        if length == -1:
            texts.append("")
            pos += 4
        else:
            text, pos = get_string(data, pos, size)
            texts.append(text)
    return tuple(zip(texts[::2], texts[1::2], strict=True)), pos


# --- records in the data field


def encode_learner_info(server_id: int) -> bytes:
    """Encode the LearnerInfo record of a FOLLOWERINFO or OBSERVERINFO packet."""
    return _LEARNER_INFO.pack(server_id, PROTOCOL_VERSION, 0)


def decode_learner_info(data: bytes | None) -> int:
    """Return the server id from a LearnerInfo record."""
    if data is None or len(data) < _LEARNER_INFO.size:
        raise RemoteProtocolError("a learner of a release older than 3.5 connected; this protocol begins with 3.5")
    server_id, _, _ = _LEARNER_INFO.unpack_from(data)
    return int(server_id)


class ForwardedRequest(NamedTuple):
    """A client request that a learner forwards to the leader. `record` is the request body, unchanged."""

    session_id: int
    cxid: int
    opcode: int
    record: bytes

    def encode(self) -> bytes:
        return _REQUEST_HEAD.pack(self.session_id, self.cxid, self.opcode) + self.record


def decode_request(data: bytes | None) -> ForwardedRequest:
    if data is None or len(data) < _REQUEST_HEAD.size:
        raise RemoteProtocolError("a REQUEST without its session, cxid and opcode")
    session_id, cxid, opcode = _REQUEST_HEAD.unpack_from(data)
    return ForwardedRequest(session_id, cxid, opcode, data[_REQUEST_HEAD.size :])


def encode_sessions(sessions: Iterable[tuple[int, int]]) -> bytes:
    """Encode (session id, timeout in ms) pairs for a PING reply or a REVALIDATE request."""
    return b"".join([_SESSION_AND_TIMEOUT.pack(*each) for each in sessions])


def decode_sessions(data: bytes | None) -> list[tuple[int, int]]:
    if data is None or len(data) % _SESSION_AND_TIMEOUT.size:
        raise RemoteProtocolError("a list of sessions that is cut off or null")
    return list(_SESSION_AND_TIMEOUT.iter_unpack(data))


def encode_validity(session_id: int, *, valid: bool) -> bytes:
    """Encode the data of the leader's reply to REVALIDATE."""
    return _SESSION_AND_VALIDITY.pack(session_id, valid)


def decode_validity(data: bytes | None) -> tuple[int, bool]:
    if data is None or len(data) != _SESSION_AND_VALIDITY.size:
        raise RemoteProtocolError("an answer to REVALIDATE without its session")
    session_id, valid = _SESSION_AND_VALIDITY.unpack(data)
    return session_id, valid
