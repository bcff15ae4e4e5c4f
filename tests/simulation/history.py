"""One history: start a cluster and its clients, inject faults, stop injecting, and check that everything recovers."""

import random
from collections.abc import Awaitable, Callable, Iterable, Iterator
from itertools import chain
from pathlib import Path

import trio

import coordination
from brokerdemo import znodes
from brokerdemo.broker.settings_watch import change_config

from . import operations
from .checks import recovery
from .checks.fence_invariants import FenceInvariants
from .checks.records import problems_of_records
from .checks.replication_invariants import ReplicationInvariants
from .checks.znode_invariants import ZnodeInvariants
from .clients.client import Client, Leader
from .clients.ledger import Ledger
from .clients.offsets import fetch_and_check_offset
from .clients.workload import Workload
from .cluster import Cluster
from .faults import Faults
from .moments import LOG_END_REQUEST, MOMENTS, Moments
from .operations import Operations
from .parameters import SCRATCH, Parameters
from .system.kernel import Load, kernel
from .system.trio_process import TrioProcess

Action = Callable[[int], Awaitable[None]]

WEIGHTS = {"churn_behind_slow_link": 2, "cut_power_to_all": 3, "recreate_topic_during_pause": 3}
"""These are chosen more often than the others, because they alone lead to some code paths."""
# The longest timeout of a broker is 30 s, and one may follow another.
RECOVER_WITHIN_S = 90
POLL_S = 0.25
QUIET_S = 2
# An idle broker takes about 50 steps per second, for its timers, pings and fetches.
IDLE_STEPS_PER_S_MAX = 300


def simulate(seed: int, directory: Path) -> None:
    """Run the history of a seed, with the brokers' data in `directory`. The result is in `kernel`."""
    kernel.random.seed(seed)
    parameters = Parameters.draw(random.Random(f"parameters {seed}"))
    parameters.apply_limits()
    kernel.note("history", str(parameters))

    async def main() -> None:
        await History(Cluster(parameters, directory)).run()

    kernel.run(_Director("history", "operator", main))


class _Director(TrioProcess):
    """The process that injects the faults. It never waits for a CPU, so that it hits the moments that it aims at."""

    def latency_s(self) -> float:
        return 0.0


