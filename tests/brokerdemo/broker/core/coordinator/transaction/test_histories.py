"""Random histories of producers, their coordinator and two partitions: a transaction commits everywhere or nowhere.

Coordinators crash with uncommitted decisions, which their successors may or may not find. Markers and records can be
delayed arbitrarily, even those from coordinators and producers that were replaced long ago.
"""

from dataclasses import dataclass, field
from functools import partial
from random import Random

import pytest

from brokerdemo.broker.core.coordinator.transaction import (
    NO_PRODUCER,
    Answer,
    Producer,
    Transaction,
    TxnState,
    Write,
    read,
    transaction_record,
)
from brokerdemo.broker.core.replication.producer_state_manager import ProducerStateManager
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import BatchHeader, Record, TxnMarker
from tests.brokerdemo.histories import seeds

PARTITIONS = (("t", 0), ("t", 1))
TIMEOUT_MS = 1000
SEEDS_PER_TEST = 500
STEPS = 60
TRANSACTIONAL, CONTROL = 1 << 4, 1 << 5


class Partition:
    """A model of a partition's log. `outcomes` records whether each transaction committed in it."""

    def __init__(self) -> None:
        self.producers = ProducerStateManager()
        self.end = 0
        self.outcomes: dict[int, bool] = {}
        self._open: dict[int, list[int]] = {}

    def write(self, producer: Producer, sequence: int, transaction: int) -> None:
        header = self._header(producer, sequence, TRANSACTIONAL)
        if self.producers.check(header) is None:
            self._append(header)
            self._open.setdefault(producer.id, []).append(transaction)

    def mark(self, producer: Producer, marker: TxnMarker) -> None:
        header = self._header(producer, -1, TRANSACTIONAL | CONTROL)
        self.producers.check_marker(header, marker)
        self._append(header, marker)
        for transaction in self._open.pop(producer.id, []):
            assert self.outcomes.setdefault(transaction, marker.committed) == marker.committed

    def _append(self, header: BatchHeader, marker: TxnMarker | None = None) -> None:
        self.producers.update(header, marker)
        self.end += 1

    def _header(self, producer: Producer, sequence: int, attributes: int) -> BatchHeader:
        return BatchHeader(self.end, 49, 0, 2, 0, attributes, 0, 0, 0, producer.id, producer.epoch, sequence, 1)


@dataclass
class Client:
    """One instance of the producer. It has one request in flight, and retries it after a coordinator change."""

    number: int
    producer: Producer = NO_PRODUCER
    transaction: int = 0
    written: set[tuple[str, int]] = field(default_factory=set)
    added: set[tuple[str, int]] = field(default_factory=set)
    sequences: dict[tuple[str, int], int] = field(default_factory=dict)
    unacknowledged: int = 0
    asked: bool = False  # a request is in flight
    decision: bool | None = None  # to commit or to abort, until the coordinator has confirmed it
    lost: bool = False  # records were unacknowledged at an abort, so it needs a new epoch
    fenced: bool = False


