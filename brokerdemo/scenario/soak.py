"""What is kept of a scenario that is repeated on one cluster for some time.

Memory must not grow with that time. So each run goes to a file, without its fault reports, and is read back for the
summary. Only the worst run so far stays whole, with what its replay needs.
"""

import pickle
import tempfile
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.scenario.run import Run
from brokerdemo.scenario.thresholds import Threshold

WAITS_PER_S: Final = 20
"""Of the writes in each such slice of time, only the longest wait is kept."""


class Period(NamedTuple):
    """The time in which a fault was in effect, in seconds since the start."""

    kind: str
    began_s: float
    ended_s: float


class Soak:
    """Collects the runs. `waits`, `lags` and `periods` are filled by `finish`."""

    def __init__(self, directory: Path, thresholds: Sequence[Threshold]) -> None:
        self.limits = [it for it in thresholds if it.is_upper_limit and it.aggregation != "count"]
        """The upper limits on single values. They rank the runs, so that the report can replay the worst."""
        self.began_ns = time.monotonic_ns()
        self.seconds = 0.0
        self.latest: Run | None = None
        self.worst: Run | None = None
        self.waits: list[tuple[float, float]] = []
        """When writes were due, in seconds since the start, and how many milliseconds they have waited."""
        self.lags: list[tuple[float, int]] = []
        """The peaks of the readers' lag, each after its time in seconds since the start."""
        self.periods: list[Period] = []
        self._file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115 (`finish` closes it)

    def add(self, run: Run, waits: Iterable[tuple[float, float]], lags: Iterable[tuple[int, int]] = ()) -> None:
        """Store a run that has ended. `waits` has the due time of writes in nanoseconds, and their waits."""
        self.latest, self.seconds = run, self.since_start_s(time.monotonic_ns())
        if self.worst is None or run.badness(self.limits) > self.worst.badness(self.limits):
            self.worst = run
        # The prober lists only the first writes of a long run, but each fault's report has its longest wait.
        of_faults = [(fault["t_ns"], fault["unavailable_ms"]) for fault in run.faults if fault["unavailable_ms"]]
        longest: dict[float, float] = {}
        for due_ns, wait_ms in [*waits, *of_faults]:
            slice_s = round(self.since_start_s(due_ns) * WAITS_PER_S) / WAITS_PER_S
            longest[slice_s] = max(wait_ms, longest.get(slice_s, 0))
        periods = [self._period_of(run, fault) for fault in run.faults]
        peaks = [(self.since_start_s(t_ns), lag) for t_ns, lag in lags]
        pickle.dump((replace(run, faults=[], before=None), sorted(longest.items()), peaks, periods), self._file)

    def finish(self) -> list[Run]:
        """Read the runs back, and return them."""
        runs = []
        with self._file, suppress(EOFError, pickle.UnpicklingError):  # the end of the file
            self._file.seek(0)
            while True:
                run, waits, peaks, periods = pickle.load(self._file)
                runs.append(self.worst if self.worst and self.worst.number == run.number else run)
                self.waits += waits
                self.lags += peaks
                self.periods += periods
        return runs

    def since_start_s(self, t_ns: float) -> float:
        return (t_ns - self.began_ns) / NS_PER_S

    def _period_of(self, run: Run, fault: FaultReport) -> Period:
        ended_ns = fault["t_ns"] + max(fault["healed_ms"] or 0, run.outage_ms(fault["fault"])) * NS_PER_MS
        return Period(run.fault_kinds[fault["fault"]], self.since_start_s(fault["t_ns"]), self.since_start_s(ended_ns))