class History:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._session_s = cluster.parameters.session_s
        self._random = kernel.random
        self._moments = Moments()
        replication = ReplicationInvariants(cluster)
        cluster.observers += [replication, ZnodeInvariants(cluster), FenceInvariants(cluster), self._moments]
        self._ledger = Ledger(cluster, replication)
        self._workload = Workload(cluster, self._ledger)
        self._in_progress: list[str] = []

    async def run(self) -> None:
        await self._set_up()
        async with trio.open_nursery() as nursery:
            await self._inject_faults(nursery)
            kernel.note("history", "injects no more faults")
            await self._expect("every operation ends", lambda: self._in_progress)
        kernel.load = Load()
        await self._check_recovery()
        await self._check_quiet()

    async def _set_up(self) -> None:
        cluster, parameters = self._cluster, self._cluster.parameters

        async def configure(zk: coordination.Client) -> None:
            await change_config(zk, znodes.CONFIG_CLUSTER, lambda _: parameters.settings)

        await operations.write_znodes(configure)
        for _ in range(parameters.brokers):
            cluster.add_broker()
        await self._expect("the cluster starts", self._problems_of_cluster)
        for name, partitions in parameters.partitions.items():
            await operations.create_topic(cluster, name, partitions, {})
        await operations.create_topic(cluster, SCRATCH, 2, self._random.choice(operations.SCRATCH_SETTINGS))
        self._workload.start()
        await trio.sleep(self._random.uniform(0, self._session_s))
        kernel.load = parameters.load

    # --- faults

    async def _inject_faults(self, nursery: trio.Nursery) -> None:
        """Start faults and operations in `nursery`, some at random times and some at chosen moments.

        A history uses only a few kinds of each, so that those occur often enough to overlap (swarm testing).
        """
        faults = Faults(self._cluster, self._workload)
        actions = self._some_of(faults, self._random.randint(2, 6))
        actions += self._some_of(Operations(self._cluster), self._random.randint(0, 3))
        interruptions = [faults.kill, faults.pause, faults.expire_session, faults.cut_link_to_coordination]
        async with trio.open_nursery() as aiming:
            aiming.start_soon(self._aim, LOG_END_REQUEST, interruptions, nursery)
            for moment in self._random.sample(MOMENTS, 4):
                aiming.start_soon(self._aim, moment, self._random.choice((actions, interruptions)), nursery)
            for _ in range(self._random.randint(4, 12)):
                self._start(self._random.choice(actions), self._some_broker(), "", nursery)
                await trio.sleep(self._random.expovariate(1 / self._random.choice((0.01, 0.3, 1))) * self._session_s)
            await trio.sleep(2 * self._session_s)
            aiming.cancel_scope.cancel()

    async def _aim(self, moment: str, actions: list[Action], nursery: trio.Nursery) -> None:
        for _ in range(self._random.randint(1, 3)):
            for _ in range(self._random.randint(1, 3)):
                broker_id = await self._moments.next(moment)
            await trio.sleep(self._random.choice((0, 0, 0.0003, 0.002)))
            if self._random.random() < 0.3:
                broker_id = self._some_broker()
            self._start(self._random.choice(actions), broker_id, f" at {moment}", nursery)
            await trio.sleep(self._random.uniform(0, self._session_s))

    def _some_of(self, provider: object, count: int) -> list[Action]:
        """Choose among the public methods of `provider`."""
        names = [name for name in dir(provider) if not name.startswith("_")]
        weights = [WEIGHTS.get(name, 1) for name in names]
        return [getattr(provider, name) for name in self._random.choices(names, weights, k=count)]

    def _some_broker(self) -> int:
        master = self._cluster.stored.master
        if master is not None and self._random.random() < 0.2:
            return master.broker
        return self._random.choice(list(self._cluster.brokers))

    def _start(self, action: Action, broker_id: int, moment: str, nursery: trio.Nursery) -> None:
        name = f"{action.__name__}({broker_id}){moment}"

        async def run() -> None:
            if broker_id in self._cluster.brokers:
                kernel.note("history", name)
                await action(broker_id)
            self._in_progress.remove(name)

        self._in_progress.append(name)
        nursery.start_soon(run)

    # --- the checks at the end

    async def _check_recovery(self) -> None:
        cluster, workload = self._cluster, self._workload
        self._ledger.is_writing = False
        await self._expect("the cluster recovers", self._problems_of_cluster)
        await self._expect("the clients finish", self._problems_of_clients)
        for process in (*workload.producers, *workload.members.values()):
            process.kill()
        await self._expect(
            "the logs settle", lambda: chain(self._problems_of_cluster(), recovery.problems_of_logs(cluster))
        )
        for problem in problems_of_records(cluster, self._ledger, workload):
            kernel.fail(problem)
        with trio.fail_after(RECOVER_WITHIN_S):
            for group, where in self._subscriptions():
                await fetch_and_check_offset(Client(cluster, "history"), self._ledger, group, where)

    async def _check_quiet(self) -> None:
        """Check that the znodes stop changing, that the brokers stop emitting events, and that none of them spins."""
        cluster = self._cluster
        deadline_s = kernel.now + RECOVER_WITHIN_S
        while kernel.now < deadline_s:
            began_s, steps = kernel.now, {broker: broker.steps for broker in cluster.brokers.values()}
            await trio.sleep(QUIET_S)
            is_idle = all(broker.steps - before < QUIET_S * IDLE_STEPS_PER_S_MAX for broker, before in steps.items())
            if is_idle and max(cluster.stored.changed_s, cluster.last_event_s) < began_s:
                await self._expect("the cluster stays healthy", self._problems_of_cluster)
                return
        kernel.fail(f"the cluster is not quiet after {RECOVER_WITHIN_S} s")

    def _problems_of_cluster(self) -> Iterator[str]:
        return chain(recovery.problems_of_znodes(self._cluster), recovery.problems_of_brokers(self._cluster))

    def _problems_of_clients(self) -> Iterator[str]:
        if self._cluster.has_lost_records:
            return
        for producer in self._workload.producers:
            if producer.is_alive:
                yield f"{producer.name} has not finished"
        for group, where in self._subscriptions():
            key = self._cluster.stored.key_of(*where)
            replicas = recovery.replicas_of(self._cluster, self._cluster.stored.partitions[key]).values()
            end = max(replica.log.log_end_offset for replica in replicas)
            if (position := self._ledger.positions[group, where]) < end:
                yield f"group {group} has committed offset {position} of {end} in {where.topic}/{where.partition}"

    def _subscriptions(self) -> Iterator[tuple[str, Leader]]:
        for group, topic in self._workload.groups.items():
            for number in range(self._cluster.parameters.partitions[topic]):
                yield group, Leader(topic, number)

    async def _expect(self, goal: str, problems: Callable[[], Iterable[str]]) -> None:
        """Wait until there are no problems. Fail the history if that takes too long."""
        deadline_s = kernel.now + RECOVER_WITHIN_S
        while (problem := next(iter(problems()), None)) is not None:
            if kernel.now > deadline_s:
                kernel.fail(f"expected that {goal} within {RECOVER_WITHIN_S} s, but: {problem}")
            await trio.sleep(POLL_S)
        kernel.note("history", goal)
