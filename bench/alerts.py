"""Compares the alerts that some rule files fire here with those that they fire on Apache Kafka.

    python -m bench.alerts rules.yaml -- --bootstrap localhost:9092 --targets targets.json \\
        --kill 'docker kill kafka-{broker}' --restart 'docker restart kafka-{broker}' \\
        --pause 'docker pause kafka-{broker}' --resume 'docker unpause kafka-{broker}'

Each side runs the scenario `outages`, for about ten minutes. The words after `--` go to the run on Kafka, which needs
three brokers that nobody else uses, with the default session timeout. The exit code is 1 if an alert fires on one side
only, or at times that differ by more than a scrape interval and the spread of a failover. A rule that one side cannot
judge is not compared.
"""

import argparse
import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from typing import Any

from brokerdemo.common.durations import parse_ms

FAULTS = "kill+pause+restart+kill-two+stall"
SPREAD_MS = 3000
"""A session expires up to one heartbeat of 2 s earlier, and Kafka's controller looks for that about once a second."""


def alerts_of(words: Sequence[str]) -> Any:
    """Run the scenario, and return what it has recorded about the alerts."""
    command = [sys.executable, "-m", "brokerdemo", "scenario", "run", "outages", "--json", *words]
    output = subprocess.run(command, stdout=subprocess.PIPE, check=False).stdout
    result = json.loads(output or "{}")
    if result.get("verdict") != "passed":
        sys.exit("the run has not passed, so there is nothing to compare")
    return result["runs"][0]["alerts"]


def compared(ours: Any, theirs: Any, tolerance_ms: float) -> Iterator[tuple[str, bool]]:
    """Yield a line for each alert of each fault, and whether both sides agree about it."""
    left_out = ours["not_judged"] | theirs["not_judged"]
    for here, there in zip(ours["faults"], theirs["faults"], strict=True):
        names = sorted((here["fired_ms"].keys() | there["fired_ms"].keys()) - left_out.keys())
        for name in names:
            times = [side["fired_ms"].get(name) for side in (here, there)]
            agrees = None not in times and abs(times[0] - times[1]) <= tolerance_ms
            cells = "".join(f"{'none' if ms is None else f'+{ms / 1000:.1f} s':>10}" for ms in times)
            yield f"{here['name']:20}{name:32}{cells}  {'ok' if agrees else 'DIFF'}", agrees
        if not names:
            yield f"{here['name']:20}{'no alert':32}{'':20}  ok", True
    for side, alerts in ("here", ours), ("on Kafka", theirs):
        yield from ((f"not compared: {side}, {name} {why}", True) for name, why in alerts["not_judged"].items())


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rules", nargs="+", help="the rule files")
    parser.add_argument("--scrape-interval", default="10s", help="the JMX exporter can take seconds to answer")
    parser.add_argument("--hold", default="60s", help="how long each fault lasts")
    parser.add_argument("--faults", default=FAULTS)
    end = argv.index("--") if "--" in argv else len(argv)
    options, of_kafka = parser.parse_args(argv[:end]), argv[end + 1 :]
    if not of_kafka:
        parser.error("give the options for Kafka after --")
    shared = [word for path in options.rules for word in ("--alerts", path)]
    shared += ["--scrape-interval", options.scrape_interval, "--vary", f"faults={options.faults}"]
    shared += ["--vary", f"hold={options.hold}"]
    theirs, ours = alerts_of([*shared, "--dedicated", *of_kafka]), alerts_of(shared)
    rows = list(compared(ours, theirs, parse_ms(options.scrape_interval) + SPREAD_MS))
    print(f"{'fault':20}{'alert':32}{'here':>10}{'Kafka':>10}", *(line for line, _ in rows), sep="\n")
    return 0 if all(agrees for _, agrees in rows) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
