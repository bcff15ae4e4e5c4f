"""The same failovers on Apache Kafka 4 and with `--like-kafka` have the same outcomes, those in failovers.txt.

Three brokers go through random kills, clean stops, lost disks and restarts. There is a partition for each order of the
replicas, with `min.insync.replicas` of 1, 2 and 3, and with unclean elections. After each step that leaves a broker
running, the test compares the leader, the ISR, the eligible leader replicas, the results of writes with `acks=1` and
`acks=all`, and the acknowledged records that are lost. It lets each step settle, and has no reassignments and no
network faults.
"""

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
