"""Follows a program by its requests and the brokers' logs. That needs neither an input of ours nor an output topic."""

from collections.abc import Sequence
from dataclasses import replace

import trio

from brokerdemo.common.durations import NS_PER_S, format_ms
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.kafka.client import real_time as time
from brokerdemo.testing.certify import hints
from brokerdemo.testing.certify.deployment import Deployment
from brokerdemo.testing.certify.driver import explain, missed_weak_write, relays_in_use, save_events
from brokerdemo.testing.certify.faults import STOP_PROGRAM, Used
from brokerdemo.testing.certify.options import Judging
from brokerdemo.testing.certify.outcome import Fed, Outcome
from brokerdemo.testing.certify.targets import used_in
from brokerdemo.testing.harness.programs.program import BOOTSTRAP
from brokerdemo.testing.judge.advice_on_waits import Event

WARM_UP_S_MIN, WARM_UP_S_MAX = 1.0, 15.0
"""Bounds of the warm-up, which lasts until a producer has written three times and a consumer has committed once."""
RECHECK_S = 1.0
NEW_LEADER_S = 6.0
"""How long to wait for the program to write to a leader that was moved, before that leader is paused."""
IDLE_NS = 6 * NS_PER_S
"""How long a program must be idle before the check. It may have no group, or commit before it stores a record."""


