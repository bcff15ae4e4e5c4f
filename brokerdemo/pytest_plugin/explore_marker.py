"""The `explore` marker: after a test passes, run it again once for each fault point in the requests that it sent.

    @pytest.mark.explore(client="billing")
    def test_every_order_is_billed(brokers): ...

The test's own assertions decide each run, and pytest sees a single result. A service that the test starts with
`brokers.service(...)` is also killed and stopped, and then started again.

Pytest loads this module wherever brokerdemo is installed, so it imports the rest of the package lazily.
"""

import copy
import shlex
import sys
from collections.abc import Generator, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from brokerdemo.common.visible_text import displayed
from brokerdemo.kafka.client import real_time as time
from brokerdemo.pytest_plugin import summary
from brokerdemo.pytest_plugin.plugin import CRASHES, IN_USE, VARIANT
from brokerdemo.pytest_plugin.requested_by_name import has_cluster

if TYPE_CHECKING:
    from brokerdemo.kafka.request_faults import Point
    from brokerdemo.pytest_plugin.explored_environment import ProxiedDestination
    from brokerdemo.testing.explore.outcomes import Outcome, Results
    from brokerdemo.testing.harness.clients.watch import Seen
    from brokerdemo.testing.harness.fixtures.synchronous_cluster import Brokers
    from brokerdemo.testing.judge.history import ProgramHistory
    from brokerdemo.testing.judge.identifiers import Decode, IdOf
    from brokerdemo.testing.judge.result import Result

