"""Random histories of a partition on five brokers. `simulation` and `lossy_simulation` list the invariants."""

import pytest

from tests.brokerdemo.broker.core.replication.lossy_simulation import LossySimulation
from tests.brokerdemo.broker.core.replication.simulation import Simulation
from tests.brokerdemo.histories import seeds

SEEDS_PER_TEST = 60
FIRST_SEEDS = seeds(SEEDS_PER_TEST)[::SEEDS_PER_TEST]


def run(simulation: Simulation) -> Simulation:
    try:
        simulation.run()
    except AssertionError as error:
        story = "\n".join(simulation.log[-40:])
        raise AssertionError(f"seed {simulation.seed}: {error}\n{story}") from error
    return simulation


@pytest.mark.parametrize("first_seed", FIRST_SEEDS)
def test_no_acknowledged_record_is_lost(first_seed: int) -> None:
    histories = [run(Simulation(seed)) for seed in range(first_seed, first_seed + SEEDS_PER_TEST)]
    assert sum(len(history.acked) for history in histories) > SEEDS_PER_TEST, "the schedules acknowledge too little"


@pytest.mark.parametrize("first_seed", FIRST_SEEDS)
def test_a_record_survives_lost_disks_and_power_cuts_if_one_in_sync_copy_does(first_seed: int) -> None:
    batch = range(first_seed, first_seed + SEEDS_PER_TEST)
    histories = [run(LossySimulation(seed, min_insync_replicas=1 + seed % 2)) for seed in batch]
    assert sum(len(history.acked) for history in histories) > SEEDS_PER_TEST, "the schedules acknowledge too little"
    assert sum(history.recoveries for history in histories) > SEEDS_PER_TEST / 2, "too few elections compare logs"
