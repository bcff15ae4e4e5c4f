"""`TxnSnapLog`: recovery from snapshot and log, purging, and files written by a later release."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from coordination import durable_file
from coordination.server.snapshots_and_recovery import check_history, finish_interrupted_snap
from coordination.storage.errors import DirectoryLockedError, LogDamagedError, NewerFormatError, StorageError
from coordination.storage.purge import purge
from coordination.storage.snapshot import (
    END_OF_NODES,
    HEADER_BYTES,
    OPEN_ACL_ID,
    SnapshotNode,
    encode_head,
    encode_nodes,
)
from coordination.storage.txn_snap_log import CURRENT_EPOCH, TxnSnapLog, write_epoch
from coordination.tools import doctor, log_command
from tests.coordination.storage.conftest import payload

ROOT: list[SnapshotNode] = [("/", b"", OPEN_ACL_ID, (0,) * 9)]
E1, E2 = 1 << 32, 2 << 32


class Store:
    """A `TxnSnapLog` with chainable helpers to fill, damage and reopen it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.store = TxnSnapLog.open(directory, prealloc_bytes=4096)
        self.store.restore().__exit__()

    def txns(self, *zxids: int) -> Store:
        self.store.log.append([payload(zxid) for zxid in zxids])
        self.store.log.sync()
        return self

    def snapshot(self, zxid: int) -> Store:
        self.store.log.roll()
        self.store.begin_snapshot(zxid, {zxid: 1}, {}, ROOT).write_all()
        return self

    def install(self, zxid: int) -> Store:
        """Install a snapshot from a leader."""
        head, closed_acl = encode_head({}, {})
        nodes = encode_nodes(iter(ROOT), {OPEN_ACL_ID}, closed_acl)
        self.store.install_snapshot(zxid, head[len(HEADER_BYTES) :] + nodes + END_OF_NODES)
        return self

    def reopen(self) -> Store:
        self.store.close()
        self.store = TxnSnapLog.open(self.directory, prealloc_bytes=4096)
        return self

    def restored(self) -> tuple[int | None, list[int]]:
        """Run a restore, and return the snapshot's zxid (or None) and the zxids that are replayed."""
        with self.store.restore() as found:
            return found.snapshot.zxid if found.snapshot else None, [zxid for zxid, _ in found.txns()]

    def damage(self, name: str) -> Store:
        path = self.directory / "version-2" / name
        data = bytearray(path.read_bytes())
        data[20] ^= 1
        path.write_bytes(data)
        return self

    def names(self) -> list[str]:
        return sorted(path.name for path in (self.directory / "version-2").iterdir())


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    made = Store(tmp_path)
    yield made
    made.store.close()


def test_fresh(store: Store) -> None:
    assert store.store.restore().fresh
    assert store.reopen().restored() == (None, [])


def test_newest_snapshot_and_what_came_after_it(store: Store) -> None:
    store.snapshot(0).txns(1, 2, 3).snapshot(3).txns(4, 5)
    assert store.reopen().restored() == (3, [4, 5])


def test_a_fuzzy_snapshot_is_replayed_from_where_it_began(store: Store) -> None:
    store.snapshot(0).txns(1, 2)
    writer = store.store.begin_snapshot(2, {}, {}, ROOT)
    store.txns(3, 4)
    writer.write_all()
    assert store.txns(5).reopen().restored() == (2, [3, 4, 5])


def test_a_damaged_snapshot_falls_back_to_the_older_one(store: Store) -> None:
    store.snapshot(0).txns(1, 2).snapshot(2).txns(3).snapshot(3).txns(4).damage("snapshot.3").reopen()
    with store.store.restore() as found:
        assert found.snapshot is not None
        assert (found.snapshot.zxid, [zxid for zxid, _ in found.txns()]) == (2, [3, 4])
        assert "checksum" in str(found.passed_over[0])
        assert found.passed_over[0].path.name == "snapshot.3"


def test_all_snapshots_damaged_but_the_log_reaches_back(store: Store) -> None:
    store.txns(1, 2).snapshot(2).txns(3).damage("snapshot.2")
    assert store.reopen().restored() == (None, [1, 2, 3])


def test_a_fallback_that_would_leave_a_hole_is_rejected(store: Store) -> None:
    store.snapshot(0).txns(1, 2).snapshot(2).txns(3, 4).damage("snapshot.2").reopen()
    (store.directory / "version-2" / "log.1").unlink()
    with pytest.raises(LogDamagedError, match=r"newest good snapshot ends at 0x0: the txns in between"):
        store.restored()


def test_no_snapshot_and_a_log_that_begins_late_is_rejected(store: Store) -> None:
    """ZooKeeper rejects this too, with "No snapshot found, but there are log entries"."""
    store.txns(5)
    with pytest.raises(LogDamagedError, match="there is no good snapshot"):
        store.reopen().restored()


