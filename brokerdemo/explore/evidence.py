"""Turns a finished run into evidence for the judge: which of its differences from the clean runs count."""

from brokerdemo.explore.run import Run
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.judge.verdict import Evidence
from brokerdemo.kafka.request_faults import SIGNALS_CLIENT, Action


def evidence_of(run: Run, *, is_compared: bool) -> Evidence:
    """Return what a run with a fault has shown. `is_compared` is false if an output topic is not judged."""
    assert run.point is not None
    findings, may_exit = run.findings, run.point.is_lasting or run.point.action in SIGNALS_CLIENT
    is_incomplete = not findings.is_complete and any(one.missing for one in findings.differences)
    is_finished = not (run.is_stuck or run.gave_up or is_incomplete)
    changed = sum(len(one.changed) for one in findings.differences) + len(surplus(run)) + len(run.wrong_znodes)
    return Evidence(
        is_triggered=run.is_triggered and not run.skipped,
        is_finished=is_finished,
        is_compared=is_compared and not doubts(run),
        lost=len(findings.gone),
        twice=len(twice(run)),
        changed=changed if is_finished else 0,  # the last values of an unfinished run are out of date
        reordered=len(run.reordered),
        check_failed=bool(run.check_failure) and not run.is_stuck and not run.zookeeper.crash,
        has_crashed=run.gave_up or run.second_has_crashed or (bool(run.crashes) and not may_exit),
    )


def may_depend_on_timing(run: Run) -> bool:
    """Return whether another clean run could show that this run's records differ for another reason than the fault."""
    has_finished = not run.is_stuck and not run.gave_up
    may_records = any(one.may_depend_on_timing for one in run.findings.differences) or bool(surplus(run))
    return (has_finished and may_records) or bool(run.wrong_znodes)


def doubts(run: Run) -> list[str]:
    return [] if run.plan.has_check else [one.doubt for one in run.findings.differences if one.doubt]


def twice(run: Run) -> list[TopicRecord]:
    """Return the repeated records, if they count."""
    repeated = (record for one in run.findings.differences for record in one.twice)
    return sorted(repeated, key=lambda record: record[:3]) if _must_not_repeat(run) else []


def surplus(run: Run) -> list[TopicRecord]:
    """Return the records that no clean run has, if they count."""
    return [record for one in run.findings.differences for record in one.unexpected] if _must_not_repeat(run) else []


def _must_not_repeat(run: Run) -> bool:
    action = run.point and run.point.action
    if action is Action.ABORTED_TRANSACTION:
        return True  # any additional output stems from the aborted record
    # A program without input starts from scratch after a restart.
    was_killed = len(run.starts_ns) > 1 or action is Action.KILL_CLIENT
    return run.plan.once and (bool(run.plan.inputs) or not was_killed)
