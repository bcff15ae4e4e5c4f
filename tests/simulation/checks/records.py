"""The checks at the end of a history: the replicas, and what the clients were told, against the committed records."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import pairwise

from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.kafka.record_batch import Record
from tests.simulation.clients.client import Client, Leader
from tests.simulation.clients.ledger import Ledger, transaction_of
from tests.simulation.clients.reading import read_everything
from tests.simulation.clients.workload import AUDIT, BILLING, Workload
from tests.simulation.cluster import Cluster
from tests.simulation.parameters import INVOICES, ORDERS, SCRATCH
from tests.simulation.system.kernel import kernel

from .committed_log import CommittedLog, name_of, outcomes_of, read_log
from .recovery import replicas_of
from .storage_invariants import problems_of_replica


async def check_records(cluster: Cluster, ledger: Ledger, workload: Workload) -> None:
    """Fail the history for a record that is lost, duplicated, reordered, or visible although it was aborted."""
    client, readable = Client(cluster, "history"), {}
    for partition in cluster.stored.partitions.values():
        model, where = ledger.logs[partition.key], Leader(partition.topic, partition.key[1])
        replicas = replicas_of(cluster, partition)
        for broker_id, replica in replicas.items():
            for problem in problems_of_replica(replica, model):
                kernel.fail(f"broker {broker_id} {problem}")
        for problem in _check_same_keys(model, {broker_id: replica.log for broker_id, replica in replicas.items()}):
            kernel.fail(problem)
        # `ResponseInvariants` checks each response of these reads.
        readable[where] = await read_everything(client, where, model.end) if model.end else []
    for problem in _problems_of_clients(cluster, ledger, workload, readable):
        kernel.fail(problem)


def _check_same_keys(model: CommittedLog, logs: dict[int, PartitionLog]) -> Iterator[str]:
    """Check that each key has the same value on all replicas, although they compact independently."""
    start, outcomes = max(log.log_start_offset for log in logs.values()), outcomes_of(model.batches)
    values = {}
    for broker_id, log in logs.items():
        visible = (batch for batch in read_log(log, start, model.end) if outcomes.get(batch.header.base_offset))
        latest = {record.key: record for batch in visible for record in batch.records if record.offset >= start}
        values[broker_id] = {key: record.offset for key, record in latest.items() if record.value is not None}
    for one, other in pairwise(values):
        if values[one] != values[other]:
            yield f"the keys of {model} are at {values[one]} on broker {one}, but at {values[other]} on broker {other}"


def _problems_of_clients(
    cluster: Cluster, ledger: Ledger, workload: Workload, readable: dict[Leader, list[Record]]
) -> Iterator[str]:
    for where, records in readable.items():
        model = ledger.log_of(where)
        yield from _check_unreplicated_writes(model, ledger)
        if where.topic == SCRATCH:
            yield from _check_recreated(cluster, model, ledger)
        if where.topic in (ORDERS, INVOICES):
            yield from _check_order(model, ledger.sent[where])
            yield from _check_transactions(model, ledger)
        # After a loss, a consumer's position may be beyond new records.
        reused_end = max((batch.end for batch in model.lost), default=0)
        # Consumers rightly skip deleted records, even if a power cut makes them readable again later.
        first = max(reused_end, model.deleted)
        # Replicas compact independently, so this leader may have a record that an earlier one had rightly removed.
        required = [record for record in records if record.offset >= first and record.offset not in model.compacted]
        names = map(name_of, required)
        if workload.groups.get(AUDIT) == where.topic and (missed := set(names) - ledger.consumed[where]):
            yield f"the consumers of {model} have missed {sorted(missed)}"
        if where.topic == ORDERS and BILLING in workload.groups:
            for number in range(cluster.parameters.partitions[INVOICES]):
                yield from _check_exactly_once(ledger.log_of(Leader(INVOICES, number)), ledger, required)


def _check_order(model: CommittedLog, sent: list[bytes]) -> Iterator[str]:
    """Check that the records of the idempotent producer are stored once and in order, as far as they are not deleted.

    A replica that never had a batch cannot recognize its retry, so a record may be stored again after its deletion.
    """
    ranks = {name: rank for rank, name in enumerate(sent)}
    stored = [name for record in model.records(model.deletable) if (name := name_of(record)) in ranks]
    if stored != sorted(set(stored), key=ranks.get):
        yield f"{model} has {stored}, but {sent} were sent"


def _check_unreplicated_writes(model: CommittedLog, ledger: Ledger) -> Iterator[str]:
    """Check that a record with acks=1 was lost only with the end of the leader epoch in which it was written."""
    for record in ledger.unreplicated[model]:
        for batch in model.between(record.offset, record.offset + 1):
            if batch.header.partition_leader_epoch == record.leader_epoch and record[:2] not in model.names:
                yield f"{record} was acknowledged, but {model} has {batch}"


def _check_recreated(cluster: Cluster, model: CommittedLog, ledger: Ledger) -> Iterator[str]:
    created_s = cluster.stored.tree.nodes[f"/topics/{SCRATCH}"].ctime_ms / 1000
    for record in model.records():
        if ledger.acknowledged_s.get(name_of(record), created_s) < created_s:
            yield f"the recreated topic {SCRATCH} has a record of the deleted one at offset {record.offset}"


def _check_transactions(model: CommittedLog, ledger: Ledger) -> Iterator[str]:
    """Check that each transaction has the outcome that its producer was told, and the same one in every partition."""
    outcomes = outcomes_of(model.batches)
    for batch in model.batches:
        if batch.header.is_transactional and batch.records:
            transaction = ledger.transactions[transaction_of(batch.records[0])]
            if transaction.is_excused:
                continue
            is_committed = bool(outcomes[batch.header.base_offset])
            if transaction.is_committed is None:
                transaction.is_committed = is_committed and transaction.may_commit
            if transaction.is_committed != is_committed:
                yield f"{transaction} has the opposite outcome at offset {batch.header.base_offset} of {model}"


def _check_exactly_once(invoices: CommittedLog, ledger: Ledger, orders: list[Record]) -> Iterator[str]:
    """Check that an output partition has no second invoice for any order, and one for each of `orders`."""
    counts = Counter(name_of(record).partition(b" ")[2] for record in invoices.visible_records())
    attempts = defaultdict(list)
    for transaction in ledger.transactions.values():
        for order in transaction.orders:
            attempts[order].append(transaction)
    lost = {name_of(record).partition(b" ")[2] for batch in invoices.lost for record in batch.records}
    required = {b"%s@%d" % (name_of(order), order.offset) for order in orders}
    for order in sorted(required | attempts.keys()):
        is_wrong = counts[order] > 1 or (not counts[order] and order in required and order not in lost)
        if is_wrong and not any(transaction.is_excused for transaction in attempts[order]):
            yield f"{invoices} has {counts[order]} invoices for the order {order.decode()}"
