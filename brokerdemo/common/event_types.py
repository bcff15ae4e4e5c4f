"""The type of every event in a cluster's event stream.

An event is a JSON object, and its field `event` says which type it has. Code that emits an event declares it as an
`Event`, the union of all types. Code that reads events takes a `BaseEvent`, and narrows it with `is_a`:

    if is_a(event, BrokerLost):
        print(event["broker"], event["by"])

Comparing the field `event` narrows an `Event` too. But mypy then compares all members of the union pairwise, which
takes about half a second for each such line.

Each event is emitted by the process that knows the fact: signals and exits by the supervisor, plans by the active
controller, role changes by the broker that takes the role. A partition in a list or key is written `topic/number`.
Readers must ignore events and fields that they do not know.
"""

from typing import Any, Final, Literal, NotRequired, ReadOnly, TypedDict, TypeForm, TypeGuard, get_args

from brokerdemo.common.copy_progress import Progress
from brokerdemo.common.samples import Credential, Sample


class Stamped(TypedDict):
    """The fields of every event in the stream. They are absent only until the event has been emitted."""

    t_ns: NotRequired[int]
    """When it happened, on the monotonic clock. All processes of a host share that clock."""
    source: NotRequired[str]
    """The process that emitted the event, such as `supervisor`, `broker 3` or `prober`."""
    seq: NotRequired[int]
    """The position in the stream. The supervisor numbers events in the order in which it receives them."""


class Attributable(Stamped):
    """An event that the supervisor may attribute to a fault."""

    fault: NotRequired[str]
    """The id of the fault whose recovery this event advanced, such as `f3`."""


class Inferable(Attributable):
    """An event that the supervisor infers from the znodes if its broker runs on another host."""

    certainty: NotRequired[Literal["committed"]]
    """Present if the event was inferred from a changed znode, and not reported by a broker."""


class OfBroker(Attributable):
    broker: int


class OfPartition(Attributable):
    topic: str
    partition: int


class InLeaderEpoch(OfBroker, OfPartition):
    """An event about a partition, a broker, and the leader epoch in which that broker acts."""

    leader_epoch: int


# --- values in events


class Controller(TypedDict):
    """A controller: its broker id and its controller epoch."""

    id: int
    epoch: int


class CoordinationLeader(TypedDict):
    """The leader of the ensemble of coordination servers."""

    process: str
    """Its name, such as `coordination:2`."""
    epoch: int
    ms: NotRequired[float]
    """For a leader that was elected after a fault: the time from the fault to its election."""


class Conditions(TypedDict):
    """The circumstances that influence the times measured for a fault."""

    cpus: int | None
    machine_load: float
    """The load average of the last minute."""
    writes_per_s: float
    """The prober's write rate during the fault, which limits the resolution of its measurements."""


class DiskFault(TypedDict):
    """An injected disk fault."""

    kind: str
    """`slow`, `full` or `failing`."""
    delay_ms: int
    """The delay of every write on a slow disk; otherwise 0."""


class DamagedLog(TypedDict):
    """Damage to the target's log of one partition."""

    partition: str
    files: list[str]
    offsets: list[tuple[int, int]]
    """The first and the last offset of each range of damaged records. There is none if only an index is damaged."""


class ExitCause(TypedDict):
    """Why a broker stopped itself."""

    kind: Literal["disk"]
    reason: str
    """The I/O error."""


class RevokedRight(TypedDict):
    """The operations on a resource that a fault denies to a principal."""

    operations: list[str]
    """As in Kafka's ACLs, such as `Write`."""
    resource_type: str
    """`topic`, `group`, `transactional_id` or `cluster`."""
    resource: str
    """The name of the resource, or `*` for all."""
    is_prefixed: bool
    """Whether `resource` stands for all names that begin with it."""


class FaultDetails(TypedDict, total=False):
    """What exactly a fault breaks. Each field is present only for the kinds of faults that it applies to."""

    peers: list[int | str]
    """The other ends of the links that are cut or slow: broker ids, coordination servers or `clients`."""
    direction: str
    """The affected traffic, seen from the target: `both`, `out` or `in`."""
    part_of: str
    """The id of the client's fault that this is a part of. `cut client:shop` has a part for each live broker, and the
    id of the first part. It also applies to brokers that start later, unless a part is healed separately."""
    delay_ms: int
    """The latency added to a slow link."""
    jitter_ms: int
    """The random variation of `delay_ms`."""
    disk: DiskFault
    rule: str
    """The id of the request fault that was triggered, such as `r1`."""
    at: str
    """The point at which the request fault is triggered."""
    strike: str
    """A sentence that says what the request fault does."""
    damage: str
    """What a kill does to the broker's data: `lose-disk` or `power-cut`."""
    log: DamagedLog
    """Present for damage to a log."""
    right: RevokedRight
    """Present for a revoked right."""
    exit: ExitCause
    """Present if the broker stopped itself because its disk really failed."""
    znode: str
    """The broker's ephemeral znode that a client has deleted: `/master` or `/workers/<id>`."""


class FaultCause(FaultDetails, total=False):
    """The details of a fault, and the signal that caused it."""

    signal: str
    """`KILL`, `TERM`, `INT` or `STOP`."""


class TargetRoles(TypedDict, total=False):
    """The state of the cluster just before a fault, as far as it concerns the fault's target."""

    broker: int
    """The same as `target`, if the target is a broker."""
    roles: list[str]
    """Any of `controller`, `leader` and `follower`; or `coordination`."""
    led: dict[str, int]
    """The partitions that the target led, with their leader epochs."""
    follows: list[str]
    """The partitions in which the target was an in-sync follower."""
    probed: dict[str, int]
    """Like `led`, for the prober's own topic. Absent if no prober runs."""
    together: list[int]
    """All brokers that the same command hit."""
    registered: bool
    """False if the target's registration had already been deleted."""
    controller: Controller
    coordination_leader: CoordinationLeader


