"""Decides which run comes next: variants and checkouts take turns, and a `ratio` gets runs until it is decided.

A plain scenario is an experiment with one variant. Both the CLI and the pytest plugin run scenarios through here.
"""

import os
import random
import re
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from datetime import datetime
from functools import partial
from itertools import count, groupby
from typing import Final

from brokerdemo.cluster import state_dir
from brokerdemo.scenario import result_files
from brokerdemo.scenario.checkout import Baseline, CheckoutRunner
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.result import Result
from brokerdemo.scenario.run import Run
from brokerdemo.scenario.runner import Runner, RunOptions
from brokerdemo.scenario.thresholds import ThresholdError

RUNS_FOR_MEDIAN: Final = 6
"""The default for each of several variants: the fewest runs that give a median its 95% interval."""
RUNS_FOR_RATIO: Final = 10
"""The default with another checkout."""
SAVE_EVERY_S: Final = 10.0
type Progress = Callable[[Result, Run], None]


class Experiment:
    """The runs of some variants. Those of one scenario must follow each other, and the first is their baseline.

    Raises ThresholdError or ClusterError if the options are invalid. Nothing is started or written before `run`.
    """

    def __init__(self, variants: Sequence[Scenario], options: RunOptions) -> None:
        self._options = options
        self._checkout = Baseline(options.against) if options.against else None
        self.has_table = len(variants) > 1 or self._checkout is not None
        """True if there are several results, each in a subdirectory."""
        name = variants[0].name if self.has_table else _file_name(variants[0])
        moment = f"{datetime.now():%Y%m%d-%H%M%S.%f}"
        self.directory = options.out or state_dir.home() / "runs" / f"{name}-{moment}-{os.getpid()}"
        self._places = count(1)
        self._groups = list(self._groups_of(variants))
        """The runners that are compared with each other, with the baseline first."""
        self.results = [runner.result for group in self._groups for runner in group]
        self._began_s = time.monotonic()

    def _groups_of(self, variants: Sequence[Scenario]) -> Iterator[list[Runner]]:
        if self._checkout is not None:
            groups = [[self._runner(it, self._checkout), self._runner(it)] for it in variants]
        else:
            groups = [list(map(self._runner, same)) for _, same in groupby(variants, key=lambda it: it.story)]
        for baseline, *others in groups:
            for runner in others:
                runner.result.baseline = baseline.result
            scenario = baseline.result.scenario
            ratios = [threshold for threshold in scenario.thresholds if threshold.is_ratio]
            if others and not baseline.result.checkout:
                baseline.result.scenario = _as_baseline(scenario)
            if ratios and self._options.for_ms:
                raise ThresholdError(f"{ratios[0].label} needs runs that take turns, which --for does not make")
            # A single run is for reproducing a failure. Its ratio stays not judged.
            if ratios and not others and not self._options.only_run:
                raise ThresholdError(f"{ratios[0].label} needs a baseline: add --against DIR, or --vary NAME=A,B")
            yield [baseline, *others]

    def _runner(self, scenario: Scenario, checkout: Baseline | None = None) -> Runner:
        options = self._options
        at_least = RUNS_FOR_RATIO if self._checkout else RUNS_FOR_MEDIAN if self.has_table else scenario.repeat
        repeat = 1 if options.self_test else options.repeat or max(scenario.repeat, at_least)
        place = self.directory / f"{next(self._places)}-{_file_name(scenario)}" if self.has_table else self.directory
        if checkout is not None:
            return CheckoutRunner(checkout, scenario, options, repeat, place)
        return Runner(scenario, options, repeat, place)

    def run(self, progress: Progress = lambda result, run: None) -> None:
        """Make the runs, judge them, and write the results. That is also done after an interruption."""
        result_files.save(self.directory, self.results)  # with the status `running`, before anything can fail
        if errors := [error for result in self.results for error in result.unwritten.values()]:
            raise errors[0]
        try:
            with ExitStack() as stack:
                for runner in (runner for group in self._groups for runner in group):
                    stack.callback(runner.close)
                    runner.open()
                self._began_s = time.monotonic()
                if self._options.for_ms:
                    self._soak(self._options.for_ms, progress)
                else:
                    self._take_turns(progress)
        finally:
            for result in self.results:
                result.is_interrupted = sys.exception() is not None
                result.finish()
            result_files.finish(self.directory, self.results, self._options)

    def _soak(self, for_ms: int, progress: Progress) -> None:
        for runner in (runner for group in self._groups for runner in group):
            runner.soak(for_ms, partial(progress, runner.result))
            if self._ends_all(runner):
                return

    def _take_turns(self, progress: Progress) -> None:
        saved_s = time.monotonic()
        for number in [self._options.only_run] if self._options.only_run else count(1):
            turns = self._turns(number)
            if not turns:
                return
            for runner in turns:
                run = runner.run(number)
                runner.result.note_unmeasured(run)
                progress(runner.result, run)
                if self._ends_all(runner):
                    return
            # Writing all earlier runs after each one would take ever longer.
            if number == 1 or time.monotonic() > saved_s + SAVE_EVERY_S:
                for result in self.results:
                    result.write()
                saved_s = time.monotonic()

    def _ends_all(self, runner: Runner) -> bool:
        """Return True if a run has left a cluster that all variants use in a state which allows no further fault."""
        return runner.has_stopped and (self._options.external is not None or self._options.cluster is not None)

    def _turns(self, number: int) -> list[Runner]:
        """Return who makes a run with this number, in a seeded order in which the runs of a group stay together."""
        shuffler = random.Random(f"{self.results[0].seed}/{number}/turns")
        turns = []
        for group in shuffler.sample(self._groups, len(self._groups)):
            due = self._due(group, number)
            turns += shuffler.sample(due, len(due))
        return turns

    def _due(self, group: Sequence[Runner], number: int) -> list[Runner]:
        baseline, *others = group
        if baseline.result.checkout and any(runner.has_stopped for runner in group):
            return []  # one half of a pair is of no use
        if self._options.only_run or number <= baseline.result.repeat:
            return [runner for runner in group if not runner.has_stopped]
        if self._options.self_test or baseline.has_stopped or self.budget_left_s <= 0:
            return []
        undecided = [runner for runner in others if _is_undecided(runner.result)]
        return [baseline, *undecided] if undecided else []

    @property
    def budget_left_s(self) -> float:
        return self._options.budget_ms / 1000 - (time.monotonic() - self._began_s)

    @property
    def runs_made(self) -> int:
        return sum(len(result.runs) for result in self.results)

    @property
    def runs_planned(self) -> int:
        """The number of runs, without those that a ratio may add."""
        return sum(1 if self._options.only_run else result.repeat for result in self.results)

    @property
    def planned_left_s(self) -> float:
        """An estimate of the time that the remaining planned runs take. At least one must have been made."""
        return (time.monotonic() - self._began_s) / self.runs_made * max(0, self.runs_planned - self.runs_made)