def test_writes_that_only_a_damaged_snapshot_holds_are_not_forgotten(store: Store) -> None:
    """Falling back to the older snapshot would reuse the zxids 4 to 9."""
    store.snapshot(0).txns(1, 2, 3).snapshot(9).damage("snapshot.9").reopen()
    with pytest.raises(StorageError, match=r"writes up to 0x9 are only in it.*move snapshot\.9 away"):
        store.restored()


def test_a_snapshot_newer_than_the_log(store: Store) -> None:
    """Continuing at the end of the log would reuse zxids that the snapshot already contains (ZOOKEEPER-582)."""
    store.snapshot(0).txns(1, 2, 3).snapshot(9)
    assert store.reopen().restored() == (9, [])
    assert store.store.log.last_zxid == 9
    with pytest.raises(AssertionError):
        store.txns(4)
    assert store.txns(10, 11).reopen().restored() == (9, [10, 11])
    assert store.store.log.last_zxid == 11


def test_retention_keeps_three_snapshots_and_the_logs_they_need(store: Store) -> None:
    store.snapshot(0)
    for zxid in range(1, 41):
        store.txns(zxid)
        if zxid % 10 == 0:
            store.snapshot(zxid)
            purge(store.store)
    assert store.names() == ["log.15", "log.1f", "log.b", "snapshot.14", "snapshot.1e", "snapshot.28"]
    assert store.reopen().restored() == (40, [])
    store.damage("snapshot.28").damage("snapshot.1e")
    assert store.reopen().restored() == (20, list(range(21, 41)))


def test_retention_does_not_count_a_torn_snapshot(store: Store) -> None:
    for zxid in (1, 2, 3, 4):
        store.txns(zxid).snapshot(zxid)
    torn = store.directory / "version-2" / "snapshot.3"
    torn.write_bytes(torn.read_bytes()[:-1])
    purge(store.store)
    assert [name for name in store.names() if name.startswith("snapshot")] == [f"snapshot.{z}" for z in (1, 2, 3, 4)]


def test_retention_keeps_the_snapshot_that_the_server_started_from(store: Store) -> None:
    for zxid in (1, 2, 3, 4):
        store.txns(zxid).snapshot(zxid)
    for zxid in (2, 3, 4):
        store.damage(f"snapshot.{zxid}")
    assert store.reopen().restored() == (1, [2, 3, 4])
    assert purge(store.store) == []
    assert store.reopen().restored() == (1, [2, 3, 4])
    store.snapshot(4)  # replaces the damaged snapshot
    for zxid in (5, 6):
        store.txns(zxid).snapshot(zxid)
    purge(store.store)
    assert [name for name in store.names() if name.startswith("snapshot")] == [f"snapshot.{z}" for z in (4, 5, 6)]


def test_a_snapshot_from_a_leader_takes_the_place_of_everything(store: Store) -> None:
    """It even replaces a newer snapshot, which came from a leader that died before a quorum had its history."""
    store.txns(1, 2).snapshot(9).txns(10)
    assert store.install(5).reopen().restored() == (5, [])


@pytest.mark.parametrize("installed", [E2, E1 + 100])
@pytest.mark.parametrize("older_is_kept", [False, True], ids=["alone", "as earlier releases left it"])
def test_a_damaged_snapshot_from_a_leader_has_no_fallback(store: Store, installed: int, older_is_kept: bool) -> None:
    """The log resumes with the first txn of an epoch, so its zxids alone do not reveal the missing txns."""
    store.snapshot(0).install(installed).txns(E2 + 1, E2 + 2)
    if older_is_kept:
        store.snapshot(0)
    store.damage(f"snapshot.{installed:x}").reopen()
    with pytest.raises(StorageError, match=rf"writes up to {installed:#x} are only in it.*empty the data directory"):
        store.restored()


def test_a_member_does_not_start_once_the_snapshot_from_its_leader_is_deleted(store: Store) -> None:
    store.snapshot(0).install(E2).txns(E2 + 1)
    check_history(store.store)
    (store.directory / "version-2" / f"snapshot.{E2:x}").unlink()
    with pytest.raises(StorageError, match="has no snapshot, and its log begins at zxid 0x200000001"):
        check_history(store.reopen().store)


@pytest.mark.parametrize("interrupted", ["purge", "install"])
@pytest.mark.parametrize("kind", ["log", "snapshot"])
def test_a_purge_may_overlap_with_a_snapshot_from_a_leader(
    store: Store, monkeypatch: pytest.MonkeyPatch, interrupted: str, kind: str
) -> None:
    """A purge runs in its own thread. Here one of the two runs just before the other deletes its first file."""
    for zxid in range(1, 7):
        store.txns(zxid).snapshot(zxid)
    actions = {"purge": lambda: purge(store.store), "install": lambda: store.install(E2)}
    first, unlink = actions.pop(interrupted), Path.unlink

    def unlink_late(path: Path, missing_ok: bool = False) -> None:
        if actions and path.name.startswith(kind):
            actions.popitem()[1]()
        unlink(path, missing_ok)

    monkeypatch.setattr(Path, "unlink", unlink_late)
    first()
    assert not actions
    assert store.names() == [f"snapshot.{E2:x}"]


