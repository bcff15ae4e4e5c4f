"""Reads a cluster's znodes, for the supervisor's operations and to correct the model.

A `ClusterState` is not an atomic snapshot, because its znodes are read with separate requests. It is used for status
output and for resolving targets, never for decisions about partitions. Znodes that cannot be parsed are listed in
`problems`.

The other views of a cluster are a broker's `MetadataCache`, which answers clients; the `ControllerView`, with the znode
versions that the controller's writes check; and the `View` of scenarios and tests, which wraps the JSON of `status`.
"""

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller import eligible_leaders, log_recovery
from brokerdemo.broker.core.controller.model import ControllerView, Draining, TopicView
from brokerdemo.broker.metadata.controller_context import ControllerContext, side_by_side
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.cluster.replies import TopicStatus
from brokerdemo.common.event_types import PartitionStatus
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.topic_partition import PartitionKey, TopicPartition
from brokerdemo.observe.model.entities import Leadership, Partition

NO_STATE = znodes.PartitionState(znodes.NO_LEADER, 0, (), 0)


class Registration(NamedTuple):
    """The value of `/workers/<id>`, and the czxid of that znode, which is the broker epoch."""

    worker: znodes.Worker
    epoch: int


@dataclass(slots=True)
class ClusterState:
    """The controller, the brokers and the partitions, as read at the monotonic time `read_ns`."""

    read_ns: int = 0
    controller: Leadership | None = None
    is_master_foreign: bool = False
    """True if /master belongs to no registered broker, so that no controller can be elected."""
    workers: dict[int, Registration] = field(default_factory=dict)
    partitions: dict[TopicPartition, Partition] = field(default_factory=dict)
    topics: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    unreadable: set[str] = field(default_factory=set)
    """The paths of the znodes that could not be parsed."""
    draining: Draining = field(default_factory=Draining)
    balanced: znodes.BalancedBrokers = field(default_factory=znodes.BalancedBrokers)
    unplaced: dict[str, znodes.TopicRequest] = field(default_factory=dict)
    """The topics to which the controller has not given partitions yet."""
    assigned_ms: dict[str, int] = field(default_factory=dict)
    """When each topic's replica assignment last changed, in milliseconds since the Unix epoch."""
    created_zxid: dict[str, int] = field(default_factory=dict)
    """The czxid of each topic's znode, which tells a topic from an earlier one with the same name."""
    throttled: set[TopicPartition] = field(default_factory=set)
    """The partitions whose move has a rate of its own."""
    stale_isr: dict[TopicPartition, set[int]] = field(default_factory=dict)
    """The registered brokers that an ISR lists from an earlier incarnation. The controller has yet to handle them."""
    last_leaders: dict[TopicPartition, tuple[int, int]] = field(default_factory=dict)
    """Under Kafka 4's election: each partition's current or last leader, and the broker epoch that it led in."""
    loss_epochs: dict[TopicPartition, int] = field(default_factory=dict)
    """Under Kafka 4's election: the leader epoch of each replicated partition's latest unclean election."""
    damaged: dict[TopicPartition, znodes.PartitionState] = field(default_factory=dict)
    """The states of the partitions of which a replica has reported damage."""
    unchecked: set[TopicPartition] = field(default_factory=set)
    """The partitions whose move only removes replicas, and waits until one that stays has checked its log."""
    view: ControllerView = field(default_factory=lambda: ControllerView(-1))
    """The same znodes as a controller sees them. The requests under /admin are missing, except for drains."""

    @property
    def racks(self) -> dict[int, str]:
        """The rack of each broker that may receive replicas: those that are registered and are not being drained."""
        return {b: worker.rack for b, (worker, _epoch) in self.workers.items() if b not in self.draining.brokers}

    @property
    def targets(self) -> dict[PartitionKey, tuple[int, ...]]:
        """The replicas that each partition has once its reassignment, if any, is complete."""
        return {key: partition.target for key, partition in self.partitions.items()}

    def partition_counts(self) -> Counter[str]:
        """Return the number of partitions that each topic has, or that it gets once the controller has placed it."""
        requested = Counter({topic: request.partitions for topic, request in self.unplaced.items()})
        return Counter(topic for topic, _ in self.partitions) + requested

    def users(self) -> ClusterState:
        """Return a copy of this state without the internal topics."""
        partitions = {key: partition for key, partition in self.partitions.items() if key.topic not in OWN_TOPICS}
        topics = [topic for topic in self.topics if topic not in OWN_TOPICS]
        return replace(self, partitions=partitions, topics=topics)

    def out_of_sync(self) -> defaultdict[int, list[str]]:
        """Return for each broker the partitions in which it is a replica outside the ISR."""
        names = defaultdict[int, list[str]](list)
        for key, partition in self.partitions.items():
            for broker in partition.replicas:
                if broker not in partition.isr:
                    names[broker].append(str(key))
        return names

    def topics_json(self, *, internal: bool = False) -> list[TopicStatus]:
        """Return the user topics, or the internal topics, in the format of `status`."""
        topics = self._as_json([name for name in self.topics if (name in OWN_TOPICS) == internal])
        return [{"name": name, "partitions": partitions} for name, partitions in topics.items()]

    def partitions_json(self, topic: str) -> list[PartitionStatus]:
        """Return the partitions of one topic in the format of `status`, sorted by number."""
        return self._as_json([topic])[topic]

    def _as_json(self, names: Iterable[str]) -> dict[str, list[PartitionStatus]]:
        topics: dict[str, list[PartitionStatus]] = {name: [] for name in names}
        for (name, number), partition in sorted(item for item in self.partitions.items() if item[0][0] in topics):
            topics[name].append(partition.to_json(number))
        return topics


