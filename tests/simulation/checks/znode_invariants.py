"""Invariants of the znodes, checked after every txn, and of the brokers' copies of them, checked after every step."""

from brokerdemo.broker import znodes
from brokerdemo.broker.metadata.controller_context import ControllerContext
from brokerdemo.broker.metadata.metadata_cache import topic_id_bytes
from brokerdemo.broker.znodes import PartitionState
from tests.simulation.cluster import BrokerProcess, Cluster, Observer
from tests.simulation.stored_state import Key, StoredPartition
from tests.simulation.system.kernel import kernel


class ZnodeInvariants(Observer):
    """Checks that the stored partitions change only in legal ways, and that no cache invents or reverts a value.

    * A state belongs to the topic under which it is stored, and its ISR has only replicas.
    * The leader epoch never decreases, and a leader is replaced only by the current controller, in a new epoch.
    * A leader that stays keeps its epoch, unless a move takes an old replica out of the ISR.
    * A follower that has left the ISR while it was dead or stopping never rejoins in that registration.
    * A broker that is being drained receives no replica.
    * A broker that holds version N of a znode holds the value of version N.
    * Neither the controller's partition states nor a broker's list of brokers go back to an older version.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._stored = cluster.stored
        self._stored.listeners.append(self._check_txn)
        self._controller_versions: dict[tuple[BrokerProcess, Key], int] = {}
        # What was last checked, so that a step without changes costs little.
        self._checked_partitions: dict[tuple[BrokerProcess, str], object] = {}
        self._checked_states: dict[tuple[BrokerProcess, str], object] = {}
        self._broker_epochs: dict[BrokerProcess, dict[int, int]] = {}
        self._dismissed: set[tuple[Key, int]] = set()
        """The partition and the broker epoch of each follower that may not rejoin."""
        self._departed: set[tuple[BrokerProcess, int]] = set()
        self._were_removing: dict[Key, tuple[int, ...]] = {}
        """What each partition's previous move removed. The write that ends it may follow its cancellation."""

    def _check_txn(self, before: dict[Key, StoredPartition]) -> None:
        draining = set(znodes.parse_ids(self._stored.children(znodes.DRAINING)))
        for key, new in self._stored.partitions.items():
            old = before.get(key)
            if new == old:
                continue
            if received := draining.intersection(new.assignment.replicas) - set(old.assignment.replicas if old else ()):
                kernel.fail(f"broker {min(received)} received a replica of {new} while it was being drained")
            if old is not None and old.assignment.removing != new.assignment.removing:
                self._were_removing[key] = old.assignment.removing
            if new.state is None:
                continue
            if topic_id_bytes(new.state.topic_id) != key[0]:
                kernel.fail(f"the state of {new} was overwritten with that of a deleted topic")
            if not set(new.state.isr) <= set(new.assignment.replicas):
                kernel.fail(f"the ISR {new.state.isr} of {new} has a broker that is not a replica")
            if old is not None and old.state is not None:
                self._check_leader_change(new, old.state, new.state)
                if new.state != old.state:
                    self._check_followers(new, old.state, new.state)

    def _check_followers(self, partition: StoredPartition, old: PartitionState, new: PartitionState) -> None:
        if new.leader == znodes.NO_LEADER or old.broker_epochs.get(old.leader) != new.broker_epochs[new.leader]:
            return
        removed = set(old.isr) - set(new.isr)
        parameters = self._cluster.parameters
        is_synced = parameters.syncs_every_record(partition.topic) or "log.flush.interval.ms" in parameters.settings
        moved_away = {*partition.assignment.removing, *self._were_removing.pop(partition.key, ())}
        if new.leader_epoch != old.leader_epoch and removed.isdisjoint(moved_away) and not is_synced:
            kernel.fail(f"the leader epoch of {partition} rose, although broker {new.leader} still leads it")
        for broker in set(new.isr) - set(old.isr):
            if (partition.key, new.broker_epochs[broker]) in self._dismissed:
                kernel.fail(f"broker {broker} rejoined the ISR of {partition} with a fetch from before its removal")
        for broker in removed:
            if self._cannot_read_removal(old.broker_epochs[broker]):
                self._dismissed.add((partition.key, old.broker_epochs[broker]))

    def _cannot_read_removal(self, broker_epoch: int) -> bool:
        """Return True if a registration is dead, or will stop fetching when it reads that it has left an ISR."""
        process = self._cluster.session_owners[self._stored.sessions[broker_epoch]]
        return not process.is_alive or process.broker.replicas.stopping

    def _check_leader_change(self, partition: StoredPartition, old: PartitionState, new: PartitionState) -> None:
        if (old.leader, old.leader_epoch) == (new.leader, new.leader_epoch):
            return
        if new.leader_epoch <= old.leader_epoch:
            kernel.fail(f"the leader epoch of {partition} went from {old.leader_epoch} to {new.leader_epoch}")
        current = znodes.MasterEpoch.decode(self._stored.tree.nodes[znodes.MASTER_EPOCH].data).epoch
        if new.controller_epoch != current:
            kernel.fail(f"the deposed controller of epoch {new.controller_epoch} elected a leader of {partition}")

    def stepped(self, broker: BrokerProcess) -> None:
        self._check_broker_list(broker)
        for topic in broker.broker.metadata.topics.values():
            if self._checked_partitions.get((broker, topic.name)) is topic.partitions:
                continue
            self._checked_partitions[broker, topic.name] = topic.partitions
            stored = self._stored.topic_versions[topic.topic_id, topic.version].partitions
            if stored != {number: partition.assignment for number, partition in topic.partitions.items()}:
                kernel.fail(f"{broker.name} holds version {topic.version} of {topic.name} with another assignment")
        controller_loop = broker.broker._controller_loop
        if controller_loop is not None and controller_loop._context is not None:
            self._check_controller(broker, controller_loop._context)

    def _check_broker_list(self, broker: BrokerProcess) -> None:
        before, epochs = self._broker_epochs.get(broker, {}), broker.broker.metadata.epochs
        if epochs == before:
            return
        self._broker_epochs[broker] = dict(epochs)
        for broker_id, epoch in epochs.items():
            if (broker, epoch) in self._departed:
                kernel.fail(f"{broker.name} went back to the deleted registration {epoch} of broker {broker_id}")
        self._departed.update((broker, epoch) for epoch in {*before.values()} - {*epochs.values()})

    def _check_controller(self, broker: BrokerProcess, context: ControllerContext) -> None:
        for name, topic in context.view.topics.items():
            if self._checked_states.get((broker, name)) == topic.states:
                continue
            self._checked_states[broker, name] = dict(topic.states)
            for number, (state, version) in topic.states.items():
                key, held = (topic_id_bytes(state.topic_id), number), f"version {version} of {name}/{number}"
                if version < self._controller_versions.get((broker, key), 0):
                    kernel.fail(f"the controller on {broker.name} went back to {held}")
                self._controller_versions[broker, key] = version
                if state != self._stored.state_versions.get((key, version)):
                    kernel.fail(f"the controller on {broker.name} holds {state} as {held}")
