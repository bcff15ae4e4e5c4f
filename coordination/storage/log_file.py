"""The format of a txn log file: how to parse it, and how to tell a torn tail from corruption.

    file   = header record* (zeros | end of file)
    header = "ZKLG" version:int(2) dbid:long(0)
    record = adler32(payload):long length:int payload "B"

A payload consists of a TxnHeader, the txn's record and, optionally, a TxnDigest. The checksum covers the digest.

* zxids increase from record to record, with one exception (`may_follow`): ZooKeeper 3.9 logs a request that it could
  not decode as an error txn with the zxid of the previous txn.
* The newest file may end with a partial record, left by a crash during the write. An older file may end that way only
  if the next file continues with the next zxid.

ZooKeeper counterparts: FileTxnLog, FileTxnIterator.
"""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from mmap import ACCESS_READ, mmap
from pathlib import Path
from struct import Struct
from zlib import adler32

from coordination.storage.errors import LogDamagedError, check_version, repair_command

type Buffer = bytes | mmap

HEADER = Struct(">4siq")
VERSION = 2
HEADER_BYTES = HEADER.pack(b"ZKLG", VERSION, 0)
RECORD_HEAD = Struct(">QI")
END_OF_RECORD = 0x42
# The size of a TxnHeader: clientId:long cxid:int zxid:long time:long type:int.
TXN_HEADER_BYTES = 32
ZXID = Struct(">12xq")
_TYPE = slice(28, 32)
_ERROR_TYPE = b"\xff\xff\xff\xff"

_SECTOR_BYTES = 512
_RECORD_OVERHEAD = RECORD_HEAD.size + 1
# The upper half of the checksum field is always zero, and the lower half never is (Adler-32 starts at 1). A record can
# therefore start only shortly before the end of a run of zeros.
_ZERO_RUN = re.compile(rb"\0{4,}(?=[^\0])")


@dataclass(frozen=True, slots=True)
class End:
    """The position in a log file where its valid records end."""

    offset: int
    last_zxid: int
    fault: str | None
    """Why the bytes at `offset` are not a valid record, or None if only zeros or the end of the file follow."""


def records(buffer: Buffer, start: int, size: int, end: list[End]) -> Iterator[tuple[int, bytes, int]]:
    """Yield (zxid, payload, end offset) for each valid record from `start` on, then append an `End` to `end`.

    `end` is an output parameter because a `for` loop cannot access a generator's return value, and this is the inner
    loop of recovery.
    """
    offset, zxid = start, 0
    fault: str | None = None
    head, at, zxid_of = RECORD_HEAD, RECORD_HEAD.size, ZXID.unpack_from
    while True:
        if size - offset < at:
            if any(buffer[offset:size]):
                fault = "a record head is cut off"
            break
        checksum, length = head.unpack_from(buffer, offset)
        if length == 0:
            if checksum:
                fault = "a record has a checksum and no length"
            break
        stop = offset + at + length
        if length < TXN_HEADER_BYTES:
            fault = f"a record is {length} bytes long, shorter than a txn header"
            break
        if stop >= size:
            fault = f"a record of {length} bytes is cut off by the end of the file"
            break
        payload = buffer[offset + at : stop]
        if adler32(payload) != checksum:
            fault = f"a record of {length} bytes does not match its checksum"
            break
        if buffer[stop] != END_OF_RECORD:
            fault = f"a record of {length} bytes lacks its end byte"
            break
        following = zxid_of(payload)[0]
        if following <= zxid and not may_follow(zxid, following, payload):
            fault = f"zxid 0x{following:x} follows 0x{zxid:x}"
            break
        zxid, offset = following, stop + 1
        yield zxid, payload, offset
    end.append(End(offset, zxid, fault))


def may_follow(zxid: int, following: int, payload: bytes) -> bool:
    """Return True if a record with the zxid `following` may come after a record with `zxid`.

    Its zxid must be higher, unless it is an error txn that repeats the zxid. ZooKeeper writes those in
    PrepRequestProcessor.pRequestHelper, when the request has no header yet.
    """
    return following > zxid or (following == zxid and payload[_TYPE] == _ERROR_TYPE)


def was_whole(buffer: Buffer, start: int, stop: int) -> bool:
    """Return True if the invalid record at `start` was written completely and corrupted later.

    Only zeros may follow `stop`. A crash leaves zeros in place of the data that did not reach the disk: from some byte
    onwards if the process was killed, or in whole sectors after a power failure. A record without such zeros was
    therefore complete, and so was a record in which only the length or the end byte is wrong.
    """
    if stop - start < _RECORD_OVERHEAD + TXN_HEADER_BYTES:
        return False
    checksum, length = RECORD_HEAD.unpack_from(buffer, start)
    payload = start + RECORD_HEAD.size
    if adler32(buffer[payload : stop - 1]) == checksum:
        return True
    if payload + length + 1 != stop or buffer[stop - 1] != END_OF_RECORD:
        return False
    sectors = range(start - start % _SECTOR_BYTES, stop, _SECTOR_BYTES)
    return all(any(buffer[max(at, start) : min(at + _SECTOR_BYTES, stop)]) for at in sectors)


