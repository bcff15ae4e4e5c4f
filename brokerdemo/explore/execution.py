"""Carries out the steps that `run.py` decides on: it starts and signals the program, and collects the results.

Before an instance is restarted, its group members are removed, to avoid waiting for their session timeouts. Each such
action of ours is noted for the diagram.
"""

import signal
import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio

from brokerdemo.cluster.up_options import TopicSpec
from brokerdemo.durations import NS_PER_S
from brokerdemo.explore.evidence import has_wrong_records
from brokerdemo.explore.kafka_driver import KafkaDriver
from brokerdemo.explore.open_transactions import left_open
from brokerdemo.explore.plan import FIRST, Plan
from brokerdemo.explore.run import Run
from brokerdemo.explore.run_states import Step
from brokerdemo.explore.working_directory import FileWatcher, environment_for, files_open_outside, with_absolute_paths
from brokerdemo.explore.zookeeper.instances import CONNECT_VARIABLE, Instances
from brokerdemo.explore.zookeeper.server import Server
from brokerdemo.harness.feed import Feed
from brokerdemo.harness.program import CHECK_WITHIN_S, Program, run_check
from brokerdemo.harness.program_output import PORT_IN_USE
from brokerdemo.harness.request_log_reader import POLL_S
from brokerdemo.judge.reference import Reference

STOP_WITHIN_S = 5.0
"""The time between SIGTERM and SIGKILL at the end of a run. A program that ignores SIGTERM costs it in every run."""
ZOOKEEPER = "{zookeeper}"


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
    gets_zookeeper_variable: bool = True
    """False if the program is not given our server in $ZOOKEEPER_CONNECT."""

    @property
    def asks_for_zookeeper(self) -> bool:
        """True if the user has said that the program is to use our ZooKeeper server."""
        return ZOOKEEPER in self.command or ZOOKEEPER in self.check or self.plan.instances > 1