class PartitionStatus(TypedDict):
    """The replicas and the state of a partition."""

    partition: int
    leader: int
    """-1 if the partition is offline."""
    leader_epoch: int
    replicas: list[int]
    """The brokers that have a replica. The first is the preferred leader."""
    isr: list[int]
    adding: list[int]
    """The replicas that a running reassignment adds."""
    removing: list[int]
    """The replicas that a running reassignment removes."""
    waiting_for: list[int]
    """For an offline partition: the brokers whose return it waits for. One of them may be enough."""
    elected_leader: NotRequired[int]
    """From `status`, if `leader` is -1 because the elected leader is dead, fenced or unregistered: that broker."""
    min_isr: NotRequired[int]
    """From `status`, if a replica is out of sync or a fault is in effect: the effective `min.insync.replicas`."""
    last_leader: NotRequired[int]
    """From `status`, if the partition is offline and Kafka 4's election applies (`--like-kafka`): its last leader."""
    last_leader_damage: NotRequired[str]
    """`lose-disk` or `power-cut`, if `kill` has done that to `last_leader` since it led the partition."""


LostBy = Literal["certificate", "session_timeout", "goodbye", "bounced", "unknown"]
Action = Literal["restart", "remove", "pause", "drain", "reassign", "elect"]
"""`pause` is by another program. The last three are moves, and `elect` is the return of preferred leaders."""
OutageEffect = Literal["offline", "rejecting", "waiting"]


class Outage(TypedDict):
    """Partitions that acknowledge no write with `acks=all`, all for the same reason."""

    partitions: list[str]
    """Their names, such as `demo/0`."""
    effect: OutageEffect
    """`offline`: there is no leader. `rejecting`: the leader responds with an error. `waiting`: it does not respond."""
    why: str
    cause: NotRequired[str]
    """A name for `why`, such as `too_few_in_sync`. It is `stalled` if only the prober's writes show the outage."""
    until: str
    """`replicas move` if the controller has scheduled moves that give these partitions enough replicas; otherwise
    empty."""
    waits_for: list[int | str]
    """The processes whose repair would end the outage. Empty if the cluster is about to end it by itself."""
    in_ms: int | None
    """The time until those moves begin."""


class GivenUp(TypedDict):
    """The records of a partition that no replica will have any more. Some of them may never have been acknowledged."""

    partition: str
    first: int
    """The offset of the first record."""
    last: int | None
    """The offset of the last record; null if it is only known on another host."""
    cause: str
    """What has given them up, in words."""


class Lost(TypedDict):
    """Consecutive offsets of a partition whose records were acknowledged to a producer, and are gone."""

    partition: str
    first: int
    """The offset of the first record."""
    last: int
    """The offset of the last record."""
    is_exact: bool
    """False if some of these records may never have been acknowledged, or are transaction markers."""
    acks: list[str]
    """The settings with which they were written: `1`, `all` or both. Empty if that is not known."""
    is_aborted: NotRequired[bool]
    """True if the records remain, but their transaction's commit marker is lost, so `read_committed` omits them."""


Ack = tuple[float, float, int]
"""An acknowledged batch: when its first record was due (ms), when it was acknowledged (ms), and its record count."""


# --- the supervisor: the cluster and its processes


class ClusterStarting(Attributable):
    """The supervisor has locked the cluster and begins to start it."""

    event: Literal["cluster_starting"]
    cluster: str
    wall_time: str
    """The time of day in ISO 8601, which relates `t_ns` to the calendar."""
    connect: str
    """The connect string of an external coordination service, or `embedded`."""
    session_timeout_ms: int
    seed: NotRequired[int]
    """The seed for random targets."""
    brokers: NotRequired[list[int]]
    """The ids of the brokers that it starts."""
    certificates: NotRequired[bool]
    """Whether the supervisor closes the session of a dead broker at once (death certificates)."""
    version: NotRequired[str]
    unsafe: NotRequired[str | None]
    """The safety mechanism that `up --unsafe` has disabled."""
    min_insync_replicas: NotRequired[int]
    """The default that the options of `up` have chosen for `min.insync.replicas`, if it is not 2."""
    transactions_min_isr: NotRequired[int]
    """The value that those options have chosen for `transaction.state.log.min.isr`, if any."""
    like_kafka: NotRequired[bool]
    """True if the cluster was started with `--like-kafka`, so that fenced brokers keep serving."""


class ClusterReady(Attributable):
    """All brokers are registered, and all partitions have a leader."""

    event: Literal["cluster_ready"]
    ms: float
    """The time since `up` was run."""
    brokers: NotRequired[list[int]]
    """The ids of the brokers that it has started."""


class ClusterStopping(Attributable):
    """The supervisor begins to stop the cluster."""

    event: Literal["cluster_stopping"]
    reason: str
    """`down`, `signal`, or why the supervisor cannot continue."""


class ProcessStarted(Attributable):
    """A process of the cluster was forked."""

    event: Literal["process_started"]
    process: str
    """Its name, such as `broker 3`, `coordination` or `prober`."""
    pid: int
    broker: NotRequired[int]
    port: NotRequired[int]


class ProcessExited(Attributable):
    """A process of the cluster has exited."""

    event: Literal["process_exited"]
    process: str
    pid: int
    certainty: Literal["proven"]
    """The kernel has confirmed the exit to the parent process."""
    broker: NotRequired[int]
    code: NotRequired[int | None]
    """The exit code; null if it is unknown. Absent if a signal killed the process."""
    signal: NotRequired[str]
    """The signal that killed the process, such as `SIGKILL`."""
    expected: NotRequired[bool]
    """Whether the supervisor was stopping the process, so that the exit is not a fault."""
    reason: NotRequired[str]
    """For an unexpected exit of the prober: the end of its log."""


class BrokerRemoved(OfBroker):
    """`brokerdemo remove` has stopped a broker and deleted its data."""

    event: Literal["broker_removed"]


class CoordinationStarted(Attributable):
    """The coordination service, or one of its servers, accepts clients."""

    event: Literal["coordination_started"]
    connect: str
    mode: Literal["embedded", "external"]
    ms: NotRequired[float]
    """How long the server took to start."""
    restart: NotRequired[bool]
    """True if this is not the server's first start."""
    process: NotRequired[str]
    """The server's name, if it is a member of an ensemble."""


