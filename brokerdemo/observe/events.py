"""The catalogue of events: for each one its source, its fields and its meaning.

Logs, the event stream, timelines and scenarios use these events. An event is a flat JSON object.

(1) Every event has `event`, `t_ns` and `source`. `t_ns` is the monotonic clock, which all processes of a host share, so
    events of several processes can be put in order.
(2) The supervisor numbers events (`seq`) in the order in which it receives them.
(3) Readers ignore unknown events and unknown fields.
(4) An event comes from the process that knows it: signals and exits from the supervisor, plans from the acting
    controller, roles from the broker that takes them.
(5) Lists of partitions hold `topic/number`.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

Event: TypeAlias = dict[str, Any]
"""An event as a flat JSON object."""

EVERY: Final = ("event", "t_ns", "source")
"""Fields of every event; the supervisor adds `seq`."""
LOST_BY: Final = ("certificate", "session_timeout", "goodbye", "bounced", "unknown")


@dataclass(frozen=True, slots=True)
class Kind:
    """An event of the catalogue: its source, its required and optional fields, and its meaning."""

    by: str
    fields: tuple[str, ...]
    optional: tuple[str, ...]
    meaning: str


CATALOGUE: Final[dict[str, Kind]] = {
    # --- the supervisor: the life of the cluster and of its processes
    "cluster_starting": Kind(
        "supervisor", ("cluster", "wall_time", "connect", "session_timeout_ms"),
        ("seed", "brokers", "certificates", "version", "unsafe"),
        "the supervisor holds the lock and begins; `wall_time` is in ISO 8601",
    ),
    "cluster_ready": Kind(
        "supervisor", ("ms",), ("brokers",), "all brokers registered, all partitions led; ms since `up` was asked",
    ),
    "cluster_stopping": Kind("supervisor", ("reason",), (), "`down`, or why the supervisor gives up"),
    "process_started": Kind(
        "supervisor", ("process", "pid"), ("broker", "port"), "forked; `process` is `broker 3` or `coordination`",
    ),
    "process_exited": Kind(
        "supervisor", ("process", "pid", "certainty"), ("broker", "code", "signal", "expected", "fault"),
        "the end is proven (pidfd, or reaped by its parent): `certainty` is `proven`",
    ),
    "broker_removed": Kind("supervisor", ("broker",), (), "`remove` has stopped it and deleted its data"),
    "coordination_started": Kind(
        "supervisor", ("connect", "mode"), ("ms", "restart", "process"),
        "the coordination service answers; mode embedded or external",
    ),
    "coordination_suspended": Kind("supervisor", (), ("reason",), "the supervisor's own session lost its connection"),
    "coordination_resumed": Kind("supervisor", (), ("session",), "the supervisor's own session is connected again"),
    "coordination_taken_over": Kind(
        "supervisor", ("process", "fault"), (),
        "the other members of the ensemble are a quorum, and serve the brokers that a paused member had served",
    ),
    # --- the members of an ensemble of coordination servers
    "coordination_looking": Kind(
        "coordination server", ("process",), ("reason",), "it has no leader, and looks for one",
    ),
    "coordination_voted": Kind(
        "coordination server", ("process", "leader", "epoch", "zxid", "round"), (),
        "its vote for a leader whose history ends with `zxid`: the highest epoch wins, then the highest zxid, then "
        "the highest number. The first vote of a `round` is for the voter itself, and shows its own history",
    ),
    "coordination_leading": Kind("coordination server", ("process", "epoch"), (), "a quorum follows it in this epoch"),
    "coordination_following": Kind(
        "coordination server", ("process", "leader", "epoch"), (), "it has the leader's history, and serves clients",
    ),
    "coordination_observing": Kind(
        "coordination server", ("process", "leader", "epoch"), (), "the same for a member without a vote",
    ),
    # --- faults
    "fault_injected": Kind(
        "supervisor", ("fault", "kind", "target"),
        ("broker", "signal", "roles", "pid", "led", "follows", "controller", "coordination_leader", "together",
        "for_ms", "session_timeout_ms", "probed", "registered", "peers", "direction", "delay_ms", "jitter_ms", "disk",
        "conditions", "rule", "at", "strike", "damage", "exit"),
        "t_ns is the instant before the signal; `led` maps the partitions the target led to their leader epochs; "
        "`probed` are the same for the prober's own topic; `registered` is false if the others had lost the broker "
        "before. Links to `peers` are cut or slow in the `direction` both, out (of the target) or in; a `disk` has "
        "the `kind` slow (by `delay_ms`), full or failing. `conditions` influence what is measured: `cpus`, "
        "`machine_load`, and the prober's `writes_per_s`. The strike of a request fault names its `rule`, its point "
        "(`at`), and in `strike` what happened, in words. The `damage` of a kill is lose-disk or power-cut. "
        "`exit` has the `reason` of a real disk failure",
    ),
    "request_fault_armed": Kind("supervisor", ("rule", "at"), (), "`on` has armed this request fault"),
    "request_fault_struck": Kind(
        "broker", ("broker", "rule", "at", "client_id", "topics", "groups"), (),
        "the fault strikes a request of this client now; the supervisor's `fault_injected` follows",
    ),
    "request_fault_disarmed": Kind(
        "supervisor", ("rule", "at", "strikes"), (), "it has struck as often as it should, or was healed",
    ),
    "fault_healed": Kind(
        "supervisor", ("fault", "kind", "target"), ("broker",), "SIGCONT sent, or the process is back",
    ),
    "fault_unnoticed": Kind(
        "supervisor", ("fault",), (),
        "half a session timeout after `fault_healed`, the broker had still not been replaced",
    ),
    "fault_recovered": Kind(
        "supervisor", ("fault",), ("ms", "detected_by", "checking"),
        "every affected partition is led again; `checking`: a `records_checked` for this fault follows",
    ),
    "session_closed": Kind(
        "supervisor", ("broker", "certainty", "outcome"), ("fault", "ms", "reason"),
        "a death certificate was served: `outcome` is closed, already_expired or unreachable",
    ),
    "config_written": Kind(
        "supervisor", ("znode", "settings"), ("mzxid", "version", "scope"),
        "`config set`: the instant before the write",
    ),
    "topic_created": Kind("supervisor", ("topic", "partitions", "rf"), (), "its znode is written; leaders follow"),
    "topic_deleted": Kind("supervisor", ("topic",), (), "its deletion was asked for, or is done"),
    # --- brokers
    "broker_registered": Kind(
        "broker", ("broker", "zxid", "incarnation"), ("host", "port", "secure_port", "replaced", "session_timeout_ms"),
        "/workers/<id> created; zxid = its czxid = the broker epoch; the session timeout is the one granted",
    ),
    "session_timeout_changed": Kind(
        "broker", ("broker", "session_timeout_ms"), (),
        "its session goes on with this timeout, as granted by the server",
    ),
    "broker_fenced": Kind(
        "broker", ("broker", "reason"), (),
        "its session or registration may have ended; serves nothing until it has registered again",
    ),
    "session_expired": Kind(
        "broker", ("broker",), (),
        "the coordination service rejects its session, which has ended; it opens another one",
    ),
    "disk_failed": Kind(
        "broker", ("broker", "reason"), (), "a read or write failed; hands over its leaderships and ends",
    ),
    "broker_stopping": Kind(
        "broker", ("broker",), (), "it was told to stop, or its disk failed: it hands over and closes its session",
    ),
    "broker_unfenced": Kind(
        "broker", ("broker", "zxid"), (), "proved, after a fence, that its session and registration had lived on",
    ),
    "controller_elected": Kind(
        "broker", ("broker", "controller_epoch"), ("vacant_ms",),
        "holds /master at this epoch; `vacant_ms` since it saw that there was no controller",
    ),
    "controller_resigned": Kind("broker", ("broker", "controller_epoch", "reason"), (), "gave up, or lost, /master"),
    "leader_started": Kind(
        "broker", ("broker", "topic", "partition", "leader_epoch"), (),
        "serves the partition as its leader at this epoch",
    ),
    "follower_started": Kind(
        "broker", ("broker", "topic", "partition", "leader_epoch"), ("leader",),
        "follows the partition's leader at this epoch",
    ),
    "group_resumed": Kind(
        "broker", ("broker", "group", "protocol", "members"), (),
        "the first member of a consumer group has found the new coordinator, and can commit offsets again; `protocol` "
        "is classic or consumer",
    ),
    "group_stood_still": Kind(
        "broker", ("broker", "group", "protocol", "ms"), (),
        "a rebalance is over in which nobody read some of the group's partitions for `ms`",
    ),
    "config_applied": Kind(
        "broker", ("broker", "znode", "version"), ("changed", "mzxid", "delay_ms"), "the znode's settings are in force",
    ),
    "config_rejected": Kind(
        "broker", ("broker", "znode", "key", "value", "reason"), ("version", "mzxid"),
        "a setting that cannot be used: its last good value stays in force",
    ),
    # --- the acting controller
    "broker_lost": Kind(
        "controller", ("broker", "by"), ("controller_epoch", "zxid", "fault", "certainty"),
        "/workers/<id> is gone or bounced; by certificate, session_timeout, goodbye, bounced or unknown",
    ),
    "assignment_planned": Kind(
        "controller", ("controller_epoch", "moves", "lower_bound", "partitions"), ("reason", "brokers", "moving"),
        "the plan, its moves, and the fewest any plan could make; `partitions` lists those it changes. If replicas "
        "move, `moving` lists their partitions, `reason` is broker_lost, broker_joined or requested, `brokers` are "
        "the lost or joined ones",
    ),
    "assignment_written": Kind(
        "controller", ("controller_epoch", "partitions"), ("zxid", "changes", "replicas"),
        "a multi of the plan is committed; `partitions` it held. `changes` are new states ([topic, partition, leader, "
        "leader_epoch]), and `replicas` new assignments ([topic, partition, replicas])",
    ),
    "isr_changed": Kind(
        "broker", ("topic", "partition", "isr"), ("leader_epoch",),
        "the partition's ISR is now this; the controller takes members out, and the leader takes them in",
    ),
    "replica_moves_scheduled": Kind(
        "controller", ("broker", "in_ms", "reason"), (),
        "broker_lost: its replicas move to others then, unless it returns; broker_joined: it gets its share then",
    ),
    "replica_moves_finished": Kind(
        "controller", ("partitions",), (),
        "the moved replicas are in sync and the old ones removed; no partitions: nothing had to move",
    ),
    "partition_offline": Kind(
        "controller", ("topic", "partition"), ("isr",), "no live and intact ISR member: no leader, the ISR is kept",
    ),
    # --- the prober, which sees the cluster as a Kafka client
    "first_ack": Kind(
        "prober", ("topic", "partition", "broker", "leader_epoch"), ("waited_ms",),
        "the first acknowledgement by this leader, or after a failed write; `waited_ms` since the write was due",
    ),
    "writes_refused": Kind(
        "prober", ("topic", "partition", "error"), ("broker", "leader_epoch"),
        "too few replicas are in sync for acks=all; the prober goes on trying",
    ),
    "write_failed": Kind(
        "prober", ("topic", "partition", "error", "records"), ("broker", "leader_epoch"),
        "the leader will never take these records: an error that no retry heals",
    ),
    "load_limited": Kind(
        "prober", ("rate_per_s", "reached_per_s", "skipped"), (),
        "its backlog was full, so it `skipped` writes since the last such event; 0 means that it keeps up again",
    ),
    "records_checked": Kind(
        "prober", ("topic", "acked", "lost", "unreadable", "duplicates", "reordered", "changed", "unavailable_ms"),
        ("check", "fault", "problems", "end_offsets", "acks", "waiting_ms", "prober_ns"),
        "everything was read back, or all but `unreadable` records; `unavailable_ms`: the longest time that a write "
        "had to wait since the fault; `waiting_ms`: a write still waits, so another event follows; `end_offsets`: the "
        "offset after the last acknowledged record, by partition; `acks`: what was acknowledged since the fault, by "
        "partition, as [due_ms, acked_ms, records]; `prober_ns`: when this prober began",
    ),
    # --- the scenario runner
    "scenario_started": Kind("runner", ("scenario",), ("seed", "run"), "its body begins"),
    "threshold_judged": Kind("runner", ("metric", "expr", "value", "passed"), (), "one threshold, after the run"),
    "scenario_ended": Kind("runner", ("scenario", "status"), ("run",), "passed, failed or broken"),
    "mark": Kind("runner", ("label",), (), "a mark the scenario's author set"),
}  # fmt: skip

ELECTION_EVENTS: Final = frozenset(name for name, kind in CATALOGUE.items() if kind.by == "coordination server")


def problems(event: Mapping[str, Any]) -> list[str]:
    """The errors of an event, in words; empty if it matches the catalogue.

    An event the catalogue does not know is a problem here: this is for tests and debugging, where the vocabulary is
    closed; readers in production ignore what they do not know (3).
    """
    name = event.get("event")
    found = [f"no field {field!r}" for field in EVERY if field not in event]
    if not isinstance(event.get("t_ns", 0), int):
        found.append("t_ns is not a whole number of nanoseconds")
    kind = CATALOGUE.get(name) if isinstance(name, str) else None
    if kind is None:
        return [*found, f"unknown event {name!r}"]
    found += [f"{name}: no field {field!r}" for field in kind.fields if field not in event]
    if name == "broker_lost" and event.get("by") not in LOST_BY:
        found.append(f"broker_lost: by {event.get('by')!r} is none of {', '.join(LOST_BY)}")
    return found


def matches(event: Mapping[str, Any], pattern: Mapping[str, Any]) -> bool:
    """Whether every field of `pattern` has that value in `event`; a list in the pattern means any of its items."""
    for field, wanted in pattern.items():
        if field not in event:
            return False
        value = event[field]
        if value != wanted and not (isinstance(wanted, list) and value in wanted):
            return False
    return True


def text(event: Mapping[str, Any]) -> str:
    """The event's own fields as `key=value`, in their order."""
    return " ".join(
        f"{field}={(','.join(map(str, value)) or '-') if isinstance(value, list | tuple) else value}"
        for field, value in event.items()
        if field not in ("seq", *EVERY)
    )


