"""Runs a program repeatedly on one cluster, each time with fresh topics and at most one fault.

A run ends when the program has committed all of its input or exits with code 0. A program that dies is restarted, as a
service would be. Before the restart, its group members are removed and its transactions are aborted, to avoid waiting
for their timeouts.
"""

import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio

from brokerdemo.client.admin import AdminClient, connected
from brokerdemo.client.connection import Address
from brokerdemo.cluster.up_options import TopicSpec
from brokerdemo.durations import NS_PER_S
from brokerdemo.errors import ClusterError, Code
from brokerdemo.explore.reference import Outputs, Reference
from brokerdemo.explore.trace import Trace
from brokerdemo.explore.verdict import Run
from brokerdemo.explore.working_directory import environment_for, with_absolute_paths
from brokerdemo.external.commands import parse_bootstrap
from brokerdemo.harness.cluster import Cluster
from brokerdemo.harness.feed import Feed
from brokerdemo.harness.program import Program, client_access
from brokerdemo.harness.request_faults import RequestFault
from brokerdemo.harness.request_log_tail import RequestLogTail
from brokerdemo.harness.topic_reader import committed_records
from brokerdemo.harness.waiting import NotRecovered
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.kafka.request_faults import Action, Point, Rule

POLL_S = 0.04
RESTARTS_MAX = 3
STARTS_WITHIN_S = 60.0
"""How long a program may take to send its first request. This allows for compilation or JVM startup."""
RUN_LENGTH_MAX = 8
"""A run that is still active after this multiple of `--within` is considered endless and reported as stuck."""
QUIET_S = 0.4
"""A fault-free run is complete once its input is committed and the program has been idle for this long."""
RETRIES_WITHIN_S = 2.0
"""How long to wait for missing records after the last commit. Clients retry after at most one second."""
AUTO_COMMIT_WITHIN_S = 6.5
"""How long to wait for an auto-commit, whose default interval is 5 s."""
LOST_MEMBER_S = 45.0
"""How long a group waits for a member that never received its member id: the default session timeout."""
STOP_WITHIN_S = 5.0
CLUSTER_WITHIN = "60s"
SETTINGS = {"group.initial.rebalance.delay.ms": "50", "auto.leader.rebalance.enable": "false"}
"""Cluster settings that let groups form quickly, and keep preferred leader elections from disturbing later runs."""
_COMMITS = ("OffsetCommit", "EndTxn")


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject:
    """The program under test, with its topics, input and check. The first topic gets `records` records of `feed`."""

    command: str
    topics: tuple[TopicSpec, ...] = ()
    feed: Feed = field(default_factory=Feed)
    records: int = 0
    once: bool = False
    check: str = ""
    within_s: float = 15.0
    origin: Path = field(default_factory=Path.cwd)
    """The directory against which relative paths in the commands are resolved."""


@dataclass(slots=True)
class Knowledge:
    """Facts about the program that were learned from its fault-free runs. All runners share one instance."""

    reference: Reference | None = None
    starts_at_end: bool = False
    """True if the program skips existing input at startup, so the feed must wait until it has begun to fetch."""
    commits_everything: bool = True
    """False if the program stores its offsets elsewhere or commits late. Its runs then end when it is idle."""
    is_service: bool = False
    """True if the program normally keeps running, so that even exit code 0 is a premature exit."""


