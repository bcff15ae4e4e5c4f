"""The controller's input (`ControllerView`) and output (`Plan`).

A plan describes its multis as plain data, so tests can apply them to an in-memory tree while the controller loop
sends them to the coordination service.

* A broker has an id and an epoch, the czxid of its registration. The id alone would not reveal a quick restart.
* Every multi starts with a version check of /master_epoch, so a deposed controller cannot write.
* No multi exceeds `MULTI_OPERATIONS_MAX` or `MULTI_BYTES_MAX`.

Kafka counterpart: ControllerContext.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from brokerdemo.broker import znodes
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import (
    BalancedBrokers,
    DeletedTopics,
    ElectionRequest,
    PartitionState,
    ReassignRequest,
    Topic,
    Worker,
)
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.topic_partition import PartitionKey
lazy from brokerdemo.common.event_types import AssignmentWritten, ConfigRejected, ControllerEvent, IsrChanged

# ZooKeeper's packet limit is 1 MiB (jute.maxbuffer). Using half of it leaves room for the resulting txn.
MULTI_OPERATIONS_MAX = 500
MULTI_BYTES_MAX = 512 * 1024
# Path length, two integers and type of an operation, rounded up.
OPERATION_OVERHEAD_BYTES = 64
ANY_VERSION = -1
NEVER = -1
"""The reassignment delay with which the replicas of a lost broker stay where they are, as in Kafka."""


@dataclass(frozen=True, slots=True)
class Broker:
    """A registered broker. `epoch` is the czxid of /workers/<id>."""

    broker_id: int
    epoch: int
    worker: Worker

    @property
    def rack(self) -> str:
        return self.worker.rack


@dataclass(frozen=True)
class TopicView:
    """A topic's znodes, as last read by the controller.

    `version` is the data version of /topics/<t>, and `states` holds each partition's state and its data version.
    `partitions_node` and `partition_nodes` record which parent znodes exist, so that an interrupted creation can be
    resumed. `unreadable` lists partitions whose state cannot be decoded; the controller leaves them unchanged.
    """

    topic: Topic
    version: int
    partitions_node: bool = True
    partition_nodes: frozenset[int] = frozenset()
    states: dict[int, tuple[PartitionState, int]] = field(default_factory=dict)
    unreadable: frozenset[int] = frozenset()

    @cached_property
    def targets(self) -> list[tuple[int, ...]]:
        """The replicas that each partition has once its move, if any, has finished."""
        return [assignment.target for assignment in self.topic.partitions.values()]

    @cached_property
    def holders(self) -> frozenset[int]:
        """The brokers in `targets`."""
        return frozenset[int]().union(*self.targets)

    @cached_property
    def leaving(self) -> dict[int, tuple[int, ...]]:
        """For each partition that an operator is moving, the brokers that it is to leave."""
        return {number: each.leaving for number, each in self.topic.partitions.items() if each.leaving}


type Topics = Mapping[str, TopicView]
type Targets = Mapping[PartitionKey, tuple[int, ...]]
"""The replicas of each partition, the preferred leader first."""


def targets_of(topics: Topics) -> dict[PartitionKey, tuple[int, ...]]:
    """Return each partition's replicas; for a partition that is being reassigned, its target replicas."""
    return {(name, p): a.target for name, topic in topics.items() for p, a in topic.topic.partitions.items()}


def leaving_of(topics: Topics) -> dict[PartitionKey, tuple[int, ...]]:
    """Return the brokers that each partition is leaving at an operator's request."""
    return {(name, p): brokers for name, topic in topics.items() for p, brokers in topic.leaving.items()}


def holders_of(topics: Topics) -> set[int]:
    """Return the brokers that have a replica of one of the topics, not counting replicas that are being removed."""
    return set[int]().union(*{topic.holders for topic in topics.values()})


@dataclass(frozen=True, slots=True)
class Draining:
    """The brokers that are being drained, which must not receive a replica, and the data version of /admin/draining.

    Each drain increments the version, and every write that assigns replicas checks it, so an assignment that was
    planned before the drain began is rejected. The version is None if the znode does not exist.
    """

    brokers: frozenset[int] = frozenset()
    version: int | None = 0

    @property
    def checks(self) -> tuple[Check, ...]:
        """The operations to add to a multi that assigns replicas."""
        return () if self.version is None else (Check(znodes.DRAINING, self.version),)


