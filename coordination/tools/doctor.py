"""`coordination doctor DATADIR`: checks whether a server can start from a data directory.

It modifies nothing, and holds the directory's lock only for an instant. Each finding is printed as a line marked [OK],
[WARN] or [FAIL], with a hint if action is needed.
"""

import fcntl
import json
import os
import re
import shlex
import stat
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

from coordination.storage.directory_lock import LOCK_FILE
from coordination.storage.errors import NewerFormatError, repair_command
from coordination.storage.log_file import Gap, zxid_in_name
from coordination.storage.txn_log import VERSION_DIRECTORY
from coordination.tools import log_scan
from coordination.tools.commands import Exit, Parser, fail
from coordination.tools.log_scan import LogReport, SnapshotReport

OK, WARN, FAIL = "OK", "WARN", "FAIL"
_FREE_BYTES_FAIL = 128 << 20  # a log file grows by 64 MiB at a time
_FREE_BYTES_WARN = 1 << 30
_FREE_SHARE_WARN = 0.05
_FILE = re.compile(r"(log|snapshot)\.[0-9a-f]+(\.gz|\.snappy)?")
_NUMBER = re.compile(r"[0-9]{1,19}")
# Files that normally sit next to the version-2 directory.
_NORMAL_FILES = frozenset({LOCK_FILE, "zookeeper_server.pid", "myid"})
_DESCRIPTION = """\
Check whether a server can start from a data directory. The checks cover the lock,
permissions, free space, logs, snapshots and epoch files. Nothing is modified."""
_EPILOG = """\
examples:
  coordination doctor data
  coordination doctor --json data | jq '.findings[] | select(.level != "OK")'

exit codes: 0 no check failed (there may be warnings), 2 usage error, 7 a check failed"""


@dataclass(frozen=True, slots=True)
class Finding:
    check: str
    level: str
    text: str
    hint: str = ""

    def line(self) -> str:
        mark = f"[{self.level}]".ljust(6)
        return f"{mark} {self.check:<12} {self.text}" + (f"\n       try: {self.hint}" if self.hint else "")


def run(argv: list[str]) -> int:
    parser = Parser("coordination doctor", _DESCRIPTION, _EPILOG)
    parser.add_argument("directory", type=Path, metavar="DATADIR", help="the server's dataDir, or its zoo.cfg")
    parser.add_argument("--log-dir", type=Path, metavar="DIR", help="the server's dataLogDir (default: DATADIR)")
    parser.add_argument("--json", action="store_true", help="print the findings as one JSON object")
    options = parser.parse_args(argv)
    if not options.directory.is_dir():
        return fail(f"{options.directory} is not a directory", "the dataDir of the server", as_json=options.json)
    findings = []
    for finding in examine(options.directory, options.log_dir):
        findings.append(finding)
        if not options.json:
            print(finding.line(), flush=True)
    failed = sum(each.level == FAIL for each in findings)
    warned = sum(each.level == WARN for each in findings)
    if options.json:
        head = {"schema": "coordination.doctor/1", "passed": not failed, "failed": failed, "warned": warned}
        print(json.dumps({**head, "findings": [asdict(each) for each in findings]}))
    else:
        print(f"{len(findings)} checks, {warned} warnings, {failed} failures")
    return Exit.ENVIRONMENT if failed else Exit.OK


def examine(data_dir: Path, log_dir: Path | None = None) -> Iterator[Finding]:
    """Yield the findings of all checks, the quick ones first. An unreadable file ends the checks with a failure."""
    try:
        yield from _examine(data_dir, log_dir)
    except OSError as error:
        yield Finding("files", FAIL, f"{error.filename}: {error.strerror}", "let this user read the directory")
    except NewerFormatError as error:
        yield Finding("files", FAIL, str(error))


def _examine(data_dir: Path, log_dir: Path | None) -> Iterator[Finding]:
    logs_in = log_dir or data_dir
    directories = list(dict.fromkeys((data_dir, logs_in)))
    for directory in directories:
        yield _lock(directory)
        yield from _permissions(directory)
        yield _free_space(directory)
    yield from _layout(data_dir, logs_in)
    yield from _leftovers(data_dir, logs_in)
    logs = list(_reports(log_scan.scan_log, log_scan.log_files(logs_in)))
    snapshots = list(_reports(log_scan.scan_snapshot, log_scan.snapshots_in(data_dir)))
    if not logs and snapshots and log_dir is None:
        text = f"{data_dir} has snapshots and no log: nothing was written yet, or the logs are in a separate dataLogDir"
        yield Finding("logs", WARN, text, "coordination doctor zoo.cfg, or --log-dir DIR")
    else:
        yield from _logs(logs, data_dir, logs_in)
    yield from _snapshots(snapshots)
    yield from _recovery(logs, snapshots)
    yield from _epochs(data_dir, logs)


