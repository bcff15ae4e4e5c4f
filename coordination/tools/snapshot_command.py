"""`coordination snapshot dump|verify|diff|convert`: works on the snapshots of this server and of Apache ZooKeeper.

ZooKeeper counterparts: SnapshotFormatter, SnapshotComparer, SnapStream.

Only `convert` writes, and it never overwrites a file. `diff` compares what clients can see: values, Stats and ACLs.
"""

import base64
import gzip
import json
import shlex
import sys
from argparse import Namespace
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from coordination.closed_pipes import check_reader
from coordination.durable_file import replace_file
from coordination.paths import is_under
from coordination.storage.errors import StorageError
from coordination.storage.snapshot import OPEN_ACL_ID, Snapshot
from coordination.tools import log_scan
from coordination.tools.commands import Exit, Parser, fail, run_on_files
from coordination.tools.log_scan import SnapshotReport
from coordination.tools.shell import zkcli_texts
from coordination.tools.txn_text import Show, acl_text, masked
from coordination.tree import znode
from coordination.tree.tree_digest import ZxidDigest
from coordination.wire.records import OPEN_ACL, Acl, Stat, java_hex

_EPILOG = """\
commands:
  dump FILE|DATADIR        print every znode with its Stat, ACL and data size
  verify FILE|DATADIR ...  check the checksum and the structure, and that every znode has a parent
  diff OLD NEW             list the znodes that were added, removed or changed
  convert FILE NEW         compress or decompress a snapshot; name NEW snapshot.<zxid>.gz or snapshot.<zxid>

examples:
  coordination snapshot dump --path /config data
  coordination snapshot diff backup/version-2/snapshot.7 data

exit codes: 0 success (diff: no differences), 2 usage error, 6 corruption found (diff: differences found)"""


def run(argv: list[str]) -> int:
    parser = Parser("coordination snapshot", "Dump, verify, compare or convert ZooKeeper snapshots.", _EPILOG)
    option = parser.add_argument
    option("action", choices=tuple(_ACTIONS), metavar="dump|verify|diff|convert", help="see commands below")
    option(
        "places",
        nargs="+",
        type=Path,
        metavar="FILE|DATADIR",
        help="a snapshot file, or a data directory (its newest snapshot; for verify, all its snapshots)",
    )
    option("--json", action="store_true", help="print JSON (dump and diff print one object per znode)")
    option("--path", metavar="PATH", help="limit dump and diff to PATH and its descendants")
    option("-d", "--data", action="store_true", help="include znode data in the dump, in base64")
    option("--digests", action="store_true", help="show the password hashes in digest ACLs instead of masking them")
    options = parser.parse_intermixed_args(argv)
    parser.check_actions(options, {"--path": ("dump", "diff")})
    wanted = 2 if options.action in ("diff", "convert") else 1 if options.action == "dump" else None
    if wanted is not None and len(options.places) != wanted:
        files = "one file" if wanted == 1 else "two files"
        return fail(f"{options.action} takes {files}", "coordination snapshot --help", as_json=options.json)
    return run_on_files(_ACTIONS[options.action], options, "coordination snapshot verify DATADIR")


def _newest(place: Path) -> Path:
    snapshots = log_scan.snapshots_in(place)
    if not snapshots:
        raise StorageError(f"{place} holds no snapshot")
    if not snapshots[0].name.startswith("snapshot."):
        raise StorageError(f"{snapshots[0]} is not named like a snapshot, snapshot.<zxid in hex>")
    return snapshots[0]


def _acl_of(snapshot: Snapshot, acl_id: int) -> tuple[Acl, ...]:
    if acl_id == OPEN_ACL_ID:
        return OPEN_ACL
    return tuple(Acl(*entry) for entry in snapshot.acls.get(acl_id, []))


def _stat_json(stat: Stat) -> dict[str, object]:
    shown = zkcli_texts.stat_json(stat)
    return {name: value for name, value in shown.items() if name not in ("dataLength", "numChildren")}


