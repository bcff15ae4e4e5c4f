"""The tiers of the Makefile share out all tests, and an unmarked test cannot start a process."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

pytestmark = pytest.mark.processes

TESTS = """
import subprocess, pytest

@pytest.fixture
def server(starts_processes): subprocess.run("true")

@pytest.mark.parametrize("brokers", [3])
def test_core(brokers): pass
def test_fixture(server): pass
def test_unmarked(): subprocess.run("true")
@pytest.mark.processes
def test_marked(): subprocess.run("true")
@pytest.mark.tour
def test_tour(): subprocess.run("true")
@pytest.mark.long
def test_long(): pass
@pytest.mark.long_except(2)
@pytest.mark.parametrize("case", range(6))
def test_some(case): pass
def test_page(): pytest.skip("no browser")
def test_other_page(): pytest.skip("no browser")
"""


@pytest.mark.parametrize(
    ("target", "passed", "is_quick_tier_included"),
    [
        ("test", "tour core[3] some[2] some[5]", True),
        ("test-rest", "fixture marked", False),
        ("test-all", "tour core[3] fixture marked some[2] some[5]", True),
    ],
)
def test_a_target_runs_its_tier(target, passed, is_quick_tier_included, tmp_path):
    recipe = subprocess.check_output(["make", "--dry-run", target], cwd=Path(__file__).parents[1], text=True)
    (tmp_path / "test_sample.py").write_text(TESTS)
    _, out = run(tmp_path, *PLAIN, "-p", "tests.tiers", "-rp", "-m", re.search(r"-m '(.*?)'", recipe)[1])
    assert re.findall(r"PASSED test_sample.py::test_(\S+)", out) == passed.split()
    assert ("add @pytest.mark.processes" in out) is is_quick_tier_included
    assert ("\n2 skipped: no browser\n" in out) is is_quick_tier_included
