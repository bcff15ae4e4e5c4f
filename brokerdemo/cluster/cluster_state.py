"""The supervisor's view of the cluster, read from znodes or derived from events, and the settings that brokers reject.

A `ClusterState` is not an atomic snapshot, because its znodes are read with separate requests. It is used for status
output and for resolving targets, never for decisions about partitions. Znodes that cannot be parsed are listed in
`problems`.
"""

import time
from collections import deque
from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import coordination
from brokerdemo import znodes
from brokerdemo.broker.metadata.controller_context import ControllerContext, side_by_side
from brokerdemo.cluster.replies import PartitionStatus, RejectedSetting, ScheduledMove, TopicStatus
from brokerdemo.controller import log_recovery
from brokerdemo.controller.model import Draining
from brokerdemo.durations import NS_PER_MS
from brokerdemo.internal_topics import OWN_TOPICS
from brokerdemo.observe.event_types import BrokerFenced, ConfigRejected, Controller, Event
from brokerdemo.observe.events import partition_name
from brokerdemo.observe.fault_report import Degraded

Key = tuple[str, int]
NO_STATE = znodes.PartitionState(znodes.NO_LEADER, 0, (), 0)
FENCINGS_KEPT = 3
_SETTINGS, _REQUESTS = "/config/", "/admin/"


class Leadership(NamedTuple):
    """The broker that is the controller or the leader of a partition, and the epoch in which it has that role."""

    broker: int
    epoch: int

    def to_json(self) -> Controller:
        return {"id": self.broker, "epoch": self.epoch}


class Registration(NamedTuple):
    """The value of `/workers/<id>`, and the czxid of that znode, which is the broker epoch."""

    worker: znodes.Worker
    epoch: int


class _MoveDue(NamedTuple):
    t_ns: int
    reason: str


@dataclass(frozen=True, slots=True)
class Partition:
    """The replicas and the state of a partition. `leader` is -1 while the partition is offline."""

    replicas: tuple[int, ...]
    leader: int
    leader_epoch: int
    isr: tuple[int, ...]
    adding: tuple[int, ...] = ()
    removing: tuple[int, ...] = ()
    waiting_for: tuple[int, ...] = ()
    """For an offline partition: the brokers whose return it waits for. One of them may be enough."""
    original: tuple[int, ...] = ()
    """During a reassignment: the replicas before it."""

    @property
    def moving(self) -> bool:
        """True while a reassignment of this partition is in progress."""
        return bool(self.adding or self.removing)

    @property
    def target(self) -> tuple[int, ...]:
        """The replicas that the partition has once its reassignment, if any, is complete."""
        return tuple(broker for broker in self.replicas if broker not in self.removing)

    def to_json(self, number: int) -> PartitionStatus:
        """Return the partition as `brokerdemo.status/1` lists it."""
        return {
            "partition": number,
            "leader": self.leader,
            "leader_epoch": self.leader_epoch,
            "replicas": list(self.replicas),
            "isr": list(self.isr),
            "adding": list(self.adding),
            "removing": list(self.removing),
            "waiting_for": list(self.waiting_for),
        }


@dataclass(slots=True)
class ClusterState:
    """The controller, the brokers and the partitions, as read at the monotonic time `read_ns`."""

    read_ns: int = 0
    controller: Leadership | None = None
    workers: dict[int, Registration] = field(default_factory=dict)
    partitions: dict[Key, Partition] = field(default_factory=dict)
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

    @property
    def racks(self) -> dict[int, str]:
        """The rack of each broker that may receive replicas: those that are registered and are not being drained."""
        return {b: worker.rack for b, (worker, _epoch) in self.workers.items() if b not in self.draining.brokers}

    @property
    def targets(self) -> dict[Key, tuple[int, ...]]:
        """The replicas that each partition has once its reassignment, if any, is complete."""
        return {key: partition.target for key, partition in self.partitions.items()}

    def users(self) -> "ClusterState":
        """Return a copy of this state without the internal topics."""
        partitions = {(topic, number): p for (topic, number), p in self.partitions.items() if topic not in OWN_TOPICS}
        topics = [topic for topic in self.topics if topic not in OWN_TOPICS]
        return replace(self, partitions=partitions, topics=topics)

    def with_leaders_of(self, seen: "ClusterState") -> "ClusterState":
        """Return a copy of this state, updated with the leaders in `seen` that have a higher leader epoch.

        Another fault may have moved a leadership since the znodes were read.
        """
        partitions = dict(self.partitions)
        for key, newer in seen.partitions.items():
            if key in partitions and newer.leader_epoch > partitions[key].leader_epoch:
                partitions[key] = replace(partitions[key], leader=newer.leader, leader_epoch=newer.leader_epoch)
        return replace(self, partitions=partitions)

    def led_only_by(self, serving: Container[int]) -> "ClusterState":
        """Return a copy in which every partition whose leader is not in `serving` has no leader.

        A partition's znode still names a dead leader until the controller has elected a new one.
        """
        partitions = {
            key: p if p.leader in serving else replace(p, leader=znodes.NO_LEADER) for key, p in self.partitions.items()
        }
        return replace(self, partitions=partitions)

    def led_by(self, broker: int) -> dict[str, int]:
        """Return the partitions that `broker` leads, with their leader epochs."""
        return {partition_name(*key): p.leader_epoch for key, p in self.partitions.items() if p.leader == broker}

    def followed_by(self, broker: int) -> list[str]:
        """Return the partitions in which `broker` is an in-sync follower."""
        return [partition_name(*k) for k, p in self.partitions.items() if p.leader != broker and broker in p.isr]

    def out_of_sync(self, broker: int) -> list[str]:
        """Return the partitions in which `broker` is a replica outside the ISR."""
        return [partition_name(*k) for k, p in self.partitions.items() if broker in p.replicas and broker not in p.isr]

    def topics_json(self, *, internal: bool = False) -> list[TopicStatus]:
        """Return the user topics, or the internal topics, in the format of `status`."""
        topics: dict[str, list[PartitionStatus]] = {
            name: [] for name in self.topics if (name in OWN_TOPICS) == internal
        }
        for (name, number), partition in sorted(self.partitions.items()):
            if name in topics:
                topics[name].append(partition.to_json(number))
        return [{"name": name, "partitions": partitions} for name, partitions in topics.items()]

    def partitions_json(self, topic: str) -> list[PartitionStatus]:
        """Return the partitions of one topic in the format of `status`, sorted by number."""
        return [p.to_json(number) for (name, number), p in sorted(self.partitions.items()) if name == topic]

    def degraded(self) -> Degraded:
        """Count the user partitions, and those among them that are under-replicated or offline."""
        parts = self.users().partitions.values()
        return {
            "partitions": len(parts),
            "under_replicated": sum(1 for p in parts if set(p.replicas) - set(p.isr)),
            "offline": sum(1 for p in parts if p.leader < 0),
        }


