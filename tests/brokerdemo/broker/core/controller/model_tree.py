"""An in-memory znode tree for controller tests, and a loop that steps a controller until it is idle.

Tests change the tree as brokers and operators would. It produces the controller's views and applies its multis, but
does not judge whether a plan is correct.
"""

import json
import random
from collections.abc import Container
from dataclasses import replace

from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller.controller import Controller
from brokerdemo.broker.core.controller.model import (
    Broker,
    ControllerSettings,
    ControllerView,
    Draining,
    Multi,
    Plan,
    TopicView,
)
from brokerdemo.broker.core.replication.damage import OwnDamage
from brokerdemo.broker.metadata.controller_context import translate
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import (
    BalancedBrokers,
    DeletedTopics,
    ElectionRequest,
    MasterEpoch,
    PartitionState,
    ReassignRequest,
    ReplicaAssignment,
    Topic,
    Worker,
)

from .simulated_zookeeper import SimulatedZooKeeper

STEPS_MAX = 50


class ModelTree(SimulatedZooKeeper):
    """An in-memory tree of a cluster's znodes. `workers` holds the live brokers."""

    def __init__(self) -> None:
        super().__init__(random.Random(0), now_s=lambda: 0.0)
        self.workers: dict[int, Broker] = {}
        self.czxid = 100
        self.lagging: set[int] = set()
        """The brokers that are still copying logs, so that `catch_up` adds them to no ISR."""
        for path in znodes.PERSISTENT_PARENTS:
            self.put(path, b"")
        self.put(znodes.MASTER_EPOCH, MasterEpoch(0).encode())

    # --- actions of brokers and operators

    def start(self, broker_id: int, rack: str = "") -> None:
        self.czxid += 1
        self.workers[broker_id] = Broker(broker_id, self.czxid, Worker("h", 9092, rack, f"o{broker_id}", "i"))
        self.put(znodes.data_directory_path(broker_id), b"")

    def drain(self, broker_id: int) -> None:
        self.put(znodes.DRAINING, b"")
        self.put(znodes.draining_path(broker_id), b"")

    def stop(self, broker_id: int) -> None:
        self.workers.pop(broker_id, None)

    def create_topic(self, name: str, topic: Topic) -> None:
        self.put(znodes.topic_path(name), topic.encode())

    def change_partition(self, name: str, partition: int, assignment: ReplicaAssignment) -> None:
        """Change a partition's assignment, as a broker does to start or cancel a reassignment."""
        topic = self.topic(name)
        changed = replace(topic, partitions={**topic.partitions, partition: assignment})
        self.put(znodes.topic_path(name), changed.encode())

    def elect(self, broker_id: int) -> tuple[Controller, int]:
        """Elect a new controller. Return it and the version of /master_epoch that it must check."""
        value, stat = self.nodes[znodes.MASTER_EPOCH]
        epoch = MasterEpoch.decode(value).epoch + 1
        self.put(znodes.MASTER_EPOCH, MasterEpoch(epoch).encode())
        return Controller(broker_id, epoch), stat.version + 1

    def catch_up(self) -> bool:
        """Let all live replicas catch up, so that they join the ISRs or are ready to lead. Return True if any did."""
        joined = False
        for name in self.children(znodes.TOPICS):
            partitions = self.topic(name).partitions
            for partition, state in self.states(name).items():
                replicas = [b for b in partitions[partition].target if b not in self.lagging]
                isr = (*state.isr, *(b for b in replicas if b in self.workers and b not in state.isr))
                if state.leader in self.workers and isr != state.isr:
                    epochs = {**state.broker_epochs, **{b: self.workers[b].epoch for b in isr if b not in state.isr}}
                    new = replace(state, isr=isr, broker_epochs=epochs)
                    self.put(znodes.state_path(name, partition), new.encode())
                    joined = True
                elif (
                    state.leader in self.workers
                    and (new := reported(state, partitions[partition], self._running)) != state
                ):
                    self.put(znodes.state_path(name, partition), new.encode())
                    joined = True
        return joined

    @property
    def _running(self) -> set[int]:
        return self.workers.keys() - self.lagging

    # --- actions of the controller loop

    def write(self, multi: Multi) -> None:
        """Apply one of the controller's multis atomically. Raise `MultiError` if it is rejected."""
        self.apply(0, [translate(operation) for operation in multi.operations])

    def view(self, master_epoch_version: int, settings: ControllerSettings | None = None) -> ControllerView:
        reassign: ReassignRequest | ZnodeValueError | None = None
        if znodes.REASSIGN_PARTITIONS in self.nodes:
            try:
                reassign = ReassignRequest.decode(self.nodes[znodes.REASSIGN_PARTITIONS][0])
            except ZnodeValueError as error:
                reassign = error
        elections = self.nodes.get(znodes.PREFERRED_REPLICA_ELECTION)
        balanced = self.nodes.get(znodes.BALANCED_BROKERS)
        draining = frozenset(znodes.parse_ids(self.children(znodes.DRAINING)))
        return ControllerView(
            master_epoch_version,
            dict(self.workers),
            {name: self._topic(name) for name in self.children(znodes.TOPICS)},
            frozenset(self.children(znodes.DELETE_TOPICS)),
            frozenset(self.children(znodes.CONFIG_TOPICS)),
            reassign,
            settings or ControllerSettings(),
            elections=ElectionRequest.decode(elections[0]) if elections is not None else None,
            deleted=DeletedTopics.decode(self.nodes[znodes.DELETE_TOPICS][0]),
            joined=frozenset(znodes.parse_ids(self.children(znodes.DATA_DIRECTORIES))),
            draining=Draining(draining, self.nodes[znodes.DRAINING][1].version),
            balanced=BalancedBrokers.decode(balanced[0]) if balanced is not None else None,
        )

    def _topic(self, name: str) -> TopicView:
        value, stat = self.nodes[znodes.topic_path(name)]
        parents = znodes.partitions_path(name) in self.nodes
        numbers = frozenset(int(p) for p in self.children(znodes.partitions_path(name)))
        return TopicView(Topic.decode(value), stat.version, parents, numbers, self.versioned_states(name))

    def versioned_states(self, topic: str) -> dict[int, tuple[PartitionState, int]]:
        found = {}
        for p in self.children(znodes.partitions_path(topic)):
            if (node := self.nodes.get(znodes.state_path(topic, int(p)))) is not None:
                found[int(p)] = (PartitionState.decode(node[0]), node[1].version)
        return found

    def states(self, topic: str) -> dict[int, PartitionState]:
        return {p: state for p, (state, _) in self.versioned_states(topic).items()}

    def topic(self, name: str) -> Topic:
        return Topic.decode(self.nodes[znodes.topic_path(name)][0])


