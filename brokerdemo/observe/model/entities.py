"""The states of a cluster's brokers, coordination servers and partitions, and the records of their changes.

All values are immutable, so a change can keep the old one and a copy of the whole state is cheap.
"""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Final, Literal, NamedTuple

from brokerdemo.common.topic_partition import TopicPartition
lazy from brokerdemo.common.event_types import BaseEvent, Controller, PartitionStatus

NO_LEADER: Final = -1
UNKNOWN_EPOCH: Final = -1
BrokerState = Literal["live", "suspect", "paused", "dead"]
type ServerRole = Literal["looking", "leader", "follower", "observer"]


class Process(Enum):
    """What the supervisor knows about the process of a broker or a coordination server."""

    REMOTE = auto()
    """The process runs on another host, so nothing is known."""
    STARTING = auto()
    """The process runs, but has not registered (a broker) or accepted clients (a server) yet."""
    RUNNING = auto()
    PAUSED = auto()
    STOPPING = auto()
    """A controlled shutdown has begun."""
    DEAD = auto()
    """The process has exited, or SIGKILL was sent."""


class Silence(NamedTuple):
    """A fault keeps a broker's heartbeats from the coordination service. Its session expires by `until_ns`."""

    until_ns: int
    timeout_ms: int


class Broker(NamedTuple):
    """A broker. Its process and its registration change independently: a dead broker may still be registered."""

    process: Process = Process.REMOTE
    pid: int | None = None
    """The pid of its latest process; None if no process was started on this host."""
    started_ns: int = 0
    epoch: int | None = UNKNOWN_EPOCH
    """The czxid of `/workers/<id>`; None while that znode does not exist."""
    epoch_ns: int = 0
    """The time of the evidence for `epoch`. Older evidence is ignored."""
    is_fenced: bool = False
    host: str = ""
    port: int = 0
    session_timeout_ms: int | None = None
    silence: Silence | None = None
    led: tuple[str, ...] = ()
    """The partitions that it led when it was paused or cut off. It cannot know that it has lost them."""

    @property
    def is_registered(self) -> bool:
        return self.epoch is not None

    @property
    def is_replaced(self) -> bool:
        """True if the broker is registered by a process that the supervisor has not started, instead of its own."""
        return self.process is Process.REMOTE and self.pid is not None and self.is_registered

    @property
    def is_running(self) -> bool:
        """True unless the broker is known to be dead or paused. A fenced broker still copies from its leaders."""
        if self.process is Process.REMOTE:
            return self.is_registered
        return self.process not in (Process.DEAD, Process.PAUSED)

    @property
    def state(self) -> BrokerState:
        """The state that `status` shows. A broker is `suspect` while its process and its registration disagree."""
        if self.process is Process.PAUSED:
            return "paused"
        if self.process in (Process.RUNNING, Process.REMOTE) and self.is_registered and not self.is_fenced:
            return "live"
        return "suspect" if self.is_running or self.is_registered else "dead"


class OwnRegistration(NamedTuple):
    """The last registration that a broker has reported itself, as opposed to one that was read from its znode."""

    pid: int | None
    epoch: int


class Damage(NamedTuple):
    """`kill` has deleted data of a broker. `kind` is `lose-disk` or `power-cut`."""

    kind: str
    broker_epoch: int


class LastLeader(NamedTuple):
    """The broker that Kafka 4 elects once no eligible replica is left, and the kind of its `Damage`, if any."""

    broker: int
    damage: str | None = None


class Server(NamedTuple):
    """A coordination server. A standalone server has no role."""

    process: Process = Process.RUNNING
    role: ServerRole | None = None
    epoch: int | None = None
    leader: str | None = None
    vote: str | None = None
    zxid: int | None = None
    """The last zxid in its own history, as of its latest vote for itself."""
    observes: bool = False
    """True for an observer, also while it has no leader."""


class EnsembleLeader(NamedTuple):
    """The coordination server that leads the ensemble, and its epoch."""

    name: str
    epoch: int


class Leadership(NamedTuple):
    """The broker that is the controller, and its controller epoch."""

    broker: int
    epoch: int

    def to_json(self) -> Controller:
        return {"id": self.broker, "epoch": self.epoch}


class IsrStamp(NamedTuple):
    """Orders the reports of a partition's ISR: by the state znode's version if both have one, and else as tuples.

    In the recordings of earlier releases, the controller writes first in each leader epoch, and then the leader.
    """

    leader_epoch: int = UNKNOWN_EPOCH
    is_after_controller: bool = False
    t_ns: int = 0
    version: int | None = None


def lagging_among(replicas: Sequence[int], isr: Sequence[int], adding: Sequence[int]) -> tuple[int, ...]:
    """Return the replicas that make a partition under-replicated. As in Kafka, one that is being added never does."""
    is_under_replicated = len(isr) < len(replicas) - len(adding)
    return tuple(sorted(set(replicas) - {*isr, *adding})) if is_under_replicated else ()