class Execution:
    """Executes one run in its directory. The run holds one of `cores` while its program starts."""

    def __init__(
        self,
        run: Run,
        references: Sequence[Reference],
        subject: Subject,
        kafka: KafkaDriver,
        server: Server,
        cores: trio.CapacityLimiter,
        nursery: trio.Nursery,
    ) -> None:
        self._run = run
        self._references = references
        self._subject = subject
        self._kafka = kafka
        self._server = server
        self._cores = cores
        self._instances = Instances(run, server, nursery, partial(self._command, subject.command), self._evict)
        self._first = self._instances.programs[FIRST]
        self._second: Program | None = None
        self._files = FileWatcher(run.directory / "work")
        self._has_core = False
        self._is_checked = False

    async def execute(self) -> None:
        run = self._run
        try:
            if not run.baseline.starts_at_end:
                await self._feed(run.next_instalment)
            async with self._kafka.armed():
                while (step := run.next_step(time.monotonic_ns())) is not Step.END:
                    await self._carry_out(step)
                    await self._observe()
            self._release_core()
            await self._end()
        finally:
            self._release_core()
            for program in filter(None, (*self._instances.programs.values(), self._second)):
                await program.kill()
        has_failed_in_zookeeper = run.zookeeper.is_used and (run.is_stuck or run.gave_up)
        if not self._is_checked and not has_failed_in_zookeeper:
            run.check_failure = await self._check()

    async def check_without_program(self) -> None:
        """Feed all input and run the check, without ever starting the program."""
        await self._feed(range(len(self._run.plan.inputs)))
        self._run.check_failure = await self._check()

    def _command(self, command: str, output: str, zookeeper: str, variables: Mapping[str, str]) -> Program:
        origin, directory = self._subject.origin, self._run.directory
        bootstrap, environment = self._kafka.access()
        environment |= {**variables, **environment_for(command, origin)}
        if not self._subject.gets_zookeeper_variable:
            del environment[CONNECT_VARIABLE]
        line = with_absolute_paths(command, origin).replace(ZOOKEEPER, zookeeper)
        return Program(line, bootstrap, directory / output, directory=directory / "work", environment=environment)

    def _note(self, text: str) -> None:
        self._run.note(text, time.monotonic_ns())

    # --- while the program is running

    async def _carry_out(self, step: Step) -> None:
        match step:
            case Step.WAIT:
                await trio.sleep(POLL_S)
            case Step.START:
                await self._start()
            case Step.FEED:
                await self._feed(self._run.next_instalment)
            case Step.RELEASE:
                self._kafka.release()
            case Step.KILL:
                await self._first.kill()
            case Step.TERMINATE:
                self._first.send_signal(signal.SIGTERM)
            case Step.PAUSE:
                self._first.send_signal(signal.SIGSTOP)
                await self._remove_members()
            case Step.RESUME:
                self._first.send_signal(signal.SIGCONT)
            case Step.START_SECOND:
                access = self._instances.access("second", 2)
                self._second = self._command(self._subject.command, "output-second-instance.txt", *access)
                await self._second.start()
            case Step.STOP_SECOND:
                await self._stop_second()
            case Step.ABORT:
                await self._abort(self._run.kafka.open_transactions)
            case Step.INSPECT:
                await self._inspect()

    async def _observe(self) -> None:
        """Tell the run what has happened since the last step."""
        run = self._run
        if run.is_over:
            return
        self._kafka.read_requests()
        if not run.is_starting(time.monotonic_ns()):
            self._release_core()
        if run.kafka.needs_comparison(time.monotonic_ns()):
            await self._compare()
        if self._second and run.fault.second_exit_code is None and (code := self._second.exit_code) is not None:
            output = self._second.last_output()
            run.fault.second_ended(code, output, lacks_port=bool(PORT_IN_USE.search(output)))
            if run.fault.second_has_crashed:
                run.last_output = output
        if run.zookeeper.is_used and self._files.is_due:
            await self._scan_files()
        await self._instances.expire_abandoned_sessions()
        for name, program in self._instances.programs.items():
            if self._is_watched(name) and (code := program.exit_code) is not None:
                await self._ended(name, code)

    def _is_watched(self, name: str) -> bool:
        run = self._run
        is_in_zookeeper_fault = name == FIRST and run.zookeeper.is_injecting
        return run.instances[name].is_running and not run.is_over and not is_in_zookeeper_fault

    async def _ended(self, name: str, code: int) -> None:
        run, program, crashes = self._run, self._instances.programs[name], len(self._run.crashes)
        self._kafka.read_requests()
        run.ended(name, code, time.monotonic_ns())
        if len(run.crashes) > crashes and (run.gave_up or not run.zookeeper.is_used or not run.crashes[-1].is_allowed):
            run.last_output = program.last_output()
        await program.kill()  # its children
        await self._instances.close_sessions(name)
        if run.is_over or run.instances[name].has_finished:
            return
        await self._stop_second()
        self._kafka.read_requests()
        if run.plan.instances == 1:
            run.kafka.history.killed(time.monotonic_ns())
        await self._evict()

    async def _start(self) -> None:
        if not self._has_core:
            await self._cores.acquire()
            self._has_core = True
        for name in list(self._run.to_start):
            self._run.started(name, time.monotonic_ns())
            await self._instances.programs[name].start()

    def _release_core(self) -> None:
        if self._has_core:
            self._cores.release()
            self._has_core = False

    async def _feed(self, indexes: range) -> None:
        if self._run.plan.inputs:
            await self._kafka.feed(indexes)
            self._run.kafka.fed(indexes, time.monotonic_ns())

    async def _evict(self) -> None:
        """Empty the groups after an instance has died or was paused. We cannot tell which members are its own."""
        self._kafka.read_requests()
        await self._remove_members()
        if self._run.kafka.history.strike:
            self._kafka.disarm()  # an error that persists must not end the new process too

    async def _remove_members(self, only: Collection[str] | None = None) -> None:
        await self._kafka.remove_members(only)
        for group in self._run.kafka.history.reads.groups.values():
            present = {member_id for member_id, member in group.members.items() if not member.has_left}
            if only is None and present:
                self._note(f"explore empties the group {group.name}, as the session timeout would")
            elif present.intersection(only or ()):
                self._note(f"explore removes the second instance from the group {group.name}")

    async def _abort(self, transactional_ids: Collection[str]) -> None:
        for transactional_id in sorted(transactional_ids):
            await self._kafka.abort(transactional_id)
            self._run.kafka.aborted.add(transactional_id)
            self._run.kafka.disturbed(time.monotonic_ns())
            self._note(f"explore aborts the open transaction of {transactional_id}, as its timeout would")

    async def _stop_second(self) -> None:
        """Stop the second instance for good, and remove what it has left in its groups and transactions."""
        if self._second is None:
            return
        fault, history = self._run.fault, self._run.kafka.history
        await self._second.stop(self._run.plan.within_ns / NS_PER_S)
        self._second = None
        self._kafka.read_requests()
        await self._remove_members(fault.second_members)
        of_first = {entry.transactional_id for entry in history.requests if entry.t_ns < fault.second_started_ns}
        await self._abort(left_open(history, time.monotonic_ns()) - of_first)

    async def _scan_files(self) -> None:
        if await trio.to_thread.run_sync(self._files.has_changed):
            self._run.zookeeper.progressed("file", time.monotonic_ns())

    async def _inspect(self) -> None:
        """Inspect the results of a program that may have settled. A service is checked while it is running."""
        run, zookeeper = self._run, self._run.zookeeper
        await self._scan_files()
        now_ns = time.monotonic_ns()
        if not zookeeper.may_have_settled(now_ns):
            return
        zookeeper.tree = await self._server.tree()
        await self._compare()
        is_checked = zookeeper.is_ready_for_check
        run.check_failure = await self._check() if is_checked else ""
        run.inspected(now_ns)
        self._is_checked = is_checked and run.is_over

    # --- the end of the run

    async def _end(self) -> None:
        """Read the results, and stop the instances that are still running.

        A graceful stop may add missing records, and flush what the check needs. If the records were right before our
        signal, whatever the program does to them afterwards does not count.
        """
        run, kafka = self._run, self._run.kafka
        culprit = run.crashes[-1].instance if run.gave_up else FIRST
        run.last_output = run.last_output or self._instances.programs[culprit].last_output()
        run.zookeeper.tree = await self._server.tree()
        run.zookeeper.stopped(time.monotonic_ns())
        await self._compare()
        if any(program.runs() for program in self._instances.programs.values()):
            is_right = run.point is not None and kafka.has_outputs and not has_wrong_records(run)
            await self._stop(is_graceful=run.plan.once or run.plan.has_check or not is_right)
            self._kafka.read_requests()
            if not is_right:
                await self._compare()
        await self._abort(kafka.open_transactions)  # they would block a check that reads committed records

    async def _stop(self, *, is_graceful: bool) -> None:
        run = self._run
        if run.point is None:
            run.outside_files = files_open_outside(self._first.pid, run.directory)
        self._note("the run is over, and its process group gets SIGTERM")
        await self._instances.stop(STOP_WITHIN_S if is_graceful and not run.gave_up else 0)
        if run.instances[FIRST].is_running:
            run.instances[FIRST].exit_codes.append(self._first.exit_code or 0)

    async def _compare(self) -> None:
        now_ns = time.monotonic_ns()
        await self._kafka.read_records()
        self._run.compare(self._references, now_ns)

    async def _check(self) -> str:
        """Run the `--check` command in the program's working directory. Return its output if it fails, else ""."""
        if not self._subject.check:
            return ""
        check = self._command(self._subject.check, "check.txt", *self._instances.access("check"))
        failure = await run_check(check, max(CHECK_WITHIN_S, self._run.plan.within_ns / NS_PER_S))
        await self._instances.close_sessions("check")
        return failure
