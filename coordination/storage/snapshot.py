"""Reads and writes snapshots (`version-2/snapshot.<zxid in hex>`). They are written while the server keeps serving.

    file     = "ZKSN" version:int(2) dbid:long(-1)  sessions  acls  znode* "/"  seal  (more seal)*
    sessions = count:int (id:long timeout_ms:int)*
    acls     = count:int (id:long entries:int (perms:int scheme:string id:string)*)*
    znode    = path:string data:buffer acl_id:long stat            the root's path is written as ""
    seal     = adler32 of everything before it:long  "/":string

After the first seal, ZooKeeper may write the tree digest (zxid:long version:int digest:long) and the last processed
zxid, each followed by another seal. The last seal covers the whole file, so only that one is verified. This module
writes both extras or neither, because some servers reject a file that has only one.

* A file gets its final name only once it is complete and durable. A crash leaves the older snapshots and a temporary
  file, which is deleted at the next start.
* A snapshot is fuzzy: it is named after the last zxid applied before it began, and may contain any subset of the later
  changes. Replaying all txns above its zxid yields the correct tree. Those txns are always in the log, because a txn is
  applied only after it has been synced.
* A reader verifies the checksum of the whole file before it uses any of the contents.

ZooKeeper counterparts: FileSnap, SnapStream, SerializeUtils, DataTree.serialize, ReferenceCountedACLCache.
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
from typing import Self
from zlib import adler32

import cramjam

from coordination.durable_file import datasync, fsync, rename
from coordination.faults import disk
from coordination.storage.errors import SnapshotDamagedError, StorageError, check_version

type Buffer = bytes | mmap
type AclEntry = tuple[int, str, str]
"""One ACL entry: (permission bits, scheme, id)."""
type PersistedStat = tuple[int, int, int, int, int, int, int, int, int]
"""A znode's Stat as stored: (czxid, mzxid, ctime, mtime, version, cversion, aversion, ephemeral owner, pzxid).

Times are in ms. The stored cversion counts only the children ever created. The cversion that clients see counts creates
and deletes, and equals `2 * created - number of children`.
"""
type SnapshotNode = tuple[str, bytes | None, int, PersistedStat]
"""A znode as stored in a snapshot: (path, data, ACL id, stat). The root's path is "/"."""

type ZxidDigest = tuple[int, int, int]
"""A tree digest in a snapshot: (zxid, unsigned digest after that txn, version of the digest algorithm)."""

OPEN_ACL_ID = -1
"""The reserved id of the open ACL (world:anyone with all permissions), which is not stored in the ACL table."""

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
# The possible sizes of the data after the first seal: the digest, with or without the last processed zxid.
_DIGEST_TAILS = (_ZXID_DIGEST.size + SEAL_BYTES, _ZXID_DIGEST.size + SEAL_BYTES + _LONG.size + SEAL_BYTES)
_OLDEST_DIGEST = 2  # version 1 was written as text


def encode_head(sessions: Mapping[int, int], acls: Mapping[int, Sequence[AclEntry]]) -> tuple[bytes, int]:
    """Encode the header, the sessions and the ACL table. Return the bytes and the id of an extra deny-all ACL.

    The table is written before the znodes, so it lacks any ACL that is first used while the snapshot is being written.
    Such a znode is stored with the deny-all ACL, and replaying the log restores the real one.
    """
    closed_id = max([0, *acls]) + 1
    parts = [HEADER_BYTES, _INT.pack(len(sessions))]
    parts += (_SESSION.pack(session_id, timeout_ms) for session_id, timeout_ms in sessions.items())
    table = {**acls, closed_id: ((0, "world", "anyone"),)}
    parts.append(_INT.pack(len(table)))
    for acl_id, entries in table.items():
        parts.append(_ACL_HEAD.pack(acl_id, len(entries)))
        for perms, scheme, id_ in entries:
            parts += (_INT.pack(perms), _string(scheme), _string(id_))
    return b"".join(parts), closed_id


def encode_nodes(nodes: Iterable[SnapshotNode], known_acls: set[int], closed_id: int) -> bytes:
    """Encode a slice of znodes. An ACL id that is not in `known_acls` is replaced by `closed_id`."""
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
    """Encode the end-of-znodes marker, the optional digest, and their seals.

    `checksum_so_far` is the Adler-32 of all preceding bytes.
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
    """Verify a snapshot's framing and checksum. Return a description of the problem, or None if it is valid."""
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
    """Return the sessions, the ACL table and the offset of the first znode. Raises `ValueError` if malformed."""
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
                id_, offset = _get_string(buffer, offset)
                acls[acl_id].append((perms, scheme, id_))
    except struct.error as error:
        raise ValueError(f"malformed at offset {offset}: {error}") from error
    return sessions, acls, offset


