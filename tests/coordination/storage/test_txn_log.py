"""The txn log: exact bytes, one write and one sync per batch, restarts, and disk errors."""

import errno
import os
from pathlib import Path
from zlib import adler32

import pytest

from coordination.storage import link_count, txn_log
from coordination.storage.errors import LogWriteError, StorageError
from coordination.storage.txn_log import MemoryLog, TransactionLog, TxnLog
from tests.coordination.storage.conftest import MakeLog, payload, reopened


def test_bytes_on_disk_are_zookeepers(make_log: MakeLog) -> None:
    """The layout of FileTxnLog: a FileHeader, then for each txn its Adler-32, length, payload and 'B'."""
    first, second = payload(5, b"one"), payload(6)
    directory = make_log(first, second)
    data = (directory / "version-2" / "log.5").read_bytes()
    expected = b"ZKLG" + (2).to_bytes(4, "big") + (0).to_bytes(8, "big")
    for record in (first, second):
        expected += adler32(record).to_bytes(8, "big") + len(record).to_bytes(4, "big") + record + b"B"
    assert data == expected


def test_preallocated_zeros_end_the_log(tmp_path: Path) -> None:
    log = TxnLog.open(tmp_path, prealloc_bytes=1 << 16)
    log.append([payload(1)])
    log.sync()
    path = tmp_path / "version-2" / "log.1"
    assert path.stat().st_size == 1 << 16
    assert not any(path.read_bytes()[16 + 12 + 33 :])
    other = TxnLog.open(tmp_path)  # as after kill -9: the first log was never closed
    assert [zxid for zxid, _ in other.read()] == [1]
    assert other.repairs == []


def test_a_txn_may_be_as_large_as_a_request(tmp_path: Path) -> None:
    big = payload(1, os.urandom(1 << 20))
    log = TxnLog.open(tmp_path)
    log.append([big, payload(2)])
    log.close()
    assert [found for _, found in TxnLog.open(tmp_path).read()] == [big, payload(2)]


def test_grows_by_whole_steps_also_for_a_batch_larger_than_one(tmp_path: Path) -> None:
    log = TxnLog.open(tmp_path, prealloc_bytes=1 << 16)
    log.append([payload(1, b"x" * 200_000)])
    assert (tmp_path / "version-2" / "log.1").stat().st_size % (1 << 16) == 0
    log.append([payload(2)])
    log.close()
    assert reopened(tmp_path) == [1, 2]


def test_one_write_and_one_sync_for_a_batch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = TxnLog.open(tmp_path)
    log.append([payload(1)])
    writes: list[int] = []
    syncs: list[int] = []
    real_write, real_sync = os.pwrite, txn_log.datasync

    def pwrite(fd: int, data: bytes, at: int) -> int:
        writes.append(len(data))
        return real_write(fd, data, at)

    def datasync(fd: int) -> None:
        syncs.append(fd)
        real_sync(fd)

    monkeypatch.setattr(os, "pwrite", pwrite)
    monkeypatch.setattr(txn_log, "datasync", datasync)
    log.append([payload(zxid) for zxid in range(2, 500)])
    log.sync()
    log.sync()  # nothing new, so no system call
    assert (len(writes), len(syncs)) == (1, 1)


def test_appending_continues_in_the_same_file_after_a_restart(make_log: MakeLog) -> None:
    directory = make_log(payload(1), payload(2))
    log = TxnLog.open(directory)
    assert log.last_zxid == 2
    log.append([payload(3)])
    log.close()
    assert [path.name for _, path in TxnLog.open(directory).files()] == ["log.1"]
    assert reopened(directory) == [1, 2, 3]


def test_read_after_a_zxid_across_files(tmp_path: Path) -> None:
    log = TxnLog.open(tmp_path, prealloc_bytes=4096)
    for zxid in range(1, 31):
        log.append([payload(zxid)])
        if zxid % 10 == 0:
            log.roll()
    assert [path.name for _, path in log.files()] == ["log.1", "log.b", "log.15"]
    for after in range(32):
        assert [zxid for zxid, _ in log.read(after)] == list(range(after + 1, 31))
    assert next(log.read(12))[1] == payload(13)


@pytest.mark.parametrize("keep", range(12))
def test_truncate(tmp_path: Path, keep: int) -> None:
    """Truncation deletes the later files, shortens the file with the last remaining txn, and continues there."""
    log = TxnLog.open(tmp_path, prealloc_bytes=4096)
    for zxid in range(1, 11):
        log.append([payload(zxid)])
        if zxid % 3 == 0:
            log.roll()
    log.truncate(keep)
    assert log.last_zxid == min(keep, 10)
    assert [zxid for zxid, _ in log.read()] == list(range(1, min(keep, 10) + 1))
    log.append([payload(100)])
    log.close()
    log = TxnLog.open(tmp_path)
    assert log.last_zxid == 100


