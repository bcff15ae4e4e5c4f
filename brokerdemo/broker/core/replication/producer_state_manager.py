"""A log's state for idempotent and transactional producers: the last five batches of each, and open transactions.

A producer numbers its records per partition. From the last sequence numbers, the log recognizes a batch that is retried
after a lost acknowledgement, and returns the offset of the first copy. It rejects a batch after a gap, so that a lost
batch is never followed by a later one. Every replica derives the same state from its log, so a new leader continues
where the old one stopped.

An unknown producer may start at any sequence number, because its earlier batches may have been rejected as invalid, or
deleted by retention or with a recreated topic. So may a producer of whose current epoch the log has only a marker.

A transaction is open in a log from its first batch to its marker. Consumers with read_committed stop at the first open
transaction (the last stable offset), and skip the batches of aborted transactions.

Kafka counterpart: ProducerStateManager, ProducerStateEntry.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from brokerdemo.broker.core.replication.leader_epochs import NO_OFFSET
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import (
    HEADER_BYTES,
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    BatchHeader,
    Buffer,
    CorruptBatchError,
    TxnMarker,
    read_header,
)

# The most requests that an idempotent producer keeps in flight (max.in.flight.requests.per.connection).
BATCHES_KEPT = 5
SEQUENCES = 2**31  # sequence numbers wrap around to 0
# How long a rejected batch is remembered. After that, the producer is assumed to have given it up.
KEPT_MS = 5_000
# How long a producer is kept after its last batch, however old its timestamps are. Clients retry for a few minutes.
IDLE_MIN_MS = 3600 * 1000


class StoredBatch(NamedTuple):
    """The sequence numbers and offsets of a producer's batch in the log."""

    first_sequence: int
    last_sequence: int
    first_offset: int
    last_offset: int
    max_timestamp_ms: int


class AbortedTransaction(NamedTuple):
    """An aborted transaction's range in the log.

    `last_offset` is the marker's offset. No transaction was open below `last_stable_offset` when it was written.
    """

    producer_id: int
    first_offset: int
    last_offset: int
    last_stable_offset: int


@dataclass(slots=True)
class Producer:
    """The state of one producer id in a log. `batches` is empty after a marker has started a new epoch."""

    epoch: int
    batches: deque[StoredBatch] = field(default_factory=lambda: deque(maxlen=BATCHES_KEPT))
    last_timestamp_ms: int = -1
    # The offset at which the producer's open transaction began, or -1.
    transaction_offset: int = NO_OFFSET
    # The coordinator epoch of the last marker. A delayed marker with a lower one must not end the next transaction.
    coordinator_epoch: int = -1
    # The offset of that marker, if this process has seen it.
    marker_offset: int = field(default=NO_OFFSET, compare=False)
    # The offset of the producer's last batch of any kind, if this process has seen it.
    last_offset: int = field(default=NO_OFFSET, compare=False)
    # The time of this process's first expiry check after that batch.
    idle_since_ms: int | None = field(default=None, compare=False)


