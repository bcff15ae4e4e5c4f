"""A pytest plugin that keeps `make test` quick, by keeping the marker `processes` on each test that starts a process.

`make test` runs the tests without that marker, and those with the marker `tour`. `make test-rest` runs the others.
"""

import platform
from collections import Counter
from itertools import groupby
from pkgutil import resolve_name

import pytest

from brokerdemo.pytest_plugin.scenario_items import ScenarioItem
from brokerdemo.version import version

PROCESS_FIXTURES = {"brokers", "session_brokers", "zookeeper", "starts_processes"}
"""A test that uses one of these fixtures, even indirectly, gets the marker automatically."""
STARTERS = (
    "subprocess.Popen.__init__",
    "multiprocessing.process.BaseProcess.start",
    "os.fork",
    "os.forkpty",
    "os.posix_spawn",
    "os.posix_spawnp",
    "os.system",
    "brokerdemo.cluster.processes.fork_server.ForkServer.fork",
    "tests.coordination.forked_server.ForkedServer.serve",
)

_starts = []
"""The members of `STARTERS` that the current test has called."""


@pytest.fixture(scope="session")
def starts_processes():
    """Declare that the requesting fixture starts a process, so that its tests need no marker."""


def pytest_itemcollected(item):
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    if isinstance(item, ScenarioItem):
        item.add_marker("tour")
    elif PROCESS_FIXTURES.intersection(item.fixturenames).difference(parameters):
        item.add_marker("processes")
    if item.get_closest_marker("tour"):
        item.add_marker("processes")


def _mark_long_cases(items):
    """Apply the marker `long_except`."""
    sampled = (item for item in items if item.get_closest_marker("long_except"))
    for _, group in groupby(sampled, key=lambda item: item.function):
        cases = [case for case in group if not case.get_closest_marker("long")][::-1]
        for number, case in enumerate(cases):
            (kept,) = case.get_closest_marker("long_except").args
            if number * kept % len(cases) >= kept:
                case.add_marker("long")


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items):
    """Complete the markers before `-m` selects by them, and then put the tour first.

    The tour mostly waits, and the other workers use the cores meanwhile.
    """
    _mark_long_cases(items)
    yield
    items.sort(key=lambda item: item.get_closest_marker("tour") is None)


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop():
    # Each runs a command at its first call, which would otherwise be blamed on an arbitrary test.
    version()
    platform.platform()
    with pytest.MonkeyPatch.context() as patch:
        for name in STARTERS:
            patch.setattr(name, _recording(name))
        return (yield)


def _recording(name):
    start = resolve_name(name)

    def record_and_start(*args, **kwargs):
        _starts.append(name)
        return start(*args, **kwargs)

    return record_and_start


def pytest_runtest_logstart():
    _starts.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    """Fail a test that has started a process without a marker that allows it."""
    result = yield
    if _starts and not any(map(item.get_closest_marker, ("processes", "long", "peers"))):
        pytest.fail(f"this test starts a process ({_starts[0]}); add @pytest.mark.processes", pytrace=False)
    return result


def pytest_terminal_summary(terminalreporter, exitstatus):
    """Explain an empty run, and print each reason for a skip once. Pytest would print it for each test."""
    if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        terminalreporter.write_line("The path is wrong, or its tests belong to `make test-all` or `make test-long`.")
    reasons = Counter(report.longrepr[2] for report in terminalreporter.stats.get("skipped", ()))
    for reason, count in reasons.items():
        terminalreporter.write_line(f"{count} skipped: {reason.removeprefix('Skipped: ')}")
