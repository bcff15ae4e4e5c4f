"""Reads log and snapshot files without changing them, and reports their contents, their ends and missing txns.

It does not use `TxnLog`, which repairs what it opens. Nothing is written, locked or created.

The end of a log file is clean (followed by zeros or the end of the file), torn (an incomplete record with nothing good
after it), or damaged (a bad record with good ones after it).
"""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import pairwise
from mmap import ACCESS_READ, mmap
from pathlib import Path

from coordination.errors import RemoteProtocolError
from coordination.storage import log_file
from coordination.storage.errors import NewerFormatError, StorageError
from coordination.storage.log_file import (
    HEADER,
    Buffer,
    End,
    find_record,
    has_header,
    may_follow,
    newest_end,
    records,
    was_whole,
    zxid_missing,
)
from coordination.storage.snapshot import OPEN_ACL_ID, Snapshot, snapshot_files
from coordination.storage.txn_log import VERSION_DIRECTORY
from coordination.tree import txn
from coordination.tree.data_tree import DataTree
from coordination.tree.tree_digest import DIGEST_VERSION, TreeDigest, ZxidDigest, digest_stat, znode_digest

CLEAN, TORN, DAMAGED = "clean", "torn", "damaged"


@dataclass(slots=True)
class LogReport:
    path: Path
    txns: int = 0
    first_zxid: int = 0
    last_zxid: int = 0
    end: str = CLEAN
    offset: int = 0
    """The end of the last good record."""
    fault: str = ""
    repeats: bool = False
    """The first txn is an error, which may repeat the zxid at the end of the file before."""
    resumes_zxid: int = 0
    """The first good txn after the damage, or 0."""
    size_bytes: int = 0
    undecodable: list[str] = field(default_factory=list)
    gaps: list[tuple[int, int]] = field(default_factory=list)
    """Pairs of zxids of one epoch between which others are missing."""
    digests: int = 0
    """The number of txns with a digest of the tree."""

    @property
    def sound_to_zxid(self) -> int:
        """The last zxid to keep, if the rest is given up."""
        return log_file.sound_to(self.path, self.last_zxid)

    def fields(self) -> dict[str, object]:
        return {
            "file": str(self.path),
            "txns": self.txns,
            "first_zxid": f"0x{self.first_zxid:x}",
            "last_zxid": f"0x{self.last_zxid:x}",
            "end": self.end,
            "offset": self.offset,
            "fault": self.fault,
            "resumes_zxid": f"0x{self.resumes_zxid:x}" if self.resumes_zxid else None,
            "size_bytes": self.size_bytes,
            "undecodable": self.undecodable,
            "gaps": [[f"0x{before:x}", f"0x{after:x}"] for before, after in self.gaps],
            "digests": self.digests,
        }


@dataclass(slots=True)
class SnapshotReport:
    path: Path
    zxid: int
    fault: str = ""
    znodes: int = 0
    sessions: int = 0
    newest_zxid: int = 0
    """The newest zxid in any Stat. A fuzzy snapshot may contain later changes than its name says."""
    size_bytes: int = 0
    acls_elsewhere: int = 0
    """The number of znodes whose ACL is only in the log, because the ACL table was written before them
    (ZOOKEEPER-3306).
    """
    digest: ZxidDigest | None = None

    def fields(self) -> dict[str, object]:
        return {
            "file": str(self.path),
            "zxid": f"0x{self.zxid:x}",
            "sound": not self.fault,
            "fault": self.fault,
            "znodes": self.znodes,
            "sessions": self.sessions,
            "newest_zxid": f"0x{self.newest_zxid:x}",
            "size_bytes": self.size_bytes,
            "acls_elsewhere": self.acls_elsewhere,
            "digest": None
            if self.digest is None
            else {"zxid": f"0x{self.digest.zxid:x}", "digest": self.digest.signed},
        }


def version_directory(given: Path) -> Path:
    """Return the version-2 directory in `given`, or `given` itself if there is none."""
    inner = given / VERSION_DIRECTORY
    return inner if inner.is_dir() else given


def log_files(given: Path) -> list[Path]:
    """Return the file that was given, or every log file of a data directory, the oldest first."""
    if given.is_file():
        return [given]
    return [path for _, path in log_file.log_files(version_directory(given))]