@dataclass(slots=True)
class ProducerStateManager:
    """Tracks the producers of one log, to detect duplicates, sequence gaps and open transactions."""

    producers: dict[int, Producer] = field(default_factory=dict)
    # Maps each transaction's first offset to its marker's offset, or to -1 while it is open; in log order.
    # Finished transactions stay until their marker is committed.
    _transactions: dict[int, int] = field(init=False, compare=False)

    def __post_init__(self) -> None:
        begun = sorted(producer.transaction_offset for producer in self.producers.values())
        self._transactions = {first: NO_OFFSET for first in begun if first != NO_OFFSET}

    def assert_invariants(self, log_end_offset: int) -> None:
        """Assert that the producers agree with the list of transactions, and with a log that ends at this offset."""
        open_offsets = [first for first, marker in self._transactions.items() if marker == NO_OFFSET]
        begun_offsets = sorted(producer.transaction_offset for producer in self.with_open_transaction().values())
        assert open_offsets == begun_offsets, "the list has the producers' open transactions, in log order"
        assert max(open_offsets, default=NO_OFFSET) < log_end_offset, "every open transaction begins in the log"
        for producer in self.producers.values():
            if producer.batches:
                assert producer.batches[-1].last_offset < log_end_offset, "only a stored batch can have a duplicate"

    def first_unstable_offset(self, high_watermark: int) -> int | None:
        """Return the first offset of the oldest transaction that is open or has an uncommitted marker, or None."""
        while self._transactions:
            first, marker = next(iter(self._transactions.items()))
            if marker == NO_OFFSET or marker >= high_watermark:
                return first
            del self._transactions[first]
        return None

    def with_open_transaction(self) -> dict[int, Producer]:
        """Return the producers that have an open transaction, by id."""
        if not self._transactions:
            return {}
        return {id_: producer for id_, producer in self.producers.items() if producer.transaction_offset != NO_OFFSET}

    def check_marker(self, header: BatchHeader, marker: TxnMarker) -> None:
        """Raise `KafkaError` if the leader must not append this transaction marker.

        The code is INVALID_PRODUCER_EPOCH if a newer producer epoch has already written, and
        TRANSACTION_COORDINATOR_FENCED if a newer coordinator has ended one of the producer's transactions.
        """
        producer = self.producers.get(header.producer_id)
        if producer is None:
            return
        if header.producer_epoch < producer.epoch:
            raise _replaced(header, producer)
        if marker.coordinator_epoch < producer.coordinator_epoch:
            raise KafkaError(ErrorCode.TRANSACTION_COORDINATOR_FENCED)

    def check(self, header: BatchHeader) -> StoredBatch | None:
        """Validate a client's batch before the leader appends it. Return the stored copy if it is a duplicate.

        Raise `KafkaError` with INVALID_PRODUCER_EPOCH for a fenced producer, OUT_OF_ORDER_SEQUENCE_NUMBER after a
        sequence gap, and INVALID_TXN_STATE for a non-transactional batch during an open transaction.
        """
        if header.producer_id == NO_PRODUCER_ID:
            return None
        producer = self.producers.get(header.producer_id)
        first = header.base_sequence
        if producer is not None and header.producer_epoch < producer.epoch:
            raise _replaced(header, producer)
        if first == NO_SEQUENCE or producer is None:
            return None  # batches that a group coordinator writes for a producer have no sequence number
        if producer.transaction_offset != NO_OFFSET and not header.is_transactional:
            raise KafkaError(
                ErrorCode.INVALID_TXN_STATE,
                f"producer {header.producer_id} has a transaction open, and wrote outside it",
            )
        if header.producer_epoch > producer.epoch:
            expected = 0
        elif not producer.batches:
            return None
        else:
            last = last_sequence(header)
            for batch in producer.batches:
                if batch.first_sequence == first and batch.last_sequence == last:
                    return batch
            expected = (producer.batches[-1].last_sequence + 1) % SEQUENCES
        if first != expected:
            raise _out_of_order(header, expected)
        return None

    def check_first_sequence(self, header: BatchHeader) -> None:
        """Raise `KafkaError` if this is the log's first batch of a producer epoch, and does not start at sequence 0.

        In version 2 of the transaction protocol each transaction has its own epoch, so earlier records of it are lost.
        """
        producer = self.producers.get(header.producer_id)
        if producer is not None and header.producer_epoch < producer.epoch:
            raise _replaced(header, producer)
        if header.base_sequence > 0 and self.last_sequence(header.producer_id, header.producer_epoch) == NO_SEQUENCE:
            raise _out_of_order(header, 0)

    def last_sequence(self, producer_id: int, epoch: int) -> int:
        """Return the last sequence number in the log for this producer id and epoch, or -1."""
        producer = self.producers.get(producer_id)
        if producer is None or producer.epoch != epoch or not producer.batches:
            return NO_SEQUENCE
        return producer.batches[-1].last_sequence

    def update(self, header: BatchHeader, marker: TxnMarker | None = None) -> AbortedTransaction | None:
        """Update the state for a batch that has been appended. `header` must have the assigned offsets.

        `marker` is the content of a control batch. Return the transaction that the marker aborts, if any.
        """
        producer_id = header.producer_id
        if producer_id == NO_PRODUCER_ID:
            return None
        producer = self.producers.get(producer_id)
        if producer is None:
            producer = self.producers[producer_id] = Producer(header.producer_epoch)
        elif header.producer_epoch != producer.epoch:
            producer.epoch = header.producer_epoch
            producer.batches.clear()
        producer.last_timestamp_ms, producer.last_offset = header.max_timestamp_ms, header.base_offset
        producer.idle_since_ms = None
        if marker is not None:
            producer.coordinator_epoch, producer.marker_offset = marker.coordinator_epoch, header.base_offset
            first, producer.transaction_offset = producer.transaction_offset, NO_OFFSET
            if first == NO_OFFSET:
                return None  # the transaction has no records in this log
            self._transactions[first] = header.base_offset
            if marker.committed:
                return None
            still_open = (begin for begin, end in self._transactions.items() if end == NO_OFFSET)
            stable = next(still_open, header.base_offset + 1)
            return AbortedTransaction(producer_id, first, header.base_offset, stable)
        if header.is_transactional and producer.transaction_offset == NO_OFFSET:
            producer.transaction_offset = header.base_offset
            self._transactions[header.base_offset] = NO_OFFSET
        if header.base_sequence == NO_SEQUENCE:
            return None
        producer.batches.append(
            StoredBatch(
                header.base_sequence,
                last_sequence(header),
                header.base_offset,
                header.last_offset,
                header.max_timestamp_ms,
            )
        )
        return None

    def forget_transactions_before(self, log_start_offset: int) -> None:
        """Forget the open transactions whose records have all been deleted. A later batch opens one again.

        A replica that started at `log_start_offset` does not know them, and would never abort them as their leader.
        """
        for producer in self.with_open_transaction().values():
            if producer.batches and max(producer.last_offset, producer.batches[-1].last_offset) < log_start_offset:
                del self._transactions[producer.transaction_offset]
                producer.transaction_offset = NO_OFFSET

    def expire(self, before_ms: int, now_ms: int) -> None:
        """Forget the idle producers whose last batch is older than `before_ms`, unless they have an open transaction.

        Clients choose the timestamps, so a batch that looks old may have just arrived, and its retry would be stored
        again. Unlike in Kafka, a producer must therefore also have written nothing for `IDLE_MIN_MS`.
        """
        for producer_id, producer in list(self.producers.items()):
            if producer.idle_since_ms is None:
                producer.idle_since_ms = now_ms
            is_idle = now_ms - producer.idle_since_ms >= IDLE_MIN_MS
            if is_idle and producer.last_timestamp_ms < before_ms and producer.transaction_offset == NO_OFFSET:
                del self.producers[producer_id]


