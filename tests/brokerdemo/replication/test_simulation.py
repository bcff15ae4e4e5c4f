"""Random histories of a partition on three brokers; `simulation` names the invariants."""

import pytest

from tests.brokerdemo.replication.simulation import Simulation

SEEDS_PER_TEST = 60


@pytest.mark.parametrize("first_seed", range(0, 300, SEEDS_PER_TEST))
def test_no_acknowledged_record_is_lost(first_seed: int) -> None:
    acknowledged = 0
    for seed in range(first_seed, first_seed + SEEDS_PER_TEST):
        simulation = Simulation(seed)
        try:
            simulation.run()
        except AssertionError as error:
            story = "\n".join(simulation.log[-40:])
            raise AssertionError(f"seed {seed}: {error}\n{story}") from error
        acknowledged += len(simulation.acked)
    assert acknowledged > SEEDS_PER_TEST, "the schedules acknowledge too little to say anything"
