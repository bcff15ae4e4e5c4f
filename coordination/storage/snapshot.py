"""Snapshots: `version-2/snapshot.<zxid in hex>`, written while the server serves.

    file     = "ZKSN" version:int(2) dbid:long(-1)  sessions  acls  znode* "/"  seal  (more seal)*
    sessions = count:int (id:long timeout_ms:int)*
    acls     = count:int (id:long entries:int (perms:int scheme:string id:string)*)*
    znode    = path:string data:buffer acl_id:long stat            the root's path is written as ""
    seal     = adler32 of everything before it:long  "/":string

ZooKeeper counterparts: FileSnap, SnapStream, SerializeUtils, DataTree.serialize, ReferenceCountedACLCache.

Behind the first seal ZooKeeper may write the digest of the tree (zxid:long version:int digest:long) and the last
processed zxid, each followed by another seal. The last seal covers the whole file, so it is enough to check that one.
This module writes both or neither, because some servers would reject one without the other.

(1) A file gets its final name only when it is complete and durable. A crash leaves the older snapshots and a temporary
    file, which the next start removes.
(2) A snapshot is fuzzy: it is named for the last zxid applied before it began, and may contain any part of the later
    changes. Replaying every txn above its zxid gives the correct tree. These txns are in the log, because only logged
    and synced txns are applied.
(3) A reader verifies the checksum of the whole file before it uses any of it.
"""

import gzip
import os
import re
import struct
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from mmap import ACCESS_READ, mmap
from pathlib import Path
from struct import Struct
from typing import Self, TypeAlias
from zlib import adler32

import cramjam

from coordination.durable_file import datasync, fsync, rename
from coordination.faults import disk
from coordination.storage.errors import SnapshotDamagedError, StorageError, check_version

Buffer: TypeAlias = bytes | mmap
AclEntry: TypeAlias = tuple[int, str, str]
"""(permission bits, scheme, id)"""
PersistedStat: TypeAlias = tuple[int, int, int, int, int, int, int, int, int]
"""(czxid, mzxid, ctime ms, mtime ms, version, cversion, aversion, ephemeral owner, pzxid).

This cversion counts the children ever created. The cversion in a client's Stat counts creates and deletes: created * 2
- number of children.
"""
SnapshotNode: TypeAlias = tuple[str, bytes | None, int, PersistedStat]
"""(path, data, ACL id, stat). The root is "/"."""

ZxidDigest: TypeAlias = tuple[int, int, int]
"""(zxid, unsigned digest of the tree after this txn, version of the method)."""

OPEN_ACL_ID = -1
"""The id of the open ACL, world:anyone with every permission, which is not in the table."""

VERSION = 2
HEADER_BYTES = b"ZKSN" + VERSION.to_bytes(4, "big") + (-1).to_bytes(8, "big", signed=True)
SEAL_BYTES = 13
_INT = Struct(">i")
_LONG = Struct(">q")
_SESSION = Struct(">qi")
_ACL_HEAD = Struct(">qi")
_NODE_TAIL = Struct(">qqqqqiiiqq")
END_OF_NODES = b"\0\0\0\1/"
_ZXID_DIGEST = Struct(">qiQ")
# The bytes that may follow the first seal: the digest, with or without the last processed zxid.
_DIGEST_TAILS = (_ZXID_DIGEST.size + SEAL_BYTES, _ZXID_DIGEST.size + SEAL_BYTES + _LONG.size + SEAL_BYTES)
_OLDEST_DIGEST = 2  # version 1 was written as text


def encode_head(sessions: Mapping[int, int], acls: Mapping[int, Sequence[AclEntry]]) -> tuple[bytes, int]:
    """Return header, sessions and ACL table, and the id of an added ACL that grants nothing.

    The table is written before the znodes. If a znode gets a new ACL while they are written, the table lacks it. The
    snapshot then contains the ACL that grants nothing, until the replay of the txn sets the right one.
    """
    closed_id = max([0, *acls]) + 1
    parts = [HEADER_BYTES, _INT.pack(len(sessions))]
    parts += (_SESSION.pack(session_id, timeout_ms) for session_id, timeout_ms in sessions.items())
    table = {**acls, closed_id: ((0, "world", "anyone"),)}
    parts.append(_INT.pack(len(table)))
    for acl_id, entries in table.items():
        parts.append(_ACL_HEAD.pack(acl_id, len(entries)))
        for perms, scheme, who in entries:
            parts += (_INT.pack(perms), _string(scheme), _string(who))
    return b"".join(parts), closed_id


