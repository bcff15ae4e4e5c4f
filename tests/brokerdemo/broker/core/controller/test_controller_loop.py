"""The controller loop under a simulated clock: replicas move on time, whichever brokers die."""

import random
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller import elections
from brokerdemo.broker.core.controller.model import Set
from brokerdemo.broker.metadata.controller_context import ControllerContext
from brokerdemo.broker.znodes import Config, Topic, TopicRequest
from tests.brokerdemo.broker.core.controller.controller_loops import SESSION_TIMEOUT_S, Cluster
from tests.brokerdemo.histories import seeds
from tests.simulation.system.trio_process import run_with_seed

from .simulated_zookeeper import SimulatedClient, SimulatedZooKeeper

DELAY_S = 10.0
SLACK_S = 1.0


def simulate(story: Callable[[Cluster], Any], *, seed: int = 0, lost_answers: float = 0.0) -> None:
    async def main() -> None:
        server = SimulatedZooKeeper(random.Random(seed), lost_answers=lost_answers)
        async with trio.open_nursery() as nursery:
            cluster = Cluster(server, nursery)
            for broker_id in range(1, 6):
                cluster.start(broker_id)
            cluster.create_topic(6, 3)
            await trio.sleep(SLACK_S)
            assert cluster.holders() == {1, 2, 3, 4, 5}
            await story(cluster)
            nursery.cancel_scope.cancel()

    run_with_seed(seed, main)


def test_replicas_move_when_their_delay_is_over_whoever_dies_second() -> None:
    async def story(cluster: Cluster) -> None:
        first = next(broker for broker in cluster.running if broker != cluster.controller)
        await cluster.kill(first)
        await trio.sleep(DELAY_S - 2)
        await cluster.kill(cluster.controller)
        assert first in cluster.holders()
        await trio.sleep(2 + SLACK_S)
        assert first not in cluster.holders()

    simulate(story)


def test_a_broker_that_returns_without_replicas_gets_its_share_unless_switched_off() -> None:
    async def story(cluster: Cluster) -> None:
        away = next(broker for broker in cluster.running if broker != cluster.controller)
        for enabled in (True, False):
            value = Config({"auto.replica.rebalance.enable": "true" if enabled else "false"})
            cluster.set_config(value)
            await cluster.kill(away)
            await trio.sleep(DELAY_S + SLACK_S)
            assert away not in cluster.holders()
            cluster.start(away)
            await trio.sleep(3 * SLACK_S)
            assert (away in cluster.holders()) == enabled
        planned = [event for event in cluster.events if event["event"] == "assignment_planned" and event["moves"]]
        planned = [event for event in planned if event["reason"] == "broker_joined"]
        assert [(event["brokers"], event["moves"]) for event in planned] == [([away], 3)], "18 replicas on 5 brokers"

    simulate(story)


@pytest.mark.parametrize("seed", seeds(4))
def test_no_delay_is_missed_in_random_histories(seed: int) -> None:
    """A broker that has been down for the reassignment delay holds no replica, provided that three others are live."""

    async def story(cluster: Cluster) -> None:
        rng = random.Random(seed)
        away_since: dict[int, float] = {}
        for _ in range(30):
            if len(cluster.running) > 3 and rng.random() < 0.5:
                broker = cluster.controller if rng.random() < 0.5 else rng.choice(sorted(cluster.running))
                if broker in cluster.running:
                    await cluster.kill(broker, rng.choice([0.01, SESSION_TIMEOUT_S]))
                    away_since[broker] = trio.current_time()
            elif away_since and rng.random() < 0.5:
                broker = rng.choice(sorted(away_since))
                del away_since[broker]
                cluster.start(broker)
            await trio.sleep(rng.uniform(0, DELAY_S / 2))
            late = {broker for broker, at_s in away_since.items() if trio.current_time() - at_s > DELAY_S + SLACK_S}
            assert not late & cluster.holders(), f"away since {away_since}, now {trio.current_time()}"

    simulate(story, seed=seed, lost_answers=0.02)


