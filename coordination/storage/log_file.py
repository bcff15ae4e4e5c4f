"""A log file: its bytes, its name, how it is read, and how its end is judged.

    file   = header record* (zeros | end of file)
    header = "ZKLG" version:int(2) dbid:long(0)
    record = adler32(payload):long length:int payload "B"

ZooKeeper counterparts: FileTxnLog, FileTxnIterator.

A payload is a TxnHeader, the txn's record, and for ZooKeeper's own files a TxnDigest. The digest is covered by the
checksum, and readers of txns ignore it.

(1) zxids rise from record to record, with one exception (`may_follow`): ZooKeeper 3.9 logs a request that it could not
    decode as an error txn with the zxid of the txn before it.
(2) The newest file may end in the middle of a record, because the crash came while it was written. An older file may
    end so only if the next file continues exactly there.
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

Buffer = bytes | mmap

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
# The checksum's upper half is always zero, and its lower half never (Adler-32 starts at 1): a record can begin only
# just before the end of a run of zeros.
_ZERO_RUN = re.compile(rb"\0{4,}(?=[^\0])")


@dataclass(frozen=True, slots=True)
class End:
    """The end of a file's records."""

    offset: int
    last_zxid: int
    fault: str | None
    """Why the next bytes are not a record. None if only zeros or the end of the file follow."""


def records(buffer: Buffer, start: int, size: int, end: list[End]) -> Iterator[tuple[int, bytes, int]]:
    """Yield (zxid, payload, offset after it) for each good record from `start` on, then append one `End` to `end`.

    `end` is a parameter and not a return value, because this is the inner loop of recovery: a `for` loop over a
    generator has no access to its return value.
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
    """Tell whether a record with zxid `following` may stand after one with `zxid`.

    It may if its zxid is higher, or if it is an error txn that repeats the zxid (source:
    PrepRequestProcessor.pRequestHelper, where the request has no header yet).
    """
    return following > zxid or (following == zxid and payload[_TYPE] == _ERROR_TYPE)


def was_whole(buffer: Buffer, start: int, stop: int) -> bool:
    """Tell whether a bad record at `start` was complete when it was written, with only zeros from `stop` on.

    Then it is not the result of a crash but was changed later. A crash leaves zeros in place of what did not reach the
    disk: from some byte on if the process was killed, and in whole sectors if the power failed. A record without such
    zeros was complete, and so was one with only its length or its end byte wrong.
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
    """Return (offset, zxid) of the first good record after `start` with a zxid above the given one, or at `start` with
    any.

    This tells a torn tail, with nothing good after it, from damage in the middle. The search looks at every byte, also
    inside a bad record, because the length of that record may be what is damaged. A client's value that contains a
    whole log record can therefore make a torn tail look like damage, which is the safer mistake.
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


# The names of log files: `log.<zxid in hex>`, the zxid of the first record.
#
# ZooKeeper counterparts: Util.getZxidFromName, FileTxnLog.getLogFiles.

_NAME = re.compile(r"log\.([0-9a-f]{1,16})")


def zxid_in_name(path: Path) -> int | None:
    """Return the zxid in the name of a log file, or None if the name is not one."""
    match = _NAME.fullmatch(path.name)
    return None if match is None else int(match[1], 16)


def log_files(directory: Path) -> list[tuple[int, Path]]:
    """Return (zxid in the name, path) of every log file, the oldest first."""
    named = ((zxid_in_name(path), path) for path in directory.iterdir())
    return sorted((zxid, path) for zxid, path in named if zxid is not None)


def sound_to(path: Path, last_zxid: int) -> int:
    """Return the zxid up to which the log is good, if `path` is bad after `last_zxid` (0: from its first record on).

    The files before it contain everything older than its name.
    """
    return last_zxid or max(0, (zxid_in_name(path) or 0) - 1)


@dataclass(frozen=True, slots=True)
class Gap:
    """Missing zxids inside a log file, after the snapshot that the log is read from.

    This is a warning and not an error. A follower that its leader brought up to date with a snapshot continues in the
    same file. And before version 3.9 a multi with a null path used up a zxid without a record.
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
    """A change that opening the log has made.

    It never concerns an acknowledged txn, and belongs in the server log.
    """

    path: Path
    offset: int
    removed_bytes: int
    """Without the zeros of the preallocation."""
    last_zxid: int
    """The last txn before the change, or 0."""
    what: str

    def __str__(self) -> str:
        cut = f"{self.removed_bytes} bytes cut after zxid 0x{self.last_zxid:x}"
        return f"{self.path}: {self.what} at offset {self.offset}, {cut}"


