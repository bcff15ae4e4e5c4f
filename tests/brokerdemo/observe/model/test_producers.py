"""A producer's rate, errors and longest gap, from the responses that brokers have counted."""

import pytest

from brokerdemo.broker.serving import producer_activity
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.observe.model.producers import Producers
from tests.brokerdemo.observe.recorded import Log, t_ns


@pytest.fixture
def report(monkeypatch):
    def of_one_broker(*times_ms, partition=0, client="shop", error=0):
        activity = producer_activity.ProducerActivity()
        for ms in times_ms:
            with monkeypatch.context() as patch:
                patch.setattr(producer_activity.time, "monotonic_ns", lambda ms=ms: t_ns(ms))
                activity.note(client, "t", partition, error, 10)
        return activity.collect()

    return of_one_broker


def after_a_failover(before):
    log, producers = Log(), Producers()
    producers.add(before)
    log.fail_over(0, 1, 2, [2, 3])
    log.check(100)
    producers.measure_gaps_after(log.model.fault("f1"))
    return producers


def test_a_gap_spans_two_leaders_although_another_partition_is_written_meanwhile(report):
    producers = after_a_failover(report(-20) + report(-20, partition=1))
    producers.add(report(10, 20, 30, partition=1) + report(700, 710))
    producers.add(report(60_000, partition=1, client="another") + report(60_000))  # long after the recovery
    assert producers.sample(t_ns(60_000))["shop"]["longest_gap"] == {"fault": "f1", "partition": "t/0", "ms": 700}


def test_a_gap_counts_while_it_lasts_unless_the_producer_may_have_exited(report):
    producers = after_a_failover(report(-20))
    gaps = [producers.sample(t_ns(ms))["shop"]["longest_gap"] for ms in (500, 4_000, 60_000)]
    assert gaps == [None, {"fault": "f1", "partition": "t/0", "ms": 4_000, "is_ongoing": True}, None]


def test_a_gap_within_one_brokers_report_counts_from_the_fault(report):
    producers = after_a_failover([])
    producers.add(report(-300, -290, 400, 410))
    assert producers.sample(t_ns(500))["shop"]["longest_gap"]["ms"] == 400


@pytest.mark.parametrize("last_write_ms", [None, -60_000])
def test_a_producer_that_was_not_writing_has_no_gap(last_write_ms, report):
    producers = after_a_failover([] if last_write_ms is None else report(last_write_ms))
    producers.add(report(700))
    assert producers.sample(t_ns(800))["shop"]["longest_gap"] is None


def test_a_rate_needs_two_samples_and_counts_only_acknowledged_records(report):
    producers = Producers()
    producers.add(report(-5_000, -4_000) + report(0, client="prober"))
    assert producers.sample(t_ns(0)) == {"shop": {"records_per_s": None, "errors": {}, "longest_gap": None}}
    producers.add(report(100, 200, 300) + report(400, 500, error=ErrorCode.NOT_ENOUGH_REPLICAS))
    shown = producers.sample(t_ns(2_000))["shop"]
    assert (shown["records_per_s"], shown["errors"]) == (15, {"NOT_ENOUGH_REPLICAS": 2})
