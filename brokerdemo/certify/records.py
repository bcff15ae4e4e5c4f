"""The records that a program has sent, fetched, passed, committed and copied, and what became of them.

A client sends a batch again byte for byte, or fills another one. So a batch is known by its checksum, and a record by
its timestamp and content (`ids` in the request log). Programs may write the same thing again and again. An equal batch
is a new one if its program had heard that the one before was stored. An idempotent producer never fills another one.

A record counts as lost if a leader acknowledged it and it is not at its offset any more. It is given up if no broker
stored it, and the program went on without it or ended. It is stored twice if it was sent again and is in the log twice.

A record is skipped if a member of a consumer group asked for later ones, or committed past it, and no fetch ever
returned it. The first offset that the program asks for is its own choice. It is read twice if a fetch returned it after
the program had asked for records after it. A client that reads far ahead, as librdkafka does, may have thrown it away
in between.
"""

import re
from bisect import bisect_right, insort
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import zip_longest
from math import inf
from typing import Any

from brokerdemo.kafka.record_batch import BatchHeader, Record

Line = Mapping[str, Any]
TopicPartition = tuple[str, int]
Log = Mapping[int, BatchHeader]
"""The batches of a partition by their base offsets."""

OWN_CLIENT_ID = "prober"
"""The client id of the feed and of our own readers, whose requests are not judged."""
NS_PER_MS = 1_000_000
NS_PER_S = 1_000_000_000
RETRY_NS = 2 * NS_PER_S
"""Clients send again after at most one second (retry.backoff.max.ms)."""
HONEST_NS = NS_PER_S
"""A record is sent at most so long after it was made, if its timestamp says when it was made."""


@dataclass(slots=True, eq=False)
class SentBatch:
    """Records that the program has sent, perhaps several times."""

    partition: TopicPartition
    crc: int
    records: int
    first_timestamp_ms: int
    acks: int
    ids: Counter[int]
    producer: tuple[int, int] | None
    """Id and epoch of an idempotent producer."""
    sent_ns: list[int] = field(default_factory=list)
    error: int = 0
    answered_ns: int = 0
    acked_ns: int = 0
    acked_to: str = ""
    """The address of the connection that got the last acknowledgement."""
    offset: int = -1
    reported: bool = False


