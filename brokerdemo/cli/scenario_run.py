"""What `scenario run` does with its scenarios: runs them, shows the progress, and prints and saves the results."""

import shlex
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import Interrupted, cleaning_up_first
from brokerdemo.cli.report_files import write_report
from brokerdemo.cluster.external.supervisor import DrillInterrupted
from brokerdemo.common.durations import clock, format_ms
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import plural
from brokerdemo.scenario import discovery, exports, picture, report, table_lines
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.experiment import Experiment
from brokerdemo.scenario.result import Result, worst_of
from brokerdemo.scenario.run import Run
from brokerdemo.scenario.runner import RunOptions
from brokerdemo.scenario.table import Table, table_by_fault_kind, tables_of
from brokerdemo.scenario.thresholds import ThresholdError, parse_flag

RUN_LINES_MAX: Final = 5
"""More runs get one line of progress instead of a line each."""
PROGRESS_EVERY_S: Final = 10.0
"""In a log, which cannot replace a line as a terminal does."""
_TEXT_SUFFIXES: Final = ("", ".md", ".markdown", ".txt")


class ReportFiles(NamedTuple):
    """The paths of `--junit`, `--markdown` and `--plot`. Each may be empty."""

    junit: str
    markdown: str
    plot: str

    @property
    def plot_format(self) -> str:
        return Path(self.plot).suffix.lower().removeprefix(".")

    def prepare(self) -> None:
        """Raise ClusterError now for a file that could not be written after the runs."""
        # A user who forgets the file's name would otherwise change the next argument's file.
        if self.markdown and Path(self.markdown).suffix.lower() not in _TEXT_SUFFIXES:
            raise opt.usage(f"--markdown {self.markdown} is not a Markdown file", "--markdown summary.md")
        if self.plot and self.plot_format not in picture.FORMATS:
            raise opt.usage(f"--plot {self.plot} is neither SVG, PNG nor PDF", "--plot results.svg")
        if self.plot and not picture.is_available():
            do = f"{shlex.quote(sys.executable)} -m pip install matplotlib"
            raise ClusterError(Code.ENVIRONMENT, "--plot needs matplotlib", "it is in the extra `plot`", do)
        for path in filter(None, [self.markdown, self.plot]):
            existed = Path(path).exists()
            _write(path, "ab", b"")
            if not existed:
                Path(path).unlink()
        if self.junit:
            write_report(Path(self.junit), exports.junit())

    def save(self, results: Sequence[Result]) -> None:
        if self.junit:
            write_report(Path(self.junit), exports.junit(*results))
        if self.markdown:
            _write(self.markdown, "ab", f"\n{exports.markdown(results)}".encode())
        if self.plot:
            _write(self.plot, "wb", picture.drawn(results, self.plot_format))


def _write(path: str, mode: str, content: bytes) -> None:
    try:
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        with open(path, mode) as file:
            file.write(content)
    except OSError as error:
        raise ClusterError(Code.ENVIRONMENT, f"{path} cannot be written", str(error.strerror)) from None


def run_all(variants: Sequence[Scenario], wanted: RunOptions, files: ReportFiles, *, as_json: bool) -> int:
    """Run the variants of some scenarios, and return the exit code."""
    experiments = _experiments(variants, wanted)
    files.prepare()
    output = _Output(wanted, as_json)
    codes, results = [], []
    # Only a run can say in which state it has left an external cluster.
    left = "" if wanted.external else f"; the scenario's cluster {'keeps running' if wanted.cluster else 'is gone'}"
    try:
        with cleaning_up_first(f"\nStopped{left}."):
            for experiment in experiments:
                results += experiment.results
                codes.append(output.run(experiment))
                if any(result.not_restored for result in results):
                    break
    except DrillInterrupted as interruption:
        raise Interrupted(f"\nStopped; {interruption}") from None
    finally:
        if finished := [result for result in results if result.finished]:
            files.save(finished)
    if len(codes) > 1 and not wanted.self_test:
        output.print_lines(["", *(report.verdict_line(it, output.paint) for it in sorted(results, key=_severity))])
    return max(codes) if wanted.self_test else worst_of(results).exit_code