class CoordinationSuspended(Attributable):
    """The supervisor's own session has lost its connection to the coordination service."""

    event: Literal["coordination_suspended"]
    reason: NotRequired[str]


class CoordinationResumed(Attributable):
    """The supervisor is connected to the coordination service again."""

    event: Literal["coordination_resumed"]
    session: NotRequired[str]
    """The session id, in hexadecimal."""


class CoordinationTakenOver(Stamped):
    """The other members of the ensemble form a quorum and serve the brokers of a paused member."""

    event: Literal["coordination_taken_over"]
    process: str
    """The paused member."""
    fault: str


# --- the supervisor: faults


class FaultIdentity(TypedDict):
    """The fields that a fault's event and its report share."""

    fault: str
    """The id of the fault, such as `f3`."""
    kind: str
    """`kill`, `pause`, `restart`, `cut`, `slow`, `disk`, `request`, `rotate-password`, `revoke`,
    `stop-token-endpoint` or `expire-certificate`; `exit`, `delete` or `log-damage`
    if no command caused it."""
    target: int | str
    """A broker id, or the name of a coordination server. For a fault of credentials: a principal, or `clients`."""
    for_ms: NotRequired[int]
    """The time after which the fault is healed automatically."""
    injected_with: NotRequired[list[str]]
    """If the command hit several processes: the ids of all its faults, including this one."""


class FaultInjected(Stamped, FaultIdentity, TargetRoles, FaultCause):
    """A fault begins. `t_ns` is the instant just before the signal was sent."""

    event: Literal["fault_injected"]
    pid: NotRequired[int]
    session_timeout_ms: NotRequired[int]
    conditions: NotRequired[Conditions]
    checks_partitions: NotRequired[bool]
    """Whether `partitions_checked` events will follow. They do not for a request fault, for example."""
    counts_acks: NotRequired[bool]
    """Whether the brokers of this host count their acknowledgements, so that a loss causes `records_lost`."""
    earlier: NotRequired[list[Any]]
    """For a deleted znode or found damage: the events from `t_ns` until the supervisor learned of the fault."""


class StopBegan(Attributable):
    """Running brokers begin to stop, or replicas or leaders begin to move, and that is no fault.

    A rolling restart has one such event for each broker, all with the same id.
    """

    event: Literal["stop_began"]
    stop: str
    """The id, such as `s1`, or `m1` for a move."""
    action: Action
    brokers: list[int]
    """The brokers that stop, or that are drained."""
    counts_acks: bool
    """The same as in `fault_injected`."""
    is_sequel: NotRequired[bool]
    """True for a move that continues the latest incident, such as that of a dead broker's replicas."""


class MoveEnded(Attributable):
    """After the `stop_began` of a move, no replica moves any more, and the new leaders have taken over."""

    event: Literal["move_ended"]
    stop: str
    outcome: NotRequired[Literal["cancelled", "partly cancelled"]]
    """Present if all or some of the partitions that began to move have their earlier replicas again, or are deleted."""


class BrokerContinued(OfBroker):
    """A broker that another program had paused runs again."""

    event: Literal["broker_continued"]


class ReplicasCopying(Attributable):
    """The progress of a reassignment's copies, about once a second while it changes."""

    event: Literal["replicas_copying"]
    progress: Progress


class BrokerInSync(OfBroker):
    """After a `stop_began`, a broker is in the ISR of all its partitions again."""

    event: Literal["broker_in_sync"]


class RequestFaultArmed(Attributable):
    """`brokerdemo on` has armed a request fault."""

    event: Literal["request_fault_armed"]
    rule: str
    """The id of the request fault, such as `r1`."""
    at: str
    """The point at which it is triggered, with its filters."""


class RequestFaultDisarmed(Attributable):
    """A request fault was triggered as often as requested, or was healed."""

    event: Literal["request_fault_disarmed"]
    rule: str
    at: str
    strikes: int
    """How often it was triggered."""


class FaultHealed(Stamped):
    """A fault has ended: a paused process was resumed, or a link or disk works normally again."""

    event: Literal["fault_healed"]
    fault: str
    kind: str
    target: int | str
    broker: NotRequired[int]
    part_of: NotRequired[str]
    """The id of the client's fault that this is a part of, if all its parts are healed together."""


class FaultUnnoticed(Stamped):
    """A fault caused no failover: half a session timeout after `fault_healed`, the broker was still not replaced.

    After damage to a log: the damage is gone, although the broker has reported no repair.
    """

    event: Literal["fault_unnoticed"]
    fault: str


class FaultRecovered(Stamped):
    """Every partition that a fault affected has a leader again. `partitions_checked` says if clients can write."""

    event: Literal["fault_recovered"]
    fault: str
    ms: NotRequired[float | None]
    """The time from the fault to the stage `serving`; null if there was no failover."""
    detected_by: NotRequired[str | None]
    """The same as in the fault's report."""
    checking: NotRequired[bool]
    """Whether a `records_checked` event for this fault will follow."""


class PartitionsChecked(Attributable):
    """After a fault, the supervisor has checked whether all partitions take writes and have their replicas in sync."""

    event: Literal["partitions_checked"]
    after_seq: int
    """The `seq` of the last event before the check began."""
    outages: list[Outage]
    """Empty if every partition acknowledges writes with `acks=all`."""
    replicated: bool
    """Whether there is no outage, and every replica is live and in sync."""
    writable_ns: int
    """If there is no outage: the time of the event that ended the last one."""
    replicated_ns: int
    """If `replicated`: the time of the event with which the last replica got in sync."""
    probed: NotRequired[bool]
    """True if the prober has just written to each of its partitions, and reported any write that stalled."""


