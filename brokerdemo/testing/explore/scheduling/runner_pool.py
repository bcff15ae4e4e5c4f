"""Starts the clusters and servers on which the program runs, and lets runs take turns on them.

A verdict must not depend on the load of the machine. So the pool measures the CPU time that runs use, and can make a
run while no other is active.
"""

import os
import time
from collections.abc import AsyncIterator, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

import trio

from brokerdemo.cluster.processes.host import cpu_s
from brokerdemo.testing.explore.planning.time_limits import QUIET_NS
from brokerdemo.testing.explore.running.execution import Execution, Subject
from brokerdemo.testing.explore.running.kafka_driver import kafka_driver, prepare_cluster, reset_cluster
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.explore.zookeeper.server import Server
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.control.cluster_spec import ClusterSpec, open_cluster
from brokerdemo.testing.judge.reference import Reference

CHECKS_PER_CORE = 2
"""How many checks may run at once. Runs that wait for the same timer end together, and each check may connect."""


@dataclass(slots=True)
class Runner:
    """A cluster and a coordination server for one run at a time. Programs without Kafka requests share a cluster."""

    cluster: Cluster
    server: Server
    previous: Run | None = None


@dataclass(slots=True)
class HeadStart:
    """Runs with a fault that begin during the test of isolation, which finds out whether parallel runs share state.

    If they share state with the test's runs, their setups and checks could erase what the test looks for. So the test's
    programs start when all setups have ended, and the checks of these runs wait until the test has passed.

    No run can end before the test does. So the test's runs never wait for a core.
    """

    runs: int
    set_up: trio.Semaphore = field(default_factory=lambda: trio.Semaphore(0))
    """Released once for each setup that has ended."""
    has_passed: trio.Event = field(default_factory=trio.Event)


class Turns:
    """Lets runs be active together, except those that ask to be alone. Runs begin in the order in which they ask."""

    def __init__(self) -> None:
        self.entrance = trio.Lock()
        self._active: dict[Run, trio.Event] = {}

    @property
    def active(self) -> Iterable[Run]:
        return self._active.keys()

    @asynccontextmanager
    async def together(self, run: Run) -> AsyncIterator[None]:
        """Make a run active for the block, beside any others. Runs that overlap lose their `was_alone`."""
        async with self.entrance:
            self._active[run] = trio.Event()
        if len(self._active) > 1:
            for active in self._active:
                active.was_alone = False
        try:
            yield
        finally:
            self._active.pop(run).set()

    @asynccontextmanager
    async def alone(self) -> AsyncIterator[None]:
        """Wait until all active runs have ended, and keep further ones from beginning during the block."""
        async with self.entrance:
            for ended in list(self._active.values()):
                await ended.wait()
            yield


