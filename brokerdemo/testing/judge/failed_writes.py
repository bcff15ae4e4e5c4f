"""Finds the losses that need no expectation: writes that are not in the log, and records that a group has skipped."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.testing.judge.findings import Findings
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.observation import Observation
from brokerdemo.testing.judge.records import SentBatch


def find(observation: Observation) -> tuple[list[SentBatch], list[SentBatch]]:
    """Return the batches that a producer took for delivered and that are missing, and those that it gave up."""
    writes, logs, until_ns = observation.history.writes, observation.logs, observation.until_ns
    abandoned = [batch for batch in writes.given_up(logs, observation.in_flight) if batch.first_sent_ns <= until_ns]
    return list(writes.lost(logs, until_ns)), abandoned


def added_to(
    findings: Findings, observation: Observation, lost: Sequence[SentBatch], abandoned: Sequence[SentBatch]
) -> Findings:
    """Return the findings with the failed writes that matter, the skipped records, and the records stored twice."""
    # Without commits or an end, a comparison notices only a gap between two outputs.
    has_end = observation.references is not None or observation.outputs_ns is not None
    noticing = (each for each in findings.comparisons if has_end or (each.group and each.sight.each_write))
    noticed = {topic for each in noticing for topic in each.route}

    def is_left_to_fates(batch: SentBatch) -> bool:
        """Return whether the fates show if a write was needed. One that was acknowledged is a loss in any case."""
        return not batch.acked_ns and (observation.references is not None or batch.partition.topic in noticed)

    abandoned = [batch for batch in abandoned if not _was_aborted_with_its_offsets(batch, observation.history)]
    # A service may answer a failed write by rejecting its input.
    harmful = [] if observation.has_rejected_input else [batch for batch in abandoned if not is_left_to_fates(batch)]
    skipped, expired = _skipped_records(observation)
    stored_twice = [
        pair for key, log in observation.logs.items() for pair in observation.history.writes.stored_twice(key, log)
    ]
    return replace(
        findings,
        lost=tuple(batch for batch in lost if not is_left_to_fates(batch)),
        abandoned=tuple(
            b for b in harmful if not observation.history.reads.is_redone(b.partition.topic, b.last_sent_ns)
        ),
        causes=tuple(filter(is_left_to_fates, [*lost, *abandoned])),
        skipped=skipped,
        expired=expired,
        stored_twice=sum(duplicates for _, duplicates in stored_twice),
        stored_twice_by_retries=sum(duplicates for batch, duplicates in stored_twice if batch.producer is None),
    )


def _was_aborted_with_its_offsets(batch: SentBatch, history: ProgramHistory) -> bool:
    """Return whether the service reads the input of a batch again, because one transaction has held both."""
    is_aborted = batch.fields.transactional and not batch.committed_ns
    return is_aborted and any(batch.fields.producer_id in group.producer_ids for group in history.reads.groups.values())


def _skipped_records(
    observation: Observation,
) -> tuple[frozendict[str, tuple[TopicRecord, ...]], frozenset[TopicRecord]]:
    """Return the records that each group has moved past unread, and those of them that have expired."""
    history, logs = observation.history, observation.logs
    skipped, expired = {}, set[TopicRecord]()
    for group in history.reads.groups.values():
        records = []
        # `logs` lacks a partition that has no leader, or whose topic was deleted.
        for partition in sorted(group.cursors.keys() & logs.keys()):
            log = logs[partition]
            for begin, end in history.reads.skipped(group, partition, log.start):
                deleted = list(_expired_records(history, partition, range(begin, min(end, log.start))))
                expired.update(deleted)
                records += [*deleted, *log.between(begin, end)]
        if records:
            skipped[group.name] = tuple(records)
    return frozendict(skipped), frozenset(expired)


def _expired_records(history: ProgramHistory, partition: TopicPartition, offsets: range) -> Iterator[TopicRecord]:
    """Yield the records that had these offsets before retention deleted them.

    Example: a service is down while retention deletes the offsets 3 to 7. It gets OFFSET_OUT_OF_RANGE, resets its
    position and commits 10.
    """
    batches = [batch for batch in history.writes.batches if offsets and batch.partition == partition]
    if any(batch.fields.transactional for batch in batches):
        # Some of the offsets were markers or aborted records, so only the delivered batches count.
        delivered = (record for batch in batches if batch.is_delivered for record in batch.named_records())
        yield from (record for record in delivered if record.offset in offsets)
    # A single offset from before the history may have been a marker too. Example: a group commits 5 after the last
    # record of a transaction, and never moves past its marker at offset 5.
    elif len(offsets) != 1 or history.reads.written_ns(partition, offsets[0]):
        yield from (TopicRecord(*partition, offset) for offset in offsets)
