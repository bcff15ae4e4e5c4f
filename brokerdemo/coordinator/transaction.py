"""The state machine of one transactional id: the epochs of its producer, and the transaction that is open or ends.

    Empty --a partition--> Ongoing --the producer, or its timeout--> Prepare... --markers--> Complete... (Commit, Abort)
      ^                       '------------------- a partition -------------------------------'   |
      '--------------------------- a new instance of the producer --------------------------------'

The shell calls a method for each request and for the passing of time, then sends `answers`, appends `writes`, and
writes a marker to every partition of a transaction that is `decided`.

What "all or nothing" rests on:

(1) The decision is one record. No marker is sent before every in-sync replica has it, and a coordinator that finds it
    in its log sends the markers (again).
(2) The next transaction, and the next instance of the producer, begin after all markers are written.
(3) An instance that is replaced, or whose transaction took too long, has an older epoch than the markers. Partitions
    reject what it still sends.

Requests that come while a change is being stored, or markers are being written, wait here. A client that is rejected
would come back only after its own pause. Kafka counterpart: TransactionCoordinator, TransactionMetadata.
"""

import enum
import struct
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from brokerdemo.coordinator.records import RecordFormat, RecordType, StoredState
from brokerdemo.internal_topics import TRANSACTIONS_TOPIC
from brokerdemo.kafka.errors import ErrorCode, ProtocolError
from brokerdemo.kafka.record_batch import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, Record
from brokerdemo.kafka.schema import Int8, Int16, Int32, Int64, message

# Kafka's transaction.max.timeout.ms.
TIMEOUT_MS_MAX = 900_000
# An instance gets at most the epoch before the last one. The last one is for the abort of its transaction.
EPOCH_MAX = 2**15 - 1
# How long a request may wait for the end of the transaction before it.
WAIT_MS = 500
# A change that could not be stored, and that no client asks for again, is tried again after this time.
RETRY_MS = 100
NEVER_MS = 1 << 62


