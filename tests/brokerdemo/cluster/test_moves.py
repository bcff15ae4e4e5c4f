"""Which changes of partitions the supervisor takes for a move, in an invented cluster with t/0 on brokers 1, 2, 3."""

from collections import Counter
from types import SimpleNamespace

import pytest
import trio

from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.moves import Moves
from tests.brokerdemo.observe.recorded import Log


class Cluster(Log):
    """A `Log` whose events also reach the supervisor's recorder of moves."""

    def __init__(self, nursery):
        self.log, self.drains = EventLog(), Counter()
        forks = SimpleNamespace(ack_tables=SimpleNamespace(are_complete=True))
        brokers = SimpleNamespace(log=self.log, drains=self.drains, forks=forks, stopping=False)
        self.log.listeners.append(Moves(brokers, nursery).listen)
        super().__init__()

    def add(self, *arguments, **fields):
        super().add(*arguments, **fields)
        self.log.append({key: value for key, value in self.events[-1].items() if key != "seq"})

    def assign(self, ms, replicas, topic="t", **plan):
        if plan:
            self.add(ms, "assignment_planned", 4, controller_epoch=1, moves=1, lower_bound=1, partitions=[], **plan)
        self.add(ms, "assignment_written", 4, controller_epoch=1, partitions=[], replicas=[[topic, 0, replicas]])

    def kill_and_restart_the_leader(self):
        self.fail_over(0, 1, 2, [2, 3])
        self.start(1_000, 1)
        self.set_isr(1_100, [1, 2, 3])

    async def moves(self):
        await trio.sleep(10)
        return [(stop.began["action"], stop.is_sequel, stop.is_over) for stop in self.log.model.stops.values()]


@pytest.fixture
async def cluster(nursery, autojump_clock):
    return Cluster(nursery)


async def test_a_start_a_new_topic_and_a_failover_are_no_moves(cluster):
    cluster.assign(-100, [1, 2], topic="new")
    cluster.kill_and_restart_the_leader()
    assert await cluster.moves() == []


async def test_the_return_of_a_leader_is_a_sequel(cluster):
    cluster.kill_and_restart_the_leader()
    cluster.elect(60_000, 1, [1, 2, 3])
    assert await cluster.moves() == [("elect", True, True)]


@pytest.mark.parametrize(
    ("reason", "broker", "drained", "move"),
    [
        ("requested", 4, [], ("reassign", False)),
        ("requested", 4, [3], ("drain", False)),
        ("broker_lost", 4, [], ("reassign", True)),
        ("broker_joined", 4, [], ("reassign", True)),
        ("broker_joined", 5, [], ("reassign", False)),
    ],
)
async def test_a_reassignment_lasts_until_the_old_replica_is_dropped(reason, broker, drained, move, cluster):
    cluster.kill_and_restart_the_leader()
    cluster.start(2_000, 5)
    cluster.drains.update(drained)
    cluster.assign(3_000, [1, 2, 3, broker], reason=reason, brokers=[broker])
    assert await cluster.moves() == [(*move, False)]
    cluster.set_isr(4_000, [1, 2, broker])
    cluster.assign(4_000, [1, 2, broker])
    assert await cluster.moves() == [(*move, True)]
