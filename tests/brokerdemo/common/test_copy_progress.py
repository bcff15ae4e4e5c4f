"""The measurement of copies, and its wording."""

from brokerdemo.common.copy_progress import Meter, Pace, Route, describe

BIG, SMALL = Route("t/0", 1, 4), Route("t/1", 2, 4)


def sizes(big, small=0):
    return {("t/0", 1): 100_000_000, ("t/0", 4): big, ("t/1", 2): 2_000_000, ("t/1", 4): small}


def test_one_copy_has_a_rate_from_the_second_measurement_on():
    meter = Meter()
    first = meter.measure(0, [BIG], sizes(0))
    assert describe(first) == "copying t/0 from broker 1 to broker 4: 0 B done, 100.0 MB left"
    assert describe(meter.measure(2, [BIG], sizes(20_000_000))).endswith(": 20.0 MB done, 80.0 MB left, 10.0 MB/s")


def test_a_copy_that_has_ended_stays_in_the_total():
    meter = Meter()
    first = meter.measure(0, [BIG, SMALL], sizes(0))
    assert describe(first) == "copying 2 replicas from brokers 1, 2 to broker 4: 0 B done, 102.0 MB left"
    assert ("t/1", 4) in meter.logs_to_measure([BIG])
    second = meter.measure(1, [BIG], sizes(1_000_000, 2_000_000))
    assert (second["done_bytes"], second["left_bytes"], second["bytes_per_s"]) == (3_000_000, 99_000_000, 3_000_000)
    assert second["copies"][0]["bytes_per_s"] == 1_000_000
    assert describe(second) == "copying t/0 from broker 1 to broker 4: 1.0 MB done, 99.0 MB left, 1.0 MB/s"


def test_a_copy_knows_how_fast_its_source_grows():
    meter = Meter()
    meter.measure(0, [BIG], sizes(0))
    (copy,) = meter.measure(2, [BIG], sizes(600) | {("t/0", 1): 100_001_000})["copies"]
    assert (copy["bytes_per_s"], copy["written_bytes_per_s"]) == (300, 500)


def test_the_rate_of_a_stalled_copy_falls_to_zero():
    meter = Meter()
    meter.measure(0, [BIG], sizes(0))
    rates = [meter.measure(now_s, [BIG], sizes(8_000_000))["bytes_per_s"] for now_s in range(1, 7)]
    assert (rates[0], rates[-1]) == (8_000_000, 0)


def test_a_size_that_was_not_measured_is_not_zero():
    assert describe(Meter().measure(0, [BIG], {})).endswith(": size unknown")
    leaderless = Meter().measure(0, [BIG._replace(source=None)], sizes(5_000))
    assert describe(leaderless) == "copying t/0 without a leader to broker 4: 5.0 kB done"


def test_a_log_prints_a_long_move_at_growing_intervals():
    pace = Pace()
    assert [now_s for now_s in [*range(20), 100, 101] if pace.is_due(now_s)] == [0, 1, 3, 7, 12, 17, 100, 101]
