"""Scans log and snapshot files read-only, and reports their contents, corruption and missing transactions.

It does not use `TxnLog`, which repairs the files that it opens. Nothing is written, locked or created.

The end of a log file is clean (followed by zeros or the end of the file), torn (an incomplete record with no valid
record after it), or damaged (a bad record followed by valid ones).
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
from coordination.storage.snapshot import OPEN_ACL_ID, PersistedStat, Snapshot, snapshot_files
from coordination.storage.txn_log import VERSION_DIRECTORY
from coordination.tree import txn
from coordination.tree.data_tree import DataTree
from coordination.tree.tree_digest import DIGEST_VERSION, TreeDigest, ZxidDigest, digest_stat, znode_digest
from coordination.wire.records import Stat

CLEAN, TORN, DAMAGED = "clean", "torn", "damaged"


@dataclass(slots=True)
class LogReport:
    path: Path
    txns: int = 0
    first_zxid: int = 0
    last_zxid: int = 0
    end: str = CLEAN
    offset: int = 0
    """The file offset just after the last valid record."""
    fault: str = ""
    repeats: bool = False
    """True if the first txn is an error txn, which may reuse the last zxid of the previous file."""
    resumes_zxid: int = 0
    """The zxid of the first valid txn after the damage, or 0 if there is none."""
    size_bytes: int = 0
    undecodable: list[str] = field(default_factory=list)
    gaps: list[tuple[int, int]] = field(default_factory=list)
    """The (before, after) zxids around each run of missing txns within one epoch."""
    digests: int = 0
    """The number of txns that carry a digest of the data tree."""

    @property
    def sound_to_zxid(self) -> int:
        """The zxid to truncate after, in order to discard everything from the damage on."""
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
    """The highest zxid in any znode's Stat. In a fuzzy snapshot it can exceed the zxid in the file name."""
    size_bytes: int = 0
    acls_elsewhere: int = 0
    """The number of znodes whose ACL exists only in the log.

    This happens if the ACL was created after the snapshot's ACL table had been written (ZOOKEEPER-3306).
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
    """Return `given` if it is a file, or else all log files in that data directory, oldest first."""
    if given.is_file():
        return [given]
    return [path for _, path in log_file.log_files(version_directory(given))]


def snapshots_in(given: Path) -> list[Path]:
    """Return `given` if it is a file, or else all snapshots in that data directory, newest first."""
    return [given] if given.is_file() else [path for _, path in snapshot_files(version_directory(given))]


@contextmanager
def contents(path: Path) -> Iterator[Buffer]:
    """Memory-map a log file up to its last non-zero byte.

    A running server may truncate the preallocated zeros at the end. If the whole file were mapped, reading them would
    then kill this process with SIGBUS.
    """
    with path.open("rb") as file:
        used = _used_bytes(file.fileno())
        if used == 0:
            yield b""
            return
        with mmap(file.fileno(), used, access=ACCESS_READ) as mapped:
            yield mapped


def _used_bytes(fd: int) -> int:
    """Return the offset after the file's last non-zero byte, but at least the header size if the file is that long."""
    size = os.fstat(fd).st_size
    step = 1 << 20
    for stop in range(size, 0, -step):
        low = max(0, stop - step)
        length = len(os.pread(fd, stop - low, low).rstrip(b"\0"))
        if length:
            return max(low + length, min(size, HEADER.size))
    return min(size, HEADER.size)


def payloads(path: Path) -> Iterator[tuple[int, bytes, int]]:
    """Yield (zxid, payload, end offset) for every record of a log file, up to the first bad one.

    A file whose header never reached the disk yields nothing. Raise StorageError if the file is not a log.
    """
    with contents(path) as buffer:
        if has_header(buffer, path):
            yield from records(buffer, HEADER.size, len(buffer), [])
        else:
            newest_end(buffer, path)


def scan_log(path: Path) -> LogReport:
    """Read and decode a whole log file, and return a report. Raise NewerFormatError if a later release wrote it."""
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
                _, _, digest = txn.decode_entry(payload)
                if digest is not None:
                    report.digests += 1
            except RemoteProtocolError as error:
                report.undecodable.append(f"zxid 0x{zxid:x}: {error}")
        _classify_end(report, buffer, end[0])
    return report


