"""The `explore` marker: after a test passes, run it again once for each fault point in the requests that it sent.

    @pytest.mark.explore(client="billing")
    def test_every_order_is_billed(brokers): ...

The test's own assertions decide each run, and pytest sees a single result. A service that the test starts with
`brokers.service(...)` is also killed and stopped, and then started again.

Pytest loads this module wherever brokerdemo is installed, so it has only the hooks. `exploration.py` has the rest.
"""

import copy
from collections.abc import Generator
from typing import Any

import pytest

from brokerdemo.pytest_plugin import on_demand
from brokerdemo.pytest_plugin.requested_by_name import has_cluster
from brokerdemo.pytest_plugin.session import RUN

_CLUSTERS = ("brokers", "session_brokers")
_MARKER = (
    "explore(client='', at=(), accept=(), first=False, strict=False, setup='', destination='', proxy_host=..., "
    "**service): rerun the test once for each fault that can be injected into the Kafka requests it sends; "
    "`service` are arguments of brokers.watch, such as reads and writes"
)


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
    if RUN in item.stash:
        on_demand.exploration.run_phases(item, nextitem)
        return True
    option, marker = item.config.getoption, item.get_closest_marker("explore")
    is_asked = marker is not None or option("--brokers-explore") or option("--brokers-explore-at")
    if not is_asked or not has_cluster(item, *_CLUSTERS) or option("--setup-only", False):
        return None
    if option("--brokers-bootstrap"):
        item.add_marker(pytest.mark.skip(reason="an external cluster cannot be explored"))
        return None
    on_demand.exploration.explore(item, nextitem)
    return True


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Prepare a run. Pytest calls this after it has evaluated the skip markers, and before it sets up fixtures."""
    if (run := item.stash.get(RUN, None)) is not None:
        run.set_up()
    elif any(marker.name == "explore" for marker in item.own_markers) and not has_cluster(item, *_CLUSTERS):
        pytest.fail("@pytest.mark.explore: the test needs the fixture brokers or session_brokers", pytrace=False)


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    if (run := item.stash.get(RUN, None)) is not None:
        run.environment.close()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    if (run := item.stash.get(RUN, None)) is None:
        return (yield)
    return (yield from on_demand.exploration.call_body(item, run))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Collect failed subtests. Hide those of a run with a fault, or pytest would fail the test at an accepted point."""
    report = yield
    run = item.stash.get(RUN, None)
    if run is not None and run.is_in_body and report.failed:
        run.failed_subtests.append(copy.copy(report))
        if run.point is not None:
            report.outcome = "passed"
    return report


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Print how many fault points each passed test survived, and list the points with any other outcome."""
    for report in terminalreporter.stats.get("passed", ()):
        if rows := [str(value) for name, value in report.user_properties if name == "explored"]:
            others = [row for row in rows if not row.endswith("survived")]
            result = on_demand.Result._from_json(dict(report.user_properties)["explore_result"])
            survived = f"{len(rows) - len(others)} of {len(rows)} points survived"
            terminalreporter.write_line(f"explored {report.nodeid}: {survived}{on_demand.qualifications(result)}")
            for row in others:
                terminalreporter.write_line(f"    {row}")
