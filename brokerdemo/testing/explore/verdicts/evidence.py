"""Turns a finished run into evidence for the judge: which of its differences from the clean runs count."""

from brokerdemo.kafka.request_faults import Action
from brokerdemo.testing.explore.planning.offers import Refusal
from brokerdemo.testing.explore.planning.plan import FIRST, Kind
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.explore.state.run_states import RunState
from brokerdemo.testing.explore.state.timed_commit import is_aimed_at_commit, records_fetched_before_commit
from brokerdemo.testing.judge.fates import Kind as Fate
from brokerdemo.testing.judge.known_bugs import hangs_by_chance
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.verdict import Evidence


def evidence_of(run: Run, *, is_compared: bool) -> Evidence:
    """Return what a run with a fault has shown. `is_compared` is false if an output topic is not judged."""
    findings = run.kafka.output.findings
    has_failed = run.is_stuck or run.gave_up
    # Records that are missing while their input is uncommitted are not lost: the program has stopped too soon.
    has_work_left = bool(findings.pending)
    is_finished = not has_failed and not has_work_left and not run.needed_restart
    changed = len(findings.wrong) + len(surplus(run)) + len(run.wrong_znodes)
    # A crash or a stall hides what these would have shown. That matters if the user accepts the crash or the stall.
    is_cut_short = has_failed and (bool(run.check_failure) or run.zookeeper.is_used)
    has_crashed = run.fault.second_has_crashed or not all(crash.is_allowed for crash in run.crashes)
    is_hidden = is_cut_short or (has_crashed and not is_finished)
    return Evidence(
        is_triggered=run.is_triggered and not run.fault.skipped,
        is_finished=is_finished,
        is_compared=is_compared and not doubts(run) and not is_hidden,
        lost=len(findings.gone),
        twice=len(twice(run)),
        changed=changed if is_finished else 0,  # the last values of an unfinished run are out of date
        reordered=len(run.kafka.output.findings.reordered),
        check_failed=bool(run.check_failure) and not has_failed,  # a crash or a stall explains a failed check
        has_crashed=has_crashed,
    )


def has_wrong_records(run: Run) -> bool:
    """Return whether a run has lost, repeated or reordered records, or has written additional ones, so far."""
    return bool(run.kafka.output.findings.gone or twice(run) or surplus(run) or run.kafka.output.findings.reordered)


def is_void(run: Run) -> bool:
    """Return whether a run shows nothing about its point, and should be repeated.

    Either the program hung in a bug of its client library that is unrelated to the fault, or the run has not failed
    and its fault came at the wrong moment: a ZooKeeper fault was not triggered as planned, or no input had arrived
    just before a periodic commit.
    """
    if run.is_stuck and hangs_by_chance(run.kafka.history):
        return True
    has_missed_commit = is_aimed_at_commit(run.kafka) and not records_fetched_before_commit(run.kafka.history)
    is_mistimed = run.zookeeper.has_missed_point or has_missed_commit
    # `is_compared` has no effect on `failures`, so either value would do.
    return is_mistimed and not evidence_of(run, is_compared=True).failures


def refusals_in_outage(run: Run) -> list[Refusal]:
    """Return the calls of the feed command that the program has refused since the broker of an outage died.

    Example: an HTTP handler calls `flush(3)`, and responds with 503 if the record is not acknowledged by then. Nothing
    is lost, but on Apache Kafka its callers get errors at each failover, which the quick failovers of our brokers hide.
    A feed command that succeeds without the program does not call it, so its refusals do not count.
    """
    trigger = run.kafka.history.first_trigger
    # The warning states the length of the outage, so a plain `kill_broker` does not count, even with `--like-kafka`.
    is_outage_point = run.point is not None and run.point.outage_ms > 0
    if trigger is None or not is_outage_point or not run.baseline.feed_needs_program:
        return []
    return [refusal for refusal in run.kafka.input.offers.refusals if refusal.t_ns > trigger.t_ns]


