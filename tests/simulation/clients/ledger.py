"""What the clients were told, and which of it a loss of records has excused."""

import math
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from brokerdemo.broker.core.coordinator import transaction as transaction_log
from brokerdemo.broker.core.coordinator.group import records as offsets_log
from brokerdemo.broker.timers import wall_ms
from brokerdemo.common.internal_topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC
from brokerdemo.kafka.record_batch import Record
from tests.simulation.checks.committed_log import Batch, CommittedLog, name_of
from tests.simulation.checks.replication_invariants import ReplicationInvariants
from tests.simulation.cluster import Cluster
from tests.simulation.hooks import before_each_call
from tests.simulation.system.kernel import kernel

from .client import Leader


@dataclass(eq=False)
class Transaction:
    """A transaction that a client has begun. It `may_commit` once the client has asked for that.

    `is_committed` is None unless the client was told.

    It `is_excused` once one of its markers, its offset or its coordinator's records have lost their last copy. It may
    then have any outcome in each partition.
    """

    name: bytes
    transactional_id: str
    orders: list[bytes]
    begun_ms: int
    may_commit: bool = False
    is_committed: bool | None = None
    is_excused: bool = False


@dataclass(eq=False)
class Commit:
    """An offset commit that was sent. Until it is acknowledged, and after its loss, it may or may not be in effect."""

    offset: int
    sent_s: float
    acknowledged_s: float = math.inf
    transaction: Transaction | None = None
    is_lost: bool = False

    @property
    def is_possible(self) -> bool:
        return self.transaction is None or self.transaction.may_commit or self.transaction.is_excused

    @property
    def certain_since_s(self) -> float:
        return math.inf if self.is_lost or (self.transaction and self.transaction.is_excused) else self.acknowledged_s


class UnreplicatedWrite(NamedTuple):
    """A record that was acknowledged with acks=1."""

    offset: int
    name: bytes
    leader_epoch: int


def transaction_of(record: Record) -> bytes:
    return name_of(record).partition(b" ")[0]


