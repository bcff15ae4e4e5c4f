"""Scenarios as tests: the collector of a scenario file, and the item that runs one variant."""

from collections.abc import Iterable
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from brokerdemo.common.errors import ClusterError
from brokerdemo.common.visible_text import visible_lines
from brokerdemo.pytest_plugin import summary
from brokerdemo.pytest_plugin.session import external_options, suite_choices
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.discovery import load_file
from brokerdemo.scenario.variants import variants_of
lazy from brokerdemo.cluster.external import drill_report
lazy from brokerdemo.scenario import experiment, report, runner


class ScenarioFile(pytest.File):
    """Collects each scenario in a file as a test."""

    def collect(self) -> Iterable[ScenarioItem]:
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
            if error := variants[self._place].inapplicable:
                pytest.skip(f"{error.what}: {error.why}")
            # The log must have the command that undoes each stop, even if pytest is killed before it shows the output.
            with nullcontext() if external is None else summary.uncaptured(self.config):
                result = experiment.run_variant(variants, self._place, options)
        except (ValueError, ClusterError) as error:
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
