"""Converts the model's state to the values that the page shows.

The values are a flat dict, so a change is a dict too: it has the new value of each changed key, or None if the key was
deleted.

    cluster             {name, state, started_ms, ...}           state: starting, up, stopping or stopped
    server NAME         {state}                                  a coordination server: starting, live, paused or dead;
                        {role, epoch, leader, vote, zxid}        in an ensemble: looking, leader, follower or observer
                        {observes}                               true for an observer, also while it has no leader
    controller          {broker, epoch}                          broker is None if /master does not exist
    broker N            {state, session, faults, away}           state: starting, live, paused, stale, fenced or dead
    partition TOPIC/P   {leader, epoch, serving, isr, replicas}  user topics only; leader is -1 if it is offline
                        {roles}                                  by broker: a key of `ROLES` in rows.js
    coordinators        broker ids                               those that serve the groups that they coordinate
    problems TOPIC/P    {outage, why, counts}                    absent for a healthy partition
    move TOPIC/P        {adding, removing}                       the replicas of a reassignment in progress
    lost TOPIC/P        [{from, to, is_exact, at_ms}, ...]       the offsets of acknowledged records that are lost
    link A B            {delay_ms, one_way}                      between two processes; delay_ms is None for a cut
    znode PATH          a description of its value

A broker's `session` is None while it sends heartbeats. Otherwise it is {until_ms, timeout_ms}, where `until_ms` is the
latest monotonic time at which the session expires. `faults` has a label for each of its network and disk faults, by
fault id. A broker is `away` if it is dead, paused or cut off. It is `stale` if it was replaced, is not fenced, and
believes that it still leads some partitions: it has just been resumed, or it is cut from the coordination
service. In a controlled shutdown, it is live and `is_stopping`. A partition's `serving` is false while its new leader
is elected but has not taken over yet. Its `outage` is offline, rejecting, waiting or None, and `counts` names Kafka's
metrics that would count it.
"""

import math
import textwrap
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from itertools import count, takewhile
from typing import Any, Final

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import FaultInjected
from brokerdemo.common.internal_topics import OFFSETS_TOPIC, OWN_TOPICS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.faults.kinds import CUT_OFF, kind_of
from brokerdemo.observe.model.entities import (
    NO_LEADER,
    Broker,
    BrokerChange,
    Change,
    ConditionChange,
    ControllerChange,
    Partition,
    PartitionChange,
    Process,
    ServerChange,
)
from brokerdemo.observe.model.outages import Cause, cause_of, has_leader
from brokerdemo.observe.model.state import State
from brokerdemo.observe.statements.wording import why

type Values = dict[str, Any]

LABEL_MAX: Final = 21
"""The number of characters that fit above the last column of the projector view."""
_STATES: Final = {Process.STARTING: "starting", Process.PAUSED: "paused", Process.DEAD: "dead"}
_WITHOUT_LEADER: Final = (Cause.NO_LEADER, Cause.LEADER_GONE, Cause.LEADER_PAUSED, Cause.CUT_FROM_CLIENTS)
"""The causes of an outage in which no leader answers the clients."""


def named(values: Mapping[str, Any], kind: str) -> Values:
    """Return the values of one kind, such as `group`, by name."""
    prefix = f"{kind} "
    return {key.removeprefix(prefix): value for key, value in values.items() if key.startswith(prefix)}


def differences(old: Values, new: Values) -> Values:
    """Return the changes that turn the `old` values into the `new` ones."""
    return dict.fromkeys(old.keys() - new.keys()) | {key: value for key, value in new.items() if old.get(key) != value}


class Tracked:
    """Some of the page's `values`, and their changes since the last `take_changes`. None deletes a value."""

    def __init__(self) -> None:
        self.values: Values = {}
        self._changes: Values = {}

    def _set(self, key: str, value: Any) -> None:
        if self.values.get(key) != value:
            self._changes[key] = self.values[key] = value
            if value is None:
                del self.values[key]

    def _set_all(self, kind: str, values: Mapping[Any, Any]) -> None:
        """Replace all values of one kind, given the new ones by name."""
        new = {f"{kind} {name}": value for name, value in values.items()}
        for key in [*(key for key in self.values if key.startswith(f"{kind} ")), *new]:
            self._set(key, new.get(key))

    def take_changes(self) -> Values:
        changes, self._changes = self._changes, {}
        return changes