@pytest.mark.parametrize("log_type", ["memory", "file"])
def test_zxids_must_rise(tmp_path: Path, log_type: str) -> None:
    log: TransactionLog = MemoryLog() if log_type == "memory" else TxnLog.open(tmp_path)
    log.append([payload(3)])
    for wrong in ([payload(3)], [payload(2)], [payload(5), payload(5)]):
        with pytest.raises(AssertionError, match="after"):
            log.append(wrong)
    log.append([payload(6)])
    log.sync()
    assert log.last_zxid == 6


def test_files_that_are_not_logs_are_ignored(make_log: MakeLog) -> None:
    directory = make_log(payload(1))
    for name in ("log.1.bak", "snapshot.0", "currentEpoch", "log.", "log.xyz"):
        (directory / "version-2" / name).write_bytes(b"?")
    assert reopened(directory) == [1]


# --- preparing and rolling files


def test_a_prepared_file_becomes_the_next_one(tmp_path: Path) -> None:
    log = TxnLog.open(tmp_path, prealloc_bytes=1 << 16)
    log.append([payload(1)])
    log.prepare()
    log.prepare()  # a second call does nothing
    hidden = tmp_path / "version-2" / txn_log._PREPARED_NAME
    assert hidden.stat().st_size == 1 << 16
    assert [zxid for zxid, _ in log.files()] == [1]
    log.roll()
    log.append([payload(2), payload(3)])
    log.sync()
    assert not hidden.exists()
    assert [zxid for zxid, _ in log.files()] == [1, 2]
    assert (tmp_path / "version-2" / "log.2").stat().st_size == 1 << 16
    assert [zxid for zxid, _ in TxnLog.open(tmp_path).read()] == [1, 2, 3]  # as after kill -9
    log.prepare()
    log.close()
    assert sorted(path.name for path in (tmp_path / "version-2").iterdir()) == ["log.1", "log.2"]
    assert reopened(tmp_path) == [1, 2, 3]


@pytest.mark.parametrize("prepared", [True, False])
def test_an_existing_file_is_never_overwritten(tmp_path: Path, prepared: bool) -> None:
    log = TxnLog.open(tmp_path, prealloc_bytes=0)
    log.append([payload(1)])
    if prepared:
        log.prepare()
    log.roll()
    there = tmp_path / "version-2" / "log.2"
    there.write_bytes(b"precious")
    with pytest.raises(LogWriteError, match="File exists"):
        log.append([payload(2)])
    assert there.read_bytes() == b"precious"


def test_a_prepared_file_left_by_a_dead_process_is_removed(tmp_path: Path) -> None:
    log = TxnLog.open(tmp_path, prealloc_bytes=1 << 16)
    log.append([payload(1)])
    log.sync()
    log.prepare()
    again = TxnLog.open(tmp_path, prealloc_bytes=0)
    assert [path.name for path in (tmp_path / "version-2").iterdir()] == ["log.1"]
    again.close()


def test_a_file_above_the_size_limit_is_rolled(tmp_path: Path) -> None:
    """txnLogSizeLimitInKb is checked after a sync, so that no batch is split."""
    log = TxnLog.open(tmp_path, prealloc_bytes=0, file_bytes_max=500)
    for zxid in range(1, 11):
        log.append([payload(zxid, bytes(68))])
        log.sync()
    names = [path.name for _, path in log.files()]
    assert names == ["log.1", "log.6"]
    assert [zxid for zxid, _ in log.read()] == list(range(1, 11))
    assert log.appended_bytes == 10 * (12 + 100 + 1)
    log.close()


def test_the_size_limit_also_applies_without_syncs(tmp_path: Path) -> None:
    """With forceSync=no, `sync` is never called, so `append` must roll the file."""
    log = TxnLog.open(tmp_path, prealloc_bytes=0, file_bytes_max=500)
    for zxid in range(1, 41):
        log.append([payload(zxid)])
    assert len(log.files()) > 2
    assert max(path.stat().st_size for _, path in log.files()) < 600
    assert [zxid for zxid, _ in log.read()] == list(range(1, 41))
    log.close()


# --- the disk fails


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EIO])
@pytest.mark.parametrize("failing", ["write", "sync"])
def test_a_failed_write_or_sync_ends_writing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failing: str, code: int
) -> None:
    """The log must not retry after a failure, because a second sync could succeed without writing the lost pages."""
    log = TxnLog.open(tmp_path)
    log.append([payload(1)])
    log.sync()

    def fail(*_: object) -> int:
        raise OSError(code, os.strerror(code))

    with monkeypatch.context() as patch:
        patch.setattr(*((os, "pwrite", fail) if failing == "write" else (txn_log, "datasync", fail)))
        if failing == "sync":
            log.append([payload(2)])
        with pytest.raises(LogWriteError, match=os.strerror(code)) as caught:
            log.sync() if failing == "sync" else log.append([payload(2)])
        assert caught.value.errno == code
    with pytest.raises(LogWriteError, match="no more writes after this error"):
        log.append([payload(3)])
    with pytest.raises(LogWriteError, match="no more writes after this error"):
        log.sync()
    log.close()
    assert reopened(tmp_path)[0] == 1


