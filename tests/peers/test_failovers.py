"""The same failovers on Apache Kafka 4 and with `--like-kafka` have the same outcomes, those in failovers.txt."""

from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest

from coordination.testing import apache
from tests.peers import failover_table, failovers

pytestmark = [pytest.mark.peers, pytest.mark.timeout(1200)]


@pytest.mark.parametrize("start", [failovers.like_kafka, failovers.apache_kafka])
@pytest.mark.parametrize("seed", failover_table.SEEDS)
def test_each_step_has_the_recorded_outcome(
    seed: int, start: Callable[[], AbstractContextManager[failovers.Cluster]]
) -> None:
    if start is failovers.apache_kafka and (reason := apache.why_unavailable()):
        pytest.skip(reason)
    steps, expected = failover_table.steps_of(seed), failover_table.recorded(seed)
    with start() as cluster:
        for number, cells in enumerate(failovers.outcomes(cluster, steps, expected)):
            assert cells == expected[number], f"step {number}: {steps[number]}"
