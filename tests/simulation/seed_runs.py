"""Run seeds of a simulation in a subprocess."""

import json
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
BREAKAGE_SEEDS = Path(__file__).with_name("breakage_seeds.json")


def simulate(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.simulation", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True)


def find_breakage(kind: str, name: str) -> None:
    """Check that one of 200 seeds finds a breakage. Try the seed that last found it first, and store a new one."""
    known = json.loads(BREAKAGE_SEEDS.read_text())
    seeds = sorted(range(1, 201), key=lambda seed: seed != known.get(name))
    run = simulate(",".join(map(str, seeds)), "--first", "--only", kind, "--breakage", name)
    failure = re.search(r"^seed (\d+) FAILED ", run.stdout, re.MULTILINE)
    assert failure, run.stdout + run.stderr
    if (seed := int(failure[1])) != known.get(name):
        BREAKAGE_SEEDS.write_text(json.dumps(known | {name: seed}, indent=2, sort_keys=True) + "\n")


def run_passing(seeds: str, kind: str) -> set[str]:
    """Run seeds that must all pass. Return the rare situations that none of them has reached."""
    run = simulate(seeds, "--only", kind)
    assert run.returncode == 0, run.stdout + run.stderr
    return {line for line in run.stderr.splitlines() if line.split()[0] == "0"}
