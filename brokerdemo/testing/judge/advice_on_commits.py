"""Advice on input that a consumer group has skipped, committed too early, or read again."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from math import inf

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.testing.judge.fates import Fate
from brokerdemo.testing.judge.findings import Comparison, Findings, records_were
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.reads import Group
from brokerdemo.testing.judge.records import AT_ONCE_NS, SentBatch
from brokerdemo.testing.judge.suggestion import Advice

AUTO_COMMIT_S = 5.0
"""The default auto-commit interval of most clients. Any other interval may be the program's own timer."""
AUTO_COMMIT_JITTER_S = 0.2
"""The margin by which a pause between two commits may differ from `AUTO_COMMIT_S` and still count as that interval."""
TIMED_OUT_NS_MIN = NS_PER_S
"""A commit this long after an unacknowledged write may follow a timeout of that write."""
CAUSED_WITHIN_NS = NS_PER_S // 2
"""A commit is attributed to a shutdown or a rebalance if the consumer leaves or rejoins its group within this time.

The client may first wait for a pending fetch, which takes up to `fetch.max.wait.ms`.
"""

# --- skipped input


def on_skipped_input(findings: Findings, history: ProgramHistory) -> Iterator[Advice]:
    """Yield advice on input that no consumer of the service has fetched."""
    asked_for_end = {partition for entry in history.requests for partition in entry.latest}
    for name, records in findings.skipped.items():
        partition = records[0].topic_partition  # the first skipped record stands for all
        # A record can have expired without an OFFSET_OUT_OF_RANGE so far, if the group has not fetched since.
        if partition in history.reads.out_of_range or records[0] in findings.expired:
            yield _on_retention(name, records[0])
            if partition in asked_for_end and _has_skipped_beyond_retention(records, findings, history):
                why = "after OFFSET_OUT_OF_RANGE, the group asked for the end of the log"
                yield Advice("auto.offset.reset=earliest", why)
        elif partition in asked_for_end:
            yield from _on_jump_to_end(history.reads.groups[name], partition)
    for comparison in findings.comparisons:
        # `gone` is empty if the inputs that the new group has skipped were already reported for an earlier fault.
        if comparison.regrouped and comparison.gone:
            old, new = comparison.regrouped
            yield Advice("group.id", f"the service restarted in the group {new}, without the offsets of {old}")
        else:
            yield from _on_start_at_end(comparison, asked_for_end)


def _on_retention(group: str, first: TopicRecord) -> Advice:
    """Blame the topic's retention for a record that was deleted before the group needed it."""
    why = f"{first.topic_partition} no longer had offset {first.offset} when the group {group} needed it"
    return Advice("retention.ms", f"{why}: let the topic keep its records for longer than the group can lag")


def _has_skipped_beyond_retention(skipped: Sequence[TopicRecord], findings: Findings, history: ProgramHistory) -> bool:
    """Return whether the reset after OFFSET_OUT_OF_RANGE has also skipped records that the log still has.

    Example: retention deletes offset 3 before the group has read it. Its fetch gets OFFSET_OUT_OF_RANGE, and with
    `auto.offset.reset=latest` it also skips the offsets 4 to 9, which still exist. The program has not sought.
    """
    partition = skipped[0].topic_partition
    rejected_offset = history.reads.out_of_range.get(partition)
    if rejected_offset is None:
        return False
    later = (record for record in skipped if record.topic_partition == partition and record.offset > rejected_offset)
    return any(record not in findings.expired for record in later)


def _on_jump_to_end(group: Group, partition: TopicPartition) -> Iterator[Advice]:
    """Yield advice for a group that has skipped records by asking for the end of the log.

    The client asks for it by itself only if the group has no committed offset. Otherwise the program has sought.
    """
    cursor, where = group.cursors[partition], str(partition)
    # Both flags are set if the group had an offset at one OffsetFetch and none at another, which suffices for a reset.
    # Neither is set if its OffsetFetch came before the history began. Only a commit then shows that it has an offset.
    if cursor.had_no_offset:
        why = f"the group {group.name} had no committed offset for {where}, and asked for the end of the log"
        yield Advice("auto.offset.reset=earliest", why)
    elif cursor.had_offset or cursor.commits:
        why = f"the group {group.name} had a committed offset for {where}, but asked for the end of the log"
        yield Advice("", f"{why}: do not seek to the end when partitions are assigned")


