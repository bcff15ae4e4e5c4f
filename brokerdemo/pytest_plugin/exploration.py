"""Runs a test under the `explore` marker without faults and then at each fault point, and reports the outcomes."""

import shlex
import sys
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.plurals import some
from brokerdemo.common.visible_text import displayed
from brokerdemo.kafka.client import real_time as time
from brokerdemo.kafka.request_faults import SIGNALS_CLIENT, Point
from brokerdemo.pytest_plugin.explored_run import Options, Run, default_points, explored_run, why_impossible
from brokerdemo.pytest_plugin.session import IN_USE, RUN, VARIANT
from brokerdemo.testing.explore.planning.destination import DESTINATION, DestinationPoint, parse_destination
from brokerdemo.testing.explore.planning.points import left_out_hang
from brokerdemo.testing.explore.scheduling.progress import ProgressEstimator
from brokerdemo.testing.explore.verdicts.outcomes import Outcome, Results, split_accepted
from brokerdemo.testing.harness.clients.watch import NotPassed
from brokerdemo.testing.harness.fixtures.synchronous_cluster import Brokers
from brokerdemo.testing.harness.programs.run_variables import refuse_fixed_name
from brokerdemo.testing.harness.programs.service_spec import as_tuple
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.known_bugs import known_bug
from brokerdemo.testing.judge.result import Result, opening_line
from brokerdemo.testing.judge.verdict import Evidence

_CRASHES_BY_ITSELF = pytest.StashKey[bool]()
"""True if a service of the test has crashed without a fault too."""


class _Interrupted(KeyboardInterrupt):
    """Ctrl-C during the points of a test. `reports` have the outcomes of those that had finished."""

    def __init__(self, reports: list[pytest.TestReport]) -> None:
        self.reports = reports


def explore(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """Explore a test, and log it as a single one. This replaces pytest's own protocol for the test."""
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    if cancel_timer := getattr(item.ihook, "pytest_timeout_cancel_timer", None):
        cancel_timer(item=item)  # pytest-timeout applies to each run instead
    try:
        *reports, teardown = _explore(item, item.get_closest_marker("explore"))
    except _Interrupted as interrupted:
        for report in interrupted.reports:
            item.ihook.pytest_runtest_logreport(report=report)
        raise KeyboardInterrupt from None
    # The runs kept module- and session-scoped fixtures alive. Tear down those that the next test does not need.
    end = pytest.CallInfo.from_call(partial(_runner(item).pytest_runtest_teardown, item, nextitem), "teardown")
    for report in (*reports, pytest.TestReport.from_item_and_call(item, end) if end.excinfo else teardown):
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)


