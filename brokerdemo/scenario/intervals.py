"""Confidence intervals for a median, and for the ratio between the two runs of a pair. Neither assumes a distribution.

A comparison looks at its interval after every pair of runs, and stops as soon as that decides. An ordinary interval
would then be wrong far more often than it says. The ratio therefore gets a *confidence sequence*, whose 95% hold for
all looks together. It is built by betting, as in Waudby-Smith and Ramdas, "Estimating means of bounded random variables
by betting" (Journal of the Royal Statistical Society B, 2024):

* Each pair gives the logarithm of its ratio. The estimate is Huber's location of these: the point at which their
  distances from it add up to 0, if no distance counts for more than `reach`. So a run that has met a busy moment
  weighs no more than one that was a little slower.
* To test a candidate for that location, bet a share of one's capital on each pair lying below it. If the candidate is
  right, the game is fair, and the capital ever grows 40-fold with a chance of at most 1/40 (Ville's inequality).
* The interval has the candidates against which neither that bet, nor the opposite one, has won so much.

That typical ratio ignores what happens in a minority of the runs, which is all that a rate or a sparse count is about.
Those get the ratio of their means, with the same game: the bet is on `value - candidate * baseline`, whose expectation
is 0 for the right candidate.
"""

import math
import statistics
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

CONFIDENCE: Final = 0.95
CONFIDENCE_MIN: Final = 0.75
"""That of the range of three values. Fewer values get no interval."""
_WINNING_CAPITAL: Final = 2 / (1 - CONFIDENCE)
_STAKES: Final = (0.1, 0.25, 0.4, 0.55, 0.7, 0.85, 0.99)
"""The best stake depends on the noise, so the capital is divided among these."""
_REACH_MAX, _REACH_MIN = 0.2, 1e-9
_LOG_MAX: Final = 50.0
"""Stands for the logarithm of an infinite ratio."""
_BISECTIONS: Final = 40


class Estimate(NamedTuple):
    """A value and its confidence interval."""

    value: float
    low: float
    high: float
    confidence: float = CONFIDENCE


def median_of_runs(runs: Sequence[Sequence[float]]) -> Estimate:
    """Return the median of all values. Those of one run are not independent, so its interval counts each run once."""
    value = statistics.median(value for run in runs for value in run)
    of_runs = median_of([statistics.median(run) for run in runs])
    return Estimate(value, min(value, of_runs.low), max(value, of_runs.high), of_runs.confidence)


def median_of(values: Sequence[float]) -> Estimate:
    """Return the median, between the two ranks that the binomial distribution gives.

    Fewer than six values cannot reach `CONFIDENCE`. They get their whole range, with the confidence that it has.
    """
    ordered, n = sorted(values), len(values)
    outside, ways, ways_to_miss = 0, n, 1  # in whole numbers, because 2**n soon exceeds a float
    while 1 - 2 * (ways_to_miss + ways) / 2**n >= CONFIDENCE:
        outside += 1
        ways_to_miss += ways
        ways = ways * (n - outside) // (outside + 1)
    confidence = min(CONFIDENCE, 1 - 2 * ways_to_miss / 2**n)
    return Estimate(statistics.median(ordered), ordered[outside], ordered[-1 - outside], confidence)


def ratio_of(pairs: Sequence[tuple[float, float]], limit: float = math.inf) -> Estimate:
    """Return the typical ratio of each pair's first value to its second. All values must be positive.

    The interval is 0 to infinity until there are about eight pairs. A `limit` close to 1 shortens the reach, so that
    differences of that size count in full.
    """
    logs = [math.log(value / baseline) for value, baseline in pairs]
    reach = max(_REACH_MIN, min(_REACH_MAX, abs(math.log(abs(limit)))))

    def distances(candidate: float) -> list[float]:
        return [max(-1.0, min(1.0, (log - candidate) / reach)) for log in logs]

    # If no pair is within reach of the middle, the sum is 0 for a whole range.
    middle = [_first(lambda at: sum(distances(at)) <= 0), _first(lambda at: sum(distances(at)) < 0)]
    return _with_interval(_ratio(statistics.fmean(middle)), distances)


def ratio_of_means(pairs: Sequence[tuple[float, float]]) -> Estimate:
    """Return the ratio of the pairs' first values to their second ones in all. Some value must be positive.

    A bet needs a bound on the values, and takes the greatest so far. For a yes-or-no metric that is exact.
    """
    bound = max(map(max, pairs))
    total, baseline_total = map(math.fsum, zip(*pairs, strict=True))

    def excesses(candidate: float) -> list[float]:
        factor = math.exp(candidate)
        return [(value - factor * baseline) / (bound * max(1, factor)) for value, baseline in pairs]

    return _with_interval(total / baseline_total if baseline_total else math.inf, excesses)


def _with_interval(ratio: float, outcomes: Callable[[float], list[float]]) -> Estimate:
    """Add the interval. `outcomes` lie between -1 and 1, and fall as the logarithm of the candidate rises."""
    low = _first(lambda candidate: not _has_won(outcomes(candidate)))
    high = _first(lambda candidate: _has_won([-outcome for outcome in outcomes(candidate)]))
    return Estimate(ratio, _ratio(low), _ratio(high))


def _ratio(log: float) -> float:
    if log > _LOG_MAX - 1:
        return math.inf
    return round(math.exp(log), 6)  # without the error of the bisection, so that equal values give exactly 1


def _has_won(outcomes: Sequence[float]) -> bool:
    """Return True if betting on positive outcomes has multiplied the capital enough."""
    logs_of_capital = [sum(math.log1p(stake * outcome) for outcome in outcomes) for stake in _STAKES]
    return statistics.fmean(math.exp(min(log, _LOG_MAX)) for log in logs_of_capital) >= _WINNING_CAPITAL


def _first(holds: Callable[[float], bool]) -> float:
    """Return the least logarithm for which a condition holds. It must also hold for all greater ones."""
    low, high = -_LOG_MAX - 1, _LOG_MAX + 1
    for _ in range(_BISECTIONS):
        middle = (low + high) / 2
        low, high = (low, middle) if holds(middle) else (middle, high)
    return high