def _on_start_at_end(comparison: Comparison, asked_for_end: set[TopicPartition]) -> Iterator[Advice]:
    """Yield advice if a new group began at the end of the log, after some of its input had been written.

    Example: a test writes five orders, and then starts a service that has `auto.offset.reset=latest`.
    """
    unread = [record for record in comparison.before_start if record.topic_partition in asked_for_end]
    if comparison.group and unread:
        why = f"{records_were(len(unread))} never read, beginning with {unread[0]}: the group"
        yield Advice("auto.offset.reset=earliest", f"{why} {comparison.group.name} began at the end of the log")


# --- early commits


def on_late_or_missing_outputs(comparison: Comparison, history: ProgramHistory) -> Advice | None:
    """Return advice on why inputs were committed before their output was acknowledged, or without any output."""
    violations = [*comparison.at_risk, *comparison.gone]
    return _on_commits_of(violations, comparison, history) or _on_output_in_flight(comparison, history)


def on_late_outputs(comparison: Comparison, history: ProgramHistory) -> Advice | None:
    """Return advice on early commits if the missing outputs already have a known cause, such as `acks=1`."""
    return _on_commits_of(comparison.at_risk, comparison, history)


def _on_commits_of(violations: list[Fate], comparison: Comparison, history: ProgramHistory) -> Advice | None:
    """Name the occasion that all early commits share, or else quote one commit that came before its output."""
    group = comparison.group
    if violations and (relay := violations[0].trace.hold.released_in):
        why = f"the copy of {violations[0].record} in {relay} was committed before its output was acknowledged"
        return Advice("", f"{why}: commit an offset only after the producer has reported its output as delivered")
    if group is None or not _begin_with_a_commit(violations):
        return None
    times_ns = comparison.commits_ns
    commits = "the one early commit" if len(times_ns) == 1 else f"all {len(times_ns)} early commits"
    if all(_is_at_shutdown(t_ns, group, history) for t_ns in times_ns):
        why = f"{commits} came as a consumer shut down"
        return Advice("", f"{why}: finish or discard what was polled before the last commit, which close() may make")
    changes_ns = [*group.rebalances_ns, *group.leaves_ns]
    if all(_is_last_commit_before(changes_ns, t_ns, group, history) for t_ns in times_ns):
        why = f"{commits} came as a consumer gave up its partitions in a rebalance"
        return Advice("", f"{why}: when partitions are revoked, finish their pending records before committing")
    for violation in sorted(comparison.at_risk, key=lambda fate: fate.record.position):
        # Only a certain violation is quoted: any other may have been paired with the output of another input.
        batch = violation.trace.output.batch if violation.trace.output else None
        # A client reports a batch with acks=0 as delivered at once, so waiting for the report would not help.
        if violation.trace.is_certain and batch is not None and batch.acks:
            return _on_early_commit(violation, batch, group)
    return None


def _begin_with_a_commit(violations: list[Fate]) -> bool:
    """Return whether the first violation is an input that was committed; False if there are no violations.

    An input that the service has skipped without committing it has `committed_ns` 0, so no commit can be blamed.
    """
    return bool(violations) and violations[0].committed_ns != 0


def _is_at_shutdown(commit_ns: int, group: Group, history: ProgramHistory) -> bool:
    """Return whether a commit came after SIGTERM, or just before its consumer left the group, as in `close()`."""
    is_after_sigterm = 0 < history.stopped_ns < commit_ns
    return is_after_sigterm or _is_last_commit_before(group.leaves_ns, commit_ns, group, history)


def _is_last_commit_before(changes_ns: Iterable[int], commit_ns: int, group: Group, history: ProgramHistory) -> bool:
    """Return whether one of these changes of the membership directly followed a commit, and so explains it.

    Example: a consumer commits twice, 95 ms apart, and rejoins. Both commits belong to that rebalance. If they are
    105 ms apart, the first was an action of its own. A join after a kill is that of a new process.
    """
    later_actions_ns = (t_ns for t_ns in (*group.commits_ns, history.killed_ns) if t_ns > commit_ns + AT_ONCE_NS)
    deadline_ns = min(commit_ns + CAUSED_WITHIN_NS, min(later_actions_ns, default=inf))
    return any(commit_ns <= change_ns <= deadline_ns for change_ns in changes_ns)