def _reports[Report: (LogReport, SnapshotReport)](
    scan: Callable[[Path], Report], paths: list[Path]
) -> Iterator[Report]:
    for path in paths:
        try:
            yield scan(path)
        except FileNotFoundError:
            if path.is_symlink():
                raise
            # Otherwise a running server has purged the file since it was listed.


def _lock(directory: Path) -> Finding:
    path = directory / LOCK_FILE
    pid_file = directory / "zookeeper_server.pid"
    if pid_file.exists() and (pid := _pid_in(pid_file)) and _is_running(pid):
        return Finding(
            "lock",
            WARN,
            f"Apache ZooKeeper seems to serve from {directory} (pid {pid}); it takes no lock",
            "stop it before another server starts here",
        )
    if not path.exists():
        return Finding("lock", OK, f"no server uses {directory}")
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError as error:
        return Finding("lock", FAIL, f"{path}: {error.strerror}", "chown the directory to the user who runs the server")
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        pid = _pid_in(path)
        return Finding(
            "lock",
            WARN,
            f"{directory} is served by process {pid or '?'}, so these results may change; no other server can use it",
            f"stop process {pid} and run doctor again" if pid else "",
        )
    finally:
        os.close(fd)
    return Finding("lock", OK, f"no server uses {directory}")


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError, OverflowError:
        return False
    except PermissionError:
        pass  # the process belongs to another user
    return True


def _pid_in(path: Path) -> int | None:
    try:
        text = path.read_text().strip()
    except OSError, UnicodeDecodeError:
        return None
    return int(text) if _NUMBER.fullmatch(text) else None


def _permissions(directory: Path) -> Iterator[Finding]:
    me = os.geteuid()
    bad = []
    readable = []
    version = directory / VERSION_DIRECTORY
    looked_at = [directory, *([version, *sorted(version.iterdir())] if version.is_dir() else [])]
    for path in looked_at:
        try:
            status = path.stat()
        except FileNotFoundError:
            if path.is_symlink():
                bad.append(f"{path} (a broken symbolic link)")
            continue
        wanted = os.R_OK | os.W_OK | (os.X_OK if path.is_dir() else 0)
        if not os.access(path, wanted):
            bad.append(f"{path} (owner {status.st_uid}, mode {stat.S_IMODE(status.st_mode):o})")
        elif status.st_uid != me:
            bad.append(f"{path} (owner {status.st_uid}, you are {me})")
        if path.is_file() and status.st_mode & stat.S_IROTH:
            readable.append(path)
    if not bad:
        yield Finding(
            "permissions", OK, f"{len(looked_at)} files and directories are readable and writable by this user"
        )
    else:
        more = f" and {len(bad) - 3} more" if len(bad) > 3 else ""
        can = all(os.access(path, os.R_OK | os.W_OK) for path in looked_at)
        hint = f"for the user who runs the server: chown -R USER {shlex.quote(str(directory))}"
        yield Finding("permissions", WARN if can else FAIL, "; ".join(bad[:3]) + more, hint)
    # The files hold all znode values and ACL password hashes, and ZooKeeper's ACLs do not protect them on disk.
    way_in = [each for each in (version, directory.resolve(), *directory.resolve().parents) if each.is_dir()]
    if readable and all(each.stat().st_mode & stat.S_IXOTH for each in way_in):
        text = f"every user of this machine can read {len(readable)} files, with all values and password hashes in them"
        yield Finding("permissions", WARN, text, f"chmod o-rwx {shlex.quote(str(directory))}")


def _free_space(directory: Path) -> Finding:
    status = os.statvfs(directory)
    free, size = status.f_bavail * status.f_frsize, status.f_blocks * status.f_frsize
    text = f"{free / (1 << 30):.1f} GiB free of {size / (1 << 30):.1f} GiB under {directory}"
    if status.f_files and not status.f_favail:
        return Finding("space", FAIL, f"no inode is free under {directory}", "remove files on this file system")
    if free < _FREE_BYTES_FAIL:
        return Finding("space", FAIL, f"{text}: a server stops writing when the disk is full", "free at least 1 GiB")
    if free < _FREE_BYTES_WARN or (size and free / size < _FREE_SHARE_WARN):
        return Finding(
            "space", WARN, text, "free some space; autopurge.snapRetainCount and purgeInterval remove old snapshots"
        )
    return Finding("space", OK, text)


