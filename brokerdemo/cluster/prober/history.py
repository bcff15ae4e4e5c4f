"""Records the acknowledged writes to a partition, and checks that the cluster still stores them.

An acknowledgement names an offset. The batch at that offset must have the checksum of the batch that was sent: the
checksum covers the producer id, the sequence number, the timestamps and the records, none of which a broker changes.
Batch headers are therefore enough to detect a lost write. Jepsen's counterpart is the checker of its Kafka workload.
"""

from array import array
from bisect import bisect_left
from dataclasses import dataclass, field

from brokerdemo.common.plurals import noun_for, plural
from brokerdemo.kafka.record_batch import BatchHeader
lazy from brokerdemo.common.event_types import Ack

PROBLEMS_MAX = 5
ACKS_MAX = 500


@dataclass(slots=True)
class CheckResult:
    """The result of reading the prober's records back. All counts are numbers of records."""

    acked: int = 0
    """The acknowledged records that retention has not deleted."""
    lost: int = 0
    """The acknowledged records that are no longer at their offsets."""
    unreadable: int = 0
    """The acknowledged records that cannot be read now, because there is no leader or its high watermark is too low."""
    duplicates: int = 0
    """The records that were stored again with the same producer id and sequence number."""
    reordered: int = 0
    """The records that are stored after a record which the same producer sent later."""
    changed: int = 0
    """The records that were replaced after they had been read, so a consumer saw two records at one offset."""
    problems: list[str] = field(default_factory=list)
    """Descriptions of the first few problems."""

    def add(self, other: CheckResult) -> None:
        for name in ("acked", "lost", "unreadable", "duplicates", "reordered", "changed"):
            setattr(self, name, getattr(self, name) + getattr(other, name))
        self.problems = (self.problems + other.problems)[:PROBLEMS_MAX]

    def note(self, problem: str) -> None:
        if len(self.problems) < PROBLEMS_MAX:
            self.problems.append(problem)


class AckedBatches:
    """The acknowledged batches of one partition, by offset."""

    def __init__(self, name: str) -> None:
        self.name = name
        # Parallel arrays save memory: retention leaves tens of thousands of acknowledged batches in a partition.
        self._offsets = array("q")
        self._counts = array("I")
        self._checksums = array("I")
        self._due_ns = array("q")
        self._acked_ns = array("q")
        self._seen_unacked: dict[int, int] = {}
        self._reported: set[int] = set()
        """The offsets of the batches that were already counted as duplicated or reordered."""
        self._is_being_read = False
        self.end_offset = 0
        """The offset after the most recently acknowledged record. It can decrease if the log was truncated."""
        self.newest_ns = 0
        """The time of the most recent acknowledgement."""

    def acknowledge(self, offset: int, count: int, checksum: int, due_ns: int, acked_ns: int) -> None:
        """Record that the cluster has acknowledged a batch of `count` records at `offset`."""
        at = bisect_left(self._offsets, offset)
        self.end_offset, self.newest_ns = offset + count, acked_ns
        self._offsets.insert(at, offset)
        self._counts.insert(at, count)
        self._checksums.insert(at, checksum)
        self._due_ns.insert(at, due_ns)
        self._acked_ns.insert(at, acked_ns)

    def forget_before(self, log_start_offset: int) -> None:
        """Forget the batches that retention has deleted, unless a `Reading` is using their indexes.

        No loss is hidden by this, because a `Reading` begins at the log start offset too.
        """
        if not self._is_being_read:
            self._delete(0, bisect_left(self._offsets, log_start_offset))

    def acks(self, since_ns: int) -> list[Ack]:
        """Return up to ACKS_MAX batches acknowledged since `since_ns`, oldest first.

        Each entry has the time at which the batch's first record was due, the time of its acknowledgement (both in ms
        after `since_ns`), and its number of records.
        """
        first = len(self._acked_ns)
        while first and self._acked_ns[first - 1] >= since_ns:
            first -= 1
        last = first + ACKS_MAX
        rows = zip(self._due_ns[first:last], self._acked_ns[first:last], self._counts[first:last], strict=True)
        return [(round((due - since_ns) / 1e6, 1), round((acked - since_ns) / 1e6, 1), n) for due, acked, n in rows]

    def _delete(self, begin: int, end: int) -> None:
        for column in (self._offsets, self._counts, self._checksums, self._due_ns, self._acked_ns):
            del column[begin:end]