def partition_name(topic: str, partition: int) -> str:
    """A partition as `topic/number`: (5)."""
    return f"{topic}/{partition}"


def some(names: Iterable[object], most: int = 4) -> str:
    """The first names, and how many more there are: `demo/0, demo/1 and 3 more`."""
    known = [str(name) for name in names]
    return ", ".join(known[:most]) + (f" and {len(known) - most} more" if len(known) > most else "")


NO_FENCE: Final = "no-fence"
UNCLEAN_ELECTIONS: Final = "unclean.leader.election.enable"


class SafetyOff:
    """Safety mechanisms that are switched off, as the events tell. Whoever looks at the cluster has to see them:
    `now` has a sentence for each."""

    def __init__(self) -> None:
        self._by: dict[str, str] = {}

    def listen(self, event: Mapping[str, Any]) -> None:
        match event["event"]:
            case "cluster_starting":
                fence = "Leaders that cannot hear the coordination service go on: records can be lost"
                self._by = {NO_FENCE: fence} if event.get("unsafe") == NO_FENCE else {}
            case "config_applied" if isinstance(event.get("changed"), Mapping):
                if UNCLEAN_ELECTIONS not in event["changed"]:
                    return
                self._by.pop(event["znode"], None)
                if event["changed"][UNCLEAN_ELECTIONS]:
                    topic = event["znode"].rpartition("/")[2]
                    where = f"topic {topic}" if "/topics/" in event["znode"] else "all topics"
                    self._by[event["znode"]] = f"Replicas that are not in sync may lead {where}: records can be lost"

    @property
    def now(self) -> list[str]:
        return list(self._by.values())
