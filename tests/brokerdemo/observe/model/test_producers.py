"""A producer's rate, errors and longest gap, from the responses that brokers have counted."""

from types import SimpleNamespace

import pytest

from brokerdemo.broker.serving import producer_activity
from brokerdemo.broker.serving.producer_activity import Producer, ProducerActivity
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.observe.model.producers import Producers
from tests.brokerdemo.observe.recorded import MS, Log, t_ns

STEADY = -60, -40, -20


class Connection:
    is_open = True


@pytest.fixture
def report(monkeypatch):
    def of_one_broker(*times_ms, partition=0, client="shop", error=0, created_ms=None):
        """Return the counts for responses at these times. A record is new, unless all were created at `created_ms`."""
        activity, producer, key = ProducerActivity(), Producer(client, -1, Connection()), ("t", partition)
        for ms in times_ms:
            clock = SimpleNamespace(monotonic_ns=lambda ms=ms: t_ns(ms), time_ns=lambda ms=ms: t_ns(ms))
            monkeypatch.setattr(producer_activity, "time", clock)
            if error:
                activity.note_error(producer, key, error)
            else:
                activity.note_ack(producer, key, 10, t_ns(ms if created_ms is None else created_ms) // MS)
        return activity.collect()

    return of_one_broker


def after_a_failover(before, connected=("shop",)):
    """Return the producers after t/0 was out from 0 to 30 ms."""
    log = Log()
    producers = Producers(log.model.outages)
    producers.add(before)
    log.fail_over(0, 1, 2, [2, 3])
    log.check(100)
    producers.measure_gaps_after(log.model.fault("f1"), connected)
    return producers


def gap_at(ms, producers):
    return producers.sample(t_ns(ms))["shop"]["longest_gap"]


def test_a_gap_spans_two_leaders_although_another_partition_is_written_meanwhile(report):
    producers = after_a_failover(report(-20) + report(-20, partition=1))
    producers.add(report(10, 20, 30, partition=1) + report(700, 710, created_ms=5))
    producers.add(report(60_000, partition=1, client="another") + report(60_000))  # long after the recovery
    assert gap_at(60_000, producers) == {"fault": "f1", "partition": "t/0", "ms": 695}


def test_a_gap_names_the_other_partitions_that_kept_the_producer_waiting(report):
    producers = after_a_failover([])
    producers.add(report(3_000, created_ms=5) + report(1_500, partition=1, created_ms=5))
    producers.add(report(900, partition=2, created_ms=5))
    assert gap_at(3_000, producers)["others"] == ["t/1"]


def test_a_gap_counts_while_it_lasts_unless_the_producer_may_have_exited(report):
    producers = after_a_failover(report(*STEADY))
    gaps = [gap_at(ms, producers) for ms in (35, 4_000, 100_000)]
    assert gaps == [None, {"fault": "f1", "partition": "t/0", "ms": 4_000, "is_ongoing": True}, None]


def test_a_sample_has_the_gaps_that_have_not_ended(report):
    producers = after_a_failover(report(*STEADY) + report(*STEADY, partition=1))
    assert producers.sample(t_ns(4_000))["shop"]["ongoing_gaps"] == {"t/0": 4_000}
    producers.add(report(4_100))
    assert "ongoing_gaps" not in producers.sample(t_ns(4_100))["shop"]


def test_a_producer_that_had_closed_its_connection_does_not_wait(report):
    assert gap_at(4_000, after_a_failover(report(*STEADY), connected=())) is None


def test_a_producer_that_had_stopped_writing_does_not_wait(report):
    assert gap_at(4_000, after_a_failover(report(-3_040, -3_020, -3_000))) is None


def test_a_gap_within_one_brokers_report_counts_from_the_fault(report):
    producers = after_a_failover([])
    producers.add(report(-300, -290, 400, 410, created_ms=-280))
    assert gap_at(420, producers)["ms"] == 400


@pytest.mark.parametrize("before_ms", [(-60_000,), (-9_000, -3_000)])
def test_the_time_in_which_a_producer_had_nothing_to_write_is_no_gap(before_ms, report):
    producers = after_a_failover(report(*before_ms))
    assert gap_at(2_000, producers) is None
    producers.add(report(3_000, created_ms=2_995))
    assert gap_at(3_000, producers)["ms"] == 5


def test_a_rare_writer_waits_from_its_write_and_not_from_the_fault(report):
    producers = after_a_failover(report(-7_980, -3_980))
    producers.add(report(520, created_ms=20))
    assert gap_at(520, producers)["ms"] == 500


def test_a_gap_is_not_final_while_the_producer_has_yet_to_write_to_a_partition_that_was_out(report):
    producers = after_a_failover(report(-7_000, -3_000))
    producers.add(report(25, partition=1, created_ms=5))
    assert gap_at(500, producers) == {"fault": "f1", "partition": "t/1", "ms": 20, "may_grow": True}
    producers.add(report(1_005, created_ms=1_000))
    assert gap_at(1_005, producers) == {"fault": "f1", "partition": "t/1", "ms": 20}


@pytest.mark.parametrize("before_ms", [(), STEADY])
def test_a_producer_that_is_started_after_the_recovery_has_no_gap(before_ms, report):
    producers = after_a_failover(report(*before_ms), connected=())
    producers.add(report(52_500, created_ms=52_000))
    assert gap_at(53_000, producers) is None


def test_a_gap_that_an_earlier_fault_has_begun_counts_whole(report):
    log = Log()
    producers = Producers(log.model.outages)
    producers.add(report(*STEADY))
    log.inject(0, "cut", 1, peers=["clients"])
    producers.measure_gaps_after(log.model.fault("f1"), ["shop"])
    log.inject(10_000, "kill", 4)
    producers.measure_gaps_after(log.model.fault("f2"), [])
    assert gap_at(12_000, producers) == {"fault": "f2", "partition": "t/0", "ms": 12_000, "is_ongoing": True}
    log.heal(15_000, "f1")
    producers.add(report(15_100))  # it has given up on its earlier records
    assert gap_at(15_100, producers) == {"fault": "f2", "partition": "t/0", "ms": 15_100}


def test_a_rate_needs_two_samples_and_counts_only_acknowledged_records(report):
    producers = Producers(Log().model.outages)
    producers.add(report(-5_000, -4_000) + report(0, client="prober"))
    shop = {"records_per_s": None, "errors": {}, "longest_gap": None, "acks": "all", "partitions": ["t/0"]}
    assert producers.sample(t_ns(0)) == {"shop": shop}
    producers.add(report(100, 200, 300) + report(400, 500, error=ErrorCode.NOT_ENOUGH_REPLICAS))
    shown = producers.sample(t_ns(2_000))["shop"]
    assert (shown["records_per_s"], shown["errors"]) == (15, {"NOT_ENOUGH_REPLICAS": 2})
