"""`coordination log dump|verify|truncate`: works on the transaction logs of this server and of Apache ZooKeeper.

ZooKeeper counterpart: TxnLogToolkit.

dump and verify are read-only, and also work on a directory that a server is using.

truncate needs a directory that is not in use. It shows its plan first, and moves everything that it removes to a backup
directory. A crash halfway leaves extra transactions but no gap. It refuses to remove the last snapshot that a server
could start from.
"""

import json
import os
import shlex
import sys
from argparse import ArgumentTypeError, Namespace
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from coordination.closed_pipes import check_reader
from coordination.durable_file import fsync, rename, sync_directory
from coordination.errors import RemoteProtocolError
from coordination.paths import is_under
from coordination.storage.directory_lock import DirectoryLock
from coordination.storage.errors import repair_command
from coordination.storage.log_file import HEADER, Gap
from coordination.storage.txn_log import VERSION_DIRECTORY
from coordination.tools import log_scan
from coordination.tools.commands import Exit, Parser, fail, run_on_files
from coordination.tools.log_scan import DigestCheck, LogReport
from coordination.tools.txn_text import Show, paths_of, txn_json, txn_line
from coordination.tree import txn
from coordination.wire.records import java_hex

ZXID_MAX = (1 << 63) - 1
_EPILOG = """\
commands:
  dump FILE|DATADIR ...            print the transactions, one per line
  verify FILE|DATADIR ...          check for bad checksums, wrong order, gaps and torn tails (read-only)
  truncate --after ZXID DATADIR    remove all transactions after ZXID, keeping a backup of the removed files

examples:
  coordination log dump --zxid 0x100-0x1ff --path /config data
  coordination log dump --json data | jq 'select(.type == "setData")'
  coordination log verify data
  coordination log truncate --after 0x2a data

exit codes: 0 success, 2 usage error, 4 refused (e.g. the directory is in use), 6 corruption or gaps found"""


def run(argv: list[str]) -> int:
    parser = Parser("coordination log", "Dump, verify or truncate ZooKeeper transaction logs.", _EPILOG)
    option = parser.add_argument
    option("action", choices=("dump", "verify", "truncate"), metavar="dump|verify|truncate", help="see commands below")
    option(
        "places", nargs="+", type=Path, metavar="FILE|DATADIR", help="a log file, or a data directory (all its logs)"
    )
    option("--json", action="store_true", help="print JSON (dump prints one object per transaction)")
    option = parser.add_argument_group("options for dump").add_argument
    option(
        "--zxid",
        type=zxid_range,
        default=(0, ZXID_MAX),
        metavar="RANGE",
        help="show only these zxids: A-B, A- (from A), -B (up to B) or A; prefix hexadecimal numbers with 0x",
    )
    option("--path", metavar="PATH", help="show only transactions that affect PATH or its descendants")
    option("--session", type=partial(_number, "session id"), metavar="ID", help="show only this session's transactions")
    option("-d", "--data", action="store_true", help="show znode data in full instead of abbreviating it")
    option("--digests", action="store_true", help="show the password hashes in digest ACLs instead of masking them")
    option = parser.add_argument_group("options for truncate").add_argument
    option("--after", type=zxid_of, metavar="ZXID", help="last zxid to keep (required)")
    option("--log-dir", type=Path, metavar="DIR", help="the server's dataLogDir (default: DATADIR)")
    option("-n", "--dry-run", action="store_true", help="show what would be removed without changing anything")
    option("-y", "--yes", action="store_true", help="do not ask for confirmation")
    options = parser.parse_intermixed_args(argv)
    parser.check_actions(options, dict.fromkeys(("--zxid", "--path", "--session"), ("dump",)))
    parser.check_actions(options, dict.fromkeys(("--after", "--log-dir"), ("truncate",)))
    return run_on_files(_ACTIONS[options.action], options, "coordination log --help")


def zxid_of(text: str) -> int:
    zxid = _number("zxid", text)
    if not 0 <= zxid <= ZXID_MAX:
        raise ArgumentTypeError(f'"{text}" is not a zxid; it is from 0 to 0x{ZXID_MAX:x}')
    return zxid


