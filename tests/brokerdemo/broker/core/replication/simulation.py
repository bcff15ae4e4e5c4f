"""A simulated partition on five brokers, with random crashes, pauses, reassignments, and lost or delayed messages.

The brokers are real `Partition` state machines over in-memory logs, and the controller is the real election rule over a
model of the znodes. `Simulation(seed).run()` raises AssertionError as soon as one of these invariants is broken:

- A record that was acknowledged with acks=all is committed at its offset.
- A successor that is elected in a handover has every record that its leader has acknowledged with acks=1.
- A record that any replica ever considered committed stays committed on all of them.
- A leader epoch has one leader, and a follower never truncates below its own high watermark.
- An ISR never includes a broker that is not a replica.
- An idempotent producer with five batches in flight never gets a sequence error (`simulated_producer.py`).
- After healing, the replicas are identical, the ISR is full, and the producer's records are there once and in order.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field

from brokerdemo.broker.core.controller import replica_moves
from brokerdemo.broker.core.controller.elections import first_state, next_state
from brokerdemo.broker.core.replication.leader_epochs import EpochEnd, diverging, truncation_offset
from brokerdemo.broker.core.replication.partition import NOT_ASSIGNED, IsrChange, Partition, ReplicationSettings, Role
from brokerdemo.broker.core.replication.producer_state_manager import RejectedBatches
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment
from brokerdemo.kafka.api.produce import ACKS_ALL, ACKS_LEADER
from brokerdemo.kafka.errors import ErrorCode
from tests.brokerdemo.broker.core.replication.simulated_producer import Log, SimulatedProducer

BROKERS = (1, 2, 3, 4, 5)
BATCH_RECORDS = 3  # a follower gets at most this many at once, so that it can lag


@dataclass
class Node:
    """A simulated broker: its disk contents and, while it runs, its process state."""

    broker_id: int
    log: Log = field(default_factory=Log)
    checkpoint: int = 0
    partition: Partition | None = None
    assignment: ReplicaAssignment = NOT_ASSIGNED  # as read, with its version
    assignment_version: int = -1
    rejected: RejectedBatches = field(default_factory=lambda: RejectedBatches(lambda: 0))
    intact_since: int | None = None  # the broker epoch since which it has lost nothing; None until it registers
    registered: int = -1  # the broker epoch that the process believes to have
    paused: bool = False
    fetch_id: int = 0
    process: object = None  # a new object after each start
    waiting: bool = False  # a fetch is in flight

    @property
    def acts(self) -> bool:
        return self.partition is not None and not self.paused


@dataclass
class Simulation:
    """One random history, determined by its seed. `log` is a readable trace of every step."""

    seed: int
    steps: int = 350
    min_insync_replicas: int = 2
    healing: bool = False

    def __post_init__(self) -> None:
        self.random = random.Random(self.seed)
        self.now_ms = 0
        self.zxid = 0
        self.live: dict[int, int] = {}
        self.intact_since: dict[int, int] = {}
        self.has_lost_records = False  # every in-sync copy of a committed record is gone: see `lossy_simulation.py`
        self.nodes = {b: Node(b) for b in BROKERS}
        self.messages: list[tuple[str, int, tuple[object, ...]]] = []
        self.late: list[tuple[Node, Partition | None, tuple[object, ...]]] = []
        self.assignment, self.assignment_version = ReplicaAssignment(BROKERS[:4]), 0
        self.settings = ReplicationSettings(self.min_insync_replicas, 100)
        self.committed: list[tuple[int, int]] = []
        self.leaders: dict[int, int] = {}
        self.acked: dict[int, int] = {}
        self.unreplicated: dict[tuple[int, int], int] = {}  # the offset of each record that was written with acks=1
        self.value = 0
        self.producer = SimulatedProducer(self)
        self.log: list[str] = []
        for node in self.nodes.values():
            self.start(node)
        state = first_state(self.assignment, self.live, controller_epoch=1)
        assert state is not None
        self.state, self.version = state, 0

    # --- the coordination service and the controller

    def register(self, node: Node) -> None:
        self.zxid += 1
        self.live[node.broker_id] = node.registered = self.zxid
        node.intact_since = self.intact_since[node.broker_id] = node.intact_since or self.zxid

    def control(self) -> None:
        moved = replica_moves.finish(self.assignment, self.state, self.live)
        if self.random.random() < 0.1 and not self.healing:  # an operator wants other replicas, or another leader
            target = tuple(self.random.sample(BROKERS, self.random.choice((3, 4))))
            moved = replica_moves.begin(self.assignment, target)
        if moved is not None:
            self.assignment, self.assignment_version = moved, self.assignment_version + 1
            self.log.append(f"controller assigns {moved}")
        new = next_state(
            self.assignment,
            self.state,
            self.live,
            controller_epoch=1,
            return_to_preferred=self.random.random() < 0.5,
            intact_since=self.intact_since,
        )
        if new is not None:
            self.check_handover(new)
            self.state, self.version = new, self.version + 1
            self.log.append(f"controller writes {new} version {self.version}")
            self.check_isr()

    def check_handover(self, new: PartitionState) -> None:
        old = self.state
        is_planned = new.leader != old.leader and self.live.get(old.leader, -1) == old.broker_epochs.get(old.leader)
        if is_planned and self.nodes[new.leader].registered == self.live[new.leader] and self.nodes[new.leader].acts:
            records = self.nodes[new.leader].log.records
            for record, offset in self.unreplicated.items():
                if record[0] == old.leader_epoch:
                    assert records[offset : offset + 1] == [record], f"{new} loses {record}"

    # --- brokers

    def start(self, node: Node) -> None:
        node.partition = Partition(node.broker_id, self.settings, min(node.checkpoint, node.log.end), node.log.end)
        node.process, node.rejected = object(), RejectedBatches(lambda: self.now_ms)
        node.assignment, node.assignment_version = NOT_ASSIGNED, -1
        node.paused = node.waiting = False
        node.fetch_id += 1
        self.register(node)

    def crash(self, node: Node) -> None:
        """Kill a broker: its log survives, but its high watermark checkpoint may be stale."""
        assert node.partition is not None
        node.checkpoint = self.random.randint(node.checkpoint, max(node.checkpoint, node.partition.high_watermark))
        node.partition = None
        node.paused = False

    def look(self, node: Node) -> None:
        """Let a broker read the partition's state znode and the live brokers, as after a watch event."""
        partition = node.partition
        assert partition is not None
        if self.live.get(node.broker_id) != node.registered:
            self.register(node)  # its session had expired
        partition.live = dict(self.live)
        if node.assignment_version < 0 or self.random.random() < 0.5:  # two znodes, which are read one by one
            node.assignment, node.assignment_version = self.assignment, self.assignment_version
        if node.broker_id not in node.assignment.replicas:
            if partition.state is not None or node.log.end:
                self.remove(node)
            return
        if partition.apply_state(self.state, self.version, node.assignment, node.registered, self.now_ms):
            node.fetch_id += 1
            node.waiting = False
            self.log.append(f"{node.broker_id} is {partition.role} in epoch {partition.leader_epoch}")
            if partition.role is Role.LEADER:
                assert self.leaders.setdefault(partition.leader_epoch, node.broker_id) == node.broker_id
                node.log.epochs.assign(partition.leader_epoch, node.log.end)
            else:
                node.log.epochs.truncate_to(node.log.end)  # an epoch that it led and wrote nothing in
        self.after(node)

    def remove(self, node: Node) -> None:
        """Remove the replica from a broker that is no longer assigned the partition, and delete its log."""
        assert node.partition is not None
        self.log.append(f"{node.broker_id} deletes its log")
        node.partition.stand_down()
        self.after(node)
        # A move back takes longer than the requests that are under way now.
        self.messages = [
            message for message in self.messages if message[0] != "fetch" or message[2][0] != node.broker_id
        ]
        self.late = [message for message in self.late if message[2][0] != node.broker_id]
        node.log, node.checkpoint, node.waiting = Log(), 0, False
        node.fetch_id += 1
        node.partition = Partition(node.broker_id, self.settings, live=dict(self.live))

    def after(self, node: Node) -> None:
        """Do what the replica manager does after every event: acknowledge and start ISR writes.

        Also check invariants.
        """
        partition = node.partition
        assert partition is not None
        self.check_committed(node)
        due, partition.acknowledgements = partition.acknowledgements, []
        for acknowledge, error in due:
            acknowledge(error)
        partition.damage.checked_under = partition.assignment  # no log is damaged here
        change = partition.isr_change(self.now_ms) or partition.log_end_report(node.log.epochs)
        change = change or partition.damage_report()
        if change is not None:
            self.log.append(f"{node.broker_id} asks for ISR {change.state.isr} on version {change.version}")
            self.messages.append(("isr", node.broker_id, (partition, change, node.assignment_version)))

    def check_committed(self, node: Node) -> None:
        assert node.partition is not None
        known, high_watermark = len(self.committed), node.partition.high_watermark
        assert high_watermark <= node.log.end
        if self.has_lost_records and node.partition.role is not Role.LEADER:
            return  # its high watermark may be from before the loss
        if high_watermark > known:
            assert node.partition.role is Role.LEADER
            self.committed += node.log.records[known:high_watermark]
        # Logs change at their end only, so the last few records tell.
        low = max(0, high_watermark - 8)
        assert node.log.records[low:high_watermark] == self.committed[low:high_watermark], (
            f"broker {node.broker_id} calls {node.log.records[low:high_watermark]} committed from {low}, "
            f"and it was {self.committed[low:high_watermark]}"
        )

    def produce(self, node: Node) -> None:
        partition = node.partition
        assert partition is not None
        acks = self.random.choice((ACKS_ALL, ACKS_LEADER))
        if partition.produce_error(acks) is not ErrorCode.NONE:
            return
        self.value -= 1
        if acks == ACKS_LEADER:
            self.unreplicated[partition.leader_epoch, self.value] = node.log.end
        self.append(node, self.value, lambda error: None, acks)

    def append(self, node: Node, value: int, done: Callable[[ErrorCode], None], acks: int = ACKS_ALL) -> None:
        partition = node.partition
        assert partition is not None
        record, offset = (partition.leader_epoch, value), node.log.end

        def acknowledge(error: ErrorCode) -> None:
            if error is ErrorCode.NONE:
                assert self.committed[offset] == record, f"{record} was acknowledged at {offset}"
                self.acked[offset] = record
            done(error)

        node.log.append([record])
        partition.appended(node.log.end, acks)
        partition.wait_for(node.log.end, acknowledge)
        self.log.append(f"{node.broker_id} appends {record} at {offset}")
        self.after(node)

    def fetch(self, node: Node) -> None:
        partition = node.partition
        assert partition is not None
        if partition.role is Role.FOLLOWER and not node.waiting:
            node.fetch_id += 1
            node.waiting = True
            last_epoch = node.log.epochs.latest
            asked = (node.broker_id, node.registered, partition.leader_epoch, node.log.end, last_epoch, node.fetch_id)
            leader = self.nodes[partition.leader]
            if self.random.random() < 0.1:
                # Its connection broke, and it asks again on another one. The leader may read the first one much later.
                self.late.append((leader, leader.partition, asked))
                node.waiting = False
            else:
                self.messages.append(("fetch", partition.leader, asked))

    # --- messages

    def deliver(self, index: int) -> None:
        kind, target, content = self.messages.pop(index)
        if kind == "isr":
            self.write_isr(*content)  # type: ignore[arg-type]
            return
        node = self.nodes[target]
        if node.partition is None:
            return
        if node.paused:
            self.messages.append((kind, target, content))
        elif kind == "isr answer":
            self.hear_of_isr(node, *content)  # type: ignore[arg-type]
        elif kind == "fetch":
            self.answer_fetch(node, *content)  # type: ignore[arg-type]
        else:
            self.take_answer(node, *content)  # type: ignore[arg-type]

    def write_isr(self, partition: Partition, change: IsrChange, assignment_version: int) -> None:
        """Apply an ISR write by compare-and-set. The leader later gets the result, or only a connection loss."""
        written = change.version == self.version and assignment_version == self.assignment_version
        if written:
            self.state, self.version = change.state, self.version + 1
            self.check_isr()
        known = written and self.random.random() < 0.8
        self.messages.append(("isr answer", partition.broker_id, (partition, change, known)))

    def check_isr(self) -> None:
        assert set(self.state.isr) <= set(self.assignment.replicas), f"{self.state} for {self.assignment}"

    def hear_of_isr(self, node: Node, partition: Partition, change: IsrChange, is_written: bool) -> None:
        if node.partition is not partition:
            return
        if is_written:
            partition.isr_written(change)
            self.after(node)
        else:
            partition.isr_not_written(change)
            self.look(node)

    def answer_fetch(
        self,
        node: Node,
        replica: int,
        broker_epoch: int,
        leader_epoch: int,
        offset: int,
        last_epoch: int,
        fetch_id: int,
    ) -> None:
        partition = node.partition
        assert partition is not None
        partition.heard_ms = {**partition.heard_ms, replica: self.now_ms}
        if partition.leader_error(leader_epoch) is not ErrorCode.NONE:
            return
        parted = diverging(last_epoch, offset, node.log.end_of(last_epoch))
        records: list[tuple[int, int]] = []
        if parted is None:
            assert offset <= node.log.end
            partition.follower_fetched(replica, broker_epoch, offset, self.now_ms, state_version=partition.version)
            records = node.log.records[offset : offset + BATCH_RECORDS]
        answer = (fetch_id, leader_epoch, parted, records, partition.high_watermark)
        self.messages.append(("answer", replica, answer))
        self.after(node)

    def take_answer(
        self,
        node: Node,
        fetch_id: int,
        leader_epoch: int,
        parted: EpochEnd | None,
        records: list[tuple[int, int]],
        high_watermark: int,
    ) -> None:
        partition = node.partition
        assert partition is not None
        if fetch_id != node.fetch_id or partition.role is not Role.FOLLOWER or partition.leader_epoch != leader_epoch:
            return
        node.waiting = False
        if parted is not None:
            offset = truncation_offset(parted, node.log.end_of(parted.epoch), node.log.end)
            is_safe = offset >= partition.high_watermark or self.has_lost_records
            assert is_safe, f"{node.broker_id} would drop committed records from {offset}"
            node.log.truncate(offset)
            partition.copied(node.log.end, partition.high_watermark)
        else:
            node.log.append(records)
            partition.copied(node.log.end, high_watermark)
        self.after(node)

    # --- the schedule

    def run(self) -> None:
        actions = [self.a_message] * 12 + [self.a_look] * 6 + [self.a_fetch] * 6 + [self.a_record] * 2
        actions += [self.producer.send] * 5 + [self.producer.read] * 4 + [self.producer.serve] * 6
        actions += (
            [self.control] * 3
            + [self.a_good_moment, self.a_late_fetch, self.producer.disconnect]
            + [self.a_fault] * self.random.choice((1, 1, 2))
        )
        for _ in range(self.steps):
            self.now_ms += self.random.choice((0, 0, 1, 10))
            self.random.choice(actions)()
        self.heal()

    def one_acting(self) -> Node | None:
        acting = [node for node in self.nodes.values() if node.acts]
        return self.random.choice(acting) if acting else None

    def a_message(self) -> None:
        if self.messages:
            self.deliver(self.random.randrange(len(self.messages)))

    def a_look(self) -> None:
        if (node := self.one_acting()) is not None:
            self.look(node)

    def a_fetch(self) -> None:
        if (node := self.one_acting()) is not None:
            self.fetch(node)

    def a_record(self) -> None:
        if (node := self.one_acting()) is not None:
            self.produce(node)

    def a_late_fetch(self) -> None:
        """Deliver a fetch from an abandoned connection, if the process that it was sent to still runs."""
        if self.late:
            leader, partition, asked = self.late.pop(self.random.randrange(len(self.late)))
            if leader.acts and leader.partition is partition:
                self.answer_fetch(leader, *asked)  # type: ignore[arg-type]

    def a_good_moment(self) -> None:
        """Run a round without faults, so that some records are acknowledged between the faults."""
        self.control()
        for _ in range(self.random.randrange(4)):
            for node in self.nodes.values():
                if node.acts:
                    self.look(node)
                    self.fetch(node)
            self.producer.go_on()
            for _ in range(len(self.messages)):
                self.deliver(0)

    def a_fault(self) -> None:
        node = self.random.choice(list(self.nodes.values()))
        fault = self.random.random()
        if node.partition is None:
            self.log.append(f"{node.broker_id} starts")
            self.start(node)
        elif node.paused:
            self.log.append(f"{node.broker_id} goes on")
            node.paused = False
        elif fault < 0.35:
            self.log.append(f"{node.broker_id} is killed")
            self.crash(node)
            if fault < 0.25:
                self.live.pop(node.broker_id, None)
            else:
                self.start(node)  # restarted before anyone noticed
        elif fault < 0.6:
            self.log.append(f"{node.broker_id} is paused")
            node.paused = True
            if fault < 0.5:
                self.live.pop(node.broker_id, None)  # beyond its session timeout
        elif fault < 0.7:
            self.live.pop(node.broker_id, None)  # cut off from the coordination service, and still acting
        elif fault < 0.8:
            node.waiting = False  # its connection broke; a late answer is ignored
        elif self.messages:
            kind, _, content = self.messages.pop(self.random.randrange(len(self.messages)))
            if kind.startswith("isr"):
                partition, change = content[:2]
                self.messages.append(("isr answer", partition.broker_id, (partition, change, False)))

    def heal(self) -> None:
        """Repair all faults, and check that the replicas converge to identical logs and a full ISR."""
        self.healing = True
        for node in self.nodes.values():
            node.paused = False
            node.waiting = False
            if node.partition is None:
                self.start(node)
        for turn in range(200):
            self.now_ms += 1
            for node in self.nodes.values():
                self.look(node)
                node.waiting = False  # every answer has arrived, or will not
                self.fetch(node)
            self.control()
            self.producer.go_on()
            while self.messages:
                self.deliver(0)
            if turn % 10 == 9:
                assert self.is_whole() or turn < 199, f"seed {self.seed}: not whole after {turn} turns: {self.state}"
                if self.is_whole():
                    break
        first, *others = (self.nodes[b].log.records for b in self.assignment.replicas)
        assert all(log == first for log in others)
        for offset, record in self.acked.items():
            assert first[offset] == record, f"acknowledged {record} is not at {offset}"
        if not self.has_lost_records:
            self.producer.check([value for _, value in first if value >= 0])

    def is_whole(self) -> bool:
        logs = [self.nodes[b].log.records for b in self.assignment.replicas]
        is_level = all(log == logs[0] for log in logs)
        is_level &= self.state.leader >= 0
        return is_level and set(self.state.isr) == set(self.assignment.replicas) and not self.assignment.moving
