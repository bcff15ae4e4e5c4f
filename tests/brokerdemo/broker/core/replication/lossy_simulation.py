"""The simulated partition, extended with disk losses and power cuts on any number of brokers at any moment.

It checks the guarantee of `controller/log_recovery.py`: a committed record survives as long as it exists on one replica
that had it as an ISR member. `promised` counts these records for each replica. When a fault destroys the last such
copy, that record is no longer expected, but all earlier ones are.
"""

from dataclasses import dataclass

from brokerdemo.broker.core.replication.partition import Role
from tests.brokerdemo.broker.core.replication.simulation import BROKERS, Node, Simulation


@dataclass
class LossySimulation(Simulation):
    def __post_init__(self) -> None:
        self.promised = dict.fromkeys(BROKERS, 0)
        self.recoveries = 0  # elections that compared logs
        super().__post_init__()

    def a_fault(self) -> None:
        fault = self.random.random()
        if fault < 0.6:
            super().a_fault()
            return
        running = [node for node in self.nodes.values() if node.partition is not None]
        in_sync = [node for node in running if node.broker_id in self.state.isr]
        victims = self.random.choice((running, in_sync, in_sync))
        for node in self.random.sample(victims, self.random.randint(0, len(victims))):
            self.crash(node)
            if fault < 0.9:
                self.lose(node, self.random.choice((0, self.random.randint(0, node.log.end), node.log.end)))
            if self.random.random() < 0.5:
                self.live.pop(node.broker_id, None)
            if self.random.random() < 0.6:
                self.start(node)

    def lose(self, node: Node, end: int) -> None:
        """Truncate a broker's log to `end`, as a lost disk or a power cut does.

        The broker cannot tell how much it lost.
        """
        self.log.append(f"{node.broker_id} keeps {end} of {node.log.end} records")
        node.log.truncate(end)
        node.intact_since = None
        self.promised[node.broker_id] = min(self.promised[node.broker_id], end)
        self.forget_unpromised()

    def forget_unpromised(self) -> None:
        kept = max(self.promised[broker] for broker in self.assignment.replicas)
        if kept < len(self.committed):
            self.log.append(f"the committed records from {kept} on are lost")
            self.has_lost_records = True
            del self.committed[kept:]
            self.acked = {offset: record for offset, record in self.acked.items() if offset < kept}

    def note_promises(self) -> None:
        for broker in self.state.isr:
            records, known = self.nodes[broker].log.records, self.promised[broker]
            while known < min(len(records), len(self.committed)) and records[known] == self.committed[known]:
                known += 1
            self.promised[broker] = known

    def check_committed(self, node: Node) -> None:
        super().check_committed(node)
        self.note_promises()
        self.forget_unpromised()  # a leader may learn late that a follower had a record, which it has lost since
        partition = node.partition
        assert partition is not None
        if partition.role is Role.LEADER and partition.leader_epoch == self.state.leader_epoch:
            assert node.log.records[: len(self.committed)] == self.committed, f"{node.broker_id} leads without records"

    def control(self) -> None:
        was_recovering = self.state.log_ends is not None
        super().control()
        self.recoveries += was_recovering and self.state.log_ends is None
        self.note_promises()

    def remove(self, node: Node) -> None:
        self.promised[node.broker_id] = 0
        super().remove(node)