LOW = b'{"version":1,"epoch":0}'


@pytest.mark.parametrize(
    "values", [[b"I am the controller"], [LOW], [b'{"version":0}'], [None], [None, LOW], [LOW, None]]
)
@pytest.mark.parametrize("restart", [False, True])
def test_the_controller_epoch_rises_even_if_its_znode_is_overwritten(values: list[bytes | None], restart: bool) -> None:
    """A value of None deletes /master_epoch, which resets its version.

    With `restart`, brokers forget the last epoch.
    """

    async def story(cluster: Cluster) -> None:
        async def replace_controller() -> None:
            gone = cluster.controller
            await cluster.kill(gone)
            await trio.sleep(SLACK_S)
            cluster.start(gone)
            await trio.sleep(SLACK_S)

        for _ in range(2):
            await replace_controller()
        for value in values:
            path = znodes.MASTER_EPOCH
            cluster.server.apply(0, [coordination.Delete(path) if value is None else coordination.Set(path, value)])
            if restart:
                for broker in sorted(cluster.running.keys() - {cluster.controller}):
                    await cluster.kill(broker)
                    cluster.start(broker)
                await trio.sleep(SLACK_S)
            await replace_controller()
        epochs = [event["controller_epoch"] for event in cluster.events if event["event"] == "controller_elected"]
        assert len(epochs) >= 3 + len(values)
        assert epochs == sorted(set(epochs))
        assert epochs[-1] < 3 * len(epochs), "a repair is written once"
        assert cluster.controller in cluster.running

    simulate(story)


def test_a_candidate_runs_again_if_the_winner_dies_unseen(monkeypatch: pytest.MonkeyPatch) -> None:
    """/master is created and deleted between two reads of the loser's watch stream, which therefore yields nothing."""
    multi, rival_session = SimulatedClient.multi, 999

    async def story(cluster: Cluster) -> None:
        async def lose_once(client: SimulatedClient, operations: Any) -> Any:
            if operations[0].path != znodes.MASTER:
                return await multi(client, operations)
            monkeypatch.undo()
            cluster.server.apply(rival_session, [coordination.Create(znodes.MASTER, ephemeral=True)])
            try:
                return await multi(client, operations)
            finally:
                cluster.server.close(rival_session)

        survivor, *others = sorted(cluster.running.keys() - {cluster.controller})
        for broker in others:
            await cluster.kill(broker)
        monkeypatch.setattr(SimulatedClient, "multi", lose_once)
        await cluster.kill(cluster.controller)
        await trio.sleep(SLACK_S)
        assert cluster.controller == survivor

    simulate(story)


def test_a_slow_read_of_a_topic_does_not_replace_a_newer_state() -> None:
    """No watch would deliver the newer ISR again, so a reassignment that waits for it would never finish."""

    async def story(cluster: Cluster) -> None:
        client, path = cluster.server.client(), znodes.state_path("t", 0)
        context = ControllerContext(client, print, lambda _: range(6))  # type: ignore[arg-type]
        get = client.get

        async def get_and_change(read_path: str) -> Any:
            item = await get(read_path)
            if read_path == path:
                cluster.server.put(path, item[0])
                context.state_read("t", 0, znodes.PartitionState.decode(item[0]), item[1].version + 1)
            return item

        client.get = get_and_change  # type: ignore[method-assign, assignment]
        for _ in ("not cached yet", "cached"):
            await context.read_topics(["t"])
            assert context.view.topics["t"].states[0][1] == cluster.server.nodes[path][1].version

    simulate(story)


def test_the_reply_to_an_own_write_does_not_replace_a_newer_state() -> None:
    async def story(cluster: Cluster) -> None:
        client, path = cluster.server.client(), znodes.state_path("t", 0)
        context = ControllerContext(client, print, lambda _: range(6))
        await context.read_topics(["t"])
        state, version = context.view.topics["t"].states[0]
        results = await client.multi([coordination.Set(path, state.encode(), version)])
        context.state_read("t", 0, state, version + 2)
        context.wrote([Set(path, state.encode(), version)], results)
        assert context.view.topics["t"].states[0] == (state, version + 2)

    simulate(story)