def decode_nodes(buffer: Buffer, offset: int) -> Generator[SnapshotNode, None, int]:
    """Yield every znode, parents first, and return the offset of the first seal. Raises `ValueError` if malformed."""
    integer, tail, tail_size = _INT.unpack_from, _NODE_TAIL.unpack_from, _NODE_TAIL.size
    try:
        while True:
            (length,) = integer(buffer, offset)
            if length < 0:  # a negative length would make this loop run forever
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
    """Return the tree digest that follows the first seal, or None if it is absent or has an obsolete format."""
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
# Sync incrementally, because one sync of hundreds of MiB at the end would delay the txn log's syncs.
_SYNC_EVERY_BYTES = 8 << 20

COMPRESSIONS = ("", "gz")
"""The compression methods for new snapshots. Snappy is supported for reading only."""
_GZIP_WINDOW = 31  # the largest window, and a gzip header
_GZIP_LEVEL = 1  # three times as fast as the default level, and 10 % larger


class SnapshotWriter:
    """Writes one snapshot incrementally.

    Call `next_slice` and `write` until `next_slice` returns None, then call `finish`. `write_all` does all of this.
    Only the task that owns the tree may call `next_slice`. `write` and `finish` block on the disk and may run in any
    thread, so serving never pauses for longer than one slice.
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
        """Create the temporary file. Raises `StorageError` on failure.

        `directory` is the version-2 directory. `zxid`, `sessions` and `acls` describe the current state. `nodes` may be
        a lazy iterator, and must yield each znode once, parents before children. `digest` is called after the last
        znode has been read. `compression` is one of COMPRESSIONS.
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
        """Encode and return the next slice of at most `nodes` znodes, or None at the end. Reads the live tree."""
        if self._head is not None:
            head, self._head = self._head, None
            return head
        chunk = encode_nodes(islice(self._nodes, nodes), self._known_acls, self._closed_acl)
        if not chunk:
            self._digest_at_end = self._digest()
        return chunk or None

    def write(self, chunk: bytes) -> None:
        """Write a slice to the file. On failure, delete the file and raise `StorageError`."""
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
        """Write the whole snapshot in one blocking call. Use this only while no clients are being served."""
        while (chunk := self.next_slice(5000)) is not None:
            self.write(chunk)
        return self.finish()

    def abort(self) -> None:
        """Abandon the snapshot and delete its temporary file. Does nothing after `finish`."""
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
        """Open the file and verify its checksum, which reads the whole file once.

        Raises `SnapshotDamagedError` if the file is incomplete, corrupt or not a snapshot, and `NewerFormatError` if a
        later release wrote it.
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
    """The timeout in ms of each session, by session id."""
    acls: dict[int, list[AclEntry]]
    """The entries of each ACL, by ACL id. OPEN_ACL_ID is not included."""
    digest: ZxidDigest | None = None
    """The tree digest, if the snapshot has one. It is set once `nodes` has been read to the end."""

    def nodes(self) -> Iterator[SnapshotNode]:
        """Yield every znode, parents before children.

        Raises `SnapshotDamagedError` if a znode is malformed despite a valid checksum, which indicates a bug in the
        program that wrote the file.
        """
        try:
            seal_at = yield from decode_nodes(self._buffer, self._nodes_at)
            self.digest = decode_digest(self._buffer, seal_at)
        except ValueError as error:
            raise SnapshotDamagedError(f"the snapshot {self.path} cannot be used: {error}.", self.path) from error

    def content(self) -> bytes:
        """Return the whole file, uncompressed."""
        return self._buffer[:]

    def close(self) -> None:
        if isinstance(self._buffer, mmap):
            self._buffer.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def snapshot_files(directory: Path) -> list[tuple[int, Path]]:
    """Return (zxid, path) for every snapshot file in `directory`, newest first."""
    named = ((_NAME.fullmatch(path.name), path) for path in directory.iterdir())
    return sorted(((int(match[1], 16), path) for match, path in named if match), reverse=True)


def remove_temporaries(directory: Path) -> list[Path]:
    """Remove the files of interrupted snapshots, and return their paths."""
    leftovers = [path for path in directory.iterdir() if _TEMPORARY.fullmatch(path.name)]
    for path in leftovers:
        path.unlink()
    return leftovers


def _decompress_snappy(path: Path) -> bytes:
    """Decompress a file in snappy-java's SnappyOutputStream format: a 16-byte header, then length-prefixed blocks."""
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