def _is_undecided(result: Result) -> bool:
    """Return True if further runs could turn the verdict of a result from not judged into another one."""
    if any(run.trouble for run in result.runs):
        return False
    verdicts = [result.judged(threshold) for threshold in result.scenario.thresholds if threshold.is_ratio]
    return not any(verdict.has_failed for verdict in verdicts) and any(map(result.needs_more_pairs, verdicts))


def _file_name(scenario: Scenario) -> str:
    variant = "".join(f"-{name}={value}" for name, value in scenario.variant.items())
    return scenario.name + re.sub(r"[^\w=.+-]", "_", variant, flags=re.ASCII)[:100]


def run_variant(variants: Sequence[Scenario], place: int, options: RunOptions) -> Result:
    """Run one of a scenario's variants, and return its result. For a ratio, it takes turns with the first."""
    chosen = [variants[place]]
    has_ratio = any(it.is_ratio for it in (*variants[0].thresholds, *variants[0].external_thresholds))
    if has_ratio and place > 0:
        chosen.insert(0, variants[0])
    elif has_ratio and len(variants) > 1:
        chosen = [_as_baseline(variants[0])]
    experiment = Experiment(chosen, options)
    experiment.run()
    return experiment.results[-1]


def _as_baseline(scenario: Scenario) -> Scenario:
    """Return a scenario without its ratios, which only the other variants can meet."""
    return replace(
        scenario,
        thresholds=tuple(it for it in scenario.thresholds if not it.is_ratio),
        external_thresholds=tuple(it for it in scenario.external_thresholds if not it.is_ratio),
    )
