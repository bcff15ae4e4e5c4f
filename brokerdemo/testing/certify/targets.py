"""Decides whether a fault applies to a program, what it is to hit, and what it must leave working."""

from collections.abc import Sequence
from dataclasses import replace

from brokerdemo.kafka.api.produce import ACKS_ALL
from brokerdemo.testing.certify.faults import FAULTS, SECOND_INSTANCE, Used
from brokerdemo.testing.certify.options import CertifyOptions, Judging
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.records import SentBatch


def used_in(history: ProgramHistory) -> Used:
    """Return the partitions and coordinators that the program has used so far."""
    newest_first = history.writes.batches[::-1]
    partition = newest_first[0].partition if newest_first else history.progress.last_read
    assert partition is not None, "the program counts as started only when it has written or read"
    ends = (entry for entry in reversed(history.requests) if entry.api == "EndTxn" and not entry.error)
    return Used(
        partition=partition,
        coordinator=max((group.coordinator for group in history.routine.groups), default=-1),
        weakest_write=_weakest(newest_first),
        inputs=tuple(position for position in history.progress.positions if position.topic != partition.topic),
        last_read=history.progress.last_read,
        transaction_coordinator=next((entry.broker for entry in ends), -1),
        is_output=bool(newest_first),
    )


def _weakest(newest_first: Sequence[SentBatch]) -> SentBatch | None:
    weak_writes = [batch for batch in newest_first if batch.acks != ACKS_ALL]
    return next(iter(weak_writes or newest_first), None)


def targets_of(fault: str, used: Used, history: ProgramHistory) -> list[Used]:
    """Return the target of each injection of a fault. One that aims at a leader gets each output topic in turn."""
    if not FAULTS[fault].aims_at_leader or not used.other_outputs:
        return [used]
    partitions = (used.partition, *used.other_outputs)
    targets = [replace(used, partition=partition, other_outputs=partitions) for partition in partitions]
    if fault != "kill_leader_ahead":
        return targets
    # This fault waits for a write, so it needs the topics that the program has written to.
    weakest = {used.weakest_write.partition.topic: used.weakest_write} if used.weakest_write else {}
    for topic in (target.partition.topic for target in targets):
        if batch := _weakest([batch for batch in history.writes.batches[::-1] if batch.partition.topic == topic]):
            weakest[topic] = batch
    return [replace(used, weakest_write=batch) for batch in weakest.values()]


def reason_to_skip(fault: str, used: Used, options: CertifyOptions, history: ProgramHistory, started_ns: int) -> str:
    """Return why a fault does not apply to the program, or an empty string if it does."""
    if obstacle := options.obstacle_to(fault):
        return obstacle
    if options.cluster.external and fault == "coordinator_outage" and used.coordinator < 0:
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
    service = options.service
    outputs = dict.fromkeys([*service.output_topics, *(partition.topic for partition in used.other_outputs)])
    is_slow_pause = fault == "pause_leader" and options.cluster.fails_over_slowly
    reads_our_input = bool(service.reads) and options.judging is not Judging.REQUESTS
    if fault == "coordinator_outage" and reads_our_input:
        return list(dict.fromkeys([*(topic.name for topic in service.topics), *outputs]))
    aims_at_output = used.is_output and used.partition.topic not in service.reads
    if aims_at_output and (fault == "output_outage" or is_slow_pause):
        # A service that waits for a write to one topic would write nothing to the topic at which the fault aims.
        return [*service.reads, *(topic for topic in outputs if topic != used.partition.topic)]
    return []
