"""Executes the steps that `run.py` decides on. Each run has fresh topics on one cluster, and at most one fault.

Before a program is restarted, its group members are removed and its transactions are aborted, to avoid waiting for
their timeouts.
"""

import signal
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf
from pathlib import Path

import trio

from brokerdemo.broker.request_tally import Tally
from brokerdemo.client.admin import AdminClient, connected
from brokerdemo.cluster.up_options import TopicSpec
from brokerdemo.durations import NS_PER_S
from brokerdemo.explore.odd_input import write_odd_input
from brokerdemo.explore.plan import Plan
from brokerdemo.explore.process_faults import Step, is_held
from brokerdemo.explore.run import Run
from brokerdemo.explore.working_directory import environment_for, files_open_outside, with_absolute_paths
from brokerdemo.explore.zookeeper.instances import Instances
from brokerdemo.explore.zookeeper.run import FIRST
from brokerdemo.explore.zookeeper.server import Server
from brokerdemo.external.commands import parse_bootstrap
from brokerdemo.harness.cluster import Cluster
from brokerdemo.harness.feed import Feed
from brokerdemo.harness.program import Program, client_access, run_check
from brokerdemo.harness.program_output import PORT_IN_USE
from brokerdemo.harness.request_faults import RequestFault
from brokerdemo.harness.request_log_reader import RequestLogs
from brokerdemo.harness.waiting import NotRecovered
from brokerdemo.judge.history import ProgramHistory
from brokerdemo.judge.reference import Reference
from brokerdemo.kafka.request_faults import INPUT, Action, Point, Rule

STOP_WITHIN_S = 5.0
INSPECT_EVERY_S = 1.0
CLUSTER_WITHIN = "60s"
SETTINGS = {"group.initial.rebalance.delay.ms": "100", "auto.leader.rebalance.enable": "false"}
"""Cluster settings that let groups form quickly, and keep preferred leader elections from disturbing later runs.

kafka-python needs 100 ms to learn of the subscribed topics. In a group that forms sooner, it would have to rejoin.
"""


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
    """Runs the program under test on one cluster, and resets the cluster between runs.

    A run holds one of `cores` while it resets the cluster and while the program starts. After that it mostly waits.
    Runners share a cluster, and leave it as it is, if the program uses only ZooKeeper.
    """

    def __init__(self, cluster: Cluster, subject: Subject, cores: trio.CapacityLimiter) -> None:
        self.server = Server()
        self._cluster = cluster
        self._subject = subject
        self._cores = cores
        self._history = ProgramHistory(0)

    async def prepare(self) -> None:
        """Create the internal topics, so that the first run sends the same requests as the later ones."""
        await self._cluster.configure("cluster", SETTINGS)
        self._addresses = parse_bootstrap(self._cluster.bootstrap)
        async with connected(self._addresses) as admin:
            await admin.create_internal_topics()

    def sharing_its_cluster(self) -> "Runner":
        runner = Runner(self._cluster, self._subject, self._cores)
        runner._addresses = self._addresses
        return runner

    async def run(self, run: Run, references: Sequence[Reference], *, uses_kafka: bool = True) -> None:
        """Execute a run in its new directory."""
        async with self._cores:
            began_s = trio.current_time()
            await self.server.empty()
            if uses_kafka:
                await self._reset()
        (run.directory / "work").mkdir(parents=True)
        logs = RequestLogs(self._cluster, start_ns=time.monotonic_ns(), copy=run.directory / "requests.ndjson")
        self._history = run.history = logs.history
        async with connected(self._addresses) as admin, trio.open_nursery() as nursery:
            execution = _Execution(run, references, self._subject, self._cluster, admin, logs, self._cores, self.server)
            await execution.execute(nursery)
            nursery.cancel_scope.cancel()
        run.seconds = trio.current_time() - began_s

    async def _reset(self) -> None:
        """Remove the topics, groups and open transactions of the previous run, and create fresh topics."""
        cluster = self._cluster
        if (await cluster.refresh()).not_steady():
            await cluster.heal()
        async with connected(self._addresses) as admin, trio.open_nursery() as nursery:
            await _fence_producers(admin, self._history)
            for topic in cluster.view.status["topics"]:
                nursery.start_soon(partial(cluster.delete_topic, topic["name"], within=CLUSTER_WITHIN))
            for group in self._history.group_ids:
                await admin.remove_group(group)
        async with trio.open_nursery() as nursery:
            for spec in self._subject.topics:
                create = partial(cluster.create_topic, partitions=spec.partitions, rf=spec.rf, within=CLUSTER_WITHIN)
                nursery.start_soon(create, spec.name)
        await cluster.in_sync(within=CLUSTER_WITHIN)