class RequestDriver:
    """The `Driver` that takes the program's progress from the request logs."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._history = deployment.history
        self._program = deployment.program
        self._retry_within_s = deployment.within_s
        self._fed = Fed(0, 0)
        """The inputs before the current fault."""

    async def await_start(self) -> bool:
        def has_handled_a_record() -> bool:
            return self._history.progress.last_record_ns > self._deployment.started_ns

        await self._deployment.until(has_handled_a_record, self._deployment.start_within_s)
        return has_handled_a_record()

    def did_nothing(self) -> ClusterError:
        deployment, code = self._deployment, self._program.exit_code
        waited = format_ms(round(deployment.start_within_s * 1000))
        what = f"ran for {waited}" if code is None else f"ended with exit code {code}"
        do = "check the names of its topics" if BOOTSTRAP in deployment.options.command else hints.GIVE_ADDRESS
        if not deployment.options.feed_per_s:
            do += ", and give it records with --topic t --feed 100/s"
        if code is None and not self._history.requests:
            do = f"{hints.on_slow_start(deployment.options, deployment.start_within_s)}; otherwise {do}"
        why = self._program.excerpt() or "it printed nothing"
        return ClusterError(Code.SCENARIO_BROKEN, f"the program {what} and neither wrote nor read a record", why, do)

    async def warm_up(self) -> None:
        routine, earliest = self._history.routine, trio.current_time() + WARM_UP_S_MIN

        def is_warm() -> bool:
            return trio.current_time() > earliest and routine.is_warm(must_write=bool(self._deployment.options.expect))

        await self._deployment.until(is_warm, WARM_UP_S_MAX)

    async def used(self) -> Used:
        feeder = self._deployment.feeder
        self._fed = Fed(len(feeder.accepted), feeder.rejected)
        used, named = used_in(self._history), self._deployment.options.service.output_topics
        latest = {batch.partition.topic: batch.partition for batch in self._history.writes.batches}
        outputs = [latest[topic] for topic in named if topic in latest]
        first, *others = dict.fromkeys([*(outputs or [used.partition]), *relays_in_use(self._deployment)])
        return replace(used, partition=first, other_outputs=tuple(others))

    async def await_new_leaders(self, used: Used) -> None:
        moved_ns, writes = time.monotonic_ns(), self._history.writes
        if used.is_output:
            await self._deployment.until(lambda: writes.last_acked_ns.get(used.partition, 0) > moved_ns, NEW_LEADER_S)
        else:
            await self.await_failover(NEW_LEADER_S)

    def lack_of_traffic(self, began_ns: int) -> str:
        return ""  # only a count can show that

    async def await_failover(self, within_s: float) -> None:
        routine, since_ns = self._history.routine, time.monotonic_ns()
        await self._deployment.until(
            lambda: not routine.unfinished_without_commits(since_ns, time.monotonic_ns()), within_s
        )

    async def await_resumption(self, within_s: float) -> list[str]:
        routine, since_ns = self._history.routine, time.monotonic_ns()

        def unfinished() -> list[str]:
            return routine.unfinished(since_ns, time.monotonic_ns())

        has_resumed = await self._deployment.until(lambda: not unfinished(), within_s)
        return [] if has_resumed or not self._program.runs() else unfinished()

    async def conclude(self, outcome: Outcome, used: Used, since: int) -> None:
        deployment, runs, until_ns = self._deployment, self._program.runs(), time.monotonic_ns()
        is_flushed, due_ns = False, 0  # a program that has ended has no time to finish the inputs in its relays
        if runs and not outcome.conduct.not_resumed:
            due_ns = until_ns
            until_ns = await self._await_relays(due_ns)
            has_retried = await self._await_retries(until_ns)
            is_flushed = not has_retried
        if is_flushed:  # SIGTERM is its last chance to write the records that it holds
            deployment.note_last_output(outcome)
            await self._program.stop(deployment.stop_within_s)
            await deployment.empty_groups()
        elif runs and not outcome.conduct.ended:
            deployment.note_exit(outcome)
        may_retry = self._program.runs()
        try:
            outcome.findings = await deployment.logs.findings(
                lambda _: may_retry, runs=may_retry, until_ns=until_ns, due_ns=due_ns
            )
        except ClusterError:
            if not outcome.conduct.ended:  # a crash is reported even if it came before the output topic existed
                raise
        events = await save_events(deployment, since)
        explain(deployment, outcome, events)
        # An exit or a stall is evidence in itself, and after SIGTERM the program has nothing to resume.
        needs_evidence = not outcome.conduct.has_broken_down and outcome.fault != STOP_PROGRAM
        if needs_evidence and not outcome.not_judged:
            outcome.not_judged = self._lack_of_evidence(outcome.fault, used, events, runs=runs)
        is_sink = deployment.options.judging is Judging.CHECK
        has_outputs = deployment.options.expect or self._history.writes.batches
        if is_sink or not has_outputs:
            # The requests show the input that it has skipped, but not what it has done with the rest.
            outcome.shows_losses = bool(outcome.findings.gone)
        if is_sink:
            feeder = deployment.feeder
            outcome.feeding.fed = Fed(len(feeder.accepted) - self._fed.inputs, feeder.rejected - self._fed.rejected)
        if outcome.findings.lost_records:
            self._retry_within_s = deployment.late_output_s  # the verdict is certain
        if outcome.conduct.not_resumed:
            deployment.note_last_output(outcome)
            await self._program.stop(1)  # or it would fail every later fault for the same reason
        if is_flushed or outcome.conduct.not_resumed:
            self._history.killed(time.monotonic_ns())

    async def _await_relays(self, due_ns: int) -> int:
        """Wait for the inputs up to `due_ns` that are in a topic of the program's own. Return the time to judge."""
        deployment, until_ns = self._deployment, due_ns
        deadline_s = trio.current_time() + self._retry_within_s
        while deployment.relay_topics and self._program.runs() and trio.current_time() < deadline_s:
            if not (await deployment.logs.preview(until_ns, lambda _: True, due_ns)).waiting:
                break
            deployment.progress.activity = "waiting for the inputs in the program's own topics"
            await trio.sleep(RECHECK_S)
            until_ns = time.monotonic_ns()
        return until_ns

    async def _await_retries(self, until_ns: int) -> bool:
        """Wait for the records that a retry may still deliver, because its back-off is unknown. False on a timeout."""
        self._deployment.progress.activity = "waiting for the retries of failed writes"
        deadline_s = trio.current_time() + self._retry_within_s
        while self._program.runs():
            findings = await self._deployment.logs.preview(until_ns, may_retry=lambda _: True)
            if not findings.may_be_retried:
                break
            if trio.current_time() > deadline_s:
                return False
            await trio.sleep(RECHECK_S)
        return True

    def _lack_of_evidence(self, fault: str, used: Used, events: Sequence[Event], *, runs: bool) -> str:
        """Return why a fault without a failure is still no pass, or an empty string."""
        history = self._history
        injections_ns = (event["t_ns"] for event in events if event["event"] == "fault_injected")
        injected_ns = next(injections_ns, history.routine.fault_ns)
        # Either the program has handled a record since the fault and its restart, or it had a routine to resume.
        has_worked = history.progress.has_worked_since(max(injected_ns, self._deployment.started_ns))
        had_to_resume = runs and history.routine.was_active
        if not has_worked and not had_to_resume:
            return "it did nothing regularly before the fault, and nothing after it"
        return missed_weak_write(fault, used)

    async def drain_input(self) -> None:
        deployment, history, since_ns = self._deployment, self._history, time.monotonic_ns()
        if not self._program.runs():
            await deployment.start()
            await deployment.until(lambda: history.progress.positions, deployment.start_within_s)  # its first fetch

        def is_done() -> bool:
            fed_topics = {topic for topic, _ in history.fed.ends}
            commits = any(group.committed_topics & fed_topics for group in history.routine.groups)
            is_idle = time.monotonic_ns() - max(since_ns, history.progress.advanced_ns) > IDLE_NS
            return is_idle and (not commits or history.has_committed(history.fed.ends))

        await deployment.until(is_done, deployment.within_s)
