"""After any mix of faults and administrative operations, a simulated cluster finishes its work and goes quiet."""

import os
import random
import subprocess
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.cluster.operations import drain
from brokerdemo.cluster.waiting import Timeout
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.internal_topics import OWN_TOPICS, PROBER_TOPIC
from brokerdemo.kafka.errors import KafkaError
from tests.brokerdemo.histories import seeds
from tests.simulation.system.trio_process import run_with_seed

from .simulated_administration import SILENT_REQUEST, AdministeredCluster, CheckedZooKeeper

ACTIONS = """
kill_a_broker kill_a_broker pause_a_broker pause_coordination add restart_one restart_all drain change_a_setting
create_by_command create_automatically create_internal_topic delete add_partitions reassign
""".split()  # noqa: SIM905
ROOT = Path(__file__).parents[5]
SETTLE_S = 60
QUIET_S = 600


async def check_convergence(cluster: AdministeredCluster) -> None:
    server = cluster.server
    await trio.sleep(SETTLE_S)
    activity = server.messages, len(cluster.events)
    await trio.sleep(QUIET_S)
    assert (server.messages, len(cluster.events)) == activity, "the cluster is not quiet"

    requests = [*server.children(znodes.DRAINING), *server.children(znodes.DELETE_TOPICS)]
    assert not requests, "an operation has left its request behind"
    assert znodes.REASSIGN_PARTITIONS not in server.nodes
    assert set(znodes.parse_ids(server.children(znodes.DATA_DIRECTORIES))) == cluster.members.keys()

    live, held = cluster.running.keys(), {False: Counter[int](), True: Counter[int]()}
    is_whole = live == cluster.members.keys()
    for name, topic in server.topics().items():
        assert topic.partitions, f"{name} has no partitions"
        for number, assignment in topic.partitions.items():
            state, where = cluster.state(name, number), f"{name}/{number}: {assignment}"
            held[name in OWN_TOPICS].update(assignment.target)
            assert set(assignment.replicas) <= cluster.members.keys(), f"a removed broker has a replica of {where}"
            if live & (state.isr if state else assignment.replicas):
                assert state, f"no state for {where}"
                assert state.leader in live, f"no leader for {where}, {state}"
                assert live & assignment.target <= set(state.isr), f"not in sync: {where}, {state}"
            assert not is_whole or (state.leader == assignment.replicas[0] and not assignment.moving), where
    for loads in held.values():
        counts = {broker: loads[broker] for broker in live}
        # Without a dead broker's replicas the others need not be balanced, and a drain that timed out keeps its moves.
        if is_whole and not cluster.timed_out_drains and not server.has_cancelled_share:
            assert max(counts.values()) - min(counts.values()) <= 1 + cluster.slack, f"unbalanced: {counts}"


async def history(seed: int) -> None:
    rng = random.Random(seed)
    actions = rng.sample(ACTIONS, rng.randint(3, 8))  # with few kinds of action, their rare orders come up

    async def attempt(action: Callable[[], Awaitable[None]]) -> None:
        print(f"{trio.current_time():.3f} {action.__name__}")
        with suppress(ClusterError, KafkaError):
            await action()

    async with trio.open_nursery() as nursery:
        cluster = AdministeredCluster(CheckedZooKeeper(rng, lost_answers=0.02), nursery)
        for _ in range(rng.randint(3, 5)):
            await cluster.add()
        cluster.create_topic(15, 2)
        await trio.sleep(rng.choice((0, 5)))
        async with trio.open_nursery() as operations:
            for name in rng.choices(actions, k=rng.randint(3, 12)):
                operations.start_soon(attempt, getattr(cluster, name))
                await trio.sleep(rng.expovariate(1 / rng.choice((0.005, 0.005, 0.5, 8))))
        await check_convergence(cluster)
        if cluster.running.keys() == cluster.members.keys():
            assert not cluster.timed_out_drains, "a drain has not finished although all brokers are live"
        elif rng.random() < 0.5:
            await cluster.restart_all()
        for broker in cluster.members:
            cluster.start(broker)
        await check_convergence(cluster)
        print(*(f"{event['at_s']} {event['source']} {event['event']}" for event in cluster.events), sep="\n")
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("seed", seeds(10))
def test_the_cluster_converges(seed: int) -> None:
    run_with_seed(seed, partial(history, seed))


@pytest.mark.long
def test_a_history_replays_in_another_process() -> None:
    program = f"from {__name__} import *; test_the_cluster_converges(1); test_the_cluster_converges(2)"
    histories = set()
    for hash_seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        run = subprocess.run(
            [sys.executable, "-c", program], cwd=ROOT, env=environment, capture_output=True, check=True
        )
        histories.add(run.stdout)
    assert len(histories) == 1


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1000))
def test_the_cluster_converges_in_a_thousand_histories(seed: int) -> None:
    test_the_cluster_converges(seed)


async def test_a_drain_waits_for_brokers_that_go_down_just_after_its_mark(autojump_clock, nursery, monkeypatch) -> None:
    cluster = AdministeredCluster(CheckedZooKeeper(random.Random(0)), nursery)
    for _ in range(3):
        await cluster.add()
    cluster.create_topic(3, 2)
    probed = znodes.Topic("probed", {}, znodes.TopicRequest(1, 3))  # the drain must lower its replication factor
    cluster.server.apply(0, [coordination.Create(znodes.topic_path(PROBER_TOPIC), probed.encode())])
    await check_convergence(cluster)
    mark = drain._mark

    async def restart_later() -> None:
        await trio.sleep(2)  # the downtime, on the simulated clock
        await cluster.restart_all()

    async def mark_and_kill(*arguments) -> None:
        await mark(*arguments)
        if cluster.server.children(znodes.DRAINING):
            for broker in list(cluster.running):
                await cluster.kill(broker, 0)
            nursery.start_soon(restart_later)

    monkeypatch.setattr(drain, "_mark", mark_and_kill)
    await cluster.drain()
    assert len(cluster.members) == 2
    await check_convergence(cluster)


async def test_a_drain_does_not_wait_for_a_broker_that_is_removed_meanwhile(autojump_clock, nursery, monkeypatch):
    cluster = AdministeredCluster(CheckedZooKeeper(random.Random(0)), nursery)
    for _ in range(3):
        await cluster.add()
    cluster.create_topic(3, 2)
    await check_convergence(cluster)
    mark = drain._mark

    async def remove_and_mark(*arguments) -> None:
        del cluster.members[2]
        await cluster.kill(2, 0)
        await mark(*arguments)

    monkeypatch.setattr(drain, "_mark", remove_and_mark)
    with pytest.raises(ClusterError) as raised:
        async with drain.drained(cluster.supervisor, frozenset([3]), SILENT_REQUEST, Timeout(60_000)):
            pass
    assert raised.value.code == Code.CONFLICT