async def read(
    zk: coordination.Client, after_read: Callable[[], None] = lambda: None, *, has_multi_read: bool = False
) -> ClusterState:
    """Read the znodes, calling `after_read` as replies arrive. Client errors propagate.

    Pass `has_multi_read` if the server is known to have that request, which halves the number of requests.
    """
    state = ClusterState(read_ns=time.monotonic_ns())

    def reject(error: ZnodeValueError) -> None:
        state.problems.append(str(error))
        state.unreadable.add(error.znode)

    async def master() -> None:
        try:
            value, stat = await zk.get(znodes.MASTER)
            state.is_master_foreign = not stat.ephemeral_owner
            elected = znodes.Master.decode(value)
            state.controller = Leadership(elected.broker, elected.controller_epoch)
        except coordination.NoNodeError:
            pass
        except ZnodeValueError as error:
            reject(error)
            with suppress(coordination.NoNodeError, ZnodeValueError):
                state.controller = await _owner_of_master(zk)
                state.is_master_foreign = state.controller is None

    reader = ControllerContext(zk, reject, known=lambda _topic: ())
    reader.after_read, reader.has_multi_read = after_read, has_multi_read
    await reader.read_draining()  # first, so that the topics include every assignment that preceded a drain
    await side_by_side([master, reader.read_workers, reader.read_all_topics, reader.read_balanced])
    state.view, state.draining = reader.view, reader.view.draining
    state.balanced = reader.view.balanced or state.balanced
    state.workers = {
        broker_id: Registration(broker.worker, broker.epoch) for broker_id, broker in reader.view.brokers.items()
    }
    state.topics = sorted(reader.view.topics)
    for name, topic in reader.view.topics.items():
        state.assigned_ms[name] = reader.topic_stats[name].mtime_ms
        state.created_zxid[name] = reader.topic_stats[name].czxid
        if topic.topic.request is not None and not topic.topic.partitions:
            state.unplaced[name] = topic.topic.request
        _add_partitions(state, name, topic, reader.view)
    return state


def _add_partitions(state: ClusterState, name: str, topic: TopicView, view: ControllerView) -> None:
    """Add the partitions of a topic to `state`."""
    live, intact_since, has_eligible_leaders = view.live, view.intact_since, view.has_eligible_leaders
    # Equal values are decoded to the same object, so a large topic has only a few dozen cases to convert.
    cases: dict[tuple[int, int], tuple[Partition, set[int]]] = {}
    for number, assigned in topic.topic.partitions.items():
        stored, _version = topic.states.get(number, (NO_STATE, 0))
        if (case := (id(assigned), id(stored))) not in cases:
            by_kafkas_rule = eligible_leaders.awaited(stored) if has_eligible_leaders else ()
            partition = Partition(
                assigned.replicas,
                stored.leader,
                stored.leader_epoch,
                stored.isr,
                assigned.adding,
                assigned.removing,
                by_kafkas_rule or log_recovery.awaited(assigned, stored, live, intact_since),
                assigned.original if assigned.moving else (),
            )
            stale = {broker for broker, epoch in stored.broker_epochs.items() if live.get(broker, epoch) != epoch}
            cases[case] = partition, stale
        key = TopicPartition(name, number)
        state.partitions[key], stale = cases[case]
        if assigned.throttle not in (None, znodes.UNTHROTTLED):
            state.throttled.add(key)
        if stored.damaged:
            state.damaged[key] = stored
        if assigned.only_removes and not stored.checked:
            state.unchecked.add(key)
        if stale:
            state.stale_isr[key] = stale
        if has_eligible_leaders and stored.last_leader is not None:
            state.last_leaders[key] = stored.last_leader, stored.last_in_sync_epoch(stored.last_leader)
        elif has_eligible_leaders and stored.elr is not None and stored.leader != znodes.NO_LEADER:
            # If all brokers die, no controller is left to record this leader as the last one.
            state.last_leaders[key] = stored.leader, stored.last_in_sync_epoch(stored.leader)
        if stored.elr is not None and stored.loss_epoch and len(assigned.replicas) > 1:
            state.loss_epochs[key] = stored.loss_epoch


async def _owner_of_master(zk: coordination.Client) -> Leadership | None:
    """Return the broker whose session owns `/master`. It stays the controller if somebody overwrites the value."""
    _value, master = await zk.get(znodes.MASTER)
    for name in filter(str.isdecimal, await zk.children(znodes.WORKERS)):
        worker = await zk.exists(f"{znodes.WORKERS}/{name}")
        if worker and master.ephemeral_owner and worker.ephemeral_owner == master.ephemeral_owner:
            return Leadership(int(name), znodes.MasterEpoch.decode((await zk.get(znodes.MASTER_EPOCH))[0]).epoch)
    return None
