"""Measures how much time `run`, `reset` and `watch` add to a test suite in another language.

    python -m bench.commands_in_tests [--runs 10] [-n 3] [--json]

Each figure is the wall time of the whole command, including the start of Python, as the test runner sees it.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from collections import defaultdict

from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster

GOALS_MS = {"run -- true": 2000, "reset after a kill": 1000}


def time_ms(*arguments: str, stdin: bytes = b"") -> float:
    """Run a `brokerdemo` command, and return its wall time in ms."""
    began = time.monotonic()
    command = [sys.executable, "-m", "brokerdemo", *arguments]
    subprocess.run(command, input=stdin, capture_output=True, check=True)
    return (time.monotonic() - began) * 1000


def measure(brokers: int, runs: int) -> dict[str, list[float]]:
    """Return the measured wall times in ms, by command."""
    times = defaultdict(list)
    for _ in range(runs):
        times["run -- true"].append(time_ms("run", "-n", str(brokers), "--", "true"))
    options = UpOptions(name=f"bench-{os.getpid()}", brokers=brokers, base_port=0, logs_requests=True)
    with fresh_cluster(options) as name:
        for _ in range(runs):
            times["watch begin"].append(time_ms("--cluster", name, "watch", "begin"))
            time_ms("--cluster", name, "produce", "demo", stdin=b"order\n" * 100)
            time_ms("--cluster", name, "kill", "leader:demo/0")
            times["reset after a kill"].append(time_ms("--cluster", name, "reset"))
    return times


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=10)
    parser.add_argument("-n", "--brokers", type=int, default=3)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args(argv)
    times = measure(options.brokers, options.runs)
    if options.json:
        print(json.dumps({"schema": "brokerdemo.bench.commands_in_tests/1", "brokers": options.brokers, "ms": times}))
        return 0
    print(f"{options.brokers} brokers, {options.runs} runs, {os.cpu_count()} cores, load {os.getloadavg()[0]:.1f}")
    for name, values in times.items():
        goal = f"   goal: under {GOALS_MS[name]} ms" if name in GOALS_MS else ""
        print(f"{name:<20} median {statistics.median(values):6.0f} ms   max {max(values):6.0f} ms{goal}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