async def read(zk: coordination.Client, after_read: Callable[[], None] = lambda: None) -> ClusterState:
    """Read the znodes, calling `after_read` as replies arrive. Client errors propagate."""
    state = ClusterState(read_ns=time.monotonic_ns())

    def reject(error: znodes.ZnodeValueError) -> None:
        state.problems.append(str(error))
        state.unreadable.add(error.znode)

    async def master() -> None:
        try:
            elected = znodes.Master.decode((await zk.get(znodes.MASTER))[0])
            state.controller = Leadership(elected.broker, elected.controller_epoch)
        except coordination.NoNodeError:
            pass
        except znodes.ZnodeValueError as error:
            reject(error)

    reader = ControllerContext(zk, reject, known=lambda _topic: ())
    reader.after_read = after_read
    await reader.read_draining()  # first, so that the topics include every assignment that preceded a drain
    await side_by_side([master, reader.read_workers, reader.read_all_topics, reader.read_balanced])
    state.draining = reader.view.draining
    state.balanced = reader.view.balanced or state.balanced
    state.workers = {
        broker_id: Registration(broker.worker, broker.epoch) for broker_id, broker in reader.view.brokers.items()
    }
    state.topics = sorted(reader.view.topics)
    live, intact_since = reader.view.live, reader.view.intact_since
    for name, topic in reader.view.topics.items():
        state.assigned_ms[name] = reader.topic_stats[name].mtime_ms
        state.created_zxid[name] = reader.topic_stats[name].czxid
        if topic.topic.request is not None and not topic.topic.partitions:
            state.unplaced[name] = topic.topic.request
        for number, assigned in topic.topic.partitions.items():
            its, _version = topic.states.get(number, (NO_STATE, 0))
            state.partitions[name, number] = Partition(
                assigned.replicas,
                its.leader,
                its.leader_epoch,
                its.isr,
                assigned.adding,
                assigned.removing,
                log_recovery.awaited(assigned, its, live, intact_since),
                assigned.original if assigned.moving else (),
            )
    return state