class PageState(Tracked):
    """The page's `values` for a state of the model. Call `update` whenever that state has changed."""

    def __init__(self, state: State) -> None:
        super().__init__()
        self._state = state
        self._latest_loss: object = None
        self._show_conditions()
        self._show_controller()
        self._show_losses()
        for name in state.servers:
            self._show_server(name)
        self._show_partitions(state.partitions)
        self.take_changes()

    def update(self, changes: Iterable[Change]) -> Values:
        """Update the values that these changes concern, and return those that differ. A deleted one is None."""
        partitions: dict[TopicPartition, None] = {}
        for change in changes:
            match change:
                case PartitionChange(key):
                    partitions[key] = None
                case BrokerChange(broker, before):
                    self._show_broker(broker)
                    led = map(TopicPartition.parse, before.led if before else ())  # it may have no replica of those
                    partitions |= dict.fromkeys([*self._state.affected_by(change), *led])
                case ServerChange(name):
                    self._show_server(name)
                case ControllerChange():
                    self._show_controller()
                case ConditionChange():
                    self._show_conditions()
                    partitions |= dict.fromkeys(self._state.affected_by(change))
        self._show_partitions(partitions)
        self._show_losses()  # a loss is not among the changes
        return self.take_changes()

    def stopped(self) -> bool:
        """Mark the cluster as stopped and all its processes as dead. Return False if that changes nothing."""
        if self.values.get("cluster", {}).get("state") in (None, "stopped"):
            return False
        self.values["cluster"] = self.values["cluster"] | {"state": "stopped"}
        for key in [key for key in self.values if key.startswith(("broker ", "server "))]:
            self.values[key] = self.values[key] | {"state": "dead", "session": None}
        return True

    def _show_conditions(self) -> None:
        """Show what concerns the whole cluster: its phase, its settings, and the faults of brokers and links."""
        state = self._state
        if (started := state.started) is not None:
            cluster = {"name": started["cluster"], "state": state.phase, "started_ms": page_ms(started["t_ns"])}
            if warnings := state.settings.warnings:
                cluster["unsafe"] = " ".join(f"{text}." for text in warnings)
            self._set("cluster", cluster)
        for znode, settings in state.settings.written.items():
            self._set(f"znode {znode}", ", ".join(f"{name}={value}" for name, value in settings.items()) or None)
        for broker in state.brokers:
            self._show_broker(broker)
        self._show_links()

    def _show_losses(self) -> None:
        """Show the lost offsets of each partition, if there has been a loss since the last call."""
        losses = self._state.losses.latest
        if not losses or losses[-1] is self._latest_loss:
            return
        self._latest_loss = losses[-1]
        ranges: defaultdict[str, list[Values]] = defaultdict(list)
        for t_ns, lost in losses:
            offsets = {"from": lost["first"], "to": lost["last"] + 1}
            ranges[lost["partition"]].append({**offsets, "is_exact": lost["is_exact"], "at_ms": page_ms(t_ns)})
        self._set_all("lost", ranges)

    def _show_links(self) -> None:
        """Show the worst fault of each link."""
        links: Values = {}
        faults = [fault for fault in self._state.faults.values() if "peers" in fault]
        # The worst fault comes last, and a cut has no `delay_ms`.
        for fault in sorted(faults, key=lambda fault: fault.get("delay_ms", math.inf)):
            for peer in fault["peers"]:
                if str(peer).startswith("client:"):
                    continue  # the page draws one end for all clients
                ends = " ".join(sorted(map(str, (fault["target"], peer))))
                links[ends] = {"delay_ms": fault.get("delay_ms"), "one_way": fault["direction"] != "both"}
        self._set_all("link", links)

    def _show_partitions(self, keys: Collection[TopicPartition]) -> None:
        for key in keys:
            if key.topic not in OWN_TOPICS:
                self._show_partition(key)
        if any(key.topic == OFFSETS_TOPIC for key in keys):
            state = self._state
            offsets = takewhile(state.partitions.__contains__, (TopicPartition(OFFSETS_TOPIC, n) for n in count()))
            served = (key for key in offsets if cause_of(state, key, state.partitions[key]) not in _WITHOUT_LEADER)
            self._set("coordinators", sorted({state.partitions[key].leader for key in served}))

    def _show_controller(self) -> None:
        controller, epoch = self._state.controller, self._state.controller_epoch
        self._set("controller", {"broker": controller and controller.broker, "epoch": epoch})
        self._set("znode /master", controller and f"broker {controller.broker}")
        self._set("znode /master_epoch", str(epoch) if epoch else None)

    def _show_server(self, name: str) -> None:
        server = self._state.servers[name]
        known = {field: value for field, value in server._asdict().items() if field != "process"}
        self._set(f"server {name}", {"state": _STATES.get(server.process, "live"), **known})

    def _show_broker(self, broker: int) -> None:
        known = self._state.brokers.get(broker)
        self._set(f"znode /workers/{broker}", f"{known.host}:{known.port}" if known and known.is_registered else None)
        if known is None:
            self._set(f"broker {broker}", None)
            return
        own = [fault for fault in self._state.faults.of(broker) if fault["target"] == broker]
        faults = {fault["fault"]: label for fault in own if (label := fault_label(fault))}
        state, silence = _state_of(known), known.silence
        shown = {
            "state": state,
            "session": silence and {"until_ms": page_ms(silence.until_ns), "timeout_ms": silence.timeout_ms},
            "faults": faults,
            "away": state in ("dead", "paused") or CUT_OFF in faults.values(),
        }
        if known.process is Process.STOPPING:
            shown["is_stopping"] = True
        self._set(f"broker {broker}", shown)

    def _show_partition(self, key: TopicPartition) -> None:
        """Show a user's partition, its problems, its reassignment and its znode, or delete them all."""
        shown = text = move = problems = None
        if (partition := self._state.partitions.get(key)) is not None:
            leader, epoch, isr = partition.leader, partition.leader_epoch, list(partition.isr)
            serving = partition.is_served or self._is_served_without_takeover(key, partition)
            cause = cause_of(self._state, key, partition)
            holders = {*partition.replicas, *(broker for broker, known in self._state.brokers.items() if known.led)}
            roles = {broker: self._role(broker, key, cause, is_serving=serving) for broker in holders}
            shown = {"leader": leader, "epoch": epoch, "serving": serving, "isr": isr}
            shown["replicas"] = sorted(partition.replicas)
            shown["roles"] = {str(broker): role for broker, role in roles.items() if role}
            problems = _problems_of(self._state, key, partition, cause)
            led_by = "no leader" if leader == NO_LEADER else f"leader {leader}"
            text = f"{led_by}, epoch {epoch}, isr {','.join(map(str, sorted(isr)))}"
            if partition.moving:
                move = {"adding": partition.adding, "removing": partition.removing}
        self._set(f"partition {key}", shown)
        self._set(f"problems {key}", problems)
        self._set(f"move {key}", move)
        self._set(f"znode /topics/{key.topic}/partitions/{key.partition}/state", text)

    def _role(self, broker: int, key: TopicPartition, cause: Cause | None, *, is_serving: bool) -> str:
        """Return a broker's role in a partition whose outage has this cause, or an empty string if it has none."""
        partition, shown = self._state.partitions[key], self.values.get(f"broker {broker}", {"away": True})
        if shown.get("state") == "stale" and str(key) in self._state.broker(broker).led:
            return "stale"
        if broker == partition.leader:
            is_handing_over = "is_stopping" in shown and cause is Cause.LEADER_GONE
            return "lost" if cause in _WITHOUT_LEADER and not is_handing_over else "leader" if is_serving else "next"
        if broker in partition.isr:
            return "stuck" if shown["away"] else "sync"
        return "" if broker not in partition.replicas else "down" if shown["away"] else "behind"

    def _is_served_without_takeover(self, key: TopicPartition, partition: Partition) -> bool:
        """Return True if the leader is drawn as serving, although no event shows its takeover in this leader epoch."""
        before = self.values.get(f"partition {key}")
        if before is not None and before["serving"] and before["leader"] == partition.leader:
            return True  # only its epoch is new
        # A broker on another host sends no events.
        is_remote = partition.leader != NO_LEADER and self._state.broker(partition.leader).process is Process.REMOTE
        return is_remote and not partition.started