@contextmanager
def mapped(path: Path) -> Iterator[Buffer]:
    """Map a file into memory. Most of a preallocated file is zeros that need not be copied."""
    with path.open("rb") as file:
        if os.fstat(file.fileno()).st_size == 0:
            yield b""
            return
        with mmap(file.fileno(), 0, access=ACCESS_READ) as mapping:
            yield mapping


def has_header(buffer: Buffer, path: Path) -> bool:
    """NewerFormatError: a later release has written the file."""
    if len(buffer) < HEADER.size:
        return False
    magic, version, _ = HEADER.unpack_from(buffer)
    if magic != b"ZKLG":
        return False
    check_version(path, version, VERSION)
    return True


def newest_end(buffer: Buffer, path: Path) -> End:
    """Return the end of the newest file's records. If the header never reached the disk, that is offset 0."""
    if not has_header(buffer, path):
        if any(buffer[: HEADER.size]) and not HEADER_BYTES.startswith(buffer[: HEADER.size].rstrip(b"\0")):
            raise not_a_log(path, buffer, 0)
        return End(0, 0, "the file header is cut off")
    end: list[End] = []
    for _ in records(buffer, HEADER.size, len(buffer), end):
        pass
    return end[0]


def last_used(path: Path, buffer: Buffer, start: int) -> int:
    """Return the offset after the last byte from `start` on that is not zero, or `start`.

    The file system is asked which parts of the file were ever written. Reading 64 MiB of preallocated zeros would take
    most of a cold start.
    """
    used = start
    for begin, stop in _written_extents(path, start, len(buffer)):
        for at in range(stop, begin, -(1 << 20)):
            low = max(begin, at - (1 << 20))
            found = len(buffer[low:at].rstrip(b"\0"))
            if found:
                used = low + found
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
    """Check the end of a file that is not the newest.

    LogDamagedError: the file ends in the middle of a record, and the next one does not continue there, nor cover
    everything after `after_zxid`. ZooKeeper leaves such an end in place after a crash, whereas `txn_log` cuts it.
    """
    if end.fault is None or (following is not None and following <= max(end.last_zxid, after_zxid) + 1):
        return
    next_good = find_record(buffer, end.offset, len(buffer), end.last_zxid)
    raise damaged(path, end, next_good or (0, following or 0), data_dir)


def zxid_missing(zxid: int, following: int) -> bool:
    """Tell whether a zxid is missing between two records.

    A new epoch may begin at any zxid, so both must be of one epoch.
    """
    return zxid > 0 and zxid >> 32 == following >> 32 and following > zxid + 1


# --- damage


def damaged(path: Path, end: End, next_good: tuple[int, int] | None, data_dir: Path) -> LogDamagedError:
    """The error for a damaged log file.

    `next_good`: offset and zxid of the next good record, with offset 0 if it is in the next file. None: there is none,
    but the bad record was complete when it was written.
    """
    offset, zxid = next_good or (0, 0)
    last_zxid = sound_to(path, end.last_zxid)
    fault = end.fault or "zeros end the log, but records follow them"
    if next_good is None:
        where = "no crash leaves a record so: it was written whole and has changed since"
    elif offset:
        where = f"a good record with zxid 0x{zxid:x} follows at offset {offset}"
    else:
        where = f"the next file goes on at zxid 0x{zxid:x}"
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
    """The error for a log file that begins with an older zxid than the end of the file before it."""
    return LogDamagedError(
        f"{path} begins with zxid 0x{zxid:x}, but the file before it ends with 0x{last_zxid:x}: "
        "the files do not belong to one history. Move the ones that came from elsewhere out of the directory.",
        path,
        HEADER.size,
        last_zxid,
        zxid,
    )


def missing_file(path: Path, last_zxid: int, zxid: int) -> LogDamagedError:
    """The error for missing zxids between two log files."""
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
    """The error for a file without the header of a log."""
    return LogDamagedError(
        f"{path} is not a transaction log: it begins with {bytes(buffer[:4])!r}, not b'ZKLG'. "
        "If it is not yours, move it out of the directory; if it is, restore it from a copy.",
        path,
        0,
        last_zxid,
        0,
    )
