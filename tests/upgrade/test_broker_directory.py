"""The format of a broker's data directory: an older one is migrated once, and a newer one is rejected."""

from pathlib import Path

import pytest

from brokerdemo.broker import migrations
from brokerdemo.broker.main import run
from brokerdemo.broker.migrations import VERSION, migrate
from brokerdemo.broker.settings.startup import StartSettings
from brokerdemo.broker.storage.log_directory import HIGH_WATERMARKS, read_offset, read_offsets
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.kafka.record_batch import Record, build
from coordination.durable_file import replace_file

TOPIC_ID = b"0123456789abcdef"


def contents(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def released(tmp_path: Path) -> Path:
    """Return a data directory of release d5367be, which kept the compaction offsets of all logs in one file."""
    for name in ("a-0", "b-c-1"):
        (tmp_path / name).mkdir()
    (tmp_path / "cleaner-offset-checkpoint").write_text("0\n3\na 0 70\nb-c 1 8\ngone 0 5\n")
    return tmp_path


def test_an_older_directory_is_migrated_once(released: Path) -> None:
    migrate(released)
    assert read_offset(f"{released}/a-0/cleaner-offset-checkpoint") == 70
    assert read_offset(f"{released}/b-c-1/cleaner-offset-checkpoint") == 8
    assert not (released / "cleaner-offset-checkpoint").exists()
    assert (released / "meta.properties").read_text().startswith(f"version={VERSION}\n")
    after = contents(released)
    migrate(released)
    assert contents(released) == after


@pytest.mark.parametrize("writes", range(5))
def test_a_kill_in_a_migration_loses_nothing(writes: int, released: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    left = iter(range(writes))

    def write_until_killed(*words: object, **named: object) -> None:
        if next(left, None) is None:
            raise KeyboardInterrupt
        replace_file(*words, **named)

    with monkeypatch.context() as patch:
        patch.setattr(migrations, "replace_file", write_until_killed)
        with pytest.raises(KeyboardInterrupt):
            migrate(released)
    migrate(released)
    assert read_offset(f"{released}/a-0/cleaner-offset-checkpoint") == 70
    assert read_offset(f"{released}/b-c-1/cleaner-offset-checkpoint") == 8


def test_a_broker_rejects_a_newer_directory_and_changes_nothing(
    released: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (released / "meta.properties").write_text(f"version={VERSION + 1}\n")
    before = contents(released)
    assert run(StartSettings(broker_id=1, connect="127.0.0.1:1", data_dir=str(released))) == 7
    said = capsys.readouterr().err
    assert (
        f"meta.properties has the format version {VERSION + 1}, and this release reads up to version {VERSION}." in said
    )
    after = contents(released)
    del after[".lock"]
    assert after == before


@pytest.mark.parametrize(("stored_start", "start"), [(4, 4), (0, 3), (9, 3)])
def test_a_log_of_version_1_keeps_its_offsets_and_is_not_taken_for_damaged(stored_start, start, tmp_path: Path) -> None:
    """Version 1 had no checksums, and its log start offset could lie outside the log."""
    about = (tmp_path, "t", 0, TOPIC_ID, LogSettings())
    log = PartitionLog.open(*about)
    log.restart_at(3)
    for _ in range(3):
        log.append_as_leader(memoryview(build([Record(b"value")])), 0)
    log.close()
    for path in (*(tmp_path / "t-0").glob("*.summary"), Path(log.files.summary_path)):
        path.unlink()
    Path(log.files.start_path).write_text(f"0\n1\n{stored_start:020}\n")
    Path(log.files.recovery_point_path).write_text("0\n1\n5\n")
    (tmp_path / HIGH_WATERMARKS).write_text("0\n1\nt 0 5\n")
    (tmp_path / "meta.properties").write_text("version=1\nbroker.id=7\n")
    migrate(tmp_path)
    log = PartitionLog.open(*about)
    assert (log.log_start_offset, log.flushed_offset, log.log_end_offset) == (start, 5, 6)
    assert (log.damaged_segments, log.facts.rebuilt) == ([], [])
    assert read_offsets(f"{tmp_path}/{HIGH_WATERMARKS}") == {("t", 0, b""): 5}
    assert migrations.stored_broker_id(tmp_path) == 7


def test_no_flipped_bit_makes_a_directory_pass_for_a_newer_or_a_foreign_one(tmp_path: Path) -> None:
    migrate(tmp_path)
    migrations.store_ids(tmp_path, "cluster", 1)
    path = tmp_path / "meta.properties"
    intact = path.read_bytes()
    for bit in range(8 * len(intact)):
        path.write_bytes((int.from_bytes(intact) ^ 1 << bit).to_bytes(len(intact)))
        migrate(tmp_path)
        assert (migrations.stored_cluster_id(tmp_path), migrations.stored_broker_id(tmp_path)) == ("", None)