@dataclass(frozen=True, slots=True)
class ControllerSettings:
    """The controller's dynamic settings. The `topic_*` mappings hold per-topic overrides."""

    reassign_delay_ms: int = 10_000
    auto_leader_rebalance: bool = True
    auto_replica_rebalance: bool = True
    topic_reassign_delay_ms: Mapping[str, int] = field(default_factory=dict)
    leader_return_delay_ms: int = 10_000
    unclean_elections: bool = False
    topic_unclean_elections: Mapping[str, bool] = field(default_factory=dict)
    replication_factor: int = 3
    min_insync_replicas: int = 2
    topic_min_insync_replicas: Mapping[str, int] = field(default_factory=dict)
    syncs_logs: bool = False
    """Whether `flush.messages` or `flush.ms` is set."""
    topic_syncs_logs: Mapping[str, bool] = field(default_factory=dict)

    def is_synced(self, topic: str) -> bool:
        return self.topic_syncs_logs.get(topic, self.syncs_logs)

    def min_insync_replicas_of(self, topic: str) -> int:
        return self.topic_min_insync_replicas.get(topic, self.min_insync_replicas)

    def reassign_delay_of(self, topic: str) -> int:
        return self.topic_reassign_delay_ms.get(topic, self.reassign_delay_ms)

    def may_elect_uncleanly(self, topic: str) -> bool:
        """Return True if unclean leader election is enabled for the topic."""
        return self.topic_unclean_elections.get(topic, self.unclean_elections)


@dataclass(frozen=True, slots=True)
class ControllerView:
    """The state of the cluster as read from its znodes.

    Attributes:
        master_epoch_version: The data version of /master_epoch that this controller wrote. It fences every multi.
        topics: All topics, except those that cannot be decoded and are not marked for deletion.
        topic_configs: Topics that have a /config/topics/<t> znode, which is deleted together with the topic.
        stopping: Brokers that have requested a controlled shutdown.
        elections: An operator's pending request for leader elections.
        deleted: The value of /admin/delete_topics, which determines the first leader epoch of new topics.
        joined: All brokers that have ever joined the cluster and were not removed.
        balanced: The value of /admin/balanced_brokers, or None if the znode does not exist.
    """

    master_epoch_version: int
    brokers: Mapping[int, Broker] = field(default_factory=dict)
    topics: Mapping[str, TopicView] = field(default_factory=dict)
    deletions: frozenset[str] = frozenset()
    topic_configs: frozenset[str] = frozenset()
    reassign: ReassignRequest | ZnodeValueError | None = None
    settings: ControllerSettings = ControllerSettings()
    stopping: frozenset[int] = frozenset()
    elections: ElectionRequest | None = None
    deleted: DeletedTopics = field(default_factory=DeletedTopics)
    joined: frozenset[int] = frozenset()
    draining: Draining = Draining()
    balanced: BalancedBrokers | None = None

    @property
    def is_on_loopback(self) -> bool:
        """True if all brokers listen on loopback addresses. Unsafe settings take effect only on such a cluster."""
        return all(broker.worker.is_on_loopback for broker in self.brokers.values())

    @property
    def is_handing_over(self) -> bool:
        """True if a live broker is to give up leaderships, because it is stopping or an operator has asked for it."""
        return bool(self.stopping) or (self.elections is not None and self.elections.resigning is not None)

    @property
    def live(self) -> dict[int, int]:
        """The broker epoch of each live broker, by broker id."""
        return {broker_id: broker.epoch for broker_id, broker in sorted(self.brokers.items())}

    @property
    def absent(self) -> frozenset[int]:
        """The brokers that belong to the cluster and are down."""
        return self.joined.difference(self.brokers)

    @property
    def staying(self) -> frozenset[int]:
        """The brokers that belong to the cluster and are not being drained."""
        return self.joined - self.draining.brokers

    @property
    def intact_since(self) -> dict[int, int]:
        """For each live broker, the broker epoch since which it has lost no data."""
        return {
            broker_id: broker.epoch if (since := broker.worker.intact_since) == znodes.THIS_REGISTRATION else since
            for broker_id, broker in self.brokers.items()
        }

    @property
    def clean_since(self) -> dict[int, int]:
        """For each live broker, the broker epoch since which all its stops were clean; see `has_eligible_leaders`."""
        return {
            broker_id: broker.epoch if since == znodes.THIS_REGISTRATION else since
            for broker_id, broker in self.brokers.items()
            if (since := broker.worker.clean_since)
        }

    @property
    def has_eligible_leaders(self) -> bool:
        """True if all live brokers elect as Kafka 4 does. Only such brokers tell whether they have stopped cleanly."""
        return all(broker.worker.clean_since for broker in self.brokers.values())

    @property
    def racks(self) -> dict[int, str]:
        """The rack of each broker that may receive replicas: those that are live and are not being drained."""
        return {b: broker.rack for b, broker in sorted(self.brokers.items()) if b not in self.draining.brokers}

    @property
    def receivers(self) -> dict[int, str]:
        """The `racks` without the brokers that an operator's moves are emptying of the users' topics.

        A broker that a later automatic move has left out of such a topic is still due its share.
        """
        of_users = {name: topic for name, topic in self.topics.items() if name not in OWN_TOPICS}
        leaving = [(name, broker) for (name, _), brokers in leaving_of(of_users).items() for broker in brokers]
        emptied = {b for name, b in leaving if b not in of_users[name].topic.placed_without} - holders_of(of_users)
        return {broker: rack for broker, rack in self.racks.items() if broker not in emptied}


