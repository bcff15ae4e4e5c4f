"""What a log knows of its idempotent and transactional producers: the last five batches of each, and open transactions.

A producer numbers its records per partition. A log that knows the last numbers recognises a batch that was sent again
because its acknowledgement got lost, and answers it with the offset of the first copy. It rejects a batch after a gap,
so that a lost batch is never followed by a later one. Every replica derives the same state from the batches of its log,
so a new leader goes on where the old one ended.

A log that does not know a producer takes any first number from it: the producer's earlier batches may have been
rejected for what they held, or deleted, also with a whole topic that was then created again.

Kafka counterpart: ProducerStateManager, ProducerStateEntry.

A transaction is open in a log from its first batch to its marker. Consumers that read committed records only wait there
(last stable offset), and skip the batches of transactions that were aborted.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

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

# As many requests as a client keeps in flight at most with idempotence (max.in.flight.requests.per.connection).
BATCHES_KEPT = 5
SEQUENCES = 2**31  # after the last number comes 0
# After this time a rejected batch is not on its way any more: the producer has given it up.
KEPT_MS = 5_000
_NO_OFFSET = -1


class StoredBatch(NamedTuple):
    """A producer's batch as the log holds it."""

    first_sequence: int
    last_sequence: int
    first_offset: int
    last_offset: int
    max_timestamp_ms: int


class AbortedTransaction(NamedTuple):
    """`last_offset` is that of the marker. Before `last_stable_offset` no transaction was open when it came."""

    producer_id: int
    first_offset: int
    last_offset: int
    last_stable_offset: int


@dataclass(slots=True)
class Producer:
    """One producer id. `batches` is empty after a new epoch began with the end of a transaction."""

    epoch: int
    batches: deque[StoredBatch] = field(default_factory=lambda: deque(maxlen=BATCHES_KEPT))
    last_timestamp_ms: int = -1
    # The offset at which the producer's open transaction began, or -1.
    transaction_offset: int = _NO_OFFSET
    # Of the last marker. A marker of an earlier coordinator came late, and must not end the next transaction.
    coordinator_epoch: int = -1
    # Where that marker lies, if it came in this process.
    marker_offset: int = field(default=_NO_OFFSET, compare=False)


@dataclass(slots=True)
class ProducerStateManager:
    """The producers of one log."""

    producers: dict[int, Producer] = field(default_factory=dict)
    # The offset of each transaction's marker by the offset of its first batch, in that order; -1 while it is open.
    # Transactions that have ended stay until their marker is committed.
    _transactions: dict[int, int] = field(init=False, compare=False)

    def __post_init__(self) -> None:
        begun = sorted(producer.transaction_offset for producer in self.producers.values())
        self._transactions = {first: _NO_OFFSET for first in begun if first != _NO_OFFSET}

    def first_unstable_offset(self, high_watermark: int) -> int | None:
        """Where the first transaction begins that is open, or whose marker is not committed yet."""
        while self._transactions:
            first, marker = next(iter(self._transactions.items()))
            if marker == _NO_OFFSET or marker >= high_watermark:
                return first
            del self._transactions[first]
        return None

    def check_marker(self, header: BatchHeader, marker: TxnMarker) -> None:
        """Whether a leader may append this marker.

        Raises `KafkaError`: INVALID_PRODUCER_EPOCH where the producer's next instance has written already,
        TRANSACTION_COORDINATOR_FENCED where a later coordinator has ended a transaction of the producer.
        """
        producer = self.producers.get(header.producer_id)
        if producer is None:
            return
        if header.producer_epoch < producer.epoch:
            raise _replaced(header, producer)
        if marker.coordinator_epoch < producer.coordinator_epoch:
            raise KafkaError(ErrorCode.TRANSACTION_COORDINATOR_FENCED)

    def check(self, header: BatchHeader) -> StoredBatch | None:
        """Whether a leader may append this batch of a client. Returns the first copy if the log has the batch already.

        Raises `KafkaError`: INVALID_PRODUCER_EPOCH for a producer that was replaced by a newer one,
        OUT_OF_ORDER_SEQUENCE_NUMBER where batches are missing before this one, INVALID_TXN_STATE for a batch that does
        not belong to the producer's open transaction.
        """
        if header.producer_id == NO_PRODUCER_ID:
            return None
        producer = self.producers.get(header.producer_id)
        first = header.base_sequence
        if producer is not None and header.producer_epoch < producer.epoch:
            raise _replaced(header, producer)
        if first == NO_SEQUENCE or producer is None:
            return None  # without a number, a group coordinator wrote it for the producer
        if producer.transaction_offset != _NO_OFFSET and not header.is_transactional:
            raise KafkaError(
                ErrorCode.INVALID_TXN_STATE,
                f"producer {header.producer_id} has a transaction open, and wrote outside it",
            )
        if header.producer_epoch > producer.epoch or not producer.batches:
            expected = 0
        else:
            last = last_sequence(header)
            for batch in producer.batches:
                if batch.first_sequence == first and batch.last_sequence == last:
                    return batch
            expected = (producer.batches[-1].last_sequence + 1) % SEQUENCES
        if first != expected:
            raise _out_of_order(header, expected)
        return None

    def last_sequence(self, producer_id: int, epoch: int) -> int:
        """The number of the last record that the log has of this producer and epoch, or -1."""
        producer = self.producers.get(producer_id)
        if producer is None or producer.epoch != epoch or not producer.batches:
            return NO_SEQUENCE
        return producer.batches[-1].last_sequence

    def update(self, header: BatchHeader, marker: TxnMarker | None = None) -> AbortedTransaction | None:
        """Take note of a batch that is in the log now, with the offsets that it has there.

        `marker` is what a control batch says. Returns the transaction that it aborted, if it did.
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
        producer.last_timestamp_ms = header.max_timestamp_ms
        if marker is not None:
            producer.coordinator_epoch, producer.marker_offset = marker.coordinator_epoch, header.base_offset
            first, producer.transaction_offset = producer.transaction_offset, _NO_OFFSET
            if first == _NO_OFFSET:
                return None  # nothing was written here
            self._transactions[first] = header.base_offset
            if marker.committed:
                return None
            still_open = (begin for begin, end in self._transactions.items() if end == _NO_OFFSET)
            stable = next(still_open, header.base_offset + 1)
            return AbortedTransaction(producer_id, first, header.base_offset, stable)
        if header.is_transactional and producer.transaction_offset == _NO_OFFSET:
            producer.transaction_offset = header.base_offset
            self._transactions[header.base_offset] = _NO_OFFSET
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

    def expire(self, before_ms: int) -> None:
        """Forget the producers whose last batch is older than `before_ms`, unless a transaction of theirs is open."""
        old = [
            producer_id
            for producer_id, producer in self.producers.items()
            if producer.last_timestamp_ms < before_ms and producer.transaction_offset == _NO_OFFSET
        ]
        for producer_id in old:
            del self.producers[producer_id]


def last_sequence(header: BatchHeader) -> int:
    """The number of the batch's last record."""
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


