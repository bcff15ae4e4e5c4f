"""The built-in scenarios are what people copy."""

from pathlib import Path

import pytest

from brokerdemo.scenario.discovery import load_file
from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

FILES = sorted((Path(__file__).parents[3] / "scenarios").glob("*.py"))


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_no_upper_limit_is_on_the_best_value(path):
    (declared,) = load_file(path)
    limits = [*declared.thresholds, *declared.external_thresholds]
    assert [limit.expr for limit in limits if limit.aggregation == "min" and "<" in limit.op] == []


@pytest.mark.long
@pytest.mark.processes
def test_pytest_skips_those_that_do_not_apply_with_like_kafka(tmp_path):
    (tmp_path / "scenarios").mkdir()
    for path in FILES:
        if path.stem in ("damaged_log", "lost_disk"):
            path.copy_into(tmp_path / "scenarios")
    code, out = run(tmp_path, *PLAIN, "scenarios", "--brokers-like-kafka", "-rs")
    assert (code, "2 skipped" in out) == (0, True), out
    assert "lost_disk does not apply with --like-kafka: like Kafka's, the controller" in out
