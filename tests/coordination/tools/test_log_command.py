"""Tests for `coordination log`: dump and verify on damaged logs, and what truncate removes, keeps and refuses."""

import json
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination.storage.directory_lock import DirectoryLock
from coordination.storage.errors import LogDamagedError
from coordination.storage.snapshot import SnapshotWriter
from coordination.storage.txn_log import TxnLog
from coordination.storage.txn_snap_log import TxnSnapLog
from coordination.tools import log_scan
from coordination.tools.log_command import zxid_range
from coordination.tools.log_scan import CLEAN, DAMAGED, TORN, log_files, scan_log
from coordination.tree.txn import CloseSessionTxn, CreateSessionTxn, CreateTxn, ErrorTxn, MultiTxn, SetDataTxn
from coordination.wire import opcodes
from coordination.wire.records import Acl

from .conftest import PREALLOC_BYTES, SESSION, Run, damage, payload, without_records, write_log, write_snapshot

# --- dump


def test_every_kind_of_txn_is_shown(run: Run, data: Path) -> None:
    log = TxnLog.open(data, prealloc_bytes=PREALLOC_BYTES)
    secret = (Acl(31, "digest", "u:hash="),)
    log.append(
        [
            payload(1, CreateSessionTxn(4000), opcodes.CREATE_SESSION),
            payload(2, CreateTxn("/a", b"v\x00", secret, True, 3), opcodes.CREATE),
            payload(3, SetDataTxn("/a", b"\xff", 1)),
            payload(4, ErrorTxn(-101), opcodes.ERROR),
            payload(5, MultiTxn([(opcodes.SET_DATA, SetDataTxn("/b", b"m", 2))]), opcodes.MULTI),
            payload(6, CloseSessionTxn(["/a"]), opcodes.CLOSE_SESSION),
        ]
    )
    log.close()
    out = run("log", "dump", data).out
    assert [line.split(" zxid ")[1].split()[1] for line in out.splitlines()[:-1]] == [
        "createSession",
        "create",
        "setData",
        "error",
        "multi",
        "closeSession",
    ]
    assert '"v\\u0000" digest:u:x:cdrwa ephemeral parentCversion 3' in out
    assert "hash=" not in out
    assert "hash=" in run("log", "dump", "--digests", data).out
    found = [json.loads(line) for line in run("log", "dump", "--json", data).out.splitlines()]
    assert [each["zxid"] for each in found] == [f"0x{zxid:x}" for zxid in range(1, 7)]
    assert found[1]["data"] == "v\0"
    assert found[2]["data_base64"] == "/w=="
    assert found[3]["error"] == "NoNode"
    assert found[4]["parts"] == [{"type": "setData", "path": "/b", "data": "m", "version": 2}]
    assert found[5]["paths"] == ["/a"]


def test_dump_filters(run: Run, data: Path) -> None:
    write_log(data, range(1, 10), range(10, 20))

    def zxids(*arguments: str) -> list[int]:
        lines = run("log", "dump", "--json", *arguments, data).out.splitlines()
        return [int(json.loads(line)["zxid"], 16) for line in lines]

    assert zxids("--zxid", "0x8-0xb") == [8, 9, 10, 11]
    assert zxids("--zxid", "18-") == [18, 19]
    assert zxids("--zxid=-2") == [1, 2]
    assert zxids("--zxid", "5") == [5]
    assert zxids("--path", "/a", "--zxid", "3") == [3]
    assert zxids("--path", "/ab") == []
    assert zxids("--session", hex(SESSION), "--zxid", "3") == [3]
    assert zxids("--session", "1") == []


def test_long_values_are_abbreviated_by_default(run: Run, data: Path) -> None:
    log = TxnLog.open(data, prealloc_bytes=PREALLOC_BYTES)
    log.append([payload(1, SetDataTxn("/a", b"y" * 500, 1))])
    log.close()
    assert "... (500 bytes)" in run("log", "dump", data).out
    assert "y" * 500 in run("log", "dump", "-d", data).out


RANGES = {"-": (0, (1 << 63) - 1), "3": (3, 3), "3-": (3, (1 << 63) - 1), "-3": (0, 3), "0x3-0x10": (3, 16)}


@pytest.mark.parametrize(("text", "found"), RANGES.items())
def test_ranges(text: str, found: tuple[int, int]) -> None:
    assert zxid_range(text) == found


# --- verify