def encode_nodes(nodes: Iterable[SnapshotNode], known_acls: set[int], closed_id: int) -> bytes:
    """Encode a slice of znodes."""
    parts: list[bytes] = []
    add, integer, tail = parts.append, _INT.pack, _NODE_TAIL.pack
    for path, data, acl_id, stat in nodes:
        name = path.encode() if path != "/" else b""
        add(integer(len(name)))
        add(name)
        if data is None:
            add(b"\xff\xff\xff\xff")
        else:
            add(integer(len(data)))
            add(data)
        add(tail(acl_id if acl_id in known_acls else closed_id, *stat))
    return b"".join(parts)


def encode_end(checksum_so_far: int, digest: ZxidDigest | None = None) -> bytes:
    """Encode the end of the znodes, the digest if there is one, and the seals.

    `checksum_so_far` covers all bytes before.
    """
    parts = [END_OF_NODES]
    if digest is not None:
        zxid, number, version = digest
        parts += (_ZXID_DIGEST.pack(zxid, version, number), _LONG.pack(zxid))
    out: list[bytes] = []
    for part in parts:
        checksum_so_far = adler32(part, checksum_so_far)
        seal = _LONG.pack(checksum_so_far) + END_OF_NODES
        checksum_so_far = adler32(seal, checksum_so_far)
        out += (part, seal)
    return b"".join(out)


def fault_of(buffer: Buffer) -> str | None:
    """Return why these bytes are not a complete snapshot, or None. Reads every byte."""
    if len(buffer) < len(HEADER_BYTES) + SEAL_BYTES:
        return f"it is {len(buffer)} bytes long, too short for a snapshot"
    if buffer[:4] != b"ZKSN":
        return f"it begins with {bytes(buffer[:4])!r}, not b'ZKSN'"
    if buffer[-5:] != END_OF_NODES:
        return "its end is missing (a write that never finished)"
    (expected,) = _LONG.unpack_from(buffer, len(buffer) - SEAL_BYTES)
    with memoryview(buffer) as view, view[:-SEAL_BYTES] as covered:
        if adler32(covered) != expected:
            return "its checksum does not match"
    return None


def decode_head(buffer: Buffer) -> tuple[dict[int, int], dict[int, list[AclEntry]], int]:
    """Return the sessions, the ACL table, and the offset of the first znode. ValueError: malformed."""
    try:
        offset = len(HEADER_BYTES)
        (count,) = _INT.unpack_from(buffer, offset)
        offset += 4
        sessions: dict[int, int] = {}
        for _ in range(count):
            session_id, sessions[session_id] = _SESSION.unpack_from(buffer, offset)
            offset += _SESSION.size
        (count,) = _INT.unpack_from(buffer, offset)
        offset += 4
        acls: dict[int, list[AclEntry]] = {}
        for _ in range(count):
            acl_id, entries = _ACL_HEAD.unpack_from(buffer, offset)
            offset += _ACL_HEAD.size
            acls[acl_id] = []
            for _ in range(entries):
                (perms,) = _INT.unpack_from(buffer, offset)
                scheme, offset = _get_string(buffer, offset + 4)
                who, offset = _get_string(buffer, offset)
                acls[acl_id].append((perms, scheme, who))
    except struct.error as error:
        raise ValueError(f"malformed at offset {offset}: {error}") from error
    return sessions, acls, offset


def decode_nodes(buffer: Buffer, offset: int) -> Generator[SnapshotNode, None, int]:
    """Yield every znode, parents first, and return the offset of the first seal. ValueError: malformed."""
    integer, tail, tail_size = _INT.unpack_from, _NODE_TAIL.unpack_from, _NODE_TAIL.size
    try:
        while True:
            (length,) = integer(buffer, offset)
            if length < 0:  # would move backwards and never end
                raise ValueError(f"malformed at offset {offset}: a path of {length} bytes")
            offset += 4
            path = buffer[offset : offset + length].decode()
            if path == "/":
                return offset + 1
            offset += length
            (length,) = integer(buffer, offset)
            offset += 4
            data: bytes | None = None
            if length >= 0:
                data = buffer[offset : offset + length]
                offset += length
            fields = tail(buffer, offset)
            offset += tail_size
            yield path or "/", data, fields[0], fields[1:]
    except (struct.error, UnicodeDecodeError) as error:
        raise ValueError(f"malformed at offset {offset}: {error}") from error


