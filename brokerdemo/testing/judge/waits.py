"""Counts the records that a program has written and read during a fault, and measures how long they waited."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Literal

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.request_log_entry import LogEntry
from brokerdemo.testing.judge.reads import Delivery, Reads
from brokerdemo.testing.judge.records import SentBatch, Writes
from brokerdemo.testing.judge.routine import RESUMED_NS_MIN, Routine


@dataclass(frozen=True, slots=True)
class Wait:
    """An interval during which a record was waiting to be written to a partition, or to be read from it."""

    verb: Literal["write", "read"]
    partition: TopicPartition
    begin_ns: int
    end_ns: int
    is_over: bool = True
    """False if the record was still waiting at `end_ns`, the time of the verdict."""
    client_id: str | None = None
    """The client that wrote or fetched the record, or None if no request for it has come."""

    @property
    def ms(self) -> float:
        return round(max(0, self.end_ns - self.begin_ns) / NS_PER_MS, 1)


@dataclass(slots=True)
class Activity:
    """The numbers of records written and read since the current fault began, and the longest wait."""

    acked: int = 0
    read: int = 0
    read_twice: int = 0
    longest_wait: Wait | None = None


class Waits:
    """Keeps the `activity` of the current fault. It estimates when the program first tried each write."""

    def __init__(self, writes: Writes, reads: Reads, routine: Routine, *, wall_clock_ns: int, start_ns: int) -> None:
        self._writes = writes
        self._reads = reads
        self._routine = routine
        self._wall_clock_ns = wall_clock_ns
        self._start_ns = start_ns
        self.activity = Activity()
        self._sets_timestamps: set[str] = set()
        """The clients that set their own record timestamps, which therefore do not show when a record was created."""
        self._previous: dict[tuple[str, TopicPartition], SentBatch] = {}
        """The latest new batch of each client id for each partition."""
        self._first_sent_ns: dict[tuple[TopicPartition, int], int] = {}
        """By partition and record id: when a record that is still unacknowledged was first sent, in whichever batch."""

    def reset(self) -> None:
        """Begin to count for a new fault."""
        self.activity = Activity()

    def first_sent(self, batch: SentBatch) -> None:
        """Record what the first attempt at a batch shows about the time for which its records have waited."""
        assert len(batch.sent_ns) == 1
        if self._has_impossible_timestamp(batch) or self._has_stale_timestamp(batch):
            self._sets_timestamps.add(batch.client_id)
        self._previous[batch.client_id, batch.partition] = batch
        for record_id in batch.fields.ids:
            self._first_sent_ns.setdefault((batch.partition, record_id), batch.first_sent_ns)

    def _has_impossible_timestamp(self, batch: SentBatch) -> bool:
        """Return whether a batch claims to be from before the history began or from the future, by a second or more."""
        return not self._start_ns - NS_PER_S < self._created_ns(batch) < batch.first_sent_ns + NS_PER_S

    def _has_stale_timestamp(self, batch: SentBatch) -> bool:
        """Return whether a batch claims to be as old as one that was acknowledged more than a second ago.

        Example: a program gives all records one timestamp. A producer that really had the second record in its queue
        would have sent it right after the first.
        """
        previous = self._previous.get((batch.client_id, batch.partition))
        # While the previous batch is unacknowledged, this one may really have been queued behind it.
        if previous is None or not previous.acked_ns:
            return False
        # The second is a margin. It must be above the time that a producer takes to send a batch from its queue.
        was_idle = previous.acked_ns < batch.first_sent_ns - NS_PER_S
        return was_idle and self._created_ns(batch) <= self._created_ns(previous)

    def acknowledged(self, batch: SentBatch, t_ns: int) -> None:
        """Count a batch as written, and end the wait of its records."""
        self.activity.acked += batch.records - batch.repeats
        self._note(Wait("write", batch.partition, self.wanted_ns(batch), t_ns, client_id=batch.client_id))
        for record_id in batch.fields.ids:
            self._first_sent_ns.pop((batch.partition, record_id), None)  # an identical record is now a new write

    def delivered(self, entry: LogEntry, partition: TopicPartition, delivery: Delivery) -> None:
        """Count the records of a Fetch response as read, and end their wait."""
        if delivery.records:
            self.activity.read += delivery.records
            self.activity.read_twice += delivery.repeated
            self._note(Wait("read", partition, delivery.waited_since_ns, entry.t_ns, client_id=entry.client_id))

    def _created_ns(self, batch: SentBatch) -> int:
        """Return the timestamp of a batch's first record on the monotonic clock."""
        return batch.fields.first_timestamp_ms * NS_PER_MS - self._wall_clock_ns

    def wanted_ns(self, batch: SentBatch) -> int:
        """Estimate when the program first tried to write a batch.

        That is its timestamp, unless the program sets timestamps itself. Then it is the first attempt at one of its
        records, or the time at which a regular writer's next write was due, if that is earlier.
        """
        if batch.client_id not in self._sets_timestamps:
            return self._created_ns(batch)
        keys = ((batch.partition, record_id) for record_id in batch.fields.ids)
        sent_ns = min(self._first_sent_ns.get(key, batch.first_sent_ns) for key in keys)
        # A client that cannot reach the leader sends nothing, so its first attempt may come long after the write.
        return min(sent_ns, self._routine.next_write_ns) if self._routine.expects_writes else sent_ns

    def _note(self, wait: Wait) -> None:
        """Keep the part of a wait that lies within the current fault, if it is the longest so far."""
        wait = replace(wait, begin_ns=max(wait.begin_ns, self._routine.fault_ns))
        if not wait.is_over and wait.end_ns - wait.begin_ns <= RESUMED_NS_MIN:
            return  # too short to tell from an ordinary request in flight
        longest = self.activity.longest_wait
        if longest is None or wait.ms > longest.ms:
            self.activity.longest_wait = wait

    def note_open(self, given_up: Iterable[SentBatch], now_ns: int, *, runs: bool) -> None:
        """Record the waits that have not ended. `runs` says whether the program is still running.

        An abandoned record counts as waiting until its last attempt failed. Any other record waits only for a program
        that runs.
        """
        for batch in given_up:
            # If the last attempt got no response, `answered_ns` is 0 or belongs to an earlier attempt.
            self._note_unfinished_write(batch, max(batch.last_sent_ns, batch.answered_ns))
        if not runs:
            return
        for batch in self._writes.unsettled(now_ns):
            self._note_unfinished_write(batch, now_ns)
        # A regular writer that has been silent for two of its pauses has a record that no request shows.
        # Its partition is not known, so that of the last write is named. `topic_deleted` may have removed all batches.
        if self._routine.is_write_overdue(now_ns) and (batches := self._writes.batches):
            self._note(Wait("write", batches[-1].partition, self._routine.next_write_ns, now_ns, is_over=False))
        for partition in self._routine.expected_fetches:
            if since_ns := self._reads.unread_since_ns(partition):
                self._note(Wait("read", partition, since_ns, now_ns, is_over=False))

    def _note_unfinished_write(self, batch: SentBatch, end_ns: int) -> None:
        begin_ns = self.wanted_ns(batch)
        self._note(Wait("write", batch.partition, begin_ns, end_ns, is_over=False, client_id=batch.client_id))