def _layout(data_dir: Path, log_dir: Path) -> Iterator[Finding]:
    version = data_dir / VERSION_DIRECTORY
    if not version.is_dir():
        # Ignore the lock file, because even a server that fails to start leaves one.
        names = sorted(path.name for path in data_dir.iterdir() if path.name not in _NORMAL_FILES)
        if any(_FILE.fullmatch(name) for name in names):
            yield Finding(
                "layout",
                FAIL,
                f"{data_dir} contains log or snapshot files; they belong in {version}",
                f"coordination doctor {shlex.quote(str(data_dir.parent))}",
            )
        elif names:
            more = ", ..." if len(names) > 3 else ""
            text = f"{data_dir} has no ZooKeeper data, only {', '.join(names[:3])}{more}: a server would start empty"
            yield Finding("layout", WARN, text, "is it the dataDir of the server's zoo.cfg?")
        else:
            yield Finding("layout", OK, f"{data_dir} is empty: a server would start with an empty tree")
        return
    if log_dir.resolve() != data_dir.resolve():
        for directory, kind, other in (
            (version, "log", "dataLogDir"),
            (log_dir / VERSION_DIRECTORY, "snapshot", "dataDir"),
        ):
            misplaced = next(directory.glob(f"{kind}.*"), None) if directory.is_dir() else None
            if misplaced is not None:
                text = f"{misplaced} is a {kind} in the wrong directory: a server might start empty (ZOOKEEPER-2967)"
                yield Finding("layout", FAIL, text, f"are dataDir and dataLogDir swapped? move it to {other}/version-2")
                return
    yield Finding("layout", OK, f"the data files are in {version}")


def _leftovers(data_dir: Path, log_dir: Path) -> Iterator[Finding]:
    partial = []
    for directory in dict.fromkeys((data_dir / VERSION_DIRECTORY, log_dir / VERSION_DIRECTORY)):
        if directory.is_dir():
            partial += [path for path in sorted(directory.iterdir()) if path.name.endswith(".tmp")]
    if partial:
        names = ", ".join(path.name for path in partial[:3])
        yield Finding(
            "leftovers",
            WARN,
            f"{len(partial)} unfinished files: {names} (a crash while writing; harmless)",
            "a server removes its own when it starts",
        )


def _logs(logs: list[LogReport], data_dir: Path, log_dir: Path) -> Iterator[Finding]:
    if not logs:
        yield Finding("logs", OK, "there is no log file")
        return
    txns = sum(report.txns for report in logs)
    bad = False
    for at, report in enumerate(logs):
        newest = at + 1 == len(logs)
        where = f"{report.path.name}: after zxid 0x{report.sound_to_zxid:x}, at offset {report.offset}: {report.fault}"
        if report.end == log_scan.DAMAGED:
            bad = True
            yield Finding(
                "logs",
                FAIL,
                f"damaged, {where}",
                "restore the file from a copy or another member; else "
                + repair_command(report.sound_to_zxid, data_dir, log_dir),
            )
        elif report.end == log_scan.TORN and newest:
            yield Finding("logs", WARN, f"torn tail, {where}", "nothing to do: a server truncates it at startup")
        elif report.end == log_scan.TORN:
            following = next((each.first_zxid for each in logs[at + 1 :] if each.txns), 0)
            if following != report.last_zxid + 1:
                bad = True
                yield Finding(
                    "logs",
                    FAIL,
                    f"torn, and the next file does not continue from there, {where}",
                    "restore the file from a copy or another member",
                )
        if not report.txns and report.end == log_scan.CLEAN:
            level = OK if newest else WARN
            yield Finding("logs", level, f"{report.path.name} contains no txn (a crash after creating it)")
        for each in report.undecodable[:3]:
            bad = True
            text = f"{report.path.name}: {each} (its checksum is valid: was it written by a newer version?)"
            yield Finding("logs", FAIL, text, f"coordination log dump {shlex.quote(str(report.path))}")
        expected = zxid_in_name(report.path)
        if expected is not None and report.txns and report.first_zxid != expected:
            text = f"{report.path.name} begins with zxid 0x{report.first_zxid:x}, its name says 0x{expected:x}"
            yield Finding("logs", WARN, text, "was it renamed?")
    if not bad:
        yield Finding("logs", OK, f"{len(logs)} files, {txns} txns, all checksums are valid")
    for before, after, missing in log_scan.gaps(logs):
        problem = f"{missing} txns are missing" if missing > 0 else "zxids go backwards"
        yield Finding(
            "gaps",
            FAIL,
            f"{problem} between {before.path.name} (to 0x{before.last_zxid:x}) and "
            f"{after.path.name} (from 0x{after.first_zxid:x})",
            "restore the missing file from a copy or another member",
        )