def test_an_intact_log(run: Run, data: Path) -> None:
    write_log(data, range(1, 10), range(10, 20))
    before = {path: path.read_bytes() for path in log_files(data)}
    ran = run("log", "verify", data)
    assert ran.code == 0
    assert ran.out.count("[OK]") == 2
    assert json.loads(run("log", "verify", "--json", data).out)["sound"] is True
    assert {path: path.read_bytes() for path in log_files(data)} == before


def torn(version: Path) -> None:
    path = version / "log.a"
    path.write_bytes(path.read_bytes()[:-20])


def damaged(version: Path) -> None:
    damage(version / "log.a", 60)


def gone(version: Path) -> None:
    (version / "log.a").unlink()


def double(version: Path) -> None:
    shutil.copy(version / "log.a", version / "log.1d")


def strange(version: Path) -> None:
    (version / "log.a").write_bytes(b"no log at all, but long enough to be one")


@pytest.mark.parametrize(
    ("harm", "code", "word"),
    [
        (torn, 6, "torn"),
        (damaged, 6, "damaged"),
        (gone, 6, "a gap of 10 txns"),
        (double, 6, "goes back to an earlier zxid"),
        (strange, 6, "not a transaction log"),
    ],
)
def test_broken_logs(run: Run, data: Path, harm: Callable[[Path], None], code: int, word: str) -> None:
    harm(write_log(data, range(1, 10), range(10, 20), range(20, 30)))
    ran = run("log", "verify", data)
    assert ran.code == code, ran
    assert word in ran.out + ran.err
    found = json.loads(run("log", "verify", "--json", data).out)
    assert found["sound"] is False


def test_a_torn_newest_file_is_only_a_warning(run: Run, data: Path) -> None:
    version = write_log(data, range(1, 10))
    path = version / "log.1"
    path.write_bytes(path.read_bytes()[:-5])
    ran = run("log", "verify", data)
    assert ran.code == 0
    assert "[WARN]" in ran.out
    assert scan_log(path).end == TORN


def test_missing_records_are_a_warning_unless_a_snapshot_covers_them(run: Run, data: Path) -> None:
    path = write_log(data, range(1, 10)) / "log.1"
    without_records(path, 4, 5)
    ran = run("log", "verify", data)
    assert (ran.code, scan_log(path).gaps) == (0, [(3, 6)])
    assert "no txn between zxid 0x3 and 0x6" in ran.err
    assert json.loads(run("log", "verify", "--json", data).out)["files"][0]["gaps"] == [["0x3", "0x6"]]
    write_snapshot(data, 5)
    assert run("log", "verify", data).err == ""


def test_a_large_preallocated_file_is_quick(data: Path) -> None:
    log = TxnLog.open(data)  # 64 MiB of zeros
    log.append([payload(1)])
    log.sync()
    report = scan_log(data / "version-2" / "log.1")
    assert (report.end, report.txns) == (CLEAN, 1)
    assert report.size_bytes > 60 << 20
    log.close()


def test_a_record_after_the_zeros_is_damage(data: Path) -> None:
    path = write_log(data, range(1, 4)) / "log.1"
    whole = path.read_bytes()
    record = (len(whole) - 16) // 3
    path.write_bytes(whole[:-record] + bytes(record * 2) + whole[-record:] + bytes(100))
    report = scan_log(path)
    assert (report.end, report.last_zxid, report.resumes_zxid) == (DAMAGED, 2, 3)


# --- all actions


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (("verify", "nowhere"), 2),
        (("dump", "nowhere"), 2),
        (("truncate", "x"), 2),
        (("truncate", "--after", "q", "x"), 2),
        (("dump", "--zxid", "1-q", "x"), 2),
        (("dump", "--zxid", "", "x"), 2),
        (("dump", "--session", "q", "x"), 2),
        ((), 2),
    ],
)
def test_bad_command_lines(run: Run, arguments: tuple[str, ...], code: int) -> None:
    ran = run("log", *arguments)
    assert ran.code == code
    assert ran.err.startswith("error: ")


