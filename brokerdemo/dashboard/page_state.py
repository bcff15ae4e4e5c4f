"""Computes from events the cluster state that the dashboard shows.

The state is a flat dict, so a change is a dict too: it has the new value of each changed key, or None if the key was
deleted.

    cluster             {name, state, started_ms, ...}           state: starting, up, stopping or stopped
    server NAME         {state}                                  a coordination server: starting, live, paused or dead;
                        {role, epoch, leader, vote, zxid}        in an ensemble: looking, leader, follower or observer
                        {observes}                               true for an observer, also while it has no leader
    controller          {broker, epoch}                          broker is None if /master does not exist
    broker N            {state, port, session, faults, away}     state: starting, live, paused, stale, fenced or dead
    partition TOPIC/P   {leader, epoch, serving, isr, replicas}  user topics only; leader is -1 if it is offline
    znode PATH          a description of its value

A broker's `session` is None while it sends heartbeats. Otherwise it is {until_ms, timeout_ms}, where `until_ms` is the
latest monotonic time at which the session expires. `faults` has a label for each of its network and disk faults, by
fault id. A broker is `away` if it is dead, paused or cut off. It is `stale` if it was replaced, is not fenced, and
believes that it still leads the partitions in `led`: it has just been resumed, or it is cut from the coordination
service. A partition's `serving` is false while its new leader is elected but has not taken over yet.

Znodes are also derived from events. That needs no session with the coordination service, so it works for recordings.
Some changes have no event, for example when no controller is left to report them. The live page therefore corrects the
state with each reply to `status`.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, cast

from brokerdemo.cluster.health import partitions_of
from brokerdemo.cluster.replies import BrokerStatus, Status
from brokerdemo.durations import NS_PER_MS
from brokerdemo.internal_topics import OWN_TOPICS
from brokerdemo.observe.event_types import (
    AssignmentWritten,
    ClusterStarting,
    ConfigWritten,
    CoordinationVoted,
    Event,
    FaultHealed,
    FaultInjected,
    FollowerStarted,
    LeaderStarted,
    ProcessExited,
    ProcessStarted,
    ReplicaMovesFinished,
    TopicDeleted,
)
from brokerdemo.observe.events import SafetyOff, partition_name, partition_of
from brokerdemo.observe.fault_kinds import fill, kind_of

Values = dict[str, Any]

OFFLINE: Final = -1
CUT_OFF: Final = "cut off"
_NEW_BROKER: Final[Values] = {"state": "live", "port": 0, "session": None, "faults": {}}
_NEW_PARTITION: Final[Values] = {"leader": OFFLINE, "epoch": -1, "serving": False, "isr": [], "replicas": []}


def ms_of(event: Event) -> float:
    """Return the event's monotonic time in milliseconds."""
    return round(event["t_ns"] / NS_PER_MS, 3)


