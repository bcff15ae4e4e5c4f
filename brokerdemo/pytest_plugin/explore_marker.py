"""The `explore` marker: after a test passes, run it again once for each fault point in the requests that it sent.

    @pytest.mark.explore(client="billing")
    def test_every_order_is_billed(brokers): ...

The test's own assertions decide each run, and pytest sees a single result. Faults that a correct program may exit on
are tried only if `at` names them. The fault `kill_client` is not supported.

Pytest loads this module wherever brokerdemo is installed, so it imports the rest of the package lazily.
"""

from collections.abc import Generator, Iterable
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import pytest
from _pytest.runner import runtestprotocol

from brokerdemo.pytest_plugin.plugin import VARIANT

if TYPE_CHECKING:
    from brokerdemo.explore.trace import Trace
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
    trace: "Trace"
    reports: list[pytest.TestReport] = field(default_factory=list)

    @property
    def failure(self) -> pytest.TestReport | None:
        return next((report for report in self.reports if report.failed), None)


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
    if (run := item.stash.get(_RUN, None)) is not None:
        run.reports = runtestprotocol(item, log=False, nextitem=nextitem)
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
    end = pytest.CallInfo.from_call(lambda: item.session._setupstate.teardown_exact(nextitem), "teardown")
    for report in (*reports, pytest.TestReport.from_item_and_call(item, end) if end.excinfo else teardown):
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Arm the fault of this run for the body of the test, and record the requests."""
    if (run := item.stash.get(_RUN, None)) is None:
        return (yield)
    from brokerdemo.cluster import state_dir
    from brokerdemo.harness.request_faults import RequestFault
    from brokerdemo.harness.request_log_tail import RequestLogTail
    from brokerdemo.kafka.request_faults import Rule

    fixtures = getattr(item, "funcargs", {})
    brokers = fixtures.get("brokers") or fixtures["session_brokers"]
    tail = RequestLogTail(state_dir.layout(brokers.name))
    with ExitStack() as stack:
        stack.callback(lambda: run.trace.extend(one for one in tail.read() if run.client in ("", one["client_id"])))
        if run.point is not None:
            rule = Rule(run.point, client=run.client)
            stack.enter_context(RequestFault(rule, None, brokers.aio, brokers._run, must_strike=False))
        return (yield)


def _explore(item: pytest.Item, marker: pytest.Mark | None) -> list[pytest.TestReport]:
    """Run the test once without faults and once per fault point. Return the first run's reports with all outcomes."""
    from brokerdemo.explore.points import points_of
    from brokerdemo.kafka.request_faults import Action, Point

    mistake, options, points = "", _Options(), []
    try:
        options = _Options(*marker.args, **marker.kwargs) if marker else options
        points = [Point.parse(text) for text in item.config.getoption("--brokers-explore-at") or _texts(options.at)]
        if any(point.action is Action.KILL_CLIENT for point in points):
            raise ValueError("kill_client needs a process: use brokers.on(...).kill_client(process)")
    except (TypeError, ValueError) as error:
        mistake = f"@pytest.mark.explore: {error}"
    clean = _run(item, None, options.client)
    if len(clean.reports) < 3 or not all(report.passed for report in clean.reports):
        return clean.reports
    # Topic names differ between runs, so a fault point cannot include one.
    offered = (one for one in points_of(clean.trace, by_topic=False) if one.action is not Action.KILL_CLIENT)
    points = points or [point for point in offered if not point.is_lasting]
    call = clean.reports[1]
    if mistake or (marker and not points):
        whose = f"no client with the id {options.client!r}" if options.client else "no client"
        call.outcome, call.longrepr = "failed", mistake or f"nothing to explore: {whose} sent a request in this test"
    else:
        _try_points(item, points, options, call)
    return clean.reports


def _try_points(item: pytest.Item, points: list["Point"], options: _Options, call: pytest.TestReport) -> None:
    """Run the test once per fault point, and add the outcomes to the report `call`."""
    from brokerdemo.explore.known_bugs import known_bug
    from brokerdemo.explore.verdict import is_accepted

    rows: list[str] = []
    failed: list[tuple[Point, pytest.TestReport]] = []
    for point in points:
        run = _run(item, point, options.client)
        call.duration += sum(report.duration for report in run.reports)
        if run.failure is None:
            status = "survived" if run.trace.strike else "not reached"
        elif is_accepted(point, _texts(options.accept)):
            status = "accepted"
        elif not options.strict and (bug := known_bug(point, run.trace, (), run.failure.longreprtext)):
            status = f"known client bug: {bug}"
        elif not options.strict and _run(item, point, options.client).failure is None:
            status = "not repeated: it failed once"
        else:
            status = "FAILED"
            failed.append((point, run.failure))
        rows.append(f"{point!s:<{max(len(str(one)) for one in points)}}  {status}")
        if failed and options.first:
            break
    call.sections.append(("explore", "\n".join(rows)))
    call.user_properties += [("explored", row) for row in rows]
    if all(row.endswith("not reached") for row in rows) and rows:
        call.outcome, call.longrepr = "failed", "not judged: no fault has struck\n" + "\n".join(rows)
    elif failed:
        point, failure = failed[0]
        lines = [
            f"the test fails at {', '.join(str(one) for one, _ in failed)}",
            f"    again:     pytest --brokers-explore-at '{point}'",
            f"    in a test: {point.as_python(client=options.client)}",
        ]
        call.outcome, call.longrepr = "failed", "\n".join([*lines, "", failure.longreprtext])
        call.sections = [section for section in failure.sections if section[0] == "brokers"] + call.sections


def _run(item: pytest.Item, point: "Point | None", client: str) -> _Run:
    from brokerdemo.explore.trace import Trace

    run = item.stash[_RUN] = _Run(point, client, Trace())
    item.stash[VARIANT] = f"[{point}]" if point else ""
    try:
        # With its parent as the next item, only the fixtures of the test itself are torn down.
        item.ihook.pytest_runtest_protocol(item=item, nextitem=item.parent)
    finally:
        del item.stash[_RUN]
    return run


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
