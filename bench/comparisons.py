"""Measures how often and how quickly `--against` decides `writable_ms:ratio<1.3`, on an idle and on a busy machine.

    python -m bench.comparisons              # five tries of each: about eight minutes
    python -m bench.comparisons --tries 20 --machine busy

The scenario is `kill_master`. The baseline is a copy of this checkout. The other side is the same code, or has a
controller that waits before it elects leaders, for as long as a whole failover takes on the idle machine. A busy
machine has two more processes for each core, which compute and rest for one to four seconds at a time.
"""

import argparse
import json
import multiprocessing
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from bench.commits import ROOT
from bench.load import spread

THRESHOLD = "writable_ms:ratio<1.3"
DELAY = """

_next_state, _has_waited = next_state, False


def next_state(assignment, state, live, **options):
    global _has_waited
    if state.leader not in live and not _has_waited:
        _has_waited = True
        __import__("time").sleep({seconds})
    return _next_state(assignment, state, live, **options)
"""


def copy_of_checkout(directory: Path, delay_ms: float = 0) -> Path:
    for package in ("brokerdemo", "coordination", "scenarios"):
        shutil.copytree(ROOT / package, directory / package)
    if delay_ms:
        with (directory / "brokerdemo/broker/core/controller/elections.py").open("a") as file:
            file.write(DELAY.format(seconds=delay_ms / 1000))
    return directory


def run(checkout: Path, *options: str) -> dict[str, Any]:
    command = [sys.executable, "-m", "brokerdemo", "scenario", "run", "kill_master", "--json", *options]
    environment = os.environ | {"BROKERDEMO_HOME": str(checkout.parent / "home")}
    return json.loads(subprocess.run(command, cwd=checkout, env=environment, capture_output=True, check=False).stdout)


def compute_and_rest(began_s: float) -> None:
    periods, until_s = random.Random(began_s), began_s  # the same in each process, so that they switch together
    while True:
        until_s += periods.uniform(1, 4)
        while time.monotonic() < until_s:
            pass
        until_s += periods.uniform(1, 4)
        time.sleep(max(0, until_s - time.monotonic()))


@contextmanager
def other_load(processes: int) -> Iterator[None]:
    began_s = time.monotonic()
    started = [multiprocessing.Process(target=compute_and_rest, args=(began_s,)) for _ in range(processes)]
    for process in started:
        process.start()
    try:
        yield
    finally:
        for process in started:
            process.kill()
            process.join()


def tried(checkout: Path, baseline: Path, tries: int) -> str:
    outcomes, seconds, pairs = Counter[str](), [], []
    for seed in range(tries):
        began_s = time.monotonic()
        result = run(checkout, "--against", str(baseline), "--threshold", THRESHOLD, "--seed", str(seed))
        seconds.append(time.monotonic() - began_s)
        ratio = result["results"][1]["thresholds"][-1]
        pairs.append(ratio["n"])
        outcomes[result["verdict"] + (" in `elected`" if "`elected`" in ratio.get("note", "") else "")] += 1
    return f"{dict(outcomes)}, {spread(pairs)} pairs, {spread(seconds)} s"


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--tries", type=int, default=5, help="comparisons of each kind (default: 5)")
    parser.add_argument("--machine", nargs="+", choices=["idle", "busy"], default=["idle", "busy"])
    options = parser.parse_args(argv)
    with tempfile.TemporaryDirectory() as directory:
        baseline = copy_of_checkout(Path(directory, "main"))
        usual_ms = run(baseline, "--repeat", "7")["metrics"]["writable_ms"]["med"]
        print(f"a failover takes {usual_ms:.0f} ms", flush=True)
        checkouts = {
            "the same code": copy_of_checkout(Path(directory, "same")),
            "twice the time": copy_of_checkout(Path(directory, "slow"), usual_ms),
        }
        for machine in options.machine:
            with other_load(2 * (os.cpu_count() or 1) if machine == "busy" else 0):
                for name, checkout in checkouts.items():
                    print(f"{machine}, {name}: {tried(checkout, baseline, options.tries)}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
