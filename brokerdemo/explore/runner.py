"""Executes the steps that `run.py` decides on. Each run has fresh topics on one cluster, and at most one fault.

Before a program is restarted, its group members are removed and its transactions are aborted, to avoid waiting for
their timeouts.
"""

import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio

from brokerdemo.client.admin import AdminClient, connected
from brokerdemo.cluster.up_options import TopicSpec
from brokerdemo.explore.run import Habits, Plan, Run, Step, instalments
from brokerdemo.explore.working_directory import environment_for, with_absolute_paths
from brokerdemo.external.commands import parse_bootstrap
from brokerdemo.harness.cluster import Cluster
from brokerdemo.harness.feed import Feed
from brokerdemo.harness.program import Program, client_access
from brokerdemo.harness.request_faults import RequestFault
from brokerdemo.harness.request_log_reader import RequestLogs
from brokerdemo.harness.waiting import NotRecovered
from brokerdemo.judge.history import ProgramHistory
from brokerdemo.judge.reference import Reference
from brokerdemo.kafka.request_faults import Point, Rule

CHECK_WITHIN_S = 60.0
STOP_WITHIN_S = 5.0
CLUSTER_WITHIN = "60s"
SETTINGS = {"group.initial.rebalance.delay.ms": "50", "auto.leader.rebalance.enable": "false"}
"""Cluster settings that let groups form quickly, and keep preferred leader elections from disturbing later runs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject:
    """The program under test, with its topics, input and check. The first topic gets `plan.inputs`, from `feed`."""

    command: str
    plan: Plan
    topics: tuple[TopicSpec, ...] = ()
    feed: Feed = field(default_factory=Feed)
    check: str = ""
    origin: Path = field(default_factory=Path.cwd)
    """The directory against which relative paths in the commands are resolved."""


class Runner:
    """Runs the program under test on one cluster, and resets the cluster between runs."""

    def __init__(self, cluster: Cluster, subject: Subject) -> None:
        self._cluster = cluster
        self._subject = subject
        self._history = ProgramHistory(0)

    async def prepare(self) -> None:
        """Create the internal topics, so that the first run sends the same requests as the later ones."""
        await self._cluster.configure("cluster", SETTINGS)
        self._addresses = parse_bootstrap(self._cluster.bootstrap)
        async with connected(self._addresses) as admin:
            await admin.create_internal_topics()

    async def run(self, point: Point | int, directory: Path, habits: Habits, references: Sequence[Reference]) -> Run:
        """Run the program in a new `directory`, with a fault or as the clean run with the number `point`."""
        began_s, plan = trio.current_time(), self._subject.plan
        await self._reset()
        (directory / "work").mkdir(parents=True)
        logs = RequestLogs(self._cluster, start_ns=time.monotonic_ns(), copy=directory / "requests.ndjson")
        self._history = logs.history
        fault, sample = (None, point) if isinstance(point, int) else (point, None)
        run = Run(plan, habits, fault, instalments(len(plan.inputs), habits, sample), logs.history, directory)
        program = self._program(self._subject.command, directory, "output.txt")
        try:
            await self._supervise(run, program, logs, references)
            if not run.crashes:
                run.last_output = program.last_output()
            if program.runs():
                # Only a graceful stop can still add records. They matter if some are missing, or if extra ones count.
                matters = not fault or plan.once or plan.has_check or any(d.missing for d in run.findings.differences)
                await program.stop(STOP_WITHIN_S if matters and not run.is_stuck else 0)
                run.exit_codes.append(program.exit_code or 0)
        finally:
            await program.kill()
        await _compare(run, logs, references)
        run.check_failure = await self._check(directory)
        run.seconds = trio.current_time() - began_s
        return run

    async def _reset(self) -> None:
        """Remove the topics, groups and open transactions of the previous run, and create fresh topics."""
        cluster = self._cluster
        if (await cluster.refresh()).not_steady():
            await cluster.heal()
        async with connected(self._addresses) as admin, trio.open_nursery() as nursery:
            await self._fence_producers(admin)
            for topic in cluster.view.status["topics"]:
                nursery.start_soon(partial(cluster.delete_topic, topic["name"], within=CLUSTER_WITHIN))
            for group in self._history.group_ids:
                await admin.remove_group(group)
        async with trio.open_nursery() as nursery:
            for spec in self._subject.topics:
                create = partial(cluster.create_topic, partitions=spec.partitions, rf=spec.rf, within=CLUSTER_WITHIN)
                nursery.start_soon(create, spec.name)
        await cluster.in_sync(within=CLUSTER_WITHIN)

    async def _fence_producers(self, admin: AdminClient) -> None:
        for transactional_id in {entry.transactional_id for entry in self._history.requests} - {""}:
            await admin.fence_producer(transactional_id)

    def _program(self, command: str, directory: Path, output: str) -> Program:
        bootstrap, environment = client_access(self._cluster)
        origin = self._subject.origin
        return Program(
            with_absolute_paths(command, origin), bootstrap, directory / output,
            directory=directory / "work", environment=environment | environment_for(command, origin),
        )  # fmt: skip

    async def _supervise(self, run: Run, program: Program, logs: RequestLogs, references: Sequence[Reference]) -> None:
        """Start the program with the fault armed, and carry out the steps of the run until it ends."""
        async with AsyncExitStack() as stack:
            if run.next_instalment and not run.habits.starts_at_end:
                await self._feed(run)
            if run.point is not None:
                fault = RequestFault(Rule(run.point), None, self._cluster, must_strike=False)
                await stack.enter_async_context(fault)
                if run.point.kills_broker:
                    nursery = await stack.enter_async_context(trio.open_nursery())
                    nursery.start_soon(self._restart_if_irreplaceable, fault)
                    stack.callback(nursery.cancel_scope.cancel)
            step = Step.RESTART
            while step is not Step.END:
                if step is Step.RESTART:
                    await self._start(run, program)
                elif step is Step.FEED:
                    await self._feed(run)
                elif step is Step.KILL:
                    await program.kill()
                await logs.look()
                if run.needs_comparison(time.monotonic_ns()):
                    await _compare(run, logs, references)
                if (code := program.exit_code) is None:
                    step = run.next_step(time.monotonic_ns())
                    continue
                logs.read()
                step = run.ended(code, time.monotonic_ns())
                if len(run.exit_codes) - 1 in run.crashes:
                    run.last_output = program.last_output()

    async def _start(self, run: Run, program: Program) -> None:
        if run.starts_ns:
            await program.kill()
            run.history.killed(time.monotonic_ns())
            async with connected(self._addresses) as admin:
                for group in run.history.group_ids:
                    await admin.remove_members(group)
                await self._fence_producers(admin)
        run.started(time.monotonic_ns())
        await program.start()

    async def _feed(self, run: Run) -> None:
        indexes, topic = run.next_instalment, self._subject.topics[0].name
        await self._subject.feed.write(self._addresses, topic, records=len(indexes), first=indexes.start)
        run.fed(indexes, time.monotonic_ns())

    async def _restart_if_irreplaceable(self, fault: RequestFault) -> None:
        """Leave the killed broker dead for the rest of the run, unless a topic has too few replicas without it."""
        strike = await self._cluster.struck(fault, within="1h")
        with suppress(NotRecovered):
            await self._cluster.recovered(strike, within="5s")
        topics = (await self._cluster.refresh()).status["topics"]
        if any(len(row["replicas"]) < 3 for topic in topics for row in topic["partitions"]):
            with trio.CancelScope(shield=True):
                await self._cluster.restart(strike.target, within=CLUSTER_WITHIN)

    async def _check(self, directory: Path) -> str:
        """Run the `--check` command in the program's working directory. Return its output if it fails, else ""."""
        if not self._subject.check:
            return ""
        check = self._program(self._subject.check, directory, "check.txt")
        try:
            await check.start()
            with trio.move_on_after(CHECK_WITHIN_S):
                await check.wait()
        finally:
            await check.kill()
        return "" if check.exit_code == 0 else check.last_output() or f"exit code {check.exit_code}"


async def _compare(run: Run, logs: RequestLogs, references: Sequence[Reference]) -> None:
    now_ns = time.monotonic_ns()
    run.logs = await logs.partition_logs()
    run.compare(references, now_ns)