def decode_digest(buffer: Buffer, seal_at: int) -> ZxidDigest | None:
    """Return the digest after the first seal, or None if there is none of a known method."""
    offset = seal_at + SEAL_BYTES
    if len(buffer) - offset not in _DIGEST_TAILS:
        return None
    zxid, version, number = _ZXID_DIGEST.unpack_from(buffer, offset)
    return (zxid, number, version) if version >= _OLDEST_DIGEST else None


def _string(text: str) -> bytes:
    data = text.encode()
    return _INT.pack(len(data)) + data


def _get_string(buffer: Buffer, offset: int) -> tuple[str, int]:
    (length,) = _INT.unpack_from(buffer, offset)
    offset += 4
    if length < 0:
        return "", offset
    return buffer[offset : offset + length].decode(), offset + length


_NAME = re.compile(r"snapshot\.([0-9a-f]{1,16})(\.gz|\.snappy)?")
_TEMPORARY = re.compile(r"\.snapshot\.[0-9a-f]{1,16}\.tmp")
# The file is synced bit by bit, because one sync of hundreds of MiB at the end would delay the syncs of the log.
_SYNC_EVERY_BYTES = 8 << 20

COMPRESSIONS = ("", "gz")
"""The compressions of new snapshots. Snappy can only be read."""
_GZIP_WINDOW = 31  # the largest window, and a gzip header
_GZIP_LEVEL = 1  # three times as fast as the default level, and 10 % larger


