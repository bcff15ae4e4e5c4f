"""Runs a certification: starts a cluster and the user's program, and injects one fault after another.

The program is started once and keeps running through all faults, as a service does. If it exits or hangs, it is
restarted for the next fault. At the end it receives SIGTERM.
"""

import json
import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf
from pathlib import Path

import trio

from brokerdemo.certify import faults
from brokerdemo.certify.faults import (
    FAULTS,
    KILL_PROGRAM,
    OUTAGES,
    REPAIRED_AFTER_S,
    SECOND_INSTANCE,
    STOP_PROGRAM,
    WITHIN,
    Used,
    separate_output_leader,
)
from brokerdemo.certify.faults import TITLES as TITLES
from brokerdemo.certify.outcome import CHECK
from brokerdemo.certify.outcome import Outcome as Outcome
from brokerdemo.client.admin import connected
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.durations import NS_PER_S, format_ms
from brokerdemo.errors import ClusterError, Code, cause
from brokerdemo.external.commands import parse_bootstrap
from brokerdemo.harness.clients.request_log_reader import RequestLogs
from brokerdemo.harness.control.cluster import Cluster
from brokerdemo.harness.control.fresh_cluster import fresh_cluster
from brokerdemo.harness.observation.waiting import NotInTime
from brokerdemo.harness.programs.feed import Feed
from brokerdemo.harness.programs.program import (
    BOOTSTRAP,
    BOOTSTRAP_VARIABLE,
    STOP_WITHIN_S,
    STOPPED,
    client_access,
    run_check,
)
from brokerdemo.harness.programs.program import Program as Program
from brokerdemo.harness.programs.program_output import PORT_IN_USE
from brokerdemo.judge.advice import Event, advise, portability_warnings
from brokerdemo.judge.expectations import Expectation
from brokerdemo.judge.known_bugs import stalled_transaction
from brokerdemo.judge.outages import Outage, OutageWarning, Reaction, advise_on_full_buffer, advise_on_outage
from brokerdemo.judge.reads import Member
from brokerdemo.kafka.api.produce import ACKS_ALL
from brokerdemo.settings.like_kafka import patience_ms
from coordination.exception_groups import first_leaf

SCHEMA = "brokerdemo.certification/1"
OUTPUT = "output.txt"
SECOND_OUTPUT = "output-second-instance.txt"
WARM_UP_S_MIN, WARM_UP_S_MAX = 1.0, 15.0
"""Bounds of the warm-up, which lasts until a producer has written three times and a consumer has committed once."""
WITHIN_S = 60.0
NEW_LEADER_S = 6.0
"""How long to wait for the program to write to a leader that was moved, before that leader is paused."""
ASSIGNED_WITHIN_S = 15.0
DRAINED_NS = 6 * NS_PER_S
"""A program that has made no progress for this long after the feed has ended is done. It exceeds an auto-commit."""
SECOND_WORKS_S = 3.0
"""How long a second instance runs if it never commits, which happens if it is assigned no partition."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CertifyOptions:
    """The options of `brokerdemo certify`. The first topic receives `feed_per_s` records per second."""

    command: str
    brokers: int
    topics: tuple[TopicSpec, ...]
    feed_per_s: int
    faults: tuple[str, ...]
    within_ms: int | None
    """How long the program may stall after a fault.

    None means `WITHIN_S`, plus the time for which the brokers may wait for an instance that exited abruptly.
    """
    expect: tuple[Expectation, ...]
    feed: Feed = field(default_factory=Feed)
    stop_within_ms: int = round(STOP_WITHIN_S * 1000)
    check: str = ""
    """A command that verifies the program's effects after the last fault."""
    is_script: bool = False
    """True if the program may exit with code 0 at any time."""
    listeners: UpOptions = field(default_factory=UpOptions)
    """The addresses, TLS, SASL and behaviour of the brokers, such as `like_kafka`."""


