"""Decides whether a fault applies to a program, what it is to hit, and what it must leave working."""

from brokerdemo.certify.faults import FAULTS, SECOND_INSTANCE, Used
from brokerdemo.certify.options import CertifyOptions
from brokerdemo.external.requirements import commands_for
from brokerdemo.judge.history import ProgramHistory
from brokerdemo.kafka.api.produce import ACKS_ALL


def used_in(history: ProgramHistory) -> Used:
    """Return the partitions and coordinators that the program has used so far."""
    newest_first = history.writes.batches[::-1]
    partition = newest_first[0].partition if newest_first else history.progress.last_read
    assert partition is not None, "the program counts as started only when it has written or read"
    weak_writes = [batch for batch in newest_first if batch.acks != ACKS_ALL]
    ends = (entry for entry in reversed(history.requests) if entry.api == "EndTxn" and not entry.error)
    return Used(
        partition=partition,
        coordinator=max((group.coordinator for group in history.routine.groups), default=-1),
        weakest_write=next(iter(weak_writes or newest_first), None),
        inputs=tuple(position for position in history.progress.positions if position.topic != partition.topic),
        last_read=history.progress.last_read,
        transaction_coordinator=next((entry.broker for entry in ends), -1),
        is_output=bool(newest_first),
    )


def reason_to_skip(fault: str, used: Used, options: CertifyOptions, history: ProgramHistory, started_ns: int) -> str:
    """Return why a fault does not apply to the program, or an empty string if it does."""
    needs = FAULTS[fault].cluster_needs
    if any(map(options.cluster.lacks, needs)):
        return "it needs the brokers of brokerdemo"
    if external := options.cluster.external:
        if lacking := [f"--{name}" for name in commands_for(needs) if not external.command(name)]:
            return f"it needs {' and '.join(lacking)}"
        if fault == "coordinator_outage" and used.coordinator < 0:
            return "no consumer group was found; a transaction coordinator needs the brokers of brokerdemo"
    if (need := FAULTS[fault].need) is not None and not need.is_met(used):
        return need.reason_to_skip
    if fault == SECOND_INSTANCE and not any(group.members for group in history.routine.groups):
        return "it is not a member of a consumer group"
    if fault == SECOND_INSTANCE and (setting := history.exclusive_ids.reused(started_ns)):
        return f"it cannot run twice: every start uses {setting}"
    return ""


def topics_that_must_flow(fault: str, used: Used, options: CertifyOptions) -> list[str]:
    """Return the topics that a fault must not stall, or the program would have nothing to write or to commit."""
    fed = list(options.feeds) if options.feed_per_s and not options.deliver else options.input_topics
    is_slow_pause = fault == "pause_leader" and options.cluster.fails_over_slowly
    if fed and fault == "coordinator_outage" and options.is_short_form:
        return [topic.name for topic in options.topics]
    if used.partition.topic not in fed and used.is_output and (fault == "output_outage" or is_slow_pause):
        return fed
    return []
