"""Measures the CPU time and the wakeups of a cluster that has no clients, without and with the prober (Linux only).

    python -m bench.idle                # half a minute

The cluster has five brokers and a topic with six partitions, as after `brokerdemo up`. The figures cover all of its
processes. A wakeup is each time that the kernel runs one of their threads.
"""

import argparse
import json
import sys
import time
from pathlib import Path

from bench.failover import processes_of, running
from bench.load import load_average

BROKERS, PARTITIONS = 5, 6
LOADS_PER_S = {"without the prober": 0, "with the prober": 20}
SETTLE_S = 2.0


def usage(pids: list[int]) -> dict[Path, tuple[int, int]]:
    """Return the CPU time in ns and the number of wakeups of each thread of these processes."""
    files = (file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return {file: (int(fields[0]), int(fields[2])) for file in files if (fields := file.read_text().split())}


def measure(load_per_s: int, seconds: float) -> tuple[float, float]:
    """Return the share of a core that the cluster uses, and its wakeups per second."""
    with running(BROKERS, load_per_s=load_per_s, partitions=PARTITIONS) as cluster:
        time.sleep(SETTLE_S)
        pids = processes_of(int(cluster.status()["brokers"][0]["pid"]))
        before = usage(pids)
        time.sleep(seconds)
        after = usage(pids)
    cpu_ns, wakeups = (sum(after[t][i] - before.get(t, (0, 0))[i] for t in after) for i in (0, 1))
    return cpu_ns / 1e9 / seconds, wakeups / seconds


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=10, help="length of each measurement (default: 10)")
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of a table")
    options = parser.parse_args(argv)
    lines = []
    for name, load_per_s in LOADS_PER_S.items():
        share, wakeups_per_s = measure(load_per_s, options.seconds)
        lines.append({"name": name, "share_of_a_core": share, "wakeups_per_s": wakeups_per_s})
        if not options.json:
            print(f"{name:<24}{share:>8.1%} of a core{wakeups_per_s:>8.0f} wakeups/s", flush=True)
    if options.json:
        result = {"schema": "brokerdemo.bench.idle/1", "load_average": load_average(), "lines": lines}
        print(json.dumps(result, indent=2))
    return 0


if __name__ == "__main__":
    sys.exit(main())