def _severity(result: Result) -> int:
    return result.severity


def _experiments(variants: Sequence[Scenario], wanted: RunOptions) -> list[Experiment]:
    """Return one experiment if there is something to compare, and otherwise one for each scenario."""
    files_by_name: dict[str, Path] = {}
    is_one = wanted.against is not None or len({variant.story for variant in variants}) < len(variants)
    for variant in variants:
        first = files_by_name.setdefault(variant.name, variant.file)
        if first.resolve() != variant.file.resolve() and (is_one or wanted.out):
            raise opt.usage(f"both {first} and {variant.file} have a scenario {variant.name}", "rename one of them")
    try:
        if is_one or len(variants) == 1:
            return [Experiment(variants, wanted)]
        return [Experiment([it], replace(wanted, out=wanted.out and wanted.out / it.name)) for it in variants]
    except ThresholdError as error:
        what = f"--threshold: {error}" if wanted.thresholds else str(error)
        raise opt.usage(what, "brokerdemo scenario run --help") from None


class _Output:
    """Prints the course and the results of experiments. With `--json`, all but the result goes to stderr."""

    def __init__(self, wanted: RunOptions, as_json: bool) -> None:
        self._wanted, self._as_json = wanted, as_json
        self._look = screen.look()
        self.paint = self._look.paint
        self._progress_s = time.monotonic()
        self._replaces_line = sys.stdout.isatty() and not as_json

    def print_lines(self, lines: Sequence[str]) -> None:
        for line in lines:
            (screen.say if self._as_json else screen.out)(line)

    def run(self, experiment: Experiment) -> int:
        """Run an experiment and print its results, also those before an interruption. Return the exit code."""
        self.print_lines(self._headings(experiment))
        self._progress_s = time.monotonic()
        with self._printing_results(experiment):
            experiment.run(lambda result, run: self._show_progress(experiment, result, run))
        code = worst_of(experiment.results).exit_code
        if self._wanted.self_test:
            return self._judge_self_test(experiment.results, code)
        return code

    @contextmanager
    def _printing_results(self, experiment: Experiment) -> Iterator[None]:
        try:
            yield
        except KeyboardInterrupt, DrillInterrupted:
            self._print_results(experiment)
            raise
        self._print_results(experiment)

    def _headings(self, experiment: Experiment) -> list[str]:
        headings = {}
        running = self._wanted.external.bootstrap if self._wanted.external else self._wanted.cluster
        for result in experiment.results:
            scenario = result.scenario
            same = [other.scenario for other in experiment.results if other.scenario.story is scenario.story]
            clusters = [other.cluster_text.split(", ") for other in same]
            common = [part for part in clusters[0] if all(part in cluster for cluster in clusters)]
            where = [f"on {running}"] if running else common
            name = scenario.name if experiment.has_table else scenario.full_name
            headings[name] = f"{self.paint(name, 'strong')}   {', '.join([*where, f'seed {result.seed}'])}"
        return list(headings.values())

    def _show_progress(self, experiment: Experiment, result: Result, run: Run) -> None:
        if result.soak and (run.faults or run.trouble):
            self._clear_progress()
            self.print_lines(list(report.fault_lines(result, run, self.paint)))
            self._progress_s = time.monotonic()
        elif not result.soak and not experiment.has_table and experiment.runs_planned <= RUN_LINES_MAX:
            if experiment.runs_planned > 1:
                self.print_lines([report.run_line(result, run, self.paint)])
        elif self._replaces_line:
            screen.control(f"\r\x1b[K{self._progress_line(experiment, result, run)}")
        elif time.monotonic() > self._progress_s + PROGRESS_EVERY_S:
            self._progress_s = time.monotonic()
            self.print_lines([self._progress_line(experiment, result, run)])

    def _progress_line(self, experiment: Experiment, result: Result, run: Run) -> str:
        if result.soak and self._wanted.for_ms:
            return f"  run {run.number}, {clock(max(0, self._wanted.for_ms - result.soak.seconds * 1000))} left"
        made, planned = experiment.runs_made, experiment.runs_planned
        if made <= planned:
            return f"  run {made} of {planned}, about {clock(experiment.planned_left_s * 1000)} left"
        return f"  run {made}: a ratio is undecided, at most {clock(max(0, experiment.budget_left_s) * 1000)} left"

    def _clear_progress(self) -> None:
        if self._replaces_line:
            screen.control("\r\x1b[K")

    def _print_results(self, experiment: Experiment) -> None:
        results, paint = experiment.results, self.paint
        if not all(result.finished for result in results):
            return
        self._clear_progress()
        for result in results:
            if result.soak and result.measured_runs:
                self.print_lines([paint(result.name, "strong")] if experiment.has_table else [""])
                self._print_table(table_by_fault_kind(result))
                self.print_lines(report.soak_lines(result))
        if experiment.has_table:
            for table in tables_of(results):
                self._print_table(table)
            self.print_lines([report.conditions(results[0].environment)])
            self.print_lines([line for result in results for line in report.variant_lines(result, paint)])
        else:
            self.print_lines(report.lines(results[0], paint))
        names = "report.html,result.json,junit.xml,runs.csv" + ("" if experiment.has_table else ",events.ndjson")
        self.print_lines([f"results  {experiment.directory}/{{{names}}}"])
        if not self._wanted.self_test:
            self.print_lines(self._rerun_lines(worst_of(results)))
            self.print_lines(
                report.verdict_lines(results, paint)
                if experiment.has_table
                else [report.verdict_line(results[0], paint)]
            )
        if self._as_json:
            screen.emit(
                exports.experiment_json(experiment.directory, results) if experiment.has_table else results[0].as_json()
            )

    def _print_table(self, table: Table) -> None:
        lines = table_lines.lines(table, self.paint, width=self._look.width, unicode=self._look.unicode)
        for line in lines:
            (screen.say if self._as_json else screen.document)(line)  # a wrapped row would break the columns

    def _judge_self_test(self, results: Sequence[Result], code: int) -> int:
        what = f"{plural(sum(len(it.verdicts) for it in results), 'impossible threshold')} gave exit code {code}"
        if code == Code.THRESHOLD:
            self.print_lines([f"self-test passed: {what}, as they must"])
            return Code.OK
        self.print_lines([f"self-test FAILED: {what} instead of {Code.THRESHOLD}"])
        return Code.SCENARIO_BROKEN

    def _rerun_lines(self, result: Result) -> list[str]:
        """Return the command that repeats a result that has not passed, unless it is the one that was typed."""
        has_failed_run = any(run.trouble for run in result.runs)
        has_ratio = any(not verdict.passed and verdict.threshold.is_ratio for verdict in result.verdicts)
        has_failed_here = result.trouble and not result.is_interrupted and not result.checkout
        if not has_failed_here or self._wanted.external:
            return []
        if has_ratio and not has_failed_run:
            return []
        return [f"rerun    {opt.command('scenario', 'run', *_rerun_words(result, self._wanted))}"]


