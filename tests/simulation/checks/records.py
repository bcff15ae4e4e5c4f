"""The checks of the records at the end of a history: the logs against each other, and against the clients' ledger."""

from collections import Counter, defaultdict
from collections.abc import Iterator

from brokerdemo.kafka import record_batch
from brokerdemo.kafka.record_batch import BatchHeader
from brokerdemo.storage.partition_log import PartitionLog
from tests.simulation.clients.client import Leader
from tests.simulation.clients.ledger import Ledger
from tests.simulation.clients.workload import AUDIT, BILLING, Workload
from tests.simulation.cluster import Cluster
from tests.simulation.parameters import INVOICES, ORDERS, SCRATCH
from tests.simulation.stored_state import StoredPartition

from .recovery import replicas_of

Batches = list[tuple[BatchHeader, bytes]]


def problems_of_records(cluster: Cluster, ledger: Ledger, workload: Workload) -> Iterator[str]:
    """Yield every record that is lost, duplicated, reordered, or visible although its transaction was aborted."""
    for partition in cluster.stored.partitions.values():
        logs = {broker_id: replica.log for broker_id, replica in replicas_of(cluster, partition).items()}
        copies = {broker_id: list(_read(log)) for broker_id, log in logs.items()}
        yield from _compare_replicas(partition, logs, copies)
        batches, where = copies[partition.state.leader], Leader(partition.topic, partition.key[1])
        if partition.topic == SCRATCH:
            yield from _check_recreated(cluster, ledger, batches)
        if partition.topic not in (ORDERS, INVOICES) or cluster.has_lost_records:
            continue
        stored, visible = _values(batches), _visible_values(batches)
        for offset, value in ledger.records[where].items():
            if stored.get(offset) != value:
                yield f"a client saw {value} at offset {offset} of {partition}, which now has {stored.get(offset)}"
        if partition.topic == ORDERS and list(stored.values()) != ledger.sent[where]:
            yield f"{partition} has {list(stored.values())}, but {ledger.sent[where]} were acknowledged"
        if workload.groups.get(AUDIT) == partition.topic and ledger.consumed[where] != visible.keys():
            yield f"the consumers of {partition} differ from its log at {ledger.consumed[where] ^ visible.keys()}"
        if partition.topic == INVOICES and BILLING in workload.groups:
            yield from _check_markers(partition, batches)
            yield from _check_exactly_once(partition, ledger, list(visible.values()))


def _read(log: PartitionLog) -> Iterator[tuple[BatchHeader, bytes]]:
    offset = log.first_offset
    while (found := log.read(offset, 1 << 24, log.log_end_offset)) is not None:
        for header, batch in record_batch.batches(found.read_bytes()):
            yield header, bytes(batch)
            offset = header.last_offset + 1


def _values(batches: Batches) -> dict[int, bytes]:
    data = [batch for header, batch in batches if not header.is_control]
    return {record.offset: record.value for batch in data for record in record_batch.records(batch)}


def _visible_values(batches: Batches) -> dict[int, bytes]:
    """Return the values that a read_committed consumer must get, judged by the markers alone."""
    visible, open_batches = [], defaultdict(list)
    for header, batch in batches:
        if header.is_control:
            ended = open_batches.pop(header.producer_id, [])
            if record_batch.read_marker(batch).committed:
                visible += ended
        elif header.is_transactional:
            open_batches[header.producer_id].append((header, batch))
        else:
            visible.append((header, batch))
    return _values(visible)


def _compare_replicas(
    partition: StoredPartition, logs: dict[int, PartitionLog], copies: dict[int, Batches]
) -> Iterator[str]:
    """Compare the bytes of all replicas, from where none has deleted or compacted anything."""
    start = max(max(log.log_start_offset, log.clean_offset) for log in logs.values())
    tails = {tuple(batch for header, batch in copy if header.base_offset >= start) for copy in copies.values()}
    if len(tails) > 1:
        yield f"the replicas of {partition} differ"


def _check_recreated(cluster: Cluster, ledger: Ledger, batches: Batches) -> Iterator[str]:
    created_s = cluster.stored.tree.nodes[f"/topics/{SCRATCH}"].ctime_ms / 1000
    for offset, value in _values(batches).items():
        if ledger.scratch_acknowledged_s.get(value, created_s) < created_s:
            yield f"the recreated topic {SCRATCH} has a record of the deleted one at offset {offset}"


def _check_markers(partition: StoredPartition, batches: Batches) -> Iterator[str]:
    """Check that a marker separates the transactions of a producer."""
    open_transactions: dict[int, bytes] = {}
    for header, batch in batches:
        if header.is_control:
            open_transactions.pop(header.producer_id, None)
            continue
        name = next(record_batch.records(batch)).value.split()[0]
        if (earlier := open_transactions.setdefault(header.producer_id, name)) != name:
            yield f"{partition} has no marker between the transactions {earlier.decode()} and {name.decode()}"


def _check_exactly_once(partition: StoredPartition, ledger: Ledger, invoices: list[bytes]) -> Iterator[str]:
    """Check that an output partition has one invoice for each order, from the transactions that were committed."""
    transactions = {invoice.split()[0] for invoice in invoices}
    for name, is_committed in ledger.outcomes.items():
        if is_committed and name not in transactions:
            yield f"the committed transaction {name.decode()} is missing from {partition}"
        if not is_committed and name in transactions:
            yield f"the aborted transaction {name.decode()} is visible in {partition}"
    counts = Counter(invoice.split()[1] for invoice in invoices)
    for orders in ledger.sent.values():
        for order in orders:
            if counts[order] != 1:
                yield f"{partition} has {counts[order]} invoices for the order {order.decode()}"