@dataclass(slots=True)
class _Execution:
    """Carries out the steps of one run, and collects its results."""

    run: Run
    references: Sequence[Reference]
    subject: Subject
    cluster: Cluster
    admin: AdminClient
    logs: RequestLogs
    cores: trio.CapacityLimiter
    server: Server
    _instances: Instances = field(init=False)
    _program: Program = field(init=False)
    """Instance 1."""
    _second: Program | None = None
    _tally: Tally | None = None
    _has_core: bool = False
    _inspected_s: float = -inf
    _is_checked: bool = False

    async def execute(self, nursery: trio.Nursery) -> None:
        run, plan, zookeeper = self.run, self.run.plan, self.run.zookeeper
        new_program = partial(self._command, self.subject.command)
        instances = self._instances = Instances(zookeeper, self.server, nursery, new_program, self._evict)
        program = self._program = instances.programs[FIRST]
        try:
            if run.next_instalment and not run.habits.starts_at_end:
                await self._feed()
            async with AsyncExitStack() as stack:
                if run.point is not None and run.point.request != INPUT and not zookeeper.point:
                    await self._arm(run.point, stack)
                await self._supervise()
            run.last_output = run.last_output or instances.last_output()
            zookeeper.tree = await self.server.tree()
            if any(one.runs() for one in instances.programs.values()):
                run.outside_files = [] if run.point else files_open_outside(program.pid, run.directory)
                # Only a graceful stop can still add records. They matter if some are missing, or if extra ones count.
                is_missing = any(one.missing for one in run.findings.differences)
                matters = not run.point or plan.once or plan.has_check or is_missing
                await instances.stop(STOP_WITHIN_S if matters and not zookeeper.crash else 0)
                run.exit_codes.append(program.exit_code or 0)
        finally:
            self._release_core()
            for one in filter(None, (*instances.programs.values(), self._second)):
                await one.kill()
        await self._compare()
        if not (self._is_checked or zookeeper.crash or zookeeper.is_stuck):
            run.check_failure = await self._check()

    def _command(self, command: str, output: str, zookeeper: str, variables: Mapping[str, str]) -> Program:
        bootstrap, environment = client_access(self.cluster)
        environment |= variables
        origin, directory = self.subject.origin, self.run.directory
        return Program(
            with_absolute_paths(command, origin).replace("{zookeeper}", zookeeper), bootstrap, directory / output,
            directory=directory / "work", environment=environment | environment_for(command, origin),
        )  # fmt: skip

    async def _arm(self, point: Point, stack: AsyncExitStack) -> None:
        if point.action is Action.KILL_CLIENT and self.run.plan.instances > 1:
            # The request may be that of another instance, which survives and needs it. The restart releases it.
            point = replace(point, action=Action.HOLD, ms=0)
        fault = await stack.enter_async_context(RequestFault(Rule(point), None, self.cluster, must_strike=False))
        assert fault.tally is not None
        self._tally = fault.tally
        if is_held(point, ordered=self.run.plan.ordered):
            self._tally.hold()
        if point.kills_broker:
            nursery = await stack.enter_async_context(trio.open_nursery())
            nursery.start_soon(self._restart_if_irreplaceable, fault)
            stack.callback(nursery.cancel_scope.cancel)

    async def _supervise(self) -> None:
        run, program, step = self.run, self._program, Step.RESTART
        while step is not Step.END:
            await self._carry_out(step)
            if step is Step.WAIT:
                await self.logs.look()
            if not run.is_starting(time.monotonic_ns()):
                self._release_core()
            if run.needs_comparison(time.monotonic_ns()):
                await self._compare()
            if self._second and run.second_exit_code is None and (code := self._second.exit_code) is not None:
                output = self._second.last_output()
                run.second_ended(code, output, lacks_port=bool(PORT_IN_USE.search(output)))
            await self._instances.poll(run.directory / "work", ignores_first=run.is_signalled)
            if (code := self._instances.exit_code(of_first=run.is_signalled)) is None:
                step = run.next_step(time.monotonic_ns())
                if step is Step.END and not await self._has_zookeeper_side_ended():
                    step = Step.WAIT
                continue
            self.logs.read()
            step = run.ended(code, time.monotonic_ns())
            if len(run.exit_codes) - 1 in run.crashes:
                run.last_output = program.last_output()

    async def _has_zookeeper_side_ended(self) -> bool:
        """Inspect the results of a program that may have settled. A service is checked while it is running."""
        run, zookeeper, now_ns = self.run, self.run.zookeeper, time.monotonic_ns()
        if not zookeeper.is_used or zookeeper.crash or run.is_stuck:
            return True
        if not zookeeper.may_have_settled(now_ns) or trio.current_time() < self._inspected_s + INSPECT_EVERY_S:
            return False
        zookeeper.tree = await self.server.tree()
        await self._compare()
        is_complete, is_checked = run.is_complete, zookeeper.is_ready_for_check
        run.check_failure = await self._check() if is_checked else ""
        is_over = zookeeper.is_over(now_ns, is_complete=is_complete and not run.check_failure)
        run.is_stuck, self._is_checked = zookeeper.is_stuck, is_checked and is_over
        self._inspected_s = trio.current_time()
        return is_over

    async def _evict(self) -> None:
        """Empty the groups after an instance has died or was paused. We cannot tell which members are its own."""
        self.logs.read()
        await self._remove_members()
        if self._tally and self.run.history.strike:
            self._tally.disarm()  # an error that persists must not end the new process too

    async def _carry_out(self, step: Step) -> None:
        match step:
            case Step.RESTART:
                await self._start()
            case Step.FEED:
                await self._feed()
            case Step.RELEASE if self._tally:
                self._tally.release()
            case Step.KILL:
                await self._program.kill()
            case Step.TERMINATE:
                self._program.send_signal(signal.SIGTERM)
            case Step.PAUSE:
                self._program.send_signal(signal.SIGSTOP)
                await self._remove_members()
            case Step.RESUME:
                self._program.send_signal(signal.SIGCONT)
            case Step.START_SECOND:
                self._second = self._command(
                    self.subject.command, "output-second-instance.txt", *self._instances.access("second", 2)
                )
                await self._second.start()
            case Step.STOP_SECOND:
                await self._stop_second()

    async def _start(self) -> None:
        run = self.run
        if run.starts_ns:
            await self._program.kill()
            await self._stop_second()
            self.logs.read()
            if run.plan.instances == 1:
                run.history.killed(time.monotonic_ns())
                await _fence_producers(self.admin, run.history)
            await self._evict()
        if not self._has_core:
            await self.cores.acquire()
            self._has_core = True
        names = [FIRST] if run.starts_ns else run.zookeeper.names
        run.started(time.monotonic_ns())
        await self._instances.start(*names)

    def _release_core(self) -> None:
        if self._has_core:
            self.cores.release()
            self._has_core = False

    async def _stop_second(self) -> None:
        """Stop the second instance, and remove what it has left in its groups and transactions."""
        if self._second is None:
            return
        await self._second.stop(self.run.plan.within_ns / NS_PER_S)
        self._second = None
        self.logs.read()
        await self._remove_members(self.run.second_members)
        await _fence_producers(self.admin, self.run.history, since_ns=self.run.second_started_ns)

    async def _remove_members(self, only: Collection[str] | None = None) -> None:
        for group in self.run.history.group_ids:
            await self.admin.remove_members(group, only)

    async def _feed(self) -> None:
        run, indexes = self.run, self.run.next_instalment
        write = partial(self.subject.feed.write, parse_bootstrap(self.cluster.bootstrap), self.subject.topics[0].name)
        first = indexes.start
        if run.point and run.point.request == INPUT and not first:
            await write(records=(first := run.plan.half // 2))
            _, unused_value = self.subject.feed.record(len(run.plan.inputs))
            await write_odd_input(self.admin, run.point.action, run.plan.inputs[first], unused_value)
        await write(records=indexes.stop - first, first=first)
        run.fed(indexes, time.monotonic_ns())

    async def _restart_if_irreplaceable(self, fault: RequestFault) -> None:
        """Leave the killed broker dead for the rest of the run, unless a topic has too few replicas without it."""
        strike = await self.cluster.struck(fault, within="1h")
        topics = (await self.cluster.refresh()).status["topics"]
        if any(len(row["replicas"]) < 3 for topic in topics for row in topic["partitions"]):
            with suppress(NotRecovered):
                await self.cluster.recovered(strike, within="5s")
            with trio.CancelScope(shield=True):
                await self.cluster.restart(strike.target, within=CLUSTER_WITHIN)

    async def _compare(self) -> None:
        now_ns = time.monotonic_ns()
        self.run.logs = await self.logs.partition_logs()
        self.run.compare(self.references, now_ns)

    async def _check(self) -> str:
        """Run the `--check` command in the program's working directory. Return its output if it fails, else ""."""
        if not self.subject.check:
            return ""
        failure = await run_check(self._command(self.subject.check, "check.txt", *self._instances.access("check")))
        await self._instances.close_sessions("check")
        return failure


async def _fence_producers(admin: AdminClient, history: ProgramHistory, since_ns: int = 0) -> None:
    """Abort the transactions of the producers that first appeared after `since_ns`."""
    first_ns = {entry.transactional_id: entry.t_ns for entry in reversed(history.requests) if entry.transactional_id}
    for transactional_id, t_ns in first_ns.items():
        if t_ns > since_ns:
            await admin.fence_producer(transactional_id)
