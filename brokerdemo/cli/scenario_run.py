"""What `scenario run` does with its scenarios: runs them, shows the progress, and prints and saves the results."""

import shlex
import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import Interrupted, cleaning_up_first
from brokerdemo.cli.report_files import write_report
from brokerdemo.cluster.external.supervisor import DrillInterrupted
from brokerdemo.common.durations import clock
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import plural
from brokerdemo.scenario import exports, picture, report, rerun, result_files, table_lines
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.experiment import Experiment
from brokerdemo.scenario.result import Result, worst_of
from brokerdemo.scenario.run import Run
from brokerdemo.scenario.runner import RunOptions
from brokerdemo.scenario.table import Table, table_by_fault_kind, tables_of
from brokerdemo.scenario.thresholds import ThresholdError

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

    def check(self, out: Path | None) -> None:
        """Raise ClusterError now for a file that could not be written after the runs."""
        # A user who forgets the file's name would otherwise change the next argument's file.
        if self.markdown and Path(self.markdown).suffix.lower() not in _TEXT_SUFFIXES:
            raise opt.usage(f"--markdown {self.markdown} is not a Markdown file", "--markdown summary.md")
        if self.plot and self.plot_format not in picture.FORMATS:
            raise opt.usage(f"--plot {self.plot} is neither SVG, PNG nor PDF", "--plot results.svg")
        if self.plot and not picture.is_available():
            do = f"{shlex.quote(sys.executable)} -m pip install matplotlib"
            raise ClusterError(Code.ENVIRONMENT, "--plot needs matplotlib", "it is in the extra `plot`", do)
        paths = [Path(path).resolve() for path in filter(None, self)]
        taken = {out.resolve() / name for name in result_files.SIGNATURES.keys() - {"junit.xml"}} if out else set()
        if clash := [path for path in paths if path in taken or (paths.count(path) > 1 and not path.is_char_device())]:
            raise opt.usage(f"two reports would be written to {clash[0]}", "give each report its own file")
        for path in filter(None, [self.markdown, self.plot]):
            existed = Path(path).exists()
            _write(path, "ab", b"")
            if not existed:
                Path(path).unlink()

    def save(self, results: Sequence[Result]) -> list[ClusterError]:
        """Write each file. Return an error for each one that could not be written, here or among the results."""
        errors = [error for result in results for error in result.unwritten.values()]
        for kind in (kind for kind, path in self._asdict().items() if path):
            try:
                self._save(kind, results)
            except ClusterError as error:
                errors.append(error)
        return errors

    def _save(self, kind: str, results: Sequence[Result]) -> None:
        if kind == "junit":
            write_report(Path(self.junit), exports.junit(*results))
        elif kind == "markdown":
            _write(self.markdown, "ab", f"\n{exports.markdown(results)}".encode())
        else:
            _write(self.plot, "wb", picture.drawn(results, self.plot_format))


def _write(path: str, mode: str, content: bytes) -> None:
    try:
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        with open(path, mode) as file:
            file.write(content)
    except OSError as error:
        raise ClusterError(Code.ENVIRONMENT, f"{path} cannot be written", str(error.strerror)) from None


def run_all(experiments: Sequence[Experiment], wanted: RunOptions, files: ReportFiles, *, as_json: bool) -> int:
    """Run experiments, and return the exit code. A pass whose report could not be written gets `ENVIRONMENT`."""
    files.check(wanted.out)
    results = [result for experiment in experiments for result in experiment.results]
    places = [wanted.out, *(result.directory for result in results)] if wanted.out else []
    with result_files.claimed(list(dict.fromkeys(places)), Path(files.junit) if files.junit else None) as aside:
        if aside:
            screen.warn(f"the earlier results of --out or --junit are replaced, and kept in {aside}")
        if files.junit:
            write_report(Path(files.junit), exports.junit())
        try:
            code = _run(experiments, wanted, _Output(wanted, as_json))
        finally:
            finished = [result for result in results if result.finished]
            errors = files.save(finished) if finished else []
            for error in errors:
                screen.fail(error)
    return code or (Code.ENVIRONMENT if errors else Code.OK)


def _run(experiments: Sequence[Experiment], wanted: RunOptions, output: _Output) -> int:
    codes, results = [], list[Result]()
    # Only a run can say in which state it has left an external cluster.
    left = "" if wanted.external else f"; the scenario's cluster {'keeps running' if wanted.cluster else 'is gone'}"
    try:
        with cleaning_up_first(f"\nStopped{left}."):
            for experiment in experiments:
                if any(result.not_restored for result in results):
                    screen.warn(f"{experiment.results[0].name} is not run, because the cluster is not restored")
                    continue
                results += experiment.results
                codes.append(output.run(experiment))
    except DrillInterrupted as interruption:
        raise Interrupted(f"\nStopped; {interruption}") from None
    if len(codes) > 1 and not wanted.self_test:
        by_severity = sorted(results, key=lambda result: result.severity)
        output.print_lines(["", *(report.verdict_line(result, output.paint) for result in by_severity)])
    return max(codes) if wanted.self_test else worst_of(results).exit_code


def experiments_of(variants: Sequence[Scenario], wanted: RunOptions) -> list[Experiment]:
    """Return one experiment if there is something to compare, and otherwise one for each scenario."""
    is_one = wanted.against is not None or len({variant.name for variant in variants}) < len(variants)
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
        try:
            experiment.run(lambda result, run: self._show_progress(experiment, result, run))
        except KeyboardInterrupt, DrillInterrupted:
            self._print_results(experiment)
            raise
        self._print_results(experiment)
        code = worst_of(experiment.results).exit_code
        if self._wanted.self_test:
            return self._judge_self_test(experiment.results, code)
        return code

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
            self.print_lines([report.conditions(results[0].environment), *report.code_lines(results)])
            self.print_lines([line for result in results for line in report.variant_lines(result, paint)])
        else:
            self.print_lines(report.lines(results[0], paint))
        names = "report.html,result.json,junit.xml,runs.csv" + ("" if experiment.has_table else ",events.ndjson")
        self.print_lines([f"results  {experiment.directory}/{{{names}}}"])
        if not self._wanted.self_test:
            worst = worst_of(results)
            if worst.trouble and not (worst.is_interrupted or worst.checkout or self._wanted.external):
                self.print_lines([f"rerun    {rerun.command([worst], self._wanted)}"])
            self.print_lines(report.verdict_lines(results, paint))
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
