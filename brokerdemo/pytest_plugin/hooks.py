"""The plugin's hooks: they collect `scenarios/` as tests, skip impossible tests, and add diagnostics to failed ones."""

from collections.abc import Callable, Generator, Iterable
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from brokerdemo.common.visible_text import visible_lines
from brokerdemo.pytest_plugin import summary
from brokerdemo.pytest_plugin.plugin import CRASHES, IN_USE, VARIANT, ZOOKEEPER_IN_USE, external_options, suite_choices
from brokerdemo.pytest_plugin.requested_by_name import has_cluster

if TYPE_CHECKING:
    from brokerdemo.scenario.declare import Scenario

# --- scenarios as tests


def pytest_collect_file(file_path: Path, parent: pytest.Collector) -> ScenarioFile | None:
    """Collect Python files in folders called `scenarios` that import `brokerdemo.scenario`."""
    if file_path.suffix != ".py" or file_path.parent.name != "scenarios":
        return None
    if b"brokerdemo.scenario" not in file_path.read_bytes():
        return None
    from brokerdemo.scenario.declare import is_scenario_file

    return ScenarioFile.from_parent(parent, path=file_path) if is_scenario_file(file_path) else None


class ScenarioFile(pytest.File):
    """Collects each scenario in a file as a test."""

    def collect(self) -> Iterable[ScenarioItem]:
        from brokerdemo.common.errors import ClusterError
        from brokerdemo.scenario.declare import load_file
        from brokerdemo.scenario.variants import variants_of

        try:
            scenarios = load_file(self.path)
        except ClusterError as error:
            raise self.CollectError(str(error)) from error
        for scenario in scenarios:
            try:
                variants = variants_of(scenario, {})
            except ValueError as error:
                raise self.CollectError(f"{self.path}: {error}") from error
            for place, variant in enumerate(variants):
                yield ScenarioItem.from_parent(self, name=variant.full_name, scenario=scenario, place=place)


class ScenarioItem(pytest.Item):
    """A pytest item that runs one variant of a scenario, and evaluates its thresholds."""

    def __init__(self, *, scenario: Scenario, place: int, **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self.scenario, self._place = scenario, place
        # Other plugins inspect the function of every item: pytest-trio needs to see a synchronous one.
        self.obj = self.runtest

    def runtest(self) -> None:
        from brokerdemo.cluster.external import drill_report
        from brokerdemo.scenario import experiment, report, runner
        from brokerdemo.scenario.variants import variants_of

        option = self.config.getoption
        external = external_options(self.config, "scenario") or external_options(self.config, "brokers")
        options = runner.RunOptions(
            repeat=option("--scenario-repeat"), seed=option("--scenario-seed"), external=external
        )
        scenario, choices = self.scenario, suite_choices(self.config)
        if any(choices.values()) and external is None:
            scenario = scenario.with_behaviour(defaults=choices, overrides={})
        try:
            variants = variants_of(scenario, {}, running="--bootstrap" if external else "")
            # The log must have the command that undoes each stop, even if pytest is killed before it shows the output.
            with nullcontext() if external is None else summary.uncaptured(self.config):
                result = experiment.run_variant(variants, self._place, options)
        except ValueError as error:
            raise ScenarioFailed(f"{self.name}: {error}") from None
        if any(drill["stops"] for drill in result.drills()) and not result.trouble:
            summary.add(self.config, "\n".join([f"scenario {self.name}:", *drill_report.lines(result.drills())]))
        for metric, samples in result.samples().items():
            self.user_properties.append((metric, [sample.value for sample in samples]))
        self.user_properties.append(("brokerdemo_result", str(result.directory / "result.json")))
        notes = [*result.skipped_lines(), *(f"accepted: {sentence}" for sentence in result.accepted().values())]
        notes += [f"warning: {sentence}" for sentence in result.warnings()]
        self.user_properties += [("brokerdemo_note", note) for note in notes]
        summary.add(self.config, *(f"scenario {self.name}: {note.strip()}" for note in notes))
        if result.trouble:
            text = "\n".join(report.lines(result, lambda text, role: text))
            raise ScenarioFailed(f"{self.name}: {result.trouble.kind}\n{text}\nresults {result.directory}")

    def repr_failure(self, excinfo: pytest.ExceptionInfo[BaseException], style: Any = None) -> Any:
        if isinstance(excinfo.value, ScenarioFailed):
            return visible_lines(str(excinfo.value))  # the report, without a traceback through the runner
        return super().repr_failure(excinfo, style)

    def reportinfo(self) -> tuple[Path, int, str]:
        return self.path, 0, f"scenario {self.name}"


class ScenarioFailed(Exception):
    """A scenario did not pass. The message is the scenario's report."""


# --- tests on an external cluster


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None, object, object]:
    """Skip a test whose fixtures need a feature that the external cluster does not support."""
    return (yield from _impossible_is_skipped(item))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Skip a test that turns out at run time to need a feature that the external cluster does not support."""
    return (yield from _impossible_is_skipped(item))


def _impossible_is_skipped(item: pytest.Item) -> Generator[None, object, object]:
    try:
        return (yield)
    except Exception as error:
        if item.config.getoption("--brokers-bootstrap") or item.config.getoption("--zookeeper"):
            from brokerdemo.cluster.external.guards import IF_DEDICATED
            from brokerdemo.common.errors import Code, cause

            if (reason := cause(error)) is not None and reason.code == Code.SCENARIO_BROKEN:
                if reason.do == IF_DEDICATED:  # pytest shows the reason for a skip only with -rs
                    summary.add(item.config, f"warning: a test was skipped, because {reason}")
                pytest.skip(reason.what)
        raise


# --- failed tests


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the `brokers` section to a failed test before its cluster is healed, and warn of crashes in a passed one."""
    report = yield
    # `item.funcargs` lacks the cluster if a fixture that depends on it has failed, such as one that starts a service.
    cluster = item.stash.get(IN_USE, None)
    if call.when == "teardown":
        if cluster is not None:
            del item.stash[IN_USE]
        return report
    if report.failed and (zookeeper := item.stash.get(ZOOKEEPER_IN_USE, None)) is not None:
        _add_report(
            item, report, "zookeeper", lambda test, reports: zookeeper._explain(test, report.longreprtext, reports)
        )
    if cluster is None and has_cluster(item, "session_brokers"):
        cluster = item.session.stash.get(IN_USE, None)
    if cluster is not None and call.when == "call":
        brokers = cluster.brokers
        crashes = [crash for service in brokers.services for crash in service._take_crashes()]
        item.stash[CRASHES] = crashes
        if report.passed and not item.stash.get(VARIANT, ""):  # the marker `explore` judges those at a fault
            for crash in crashes:
                summary.warn_of_test(item, f"a service crashed during this test: {crash}")
    if report.failed and cluster is not None:
        kept = f"\n{summary.kept(cluster.brokers.name)}" if item.config.getoption("--brokers-keep") else ""
        _add_report(
            item, report, "brokers", lambda test, reports: cluster.explain(test, reports, report.longreprtext), kept
        )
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
