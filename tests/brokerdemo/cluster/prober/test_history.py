"""Tests that reading a partition back detects lost, duplicated, reordered and changed records."""

from collections.abc import Sequence

import pytest

from brokerdemo.cluster.prober.history import AckedBatches, CheckResult, Reading
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.record_batch import BatchHeader, Record

PRODUCER = 5


def batch(offset: int, sequence: int, count: int = 1, producer: int = PRODUCER) -> BatchHeader:
    records = [Record(b"%d" % (sequence + n), timestamp_ms=0) for n in range(count)]
    data = record_batch.build(
        records, base_offset=offset, producer_id=producer, producer_epoch=0, base_sequence=sequence
    )
    return record_batch.read_header(data)


def history_of(acked: Sequence[BatchHeader]) -> AckedBatches:
    history = AckedBatches("t/0")
    for acked_ns, header in enumerate(acked):
        history.acknowledge(header.base_offset, header.record_count, header.crc, due_ns=0, acked_ns=acked_ns)
    return history


def read(history: AckedBatches, log: Sequence[BatchHeader], start: int = 0) -> CheckResult:
    reading = Reading(history, start)
    for header in log:
        reading.add(header)
    return reading.finish()


FIRST, SECOND, THIRD = batch(0, 0, 2), batch(2, 2), batch(3, 3)
ANONYMOUS, MARKER = batch(2, -1, producer=-1), batch(2, -1)


@pytest.mark.parametrize(
    ("acked", "log", "expected"),
    [
        ([FIRST, SECOND, THIRD], [FIRST, SECOND, THIRD], CheckResult(acked=4)),
        ([], [FIRST], CheckResult()),
        ([FIRST, THIRD], [FIRST, SECOND, THIRD], CheckResult(acked=3)),  # an unacknowledged write may be kept
        ([FIRST, SECOND, THIRD], [FIRST, batch(2, 3), batch(3, 4)], CheckResult(acked=4, lost=2)),
        (
            [FIRST, SECOND, THIRD],
            [FIRST],
            CheckResult(acked=4, unreadable=2),
        ),  # unreadable, but not known to be lost
        ([FIRST, THIRD], [FIRST, batch(2, 0, 2)], CheckResult(acked=3, lost=1, duplicates=2)),
        ([FIRST, THIRD], [FIRST, batch(2, 1), THIRD], CheckResult(acked=3)),
        ([FIRST, SECOND, batch(3, 2)], [FIRST, SECOND, batch(3, 2)], CheckResult(acked=4, duplicates=1)),
        ([batch(0, 1), batch(1, 0)], [batch(0, 1), batch(1, 0)], CheckResult(acked=2, reordered=1)),
        ([batch(0, 1), batch(1, 0, 1, 6)], [batch(0, 1), batch(1, 0, 1, 6)], CheckResult(acked=2)),  # another producer
        ([FIRST], [FIRST, ANONYMOUS, ANONYMOUS._replace(base_offset=3)], CheckResult(acked=2)),  # no producer id
        (
            [FIRST],
            [FIRST, MARKER, MARKER._replace(base_offset=3)],
            CheckResult(acked=2),
        ),  # two transaction markers
        # the broker restarted with an empty log
        ([FIRST, SECOND, batch(0, 3)], [batch(0, 3)], CheckResult(acked=4, lost=3)),
    ],
)
def test_verdicts(acked: list[BatchHeader], log: list[BatchHeader], expected: CheckResult) -> None:
    found = read(history_of(acked), log)
    assert bool(found.problems) == bool(expected.lost or expected.duplicates or expected.reordered)
    found.problems = []
    assert found == expected


def test_each_problem_is_counted_once() -> None:
    history, log = history_of([FIRST, SECOND, THIRD]), [FIRST, batch(2, 3), batch(3, 4)]
    assert read(history, log).lost == 2
    assert read(history, log) == CheckResult(acked=2)
    history, log = history_of([FIRST, THIRD]), [FIRST, batch(2, 0), THIRD]
    assert read(history, log).duplicates == 1
    assert read(history, log).duplicates == 0


def test_what_the_retention_deleted_is_not_lost() -> None:
    history = history_of([FIRST, SECOND, THIRD])
    assert read(history, [SECOND, THIRD], start=2) == CheckResult(acked=2)


def test_a_record_that_was_replaced_after_being_read_is_detected() -> None:
    history = history_of([FIRST, THIRD])
    assert read(history, [FIRST, SECOND, THIRD]).changed == 0
    assert read(history, [FIRST, batch(2, 7), THIRD]).changed == 1


def test_records_that_are_acknowledged_during_a_pass_are_left_to_the_next_one() -> None:
    history = history_of([FIRST])
    reading = Reading(history, 0)
    reading.add(FIRST)
    reading.add(SECOND)
    history.acknowledge(2, 1, SECOND.crc, due_ns=0, acked_ns=9)
    reading.add(THIRD)
    assert reading.complete
    assert reading.finish() == CheckResult(acked=2)


def test_two_acknowledgements_at_one_offset_cannot_both_hold() -> None:
    """A deposed leader has acknowledged a write that the new leader does not have."""
    found = read(history_of([FIRST, SECOND, batch(2, 9)]), [FIRST, SECOND])
    assert (found.acked, found.lost) == (4, 1)


def test_retention_during_a_pass_does_not_make_it_miss_a_loss() -> None:
    history = history_of([FIRST, SECOND, THIRD])
    reading = Reading(history, 0)
    reading.add(FIRST)
    history.forget_before(2)
    for header in (batch(2, 9, producer=6), THIRD):
        reading.add(header)
    assert reading.finish().lost == 1
    history.forget_before(3)
    assert len(history.acks(0)) == 1