def with_ready_successor(state: PartitionState, running: Container[int]) -> PartitionState:
    """Return the state that a leader writes in a handover: the best successor that is `running` is ready."""
    if state.handover is None or state.handover.ready is not None:
        return state
    ready = next((b for b in state.handover.successors if b in running), None)
    return replace(state, handover=replace(state.handover, ready=ready))


def reported(state: PartitionState, assignment: ReplicaAssignment, running: Container[int]) -> PartitionState:
    """Return the state after the `running` replicas have written what they have to. No log is damaged."""
    for broker in assignment.replicas:
        if broker in running:
            state = OwnDamage(broker, checked_under=assignment).report(state, assignment) or state
    return with_ready_successor(state, running)


def run_until_idle(
    tree: ModelTree, controller: Controller, version: int, now_ms: int = 0, settings: ControllerSettings | None = None
) -> list[Plan]:
    """Step the controller, write its plans and grow the ISRs until nothing changes. Return the non-empty plans."""
    plans = []
    for _ in range(STEPS_MAX):
        plan = controller.step(tree.view(version, settings), now_ms)
        if plan.facts or plan.multis:
            plans.append(plan)
        if not plan.multis and not tree.catch_up():
            return plans
        for multi in plan.multis:
            tree.write(multi)
    raise AssertionError(f"no end after {STEPS_MAX} steps: {plan}")


def facts(plans: list[Plan], event: str) -> list[dict[str, object]]:
    """Return the fields of every event named `event` in the plans, in order."""
    found = [fact for plan in plans for part in (plan, *plan.multis) for fact in part.facts if fact["event"] == event]
    return [json.loads(json.dumps({key: fact[key] for key in fact if key != "event"})) for fact in found]