class Reading:
    """One read-back pass over a partition, from its log start offset to the last record acknowledged so far."""

    def __init__(self, history: AckedBatches, log_start_offset: int) -> None:
        self.next_offset = log_start_offset
        self.end_offset = history.end_offset
        self._begun_ns = history.newest_ns
        self._history = history
        # Forget the batches before the log start offset: retention has deleted them.
        history._delete(0, bisect_left(history._offsets, log_start_offset))
        history._is_being_read = True
        self._at = 0  # the index of the next acknowledged batch to look for
        self._seen: set[tuple[int, int, int]] = set()
        self._newest: dict[tuple[int, int], int] = {}
        self._unacked: dict[int, int] = {}
        self._result = CheckResult()

    @property
    def complete(self) -> bool:
        return self.next_offset >= self.end_offset

    def add(self, header: BatchHeader) -> None:
        """Check the next batch of the log. Batches outside the range of this pass are ignored."""
        offset, result, name = header.base_offset, self._result, self._history.name
        if header.last_offset < self.next_offset or offset >= self.end_offset:
            return
        if offset != self.next_offset:
            result.note(f"{name}: the batch after offset {self.next_offset - 1} begins at {offset}")
        self.next_offset = header.last_offset + 1
        self._find(offset, header)
        # Batches from non-idempotent producers and transaction markers have no sequence number.
        if header.producer_id >= 0 and header.base_sequence >= 0:
            self._compare(offset, header)

    def _compare(self, offset: int, header: BatchHeader) -> None:
        """Detect a duplicated or reordered batch from its producer's earlier sequence numbers."""
        producer, sequence = (header.producer_id, header.producer_epoch), header.base_sequence
        newest, reported = self._newest.get(producer, -1), self._history._reported
        name, result = self._history.name, self._result
        if offset not in reported:
            if (*producer, sequence) in self._seen:
                result.duplicates += header.record_count
                result.note(f"{name}: offset {offset} repeats the batch with sequence number {sequence}")
                reported.add(offset)
            elif sequence < newest:
                result.reordered += header.record_count
                result.note(f"{name}: offset {offset} has sequence number {sequence}, after {newest}")
                reported.add(offset)
        self._seen.add((*producer, sequence))
        self._newest[producer] = max(newest, sequence)

    def _find(self, offset: int, header: BatchHeader) -> None:
        offsets, checksums = self._history._offsets, self._history._checksums
        while self._at < len(offsets) and offsets[self._at] < offset:
            self._lose(self._at, "the log goes on after it")
        is_acked = False
        # After a loss of data, two different batches may have been acknowledged at the same offset.
        while self._at < len(offsets) and offsets[self._at] == offset:
            if checksums[self._at] == header.crc:
                is_acked = True
                self._at += 1
            else:
                self._lose(self._at, "another batch stands there")
        while self._at < len(offsets) and offsets[self._at] <= header.last_offset:
            self._lose(self._at, "another batch covers it")
        if not is_acked:
            before = self._history._seen_unacked.get(offset)
            if before is not None and before != header.crc:
                self._result.changed += header.record_count
                self._result.note(f"{self._history.name}: offset {offset} held another batch when it was last read")
            self._unacked[offset] = header.crc

    def _lose(self, at: int, why: str) -> None:
        history = self._history
        offset, count = history._offsets[at], history._counts[at]
        self._result.lost += count
        self._result.acked += count
        records, are = plural(count, "acknowledged record"), noun_for(count, "is", "are")
        self._result.note(f"{history.name}: {records} at offset {offset} {are} gone: {why}")
        history._delete(at, at + 1)

    def finish(self) -> CheckResult:
        """Return the result of this pass. Lost records are then forgotten, so that they are counted only once."""
        history, result = self._history, self._result
        history._is_being_read = False
        # Leave the batches that were acknowledged during this pass to the next pass.
        known = [at for at, acked_ns in enumerate(history._acked_ns) if acked_ns <= self._begun_ns]
        unread = [at for at in known if at >= self._at]
        result.acked += sum(history._counts[at] for at in known)
        if self.complete:
            history._seen_unacked = self._unacked
            for at in reversed(unread):
                result.acked -= history._counts[at]
                self._lose(at, "the log ended before it later on")
        else:
            result.unreadable = sum(history._counts[at] for at in unread)
        return result
