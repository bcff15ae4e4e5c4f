"""Parsing and evaluation of thresholds, and parsing of durations."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.common.durations import format_ms, parse_ms
from brokerdemo.scenario.thresholds import (
    NoValue,
    Sample,
    ThresholdError,
    judge,
    kind_of,
    nearest_rank,
    parse_all,
    parse_flag,
    parse_threshold,
    shown,
    summary,
    unit_of,
)

TEN = [Sample(float(v), run=v) for v in range(1, 11)]


@pytest.mark.parametrize(
    ("expr", "value", "passed"),
    [
        ("min<2", 1, True),
        ("min>1", 1, False),
        ("avg==5.5", 5.5, True),
        ("med<=5.5", 5.5, True),
        ("max<10", 10, False),
        ("max <= 10", 10, True),
        ("count>=10", 10, True),
        ("count!=10", 10, False),
        ("p(50)<6", 5, True),
        ("p(95)<10", 10, False),
        ("p( 90 )<=9", 9, True),
        ("p(99.9)<1e3", 10, True),
        ("p95<10", 10, False),
        ("max<=10 ms", 10, True),
        ("max<0.01s", 10, False),
    ],
)
def test_expressions(expr: str, value: float, passed: bool) -> None:
    verdict = judge(parse_threshold("recovery_ms", expr), TEN, "ms")
    assert (verdict.value, verdict.passed, verdict.n) == (value, passed, 10)


@pytest.mark.parametrize(
    ("expr", "says"),
    [
        ("", "AGGREGATION OPERATOR NUMBER"),
        ("200", "'p(95)<200'"),
        ("<200", "AGGREGATION OPERATOR NUMBER"),
        ("median<200", "min avg med max count rate ratio p(N)"),
        ("max=200", "is not a threshold"),
        ("max<soon", "is not a number"),
        ("max<1,500", "is not a number"),
        ("max<nan", "is not a number"),
        ("max!=NaN", "is not a number"),
        ("max<inf", "is not a number"),
        ("p(0)<1", "p(0) does not exist"),
        ("p(101)<1", "p(101) does not exist"),
        ("p(0.99)<1", "p(0.99) looks like a quantile"),
    ],
)
def test_rejected_expressions(expr: str, says: str) -> None:
    with pytest.raises(ThresholdError) as refused:
        parse_threshold("recovery_ms", expr)
    assert says in str(refused.value)


def test_an_unknown_metric_is_an_error_before_the_run() -> None:
    with pytest.raises(ThresholdError, match="nothing records this metric") as refused:
        parse_all({"recvoery_ms": "max<1"}, metrics={})
    assert "recovery_ms" in str(refused.value)  # the error lists the known metrics


def test_a_declared_metric_is_known() -> None:
    (threshold,) = parse_all({"stale": "rate==0"}, metrics={"stale": "rate"})
    assert judge(threshold, [Sample(0.0), Sample(1.0)], "rate").value == 0.5


def test_the_rate_aggregation_needs_a_rate_metric() -> None:
    with pytest.raises(ThresholdError, match="needs a metric of kind 'rate'"):
        parse_all({"recovery_ms": "rate<1"}, metrics={})


@pytest.mark.parametrize(
    ("flag", "says"),
    [
        ("writable_ms:count<1000", "to limit the time, write `max<1000`"),
        ("acked_lost:count<1s", "not measured in s"),
        ("writable_ms:max<5%", "not measured in %"),
        ("writable_share:rate<99", "write `99%`"),
        ("writable_ms:ratio==1", "needs `<` or `>`"),
        ("writable_ms:ratio<0", "a positive limit"),
        ("writable_ms{crash}:max<1", "there are kill, terminate"),
        ("reassign_ms:max<1", "leader_election_ms"),
    ],
)
def test_a_threshold_that_cannot_mean_what_it_says_is_refused(flag, says):
    with pytest.raises(ThresholdError) as refused:
        parse_all({}, [flag], metrics={})
    assert says in str(refused.value)


@pytest.mark.parametrize(
    ("flag", "value", "text"),
    [
        ("writable_ms:max<100", 1540.34, "1540 ms"),
        ("writable_ms:max<100", 99.9996, "99.9996 ms"),
        ("writable_ms:max<=100", 100.004, "100.004 ms"),
        ("writable_ms:max==0", 0.00004, "0.00004 ms"),
        ("writable_share:rate>0.5", 0.99996, "99.996%"),
        ("writable_share:rate>=7%", 0.07, "7%"),
        ("writable_ms:ratio<1.3", 1.2996, "1.2996"),
    ],
)
def test_a_value_is_shown_with_enough_digits_to_agree_with_its_verdict(flag, value, text):
    threshold = parse_flag(flag)
    assert shown(value, unit_of(threshold.aggregation, kind_of(threshold.metric, {})), [threshold]) == text


@given(st.floats(0, 1e9), st.floats(0, 1e9), st.sampled_from(["<", "<=", ">", ">=", "==", "!="]))
def test_a_shown_value_can_be_typed_and_never_contradicts_its_verdict(value, limit, op):
    threshold = parse_threshold("writable_ms", f"max{op}{limit!r}")
    typed = parse_threshold("writable_ms", f"max<{shown(value, 'ms', [threshold])}")
    assert threshold.is_met_by(typed.limit) == threshold.is_met_by(value)


def test_a_share_of_time_weighs_each_run_by_its_length():
    samples = [Sample(1.0, period_ms=9000), Sample(0.0, period_ms=1000)]
    assert judge(parse_flag("writable_share:rate>=90%"), samples, "rate").passed


def test_a_kind_of_fault_that_has_not_occurred_is_not_judged():
    verdict = judge(parse_flag("writable_ms{pause}:max<1"), [], "ms")
    assert (verdict.passed, verdict.is_judged) == (False, False)


def test_several_expressions_and_flags_add_up() -> None:
    found = parse_all({"recovery_ms": ["med<100", "max<500"]}, ["detect_ms:max<50"], metrics={})
    assert [(t.metric, t.expr) for t in found] == [
        ("recovery_ms", "med<100"),
        ("recovery_ms", "max<500"),
        ("detect_ms", "max<50"),
    ]


@pytest.mark.parametrize("text", ["max<1", ":max<1", "recovery_ms"])
def test_a_flag_names_its_metric(text: str) -> None:
    with pytest.raises(ThresholdError, match="METRIC:EXPRESSION"):
        parse_flag(text)


def test_nothing_measured_fails() -> None:
    verdict = judge(parse_threshold("recovery_ms", "max<1"), [], "ms")
    assert (verdict.passed, verdict.value, verdict.note) == (False, None, "nothing in the run measured it")


def test_one_missing_value_fails() -> None:
    verdict = judge(parse_threshold("recovery_ms", "max<500"), TEN, "ms", [NoValue("no failover", 11, "f1")])
    assert (verdict.passed, verdict.note) == (False, "1 of 11 values missing: run 11, fault f1: no failover")


def test_a_counters_count_is_its_total() -> None:
    verdict = judge(parse_threshold("leader_moves", "count==0"), [Sample(0.0), Sample(0.0)], "count")
    assert (verdict.passed, verdict.value) == (True, 0)


def test_few_samples_say_that_p95_is_the_maximum() -> None:
    assert judge(parse_threshold("recovery_ms", "p(95)<99"), TEN[:5], "ms").note == "p(95) of 5 = max"


def test_the_worst_sample_is_named() -> None:
    worst = judge(parse_threshold("recovery_ms", "max<9"), TEN, "ms").worst
    assert worst is not None
    assert worst.run == 10


@pytest.mark.parametrize("expr", ["max<5", "max<=5", "min>5", "min>=5", "count==10", "avg!=0"])
def test_an_impossible_threshold_never_passes(expr: str) -> None:
    assert not judge(parse_threshold("recovery_ms", expr).impossible(), TEN, "ms").passed


@pytest.mark.parametrize(("percentile", "rank"), [(1, 1), (5, 1), (50, 10), (95, 19), (96, 20), (100, 20)])
def test_nearest_rank_of_twenty(percentile: float, rank: int) -> None:
    assert nearest_rank([float(v) for v in range(20, 0, -1)], percentile) == rank


def test_summary_has_its_unit() -> None:
    row = summary(TEN, "ms")
    assert row == {"n": 10, "min": 1, "med": 5.5, "p95": 10, "max": 10, "unit": "ms"}
    assert summary([], "ms") == {"n": 0, "unit": "ms"}
    assert summary([Sample(2.0), Sample(3.0)], "count")["total"] == 5
    assert math.isclose(float(str(summary([Sample(1.0), Sample(0.0)], "rate")["rate"])), 0.5)


@pytest.mark.parametrize(
    ("text", "ms"),
    [
        ("250ms", 250),
        ("2s", 2_000),
        ("1m", 60_000),
        ("1h", 3_600_000),
        ("1.5s", 1_500),
        (".5s", 500),
        ("1m30s", 90_000),
        ("1500", 1_500),
        ("1 s", 1_000),
    ],
)
def test_durations(text: str, ms: int) -> None:
    assert parse_ms(text) == ms
    assert parse_ms(format_ms(ms)) == ms


@pytest.mark.parametrize(
    ("text", "says"),
    [("15", "write 15ms or 15s"), ("soon", "250ms, 2s or 1m"), ("", "250ms"), ("2 x", "250ms"), ("-1s", "250ms")],
)
def test_an_invalid_duration_is_rejected_with_a_hint(text: str, says: str) -> None:
    with pytest.raises(ValueError, match=r"duration|unit") as refused:
        parse_ms(text)
    assert says in str(refused.value)
