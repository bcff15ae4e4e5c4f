"""Starts the clusters and servers on which the program runs, and decides how many runs are active at once.

A verdict must not depend on the load of the machine. So the pool measures the CPU time that runs use, and can make a
run while no other is active.
"""

import os
from collections.abc import AsyncIterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.explore.execution import Execution, Subject
from brokerdemo.explore.kafka_driver import kafka_driver, prepare_cluster, reset_cluster
from brokerdemo.explore.run import Run
from brokerdemo.explore.zookeeper.server import Server
from brokerdemo.harness.control.cluster import Cluster
from brokerdemo.harness.control.fresh_cluster import fresh_cluster
from brokerdemo.judge.reference import Reference

USUAL_LOAD_PER_CORE = 2
"""The load average per core that an exploration causes by itself. A higher one shows that the machine is shared."""


@dataclass(slots=True)
class Runner:
    """A cluster and a coordination server for one run at a time. Programs without Kafka requests share a cluster."""

    cluster: Cluster
    server: Server
    previous: Run | None = None


class Turns:
    """Lets runs be active together, except those that ask to be alone. Runs begin in the order in which they ask."""

    def __init__(self) -> None:
        self.entrance = trio.Lock()
        self._active: dict[Run, trio.Event] = {}

    @asynccontextmanager
    async def take(self, run: Run, *, alone: bool) -> AsyncIterator[None]:
        if alone:
            async with self.entrance:
                for ended in list(self._active.values()):
                    await ended.wait()
                yield
            return
        async with self.entrance:
            self._active[run] = trio.Event()
        if len(self._active) > 1:
            for active in self._active:
                active.was_alone = False
        try:
            yield
        finally:
            self._active.pop(run).set()


class RunnerPool:
    """Runs the program `subject` on a set of runners.

    A run holds a token of `cores` only during its CPU-intensive phases, the reset of its cluster and the start of its
    program. It mostly waits after that, so more runs than cores can be active.
    """

    def __init__(self, subject: Subject, cluster: UpOptions, directory: Path, cores: int) -> None:
        self.subject = subject
        self.runners: list[Runner] = []
        self.cores = trio.CapacityLimiter(max(2, cores))
        self.turns = Turns()
        self.runs = 0
        self.uses_kafka = self.uses_zookeeper = True
        self._options = cluster
        self._clusters: list[ExitStack] = []
        self._servers: list[Server] = []
        self._setting_up = trio.Lock()
        """Setups take turns, because concurrent changes of a database's catalog can fail even in separate schemas."""
        # A resumed exploration keeps the folders of its earlier runs.
        self._directories = (path for number in count(1) if not (path := directory / f"run-{number}").exists())

    async def add_runner(self) -> Runner:
        self._servers.append(server := Server())
        async with trio.open_nursery() as nursery:
            if self.uses_zookeeper:
                nursery.start_soon(server.address)  # its start must not count against the program's connection timeout
            cluster = await self._start_cluster() if self.uses_kafka else self.runners[0].cluster
        self.runners.append(runner := Runner(cluster, server))
        return runner

    async def _start_cluster(self) -> Cluster:
        options = replace(self._options, name=f"explore-{os.getpid()}-{len(self._clusters)}")
        self._clusters.append(stack := ExitStack())
        name = await trio.to_thread.run_sync(stack.enter_context, fresh_cluster(options))
        cluster = Cluster(AsyncControlClient(state_dir.layout(name).socket_path))
        await prepare_cluster(cluster)
        return cluster

    async def stop_servers(self) -> None:
        for server in self._servers:
            await server.stop()

    def stop_clusters(self) -> None:
        with ThreadPoolExecutor() as threads:
            list(threads.map(ExitStack.close, self._clusters))

    async def execute(self, runner: Runner, run: Run, references: Sequence[Reference], *, alone: bool = False) -> None:
        async with self.turns.take(run, alone=alone), self.prepared(runner, run, references) as execution:
            await execution.execute()

    async def check_without_program(self, runner: Runner, run: Run) -> None:
        async with self.prepared(runner, run, ()) as execution:
            await execution.check_without_program()

    @asynccontextmanager
    async def prepared(self, runner: Runner, run: Run, references: Sequence[Reference]) -> AsyncIterator[Execution]:
        """Give a run a new directory, an empty tree and fresh topics, and run the user's setup."""
        self.runs += 1
        run.directory = next(self._directories)
        (run.directory / "work").mkdir(parents=True)
        async with self.cores:
            began_s = trio.current_time()
            await runner.server.empty()
            if self.uses_kafka:
                await reset_cluster(runner.cluster, runner.previous, self.subject.topics)
        async with kafka_driver(runner.cluster, run, self.subject.feed) as kafka, trio.open_nursery() as nursery:
            runner.previous = run
            execution = Execution(run, references, self.subject, kafka, runner.server, self.cores, nursery)
            try:
                if self.subject.setup:
                    async with self._setting_up:
                        await execution.set_up()
                yield execution
            finally:
                execution.remove_copies()
            nursery.cancel_scope.cancel()
        run.seconds = trio.current_time() - began_s


def cpu_seconds() -> float:
    """Return the CPU time of this process, which runs the proxy and the judge, and of the programs that have ended."""
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


def affordable_jobs(cores_per_run: float, cores: int, load_per_core: float) -> int:
    """Return how many runs can be active at once, if each keeps `cores_per_run` cores busy.

    The number is lower if `load_per_core` shows that other processes use the machine too.
    """
    if load_per_core > USUAL_LOAD_PER_CORE:
        # The factor applies twice. Other processes leave us only a part of each core. They have also prolonged the
        # clean runs, so that `cores_per_run`, their CPU time divided by their duration, was measured too low.
        cores_per_run *= (load_per_core / USUAL_LOAD_PER_CORE) ** 2
    return max(1, round(cores / max(cores_per_run, 0.01)))