def kind_of(owner: int) -> str:
    """Describe the type of znode that an ephemeralOwner value encodes (source: EphemeralType)."""
    kind = znode.kind_of(owner)
    if kind == znode.TTL:
        return f"ttl {znode.ttl_of_owner(owner)} ms"
    return "persistent" if kind == znode.PLAIN else kind


class _Node(NamedTuple):
    data: bytes | None
    acl: tuple[Acl, ...]
    stat: Stat


def _nodes(snapshot: Snapshot, under: str | None) -> Iterator[tuple[str, _Node]]:
    for path, data, acl_id, stat in snapshot.nodes():
        if under is None or is_under(path, under):
            yield path, _Node(data, _acl_of(snapshot, acl_id), log_scan.named_stat(stat))


# --- dump


def _dump(options: Namespace) -> int:
    show = Show(options.data, options.digests)
    with Snapshot(_newest(options.places[0])) as snapshot:
        newest = snapshot.zxid
        owners: Counter[int] = Counter()
        if not options.json:
            print(f"# {snapshot.path}")
        for path, (data, acl, stat) in _nodes(snapshot, options.path):
            newest = max(newest, stat.mzxid, stat.pzxid)
            owners[stat.ephemeral_owner] += 1
            if options.json:
                value = zkcli_texts.data_json(data) if options.data else {"dataLength": len(data or b"")}
                kind = {"kind": kind_of(stat.ephemeral_owner), "acl": zkcli_texts.acl_json(masked(acl, show))}
                print(json.dumps({"path": path, **value, **kind, "stat": _stat_json(stat)}))
            else:
                print(_node_text(path, data, acl, stat, show))
            check_reader(sys.stdout)
        if options.json:
            return Exit.OK
        print("----\nSession Details (sid, timeout, ephemeralCount):")
        for session, timeout_ms in sorted(snapshot.sessions.items()):
            print(f"{java_hex(session)}, {timeout_ms}, {owners[session]}")
        if snapshot.digest is not None:
            digest = ZxidDigest(*snapshot.digest)
            print(f"----\nTarget zxid digest is: {digest.zxid:x}, {digest.signed}")
        print(f"----\nLast zxid: 0x{newest:x}")
    return Exit.OK


def _node_text(path: str, data: bytes | None, acl: tuple[Acl, ...], stat: Stat, show: Show) -> str:
    owner = stat.ephemeral_owner
    lines = zkcli_texts.stat_lines(stat).splitlines()[:9]  # up to ephemeralOwner
    if owner:
        lines[-1] += f" ({kind_of(owner)})"
    lines.append(f"acl = {acl_text(acl, show)}")
    value = base64.b64encode(data or b"").decode()
    lines.append(f"data = {value}" if show.data else f"dataLength = {len(data or b'')}")
    return "\n  ".join((f"----\n{path}", *lines))


# --- verify


def _verify(options: Namespace) -> int:
    reports: list[SnapshotReport] = []
    code = Exit.OK
    for place in options.places:
        snapshots = log_scan.snapshots_in(place)
        if not snapshots:
            code = fail(f"{place} holds no snapshot", f"ls {shlex.quote(str(place))}")
        reports += [log_scan.scan_snapshot(path) for path in snapshots]
    for report in reports:
        if report.fault:
            code = Exit.DAMAGED
        if not options.json:
            print(verdict(report))
    if options.json:
        files = [report.fields() for report in reports]
        print(json.dumps({"schema": "coordination.snapshot_verify/1", "sound": not code, "files": files}))
    return code


def verdict(report: SnapshotReport) -> str:
    if report.fault:
        return f"[FAIL] {report.path}: {report.fault}"
    fuzzy = f", holds changes up to 0x{report.newest_zxid:x}" if report.newest_zxid > report.zxid else ""
    if report.acls_elsewhere:
        fuzzy += f", the ACLs of {report.acls_elsewhere} znodes are in the log only"
    digest = "" if report.digest is None else f", digest {report.digest.signed} at 0x{report.digest.zxid:x}"
    return (
        f"[OK]   {report.path}: zxid 0x{report.zxid:x}{fuzzy}, {report.znodes} znodes, {report.sessions} sessions, "
        f"{report.size_bytes} bytes{digest}"
    )


