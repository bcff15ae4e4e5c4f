"""The present state of a cluster. The package `updates` says how each event changes it."""

from collections import deque
from collections.abc import Iterable
from copy import copy
from itertools import count
from typing import Final, Literal, Self

from brokerdemo.common import event_types as ev
from brokerdemo.common.event_types import is_a
from brokerdemo.common.internal_topics import OFFSETS_TOPIC, OWN_TOPICS, partition_of
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.deleted_topics import DeletedTopics
from brokerdemo.observe.model.entities import (
    Broker,
    BrokerChange,
    ConditionChange,
    Damage,
    EnsembleLeader,
    Leadership,
    OwnRegistration,
    Partition,
    Process,
    ScheduledMoves,
    Server,
)
from brokerdemo.observe.model.lasting_faults import LastingFaults
from brokerdemo.observe.model.losses import Losses
from brokerdemo.observe.model.settings import MIN_ISR, TOPIC_CONFIGS, TRANSACTIONS_MIN_ISR, Settings
lazy from brokerdemo.faults.active import are_cut

REMOVED_BROKER: Final = Broker(epoch=None)
_NEW_BROKER, _NEW_PARTITION = Broker(), Partition()


def copy_with_containers[T](original: T) -> T:
    """Return a copy that has its own dicts and deques. What they contain is shared."""
    other = copy(original)
    vars(other).update({name: copy(part) for name, part in vars(original).items() if isinstance(part, dict | deque)})
    return other


class State:
    """What is known about a cluster now."""

    def __init__(self) -> None:
        self.started: ev.ClusterStarting | None = None
        self.phase: Literal["starting", "up", "stopping"] | None = None
        self.is_external = False
        """True for a cluster that is observed only through Kafka's API, which shows no znodes."""
        self.is_like_kafka = False
        self.brokers: dict[int, Broker] = {}
        self.own_registrations: dict[int, OwnRegistration] = {}
        self.damages: dict[int, Damage] = {}
        """The latest damage to each broker's data."""
        self.removed: frozenset[int] = frozenset()
        """The ids of the brokers that were removed. Partitions keep their replicas on them until those are moved."""
        self.servers: dict[str, Server] = {}
        """The coordination servers of this host, by name."""
        self.is_connected = True
        """Whether the supervisor is connected to the coordination service."""
        self.controller: Leadership | None = None
        self.controller_epoch = 0
        """The highest controller epoch so far. It is kept while there is no controller."""
        self.controller_ns = 0
        """The time of the latest evidence for `controller`."""
        self.partitions: dict[TopicPartition, Partition] = {}
        self.deleted_topics = DeletedTopics()
        self.scheduled_moves: dict[int, ScheduledMoves] = {}
        self.groups: frozenset[str] = frozenset()
        """The consumer groups that the samples have shown since the last one in which every broker was live."""
        self.faults = LastingFaults()
        self.settings = Settings()
        self.losses = Losses()

    def copy(self) -> Self:
        """Return a state that changes independently of this one."""
        other = copy_with_containers(self)
        other.losses = copy_with_containers(self.losses)
        other.settings = copy_with_containers(self.settings)
        return other

    def broker(self, broker: int) -> Broker:
        """Return a broker. One that no event has named is taken to be a registered broker of another host."""
        return self.brokers.get(broker, REMOVED_BROKER if broker in self.removed else _NEW_BROKER)

    def partition(self, key: TopicPartition) -> Partition:
        """Return a partition. One that no event has named has no replicas and no leader."""
        return self.partitions.get(key, _NEW_PARTITION)

    def user_partitions(self) -> dict[TopicPartition, Partition]:
        """Return the partitions of users' topics, in order."""
        return {key: self.partitions[key] for key in sorted(self.partitions) if key.topic not in OWN_TOPICS}

    @property
    def has_user_topics(self) -> bool:
        return any(key.topic not in OWN_TOPICS for key in self.partitions)

    @property
    def has_live_controller(self) -> bool:
        return self.controller is not None and self.broker(self.controller.broker).state == "live"

    @property
    def counts_all_acks(self) -> bool:
        """True if every loss of an acknowledged record causes an event. Brokers of other hosts count none."""
        return self.losses.are_counted and all(broker.process is not Process.REMOTE for broker in self.brokers.values())

    def groups_by_partition(self, names: Iterable[str] | None = None) -> dict[TopicPartition, list[str]]:
        """Return these or all known consumer groups, by their partition of `__consumer_offsets`."""
        # The first missing number is the partition count. It is 0 until `__consumer_offsets` has been created.
        partitions = next(number for number in count() if TopicPartition(OFFSETS_TOPIC, number) not in self.partitions)
        if partitions == 0:
            return {}
        groups: dict[TopicPartition, list[str]] = {}
        for group in sorted(self.groups if names is None else names):
            groups.setdefault(TopicPartition(OFFSETS_TOPIC, partition_of(group, partitions)), []).append(group)
        return groups

    def affected_by(self, change: BrokerChange | ConditionChange) -> Iterable[TopicPartition]:
        """Return the partitions whose outages may depend on a change. A topic's setting concerns only its own."""
        if isinstance(change, BrokerChange):
            return [key for key, partition in self.partitions.items() if change.broker in partition.replicas]
        event = change.evidence
        if is_a(event, ev.ConfigWritten | ev.ZnodesRead):
            return ()  # it has no effect until a broker applies it
        if not is_a(event, ev.ConfigApplied):
            return self.partitions
        if {MIN_ISR, TRANSACTIONS_MIN_ISR}.isdisjoint(event["changed"]):
            return ()
        if not event["znode"].startswith(TOPIC_CONFIGS):
            return self.partitions
        topic = event["znode"].removeprefix(TOPIC_CONFIGS)
        return [key for key in self.partitions if key.topic == topic]

    def is_isolated(self, broker: int) -> bool:
        """Return True if a broker is cut from all coordination servers in both directions, which ends its session."""
        cuts = [fault for fault in self.faults.values() if fault.get("direction") == "both"]
        # An external coordination service has no entry in `servers`, and a cut names it `coordination`.
        return bool(cuts) and all(are_cut(cuts, broker, server) for server in self.servers or ["coordination"])

    def voters(self) -> list[str]:
        """Return the names of the coordination servers that are not observers."""
        return sorted(name for name, server in self.servers.items() if not server.observes)

    def coordination_leader(self) -> EnsembleLeader | None:
        """Return the ensemble's leader. A paused one may not know that it was replaced."""
        leaders = [
            EnsembleLeader(name, server.epoch or 0) for name, server in self.servers.items() if server.role == "leader"
        ]
        return max(leaders, key=lambda leader: leader.epoch, default=None)
