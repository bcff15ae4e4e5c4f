"""Carries out the steps that `run.py` decides on: it starts and signals the program, and collects the results.

Before an instance is restarted, its group members are removed, to avoid waiting for their session timeouts. Each such
action of ours is noted for the diagram.
"""

import signal
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import assert_never

import trio

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.listeners import ALL_ADDRESSES, LOOPBACK
from brokerdemo.common.plurals import some
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.kafka.client.connection import Address
from brokerdemo.testing.explore.planning.plan import FIRST, Plan
from brokerdemo.testing.explore.planning.time_limits import QUIET_NS
from brokerdemo.testing.explore.running.destination_proxy import DestinationProxy
from brokerdemo.testing.explore.running.feed_command import FeedCommand
from brokerdemo.testing.explore.running.kafka_driver import KafkaDriver
from brokerdemo.testing.explore.running.project_files import environment_for
from brokerdemo.testing.explore.running.run_files import RunFiles
from brokerdemo.testing.explore.running.working_directory import FileWatcher, files_open_outside
from brokerdemo.testing.explore.state.finishing import needs_comparison
from brokerdemo.testing.explore.state.open_transactions import left_open
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.explore.state.timed_commit import is_commit_imminent
from brokerdemo.testing.explore.verdicts.clean_run_problems import where_it_ran
from brokerdemo.testing.explore.verdicts.evidence import has_wrong_records
from brokerdemo.testing.explore.zookeeper.instances import INSTANCE_VARIABLE, Instances
from brokerdemo.testing.explore.zookeeper.server import Server
from brokerdemo.testing.harness.clients.request_log_reader import POLL_S
from brokerdemo.testing.harness.programs.feed import Feed
from brokerdemo.testing.harness.programs.program import CHECK_WITHIN_S, CONNECT_VARIABLES, Program
from brokerdemo.testing.harness.programs.program_output import PORT_IN_USE
from brokerdemo.testing.harness.programs.run_variables import DESTINATION_VARIABLE, RunVariables
from brokerdemo.testing.harness.programs.service_runner import CHECK, FEED, SETUP, Launch, ServiceRunner
from brokerdemo.testing.harness.programs.service_spec import DELIVERED, ServiceSpec
from brokerdemo.testing.judge.records import Convert
from brokerdemo.testing.judge.reference import Reference
from coordination.connect_string import host_and_port

STOP_WITHIN_S = 5.0
"""The default time between SIGTERM and SIGKILL at the end of a run.

It is short because a program that ignores SIGTERM makes every run this much longer.
"""
QUICK_POLL_S = 0.005
"""The polling interval just before a periodic commit, where records are fed 25 ms apart and the kill must be prompt."""
ZOOKEEPER, DESTINATION = "{zookeeper}", "{destination}"


