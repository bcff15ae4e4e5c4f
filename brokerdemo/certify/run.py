"""Starts the user's program, injects one fault after another, and judges the program by its requests.

The program is started once and keeps running through all faults, as a service does. If it exits or hangs, it is
restarted for the next fault. At the end it receives SIGTERM.
"""

import json
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import trio

from brokerdemo.certify import faults
from brokerdemo.certify.faults import (
    FAULTS,
    KAFKA_START,
    KILL_PROGRAM,
    OUTAGES,
    SECOND_INSTANCE,
    STOP_PROGRAM,
    WITHIN,
    Used,
)
from brokerdemo.certify.feeder import Feeder, failure_of
from brokerdemo.certify.options import CertifyOptions
from brokerdemo.certify.outcome import CHECK, Outcome
from brokerdemo.certify.placement import kept_off, separate_output_leader
from brokerdemo.certify.targets import reason_to_skip, topics_that_must_flow, used_in
from brokerdemo.client import real_time as time
from brokerdemo.client.admin import connected
from brokerdemo.client.connection import ON_THROTTLE, PLAIN_PORT
from brokerdemo.durations import NS_PER_S, format_ms
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external.commands import parse_bootstrap
from brokerdemo.harness.clients.request_log_reader import RequestLogs
from brokerdemo.harness.control.cluster import Cluster
from brokerdemo.harness.observation.waiting import NotInTime, NotRecovered
from brokerdemo.harness.programs.program import (
    BOOTSTRAP,
    BOOTSTRAP_VARIABLE,
    STOP_WITHIN_S,
    STOPPED,
    Program,
    client_access,
    client_variables,
    run_check,
)
from brokerdemo.harness.programs.program_output import PORT_IN_USE
from brokerdemo.harness.programs.run_variables import RunVariables
from brokerdemo.judge.advice import Event, advise, portability_warnings
from brokerdemo.judge.known_bugs import stalled_transaction
from brokerdemo.judge.outages import OutageWarning, ProgramInOutage, Reaction, advise_on_full_buffer, advise_on_outage
from brokerdemo.judge.reads import Group, Member
from brokerdemo.kafka.api.produce import ACKS_ALL
from brokerdemo.kafka.errors import KafkaError

FIRST, SECOND = "first", "second"
OUTPUT = "output.txt"
DRILL_FILE = "drill.json"
SECOND_OUTPUT = "output-second-instance.txt"
WARM_UP_S_MIN, WARM_UP_S_MAX = 1.0, 15.0
"""Bounds of the warm-up, which lasts until a producer has written three times and a consumer has committed once."""
WITHIN_S = 60.0
DRAIN_AFTER_LOSS_S = 15.0
"""How long to wait for a missing record once an earlier fault has lost some, so that the verdict is certain."""
RECHECK_S = 1.0
NEW_LEADER_S = 6.0
"""How long to wait for the program to write to a leader that was moved, before that leader is paused."""
ASSIGNED_WITHIN_S = 15.0
DRAINED_NS = 6 * NS_PER_S
"""A program that has made no progress for this long after the feed has ended is done. It exceeds an auto-commit."""
SECOND_WORKS_S = 3.0
"""How long a second instance runs if it never commits, which happens if it is assigned no partition."""


