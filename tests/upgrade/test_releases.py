"""Runs the tests, documentation examples and exercises of earlier releases against the current code.

    pytest -m long tests/upgrade/test_releases.py -k "09a49fc8 and fixtures"

Each release is checked out, and its two packages are replaced by the current ones. Whatever then fails must be listed
in expected_differences.toml, and whatever is listed must fail.
"""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

from .stored_data import ROOT, check_out

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800, method="signal")]

EXPECTED = tomllib.loads(Path(__file__).with_name("expected_differences.toml").read_text())


def files(directory: str, names: str) -> list[str]:
    return [f"tests/{directory}/test_{name}.py" for name in names.split()]


PARTS_SINCE_0_4 = {
    "commands": files("brokerdemo/cli", "any_machine data_survives kafka_client real run up_settings"),
    "fixtures": files("brokerdemo/pytest_plugin", "environment failure_report isolation plugin")
    + files("brokerdemo/harness/fixtures", "brokers")
    + files("brokerdemo/harness/programs", "service")
    + files("brokerdemo/harness/zookeeper", "faults"),
    "scenarios": files("brokerdemo/scenario", "runs"),
    "verdicts": files("brokerdemo/certify", "certify") + files("brokerdemo/explore", "explore services zookeeper"),
    "kafka": files("kafka_clients", "admin broker_settings request_faults secure topics_made_again transactions"),
    "client": files("coordination/client", "client watches") + files("coordination/tools", "recipe_commands"),
    "recipes": files("coordination/recipes", "barrier cache lock queue shared_paths stock_clients"),
    "discovery": files("coordination/discovery", "discovery"),
    "docs": files("docs", "examples") + files("coordination/recipes", "docs"),
}
PARTS_SINCE_0_6 = PARTS_SINCE_0_4 | {"zookeeper": files("brokerdemo/pytest_plugin", "zookeeper_fixtures")}
PARTS = {
    "09a49fc8": PARTS_SINCE_0_6
    | {
        "settings": files("brokerdemo/cli", "copied_settings like_kafka") + files("kafka_clients", "like_kafka"),
        "restarts": files("brokerdemo/cli", "restart") + files("brokerdemo/pytest_plugin", "cleanup fixture_names"),
    },
    "da0c9b85": PARTS_SINCE_0_6,
    "543e532f": PARTS_SINCE_0_4,
    "32000754": PARTS_SINCE_0_4,
    "6fd3b7f9": {
        "commands": files("brokerdemo/cli", "any_machine data_survives kafka_client real run up_settings"),
        "fixtures": files("brokerdemo/pytest_plugin", "environment failure_report isolation plugin")
        + files("brokerdemo/harness", "brokers service zookeeper_faults"),
        "scenarios": files("brokerdemo/scenario", "runs"),
        "verdicts": files("brokerdemo/certify", "certify") + files("brokerdemo/explore", "explore services zookeeper"),
        "kafka": files("kafka_clients", "admin broker_settings request_faults secure topics_made_again transactions"),
        "client": files("coordination/client", "client watches") + files("coordination/tools", "recipe_commands"),
        "recipes": files("coordination/recipes", "barrier cache lock queue"),
        "discovery": files("coordination/discovery", "discovery"),
        "docs": files("docs", "examples") + files("coordination/recipes", "docs"),
    },
    "9cb20d55": {
        "commands": files("brokerdemo/cli", "any_machine data_survives kafka_client real run up_settings"),
        "fixtures": files("brokerdemo/pytest_plugin", "environment failure_report isolation plugin")
        + files("brokerdemo/harness", "brokers service zookeeper_faults"),
        "verdicts": files("brokerdemo/certify", "certify") + files("brokerdemo/explore", "explore services zookeeper"),
        "kafka": files("kafka_clients", "admin broker_settings request_faults secure topics_made_again transactions"),
        "client": files("coordination/client", "client watches") + files("coordination/tools", "recipe_commands"),
        "recipes": files("coordination/recipes", "barrier cache lock queue"),
        "discovery": files("coordination/discovery", "discovery"),
        "docs": files("docs", "examples") + files("coordination/recipes", "docs"),
    },
    "c7aea2b5": {
        "commands": files("brokerdemo/cli", "data_survives kafka_client real run up_settings"),
        "fixtures": files("brokerdemo/pytest_plugin", "environment failure_report isolation plugin")
        + files("brokerdemo/harness", "brokers zookeeper_faults"),
        "verdicts": files("brokerdemo/certify", "certify") + files("brokerdemo/explore", "explore zookeeper"),
        "kafka": files("kafka_clients", "admin broker_settings request_faults secure topics_made_again transactions"),
        "client": files("coordination/client", "client watches") + files("coordination/tools", "recipe_commands"),
        "recipes": files("coordination/recipes", "barrier cache lock queue"),
        "discovery": files("coordination/discovery", "discovery"),
        "docs": files("docs", "examples") + files("coordination/recipes", "docs"),
    },
    "3aa574fe": {
        "commands": files("brokerdemo/cli", "data_survives kafka_client real run up_settings"),
        "fixtures": files("brokerdemo/pytest_plugin", "isolation plugin") + files("brokerdemo/harness", "brokers"),
        "verdicts": files("brokerdemo/certify", "certify") + files("brokerdemo/explore", "explore"),
        "kafka": files("kafka_clients", "admin request_faults secure transactions"),
        "docs": files("docs", "examples") + files("coordination/recipes", "docs"),
    },
    "34d4b522": {
        "commands": files("brokerdemo/cli", "real"),
        "fixtures": files("brokerdemo/scenario", "plugin"),
        "verdicts": files("brokerdemo/certify", "certify"),
        "kafka": files("kafka_clients", "admin groups"),
        "docs": files("coordination/recipes", "docs"),
    },
}
"""For each release, its test modules that check public behaviour, in parts that can be selected with `-k`."""
EXERCISES = {
    "09a49fc8": range(1, 16),
    "da0c9b85": (1, 5, 7, 13, 15),
    "543e532f": (1, 5, 7, 13, 15),
    "32000754": (1, 5, 7, 13, 15),
    "6fd3b7f9": (1, 5, 7, 13, 15),
    "9cb20d55": (1, 5, 7, 13, 15),
    "c7aea2b5": (1, 5, 7, 13, 15),
    "3aa574fe": (1, 5, 7, 13, 15),
    "34d4b522": (1, 7, 13, 15),
}
"""All exercises of the last release, and of earlier ones enough to cover everything that they import."""
RENAMED: dict[str, str] = {}
"""The current name of each internal module, class or function that the tests of a release use under an old one."""


