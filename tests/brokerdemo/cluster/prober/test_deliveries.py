"""The accounts of the records that the prober's readers have read."""

import pytest

from brokerdemo.cluster.prober.deliveries import LAG_POINTS_MAX, Deliveries
from brokerdemo.kafka.record_batch import Record

MS = 1_000_000


def written(deliveries, *due_ms, partition=0):
    return [(partition, Record(b"", deliveries.key_for(partition, ms * MS))) for ms in due_ms]


def test_each_record_counts_once_from_its_due_time():
    deliveries = Deliveries(b"a")
    records = written(deliveries, 0, 1230, 1230)
    strangers = [(0, Record(b"1")), *written(Deliveries(b"b"), 0)]
    deliveries.read([*strangers, *records], 1234 * MS)
    deliveries.read(records[1:], 5000 * MS)
    period = deliveries.end_period(deliveries.written, 5000 * MS)
    assert (period["delivery_ms"], period["read_again"], period["never_read"]) == ([(4, 2), (1240, 1)], 2, 0)
    assert period["lags"] == [(1234 * MS, 3), (5000 * MS, 0)]


def test_a_skipped_record_is_never_read_unless_it_comes_later():
    deliveries = Deliveries(b"a")
    first, _skipped, third, _last = written(deliveries, 0, 1, 2, 3)
    deliveries.read([third, first], 5 * MS)
    period = deliveries.end_period(deliveries.written, 5 * MS)
    assert (period["never_read"], period["read_again"]) == (2, 0)


@pytest.mark.parametrize(
    ("writable_ms", "next_ms", "caught_up_ms"),
    [(100, 2000, 0), (150, 2000, 300), (150, None, 8900), (150, 3005, 300)],
    ids=["nothing was due", "the outage", "a later stall", "due just before the next fault"],
)
def test_readers_have_caught_up_after_their_last_late_record(writable_ms, next_ms, caught_up_ms):
    deliveries = Deliveries(b"a")
    for due_ms, read_ms in [(50, 52), (120, 400), (500, 502), (3000, 9000), (9500, 9502)]:
        deliveries.read(written(deliveries, due_ms), read_ms * MS)
    assert deliveries.caught_up_ms(100 * MS, writable_ms * MS, next_ms and next_ms * MS) == caught_up_ms


def test_a_wait_is_divided_among_the_periods_that_it_spans():
    deliveries = Deliveries(b"a")
    deliveries.read(written(deliveries, 1000), 9000 * MS)
    periods = [(0, 500), (500, 6000), (6000, 9500), (9500, 9900)]
    assert [deliveries.longest_wait_ms(began * MS, ended * MS) for began, ended in periods] == [0, 5000, 3000, 0]


def test_a_period_keeps_its_peak_in_few_points_and_leaves_nothing_behind():
    deliveries = Deliveries(b"a")
    for ms in range(3000):
        deliveries.read(written(deliveries, *[ms] * (70 if ms == 1234 else 1)), ms * MS)
    lags = deliveries.end_period(deliveries.written, 3000 * MS)["lags"]
    assert (len(lags) <= LAG_POINTS_MAX, max(lags, key=lambda point: point[1])) == (True, (1234 * MS, 70))
    assert deliveries.end_period(deliveries.written, 0) == {
        "delivery_ms": [],
        "lags": [(0, 0)],
        "read_again": 0,
        "never_read": 0,
    }
