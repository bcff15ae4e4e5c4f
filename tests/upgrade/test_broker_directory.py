"""The format of a broker's data directory: an older one is migrated once, and a newer one is rejected."""

from pathlib import Path

import pytest

from brokerdemo.broker import migrations
from brokerdemo.broker.main import run
from brokerdemo.broker.migrations import VERSION, migrate
from brokerdemo.broker.settings.startup import StartSettings
from brokerdemo.broker.storage.log_directory import read_offset
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.kafka.record_batch import MAGIC_AT, Record, build
from coordination.durable_file import replace_file
from coordination.storage.errors import NewerFormatError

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
    assert (released / "meta.properties").read_text() == f"version={VERSION}\n"
    after = contents(released)
    migrate(released)
    assert contents(released) == after


@pytest.mark.parametrize("writes", [0, 1, 2])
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


@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("leader-epoch-checkpoint", lambda data: data.replace(b"0\n", b"1\n", 1)),
        ("partition.metadata", lambda data: data.replace(b"version: 0", b"version: 1")),
        ("00000000000000000000.txnindex", lambda data: b"\0\1" + bytes(40)),
        ("00000000000000000000.log", lambda data: data[:MAGIC_AT] + b"\3" + data[MAGIC_AT + 1 :]),
    ],
)
def test_a_log_with_a_file_of_a_newer_version_stays_as_it_is(name, change, tmp_path: Path) -> None:
    about = (tmp_path, "t", 0, TOPIC_ID, LogSettings())
    log = PartitionLog.open(*about)
    log.append_as_leader(memoryview(build([Record(b"value")])), 0)
    log.close()
    path = tmp_path / "t-0" / name
    path.write_bytes(change(path.read_bytes() if path.exists() else b""))
    before = contents(tmp_path)
    with pytest.raises(NewerFormatError, match=rf"{name} has the format version"):
        PartitionLog.open(*about)
    assert contents(tmp_path) == before