class ZnodesRead(Attributable):
    """The supervisor has read the znodes, and found changes that no event has reported. `t_ns` is when it began."""

    event: Literal["znodes_read"]
    controller: NotRequired[Controller | None]
    """Null if `/master` does not exist."""
    brokers: NotRequired[list[tuple[int, int | None, str, int]]]
    """The registrations, as `[broker, broker epoch, host, port]`. The epoch is null if the registration is gone."""
    partitions: NotRequired[dict[str, PartitionStatus | None]]
    """Null for a partition that does not exist."""
    configs: NotRequired[dict[str, dict[str, str]]]
    """All settings in a znode under `/config`, by its path. There are none if it is deleted or unreadable."""


class BrokersSampled(Attributable, Sample):
    """The supervisor has asked the brokers for their logs, consumer groups and producers, for a fault's replay.

    It has the logs of at most 50 partitions. `t_ns` is when the supervisor asked.
    """

    event: Literal["brokers_sampled"]


class RecordsGivenUp(Attributable):
    """An unclean election, or the deletion of a broker's data, has given up records that no other replica has."""

    event: Literal["records_given_up"]
    records: list[GivenUp]
    """Empty if the leader of an unclean election has turned out to have all records."""
    elected: NotRequired[str]
    """The partition, if the cause is an unclean election."""


class RecordsLost(Attributable):
    """Records of users' partitions that a broker of this host has acknowledged are lost. Each is reported once."""

    event: Literal["records_lost"]
    records: list[Lost]


class CommitsLost(Attributable):
    """Commits that a coordinator on this host has acknowledged are lost, because its log has lost their records."""

    event: Literal["commits_lost"]
    of: Literal["offsets", "transaction"]
    """A `transaction` was committed, and some of its partitions had yet to confirm their marker. It will be aborted."""
    groups: list[str]
    """The groups that have lost committed offsets, as far as they are known."""


class RegistrationEnded(OfBroker):
    """The supervisor has seen that a broker's znode `/workers/<id>` is gone. That needs no controller."""

    event: Literal["registration_ended"]
    by: LostBy
    """The same as in `broker_lost`."""


class SessionClosed(OfBroker):
    """The supervisor has tried to close the session of a dead broker (a death certificate)."""

    event: Literal["session_closed"]
    certainty: Literal["proven"]
    outcome: str
    """`closed`, `already_expired` or `unreachable`."""
    ms: NotRequired[float]
    """How long it took to close the session."""
    reason: NotRequired[str]


# --- the supervisor: settings and topics


class ConfigWritten(Attributable):
    """`brokerdemo config set` has written a znode. `t_ns` is the instant just before the write."""

    event: Literal["config_written"]
    znode: str
    settings: dict[str, str | None]
    """The new values. Null removes a setting."""
    mzxid: NotRequired[int]
    version: NotRequired[int]
    scope: NotRequired[str]
    """Such as `cluster`, `broker:3` or `topic:orders`."""


class TopicCreated(Attributable):
    """The znode of a new topic was written. Its partitions have no leaders yet."""

    event: Literal["topic_created"]
    topic: str
    partitions: int
    """The number of partitions."""
    rf: int
    """The replication factor."""


# --- the members of an ensemble of coordination servers


class CoordinationLooking(Attributable):
    """A member of the ensemble has no leader and starts an election."""

    event: Literal["coordination_looking"]
    process: str
    reason: NotRequired[str]


class CoordinationVoted(Attributable):
    """A member of the ensemble votes for a leader.

    The highest epoch wins, then the highest zxid, then the highest server id. In each round a member first votes for
    itself, so that vote shows its own history.
    """

    event: Literal["coordination_voted"]
    process: str
    leader: str
    """The candidate."""
    epoch: int
    zxid: int
    """The last zxid in the candidate's history."""
    round: int


class CoordinationLeading(Attributable):
    """A member of the ensemble leads: a quorum follows it in this epoch."""

    event: Literal["coordination_leading"]
    process: str
    epoch: int


class CoordinationFollowing(Attributable):
    """A member of the ensemble has synchronised with the leader and serves clients."""

    event: Literal["coordination_following"]
    process: str
    leader: str
    """The name of the member that leads."""
    epoch: int


class CoordinationObserving(Attributable):
    """An observer, which has no vote, has synchronised with the leader and serves clients."""

    event: Literal["coordination_observing"]
    process: str
    leader: str
    """The name of the member that leads."""
    epoch: int


# --- brokers


class BrokerRegistered(OfBroker):
    """A broker has created its ephemeral znode `/workers/<id>`."""

    event: Literal["broker_registered"]
    zxid: int
    """The czxid of that znode, which is the broker epoch."""
    incarnation: str
    """An id that differs for every process of this broker."""
    host: NotRequired[str]
    port: NotRequired[int]
    secure_port: NotRequired[int]
    """The port for TLS or SASL."""
    listener_ports: NotRequired[dict[str, int]]
    """The port of each listener that `--advertise` has added, by name."""
    replaced: NotRequired[bool]
    """Whether it replaced the registration of an earlier incarnation."""
    session_timeout_ms: NotRequired[int]
    """The timeout that the coordination service granted."""


class SessionTimeoutChanged(OfBroker):
    """A broker's session continues with a new timeout, as granted by the coordination service."""

    event: Literal["session_timeout_changed"]
    session_timeout_ms: int


class BrokerFenced(OfBroker):
    """A broker has stopped serving and acting as the controller, because its registration may have ended."""

    event: Literal["broker_fenced"]
    reason: str
    deleted_znode: NotRequired[str | None]
    """`/workers/<id>`, if the broker has read that it is gone while its session is alive."""
    has_session: NotRequired[bool]
    """True if the broker's session is alive, and a client has deleted or overwritten its registration."""
    keeps_serving: NotRequired[bool]
    """True with `--like-kafka`: it goes on serving clients, and only stops acting as the controller."""


class BrokerUnfenced(OfBroker):
    """A fenced broker has confirmed that its session and its registration still exist."""

    event: Literal["broker_unfenced"]
    zxid: int
    """The broker epoch, which has not changed."""


class SessionGivenUp(OfBroker):
    """A broker has stopped its heartbeats, because it was out of service and waiting for three session timeouts."""

    event: Literal["session_given_up"]
    waiting_for: Literal["disk", "coordination"]
    """Whether the broker was writing to its disk, or the replies of the coordination service came too late."""
    blocked_ms: int
    """For how long the heartbeats have observed that."""


