"""The prober's producer. It writes at a fixed rate and records which writes were acknowledged.

During a fault it writes at least WATCHING_PER_S times a second, so an outage is measured to within a few milliseconds
whatever the configured load is. With readers it keeps its rate, because their lag and percentiles depend on it.
"""

from typing import NamedTuple

from brokerdemo.cluster.prober.deliveries import Deliveries
from brokerdemo.cluster.prober.history import AckedBatches
from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.moments import STALL_NS
from brokerdemo.kafka.api.metadata import MetadataResponse
from brokerdemo.kafka.api.produce import PartitionProduceResponse
from brokerdemo.kafka.client.partitions import AskMetadata
from brokerdemo.kafka.client.producer import RETRY_MIN_NS, Action, Producer, Report, Send
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record
lazy from brokerdemo.common.event_types import Ack, WritesResumed, WritesStalled

CHECK_WITHIN_MS = 10_000
"""How long a check waits by default for all writes to be acknowledged and readable."""
WATCHING_PER_S = 250
"""The minimum write rate while a fault is being measured."""
BACKLOG_MAX = 100_000
"""The maximum number of pending writes (about 25 MB). Further ones are skipped: the oldest measures the outage."""


class Schedule:
    """Generates the times at which writes are due, `rate_per_s` each second, on the monotonic clock.

    The schedule does not wait for responses. A client that did would send nothing during an outage, and would report
    one slow write instead of all those that would have been slow (coordinated omission).
    """

    def __init__(self, rate_per_s: float, start_ns: int) -> None:
        if rate_per_s <= 0:
            raise ValueError(f"a rate of {rate_per_s} writes per second is not above 0")
        self.rate_per_s = rate_per_s
        self._start_ns = start_ns
        self._taken = 0
        self.skipped = 0
        """The number of scheduled writes that were dropped because the backlog was full."""

    def change_rate(self, rate_per_s: float, now_ns: int) -> None:
        """Continue the schedule at a new rate."""
        if rate_per_s != self.rate_per_s:
            self._start_ns, self._taken = min(self.next_ns, now_ns + round(NS_PER_S / rate_per_s)), 0
            self.rate_per_s = rate_per_s

    @property
    def next_ns(self) -> int:
        """The time at which the next write is due."""
        return self._start_ns + round(self._taken * NS_PER_S / self.rate_per_s)

    def due(self, now_ns: int, most: int = BACKLOG_MAX) -> list[int]:
        """Return the due times up to `now_ns` that were not returned before: at most `most`, skipping the rest."""
        times: list[int] = []
        while (next_ns := self.next_ns) <= now_ns:
            if len(times) >= most:
                behind = 1 + int((now_ns - next_ns) * self.rate_per_s / NS_PER_S)
                self._taken += behind
                self.skipped += behind
                break
            times.append(next_ns)
            self._taken += 1
        return times


class _Wait(NamedTuple):
    due_ns: int
    acked_ns: int


class Waits:
    """Finds the longest time that a write waited for its acknowledgement since any given moment.

    Writes must be added in the order of their acknowledgement. A wait that ends before a longer one can never be the
    longest again, from whatever moment one counts. So only a few are kept however long the prober runs, and the result
    is still exact.
    """

    def __init__(self) -> None:
        self._kept: list[_Wait] = []

    def add(self, due_ns: int, acked_ns: int) -> None:
        """Record that a write which was due at `due_ns` was acknowledged at `acked_ns`."""
        while self._kept and self._kept[-1].acked_ns - self._kept[-1].due_ns <= acked_ns - due_ns:
            self._kept.pop()
        self._kept.append(_Wait(due_ns, acked_ns))

    def longest_ns(self, since_ns: int) -> int:
        """Return the longest wait since `since_ns`. Time that a write waited before that moment does not count."""
        return max(
            (acked_ns - max(due_ns, since_ns) for due_ns, acked_ns in self._kept if acked_ns > since_ns), default=0
        )


FAILOVER_NS = 100 * NS_PER_MS
"""How long the prober keeps its usual write rate after a broker's crash, unless its writes are acknowledged sooner."""
FAILOVER_EACH_NS = 200_000
"""It keeps that rate at least this long for each replica of the broker, because its own partitions fail over first."""
HELD_METADATA_NS = 20 * NS_PER_MS
"""How long the prober waits for metadata after a crash before it asks another broker.

A broker that has noticed the crash holds its response until the election, so more requests would learn nothing sooner.
"""
WATCHED_NS_MAX = 10 * NS_PER_S
"""How long the higher write rate lasts at most. It is limited because a fault can last for hours."""