class State(enum.IntEnum):
    """What became of the last transaction. PREPARE_*: it is decided, and some partitions lack their marker."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5

    @property
    def title(self) -> str:
        """The name that administrators see, such as CompleteCommit."""
        return self.name.title().replace("_", "")


ENDING = (State.PREPARE_COMMIT, State.PREPARE_ABORT)


class Producer(NamedTuple):
    """A producer id with an epoch. Of two instances of a producer, the one with the higher epoch may write."""

    id: int = NO_PRODUCER_ID
    epoch: int = NO_PRODUCER_EPOCH

    @property
    def successor(self) -> "Producer":
        """The same id with the next epoch."""
        return Producer(self.id, self.epoch + 1)


NO_PRODUCER = Producer()


class Stored(NamedTuple):
    """What is stored of a transactional id. Times are wall clock; `started_ms` is -1 outside of transactions.

    `previous` is what the producer was before, if it named itself when it asked for `producer`. It may ask again if the
    answer was lost.
    """

    producer: Producer
    timeout_ms: int
    state: State = State.EMPTY
    partitions: frozenset[tuple[str, int]] = frozenset()
    changed_ms: int = -1
    started_ms: int = -1
    previous: Producer = NO_PRODUCER


Reply = Callable[[ErrorCode, Producer], None]
"""Takes the answer to one request. Only InitProducerId gets a producer."""


@dataclass(frozen=True, slots=True)
class Answer:
    """For the request that came with this `respond`."""

    respond: Reply
    error: ErrorCode
    producer: Producer = NO_PRODUCER


@dataclass(frozen=True, slots=True)
class Write:
    """What is to be stored. `done` is to be called with the outcome and the time."""

    value: Stored
    done: Callable[[ErrorCode, int], None]


@dataclass(frozen=True, slots=True)
class Wait:
    """A request that is looked at `again` when the present change is over, or rejected at `deadline_ms`."""

    deadline_ms: int
    respond: Reply
    again: Callable[[int], None]


@dataclass(slots=True)
class Transaction:
    """One transactional id at its coordinator. `stored` is None until its first producer is. Times are wall clock."""

    transactional_id: str
    stored: Stored | None = None
    answers: list[Answer] = field(default_factory=list)
    writes: list[Write] = field(default_factory=list)
    decided: bool = False  # the shell has markers to write, and resets this
    _storing: bool = False
    _marked: bool = False  # every partition has its marker
    _retry_ms: int = 0
    _waiting: list[Wait] = field(default_factory=list)

    @classmethod
    def load(cls, transactional_id: str, stored: Stored) -> "Transaction":
        """As the last coordinator stored it, and every in-sync replica has it."""
        return cls(transactional_id, stored, decided=stored.state in ENDING)

    # --- requests

    def init_producer(self, asked: Producer, timeout_ms: int, unused_id: int, respond: Reply, now_ms: int) -> None:
        """A producer begins, or goes on after an error with a new epoch; then it says what it was (KIP-360).

        The transaction that an earlier instance left open is aborted first.
        """
        stored = self.stored
        if not 0 < timeout_ms <= TIMEOUT_MS_MAX:
            self._answer(respond, ErrorCode.INVALID_TRANSACTION_TIMEOUT)
        elif self._is_busy:
            self._wait(partial(self.init_producer, asked, timeout_ms, unused_id, respond), respond, now_ms)
        elif stored is None:
            self._begin(Stored(Producer(unused_id, 0), timeout_ms), respond, now_ms)
        elif asked not in (NO_PRODUCER, stored.producer, stored.previous):
            self._answer(respond, ErrorCode.PRODUCER_FENCED)
        elif stored.state is State.ONGOING:
            fenced = stored.producer.successor
            asked = NO_PRODUCER if asked == NO_PRODUCER else fenced
            again = partial(self.init_producer, asked, timeout_ms, unused_id, respond)

            def aborted(error: ErrorCode) -> None:
                if error is ErrorCode.NONE:
                    self._wait(again, respond, now_ms)
                else:
                    self._answer(respond, error)

            self._decide(False, fenced, now_ms, aborted)
        elif asked != NO_PRODUCER and asked == stored.previous:
            self._answer(respond, ErrorCode.NONE, stored.producer)  # the last answer was lost
        else:
            producer = stored.producer.successor
            if producer.epoch >= EPOCH_MAX:
                producer = Producer(unused_id, 0)
            self._begin(Stored(producer, timeout_ms, previous=asked), respond, now_ms)

    def _begin(self, value: Stored, respond: Reply, now_ms: int) -> None:
        self._store(value, now_ms, lambda error: self._answer(respond, error, value.producer))

    def add_partitions(
        self, producer: Producer, partitions: frozenset[tuple[str, int]], respond: Reply, now_ms: int
    ) -> None:
        """The producer is about to write to these partitions. The first ones begin a transaction."""
        stored = self._stored_for(producer, respond)
        if stored is None:
            return
        if self._is_busy:
            self._wait(partial(self.add_partitions, producer, partitions, respond), respond, now_ms)
            return
        if stored.state is not State.ONGOING:
            stored = stored._replace(state=State.ONGOING, partitions=frozenset(), started_ms=now_ms)
        if partitions <= stored.partitions:
            self._answer(respond, ErrorCode.NONE)
            return
        value = stored._replace(partitions=stored.partitions | partitions, previous=NO_PRODUCER)
        self._store(value, now_ms, lambda error: self._answer(respond, error))

    def end(self, producer: Producer, committed: bool, respond: Reply, now_ms: int) -> None:
        """The producer decides. It is answered when the decision is stored; the markers follow."""
        stored = self._stored_for(producer, respond)
        if stored is None:
            return
        if self._is_busy:
            self._wait(partial(self.end, producer, committed, respond), respond, now_ms)
        elif stored.state is State.ONGOING:
            self._decide(committed, producer, now_ms, lambda error: self._answer(respond, error))
        else:
            # The answer to the same request was lost, or there is nothing to end.
            ended = stored.state is (State.COMPLETE_COMMIT if committed else State.COMPLETE_ABORT)
            self._answer(respond, ErrorCode.NONE if ended else ErrorCode.INVALID_TXN_STATE)

    def _stored_for(self, producer: Producer, respond: Reply) -> Stored | None:
        """None: the producer was rejected."""
        stored = self.stored
        if stored is None or stored.producer.id != producer.id:
            self._answer(respond, ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        elif stored.producer.epoch != producer.epoch:
            self._answer(respond, ErrorCode.PRODUCER_FENCED)
        else:
            return stored
        return None

    # --- the end of a transaction

    def _decide(self, committed: bool, producer: Producer, now_ms: int, done: Callable[[ErrorCode], None]) -> None:
        """Store how the open transaction ends. A higher epoch than its producer has fences that producer."""
        assert self.stored is not None

        def stored(error: ErrorCode) -> None:
            self.decided = error is ErrorCode.NONE
            done(error)

        state = State.PREPARE_COMMIT if committed else State.PREPARE_ABORT
        self._store(self.stored._replace(producer=producer, state=state), now_ms, stored)

    def marked(self, now_ms: int) -> None:
        """Every partition of the transaction has its marker."""
        assert self.stored is not None
        assert self.stored.state in ENDING

        def stored(error: ErrorCode) -> None:
            self._marked = error is not ErrorCode.NONE

        self._marked = True
        state = State.COMPLETE_COMMIT if self.stored.state is State.PREPARE_COMMIT else State.COMPLETE_ABORT
        value = self.stored._replace(state=state, partitions=frozenset(), started_ms=-1)
        self._store(value, now_ms, stored)

    # --- one change at a time

    @property
    def is_unused(self) -> bool:
        """Whether nothing is known of it: the only requests were rejected."""
        return self.stored is None and not self._storing and not self._waiting

    @property
    def _is_busy(self) -> bool:
        return self._storing or (self.stored is not None and self.stored.state in ENDING)

    def _store(self, value: Stored, now_ms: int, done: Callable[[ErrorCode], None]) -> None:
        assert not self._storing
        self._storing = True

        def stored(error: ErrorCode, now_ms: int) -> None:
            self._storing = False
            if error is ErrorCode.NONE:
                self.stored = value
            else:
                self._retry_ms = now_ms + RETRY_MS
            done(error)
            self._go_on(now_ms)

        self.writes.append(Write(value._replace(changed_ms=now_ms), stored))

    def _wait(self, again: Callable[[int], None], respond: Reply, now_ms: int) -> None:
        self._waiting.append(Wait(now_ms + WAIT_MS, respond, again))

    def _go_on(self, now_ms: int) -> None:
        """Serve the requests that wait, in their order."""
        while self._waiting and not self._is_busy:
            self._waiting.pop(0).again(now_ms)

    def _answer(self, respond: Reply, error: ErrorCode, producer: Producer = NO_PRODUCER) -> None:
        self.answers.append(Answer(respond, error, NO_PRODUCER if error else producer))

    def stand_down(self, error: ErrorCode) -> None:
        """Another broker coordinates the transactional id from now on."""
        waiting, self._waiting = self._waiting, []
        self.answers += [Answer(wait.respond, error) for wait in waiting]

    # --- time

    def tick(self, now_ms: int) -> None:
        """Time passes: a transaction takes too long, or a request has waited for long enough."""
        late = [wait for wait in self._waiting if wait.deadline_ms <= now_ms]
        self._waiting = [wait for wait in self._waiting if wait.deadline_ms > now_ms]
        self.answers += [Answer(wait.respond, ErrorCode.CONCURRENT_TRANSACTIONS) for wait in late]
        if self._due_ms() <= now_ms and self.stored is not None:
            if self._marked:
                self.marked(now_ms)
            else:
                self.time_out(now_ms)

    @property
    def can_time_out(self) -> bool:
        """True if a transaction is open and no change of it is being stored."""
        return not self._storing and self.stored is not None and self.stored.state is State.ONGOING

    def time_out(self, now_ms: int) -> None:
        """Abort the open transaction and fence its producer, as at the end of `transaction.timeout.ms`."""
        assert self.stored is not None
        self._decide(False, self.stored.producer.successor, now_ms, lambda error: None)

    def next_deadline_ms(self) -> int:
        """When `tick` has something to do, if nothing else happens before."""
        return min([self._due_ms(), *(wait.deadline_ms for wait in self._waiting)])

    def _due_ms(self) -> int:
        """When this coordinator itself has to end the transaction, or to store that it has ended."""
        if self._storing or self.stored is None:
            return NEVER_MS
        if self._marked:
            return self._retry_ms
        if self.stored.state is State.ONGOING:
            return max(self._retry_ms, self.stored.started_ms + self.stored.timeout_ms)
        return NEVER_MS


@dataclass(slots=True)
class TransactionStateManager(StoredState):
    """The transactions of one partition of __transaction_state, as its leader holds them in memory, after `load`.

    Kafka counterpart: TransactionStateManager.
    """

    transactions: dict[str, Transaction] = field(default_factory=dict)

    def load(self) -> int:
        """Take over what the log says. Returns how many records could not be read; they are left alone."""
        unreadable = 0
        for record in self.latest.values():
            try:
                transactional_id, stored = read(record)
            except ProtocolError:
                unreadable += 1
                continue
            self.transactions[transactional_id] = Transaction.load(transactional_id, stored)
        return unreadable

    def transaction(self, transactional_id: str) -> Transaction:
        """The one of this id, or a new one."""
        return self.transactions.get(transactional_id) or self.transactions.setdefault(
            transactional_id, Transaction(transactional_id)
        )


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
# A record header that Kafka does not have. Kafka's coordinator forgets this when it fails over, and then fences a
# producer that asks again.
_PREVIOUS = "previous.producer"
_PRODUCER = struct.Struct(">qh")


def by_topic(partitions: Iterable[tuple[str, int]]) -> dict[str, list[int]]:
    """The numbers of the partitions of each topic."""
    topics: dict[str, list[int]] = {}
    for topic, number in sorted(partitions):
        topics.setdefault(topic, []).append(number)
    return topics


def transaction_record(transactional_id: str, stored: Stored) -> Record:
    """The record that replaces what was stored of the transactional id."""
    value = _Value(
        producer_id=stored.producer.id,
        producer_epoch=stored.producer.epoch,
        timeout_ms=stored.timeout_ms,
        status=stored.state,
        partitions=[_Partitions(topic=t, partition_ids=numbers) for t, numbers in by_topic(stored.partitions).items()],
        changed_ms=stored.changed_ms,
        started_ms=stored.started_ms,
    )
    headers = () if stored.previous == NO_PRODUCER else ((_PREVIOUS, _PRODUCER.pack(*stored.previous)),)
    key = _FORMAT.encode(_Key(transactional_id=transactional_id))
    return Record(_FORMAT.encode(value), key, stored.changed_ms, headers)


def read(record: Record) -> tuple[str, Stored]:
    """(transactional id, what is stored of it). Raises `ProtocolError` for what this module does not write."""
    key, value = _FORMAT.read(record)
    if value is None or value.status not in set(State):
        raise ProtocolError(f"a record of {TRANSACTIONS_TOPIC} without a state that this broker knows")
    previous = dict(record.headers).get(_PREVIOUS)
    return key.transactional_id, Stored(
        Producer(value.producer_id, value.producer_epoch),
        value.timeout_ms,
        State(value.status),
        frozenset((topic.topic, number) for topic in value.partitions or () for number in topic.partition_ids),
        value.changed_ms,
        value.started_ms,
        NO_PRODUCER if previous is None else Producer(*_PRODUCER.unpack(previous)),
    )
