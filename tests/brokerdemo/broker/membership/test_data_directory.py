"""When a broker can prove that it has lost no data, and which cluster may use its data directory."""

import errno
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from unittest.mock import patch
from uuid import uuid4

import pytest
import trio

import coordination
from brokerdemo.broker import migrations, znodes
from brokerdemo.broker.membership import data_directory
from brokerdemo.broker.membership.data_directory import (
    LAST_RUN_FILE,
    Continuity,
    DataDirectory,
    ForeignDirectoryError,
    simulate_power_cut,
)
from brokerdemo.broker.storage.log_directory import HIGH_WATERMARKS, remove_discarded, write_offsets
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.storage.power_cuts import sync_files
from brokerdemo.kafka.record_batch import Record, build
from coordination.faults import disk
from tests.brokerdemo.broker.conftest import Cluster
from tests.brokerdemo.broker.storage.log_operations import append, values
from tests.tables import case, cases

TOPIC_ID = b"x" * 16
FIRST_EPOCH = 7


async def start(zk: coordination.Client, path: Path, broker_id: int = 1) -> tuple[DataDirectory, bool]:
    """Join as a starting broker does. Return the directory, and whether it is intact since the first start."""
    directory, continuity = await register(zk, path, broker_id)
    return directory, continuity.intact_since == FIRST_EPOCH


async def register(zk: coordination.Client, path: Path, broker_id: int = 1) -> tuple[DataDirectory, Continuity]:
    await trio.Path(path).mkdir(exist_ok=True)
    migrations.migrate(path)
    directory = DataDirectory(path, broker_id, uuid4().hex)
    await directory.join(zk)
    is_first = await zk.exists(znodes.data_directory_path(broker_id)) is None
    continuity = await directory.continuity(zk)
    worker = znodes.Worker("", 0, "", "", "", **continuity._asdict())
    await directory.claim(zk, worker, FIRST_EPOCH if is_first else 99)
    return directory, continuity


def commit_record(path: Path) -> None:
    log = PartitionLog.open(path, "t", 0, TOPIC_ID, LogSettings())
    log.append_as_leader(memoryview(build([Record(b"value")])), 0)
    log.close()
    write_offsets(str(path / HIGH_WATERMARKS), {("t", 0, TOPIC_ID): log.log_end_offset})


def replace_by_copy(path: Path) -> None:
    shutil.copytree(path.rename(path.with_name("original")), path)


def contents(path: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in path.rglob("*") if file.is_file()}


@cases(
    case("nothing", happen=lambda path: None, is_intact_if_killed=True, is_intact_if_clean=True),
    case("power cut", happen=simulate_power_cut, is_intact_if_clean=True),
    case("copied", happen=replace_by_copy, is_intact_if_clean=True),
    case("emptied", happen=shutil.rmtree),
    case("log deleted", happen=lambda path: shutil.rmtree(path / "t-0")),
    case("log cut", happen=lambda path: next(path.glob("t-0/*.log")).write_bytes(b"")),
    case("proof damaged", happen=lambda path: (path / LAST_RUN_FILE).write_bytes(bytes(9))),
    is_intact_if_killed=False,
    is_intact_if_clean=False,
)
@pytest.mark.parametrize("is_clean", [False, True], ids=["killed", "stopped"])
async def test_whether_a_directory_is_proven_intact(
    happen: Callable[[Path], object],
    is_intact_if_killed: bool,
    is_intact_if_clean: bool,
    is_clean: bool,
    cluster: Cluster,
    tmp_path: Path,
) -> None:
    is_intact = is_intact_if_clean if is_clean else is_intact_if_killed
    path = tmp_path / "data"
    directory, _ = await start(cluster.zk, path)
    commit_record(path)
    if is_clean:
        directory.close()
    happen(path)
    for _ in range(2):  # another restart neither forgets a loss nor invents one
        assert (await start(cluster.zk, path))[1] == is_intact


@pytest.mark.parametrize("has_backup", [False, True], ids=["deleted", "restored"])
async def test_a_log_that_has_lost_records_after_its_checkpoint_is_not_intact(has_backup, cluster, tmp_path) -> None:
    path, backup = tmp_path / "data", tmp_path / "backup"
    await start(cluster.zk, path)
    commit_record(path)
    shutil.copytree(path / "t-0", backup)
    commit_record(path)
    (path / HIGH_WATERMARKS).unlink()  # it is written only every few seconds
    shutil.rmtree(path / "t-0")
    if has_backup:
        backup.rename(path / "t-0")
    directory, is_intact = await start(cluster.zk, path)
    assert (is_intact, directory.possible_loss) == (False, "the last records of t/0 are missing")
    assert (path / "log-summaries/t-0").exists() == has_backup