class Crash(NamedTuple):
    """A broker that was killed, and the partitions of the producer's topic that have a replica on it."""

    broker: int
    partitions: list[int]
    replicas: int = 0
    """The number of its replicas in all topics."""


class ScheduledProducer(Producer):
    """A producer that writes to the partitions of one topic round-robin, according to a `Schedule`.

    `wall_clock_ns` is the offset from the monotonic clock to the wall clock, which record timestamps use.
    """

    def __init__(self, topic: str, partitions: int, schedule: Schedule, wall_clock_ns: int) -> None:
        super().__init__(topic, partitions, keep_rejected=True)
        self.histories: list[AckedBatches] = []
        self.deliveries: Deliveries | None = None
        """The accounts of the readers, if there are any."""
        self.waits = Waits()
        self._gaps = Waits()
        self._schedule = schedule
        self._usual_per_s = schedule.rate_per_s
        self._watched: dict[str, int] = {}
        """For each fault that is being measured, the time at which the higher write rate ends."""
        self._crashed_ns: dict[int, int] = {}
        """When each broker crashed, while the higher write rate is deferred for their failover."""
        self._usual_until_ns = 0  # the expected end of that failover in the whole cluster
        self._asked_ns = 0  # for metadata, during that failover
        self._wall_clock_ns = wall_clock_ns
        self._turn = 0
        self._written: list[int] = []
        self._stalled: dict[int, int] = {}
        """The longest wait so far in each partition for which `writes_stalled` was reported, but not its end."""
        self._reports: list[Report] = []
        self.grow(partitions)

    def grow(self, partitions: int) -> None:
        super().grow(partitions)
        self.histories += [AckedBatches(f"{self.topic}/{number}") for number in range(len(self.histories), partitions)]
        self._written += [0] * (partitions - len(self._written))

    @property
    def skipped(self) -> int:
        """The number of scheduled writes that were dropped because the backlog was full."""
        return self._schedule.skipped

    def watch(self, fault: str, since_ns: int, now_ns: int, crash: Crash | None = None) -> None:
        """Start measuring a fault: write to every partition at once, and raise the write rate.

        The outages after a crash begin with it, so one write to each of the broker's partitions measures them exactly.
        Further writes would only slow the failover down, so the higher rate waits until these are acknowledged.
        """
        self._watched[fault] = now_ns + WATCHED_NS_MAX
        if crash is None:
            self._crashed_ns.clear()
            self._usual_until_ns = 0
            self.write_everywhere(since_ns)
            return
        self._crashed_ns[crash.broker] = since_ns
        self._usual_until_ns = since_ns + FAILOVER_EACH_NS * crash.replicas
        for partition in crash.partitions:
            if partition < len(self.histories):
                self._write(partition, since_ns)

    def unwatch(self, fault: str) -> None:
        self._watched.pop(fault, None)

    def write_everywhere(self, due_ns: int) -> None:
        """Queue one write for each partition."""
        for partition in range(len(self.histories)):
            self._write(partition, due_ns)

    def written(self, until_ns: int) -> bool:
        """Return True if every write that was due by `until_ns` has been acknowledged."""
        return all(p.waiting_since_ns is None or p.waiting_since_ns > until_ns for p in self._partitions)

    def stall_reports(self, now_ns: int) -> list[Report]:
        """Return the reports of the stalls that have begun or ended since the last call."""
        for partition in self._partitions:
            self._note_stall(partition.number, now_ns)
        reports, self._reports = self._reports, []
        return reports

    def is_probed(self, due_ns: int) -> bool:
        """Return True if each partition has acknowledged the writes that were due by `due_ns`, or is stalled."""
        waiting = (p for p in self._partitions if p.waiting_since_ns is not None and p.waiting_since_ns <= due_ns)
        return all(partition.number in self._stalled for partition in waiting)

    def longest_gap_ns(self, since_ns: int, now_ns: int) -> int:
        """Return the longest time since `since_ns` in which a partition had a pending write, and acknowledged none."""
        oldest_ns = min(self._unanswered_since_ns(partition.number, now_ns) for partition in self._partitions)
        return max(self._gaps.longest_ns(since_ns), now_ns - max(oldest_ns, since_ns))

    def _unanswered_since_ns(self, number: int, now_ns: int) -> int:
        """Return since when a partition owes an acknowledgement. Time behind our previous batch does not count."""
        due_ns = self._partitions[number].waiting_since_ns
        return now_ns if due_ns is None else max(due_ns, self.histories[number].newest_ns)

    def _note_stall(self, number: int, now_ns: int, *, is_acked: bool = False) -> None:
        """Queue a report if a partition has begun or ceased to keep writes waiting for more than `STALL_NS`.

        A stall ends with a prompt acknowledgement, or once no old write is left.
        """
        due_ns, since_ns = self._partitions[number].waiting_since_ns, self._unanswered_since_ns(number, now_ns)
        event: WritesStalled | WritesResumed
        if now_ns - since_ns > STALL_NS:
            if number not in self._stalled:
                event = {"event": "writes_stalled", "topic": self.topic, "partition": number, "since_ns": since_ns}
                self._reports.append(Report(event, now_ns))
            self._stalled[number] = max(self._stalled.get(number, 0), now_ns - since_ns)
        elif number in self._stalled and (is_acked or due_ns is None or now_ns - due_ns <= STALL_NS):
            longest_ms = round(self._stalled.pop(number) / NS_PER_MS, 3)
            event = {"event": "writes_resumed", "topic": self.topic, "partition": number, "longest_ms": longest_ms}
            self._reports.append(Report(event, now_ns))

    def _write(self, partition: int, due_ns: int) -> None:
        self._written[partition] += 1
        timestamp_ms = (due_ns + self._wall_clock_ns) // NS_PER_MS
        key = self.deliveries.key_for(partition, due_ns) if self.deliveries else None
        self.add(partition, Record(b"%d" % self._written[partition], key, timestamp_ms), due_ns)

    def produced(self, attempt: Send, response: PartitionProduceResponse | None, now_ns: int) -> None:
        batch, partition = attempt.batch, self._partitions[attempt.batch.partition]
        if response is not None and response.error_code == ErrorCode.NONE and not batch.acked:
            self._note_stall(batch.partition, now_ns, is_acked=True)  # before this response ends the wait
            history = self.histories[batch.partition]
            self._gaps.add(self._unanswered_since_ns(batch.partition, now_ns), now_ns)
            history.acknowledge(response.base_offset, batch.count, batch.checksum, batch.due_ns, now_ns)
            history.forget_before(response.log_start_offset)
            self.waits.add(batch.due_ns, now_ns)
        super().produced(attempt, response, now_ns)
        if response is None and partition.leader == attempt.leader and attempt.leader.broker in self._crashed_ns:
            # Reconnecting is futile. A new leader ends this backoff.
            partition.retry_ns = self._crashed_ns[attempt.leader.broker] + FAILOVER_NS

    def acks(self, since_ns: int, now_ns: int) -> list[list[Ack]]:
        """Return each partition's batches acknowledged since `since_ns`, as `AckedBatches.acks` does.

        If a partition has a pending write, its list ends with an entry of 0 records for that write.
        """
        by_partition = [history.acks(since_ns) for history in self.histories]
        for acks, partition in zip(by_partition, self._partitions, strict=True):
            if (due_ns := partition.waiting_since_ns) is not None:
                acks.append((round((due_ns - since_ns) / 1e6, 1), round((now_ns - since_ns) / 1e6, 1), 0))
        return by_partition

    def take(self, now_ns: int) -> list[Action]:
        for broker, crashed_ns in list(self._crashed_ns.items()):
            if self.written(crashed_ns) or now_ns > crashed_ns + FAILOVER_NS:
                del self._crashed_ns[broker]
        may_speed_up = not self._crashed_ns and now_ns >= self._usual_until_ns and self.deliveries is None
        watching = may_speed_up and any(until_ns > now_ns for until_ns in self._watched.values())
        self._schedule.change_rate(max(self._usual_per_s, WATCHING_PER_S) if watching else self._usual_per_s, now_ns)
        waiting_max = BACKLOG_MAX // len(self.histories)  # so that one offline partition does not stop the others
        room = sum(max(0, waiting_max - len(partition.due)) for partition in self._partitions)
        for due_ns in self._schedule.due(now_ns, room):
            if len(self._partitions[self._turn].due) < waiting_max:
                self._write(self._turn, due_ns)
            else:
                self._schedule.skipped += 1
            self._turn = (self._turn + 1) % len(self.histories)
        actions = [*self.stall_reports(now_ns), *super().take(now_ns)]
        if self._crashed_ns and AskMetadata() in actions:
            self._asked_ns, self._metadata_ns = now_ns, now_ns + HELD_METADATA_NS
        return actions

    def metadata(self, response: MetadataResponse) -> None:
        super().metadata(response)
        if self._crashed_ns:
            self._metadata_ns = min(self._metadata_ns, self._asked_ns + RETRY_MIN_NS)

    @property
    def next_ns(self) -> int:
        return min(self._schedule.next_ns, super().next_ns)
