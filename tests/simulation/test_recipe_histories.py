"""Runs the histories of the recipes in a subprocess, as `test_simulation.py` does for the others."""

import pytest

from tests.simulation.__main__ import RECIPES
from tests.simulation.recipes.breakages import BREAKAGES
from tests.simulation.seed_runs import find_breakage, run_passing, simulate

pytestmark = pytest.mark.processes


@pytest.mark.long
@pytest.mark.timeout(600)  # it is CPU-bound, so a busy machine slows it down
def test_some_seeds_pass_and_one_replays_exactly() -> None:
    run = simulate("1,6", "--only", RECIPES, "--jobs", "1")
    assert run.returncode == 0, run.stdout + run.stderr
    assert simulate("6", "--only", RECIPES).stdout.splitlines() == run.stdout.splitlines()[1:]


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_the_first_seeds_pass() -> None:
    run_passing("1-200", RECIPES)


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_the_later_seeds_pass_and_reach_every_rare_situation() -> None:
    assert run_passing("201-2000", RECIPES) == set()


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("name", BREAKAGES)
def test_the_breakage_is_found_within_200_seeds(name: str) -> None:
    find_breakage(RECIPES, name)