class History:
    """One random history.

    `log` is the partition of __transaction_state; its first `committed` records are replicated.
    """

    def __init__(self) -> None:
        self.log: list[Record] = []
        self.committed = 0
        self.writes: list[Write] = []
        self.epoch = 0
        self.now_ms = 0
        self.partitions = {where: Partition() for where in PARTITIONS}
        self.clients: list[Client] = []
        self.messages: list[partial[None]] = []
        self.unmarked: set[tuple[str, int]] = set()
        self.told: dict[int, bool] = {}  # each transaction's outcome as reported to its client
        self.transactions = 0
        self.ids = 0
        self.transaction = Transaction("id")
        self.start_producer()

    # --- the coordinator

    def process_outputs(self) -> None:
        transaction = self.transaction
        while transaction.answers or transaction.writes:
            answers, transaction.answers = transaction.answers, []
            for answer in answers:
                answer.respond(answer)  # type: ignore[operator]
            for write in transaction.writes:
                self.log.append(transaction_record("id", write.value))
                self.writes.append(write)
            transaction.writes = []
        if transaction.decided:
            transaction.decided = False
            stored = transaction.stored
            assert stored is not None
            self.unmarked = set(stored.partitions)
            marker = TxnMarker(stored.state is TxnState.PREPARE_COMMIT, self.epoch)
            self.messages += [partial(self.mark, where, stored.producer, marker) for where in stored.partitions]

    def mark(self, where: tuple[str, int], producer: Producer, marker: TxnMarker) -> None:
        """Deliver a transaction marker to a partition."""
        try:
            self.partitions[where].mark(producer, marker)
        except KafkaError as error:
            if error.code is ErrorCode.TRANSACTION_COORDINATOR_FENCED:
                assert marker.coordinator_epoch < self.epoch
                return
            if error.code is not ErrorCode.INVALID_PRODUCER_EPOCH:
                raise
        if marker.coordinator_epoch == self.epoch:
            self.unmarked.discard(where)
            if not self.unmarked:
                self.transaction.marked(self.now_ms)
                self.process_outputs()

    def replicate(self) -> None:
        """Commit the coordinator's whole log."""
        self.committed = len(self.log)
        writes, self.writes = self.writes, []
        for write in writes:
            write.done(ErrorCode.NONE, self.now_ms)
        self.process_outputs()

    def crash(self, kept: int) -> None:
        """Fail over to a coordinator that has the committed records and `kept` more.

        It serves once all are committed.
        """
        del self.log[self.committed + kept :]
        self.committed = len(self.log)
        self.writes.clear()
        self.unmarked.clear()
        self.epoch += 1
        self.transaction = Transaction.load(*read(self.log[-1])) if self.log else Transaction("id")
        self.process_outputs()
        for client in self.clients:
            client.asked = False

    def pass_time(self, duration_ms: int) -> None:
        self.now_ms += duration_ms
        if self.transaction.next_deadline_ms() <= self.now_ms:
            self.transaction.tick(self.now_ms)
            self.process_outputs()

    # --- producers

    def start_producer(self) -> None:
        """Start a new producer with the same transactional id, without stopping the earlier ones."""
        self.clients.append(Client(len(self.clients)))

    def go_on(self, number: int, where: tuple[str, int], choice: int) -> None:
        client = self.clients[-1 - number % len(self.clients)]  # the latest instance, or the one before it
        if client.asked or client.fenced:
            return
        transaction, producer = self.transaction, client.producer
        if client.decision is not None:
            self.decide(client)
        elif producer == NO_PRODUCER or client.lost:
            self.ids += 1
            client.asked = True
            transaction.init_producer(producer, TIMEOUT_MS, self.ids, partial(self.inited, client), self.now_ms)
        elif where not in client.added and choice < 2:
            client.asked = True
            answered = partial(self.added, client, where)
            transaction.add_partitions(producer, frozenset({where}), answered, self.now_ms)
        elif where in client.added and choice < 2:
            sequence = client.sequences.get(where, 0)
            client.sequences[where] = sequence + 1
            client.unacknowledged += 1
            client.written.add(where)
            self.messages.append(partial(self.write, client, where, producer, sequence, client.transaction))
        elif client.added and (choice == 3 or not client.unacknowledged):
            client.decision = choice == 2
            self.decide(client)
        self.process_outputs()

    def write_at_once(self, number: int, where: tuple[str, int]) -> None:
        """Run all steps of writing a record to a partition, without delaying any of their messages."""
        late = len(self.messages)
        for _ in ("init", "add", "write"):
            self.go_on(number, where, 0)
            self.replicate()
            while len(self.messages) > late:
                self.messages.pop()()
                self.replicate()

    def answered(self, client: Client, answer: Answer) -> bool:
        client.asked = False
        client.fenced |= answer.error in (ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        return answer.error is ErrorCode.NONE

    def inited(self, client: Client, answer: Answer) -> None:
        if self.answered(client, answer):
            client.producer, client.lost = answer.producer, False
            client.sequences.clear()
            self.begin(client)

    def begin(self, client: Client) -> None:
        self.transactions += 1
        client.transaction, client.unacknowledged = self.transactions, 0
        client.added.clear()
        client.written.clear()

    def added(self, client: Client, where: tuple[str, int], answer: Answer) -> None:
        if self.answered(client, answer):
            client.added.add(where)

    def decide(self, client: Client) -> None:
        assert client.decision is not None
        client.asked = True
        self.transaction.end(client.producer, client.decision, partial(self.ended, client), self.now_ms)

    def ended(self, client: Client, answer: Answer) -> None:
        if self.answered(client, answer):
            assert client.decision is not None
            self.told[client.transaction], client.decision = client.decision, None
            client.lost = client.unacknowledged > 0
            self.begin(client)

    def write(
        self, client: Client, where: tuple[str, int], producer: Producer, sequence: int, transaction: int
    ) -> None:
        """Deliver records to a partition.

        Its leader verifies the transaction first, unless it is already open there.
        """
        partition = self.partitions[where]
        known = partition.producers.producers.get(producer.id)
        if known is None or known.epoch != producer.epoch or known.transaction_offset < 0:
            stored = self.transaction.stored
            if stored is None or stored.producer != producer or stored.state is not TxnState.ONGOING:
                return
            if where not in stored.partitions:
                return
        try:
            partition.write(producer, sequence, transaction)
        except KafkaError:
            return
        if client.transaction == transaction:
            client.unacknowledged -= 1

    def deliver(self, age: float) -> None:
        """Deliver one delayed message, possibly from a coordinator or producer that no longer exists."""
        if self.messages:
            self.messages.pop(int(age * len(self.messages)))()

    def step(self, random: Random) -> None:
        """Perform one random action."""
        client, where, choice = random.randrange(2), random.choice(PARTITIONS), random.randrange(4)
        match random.randrange(12):
            case 0:
                self.crash(random.randrange(4))
            case 1:
                self.pass_time(random.choice((10, 600, TIMEOUT_MS)))
            case 2:
                self.start_producer()
            case 3 | 4:
                self.write_at_once(client, where)
            case 5 | 6 | 7:
                self.go_on(client, where, choice)
            case 8 | 9:
                self.replicate()
            case _:
                self.deliver(random.random())

    # --- invariants

    def all_or_nothing(self) -> None:
        outcomes = dict(self.told)
        for partition in self.partitions.values():
            for transaction, committed in partition.outcomes.items():
                assert outcomes.setdefault(transaction, committed) == committed, f"transaction {transaction}"

    def finish(self) -> None:
        """Let every transaction end, and check that none is left open."""
        for client in self.clients:
            client.fenced = True
        for _ in range(10):
            self.replicate()
            while self.messages:
                self.messages.pop(0)()
                self.replicate()
            self.pass_time(TIMEOUT_MS)
        self.all_or_nothing()
        for partition in self.partitions.values():
            assert partition.producers.first_unstable_offset(partition.end) is None, "a transaction hangs"


@pytest.mark.parametrize("first_seed", seeds(SEEDS_PER_TEST)[::SEEDS_PER_TEST])
def test_a_transaction_commits_everywhere_or_nowhere(first_seed: int) -> None:
    for seed in range(first_seed, first_seed + SEEDS_PER_TEST):
        random, history = Random(seed), History()
        try:
            for _ in range(STEPS):
                history.step(random)
                history.all_or_nothing()
            history.finish()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}") from error
