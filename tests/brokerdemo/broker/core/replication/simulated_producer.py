"""An idempotent producer for the simulated partition, with up to five one-record batches in flight, and the log model.

It behaves like Kafka's clients. After an error or a lost connection it sends nothing new, waits for the outstanding
responses, and then retries in order from the first unacknowledged batch.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from brokerdemo.broker.core.replication.leader_epochs import EpochEnd, LeaderEpochs
from brokerdemo.broker.core.replication.producer_state_manager import ProducerStateManager
from brokerdemo.broker.serving.request_handlers.produce import ERRORS_OF_A_STALE_LOG
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import HEADER_BYTES, BatchHeader, Record, build, read_header

if TYPE_CHECKING:
    from tests.brokerdemo.broker.core.replication.simulation import Node, Simulation

IN_FLIGHT_MAX = 5
PRODUCER = 7


def batch_of(sequence: int) -> bytes:
    return build([Record(b"", timestamp_ms=0)], producer_id=PRODUCER, producer_epoch=0, base_sequence=sequence)


def header_of(sequence: int) -> BatchHeader:
    return read_header(batch_of(sequence))


class Log:
    """A model log: (epoch, value) records, leader epochs and producer state. Values from 0 up are sequence numbers."""

    def __init__(self) -> None:
        self.records: list[tuple[int, int]] = []
        self.epochs = LeaderEpochs()
        self.producers = ProducerStateManager()

    @property
    def end(self) -> int:
        return len(self.records)

    def end_of(self, epoch: int) -> EpochEnd:
        return EpochEnd(*self.epochs.end_offset_for(epoch, self.end))

    def append(self, records: list[tuple[int, int]]) -> None:
        for epoch, value in records:
            self.epochs.assign(epoch, self.end)
            self._note(self.end, value)
            self.records.append((epoch, value))

    def _note(self, offset: int, value: int) -> None:
        if value >= 0:
            self.producers.update(header_of(value)._replace(base_offset=offset))

    def truncate(self, offset: int) -> None:
        del self.records[offset:]
        self.epochs.truncate_to(offset)
        self.producers = ProducerStateManager()
        for at, (_, value) in enumerate(self.records):
            self._note(at, value)


@dataclass(eq=False)
class Reply:
    """A slot for the response to one batch, in its connection's response order."""

    sequence: int
    error: ErrorCode | None = None


@dataclass(eq=False)
class Connection:
    """A producer's connection: unread batches and pending responses. It ends when the broker's process does."""

    node: Node
    process: Any
    unread: deque[Reply] = field(default_factory=deque)
    replies: deque[Reply] = field(default_factory=deque)


class SimulatedProducer:
    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._connection: Connection | None = None
        self._abandoned: list[Connection] = []  # by the producer; the broker may still read what was sent
        self._next = 0  # the sequence number to send next
        self._new = 0  # the first that was never sent
        self._acked: set[int] = set()
        self._again: int | None = None  # the first batch to send again, once nothing is in flight

    # --- the producer

    def send(self) -> None:
        """Send the next batch to the broker that some broker's metadata names as the leader."""
        connection = self._connection
        if connection is None or (self._again is not None and not connection.replies):
            if self._again is not None:
                self._next, self._again = self._again, None
            connection = self._connect()
        if connection is None or self._again is not None or len(connection.replies) >= IN_FLIGHT_MAX:
            return
        while self._next in self._acked:
            self._next += 1
        if self._simulation.healing and self._next == self._new:
            return
        if any(older not in self._acked for older in range(self._next - IN_FLIGHT_MAX + 1)):
            return  # a batch that awaits its retry still counts as in flight
        reply = Reply(self._next)
        connection.unread.append(reply)
        connection.replies.append(reply)
        self._next += 1
        self._new = max(self._new, self._next)

    def _connect(self) -> Connection | None:
        asked = self._simulation.one_acting()
        if asked is None or asked.partition is None or (leader := asked.partition.leader) < 0:
            return None
        node = self._simulation.nodes[leader]
        if self._connection is None or self._connection.node is not node:
            self._close()
            if node.partition is not None:
                self._connection = Connection(node, node.process)
        return self._connection

    def _close(self) -> None:
        if self._connection is not None:
            self._abandoned.append(self._connection)
            self._connection = None

    def disconnect(self) -> None:
        """Abandon the connection, as after a network failure or a request timeout."""
        if self._connection is not None:
            unanswered = [reply.sequence for reply in self._connection.replies]
            if unanswered:
                self._again = min([*unanswered, *([] if self._again is None else [self._again])])
            self._close()

    def read(self) -> None:
        """Process the next response on the connection."""
        connection = self._connection
        if connection is None:
            return
        if connection.process is not connection.node.process:
            self.disconnect()
        elif connection.replies and (error := connection.replies[0].error) is not None:
            sequence = connection.replies.popleft().sequence
            assert error is not ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER or self._simulation.has_lost_records, (
                f"the producer did not cause a gap at {sequence}"
            )
            if error is ErrorCode.NONE:
                self._acked.add(sequence)
            elif self._again is None:
                self._again = sequence

    # --- the broker

    def serve(self) -> None:
        """Let a broker read and handle the next batch of a connection."""
        simulation = self._simulation
        connections = [c for c in (*self._abandoned, self._connection) if c is not None and c.unread]
        if not connections:
            return
        connection = simulation.random.choice(connections)
        node = connection.node
        if connection.process is not node.process:
            connection.unread.clear()
        elif node.acts:
            self._append(node, connection.unread.popleft())

    def _append(self, node: Node, reply: Reply) -> None:
        """Handle a batch as the Produce handler and the replica manager do."""
        partition, batch = node.partition, batch_of(reply.sequence)
        assert partition is not None

        def done(error: ErrorCode) -> None:
            if error is not ErrorCode.NONE:
                node.rejected.note("t", 0, batch[:HEADER_BYTES], error, node.log.producers)
            reply.error = error

        error = partition.produce_error(-1)
        try:
            if error is not ErrorCode.NONE:
                raise KafkaError(error)
            node.rejected.check("t", 0, batch, node.log.producers)
            duplicate = node.log.producers.check(read_header(batch))
        except KafkaError as failure:
            self._simulation.log.append(f"{node.broker_id} rejects {reply.sequence}: {failure.code!r}")
            is_replaced = partition.leader_epoch != self._simulation.state.leader_epoch
            done(
                ErrorCode.NOT_LEADER_OR_FOLLOWER
                if is_replaced and failure.code in ERRORS_OF_A_STALE_LOG
                else failure.code
            )
            return
        if duplicate is None:
            self._simulation.append(node, reply.sequence, done)
        else:
            partition.wait_for(duplicate.last_offset + 1, done)
            self._simulation.after(node)

    # --- between the faults

    def go_on(self) -> None:
        """Deliver all batches and responses in flight."""
        for _ in range(IN_FLIGHT_MAX):
            self.send()
        for _ in range(3 * IN_FLIGHT_MAX):
            self.serve()
        for _ in range(IN_FLIGHT_MAX):
            self.read()

    def check(self, stored: list[int]) -> None:
        """Check the records that the partition holds after healing against those that were sent."""
        assert stored == list(range(len(stored))), f"not once and in order: {stored}"
        assert self._acked <= set(stored), "acknowledged, and not there"