def zxid_range(text: str) -> tuple[int, int]:
    """Parse `A-B`, `A-`, `-B` or `A` into an inclusive (first, last) range of zxids."""
    first, dash, last = text.partition("-")
    if not dash:
        return (zxid_of(text),) * 2
    return zxid_of(first) if first else 0, zxid_of(last) if last else ZXID_MAX


def _number(kind: str, text: str) -> int:
    try:
        return int(text, 0)
    except ValueError:
        raise ArgumentTypeError(f'"{text}" is not a {kind}; write 0x2a or 42') from None


# --- dump


def _dump(options: Namespace) -> int:
    (low, high), session = options.zxid, options.session
    show = Show(options.data, options.digests)
    code = Exit.OK
    for place in options.places:
        files = log_scan.log_files(place)
        if not files:
            code = fail(f"{place} holds no log file", f"ls {shlex.quote(str(place))}", Exit.USAGE)
        for path in files:
            shown = 0
            for zxid, payload, _ in log_scan.payloads(path):
                if zxid > high:
                    break
                if zxid >= low:
                    shown += _dump_one(payload, session, options, show)
            report = log_scan.scan_log(path)
            if not options.json:
                print(f"# {path}: {shown} of {report.txns} txns shown", flush=True)
            if report.end != log_scan.CLEAN:
                code = _report_end(report) or code
    return code


def _dump_one(payload: bytes, session: int | None, options: Namespace, show: Show) -> int:
    try:
        header, body, digest = txn.decode_entry(payload)
    except RemoteProtocolError as error:
        zxid = int.from_bytes(payload[12:20], "big")
        print(json.dumps({"zxid": java_hex(zxid), "error": str(error)}) if options.json else f"zxid {zxid:#x} {error}")
        return 1
    if session is not None and header.client_id & 0xFFFFFFFFFFFFFFFF != session & 0xFFFFFFFFFFFFFFFF:
        return 0
    if options.path is not None and not any(is_under(path, options.path) for path in paths_of(body)):
        return 0
    text = json.dumps(txn_json(header, body, show, digest)) if options.json else txn_line(header, body, show, digest)
    print(text)
    check_reader(sys.stdout)
    return 1


def _report_end(report: LogReport) -> int:
    where = (
        f"{report.path} is {report.end} at offset {report.offset}, "
        f"after zxid 0x{report.sound_to_zxid:x}: {report.fault}"
    )
    if report.end == log_scan.TORN:
        sys.stderr.write(
            f"warning: {where}. A server truncates a torn tail at startup; it holds no acknowledged write.\n"
        )
        return Exit.OK
    resumes = f"; valid txns resume at 0x{report.resumes_zxid:x}" if report.resumes_zxid else ""
    log_dir = report.path.absolute().parent.parent
    # If there are no snapshots next to the logs, they are in a separate dataDir, which must be truncated too.
    data_dir = log_dir if log_scan.snapshots_in(report.path.parent) else Path("DATADIR")
    return fail(
        where + resumes,
        "restore the file from a backup or another member; else: "
        + repair_command(report.sound_to_zxid, data_dir, log_dir),
        Exit.DAMAGED,
    )


# --- verify


def _verify(options: Namespace) -> int:
    code = Exit.OK
    files: list[dict[str, object]] = []
    missing: list[dict[str, object]] = []
    digests: list[dict[str, object]] = []
    for place in options.places:
        reports = [log_scan.scan_log(path) for path in log_scan.log_files(place)]
        if not reports:
            code = fail(f"{place} holds no log file", f"ls {shlex.quote(str(place))}", Exit.USAGE)
        for report in reports:
            files.append(report.fields())
            if not options.json:
                print(_verdict(report))
            for each in report.undecodable:
                code = fail(f"{report.path}: {each}", exit_code=Exit.DAMAGED)
            if report.end != log_scan.CLEAN:
                code = _report_end(report) or code
        for before, after, count in log_scan.gaps(reports):
            code = Exit.DAMAGED
            missing.append({"after": str(before.path), "before": str(after.path), "missing": count})
            what = "goes back to an earlier zxid" if count < 0 else f"begins after a gap of {count} txns"
            fail(
                f"{before.path.name} ends at 0x{before.last_zxid:x}, {after.path.name} {what} (0x{after.first_zxid:x})"
            )
        # A gap inside a log is harmless only if a snapshot covers it.
        paths = log_scan.snapshots_in(place) if place.is_dir() and any(report.gaps for report in reports) else ()
        newest = next((check.zxid for check in map(log_scan.scan_snapshot, paths) if not check.fault), 0)
        for report, zxid, following in log_scan.unexplained(reports, newest):
            sys.stderr.write(f"warning: {Gap(report.path, zxid, following)}\n")
        if code == Exit.OK and any(report.digests for report in reports):
            check = log_scan.check_digests(place, reports)
            if check is not None:
                digests.append(check.fields())
                code = _report_digests(check, options.json)
    if options.json:
        verdict = {"schema": "coordination.log_verify/1", "sound": not code, "files": files, "gaps": missing}
        print(json.dumps({**verdict, "digests": digests}))
    return code


