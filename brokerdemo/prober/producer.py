"""Producer of the prober: writes that are due at a fixed rate, and a history of what was acknowledged.

While a fault is watched, writes are due at least WATCHING_PER_S times a second. So a wait is measured to a few
milliseconds, at any load.
"""

from brokerdemo.client.producer import NS_PER_MS, Action, Due, Producer, Send
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.produce import PartitionProduceResponse
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record
from brokerdemo.prober.history import AckedBatches

NS_PER_S = 1_000_000_000
CHECK_WITHIN_MS = 10_000
"""How long a check waits by default for all writes to be acknowledged and readable."""
WATCHING_PER_S = 250
"""Writes per second while a fault is watched, if the load is lower."""
BACKLOG_MAX = 100_000
"""Writes that may wait at a time, about 25 MB. Later ones are skipped: the oldest write tells how long an outage is."""


class Schedule:
    """Due times on the monotonic clock, `rate_per_s` of them each second.

    A client that waits for each reply before it sends again sends nothing during an outage, and its latencies then show
    one slow write in place of all that would have been slow (coordinated omission). This schedule goes on regardless.
    """

    def __init__(self, rate_per_s: float, start_ns: int) -> None:
        if rate_per_s <= 0:
            raise ValueError(f"a rate of {rate_per_s} writes per second is not above 0")
        self.rate_per_s = rate_per_s
        self._start_ns = start_ns
        self._taken = 0
        self.skipped = 0
        """Due times that were not returned, or whose write was left out."""

    def change_rate(self, rate_per_s: float, now_ns: int) -> None:
        """Go on with another rate."""
        if rate_per_s != self.rate_per_s:
            self._start_ns, self._taken = min(self.next_ns, now_ns + round(NS_PER_S / rate_per_s)), 0
            self.rate_per_s = rate_per_s

    @property
    def next_ns(self) -> int:
        """The first due time that `due` has not returned yet."""
        return self._start_ns + round(self._taken * NS_PER_S / self.rate_per_s)

    def due(self, now_ns: int, most: int = BACKLOG_MAX) -> list[int]:
        """Return each due time up to `now_ns` once. Beyond `most` of them, the rest is skipped."""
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


class Waits:
    """Add the waits in the order in which they end.

    A wait that ends before a longer one can never be the longest again, from whatever moment on one counts. So only a
    few are kept, however long the prober runs, and the answer is exact.
    """

    def __init__(self) -> None:
        self._kept: list[tuple[int, int]] = []

    def add(self, due_ns: int, acked_ns: int) -> None:
        """A write that was due at `due_ns` is acknowledged."""
        while self._kept and self._kept[-1][1] - self._kept[-1][0] <= acked_ns - due_ns:
            self._kept.pop()
        self._kept.append((due_ns, acked_ns))

    def longest_ns(self, since_ns: int) -> int:
        """The longest wait since then; what a write had waited before does not count."""
        return max(
            (acked_ns - max(due_ns, since_ns) for due_ns, acked_ns in self._kept if acked_ns > since_ns), default=0
        )


WATCHED_NS_MAX = 10 * NS_PER_S
"""A fault may last for hours. After this time the load is the usual one again."""


class ScheduledProducer(Producer):
    """Writes to every partition of one topic in turn.

    `wall_clock_ns` is the difference between the wall clock, which record timestamps need, and the clock of `now_ns`.
    """

    def __init__(self, topic: str, partitions: int, schedule: Schedule, wall_clock_ns: int) -> None:
        super().__init__(topic, partitions)
        self.histories: list[AckedBatches] = []
        self.waits = Waits()
        self._schedule = schedule
        self._usual_per_s = schedule.rate_per_s
        self._watched: dict[str, int] = {}
        """Until when each fault is watched."""
        self._wall_clock_ns = wall_clock_ns
        self._turn = 0
        self._written: list[int] = []
        self.grow(partitions)

    def grow(self, partitions: int) -> None:
        super().grow(partitions)
        self.histories += [AckedBatches(f"{self.topic}/{number}") for number in range(len(self.histories), partitions)]
        self._written += [0] * (partitions - len(self._written))

    @property
    def skipped(self) -> int:
        """Writes of the schedule that were left out because the backlog was full."""
        return self._schedule.skipped

    def watch(self, fault: str, since_ns: int, now_ns: int) -> None:
        """Write to each partition at once, and often from now on: a fault is measured from its first moment."""
        self._watched[fault] = now_ns + WATCHED_NS_MAX
        self.write_everywhere(since_ns)

    def unwatch(self, fault: str) -> None:
        self._watched.pop(fault, None)

    def write_everywhere(self, due_ns: int) -> None:
        """Add one write for each partition."""
        for partition in range(len(self.histories)):
            self._write(partition, due_ns)

    def written(self, until_ns: int) -> bool:
        """Whether every write that was due until then is acknowledged."""
        return all(p.waiting_since_ns is None or p.waiting_since_ns > until_ns for p in self._partitions)

    def _write(self, partition: int, due_ns: int) -> None:
        self._written[partition] += 1
        timestamp_ms = (due_ns + self._wall_clock_ns) // NS_PER_MS
        self.add(partition, Record(b"%d" % self._written[partition], timestamp_ms=timestamp_ms), due_ns)

    def produced(self, attempt: Send, response: PartitionProduceResponse | None, now_ns: int) -> None:
        batch, partition = attempt.batch, self._partitions[attempt.batch.partition]
        if response is not None and response.error_code == ErrorCode.NONE and not batch.acked:
            self.histories[batch.partition].acknowledge(
                response.base_offset, batch.count, batch.checksum, batch.due_ns, now_ns
            )
            self.waits.add(batch.due_ns, now_ns)
        was_current = partition.batch is batch
        super().produced(attempt, response, now_ns)
        if was_current and partition.batch is None and partition.producer is None:
            # No leader will ever take this batch. Its records go on waiting, and another batch brings them.
            records = reversed([*record_batch.records(batch.data)])
            partition.due.extendleft(Due(batch.due_ns, record) for record in records)

    def acks(self, since_ns: int, now_ns: int) -> list[list[tuple[float, float, int]]]:
        """What was acknowledged since then, by partition, as in `AckedBatches.acks`. An entry of 0 records at the end
        is a write that still waits now."""
        found = [history.acks(since_ns) for history in self.histories]
        for acks, partition in zip(found, self._partitions, strict=True):
            if (due_ns := partition.waiting_since_ns) is not None:
                acks.append((round((due_ns - since_ns) / 1e6, 1), round((now_ns - since_ns) / 1e6, 1), 0))
        return found

    def take(self, now_ns: int) -> list[Action]:
        watching = any(until_ns > now_ns for until_ns in self._watched.values())
        self._schedule.change_rate(max(self._usual_per_s, WATCHING_PER_S * watching), now_ns)
        waiting_max = BACKLOG_MAX // len(self.histories)  # so that one offline partition does not stop the others
        room = sum(max(0, waiting_max - len(partition.due)) for partition in self._partitions)
        for due_ns in self._schedule.due(now_ns, room):
            if len(self._partitions[self._turn].due) < waiting_max:
                self._write(self._turn, due_ns)
            else:
                self._schedule.skipped += 1
            self._turn = (self._turn + 1) % len(self.histories)
        return super().take(now_ns)

    @property
    def next_ns(self) -> int:
        return min(self._schedule.next_ns, super().next_ns)
