"""A log with any damaged file serves nothing wrong, keeps its offsets, and is repaired from other replicas."""

import os
import random
import shutil
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from brokerdemo.broker.core.replication.partition import Partition, ReplicationSettings
from brokerdemo.broker.metadata.metadata_cache import MetadataCache
from brokerdemo.broker.replication.log_cleaner import Cleaner
from brokerdemo.broker.replication.log_repair import LogRepair, TryAgain
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.serving.repair_fetch import repair_response
from brokerdemo.broker.storage.log_file import LogSlice
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.storage.power_cuts import repair_log
from brokerdemo.broker.storage.segment import DamagedLogError, Segment, finish
from brokerdemo.broker.znodes import ReplicaAssignment
from brokerdemo.kafka.record_batch import HEADER_BYTES, Record, TxnMarker, batches, build, read_header, records
from tests.brokerdemo.broker.storage.file_damage import DAMAGES

from .local_replica import sync_without_thread  # noqa: F401

TOPIC_ID = b"x" * 16
PLAIN = LogSettings(segment_bytes=2500, retention_ms=1000)
COMPACTED = replace(PLAIN, compact=True, delete_retention_ms=0)
NOW_MS = 10_000


@pytest.fixture(autouse=True)
def small_logs_without_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("brokerdemo.broker.storage.segment.INDEX_INTERVAL_BYTES", 300)
    monkeypatch.setattr("brokerdemo.broker.storage.partition_log._UNSAVED_BATCHES_MAX", 7)
    monkeypatch.setattr("os.fsync", lambda _: None)


class Node:
    """One broker's replica of t/0."""

    def __init__(self, directory: Path, settings: LogSettings = PLAIN, partition: int = 0) -> None:
        self.directory, self.settings, self.partition = directory, settings, partition
        self.open()

    def open(self) -> None:
        self.log = PartitionLog.open(self.directory, "t", self.partition, TOPIC_ID, self.settings)

    def copy(self, name: str) -> Node:
        shutil.rmtree(self.directory.with_name(name), ignore_errors=True)
        return Node(shutil.copytree(self.directory, self.directory.with_name(name)), self.settings)

    @property
    def files(self) -> list[Path]:
        paths = [*sorted(Path(self.log.directory).iterdir()), Path(self.log.files.summary_path)]
        return [path for path in paths if path.stat().st_size]

    @property
    def replica(self) -> Replica:
        end = self.log.log_end_offset
        partition = Partition(0, ReplicationSettings(1, 1000), end, end, assignment=ReplicaAssignment((0, 1, 2)))
        return Replica("t", TOPIC_ID, 0, partition, self.log)

    def respond(self, request):
        apis = SimpleNamespace(
            live=SimpleNamespace(present=SimpleNamespace(get=lambda _: 700)),
            metadata=SimpleNamespace(names={TOPIC_ID: "t"}),
            replica_manager=SimpleNamespace(replicas={("t", 0): self.replica}),
        )
        response = repair_response(apis, request)
        data = response.responses[0].partitions[0]
        data.records = data.records.read_bytes() if isinstance(data.records, LogSlice) else b""
        finish(self.log.inspect())
        return response

    def check(self) -> list[range]:
        finish(self.log.verify())
        finish(self.log.inspect())
        return self.log.missing_offsets

    async def repair(self, *peers: Node, gives_up: list[range] | None = None) -> list[range]:
        async def ask(broker: int, request):
            return peers[broker - 1].respond(request)

        metadata = MetadataCache()
        metadata.brokers = dict.fromkeys(range(len(peers) + 1))
        manager = SimpleNamespace(broker_id=0, metadata=metadata)
        for _ in range(5):
            self.check()
            with suppress(TryAgain):
                return await LogRepair(manager, self.replica, ask).run(gives_up=gives_up or [])
        raise AssertionError("the repair does not end")

    def stored(self) -> dict[int, bytes]:
        """Return the batches that a reader gets, by offset. The reader skips an offset that is damaged."""
        found, offset = {}, self.log.log_start_offset
        while offset < self.log.log_end_offset:
            try:
                part = self.log.read(offset, 600, self.log.log_end_offset)
            except DamagedLogError as damage:
                finish(self.log.inspect())
                offset = self.log.hole_end(damage.offset) or offset
                continue
            for header, batch in batches(part.read_bytes()):
                found[header.base_offset], offset = bytes(batch), header.last_offset + 1
        return found

    def state(self) -> tuple:
        """Return all that a client or another replica can learn from the log."""
        log, end = self.log, self.log.log_end_offset
        by_time = [log.offset_for_timestamp(NOW_MS + later_ms, end) for later_ms in range(0, 130, 9)]
        stored, transactions = self.stored(), log.aborted_transactions(log.log_start_offset, end)
        in_transaction = [offset for offset, batch in stored.items() if read_header(batch).producer_id == 2]
        aborted = [at for at in in_transaction if any(first <= at < last for _, first, last, _ in transactions)]
        sequence = log.producers.last_sequence(1, 0)
        offsets = log.log_start_offset, log.last_stable_offset(end), end
        return offsets, stored, log.leader_epochs.entries, aborted, sequence, by_time, log.latest_timestamp(end)

    def damage(self, offset: int) -> None:
        """Flip a bit in the records of the batch at `offset`."""
        part = self.log.find(offset, 1, self.log.log_end_offset)
        with open(part.segment.path, "r+b") as file:
            file.seek(part.position + HEADER_BYTES + 5)
            file.write(b"\xff")