def _report_digests(check: DigestCheck, as_json: bool) -> int:
    where = f"{check.compared} digests compared, from {check.snapshot.name} on"
    if check.mismatches:
        return fail(
            f"{where}: {check.mismatches} do not match the tree rebuilt from these files, the first at zxid "
            f"0x{check.first_zxid:x}",
            exit_code=Exit.DAMAGED,
        )
    if not as_json:
        print(f"[OK]   {where}: all match the tree rebuilt from these files")
    return Exit.OK


def _verdict(report: LogReport) -> str:
    mark = {"clean": "[OK]  ", "torn": "[WARN]", "damaged": "[FAIL]"}[report.end]
    span = f"zxid 0x{report.first_zxid:x}-0x{report.last_zxid:x}" if report.txns else "no txn"
    return (
        f"{mark} {report.path}: {report.txns} txns, {span}, {report.end} end at {report.offset} of {report.size_bytes}"
    )


# --- truncate


def _truncate(options: Namespace) -> int:
    if options.after is None or len(options.places) != 1:
        return fail("truncate needs a zxid and one data directory", "coordination log truncate --after 0x2a DATADIR")
    after, place = options.after, options.places[0]
    if not place.is_dir():
        return fail(f"{place} is not a data directory", "the directory that holds version-2")
    logs_in = options.log_dir or place
    if not logs_in.is_dir():
        return fail(f"{logs_in} is not a directory", "the dataLogDir of zoo.cfg")
    directories = list(dict.fromkeys(log_scan.version_directory(each.absolute()) for each in (place, logs_in)))
    with ExitStack() as locks:
        if not options.dry_run:
            for each in directories:
                owner = each.parent if each.name == VERSION_DIRECTORY else each
                locks.callback(DirectoryLock(owner).release)
        plan = _Plan(directories[-1], after, directories[0])
        if not options.json:
            print(plan.text())
        if plan.fault:
            return fail(plan.fault, "coordination log verify " + str(place), Exit.REJECTED, options.json)
        done = not options.dry_run and not plan.nothing
        if done and not options.yes and (options.json or not _confirmed()):  # --json never prompts
            return fail(
                "not confirmed, so nothing was changed",
                "coordination log truncate --yes ...",
                Exit.REJECTED,
                options.json,
            )
        if done:
            plan.carry_out()
    if options.json:
        print(json.dumps({"schema": "coordination.log_truncate/1", "done": done, **plan.fields()}))
    elif done:
        print(f"done; the removed files are in {plan.kept}")
    return Exit.OK


def _confirmed() -> bool:
    if not sys.stdin.isatty():
        return False
    return input("truncate? [y/N] ").strip().lower() in ("y", "yes")