def snapshots_in(given: Path) -> list[Path]:
    """Return the file that was given, or every snapshot of a data directory, the newest first."""
    return [given] if given.is_file() else [path for _, path in snapshot_files(version_directory(given))]


@contextmanager
def contents(path: Path) -> Iterator[Buffer]:
    """Map a log file up to its last byte that is not zero.

    A server that uses the file may write after that byte, and may cut off the zeros that it had preallocated. A
    mapping of the whole file would then end this process with SIGBUS.
    """
    with path.open("rb") as file:
        used = _used_bytes(file.fileno())
        if used == 0:
            yield b""
            return
        with mmap(file.fileno(), used, access=ACCESS_READ) as mapped:
            yield mapped


def _used_bytes(fd: int) -> int:
    """Return the offset after the last byte that is not zero, and at least the size of a header if
    the file has one.
    """
    size = os.fstat(fd).st_size
    step = 1 << 20
    for stop in range(size, 0, -step):
        low = max(0, stop - step)
        found = len(os.pread(fd, stop - low, low).rstrip(b"\0"))
        if found:
            return max(low + found, min(size, HEADER.size))
    return min(size, HEADER.size)


def payloads(path: Path) -> Iterator[tuple[int, bytes, int]]:
    """Yield (zxid, payload, offset after it) of every record up to the first bad one.

    A file whose header never reached the disk has no records. StorageError: the file is not a log.
    """
    with contents(path) as buffer:
        if has_header(buffer, path):
            yield from records(buffer, HEADER.size, len(buffer), [])
        else:
            newest_end(buffer, path)


def scan_log(path: Path) -> LogReport:
    """Read a whole log file and decode every txn. NewerFormatError: a later release has written it."""
    report = LogReport(path, size_bytes=path.stat().st_size)
    with contents(path) as buffer:
        try:
            if not has_header(buffer, path):
                report.end, report.fault = TORN, newest_end(buffer, path).fault or ""
                return report
        except NewerFormatError:
            raise
        except StorageError as error:
            report.end, report.fault = DAMAGED, str(error)
            return report
        report.offset = HEADER.size
        end: list[End] = []
        for zxid, payload, report.offset in records(buffer, HEADER.size, len(buffer), end):
            if not report.txns:
                report.first_zxid, report.repeats = zxid, may_follow(zxid, zxid, payload)
            elif zxid_missing(report.last_zxid, zxid):
                report.gaps.append((report.last_zxid, zxid))
            report.txns += 1
            report.last_zxid = zxid
            try:
                report.digests += txn.decode_entry(payload)[2] is not None
            except RemoteProtocolError as error:
                report.undecodable.append(f"zxid 0x{zxid:x}: {error}")
        _judge_end(report, buffer, end[0])
    return report


def _judge_end(report: LogReport, buffer: Buffer, end: End) -> None:
    used = len(buffer)
    next_good = find_record(buffer, end.offset, used, end.last_zxid)
    if next_good is not None:
        report.end, report.resumes_zxid = DAMAGED, next_good[1]
        report.fault = end.fault or "zeros end the log, but records follow them"
    elif was_whole(buffer, end.offset, used):
        report.end, report.fault = DAMAGED, f"{end.fault}, though it was written whole"
    elif end.fault or used > end.offset:
        report.end = TORN
        report.fault = end.fault or "something lies after the zeros that end the log"


def scan_snapshot(path: Path) -> SnapshotReport:
    """Verify a snapshot and read every znode."""
    name = re.fullmatch(r"snapshot\.([0-9a-f]{1,16})(?:\.gz|\.snappy)?", path.name)
    if name is None:
        return SnapshotReport(path, 0, "its name is not snapshot.<zxid in hex>")
    report = SnapshotReport(path, int(name[1], 16), size_bytes=path.stat().st_size)
    known = {"/"}
    counted = 0
    try:
        with Snapshot(path) as snapshot:
            report.sessions = len(snapshot.sessions)
            for node, data, acl_id, stat in snapshot.nodes():
                report.znodes += 1
                counted += znode_digest(node, data, digest_stat(stat))
                report.newest_zxid = max(report.newest_zxid, stat[1], stat[8])
                if node != "/" and (node.rpartition("/")[0] or "/") not in known:
                    report.fault = f"{node} has no parent"
                report.acls_elsewhere += acl_id != OPEN_ACL_ID and acl_id not in snapshot.acls
                known.add(node)
            if snapshot.digest is not None and snapshot.digest[0]:
                report.digest = ZxidDigest(*snapshot.digest)
        # The digest of a fuzzy snapshot can only be checked with the log (`log verify`).
        if report.digest is not None and report.digest.zxid == report.zxid and report.digest.digest != counted:
            report.fault = report.fault or f"its digest is {report.digest.digest}, that of its znodes {counted}"
    except NewerFormatError:
        raise
    except StorageError as error:
        report.fault = str(error)
    return report


