"""Recognises outputs that expired in a producer's queue during an outage, so that no request has ever carried them.

Example: a service with `delivery.timeout.ms=4000` fetches an order just after the leader of its output has died. The
invoice waits for a new leader, which takes 10 s. After 4 s the producer drops the invoice, and the service ignores that
error and commits the order. The brokers see only the fetch and the commit, so all evidence is indirect.
"""

from typing import NamedTuple

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.plurals import plural
from brokerdemo.testing.judge.findings import Comparison
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.records import SentBatch

QUEUED_NS_MIN = NS_PER_S
"""An output that had to wait for less than this is not taken to have expired."""


class Downtime(NamedTuple):
    """The time from the failure of a broker until the cluster has given it up."""

    broker: int
    began_ns: int
    ended_ns: int

    def includes(self, t_ns: int) -> bool:
        return self.began_ns < t_ns < self.ended_ns


def explain_expiry(comparison: Comparison, history: ProgramHistory, downtime: Downtime) -> str | None:
    """Return the evidence that the missing outputs have expired unsent, or None if the requests do not support that."""
    if not comparison.gone or _has_lost_its_memory(comparison, history, downtime):
        return None
    fetches_ns = []
    for violation in comparison.gone:
        fetched_ns = _first_fetched_ns(violation.trace.record, history)
        if fetched_ns is None or fetched_ns > downtime.ended_ns - QUEUED_NS_MIN:
            return None  # this input did not have to wait for the failover, so something else loses records
        if violation.committed_ns < downtime.began_ns:
            return None  # this input was lost before the outage
        fetches_ns.append(fetched_ns)
    topics = comparison.expectation.output_topics
    outputs = [batch for batch in history.writes.batches if batch.partition.topic in topics]
    if _has_written_everywhere(outputs, downtime):
        return None
    if _has_kept_older_record(outputs, history, min(fetches_ns), downtime):
        return None
    down_s = (downtime.ended_ns - downtime.began_ns) / NS_PER_S
    return (
        f"no output was sent for {plural(len(fetches_ns), 'input')} that the program held while broker "
        f"{downtime.broker} was down for {down_s:.1f} s, so the records have probably expired in the producer's queue: "
        "allow more time, and check delivery errors before committing; a full buffer has the same effect"
    )


def _first_fetched_ns(record: TopicRecord, history: ProgramHistory) -> int | None:
    """Return when a Fetch response first contained a record, or None if none has."""
    for entry in history.requests:
        fetches = (fetch for fetch in entry.fetched if fetch.topic_partition == record.topic_partition)
        if any(fetch.offset <= record.offset < fetch.next_offset for fetch in fetches):
            return entry.t_ns
    return None


def _has_lost_its_memory(comparison: Comparison, history: ProgramHistory, downtime: Downtime) -> bool:
    """Return whether the program ended or rebalanced, which can lose the records that it holds without any timeout.

    Example: a service commits first, and is restarted during the outage. Its queue has ended with its process.
    """
    if max(history.killed_ns, history.stopped_ns) > downtime.began_ns:
        return True
    group = comparison.group
    return group is not None and any(map(downtime.includes, [*group.rebalances_ns, *group.leaves_ns]))


def _has_written_everywhere(outputs: list[SentBatch], downtime: Downtime) -> bool:
    """Return whether every output partition in use has accepted a write during the outage, so none had to wait."""
    sent = (batch for batch in outputs if downtime.includes(batch.first_sent_ns))
    accepting = {batch.partition for batch in sent if downtime.includes(batch.acked_ns)}
    # If no output was sent at all, the two empty sets are equal, but no partition has accepted anything.
    return bool(outputs) and accepting == {batch.partition for batch in outputs}


def _has_kept_older_record(
    outputs: list[SentBatch], history: ProgramHistory, fetched_ns: int, downtime: Downtime
) -> bool:
    """Return whether a record from before `fetched_ns` was still sent after the outage, so the timeout is long enough.

    Example: a producer's buffer fills up. It keeps its oldest records and rejects the new ones, whereas a timeout drops
    the oldest ones first.
    """
    # The last attempt counts: a batch that is retried after the outage has not expired, whenever it was first sent.
    sent_later = (batch for batch in outputs if batch.last_sent_ns > downtime.ended_ns)
    return any(history.waits.wanted_ns(batch) < fetched_ns for batch in sent_later)