class RunnerPool:
    """Runs the program `subject` on a set of runners.

    A run holds a token of `cores` only during its CPU-intensive phases, the reset of its cluster and the start of its
    program. It mostly waits after that, so more runs than cores can be active.
    """

    def __init__(self, subject: Subject, cluster: ClusterSpec, directory: Path, cores: int) -> None:
        self.subject = subject
        self.runners: list[Runner] = []
        self.cores = trio.CapacityLimiter(max(2, cores))
        self.turns = Turns()
        self.runs = 0
        self.uses_kafka = self.uses_zookeeper = True
        self.head_start: HeadStart | None = None
        self.spare_clusters: list[Cluster] = []
        """The clusters that were started ahead of time, and have no runner yet."""
        self._spec = cluster
        self._stacks: list[ExitStack] = []
        self._stack_of: dict[Cluster, ExitStack] = {}
        self._checks = trio.CapacityLimiter(CHECKS_PER_CORE * max(2, cores))
        self._servers: list[Server] = []
        self._setting_up = trio.Lock()
        """Setups take turns, because concurrent changes of a database's catalog can fail even in separate schemas."""
        # A resumed exploration keeps the folders of its earlier runs.
        self._directories = (path for number in count(1) if not (path := directory / f"run-{number}").exists())

    @property
    def size(self) -> int:
        """The number of runs for which there are clusters."""
        return len(self.runners) + len(self.spare_clusters)

    @property
    def is_waiting(self) -> bool:
        """True if each active run has worked with Kafka and is now idle, as it is before a periodic commit."""
        activities = [run.kafka.activity for run in self.turns.active]
        if not activities:
            return False
        now_ns = time.monotonic_ns()
        # `startup_ns` is 0 until the first progress. A program that is still starting looks idle, but uses the CPU.
        return all(activity.startup_ns and activity.idle_ns(now_ns) > QUIET_NS for activity in activities)

    async def add_runner(self) -> Runner:
        """Add a runner, and start the cluster and the coordination server that the program needs on it."""
        self._servers.append(server := Server())
        async with trio.open_nursery() as nursery:
            if self.uses_zookeeper:
                nursery.start_soon(server.address)  # its start must not count against the program's connection timeout
            if not self.uses_kafka:
                # The first runner exists, because it took the clean runs to show that the program does not use Kafka.
                cluster = self.runners[0].cluster
            elif self.spare_clusters:
                cluster = self.spare_clusters.pop()
            else:
                cluster = await self._start_cluster()
        self.runners.append(runner := Runner(cluster, server))
        return runner

    async def grow_to(self, runners: int) -> None:
        """Add runners, all at once, until there are this many."""
        async with trio.open_nursery() as nursery:
            for _ in range(runners - len(self.runners)):
                nursery.start_soon(self.add_runner)

    async def add_spare_cluster(self) -> None:
        cluster = await self._start_cluster()
        self.spare_clusters.append(cluster)

    async def shrink_to(self, size: int) -> None:
        """Stop the clusters that are not needed for `size` runs at once. No run may be active on them."""
        del self.runners[size:]
        del self.spare_clusters[size - len(self.runners) :]
        surplus = self._stack_of.keys() - {*self.spare_clusters, *(runner.cluster for runner in self.runners)}
        stacks = [self._stack_of.pop(cluster) for cluster in surplus]
        await trio.to_thread.run_sync(_close_all, stacks)

    async def _start_cluster(self) -> Cluster:
        """Start a cluster that is ready for runs. `shrink_to` or `stop_clusters` stops it."""
        spec = self._spec.changed(name=f"explore-{os.getpid()}-{len(self._stacks)}")
        self._stacks.append(stack := ExitStack())
        cluster = await trio.to_thread.run_sync(stack.enter_context, open_cluster(spec, Cluster, patience_ms=0))
        await prepare_cluster(cluster, spec)
        await cluster.refresh()
        self._stack_of[cluster] = stack
        return cluster

    async def stop_servers(self) -> None:
        for server in self._servers:
            await server.stop()

    def stop_clusters(self) -> None:
        _close_all(self._stacks)

    async def execute(self, runner: Runner, run: Run, references: Sequence[Reference], *, alone: bool = False) -> None:
        """Make a run on a runner when it is its turn. If it is to be `alone`, no other run is active meanwhile."""
        # A run keeps the head start in which it began. `self.head_start` is cleared when the test of isolation ends.
        head_start, began_cpu_s = self.head_start, _cpu_seconds(runner.cluster)
        turn = self.turns.alone() if alone else self.turns.together(run)
        async with turn, self.prepared(runner, run, references) as execution:
            if head_start:
                head_start.set_up.release()
            await execution.execute(around_check=self._turn_to_check(head_start))
        run.cluster_cpu_s = _cpu_seconds(runner.cluster) - began_cpu_s

    @asynccontextmanager
    async def _turn_to_check(self, head_start: HeadStart | None) -> AsyncIterator[None]:
        """Wait until a run may be checked: the test of isolation has passed, and few other checks are running."""
        if head_start:
            await head_start.has_passed.wait()
        async with self._checks:
            yield

    async def check_without_program(self, runner: Runner, run: Run) -> None:
        """Prepare a run and make its check, without ever starting the program."""
        async with self.prepared(runner, run, ()) as execution:
            await execution.check_without_program()

    @asynccontextmanager
    async def prepared(self, runner: Runner, run: Run, references: Sequence[Reference]) -> AsyncIterator[Execution]:
        """Give a run a new directory, an empty tree and fresh topics, and run the user's setup."""
        self.runs += 1
        run.directory = next(self._directories)
        (run.directory / "work").mkdir(parents=True)
        # The test of isolation gets a limiter of its own, because the runs that hold the cores are waiting for it.
        # During a head start, only the test's runs have no fault.
        is_test_of_isolation = self.head_start is not None and run.point is None
        cores = trio.CapacityLimiter(1) if is_test_of_isolation else self.cores
        async with cores:
            began_s = trio.current_time()
            await runner.server.empty()
            if self.uses_kafka:
                await reset_cluster(runner.cluster, runner.previous, self.subject.service.topics)
        async with (
            kafka_driver(runner.cluster, run, self.subject.feeds, self.subject.comparable) as kafka,
            trio.open_nursery() as nursery,
        ):
            runner.previous = run
            execution = Execution(run, references, self.subject, kafka, runner.server, cores, nursery)
            try:
                if self.subject.setup:
                    async with self._setting_up:
                        await execution.set_up()
                yield execution
            finally:
                execution.remove_copies()
            # The run's proxies would otherwise keep serving.
            nursery.cancel_scope.cancel()
        run.seconds = trio.current_time() - began_s


def _cpu_seconds(cluster: Cluster) -> float:
    """Return the CPU time of the processes that a cluster had at its last refresh."""
    status = cluster.view.status
    pids = (process["pid"] for process in (status["supervisor"], status["coordination"], *status["brokers"]))
    return sum(cpu_s(pid) or 0 for pid in pids if pid)


def _close_all(stacks: Iterable[ExitStack]) -> None:
    """Stop clusters in parallel. This blocks."""
    with ThreadPoolExecutor() as threads:
        list(threads.map(ExitStack.close, stacks))