def test_a_log_that_a_server_writes_and_trims_concurrently_is_intact(
    data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = TxnLog.open(data, prealloc_bytes=PREALLOC_BYTES)
    log.append([payload(zxid) for zxid in range(1, 10)])
    log.sync()
    read = log_scan.records

    def read_while_it_is_written(*arguments: Any) -> Iterator[tuple[int, bytes, int]]:
        yield from read(*arguments)
        log.append([payload(zxid) for zxid in range(log.last_zxid + 1, log.last_zxid + 5)])
        log.roll()  # truncates the preallocated zeros; reading them through mmap would raise SIGBUS

    monkeypatch.setattr(log_scan, "records", read_while_it_is_written)
    (path,) = log_files(data)
    report = scan_log(path)
    log.close()
    assert (report.end, report.fault, report.last_zxid) == (CLEAN, "", 9)


@pytest.mark.parametrize("began", [b"", b"ZKLG\0\0", bytes(4096)])
def test_a_newest_file_whose_header_never_reached_the_disk(run: Run, data: Path, began: bytes) -> None:
    version = write_log(data, range(1, 4))
    (version / "log.4").write_bytes(began)
    for command in ("dump", "verify"):
        ran = run("log", command, data)
        assert ran.code == 0, ran
        assert "log.4 is torn at offset 0" in ran.err


def test_dump_exits_with_the_worst_result_of_all_files(run: Run, data: Path) -> None:
    version = write_log(data, range(1, 4), range(4, 8))
    damage(version / "log.1", 60)
    (version / "log.8").write_bytes(b"")
    assert run("log", "dump", data).code == 6


# --- truncate


def test_truncate_removes_later_txns_and_keeps_a_backup(run: Run, data: Path) -> None:
    version = write_log(data, range(1, 10), range(10, 20), range(20, 30))
    before = {path.name: path.read_bytes() for path in version.iterdir()}
    assert run("log", "truncate", "--after", "0xc", "--dry-run", data).code == 0
    assert {path.name: path.read_bytes() for path in version.iterdir()} == before
    rejected = run("log", "truncate", "--after", "0xc", data)
    assert rejected.code == 4
    ran = run("log", "truncate", "--after", "0xc", "-y", data)
    assert ran.code == 0, ran
    log = TxnLog.open(data, prealloc_bytes=PREALLOC_BYTES)
    assert [zxid for zxid, _ in log.read()] == list(range(1, 13))
    log.append([payload(13)])
    log.close()
    kept = data / "truncated-after-c"
    assert {path.name: path.read_bytes() for path in kept.iterdir()} == {
        name: content for name, content in before.items() if name != "log.1"
    }
    assert run("log", "verify", data).code == 0


@pytest.mark.parametrize("after", range(10))
def test_truncating_at_every_zxid(run: Run, data: Path, after: int) -> None:
    write_log(data, range(1, 4), range(4, 7), range(7, 10))
    assert run("log", "truncate", "--after", after, "-y", data).code == 0
    log = TxnLog.open(data, prealloc_bytes=PREALLOC_BYTES)
    assert [zxid for zxid, _ in log.read()] == list(range(1, after + 1))
    log.close()


# --- the truncate command that the server suggests


def test_the_suggested_truncation_removes_damage(run: Run, data: Path) -> None:
    version = write_log(data, range(1, 10), range(10, 20))
    damage(version / "log.a", 16 + 13 + 30)
    with pytest.raises(LogDamagedError, match="coordination log truncate --after 0x9 "):
        TxnLog.open(data, prealloc_bytes=PREALLOC_BYTES)
    assert "coordination log truncate --after 0x9 " in run("doctor", data).out
    assert f"coordination log truncate --after 0x9 --log-dir {data} DATADIR\n" in run("log", "verify", data).err
    write_snapshot(data, 4)
    for verb in ("verify", "dump"):
        assert f"coordination log truncate --after 0x9 {data}\n" in run("log", verb, data).err
    assert run("log", "truncate", "--after", "0xf", "-y", data).code == 4
    assert run("log", "truncate", "--after", "0x9", "-y", data).code == 0
    log = TxnLog.open(data, prealloc_bytes=PREALLOC_BYTES)
    assert [zxid for zxid, _ in log.read()] == list(range(1, 10))
    log.close()


def test_the_suggested_truncation_removes_duplicate_records(run: Run, data: Path) -> None:
    """A valid record after the damage has a lower zxid than the last one before it."""
    (path,) = write_log(data, range(1, 4)).iterdir()
    content = path.read_bytes()
    path.write_bytes(content + content[16:])
    with pytest.raises(LogDamagedError, match="coordination log truncate --after 0x3 "):
        TxnLog.open(data, prealloc_bytes=PREALLOC_BYTES)
    assert run("log", "truncate", "--after", "0x4", "-y", data).code == 4
    assert run("log", "truncate", "--after", "0x3", "-y", data).code == 0
    assert path.read_bytes() == content


def test_truncate_with_a_separate_log_directory(run: Run, tmp_path: Path) -> None:
    """The early logs have been purged, so recovery needs the snapshots in the other directory."""
    data, logs = tmp_path / "data", tmp_path / "logs"
    version = write_log(logs, range(5, 10), range(10, 20))
    (data / "version-2").mkdir(parents=True)
    for zxid in (6, 12):
        write_snapshot(data, zxid)
    damage(version / "log.a", 16 + 13 + 30)
    with pytest.raises(LogDamagedError) as caught:
        TxnSnapLog.open(data, logs)
    command = f"coordination log truncate --after 0x9 --log-dir {logs} {data}"
    assert f"`{command}`" in str(caught.value)
    assert command in run("doctor", data, "--log-dir", logs).out
    lock = DirectoryLock(data)
    assert run(*command.split()[1:], "-y").code == 4
    lock.release()
    assert run(*command.split()[1:], "-y").code == 0
    assert (data / "truncated-after-9" / "snapshot.c").exists()
    assert (logs / "truncated-after-9" / "log.a").exists()
    store = TxnSnapLog.open(data, logs, prealloc_bytes=PREALLOC_BYTES)
    with store.restore() as restored:
        assert (restored.zxid, [zxid for zxid, _ in restored.txns()]) == (6, [7, 8, 9])
    store.close()


@pytest.mark.parametrize("more", [(), ("--json",)])
def test_truncate_changes_nothing_without_confirmation(run: Run, data: Path, more: tuple[str, ...]) -> None:
    version = write_log(data, range(1, 10))
    before = (version / "log.1").read_bytes()
    ran = run("log", "truncate", "--after", "5", *more, data)
    assert ran.code == 4
    assert "--yes" in ran.err
    assert (version / "log.1").read_bytes() == before
    if more:
        assert json.loads(ran.out)["error"]["exit_code"] == 4


@pytest.mark.parametrize("after", ["-1", "0x8000000000000000"])
def test_an_invalid_zxid_truncates_nothing(run: Run, data: Path, after: str) -> None:
    version = write_log(data, range(1, 10))
    assert run("log", "truncate", "-y", f"--after={after}", data).code == 2
    assert (version / "log.1").exists()


# --- snapshots that contain later txns


def test_truncate_removes_newer_snapshots(run: Run, data: Path) -> None:
    write_log(data, range(1, 10))
    write_snapshot(data, 3)
    write_snapshot(data, 8)
    found = json.loads(run("log", "truncate", "--after", "5", "-y", "--json", data).out)
    assert [Path(each).name for each in found["taken"]] == ["snapshot.8"]
    store = TxnSnapLog.open(data, prealloc_bytes=PREALLOC_BYTES)
    with store.restore() as restored:
        assert restored.zxid == 3
        assert [zxid for zxid, _ in restored.txns()] == [4, 5]
    store.close()


def test_truncate_removes_a_fuzzy_snapshot(run: Run, data: Path) -> None:
    version = write_log(data, range(1, 10))
    later = (1, 7, 5, 5, 1, 0, 0, 0, 1)
    nodes = [("/", b"", -1, (1, 1, 5, 5, 0, 0, 0, 0, 1)), ("/a", b"later", -1, later)]
    SnapshotWriter(version, 4, {}, {}, nodes).write_all()
    assert "holds changes up to 0x7" in run("snapshot", "verify", data).out
    assert "snapshot.4 is removed" in run("log", "truncate", "--after", "5", "-n", data).out
    assert "snapshot.4" not in run("log", "truncate", "--after", "8", "-n", data).out


# --- rejections


def test_truncate_refuses_if_no_server_could_start_afterwards(run: Run, data: Path) -> None:
    write_log(data, range(5, 10))
    write_snapshot(data, 8)
    ran = run("log", "truncate", "--after", "6", "-y", data)
    assert ran.code == 4
    assert "could not start" in ran.err
    assert (data / "version-2" / "snapshot.8").exists()


def test_truncate_refuses_a_directory_in_use(run: Run, data: Path) -> None:
    write_log(data, range(1, 10))
    lock = DirectoryLock(data)
    for named in (data, data / "version-2"):
        ran = run("log", "truncate", "--after", "6", "-y", named)
        assert ran.code == 4
        assert f"process {os.getpid()}" in ran.err
    lock.release()