class Writes:
    """The batches of one program. `wall_clock_ns` is the difference between the wall clock and the lines' clock."""

    def __init__(self, wall_clock_ns: int) -> None:
        self._wall_clock_ns = wall_clock_ns
        self._batches: list[SentBatch] = []
        self._by_checksum: defaultdict[tuple[TopicPartition, int], list[SentBatch]] = defaultdict(list)
        self._by_request: dict[tuple[int, str, int], list[SentBatch]] = {}
        self._accepted: defaultdict[TopicPartition, list[SentBatch]] = defaultdict(list)
        self._open: dict[SentBatch, None] = {}
        """Batches that no broker has acknowledged."""
        self._first_sent_ns: dict[tuple[TopicPartition, int], int] = {}
        self._is_honest = False
        """Whether the timestamps say when the records were made. Programs may set any timestamp."""
        self._stored_twice: dict[TopicPartition, int] = {}

    def sent(self, line: Line, sent: Mapping[str, Any], *, is_usual: bool) -> None:
        """Take a batch of a produce request."""
        partition, t_ns = (sent["topic"], sent["partition"]), line["t_ns"]
        equal = self._by_checksum[partition, sent["crc"]]
        batch = equal[-1] if equal else None
        if batch is None or batch.acked_to == line["client"]:
            ids = Counter(sent.get("ids") or {sent["crc"]: sent["records"]})
            producer = (sent["producer_id"], sent.get("producer_epoch", 0)) if sent["producer_id"] >= 0 else None
            batch = SentBatch(
                partition, sent["crc"], sent["records"], sent["first_timestamp_ms"], line["acks"], ids, producer
            )
            equal.append(batch)
            self._batches.append(batch)
            for one in ids:
                self._first_sent_ns.setdefault((partition, one), t_ns)
            if is_usual:
                self._is_honest = abs(t_ns - self._made_ns(batch)) < HONEST_NS
            if batch.acks:
                self._open[batch] = None
        batch.sent_ns.append(t_ns)
        if batch.acks:
            self._by_request.setdefault(_request(line), []).append(batch)

    def produced(self, line: Line, answer: Mapping[str, Any]) -> SentBatch | None:
        """Take a broker's answer; the batch if it is acknowledged now."""
        for batch in self._by_request.get(_request(line), ()):  # one for each partition
            if batch.partition != (answer["topic"], answer["partition"]):
                continue
            batch.error, batch.answered_ns = answer["error"], line["t_ns"]
            if batch.error:
                continue
            batch.acked_to = line["client"]
            if batch.acked_ns:
                continue
            batch.acked_ns, batch.offset = line["t_ns"], answer["offset"]
            self._open.pop(batch, None)
            self._accepted[batch.partition].append(batch)
            return batch
        return None

    def acknowledged_ns(self, partition: TopicPartition) -> dict[int, int]:
        """When each batch of the partition was acknowledged, by its offset."""
        return {batch.offset: batch.acked_ns for batch in self._accepted[partition]}

    # --- waits

    def _made_ns(self, batch: SentBatch) -> int:
        return batch.first_timestamp_ms * NS_PER_MS - self._wall_clock_ns

    def wanted_ns(self, batch: SentBatch, usual_ns: int) -> int:
        """Since when the program wanted to write this. `usual_ns` is when it would usually have written again."""
        if self._is_honest:
            return self._made_ns(batch)
        return min([usual_ns, *(self._first_sent_ns.get((batch.partition, one), usual_ns) for one in batch.ids)])

    def forget_waits(self, batch: SentBatch) -> None:
        """Its records are stored. An equal one is another one from now on."""
        for one in batch.ids:
            self._first_sent_ns.pop((batch.partition, one), None)

    @property
    def sends_again(self) -> bool:
        return any(batch.producer or len(batch.sent_ns) > 1 for batch in self._batches)

    def unsettled(self, now_ns: int) -> list[SentBatch]:
        """The batches that the program may still send again."""
        return [b for b in self._open if not self._left(b, now_ns) and self._not_sent_again(b)]

    def _left(self, batch: SentBatch, now_ns: int) -> bool:
        """Whether the program went on without these records."""
        accepted = self._accepted[batch.partition]
        return batch.sent_ns[-1] < now_ns - RETRY_NS and bool(accepted) and accepted[-1].acked_ns > batch.sent_ns[-1]

    def _not_sent_again(self, batch: SentBatch) -> Counter[int]:
        """The records that no later batch has brought through."""
        missing = +batch.ids
        for later in reversed(self._accepted[batch.partition]):
            if later.sent_ns[-1] < batch.sent_ns[0] or not missing:
                break
            if batch.producer is None or later.producer != batch.producer:
                missing -= later.ids
        return missing

    # --- the logs

    def lost(self, logs: Mapping[TopicPartition, Log]) -> list[SentBatch]:
        """The batches that a leader took, and that are gone. Each is told once."""
        found = []
        for batch in self._batches:
            log = logs.get(batch.partition)
            if log is None or batch.reported or (batch.acks and not batch.acked_ns):
                continue
            if batch.acks:
                header = log.get(batch.offset)
                gone = batch.offset >= min(log, default=0) and (header is None or header.crc != batch.crc)
            else:
                gone = all(header.crc != batch.crc for header in log.values())
            if gone:
                batch.reported = True
                found.append(batch)
        return found

    def given_up(self, logs: Mapping[TopicPartition, Log], waiting: Collection[SentBatch]) -> list[SentBatch]:
        """The batches that no broker has stored, without the records that others of them hold as well. Each record is
        told once. Those in `waiting` may still be sent."""
        stored = {(partition, header.crc) for partition, log in logs.items() for header in log.values()}
        reported: defaultdict[TopicPartition, Counter[int]] = defaultdict(Counter)
        found = []
        for batch in self._open:
            if batch.partition not in logs or batch.reported or batch in waiting:
                continue
            batch.reported = True
            missing = Counter[int]() if (batch.partition, batch.crc) in stored else self._not_sent_again(batch)
            news = missing - reported[batch.partition]
            reported[batch.partition] |= missing
            if news:
                found.append(replace(batch, records=news.total()))
        return found

    def stored_twice(self, partition: TopicPartition, log: Log) -> int:
        """The records that are in the log more than once; each is told once."""
        unanswered, checksums, found = Counter[int](), Counter[int](), 0
        for header in log.values():
            written = self._by_checksum.get((partition, header.crc), ())
            if not written:
                continue
            checksums[header.crc] += 1
            if checksums[header.crc] > len(written):
                found += header.record_count
            else:
                found += (written[0].ids & unanswered).total()
                if not written[0].acked_ns:
                    unanswered |= written[0].ids
        news = max(0, found - self._stored_twice.get(partition, 0))
        self._stored_twice[partition] = found
        return news


