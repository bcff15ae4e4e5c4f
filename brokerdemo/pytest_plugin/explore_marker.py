"""The `explore` marker: after a test passes, run it again once for each fault point in the requests that it sent.

    @pytest.mark.explore(client="billing")
    def test_every_order_is_billed(brokers): ...

The test's own assertions decide each run, and pytest sees a single result. Faults that a correct program may exit on
are tried only if `at` names them. A service that the test starts with `brokers.service(...)` is also killed and
stopped, and then started again.

Pytest loads this module wherever brokerdemo is installed, so it imports the rest of the package lazily.
"""

import copy
import shlex
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from brokerdemo.client import real_time as time
from brokerdemo.pytest_plugin.plugin import VARIANT

if TYPE_CHECKING:
    from brokerdemo.explore.outcomes import Outcome, Results
    from brokerdemo.judge.history import ProgramHistory
    from brokerdemo.kafka.request_faults import Point

_MARKER = (
    "explore(client='', at=(), accept=(), first=False, strict=False): "
    "rerun the test once for each fault that can be injected into the Kafka requests it sends"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Options:
    """The arguments of the `explore` marker."""

    client: str = ""
    """Inject faults only into requests with this client id."""
    at: Iterable[str] | str = ()
    """Try only these fault points, such as `"Produce#1:after:drop"`."""
    accept: Iterable[str] | str = ()
    """Fault points at which a failure is accepted."""
    first: bool = False
    """Stop at the first failure."""
    strict: bool = False
    """Also fail on known client library bugs, and on failures that do not recur in a second run."""


@dataclass(slots=True)
class _Run:
    point: "Point | None"
    client: str
    history: "ProgramHistory"
    reports: list[pytest.TestReport] = field(default_factory=list)
    has_service: bool = False
    failed_subtests: list[pytest.TestReport] = field(default_factory=list)
    is_in_body: bool = False
    """True while the test function runs. Any report made during that time belongs to a subtest."""

    @property
    def failure(self) -> pytest.TestReport | None:
        return next((report for report in (*self.failed_subtests, *self.reports) if report.failed), None)

    @property
    def seconds(self) -> float:
        return sum(report.duration for report in self.reports)


_RUN = pytest.StashKey[_Run]()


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
    uses_cluster = not {"brokers", "session_brokers"}.isdisjoint(getattr(item, "fixturenames", ()))
    if not is_asked or not uses_cluster or option("--brokers-bootstrap") or option("--setup-only", False):
        return None
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    if cancel_timer := getattr(item.ihook, "pytest_timeout_cancel_timer", None):
        cancel_timer(item=item)  # pytest-timeout applies to each run instead
    *reports, teardown = _explore(item, marker)
    # The runs kept module- and session-scoped fixtures alive. Tear down those that the next test does not need.
    end = pytest.CallInfo.from_call(lambda: runner.pytest_runtest_teardown(item=item, nextitem=nextitem), "teardown")
    for report in (*reports, pytest.TestReport.from_item_and_call(item, end) if end.excinfo else teardown):
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Arm the fault of this run for the body of the test, and record the requests."""
    if (run := item.stash.get(_RUN, None)) is None:
        return (yield)
    from brokerdemo.pytest_plugin.explored_run import explored_run

    fixtures = getattr(item, "funcargs", {})
    brokers = fixtures.get("brokers") or fixtures["session_brokers"]
    with explored_run(brokers, run.point, run.client, run.history):
        run.is_in_body = True
        try:
            return (yield)
        finally:
            run.is_in_body, run.has_service = False, bool(brokers.services)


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
    from brokerdemo.explore.outcomes import Results
    from brokerdemo.kafka.request_faults import Point
    from brokerdemo.pytest_plugin.explored_run import default_points, why_impossible

    mistake, options, points = "", _Options(), []
    try:
        options = _Options(*marker.args, **marker.kwargs) if marker else options
        points = [Point.parse(text) for text in item.config.getoption("--brokers-explore-at") or _texts(options.at)]
    except (TypeError, ValueError) as error:
        mistake = f"@pytest.mark.explore: {error}"
    clean = _run(item, None, options.client)
    if len(clean.reports) < 3 or clean.failure or not all(report.passed for report in clean.reports):
        return clean.reports
    if reasons := [reason for point in points if (reason := why_impossible(point, has_service=clean.has_service))]:
        mistake = f"@pytest.mark.explore: {reasons[0]}"
    is_chosen, points = bool(points), points or default_points(clean.history, has_service=clean.has_service)
    call = clean.reports[1]
    if mistake or (marker and not points):
        whose = f"no client with the id {options.client!r}" if options.client else "no client"
        call.outcome, call.longrepr = "failed", mistake or f"nothing to explore: {whose} sent a request in this test"
    elif points:
        results = Results[_Run](
            points=points, are_chosen=is_chosen, accept=_texts(options.accept), strict=options.strict
        )
        _try_points(item, results, options, call)
    return clean.reports


def _try_points(item: pytest.Item, results: "Results[_Run]", options: _Options, call: pytest.TestReport) -> None:
    """Run the test once per fault point, and add the outcomes to the report `call`."""
    for point in results.points:
        for tries in count(1):
            runs = [_attempt(item, point, options.client, results)]
            if not results.needs_another_run(point, runs[0].evidence, tries, runs[0].run.seconds):
                break
        while not options.strict and (again := results.to_repeat(runs)) is not None:
            runs.append(_attempt(item, again, options.client, results))
        call.duration += sum(one.run.seconds for one in runs)
        results.outcomes.append(results.confirmed(runs))
        if results.failures and options.first:
            break
    rows = ["  ".join(results.row(one)) + (one.known_bug and f": {one.known_bug}") for one in results.outcomes]
    call.sections.append(("explore", "\n".join(rows)))
    call.user_properties += [("explored", row) for row in rows]
    if results.failures:
        point, failure = results.failures[0].smallest, results.failures[0].run.failure
        assert failure is not None
        lines = [
            f"the test fails at {', '.join(str(one.point) for one in results.failures)}",
            f"    again:     pytest --brokers-explore-at {shlex.quote(str(point))}",
            f"    in a test: {point.as_python(client=options.client)}",
        ]
        call.outcome, call.longrepr = "failed", "\n".join([*lines, "", failure.longreprtext])
        call.sections = [section for section in failure.sections if section[0] == "brokers"] + call.sections
    elif results.doubt:
        call.outcome, call.longrepr = "failed", "\n".join([f"not judged: {results.doubt}", *rows])


def _attempt(item: pytest.Item, point: "Point", client: str, results: "Results[_Run]") -> "Outcome[_Run]":
    from brokerdemo.judge.known_bugs import known_bug
    from brokerdemo.judge.verdict import Evidence

    run = _run(item, point, client)
    evidence = Evidence(
        is_triggered=run.history.strike is not None, is_finished=True, check_failed=run.failure is not None,
        is_compared=not any(report.skipped for report in run.reports),
    )  # fmt: skip
    bug = known_bug(run.history, evidence.failures, run.failure.longreprtext) if run.failure else ""
    return results.outcome(point, evidence, run, bug)


def _run(item: pytest.Item, point: "Point | None", client: str) -> _Run:
    from brokerdemo.judge.history import ProgramHistory

    run = item.stash[_RUN] = _Run(point, client, ProgramHistory(time.time_ns() - time.monotonic_ns()))
    item.stash[VARIANT] = f"[{point}]" if point else ""
    try:
        # With its parent as the next item, only the fixtures of the test itself are torn down.
        item.ihook.pytest_runtest_protocol(item=item, nextitem=item.parent)
    finally:
        del item.stash[_RUN]
    return run


@contextmanager
def _collecting_reports(item: pytest.Item, run: _Run) -> Iterator[None]:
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
            terminalreporter.write_line(
                f"explored {report.nodeid}: {len(rows) - len(others)} of {len(rows)} points survived"
            )
            for row in others:
                terminalreporter.write_line(f"    {row}")