def filled(directory: Path, settings: LogSettings = PLAIN, partition: int = 0) -> Node:
    """Return a log with several segments and epochs, aborted transactions, deleted records and unsaved batches."""
    node = Node(directory / "original", settings, partition)
    log, now_ms = node.log, NOW_MS + partition
    for number in range(120):
        epoch, value = number // 25, None if number % 17 == 0 else b"%d" % number * 9
        made = [Record(value, b"key %d" % (number if number % 3 else number % 9), now_ms + number)] * 2
        if number % 10 == 3:
            log.append_as_coordinator(
                memoryview(build(made, producer_id=2, producer_epoch=0, is_transactional=True)), epoch
            )
        elif number % 10 == 6:
            log.append_marker(2, 0, TxnMarker(number % 20 == 16, 0), now_ms + number, epoch)
        else:
            sequence = max(-1, log.producers.last_sequence(1, 0)) + 1
            log.append_as_leader(
                memoryview(build(made, producer_id=1, producer_epoch=0, base_sequence=sequence)), epoch
            )
    log.delete_records(41)
    log.finish_flush(log.begin_flush())
    if settings.compact:
        compact(log)
    return node


def compact(log: PartitionLog) -> None:
    for _ in Cleaner(log, log.log_end_offset, NOW_MS).run():
        pass


def one_of_each_kind(files: list[Path], rng: random.Random) -> list[Path]:
    """Return the first and the last segment, and a random file of each kind."""
    segments = [path for path in files if path.suffix == ".log"]
    by_kind = {path.suffix or path.name: path for path in rng.sample(files, len(files))}
    return [segments[0], segments[-1], *by_kind.values()]


def values(node: Node) -> dict[bytes, bytes]:
    latest = {record.key: record.value for batch in node.stored().values() for record in records(batch)}
    return {key: value for key, value in latest.items() if value is not None and key.startswith(b"key")}


@pytest.mark.long_except(10)
@pytest.mark.parametrize("settings", [PLAIN, COMPACTED], ids=["plain", "compacted"])
@pytest.mark.parametrize("when", ["running", "killed", "closed"])
@pytest.mark.parametrize("damage", DAMAGES)
async def test_any_damaged_file_is_repaired_and_does_no_harm(damage, when, settings, tmp_path: Path) -> None:
    original, rng = filled(tmp_path, settings), random.Random(f"{damage.__name__} {when}")
    if when == "closed":
        original.log.close()
    whole = original.copy("whole")
    expected = whole.state()
    for path in one_of_each_kind(original.files, rng):
        node = original.copy("damaged")
        damage(node.directory / path.relative_to(original.directory), rng)
        if when != "running":
            node.open()
        with suppress(DamagedLogError):
            assert node.log.delete_old_segments(NOW_MS + 500, node.log.log_end_offset) == 0, path.name
        assert node.stored().items() <= expected[1].items(), path.name
        assert (node.log.log_start_offset, node.log.log_end_offset) == expected[0][::2], path.name
        assert await node.repair(whole) == []
        assert node.state() == expected, path.name
        node.open()
        assert (node.check(), node.log.facts.rebuilt, node.state()) == ([], [], expected), path.name


