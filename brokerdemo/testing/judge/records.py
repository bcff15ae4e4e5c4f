"""Tracks the record batches that clients sent, and checks them against the partition logs.

A client either retries a batch byte for byte, or moves its records into another batch. A batch is therefore identified
by its checksum, and a record by its timestamp and content (`ids` in the request log). A program may also write the same
content repeatedly, so an identical batch counts as a new write if the previous one was acknowledged to the client.

A batch is *lost* if a leader acknowledged it and the log no longer contains it. It is *given up* if no broker stored it
and the client stopped retrying. A record is *stored twice* if it was retried and is in the log twice.
"""

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import NamedTuple

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.record_batch import BatchHeader, Buffer
from brokerdemo.kafka.request_log_entry import Batch, LogEntry, PartitionResult, ProducerEpoch, RequestId
from brokerdemo.testing.judge.matching import TopicRecord

OWN_CLIENT_ID = "prober"
"""The client id of brokerdemo's own producers and consumers, whose requests are excluded from verdicts."""
RETRY_NS = 2 * NS_PER_S
"""A batch that is not resent within this time was abandoned: clients back off for at most 1 s by default."""
AT_ONCE_NS = NS_PER_S // 10
"""Requests this close together belong to one action of a client, whose shortest backoff is 100 ms."""
_COMMIT_MARKER = b"\0\1"
"""The type of a control record that commits a transaction. It follows the two bytes of the version in the key."""


type Convert = Callable[[TopicRecord], TopicRecord]
"""Returns the form in which a stored record is compared, such as with its value decoded."""


class Signature(NamedTuple):
    """The header fields of a batch that a broker never rewrites."""

    producer_id: int
    producer_epoch: int
    sequence: int
    offsets: int
    base_timestamp_ms: int


def _signature(header: BatchHeader) -> Signature:
    """Return the signature of a stored batch, which equals `SentBatch.signature` of the batch that was sent."""
    producer = header.producer_id, header.producer_epoch
    return Signature(*producer, header.base_sequence, header.last_offset_delta + 1, header.base_timestamp_ms)


@dataclass(slots=True, eq=False)
class SentBatch:
    """A record batch that a client sent, together with its retries and the broker's response."""

    partition: TopicPartition
    client_id: str
    acks: int
    fields: Batch
    """The description of the batch in the request log."""
    indexes: list[int]
    """The indexes of the records that this object stands for: all of them, or only those affected by a finding."""
    sent_ns: list[int] = field(default_factory=list)
    """When each attempt arrived at a broker."""
    error: int = 0
    """The error code of the latest response."""
    answered_ns: int = 0
    """When the latest response was sent, or 0 if there was none."""
    acked_ns: int = 0
    """When the batch was first acknowledged, or 0."""
    acked_to: str = ""
    """The address of the client connection that received the most recent acknowledgement."""
    offset: int = -1
    """The base offset in the most recent acknowledgement, or -1."""
    committed_ns: int = 0
    """When the batch's transaction was committed, or 0 if it was not."""
    repeats: int = 0
    """How many of its records retry those of other batches, whose acknowledgements came too late for the client."""
    restamped: list[SentBatch] = field(default_factory=list)
    """Retries of this batch that carry new timestamps. The log may contain any one of them."""

    @property
    def records(self) -> int:
        return len(self.indexes)

    @property
    def first_sent_ns(self) -> int:
        return self.sent_ns[0]

    @property
    def last_sent_ns(self) -> int:
        return self.sent_ns[-1]

    @property
    def ids(self) -> Counter[int]:
        """The ids of all records in the batch. Records with the same timestamp and content have the same id."""
        return Counter(self.fields.ids)

    @property
    def producer(self) -> ProducerEpoch | None:
        """The producer id and epoch, or None if the producer is not idempotent."""
        sent = self.fields
        return ProducerEpoch(sent.producer_id, sent.producer_epoch) if sent.producer_id >= 0 else None

    @property
    def lacks_acknowledgement(self) -> bool:
        """True if the batch asks for an acknowledgement, and no broker has given one."""
        return self.acks != 0 and not self.acked_ns

    @property
    def is_delivered(self) -> bool:
        """True if the batch was acknowledged and its transaction, if it has one, was committed."""
        return bool(self.acked_ns and (self.committed_ns or not self.fields.transactional))

    @property
    def signature(self) -> Signature:
        sent = self.fields
        return Signature(sent.producer_id, sent.producer_epoch, sent.sequence, sent.records, sent.first_timestamp_ms)

    def is_stored_as(self, header: BatchHeader) -> bool:
        """Return whether a stored batch is this one. Recompression, LogAppendTime and compaction alter the CRC."""
        if any(retry.is_stored_as(header) for retry in self.restamped):
            return True
        is_rewritten = (header.attributes, header.record_count) != (self.fields.attributes, self.fields.records)
        if is_rewritten and header.delete_horizon_ms is not None:
            # Compaction has put the delete horizon in the place of the base timestamp.
            return _signature(header) == self.signature._replace(base_timestamp_ms=header.base_timestamp_ms)
        return _signature(header) == self.signature and (is_rewritten or header.crc == self.fields.crc)

    def named_records(self) -> Iterator[TopicRecord]:
        """Yield the records at `indexes` for a report. The request log has the start of each key, but no values."""
        for index in self.indexes:
            key = self.fields.keys[index]
            offset = self.offset + index if self.offset >= 0 else -1
            yield TopicRecord(*self.partition, offset, None if key is None else key.encode("latin-1"))


