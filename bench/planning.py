"""Times the controller's plans after a join and after a loss, in milliseconds of CPU time.

    python -m bench.planning [--partitions 10000] [--runs 3]

It prints one JSON object. To compare two versions, run this file in turn with each of them on PYTHONPATH.
"""

import argparse
import json
import sys
import time
import timeit
from functools import partial
from itertools import cycle, product

from brokerdemo.broker.core.controller import placement
from brokerdemo.broker.core.controller.model import Targets

TOPICS = {"large": [(100, 3)], "small": [(5, 3)], "mixed": [*product((1, 2, 3, 6, 8, 12, 30, 100), (1, 2, 3, 3))]}
"""The partition counts and replication factors, which repeat until there are enough partitions."""
CLUSTERS = ((4, 1), (11, 1), (9, 3))
"""The numbers of brokers and of racks."""


def racks_of(brokers: int, racks: int) -> dict[int, str]:
    return {broker: str(broker % racks) for broker in range(1, brokers + 1)}


def created(sizes: list[tuple[int, int]], partitions: int, racks: dict[int, str]) -> Targets:
    placed: dict[tuple[str, int], tuple[int, ...]] = {}
    loads, topics = placement.Loads(), cycle(sizes)
    while (count := len(placed)) < partitions:
        new = placement.assign_new_topic(*next(topics), racks, loads)
        loads.add(new.values())
        placed |= {(f"t{count}", number): replicas for number, replicas in new.items()}
    return placed


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--partitions", type=int, default=10_000)
    parser.add_argument("--runs", type=int, default=3, help="the fastest counts")
    options = parser.parse_args(argv)
    results = {}
    for (name, sizes), (brokers, racks) in product(TOPICS.items(), CLUSTERS):
        placed = created(sizes, options.partitions, racks_of(brokers, racks))
        join = partial(placement.spread_evenly, placed, racks_of(brokers + 1, racks))
        loss = partial(placement.replace_brokers, placed, racks_of(brokers - 1, racks), {brokers})
        for change, plan in ("join", join), ("loss", loss):
            times_s = timeit.repeat(plan, "import gc; gc.enable()", time.process_time, options.runs, number=1)
            results[f"{change}, {name} topics, {brokers} brokers, {racks} racks"] = round(1000 * min(times_s), 1)
    print(json.dumps({"schema": "brokerdemo.bench.planning/1", "ms": results}, indent=2))
    return 0


if __name__ == "__main__":
    sys.exit(main())