class StateFromEvents:
    """Tracks the controller and the partition leaders from events, as a fallback when znodes cannot be read.

    The result is complete only if all brokers of the cluster run on this host.
    """

    def __init__(self) -> None:
        self.controller: Leadership | None = None
        self._roles: dict[Key, Leadership] = {}
        self.led_at_seq: dict[Key, int] = {}
        """For each partition, the `seq` of the latest event in which a leader began to serve it."""
        self._following: dict[Key, set[int]] = {}
        self._moves_due: dict[int, _MoveDue] = {}
        self.fencings: dict[int, deque[BrokerFenced]] = {}
        """The latest times at which each broker fenced itself, since a fault was last injected or healed."""

    def replica_moves_due(self, registered: Container[int] = ()) -> list[ScheduledMove]:
        """Return the scheduled replica moves.

        Moves away from a lost broker are left out if that broker is `registered` again, which the controller may not
        have noticed yet.
        """
        now_ns = time.monotonic_ns()
        return [
            {"broker": broker, "in_ms": max(0, t_ns - now_ns) // NS_PER_MS, "reason": reason}
            for broker, (t_ns, reason) in sorted(self._moves_due.items())
            if reason != "broker_lost" or broker not in registered
        ]

    def _moves_begun(self, brokers: Iterable[int]) -> None:
        for broker in list(brokers):
            self._moves_due.pop(broker, None)

    def listen(self, event: Event) -> None:
        """Update the state with an event. This is a listener of the event log."""
        match event["event"]:
            case "controller_elected":
                # A new controller restarts the delays, and reports its own schedule.
                self._moves_due.clear()
                if self.controller is None or event["controller_epoch"] >= self.controller.epoch:
                    self.controller = Leadership(event["broker"], event["controller_epoch"])
            case "leader_started" | "follower_started" as name:
                key = (event["topic"], event["partition"])
                broker, epoch = event["broker"], event["leader_epoch"]
                following = self._following.setdefault(key, set())
                if name == "follower_started":
                    following.add(broker)
                elif key not in self._roles or epoch >= self._roles[key].epoch:
                    self._roles[key] = Leadership(broker, epoch)
                    following.discard(broker)
                if name == "leader_started":
                    self.led_at_seq[key] = event.get("seq", 0)
            case "replica_moves_scheduled":
                self._moves_due[event["broker"]] = _MoveDue(event["t_ns"] + event["in_ms"] * NS_PER_MS, event["reason"])
            case "broker_fenced":
                self.fencings.setdefault(event["broker"], deque(maxlen=FENCINGS_KEPT)).append(event)
            case "fault_injected" | "fault_healed":
                self.fencings.clear()
            case "broker_registered":
                self._moves_begun([event["broker"]])
            case "assignment_planned" if event["moves"]:
                self._moves_begun(event.get("brokers", ()))
            case "replica_moves_finished" if not event["partitions"]:
                self._moves_begun(broker for broker, due in self._moves_due.items() if due.reason == "broker_joined")
            case "partition_offline":
                self._roles.pop((event["topic"], event["partition"]), None)
            case "broker_lost":
                for followers in self._following.values():
                    followers.discard(event["broker"])
            case "topic_deleted":
                for key in [(topic, number) for topic, number in self._roles if topic == event["topic"]]:
                    self._roles.pop(key)
                    self._following.pop(key, None)
                    self.led_at_seq.pop(key, None)

    def leader_epochs(self) -> dict[str, int]:
        """Return for each partition the highest leader epoch at which a leader has begun to serve it."""
        return {partition_name(*key): leader.epoch for key, leader in self._roles.items()}

    def state(self) -> ClusterState:
        """Return the tracked state. A partition's replicas are taken to be the brokers that lead or follow it."""
        tracked = ClusterState(read_ns=time.monotonic_ns(), controller=self.controller)
        for key, (leader, epoch) in self._roles.items():
            isr = (leader, *sorted(self._following.get(key, set()) - {leader}))
            tracked.partitions[key] = Partition(isr, leader, epoch, isr)
        tracked.topics = sorted({topic for topic, _ in self._roles})
        return tracked


class RejectedSettings:
    """Tracks the settings that brokers have rejected, for `status`.

    A rejected setting stays listed until that broker reports the next version of the znode or is restarted. An invalid
    znode outside /config stays listed as long as it is invalid, even if the controller changes. A rejected request
    under /admin is not listed, because its client receives the error.
    """

    def __init__(self) -> None:
        self._by: dict[tuple[int, str], dict[str, ConfigRejected]] = {}
        """The rejections by broker and znode, then by the name of the setting."""

    def listen(self, event: Event) -> None:
        match event["event"]:
            case "config_rejected" if not event["znode"].startswith(_REQUESTS):
                where = (event["broker"], event["znode"])
                known = self._by.get(where, {})
                if any(one.get("mzxid") != event.get("mzxid") for one in known.values()):
                    known = {}
                self._by[where] = {**known, str(event["key"]): event}
            case "config_applied":
                # A broker rejects single settings of a version first and then reports that version as applied.
                where, version = (event["broker"], event["znode"]), event.get("mzxid")
                if any(version is None or one.get("mzxid") != version for one in self._by.get(where, {}).values()):
                    del self._by[where]
            case "process_started" if "broker" in event:
                self._by = {
                    (broker, znode): keys for (broker, znode), keys in self._by.items() if broker != event["broker"]
                }
            case "controller_elected":
                # The new controller has read and rewritten the epoch.
                self._by = {
                    (broker, znode): keys for (broker, znode), keys in self._by.items() if znode != znodes.MASTER_EPOCH
                }

    def now(self, unreadable: Container[str] | None) -> list[RejectedSetting]:
        """Return the current rejections. `unreadable` has the paths of the invalid znodes, or is None if unknown."""
        current = [
            event
            for (_broker, znode), keys in self._by.items()
            for event in keys.values()
            if unreadable is None or znode.startswith(_SETTINGS) or znode == znodes.MASTER_EPOCH or znode in unreadable
        ]
        return [
            {"broker": e["broker"], "znode": e["znode"], "key": e["key"], "value": e["value"], "reason": e["reason"]}
            for e in current
        ]