_MARKER = (
    "explore(client='', at=(), accept=(), first=False, strict=False, setup='', destination='', proxy_host=..., "
    "reads=(), writes=(), id_of=(), decode='', once=False): "
    "rerun the test once for each fault that can be injected into the Kafka requests it sends"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Options:
    """The arguments of the `explore` marker."""

    client: str = ""
    """Inject faults only into requests with this client id."""
    at: Iterable[str] | str = ()
    """Try only these fault points, such as `"Produce#1:after:drop"`.

    Kafka errors at which a program may exit, and outages such as `kill_broker=10s`, are tried only if they are named
    here. Under `like_kafka=True` or `--brokers-like-kafka`, every death of a broker is such an outage, so the test's
    own timeouts must allow for 10 s. The marker cannot start a second instance.
    """
    accept: Iterable[str] | str = ()
    """The findings to tolerate, such as `"at-risk"`, and the fault points at which any failure is tolerated."""
    first: bool = False
    """Stop at the first failure."""
    strict: bool = False
    """Count a failure without reproducing it.

    Otherwise a test whose assertion fails in only one run is not judged, which pytest reports as a failure too.
    """
    setup: str = ""
    """A command that runs in the current directory before the fixtures of each run, with its `$BROKERDEMO_RUN`.

    With or without a setup, the test gets `$BROKERDEMO_RUN` and `$BROKERDEMO_PORT`.
    """
    destination: str = ""
    """The `HOST:PORT` of a server that also gets faults. A service reaches it at `$BROKERDEMO_DESTINATION`.

    Its requests are counted from the start of the test.
    """
    proxy_host: str = "127.0.0.1"
    """The address of the destination's proxy. Whoever can reach it can reach the destination."""
    reads: Iterable[str] | str = ()
    """The input topic of a service. With `reads` or `writes`, the body of each run is also judged as by `watch`."""
    writes: Iterable[str] | str = ()
    """The topics that must each have an output for every input."""
    id_of: Iterable[str] | str | IdOf = ()
    """The id of a record, as `watch` takes it."""
    decode: str | Decode = ""
    """Turns the value of each input and output into text, or into data that is treated as JSON."""
    once: bool = False
    """Fail if an output is written twice."""


@dataclass(slots=True)
class _TestRun:
    point: Point | None
    options: _Options
    history: ProgramHistory
    destination: ProxiedDestination | None = None
    environment: ExitStack = field(default_factory=ExitStack)
    reports: list[pytest.TestReport] = field(default_factory=list)
    has_service: bool = False
    watches: list[Seen] = field(default_factory=list)
    """The results of the watches that have ended in the test."""
    crashes: list[str] = field(default_factory=list)
    has_completed_body: bool = False
    marker_watch: Seen | None = None
    """The watch that the arguments of the marker describe, if any."""
    failed_watch: Seen | None = None
    """The watch that has failed the test, if any."""
    failed_subtests: list[pytest.TestReport] = field(default_factory=list)
    is_in_body: bool = False
    """True while the test function runs. Any report made during that time belongs to a subtest."""

    @property
    def failure(self) -> pytest.TestReport | None:
        return next((report for report in (*self.failed_subtests, *self.reports) if report.failed), None)

    @property
    def seconds(self) -> float:
        return sum(report.duration for report in self.reports)


_RUN = pytest.StashKey[_TestRun]()
_CRASHES_BY_ITSELF = pytest.StashKey[bool]()
"""True if a service of the test has crashed without a fault too."""


class _Interrupted(KeyboardInterrupt):
    """Ctrl-C during the points of a test. `reports` have the outcomes of those that had finished."""

    def __init__(self, reports: list[pytest.TestReport]) -> None:
        self.reports = reports


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("brokerdemo")
    group.addoption(
        "--brokers-explore", action="store_true", help="Apply the `explore` marker to every test that uses a cluster"
    )
    group.addoption(
        "--brokers-explore-at",
        action="append",
        metavar="POINT",
        help="Explore only this fault point, e.g. 'Produce#1:after:drop' (repeatable)",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", _MARKER)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    """Explore the test if requested. Each run re-enters this hook, so that other plugins wrap every run."""
    runner: Any = item.config.pluginmanager.get_plugin("runner")  # pytest's own hooks, without a plugin that reruns
    if (run := item.stash.get(_RUN, None)) is not None:
        with _collecting_reports(item, run):
            runner.pytest_runtest_protocol(item=item, nextitem=nextitem)
        return True
    option, marker = item.config.getoption, item.get_closest_marker("explore")
    is_asked = marker is not None or option("--brokers-explore") or option("--brokers-explore-at")
    if not is_asked or not has_cluster(item, "brokers", "session_brokers") or option("--setup-only", False):
        return None
    if option("--brokers-bootstrap"):
        summary.warn_now(item.config, "an external cluster cannot be explored; each test runs once, without faults")
        return None
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    if cancel_timer := getattr(item.ihook, "pytest_timeout_cancel_timer", None):
        cancel_timer(item=item)  # pytest-timeout applies to each run instead
    try:
        *reports, teardown = _explore(item, marker)
    except _Interrupted as interrupted:
        for report in interrupted.reports:
            item.ihook.pytest_runtest_logreport(report=report)
        raise KeyboardInterrupt from None
    # The runs kept module- and session-scoped fixtures alive. Tear down those that the next test does not need.
    end = pytest.CallInfo.from_call(lambda: runner.pytest_runtest_teardown(item=item, nextitem=nextitem), "teardown")
    for report in (*reports, pytest.TestReport.from_item_and_call(item, end) if end.excinfo else teardown):
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Give this run its variables, its setup and its destination.

    Pytest calls this hook after it has evaluated the skip markers, and before it sets up the test's fixtures.
    """
    if (run := item.stash.get(_RUN, None)) is not None:
        from brokerdemo.pytest_plugin.explored_environment import explored_environment

        options = run.options
        environment = explored_environment(options.setup, options.destination, run.point, options.proxy_host)
        run.destination = run.environment.enter_context(environment)


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    if (run := item.stash.get(_RUN, None)) is not None:
        run.environment.close()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Arm the fault of this run for the body of the test, and record the requests."""
    if (run := item.stash.get(_RUN, None)) is None:
        return (yield)
    from brokerdemo.pytest_plugin.explored_run import explored_run
    from brokerdemo.testing.harness.clients.watch import NotPassed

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
def _watched(brokers: Brokers, run: _TestRun) -> Iterator[None]:
    """Judge the block by the watch that the arguments of the marker describe, if any. Raises ClusterError (usage)."""
    from brokerdemo.testing.explore.outcomes import split_accepted
    from brokerdemo.testing.harness.clients.watch import Watch

    options = run.options
    if not any([options.reads, options.writes, options.id_of, options.decode, options.once]):
        yield
        return
    watch = Watch(
        brokers.aio,
        reads=options.reads,
        writes=options.writes,
        id_of=options.id_of,
        decode=options.decode,
        once=options.once,
        accept=split_accepted(_texts(options.accept))[0],
    )
    brokers.aio.watches.append(watch)
    brokers._run(watch.__aenter__)
    yield
    brokers._run(partial(watch.__aexit__, None))
    run.marker_watch = watch.seen


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Collect failed subtests. Hide those of a run with a fault, or pytest would fail the test at an accepted point."""
    report = yield
    run = item.stash.get(_RUN, None)
    if run is not None and run.is_in_body and report.failed:
        run.failed_subtests.append(copy.copy(report))
        if run.point is not None:
            report.outcome = "passed"
    return report


def _explore(item: pytest.Item, marker: pytest.Mark | None) -> list[pytest.TestReport]:
    """Run the test once without faults and once per fault point. Return the first run's reports with all outcomes."""
    from brokerdemo.common.errors import ClusterError
    from brokerdemo.pytest_plugin.explored_run import default_points, why_impossible
    from brokerdemo.testing.explore.outcomes import Results, split_accepted
    from brokerdemo.testing.explore.points import left_out_hang

    mistake, options = "", _Options()
    points: list[Point] = []
    try:
        options, points = _options(item, marker)
    except (TypeError, ValueError, ClusterError) as error:
        mistake = f"@pytest.mark.explore: {error}"
    accepted, patterns = split_accepted(_texts(options.accept))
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
    points = points or default_points(clean.history, clean.destination, has_service=clean.has_service)
    call = clean.reports[1]
    if mistake or (marker and not points):
        whose = f"no client with the id {options.client!r}" if options.client else "no client"
        call.outcome, call.longrepr = "failed", mistake or f"nothing to explore: {whose} sent a request in this test"
    elif points:
        results = Results[_TestRun](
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


def _options(item: pytest.Item, marker: pytest.Mark | None) -> tuple[_Options, list[Point]]:
    """Return the arguments of the marker, and the points that are named. Raises an error for a wrong one."""
    from brokerdemo.kafka.request_faults import Point
    from brokerdemo.testing.explore.destination import DESTINATION, DestinationPoint, parse_destination
    from brokerdemo.testing.explore.outcomes import split_accepted

    options = _Options(*marker.args, **marker.kwargs) if marker else _Options()
    split_accepted(_texts(options.accept))
    if options.destination:
        parse_destination(options.destination)
    texts = item.config.getoption("--brokers-explore-at") or _texts(options.at)
    return options, [(DestinationPoint if text.startswith(DESTINATION) else Point).parse(text) for text in texts]


def _opening(results: Results[_TestRun], options: _Options) -> str:
    from brokerdemo.common.plurals import some
    from brokerdemo.testing.judge.result import opening_line

    faults = some(map(str, results.points), 3) if results.are_chosen else "one in each run, at each type of request"
    judged_by = ["the test's assertions", *(["a watch"] if options.reads or options.writes else [])]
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


def _try_points(item: pytest.Item, results: Results[_TestRun], options: _Options, call: pytest.TestReport) -> None:
    """Run the test once per fault point, and add the time that this takes to the report `call`."""
    from brokerdemo.common.durations import NS_PER_S
    from brokerdemo.testing.explore.progress import ProgressEstimator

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


def _add_outcomes(call: pytest.TestReport, results: Results[_TestRun], options: _Options, left_out: str) -> None:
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
        lines += ["", *(f"a service crashed: {crash}" for crash in run.crashes)]
        if run.failure:
            lines.append(run.failure.longreprtext)
            call.sections = [section for section in run.failure.sections if section[0] == "brokers"] + call.sections
        call.outcome, call.longrepr = "failed", "\n".join(lines)
    elif results.doubt:
        call.outcome, call.longrepr = "failed", displayed([f"not judged: {results.doubt}", *rows])


def _result(results: Results[_TestRun], left_out: str) -> Result:
    """Return the result of an explored test. Each count is the highest that a watch has seen in a run."""
    from brokerdemo.testing.judge.result import Result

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


def _attempt(item: pytest.Item, point: Point, options: _Options, results: Results[_TestRun]) -> Outcome[_TestRun]:
    from brokerdemo.testing.judge.known_bugs import known_bug
    from brokerdemo.testing.judge.verdict import Evidence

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
    from brokerdemo.kafka.request_faults import SIGNALS_CLIENT

    return point.is_lasting or point.action in SIGNALS_CLIENT


def _run(item: pytest.Item, point: Point | None, options: _Options) -> _TestRun:
    from brokerdemo.testing.judge.history import ProgramHistory

    run = item.stash[_RUN] = _TestRun(point, options, ProgramHistory(time.time_ns() - time.monotonic_ns()))
    item.stash[VARIANT] = f"[{point}]" if point else ""
    item.stash[CRASHES] = []
    try:
        # With its parent as the next item, only the fixtures of the test itself are torn down.
        item.ihook.pytest_runtest_protocol(item=item, nextitem=item.parent)
    finally:
        del item.stash[_RUN]
        run.crashes = item.stash[CRASHES]
        run.environment.close()  # after Ctrl-C, or an error in the teardown of a fixture
    return run


@contextmanager
def _collecting_reports(item: pytest.Item, run: _TestRun) -> Iterator[None]:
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


def _texts(given: Iterable[str] | str) -> tuple[str, ...]:
    return (given,) if isinstance(given, str) else tuple(given)


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Print how many fault points each passed test survived, and list the points with any other outcome."""
    for report in terminalreporter.stats.get("passed", ()):
        if rows := [str(value) for name, value in report.user_properties if name == "explored"]:
            others = [row for row in rows if not row.endswith("survived")]
            from brokerdemo.testing.judge.result import Result, qualifications

            result = Result._from_json(dict(report.user_properties)["explore_result"])
            survived = f"{len(rows) - len(others)} of {len(rows)} points survived"
            terminalreporter.write_line(f"explored {report.nodeid}: {survived}{qualifications(result)}")
            for row in others:
                terminalreporter.write_line(f"    {row}")