@pytest.mark.parametrize("settings", [PLAIN, COMPACTED], ids=["plain", "compacted"])
def test_no_flipped_bit_of_a_header_is_served(settings: LogSettings, tmp_path: Path) -> None:
    """The CRC covers neither the offset, the length nor the leader epoch."""
    original = filled(tmp_path, settings)
    expected = original.stored()
    part = original.log.find(90, 1, 200)
    intact = Path(part.segment.path).read_bytes()
    for bit in range(8 * 21):
        damaged = bytearray(intact)
        damaged[part.position + bit // 8] ^= 1 << bit % 8
        Path(part.segment.path).write_bytes(damaged)
        original.open()
        stored = original.stored()
        assert stored.items() < expected.items()
        assert len(stored) == len(expected) - 1, "the batches around it stay readable"


@pytest.mark.parametrize("settings", [PLAIN, COMPACTED], ids=["plain", "compacted"])
@pytest.mark.parametrize("deleted", [slice(0, 1), slice(1, 3), slice(-1, None), slice(None)])
async def test_segments_that_are_deleted_with_all_their_files_are_copied_again(deleted, settings, tmp_path) -> None:
    whole = filled(tmp_path, settings)
    node = whole.copy("damaged")
    stems = [path.stem for path in node.files if path.suffix == ".log"][deleted]
    for path in node.files:
        if path.stem in stems:
            path.unlink()
    node.open()
    assert node.check()
    assert await node.repair(whole) == []
    node.open()
    assert node.state() == whole.state()


def test_a_cut_in_the_first_records_of_a_compacted_log_is_no_gap(tmp_path: Path) -> None:
    node = Node(tmp_path, COMPACTED)
    for _ in range(3):
        node.log.append_as_leader(memoryview(build([Record(b"value", b"key")])), 0)
    os.truncate(node.files[0], node.log.size_bytes // 3)
    node.open()
    assert node.check() == [range(1, 3)]


def test_a_damaged_offset_in_the_first_records_of_a_compacted_log_is_no_gap(tmp_path: Path) -> None:
    node = Node(tmp_path, COMPACTED)
    for _ in range(5):
        node.log.append_as_leader(memoryview(build([Record(b"value", b"key")])), 0)
    with open(node.files[0], "r+b") as file:
        file.seek(node.log.find(2, 1, 5).position + 6)
        file.write(b"\x04")
    node.open()
    assert (node.check(), node.log.log_end_offset) == ([range(2, 3)], 5)


def test_a_gap_that_only_the_recovery_has_seen_is_no_hole_after_the_next_kill(tmp_path: Path) -> None:
    node = Node(tmp_path, COMPACTED)
    node.log.append_as_follower(memoryview(build([Record(b"v")], leader_epoch=0)))
    node.log.mark_compacted()
    with open(node.files[0], "ab") as file:  # the kill came just after this write
        file.write(build([Record(b"v")], base_offset=7, leader_epoch=0))
    for _ in range(2):
        node.open()
        assert (node.check(), node.log.log_end_offset) == ([], 8)


def test_a_gap_that_a_full_disk_has_left_unrecorded_is_no_hole(tmp_path: Path, monkeypatch) -> None:
    def fail(*_arguments: object) -> None:
        raise OSError("the disk is full")

    node = Node(tmp_path, COMPACTED)
    monkeypatch.setattr(Segment, "write_indexes", fail)
    for offset in (0, 5, 6):
        node.log.append_as_follower(memoryview(build([Record(b"v")], base_offset=offset, leader_epoch=0)))
    monkeypatch.undo()
    node.open()
    assert (node.check(), node.log.log_end_offset) == ([], 7)


async def test_a_log_without_summaries_keeps_its_synced_records_after_a_damaged_one(tmp_path: Path) -> None:
    """Earlier releases wrote no summaries."""
    whole = filled(tmp_path)
    node = whole.copy("damaged")
    node.damage(220)
    for path in node.files:
        if path.suffix == ".summary" or path == Path(node.log.files.summary_path):
            path.unlink()
    node.open()
    assert len(node.stored()) == len(whole.stored()) - 1
    assert await node.repair(whole) == []
    assert node.state() == whole.state()


def test_a_read_leaves_the_indexes_of_a_large_segment_to_the_inspection(tmp_path: Path, monkeypatch) -> None:
    node = filled(tmp_path)
    expected = node.stored()
    monkeypatch.setattr("brokerdemo.broker.storage.segment._REBUILT_AT_ONCE_BYTES", 100)
    node.open()
    min(path for path in node.files if path.suffix == ".index").unlink()
    with pytest.raises(DamagedLogError):
        node.log.read(41, 100, 200)
    assert (node.check(), node.stored()) == ([], expected)


async def test_a_directory_that_is_deleted_under_an_open_log_is_written_again(tmp_path: Path) -> None:
    whole = filled(tmp_path)
    node = whole.copy("damaged")
    shutil.rmtree(node.log.directory)
    for each in (node, whole):
        each.log.append_as_leader(memoryview(build([Record(b"later")])), 4)
    assert await node.repair(whole) == []
    node.open()
    assert node.state() == whole.state()


async def test_a_repair_creates_a_directory_whose_deletion_only_a_read_has_noticed(tmp_path: Path, monkeypatch) -> None:
    whole = filled(tmp_path)
    node = whole.copy("damaged")
    shutil.rmtree(node.log.directory)
    node.stored()
    monkeypatch.setattr(node, "check", lambda: None)
    assert await node.repair(whole) == []
    assert node.stored() == whole.stored()


@pytest.mark.parametrize("when", ["running", "killed"])
@pytest.mark.parametrize("pattern", ["*.log", "0*", "*-checkpoint", "*"])
async def test_the_files_of_another_log_with_the_same_offsets_are_not_served(pattern, when, tmp_path: Path) -> None:
    whole, twin = filled(tmp_path), filled(tmp_path / "twin", partition=1)
    twin.log.delete_records(61)
    node, expected = whole.copy("damaged"), whole.state()
    if when == "running":
        node.stored()
    for path in (path for path in twin.files[:-1] if path.match(pattern)):
        shutil.copy(path, node.log.directory)
    if when == "killed":
        node.open()
    assert node.stored().items() <= expected[1].items()
    assert await node.repair(whole) == []
    node.open()
    assert (node.check(), node.state()) == ([], expected)


@pytest.mark.parametrize("content", ["none", "another log's"])
@pytest.mark.parametrize("offset", [101, 102, 226, 9999], ids=["in a batch", "between two", "in the last", "beyond"])
def test_a_stray_segment_is_set_aside(offset: int, content: str, tmp_path: Path) -> None:
    node = filled(tmp_path)
    expected, stray = node.state(), Path(node.log.directory, f"{offset:020}.log")
    data = b"" if content == "none" else build([Record(b"stray")], base_offset=offset, leader_epoch=2)
    stray.write_bytes(data)
    node.open()
    assert (node.check(), node.log.facts.rebuilt, node.state()) == ([], [stray.name], expected)
    assert stray.with_suffix(".log.stray").read_bytes() == data


async def test_a_batch_that_crosses_the_end_of_a_hole_is_no_gap(tmp_path: Path) -> None:
    whole = filled(tmp_path)
    node = whole.copy("damaged")
    node.log.files.delete_summary()  # without it, a stray segment is not recognised
    inside = next(offset for offset in whole.stored() if offset > 100) + 1
    Segment(node.log.directory, inside).create()
    node.open()
    assert await node.repair(whole) == node.log.missing_offsets != []
    assert not node.log.was_compacted


async def test_an_older_backup_of_the_directory_does_not_shorten_the_log(tmp_path: Path) -> None:
    whole = filled(tmp_path)
    backup = shutil.copytree(whole.log.directory, tmp_path / "backup")
    for _ in range(60):
        whole.log.append_as_leader(memoryview(build([Record(b"later")])), 5)
    node = whole.copy("damaged")
    shutil.rmtree(node.log.directory)
    shutil.copytree(backup, node.log.directory)
    node.open()
    assert node.check() == [range(228, 288)]
    assert await node.repair(whole) == []
    assert node.state() == whole.state()


async def test_replicas_that_are_all_damaged_in_different_places_repair_each_other(tmp_path: Path) -> None:
    whole = filled(tmp_path)
    first, second = whole.copy("first"), whole.copy("second")
    first.damage(100)
    second.damage(102)
    assert await first.repair(second) == await second.repair(first) == []
    assert first.state() == second.state() == whole.state()


@pytest.mark.parametrize("offset", [100, 227], ids=["middle", "end"])
async def test_records_that_no_replica_has_stay_on_disk_until_they_are_given_up(offset: int, tmp_path: Path) -> None:
    node = filled(tmp_path)
    expected = node.stored()
    base = max(each for each in expected if each <= offset)
    node.damage(offset)
    peer = node.copy("peer")
    segments = {path: path.read_bytes() for path in node.files if path.suffix == ".log"}
    (lost,) = await node.repair(peer)
    assert lost.start == base
    node.open()
    assert node.check() == [lost]
    assert node.log.delete_old_segments(2 * NOW_MS, 228) == 0
    assert {path: path.read_bytes() for path in segments} == segments
    del expected[base]
    assert node.stored() == expected

    assert await node.repair(peer, gives_up=[lost]) == []
    assert await peer.repair(node) == []
    for each in (node, peer):
        each.open()
        stored = each.stored()
        assert list(records(stored.pop(lost[-1]))) == []
        assert (each.check(), stored) == ([], expected)


async def test_the_batches_of_another_history_are_not_copied(tmp_path: Path) -> None:
    node = filled(tmp_path)
    diverged = node.copy("diverged")
    diverged.log.truncate_to(200)
    for _ in range(40):
        diverged.log.append_as_leader(memoryview(build([Record(b"other")])), 9)
    node.damage(210)
    assert await node.repair(diverged) == node.log.missing_offsets != []


async def test_a_repair_from_a_log_that_is_compacted_further_brings_back_no_deleted_key(tmp_path: Path) -> None:
    node = Node(tmp_path / "node", replace(COMPACTED, segment_bytes=100))
    for key, value in [(b"key", b"old"), (b"key 2", b"v"), (b"key", None), (b"key 3", b"v"), (b"key 4", b"v")]:
        node.log.append_as_leader(memoryview(build([Record(value, key)])), 0)
    peer = node.copy("peer")
    for _ in range(2):
        compact(peer.log)
    node.damage(2)
    assert await node.repair(peer) == []
    assert values(node).keys() == {b"key 2", b"key 3", b"key 4"}


async def test_a_repair_from_a_log_that_is_compacted_less_brings_back_no_deleted_key(tmp_path: Path) -> None:
    peer = Node(tmp_path / "peer", replace(COMPACTED, segment_bytes=100))
    for key, value in [(b"key", b"old"), (b"key 2", b"v"), (b"key 3", b"v"), (b"key", None), (b"key 4", b"v")]:
        peer.log.append_as_leader(memoryview(build([Record(value, key)])), 0)
    stored, node = peer.stored(), Node(tmp_path / "node", replace(COMPACTED, segment_bytes=100))
    for offset in (1, 2, 4):  # as from a replica that has removed the key and its tombstone
        node.log.append_as_follower(memoryview(stored[offset]))
    node.damage(1)
    assert await node.repair(peer) == []
    assert values(node).keys() == {b"key 2", b"key 3", b"key 4"}


async def test_offsets_that_another_replica_has_deleted_need_no_copy(tmp_path: Path) -> None:
    node = filled(tmp_path)
    peer = node.copy("peer")
    peer.log.delete_records(110)
    node.damage(100)
    assert await node.repair(peer) == []
    assert (node.check(), node.log.damaged_segments, node.stored()) == ([], [], peer.stored())


@pytest.mark.parametrize("offset", [96, 100, 104])
async def test_a_truncation_near_a_hole_ends_the_log_where_the_leader_says(offset: int, tmp_path: Path) -> None:
    whole = filled(tmp_path)
    node = whole.copy("damaged")
    node.damage(99)
    node.check()
    for each in (node, whole):
        each.log.truncate_to(offset + 1)
    assert await node.repair(whole) == []
    node.open()
    assert node.state() == whole.state()


@pytest.mark.parametrize("offset", [220, 189], ids=["within an epoch", "at the end of an epoch"])
async def test_a_power_cut_removes_no_synced_record_after_a_damaged_one(offset: int, tmp_path: Path) -> None:
    whole = filled(tmp_path)
    node = whole.copy("damaged")
    node.damage(offset)
    repair_log(Path(node.log.directory))
    node.open()
    assert len(node.stored()) == len(whole.stored()) - 1
    assert await node.repair(whole) == []
    assert node.state() == whole.state()


async def test_a_power_cut_does_not_make_a_missing_segment_a_gap(tmp_path: Path) -> None:
    whole = filled(tmp_path, COMPACTED)
    node = whole.copy("damaged")
    [path for path in node.files if path.suffix == ".log"][1].unlink()
    repair_log(Path(node.log.directory))
    node.open()
    assert node.check()
    assert await node.repair(whole) == []
    assert node.stored() == whole.stored()


def test_an_intact_log_is_opened_without_reading_its_inactive_segments(tmp_path: Path, monkeypatch) -> None:
    node, opened = filled(tmp_path), set()
    node.log.close()

    def scan(segment: Segment, *_: object) -> Iterator[None]:
        opened.add(segment.base_offset)
        return iter(())

    for name in ("_batches_from", "_scan"):
        monkeypatch.setattr(Segment, name, scan)
    node.open()
    assert opened == set()


def test_holes_that_a_read_finds_while_it_rebuilds_an_index_are_announced(tmp_path: Path) -> None:
    node = filled(tmp_path)
    start_offset = node.log.log_start_offset
    node.damage(start_offset)
    node.log.close()
    node.open()
    os.unlink(node.log.inactive_segments[0].indexes.summary_path)
    announced = []
    node.log.facts.notify = lambda: announced.extend(node.log.missing_offsets)
    with pytest.raises(DamagedLogError):
        node.log.read(start_offset, 600, node.log.log_end_offset)
    assert [offsets.start for offsets in announced] == [start_offset]