class Runner:
    """Runs the program under test on one cluster, and resets the cluster between runs."""

    def __init__(self, cluster: Cluster, subject: Subject, knowledge: Knowledge) -> None:
        self.cluster = cluster
        self.subject = subject
        self.knowledge = knowledge
        self.inputs: list[TopicRecord] = []
        """The input records of the most recent fault-free run."""
        self._last = Trace()

    @property
    def addresses(self) -> list[Address]:
        return list(parse_bootstrap(self.cluster.bootstrap))

    async def prepare(self) -> None:
        """Create the internal topics, so that the first run sends the same requests as the later ones."""
        await self.cluster.configure("cluster", SETTINGS)
        async with connected(self.addresses) as admin:
            await admin.create_internal_topics()

    async def run(self, point: Point | None, directory: Path) -> Run:
        """Run the program in a new `directory`, and inject the fault `point` unless it is None."""
        began_s = trio.current_time()
        await self._reset()
        (directory / "work").mkdir(parents=True)
        run = Run(point, directory, has_input=self.subject.records > 0)
        self._last = run.trace
        async with connected(self.addresses) as admin:
            await _Execution(self, run, admin).execute()
        run.seconds = trio.current_time() - began_s
        return run

    async def _reset(self) -> None:
        """Remove the topics, groups and open transactions of the previous run, and create fresh topics."""
        cluster = self.cluster
        if (await cluster.refresh()).not_steady():
            await cluster.heal()
        async with connected(self.addresses) as admin, trio.open_nursery() as nursery:
            for transactional_id in self._last.values("transactional_id"):
                await admin.fence_producer(transactional_id)
            for topic in cluster.view.status["topics"]:
                nursery.start_soon(partial(cluster.delete_topic, topic["name"], within=CLUSTER_WITHIN))
            for group in self._last.values("group"):
                await admin.remove_group(group)
        async with trio.open_nursery() as nursery:
            for spec in self.subject.topics:
                nursery.start_soon(
                    partial(
                        cluster.create_topic, spec.name, partitions=spec.partitions, rf=spec.rf, within=CLUSTER_WITHIN
                    )
                )
        await cluster.in_sync(within=CLUSTER_WITHIN)


