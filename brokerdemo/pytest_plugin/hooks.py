"""The plugin's hooks: they collect `scenarios/` as tests, skip impossible tests, and add diagnostics to failed ones."""

import os
from collections.abc import Callable, Generator
from pathlib import Path

import pytest

from brokerdemo.common.errors import Code, cause
from brokerdemo.common.visible_text import visible_lines
from brokerdemo.pytest_plugin import on_demand, summary
from brokerdemo.pytest_plugin.requested_by_name import has_cluster
from brokerdemo.pytest_plugin.session import ACCEPTED, IN_USE, VARIANT, ZOOKEEPER_IN_USE
from brokerdemo.testing.harness.observation import idle_calls
lazy from brokerdemo.common.redaction import secrets_of, without

# --- scenarios as tests


def pytest_collect_file(file_path: Path, parent: pytest.Collector) -> pytest.File | None:
    """Collect Python files in folders called `scenarios` that import `brokerdemo.scenario`."""
    if file_path.suffix != ".py" or file_path.parent.name != "scenarios":
        return None
    if b"brokerdemo.scenario" not in file_path.read_bytes():
        return None
    return on_demand.ScenarioFile.from_parent(parent, path=file_path) if on_demand.is_scenario_file(file_path) else None


# --- the outcome of a test


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None, object, object]:
    """Skip a test whose fixtures need a feature that the external cluster does not support."""
    idle_calls.take()  # those of a test that has failed anyway
    return (yield from _impossible_is_skipped(item))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Skip a test that needs what the external cluster lacks, and fail one that has done less than it says."""
    result = yield from _impossible_is_skipped(item)
    if ACCEPTED in item.stash:
        findings = [("no-effect", sentence) for sentence in idle_calls.take()]
        cluster = item.stash.get(IN_USE, None) or item.session.stash.get(IN_USE, None)
        findings += cluster.unmet() if cluster and cluster.is_in_test else []
        if failures := [finding for finding in findings if finding[0] not in item.stash[ACCEPTED]]:
            lines = [*(sentence for _name, sentence in failures), on_demand.how_to_accept(failures[0][0])]
            pytest.fail(visible_lines("\n".join(lines)) + " in the marker `brokers`", pytrace=False)
    return result


def _impossible_is_skipped(item: pytest.Item) -> Generator[None, object, object]:
    try:
        return (yield)
    except Exception as error:
        is_external = item.config.getoption("--brokers-bootstrap") or item.config.getoption("--zookeeper")
        if is_external and (reason := cause(error)) is not None and reason.code == Code.SCENARIO_BROKEN:
            if reason.do == on_demand.IF_DEDICATED:  # pytest shows the reason for a skip only with -rs
                summary.add(item.config, f"warning: a test was skipped, because {reason}")
            pytest.skip(reason.what)
        raise


# --- failed tests


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the `brokers` section to a failed test before its cluster is healed."""
    report = yield
    # `item.funcargs` lacks the cluster if a fixture that depends on it has failed, such as one that starts a service.
    cluster = item.stash.get(IN_USE, None)
    if call.when == "teardown":
        if cluster is not None:
            del item.stash[IN_USE]
        return report
    if cluster is None and has_cluster(item, "session_brokers"):
        cluster = item.session.stash.get(IN_USE, None)

    def failure() -> str:
        return without(cluster.secrets() if cluster else secrets_of("", os.environ), report.longreprtext)

    if report.failed and (zookeeper := item.stash.get(ZOOKEEPER_IN_USE, None)) is not None:
        _add_report(item, report, "zookeeper", lambda test, reports: zookeeper._explain(test, failure(), reports))
    if report.failed and cluster is not None:
        kept = f"\n{summary.kept(cluster.brokers.name)}" if item.config.getoption("--brokers-keep") else ""
        _add_report(item, report, "brokers", lambda test, reports: cluster.explain(test, reports, failure()), kept)
    return report


def _add_report(
    item: pytest.Item, report: pytest.TestReport, title: str, explain: Callable[[str, Path], str], ending: str = ""
) -> None:
    """Add a section to the report of a failed test. `explain` gets the test's id and the directory for reports."""
    try:
        reports = item.config.rootpath / item.config.getoption("--brokers-report")
        text = explain(item.nodeid + item.stash.get(VARIANT, ""), reports)
    except Exception as error:
        text = f"the cluster state could not be read: {error!r}"
    if text:
        report.sections.append((title, visible_lines(text + ending)))
