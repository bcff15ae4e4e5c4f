"""Measures how much the prober slows the failover that it observes.

    python -m bench.prober              # three minutes

Clusters of five brokers with and without the prober take turns. In each, a few leaders other than the controller are
killed and restarted. The figure is the time from the signal until the new leaders serve.
"""

import argparse
import json
import sys
import time
from statistics import median

from bench.failover import running
from bench.idle import BROKERS, LOADS_PER_S, PARTITIONS
from bench.load import load_average, spread
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import ControlClient

SETTLE_S = 0.5
"""The pause before each kill, so that the work after a start or restart does not count."""


def failovers_ms(load_per_s: int) -> list[float]:
    """Kill each leader of a new cluster once, except the controller, and return the durations of the failovers."""
    durations = []
    with running(BROKERS, load_per_s=load_per_s, partitions=PARTITIONS) as cluster:
        client = ControlClient(state_dir.layout(cluster.name).socket_path)
        status = client.call("status")
        for broker in {row["leader"] for row in status["topics"][0]["partitions"]} - {status["controller"]["id"]}:
            time.sleep(SETTLE_S)
            durations.append(client.call("kill", targets=broker)["faults"][0]["stages_ms"]["serving"])
            client.call("restart", targets=broker)
    return durations


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=15, help="clusters of each kind (default: 15)")
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of a table")
    options = parser.parse_args(argv)
    durations: dict[str, list[float]] = {name: [] for name in LOADS_PER_S}
    for _ in range(options.rounds):
        for name, load_per_s in LOADS_PER_S.items():
            durations[name] += failovers_ms(load_per_s)
    without_ms, with_ms = map(median, durations.values())
    if options.json:
        result = {"load_average": load_average(), "serving_ms": durations, "ratio": with_ms / without_ms}
        print(json.dumps({"schema": "brokerdemo.bench.prober/1", **result}, indent=2))
    else:
        shown = (f"{spread(values, 1)} ms {name}" for name, values in durations.items())
        print(*shown, f"ratio {with_ms / without_ms:.2f}", sep=", ")
    return 0


if __name__ == "__main__":
    sys.exit(main())