def certify(options: CertifyOptions, directory: Path, notify: Callable[[Outcome], None]) -> list[Outcome]:
    """Run the program through the faults, and call `notify` with the outcome of each.

    The program's output, its requests and the cluster's events are saved in `directory`. Raises ClusterError with
    `Code.USAGE` if the program cannot be started or an expectation is wrong, and with `Code.SCENARIO_BROKEN` if the
    program neither writes nor reads.
    """
    name = f"certify-{os.getpid()}"
    up = replace(
        options.listeners, name=name, brokers=options.brokers, topics=options.topics, base_port=0, certifies=True
    )
    certification = _Certification(options, directory, name)
    directory.mkdir(parents=True, exist_ok=True)
    with fresh_cluster(up):
        try:
            return trio.run(certification.run, notify)
        except BaseExceptionGroup as group:  # raised by the feed's nursery
            raise cause(group) or first_leaf(group) from None


class _Certification:
    def __init__(self, options: CertifyOptions, directory: Path, name: str) -> None:
        self._options = options
        self._within_s = WITHIN_S if options.within_ms is None else options.within_ms / 1000
        self._directory = directory
        client = AsyncControlClient(state_dir.layout(name).socket_path)
        self._cluster = Cluster(client, patience_ms=patience_ms(options.listeners.session_timeout_ms))
        self._started_ns = 0
        self._exited_ns: int | None = None
        """When the program exited during the current fault of a broker, if it has."""
        self._reported_bytes = 0
        """How much the program had printed at the end of the previous fault."""
        self._needs_start = True
        self._feeding = trio.CancelScope()
        self._is_short = False
        """True if the program exited during the warm-up. Faults are then injected as soon as it starts to work."""

    async def run(self, notify: Callable[[Outcome], None]) -> list[Outcome]:
        options, cluster = self._options, self._cluster
        await cluster.steady(within=WITHIN)
        copy = self._directory / "requests.ndjson"
        self._logs = RequestLogs(cluster, options.expect, start_ns=time.monotonic_ns(), copy=copy)
        self._history = self._logs.history
        check_access = client_access(cluster)
        bootstrap, environment = client_access(cluster, is_under_test=True)
        self._instance = partial(Program, options.command, bootstrap, environment=environment)
        self._program = self._instance(self._directory / OUTPUT)
        outcomes: list[Outcome] = []
        async with trio.open_nursery() as nursery:
            if options.feed_per_s:
                nursery.start_soon(self._feed)
            try:
                for name in options.faults:
                    outcome = Outcome(name)
                    is_started = await self._start(outcome, is_first=not outcomes)
                    if is_started:
                        await self._go_through(outcome)
                    outcomes.append(outcome)
                    notify(outcome)
                    if not is_started:
                        break
                if options.check and is_started:
                    bootstrap, environment = check_access
                    outcomes.append(
                        await self._check(
                            Program(options.check, bootstrap, self._directory / "check.txt", environment=environment)
                        )
                    )
                    notify(outcomes[-1])
            finally:
                with trio.CancelScope(shield=True):
                    await self._program.stop(min(options.stop_within_ms / 1000, STOP_WITHIN_S / 3))
            nursery.cancel_scope.cancel()
        return outcomes

    async def _feed(self) -> None:
        options = self._options
        with self._feeding:
            addresses = parse_bootstrap(self._cluster.bootstrap)
            await options.feed.write(addresses, options.topics[0].name, per_s=options.feed_per_s)

    async def _check(self, check: Program) -> Outcome:
        """End the feed, let the program finish its input, stop it, and run the user's check."""
        history, program = self._history, self._program
        self._feeding.cancel()
        if self._options.feed_per_s:
            since_ns = time.monotonic_ns()
            if not program.runs():
                history.started(since_ns)
                await program.start()
                await self._until(lambda: history.positions, self._within_s + history.takeover_ns / NS_PER_S)
            await self._until(
                lambda: time.monotonic_ns() - max(since_ns, history.advanced_ns) > DRAINED_NS, self._within_s
            )
        await program.stop(self._options.stop_within_ms / 1000)
        return Outcome(CHECK, check_failure=await run_check(check), last_output=program.excerpt(since=0))

    async def _until(self, holds: Callable[[], object], within_s: float) -> bool:
        """Read the request logs until a condition holds. Return False on a timeout or if the program exits first."""
        with trio.move_on_after(within_s):
            while self._program.runs():
                await self._logs.look()
                if holds():
                    return True
        self._logs.read()
        return False

    # --- the start

    async def _start(self, outcome: Outcome, *, is_first: bool) -> bool:
        """Start the program if it is not running, and wait for its warm-up. Return False if it fails to start."""
        history, program = self._history, self._program
        while self._needs_start or (self._may_end and program.exit_code == 0):
            self._started_ns, self._needs_start = time.monotonic_ns(), False
            history.started(self._started_ns)
            await program.start()
            within_s = self._within_s + history.takeover_ns / NS_PER_S
            await self._until(lambda: history.progress_ns > self._started_ns, within_s)
            if history.progress_ns < self._started_ns:
                if is_first:
                    raise self._did_nothing()
                outcome.not_judged = f"after it was started again, {self._did_nothing().what}"
                self._note_exit(outcome, " when it was started again")
                return False
            if self._is_short:
                return True
            warm_at = trio.current_time() + WARM_UP_S_MIN
            is_warm = partial(history.is_warm, must_write=bool(self._options.expect))
            await self._until(lambda: trio.current_time() > warm_at and is_warm(), WARM_UP_S_MAX)  # noqa: B023
            if program.exit_code:
                self._note_exit(outcome, " before the fault began")
                return False
            self._is_short = not program.runs()
        return True

    @property
    def _may_end(self) -> bool:
        """True if exit code 0 means that the program has done its work: it has neither a group nor unread input."""
        reads = self._history.reads
        is_service = any(group.members for group in reads.groups.values()) or (
            self._options.feed_per_s and reads.topics
        )
        return self._is_short or self._options.is_script or not is_service

    def _did_nothing(self) -> ClusterError:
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
        name, history, cluster = outcome.fault, self._history, self._cluster
        used = self._used()
        if reason := self._reason_to_skip(name, used):
            outcome.skipped = reason
            return
        since = await cluster.now()
        history.begin(time.monotonic_ns())
        if not self._program.runs() and not self._may_end:
            self._note_exit(outcome, " before the fault began")
        elif name == STOP_PROGRAM:
            history.stopped_ns = time.monotonic_ns()
            await self._stop(self._program, outcome, "it")
            outcome.exit_code = self._program.exit_code
        else:
            await self._inject(outcome, used)
            if outcome.skipped:
                return
            within_s = self._within_s
            if name in (KILL_PROGRAM, SECOND_INSTANCE) and self._options.within_ms is None:
                within_s += history.takeover_ns / NS_PER_S
            if not outcome.missing:
                outcome.missing, outcome.waited_s = await self._resumes(within_s), within_s
            if not outcome.ended:
                self._note_exit(outcome)
            if name in FAULTS and not self._program.runs():
                self._exited_ns = self._exited_ns or time.monotonic_ns()
                if name in OUTAGES:  # a write on whose failure the program has exited was not ignored, so it is no loss
                    history.killed(self._exited_ns)
        await self._judge(outcome, used, since)
        outcome.last_output = outcome.last_output or self._program.excerpt(since=self._reported_bytes)
        self._reported_bytes = self._program.output_bytes
        if name in OUTAGES and outcome.not_judged and not outcome.failed and not self._options.listeners.like_kafka:
            outcome.skipped = outcome.not_judged  # as an exit there is only a warning, so is a lack of evidence
        if outcome.missing:
            await self._program.stop(1)  # restart it, or it would fail every later fault for the same reason
            history.killed(time.monotonic_ns())
        self._needs_start = not self._program.runs()
        if name in OUTAGES and self._needs_start:
            await self._empty_groups()

    async def _empty_groups(self) -> None:
        """Remove the members that the program has left in its groups, to save the wait for their session timeouts."""
        async with connected(parse_bootstrap(self._cluster.bootstrap)) as admin:
            for group in self._history.group_ids:
                await admin.remove_members(group)

    def _reason_to_skip(self, fault: str, used: Used) -> str:
        if fault == "kill_coordinator" and used.coordinator < 0:
            return "it has no consumer group"
        if fault == "output_outage" and used.weakest_write is None:
            return "it writes no record"
        if fault == "input_outage" and used.last_read is None:
            return "it reads no record"
        if fault == "coordinator_outage" and max(used.coordinator, used.transaction_coordinator) < 0:
            return "it has neither a consumer group nor transactions"
        if fault == SECOND_INSTANCE and not any(group.members for group in self._history.groups):
            return "it is not a member of a consumer group"
        if fault == SECOND_INSTANCE and (setting := self._history.reused_id(self._started_ns)):
            return f"it cannot run twice: every start uses {setting}"
        return ""

    def _used(self) -> Used:
        history = self._history
        batches = history.writes.batches[::-1]
        weakest = min(batches, key=lambda batch: batch.acks == ACKS_ALL, default=None)
        partition = batches[0].partition if batches else history.last_read
        assert partition is not None
        coordinator = max((group.coordinator for group in history.groups), default=-1)
        inputs = tuple(one for one in history.positions if one[0] != partition[0])
        ends = (entry.broker for entry in reversed(history.requests) if entry.api == "EndTxn" and not entry.error)
        return Used(partition, coordinator, weakest, inputs, history.last_read, next(ends, -1))

    async def _inject(self, outcome: Outcome, used: Used) -> None:
        if outcome.fault == KILL_PROGRAM:
            await self._program.kill()
            self._logs.read()
            self._started_ns = time.monotonic_ns()
            self._history.killed(self._started_ns)
            await self._program.start()
        elif outcome.fault == SECOND_INSTANCE:
            second = self._instance(self._directory / SECOND_OUTPUT)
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
        await self._program.wait()
        self._exited_ns = time.monotonic_ns()

    async def _inject_into_brokers(self, outcome: Outcome, used: Used) -> None:
        try:
            is_at_output = outcome.fault in ("pause_leader", "output_outage")
            if is_at_output and await separate_output_leader(self._cluster, used):
                moved_ns, writes = time.monotonic_ns(), self._history.writes
                await self._until(lambda: writes.last_acked_ns.get(used.partition, 0) > moved_ns, NEW_LEADER_S)
            async with FAULTS[outcome.fault](self._cluster, used):
                await self._resumes(REPAIRED_AFTER_S.get(outcome.fault, 0), commits=False)
            await self._cluster.steady(within=WITHIN)
        except NotInTime as late:
            outcome.not_judged = f"the fault did not take effect: {str(late).splitlines()[0]}"
            await self._cluster.heal()

    async def _resumes(self, within_s: float, *, commits: bool = True) -> list[str]:
        """Wait until the program resumes its work or exits. Return the activities that it has not resumed."""
        since_ns = time.monotonic_ns()

        def unfinished() -> list[str]:
            return self._history.unfinished(since_ns, time.monotonic_ns(), commits=commits)

        has_resumed = await self._until(lambda: not unfinished(), within_s)
        return [] if has_resumed or not self._program.runs() else unfinished()

    async def _stop(self, program: Program, outcome: Outcome, who: str) -> None:
        """Send SIGTERM to a program, and record a failure if it does not exit cleanly in time."""
        if not await program.stop(self._options.stop_within_ms / 1000):
            within = format_ms(self._options.stop_within_ms)
            outcome.ended = f"{who} had not ended {within} after SIGTERM, so certify killed it (--stop-within)"
        elif program.exit_code not in STOPPED:
            outcome.ended = f"{who} ended with exit code {program.exit_code} after SIGTERM"
        else:
            return
        outcome.last_output = program.excerpt()

    async def _scale_out_and_in(self, second: Program, outcome: Outcome) -> None:
        history, groups, started_ns = self._history, self._history.groups, time.monotonic_ns()

        def joined() -> list[Member]:
            return list(history.members_since(started_ns).values())

        async def until(holds: Callable[[], object], within_s: float) -> None:
            await self._until(lambda: holds() or not second.runs() or history.reused_id(started_ns), within_s)

        await second.start()
        await until(joined, self._within_s)
        if joined():
            await until(lambda: any(member.assigned_ns for member in joined()), ASSIGNED_WITHIN_S)
            await until(lambda: any(member.has_committed for member in joined()), SECOND_WORKS_S)
        last_line = second.last_output(1) or "it printed nothing"
        if setting := history.reused_id(started_ns):
            outcome.skipped = f"it cannot run twice: every instance uses {setting}"
        elif not self._program.runs():
            outcome.not_judged = "it ended before the second instance had begun to work"
        elif not second.runs() and (not joined() or PORT_IN_USE.search(second.last_output(50))):
            outcome.skipped = (
                f"it cannot run twice: the second instance ended with code {second.exit_code}: {last_line}"
            )
        elif not any(member.first_ns > started_ns for group in groups for member in group.members.values()):
            outcome.skipped = "the second instance did not join the group of the first"
        elif second.runs():
            outcome.missing, outcome.waited_s = await self._resumes(self._within_s), self._within_s
        if outcome.skipped:
            await second.stop(self._options.stop_within_ms / 1000)
            if setting:  # the first instance is fenced
                await self._program.stop(self._options.stop_within_ms / 1000)
                self._logs.read()
                history.killed(time.monotonic_ns())
                self._needs_start = True
        elif second.runs():
            await self._stop(second, outcome, "the second instance")
        elif second.exit_code or not self._may_end:
            outcome.ended = f"the second instance ended with exit code {second.exit_code} after it had joined the group"
            outcome.last_output = second.excerpt()

    async def _judge(self, outcome: Outcome, used: Used, since: int) -> None:
        history, runs = self._history, self._program.runs()
        if outcome.ended:  # report the crash, even if it came before the output topic existed
            with suppress(ClusterError):
                outcome.findings = await self._logs.findings(may_retry=lambda _: runs, runs=runs)
        else:
            outcome.findings = await self._logs.findings(may_retry=lambda _: runs, runs=runs)
        events = await self._cluster.events(since=since)
        with (self._directory / "events.ndjson").open("a", encoding="utf-8") as file:
            file.writelines(json.dumps(event) + "\n" for event in events)
        on_buffer = advise_on_full_buffer(history, outcome.last_output) if outcome.ended else None
        if on_buffer:
            history.stopped_ns = time.monotonic_ns()  # its exit has ended its pending writes, and no timeout
        outcome.advice = [*filter(None, [on_buffer]), *advise(outcome.findings, history, events)]
        outcome.client_bug = stalled_transaction(history) if outcome.missing else ""
        outcome.warnings = portability_warnings(history)
        if outcome.fault in FAULTS and (outcome.ended or outcome.missing):
            self._explain_outage(outcome, events)
        if outcome.not_judged or outcome.outage_warning or outcome.fault == STOP_PROGRAM:
            return
        injected_ns = next((event["t_ns"] for event in events if event["event"] == "fault_injected"), history.fault_ns)
        injected_ns = max(injected_ns, self._started_ns)
        if not history.has_worked_since(injected_ns) and not (runs and history.was_active):
            outcome.not_judged = "it did nothing regularly before the fault, and nothing after it"
        elif outcome.fault == "kill_leader_ahead" and used.weakest_write and used.weakest_write.acks != ACKS_ALL:
            outcome.not_judged = f"it writes with acks={used.weakest_write.acks}, but the fault hit no such write"

    def _explain_outage(self, outcome: Outcome, events: Sequence[Event]) -> None:
        """Add the setting that made the program exit or stall in an outage, and decide whether that is a failure."""
        kill = next((one for one in events if one["event"] == "fault_injected" and one["kind"] == "kill"), None)
        loss = next((one for one in events if one["event"] == "registration_ended"), None)
        is_slow = outcome.fault in OUTAGES or not self._options.listeners.certificates
        if kill is None or loss is None or not is_slow or (self._exited_ns or inf) < kill["t_ns"]:
            return
        outage = Outage(
            history=self._history, broker=kill["broker"], began_ns=kill["t_ns"], ended_ns=loss["t_ns"],
            exited_ns=self._exited_ns, output=self._program.excerpt(since=self._reported_bytes),
        )  # fmt: skip
        advice = None if outcome.client_bug else advise_on_outage(outage)
        if advice and advice.setting not in (one.setting for one in outcome.advice):
            outcome.advice.insert(0, advice)
        if outcome.fault in OUTAGES and not outcome.lost and not self._options.listeners.like_kafka:
            reaction = Reaction.EXITS if outcome.ended else Reaction.STALLS
            outcome.outage_warning = OutageWarning(reaction, faults.OUTAGE_MS, advice.setting if advice else "")