def rests_on_timeout(run: Run, evidence: Evidence) -> bool:
    """Return whether a failure might go away if the program had more time, as it has on an idle machine."""
    if not evidence.failures:
        return False
    if "stuck" in evidence.failures:
        return True
    # A crash that came without the fault may stem from the load, for example from a slow first connection.
    if evidence.has_crashed:
        return not evidence.is_triggered  # one of its own timeouts may have ended it
    # A program that uses only Kafka gets a control with a longer wait instead; see `may_have_ended_too_soon`.
    if not run.zookeeper.is_used:
        return False
    # We end the run of a ZooKeeper service after a time without progress. Example: under load, a worker is still busy
    # with a task by then, so its result znode is missing. One that has committed all its Kafka input claims to be done.
    return run.state is RunState.FINISHED and not run.kafka.input.is_all_committed


def has_crashed_after_early_commit(run: Run) -> bool:
    """Return whether the program was killed between the commit of an input and the acknowledgement of its output."""
    killed_ns = run.kafka.history.killed_ns
    return any(
        fate.committed_ns < killed_ns < fate.trace.output.safe_ns
        for fate in run.kafka.output.findings.having(Fate.AT_RISK)
        if fate.trace.output  # an input that is at risk always has one
    )


def has_recovered_early_commit(run: Run) -> bool:
    """Return whether the program, after it was killed, wrote the output of an input that it had already committed."""
    killed_ns = run.kafka.history.killed_ns
    return any(
        fate.committed_ns < killed_ns < fate.trace.output.batch.first_sent_ns
        for fate in run.kafka.output.findings.having(Fate.AT_RISK)
        if fate.trace.output and fate.trace.output.batch
    )


def duplicates(run: Run) -> int:
    """Return the number of outputs that a run has repeated, whether or not it may."""
    return len(run.kafka.output.findings.duplicates)


def may_depend_on_timing(run: Run) -> bool:
    """Return whether a run's differences may stem from timing, such as batching, which more clean runs would show."""
    # Such a run has failed whatever further clean runs would show.
    if run.is_stuck or run.gave_up:
        return False
    # These count against what the clean runs have left so far, and another clean run may leave the same.
    if surplus(run) or run.wrong_znodes:
        return True
    return run.kafka.output.findings.needs is not None


def doubts(run: Run) -> list[str]:
    """Return the reasons why a loss could have gone unnoticed in a run."""
    if run.plan.has_check and run.baseline.can_check_fail:
        return []  # the check would have noticed it
    return run.kafka.output.doubts


def twice(run: Run) -> list[TopicRecord]:
    """Return the records that were written more than once, or an empty list if this run may repeat records."""
    if not _must_not_repeat(run):
        return []
    repeated = (fate.record for fate in run.kafka.output.findings.having(*Fate) for _ in fate.trace.repeats)
    return sorted(repeated, key=lambda record: record.position)


def surplus(run: Run) -> list[TopicRecord]:
    """Return the records that no clean run has written, or an empty list if this run may repeat records."""
    if not _must_not_repeat(run):
        return []
    return [record for comparison in run.kafka.output.findings.comparisons for record in comparison.unexpected]


def _must_not_repeat(run: Run) -> bool:
    """Return whether a repeated or an additional record fails this run. As a rule, it does only with `--once`."""
    action = run.point.action if run.point else None
    if action is Action.ABORTED_TRANSACTION:
        return True  # any additional output stems from the aborted record
    if not run.plan.once:
        return False
    # After a restart, a program must know what it has done: a consumer from its committed offsets, a source from its
    # own state, such as an outbox table, and a ZooKeeper program from its znodes.
    can_resume = bool(run.plan.inputs) or run.baseline.kind is Kind.SOURCE or run.zookeeper.point is not None
    if can_resume:
        return True
    # A finite program without input starts from scratch after a restart, and so writes its first records again.
    was_killed = len(run.instances[FIRST].starts_ns) > 1 or action is Action.KILL_CLIENT
    return not was_killed