@dataclass(eq=False)
class StoredBatch:
    """A batch in the log of a partition. Its records are parsed once, when they are first needed."""

    partition: TopicPartition
    header: BatchHeader
    data: bytes
    convert: Convert | None = None

    @cached_property
    def records(self) -> list[TopicRecord]:
        records = [TopicRecord.of(*self.partition, record) for record in record_batch.records(self.data)]
        return list(map(self.convert, records)) if self.convert and not self.header.is_control else records


class Log:
    """The batches of a partition, parsed from its segments.

    `start` is the base offset of the first segment: retention has deleted the offsets before it. `active_start` is that
    of the last segment, where the log ends if it has no batches.

    Segments usually only grow, so the batches of the `previous` snapshot are reused if its bytes are unchanged.
    """

    def __init__(
        self,
        partition: TopicPartition,
        segments: Iterable[Buffer],
        start: int = 0,
        previous: Log | None = None,
        *,
        active_start: int = 0,
        convert: Convert | None = None,
    ) -> None:
        self.start = start
        self._segments: list[tuple[bytes, list[StoredBatch]]] = []
        """For each segment, the bytes of its complete batches, and those batches."""
        parsed = iter(previous._segments if previous else ())
        for segment in map(bytes, segments):
            prefix, batches = next(parsed, (b"", []))
            if not segment.startswith(prefix):  # the segment was truncated, compacted or deleted
                prefix, batches = b"", []
            new = [
                StoredBatch(partition, header, bytes(data), convert)
                for header, data in record_batch.batches(segment[len(prefix) :])
            ]
            for batch in new:
                record_batch.check(batch.header, batch.data)
            self._segments.append((prefix + b"".join(batch.data for batch in new), batches + new))
        self._batches = [batch for _, batches in self._segments for batch in batches]
        # An empty log ends at `start` if the caller has given no `active_start`.
        self.end = self._batches[-1].header.last_offset + 1 if self._batches else max(start, active_start)

    def header_at(self, offset: int) -> BatchHeader | None:
        """Return the header of the batch that contains this offset."""
        index = bisect_right(self._batches, offset, key=lambda batch: batch.header.base_offset)
        header = self._batches[index - 1].header if index else None
        return header if header is not None and offset <= header.last_offset else None

    def has_lost(self, batch: SentBatch) -> bool:
        """Return whether an acknowledged batch is missing. Gaps left by retention or compaction are not losses.

        A batch is missing too if its producer has committed it, and the log has aborted it. That happens if the
        coordinator has lost the transaction, or the partition has lost its marker.
        """
        header = self.header_at(batch.offset)
        if header is None:
            return batch.offset >= self.end
        is_aborted = bool(batch.committed_ns) and header.base_offset not in self._is_open_by_offset
        return is_aborted or not batch.is_stored_as(header)

    def awaits_marker(self, batch: SentBatch) -> bool:
        """Return whether a batch's transaction is committed, but its partition has no commit or abort marker yet."""
        return bool(batch.committed_ns) and self._is_open_by_offset.get(batch.offset, False)

    @cached_property
    def _is_open_by_offset(self) -> Mapping[int, bool]:
        return {batch.header.base_offset: is_open for batch, is_open in self.data_batches}

    def has(self, batch: SentBatch) -> bool:
        """Return whether the log has a batch at any offset. Without an acknowledgement, its offset is not known."""
        similar = (self._by_signature.get(attempt.signature, ()) for attempt in (batch, *batch.restamped))
        return any(batch.is_stored_as(header) for headers in similar for header in headers)

    @cached_property
    def _by_signature(self) -> Mapping[Signature, list[BatchHeader]]:
        headers = defaultdict(list)
        for batch in self._batches:
            headers[_signature(batch.header)].append(batch.header)
        return headers

    @cached_property
    def data_batches(self) -> list[tuple[StoredBatch, bool]]:
        """The batches except markers and aborted transactions, each with whether its transaction is still open."""
        # A transaction's marker follows its batches, so the log is read backwards.
        next_marker_commits: dict[int, bool] = {}  # by producer id
        batches = []
        for batch in reversed(self._batches):
            header = batch.header
            if header.is_control:
                # A broker writes a marker as a batch of one record, which always has a key.
                commits = all((marker.key or b"")[2:4] == _COMMIT_MARKER for marker in batch.records)
                next_marker_commits[header.producer_id] = commits
                continue
            is_open = header.is_transactional and header.producer_id not in next_marker_commits
            is_aborted = header.is_transactional and not is_open and not next_marker_commits[header.producer_id]
            if not is_aborted:
                batches.append((batch, is_open))
        return batches[::-1]

    @cached_property
    def records(self) -> list[TopicRecord]:
        """The records of `data_batches`, ordered by offset."""
        return [record for batch, _ in self.data_batches for record in batch.records]

    def between(self, begin: int, end: int) -> list[TopicRecord]:
        """Return the `records` whose offsets are at least `begin` and less than `end`."""
        first, last = (bisect_left(self.records, offset, key=lambda record: record.offset) for offset in (begin, end))
        return self.records[first:last]


