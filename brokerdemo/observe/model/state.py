"""The present state of a cluster, and how each event changes it.

The events of different processes arrive in any order, so each fact is ordered by what the cluster itself guarantees:
the controller by its epoch, a registration by its time, and a partition as `partition_updates.py` describes.

Some changes cause no event, such as the last write of a controller that is killed, or an ISR change on another host.
So the supervisor compares each read of the znodes with this state, and emits the differences as `znodes_read`.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from copy import copy, deepcopy
from itertools import count
from typing import Any, Final, Literal, Self

from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.internal_topics import OFFSETS_TOPIC, OWN_TOPICS, partition_of
from brokerdemo.kafka.min_isr import configured_min_isr, effective_min_isr
from brokerdemo.observe import event_types as ev
from brokerdemo.observe.event_types import BaseEvent, Lost, PartitionStatus, is_a
from brokerdemo.observe.events import SafetyOff
from brokerdemo.observe.fault_kinds import are_cut, kind_of
from brokerdemo.observe.model.entities import (
    NO_LEADER,
    UNKNOWN_EPOCH,
    Broker,
    BrokerChange,
    Change,
    ConditionChange,
    ControllerChange,
    Leadership,
    Partition,
    PartitionChange,
    Process,
    ScheduledMoves,
    Server,
    ServerChange,
    ServerRole,
    Silence,
)
from brokerdemo.observe.model.partition_updates import (
    DeletedTopics,
    with_assignment,
    with_finished_move,
    with_leader,
    with_started_replica,
    with_written_isr,
    with_znodes,
)
from brokerdemo.topic_partition import TopicPartition

# These repeat `znodes` and `settings`, which are too slow to import for `brokerdemo status`.
CLUSTER_CONFIG, TOPIC_CONFIGS = "/config/cluster", "/config/topics/"
MIN_ISR: Final = "min.insync.replicas"
TRANSACTIONS_MIN_ISR: Final = "transaction.state.log.min.isr"
DEFAULT_MIN_ISR: Final = 2
LOSSES_MAX: Final = 20_000
LATE_REPORT_NS: Final = NS_PER_S
"""For how long after a broker has registered a report of its loss may still be about its previous registration."""
PARTITION_EVENTS: Final = frozenset({"leader_started", "follower_started", "isr_changed", "partition_offline"})
"""The events that change one partition and nothing else. A failover has about three for each affected partition."""
_ReplicaStarted = ev.LeaderStarted | ev.FollowerStarted
_IsrWritten = ev.IsrChanged | ev.PartitionOffline
_SIGNALLED: Final = {"KILL": Process.DEAD, "STOP": Process.PAUSED, "TERM": Process.STOPPING, "INT": Process.STOPPING}
_ROLES: Final[Mapping[str, ServerRole]] = {"coordination_following": "follower", "coordination_observing": "observer"}
_NEW_BROKER, _REMOVED_BROKER, _NEW_PARTITION = Broker(), Broker(epoch=None), Partition()


def is_evidence(event: BaseEvent) -> bool:
    """Return False for an event that a test or a scenario has emitted. It may have any name and any fields."""
    return event.get("source") != "runner"


class State:
    """What is known about a cluster now. Only `apply` and `undo` change it."""

    def __init__(self) -> None:
        self.started: ev.ClusterStarting | None = None
        self.phase: Literal["starting", "up", "stopping"] | None = None
        self.is_external = False
        """True for a cluster that is observed only through Kafka's API, which shows no znodes."""
        self.brokers: dict[int, Broker] = {}
        self.removed: frozenset[int] = frozenset()
        """The ids of the brokers that were removed. Partitions keep their replicas on them until those are moved."""
        self.servers: dict[str, Server] = {}
        """The coordination servers of this host, by name."""
        self.is_connected = True
        """Whether the supervisor is connected to the coordination service."""
        self.controller: Leadership | None = None
        self.controller_epoch = 0
        """The highest controller epoch so far. It is kept while there is no controller."""
        self.partitions: dict[TopicPartition, Partition] = {}
        self.faults: dict[str, ev.FaultInjected] = {}
        """The faults that last until they are healed, by id: those of networks and disks, and pauses."""
        self.scheduled_moves: dict[int, ScheduledMoves] = {}
        self.applied: dict[str, Mapping[str, Any]] = {}
        """The settings that brokers have applied, by znode."""
        self.written: dict[str, Mapping[str, str | None]] = {}
        """The settings that `config set` has written, by znode."""
        self.groups: frozenset[str] = frozenset()
        """The consumer groups that the samples have shown since the last one in which every broker was live."""
        self.counts_acks = False
        """True if the supervisor reports the loss of acknowledged records, as of the latest fault."""
        self.losses: deque[tuple[int, Lost]] = deque(maxlen=LOSSES_MAX)
        """The latest acknowledged records that were lost, and when that was found."""
        self.safety_off = SafetyOff()
        self._controller_ns = 0
        self._deleted = DeletedTopics()
        self._registered: dict[int, tuple[int | None, int]] = {}
        """For each broker: the pid and the broker epoch of the last registration that it has reported itself."""
        self._changes: list[Change] = []
        self._event: BaseEvent

    def copy(self) -> Self:
        """Return a state that changes independently of this one."""
        other = copy(self)
        vars(other).update({name: copy(value) for name, value in vars(self).items() if isinstance(value, dict)})
        other.losses = self.losses.copy()
        other.safety_off = deepcopy(self.safety_off)
        return other

    # --- queries

    def broker(self, broker: int) -> Broker:
        """Return a broker. One that no event has named is taken to be a registered broker of another host."""
        return self.brokers.get(broker, _REMOVED_BROKER if broker in self.removed else _NEW_BROKER)

    @property
    def has_user_topics(self) -> bool:
        return any(key.topic not in OWN_TOPICS for key in self.partitions)

    @property
    def counts_all_acks(self) -> bool:
        """True if every loss of an acknowledged record causes an event. Brokers of other hosts count none."""
        return self.counts_acks and all(broker.process is not Process.REMOTE for broker in self.brokers.values())

    def lost_among(self, partition: str, from_offset: int, to_offset: int) -> int:
        """Count the offsets from `from_offset` up to `to_offset` that were reported as acknowledged and lost."""
        ranges = (one for _, one in self.losses if one["partition"] == partition)
        lost = sum(len(range(max(from_offset, one["first"]), min(to_offset, one["last"] + 1))) for one in ranges)
        return min(lost, to_offset - from_offset)

    def setting(self, name: str, topic: str) -> Any:
        """Return the value that brokers have applied for a topic's setting, or None if it has its default."""
        cluster = self.applied.get(CLUSTER_CONFIG, {})
        return self.applied.get(TOPIC_CONFIGS + topic, {}).get(name, cluster.get(name))

    def min_isr(self, key: TopicPartition, partition: Partition) -> int:
        """Return the number of in-sync replicas that a partition's leader requires for a write with `acks=all`."""
        # `cluster_starting` has these two fields only with `--like-kafka`, which changes the defaults.
        default = self.started.get("min_insync_replicas", DEFAULT_MIN_ISR) if self.started else DEFAULT_MIN_ISR
        for_transactions = self.started.get("transactions_min_isr") if self.started else None
        cluster = self.applied.get(CLUSTER_CONFIG, {})
        configured = configured_min_isr(
            key.topic,
            of_topic=self.applied.get(TOPIC_CONFIGS + key.topic, {}).get(MIN_ISR),
            of_transactions=cluster.get(TRANSACTIONS_MIN_ISR, for_transactions),
            of_cluster=cluster.get(MIN_ISR, default),
        )
        return effective_min_isr(int(configured), partition.original or partition.replicas, partition.target)

    def groups_by_partition(self, names: Iterable[str] | None = None) -> dict[TopicPartition, list[str]]:
        """Return these or all known consumer groups, by their partition of `__consumer_offsets`."""
        # The first missing number is the partition count. It is 0 until `__consumer_offsets` has been created.
        partitions = next(number for number in count() if TopicPartition(OFFSETS_TOPIC, number) not in self.partitions)
        groups: dict[TopicPartition, list[str]] = {}
        for group in sorted(self.groups if names is None else names) if partitions else ():
            groups.setdefault(TopicPartition(OFFSETS_TOPIC, partition_of(group, partitions)), []).append(group)
        return groups

    def affected_by(self, change: ConditionChange) -> Iterable[TopicPartition]:
        """Return the partitions whose outages may depend on a change. A topic's setting concerns only its own."""
        event = change.evidence
        if is_a(event, ev.ConfigWritten):
            return ()  # it has no effect until a broker applies it
        if not is_a(event, ev.ConfigApplied):
            return self.partitions
        if {MIN_ISR, TRANSACTIONS_MIN_ISR}.isdisjoint(event["changed"]):
            return ()
        if not event["znode"].startswith(TOPIC_CONFIGS):
            return self.partitions
        topic = event["znode"].removeprefix(TOPIC_CONFIGS)
        return [key for key in self.partitions if key.topic == topic]

    @property
    def has_live_controller(self) -> bool:
        return self.controller is not None and self.broker(self.controller.broker).state == "live"

    def spare_brokers(self, partition: Partition) -> int:
        """Count the registered brokers to which a replica of this partition could move."""
        return sum(one.is_registered and broker not in partition.replicas for broker, one in self.brokers.items())

    def moves_due(self) -> dict[int, ScheduledMoves]:
        """Return the announced replica moves by broker, except those that have become needless or impossible."""
        due: dict[int, ScheduledMoves] = {}
        moving_first: set[int] = set()  # their replicas take the spare brokers
        for broker, moves in sorted(self.scheduled_moves.items(), key=lambda item: item[1].due_ns):
            if moves.reason != "broker_lost":
                due[broker] = moves
            elif not self.broker(broker).is_registered and self._can_move_from(broker, moving_first):
                due[broker] = moves
                moving_first.add(broker)
        return dict(sorted(due.items()))

    def _can_move_from(self, lost: int, moving_first: set[int]) -> bool:
        """Return True if some replica of a lost broker has a leader to copy from, and a broker to move to.

        Example: of four brokers, 1 and then 2 are lost. A partition on 1, 2 and 3 has one spare broker, and the
        replica of broker 1 takes it.
        """
        held = (one for one in self.partitions.values() if lost in one.target and one.leader != NO_LEADER)
        return any(self.spare_brokers(one) > len(moving_first.intersection(one.target)) for one in held)

    def are_cut(self, one: int | str, other: int | str) -> bool:
        """Return True if the link between two processes is cut, in any direction."""
        return are_cut(self.faults.values(), one, other)

    def is_isolated(self, broker: int) -> bool:
        """Return True if a broker is cut from all coordination servers in both directions, which ends its session."""
        cuts = [fault for fault in self.faults.values() if fault.get("direction") == "both"]
        # An external coordination service has no entry in `servers`, and a cut names it `coordination`.
        return bool(cuts) and all(are_cut(cuts, broker, server) for server in self.servers or ["coordination"])

    def faults_of(self, process: int | str) -> list[ev.FaultInjected]:
        """Return the lasting faults of a process, including those that name it as the other end of a link."""
        return [fault for fault in self.faults.values() if process in (fault["target"], *fault.get("peers", ()))]

    def voters(self) -> list[str]:
        """Return the names of the coordination servers that are not observers."""
        return sorted(name for name, server in self.servers.items() if not server.observes)

    def coordination_leader(self) -> tuple[str, int] | None:
        """Return the name and the epoch of the ensemble's leader. A paused one may not know that it was replaced."""
        leaders = [(name, server.epoch or 0) for name, server in self.servers.items() if server.role == "leader"]
        return max(leaders, key=lambda leader: leader[1], default=None)

    def compare(
        self,
        read_ns: int,
        controller: Leadership | None,
        brokers: Mapping[int, Broker],
        partitions: Mapping[TopicPartition, Partition],
    ) -> ev.ZnodesRead | None:
        """Return the event that corrects this state with a read of the znodes, or None if they agree.

        The read began at `read_ns`. A value whose evidence is younger than that is not corrected.
        """
        event: ev.ZnodesRead = {"event": "znodes_read", "t_ns": read_ns}
        if controller != self.controller and self._controller_ns <= read_ns:
            event["controller"] = None if controller is None else controller.to_json()
        if registrations := list(self._differing_registrations(read_ns, brokers)):
            event["brokers"] = registrations
        if differing := dict(self._differing_partitions(read_ns, partitions)):
            event["partitions"] = differing
        return event if event.keys() & {"controller", "brokers", "partitions"} else None

    def _differing_registrations(
        self, read_ns: int, brokers: Mapping[int, Broker]
    ) -> Iterator[tuple[int, int | None, str, int]]:
        for broker in sorted(self.brokers.keys() | brokers.keys()):
            # Unlike in `broker`, a missing broker counts as unregistered, so that the read adds one that no event has
            # named.
            known, read = self.brokers.get(broker, _REMOVED_BROKER), brokers.get(broker, _REMOVED_BROKER)
            if known.epoch != read.epoch and known.epoch_ns <= read_ns:
                yield broker, read.epoch, read.host, read.port

    def _differing_partitions(
        self, read_ns: int, partitions: Mapping[TopicPartition, Partition]
    ) -> Iterator[tuple[str, PartitionStatus | None]]:
        """Yield the name and the stored values of each partition that must be corrected; None if it is gone."""
        for key in self.partitions.keys() - partitions.keys():
            if self.partitions[key].written_ns <= read_ns:
                yield str(key), None
        for key, stored in partitions.items():
            known = self._partition(key)
            if known.has_same_status(stored):
                continue
            # A write during the read may have come too late for it, unless the read shows a later election.
            may_be_outdated = known.written_ns > read_ns and stored.leader_epoch <= known.leader_epoch
            if not may_be_outdated or not known.is_assigned:  # replicas that were only inferred are always corrected
                yield str(key), stored.to_json(key.partition)

    # --- changes

    def apply(self, event: BaseEvent) -> list[Change]:
        """Update the state with an event, and return what has changed."""
        self._event, self._changes = event, []
        if is_evidence(event):
            # `metadata` is the source of the events that are derived from an external cluster's responses.
            self.is_external |= event.get("source") == "metadata"
            # Each of these returns False unless the event is one of its own. Most events are about partitions.
            if not (self._apply_to_partitions(event) or self._apply_to_brokers(event) or self._apply_to_servers(event)):
                self._apply_to_cluster(event)
        return self._changes

    def undo(self, change: Change) -> None:
        """Take back the latest change of a broker, a partition or the controller."""
        self._event = change.evidence
        match change:
            case BrokerChange(broker, before):
                self._put_broker(broker, before)
            case PartitionChange(key, before):
                self._put_partition(key, before)
            case ControllerChange(before):
                # Undoing an election also lowers the epoch, or a replay would ignore its `controller_elected`.
                self.controller, self.controller_epoch = before, before.epoch if before else self.controller_epoch - 1

    def _put_broker(self, broker: int, after: Broker | None) -> None:
        before = self.brokers.get(broker)
        if after != before:
            self._changes.append(BrokerChange(broker, before, after, self._event))
            if after is None:
                del self.brokers[broker]
            else:
                self.brokers[broker] = after
                # A new broker may have the id of one that was removed.
                self.removed -= {broker}

    def _put_partition(self, key: TopicPartition, after: Partition | None) -> None:
        before = self.partitions.get(key)
        if after != before:
            self._changes.append(PartitionChange(key, before, after, self._event))
            if after is None:
                del self.partitions[key]
            else:
                self.partitions[key] = after

    def _put_server(self, name: str, after: Server) -> None:
        if after != self.servers.get(name):
            self._changes.append(ServerChange(name, self.servers.get(name), after, self._event))
            self.servers[name] = after

    def _put_controller(self, after: Leadership | None) -> None:
        # Evidence that changes nothing counts too: `compare` must not override it with a read that began earlier.
        self._controller_ns = max(self._controller_ns, self._event["t_ns"])
        if after != self.controller:
            self._changes.append(ControllerChange(self.controller, after, self._event))
            self.controller = after
            self.controller_epoch = after.epoch if after else self.controller_epoch
            self.scheduled_moves.clear()  # the next controller announces its own schedule

    # --- partitions

    def _apply_to_partitions(self, event: BaseEvent) -> bool:
        if is_a(event, _ReplicaStarted):
            key = TopicPartition(event["topic"], event["partition"])
            if not self._is_of_deleted_topic(key, event):
                self._put_partition(key, with_started_replica(self._partition(key), event))
        elif is_a(event, _IsrWritten):
            key = TopicPartition(event["topic"], event["partition"])
            if not self._is_of_deleted_topic(key, event):
                self._put_partition(key, with_written_isr(self._partition(key), event))
        elif is_a(event, ev.AssignmentWritten):
            self._on_assignment_written(event)
        elif is_a(event, ev.ReplicaMovesScheduled):
            due_ns = event["t_ns"] + event["in_ms"] * NS_PER_MS
            self.scheduled_moves[event["broker"]] = ScheduledMoves(due_ns, event["reason"])
        elif is_a(event, ev.AssignmentPlanned):
            # The announced moves have begun, unless the plan only changes leaders or ISRs.
            self._unschedule(event.get("brokers", ()) if event["moves"] else ())
        elif is_a(event, ev.ReplicaMovesFinished) and not event["partitions"]:  # a new broker has needed no replicas
            self._unschedule([b for b, moves in self.scheduled_moves.items() if moves.reason == "broker_joined"])
        elif is_a(event, ev.ReplicaMovesFinished):
            for key in self.partitions.keys() & map(TopicPartition.parse, event["partitions"]):
                self._put_partition(key, with_finished_move(self.partitions[key]))
        elif is_a(event, ev.TopicDeleted):
            self._on_topic_deleted(event["topic"], event["t_ns"])
        else:
            return False
        return True

    def _partition(self, key: TopicPartition) -> Partition:
        return self.partitions.get(key, _NEW_PARTITION)

    def _on_topic_deleted(self, topic: str, t_ns: int) -> None:
        last_epoch = UNKNOWN_EPOCH
        for key, known in list(self.partitions.items()):
            if key.topic == topic and known.written_ns <= t_ns:  # otherwise the topic was created again
                last_epoch = max(last_epoch, known.leader_epoch)
                self._put_partition(key, None)
        self._deleted.add(topic, t_ns, last_epoch)

    def _is_of_deleted_topic(
        self, key: TopicPartition, event: ev.LeaderStarted | ev.FollowerStarted | ev.IsrChanged | ev.PartitionOffline
    ) -> bool:
        """Return True for a late event about a topic that has been deleted, and not about a new one of that name."""
        if key.topic not in self._deleted:
            return False
        if self._deleted.was_deleted_after(key.topic, event["t_ns"]):
            return True
        is_old_epoch = self._deleted.had_epoch(key.topic, event.get("leader_epoch", UNKNOWN_EPOCH))
        # If the partition is known, the topic was created again, and its events are ordered like any others.
        return is_old_epoch and key not in self.partitions

    def _unschedule(self, brokers: Iterable[int]) -> None:
        for broker in brokers:
            self.scheduled_moves.pop(broker, None)

    def _on_assignment_written(self, event: ev.AssignmentWritten) -> None:
        t_ns = event["t_ns"]
        for topic, number, replicas in event.get("replicas", ()):
            if not self._deleted.was_deleted_after(topic, t_ns):
                key = TopicPartition(topic, number)
                self._put_partition(key, with_assignment(self._partition(key), tuple(replicas), t_ns))
        for topic, number, leader, epoch in event.get("changes", ()):
            if not self._deleted.was_deleted_after(topic, t_ns):
                key = TopicPartition(topic, number)
                self._put_partition(key, with_leader(self._partition(key), leader, epoch, t_ns))

    # --- brokers and the controller

    def _apply_to_brokers(self, event: BaseEvent) -> bool:
        if is_a(event, ev.ProcessStarted) and "broker" in event:
            self._on_broker_started(event)
        elif is_a(event, ev.ProcessExited) and "broker" in event:
            self._on_broker_exited(event)
        elif is_a(event, ev.BrokerRegistered):
            self._on_broker_registered(event)
        elif is_a(event, ev.BrokerFenced):
            # The event may arrive after the broker was killed, and a dead broker is not fenced.
            self._update(event["broker"], is_fenced=self.broker(event["broker"]).process is not Process.DEAD)
        elif is_a(event, ev.BrokerUnfenced):
            # Its heartbeats get through again, so it also learns which partitions it still leads.
            self._update(event["broker"], is_fenced=False, silence=None, led=())
        elif is_a(event, ev.BrokerStopping):
            known = self.broker(event["broker"])
            # Ignore a late event of a process that has exited since, or that a restart has replaced.
            if known.process is not Process.DEAD and event["t_ns"] >= known.started_ns:
                self._end_pause(event["broker"])  # `restart` resumes a paused broker in order to stop it
                self._update(event["broker"], process=Process.STOPPING)
        elif is_a(event, ev.SessionTimeoutChanged):
            self._update(event["broker"], session_timeout_ms=event["session_timeout_ms"])
        # The other outcomes are `closed` and `already_expired`, and after both the session is gone.
        elif is_a(event, ev.SessionClosed) and event["outcome"] != "unreachable":
            self._end_registration(event["broker"])
        elif is_a(event, ev.BrokerLost) and event.get("by") == "bounced":
            pass  # it has registered again already
        elif is_a(event, ev.BrokerLost | ev.RegistrationEnded | ev.SessionExpired):
            self._end_registration(event["broker"])
        elif is_a(event, ev.BrokerRemoved):
            self._end_registration(event["broker"])
            self._put_broker(event["broker"], None)
            self.removed |= {event["broker"]}
        elif is_a(event, ev.ControllerElected) and event["controller_epoch"] > self.controller_epoch:
            known = self.broker(event["broker"])
            is_lost_already = known.process is Process.DEAD and not known.is_registered  # its event came late
            if not is_lost_already:
                self._put_controller(Leadership(event["broker"], event["controller_epoch"]))
        elif is_a(event, ev.ControllerResigned) and self.controller == (event["broker"], event["controller_epoch"]):
            known = self.broker(event["broker"])
            # If a fenced controller resigns, its /master remains until its session ends.
            if not (known.is_fenced and known.is_registered):
                self._put_controller(None)
        else:
            return False
        return True

    def _update(self, broker: int, **fields: Any) -> None:
        self._put_broker(broker, self.broker(broker)._replace(**fields))

    def _on_broker_started(self, event: ev.ProcessStarted) -> None:
        known = self.brokers.get(event["broker"], Broker(epoch=None))
        fresh = known._replace(process=Process.STARTING, pid=event["pid"], started_ns=event["t_ns"], is_fenced=False)
        self._put_broker(event["broker"], fresh._replace(port=event.get("port", known.port), led=()))

    def _on_broker_exited(self, event: ev.ProcessExited) -> None:
        broker = event["broker"]
        # With another pid, this is the exit of a process that a restart has already replaced.
        # The pid is None if no `process_started` was seen. A broker that was removed must not be added again.
        if broker in self.brokers and self.brokers[broker].pid in (None, event["pid"]):
            self._end_pause(broker)
            self._update(broker, process=Process.DEAD, is_fenced=False, led=())
            if self.phase == "stopping":  # nobody reports the end of its registration any more
                self._end_registration(broker)

    def _on_broker_registered(self, event: ev.BrokerRegistered) -> None:
        broker, epoch = event["broker"], event.get("zxid", UNKNOWN_EPOCH)
        known = self.broker(broker)._replace(host=event.get("host", ""), port=event.get("port", 0), led=())
        known = known._replace(is_fenced=False, session_timeout_ms=event.get("session_timeout_ms"))
        if known.pid is None:
            known = known._replace(process=Process.REMOTE)
        elif known.process is Process.STARTING:
            # A busy supervisor may date `process_started` after the first registration of that process.
            known = known._replace(process=Process.RUNNING, started_ns=min(known.started_ns, event["t_ns"]))
        # A broker that was killed just after it registered is reported as lost, perhaps before this event arrives.
        is_outdated = event["t_ns"] < known.epoch_ns and not known.is_running
        if not is_outdated:
            silence = None if known.is_running else known.silence  # it may have been paused since
            known = known._replace(epoch=epoch, epoch_ns=event["t_ns"], silence=silence)
        self._registered[broker] = known.pid, epoch
        self._put_broker(broker, known)
        # A lost broker that returns before its moves begin keeps its replicas.
        self._unschedule([broker])
        self._end_takeovers(broker)

    def _end_takeovers(self, broker: int) -> None:
        """Forget that a broker has begun to lead. In a new session, it leads only once it has been elected again."""
        for key, partition in list(self.partitions.items()):
            if partition.leader == broker:
                started = {other: epoch for other, epoch in partition.started.items() if other != broker}
                self._put_partition(key, partition._replace(started=started))

    def _end_registration(self, broker: int) -> None:
        """Record that `/workers/<id>` is gone, unless the report is about an earlier registration."""
        known, t_ns = self.broker(broker), self._event["t_ns"]
        if known.is_registered and not _is_about_earlier_registration(known, t_ns):
            self._update(broker, epoch=None, epoch_ns=t_ns, silence=None)
            if self.controller is not None and self.controller.broker == broker:
                self._put_controller(None)

    # --- coordination servers

    def _apply_to_servers(self, event: BaseEvent) -> bool:
        # An event about a standalone server may name no process. Members of an ensemble are `coordination:<id>`.
        name = str(event.get("process", "coordination"))
        if name.partition(":")[0] != "coordination":
            return False
        known = self.servers.get(name, Server())
        if is_a(event, ev.ProcessStarted | ev.ProcessExited):
            self._end_pause(name)
            process = Process.STARTING if is_a(event, ev.ProcessStarted) else Process.DEAD
            known = Server(process, observes=known.observes)
        # An external service gets no entry. A server that a fault has paused or killed since its start stays so.
        elif is_a(event, ev.CoordinationStarted) and event["mode"] == "embedded":
            known = known._replace(process=Process.RUNNING) if known.process is Process.STARTING else known
        elif is_a(event, ev.CoordinationLooking):
            known = known._replace(role="looking", leader=None, vote=None)
        elif is_a(event, ev.CoordinationVoted):
            zxid = event["zxid"] if event["leader"] == name else known.zxid
            known = known._replace(role="looking", leader=None, vote=event["leader"], zxid=zxid)
        elif is_a(event, ev.CoordinationLeading):
            known = known._replace(role="leader", leader=name, vote=None, epoch=event["epoch"], observes=False)
        elif is_a(event, ev.CoordinationFollowing | ev.CoordinationObserving):
            role = _ROLES[event["event"]]
            known = known._replace(role=role, leader=event["leader"], vote=None, epoch=event["epoch"])
            known = known._replace(observes=role == "observer")
        else:
            return False
        self._put_server(name, known)
        return True

    # --- faults, settings and the cluster as a whole

    def _apply_to_cluster(self, event: BaseEvent) -> None:
        if is_a(event, ev.ClusterStarting):
            self.started, self.phase = event, "starting"
            self.safety_off.listen(event)
            for broker in event.get("brokers", ()):
                self._put_broker(broker, Broker(Process.STARTING, epoch=None))
        elif is_a(event, ev.ClusterReady):
            self.phase = "up"
        elif is_a(event, ev.ClusterStopping):
            self.phase = "stopping"
        elif is_a(event, ev.CoordinationSuspended | ev.CoordinationResumed):
            self.is_connected = is_a(event, ev.CoordinationResumed)
        elif is_a(event, ev.FaultInjected):
            self._on_fault_injected(event)
        elif is_a(event, ev.FaultHealed):
            self._on_fault_healed(event)
        elif is_a(event, ev.StopBegan):
            self.counts_acks = event["counts_acks"]
            for broker in event["brokers"] if event["action"] == "pause" else ():
                self._on_broker_signalled(broker, Process.PAUSED)
                if (known := self.broker(broker)).is_registered and (timeout_ms := known.session_timeout_ms):
                    silence = Silence(event["t_ns"] + timeout_ms * NS_PER_MS, timeout_ms)
                    self._update(broker, silence=known.silence or silence)
            return
        elif is_a(event, ev.BrokerContinued):
            self._on_resumed(event["broker"])
            if not self.is_isolated(event["broker"]):
                self._update(event["broker"], silence=None)
            return
        elif is_a(event, ev.ConfigWritten):
            self.written[event["znode"]] = _merged(self.written.get(event["znode"], {}), event["settings"])
        # `changed` is an optional field of this event.
        elif is_a(event, ev.ConfigApplied) and isinstance(changed := event.get("changed"), Mapping):
            self.safety_off.listen(event)
            if not self._apply_settings(event["znode"], changed):
                return  # another broker has reported the same settings
        elif is_a(event, ev.BrokersSampled):
            # A broker that is not live does not answer, and the groups that it coordinates still exist.
            is_complete = all(broker.state == "live" for broker in self.brokers.values())
            self.groups = frozenset(event["groups"]).union(() if is_complete else self.groups)
            return
        elif is_a(event, ev.RecordsLost):
            self.losses.extend((event["t_ns"], lost) for lost in event["records"])
            return
        elif is_a(event, ev.ZnodesRead):
            self._on_znodes_read(event)
            return
        else:
            return
        # This makes `Outages` judge the partitions again, which the cases that return early do not need.
        self._changes.append(ConditionChange(event))

    def _apply_settings(self, znode: str, changed: Mapping[str, Any]) -> bool:
        """Record the settings that a broker has applied, and return True if they differ from the known ones."""
        before = self.applied.pop(znode, {})
        if after := _merged(before, changed):
            self.applied[znode] = after
        return after != before

    def _on_fault_injected(self, event: ev.FaultInjected) -> None:
        target, process = event["target"], _process_after(event)
        self.counts_acks = event.get("counts_acks", False)
        # Only a fault of a link or a disk has a `part`.
        if kind_of(event).part or process is Process.PAUSED:
            self.faults[event["fault"]] = event
        if process is not None and isinstance(target, str):
            self._put_server(target, self.servers.get(target, Server())._replace(process=process))
        elif process is not None and isinstance(target, int):
            self._on_broker_signalled(target, process)
        self._update_silences(event)

    def _on_broker_signalled(self, broker: int, process: Process) -> None:
        before = self.broker(broker).process
        if before is Process.DEAD:
            return  # its exit was reported before the fault that has caused it
        if before is Process.PAUSED and process is Process.STOPPING:
            return  # a paused process acts on SIGTERM only once it is resumed
        self._update(broker, process=process)

    def _on_fault_healed(self, event: ev.FaultHealed) -> None:
        healed = self.faults.pop(event["fault"], None)
        if healed is not None and "part_of" in healed:
            # The rest of a client's fault no longer covers all brokers, so each part becomes a fault of its own.
            for name in self.faults.keys() & healed.get("injected_with", ()):
                self.faults[name] = self.faults[name].copy()
                del self.faults[name]["part_of"]
        # Only the end of a pause resumes a process. Example: healing a cut of a paused broker leaves it paused.
        was_signal = event.get("kind", "pause") in ("pause", "kill")
        was_on_link_or_disk = healed is not None and kind_of(healed).part
        if was_signal and not was_on_link_or_disk:
            self._on_resumed(event["target"])
        self._update_silences(event)

    def _on_resumed(self, target: int | str) -> None:
        self._end_pause(target)
        if isinstance(target, str):
            if (server := self.servers.get(target)) and server.process is Process.PAUSED:
                self._put_server(target, server._replace(process=Process.RUNNING))
        elif (known := self.broker(target)).process is Process.PAUSED:
            # A broker that was paused while it started has evidence only about the registration of its previous
            # process.
            has_registered = known.epoch_ns >= known.started_ns
            self._update(target, process=Process.RUNNING if has_registered else Process.STARTING)

    def _end_pause(self, target: int | str) -> None:
        for fault in self.faults_of(target):
            if not kind_of(fault).part:
                del self.faults[fault["fault"]]

    def _update_silences(self, event: ev.FaultInjected | ev.FaultHealed) -> None:
        """Note which registered brokers a fault has begun or ceased to keep from sending heartbeats."""
        target = event["target"]
        # The target may be a broker that no event has named yet. A cut of a coordination server can silence any.
        for broker in {*self.brokers, target} if isinstance(target, int) else set(self.brokers):
            known = self.broker(broker)
            is_silent = known.is_registered and (not known.is_running or self.is_isolated(broker))
            if known.silence is not None and not is_silent:
                self._update(broker, silence=None, led=())
            # Healing a fault silences nobody, and its event lacks the session timeout and the partitions.
            elif known.silence is None and is_silent and is_a(event, ev.FaultInjected):
                self._begin_silence(broker, event)

    def _begin_silence(self, broker: int, fault: ev.FaultInjected) -> None:
        """Record when a broker's session will expire, and which partitions it will wrongly believe that it leads."""
        known = self.broker(broker)
        # Prefer the timeout that this broker was granted. It is 0 for an external cluster that does not reveal it.
        timeout_ms = known.session_timeout_ms or fault.get("session_timeout_ms", 0)
        # A cut of the coordination service also silences brokers that are not its target, and `led` is not about them.
        is_living_target = broker == fault["target"] and known.process is not Process.DEAD
        led = tuple(sorted(fault.get("led", ()))) if is_living_target else ()
        self._update(broker, silence=Silence(fault["t_ns"] + timeout_ms * NS_PER_MS, timeout_ms), led=led)

    def _is_replaced(self, broker: int, epoch: int, port: int) -> bool:
        """Return True if this registration is of another process than the dead one that the supervisor has started.

        Example: after `kill 3`, the user runs `brokerdemo broker --id 3`. A process that was killed before it could
        report its first registration has not been replaced, and has the known port.
        """
        known = self.broker(broker)
        if known.process is not Process.DEAD:
            return False
        pid, own_epoch = self._registered.get(broker, (None, 0))
        has_reported_registration = pid == known.pid
        return epoch > own_epoch if has_reported_registration else port != known.port

    def _on_znodes_read(self, event: ev.ZnodesRead) -> None:
        t_ns = event["t_ns"]
        for broker, epoch, host, port in event.get("brokers", ()):
            if epoch is None:
                self._update(broker, epoch=None, epoch_ns=t_ns, silence=None)
            else:
                replaced = {"process": Process.REMOTE, "pid": None} if self._is_replaced(broker, epoch, port) else {}
                self._update(broker, epoch=epoch, epoch_ns=t_ns, host=host, port=port, **replaced)
        if "controller" in event:
            controller = event["controller"]
            self._put_controller(None if controller is None else Leadership(controller["id"], controller["epoch"]))
        for name, stored in event.get("partitions", {}).items():
            key = TopicPartition.parse(name)
            self._put_partition(key, None if stored is None else with_znodes(self._partition(key), stored, t_ns))


def _is_about_earlier_registration(known: Broker, t_ns: int) -> bool:
    """Return True if a report at `t_ns` that a broker is lost cannot be about its current registration.

    Example: `restart 3` ends one registration and begins the next within 100 ms. A busy controller reports the loss
    only afterwards, while the new process is running and nothing holds up its heartbeats.
    """
    if t_ns < known.epoch_ns:
        return True
    # Without a pid, the broker is on another host, and may really have died just after it registered.
    is_healthy_here = known.state == "live" and known.pid is not None and known.silence is None
    return is_healthy_here and t_ns - known.epoch_ns < LATE_REPORT_NS


def _process_after(fault: ev.FaultInjected) -> Process | None:
    """Return the state in which a fault leaves the process of its target, or None if it does not change it."""
    if (signalled := _SIGNALLED.get(fault.get("signal") or "")) is not None:
        return signalled
    if fault["kind"] != "exit":
        return None
    # No command has caused this exit. A broker that has reported a cause, such as a failed disk, is still stopping.
    return Process.STOPPING if "exit" in fault else Process.DEAD


def _merged(settings: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings after these changes. None removes a setting."""
    return {name: value for name, value in {**settings, **changes}.items() if value is not None}