class _Plan:
    """The file changes needed to remove all transactions after a zxid."""

    def __init__(self, directory: Path, after: int, snapshots_in: Path) -> None:
        """Plan the truncation of the logs in `directory` and the snapshots in `snapshots_in` after zxid `after`."""
        self.directory, self.after = directory, after
        self.kept_in = directory.parent / f"truncated-after-{after:x}"
        self.fault = ""
        self.cut: Path | None = None
        self.cut_at = self.cut_bytes = self.txns = 0
        number = 1
        while self.kept_in.exists() or (snapshots_in.parent / self.kept_in.name).exists():
            number += 1
            self.kept_in = directory.parent / f"truncated-after-{after:x}-{number}"
        snapshots = [log_scan.scan_snapshot(path) for path in log_scan.snapshots_in(snapshots_in)]
        # Remove snapshots first. One that is newer than the log would restore the removed transactions, and so would a
        # fuzzy snapshot that contains some of them.
        newer = [report for report in snapshots if report.zxid > after or report.newest_zxid > after]
        self.taken = [report.path for report in newer]
        logs = [log_scan.scan_log(path) for path in log_scan.log_files(directory)]
        for report in reversed(logs):
            if int(report.path.name[4:], 16) <= after:
                self._cut(report)
                break
            self.taken.append(report.path)
            self.txns += report.txns
        base = max((report.zxid for report in snapshots if report not in newer and not report.fault), default=0)
        first = next((report.first_zxid for report in logs if report.last_zxid > base), 0)
        if not self.nothing and not self.fault and after > base and (log_scan.begins_late(first, base) or not logs):
            self.fault = (
                f"no intact snapshot without changes after 0x{after:x} reaches the log, which begins at 0x{first:x}: "
                "a server could not start from the rest"
            )

    def _cut(self, report: LogReport) -> None:
        keep, last = HEADER.size, 0
        for zxid, _, stop in log_scan.payloads(report.path):
            if zxid > self.after:
                self.txns += 1
            else:
                keep, last = stop, zxid
        damaged = report.end == log_scan.DAMAGED
        # Records after the damage may have lower zxids than those before it, if they are duplicated or out of order.
        if damaged and report.resumes_zxid and self.after >= max(report.resumes_zxid, report.last_zxid + 1):
            self.fault = (
                f"{report.path.name} is damaged after zxid 0x{report.last_zxid:x}: nothing later can be kept. "
                f"The largest zxid to truncate after is 0x{report.last_zxid:x}"
            )
        elif last < report.last_zxid or report.end != log_scan.CLEAN:
            self.cut, self.cut_at, self.cut_bytes = report.path, keep, report.size_bytes - keep

    @property
    def kept(self) -> str:
        """The backup directories for the removed files, as text. Logs and snapshots may each have their own."""
        changed = [*self.taken, *([self.cut] if self.cut else [])]
        return " and ".join(sorted({str(path.parent.parent / self.kept_in.name) for path in changed}))

    @property
    def nothing(self) -> bool:
        return not self.taken and self.cut is None

    def text(self) -> str:
        if self.nothing:
            return f"nothing to do: no txn after 0x{self.after:x} in {self.directory}"
        lines = [f"truncating {self.directory} after zxid 0x{self.after:x} removes {self.txns} readable txns:"]
        if self.cut is not None:
            lines.append(f"  {self.cut.name} is cut at offset {self.cut_at} ({self.cut_bytes} bytes are removed)")
        lines += [f"  {path.name} is removed entirely" for path in self.taken]
        lines.append(f"  a backup is kept in {self.kept}")
        return "\n".join(lines)

    def fields(self) -> dict[str, object]:
        return {
            "after": java_hex(self.after),
            "txns": self.txns,
            "cut": str(self.cut) if self.cut else None,
            "cut_at": self.cut_at,
            "taken": [str(path) for path in self.taken],
            "kept_in": None if self.nothing else self.kept,
        }

    def carry_out(self) -> None:
        """Apply the plan, starting with the newest file.

        Each step is synced before the next, so that an interruption leaves no gap in the log.
        """
        for path in self.taken:
            kept_in = self._make_directory_for(path)
            path.rename(kept_in / path.name)
            sync_directory(path.parent)
            sync_directory(kept_in)
        if self.cut is None:
            return
        self._make_directory_for(self.cut)
        fresh = self.cut.with_name(f".{self.cut.name}.tmp")
        with self.cut.open("rb") as old, fresh.open("wb") as new:
            left = self.cut_at
            while left and (piece := old.read(min(left, 1 << 20))):
                new.write(piece)
                left -= len(piece)
            new.flush()
            fsync(new.fileno())
        os.link(self.cut, self.kept_in / self.cut.name)
        sync_directory(self.kept_in)
        rename(fresh, self.cut)

    def _make_directory_for(self, path: Path) -> Path:
        """Create and return the backup directory for `path`, next to its own directory so that it is on the
        same disk.
        """
        kept_in = path.parent.parent / self.kept_in.name
        kept_in.mkdir(mode=0o700, exist_ok=True)
        return kept_in


_ACTIONS = {"dump": _dump, "verify": _verify, "truncate": _truncate}