class Partition(NamedTuple):
    """A partition. The fields up to `original` are stored in its znodes, and the others follow from events."""

    replicas: tuple[int, ...] = ()
    leader: int = NO_LEADER
    """The elected leader, even if it is dead."""
    leader_epoch: int = UNKNOWN_EPOCH
    """Unknown until the controller has written the partition's first state."""
    isr: tuple[int, ...] = ()
    adding: tuple[int, ...] = ()
    removing: tuple[int, ...] = ()
    waiting_for: tuple[int, ...] = ()
    """For an offline partition: the brokers whose return it waits for. One of them may be enough."""
    original: tuple[int, ...] = ()
    """During a reassignment: the replicas before it."""
    started: Mapping[int, int] = frozendict()
    """For each broker, the latest leader epoch in which it has begun to lead or to follow."""
    is_assigned: bool = False
    """False while `replicas` is only inferred from `started`."""
    isr_stamp: IsrStamp = IsrStamp()
    still_awaited: tuple[int, ...] = ()
    """The followers that the controller has removed from the ISR, until the leader has read that."""
    written_ns: int = 0
    """The time of the latest evidence of a write to its znodes. A read that began earlier may be outdated."""
    last_leader: LastLeader | None = None
    """Known only from `status`, and only for an offline partition to which Kafka 4's election applies."""

    @property
    def moving(self) -> bool:
        """True while a reassignment of this partition is in progress."""
        return bool(self.adding or self.removing)

    @property
    def target(self) -> tuple[int, ...]:
        """The replicas that the partition has once its reassignment, if any, is complete."""
        if not self.removing:
            return self.replicas
        return tuple(broker for broker in self.replicas if broker not in self.removing)

    @property
    def lagging(self) -> tuple[int, ...]:
        """The replicas that make the partition under-replicated."""
        return lagging_among(self.replicas, self.isr, self.adding)

    @property
    def is_served(self) -> bool:
        """True if the elected leader has taken over."""
        return self.has_started(self.leader)

    def has_started(self, broker: int) -> bool:
        """Return True if a broker has taken up its role in the current leader epoch."""
        # `started` can be ahead: a `follower_started` that names no leader does not advance `leader_epoch`.
        return broker in self.started and self.started[broker] >= self.leader_epoch

    def has_same_status(self, other: Partition) -> bool:
        """Return True if `to_json` has the same result for both. It is much faster than comparing those results."""
        # Different fields can still give the same JSON, which shows an unknown leader epoch as 0.
        return self[:_STATUS_FIELDS] == other[:_STATUS_FIELDS] or self.to_json(0) == other.to_json(0)

    def to_json(self, number: int) -> PartitionStatus:
        """Return the partition as `brokerdemo.status/1` lists it."""
        return {
            "partition": number,
            "leader": self.leader,
            "leader_epoch": max(0, self.leader_epoch),
            "replicas": list(self.replicas),
            "isr": list(self.isr),
            "adding": list(self.adding),
            "removing": list(self.removing),
            "waiting_for": list(self.waiting_for),
        }

    def with_json(self, stored: PartitionStatus) -> Partition:
        """Return a copy with the values that `to_json` has written.

        `status` shows a dead or fenced leader as -1, and names it in `elected_leader`. An empty ISR means that the
        controller has not written the partition's first state, so the leader epoch of 0 is only a placeholder.
        """
        replicas, adding = tuple(stored["replicas"]), tuple(stored["adding"])
        removing = tuple(stored["removing"])
        return Partition(
            replicas=replicas,
            leader=stored.get("elected_leader", stored["leader"]),
            leader_epoch=stored["leader_epoch"] if stored["isr"] else UNKNOWN_EPOCH,
            isr=tuple(stored["isr"]),
            adding=adding,
            removing=removing,
            waiting_for=tuple(stored["waiting_for"]),
            started=self.started,
            is_assigned=True,
            isr_stamp=self.isr_stamp,
            written_ns=self.written_ns,
            original=tuple(broker for broker in replicas if broker not in adding) if adding or removing else (),
            last_leader=LastLeader(stored["last_leader"], stored.get("last_leader_damage"))
            if "last_leader" in stored
            else None,
        )


_STATUS_FIELDS: Final = Partition._fields.index("original")


class ScheduledMoves(NamedTuple):
    """Replica moves that the controller has announced for one broker. `reason` is `broker_lost` or `broker_joined`."""

    due_ns: int
    reason: str


# --- changes
# A change has the time of its evidence. `before` is None for a new entity, and `after` for a deleted one.


class BrokerChange(NamedTuple):
    broker: int
    before: Broker | None
    after: Broker | None
    evidence: BaseEvent

    @property
    def is_loss(self) -> bool:
        """True if the broker's registration has ended. A recording may first mention a broker when it is lost."""
        if self.before is None:
            # A new broker that is starting is not registered either, but it has had no registration to lose.
            return self.after is None or not (self.after.is_registered or self.after.process is Process.STARTING)
        return self.before.is_registered and not (self.after and self.after.is_registered)


class ServerChange(NamedTuple):
    server: str
    before: Server | None
    after: Server
    evidence: BaseEvent


class ControllerChange(NamedTuple):
    before: Leadership | None
    after: Leadership | None
    evidence: BaseEvent


class PartitionChange(NamedTuple):
    key: TopicPartition
    before: Partition | None
    after: Partition | None
    evidence: BaseEvent

    @property
    def elected(self) -> int | None:
        """The new leader, if the partition had another one or none. A new partition has not changed its leader."""
        if self.before is None or self.after is None or self.before.leader_epoch == UNKNOWN_EPOCH:
            return None
        return None if self.after.leader in (NO_LEADER, self.before.leader) else self.after.leader

    @property
    def is_takeover(self) -> bool:
        """True if the elected leader has just begun to serve."""
        if self.after is None or not self.after.is_served:
            return False
        if self.before is None or not self.before.is_served:
            return True
        return self.before.leader_epoch != self.after.leader_epoch  # one event has brought the election too

    @property
    def is_going_offline(self) -> bool:
        """True if the controller has just left the partition without a leader."""
        was_offline = self.before is not None and self.before.leader == NO_LEADER
        return self.after is not None and self.after.leader == NO_LEADER and not was_offline


class ConditionChange(NamedTuple):
    """A change that concerns the whole cluster: a fault has begun or ended, a setting, or the cluster's phase."""

    evidence: BaseEvent


Change = BrokerChange | ServerChange | ControllerChange | PartitionChange | ConditionChange