def page_ms(t_ns: int) -> float:
    """Convert a monotonic time to the milliseconds that the page uses."""
    return round(t_ns / NS_PER_MS, 3)


def _problems_of(state: State, key: TopicPartition, partition: Partition, cause: Cause | None) -> Values | None:
    """Return the value `problems` of a partition, or None if it is healthy."""
    min_isr = state.settings.min_isr(key, partition)
    if cause is Cause.TAKING_OVER:
        cause = None  # `serving` shows that
    is_led = bool(partition.isr) and has_leader(state, partition)
    metrics = {
        "OfflinePartitionsCount": cause is not None and cause.effect == "offline",
        "UnderMinIsrPartitionCount": is_led and len(partition.isr) < min_isr,
        "UnderReplicatedPartitions": is_led and bool(partition.lagging),
        "ReassigningPartitions": is_led and partition.moving,
    }
    counts = [name for name, is_counted in metrics.items() if is_counted]
    if cause is None:
        return {"outage": None, "why": "", "counts": counts} if counts else None
    return {
        "outage": cause.effect,
        "why": why(cause, min_isr, has_one_replica=len(partition.replicas) == 1),
        "counts": counts,
    }


def _state_of(broker: Broker) -> str:
    """Return the `state` of a broker on the page. The first rule that applies wins."""
    if broker.process in (Process.PAUSED, Process.DEAD):
        return _STATES[broker.process]
    if broker.process is Process.REMOTE and not broker.is_registered:
        return "dead"  # on another host, the registration is all that is known
    if broker.is_fenced:
        return "fenced"
    if broker.process is Process.STARTING:
        return "starting"
    if broker.is_registered:
        return "live"
    # The process runs without a registration. Example: it was resumed after its session had expired.
    if broker.led:
        return "stale"
    # A controlled shutdown ends the registration on purpose. Any other broker is about to fence itself.
    return "live" if broker.process is Process.STOPPING else "fenced"


def fault_label(injected: FaultInjected) -> str | None:
    """Return a short label for a network or disk fault, or None for other faults."""
    return textwrap.shorten(kind_of(injected).badge(), LABEL_MAX, placeholder=" …") or None
