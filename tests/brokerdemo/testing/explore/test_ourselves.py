"""Explores this project's own use of ZooKeeper: the recipes, and the requests of the brokers."""

import os
import subprocess
import sys
import time
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path

import pytest
import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.kafka.api.topics import CREATE_TOPICS, CreatableTopic, CreateTopicsRequest
from brokerdemo.kafka.client.admin import connected
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.kafka.request_faults import Action
from brokerdemo.testing.explore.planning.plan import FIRST
from brokerdemo.testing.explore.zookeeper.interference import UNAWARE_S
from brokerdemo.testing.explore.zookeeper.observations import ZooKeeperObservations
from brokerdemo.testing.explore.zookeeper.points import zookeeper_points
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster
from brokerdemo.testing.harness.observation.convergence import converged, observe
from brokerdemo.testing.harness.observation.waiting import NotInTime
from brokerdemo.testing.harness.zookeeper.history import History
from brokerdemo.testing.harness.zookeeper.points import RequestCounter
from brokerdemo.testing.harness.zookeeper.proxy import Lose, Proxy
from coordination.testing.server import serve

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]
PAUSE_S = 0.7
RECIPES = ["Lock", "SimpleLock", "WriteLock", "Semaphore", "Election", "Counter", "Queue", "LockingQueue", "Party"]


@pytest.fixture(autouse=True)
def _home(tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))


@pytest.mark.parametrize("recipe", RECIPES)
def test_a_recipe_survives_every_point(recipe):
    program = f"{sys.executable} {Path(__file__).with_name('recipes_program.py')} {recipe}"
    command = [sys.executable, "-m", "brokerdemo", "explore", program, "--instances", "2", "--strict"]
    completed = subprocess.run([*command, "--check", f"{program} check"], capture_output=True, text=True, check=False)
    assert completed.returncode == Code.OK, completed.stdout + completed.stderr


class Brokers:
    """Records the brokers' ZooKeeper requests, and injects a fault into the broker that sends the selected one."""

    def __init__(self, hosts, nursery):
        self.proxy = Proxy(hosts, History(), nursery)
        self.proxy.before_request = partial(self._inject, after=False)
        self.proxy.before_reply = partial(self._inject, after=True)
        self.cluster = self.counter = self.nursery = None
        self.run = ZooKeeperObservations()
        self._broker_of = {}

    async def _inject(self, call, *, after):
        for path in call.paths("create"):
            if path.startswith("/workers/"):
                self._broker_of[call.session] = int(path.rpartition("/")[2])
        if (broker := self._broker_of.get(call.session)) is None:  # the supervisor
            return
        if not after:
            self.run.history.calls[FIRST].append(call)
        self.run.times_ns[call] = time.monotonic_ns()
        counter = self.counter
        if counter is None or counter.point.after != after or counter.count(call) != counter.point.nth:
            return
        action, nursery = counter.point.action, self.nursery
        with trio.CancelScope(shield=True):
            if action is Action.PAUSE_CLIENT:
                await self.cluster.pause(broker)
                nursery.start_soon(self._expire_and_resume, broker, call.session)
                return
            if action is Action.KILL_CLIENT:
                await self.cluster.kill(broker)
            elif action is Action.EXPIRE:
                await self.proxy.expire(call.session)
        raise Lose

    async def _expire_and_resume(self, broker, session_id):
        async with self.proxy.isolated(session_id):
            await self.cluster.refresh()  # the reply is on its way meanwhile
            await self.proxy.close_session(session_id)
            await trio.sleep(PAUSE_S)
            self.nursery.start_soon(self.cluster.resume, broker)  # it returns when the broker has registered again
            await trio.sleep(UNAWARE_S)


async def election(cluster, _number):
    controller = (await cluster.refresh()).status["controller"]["id"]
    await cluster.recovered(await cluster.kill(controller), within="5s")
    return lambda view: view.status["controller"]["id"] in view.live


async def topic_creation(cluster, number):
    topic = CreatableTopic(name=f"new-{number}", num_partitions=2, replication_factor=2, assignments=[], configs=[])
    async with connected(parse_bootstrap(cluster.bootstrap)) as admin:
        await admin.ask(
            CREATE_TOPICS, CreateTopicsRequest(topics=[topic], timeout_ms=5000), lambda response: response.topics
        )
    return lambda view: {f"new-{number}/0", f"new-{number}/1"} <= dict(view.partitions()).keys()


async def reassignment(cluster, _number):
    before = dict((await cluster.refresh()).partitions())["demo/0"]["replicas"]
    replicas = [*({1, 2, 3} - set(before)), before[0]]
    async with connected(parse_bootstrap(cluster.bootstrap)) as admin:
        assert not await admin.move({("demo", 0): replicas})
    return lambda view: dict(view.partitions())["demo/0"]["replicas"] == replicas


@pytest.mark.parametrize("operation", [election, topic_creation, reassignment])
def test_the_cluster_converges_after_a_fault_at_any_zookeeper_request_of_a_broker(operation):
    with serve() as server:
        trio.run(explore_brokers, server.connect, operation)


async def explore_brokers(hosts, operation):
    async with trio.open_nursery() as nursery:
        brokers = Brokers(hosts, nursery)
        options = UpOptions(
            name=f"ourselves-{os.getpid()}",
            brokers=3,
            base_port=0,
            connect=brokers.proxy.address_for("cluster"),
            session_timeout_ms=30_000,
            topics=(TopicSpec(name="demo", partitions=1, rf=2),),
        )
        running = fresh_cluster(options)
        await trio.to_thread.run_sync(running.__enter__)
        try:
            brokers.cluster = Cluster(AsyncControlClient(state_dir.layout(options.name).socket_path))
            await try_every_point(brokers, brokers.cluster, operation)
        finally:
            await trio.to_thread.run_sync(running.__exit__, None, None, None)
        nursery.cancel_scope.cancel()


async def try_every_point(brokers, cluster, operation):
    await cluster.configure("cluster", {"leader.imbalance.check.interval.seconds": "1", "reassign.delay.ms": "600000"})
    await cluster.in_sync(within="60s")
    before, numbers = await observe(cluster), count()

    async def run(point):
        """Carry out the operation, and check its effect if it was acknowledged. Return if the fault was injected."""
        if point and point.action is Action.EXPIRE:  # a known fault in between, or `status` reports a fencing loop
            await cluster.pause(1)
            await cluster.resume(1)
        brokers.run, brokers.counter, has_effect = ZooKeeperObservations(), point and RequestCounter(point), None
        async with trio.open_nursery() as brokers.nursery:
            try:
                has_effect = await operation(cluster, next(numbers))
            except* ClusterError, KafkaError, AssertionError:  # a fault may leave the operation in doubt
                if point is None:
                    raise
            with suppress(NotInTime):
                await cluster.until(has_effect or bool, within="1s")
            await observe(cluster)  # the requests that follow the acknowledgement
            counter, requests = brokers.counter, brokers.run
            brokers.counter, brokers.run = None, ZooKeeperObservations()
        await cluster.heal()
        await converged(cluster, before, emptied=(1, 2, 3), within_s=60)
        assert has_effect is None or has_effect(await cluster.refresh()), "an acknowledged operation had no effect"
        return counter.matches >= point.nth if point else requests

    points = [point for point in zookeeper_points([await run(None)]) if not point.ms]
    reached = 0
    for point in points:
        print(point, flush=True)  # shown if the cluster does not converge
        reached += await run(point)
    print(f"{reached} of {len(points)} points were reached")
    assert reached > len(points) / 2 > 5
