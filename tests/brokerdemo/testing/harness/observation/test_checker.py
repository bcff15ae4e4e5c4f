"""The checker detects two leaders in one epoch, diverging replicas and lost records."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from brokerdemo.kafka import record_batch
from brokerdemo.kafka.record_batch import Record
from brokerdemo.testing.harness.observation.checker import differing_replicas, leaders_of_one_epoch, problems_of

if TYPE_CHECKING:
    from brokerdemo.scenario import Brokers


def started(broker: int, epoch: int, topic: str = "t") -> dict[str, Any]:
    return {"event": "leader_started", "topic": topic, "partition": 0, "broker": broker, "leader_epoch": epoch}


DELETED = {"event": "topic_deleted", "topic": "t"}


@pytest.mark.parametrize(
    ("events", "problems"),
    [
        ([started(1, 0), started(2, 1), started(1, 2)], 0),
        ([started(1, 0), started(1, 0)], 0),  # the same broker, after registering again
        ([started(1, 0), started(2, 0, "other")], 0),
        ([started(1, 0), started(2, 0)], 1),
        ([started(1, 0), DELETED, started(2, 0)], 0),
    ],
)
def test_a_leader_epoch_has_one_leader(events: list[dict[str, Any]], problems: int) -> None:
    assert len(leaders_of_one_epoch(events)) == problems


def batch(offset: int, value: bytes, epoch: int = 0) -> bytes:
    return record_batch.build([Record(value, timestamp_ms=0)], base_offset=offset, leader_epoch=epoch)


def log(root: Path, broker: int, *segments: list[bytes]) -> Path:
    """Write these segments to a partition directory of `broker`, and return the directory."""
    directory = root / str(broker) / "t-0"
    directory.mkdir(parents=True)
    for segment in segments:
        first = record_batch.read_header(segment[0]).base_offset
        (directory / f"{first:020}.log").write_bytes(b"".join(segment))
    return directory


A, B, C = (batch(offset, value) for offset, value in enumerate((b"a", b"b", b"c")))


@pytest.mark.parametrize(
    ("other", "problems"),
    [
        ([[A, B, C]], []),
        ([[A], [B, C]], []),  # another segment size
        ([[B, C]], []),  # retention has deleted the first batch
        ([[A, B]], []),  # a batch above the high watermark is missing
        ([[A, B, batch(2, b"x")]], []),  # a batch above the high watermark differs
        ([[A, batch(1, b"x"), C]], ["t-0: brokers 1 and 2 differ at offset 1, below 2"]),
        ([[A, batch(1, b"b", epoch=1), C]], ["t-0: brokers 1 and 2 differ at offset 1, below 2"]),
        ([[A]], ["t-0: brokers 1 and 2 differ at offset 1, below 2"]),
    ],
)
def test_replicas_are_the_same_below_the_high_watermark(
    other: list[list[bytes]], problems: list[str], tmp_path: Path
) -> None:
    logs = {1: log(tmp_path, 1, [A, B, C]), 2: log(tmp_path, 2, *other)}
    assert differing_replicas(logs, end_offset=2) == problems


@pytest.mark.parametrize(
    ("found", "events", "second", "problem"),
    [
        ({}, [], B, ""),
        ({"problems": ["t/0: a record is gone"]}, [], B, "a record is gone"),
        ({"unreadable": 2}, [], B, "2 acknowledged records cannot be read"),
        ({}, [started(1, 0), started(2, 0)], B, "both led at epoch 0"),
        ({}, [], batch(1, b"x"), "differ at offset 1"),
    ],
)
def test_each_invariant_fails_the_check(found, events, second, problem, tmp_path: Path) -> None:
    logs = {1: log(tmp_path, 1, [A, B]), 2: log(tmp_path, 2, [A, second])}
    status = {
        "brokers": [{"id": broker, "data_dir": str(directory.parent)} for broker, directory in logs.items()],
        "topics": [{"name": "t", "partitions": [{"partition": 0, "isr": [1, 2]}]}],
        "internal_topics": [],
    }
    problems = problems_of({"topic": "t", "unreadable": 0, "end_offsets": [2]} | found, status, events)
    assert [problem in description for description in problems] == [True] * bool(problem)


@pytest.mark.brokers(n=1, topics={})
def test_lost_records_are_found(brokers: Brokers) -> None:
    """With a single replica, restarting on an empty disk loses all acknowledged records."""
    brokers.load("100/s")
    assert brokers.check().lost == 0
    brokers.restart(1, clean=True)
    brokers.event("first_ack")
    with pytest.raises(AssertionError, match=r"acknowledged records? at offset 0 (is|are) gone"):
        brokers.check()