def last_sequence(header: BatchHeader) -> int:
    """Return the sequence number of the batch's last record."""
    return (header.base_sequence + header.last_offset_delta) % SEQUENCES


def _replaced(header: BatchHeader, producer: Producer) -> KafkaError:
    return KafkaError(
        ErrorCode.INVALID_PRODUCER_EPOCH,
        f"producer {header.producer_id} has epoch {producer.epoch}; "
        f"a batch of epoch {header.producer_epoch} came from an earlier instance",
    )


def _out_of_order(header: BatchHeader, expected: int) -> KafkaError:
    return KafkaError(
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
        f"producer {header.producer_id} (epoch {header.producer_epoch}) sent sequence number {header.base_sequence}; "
        f"the next one is {expected}",
    )


class _PartitionProducer(NamedTuple):
    topic: str
    partition: int
    id: int
    epoch: int


class _Expiry(NamedTuple):
    due_ms: int
    producer: _PartitionProducer
    sequence: int


class RejectedBatch(NamedTuple):
    """A recently rejected batch, remembered until `due_ms`.

    `last_stored` is the producer's last sequence number in the log at the time of the rejection.
    """

    error: ErrorCode
    last_stored: int
    due_ms: int


class RejectedBatches:
    """The batches of idempotent producers that this broker has recently rejected.

    A producer has up to five batches in flight. Suppose that this broker rejects the first, and then becomes the leader
    or regains enough replicas before the second, whose sequence number now leaves a gap. Kafka responds with
    OUT_OF_ORDER_SEQUENCE_NUMBER. librdkafka treats that as data loss, starts a new producer epoch, and rewrites records
    that may already be in the log. If the producer is new to the log, Kafka even accepts the second batch, and can then
    never accept the first.

    Here, a batch that follows a rejected one fails with the same error, so the producer retries both in order.
    """

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._rejected: dict[_PartitionProducer, dict[int, RejectedBatch]] = {}
        """The rejected batches of each producer and partition, by first sequence number."""
        self._due: deque[_Expiry] = deque()

    def note(self, topic: str, number: int, records: Buffer, error: ErrorCode, stored: ProducerStateManager) -> None:
        """Remember a rejected batch, if its error makes the producer retry it unchanged."""
        found = _producer(topic, number, records)
        if found is not None and error.retriable and error is not ErrorCode.CORRUPT_MESSAGE:
            producer, sequence = found
            due_ms = self._now_ms() + KEPT_MS
            rejected = RejectedBatch(error, stored.last_sequence(producer.id, producer.epoch), due_ms)
            self._rejected.setdefault(producer, {})[sequence] = rejected
            self._due.append(_Expiry(due_ms, producer, sequence))

    def check(self, topic: str, number: int, records: Buffer, stored: ProducerStateManager) -> None:
        """Raise the `KafkaError` of an earlier batch of this producer that was rejected and has not been retried."""
        self._forget()
        found = _producer(topic, number, records) if self._rejected else None
        if found is None:
            return
        producer, sequence = found
        if producer in self._rejected:
            self._rejected[producer].pop(sequence, None)
            last = stored.last_sequence(producer.id, producer.epoch)
            for before, rejected in self._rejected[producer].items():
                # If the producer's sequence has advanced, another leader accepted the batch. If this broker was not the
                # leader, the leader may also have acknowledged it as a duplicate, without advancing the sequence.
                led = rejected.error is not ErrorCode.NOT_LEADER_OR_FOLLOWER
                if before < sequence and (last < before or (led and last == rejected.last_stored)):
                    raise KafkaError(rejected.error)

    def _forget(self) -> None:
        while self._due and self._due[0].due_ms <= self._now_ms():
            due_ms, producer, sequence = self._due.popleft()
            rejected = self._rejected.get(producer, {})
            if sequence in rejected and rejected[sequence].due_ms == due_ms:  # it was not rejected again since
                del rejected[sequence]
            if not rejected:
                self._rejected.pop(producer, None)


def _producer(topic: str, number: int, records: Buffer) -> tuple[_PartitionProducer, int] | None:
    """Return the producer key and the first sequence number of an idempotent batch, or None for any other."""
    if len(records) < HEADER_BYTES:
        return None
    try:
        header = read_header(records)
    except CorruptBatchError:
        return None
    if header.producer_id == NO_PRODUCER_ID:
        return None
    return _PartitionProducer(topic, number, header.producer_id, header.producer_epoch), header.base_sequence