def test_one_server_per_directory(store: Store) -> None:
    with pytest.raises(DirectoryLockedError, match="in use by process"):
        TxnSnapLog.open(store.directory)


def test_a_log_directory_of_its_own(tmp_path: Path) -> None:
    data, logs = tmp_path / "data", tmp_path / "logs"
    store = TxnSnapLog.open(data, logs)
    store.log.append([payload(1)])
    store.begin_snapshot(1, {}, {}, ROOT).write_all()
    with pytest.raises(DirectoryLockedError):
        TxnSnapLog.open(tmp_path / "other", logs)
    store.close()
    assert (logs / "version-2" / "log.1").exists()
    assert (data / "version-2" / "snapshot.1").exists()
    with pytest.raises(StorageError, match=r"holds log.1, a log, which belongs in dataLogDir"):
        TxnSnapLog.open(logs, data)
    TxnSnapLog.open(data, logs).close()  # the failed open released its locks


@pytest.mark.parametrize("name", ["snapshot.fffffffffffffff6", "snapshot.8000000000000000.gz", "log.fffffffffffffff6"])
def test_a_file_with_a_negative_zxid_is_rejected(store: Store, name: str) -> None:
    """ZooKeeper and its clients read a zxid as a signed number."""
    store.txns(1, 2).snapshot(2)
    store.store.close()
    stray = store.directory / "version-2" / name
    stray.write_bytes((store.directory / "version-2" / "snapshot.2").read_bytes())
    with pytest.raises(StorageError, match=rf"{name} cannot be used: .* is negative .* Move the file out"):
        TxnSnapLog.open(store.directory, prealloc_bytes=4096)
    stray.unlink()
    assert store.reopen().restored() == (2, [])


def digests(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in (directory / "version-2").iterdir()}


@pytest.fixture(params=["log.6", "snapshot.5"])
def newer(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """The path of a data directory's newest log or snapshot, changed to format version 3. The other files are valid."""
    Store(tmp_path).txns(1, 2, 3).snapshot(3).txns(4, 5).snapshot(5).txns(6).store.close()
    path = tmp_path / "version-2" / request.param
    data = bytearray(path.read_bytes())
    assert data[4:8] == b"\0\0\0\2"
    data[7] = 3
    path.write_bytes(data)
    return path


def test_a_server_rejects_a_newer_format_and_changes_nothing(newer: Path) -> None:
    before = digests(newer.parent.parent)
    with pytest.raises(NewerFormatError, match=rf"{newer} has the format version 3, .* reads up to version 2\."):
        TxnSnapLog.open(newer.parent.parent, prealloc_bytes=4096).restore()
    assert digests(newer.parent.parent) == before


def test_tools_neither_call_a_newer_format_damaged_nor_truncate_it(
    newer: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    before = digests(newer.parent.parent)
    last = list(doctor.examine(newer.parent.parent))[-1]
    assert (last.level, last.hint) == (doctor.FAIL, "")
    assert "format version 3" in last.text
    assert log_command.run(["truncate", "--after", "1", "--yes", str(newer.parent.parent)]) != 0
    assert "format version 3" in capsys.readouterr().err
    assert digests(newer.parent.parent) == before


def test_the_names_of_the_directories_survive_a_power_cut(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A name is durable once its parent has been synced. A restart syncs the names that a killed server has left."""
    synced = set()
    monkeypatch.setattr(durable_file, "fsync", lambda fd: synced.add(os.fstat(fd).st_ino))
    data, logs = tmp_path / "new" / "data", tmp_path / "logs"
    own = [data, logs, data / "version-2", logs / "version-2"]
    for expected in ([tmp_path, data.parent, *own], own):
        TxnSnapLog.open(data, logs).close()
        assert synced == {directory.stat().st_ino for directory in expected}
        synced.clear()


@pytest.mark.parametrize(("current_epoch", "is_finished"), [(1, True), (2, False), (None, False)])
def test_only_a_snapshot_that_was_being_installed_replaces_the_old_files(
    store: Store, current_epoch: int | None, is_finished: bool
) -> None:
    old_zxid, new_zxid = E1 + 1, E2 + 9
    store.snapshot(0).txns(old_zxid).snapshot(new_zxid).reopen().restored()
    if current_epoch is not None:
        write_epoch(store.store.directory, CURRENT_EPOCH, current_epoch)
    finish_interrupted_snap(store.store)
    names = {path.name for path in store.store.directory.iterdir()}
    assert {"snapshot.0", f"log.{old_zxid:x}"}.isdisjoint(names) == is_finished
    assert store.reopen().restored() == (new_zxid, [])


def test_new_directories_are_private_and_existing_ones_keep_their_mode(tmp_path: Path) -> None:
    (existing := tmp_path / "log").mkdir()
    existing.chmod(0o755)
    TxnSnapLog.open(tmp_path / "data", existing).close()
    modes = {str(path.relative_to(tmp_path)): path.stat().st_mode & 0o777 for path in tmp_path.glob("*/**/")}
    assert modes == {"data": 0o700, "data/version-2": 0o700, "log": 0o755, "log/version-2": 0o700}