def _snapshots(snapshots: list[SnapshotReport]) -> Iterator[Finding]:
    if not snapshots:
        yield Finding("snapshots", OK, "there is no snapshot")
        return
    sound = [report for report in snapshots if not report.fault]
    for report in snapshots:
        if report.fault:
            older = next((each for each in sound if each.zxid < report.zxid), None)
            hint = "restore it from a copy or another member, unless the logs go back to the first txn"
            if older is not None:
                hint = f"a server uses {older.path.name} if the log allows; remove this one afterwards"
            yield Finding("snapshots", WARN, report.fault, hint)
    if sound:
        newest = sound[0]
        text = (
            f"{len(sound)} of {len(snapshots)} are intact; the newest is 0x{newest.zxid:x} with {newest.znodes} znodes"
        )
        yield Finding("snapshots", OK, text)


def _recovery(logs: list[LogReport], snapshots: list[SnapshotReport]) -> Iterator[Finding]:
    base = max((report.zxid for report in snapshots if not report.fault), default=0)
    newest = max((report.zxid for report in snapshots), default=0)
    last = max((report.last_zxid for report in logs), default=0)
    for report, zxid, following in log_scan.unexplained(logs, base):
        hint = "restore the file from a copy or another member, if data is missing"
        yield Finding("gaps", WARN, str(Gap(report.path, zxid, following)), hint)
    after = next((report for report in logs if report.last_zxid > base), None)
    if after is not None and log_scan.begins_late(after.first_zxid, base):
        since = f"the newest intact snapshot ends at 0x{base:x}" if base else "there is no intact snapshot"
        text = f"{since}, and {after.path.name} continues at 0x{after.first_zxid:x}: the txns in between are missing"
        yield Finding("recovery", FAIL, text, "restore the missing snapshot or log file from a copy or another member")
        return
    if newest > max(base, last):
        text = f"the damaged snapshot.{newest:x} is the only trace of writes after 0x{max(base, last):x}"
        yield Finding(
            "recovery",
            FAIL,
            text,
            "restore it from a copy or another member, or move it away to start without those writes",
        )
        return
    for damaged in (report.zxid for report in snapshots if report.zxid > base):
        if not any(report.first_zxid <= damaged <= report.last_zxid for report in logs) or not damaged & 0xFFFFFFFF:
            text = f"the log only continues after the damaged snapshot.{damaged:x}, so it cannot replace that snapshot"
            hint = "restore it from a copy, or empty this member's data directory so that it copies the leader's"
            yield Finding("recovery", FAIL, text, hint)
            return
    if logs and base > last:
        text = f"the log ends at 0x{last:x}, before the newest snapshot (0x{base:x}); see ZOOKEEPER-582"
        hint = "this server continues after the snapshot and reuses no zxid; restore any missing log file"
        yield Finding("recovery", WARN, text, hint)
        return
    count = sum(report.last_zxid > base for report in logs)
    start = f"snapshot 0x{base:x}" if base else "an empty tree"
    files = "1 log file" if count == 1 else f"{count} log files"
    yield Finding("recovery", OK, f"a server starts from {start} and replays {files} up to 0x{max(base, last):x}")


def _epochs(data_dir: Path, logs: list[LogReport]) -> Iterator[Finding]:
    """Check an ensemble member's acceptedEpoch and currentEpoch files against each other and against the log."""
    version = data_dir / VERSION_DIRECTORY
    epochs = {}
    for name in ("currentEpoch", "acceptedEpoch"):
        path = version / name
        if path.exists():
            text = path.read_text(errors="replace").strip()
            if not _NUMBER.fullmatch(text):
                yield Finding("epochs", FAIL, f"{path} holds {text[:20]!r}, not a number", "restore it from a copy")
                return
            epochs[name] = int(text)
    if not epochs:
        return
    current, accepted = epochs.get("currentEpoch", 0), epochs.get("acceptedEpoch", 0)
    logged = max((report.last_zxid for report in logs), default=0) >> 32
    if current > accepted:
        text = f"currentEpoch {current} is above acceptedEpoch {accepted}: a member refuses to start"
        yield Finding("epochs", FAIL, text, f"write {current} into {version / 'acceptedEpoch'}")
    elif logged > current:
        text = f"the log holds epoch {logged}, currentEpoch says {current}: a crash between the two writes"
        yield Finding("epochs", WARN, text, f"write {logged} into both files if the member refuses to start")
    else:
        yield Finding("epochs", OK, f"currentEpoch {current}, acceptedEpoch {accepted}, newest logged epoch {logged}")