def find_record(buffer: Buffer, start: int, stop: int, above_zxid: int) -> tuple[int, int] | None:
    """Search for a valid record from `start` on, and return its (offset, zxid), or None.

    Its zxid must exceed `above_zxid`, unless the record is exactly at `start`. This distinguishes a torn tail, which no
    valid record follows, from corruption in the middle of the file.

    The search also covers the inside of the invalid record, because its length field may be the corrupt part. Znode
    data that contains a complete log record can therefore make a torn tail look like corruption, which is the safer
    mistake.
    """
    for run in _ZERO_RUN.finditer(buffer, start, stop):
        for offset in range(max(run.start(), run.end() - 7), run.end() - 3):
            if stop - offset < _RECORD_OVERHEAD + TXN_HEADER_BYTES:
                return None
            checksum, length = RECORD_HEAD.unpack_from(buffer, offset)
            begin = offset + RECORD_HEAD.size
            if length < TXN_HEADER_BYTES or begin + length >= stop or buffer[begin + length] != END_OF_RECORD:
                continue
            (zxid,) = ZXID.unpack_from(buffer, begin)
            if (zxid > above_zxid or offset == start) and adler32(buffer[begin : begin + length]) == checksum:
                return offset, zxid
    return None


# Log files are named `log.<zxid in hex>`, after the zxid of their first record.
#
# ZooKeeper counterparts: Util.getZxidFromName, FileTxnLog.getLogFiles.

_NAME = re.compile(r"log\.([0-9a-f]{1,16})")


def zxid_in_name(path: Path) -> int | None:
    """Return the zxid in a log file's name, or None if `path` is not named like a log file."""
    match = _NAME.fullmatch(path.name)
    return None if match is None else int(match[1], 16)


def log_files(directory: Path) -> list[tuple[int, Path]]:
    """Return (first zxid, path) for every log file in `directory`, oldest first."""
    named = ((zxid_in_name(path), path) for path in directory.iterdir())
    return sorted((zxid, path) for zxid, path in named if zxid is not None)


def sound_to(path: Path, last_zxid: int) -> int:
    """Return the last zxid that can be trusted, given that `path` is corrupt after `last_zxid`.

    `last_zxid` is 0 if the first record is corrupt. The earlier files then cover all zxids below the file's name.
    """
    return last_zxid or max(0, (zxid_in_name(path) or 0) - 1)


@dataclass(frozen=True, slots=True)
class Gap:
    """A range of zxids that is missing inside a log file and is not covered by the loaded snapshot.

    This is only a warning, because ZooKeeper can leave such gaps: a follower that was synchronised with a snapshot
    continues in the same file, and before version 3.9 a multi with a null path consumed a zxid without a record.
    """

    path: Path
    after_zxid: int
    before_zxid: int

    def __str__(self) -> str:
        return (
            f"{self.path}: no txn between zxid 0x{self.after_zxid:x} and 0x{self.before_zxid:x}, and no snapshot that "
            f"holds them. If this server wrote the file, {self.before_zxid - self.after_zxid - 1} acknowledged writes "
            "are lost: restore it from a copy."
        )


@dataclass(frozen=True, slots=True)
class Repair:
    """A repair that was made while opening the txn log, to be reported in the server log.

    A repair never removes an acknowledged txn.
    """

    path: Path
    offset: int
    removed_bytes: int
    """The number of bytes removed, not counting preallocated zeros."""
    last_zxid: int
    """The zxid of the last txn before the removed bytes, or 0."""
    what: str

    def __str__(self) -> str:
        cut = f"{self.removed_bytes} bytes cut after zxid 0x{self.last_zxid:x}"
        return f"{self.path}: {self.what} at offset {self.offset}, {cut}"


@contextmanager
def mapped(path: Path) -> Iterator[Buffer]:
    """Memory-map a file for reading. This avoids copying the zeros that make up most of a preallocated file."""
    with path.open("rb") as file:
        if os.fstat(file.fileno()).st_size == 0:
            yield b""
            return
        with mmap(file.fileno(), 0, access=ACCESS_READ) as mapping:
            yield mapping


def has_header(buffer: Buffer, path: Path) -> bool:
    """Return True if `buffer` starts with a log file header. Raises `NewerFormatError` for a later format version."""
    if len(buffer) < HEADER.size:
        return False
    magic, version, _ = HEADER.unpack_from(buffer)
    if magic != b"ZKLG":
        return False
    check_version(path, version, VERSION)
    return True


def newest_end(buffer: Buffer, path: Path) -> End:
    """Return where the valid records of the newest log file end: offset 0 if its header never reached the disk."""
    if not has_header(buffer, path):
        if any(buffer[: HEADER.size]) and not HEADER_BYTES.startswith(buffer[: HEADER.size].rstrip(b"\0")):
            raise not_a_log(path, buffer, 0)
        return End(0, 0, "the file header is cut off")
    end: list[End] = []
    for _ in records(buffer, HEADER.size, len(buffer), end):
        pass
    return end[0]