# --- the plan


@dataclass(frozen=True, slots=True)
class Check:
    path: str
    version: int


@dataclass(frozen=True, slots=True)
class Create:
    path: str
    value: bytes = b""


@dataclass(frozen=True, slots=True)
class Set:
    path: str
    value: bytes
    version: int


@dataclass(frozen=True, slots=True)
class Delete:
    path: str
    version: int = ANY_VERSION


type Operation = Check | Create | Set | Delete


type Fact = ControllerEvent | IsrChanged | ConfigRejected
"""An event that the controller reports."""


@dataclass(frozen=True, slots=True)
class Multi:
    """One atomic ZooKeeper multi, and the events (`facts`) to report once it has succeeded."""

    operations: tuple[Operation, ...]
    facts: tuple[Fact, ...] = ()


@dataclass(frozen=True, slots=True)
class Plan:
    """Events to report now, then multis to write in order. The plan is empty if the cluster needs no change."""

    facts: tuple[Fact, ...] = ()
    multis: tuple[Multi, ...] = ()
    has_more_elections: bool = False
    """True if some elections may have been left to the next plan."""


@dataclass(frozen=True, slots=True)
class Step:
    """Operations that belong in the same multi, with the events to report when they are written."""

    operations: tuple[Operation, ...]
    facts: tuple[Fact, ...] = ()
    # Partitions whose leader or ISR this step changes: (topic, partition, leader, leader epoch).
    changes: tuple[tuple[str, int, int, int], ...] = ()
    # Partitions that this step creates or reassigns: (topic, partition, replicas).
    replicas: tuple[tuple[str, int, tuple[int, ...]], ...] = ()
    # The partition whose handover this step requests or withdraws.
    handover: PartitionKey | None = None

    @property
    def is_reported(self) -> bool:
        """False for a step that only concerns a handover. The election that follows it is reported."""
        return self.handover is None or bool(self.changes)

    @property
    def partitions(self) -> set[tuple[str, int]]:
        changed = {(topic, partition) for topic, partition, _leader, _epoch in self.changes}
        return changed | {(topic, partition) for topic, partition, _replicas in self.replicas}


def bundle(steps: Iterable[Step], *, controller_epoch: int, master_epoch_version: int) -> tuple[Multi, ...]:
    """Pack steps into as few multis as the limits allow. Each multi checks /master_epoch first."""
    fence = Check(znodes.MASTER_EPOCH, master_epoch_version)
    multis: list[Multi] = []
    batch: list[Step] = []
    count, size = 1, OPERATION_OVERHEAD_BYTES

    def close() -> None:
        operations = tuple(operation for step in batch for operation in step.operations)
        written: AssignmentWritten = {
            "event": "assignment_written",
            "controller_epoch": controller_epoch,
            "partitions": names(where for step in batch for where in step.partitions),
            "changes": [change for step in batch for change in step.changes],
        }
        if replicas := [(topic, number, list(ids)) for step in batch for topic, number, ids in step.replicas]:
            written["replicas"] = replicas
        facts = tuple(fact for step in batch for fact in step.facts)
        is_reported = any(step.is_reported for step in batch)
        multis.append(Multi((fence, *operations), (written, *facts) if is_reported else ()))

    for step in steps:
        step_size = _size(step.operations)
        full = count + len(step.operations) > MULTI_OPERATIONS_MAX or size + step_size > MULTI_BYTES_MAX
        if batch and full:
            close()
            batch, count, size = [], 1, OPERATION_OVERHEAD_BYTES
        batch.append(step)
        count += len(step.operations)
        size += step_size
    if batch:
        close()
    return tuple(multis)


def names(partitions: Iterable[tuple[str, int]]) -> list[str]:
    """Format partitions as `topic/number` for an event, sorted and without duplicates."""
    return [f"{topic}/{partition}" for topic, partition in sorted(set(partitions))]


def _size(operations: Sequence[Operation]) -> int:
    total = 0
    for operation in operations:
        total += OPERATION_OVERHEAD_BYTES + len(operation.path)
        if isinstance(operation, Create | Set):
            total += len(operation.value)
    return total