class SessionExpired(OfBroker):
    """A broker has learned that its session expired. It opens a new one."""

    event: Literal["session_expired"]


class DiskFailed(OfBroker):
    """A read or write failed. The broker hands over its leaderships and exits."""

    event: Literal["disk_failed"]
    reason: str
    errno: NotRequired[str]
    """The operating system's error, such as `ENOSPC` or `EMFILE`."""


class BrokerStopping(OfBroker):
    """A broker begins a controlled shutdown, because it was asked to stop or its disk failed."""

    event: Literal["broker_stopping"]


class ControllerElected(OfBroker, Inferable):
    """A broker has created `/master` and is the controller."""

    event: Literal["controller_elected"]
    controller_epoch: int
    vacant_ms: NotRequired[float]
    """The time since this broker saw that there was no controller."""


class ControllerResigned(OfBroker):
    """A broker has given up or lost `/master`."""

    event: Literal["controller_resigned"]
    controller_epoch: int
    reason: str
    deleted_znode: NotRequired[str | None]
    """`/master`, if the broker has read that it is gone while its session is alive."""


class LeaderStarted(InLeaderEpoch, Inferable):
    """A broker serves a partition as its leader."""

    event: Literal["leader_started"]
    isr: NotRequired[list[int]]
    log_end_offset: NotRequired[int]
    high_watermark: NotRequired[int]
    transactions: NotRequired[list[tuple[int, int]]]
    """The first and the last offset of each transaction that is open in its log."""
    state_version: NotRequired[int]


class FollowerStarted(InLeaderEpoch):
    """A broker follows the leader of a partition."""

    event: Literal["follower_started"]
    leader: NotRequired[int]
    """The broker that it follows."""
    isr: NotRequired[list[int]]
    log_end_offset: NotRequired[int]
    high_watermark: NotRequired[int]


class LogTruncated(OfBroker, OfPartition):
    """A follower has removed the records at the end of its log that its leader does not have."""

    event: Literal["log_truncated"]
    from_offset: int
    """The offset of the first removed record, which is the new log end offset."""
    to_offset: int
    """The previous log end offset."""
    high_watermark: int


class LogDiscarded(OfBroker, OfPartition):
    """A follower has discarded its log, and copies the leader's again."""

    event: Literal["log_discarded"]
    reason: str
    """One of the reasons that `log_discard.py` explains, such as `behind_log_start`."""


class LogDamaged(OfBroker, OfPartition):
    """A broker has found that files of one of its logs are damaged or missing."""

    event: Literal["log_damaged"]
    files: list[str]
    offsets: list[tuple[int, int]]
    """The first and last offset of each range that the log lacks. There is none if the files can be rebuilt."""


class LogRepaired(OfBroker, OfPartition):
    """A damaged log is whole again."""

    event: Literal["log_repaired"]
    rebuilt: list[str]
    """The files that the broker has rebuilt by itself."""
    sources: list[int]
    """The brokers from which it has copied batches."""
    given_up: list[tuple[int, int]]
    """The first and last offset of each range that no live replica had, and that an unclean election has given up."""


class IsrChanged(OfPartition):
    """The ISR of a partition has changed. The controller removes lost brokers; the leader adds those that caught up."""

    event: Literal["isr_changed"]
    isr: list[int]
    leader_epoch: NotRequired[int]
    leader: NotRequired[int]
    """The broker that leads the partition."""
    broker: NotRequired[int]
    """The broker that wrote the change."""
    controller_epoch: NotRequired[int]
    """Present if the controller wrote the change."""
    log_end_offset: NotRequired[int]
    high_watermark: NotRequired[int]
    """The offsets of the leader after the change, if the leader wrote it."""
    size_bytes: NotRequired[int]
    write_ms: NotRequired[float]
    """If the leader wrote the change: the size of its log, and the time since it decided on the change."""
    state_version: NotRequired[int]
    """The data version of the partition's state znode with this ISR."""


class IsrApplied(InLeaderEpoch):
    """A leader has read that followers have left the ISR, so writes no longer wait for them."""

    event: Literal["isr_applied"]
    isr: list[int]
    state_version: int


class GroupResumed(OfBroker):
    """A group's new coordinator has accepted the first heartbeat of a member. A commit may have succeeded earlier."""

    event: Literal["group_resumed"]
    group: str
    protocol: str
    """`classic` or `consumer`."""
    members: int
    """The number of the group's members."""


class GroupStoodStill(OfBroker):
    """A rebalance has finished, during which some partitions of a consumer group had no consumer."""

    event: Literal["group_stood_still"]
    group: str
    protocol: str
    """`classic` or `consumer`."""
    ms: int
    """How long that lasted, until the members had their partitions. It omits the time before the rebalance, such as a
    dead member's session timeout."""


class ConfigApplied(OfBroker):
    """A broker has applied the settings in a znode."""

    event: Literal["config_applied"]
    znode: str
    version: int
    """The version of the znode; -1 if the znode was deleted."""
    changed: NotRequired[dict[str, Any]]
    """The settings that changed, with their new values. Null means that a setting was removed."""
    mzxid: NotRequired[int]
    delay_ms: NotRequired[float]


type LoginFailure = Literal[
    "wrong_password",
    "expired_token",
    "invalid_token",
    "unsupported_mechanism",
    "changed_mechanism",
    "changed_principal",
    "malformed",
    "injected",
]
type CloseCause = Literal["expired_session", "expired_certificate", "untrusted_certificate", "missing_certificate"]


class LoggedIn(OfBroker, Credential):
    """A client has logged in on the secure port. A broker reports the same client and credential once a second."""

    event: Literal["logged_in"]
    client_id: str
    is_renewal: bool
    """True for a re-authentication on an open connection."""


class LoginRejected(OfBroker):
    """A broker has rejected a client's SASL login. It reports the same client and reason at most once a second."""

    event: Literal["login_rejected"]
    client_id: str
    reason: str
    cause: NotRequired[LoginFailure]
    """An unknown user also has `wrong_password`."""
    principal: NotRequired[str]
    """Who the client has claimed to be; empty if that is unknown."""


