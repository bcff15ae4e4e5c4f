"""Seeded sequences of faults on three brokers, and the table of what Apache Kafka did after each step.

Each topic has six partitions, one for each order of the three replicas. The table has a row for each step and topic,
and a cell for each partition, such as `2/23/1/,few` or `1/123//,ok,lost:0+2`. A cell has these parts:

* The leader, the ISR, the eligible leader replicas and the last known ELR, separated by slashes.
* If there is a leader, what two writes get. `ok`: both acks=1 and acks=all succeed, and a consumer reads them. `few`:
  acks=all gets NOT_ENOUGH_REPLICAS, and acks=1 succeeds, but a consumer does not see its record.
* After `ok`, how many acknowledged records have been lost since the last `ok`, if any: acks=all + acks=1.

`python -m tests.peers.failovers` records the table again.
"""

import random
from collections.abc import Iterable, Mapping
from itertools import permutations
from pathlib import Path
from typing import Literal, NamedTuple

TABLE = Path(__file__).with_name("failovers.txt")
BROKERS = (1, 2, 3)
REPLICA_ORDERS = tuple(permutations(BROKERS))
STEPS_PER_SEED = 40
SEEDS = (1, 2, 3)
SEED_WITH_LOST_DISKS = 3


class TopicSettings(NamedTuple):
    min_insync_replicas: int
    is_unclean: bool = False


TOPICS = {
    "min1": TopicSettings(1),
    "min2": TopicSettings(2),
    "min3": TopicSettings(3),
    "unclean": TopicSettings(2, is_unclean=True),
}

Action = Literal["kill", "stop", "wipe", "start"]
"""`stop` is a clean shutdown, and `wipe` is a kill that also deletes the broker's logs."""

Cells = Mapping[str, list[str]]
"""The outcome of one step: for each topic, the cells of its partitions."""


class Step(NamedTuple):
    action: Action
    broker: int

    def __str__(self) -> str:
        return f"{self.action} {self.broker}"


def steps_of(seed: int) -> list[Step]:
    """Return the steps of a seed. They favour deep outages, and end with all brokers running."""
    rng, running, steps = random.Random(seed), set(BROKERS), list[Step]()
    faults: list[Action] = ["kill", "stop", "wipe"] if seed == SEED_WITH_LOST_DISKS else ["kill", "kill", "stop"]
    chance_of_fault = {3: 1.0, 2: 0.7, 1: 0.55, 0: 0.0}  # by the number of running brokers
    while len(steps) < STEPS_PER_SEED or len(running) < len(BROKERS):
        if len(steps) < STEPS_PER_SEED and rng.random() < chance_of_fault[len(running)]:
            steps.append(Step(rng.choice(faults), rng.choice(sorted(running))))
        else:
            steps.append(Step("start", rng.choice(sorted(set(BROKERS) - running))))
        running ^= {steps[-1].broker}
    return steps


def roles(leader: int, isr: Iterable[int], eligible: Iterable[int], last_known: Iterable[int]) -> str:
    """Return the first part of a cell."""
    groups = ([leader] if leader >= 0 else [], isr, eligible, last_known)
    return "/".join("".join(map(str, sorted(brokers))) for brokers in groups)


def losses(with_acks_all: int, with_acks_one: int) -> str:
    """Return the last part of a cell."""
    return f",lost:{with_acks_all}+{with_acks_one}" if with_acks_all or with_acks_one else ""


def rows(seed: int, number: int, step: Step, cells: Cells) -> list[str]:
    """Return the rows of a step. There are none while no broker runs, because nobody can be asked."""
    return [f"{seed} {number:2} {step!s:7} {topic:7} {' '.join(cells[topic])}" for topic in cells]


def recorded(seed: int) -> list[Cells]:
    """Return Kafka's outcome of each step of a seed."""
    steps = steps_of(seed)
    outcomes: list[dict[str, list[str]]] = [{} for _ in steps]
    for row in TABLE.read_text().splitlines():
        if row.startswith(f"{seed} "):
            _, number, action, broker, topic, *cells = row.split()
            assert f"{action} {broker}" == str(steps[int(number)]), "the table was recorded for other steps"
            outcomes[int(number)][topic] = cells
    return list(outcomes)
