"""The intervals keep their confidence on simulated samples, also for someone who looks after every pair."""

import math
import random

import pytest

from brokerdemo.scenario import intervals
from brokerdemo.scenario.comparison import PAIRS_MIN, judge_ratio
from brokerdemo.scenario.intervals import median_of, median_of_runs, ratio_of
from brokerdemo.scenario.run import Run
from brokerdemo.scenario.thresholds import parse_flag


@pytest.mark.parametrize(
    ("n", "low", "high", "confidence"),
    [(1, 1, 1, 0), (3, 1, 3, 0.75), (5, 1, 5, 0.9375), (6, 1, 6, 0.95), (20, 6, 15, 0.95), (100, 40, 61, 0.95)],
)
def test_a_median_has_the_ranks_of_the_published_tables(n, low, high, confidence):
    assert median_of(range(n, 0, -1)) == ((n + 1) / 2, low, high, confidence)


def test_a_median_of_very_many_values_has_an_interval():
    assert median_of(range(1, 10_001))[1:3] == (4902, 5099)


def idle(rng):
    return 63 * math.exp(rng.gauss(0, 0.25))


def busy(rng):
    """Another program takes the processor during half of the runs."""
    return idle(rng) * rng.choice([1, 2.5]) * (10 if rng.random() < 0.02 else 1)


def decide(pairs, limit):
    """Look after every pair, as `ratio<limit` does. This bets against the limit alone, which is much quicker."""
    outcomes = []
    for value, baseline in pairs:
        outcomes.append(max(-1, min(1, math.log(value / baseline / limit) / 0.2)))
        if intervals._has_won(outcomes) or intervals._has_won([-outcome for outcome in outcomes]):
            estimate = ratio_of(pairs[: len(outcomes)], limit)
            assert (estimate.high < limit) != (estimate.low > limit), "the interval agrees with the bet"
            return "passed" if estimate.high < limit else "failed"
    return "not judged"


@pytest.mark.parametrize("noise", [idle, busy])
def test_repeated_looks_rarely_exclude_the_true_ratio(noise):
    rng = random.Random(1)
    verdicts = [decide([(1.3 * noise(rng), noise(rng)) for _ in range(40)], 1.3) for _ in range(200)]
    assert verdicts.count("not judged") >= 190


@pytest.mark.parametrize("noise", [idle, busy])
@pytest.mark.parametrize(("factor", "right", "wrong"), [(1, "passed", "failed"), (2, "failed", "passed")])
def test_equal_code_passes_and_twice_the_time_fails(noise, factor, right, wrong):
    rng = random.Random(2)
    verdicts = [decide([(factor * noise(rng), noise(rng)) for _ in range(200)], 1.3) for _ in range(10)]
    assert (verdicts.count(right) >= 8, verdicts.count(wrong)) == (True, 0)


def test_a_few_pairs_decide_nothing():
    assert ratio_of([(9, 1)] * (PAIRS_MIN - 1))[:3] == (9, 0, math.inf)
    assert 1.3 < ratio_of([(9, 1)] * PAIRS_MIN).low < 9


def test_equal_values_have_an_exact_ratio():
    assert ratio_of([(3, 3)] * 10, limit=1)[:3] == (1, 1, 1)


def test_the_interval_of_a_median_counts_runs():
    assert median_of_runs([range(600)]).confidence == 0
    assert median_of_runs([[n, n + 10, n + 1000] for n in range(6)])[1:] == (10, 15, 0.95)


def outcome(values, kind, threshold="m:ratio<1.3"):
    """Judge a ratio on pairs of our value and the baseline's."""
    pairs = [(Run(1, 0), Run(1, 0)) for _ in values]
    for runs, pair in zip(pairs, values, strict=True):
        for run, value in zip(runs, pair, strict=True):
            run.note("m", value, "")
    verdict = judge_ratio(parse_flag(threshold), pairs, kind)
    return "passed" if verdict.passed else "failed" if verdict.is_judged else "not judged", verdict.value


TRIPLED = [(1, 1), (1, 0), (1, 0), *[(0, 0)] * 13]


@pytest.mark.parametrize("kind", ["rate", "count", "ms"])
@pytest.mark.parametrize(
    ("values", "expected"),
    [
        (TRIPLED, ("not judged", 3)),
        (TRIPLED * 10, ("failed", 3)),
        ([(1, 1), (0, 0)] * 40, ("passed", 1)),
        ([(0, 0)] * 40, ("not judged", None)),
        ([(1, 0)] * 12, ("failed", math.inf)),
        ([(0, 1)] * 10, ("passed", 0)),
    ],
)
def test_values_that_are_often_0_are_compared_by_their_means(values, expected, kind):
    assert outcome(values, kind) == expected


def test_rare_bursts_and_rare_failures_count():
    assert outcome([(21, 1), *[(1, 1)] * 9] * 2, "count") == ("not judged", 3)
    assert outcome([(1, 1)] * 10, "rate", "m:ratio>0.9") == ("not judged", 1)


@pytest.mark.parametrize("share", [0.06, 0.3])
def test_repeated_looks_rarely_exclude_the_true_ratio_of_two_rates(share):
    rng, misses = random.Random(3), 0
    for trial in range(100):
        pairs = [(rng.random() < 1.3 * share, rng.random() < share) for _ in range(100)]
        excesses = [value / 1.3 - baseline for value, baseline in pairs if value or baseline]
        bets = ([sign * it for it in excesses[:n]] for sign in (1, -1) for n in range(len(excesses) + 1))
        misses += any(map(intervals._has_won, bets))
        if trial < 3:
            assert (intervals.ratio_of_means(pairs).low > 1.3) == intervals._has_won(excesses), "the bet is the same"
    assert misses <= 5