class Run:
    """One run of a program through its faults, on a cluster that is already up."""

    def __init__(self, cluster: Cluster, options: CertifyOptions, directory: Path, variables: RunVariables) -> None:
        self._options = options
        self._within_s = WITHIN_S if options.within_ms is None else options.within_ms / 1000
        self._stop_within_s = options.stop_within_ms / 1000
        self._directory = directory
        self._cluster = cluster
        self._variables = variables
        self._login = options.external.login if options.external else PLAIN_PORT
        self._within_drain_s = self._within_s
        """How long to wait for a missing record."""
        self._started_ns = 0
        """When the program was last started."""
        self._exited_ns: int | None = None
        """When the program exited during the current fault of a broker, if it has."""
        self._reported_bytes = 0
        """How much the program had printed at the end of the previous fault."""
        self._needs_start = True
        """True if the program must be started before the next fault."""
        self._feeder = Feeder(options, self._within_s)
        self._is_throttled = False
        self._is_short = False
        """True if the program exited during the warm-up. Faults are then injected as soon as it starts to work."""

    async def run(self, notify: Callable[[Outcome], None]) -> list[Outcome]:
        """Feed the program, take it through the faults and the check, and stop it."""
        options, cluster = self._options, self._cluster
        ON_THROTTLE.set(self._note_throttle)
        await cluster.steady(within=WITHIN)
        if options.is_short_form and options.listeners.like_kafka and not options.external:
            await self._replicate_new_topics()
        copy = self._directory / "requests.ndjson"
        self._logs = RequestLogs(cluster, options.expect, start_ns=time.monotonic_ns(), copy=copy)
        self._history = self._logs.history
        self._addresses = parse_bootstrap(cluster.bootstrap)
        self._program = self._command(options.command, OUTPUT, is_under_test=True)
        async with connected(self._addresses, self._login) as self._admin, trio.open_nursery() as nursery:
            if options.feed_per_s:
                nursery.start_soon(self._feed)
            try:
                outcomes = await self._try_faults_and_check(notify)
            finally:
                with trio.CancelScope(shield=True):
                    await self._program.stop(min(self._stop_within_s, STOP_WITHIN_S / 3))
            nursery.cancel_scope.cancel()
        return outcomes

    def _note_throttle(self, throttle_ms: int) -> None:
        self._is_throttled = self._options.external is not None

    async def _replicate_new_topics(self) -> None:
        """Give the topics that the program creates three replicas. With Kafka's default of one, none can fail over."""
        cluster, setting = self._cluster, "default.replication.factor"
        if setting not in await cluster.config.get("cluster"):
            await cluster.configure("cluster", {setting: str(min(3, len(cluster.brokers)))})

    def _command(self, line: str, output: str, *, is_under_test: bool = False, instance: str = FIRST) -> Program:
        """Return one of the user's commands, with the cluster's address and the port of an instance."""
        if self._options.external:
            bootstrap, environment = self._cluster.bootstrap, client_variables(self._cluster.secure_settings)
        else:
            bootstrap, environment = client_access(self._cluster, is_under_test=is_under_test)
        environment |= self._variables.of_instance(instance)
        return Program(line, bootstrap, self._directory / output, environment=environment)

    async def _try_faults_and_check(self, notify: Callable[[Outcome], None]) -> list[Outcome]:
        """Return the outcome of each fault and then of `--check`. A program that fails to start ends the series."""
        outcomes: list[Outcome] = []
        for name in self._options.faults:
            outcome, is_started = await self._try_fault(name, is_first=not outcomes)
            if is_started and self._has_finished_too_early(outcome):
                outcome, is_started = await self._try_fault(name, is_first=False)
            outcomes.append(outcome)
            notify(outcome)
            if outcome.lost and self._options.within_ms is None:
                self._within_drain_s = DRAIN_AFTER_LOSS_S
            if not is_started:
                return outcomes
        if self._options.check:
            outcomes.append(await self._check())
            notify(outcomes[-1])
        return outcomes

    async def _try_fault(self, name: str, *, is_first: bool) -> tuple[Outcome, bool]:
        """Start the program if necessary, and inject a fault. Return the outcome, and whether the program started."""
        outcome = Outcome(name, allows_duplicates=not self._options.once)
        if is_started := await self._start(outcome, is_first=is_first):
            await self._go_through(outcome)
        outcome.is_throttled = self._is_throttled
        return outcome, is_started

    def _has_finished_too_early(self, outcome: Outcome) -> bool:
        """Return True if a script was done before the fault could affect it, so that a new start may be judged.

        Example: a script needs five seconds, and writes its last record 0.2 s before the second fault.
        """
        return bool(outcome.not_judged) and not outcome.failed and self._may_end and self._program.exit_code == 0

    @property
    def _within_takeover_s(self) -> float:
        """How long a new instance may stall. The brokers may first wait for the session of the previous one."""
        return self._within_s + self._history.takeover_ns / NS_PER_S

    async def _feed(self) -> None:
        """Deliver the input until cancelled."""
        deliver = self._options.deliver
        if callable(deliver):
            await self._feeder.call(deliver)
        elif deliver:
            await self._feeder.run_command(self._command(deliver, "feed.txt"), self._directory / "record")
        else:
            await self._feeder.write_to(self._addresses, self._login, self._options.topics[0].name)

    async def _check(self) -> Outcome:
        """End the feed, let the program finish its input, stop it, and run the user's check."""
        await self._feeder.pause()
        if self._options.feed_per_s:
            await self._drain_input()
        await self._program.stop(self._stop_within_s)
        if callable(check := self._options.check):
            failure = await failure_of(check, [self._feeder.line(index) for index in self._feeder.accepted])
        else:
            failure = await run_check(self._command(check, "check.txt"))
        return Outcome(CHECK, check_failure=failure, last_output=self._program.excerpt(since=0))

    async def _drain_input(self) -> None:
        """Wait until the program has fallen idle. Start it first if it has ended, as it has after `stop_program`."""
        progress, since_ns = self._history.progress, time.monotonic_ns()
        if not self._program.runs():
            self._history.started(since_ns)
            await self._program.start()
            await self._until(lambda: progress.positions, self._within_takeover_s)  # until its first fetch
        await self._until(
            lambda: time.monotonic_ns() - max(since_ns, progress.advanced_ns) > DRAINED_NS, self._within_s
        )

    async def _until(self, holds: Callable[[], object], within_s: float) -> bool:
        """Read the request logs until a condition holds. Return False on a timeout or if the program exits first."""
        with trio.move_on_after(within_s):
            while self._program.runs():
                await self._look()
                if holds():
                    return True
        self._logs.read()
        return False

    async def _look(self) -> None:
        await self._logs.look()

    # --- the start

    async def _start(self, outcome: Outcome, *, is_first: bool) -> bool:
        """Start the program if it is not running, and wait for its warm-up. Return False if it fails to start.

        A program that does nothing at its very first start is a mistake in the command, and raises ClusterError.
        """
        history, program = self._history, self._program
        # A script that has finished, even during its warm-up, is started again, so that the fault finds it at work.
        while self._needs_start or (self._may_end and program.exit_code == 0):
            self._started_ns, self._needs_start = time.monotonic_ns(), False
            history.started(self._started_ns)
            await program.start()
            if not await self._await_start():
                if is_first:
                    raise self._did_nothing()
                outcome.not_judged = f"after it was started again, {self._did_nothing().what}"
                self._note_exit(outcome, " when it was started again")
                return False
            if self._is_short:
                return True
            await self._warm_up()
            if program.exit_code:
                self._note_exit(outcome, " before the fault began")
                return False
            self._is_short = not program.runs()
        return True

    async def _await_start(self) -> bool:
        """Wait until the program has written or read a record, and return whether it has."""
        await self._until(lambda: self._history.progress.last_record_ns > self._started_ns, self._within_takeover_s)
        return self._history.progress.last_record_ns > self._started_ns

    async def _warm_up(self) -> None:
        """Wait until the program has shown what it does regularly, which is what it must resume after a fault."""
        routine, earliest = self._history.routine, trio.current_time() + WARM_UP_S_MIN

        def is_warm() -> bool:
            return trio.current_time() > earliest and routine.is_warm(must_write=bool(self._options.expect))

        await self._until(is_warm, WARM_UP_S_MAX)

    @property
    def _may_end(self) -> bool:
        """True if exit code 0 means that the program has done its work: it has neither a group nor unread input."""
        if self._is_short or self._options.is_script:
            return True
        reads = self._history.reads
        is_group_member = any(group.members for group in reads.groups.values())
        reads_endless_feed = self._options.feed_per_s > 0 and bool(reads.topics)
        return not is_group_member and not reads_endless_feed

    def _did_nothing(self) -> ClusterError:
        """Return the error for a program that has neither written nor read since its start."""
        code = self._program.exit_code
        what = (
            f"ended with exit code {code}" if code is not None else f"ran for {format_ms(round(self._within_s * 1000))}"
        )
        return ClusterError(
            Code.SCENARIO_BROKEN,
            f"the program {what} and neither wrote nor read a record",
            self._program.excerpt() or "it printed nothing",
            f"give it the address with {BOOTSTRAP} or ${BOOTSTRAP_VARIABLE}, and records with --topic t --feed 100/s",
        )

    def _note_exit(self, outcome: Outcome, when: str = "") -> None:
        """Store the program's exit code and output in `outcome`, and record an unexpected exit as a failure."""
        code = outcome.exit_code = self._program.exit_code
        if code:
            outcome.ended = f"it crashed{when}: it ended with exit code {code}"
        elif code == 0 and not self._may_end:
            outcome.ended = f"it ended with exit code 0{when}, but a service must keep running (for a script: --script)"
        if outcome.ended:
            outcome.last_output = self._program.excerpt()

    # --- one fault

    async def _go_through(self, outcome: Outcome) -> None:
        """Inject one fault, wait for the program to recover from it, and fill in its outcome."""
        used = replace(await self._used(), down_for=self._down_for)
        if reason := reason_to_skip(outcome.fault, used, self._options, self._history, self._started_ns):
            outcome.skipped = reason
            return
        since = await self._cluster.now()
        self._history.begin(time.monotonic_ns())
        if not self._program.runs() and not self._may_end:
            self._note_exit(outcome, " before the fault began")
        elif outcome.fault == STOP_PROGRAM:
            self._history.stopped_ns = time.monotonic_ns()
            await self._stop(self._program, outcome, "it")
            outcome.exit_code = self._program.exit_code
        else:
            await self._inject(outcome, used)
            if outcome.skipped:  # only the attempt can show that a program cannot run twice
                return
            await self._await_recovery(outcome)
        await self._judge(outcome, used, since)
        if not outcome.last_output:
            outcome.last_output = self._program.excerpt(since=self._reported_bytes)
        self._reported_bytes = self._program.output_bytes
        if self._only_warns(outcome.fault) and outcome.not_judged and not outcome.failed:
            outcome.skipped = outcome.not_judged  # as an exit there is only a warning, so is a lack of evidence
        await self._prepare_next_fault(outcome)

    def _only_warns(self, fault: str) -> bool:
        """Return whether nothing but a loss can fail the program in this fault."""
        return fault in OUTAGES and not self._options.listeners.like_kafka and not self._options.is_short_form

    @property
    def _down_for(self) -> str | None:
        """How long a broker stays down in a rolling restart. One of an external cluster takes its own time."""
        options = self._options
        return KAFKA_START if options.is_short_form and options.listeners.like_kafka and not options.external else None

    async def _await_recovery(self, outcome: Outcome) -> None:
        """Wait until the program has resumed its work after a fault, and record it if it stalls or exits instead."""
        within_s = self._within_s
        if outcome.fault in (KILL_PROGRAM, SECOND_INSTANCE) and self._options.within_ms is None:
            within_s = self._within_takeover_s  # an instance has ended, and `--within` sets no fixed limit
        if not outcome.missing:  # it may already have stalled beside its second instance
            outcome.missing, outcome.waited_s = await self._await_resumption(within_s), within_s
        if not outcome.ended:
            self._note_exit(outcome)
        if FAULTS[outcome.fault].hits_brokers and not self._program.runs():
            if self._exited_ns is None:  # it has exited only after the broker's fault was healed
                self._exited_ns = time.monotonic_ns()
            if outcome.fault in OUTAGES:
                # A write on whose failure the program has exited was not ignored, so it is no loss.
                self._history.killed(self._exited_ns)

    async def _prepare_next_fault(self, outcome: Outcome) -> None:
        """Arrange for a restart if the program has stalled or exited."""
        if outcome.missing:
            await self._program.stop(1)  # or it would fail every later fault for the same reason
            self._history.killed(time.monotonic_ns())
        self._needs_start = not self._program.runs()
        if outcome.fault in OUTAGES and self._needs_start:
            await self._empty_groups()

    async def _empty_groups(self) -> None:
        """Remove the members that the program has left in its groups, to save the wait for their session timeouts."""
        for group in self._history.group_ids:  # none on an external cluster, whose groups are not ours
            await self._admin.remove_members(group)

    async def _used(self) -> Used:
        return used_in(self._history)

    async def _inject(self, outcome: Outcome, used: Used) -> None:
        """Inject a fault into the program or the brokers, and return when it is over."""
        if outcome.fault == KILL_PROGRAM:
            await self._program.kill()
            self._logs.read()
            self._started_ns = time.monotonic_ns()
            self._history.killed(self._started_ns)
            await self._program.start()
        elif outcome.fault == SECOND_INSTANCE:
            second = self._command(self._options.command, SECOND_OUTPUT, is_under_test=True, instance=SECOND)
            try:
                await self._scale_out_and_in(second, outcome)
            finally:
                await second.kill()
        else:
            self._exited_ns = None
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._note_time_of_exit)
                await self._inject_into_brokers(outcome, used)
                nursery.cancel_scope.cancel()

    async def _note_time_of_exit(self) -> None:
        """Record when the program exits, because the advice depends on how long it lasted in an outage."""
        await self._program.wait()
        self._exited_ns = time.monotonic_ns()

    async def _inject_into_brokers(self, outcome: Outcome, used: Used) -> None:
        """Move the replicas that would keep a broker's fault from meeting traffic, and inject that fault."""
        cluster, fault = self._cluster, outcome.fault
        try:
            is_at_output = FAULTS[fault].separates_output_leader
            has_moved = is_at_output and await separate_output_leader(cluster, self._admin, used)
            broker = (cluster.leader(*used.partition) if is_at_output else used.any_coordinator) or 0
            # A script could finish while the replicas move.
            topics = [] if self._may_end else topics_that_must_flow(fault, used, self._options)
            async with kept_off(cluster, self._admin, broker, topics) as has_reassigned:
                if has_moved or has_reassigned:
                    await self._await_new_leaders(used)
                if self._program.runs() or self._may_end:
                    await self._fail_and_heal(outcome, used, needs_input=bool(topics))
                elif self._only_warns(fault) and has_reassigned:
                    outcome.skipped = "it exited when its partitions moved to other brokers, before the outage began"
                    await self._stop_for_restart()
                else:
                    self._note_exit(outcome, " when its partitions moved to other brokers, before the fault began")
        except (NotInTime, KafkaError) as error:
            outcome.not_judged = f"the program's replicas could not be moved: {str(error).splitlines()[0]}"

    async def _await_new_leaders(self, used: Used) -> None:
        """Wait until the program has followed the leaders that were moved."""
        moved_ns, history = time.monotonic_ns(), self._history
        if used.is_output:
            await self._until(lambda: history.writes.last_acked_ns.get(used.partition, 0) > moved_ns, NEW_LEADER_S)
        else:
            await self._await_failover_of_clients(NEW_LEADER_S)

    async def _fail_and_heal(self, outcome: Outcome, used: Used, *, needs_input: bool) -> None:
        """Inject a fault of a broker, and heal it when the program has followed the failover or its time is up."""
        fault, began_ns = FAULTS[outcome.fault], time.monotonic_ns()
        assert fault.inject is not None
        try:
            async with fault.inject(self._cluster, used):
                if needs_input:
                    outcome.not_judged = self._lack_of_traffic(began_ns)
                await self._await_failover_of_clients(fault.healed_after_s)
            await self._cluster.steady(within=WITHIN)
        except NotInTime as late:
            outcome.not_judged = f"the fault did not take effect: {str(late).splitlines()[0]}"
        except NotRecovered:
            lacking = "; ".join((await self._cluster.refresh()).not_led()) or "the failover"
            outcome.not_judged = f"certify waited in vain for {lacking}; give each topic three replicas"
        else:
            return
        with self._cluster._cleaning_up() if self._options.external else nullcontext():
            await self._cluster.heal()

    def _lack_of_traffic(self, began_ns: int) -> str:
        """Return why the failover since `began_ns` has met no input, or "". Only a run that counts can see that."""
        return ""

    async def _await_failover_of_clients(self, within_s: float) -> None:
        """Wait until the program writes or fetches again, or exits. Its next commit may take much longer."""
        routine, since_ns = self._history.routine, time.monotonic_ns()
        await self._until(lambda: not routine.unfinished_without_commits(since_ns, time.monotonic_ns()), within_s)

    async def _await_resumption(self, within_s: float) -> list[str]:
        """Wait until the program resumes its work or exits. If it does neither, return what it has not resumed."""
        routine, since_ns = self._history.routine, time.monotonic_ns()
        has_resumed = await self._until(lambda: not routine.unfinished(since_ns, time.monotonic_ns()), within_s)
        if has_resumed or not self._program.runs():
            return []
        return routine.unfinished(since_ns, time.monotonic_ns())

    async def _stop(self, program: Program, outcome: Outcome, who: str) -> None:
        """Send SIGTERM to a program, and record a failure if it does not exit cleanly in time."""
        if not await program.stop(self._stop_within_s):
            within = format_ms(self._options.stop_within_ms)
            outcome.ended = f"{who} had not ended {within} after SIGTERM, so certify killed it (--stop-within)"
        elif program.exit_code not in STOPPED:
            outcome.ended = f"{who} ended with exit code {program.exit_code} after SIGTERM"
        else:
            return
        outcome.last_output = program.excerpt()

    # --- the second instance

    async def _scale_out_and_in(self, second: Program, outcome: Outcome) -> None:
        """Start a second instance, check that the group goes on working, and stop that instance again."""
        groups, started_ns = self._history.routine.groups, time.monotonic_ns()
        await second.start()
        await self._await_second_at_work(second, started_ns)

        if setting := self._history.exclusive_ids.reused(started_ns):
            outcome.skipped = f"it cannot run twice: every instance uses {setting}"
            await second.stop(self._stop_within_s)
            await self._stop_for_restart()  # the second instance has fenced it
            return
        if not self._program.runs():
            outcome.not_judged = "it ended before the second instance had begun to work"
        elif reason := self._reason_to_skip_second(second, groups, started_ns):
            outcome.skipped = reason
            await second.stop(self._stop_within_s)
            return
        elif second.runs():
            outcome.missing, outcome.waited_s = await self._await_resumption(self._within_s), self._within_s

        if second.runs():
            await self._stop(second, outcome, "the second instance")
        elif second.exit_code or not self._may_end:
            outcome.ended = f"the second instance ended with exit code {second.exit_code} after it had joined the group"
            outcome.last_output = second.excerpt()

    async def _await_second_at_work(self, second: Program, started_ns: int) -> None:
        """Wait until the second instance has joined, got its assignment and committed, or cannot do so any more."""
        history = self._history

        def new_members() -> list[Member]:
            return list(history.reads.members_since(started_ns).values())

        async def until(holds: Callable[[], object], within_s: float) -> None:
            await self._until(
                lambda: holds() or not second.runs() or history.exclusive_ids.reused(started_ns), within_s
            )

        await until(new_members, self._within_s)
        if new_members():
            await until(lambda: any(member.assigned_ns for member in new_members()), ASSIGNED_WITHIN_S)
            await until(lambda: any(member.has_committed for member in new_members()), SECOND_WORKS_S)

    def _reason_to_skip_second(self, second: Program, groups: Sequence[Group], started_ns: int) -> str:
        """Return why the second instance does not share the work of the first, whose groups are `groups`, or ""."""
        # Example: the program has a fixed HTTP port. It may join its group before it fails to open that port.
        has_joined_a_group = bool(self._history.reads.members_since(started_ns))
        if not second.runs() and (not has_joined_a_group or PORT_IN_USE.search(second.last_output(50))):
            last_line = second.last_output(1) or "it printed nothing"
            return f"it cannot run twice: the second instance ended with code {second.exit_code}: {last_line}"
        # Example: each instance has a random `group.id`.
        if not any(member.first_ns > started_ns for group in groups for member in group.members.values()):
            return "the second instance did not join the group of the first"
        return ""

    async def _stop_for_restart(self) -> None:
        """Stop the program without a verdict, and arrange for a restart."""
        await self._program.stop(self._stop_within_s)
        self._logs.read()
        self._history.killed(time.monotonic_ns())
        self._needs_start = True

    # --- the verdict on one fault

    async def _judge(self, outcome: Outcome, used: Used, since: int) -> None:
        """Add the findings and the advice for a fault. `since` is the cluster's last event before the fault."""
        runs, until_ns = self._program.runs(), time.monotonic_ns()
        is_flushed = runs and not outcome.missing and not await self._await_retries(until_ns)
        if is_flushed:
            await self._stop_to_flush(outcome)
        elif runs and not outcome.ended:
            self._note_exit(outcome)
        await self._add_findings(outcome, until_ns)
        events = await self._save_events(since)
        self._explain(outcome, events)
        if is_flushed:
            self._history.killed(time.monotonic_ns())
        # A warning is evidence in itself, and after SIGTERM the program has nothing to resume.
        if not outcome.not_judged and not outcome.outage_warning and outcome.fault != STOP_PROGRAM:
            outcome.not_judged = self._lack_of_evidence(outcome.fault, used, events, runs=runs)

    async def _await_retries(self, until_ns: int) -> bool:
        """Wait for the records that a retry may still deliver, because its back-off is unknown. False on a timeout."""
        deadline_s = trio.current_time() + self._within_drain_s
        while self._program.runs() and (await self._logs.preview(until_ns, lambda _: True)).may_be_retried:
            if trio.current_time() > deadline_s:
                return False
            await trio.sleep(RECHECK_S)
        return True

    async def _stop_to_flush(self, outcome: Outcome) -> None:
        """Stop the program, which is its last chance to write the records that it holds."""
        outcome.last_output = outcome.last_output or self._program.excerpt(since=self._reported_bytes)
        await self._program.stop(self._stop_within_s)
        await self._empty_groups()

    async def _add_findings(self, outcome: Outcome, until_ns: int) -> None:
        runs = self._program.runs()
        try:
            outcome.findings = await self._logs.findings(may_retry=lambda _: runs, runs=runs, until_ns=until_ns)
        except ClusterError:
            if not outcome.ended:  # a crash is reported even if it came before the output topic existed
                raise

    async def _save_events(self, since: int) -> Sequence[Event]:
        events = await self._cluster.events(since=since)
        with (self._directory / "events.ndjson").open("a", encoding="utf-8") as file:
            file.writelines(json.dumps(event) + "\n" for event in events)
        return events

    def _explain(self, outcome: Outcome, events: Sequence[Event]) -> None:
        """Add the advice on the findings, a known bug that explains a stall, and the warnings about Apache Kafka."""
        history = self._history
        if outcome.ended and (on_buffer := advise_on_full_buffer(history, outcome.last_output)):
            outcome.advice.append(on_buffer)
            history.stopped_ns = time.monotonic_ns()  # its exit has ended its pending writes, and no timeout
        outcome.advice += advise(outcome.findings, history, events)
        outcome.client_bug = stalled_transaction(history) if outcome.missing else ""
        outcome.warnings = portability_warnings(history)
        if FAULTS[outcome.fault].hits_brokers and (outcome.ended or outcome.missing):
            self._explain_outage(outcome, events)

    def _lack_of_evidence(self, fault: str, used: Used, events: Sequence[Event], *, runs: bool) -> str:
        """Return why a fault without a failure is still no pass, or an empty string."""
        history = self._history
        injections_ns = (event["t_ns"] for event in events if event["event"] == "fault_injected")
        injected_ns = next(injections_ns, history.routine.fault_ns)
        # Either the program has handled a record since the fault and its restart, or it had a routine to resume.
        has_worked = history.progress.has_worked_since(max(injected_ns, self._started_ns))
        had_to_resume = runs and history.routine.was_active
        if not has_worked and not had_to_resume:
            return "it did nothing regularly before the fault, and nothing after it"
        return self._missed_weak_write(fault, used)

    def _missed_weak_write(self, fault: str, used: Used) -> str:
        """Return a doubt if the fault loses any write with acks=0 or acks=1 that it hits, and the program has such."""
        if fault == "kill_leader_ahead" and used.weakest_write and used.weakest_write.acks != ACKS_ALL:
            return f"it writes with acks={used.weakest_write.acks}, but the fault hit no such write"
        return ""

    def _explain_outage(self, outcome: Outcome, events: Sequence[Event]) -> None:
        """Add the setting that made the program exit or stall in an outage, and decide whether that is a failure."""
        if (outage := self._outage(outcome.fault, events)) is None:
            return
        advice = None if outcome.client_bug else advise_on_outage(outage)
        if advice and advice.setting not in (one.setting for one in outcome.advice):
            outcome.advice.insert(0, advice)
        if self._only_warns(outcome.fault) and not outcome.lost:
            reaction = Reaction.EXITS if outcome.ended else Reaction.STALLS
            outcome.outage_warning = OutageWarning(reaction, faults.OUTAGE_MS, advice.setting if advice else "")

    def _outage(self, fault: str, events: Sequence[Event]) -> ProgramInOutage | None:
        """Return the slow failover that the program has met in a fault, or None if it has met none."""
        if fault not in OUTAGES and self._options.listeners.certificates:
            return None  # a death certificate ends the failover at once
        kill = next((one for one in events if one["event"] == "fault_injected" and one["kind"] == "kill"), None)
        loss = next((one for one in events if one["event"] == "registration_ended"), None)
        if kill is None or loss is None:
            return None
        if self._exited_ns is not None and self._exited_ns < kill["t_ns"]:
            return None  # the program had ended before the broker did
        return ProgramInOutage(
            history=self._history, broker=kill["broker"], began_ns=kill["t_ns"], ended_ns=loss["t_ns"],
            exited_ns=self._exited_ns, output=self._program.excerpt(since=self._reported_bytes),
        )  # fmt: skip