# --- diff


def _diff(options: Namespace) -> int:
    show = Show(digests=options.digests)
    differences = 0
    with Snapshot(_newest(options.places[0])) as old, Snapshot(_newest(options.places[1])) as new:
        if not options.json:
            print(f"--- {old.path} (zxid 0x{old.zxid:x})\n+++ {new.path} (zxid 0x{new.zxid:x})")
        before = dict(_nodes(old, options.path))
        for path, now in _nodes(new, options.path):
            was = before.pop(path, None)
            if was == now:
                continue
            differences += 1
            _print_difference(options.json, "+" if was is None else "~", path, _what_changed(was, now, show))
        for path in sorted(before):
            differences += 1
            _print_difference(options.json, "-", path, {})
        removed, added = set(old.sessions) - set(new.sessions), set(new.sessions) - set(old.sessions)
    if not options.json:
        print(f"{differences} znodes differ; {len(added)} sessions added, {len(removed)} removed")
    return Exit.DAMAGED if differences else Exit.OK


def _what_changed(was: _Node | None, now: _Node, show: Show) -> dict[str, object]:
    if was is None:
        return {"dataLength": len(now.data or b"")}
    changes: dict[str, object] = {}
    if was.data != now.data:
        changes["dataLength"] = [len(was.data or b""), len(now.data or b"")]
    if was.acl != now.acl:
        changes["acl"] = [acl_text(was.acl, show), acl_text(now.acl, show)]
    old, new = _stat_json(was.stat), _stat_json(now.stat)
    return changes | {name: [old[name], new[name]] for name in old if old[name] != new[name]}


def _print_difference(as_json: bool, mark: str, path: str, changed: dict[str, object]) -> None:
    if as_json:
        difference = {"+": "added", "-": "removed", "~": "changed"}[mark]
        print(json.dumps({"path": path, "difference": difference, "changed": changed}))
        return
    parts = []
    for name, value in changed.items():
        parts.append(f"{name} {value[0]} -> {value[1]}" if isinstance(value, list) else f"{name} {value}")
    print(f"{mark} {path}" + (f"  {', '.join(parts)}" if parts else ""))


# --- convert


def _convert(options: Namespace) -> int:
    source, target = options.places
    with Snapshot(_newest(source)) as snapshot:
        plain = snapshot.content()
        znodes = sum(1 for _ in snapshot.nodes())
        zxid = snapshot.zxid
    name = target.name.removesuffix(".gz").removesuffix(".snappy")
    if name != f"snapshot.{zxid:x}":
        wanted = f"snapshot.{zxid:x}{''.join(target.suffixes[-1:]) if target.suffix in ('.gz', '.snappy') else ''}"
        return fail(
            f"a snapshot must be named after its zxid, and {target.name} does not match",
            shlex.join(["coordination", "snapshot", "convert", str(source), str(target.with_name(wanted))]),
            as_json=options.json,
        )
    packed = _pack(plain, target.suffix)
    if target.exists():
        raise StorageError(f"{target} exists already and will not be overwritten")
    replace_file(target, packed)
    fields = {"file": str(target), "znodes": znodes, "bytes": len(packed), "plain_bytes": len(plain)}
    if options.json:
        print(json.dumps({"schema": "coordination.snapshot_convert/1", **fields}))
    else:
        print(f"{target}: {znodes} znodes, {len(packed)} bytes ({len(plain)} unpacked)")
    return Exit.OK


def _pack(plain: bytes, suffix: str) -> bytes:
    if suffix == ".gz":
        return gzip.compress(plain, 6, mtime=0)
    if suffix == ".snappy":
        raise StorageError("snappy snapshots can be read but not written; use .gz, which ZooKeeper also reads")
    return plain


_ACTIONS = {"dump": _dump, "verify": _verify, "diff": _diff, "convert": _convert}