def last_used(path: Path, buffer: Buffer, start: int) -> int:
    """Return the offset just past the last non-zero byte, or `start` if only zeros follow `start`.

    Only the extents that the file system reports as written are scanned. Reading 64 MiB of preallocated zeros would
    dominate a cold start.
    """
    used = start
    for begin, stop in _written_extents(path, start, len(buffer)):
        for at in range(stop, begin, -(1 << 20)):
            low = max(begin, at - (1 << 20))
            length = len(buffer[low:at].rstrip(b"\0"))
            if length:
                used = low + length
                break
    return used


def _written_extents(path: Path, start: int, size: int) -> Iterator[tuple[int, int]]:
    if not hasattr(os, "SEEK_DATA"):
        yield start, size
        return
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        at = start
        while at < size:
            try:
                at = os.lseek(fd, at, os.SEEK_DATA)
            except OSError:  # ENXIO: only zeros follow
                return
            stop = os.lseek(fd, at, os.SEEK_HOLE)
            yield at, min(stop, size)
            at = stop
    finally:
        os.close(fd)


def first_zxid(path: Path) -> int | None:
    with mapped(path) as buffer:
        end: list[End] = []
        return next((zxid for zxid, _, _ in records(buffer, HEADER.size, len(buffer), end)), None)


def check_inner_end(
    buffer: Buffer, path: Path, end: End, following: int | None, after_zxid: int, data_dir: Path
) -> None:
    """Validate the end of a log file other than the newest. `following` is the first zxid of the next file.

    A partial last record is accepted if the next file continues without a gap, or covers everything after `after_zxid`.
    ZooKeeper leaves such a record in place after a crash, whereas `txn_log` truncates it. Otherwise raises
    `LogDamagedError`.
    """
    if end.fault is None or (following is not None and following <= max(end.last_zxid, after_zxid) + 1):
        return
    next_good = find_record(buffer, end.offset, len(buffer), end.last_zxid)
    raise damaged(path, end, next_good or (0, following or 0), data_dir)


def zxid_missing(zxid: int, following: int) -> bool:
    """Return True if there is a gap between two consecutive records' zxids. A change of epoch is not a gap."""
    return zxid > 0 and zxid >> 32 == following >> 32 and following > zxid + 1


# --- errors for corrupt files


def damaged(path: Path, end: End, next_good: tuple[int, int] | None, data_dir: Path) -> LogDamagedError:
    """Return the error for a corrupt log file.

    `next_good` is the (offset, zxid) of the next valid record, with offset 0 if that is in the next file. It is None if
    no valid record follows, but the invalid one had been written completely.
    """
    offset, zxid = next_good or (0, 0)
    last_zxid = sound_to(path, end.last_zxid)
    fault = end.fault or "zeros end the log, but records follow them"
    if next_good is None:
        where = "a crash cannot have caused this: the record was written completely and has changed since"
    elif offset:
        where = f"a good record with zxid 0x{zxid:x} follows at offset {offset}"
    else:
        where = f"the next file continues at zxid 0x{zxid:x}"
    return LogDamagedError(
        f"{path} is damaged at offset {end.offset}: {fault}, and {where}; the last good record before it is "
        f"zxid 0x{last_zxid:x}. Acknowledged writes may lie in between, so nothing was changed. "
        f"Restore {path.name} from a copy or another member. If the machine lost power during these writes, or if "
        "losing them is acceptable: keep a copy of the directory, then cut the log with "
        f"`{repair_command(last_zxid, data_dir, path.parent.parent)}`.",
        path,
        end.offset,
        last_zxid,
        zxid,
    )


def backwards(path: Path, zxid: int, last_zxid: int) -> LogDamagedError:
    """Return the error for a log file whose first zxid is not above the last zxid of the previous file."""
    return LogDamagedError(
        f"{path} begins with zxid 0x{zxid:x}, but the file before it ends with 0x{last_zxid:x}: "
        "the files do not belong to one history. Move the ones that came from elsewhere out of the directory.",
        path,
        HEADER.size,
        last_zxid,
        zxid,
    )


def missing_file(path: Path, last_zxid: int, zxid: int) -> LogDamagedError:
    """Return the error for a gap in the zxids between two log files."""
    return LogDamagedError(
        f"{path} begins with zxid 0x{zxid:x}, but the file before it ends with 0x{last_zxid:x}: the log file in "
        "between is missing. Put it back from a copy; "
        f"starting without it would lose {zxid - last_zxid - 1} acknowledged writes.",
        path,
        HEADER.size,
        last_zxid,
        zxid,
    )


def not_a_log(path: Path, buffer: Buffer, last_zxid: int) -> LogDamagedError:
    """Return the error for a file that lacks the txn log header."""
    return LogDamagedError(
        f"{path} is not a transaction log: it begins with {bytes(buffer[:4])!r}, not b'ZKLG'. "
        "If it is not yours, move it out of the directory; if it is, restore it from a copy.",
        path,
        0,
        last_zxid,
        0,
    )