class Writes:
    """Tracks every batch that the clients under test have sent, and whether it was acknowledged."""

    def __init__(self) -> None:
        self.batches: list[SentBatch] = []
        self.partitions: set[TopicPartition] = set()
        self._by_signature: defaultdict[tuple[TopicPartition, Signature], list[SentBatch]] = defaultdict(list)
        self._by_sequence: dict[tuple[object, ...], SentBatch] = {}
        """The first batch with each combination of partition, producer, sequence number and contents."""
        self._by_request: dict[tuple[RequestId, TopicPartition], SentBatch] = {}
        self._by_content: defaultdict[tuple[str, int], list[SentBatch]] = defaultdict(list)
        """By topic and content hash: the batches with such a record."""
        self._accepted_by_id: defaultdict[int, list[SentBatch]] = defaultdict(list)
        """By record id: the acknowledged batches with that record."""
        self.last_sent_ns = 0
        self.last_acked_ns: dict[TopicPartition, int] = {}
        self._open: dict[SentBatch, None] = {}
        """Batches that no broker has acknowledged, in the order in which they were sent."""
        self._in_transaction: defaultdict[ProducerEpoch | None, list[SentBatch]] = defaultdict(list)

    def sent(self, entry: LogEntry, fields: Batch) -> SentBatch:
        """Record a batch from a Produce request, and return it, or the original batch if this is a retry."""
        # `acks` is None only in entries without batches.
        batch = SentBatch(
            fields.topic_partition, entry.client_id, entry.acks or 0, fields, list(range(len(fields.ids)))
        )
        equal = self._equal_batch(batch)
        # A client retries nothing with acks=0, and nothing that was acknowledged on the same connection. On another
        # connection, it may never have received that acknowledgement.
        if equal is not None and batch.acks and equal.acked_to != entry.client:
            batch = equal
        else:
            self._add_new(batch)
        batch.sent_ns.append(entry.t_ns)
        self.last_sent_ns = entry.t_ns
        if batch.acks:
            # `produced` looks the batch up when its response comes. With acks=0, none does.
            self._by_request[entry.request, batch.partition] = batch
        return batch

    def _equal_batch(self, batch: SentBatch) -> SentBatch | None:
        """Return the latest earlier batch with the same bytes, or the original of a restamped batch, or None.

        An original is from now on also found by the signature of its restamped retry.
        """
        similar = self._by_signature[batch.partition, batch.signature]
        for earlier in reversed(similar):
            if earlier.fields.crc == batch.fields.crc:
                return earlier
        if (original := self._restamped_original(batch)) is not None:
            original.restamped.append(batch)
            similar.append(original)
        return original

    def _add_new(self, batch: SentBatch) -> None:
        """Add a batch that is no retry to all tables."""
        assert not batch.sent_ns, "a batch is added before its first attempt, and only then"
        self.batches.append(batch)
        self.partitions.add(batch.partition)
        self._by_signature[batch.partition, batch.signature].append(batch)
        for content in batch.fields.contents:
            self._by_content[batch.partition.topic, content].append(batch)
        if batch.acks:
            # A batch with acks=0 awaits no acknowledgement, so `lost` checks it instead of `given_up`.
            self._open[batch] = None
        if batch.fields.transactional:
            self._in_transaction[batch.producer].append(batch)

    def _restamped_original(self, batch: SentBatch) -> SentBatch | None:
        """Return the earlier batch that this one retries with new timestamps, as kafkajs does, or None."""
        if batch.producer is None:
            return None
        key = (batch.partition, batch.producer, batch.fields.sequence, *batch.fields.contents)
        first = self._by_sequence.setdefault(key, batch)
        if first is batch:
            return None
        if first.fields.transactional and first not in self._in_transaction[first.producer]:
            return None  # its transaction has ended, so the producer is reusing a sequence number for a new write
        return first

    def produced(self, entry: LogEntry, response: PartitionResult) -> SentBatch | None:
        """Record a Produce response for one partition. Return the batch if this is its first acknowledgement."""
        if (batch := self._by_request.get((entry.request, response.topic_partition))) is None:
            return None  # the request came before the history began
        assert batch.acks, "a batch with acks=0 awaits no response"
        batch.error, batch.answered_ns = response.error, entry.t_ns
        # If the client never got the first acknowledgement, its retry gets a second one, at a new offset unless the
        # producer is idempotent. The client relies on the latest offset, but the batch counts as written only once.
        if not batch.error:
            batch.acked_to, batch.offset = entry.client, response.offset
        if batch.error or batch.acked_ns:
            return None
        batch.acked_ns = self.last_acked_ns[batch.partition] = entry.t_ns
        self._open.pop(batch, None)
        batch.repeats = self._acknowledged_elsewhere(batch).total()
        assert batch.repeats <= batch.records
        for record_id in batch.fields.ids:
            self._accepted_by_id[record_id].append(batch)
        return batch

    def _acknowledged_elsewhere(self, batch: SentBatch) -> Counter[int]:
        """Return the ids of a batch's records that were acknowledged to its client on another connection.

        Example: a producer without idempotence times out and closes its connection, on which the broker then responds.
        The producer sends the records again in other batches.
        """
        found = Counter[int]()
        others = {other for record_id in batch.fields.ids for other in self._accepted_by_id.get(record_id, ())}
        if batch.producer is not None or not others:
            return found
        records = Counter(zip(batch.fields.ids, batch.fields.contents, strict=True))
        for other in others:
            is_same_writer = (other.partition, other.client_id) == (batch.partition, batch.client_id)
            if other is not batch and is_same_writer and other.acked_to != batch.acked_to:
                common = records & Counter(zip(other.fields.ids, other.fields.contents, strict=True))
                found |= Counter(record_id for record_id, _ in common.elements())
        return found

    def transaction_ended(self, producer: ProducerEpoch, committed_ns: int) -> None:
        """Record the end of a producer's transaction. `committed_ns` is the commit time, or 0 for an abort."""
        for batch in self._in_transaction.pop(producer, ()):
            assert not batch.committed_ns, "a batch belongs to one transaction"
            batch.committed_ns = committed_ns

    def forget_unsettled(self, now_ns: int) -> None:
        """Forget the batches that were in flight when the program was killed, so they do not count as given up."""
        for batch in self.unsettled(now_ns):
            del self._open[batch]

    def forget(self, is_obsolete: Callable[[SentBatch], bool]) -> None:
        """Stop expecting some batches in the logs."""
        self.batches = [batch for batch in self.batches if not is_obsolete(batch)]

    def origin(self, partition: TopicPartition, header: BatchHeader) -> SentBatch | None:
        """Return the sent batch that was stored with this header, or None if no client under test sent it.

        Of several identical batches, prefer the one that was acknowledged with this offset.
        """
        identical = self._stored_as(partition, header)
        return max(identical, key=lambda batch: batch.offset == header.base_offset, default=None)

    def _stored_as(self, partition: TopicPartition, header: BatchHeader) -> list[SentBatch]:
        """Return all sent batches that a stored batch with this header could be."""
        similar = self._by_signature.get((partition, _signature(header)), ())
        return [batch for batch in similar if batch.is_stored_as(header)]

    def reuses_sequence(self, batch: SentBatch) -> bool:
        """Return whether an earlier batch of the same producer had the same sequence number in this partition.

        A retry does not count, because `sent` records it as another attempt of the same `SentBatch`.
        """
        if batch.producer is None:
            return False
        # The lists of attempts compare by their first element, the time at which each batch was first sent.
        earlier = (old for old in self.batches if old.partition == batch.partition and old.sent_ns < batch.sent_ns)
        return any(old.producer == batch.producer and old.fields.sequence == batch.fields.sequence for old in earlier)

    def unsettled(self, now_ns: int) -> list[SentBatch]:
        """Return the unacknowledged batches that their client may still retry."""
        return [batch for batch in self._open if not self._is_left(batch, now_ns) and self._never_accepted(batch)]

    def _is_left(self, batch: SentBatch, now_ns: int) -> bool:
        """Return whether the client has stopped retrying a batch and has since written later records."""
        last_attempt_ns = batch.last_sent_ns
        # Silence alone proves nothing: a client holds a batch for as long as its partition has no leader.
        has_written_since = last_attempt_ns < self.last_acked_ns.get(batch.partition, 0)
        return has_written_since and last_attempt_ns < now_ns - RETRY_NS

    def _never_accepted(self, batch: SentBatch) -> Counter[int]:
        """Return the ids of a batch's records that no later batch has delivered.

        A producer without idempotence may retry records in a new batch. An idempotent producer always resends the same
        batch, so its later batches are new writes even if their records are identical.
        """
        missing = batch.ids
        with_same_records = {other for record_id in missing for other in self._accepted_by_id.get(record_id, ())}
        for other in with_same_records:
            # An identical record is no retry if it was acknowledged, or last sent, before this batch was first sent.
            is_later = min(other.acked_ns, other.last_sent_ns) >= batch.first_sent_ns
            has_same_producer_epoch = batch.producer is not None and other.producer == batch.producer
            # A client library retries in the same partition. An identical record elsewhere is a write of its own.
            if other.partition == batch.partition and is_later and not has_same_producer_epoch:
                missing -= other.ids
        return missing

    # --- comparison with the logs

    def lost(self, logs: Mapping[TopicPartition, Log], until_ns: int) -> Iterator[SentBatch]:
        """Yield the batches that a leader had accepted by `until_ns` and that are missing from the log."""
        for batch in self.batches:
            # There is no log to compare with if the partition has no leader now, or its topic was deleted.
            if (log := logs.get(batch.partition)) is None:
                continue
            if 0 < batch.acked_ns <= until_ns and log.has_lost(batch):
                yield batch
            # With acks=0, a producer takes a batch for delivered as soon as it has sent it.
            is_taken_for_delivered = not batch.acks and batch.first_sent_ns <= until_ns
            if is_taken_for_delivered and not log.has(batch):
                yield batch

    def given_up(self, logs: Mapping[TopicPartition, Log], pending: Iterable[SentBatch]) -> Iterator[SentBatch]:
        """Yield the batches that were never stored, reduced to the records that were not written again.

        Each record is yielded once, even if it was sent in several batches. The batches in `pending` are skipped
        because they may still succeed.
        """
        skipped = set(pending)
        yielded: defaultdict[TopicPartition, Counter[int]] = defaultdict(Counter)
        for batch in self._open:
            # A partition has no log in `logs` if it has no leader now, or its topic was deleted.
            if batch.partition not in logs or batch in skipped:
                continue
            if logs[batch.partition].has(batch):
                continue  # it was stored, and only its acknowledgement is missing
            missing = self._never_accepted(batch)
            new = missing - yielded[batch.partition]
            yielded[batch.partition] |= missing
            if new and (indexes := _indexes_of(batch, new, except_contents=self._rewritten(batch))):
                yield replace(batch, indexes=indexes)

    def _rewritten(self, failed: SentBatch) -> set[int]:
        """Return the content hashes of the records of a failed batch that the program's own code has sent again.

        Such a record has a new timestamp, so it is recognised by its content alone. A content that the program had also
        delivered before the failure is left out. For example, if it writes `ping` every second, the next `ping` is not
        a retry of the failed one.
        """
        before, after = set[int](), set[int]()
        for content in set(failed.fields.contents):
            # The whole topic is searched, because a record that is produced again may get another partition.
            for batch in self._by_content[failed.partition.topic, content]:
                if not batch.is_delivered:
                    continue
                if batch.first_sent_ns > failed.first_sent_ns:
                    after.add(content)
                else:
                    before.add(content)
        return after - before

    def stored_twice(self, partition: TopicPartition, log: Log) -> Iterator[tuple[SentBatch, int]]:
        """Yield each batch that stored duplicates of earlier records, with the number of duplicates."""
        if partition not in self.partitions:
            return
        copies = Counter[tuple[Signature, int]]()  # how often each batch has occurred in the log so far
        # The ids of the records so far whose producer does not know that they are stored.
        unacknowledged, stored_ids = Counter[int](), Counter[int]()
        doubtful = (batch for batch in self.batches if batch.repeats or batch.lacks_acknowledgement)
        doubtful_ids = {record_id for batch in doubtful for record_id in batch.fields.ids}
        for stored, _ in log.data_batches:
            header = stored.header
            if not (writes := self._stored_as(partition, header)):
                continue  # no client under test has sent it
            # There are several `writes` if the program wrote identical batches on purpose. The first stands for all.
            batch, identity = writes[0], (_signature(header), header.crc)
            copies[identity] += 1
            # A retry byte for byte: the log has the batch more often than the program has written it.
            if copies[identity] > len(writes):
                yield batch, header.record_count
                continue
            if doubtful_ids.isdisjoint(batch.fields.ids):
                continue
            # A retry in another batch: `a b` and `c` are stored without a response, and then `a b c e` is stored.
            # The first response may also have been sent, but on a connection that the client had closed.
            ids = batch.ids
            repeated = (ids & unacknowledged) | (self._acknowledged_elsewhere(batch) & stored_ids)
            if batch.lacks_acknowledgement and batch.producer is None:
                repeated |= ids & stored_ids
            if repeated:
                yield batch, repeated.total()
            stored_ids.update(ids)
            if batch.lacks_acknowledgement:
                unacknowledged |= ids


def _indexes_of(batch: SentBatch, ids: Counter[int], except_contents: set[int]) -> list[int]:
    """Return the indexes of a batch's records with these ids. An id that is counted once selects its first record."""
    remaining, indexes = ids.copy(), []
    for index, (record_id, content) in enumerate(zip(batch.fields.ids, batch.fields.contents, strict=True)):
        if remaining[record_id] > 0 and content not in except_contents:
            remaining[record_id] -= 1
            indexes.append(index)
    return indexes