def unexplained(reports: list[LogReport], snapshot_zxid: int) -> list[tuple[LogReport, int, int]]:
    """Return (file, zxid, next zxid) for zxids that are missing inside a file and not covered by the snapshot."""
    return [
        (report, max(before, snapshot_zxid), after)
        for report in reports
        for before, after in report.gaps
        if zxid_missing(max(before, snapshot_zxid), after)
    ]


def begins_late(first_zxid: int, snapshot_zxid: int) -> bool:
    """Tell whether txns are missing between a snapshot (0: the empty tree) and a log that begins at `first_zxid`."""
    if snapshot_zxid and first_zxid >> 32 == snapshot_zxid >> 32:
        return first_zxid > snapshot_zxid + 1
    return first_zxid & 0xFFFFFFFF > 1


def gaps(reports: list[LogReport]) -> list[tuple[LogReport, LogReport, int]]:
    """Return (file, next file, number of txns missing between them) within one epoch, with -1 if the zxids go
    backwards.
    """
    found = []
    held = [report for report in reports if report.txns]
    for before, after in pairwise(held):
        if after.first_zxid < before.last_zxid + (not after.repeats):
            found.append((before, after, -1))
        elif before.last_zxid >> 32 == after.first_zxid >> 32 and after.first_zxid > before.last_zxid + 1:
            found.append((before, after, after.first_zxid - before.last_zxid - 1))
    return found


@dataclass(frozen=True, slots=True)
class DigestCheck:
    """The result of a check. `first_zxid` is that of the first mismatch, or 0."""

    snapshot: Path
    compared: int
    mismatches: int
    first_zxid: int

    def fields(self) -> dict[str, object]:
        return {
            "snapshot": str(self.snapshot),
            "compared": self.compared,
            "mismatches": self.mismatches,
            "first_zxid": f"0x{self.first_zxid:x}" if self.first_zxid else None,
        }


def check_digests(place: Path, reports: list[LogReport]) -> DigestCheck | None:
    """Compare the digests in a data directory with the tree that the files give. `reports` are those of its log files.

    The check begins with the oldest good snapshot from which the log continues, so that it covers as many txns as
    possible. A fuzzy snapshot has the digest of a later txn, and nothing can be compared before that txn. None: there
    is no snapshot beside the log, or neither of them contains a digest. ZooKeeper counterparts: compareDigest and
    compareSnapshotDigests in DataTree.
    """
    if place.is_file():
        return None
    files = log_files(place)
    for path in reversed(snapshots_in(place)):
        tree = DataTree()
        digest = TreeDigest(tree)
        try:
            with Snapshot(path) as snapshot:
                tree.load(snapshot.acls, snapshot.nodes(), snapshot.zxid)
                promised = snapshot.digest
        except StorageError:
            continue
        first = next((zxid for file in files for zxid, _, _ in payloads(file) if zxid > tree.last_zxid), 0)
        if first >> 32 == tree.last_zxid >> 32 and first > tree.last_zxid + 1:
            continue  # the log does not reach back to this snapshot
        if unexplained(reports, tree.last_zxid):
            continue  # txns are missing inside the log
        digest.snapshot_loaded(tree.last_zxid, None if promised is None else ZxidDigest(*promised))
        compared = int(promised is not None and promised[0] != 0)
        for file in files:
            for zxid, payload, _ in payloads(file):
                if zxid <= tree.last_zxid:
                    continue
                header, body, logged = txn.decode_entry(payload)
                digest.before_replay(header, body)
                tree.apply(header, body, [])
                digest.after_replay(zxid, logged)
                compared += logged is not None and logged.version == DIGEST_VERSION
        wrong = digest.first_mismatch
        return DigestCheck(path, compared, digest.mismatches, wrong.zxid if wrong else 0) if compared else None
    return None