class SnapshotWriter:
    """Writes one snapshot: `next_slice` and `write` until `next_slice` returns None, then `finish`; or `write_all`.

    The task that owns the tree calls `next_slice`. Any thread may call `write` and `finish`, which wait for the disk.
    So serving never pauses for longer than a slice takes.
    """

    def __init__(
        self,
        directory: Path,
        zxid: int,
        sessions: Mapping[int, int],
        acls: Mapping[int, Sequence[AclEntry]],
        nodes: Iterable[SnapshotNode],
        digest: Callable[[], ZxidDigest | None] = lambda: None,
        compression: str = "",
    ) -> None:
        """Create the temporary file. StorageError: that failed.

        `directory` is the version-2 directory. `zxid`, `sessions` and `acls` belong to this moment. `nodes` may be an
        iterator that is used up over time; it yields each znode once, parents before children. `digest` is called when
        the last znode was taken. `compression` is one of COMPRESSIONS.
        """
        assert compression in COMPRESSIONS
        self.path = directory / (f"snapshot.{zxid:x}.{compression}" if compression else f"snapshot.{zxid:x}")
        self.zxid = zxid
        self._temporary = directory / f".snapshot.{zxid:x}.tmp"
        self._nodes = iter(nodes)
        self._digest = digest
        self._digest_at_end: ZxidDigest | None = None
        self._gzip = zlib.compressobj(_GZIP_LEVEL, wbits=_GZIP_WINDOW) if compression else None
        self._known_acls = {OPEN_ACL_ID, *acls}
        self._head: bytes | None
        self._head, self._closed_acl = encode_head(sessions, acls)
        self._checksum = 1
        self._unsynced_bytes = 0
        try:
            self._fd = os.open(self._temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o644)
        except OSError as error:
            raise self._failed(error) from error

    def next_slice(self, nodes: int = 500) -> bytes | None:
        """Return the next slice with at most `nodes` znodes, or None at the end. Call this where the tree is owned."""
        if self._head is not None:
            head, self._head = self._head, None
            return head
        chunk = encode_nodes(islice(self._nodes, nodes), self._known_acls, self._closed_acl)
        if not chunk:
            self._digest_at_end = self._digest()
        return chunk or None

    def write(self, chunk: bytes) -> None:
        """Write a slice to the file. StorageError: that failed, and the file was removed."""
        try:
            self._checksum = adler32(chunk, self._checksum)
            self._put(chunk if self._gzip is None else self._gzip.compress(chunk))
        except OSError as error:
            self.abort()
            raise self._failed(error) from error

    def finish(self) -> Path:
        """Complete the file, make it durable, and give it its final name."""
        self.write(encode_end(self._checksum, self._digest_at_end))
        try:
            if self._gzip is not None:
                self._put(self._gzip.flush())
            fsync(self._fd)
            os.close(self._fd)
            self._fd = -1
            rename(self._temporary, self.path)
        except OSError as error:
            self.abort()
            raise self._failed(error) from error
        return self.path

    def write_all(self) -> Path:
        """Write the whole snapshot at once, if no client is served meanwhile."""
        while (chunk := self.next_slice(5000)) is not None:
            self.write(chunk)
        return self.finish()

    def abort(self) -> None:
        """Give up and remove the temporary file. After `finish` this does nothing."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
        self._temporary.unlink(missing_ok=True)

    def _put(self, stored: bytes) -> None:
        disk.before_write()
        view = memoryview(stored)
        while view:
            view = view[os.write(self._fd, view) :]
        self._unsynced_bytes += len(stored)
        if self._unsynced_bytes >= _SYNC_EVERY_BYTES:
            datasync(self._fd)
            self._unsynced_bytes = 0

    def _failed(self, error: OSError) -> StorageError:
        return StorageError(
            f"cannot write the snapshot {self.path}: {error.strerror or error}. The log still holds everything; "
            "free or repair the disk, the next snapshot will be tried as usual."
        )


class Snapshot:
    """A verified snapshot file. Close it, or use it as a context manager."""

    def __init__(self, path: Path) -> None:
        """Open the file and verify it, which reads every byte once.

        SnapshotDamagedError: it is incomplete, altered, or not a snapshot. NewerFormatError: a later release has
        written it.
        """
        match = _NAME.fullmatch(path.name)
        assert match, path
        self.path = path
        self.zxid = int(match[1], 16)
        self._buffer = _contents(path, match[2])
        if self._buffer[:4] == b"ZKSN":
            check_version(path, int.from_bytes(self._buffer[4:8], "big"), VERSION)
        fault = fault_of(self._buffer)
        if fault is None:
            try:
                self.sessions, self.acls, self._nodes_at = decode_head(self._buffer)
                return
            except ValueError as error:
                fault = str(error)
        self.close()
        raise SnapshotDamagedError(f"the snapshot {path} cannot be used: {fault}.", path)

    sessions: dict[int, int]
    """Session id -> timeout in ms."""
    acls: dict[int, list[AclEntry]]
    """ACL id -> entries, without OPEN_ACL_ID."""
    digest: ZxidDigest | None = None
    """Known once every znode has been read."""

    def nodes(self) -> Iterator[SnapshotNode]:
        """Yield every znode, parents before children.

        SnapshotDamagedError: a znode is malformed although the checksum is right, which is a bug of the program that
        wrote the file.
        """
        try:
            seal_at = yield from decode_nodes(self._buffer, self._nodes_at)
            self.digest = decode_digest(self._buffer, seal_at)
        except ValueError as error:
            raise SnapshotDamagedError(f"the snapshot {self.path} cannot be used: {error}.", self.path) from error

    def content(self) -> bytes:
        """The whole file, uncompressed."""
        return self._buffer[:]

    def close(self) -> None:
        if isinstance(self._buffer, mmap):
            self._buffer.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def snapshot_files(directory: Path) -> list[tuple[int, Path]]:
    """Return (zxid in the name, path) of every snapshot file, the newest first."""
    named = ((_NAME.fullmatch(path.name), path) for path in directory.iterdir())
    return sorted(((int(match[1], 16), path) for match, path in named if match), reverse=True)


def remove_temporaries(directory: Path) -> list[Path]:
    """Remove the files of interrupted snapshots, and return their paths."""
    left = [path for path in directory.iterdir() if _TEMPORARY.fullmatch(path.name)]
    for path in left:
        path.unlink()
    return left


def _decompress_snappy(path: Path) -> bytes:
    """Undo snappy-java's SnappyOutputStream: a header of 16 bytes, then blocks with their lengths in front."""
    data = path.read_bytes()
    plain, at = bytearray(), 16
    try:
        while at < len(data):
            end = at + 4 + int.from_bytes(data[at : at + 4], "big")
            plain += bytes(cramjam.snappy.decompress_raw(data[at + 4 : end]))
            at = end
    except cramjam.DecompressionError as error:
        raise SnapshotDamagedError(f"the snapshot {path} cannot be unpacked: {error}.", path) from error
    return bytes(plain)


def _contents(path: Path, suffix: str | None) -> Buffer:
    try:
        if suffix == ".gz":
            return gzip.decompress(path.read_bytes())
        if suffix == ".snappy":
            return _decompress_snappy(path)
        with path.open("rb") as file:
            if os.fstat(file.fileno()).st_size == 0:
                return b""
            return mmap(file.fileno(), 0, access=ACCESS_READ)
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise SnapshotDamagedError(f"the snapshot {path} cannot be unpacked: {error}.", path) from error
    except OSError as error:
        raise StorageError(
            f"cannot read the snapshot {path}: {error.strerror}. Check the owner and mode of the file."
        ) from error