class ConnectionClosed(OfBroker):
    """A broker has closed a client's connection. It reports the same client and reason at most once a second."""

    event: Literal["connection_closed"]
    client_id: str
    """Empty if the client has not sent its id yet, as after a failed TLS handshake."""
    reason: str
    cause: NotRequired[CloseCause]
    """Present if the reason is the client's credential."""
    principal: NotRequired[str]
    """Present with `cause`. It is empty after a failed TLS handshake, which does not reveal the certificate."""


class AccessApplied(OfBroker):
    """A broker has applied a change of the users or ACLs. It may cover several changes."""

    event: Literal["access_applied"]
    mzxid: int
    """The zxid of the change."""
    users: list[str]
    """The users that were created or deleted, or have a new password."""
    acls_added: int
    """The number of new ACLs."""
    acls_removed: int
    """The number of ACLs that are gone."""


class OfRight(OfBroker):
    """The fields of an event about a right that a request needs."""

    client_id: str
    principal: str
    """Such as `User:shop`, or `User:ANONYMOUS` without a login."""
    operation: str
    """As in Kafka's ACLs, such as `Read` or `DescribeConfigs`."""
    resource_type: Literal["topic", "group", "transactional_id", "cluster"]
    resource: str
    """The name of the resource. That of the cluster is `kafka-cluster`."""
    request: str
    """The name of the request, such as `Produce`."""


class TokenRefused(Stamped):
    """The token endpoint has refused a user whose password is rotated. It is reported once for each rotation."""

    event: Literal["token_refused"]
    fault: str
    principal: str
    """The user, such as `User:shop`."""


class DependentConnection(TypedDict):
    """An open connection that was authenticated with a credential that a fault has ended, or keeps from renewal."""

    client_id: str
    principal: str
    """Such as `User:shop`."""
    broker: int
    address: str
    """The client's `host:port`."""
    ends_ms: int | None
    """When its session ends, counted from the fault; null if it lasts until the next reconnect."""


class LoginsSampled(Stamped):
    """The connections that depend on an old credential have changed. They are sampled once a second during a fault."""

    event: Literal["logins_sampled"]
    fault: str
    connections: list[DependentConnection]
    """Those of the brokers that have answered."""
    silent: list[int]
    """The brokers that could not be asked."""


class AccessDenied(OfRight):
    """A broker has denied a client a right. In one second, it reports each denial once, and at most 100 denials.

    As on Kafka, an idempotent producer that may write to no topic is denied `IdempotentWrite` on the cluster. `Write`
    on its topic is enough. What a listing hides is no denial.
    """

    event: Literal["access_denied"]
    faults: list[str]
    """The revocations that have caused it. Empty if the stored ACLs deny it too."""


class RightUsed(OfRight):
    """A request has needed a right that its principal has. A broker's process reports each right of a principal once.

    Only a cluster with ACLs emits it, also for super users. What a listing shows is no use.
    """

    event: Literal["right_used"]


class ShareGroupRejected(OfBroker):
    """A client has tried to join a share group (KIP-932). Share groups are not supported, so it gets no records."""

    event: Literal["share_group_rejected"]
    client_id: str
    group: str


class ReadReplicaChosen(OfBroker):
    """A leader has told a consumer to fetch from a follower in the consumer's rack (`replica.selector.class`)."""

    event: Literal["read_replica_chosen"]
    client_id: str
    rack: str
    """The consumer's `client.rack`."""
    follower: int
    """The broker from which the consumer is to fetch."""
    partitions: list[str]
    """The partitions that it is to fetch there."""


class ConfigRejected(OfBroker):
    """A broker has rejected an invalid value in a znode. A setting keeps its last valid value."""

    event: Literal["config_rejected"]
    znode: str
    key: str
    """Empty if the whole value of the znode is invalid."""
    value: Any
    reason: str
    version: NotRequired[int]
    mzxid: NotRequired[int]


class RequestFaultStruck(OfBroker):
    """A client's request has triggered a request fault. The supervisor's `fault_injected` follows."""

    event: Literal["request_fault_struck"]
    rule: str
    """The id of the request fault, such as `r1`."""
    at: str
    """The point at which it was triggered, such as `Produce#3:after:drop`."""
    client_id: str
    topics: list[str]
    """The topics that the request names."""
    groups: list[str]
    """The consumer groups that the request names."""


# --- the active controller


class FromController(Inferable):
    """An event of the controller that is not about one broker."""

    broker: NotRequired[int]
    """The controller's broker id."""


class BrokerLost(Inferable):
    """The controller has seen that `/workers/<id>` was deleted or replaced."""

    event: Literal["broker_lost"]
    broker: int
    """The broker that was lost."""
    by: LostBy
    """What ended the registration. `certificate`: the supervisor closed the session of a dead process. `goodbye`: a
    controlled shutdown. `bounced`: the broker has registered again already."""
    controller_epoch: NotRequired[int]
    zxid: NotRequired[int]


class AssignmentPlanned(FromController):
    """The controller has planned changes of leaders, ISRs or replicas."""

    event: Literal["assignment_planned"]
    controller_epoch: int
    moves: int
    """The number of replicas that move to another broker."""
    lower_bound: int
    """The fewest moves that any plan would need."""
    partitions: list[str]
    """The partitions that the plan changes."""
    reason: NotRequired[str]
    """Why replicas move: `broker_lost`, `broker_joined` or `requested`."""
    brokers: NotRequired[list[int]]
    """The brokers that were lost or have joined."""
    moving: NotRequired[list[str]]
    """The partitions whose replicas move."""


class AssignmentWritten(FromController):
    """The controller has committed one `multi` of its plan."""

    event: Literal["assignment_written"]
    controller_epoch: int
    partitions: list[str]
    """The partitions that the `multi` changed."""
    zxid: NotRequired[int | None]
    changes: NotRequired[list[tuple[str, int, int, int]]]
    """The new states, as `[topic, partition, leader, leader_epoch]`."""
    replicas: NotRequired[list[tuple[str, int, list[int]]]]
    """The new assignments, as `[topic, partition, replicas]`."""