class PageState:
    """The cluster state that the dashboard shows. `values` is the state after the latest event."""

    def __init__(self, values: Mapping[str, Any]) -> None:
        self.values: Values = dict(values)
        self._changes: Values = {}
        self._safety_off = SafetyOff()
        self._knows_replicas = False
        """True once the controller has reported replica assignments. For earlier releases they must be inferred."""

    def apply(self, event: Event) -> Values:
        """Update the state with an event, and return the changed values. A deleted key has the value None."""
        self._changes = {}
        self._apply_to_processes(event)
        self._apply_to_sessions(event)
        self._apply_to_partitions(event)
        return self._changes

    def correct(self, status: Status) -> Values:
        """Correct the state with a status that is newer than every applied event, and return the changed values."""
        self._changes = {}
        for broker in status["brokers"]:
            self._correct_broker(broker)
        broker_id, epoch = status["controller"]["id"], status["controller"]["epoch"]
        if broker_id is None or epoch is None:
            self._no_controller()
        else:
            self._controller(broker_id, epoch)
        for name, partition in partitions_of(status["topics"]).items():
            leader, known = partition["leader"], self._known(name)["leader"]
            if leader == OFFLINE and self.values.get(f"broker {known}", _NEW_BROKER)["state"] != "live":
                leader = known  # `status` hides a leader that cannot serve, but the znode still names it
            self._partition(
                name, leader=leader, epoch=partition["leader_epoch"], serving=partition["leader"] != OFFLINE,
                isr=partition["isr"], replicas=sorted(partition["replicas"]),
            )  # fmt: skip
        return self._changes

    def _correct_broker(self, broker: BrokerStatus) -> None:
        if broker.get("fenced"):
            self._broker(broker["id"], state="fenced")
        elif broker["state"] != "suspect":  # for a suspect broker, events know more: starting, stale or dead
            self._broker(broker["id"], state=broker["state"], port=broker["port"])
        if broker["epoch"] is None:
            self._forget_session(broker["id"])
        else:
            self._set(f"znode /workers/{broker['id']}", f"{broker['host']}:{broker['port']}")

    def _safety(self, event: Event) -> None:
        """Update the cluster's `unsafe` warning, which is None while all safety mechanisms are enabled."""
        self._safety_off.listen(event)
        if self._safety_off.now or self.values.get("cluster", {}).get("unsafe"):
            self._update("cluster", unsafe=" ".join(f"{text}." for text in self._safety_off.now) or None)

    def stopped(self) -> bool:
        """Mark the cluster as stopped and all its processes as dead. Return False if that changes nothing."""
        if self.values.get("cluster", {}).get("state") in (None, "stopped"):
            return False
        self._update("cluster", state="stopped")
        for key in [key for key in self.values if key.startswith(("broker ", "server "))]:
            self._update(key, state="dead", **({"session": None} if key.startswith("broker ") else {}))
        return True

    def _set(self, key: str, value: Any) -> None:
        if self.values.get(key) == value:
            return  # this includes deleting a key that does not exist
        self._changes[key] = value
        if value is None:
            del self.values[key]
        else:
            self.values[key] = value

    def _update(self, key: str, **fields: Any) -> None:
        self._set(key, {**self.values.get(key, {}), **fields})

    def _broker(self, broker: int, **fields: Any) -> None:
        now = {**self.values.get(f"broker {broker}", _NEW_BROKER), **fields}
        if now["state"] == "live" and now["session"] is None:
            now.pop("led", None)
        now["away"] = now["state"] in ("dead", "paused") or CUT_OFF in now["faults"].values()
        self._set(f"broker {broker}", now)

    # --- the cluster and its processes

    def _apply_to_processes(self, event: Event) -> None:
        match event["event"]:
            case "cluster_starting":
                self._on_cluster_starting(event)
            case "cluster_ready":
                self._update("cluster", state="up")
            case "cluster_stopping":
                self._update("cluster", state="stopping")
            case "process_started":
                self._on_process_started(event)
            case "process_exited":
                self._on_process_exited(event)
            case "broker_removed":
                self._forget_session(event["broker"])
                self._set(f"broker {event['broker']}", None)
            case "coordination_started" if event["mode"] == "embedded":
                self._update(f"server {event.get('process', 'coordination')}", state="live")
            case "coordination_looking":
                self._update(f"server {event['process']}", role="looking", leader=None, vote=None)
            case "coordination_voted":
                self._on_coordination_voted(event)
            case "coordination_leading":
                self._server_role(event["process"], "leader", event["process"], event["epoch"])
            case "coordination_following":
                self._server_role(event["process"], "follower", event["leader"], event["epoch"])
            case "coordination_observing":
                self._server_role(event["process"], "observer", event["leader"], event["epoch"])
            case "fault_injected":
                self._on_fault_injected(event)
            case "fault_healed":
                self._on_fault_healed(event)
            case "config_written":
                self._on_config_written(event)
            case "config_applied":
                self._safety(event)

    def _on_cluster_starting(self, event: ClusterStarting) -> None:
        for key in list(self.values):
            self._set(key, None)
        cluster = {"name": event["cluster"], "state": "starting", "session_timeout_ms": event["session_timeout_ms"]}
        self._set("cluster", {**cluster, "started_ms": ms_of(event)})
        self._safety(event)
        for broker in event.get("brokers", ()):
            self._broker(broker, state="starting")

    def _on_process_started(self, event: ProcessStarted) -> None:
        if "broker" in event:
            self._broker(event["broker"], state="starting", port=event.get("port", 0), session=None)
        elif event["process"].startswith("coordination"):
            self._server_process(event["process"], "starting")

    def _on_process_exited(self, event: ProcessExited) -> None:
        if "broker" in event:
            if f"broker {event['broker']}" not in self.values:
                return  # the broker has just been removed
            if event.get("expected"):
                self._forget_session(event["broker"])  # the broker has closed its own session
            self._broker(event["broker"], state="dead")
        elif event["process"].startswith("coordination"):
            self._server_process(event["process"], "dead")

    def _server_process(self, server: str, state: str) -> None:
        """Record that a server's process has started or exited. It has no role then, but an observer stays one."""
        observes = self.values.get(f"server {server}", {}).get("observes", False)
        self._set(f"server {server}", {"state": state, "observes": observes})

    def _on_coordination_voted(self, event: CoordinationVoted) -> None:
        fields: Values = {"role": "looking", "leader": None, "vote": event["leader"]}
        if event["leader"] == event["process"]:
            fields["zxid"] = event["zxid"]
        self._update(f"server {event['process']}", **fields)

    def _server_role(self, server: str, role: str, leader: str, epoch: int) -> None:
        self._update(f"server {server}", role=role, leader=leader, vote=None, epoch=epoch, observes=role == "observer")

    def _on_fault_injected(self, event: FaultInjected) -> None:
        target = event["target"]
        fields: Values = {"STOP": {"state": "paused"}, "KILL": {"state": "dead"}}.get(event.get("signal", ""), {})
        if isinstance(target, str):
            if fields:
                self._update(f"server {target}", **fields)
            return
        if is_silenced(event) and fields.get("state") != "dead" and event.get("led"):
            fields["led"] = sorted(event["led"])
        fault = fault_label(event)
        if fault is not None:
            known = self.values.get(f"broker {target}", _NEW_BROKER)
            fields["faults"] = {**known["faults"], event["fault"]: fault}
        if is_silenced(event):
            timeout_ms = event["session_timeout_ms"]
            fields["session"] = {"until_ms": ms_of(event) + timeout_ms, "timeout_ms": timeout_ms}
        if fields:
            self._broker(target, **fields)

    def _on_fault_healed(self, event: FaultHealed) -> None:
        target, resumes = event["target"], event.get("kind", "pause") == "pause"
        if isinstance(target, str):
            if resumes and self.values.get(f"server {target}", {}).get("state") == "paused":
                self._update(f"server {target}", state="live")
            return
        known = self.values.get(f"broker {target}", _NEW_BROKER)
        faults = {fault: text for fault, text in known["faults"].items() if fault != event["fault"]}
        state = known["state"]
        if resumes and state == "paused":
            has_session = f"znode /workers/{target}" in self.values
            state = "live" if has_session else "stale" if known.get("led") else "fenced"
        session = known["session"] if state in ("paused", "dead") else None
        self._broker(target, state=state, session=session, faults=faults)

    # --- sessions and the controller

    def _apply_to_sessions(self, event: Event) -> None:
        match event["event"]:
            case "broker_registered":
                broker, port = event["broker"], event.get("port", 0)
                self._broker(broker, state="live", port=port, session=None)
                self._set(f"znode /workers/{broker}", f"{event.get('host', '')}:{port}")
            case "broker_fenced":
                self._broker(event["broker"], state="fenced")
                if event.get("reason", "").startswith("/workers/"):  # deleted by hand
                    self._set(f"znode /workers/{event['broker']}", None)
            case "broker_unfenced":
                self._broker(event["broker"], state="live")
            case "session_closed" if event["outcome"] != "unreachable":
                self._forget_session(event["broker"])
            case "registration_ended" if event["by"] == "goodbye":
                self._forget_session(event["broker"])
            case "broker_lost" | "registration_ended" if event.get("by") != "bounced":
                known = self.values.get(f"broker {event['broker']}")
                if known is None or known["state"] != "live" or known["session"]:  # or else it has registered again
                    self._forget_session(event["broker"])
            case "controller_elected":
                self._controller(event["broker"], event["controller_epoch"])
            case "controller_resigned" if self.values.get("controller", {}).get("broker") == event["broker"]:
                self._no_controller()

    def _forget_session(self, broker: int) -> None:
        """Record that a broker's session has ended, and delete its ephemeral znodes."""
        if f"broker {broker}" in self.values:
            self._replaced(broker)
            self._broker(broker, session=None)
        self._set(f"znode /workers/{broker}", None)
        if self.values.get("controller", {}).get("broker") == broker:
            self._no_controller()

    def _replaced(self, broker: int) -> None:
        """Record that a broker has lost its leaderships. If it cannot hear of that and still serves, it is stale."""
        known = self.values.get(f"broker {broker}", _NEW_BROKER)
        if known["state"] == "live" and known.get("led"):
            self._broker(broker, state="stale")

    def _controller(self, broker: int, epoch: int) -> None:
        if epoch < self.values.get("controller", {}).get("epoch", 0):
            return
        self._set("controller", {"broker": broker, "epoch": epoch})
        self._set("znode /master", f"broker {broker}")
        self._set("znode /master_epoch", str(epoch))

    def _no_controller(self) -> None:
        self._update("controller", broker=None)
        self._set("znode /master", None)

    # --- partitions

    def _apply_to_partitions(self, event: Event) -> None:
        match event["event"]:
            case "assignment_written":
                self._on_assignment_written(event)
            case "leader_started" if event["leader_epoch"] >= self._known(partition_of(event))["epoch"]:
                self._replica_started(event, leader=event["broker"], epoch=event["leader_epoch"], serving=True)
            case "follower_started":
                self._replica_started(event)
            case "isr_changed":
                self._partition(partition_of(event), isr=event["isr"])
            case "partition_offline":
                self._partition(partition_of(event), leader=OFFLINE, serving=False)
            case "replica_moves_finished":
                self._on_replica_moves_finished(event)
            case "topic_deleted":
                self._on_topic_deleted(event)

    def _known(self, name: str) -> Values:
        partition: Values = self.values.get(f"partition {name}", _NEW_PARTITION)
        return partition

    def _partition(self, name: str, **fields: Any) -> None:
        topic, _, number = name.rpartition("/")
        if topic in OWN_TOPICS:
            return
        now = {**self._known(name), **fields}
        if now["leader"] != (previous := self._known(name)["leader"]):
            self._replaced(previous)
        self._set(f"partition {name}", now)
        leader = "no leader" if now["leader"] == OFFLINE else f"leader {now['leader']}"
        isr = ",".join(map(str, sorted(now["isr"])))
        self._set(f"znode /topics/{topic}/partitions/{number}/state", f"{leader}, epoch {now['epoch']}, isr {isr}")

    def _replica_started(self, event: LeaderStarted | FollowerStarted, **fields: Any) -> None:
        name, broker = partition_of(event), event["broker"]
        known = self._known(name)
        if event["leader_epoch"] == 0 and not self._knows_replicas:  # a new partition has all its replicas in the ISR
            fields |= {what: sorted({*known[what], broker}) for what in ("isr", "replicas")}
        self._partition(name, **fields)

    def _on_assignment_written(self, event: AssignmentWritten) -> None:
        for topic, number, leader, epoch in event.get("changes", ()):
            name = partition_name(topic, number)
            known = self._known(name)
            if epoch > known["epoch"]:  # otherwise the new leader's own event has arrived first
                serving = known["serving"] and known["leader"] == leader  # a re-elected leader keeps serving
                self._partition(name, leader=leader, epoch=epoch, serving=serving)
        self._knows_replicas |= "replicas" in event
        created = {(topic, number) for topic, number, _leader, epoch in event.get("changes", ()) if epoch == 0}
        for topic, number, replicas in event.get("replicas", ()):
            name = partition_name(topic, number)
            # A new partition has all its replicas in the ISR, and no event says so. An ISR that is known already was
            # inferred from the brokers that started their replicas before this event arrived, and may be incomplete.
            isr = None if (topic, number) in created else self._known(name)["isr"]
            self._partition(name, replicas=sorted(replicas), isr=isr or sorted(replicas))

    def _on_replica_moves_finished(self, event: ReplicaMovesFinished) -> None:
        for name in () if self._knows_replicas else event["partitions"]:
            if partition := self.values.get(f"partition {name}"):
                self._partition(name, replicas=sorted(partition["isr"]))  # the old replicas were removed

    def _on_topic_deleted(self, event: TopicDeleted) -> None:
        topic = event["topic"]
        for key in list(self.values):
            if key.startswith((f"partition {topic}/", f"znode /topics/{topic}/")):
                self._set(key, None)

    def _on_config_written(self, event: ConfigWritten) -> None:
        known = self.values.get(f"znode {event['znode']}", "")
        settings = dict(pair.split("=", 1) for pair in known.split(", ") if "=" in pair)
        settings |= event["settings"]
        shown = ", ".join(f"{name}={value}" for name, value in settings.items() if value is not None)
        self._set(f"znode {event['znode']}", shown or None)