def run_phases(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """Set up, call and tear down a test for its current run."""
    with _collecting_reports(item, item.stash[RUN]):
        _runner(item).pytest_runtest_protocol(item=item, nextitem=nextitem)


def _runner(item: pytest.Item) -> Any:
    """Return pytest's own hooks, without those of a plugin that reruns tests."""
    return item.config.pluginmanager.get_plugin("runner")


def call_body(item: pytest.Item, run: Run) -> Generator[None, object, object]:
    """Arm the fault of this run for the body of the test, and record the requests."""
    brokers = (item.stash.get(IN_USE, None) or item.session.stash[IN_USE]).brokers
    try:
        with (
            _watched(brokers, run),
            explored_run(brokers, run.point, run.options.client, run.history, run.destination),
        ):
            run.is_in_body = True
            try:
                returned = yield
                run.has_completed_body = True
                return returned
            finally:
                run.is_in_body, run.has_service = False, bool(brokers.services)
    except NotPassed as error:
        run.failed_watch = error.seen
        raise
    finally:
        run.watches = [watch.seen for watch in brokers.aio.watches if watch.seen.is_known]


@contextmanager
def _watched(brokers: Brokers, run: Run) -> Iterator[None]:
    """Judge the block by the watch that the arguments of the marker describe, if any. Raises ClusterError (usage)."""
    options = run.options
    if not any(options.service.values()):
        yield
        return
    watch = brokers.aio.watch(**options.service | {"accept": sorted(options.accepted)})
    brokers._run(watch.__aenter__)
    yield
    brokers._run(partial(watch.__aexit__, None))
    run.marker_watch = watch.seen


def _explore(item: pytest.Item, marker: pytest.Mark | None) -> list[pytest.TestReport]:
    """Run the test once without faults and once per fault point. Return the first run's reports with all outcomes."""
    mistake, options = "", Options()
    points: list[Point] = []
    try:
        options, points = _options(item, marker)
    except (TypeError, ValueError, ClusterError) as error:
        mistake = f"@pytest.mark.explore: {error}"
    accepted, patterns = split_accepted(as_tuple(options.accept))
    clean = _run(item, None, options)
    item.stash[_CRASHES_BY_ITSELF] = bool(clean.crashes)
    has_all_phases = len(clean.reports) >= 3  # setup, call and teardown
    if clean.failure or not has_all_phases or not all(report.passed for report in clean.reports):
        return clean.reports
    for point in reversed(points):  # so that the first impossible point is reported
        if reason := why_impossible(point, has_service=clean.has_service, has_destination=bool(options.destination)):
            mistake = f"@pytest.mark.explore: {reason}"
    if clean.destination and not clean.destination.observations.probe_requests:
        mistake = "@pytest.mark.explore: nothing was sent to $BROKERDEMO_DESTINATION in the body of this test"
    is_chosen = bool(points)
    derived = default_points(clean.history, clean.destination, has_service=clean.has_service)
    points = points or derived
    is_client_absent = bool(options.client) and not clean.history.requests
    # The marker of a module or a class may accept a point that only some of its tests have.
    if marker in item.own_markers and points and not is_client_absent:
        try:
            Results[Run](points=points, derived=derived, accept=patterns).check_patterns()
        except ClusterError as error:
            mistake = mistake or f"@pytest.mark.explore: {error}"
    call = clean.reports[1]
    if mistake or is_client_absent or (marker and not points):
        whose = f"no client with the id {options.client!r}" if options.client else "no client"
        call.outcome, call.longrepr = "failed", mistake or f"nothing to explore: {whose} sent a request in this test"
    elif points:
        results = Results[Run](
            points=points,
            are_chosen=is_chosen,
            accept=patterns,
            accepted=accepted,
            strict=options.strict,
            needs_destination=bool(options.destination) and not is_chosen,
        )
        _print_progress(item, _opening(results, options))
        try:
            _try_points(item, results, options, call)
        except KeyboardInterrupt:
            raise _Interrupted(clean.reports) from None
        finally:
            _add_outcomes(call, results, options, "" if is_chosen else left_out_hang(clean.history))
    return clean.reports


def _options(item: pytest.Item, marker: pytest.Mark | None) -> tuple[Options, list[Point]]:
    """Return the arguments of the marker, and the points that are named. Raises an error for a wrong one."""
    options = Options.parse(*marker.args, **marker.kwargs) if marker else Options()
    split_accepted(as_tuple(options.accept))
    refuse_fixed_name()
    if options.destination:
        parse_destination(options.destination)
    texts = item.config.getoption("--brokers-explore-at") or as_tuple(options.at)
    return options, [(DestinationPoint if text.startswith(DESTINATION) else Point).parse(text) for text in texts]


def _opening(results: Results[Run], options: Options) -> str:
    faults = some(map(str, results.points), 3) if results.are_chosen else "one in each run, at each type of request"
    judged_by = ["the test's assertions", *(["a watch"] if any(options.service.values()) else [])]
    timing = "that of the test's cluster"
    return opening_line(faults=faults, timing=timing, judged_by=judged_by, accepted=results.accepted)


def _print_progress(item: pytest.Item, text: str) -> None:
    """Print the progress of an exploration at once. The terminal reporter of an xdist worker prints nothing."""
    reporter: Any = item.config.pluginmanager.get_plugin("terminalreporter")
    if reporter is None or hasattr(item.config, "workerinput"):
        print(f"exploring {item.nodeid}: {text}", file=sys.stderr, flush=True)
    else:
        reporter.write_line(f"exploring {item.nodeid}: {text}")
        reporter.flush()


def _try_points(item: pytest.Item, results: Results[Run], options: Options, call: pytest.TestReport) -> None:
    """Run the test once per fault point, and add the time that this takes to the report `call`."""
    progress = ProgressEstimator(results, time.monotonic_ns() / NS_PER_S)
    _print_progress(item, progress.opening())
    for point in results.points:
        for tries in count(1):
            runs = [_attempt(item, point, options, results)]
            if not results.needs_another_run(point, runs[0].evidence, tries, runs[0].run.seconds):
                break
        while not options.strict and (again := results.to_repeat(runs)) is not None:
            runs.append(_attempt(item, again, options, results))
        call.duration += sum(attempt.run.seconds for attempt in runs)
        results.outcomes.append(results.confirmed(runs))
        if results.failures and options.first:
            break
        if line := progress.line_for_log(time.monotonic_ns() / NS_PER_S):
            _print_progress(item, line)


def _add_outcomes(call: pytest.TestReport, results: Results[Run], options: Options, left_out: str) -> None:
    """Add the outcomes to the report of the clean run, and let it fail unless the exploration has passed."""
    rows = []
    for outcome in results.outcomes:
        row = "  ".join(results.row(outcome))
        rows.append(f"{row}: {outcome.known_bug}" if outcome.known_bug else row)
    call.sections.append(("explore", displayed(rows)))
    call.user_properties += [("explored", row) for row in rows]
    call.user_properties.append(("explore_result", _result(results, left_out).as_json()))
    if results.failures:
        point, run = results.failures[0].smallest, results.failures[0].run
        lines = [
            f"the test fails at {', '.join(str(outcome.point) for outcome in results.failures)}",
            f"    again:     pytest --brokers-explore-at {shlex.quote(str(point))}",
        ]
        if bug := results.failures[0].known_bug:
            lines.append(f"    cause:     {bug}")
        if python := point.as_python(client=options.client):
            lines.append(f"    in a test: {python}")
        lines += ["", *run.crashes]
        if run.failure:
            lines.append(run.failure.longreprtext)
            call.sections = [section for section in run.failure.sections if section[0] == "brokers"] + call.sections
        call.outcome, call.longrepr = "failed", "\n".join(lines)
    elif results.doubt:
        call.outcome, call.longrepr = "failed", displayed([f"not judged: {results.doubt}", *rows])


def _result(results: Results[Run], left_out: str) -> Result:
    """Return the result of an explored test. Each count is the highest that a watch has seen in a run."""
    watched = [seen.result for outcome in results.outcomes for seen in outcome.run.watches]

    def highest(counts: Iterable[int | None]) -> int | None:
        return max((count for count in counts if count is not None), default=None)

    accepted = [*results.accepted_findings, *(name for result in watched for name in result.accepted)]
    return Result(
        verdict=results.verdict,
        lost=highest(result.lost for result in watched),
        at_risk=highest(result.at_risk for result in watched),
        duplicates=highest(result.duplicates for result in watched),
        accepted=tuple(dict.fromkeys(accepted)),
        not_covered=(left_out,) if left_out else (),
    )


def _attempt(item: pytest.Item, point: Point, options: Options, results: Results[Run]) -> Outcome[Run]:
    run = _run(item, point, options)
    is_triggered = run.history.first_trigger is not None or bool(run.destination and run.destination.struck)
    evidence = Evidence(
        is_triggered=is_triggered,
        is_finished=True,
        check_failed=run.failure is not None,
        is_compared=not any(report.skipped for report in run.reports),
    )
    watch = run.failed_watch if run.failure else run.marker_watch
    if watch and not run.failed_subtests and evidence.is_compared:  # the watch knows what has gone wrong
        seen = watch._evidence
        evidence = replace(seen, is_triggered=is_triggered, is_compared=seen.is_compared and run.has_completed_body)
    if run.crashes and not item.stash[_CRASHES_BY_ITSELF] and not _may_exit(point):
        evidence = replace(evidence, has_crashed=True)
    bug = known_bug(run.history, evidence.failures, run.failure.longreprtext) if run.failure else ""
    return results.outcome(point, evidence, run, bug)


def _may_exit(point: Point) -> bool:
    """Return whether a correct service may exit at a point, as in `brokerdemo explore`."""
    return point.is_lasting or point.action in SIGNALS_CLIENT


def _run(item: pytest.Item, point: Point | None, options: Options) -> Run:
    run = item.stash[RUN] = Run(point, options, ProgramHistory(time.time_ns() - time.monotonic_ns()))
    item.stash[VARIANT] = f"[{point}]" if point else ""
    try:
        # With its parent as the next item, only the fixtures of the test itself are torn down.
        item.ihook.pytest_runtest_protocol(item=item, nextitem=item.parent)
    finally:
        del item.stash[RUN]
        run.environment.close()  # after Ctrl-C, or an error in the teardown of a fixture
    return run


@contextmanager
def _collecting_reports(item: pytest.Item, run: Run) -> Iterator[None]:
    """Collect the reports of a run instead of logging them. Only the subtests of the clean run are logged at once."""
    hooks_of = item.session.gethookproxy

    class Hooks:
        def __init__(self, path: Path) -> None:
            self._hooks = hooks_of(path)

        def __getattr__(self, name: str) -> Any:
            is_muted = name in ("pytest_runtest_logstart", "pytest_runtest_logfinish")
            return (lambda **_: None) if is_muted else getattr(self._hooks, name)

        def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
            if not run.is_in_body:
                run.reports.append(report)
            elif run.point is None:
                self._hooks.pytest_runtest_logreport(report=report)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(item.session, "gethookproxy", Hooks)
        yield