class ReplicaMovesScheduled(OfBroker, Inferable):
    """The controller has scheduled replica moves."""

    event: Literal["replica_moves_scheduled"]
    in_ms: int
    """The time until the moves begin."""
    reason: str
    """`broker_lost`: the broker's replicas move to other brokers, unless it returns first. `broker_joined`: the broker
    receives its share of the replicas."""


class ReplicaMovesFinished(FromController):
    """Reassignments have ended: they are complete, or were cancelled."""

    event: Literal["replica_moves_finished"]
    partitions: list[str]
    """Empty if nothing had to move."""


class PartitionOffline(OfPartition, FromController):
    """A partition has no leader, because no member of its ISR is alive with an intact log. The ISR is kept."""

    event: Literal["partition_offline"]
    isr: NotRequired[list[int]]
    waiting_for: NotRequired[list[int]]
    """With `--like-kafka`: the eligible leader replicas, or else the last leader. A change repeats the event."""
    leader_epoch: NotRequired[int]
    controller_epoch: NotRequired[int]


class UncleanElection(OfPartition, FromController):
    """The controller has elected a leader that may lack acknowledged records, instead of waiting for dead brokers."""

    event: Literal["unclean_election"]
    leader: int
    """The broker that was elected."""
    leader_epoch: int
    isr: list[int]
    """The ISR before the election."""
    controller_epoch: NotRequired[int]


class TopicDeleted(FromController):
    """The controller has deleted the znodes of a topic."""

    event: Literal["topic_deleted"]
    topic: str


# --- the prober, which measures the cluster as a Kafka client


class FirstAck(InLeaderEpoch):
    """The prober has received its first acknowledgement from a new leader, or the first after a failed write."""

    event: Literal["first_ack"]
    waited_ms: NotRequired[float]
    """The time since the write was due."""


class WritesRefused(OfPartition):
    """A leader rejects writes with `acks=all`, because too few replicas are in sync. The prober keeps retrying."""

    event: Literal["writes_refused"]
    error: str
    """The name of Kafka's error code."""
    broker: NotRequired[int]
    leader_epoch: NotRequired[int]


class WriteFailed(OfPartition):
    """A write of the prober has failed with an error that is not retriable."""

    event: Literal["write_failed"]
    error: str
    """The name of Kafka's error code."""
    records: int
    """The number of records that were given up."""
    broker: NotRequired[int]
    leader_epoch: NotRequired[int]


class WritesStalled(OfPartition):
    """A write of the prober has waited for more than a second, which counts as an outage."""

    event: Literal["writes_stalled"]
    since_ns: int
    """When that write was due, or the partition's previous acknowledgement if that was later."""


class WritesResumed(OfPartition):
    """The prober's stalled writes to a partition have been acknowledged."""

    event: Literal["writes_resumed"]
    longest_ms: float
    """The longest time without an acknowledgement during the stall."""


class LoadLimited(Attributable):
    """The prober cannot keep up with the requested write rate, or has caught up again."""

    event: Literal["load_limited"]
    rate_per_s: float
    reached_per_s: int
    skipped: int
    """The writes skipped since the previous such event because the backlog was full; 0 once it has caught up."""


class RecordsChecked(Attributable):
    """The prober has read its records back and compared them with the acknowledgements."""

    event: Literal["records_checked"]
    topic: str
    acked: int
    """Acknowledged records that retention has not deleted."""
    lost: int
    """Acknowledged records that are no longer at their offsets."""
    unreadable: int
    """Acknowledged records that cannot be read at the moment, and so were not checked."""
    duplicates: int
    """Records that are stored more than once."""
    reordered: int
    """Records that are stored in another order than they were written."""
    changed: int
    """Records that were replaced after a consumer had read them."""
    unavailable_ms: float
    """The longest time that a write has waited since the fault."""
    longest_gap_ms: float
    """The same without the time in the prober's own queue, behind a batch that was then acknowledged."""
    check: NotRequired[int]
    """The number of the supervisor's request that this event answers."""
    problems: NotRequired[list[str]]
    """Descriptions of the first few problems."""
    end_offsets: NotRequired[list[int]]
    """For each partition, the offset after the last acknowledged record."""
    acks: NotRequired[list[list[Ack]]]
    """For each partition, the batches acknowledged since the fault, as `[due_ms, acked_ms, records]`."""
    waiting_ms: float | None
    """How long the oldest unacknowledged write has waited. If it is not null, another such event follows."""
    prober_ns: NotRequired[int]
    """When this prober process started."""


# --- the scenario runner


class ScenarioStarted(Attributable):
    """The body of a scenario begins."""

    event: Literal["scenario_started"]
    scenario: str
    seed: NotRequired[int]
    run: NotRequired[int]


class ScenarioEnded(Attributable):
    """A run of a scenario has finished."""

    event: Literal["scenario_ended"]
    scenario: str
    status: str
    """`passed` or `failed`."""
    run: NotRequired[int]


class ClientChecked(Stamped):
    """A client other than the prober has read back the records that were acknowledged to it during a fault."""

    event: Literal["client_checked"]
    fault: str
    acks: str
    """The client's setting `acks`."""
    acked: int
    lost: int


class AlertChanged(Attributable):
    """A rule of `--alerts` has become pending or firing for some series, or inactive for all.

    Its `source` is `prometheus`.
    """

    event: Literal["alert_changed"]
    alert: str
    """The name of the rule."""
    state: Literal["pending", "firing", "inactive"]
    """The rule's new state."""


class Mark(Attributable):
    """A scenario or a test has called `mark()`."""

    event: Literal["mark"]
    label: str
    """The argument of `mark()`."""