class _Execution:
    """Executes one run: starts the program, supervises it, and collects its output records."""

    def __init__(self, runner: Runner, run: Run, admin: AdminClient) -> None:
        self._runner = runner
        self._cluster, self._subject, self._knowledge = runner.cluster, runner.subject, runner.knowledge
        self._run = run
        self._admin = admin
        self._addresses = runner.addresses
        self._program = self._command(self._subject.command, "output.txt")
        self._tail = RequestLogTail(self._cluster.place, copy=run.directory / "requests.ndjson")
        self._fed = 0
        self._started_ns = 0
        self._active_ns = 0
        """When the program was last started or given new input."""
        self._offsets_read_ns = 0
        self._is_killed = False

    def _command(self, command: str, output: str) -> Program:
        origin, directory = self._subject.origin, self._run.directory
        bootstrap, environment = client_access(self._cluster)
        return Program(
            with_absolute_paths(command, origin), bootstrap, directory / output,
            directory=directory / "work", environment=environment | environment_for(command, origin),
        )  # fmt: skip

    async def execute(self) -> None:
        run = self._run
        if not self._knowledge.starts_at_end:
            await self._feed(self._subject.records)
        try:
            if run.point is None:
                await self._supervise()
            else:
                fault = RequestFault(Rule(run.point), None, self._cluster, must_strike=False)
                async with fault, trio.open_nursery() as nursery:
                    nursery.start_soon(self._follow_up, run.point, fault)
                    await self._supervise()
                    nursery.cancel_scope.cancel()
            await self._finish()
        finally:
            await self._program.kill()

    async def _feed(self, records: int) -> None:
        if records:
            topic = self._subject.topics[0].name
            await self._subject.feed.write(self._addresses, topic, records=records, first=self._fed)
            self._fed += records
            self._active_ns = time.monotonic_ns()
            if self._run.point is None:
                self._runner.inputs = await committed_records(self._addresses, topic)

    async def _follow_up(self, point: Point, fault: RequestFault) -> None:
        """Wait for the fault to trigger, then kill the program or restart the killed broker, as the fault requires."""
        if point.action is not Action.KILL_CLIENT and not point.kills_broker:
            return
        strike = await self._cluster.struck(fault, within="1h")
        if point.kills_broker:
            with suppress(NotRecovered):  # a partition without another replica waits for the restart
                await self._cluster.recovered(strike, within="5s")
            with trio.CancelScope(shield=True):
                await self._cluster.restart(strike.target, within=CLUSTER_WITHIN)
        else:
            await trio.sleep(point.kill_client_after_s)
            self._is_killed = self._program.runs()
            await self._program.kill()

    # --- while the program runs

    async def _supervise(self) -> None:
        """Keep the program running until it is done, stuck, or has crashed too often."""
        run, subject = self._run, self._subject
        await self._start()
        end_s = trio.current_time() + STARTS_WITHIN_S + RUN_LENGTH_MAX * subject.within_s
        while True:
            await trio.sleep(POLL_S)
            has_ended = not self._program.runs()
            run.trace.extend(self._tail.read())
            if has_ended:
                if not await self._restart():
                    return
            elif run.has_input and await self._is_over():
                return
            elif self._idle_s > subject.within_s or trio.current_time() > end_s:
                run.stuck = True
                return
            elif self._idle_s > subject.within_s / 2:
                await self._probe()

    async def _is_over(self) -> bool:
        """Return whether the program has finished processing its input."""
        run, topic = self._run, self._subject.topics[0]
        if run.point is None and run.trace.starts_at_end(topic.name):
            return True  # the run is repeated, and fed only after the program has begun to fetch
        if not self._fed and len({one["partition"] for one in run.trace.fetches(topic.name)}) == topic.partitions:
            await self._feed(self._subject.records)
        if run.point and run.point.action is Action.KILL_CLIENT and run.trace.strike and not run.exit_codes:
            return False  # it is about to be killed
        return await self._is_committed() or self._is_done_without_commit()

    @property
    def _idle_s(self) -> float:
        """The seconds since the program last made progress, not counting the duration of the fault itself."""
        trace, point = self._run.trace, self._run.point
        active_ns = max(trace.progress_ns, self._active_ns)
        if not trace.lines or trace.lines[-1]["t_ns"] < self._started_ns:
            active_ns += round(max(0, STARTS_WITHIN_S - self._subject.within_s) * NS_PER_S)
        if point is not None and trace.strike is not None:
            is_join_lost = point.request == "JoinGroup" and point.after and not trace.after_strike("SyncGroup")
            fault_s = LOST_MEMBER_S if is_join_lost else point.ms / 1000
            active_ns = max(active_ns, trace.strike["t_ns"] + round(fault_s * NS_PER_S))
        return (time.monotonic_ns() - active_ns) / NS_PER_S

    async def _start(self) -> None:
        await self._program.start()
        self._started_ns = self._active_ns = time.monotonic_ns()

    async def _restart(self) -> bool:
        """Record the program's exit, and restart it if appropriate. Return True if it was restarted."""
        run, code = self._run, self._program.exit_code
        assert code is not None
        run.exit_codes.append(code)
        was_killed, self._is_killed = self._is_killed, False
        run.notes.append((time.monotonic_ns(), "killed with SIGKILL" if was_killed else f"ends with exit code {code}"))
        if not was_killed:
            if code == 0 and (not self._knowledge.is_service or await self._is_committed(now=True)):
                run.ended_by_itself = True
                return False
            run.last_output = run.last_output or self._program.last_output()
            run.crashes.append(code)
            if run.point is None or not run.has_input or len(run.crashes) > RESTARTS_MAX:
                run.gave_up = True
                return False
        await self._program.kill()
        for group in run.trace.values("group"):
            await self._admin.remove_members(group)
        for transactional_id in run.trace.values("transactional_id"):
            await self._admin.fence_producer(transactional_id)
        await self._start()
        run.notes.append((self._started_ns, "started again"))
        return True

    async def _is_committed(self, *, now: bool = False) -> bool:
        """Return whether the program's consumer groups have committed all of the input.

        This queries the group coordinators, because a commit whose response was lost appears in no request log. It does
        so at most once a second, except just after a commit, whose transaction marker may still be in flight.
        """
        if not self._fed:
            return False
        now_ns, lines = time.monotonic_ns(), self._run.trace.lines
        commit_ns = next((line["t_ns"] for line in reversed(lines) if line["api"] in _COMMITS), 0)
        if not now and now_ns - commit_ns > NS_PER_S / 2 and now_ns - self._offsets_read_ns < NS_PER_S:
            return False
        self._offsets_read_ns = now_ns
        totals = []
        for group in self._run.trace.values("group", self._started_ns):
            with suppress(KafkaError):  # the group is not stored yet, or its coordinator is failing over
                totals.append(self._committed((await self._admin.group(group)).offsets))
        return any(totals) and all(total in (0, self._fed) for total in totals)

    def _is_done_without_commit(self) -> bool:
        """Return whether a program that is not known to commit everything has read all of its input and is idle."""
        run, is_unknown = self._run, self._knowledge.commits_everything
        if not self._fed or (is_unknown and run.point is not None):
            return False
        run.ended_uncommitted = (
            self._idle_s > (AUTO_COMMIT_WITHIN_S if is_unknown else RETRIES_WITHIN_S)
            and run.trace.read_to(self._subject.topics[0].name, self._started_ns) == self._fed
        )
        return run.ended_uncommitted

    def _committed(self, offsets: Mapping[tuple[str, int], int]) -> int:
        return sum(max(0, offset) for (topic, _), offset in offsets.items() if topic == self._subject.topics[0].name)

    async def _probe(self) -> None:
        """Give an idle program more input, to distinguish a stuck program from one that only missed its last commit."""
        run = self._run
        if run.point and self._fed and self._knowledge.commits_everything and run.outputs_before_probe is None:
            run.outputs_before_probe = await self._outputs()
            run.check_failure = await self._check()
            active_ns = self._active_ns
            await self._feed(self._subject.records)
            self._active_ns = active_ns
            run.notes.append((time.monotonic_ns(), "is idle, and gets further input"))

    # --- afterwards

    async def _finish(self) -> None:
        """Stop the program, and collect its outputs and the result of the check."""
        run, subject = self._run, self._subject
        is_complete = not (run.stuck or run.gave_up) and await self._await_outputs()
        if self._program.runs():
            # Only a graceful stop can still add records. They matter if some are missing, or if extra ones count.
            matters = not run.stuck and (not is_complete or subject.once or bool(subject.check))
            await self._program.stop(STOP_WITHIN_S if matters else 0)
            run.exit_codes.append(self._program.exit_code or 0)
            run.outputs = await self._outputs() if matters else run.outputs
        run.trace.extend(self._tail.read())
        run.last_output = run.last_output or self._program.last_output()
        if run.outputs_before_probe is None or run.check_failure:
            run.check_failure = await self._check()

    async def _await_outputs(self) -> bool:
        """Wait for output records still in flight. Return True if every record of the fault-free runs is present."""
        point = self._run.point
        reference = None if point is None else self._knowledge.reference
        self._active_ns = time.monotonic_ns()
        if point is None or not self._program.runs():
            patience_s = QUIET_S
        elif self._run.ended_uncommitted:
            patience_s = self._subject.within_s  # it may be waiting for a rebalance, after which it reads again
        elif point.action is Action.KILL_CLIENT:
            patience_s = 2 * QUIET_S  # the restarted process has seen no fault, so it has nothing to retry
        else:
            patience_s = RETRIES_WITHIN_S
        with trio.move_on_after(self._subject.within_s + RETRIES_WITHIN_S):
            while True:
                is_last = self._idle_s > patience_s
                self._run.outputs = await self._outputs()
                if reference is not None and not reference.compare(self._run.outputs).lost:
                    return True
                if is_last:
                    break
                await trio.sleep(QUIET_S / 2)
                self._run.trace.extend(self._tail.read())
        return False

    async def _outputs(self) -> Outputs:
        """Read the committed records of every topic that the program has written to, except its input."""
        topics = self._run.trace.produces_by_topic.keys() & {
            t["name"] for t in (await self._cluster.refresh()).status["topics"]
        }
        if self._run.has_input:
            topics.discard(self._subject.topics[0].name)
        with trio.move_on_after(STARTS_WITHIN_S):
            return {topic: await committed_records(self._addresses, topic) for topic in topics}
        raise ClusterError(Code.SCENARIO_BROKEN, "the program's records cannot be read back", "", "run it again")

    async def _check(self) -> str:
        """Run the `--check` command in the program's working directory. Return its output if it fails, else ""."""
        if not self._subject.check:
            return ""
        check = self._command(self._subject.check, "check.txt")
        try:
            await check.start()
            with trio.move_on_after(STARTS_WITHIN_S):
                await check.wait()
        finally:
            await check.kill()
        return "" if check.exit_code == 0 else check.last_output() or f"exit code {check.exit_code}"
