"""The invariant of planned changes of leader, judged by responses and logs, and not by what a leader reports."""

from collections import defaultdict
from typing import Any, NamedTuple

from brokerdemo.broker.core.replication.partition import Role
from brokerdemo.broker.znodes import NO_LEADER, PartitionState
from brokerdemo.kafka.api.produce import ACKS_LEADER, PRODUCE
from brokerdemo.kafka.server_connection import Request
from tests.simulation.cluster import BrokerProcess, Cluster, Observer
from tests.simulation.stored_state import Key, StoredPartition
from tests.simulation.system.kernel import kernel

from .replication_invariants import LogSummary

HANDOVER = "a leader hands over soon after a write with acks=1"
RECENT_S = 0.1


class Write(NamedTuple):
    """A write that was acknowledged with acks=1. `log` ends with its first record."""

    leader_epoch: int
    log: LogSummary
    acknowledged_s: float


class Takeover(NamedTuple):
    """An election of another leader. `log` is that of the successor if the change was planned, and otherwise None."""

    leader_epoch: int
    log: LogSummary | None


class HandoverInvariants(Observer):
    """Checks that a successor of a registered leader has every record that was acknowledged with acks=1.

    That includes the records that the old leader acknowledges after the election, and those that it has itself got
    in a handover. A failover ends the guarantee for the records before it. With `like_kafka`, there is no guarantee.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._stored = cluster.stored
        self._takeovers: dict[Key, list[Takeover]] = defaultdict(list)
        self._last_writes: dict[Key, Write] = {}
        kernel.situations[HANDOVER] += 0
        self._stored.listeners.append(self._check_txn)

    def responded(self, broker: BrokerProcess, request: Request, response: Any) -> None:
        if request.api is not PRODUCE or request.body.acks != ACKS_LEADER:
            return
        for topic in response.responses:
            for answer in topic.partition_responses:
                replica = broker.broker.replicas.replicas.get((topic.name, answer.index))
                if not answer.error_code and replica is not None and replica.partition.role is Role.LEADER:
                    log = LogSummary.of(replica).up_to(answer.base_offset + 1)
                    self._note_write(replica.key, Write(replica.partition.leader_epoch, log, kernel.now))

    def _note_write(self, key: Key, write: Write) -> None:
        later = [takeover for takeover in self._takeovers[key] if takeover.leader_epoch > write.leader_epoch]
        if later:
            self._check(key, write, later[0])
        else:
            self._last_writes[key] = write

    def _check_txn(self, before: dict[Key, StoredPartition]) -> None:
        for key, partition in self._stored.partitions.items():
            old, new = before[key].state if key in before else None, partition.state
            if old is None or new is None or _registration_of_leader(old) == _registration_of_leader(new):
                continue
            takeover = Takeover(new.leader_epoch, self._log_of_successor(key, old, new))
            self._takeovers[key].append(takeover)
            if takeover.log is None:
                self._last_writes.pop(key, None)
            elif (write := self._last_writes.get(key)) is not None:
                kernel.situations[HANDOVER] += kernel.now - write.acknowledged_s < RECENT_S
                self._check(key, write, takeover)

    def _log_of_successor(self, key: Key, old: PartitionState, new: PartitionState) -> LogSummary | None:
        is_planned = _registration_of_leader(old) in self._stored.broker_epochs.values() and new.leader != NO_LEADER
        if not is_planned or self._cluster.parameters.like_kafka:
            return None
        successor = self._cluster.session_owners[self._stored.sessions[new.broker_epochs[new.leader]]]
        replicas = successor.replicas if successor.is_alive else []
        return next((LogSummary.of(replica) for replica in replicas if replica.key == key), None)

    def _check(self, key: Key, write: Write, takeover: Takeover) -> None:
        if takeover.log is not None and not takeover.log.includes(write.log) and key in self._stored.partitions:
            kernel.fail(
                f"the planned election of {self._stored.partitions[key]} in epoch {takeover.leader_epoch} has lost"
                f" offset {write.log.end - 1}, which was acknowledged with acks=1: the successor has {takeover.log}"
            )


def _registration_of_leader(state: PartitionState) -> int | None:
    return state.broker_epochs.get(state.leader)