async def test_after_a_power_cut_exactly_the_logs_with_files_have_summaries(cluster: Cluster, tmp_path: Path) -> None:
    await start(cluster.zk, tmp_path)
    commit_record(tmp_path)
    (await start(cluster.zk, tmp_path))[0].close()
    await start(cluster.zk, tmp_path)
    simulate_power_cut(tmp_path)
    (tmp_path / HIGH_WATERMARKS).write_bytes(b"")
    (tmp_path / "u-0").mkdir()
    shutil.copy(tmp_path / "log-summaries/t-0", tmp_path / "log-summaries/u-0")
    await start(cluster.zk, tmp_path)
    assert [path.name for path in contents(tmp_path / "log-summaries")] == ["t-0"]


async def test_a_kill_ends_the_series_of_clean_stops_and_a_new_session_does_not(
    cluster: Cluster, tmp_path: Path
) -> None:
    (await register(cluster.zk, tmp_path))[0].close()
    killed, continuity = await register(cluster.zk, tmp_path)
    assert continuity == await killed.continuity(cluster.zk) == Continuity(FIRST_EPOCH, FIRST_EPOCH)
    stopped, continuity = await register(cluster.zk, tmp_path)
    assert continuity == Continuity(FIRST_EPOCH, znodes.THIS_REGISTRATION)
    stopped.close()
    assert (await register(cluster.zk, tmp_path))[1] == Continuity(FIRST_EPOCH, 99)


