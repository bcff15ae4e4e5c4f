"""Runs the simulation in a subprocess, because it replaces the clock and the sockets of the process that it runs in."""

import shlex
import subprocess
import sys

import pytest

from tests.simulation.__main__ import BREAKAGES, BROKERS, SERVERS, breakages, kind_of, server_breakages
from tests.simulation.seed_runs import ROOT, find_breakage, run_passing, simulate


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.timeout(600)  # it is CPU-bound, so a busy machine slows it down; each seed has its own limit of CPU time
@pytest.mark.parametrize("kind", [BROKERS, SERVERS])
def test_some_seeds_pass_and_one_replays_exactly_whatever_ran_before_it(kind: str) -> None:
    seeds = [str(seed) for seed in range(1, 100) if kind_of(seed) == kind][:2]
    run = simulate(",".join(reversed(seeds)), "--only", kind, "--jobs", "1")
    assert run.returncode == 0, run.stdout + run.stderr
    other, second = run.stdout.splitlines()
    assert simulate(seeds[0]).stdout.splitlines() == [second]
    assert other.split()[3] != second.split()[3], "the checksums of different histories are equal"


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_a_failure_shows_its_last_events_and_a_command_that_replays_it() -> None:
    run = simulate("1-200", "--first", "--jobs", "1", "--breakage", "commits-without-followers")
    assert run.returncode == 1
    assert "last events:" in run.stdout
    failure = next(line for line in run.stdout.splitlines() if " FAILED " in line)
    command = shlex.split(run.stdout.rpartition("replay: ")[2])
    assert failure in subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout.splitlines()


@pytest.mark.parametrize("name", BREAKAGES)
def test_the_breakage_still_applies_to_the_source(name: str) -> None:
    breakage = BREAKAGES[name]
    while breakage is not None:
        source = (ROOT / f"{breakage.module.replace('.', '/')}.py").read_text()
        assert breakage.apply_to(source) != source
        breakage = breakage.also


@pytest.mark.long
@pytest.mark.timeout(4 * 3600)
@pytest.mark.parametrize("kind", [BROKERS, SERVERS])
def test_the_first_seeds_pass(kind: str) -> None:
    run_passing("1-200", kind)


@pytest.mark.long
@pytest.mark.timeout(4 * 3600)
@pytest.mark.parametrize("kind", [BROKERS, SERVERS])
def test_the_later_seeds_pass_and_reach_every_rare_situation(kind: str) -> None:
    assert run_passing("201-1200", kind) == set()


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    ("kind", "name"),
    [(BROKERS, name) for name in breakages.BREAKAGES if name not in breakages.FOUND_BY_TEST]
    + [(SERVERS, name) for name in server_breakages.BREAKAGES],
)
def test_the_breakage_is_found_within_200_seeds(kind: str, name: str) -> None:
    find_breakage(kind, name)


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("name", breakages.FOUND_BY_TEST)
def test_the_breakage_is_found_by_its_test(name: str) -> None:
    path, keyword = breakages.FOUND_BY_TEST[name]
    program = f"""
import pytest
from tests.simulation.breakages import BREAKAGES
BREAKAGES[{name!r}].install()
pytest.main(["-x", {path!r}, "-k", {keyword!r}])
"""
    run = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True)
    assert " 1 failed" in run.stdout, run.stdout + run.stderr