@pytest.fixture(scope="module")
def project_of(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    @cache
    def project_of(release: str) -> Path:
        project = tmp_path_factory.mktemp(release) / "project"
        try:
            check_out(release, project)
        except (OSError, subprocess.CalledProcessError):
            pytest.skip(f"needs git, and a history that has the commit {release}")
        for package in ("brokerdemo", "coordination"):
            shutil.rmtree(project / package)
            shutil.copytree(ROOT / package, project / package)
        for further_answers in [*project.glob("exercises/*/wrong"), *project.glob("exercises/*/right")]:
            shutil.rmtree(further_answers)  # they take minutes, and use the same names as the start and the solution
        use_current_names(project / "tests")
        stop_customer_before_clean_up(project / "exercises/15_phone_book/check.py")
        return project

    return project_of


def use_current_names(tests: Path) -> None:
    """Replace the internal names of `RENAMED` in a release's tests."""
    for path in tests.rglob("*.py"):
        source = path.read_text()
        for old, current in RENAMED.items():
            source = re.sub(rf"\b{re.escape(old)}\b", current, source)
        path.write_text(source)


def stop_customer_before_clean_up(check: Path) -> None:
    """Patch a released check of exercise 15, so that it stops the student's program before it cleans up.

    As released, the check unregisters its shops while the program still runs. On a busy machine, the program can then
    find no shop and crash, also with the release's own packages.
    """
    before, result, after = check.read_text().rpartition('    return {"calls": street.total')
    assert result
    check.write_text(f"{before}        programs.stop()\n{result}{after}")


def python(project: Path, *words: str) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {
        "PYTHONPATH": str(project),
        "BROKERDEMO_HOME": str(project.parent / "home"),
        "PATH": os.pathsep.join([str(Path(sys.executable).parent), *os.get_exec_path()]),
    }
    return subprocess.run(
        [sys.executable, "-m", *words], cwd=project, env=environment, text=True, check=False,
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    )  # fmt: skip


def failures_of(project: Path, *arguments: str) -> tuple[list[str], str]:
    """Run pytest. Return one line for each failure, which begins with the test's id, and the whole output."""
    done = python(project, "pytest", "-q", "-rfE", "--tb=short", "--continue-on-collection-errors", *arguments)
    summary = done.stdout.rpartition("short test summary info")[2].splitlines()
    failures = [line.partition(" ")[2] for line in summary if line.startswith(("FAILED ", "ERROR "))]
    assert done.returncode == (pytest.ExitCode.TESTS_FAILED if failures else pytest.ExitCode.OK), done.stdout
    return failures, done.stdout


@pytest.mark.parametrize(("release", "part"), [(release, part) for release in PARTS for part in PARTS[release]])
def test_its_tests_pass(release: str, part: str, project_of: Callable[[str], Path]) -> None:
    project, modules = project_of(release), PARTS[release][part]
    expected = tuple(test for test in EXPECTED[release] if test.partition("::")[0] in modules)
    failures, output = failures_of(project, *modules)
    if not all(failure.startswith(expected) for failure in failures):  # some tests assert times, so try them again
        failures, output = failures_of(project, "--last-failed", *modules)
    unexpected = [failure for failure in failures if not failure.startswith(expected)]
    assert not unexpected, f"{output}\nRepair the product, or explain the difference in expected_differences.toml."
    outdated = [test for test in expected if not any(failure.startswith(test) for failure in failures)]
    assert not outdated, "These tests pass: remove them from expected_differences.toml."


@pytest.mark.parametrize(("release", "number"), [(release, n) for release in EXERCISES for n in EXERCISES[release]])
def test_its_exercises_work(release: str, number: int, project_of: Callable[[str], Path]) -> None:
    """Teachers copy the exercises to write their own, so the checks must still judge their answers correctly."""
    done = python(project_of(release), "brokerdemo", "exercise", "test", str(number), "--seeds", "1")
    assert (done.returncode != 0) == (f"exercise {number}" in EXPECTED[release]), done.stdout