def test_an_epoch_of_a_later_release_is_left_alone() -> None:
    async def story(cluster: Cluster) -> None:
        later = b'{"version":2,"epoch":9}'
        cluster.server.apply(0, [coordination.Set(znodes.MASTER_EPOCH, later)])
        await cluster.kill(cluster.controller)
        await trio.sleep(SLACK_S)
        assert znodes.MASTER not in cluster.server.nodes
        assert cluster.server.nodes[znodes.MASTER_EPOCH][0] == later

    simulate(story)


@pytest.mark.parametrize("few_partitions", [1, 100], ids=["large plans", "small plans"])
def test_a_new_controller_sees_brokers_that_register_during_its_first_plans(monkeypatch, few_partitions) -> None:
    async def story(cluster: Cluster) -> None:
        topic = Topic("other", dict.fromkeys(range(30), znodes.ReplicaAssignment((2,))))
        cluster.server.put(znodes.topic_path("u"), topic.encode())
        await trio.sleep(SLACK_S)
        monkeypatch.setattr("brokerdemo.broker.core.controller.controller.STEPS_MAX", 1)
        monkeypatch.setattr("brokerdemo.broker.controller.controller_loop.FEW_PARTITIONS", few_partitions)
        for broker in list(cluster.running):
            await cluster.kill(broker, 0)
        cluster.events.clear()
        cluster.start(1)
        while not any(event["event"] == "assignment_written" for event in cluster.events):
            await cluster.server.changed.wait()
        cluster.start(2)
        await trio.sleep(SLACK_S)
        assert not [
            event for event in cluster.events if event["event"] == "partition_offline" and event["topic"] == "u"
        ]

    simulate(story)


def test_creating_and_deleting_a_topic_neither_reads_nor_examines_another(monkeypatch: pytest.MonkeyPatch) -> None:
    get, is_at_rest = SimulatedClient.get, elections.is_at_rest
    reads: list[str] = []
    examined: list[str] = []

    async def counting_get(client: SimulatedClient, path: str) -> Any:
        reads.append(path)
        return await get(client, path)

    def counting_is_at_rest(assignment: Any, state: znodes.PartitionState, live: Any) -> bool:
        examined.append(state.topic_id)
        return is_at_rest(assignment, state, live)

    async def story(cluster: Cluster) -> None:
        monkeypatch.setattr(SimulatedClient, "get", counting_get)
        monkeypatch.setattr(elections, "is_at_rest", counting_is_at_rest)
        cluster.server.put(znodes.topic_path("new"), Topic("new id", {}, TopicRequest(2, 3)).encode())
        await trio.sleep(SLACK_S)
        assert znodes.state_path("new", 1) in cluster.server.nodes
        cluster.server.put(znodes.delete_topic_path("new"), b"")
        await trio.sleep(SLACK_S)
        assert cluster.server.children(znodes.TOPICS) == ["t"]
        assert [path for path in reads if path.startswith(znodes.topic_path("t"))] == []
        assert set(examined) == {"new id"}

    simulate(story)


def test_a_changed_state_of_a_topic_at_rest_is_noticed() -> None:
    """The state changes within the same `TopicView`. Here a leader has added a broker's earlier incarnation."""

    async def story(cluster: Cluster) -> None:
        path = znodes.state_path("t", 0)
        state = znodes.PartitionState.decode(cluster.server.nodes[path][0])
        follower = state.isr[-1]
        stale = replace(state, broker_epochs={**state.broker_epochs, follower: 1})
        (stat,) = cluster.server.apply(0, [coordination.Set(path, stale.encode())])
        cluster.loops[cluster.controller].state_read("t", 0, stale, stat.version)
        await trio.sleep(SLACK_S)
        assert follower not in znodes.PartitionState.decode(cluster.server.nodes[path][0]).isr

    simulate(story)