_PartitionProducer = tuple[str, int, int, int]
"""Topic, partition, producer id and epoch."""


class RejectedBatch(NamedTuple):
    """`last_stored` was the producer's last sequence number in the log. After `due_ms` this is forgotten."""

    error: ErrorCode
    last_stored: int
    due_ms: int


class RejectedBatches:
    """Batches of idempotent producers that this broker has rejected a moment ago. One per broker process.

    A producer sends up to five batches before it reads an answer. If this broker becomes the leader, or has enough
    replicas again, between the first and the second one, it rejects the first one, and the sequence number of the
    second one is a gap. Kafka answers OUT_OF_ORDER_SEQUENCE_NUMBER. librdkafka takes this for a loss, begins a new
    producer epoch, and writes again what may be in the log already. Where the log does not know the producer yet, Kafka
    even takes the second batch, and can never take the first one again.

    So a batch after a rejected one is rejected for the same reason, and the producer sends both again, in order.
    """

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._rejected: dict[_PartitionProducer, dict[int, RejectedBatch]] = {}
        """By sequence number."""
        self._due: deque[tuple[int, _PartitionProducer, int]] = deque()

    def note(self, topic: str, number: int, records: Buffer, error: ErrorCode, stored: ProducerStateManager) -> None:
        """A batch was rejected. Only what the producer is to send again as it is counts."""
        found = _producer(topic, number, records)
        if found is not None and error.retriable and error is not ErrorCode.CORRUPT_MESSAGE:
            producer, sequence = found
            due_ms = self._now_ms() + KEPT_MS
            rejected = RejectedBatch(error, stored.last_sequence(*producer[2:]), due_ms)
            self._rejected.setdefault(producer, {})[sequence] = rejected
            self._due.append((due_ms, producer, sequence))

    def check(self, topic: str, number: int, records: Buffer, stored: ProducerStateManager) -> None:
        """Raise the `KafkaError` of a batch before this one that was rejected, and was not sent again since."""
        self._forget()
        found = _producer(topic, number, records) if self._rejected else None
        if found is not None and found[0] in self._rejected:
            producer, sequence = found
            self._rejected[producer].pop(sequence, None)
            last = stored.last_sequence(*producer[2:])
            for before, rejected in self._rejected[producer].items():
                # Where the log has more of the producer now, another leader took the batch. If this broker did not
                # lead, the leader may also have answered a batch that the log had already, which adds nothing to it.
                led = rejected.error is not ErrorCode.NOT_LEADER_OR_FOLLOWER
                if before < sequence and (last < before or (led and last == rejected.last_stored)):
                    raise KafkaError(rejected.error)

    def _forget(self) -> None:
        while self._due and self._due[0][0] <= self._now_ms():
            due_ms, producer, sequence = self._due.popleft()
            rejected = self._rejected.get(producer, {})
            if sequence in rejected and rejected[sequence].due_ms == due_ms:  # it was not rejected again since
                del rejected[sequence]
            if not rejected:
                self._rejected.pop(producer, None)


def _producer(topic: str, number: int, records: Buffer) -> tuple[_PartitionProducer, int] | None:
    """The producer of an idempotent batch, and its sequence number."""
    if len(records) < HEADER_BYTES:
        return None
    try:
        header = read_header(records)
    except CorruptBatchError:
        return None
    if header.producer_id == NO_PRODUCER_ID:
        return None
    return (topic, number, header.producer_id, header.producer_epoch), header.base_sequence
