"""The state machine of one transactional id: its producer epoch and its current transaction.

    Empty --a partition--> Ongoing --EndTxn, or a timeout--> Prepare... --markers--> Complete... (Commit, Abort)
      ^                       ^------------------- a partition -----------------------'   |
      '--------------------------- a new instance of the producer ------------------------'

The broker calls a method for each request and timer. It then sends the queued `answers`, appends the queued `writes`,
and, if `decided` is set, writes a marker to every partition of the transaction.

Atomicity depends on these rules:

* The decision is a single record. No marker is sent before every in-sync replica has it, and a coordinator that finds
  it in its log sends the markers again.
* The next transaction, and the next instance of the producer, start only after all markers are written.
* A producer that was replaced or timed out has an older epoch than the markers, so partitions reject its writes.
* In version 2 of the protocol every decision increments the epoch, so a late request cannot reach the next transaction.

Requests that arrive while a change is being stored or markers are being written are held, because a rejected client
would retry only after its backoff. Kafka counterpart: TransactionCoordinator, TransactionMetadata.
"""

import enum
import struct
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from brokerdemo.broker.core.coordinator.records import RecordFormat, RecordType, StoredState
from brokerdemo.common.durations import NEVER_MS
from brokerdemo.common.internal_topics import TRANSACTIONS_TOPIC
from brokerdemo.kafka.errors import ErrorCode, ProtocolError
from brokerdemo.kafka.record_batch import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, Record
from brokerdemo.kafka.schema import Int8, Int16, Int32, Int64, message
from brokerdemo.kafka.transaction_versions import V1, V2

# The highest epoch is never given to a producer: it is reserved for aborting its transaction.
EPOCH_MAX = 2**15 - 1
# How long a request may wait for the previous transaction to complete.
WAIT_MS = 500
# The retry delay for a failed write that no client will repeat.
RETRY_MS = 100


