"""The records that a program has sent, and what became of them.

A client sends a batch again byte for byte, or fills another one. So a batch is known by its checksum, and a record by
its timestamp and content (`ids` in the request log). Programs may write the same thing again and again. An equal batch
is a new one if its program had heard that the one before was stored. An idempotent producer never fills another one.

A record counts as lost if a leader acknowledged it and it is not at its offset any more. It is given up if no broker
stored it, and the program went on without it or ended. It is stored twice if it was sent again and is in the log twice.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from brokerdemo.kafka.record_batch import BatchHeader

Line = Mapping[str, Any]
TopicPartition = tuple[str, int]
Log = Mapping[int, BatchHeader]
"""The batches of a partition by their base offsets."""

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