class SetupError(ClusterError):
    """Raised if `--setup` fails, so that the run cannot begin."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject:
    """The program under test, with its topics, input and check. `cli/explore_options.py` derives it."""

    command: str
    plan: Plan
    service: ServiceSpec = field(default_factory=ServiceSpec)
    feeds: Mapping[str, Feed] = field(default_factory=dict)
    """What our producer writes to each input topic."""
    comparable: Convert | None = field(default=None, compare=False)
    """Converts a stored record to the form that `plan.inputs` have."""
    stop_within_s: float = STOP_WITHIN_S
    setup: str = ""
    destination: Address | None = None
    host: str = LOOPBACK
    """The address on which the brokers listen."""
    proxy_host: str = LOOPBACK
    """The address on which the proxy of the destination listens."""
    origin: Path = field(default_factory=Path.cwd)
    """The directory against which relative paths in the commands are resolved."""
    gets_zookeeper_variable: bool = True
    """False if the program is not given our server in $ZOOKEEPER_CONNECT."""

    @property
    def check(self) -> str:
        return str(self.service.check)

    @property
    def feed_command(self) -> str:
        return str(self.service.deliver)

    @property
    def asks_for_zookeeper(self) -> bool:
        """True if the user has said that the program is to use our ZooKeeper server."""
        commands = (self.command, self.check, self.setup, self.feed_command)
        # With `--instances`, copies that use ZooKeeper are taken to coordinate through our server.
        return any(ZOOKEEPER in command for command in commands) or self.plan.instances > 1

    @property
    def needs_isolation(self) -> bool:
        """True if the runs use the user's own resources, such as a database that `--setup` prepares.

        Such runs are made in parallel only after `Controls.are_runs_isolated` has shown that they share no state.
        """
        return bool(self.setup or self.feed_command)

    def files_of_run(self, directory: Path) -> RunFiles:
        """Plan the copies of the project's files for the run in `directory`."""
        helpers, programs = (self.setup, self.feed_command), (self.command, self.check)
        return RunFiles(self.origin, directory / "work", directory / "files", helpers=helpers, programs=programs)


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
        self._nursery = nursery
        self._copies = subject.files_of_run(run.directory.absolute())
        self._proxy: DestinationProxy | None = None
        if subject.destination:
            (advertised, _), *_ = parse_bootstrap(kafka.access(is_under_test=True)[0])
            if subject.proxy_host not in (subject.host, *ALL_ADDRESSES):  # the brokers' name does not lead there
                advertised = subject.proxy_host
            self._proxy = DestinationProxy(
                subject.destination, run.destination, nursery, host=subject.proxy_host, advertised=advertised
            )
        self._feed_command: FeedCommand | None = None
        self._runner = ServiceRunner(
            subject.command,
            run.directory,
            kafka.access,
            service=subject.service,
            variables=RunVariables(),
            workspace=self._place,
        )
        self._instances = Instances(run, server, nursery)
        self._instances.create(self._runner, self._evict)
        self._helper_within_s = max(CHECK_WITHIN_S, run.plan.within_ns / NS_PER_S)
        self._first = self._instances.programs[FIRST]
        self._second: Program | None = None
        self._files = FileWatcher(run.directory / "work")
        self._has_core = False
        self._is_checked = False
        """True if the last inspection has made the final check, while the service was still running."""

    async def set_up(self) -> None:
        """Run the `--setup` command. Its Kafka requests are no part of the run. Raises SetupError if it fails."""
        await self._copy_files(self._copies.create)
        failure = await self._runner.set_up(self._subject.setup, self._helper_within_s)
        await self._instances.close_sessions(SETUP)
        if failure:
            lines = [failure, where_it_ran(self._run)]
            if left_out := [path.name for path in self._copies.left_out]:
                lines.append(f"too large to be copied unless the command names it: {some(left_out)}")
            do = "--setup runs before each run; it must exit with 0, and leave nothing running"
            raise SetupError(Code.SCENARIO_BROKEN, "the setup failed", "\n".join(lines), do)
        await self._copy_files(self._copies.share)
        self._kafka.begin_history()

    async def execute(
        self,
        before_end: Callable[[], Awaitable[None]] | None = None,
        around_check: AbstractAsyncContextManager[None] | None = None,
    ) -> None:
        """Make the run. Raises ClusterError if the brokers reject the program.

        Args:
            before_end: Called when the program has finished, before it is stopped.
            around_check: Entered for the final check, after the program was stopped, even if there is no check.
        """
        run = self._run
        try:
            # A program that skips existing records gets its first input batch only when it is fetching.
            await self._feed_before_start(range(0) if run.baseline.starts_at_end else run.next_batch)
            async with self._kafka.armed():
                while (step := run.next_step(time.monotonic_ns())) is not Step.END:
                    await self._carry_out(step)
                    await self._observe()
                    await self._kafka.raise_if_rejected(self._first.excerpt, has_ended=False)
                await self._kafka.raise_if_rejected(self._first.excerpt, has_ended=True)
                await self._wait_for_failover()  # a batch job may have exited during the outage
            self._release_core()
            if self._feed_command:
                self._feed_command.stop()
            if before_end:
                await before_end()
            await self._end()
        finally:
            self._release_core()
            for program in filter(None, (*self._instances.programs.values(), self._second)):
                await program.kill()
        # The check of a run that was stuck or gave up has no effect on its verdict; see `evidence_of`.
        has_failed_in_zookeeper = run.zookeeper.is_used and (run.is_stuck or run.gave_up)
        async with around_check or nullcontext():
            if not self._is_checked and not has_failed_in_zookeeper:
                run.check_failure = await self._check()

    async def check_without_program(self) -> None:
        """Feed all input and run the check, without ever starting the program."""
        await self._feed_before_start(range(len(self._run.plan.inputs)))
        if self._feed_command:
            self._feed_command.stop()
        self._run.check_failure = await self._check()

    def remove_copies(self) -> None:
        self._copies.remove()

    # --- the commands

    async def _copy_files(self, step: Callable[[], None]) -> None:
        """Carry out a step of `RunFiles` in a thread. Raises ClusterError (environment) if it fails."""
        try:
            await trio.to_thread.run_sync(step)
        except OSError as error:
            what = "the files that the setup or the feed command names cannot be copied"
            do = "name them by absolute paths, which are not copied"
            raise ClusterError(Code.ENVIRONMENT, what, str(error), do) from None

    def _place(self, launch: Launch) -> Launch:
        """Give a command the run's directory and files, and the addresses of ZooKeeper and of the destination."""
        subject, copies = self._subject, self._copies
        is_instance = launch.name not in (SETUP, FEED, CHECK)
        if is_instance:  # its paths are looked up again at each start
            launch = launch._replace(rewrite=copies.for_program)
        else:
            locate = copies.for_program if launch.name == CHECK else copies.for_helper
            launch = launch._replace(line=locate(launch.line))
        zookeeper = self._instances.address_for(launch.name)
        line = launch.line.replace(ZOOKEEPER, zookeeper)
        # An inherited `$ZOOKEEPER_CONNECT` is replaced, because it may name a server that other people use.
        environment = {name: value for name, value in launch.environment.items() if name not in CONNECT_VARIABLES}
        if subject.gets_zookeeper_variable:
            environment |= dict.fromkeys(CONNECT_VARIABLES, zookeeper)
        environment |= {INSTANCE_VARIABLE: str(launch.number), **environment_for(line, subject.origin)}
        if self._proxy and subject.destination:
            # Only the instances go through our proxy, so that no fault hits the other commands.
            address = self._proxy.address if is_instance else host_and_port(*subject.destination)
            line, environment[DESTINATION_VARIABLE] = line.replace(DESTINATION, address), address
        return launch._replace(line=line, environment=environment, directory=self._run.directory / "work")

    def _note(self, text: str) -> None:
        """Record an action of ours for the diagram."""
        self._run.note(text, time.monotonic_ns())

    # --- while the program is running

    async def _carry_out(self, step: Step) -> None:
        """Carry out one step that the run has asked for."""
        match step:
            case Step.WAIT:
                await trio.sleep(QUICK_POLL_S if is_commit_imminent(self._run.kafka, time.monotonic_ns()) else POLL_S)
            case Step.START:
                await self._start()
            case Step.FEED:
                await self._feed(self._run.next_batch)
            case Step.RELEASE:
                self._kafka.release()
                self._end_fault_of_destination()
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
                self._second = self._runner.second_instance()
                await self._second.start()
            case Step.STOP_SECOND:
                await self._stop_second()
            case Step.ABORT:
                await self._abort(self._run.kafka.transactions.ids)
            case Step.INSPECT:
                await self._inspect()
            case Step.END:
                pass  # the caller's loop ends
            case _:
                assert_never(step)

    async def _observe(self) -> None:
        """Tell the run what has happened since the last step."""
        run = self._run
        if run.is_over:
            return
        self._kafka.read_requests()
        if not run.is_starting(time.monotonic_ns()):
            self._release_core()
        if needs_comparison(run.kafka, time.monotonic_ns()):
            await self._compare()
        self._observe_second()
        if run.zookeeper.is_used and self._files.is_due:
            await self._scan_files()
        await self._instances.expire_abandoned_sessions()
        for name, program in self._instances.programs.items():
            if self._is_watched(name) and (code := program.exit_code) is not None:
                await self._ended(name, code)

    def _observe_second(self) -> None:
        """Tell the run, once, if the second instance has exited by itself."""
        second, fault = self._second, self._run.fault
        if second is None or fault.second_exit_code is not None:
            return
        if (code := second.exit_code) is None:
            return
        output = second.last_output()
        fault.second_ended(code, output, lacks_port=bool(PORT_IN_USE.search(output)))
        if fault.second_has_crashed:
            self._run.last_output = second.excerpt()

    def _is_watched(self, name: str) -> bool:
        """Return whether to report an exit of an instance now. One during a ZooKeeper fault waits for its end."""
        run = self._run
        # The proxy carries out that fault on instance 1, which must not be restarted before the proxy is done.
        is_in_zookeeper_fault = name == FIRST and run.zookeeper.fault.is_injecting
        return run.instances[name].is_running and not run.is_over and not is_in_zookeeper_fault

    async def _ended(self, name: str, code: int) -> None:
        """Report the exit of an instance, and clean up after it as timeouts would, so that it can be restarted."""
        run, program = self._run, self._instances.programs[name]
        earlier_crashes = len(run.crashes)
        self._kafka.read_requests()
        run.ended(name, code, time.monotonic_ns())
        if len(run.crashes) > earlier_crashes:
            # An exit after a session's expiry is a correct reaction, so its output explains no later failure.
            is_correct_reaction = run.zookeeper.is_used and run.crashes[-1].is_allowed
            if not is_correct_reaction:
                run.last_output = program.excerpt()
        await program.kill()  # its children
        await self._instances.close_sessions(name)
        # End the outage, so that it does not also make the restarted process exit.
        self._end_fault_of_destination()
        # The rest prepares the restart. The exit has cut the fault short, so a second instance may still be running.
        if run.is_over or run.instances[name].has_finished:
            return
        await self._stop_second()
        self._kafka.read_requests()
        # `killed` discards all waiting fetches, which is wrong while other instances are still running.
        if run.plan.instances == 1:
            run.kafka.history.killed(time.monotonic_ns())
        await self._wait_for_failover()  # the outage would end the restarted process too
        await self._evict()

    async def _wait_for_failover(self) -> None:
        while self._run.kafka.outage.is_in_progress:  # noqa: ASYNC110 - the run is polled throughout
            await trio.sleep(POLL_S)

    async def _start(self) -> None:
        """Start the instances that are due, once a core is free for them."""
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

    async def _feed_before_start(self, indexes: range) -> None:
        """Feed the records that precede the program's start, and start the feed command if there is one."""
        subject = self._subject
        if indexes:
            await self._feed(indexes)
        if subject.feed_command:
            copies = self._copies
            if not subject.setup:  # otherwise `set_up` has made the copies
                await self._copy_files(copies.create)
                await self._copy_files(copies.share)
            offer = self._runner.feed(self._kafka.access_without_faults(self._nursery))
            self._feed_command = FeedCommand(self._run, offer, copies, self._kafka.read_requests)
            self._nursery.start_soon(self._feed_command.offer_records)
            await self._feed_command.wait_while_accepted()

    async def _feed(self, indexes: range) -> None:
        """Write these records to the input topic, or leave them to the feed command, which runs in the background."""
        # A fault such as an outage asks for more input even if the program takes none.
        if not self._run.plan.inputs:
            return
        if not self._subject.feed_command:
            await self._write(indexes)
        self._run.kafka.fed(indexes, time.monotonic_ns())

    async def _write(self, indexes: range) -> None:
        """Write records to the input topic. During an outage, do not wait for that."""
        if self._run.kafka.outage.is_in_progress:
            self._nursery.start_soon(self._kafka.feed, indexes)  # we keep observing while it waits for a new leader
        else:
            await self._kafka.feed(indexes)

    def _end_fault_of_destination(self) -> None:
        if self._proxy:
            self._proxy.end_fault()

    async def _evict(self) -> None:
        """Remove all members from the program's consumer groups, so that no rebalance waits for a dead instance.

        The members of live instances are removed too, because the requests do not show which process owns a member.
        """
        self._kafka.read_requests()
        await self._remove_members()
        # A fault that has not been triggered yet stays armed, because its request may come after the restart.
        if self._run.kafka.history.first_trigger:
            # Disarm the fault, so that a persistent error does not also make the restarted process exit.
            self._kafka.disarm()

    async def _remove_members(self) -> None:
        """Empty the program's consumer groups, and note that for each group that had a member."""
        await self._kafka.remove_members(None)
        for group in self._run.kafka.history.reads.groups.values():
            if any(not member.has_left for member in group.members.values()):
                self._note(f"explore empties the group {group.name}, as the session timeout would")

    async def _remove_members_of_second(self) -> None:
        """Remove the second instance from the groups that it has not left by itself."""
        member_ids = self._run.fault.second_members
        await self._kafka.remove_members(member_ids)
        for group in self._run.kafka.history.reads.groups.values():
            if any(member_id in member_ids and not member.has_left for member_id, member in group.members.items()):
                self._note(f"explore removes the second instance from the group {group.name}")

    async def _abort(self, transactional_ids: Collection[str]) -> None:
        """Abort these transactions, and give the program time to react to that."""
        for transactional_id in sorted(transactional_ids):
            await self._kafka.abort(transactional_id)
            self._run.kafka.transactions.aborted.add(transactional_id)
            self._run.kafka.activity.disturbed(time.monotonic_ns())
            self._note(f"explore aborts the open transaction of {transactional_id}, as its timeout would")

    async def _stop_second(self) -> None:
        """Stop the second instance for good, and remove what it has left in its groups and transactions."""
        if self._second is None:
            return
        fault, history = self._run.fault, self._run.kafka.history
        await self._second.stop(self._run.plan.within_ns / NS_PER_S)
        # If it has crashed, `_observe_second` has already stored its output in `last_output`.
        if not fault.second_has_crashed:
            self._run.second_output = self._second.excerpt()
        self._second = None
        self._kafka.read_requests()
        await self._remove_members_of_second()
        # Abort only the transactions of the second instance. An id that was in use before it started is instance 1's.
        of_first = {entry.transactional_id for entry in history.requests if entry.t_ns < fault.second_started_ns}
        await self._abort(left_open(history, time.monotonic_ns()) - of_first)

    async def _scan_files(self) -> None:
        """Count a change in the working directory as progress of a ZooKeeper program."""
        if await trio.to_thread.run_sync(self._files.has_changed):
            self._run.zookeeper.progressed("file", time.monotonic_ns())

    async def _inspect(self) -> None:
        """Read the tree and the topics of a ZooKeeper program that seems idle, and let the run decide if it is over.

        A service is checked while it is running. If the run is then over, that check is the final one.
        """
        run, zookeeper = self._run, self._run.zookeeper
        await self._scan_files()
        now_ns = time.monotonic_ns()
        # The scan may have found a changed file, which shows that the program is still working.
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

        A program may flush its buffers when it gets SIGTERM. So if records are missing or wrong, the topics are read
        again after the stop. If the records were already right, they are not read again, because a duplicate that only
        our SIGTERM causes has nothing to do with the fault. After a clean run, they are always read again.
        """
        run, kafka = self._run, self._run.kafka
        culprit = run.crashes[-1].instance if run.gave_up else FIRST
        # The error may be that of an earlier process, such as the one that got our SIGTERM.
        run.last_output = run.last_output or self._instances.programs[culprit].excerpt(since=0)
        run.zookeeper.tree = await self._server.tree()
        run.zookeeper.stopped(time.monotonic_ns())
        await self._compare()
        if any(program.runs() for program in self._instances.programs.values()):
            is_right = run.point is not None and kafka.output.is_all_found and not has_wrong_records(run)
            # If nothing that the program does at SIGTERM can change the verdict, there is no need to wait for it.
            may_shutdown_matter = run.plan.once or run.plan.has_check or not is_right
            # That is also so if one instance has crashed for good: the run has failed, whatever the others do.
            await self._stop(self._subject.stop_within_s if may_shutdown_matter and not run.gave_up else 0)
            self._kafka.read_requests()
            if not is_right:
                await self._compare()
        if run.may_have_stalled:
            await self._restart_for_missing_records()
        await self._abort(kafka.transactions.ids)  # they would block a check that reads committed records

    async def _restart_for_missing_records(self) -> None:
        """Start the program once more. If it then writes the missing records, it had stalled, and lost nothing."""
        run = self._run
        await self._evict()
        self._note("started again, to see whether the missing records are lost")
        await self._first.start()
        deadline_ns = time.monotonic_ns() + run.kafka.pause_ns_max
        while run.may_have_stalled and self._first.runs() and time.monotonic_ns() < deadline_ns:
            await trio.sleep(QUIET_NS / NS_PER_S)
            await self._compare()
        await self._instances.stop(self._subject.stop_within_s)
        await self._compare()
        run.needed_restart = not run.may_have_stalled

    async def _stop(self, within_s: float) -> None:
        """Send SIGTERM to the instances, and kill them after `within_s`."""
        run = self._run
        # A file outside the run's directory can carry state into the next run; see `CleanRuns.leak`.
        if run.point is None:
            run.outside_files = files_open_outside(self._first.pid, run.directory)
        self._note("the run is over, and its process group gets SIGTERM")
        await self._instances.stop(within_s)
        if run.instances[FIRST].is_running:
            # The process has ended, so it has an exit code: `or 0` only rules out None for the type checker.
            run.instances[FIRST].exit_codes.append(self._first.exit_code or 0)

    async def _compare(self) -> None:
        """Read the topics, and compare them with the clean runs."""
        now_ns = time.monotonic_ns()
        await self._kafka.read_records()
        self._run.compare(self._references, now_ns)

    async def _check(self) -> str:
        """Run `--check`, if there is one. Return its output if it fails, and otherwise an empty string."""
        check, kafka = self._subject.check, self._run.kafka
        if not check:
            return ""
        fed = kafka.input.records_fed
        inputs = [record for records in (kafka.input.records, *kafka.plan.other_inputs) for record in records[:fed]]
        inputs = [record._replace(topic=DELIVERED) if record.partition < 0 else record for record in inputs]
        written = kafka.output.records
        topics = sorted(kafka.plan.expected_outputs if kafka.plan.writes else written)
        outputs = [record for topic in topics for record in written.get(topic, ())]
        failure = await self._runner.check(check, range(fed), inputs, outputs, self._helper_within_s)
        await self._instances.close_sessions(CHECK)
        return failure