class TxnState(enum.IntEnum):
    """The state of the latest transaction. In PREPARE_* it is decided, but some partitions still lack their marker."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5

    @property
    def title(self) -> str:
        """The state's name in Kafka's admin APIs, such as CompleteCommit."""
        return self.name.title().replace("_", "")


ENDING = (TxnState.PREPARE_COMMIT, TxnState.PREPARE_ABORT)


class Producer(NamedTuple):
    """A producer id and epoch. A higher epoch fences all instances with a lower one."""

    id: int = NO_PRODUCER_ID
    epoch: int = NO_PRODUCER_EPOCH

    @property
    def successor(self) -> Producer:
        """The same producer id with the next epoch."""
        return Producer(self.id, self.epoch + 1)


NO_PRODUCER = Producer()


class Stored(NamedTuple):
    """The persisted state of a transactional id. Times are wall clock; `started_ms` is -1 outside a transaction.

    `previous` is the id and epoch that the producer may still hold, because it has not learned of `producer` yet: those
    of the InitProducerId or EndTxn that changed the epoch, or of a transaction that timed out in version 2. It lets the
    coordinator tell that producer from a fenced one. `issued_in` is the coordinator epoch in which the producer id was
    last confirmed, or 0. `needs_new_id` is set if the latest decision took an epoch that no producer may use.
    """

    producer: Producer
    timeout_ms: int
    state: TxnState = TxnState.EMPTY
    partitions: frozenset[tuple[str, int]] = frozenset()
    changed_ms: int = -1
    started_ms: int = -1
    previous: Producer = NO_PRODUCER
    issued_in: int = 0
    needs_new_id: bool = False

    @property
    def marker_version(self) -> int:
        """The protocol version of a decision: 2 if the producer continues with the epoch of the markers."""
        return V2 if self.previous.successor == self.producer else V1

    def has_ended_for(self, producer: Producer) -> bool:
        """Return True if the latest decision, in version 2, was about the transaction of this id and epoch."""
        return self.state is not TxnState.EMPTY and producer == self.previous != NO_PRODUCER

    def can_issue(self, producer: Producer, loss: DataLoss) -> bool:
        """Return False if the producer needs a new id: its epochs are used up, or a data loss may have erased some."""
        return producer.epoch < EPOCH_MAX and self.issued_in >= loss.last_epoch


class DataLoss(NamedTuple):
    """The coordinator epoch that last began with a possible loss of committed records, and the current one.

    The lost records may have issued higher epochs. Issuing one of them again would make partitions reject the new
    producer, or take its first batches for retries and drop them.
    """

    last_epoch: int = 0
    current_epoch: int = 0


NO_DATA_LOSS = DataLoss()

type Reply = Callable[[ErrorCode, Producer], None]
"""A callback that sends the response to one request. Only InitProducerId and EndTxn use the `Producer` argument."""


@dataclass(frozen=True, slots=True)
class Answer:
    """A queued response, which the broker sends by calling `respond(error, producer)`."""

    respond: Reply
    error: ErrorCode
    producer: Producer = NO_PRODUCER


@dataclass(frozen=True, slots=True)
class Write:
    """A state to append to the log, or None for a tombstone.

    The broker then calls `done` with the error code and the current time.
    """

    value: Stored | None
    done: Callable[[ErrorCode, int], None]


@dataclass(frozen=True, slots=True)
class Wait:
    """A held request. `again` retries it when the current change completes; at `deadline_ms` it is rejected."""

    deadline_ms: int
    respond: Reply
    again: Callable[[int], None]


@dataclass(slots=True)
class Transaction:
    """The coordinator's state for one transactional id. Times are wall clock.

    `stored` is None until the first InitProducerId is persisted, and again once the id has expired.
    """

    transactional_id: str
    stored: Stored | None = None
    answers: list[Answer] = field(default_factory=list)
    writes: list[Write] = field(default_factory=list)
    decided: bool = False  # markers must be written; the broker resets this
    holds_requests: bool = True  # if False, they get CONCURRENT_TRANSACTIONS without a wait, as from Kafka
    honours_loaded_previous: bool = True  # if False, InitProducerId does not survive a failover, as in Kafka
    _loaded_previous: Producer = NO_PRODUCER  # `Stored.previous`, as an earlier coordinator has left it
    _storing: bool = False
    _marked: bool = False  # every partition has its marker
    _retry_ms: int = 0
    _changed_ms: int = 0
    _waiting: list[Wait] = field(default_factory=list)

    @classmethod
    def load(cls, transactional_id: str, stored: Stored) -> Transaction:
        """Restore a transaction from its committed record. If it was already decided, its markers are sent again."""
        transaction = cls(transactional_id, stored, decided=stored.state in ENDING, _changed_ms=stored.changed_ms)
        transaction._loaded_previous = stored.previous
        return transaction

    # --- requests

    def init_producer(
        self,
        asked: Producer,
        timeout_ms: int,
        unused_id: int,
        respond: Reply,
        now_ms: int,
        loss: DataLoss = NO_DATA_LOSS,
        version: int = V1,
    ) -> None:
        """Handle InitProducerId: abort any open transaction, then assign the next producer epoch.

        A producer that is recovering from an error passes its current id and epoch as `asked` (KIP-360). It gets
        `unused_id` if its epochs are used up, or if a data loss may have erased some. If the cluster's
        `transaction.version` is 2, it can repeat the request even after that has aborted its transaction.
        """
        stored = self.stored
        again = partial(self.init_producer, asked, timeout_ms, unused_id, respond, loss=loss, version=version)
        if timeout_ms <= 0:
            self._answer(respond, ErrorCode.INVALID_TRANSACTION_TIMEOUT)
        elif self._is_busy:
            self._wait(again, respond, now_ms)
        elif stored is None:
            self._begin(Stored(Producer(unused_id, 0), timeout_ms, issued_in=loss.current_epoch), respond, now_ms)
        elif asked not in (NO_PRODUCER, stored.producer, stored.previous):
            self._answer(respond, ErrorCode.PRODUCER_FENCED)
        elif asked == self._loaded_previous != NO_PRODUCER and not self.honours_loaded_previous:
            # Kafka keeps the previous epoch only in memory, so its next coordinator takes a retry for a zombie's.
            self._answer(respond, ErrorCode.PRODUCER_FENCED)
        elif stored.state is TxnState.ONGOING:
            fenced = stored.producer.successor
            deadline_ms = now_ms + self._wait_ms
            if asked != NO_PRODUCER and version != V2:
                # The abort fences `asked`, so a retry would fail. This request waits however long the markers take.
                again = partial(self.init_producer, fenced, timeout_ms, unused_id, respond, loss=loss)
                deadline_ms = NEVER_MS

            def aborted(error: ErrorCode) -> None:
                if error is ErrorCode.NONE:
                    self._waiting.append(Wait(deadline_ms, respond, again))
                else:
                    self._answer(respond, error)

            self._decide(False, fenced, now_ms, aborted, asked if version == V2 else NO_PRODUCER, loss)
        elif asked != NO_PRODUCER and asked == stored.previous:
            self._continue(unused_id, respond, now_ms, loss)  # a retry after a lost response, or a timeout
        else:
            producer = stored.producer.successor
            if not stored.can_issue(producer, loss):
                producer = Producer(unused_id, 0)
            self._begin(Stored(producer, timeout_ms, previous=asked, issued_in=loss.current_epoch), respond, now_ms)

    def _begin(self, value: Stored, respond: Reply, now_ms: int) -> None:
        self._store(value, now_ms, lambda error: self._answer(respond, error, value.producer))

    def _continue(self, unused_id: int, respond: Reply, now_ms: int, loss: DataLoss) -> None:
        """Tell the producer that holds `previous` with which id and epoch it continues.

        A data loss after the decision does not change the response. The request may be a delayed duplicate, whose
        producer already uses the stored id.
        """
        stored = self.stored
        assert stored is not None
        if stored.needs_new_id:
            value = stored._replace(producer=Producer(unused_id, 0), issued_in=loss.current_epoch, needs_new_id=False)
            self._begin(value, respond, now_ms)
        else:
            self._answer(respond, ErrorCode.NONE, stored.producer)

    def add_partitions(
        self, producer: Producer, partitions: frozenset[tuple[str, int]], respond: Reply, now_ms: int
    ) -> None:
        """Handle AddPartitionsToTxn. The first partitions that are added start a transaction."""
        stored = self._stored_for(producer, respond)
        if stored is None:
            return
        if self._is_busy:
            self._wait(partial(self.add_partitions, producer, partitions, respond), respond, now_ms)
            return
        if stored.state is not TxnState.ONGOING:
            stored = stored._replace(state=TxnState.ONGOING, partitions=frozenset(), started_ms=now_ms)
        if partitions <= stored.partitions:
            self._answer(respond, ErrorCode.NONE)
            return
        value = stored._replace(partitions=stored.partitions | partitions, previous=NO_PRODUCER)
        self._store(value, now_ms, lambda error: self._answer(respond, error))

    def end(self, producer: Producer, committed: bool, respond: Reply, now_ms: int) -> None:
        """Handle EndTxn in version 1. Respond once the decision is stored, before the markers are written."""
        stored = self._stored_for(producer, respond)
        if stored is None:
            return
        if self._is_busy:
            self._wait(partial(self.end, producer, committed, respond), respond, now_ms)
        elif stored.state is TxnState.ONGOING:
            self._decide(committed, producer, now_ms, lambda error: self._answer(respond, error))
        else:
            # Either a retry after a lost response, or there is no transaction to end.
            ended = stored.state is (TxnState.COMPLETE_COMMIT if committed else TxnState.COMPLETE_ABORT)
            self._answer(respond, ErrorCode.NONE if ended else ErrorCode.INVALID_TXN_STATE)

    def end_and_bump_epoch(
        self,
        producer: Producer,
        committed: bool,
        unused_id: int,
        respond: Reply,
        now_ms: int,
        loss: DataLoss = NO_DATA_LOSS,
    ) -> None:
        """Handle EndTxn in version 2: store the decision with the next epoch, and respond with that epoch.

        A producer may abort without an open transaction, because it cannot know whether a failed write has opened one.
        If the producer needs `unused_id`, the response waits for the markers, which must have the old id.
        """
        stored = self.stored
        again = partial(self.end_and_bump_epoch, producer, committed, unused_id, respond, loss=loss)
        is_repeated = stored is not None and stored.has_ended_for(producer)
        if (not is_repeated and self._stored_for(producer, respond) is None) or stored is None:
            return
        if self._is_busy:
            self._wait(again, respond, now_ms)
        elif is_repeated and committed == (stored.state is TxnState.COMPLETE_COMMIT):
            self._continue(unused_id, respond, now_ms, loss)
        elif is_repeated or (committed and stored.state is not TxnState.ONGOING):
            self._answer(respond, ErrorCode.INVALID_TXN_STATE)
        else:

            def decided(error: ErrorCode) -> None:
                if error is not ErrorCode.NONE or stored.can_issue(producer.successor, loss):
                    self._answer(respond, error, producer.successor)
                else:
                    self._wait(again, respond, now_ms)

            self._decide(committed, producer.successor, now_ms, decided, producer, loss)

    def _stored_for(self, producer: Producer, respond: Reply) -> Stored | None:
        """Return the stored state if `producer` is current. Otherwise queue an error response and return None."""
        stored = self.stored
        if stored is None or stored.producer.id != producer.id:
            self._answer(respond, ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        elif stored.producer.epoch != producer.epoch or producer.epoch == EPOCH_MAX or stored.needs_new_id:
            self._answer(respond, ErrorCode.PRODUCER_FENCED)
        else:
            return stored
        return None

    # --- the end of a transaction

    def _decide(
        self,
        committed: bool,
        producer: Producer,
        now_ms: int,
        done: Callable[[ErrorCode], None],
        previous: Producer = NO_PRODUCER,
        loss: DataLoss = NO_DATA_LOSS,
    ) -> None:
        """Store the decision to commit or abort. A `producer` with a higher epoch fences all but `previous`."""
        assert self.stored is not None

        def stored(error: ErrorCode) -> None:
            self.decided = error is ErrorCode.NONE
            done(error)

        state = TxnState.PREPARE_COMMIT if committed else TxnState.PREPARE_ABORT
        needs_new_id = producer != self.stored.producer and not self.stored.can_issue(producer, loss)
        value = self.stored._replace(producer=producer, state=state, previous=previous, needs_new_id=needs_new_id)
        self._store(value, now_ms, stored)

    def marked(self, now_ms: int) -> None:
        """Complete the transaction, now that every partition has its marker."""
        assert self.stored is not None
        assert self.stored.state in ENDING

        def stored(error: ErrorCode) -> None:
            self._marked = error is not ErrorCode.NONE

        self._marked = True
        state = TxnState.COMPLETE_COMMIT if self.stored.state is TxnState.PREPARE_COMMIT else TxnState.COMPLETE_ABORT
        value = self.stored._replace(state=state, partitions=frozenset(), started_ms=-1)
        self._store(value, now_ms, stored)

    # --- one change at a time

    @property
    def is_unused(self) -> bool:
        """True if nothing is stored or pending for this transactional id, so it can be forgotten."""
        return self.stored is None and not self._storing and not self._waiting

    @property
    def _is_busy(self) -> bool:
        return self._storing or (self.stored is not None and self.stored.state in ENDING)

    def _store(self, value: Stored | None, now_ms: int, done: Callable[[ErrorCode], None]) -> None:
        assert not self._storing
        self._storing = True

        def stored(error: ErrorCode, now_ms: int) -> None:
            self._storing = False
            if error is ErrorCode.NONE:
                self.stored, self._changed_ms = value, now_ms
            else:
                self._retry_ms = now_ms + RETRY_MS
            done(error)
            self._go_on(now_ms)

        self.writes.append(Write(value and value._replace(changed_ms=now_ms), stored))

    @property
    def _wait_ms(self) -> int:
        return WAIT_MS if self.holds_requests else 0

    def _wait(self, again: Callable[[int], None], respond: Reply, now_ms: int) -> None:
        self._waiting.append(Wait(now_ms + self._wait_ms, respond, again))

    def _go_on(self, now_ms: int) -> None:
        """Retry the held requests in order, until one of them starts another change."""
        while self._waiting and not self._is_busy:
            self._waiting.pop(0).again(now_ms)

    def _answer(self, respond: Reply, error: ErrorCode, producer: Producer = NO_PRODUCER) -> None:
        self.answers.append(Answer(respond, error, NO_PRODUCER if error else producer))

    def stand_down(self, error: ErrorCode) -> None:
        """Fail all held requests with `error`, because the coordinator has moved."""
        waiting, self._waiting = self._waiting, []
        self.answers += [Answer(wait.respond, error) for wait in waiting]

    # --- time

    def tick(self, now_ms: int, version: int = V1, loss: DataLoss = NO_DATA_LOSS) -> None:
        """Handle expired deadlines: reject held requests, abort a timed-out transaction, or retry a failed write."""
        late = [wait for wait in self._waiting if wait.deadline_ms <= now_ms]
        self._waiting = [wait for wait in self._waiting if wait.deadline_ms > now_ms]
        self.answers += [Answer(wait.respond, ErrorCode.CONCURRENT_TRANSACTIONS) for wait in late]
        if self._due_ms() <= now_ms and self.stored is not None:
            if self._marked:
                self.marked(now_ms)
            else:
                self.time_out(now_ms, version, loss)

    @property
    def is_open(self) -> bool:
        return self.stored is not None and self.stored.state is TxnState.ONGOING

    @property
    def can_time_out(self) -> bool:
        """True if a transaction is open and no write for it is in flight."""
        return self.is_open and not self._storing

    def time_out(self, now_ms: int, version: int = V1, loss: DataLoss = NO_DATA_LOSS) -> None:
        """Abort the open transaction, as at the end of `transaction.timeout.ms`.

        If the cluster's `transaction.version` is 1, this fences the producer. With 2, it can abort and continue.
        """
        assert self.stored is not None
        producer = self.stored.producer
        previous = producer if version == V2 else NO_PRODUCER
        self._decide(False, producer.successor, now_ms, lambda error: None, previous, loss)

    def is_idle_since(self, time_ms: int) -> bool:
        """Return True if no transaction is in progress, and the id has not been used after `time_ms`."""
        return self.stored is not None and not self.is_open and not self._is_busy and self._changed_ms <= time_ms

    def expire(self, respond: Reply, now_ms: int) -> None:
        """Forget the transactional id, as after `transactional.id.expiration.ms`, unless a transaction is open.

        `respond` then gets INVALID_PRODUCER_ID_MAPPING, as the producer's next request will.
        """
        forgotten = ErrorCode.INVALID_PRODUCER_ID_MAPPING
        if self._is_busy:
            self._waiting.append(Wait(now_ms + WAIT_MS, respond, partial(self.expire, respond)))
        elif self.stored is None:
            self._answer(respond, forgotten)
        elif self.is_open:
            self._answer(respond, ErrorCode.CONCURRENT_TRANSACTIONS)
        else:
            self._store(None, now_ms, lambda error: self._answer(respond, error or forgotten))

    def next_deadline_ms(self) -> int:
        """Return when `tick` must be called next, or `NEVER_MS`."""
        return min([self._due_ms(), *(wait.deadline_ms for wait in self._waiting)])

    def _due_ms(self) -> int:
        """Return when the transaction times out, or when the failed write of its completion is retried."""
        if self._storing or self.stored is None:
            return NEVER_MS
        if self._marked:
            return self._retry_ms
        if self.stored.state is TxnState.ONGOING:
            return max(self._retry_ms, self.stored.started_ms + self.stored.timeout_ms)
        return NEVER_MS


@dataclass(slots=True)
class TransactionStateManager(StoredState):
    """The in-memory transactions of one partition of __transaction_state. Call `load` before using it.

    Kafka counterpart: TransactionStateManager.
    """

    transactions: dict[str, Transaction] = field(default_factory=dict)
    unmarked_commits: dict[str, int] = field(default_factory=dict)
    """The log offset after each decision to commit whose markers are being written, by transactional id."""

    def end_of(self, transactional_id: str) -> int:
        """Return the log offset after the latest record of a transactional id."""
        return self.latest[_FORMAT.encode(_Key(transactional_id=transactional_id))].offset + 1

    def load(self) -> int:
        """Build the transactions from the replayed records. Return the number of unreadable records skipped."""
        unreadable = 0
        for record in self.latest.values():
            try:
                transactional_id, stored = read(record)
            except ProtocolError:
                unreadable += 1
                continue
            assert stored is not None, "a tombstone has removed its key"
            self.transactions[transactional_id] = Transaction.load(transactional_id, stored)
        return unreadable

    def transaction(self, transactional_id: str) -> Transaction:
        """Return the state of a transactional id, creating it if necessary."""
        if transactional_id not in self.transactions:
            self.transactions[transactional_id] = Transaction(transactional_id)
        return self.transactions[transactional_id]


# --- the records of __transaction_state, in the format of Apache Kafka, whose tools can read them


@message
class _Key:
    transactional_id: str


@message
class _Partitions:
    topic: str
    partition_ids: list[Int32]


@message
class _Value:
    producer_id: Int64
    producer_epoch: Int16
    timeout_ms: Int32
    status: Int8
    partitions: list[_Partitions] | None
    changed_ms: Int64
    started_ms: Int64


_FORMAT = RecordFormat(TRANSACTIONS_TOPIC, {0: RecordType(_Key, _Value, 0)})
# A record header that Kafka does not have. Kafka's coordinator forgets the previous epoch on failover, and then fences
# a producer that retries InitProducerId.
_PREVIOUS = "previous.producer"
_PRODUCER = struct.Struct(">qh")
# Two more such headers, for `Stored.issued_in` and `Stored.needs_new_id`.
_ISSUED = "issued.in"
_NEEDS_NEW_ID = "needs.new.id"


def by_topic(partitions: Iterable[tuple[str, int]]) -> dict[str, list[int]]:
    """Group (topic, partition) pairs into sorted partition numbers by topic."""
    topics: dict[str, list[int]] = {}
    for topic, number in sorted(partitions):
        topics.setdefault(topic, []).append(number)
    return topics


def transaction_record(transactional_id: str, stored: Stored | None, now_ms: int = -1) -> Record:
    """Encode a transactional id's state as a record for __transaction_state. None gives a tombstone, dated `now_ms`."""
    key = _FORMAT.encode(_Key(transactional_id=transactional_id))
    if stored is None:
        return Record(None, key, now_ms)
    value = _Value(
        producer_id=stored.producer.id,
        producer_epoch=stored.producer.epoch,
        timeout_ms=stored.timeout_ms,
        status=stored.state,
        partitions=[_Partitions(topic=t, partition_ids=numbers) for t, numbers in by_topic(stored.partitions).items()],
        changed_ms=stored.changed_ms,
        started_ms=stored.started_ms,
    )
    headers = [] if stored.previous == NO_PRODUCER else [(_PREVIOUS, _PRODUCER.pack(*stored.previous))]
    if stored.issued_in:
        headers.append((_ISSUED, stored.issued_in.to_bytes(4)))
    if stored.needs_new_id:
        headers.append((_NEEDS_NEW_ID, b""))
    return Record(_FORMAT.encode(value), key, stored.changed_ms, tuple(headers))


def read(record: Record) -> tuple[str, Stored | None]:
    """Decode a record into the transactional id and its state or None. Raise `ProtocolError` for an unknown format."""
    key, value = _FORMAT.read(record)
    if value is None:
        return key.transactional_id, None
    if value.status not in set(TxnState):
        raise ProtocolError(f"a record of {TRANSACTIONS_TOPIC} without a state that this broker knows")
    headers = dict(record.headers)
    previous = headers.get(_PREVIOUS)
    return key.transactional_id, Stored(
        Producer(value.producer_id, value.producer_epoch),
        value.timeout_ms,
        TxnState(value.status),
        frozenset((topic.topic, number) for topic in value.partitions or () for number in topic.partition_ids),
        value.changed_ms,
        value.started_ms,
        NO_PRODUCER if previous is None else Producer(*_PRODUCER.unpack(previous)),
        int.from_bytes(headers.get(_ISSUED) or b""),
        _NEEDS_NEW_ID in headers,
    )
