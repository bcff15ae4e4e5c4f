"""Tests that `coordination log` and `snapshot` show and verify the digests of the data tree."""

import json
from pathlib import Path

import pytest

from coordination.processors.context import Settings
from coordination.processors.pipeline import Pipeline
from coordination.storage.snapshot import SnapshotWriter
from coordination.storage.txn_log import TxnLog
from coordination.tree.txn import CreateTxn, SetDataTxn, TxnHeader, encode
from coordination.wire import opcodes
from coordination.wire.records import OPEN_ACL

from .conftest import Run

TXNS = 6


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """Write a snapshot of the empty tree, a log, and a snapshot after its last txn."""
    (tmp_path / "version-2").mkdir()
    pipeline = Pipeline(Settings(digest_enabled=True), 0)
    assert pipeline.digest is not None
    pipeline.finish_recovery()
    snapshot(tmp_path, pipeline)
    payloads = []
    for zxid in range(1, TXNS + 1):
        header = TxnHeader(7, zxid, zxid, 1000 + zxid, opcodes.CREATE if zxid == 1 else opcodes.SET_DATA)
        body = CreateTxn("/a", b"", OPEN_ACL, False, 1) if zxid == 1 else SetDataTxn("/a", b"x" * zxid, zxid - 1)
        payloads.append(encode(header, body) + pipeline.digest.precalculate(header, body))
        pipeline.tree.apply(header, body, [])
    pipeline.digest.applied(TXNS)
    snapshot(tmp_path, pipeline)
    log = TxnLog.open(tmp_path, prealloc_bytes=0)
    log.append(payloads)
    log.close()
    return tmp_path


def snapshot(directory: Path, pipeline: Pipeline) -> Path:
    tree = pipeline.tree
    return SnapshotWriter(
        directory / "version-2", tree.last_zxid, {}, tree.acl_table(), tree.dump(), pipeline.zxid_digest
    ).write_all()


def test_digests_are_shown(run: Run, data: Path) -> None:
    lines = run("log", "dump", data).out.splitlines()
    assert all(" digest 2," in line for line in lines[:TXNS])
    shown = [json.loads(line) for line in run("log", "dump", "--json", data).out.splitlines()]
    assert shown[-1]["digest"]["version"] == 2
    last = shown[-1]["digest"]["digest"]
    assert lines[TXNS - 1].endswith(f" digest 2,{last}")
    assert f"\nTarget zxid digest is: {TXNS}, {last}\n" in run("snapshot", "dump", data).out
    assert f"digest {last} at 0x{TXNS}" in run("snapshot", "verify", data).out


def test_correct_digests_verify(run: Run, data: Path) -> None:
    ran = run("log", "verify", data)
    assert (ran.code, ran.err) == (0, "")
    assert f"{TXNS} digests compared, from snapshot.0 on" in ran.out
    [found] = json.loads(run("log", "verify", "--json", data).out)["digests"]
    assert (found["compared"], found["mismatches"], found["first_zxid"]) == (TXNS, 0, None)
    assert run("snapshot", "verify", data).code == 0


def test_a_wrong_digest_in_the_log_is_found(run: Run, data: Path) -> None:
    log = TxnLog.open(data, prealloc_bytes=0)
    payloads = [payload for _, payload in log.read()]
    log.truncate(0)
    payloads[3] = payloads[3][:-1] + bytes([payloads[3][-1] ^ 1])
    log.append(payloads)
    log.close()
    ran = run("log", "verify", data)
    assert ran.code == 6
    assert "1 do not match the tree rebuilt from these files, the first at zxid 0x4" in ran.err
    assert json.loads(run("log", "verify", "--json", data).out)["digests"][0]["first_zxid"] == "0x4"


def test_a_wrong_digest_in_a_snapshot_is_found(run: Run, data: Path) -> None:
    tree = Pipeline(Settings(), 0).tree
    path = SnapshotWriter(data / "version-2", 5, {}, tree.acl_table(), tree.dump(), lambda: (5, 1, 2)).write_all()
    ran = run("snapshot", "verify", path)
    assert ran.code == 6
    assert "its digest is 1, but its znodes add up to" in ran.out


def test_digests_are_not_checked_without_a_snapshot(run: Run, data: Path) -> None:
    for path in (data / "version-2").glob("snapshot.*"):
        path.unlink()
    ran = run("log", "verify", data)
    assert (ran.code, "compared" in ran.out) == (0, False)


def test_a_newest_log_without_a_header_does_not_break_the_check(run: Run, data: Path) -> None:
    (data / "version-2" / f"log.{TXNS + 1:x}").write_bytes(b"")
    ran = run("log", "verify", data)
    assert ran.code == 0, ran
    assert f"{TXNS} digests compared" in ran.out
