"""Checks that a transaction coordinator completes a transaction only after its markers are committed."""

from brokerdemo.broker.coordinator.transaction_coordinator_service import TransactionCoordinatorService
from brokerdemo.broker.core.coordinator.transaction import Stored, Transaction
from brokerdemo.kafka.transaction_versions import V2
from tests.simulation.cluster import Cluster, Observer
from tests.simulation.hooks import before_each_call
from tests.simulation.stored_state import Key
from tests.simulation.system.kernel import kernel

from .committed_log import Batch
from .replication_invariants import ReplicationInvariants


class MarkerInvariants(Observer):
    """Finds a missing marker at once. Later, the marker of the producer's next transaction would hide it."""

    def __init__(self, cluster: Cluster, replication: ReplicationInvariants) -> None:
        self._stored = cluster.stored
        self._logs = replication.logs
        self._last_batches: dict[Stored, dict[Key, Batch]] = {}
        """For each decision, the last committed batch of its transaction in each partition that needs a marker."""
        before_each_call(TransactionCoordinatorService, "_mark", self._note_decision)
        before_each_call(Transaction, "marked", self._check_markers)

    def _note_decision(self, _service: object, _shard: object, transaction: Transaction) -> None:
        decision = transaction.stored
        last_batches = self._last_batches[decision] = {}
        # A marker of version 2 has the next epoch. Records with that epoch belong to a later transaction, which can
        # precede the decision if the coordinator has lost the end of its log.
        epoch = decision.producer.epoch - (decision.marker_version == V2)
        for key, model in self._logs.items():
            if (model.topic, model.number) in decision.partitions:
                batches = (each for each in reversed(model.batches) if each.header.producer_id == decision.producer.id)
                last = next(batches, None)
                if last is not None and last.records and last.header.producer_epoch <= epoch:
                    last_batches[key] = last

    def _check_markers(self, transaction: Transaction, _now_ms: int) -> None:
        decision = transaction.stored
        for key, last in self._last_batches.pop(decision, {}).items():
            model = self._logs[key]
            later = (each.header for each in (*model.between(last.end, model.end), *model.lost) if each.end > last.end)
            has_marker = any(header.is_control and header.producer_id == decision.producer.id for header in later)
            if not has_marker and key in self._stored.partitions and last not in model.lost:
                kernel.fail(f"{kernel.current.name} completes {decision}, but {model} has no committed marker")