def before_deletion(values: Values, injected: FaultInjected) -> Values:
    """Return the page's state as it was before a znode was deleted by hand, so that the replay can start there.

    Such a fault is recorded only after the znode's owner has noticed the deletion. `values` therefore already shows its
    effects, such as a fenced broker or a new controller, and this function undoes them.
    """
    state = PageState({key: value for key, value in values.items() if key != "controller"})
    broker = values.get(f"broker {injected['target']}", _NEW_BROKER)
    state.apply(cast("Event", {"event": "broker_registered", "broker": injected["target"], "port": broker["port"]}))
    if controller := injected.get("controller"):
        state.apply(
            {"event": "controller_elected", "broker": controller["id"], "controller_epoch": controller["epoch"]}
        )
    return state.values | {key: value for key, value in values.items() if key.startswith("znode /workers/")}


def entries(values: Mapping[str, Any], kind: str) -> Values:
    """Return the values of one kind, such as `broker`, keyed by the rest of their keys."""
    return {key.removeprefix(f"{kind} "): value for key, value in values.items() if key.startswith(f"{kind} ")}


def voters(values: Mapping[str, Any]) -> list[str]:
    """Return the names of the coordination servers that are not observers."""
    return sorted(name for name, server in entries(values, "server").items() if not server.get("observes"))


def is_silenced(injected: FaultInjected) -> bool:
    """Return True if this fault stops its target's heartbeats from reaching the coordination service."""
    from_service = any(str(peer).startswith("coordination") for peer in injected.get("peers", ()))
    return injected.get("signal") in ("STOP", "KILL") or (injected["kind"] == "cut" and from_service)


def fault_label(injected: FaultInjected) -> str | None:
    """Return a short label for a network or disk fault, or None for other faults."""
    if injected["kind"] == "cut" and injected["direction"] != "both":
        return "half cut off"
    if injected["kind"] == "cut" and is_silenced(injected) and "clients" in injected["peers"]:
        return CUT_OFF
    return fill(kind_of(injected).label, injected) or None


def listed(names: Sequence[object]) -> str:
    """Join names as in English: `1, 2 and 3`."""
    *first, last = map(str, names) if names else [""]
    return f"{', '.join(first)} and {last}" if first else last