def _request(line: Line) -> tuple[int, str, int]:
    return line["broker"], line["client"], line["correlation_id"]


# --- reads


class OffsetRanges:
    """Ranges are half open: (5, 8) holds the offsets 5, 6 and 7."""

    def __init__(self) -> None:
        self._ranges: list[tuple[int, int]] = []

    def __iter__(self) -> Iterator[tuple[int, int]]:
        return iter(self._ranges)

    def add(self, begin: int, end: int) -> None:
        """Add the offsets from `begin` to before `end`."""
        if begin >= end:
            return
        apart = [r for r in self._ranges if r[1] < begin or r[0] > end]
        touching = [r for r in self._ranges if r[1] >= begin and r[0] <= end]
        merged = (min([begin, *(r[0] for r in touching)]), max([end, *(r[1] for r in touching)]))
        self._ranges = sorted([*apart, merged])

    def common(self, begin: int, end: int) -> int:
        """How many offsets from `begin` to before `end` are in the set."""
        return sum(max(0, min(end, r[1]) - max(begin, r[0])) for r in self._ranges)

    def missing(self, begin: int, end: int) -> list[tuple[int, int]]:
        """The ranges from `begin` to before `end` that are not in the set."""
        found = []
        for first, last in self._ranges:
            if first > begin and begin < end:
                found.append((begin, min(first, end)))
            begin = max(begin, last)
        return [*found, (begin, end)] if begin < end else found