async def test_a_reboot_needs_a_clean_stop(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (await start(cluster.zk, tmp_path))[0].close()
    monkeypatch.setattr(data_directory, "boot_id", lambda: "second boot")
    assert (await start(cluster.zk, tmp_path))[1]
    monkeypatch.setattr(data_directory, "boot_id", lambda: "third boot")
    assert not (await start(cluster.zk, tmp_path))[1]


async def test_records_that_a_failed_sync_dropped_are_noticed(cluster: Cluster, tmp_path: Path) -> None:
    directory, _ = await start(cluster.zk, tmp_path)
    commit_record(tmp_path)
    with patch("os.fsync", side_effect=OSError(errno.EIO, "I/O error")), pytest.raises(OSError, match="I/O error"):
        directory.close()
    segment = tmp_path / "t-0" / f"{0:020d}.log"
    segment.write_bytes(segment.read_bytes()[:-5] + bytes(5))  # the kernel has dropped the page with the value
    assert not (await start(cluster.zk, tmp_path))[1]
    assert PartitionLog.open(tmp_path, "t", 0, TOPIC_ID, LogSettings()).log_end_offset == 0


@pytest.mark.parametrize("segment_bytes", [15_000, 100_000])
async def test_a_failed_sync_leaves_no_hole_before_later_synced_records(
    segment_bytes: int, cluster: Cluster, tmp_path: Path
) -> None:
    """Linux keeps the pages that it failed to write in its cache, but marks them clean, so later syncs skip them."""
    first, unwritten, last = b"a" * 10_000, b"b" * 10_000, b"c" * 10_000

    def open_log() -> PartitionLog:
        return PartitionLog.open(tmp_path, "t", 0, TOPIC_ID, LogSettings(segment_bytes=segment_bytes))

    def append_and_sync(value: bytes) -> None:
        log = open_log()
        append(log, value)
        flush = log.begin_flush()
        with data_directory.syncing(tmp_path):
            sync_files(flush.paths)
        log.finish_flush(flush)

    await start(cluster.zk, tmp_path)
    append_and_sync(first)
    with patch("os.fsync", side_effect=OSError(errno.EIO, "I/O error")), pytest.raises(OSError, match="I/O error"):
        append_and_sync(unwritten)
    with patch("os.pwrite", wraps=os.pwrite) as pwrite:
        await start(cluster.zk, tmp_path)
    written_again = b"".join(call.args[1] for call in pwrite.call_args_list)
    append_and_sync(last)
    simulate_power_cut(tmp_path)
    if unwritten not in written_again:
        for segment in (tmp_path / "t-0").glob("*.log"):
            segment.write_bytes(segment.read_bytes().replace(unwritten, bytes(len(unwritten))))
    await start(cluster.zk, tmp_path)
    assert values(open_log()) == [first, unwritten, last]
    assert first not in written_again


async def test_a_disk_error_before_the_sync_loses_nothing(cluster: Cluster, tmp_path: Path) -> None:
    directory, _ = await start(cluster.zk, tmp_path)
    commit_record(tmp_path)
    with patch.object(disk, "_current_fault", {"kind": "full"}), pytest.raises(OSError, match="No space left"):
        directory.close()
    assert (await start(cluster.zk, tmp_path))[1]


async def test_a_backup_proves_nothing(cluster: Cluster, tmp_path: Path) -> None:
    (await start(cluster.zk, tmp_path / "1"))[0].close()
    shutil.copytree(tmp_path / "1", tmp_path / "backup")
    (await start(cluster.zk, tmp_path / "1"))[0].close()
    assert not (await start(cluster.zk, tmp_path / "backup"))[1]


@pytest.mark.parametrize("has_id", [True, False], ids=["this release", "earlier release"])
async def test_the_directory_of_another_broker_is_refused_and_unchanged(
    has_id: bool, cluster: Cluster, tmp_path: Path
) -> None:
    directory, _ = await start(cluster.zk, tmp_path, 5)
    commit_record(tmp_path)
    directory.close()
    if not has_id:
        cluster_id = migrations.stored_cluster_id(tmp_path)
        (tmp_path / migrations.VERSION_FILE).write_text(f"version=1\ncluster.id={cluster_id}\n")
        migrations.migrate(tmp_path)
    before = contents(tmp_path)
    with pytest.raises(ForeignDirectoryError, match="belongs to broker 5"):
        await start(cluster.zk, tmp_path, 6)
    assert contents(tmp_path) == before
    assert (await start(cluster.zk, tmp_path, 5))[1]
    assert migrations.stored_broker_id(tmp_path) == 5


async def test_the_files_of_a_user_survive_a_repair_and_the_deletion_of_a_log(cluster: Cluster, tmp_path: Path) -> None:
    in_log = ("notes.txt", "2024.log", "data.cleaned", "a.swap", "book.index", f"{0:020d}.log.bak", "my-checkpoint")
    names = ["do-not-delete/thesis.txt", "list-to-delete", "photos-2024/1.log", *(f"t-0/{name}" for name in in_log)]
    names += ["log-summaries/t-0.bak1", "log-summaries/old-2026/notes.txt"]
    for path in (tmp_path / name for name in names):
        path.parent.mkdir(exist_ok=True)
        path.write_text("mine")
    (tmp_path / "empty-1").mkdir()
    mine = contents(tmp_path)

    await start(cluster.zk, tmp_path)
    commit_record(tmp_path)
    (await start(cluster.zk, tmp_path))[0].close()
    await start(cluster.zk, tmp_path)
    simulate_power_cut(tmp_path)
    await start(cluster.zk, tmp_path)
    log = PartitionLog.open(tmp_path, "t", 0, TOPIC_ID, LogSettings())
    assert values(log) == [b"value"]
    log.delete()
    assert remove_discarded(tmp_path) == 1

    own = (HIGH_WATERMARKS, LAST_RUN_FILE, migrations.VERSION_FILE)
    assert {path: content for path, content in contents(tmp_path).items() if path.name not in own} == mine
    assert (tmp_path / "empty-1").is_dir()


def test_the_directory_of_a_log_is_private(tmp_path: Path) -> None:
    commit_record(tmp_path)
    assert (tmp_path / "t-0").stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("has_id", [True, False], ids=["this release", "earlier release"])
async def test_records_of_another_cluster_are_refused_and_unchanged(
    has_id: bool, cluster: Cluster, tmp_path: Path
) -> None:
    migrations.migrate(tmp_path)
    commit_record(tmp_path)
    if has_id:
        migrations.store_ids(tmp_path, "another", 1)
    before = contents(tmp_path)
    with pytest.raises(ForeignDirectoryError, match="records of another cluster"):
        await start(cluster.zk, tmp_path)
    assert await cluster.zk.children("/") == []
    await migrations.make_parents(cluster.zk)  # a broker without records has founded the new cluster
    refused = cluster.start(1, data_dir=str(tmp_path))
    await refused.ended.wait()
    assert refused.code == 4
    assert contents(tmp_path) == before


async def test_data_of_an_earlier_release_gets_the_id_that_its_clients_know(cluster: Cluster, tmp_path: Path) -> None:
    await cluster.zk.create(znodes.topic_path("t"), makepath=True)
    known_to_clients = await migrations.read_cluster_id(cluster.zk)
    commit_record(tmp_path)
    await start(cluster.zk, tmp_path)
    assert (migrations.stored_cluster_id(tmp_path), migrations.stored_broker_id(tmp_path)) == (known_to_clients, 1)
    assert znodes.ClusterId.decode((await cluster.zk.get(znodes.CLUSTER_ID))[0]).id == known_to_clients
    simulate_power_cut(tmp_path)
    assert PartitionLog.open(tmp_path, "t", 0, TOPIC_ID, LogSettings()).log_end_offset == 1, "old records are synced"