class Ledger:
    """The observations of all clients. Each is checked against the committed records as it is entered.

    Attributes:
        is_writing: False once the producers are to send no new records.
        is_degraded: True while a lasting fault may make every request slow.
        logs: The committed records of each partition.
        sent: The names of the records that the idempotent producer has sent to each partition, in order.
        acknowledged_s: When each record was acknowledged, by name.
        unreplicated: The writes with acks=1 to each partition.
        consumed: The names of the records that the group `audit` has received.
        transactions: All transactions, by name.
        commits: The offset commits of each group and partition.
        positions: The highest offset that a member knows to have been committed, for each group and partition.
        lost_coordinator_records_s: When records of each transactional id were last lost.
        expired_s: When each transactional id last expired.
    """

    def __init__(self, cluster: Cluster, replication: ReplicationInvariants) -> None:
        self.is_writing = True
        self.is_degraded = False
        self.logs = replication.logs
        self.sent: dict[Leader, list[bytes]] = defaultdict(list)
        self.acknowledged_s: dict[bytes, float] = {}
        self.unreplicated: dict[CommittedLog, list[UnreplicatedWrite]] = defaultdict(list)
        self.consumed: dict[Leader, set[bytes]] = defaultdict(set)
        self.transactions: dict[bytes, Transaction] = {}
        self.commits: dict[tuple[str, Leader], list[Commit]] = defaultdict(lambda: [Commit(-1, 0.0, 0.0)])
        self.positions: dict[tuple[str, Leader], int] = defaultdict(int)
        self.lost_coordinator_records_s: dict[str, float] = defaultdict(float)
        self.expired_s: dict[str, float] = defaultdict(float)
        self._cluster = cluster
        before_each_call(transaction_log.Transaction, "expire", self._note_expiry)
        replication.loss_listeners.append(self._excuse)

    def _note_expiry(self, transaction: transaction_log.Transaction, _respond: object, _now_ms: int) -> None:
        self.expired_s[transaction.transactional_id] = kernel.now

    def log_of(self, where: Leader) -> CommittedLog:
        return self.logs[self._cluster.stored.key_of(*where)]

    def logs_named(self, where: Leader) -> list[CommittedLog]:
        """Return the logs of a partition in all topics that have had its topic's name."""
        return [log for log in self.logs.values() if (log.topic, log.number) == where]

    # --- records

    def acknowledged(self, client: str, where: Leader, offset: int, names: list[bytes]) -> None:
        """Enter a batch that was acknowledged with acks=all."""
        self.acknowledged_s |= dict.fromkeys(names, kernel.now)
        if not any(log.names.issuperset(enumerate(names, offset)) for log in self.logs_named(where)):
            kernel.fail(f"{client} was told that {names} are at offset {offset} of {where}, but they are not committed")

    def may_be_out_of_order(self, where: Leader, producer_id: int, names: list[bytes]) -> bool:
        """Return True if a leader may have no trace of a batch that precedes this one, or of this batch itself."""
        log = self.log_of(where)
        is_deleted = any(name == names[0] and offset < log.deletable for offset, name in log.names)
        return is_deleted or any(batch.header.producer_id == producer_id for batch in log.lost)

    def has_deleted_batches_of(self, where: Leader, producer_id: int, producer_epoch: int) -> bool:
        """Return True if a producer epoch has batches in a partition, and a replica has deleted all of them."""
        log, producer = self.log_of(where), (producer_id, producer_epoch)
        ends = [
            batch.end for batch in log.batches if (batch.header.producer_id, batch.header.producer_epoch) == producer
        ]
        return bool(ends) and ends[-1] <= log.deleted

    def begin_transaction(self, transactional_id: str, orders: list[bytes]) -> Transaction:
        transaction = Transaction(b"t%d" % len(self.transactions), transactional_id, orders, wall_ms())
        self.transactions[transaction.name] = transaction
        return transaction

    # --- offsets

    def begin_commit(
        self, group: str, where: Leader, offset: int, transaction: Transaction | None = None
    ) -> Callable[[], None]:
        """Enter a commit that is about to be sent. Return the function to call when it is acknowledged."""
        commit = Commit(offset, kernel.now, transaction=transaction)
        self.commits[group, where].append(commit)

        def acknowledge() -> None:
            commit.acknowledged_s = kernel.now
            self.positions[group, where] = max(self.positions[group, where], offset)

        return acknowledge

    def fetched_offset(self, group: str, where: Leader, offset: int, asked_s: float) -> None:
        """Check that a fetched offset is from a commit that no other had superseded when the fetch was sent."""
        self.positions[group, where] = max(self.positions[group, where], offset)
        commits = self.commits[group, where]
        latest = max((each for each in commits if each.certain_since_s <= asked_s), key=lambda each: each.sent_s)
        possible = (each for each in commits if each.is_possible and each.certain_since_s >= latest.sent_s)
        if not any(each.offset == offset for each in possible):
            name = f"{where.topic}/{where.partition}"
            kernel.fail(f"group {group} has the offset {offset} for {name}, although it has committed {latest.offset}")

    # --- losses

    def _excuse(self, log: CommittedLog, lost: list[Batch]) -> None:
        if log.topic == TRANSACTIONS_TOPIC:
            self._excuse_coordinator_records([record for batch in lost for record in batch.records])
            return
        if log.topic == OFFSETS_TOPIC:
            self._excuse_offsets(log, lost)
        unmarked = defaultdict(list)  # by producer id
        for batch in (*log.batches, *lost):
            if batch.commits is None and batch.header.is_transactional:
                unmarked[batch.header.producer_id] += batch.records
            elif batch.commits is not None:
                for record in unmarked.pop(batch.header.producer_id, ()):
                    if batch in lost:
                        self._transaction_in(log, record).is_excused = True

    def _transaction_in(self, log: CommittedLog, record: Record) -> Transaction:
        is_offset = log.topic == OFFSETS_TOPIC
        return self.transactions[offsets_log.read(record)[1].metadata.encode() if is_offset else transaction_of(record)]

    def _excuse_coordinator_records(self, records: list[Record]) -> None:
        """Excuse the transactions of an id, from the one during which its first lost record was written."""
        for record in records:
            transactional_id, _ = transaction_log.read(record)
            self.lost_coordinator_records_s[transactional_id] = kernel.now
            for transaction in reversed(self.transactions.values()):
                if transaction.transactional_id == transactional_id:
                    transaction.is_excused = True
                    if transaction.begun_ms < record.timestamp_ms:
                        break

    def _excuse_offsets(self, log: CommittedLog, lost: list[Batch]) -> None:
        surviving = {(record.key, record.value) for record in log.visible_records(log.deletable)}
        for record in (record for batch in lost for record in batch.records):
            key, value = offsets_log.read(record)
            if isinstance(value, offsets_log.OffsetValue) and (record.key, record.value) not in surviving:
                for commit in self.commits[key.group, Leader(key.topic, key.partition)]:
                    commit.is_lost |= commit.offset == value.offset
                if value.metadata:
                    self._transaction_in(log, record).is_excused = True
