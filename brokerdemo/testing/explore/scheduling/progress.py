"""The progress of an exploration in words, with an estimate of the time that is left. The marker shares it."""

from dataclasses import dataclass, field
from math import ceil
from typing import Any

from brokerdemo.common.plurals import plural
from brokerdemo.testing.explore.verdicts.outcomes import Results

LOG_EVERY_S = 10
"""The least time between two progress lines in a log, so that they do not outnumber the rows of the points."""
SECONDS_SHOWN_MAX = 90
"""A longer estimate is given in minutes, because it is not accurate to the second."""


@dataclass(slots=True)
class ProgressEstimator:
    """Follows `results` from `began_s`, when its first point starts. `jobs` points are tried at once."""

    results: Results[Any]
    began_s: float
    jobs: int = 1
    _done_before: int = field(init=False)
    """The number of points that had an outcome at the start, as after `--resume`."""
    _logged_s: float | None = None

    def __post_init__(self) -> None:
        self._done_before = len(self.results.outcomes)

    def opening(self) -> str:
        """Return the line that precedes the first point, such as `63 points to try`."""
        points = plural(len(self.results.points), "point")
        if self._done_before:
            return f"{points}, of which {len(self.results.remaining)} are left to try"
        return f"{points} to try"

    def line(self, now_s: float) -> str:
        """Return the counts and the estimate, such as `12 of 63 points, 1 failed, about 4 min left`."""
        results = self.results
        done, left = len(results.outcomes), len(results.remaining)
        text = f"{done} of {plural(len(results.points), 'point')}, {len(results.failures)} failed"
        # There is no estimate before a point has been timed. Those that `--resume` has loaded took none of this time.
        if done == self._done_before or not left:
            return text
        # When the first of several parallel points ends, the others are nearly done too. At most `left` are running.
        done_or_nearly = max(done - self._done_before, min(self.jobs, left))
        left_s = (now_s - self.began_s) * left / done_or_nearly
        estimate = f"{ceil(left_s)} s" if left_s <= SECONDS_SHOWN_MAX else f"{round(left_s / 60)} min"
        return f"{text}, about {estimate} left"

    def line_for_log(self, now_s: float) -> str:
        """Return `line` after the first point, and then every few seconds. Otherwise return an empty string."""
        is_too_soon = self._logged_s is not None and now_s < self._logged_s + LOG_EVERY_S
        if is_too_soon or not self.results.remaining:  # after the last point, the summary has the counts
            return ""
        self._logged_s = now_s
        return self.line(now_s)