@pytest.mark.skipif(link_count._statx is None, reason="needs statx")
def test_a_sync_does_not_read_the_timestamps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a call that reads them, the next sync may have to write the inode too."""
    log = TxnLog.open(tmp_path)
    log.append([payload(1)])
    masks: list[int] = []
    real = link_count._statx

    def statx(fd: int, path: bytes, flags: int, mask: int, words: object) -> int:
        masks.append(mask)
        return real(fd, path, flags, mask, words)

    with monkeypatch.context() as patch:
        patch.setattr(link_count, "_statx", statx)
        patch.delattr(os, "fstat")
        log.sync()
    assert masks == [link_count._STATX_NLINK]
    log.close()


@pytest.mark.parametrize(
    "statx",
    [link_count._statx, None, lambda *_: -1, lambda *_: 0],
    ids=["statx", "no statx", "statx fails", "statx omits the link count"],
)
def test_writing_stops_after_the_file_was_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, statx: object
) -> None:
    monkeypatch.setattr(link_count, "_statx", statx)
    log = TxnLog.open(tmp_path)
    log.append([payload(1)])
    log.sync()
    (tmp_path / "version-2" / "log.1").unlink()
    log.append([payload(2)])
    with pytest.raises(LogWriteError, match="was removed while the server wrote to it"):
        log.sync()
    with pytest.raises(LogWriteError, match="takes no more writes"):
        log.append([payload(3)])
    log.close()


def test_prepare_does_not_race_with_the_rename_of_the_prepared_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The snapshot thread may call `prepare` at any time, and successive files share one temporary name."""
    log = TxnLog.open(tmp_path)
    log.prepare()
    real = txn_log.rename

    def rename(source: Path, target: Path) -> None:
        log.prepare()
        real(source, target)

    monkeypatch.setattr(txn_log, "rename", rename)
    for zxid in (1, 2, 3):
        log.append([payload(zxid)])
        log.roll()
    log.close()
    assert reopened(tmp_path) == [1, 2, 3]


def test_a_short_write_is_finished(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    real = os.pwrite
    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", lambda fd, data, at: real(fd, data[: max(1, len(data) // 2)], at))
        log = TxnLog.open(tmp_path)
        log.append([payload(1, b"x" * 100), payload(2)])
        log.close()
    assert reopened(tmp_path) == [1, 2]


def test_a_failed_preallocation_is_not_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "posix_fallocate", full, raising=False)
    log = TxnLog.open(tmp_path)
    log.append([payload(1)])
    log.close()
    assert reopened(tmp_path) == [1]


def test_a_failed_prepare_leaves_no_file_and_is_not_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = TxnLog.open(tmp_path, prealloc_bytes=1 << 16)
    log.append([payload(1)])

    def full(*_: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(os, "posix_fallocate", full)
        log.prepare()
    assert [path.name for path in (tmp_path / "version-2").iterdir()] == ["log.1"]
    log.roll()
    log.append([payload(2)])
    log.close()
    assert reopened(tmp_path) == [1, 2]


def test_an_unusable_directory_is_a_storage_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StorageError, match="cannot open the transaction log in"):
        TxnLog.open(tmp_path / "file")


# --- order of syncs


def test_the_name_is_durable_before_the_first_record(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Creating or renaming a file is durable only after a sync of its directory."""
    calls: list[str] = []
    real_fsync, real_write = os.fsync, os.pwrite

    def fsync(fd: int) -> None:
        calls.append("directory" if os.path.isdir(f"/proc/self/fd/{fd}") else "file")
        real_fsync(fd)

    def pwrite(fd: int, data: bytes, at: int) -> int:
        calls.append(f"write {len(data)}")
        return real_write(fd, data, at)

    log = TxnLog.open(tmp_path)
    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setattr(os, "pwrite", pwrite)
    log.append([payload(1)])
    assert calls == ["write 16", "file", "directory", "write 45"]


def test_what_a_dead_process_left_in_the_page_cache_is_synced_at_open(
    make_log: MakeLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Clients can see the effects of replayed records, so those records must be durable first."""
    directory = make_log(payload(1))
    synced: list[str] = []
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append(os.path.basename(os.readlink(f"/proc/self/fd/{fd}"))))
    log = TxnLog.open(directory)
    assert synced == ["log.1"]
    log.close()


def test_a_trimmed_file_is_synced_before_the_next_one_begins(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A power cut can leave arbitrary bytes after an unsynced trim, which only the newest file may end with."""
    log = TxnLog.open(tmp_path, prealloc_bytes=1 << 16)
    log.append([payload(1)])
    log.sync()
    synced_sizes: list[int] = []
    monkeypatch.setattr(txn_log, "fsync", lambda fd: synced_sizes.append(os.fstat(fd).st_size))
    log.roll()
    assert synced_sizes == [(log.directory / "log.1").stat().st_size]
