"""Drive the state machine of a transaction without I/O."""

from brokerdemo.broker.core.coordinator.transaction import NO_PRODUCER, Producer, Stored, Transaction
from brokerdemo.kafka.errors import ErrorCode

TIMEOUT_MS = 60_000
P0, P1 = ("t", 0), ("t", 1)


class Coordinator:
    """Drives one `Transaction` without I/O. `answers` holds the response to each request, by name."""

    def __init__(self, transaction: Transaction | None = None) -> None:
        self.transaction = transaction or Transaction("id")
        self.now_ms = 0
        self.answers: dict[str, tuple[ErrorCode, Producer]] = {}
        self.store_error = ErrorCode.NONE
        self._unused_id = 100

    @property
    def stored(self) -> Stored:
        assert self.transaction.stored is not None
        return self.transaction.stored

    def process_outputs(self) -> None:
        transaction = self.transaction
        while transaction.answers or transaction.writes:
            for answer in transaction.answers:
                self.answers[str(answer.respond)] = (answer.error, answer.producer)
            transaction.answers = []
            writes, transaction.writes = transaction.writes, []
            for write in writes:
                write.done(self.store_error, self.now_ms)

    def init(self, name: str = "init", asked: Producer = NO_PRODUCER, timeout_ms: int = TIMEOUT_MS) -> Producer:
        self._unused_id += 1
        self.transaction.init_producer(asked, timeout_ms, self._unused_id, name, self.now_ms)
        self.process_outputs()
        return self.answers.get(name, (ErrorCode.NONE, NO_PRODUCER))[1]

    def add(self, producer: Producer, *partitions: tuple[str, int], name: str = "add") -> ErrorCode | None:
        self.transaction.add_partitions(producer, frozenset(partitions), name, self.now_ms)
        return self._told(name)

    def end(self, producer: Producer, committed: bool, name: str = "end") -> ErrorCode | None:
        self.transaction.end(producer, committed, name, self.now_ms)
        return self._told(name)

    def _told(self, name: str) -> ErrorCode | None:
        """Return the error code of the named request's response, or None if it is still waiting."""
        self.process_outputs()
        return self.answers.pop(name, (None, NO_PRODUCER))[0]

    def mark(self) -> None:
        """Report that every partition of the transaction has its marker."""
        assert self.transaction.decided
        self.transaction.decided = False
        self.transaction.marked(self.now_ms)
        self.process_outputs()

    def pass_ms(self, duration_ms: int) -> None:
        until_ms = self.now_ms + duration_ms
        while (due_ms := self.transaction.next_deadline_ms()) <= until_ms:
            self.now_ms = max(self.now_ms, due_ms)
            self.transaction.tick(self.now_ms)
            self.process_outputs()
        self.now_ms = until_ms