class Reads:
    """The fetches and commits of one program."""

    def __init__(self) -> None:
        self._read: defaultdict[TopicPartition, OffsetRanges] = defaultdict(OffsetRanges)
        self._passed: defaultdict[TopicPartition, OffsetRanges] = defaultdict(OffsetRanges)
        """Offsets that the program has read, and then asked for later ones."""
        self._start: dict[TopicPartition, int] = {}
        self._asked: dict[TopicPartition, int] = {}
        """The lowest and the highest offset that the program has asked for."""
        self._committed: dict[TopicPartition, int] = {}
        self._commits: defaultdict[TopicPartition, list[tuple[int, float]]] = defaultdict(list)
        """The commits that went further, with their times."""
        self._written: defaultdict[TopicPartition, list[tuple[int, int]]] = defaultdict(list)
        """When the batch at an offset was acknowledged, to whoever wrote it."""

    def written(self, partition: TopicPartition, offset: int, t_ns: int) -> None:
        """Somebody has written a batch at this offset."""
        insort(self._written[partition], (offset, t_ns))

    def waits_since_ns(self, partition: TopicPartition) -> int | None:
        """When the first record was written that the program has not read yet; None: there is none."""
        written = self._written[partition]
        at = bisect_right(written, (self._end(partition), -1))
        return written[at][1] if at < len(written) else None

    def _end(self, partition: TopicPartition) -> int:
        """The offset after the last record that was read, or the first one that was asked for."""
        return max([self._start.get(partition, 0), *(end for _, end in self._read[partition])])

    def fetched(self, partition: TopicPartition, fetched: Mapping[str, Any]) -> tuple[int, int]:
        """Take the answer to a fetch; how many records it held, and how many of them for the second time."""
        offset, end = fetched["offset"], fetched.get("next_offset", fetched["offset"])
        self._start[partition] = min(offset, self._start.get(partition, offset))
        self._asked[partition] = max(offset, self._asked.get(partition, 0))
        for begin, read_to in self._read[partition]:
            if begin < offset <= read_to:
                self._passed[partition].add(begin, offset)
        twice = self._passed[partition].common(offset, end)
        self._read[partition].add(offset, end)
        return end - offset, twice

    def committed(self, partition: TopicPartition, offset: int, t_ns: float) -> bool:
        """Take a commit that was asked for at this time; whether it is further than the ones before."""
        before = self._committed.get(partition, 0)
        self._committed[partition] = max(offset, before)
        if offset > before:
            self._commits[partition].append((offset, t_ns))
        return offset > before

    @property
    def uncommitted(self) -> bool:
        """Whether the program has read further than it has committed."""
        return any(self._end(partition) > offset for partition, offset in self._committed.items())

    def done_ns(self, partition: TopicPartition, offset: int) -> float | None:
        """When the program was done with a record: when it had committed it. None: it is not, or has begun after it.

        It is infinite if that has no time of its own: for commits that are part of a transaction, and for programs
        without commits, which are done with a record when they ask for later ones.
        """
        if offset < self._start.get(partition, 0):
            return None
        if not self._committed:
            return inf if offset < self._asked.get(partition, 0) else None
        commits = self._commits[partition]
        at = bisect_right(commits, (offset, inf))
        return commits[at][1] if at < len(commits) else None

    def skipped(self, partition: TopicPartition, log: Log) -> int:
        """How many records the program has passed without reading them. Each is counted once."""
        read, log_end = self._read[partition], max((header.last_offset + 1 for header in log.values()), default=0)
        passed = max(self._committed.get(partition, 0), self._asked.get(partition, 0))
        holes = read.missing(self._start.get(partition, 0), min(passed, log_end))
        for begin, end in holes:
            read.add(begin, end)
        return sum(end - begin for begin, end in holes)


Timed = tuple[Record, float]
"""A record with the time when it was committed, or a copy with the time when it was acknowledged."""


def not_copied(originals: Sequence[Timed], copies: Sequence[Timed]) -> int:
    """How many records had no copy yet when they were committed.

    A copy is known by the value or the key of its original, which it has as its own key, as its value or as a word of
    it. If most copies have nothing of that, they are only counted.
    """
    times = _by(copies, lambda copy: {copy.key, copy.value, *_WORD.findall(copy.value or b"")})
    for wanted in (_by(originals, lambda one: {one.value}), _by(originals, lambda one: {one.key})):
        found = sum(min(len(its), len(times[what])) for what, its in wanted.items() if what)
        if 2 * found >= min(len(originals), len(copies)):
            return sum(_late(its, times[what]) for what, its in wanted.items())
    return _late([t for _, t in originals], [t for _, t in copies])


_WORD = re.compile(rb"[\w.-]+")


def _by(
    records: Sequence[Timed], names: Callable[[Record], set[bytes | None]]
) -> defaultdict[bytes | None, list[float]]:
    found: defaultdict[bytes | None, list[float]] = defaultdict(list)
    for record, t_ns in records:
        for name in names(record):
            found[name].append(t_ns)
    return found


def _late(committed_ns: list[float], copied_ns: list[float]) -> int:
    """Programs may write the same thing again and again: at each time, there must be as many copies as commits."""
    pairs = zip_longest(sorted(committed_ns), sorted(copied_ns)[: len(committed_ns)], fillvalue=inf)
    return sum(copied > committed or copied == inf for committed, copied in pairs)