def _on_output_in_flight(comparison: Comparison, history: ProgramHistory) -> Advice | None:
    """Blame an early commit if the program was killed after it, while an output was still unacknowledged.

    Example: a service sends an invoice, commits its order without waiting, and is killed. The invoice is never stored.
    """
    if comparison.group is None or not comparison.gone:
        return None
    if not _begin_with_a_commit([*comparison.at_risk, *comparison.gone]):
        return None
    first = comparison.gone[0]
    # Without a kill after the commit, the producer still had time to deliver. `killed_ns` is 0 if there was no kill.
    if history.killed_ns < first.committed_ns:
        return None
    # The request log has no values to match with the input, so any unacknowledged output is taken to be the input's.
    for batch in history.writes.batches:
        is_output = batch.partition.topic in comparison.expectation.output_topics
        if is_output and batch.lacks_acknowledgement and batch.first_sent_ns < history.killed_ns:
            return _on_early_commit(first, batch, comparison.group)
    return None


def _on_early_commit(violation: Fate, output: SentBatch, group: Group) -> Advice:
    """Return the fix for an input that was committed too early. It depends on how the group commits."""
    record, committed_ns = violation.record, violation.committed_ns
    if output.fields.transactional and not group.producer_ids:
        why = f"{record} was committed outside the transaction of its output, and before it"
        return Advice("", f"{why}: send the offsets to the transaction")
    if (sent_ns := output.first_sent_ns) > committed_ns:
        evidence = f"{record} was committed {(sent_ns - committed_ns) / NS_PER_MS:.0f} ms before its output was sent"
    else:
        evidence = f"{record} was committed before its output was acknowledged"
    if _commits_automatically(group):
        why = f"the group commits every {AUTO_COMMIT_S:.0f} s, whatever the producer has delivered"
        return Advice("enable.auto.commit=false", f"{why}; {evidence}")
    # Example: a service flushes before each commit, but a write waits for a dead follower until the flush gives up.
    if (waited_ns := committed_ns - sent_ns) >= TIMED_OUT_NS_MIN:
        evidence += f", after a wait of {waited_ns / NS_PER_S:.1f} s, as when delivery.timeout.ms or a flush() runs out"
    return Advice("", f"{evidence}: commit an offset only after the producer has reported its output as delivered")


def _commits_automatically(group: Group) -> bool:
    """Return whether at least half of the pauses between a group's commits are the default auto-commit interval.

    The other pauses may differ, because a client also commits at a rebalance and in `close()`.
    """
    pauses_s = [(after - before) / NS_PER_S for before, after in pairwise(group.commits_ns)]
    regular = [pause_s for pause_s in pauses_s if abs(pause_s - AUTO_COMMIT_S) < AUTO_COMMIT_JITTER_S]
    return bool(regular) and 2 * len(regular) >= len(pauses_s)


# --- repeated input


def on_repeated_input(records: int, history: ProgramHistory) -> Iterator[Advice]:
    """Yield advice for each group that went back to an earlier offset during the fault. `records` were read again."""
    if not records:
        return
    again = f"{records_were(records)} read again"
    for group in history.reads.groups.values():
        rewinds_ns = (t_ns for cursor in group.cursors.values() for t_ns in cursor.rewinds_ns)
        if not any(t_ns > history.routine.fault_ns for t_ns in rewinds_ns):
            continue
        if _never_commits(group):
            yield Advice("enable.auto.commit", f"{again}: {group.name} committed nothing in {group.lifetime_s:.0f} s")
        if _commits_automatically(group) and not _has_repeated_a_backlog(group):
            why = f"{again}: the group {group.name} commits every {AUTO_COMMIT_S:.0f} s"
            yield Advice("auto.commit.interval.ms", why)


def _never_commits(group: Group) -> bool:
    """Return whether a group has had members for two auto-commit intervals, and has not tried to commit in any way.

    The second interval is a margin: a younger group may have auto-commit enabled, with its first commit yet to come.
    """
    has_tried = bool(group.commits_ns or group.producer_ids)
    return bool(group.members) and not has_tried and group.lifetime_s > 2 * AUTO_COMMIT_S


def _has_repeated_a_backlog(group: Group) -> bool:
    """Return whether the repeated records span more than two commit intervals, so that a shorter one would not help.

    Example: a slow consumer has fetched records that were written 11 s apart, and fetches them again after a rebalance.
    """
    return any(cursor.rewound_by_ns > 2 * AUTO_COMMIT_S * NS_PER_S for cursor in group.cursors.values())