SupervisorEvent = (
    ClusterStarting
    | ClusterReady
    | ClusterStopping
    | ProcessStarted
    | ProcessExited
    | BrokerRemoved
    | CoordinationStarted
    | CoordinationSuspended
    | CoordinationResumed
    | CoordinationTakenOver
    | FaultInjected
    | RequestFaultArmed
    | RequestFaultDisarmed
    | FaultHealed
    | FaultUnnoticed
    | FaultRecovered
    | PartitionsChecked
    | ZnodesRead
    | RecordsGivenUp
    | RegistrationEnded
    | SessionClosed
    | ConfigWritten
    | TopicCreated
    | BrokersSampled
    | RecordsLost
    | CommitsLost
    | StopBegan
    | BrokerContinued
    | BrokerInSync
    | MoveEnded
    | ReplicasCopying
)
ElectionEvent = (
    CoordinationLooking | CoordinationVoted | CoordinationLeading | CoordinationFollowing | CoordinationObserving
)
BrokerEvent = (
    BrokerRegistered
    | SessionTimeoutChanged
    | BrokerFenced
    | BrokerUnfenced
    | SessionExpired
    | DiskFailed
    | BrokerStopping
    | ControllerElected
    | ControllerResigned
    | LeaderStarted
    | FollowerStarted
    | IsrChanged
    | IsrApplied
    | LogTruncated
    | LogDiscarded
    | LogDamaged
    | LogRepaired
    | SessionGivenUp
    | GroupResumed
    | GroupStoodStill
    | ConfigApplied
    | ConfigRejected
    | RequestFaultStruck
    | LoggedIn
    | LoginRejected
    | ConnectionClosed
    | AccessApplied
    | AccessDenied
    | TokenRefused
    | LoginsSampled
    | RightUsed
    | ShareGroupRejected
    | ReadReplicaChosen
)
ControllerEvent = (
    BrokerLost
    | AssignmentPlanned
    | AssignmentWritten
    | ReplicaMovesScheduled
    | ReplicaMovesFinished
    | PartitionOffline
    | UncleanElection
    | TopicDeleted
)
ProberEvent = FirstAck | WritesRefused | WriteFailed | WritesStalled | WritesResumed | LoadLimited | RecordsChecked
RunnerEvent = ScenarioStarted | ScenarioEnded | ClientChecked | AlertChanged | Mark

Event = SupervisorEvent | ElectionEvent | BrokerEvent | ControllerEvent | ProberEvent | RunnerEvent

BY_SOURCE: Final[dict[str, object]] = {
    "supervisor": SupervisorEvent,
    "coordination server": ElectionEvent,
    "broker": BrokerEvent,
    "controller": ControllerEvent,
    "prober": ProberEvent,
    "runner": RunnerEvent,
}
"""The union of the event types that each kind of process emits."""

EventName = Literal[
    "alert_changed",
    "access_applied",
    "access_denied",
    "assignment_planned",
    "assignment_written",
    "broker_continued",
    "broker_fenced",
    "broker_in_sync",
    "broker_lost",
    "broker_registered",
    "broker_removed",
    "broker_stopping",
    "broker_unfenced",
    "brokers_sampled",
    "client_checked",
    "cluster_ready",
    "cluster_starting",
    "cluster_stopping",
    "commits_lost",
    "config_applied",
    "config_rejected",
    "config_written",
    "connection_closed",
    "controller_elected",
    "controller_resigned",
    "coordination_following",
    "coordination_leading",
    "coordination_looking",
    "coordination_observing",
    "coordination_resumed",
    "coordination_started",
    "coordination_suspended",
    "coordination_taken_over",
    "coordination_voted",
    "disk_failed",
    "fault_healed",
    "fault_injected",
    "fault_recovered",
    "fault_unnoticed",
    "first_ack",
    "follower_started",
    "group_resumed",
    "group_stood_still",
    "isr_applied",
    "isr_changed",
    "leader_started",
    "load_limited",
    "log_damaged",
    "log_discarded",
    "log_repaired",
    "log_truncated",
    "logged_in",
    "login_rejected",
    "logins_sampled",
    "mark",
    "move_ended",
    "partition_offline",
    "partitions_checked",
    "process_exited",
    "process_started",
    "read_replica_chosen",
    "records_checked",
    "records_given_up",
    "records_lost",
    "registration_ended",
    "replica_moves_finished",
    "replica_moves_scheduled",
    "request_fault_armed",
    "request_fault_disarmed",
    "request_fault_struck",
    "right_used",
    "scenario_ended",
    "scenario_started",
    "session_closed",
    "session_expired",
    "session_given_up",
    "session_timeout_changed",
    "share_group_rejected",
    "stop_began",
    "token_refused",
    "topic_created",
    "topic_deleted",
    "unclean_election",
    "write_failed",
    "writes_refused",
    "writes_resumed",
    "writes_stalled",
    "znodes_read",
    "replicas_copying",
]


class BaseEvent(Stamped):
    """An event whose type is not known yet. Every `Event` is assignable to it."""

    event: ReadOnly[EventName]
    fault: NotRequired[ReadOnly[str]]


def name_of(event_type: type) -> str:
    """Return the value of the field `event` in events of this type."""
    return str(get_args(event_type.__annotations__["event"])[0])


def names_of(event_type: object) -> frozenset[str]:
    """Return the values of the field `event` in events of this type, or of this union of types."""
    return frozenset(map(name_of, [event_type] if isinstance(event_type, type) else get_args(event_type)))


_names: dict[object, frozenset[str]] = {}


def is_a[EventT: BaseEvent](event: BaseEvent, event_type: TypeForm[EventT]) -> TypeGuard[EventT]:
    """Return True if an event has the name of this type, or of one in a union such as `BrokerLost | BrokerRemoved`."""
    try:
        return event["event"] in _names[event_type]
    except KeyError:  # `functools.cache` would double the cost of a call
        return event["event"] in _names.setdefault(event_type, names_of(event_type))


def is_evidence(event: BaseEvent) -> bool:
    """Return False for an event that a test or a scenario has emitted. It may have any name and any fields."""
    return event.get("source") != "runner"


def is_prober_exit(event: BaseEvent) -> bool:
    """Return True if the event reports that the prober has exited."""
    return is_a(event, ProcessExited) and event.get("process") == "prober"


ELECTION_EVENTS: Final = names_of(ElectionEvent)