def _classify_end(report: LogReport, buffer: Buffer, end: End) -> None:
    used = len(buffer)
    next_good = find_record(buffer, end.offset, used, end.last_zxid)
    if next_good is not None:
        report.end = DAMAGED
        _, report.resumes_zxid = next_good
        report.fault = end.fault or "zeros end the log, but records follow them"
    elif was_whole(buffer, end.offset, used):
        report.end, report.fault = DAMAGED, f"{end.fault}, although it was written completely"
    elif end.fault or used > end.offset:
        report.end = TORN
        report.fault = end.fault or "there is data after the zeros that end the log"


def named_stat(stat: PersistedStat) -> Stat:
    """Convert a snapshot's stat tuple to a Stat. The data length and child count are not stored, and are set to 0."""
    return Stat(*stat[:-1], data_length=0, num_children=0, pzxid=stat[-1])


def scan_snapshot(path: Path) -> SnapshotReport:
    """Read and verify every znode of a snapshot, and return a report."""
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
                named = named_stat(stat)
                report.newest_zxid = max(report.newest_zxid, named.mzxid, named.pzxid)
                if node != "/" and (node.rpartition("/")[0] or "/") not in known:
                    report.fault = f"{node} has no parent"
                if acl_id != OPEN_ACL_ID and acl_id not in snapshot.acls:
                    report.acls_elsewhere += 1
                known.add(node)
            if snapshot.digest is not None and snapshot.digest[0]:
                report.digest = ZxidDigest(*snapshot.digest)
        # The digest of a fuzzy snapshot can only be checked with the log (`log verify`).
        if report.digest is not None and report.digest.zxid == report.zxid and report.digest.digest != counted:
            report.fault = report.fault or f"its digest is {report.digest.digest}, but its znodes add up to {counted}"
    except NewerFormatError:
        raise
    except StorageError as error:
        report.fault = str(error)
    return report


def unexplained(reports: list[LogReport], snapshot_zxid: int) -> list[tuple[LogReport, int, int]]:
    """Return (report, zxid before, zxid after) for each gap inside a log file that the snapshot does not cover."""
    return [
        (report, max(before, snapshot_zxid), after)
        for report in reports
        for before, after in report.gaps
        if zxid_missing(max(before, snapshot_zxid), after)
    ]


def begins_late(first_zxid: int, snapshot_zxid: int) -> bool:
    """Return whether txns are missing between a snapshot and a log that starts at `first_zxid`.

    A `snapshot_zxid` of 0 stands for the empty tree.
    """
    if snapshot_zxid and first_zxid >> 32 == snapshot_zxid >> 32:
        return first_zxid > snapshot_zxid + 1
    return first_zxid & 0xFFFFFFFF > 1


def gaps(reports: list[LogReport]) -> list[tuple[LogReport, LogReport, int]]:
    """Return (file, next file, number of missing txns) for each gap between consecutive log files of one epoch.

    The number is -1 if the zxids go backwards.
    """
    missing = []
    non_empty = [report for report in reports if report.txns]
    for before, after in pairwise(non_empty):
        lowest_allowed = before.last_zxid if after.repeats else before.last_zxid + 1
        if after.first_zxid < lowest_allowed:
            missing.append((before, after, -1))
        elif before.last_zxid >> 32 == after.first_zxid >> 32 and after.first_zxid > before.last_zxid + 1:
            missing.append((before, after, after.first_zxid - before.last_zxid - 1))
    return missing


@dataclass(frozen=True, slots=True)
class DigestCheck:
    """The result of `check_digests`. `first_zxid` is the zxid of the first mismatch, or 0 if there is none."""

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
    """Replay a data directory's snapshot and logs, and compare each logged digest with the rebuilt tree.

    The replay starts from the oldest valid snapshot that the log continues from, to cover as many txns as possible. A
    fuzzy snapshot carries the digest of a later txn, and nothing can be compared before that txn. `reports` are the
    results of `scan_log` for the directory's log files.

    Return None if there is no usable snapshot next to the logs, or no digest to compare. ZooKeeper counterparts:
    compareDigest and compareSnapshotDigests in DataTree.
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
                if logged is not None and logged.version == DIGEST_VERSION:
                    compared += 1
        mismatch = digest.first_mismatch
        return DigestCheck(path, compared, digest.mismatches, mismatch.zxid if mismatch else 0) if compared else None
    return None