def _rerun_words(result: Result, wanted: RunOptions) -> Iterator[object]:
    """Yield the arguments that repeat a failed result: its first failed run, or all runs if a threshold has failed."""
    scenario = result.scenario
    yield from (discovery.selector_of(scenario), "--seed", result.seed)
    failed = [run.number for run in result.runs if run.trouble]
    if wanted.for_ms:
        yield from ("--for", format_ms(wanted.for_ms))
    elif wanted.only_run or (failed and result.repeat > 1):
        yield from ("--only-run", wanted.only_run or failed[0])
    elif result.repeat != scenario.repeat:
        yield from ("--repeat", result.repeat)
    for name, value in scenario.variant.items():
        yield from ("--vary", f"{name}={value}")
    for text in wanted.thresholds:
        if not parse_flag(text).is_ratio:
            yield from ("--threshold", text)
    for finding in sorted(wanted.accept):
        yield from ("--accept", finding)
    if wanted.cluster is not None:
        yield from ("--on", wanted.cluster, *["--dedicated"] * wanted.dedicated)
        return
    if scenario.kafka_version:
        yield from ("--kafka-version", scenario.kafka_version)
    if scenario.like_kafka:
        yield "--like-kafka"
    elif "--no-like-kafka" in wanted.passed_on:
        yield "--no-like-kafka"
