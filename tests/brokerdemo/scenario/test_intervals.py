"""The intervals keep their confidence on simulated samples, also for someone who looks after every pair."""

import math
import random

import pytest

from brokerdemo.scenario import intervals
from brokerdemo.scenario.comparison import PAIRS_MIN
from brokerdemo.scenario.intervals import median_of, ratio_of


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


@pytest.mark.parametrize(("pair", "ratio"), [((0, 0), 1), ((3, 3), 1), ((1, 0), math.inf), ((0, 1), 0)])
def test_equal_values_and_zeros_have_an_exact_ratio(pair, ratio):
    assert ratio_of([pair] * 10, limit=1)[:3] == (ratio, ratio, ratio)
