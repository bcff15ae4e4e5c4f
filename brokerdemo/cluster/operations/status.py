"""The requests `ping` and `status`.

`status` always replies. While the coordination service is unreachable, it returns the last known state and its age.
"""

import os
import time
from functools import partial

import trio

import coordination
from brokerdemo import znodes
from brokerdemo.broker.config.config_znodes import read_config
from brokerdemo.broker.metadata.controller_context import side_by_side
from brokerdemo.cluster import stalls
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.context import ClusterContext
from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.coordination_client import READ_EXTENSION_S, READ_WITHIN_S
from brokerdemo.cluster.processes.broker_processes import LocalBroker
from brokerdemo.cluster.processes.coordination_server import CoordinationServer
from brokerdemo.cluster.processes.host import rss_bytes
from brokerdemo.cluster.replies import (
    BrokerState,
    BrokerStatus,
    MemberStatus,
    PingReply,
    ScheduledMove,
    Status,
    TopicStatus,
)
from brokerdemo.errors import ClusterError
from brokerdemo.listeners import PLAINTEXT, added_listeners
from brokerdemo.settings import model
from brokerdemo.settings.definitions import MIN_INSYNC_REPLICAS, SETTINGS
from coordination.connect_string import host_and_port

STATUS_SCHEMA = "brokerdemo.status/1"


async def ping(context: ClusterContext, request: Request) -> PingReply:
    return {
        "cluster": context.options.name,
        "pid": os.getpid(),
        "uptime_ms": context.uptime_ms(),
        "zygote_pid": context.zygote_pid,
    }


async def status(context: ClusterContext, request: Request) -> Status:
    return await read_status(context)


async def read_status(context: ClusterContext) -> Status:
    """Read the znodes, and return the state of the cluster as `status` reports it."""
    last_seq = context.log.last_seq  # from before the read, so that a client can wait for changes after this state
    stored, fresh = await context.coordination.read_or_last_known()
    min_isr = await _min_insync_replicas(context, stored, fresh)
    state = as_served(context, stored, fresh)
    controller, last, prober = state.controller, context.fault_registry.last, context.prober.running
    servers = {server.name: _coordination(server) for server in context.coordination_servers}
    brokers = _brokers(context, state, fresh)
    reply: Status = {
        "schema": STATUS_SCHEMA,
        "cluster": context.options.name,
        "uptime_ms": context.uptime_ms(),
        "coordination": {
            "connect": context.brokers.connect,
            "mode": "embedded" if context.embedded else "external",
            "state": "connected" if fresh else "unreachable",
            "pid": next((one["pid"] for one in servers.values() if one["pid"]), None),
            "members": {} if context.ensemble is None else servers,
        },
        "controller": {"id": controller.broker, "epoch": controller.epoch}
        if controller
        else {"id": None, "epoch": None},
        "brokers": brokers,
        "listeners": _listeners(state),
        "topics": _explained(state.topics_json(), stored, min_isr),
        "replica_moves_due": _replica_moves_due(context, state),
        "internal_topics": _explained(state.topics_json(internal=True), stored, min_isr),
        "prober": None
        if prober is None
        else {
            "topic": context.prober.topic,
            "rate_per_s": context.prober.rate_per_s,
            "reached_per_s": context.prober.reached_per_s,
            "stalled": context.prober.stalled,
            "pid": prober.pid,
            "rss_mib": _mib(prober.pid),
        },
        "session_timeout_ms": context.faults.session_timeout_ms,
        "certificates": context.options.certificates,
        "last_seq": last_seq,
        "last_fault": last.fault if last else None,
        "supervisor": {"pid": os.getpid(), "zygote_pid": context.zygote_pid, "rss_mib": _mib(os.getpid())},
        "faults": context.fault_registry.present_json(time.monotonic_ns()) + context.request_faults.present_json(),
        "problems": list(state.problems),
        "stalls": _stalls(context, state, brokers) if fresh else [],
        "unsafe": context.safety_off.now,
        "config_rejected": context.rejected_settings.now(state.unreadable if fresh else None),
        "as_of_ms": round((time.monotonic_ns() - state.read_ns) / 1e6, 3) if not fresh else 0.0,
    }
    if context.options.hides_faults:
        reply["faults"] = []
        for broker in reply["brokers"]:
            broker["state"] = "suspect" if broker["state"] == "paused" else broker["state"]
    return reply


async def _min_insync_replicas(context: ClusterContext, state: ClusterState, fresh: bool) -> dict[str, int]:
    """Return `min.insync.replicas` of each topic that may have too few in-sync replicas.

    These are all topics while a fault is in effect, and otherwise the topics with an under-replicated partition. If the
    settings cannot be read from the znodes, return the values from the last successful read.
    """
    brokers, known = context.brokers.by_id.values(), context.coordination.min_insync_replicas
    has_fault = context.fault_registry.present or any(
        state_of(broker, broker.registered) != "live" for broker in brokers
    )
    topics = {topic for (topic, _), one in state.partitions.items() if has_fault or len(one.isr) < len(one.replicas)}
    scopes = {znodes.CONFIG_CLUSTER: model.CLUSTER} | {znodes.topic_config_path(topic): model.TOPIC for topic in topics}
    values = {}

    async def read(path: str) -> None:
        config, _version = await read_config(await context.coordination.session(), path)
        values[path] = SETTINGS.check(scopes[path], config.config)[0]

    if topics and fresh:
        with trio.move_on_after(READ_WITHIN_S + READ_EXTENSION_S * len(scopes)):
            try:
                await side_by_side([partial(read, path) for path in scopes])
                settings = model.Settings.of({}, values, -1)
                known |= {topic: settings.find(MIN_INSYNC_REPLICAS, topic)[0] for topic in topics}
            except* (ClusterError, coordination.CoordinationError):
                pass
    return {topic: known[topic] for topic in topics if topic in known}


def _explained(topics: list[TopicStatus], stored: ClusterState, min_isr: dict[str, int]) -> list[TopicStatus]:
    """Add the fields that explain why a partition accepts no writes. `stored` is the state in the znodes."""
    for topic in topics:
        for entry in topic["partitions"]:
            partition = stored.partitions[topic["name"], entry["partition"]]
            if entry["leader"] != partition.leader:
                entry["elected_leader"] = partition.leader
            if topic["name"] in min_isr:
                # As in `replication.partition`, the setting is capped at the old and the new number of replicas.
                counts = len(partition.original or partition.replicas), len(partition.target)
                entry["min_isr"] = min(min_isr[topic["name"]], *counts)
    return topics


def _replica_moves_due(context: ClusterContext, state: ClusterState) -> list[ScheduledMove]:
    """Return the replica moves that the controller has announced, and that the znodes still call for.

    No event withdraws the share of a broker that has since left, is being drained, or was given replicas on request.
    """
    unbalanced = {b for b in state.racks if state.balanced.broker_epochs.get(b) != state.workers[b].epoch}
    scheduled = context.from_events.replica_moves_due(state.workers)
    return [due for due in scheduled if due["reason"] != "broker_joined" or due["broker"] in unbalanced]


def _stalls(context: ClusterContext, state: ClusterState, brokers: list[BrokerStatus]) -> list[str]:
    live = {broker["id"] for broker in brokers if broker["state"] == "live"}
    data_dirs = {broker_id: broker.data_dir for broker_id, broker in context.brokers.by_id.items()}
    return [
        *stalls.topics_without_partitions(state),
        *stalls.stalled_moves(state, live, data_dirs),
        *stalls.repeated_fencing(context.from_events.fencings, context.faults.session_timeout_ms),
    ]


def _listeners(state: ClusterState) -> dict[str, str]:
    """Return the addresses of the registered brokers for each listener that `--advertise` has added."""
    addresses: dict[str, list[str]] = {}
    for _, registration in sorted(state.workers.items()):
        for name in added_listeners(endpoints := registration.worker.endpoints):
            addresses.setdefault(name, []).append(host_and_port(*endpoints[name]))
    return {name: ",".join(found) for name, found in addresses.items()}


def _brokers(context: ClusterContext, state: ClusterState, fresh: bool) -> list[BrokerStatus]:
    local, remote = context.brokers.by_id, context.remote_brokers.seen
    options, users = context.options, state.users()
    entries = []
    for broker_id in sorted(local.keys() | state.workers.keys() | remote.keys()):
        broker, registration = local.get(broker_id), state.workers.get(broker_id)
        worker = registration.worker if registration else remote.get(broker_id)
        child = None if broker is None else broker.running
        its_state = state_of(broker, registration is not None, fresh)
        entry: BrokerStatus = {
            "id": broker_id,
            "state": its_state,
            "pid": None if child is None else child.pid,
            "host": worker.host if worker else options.advertised_at(0).get(PLAINTEXT, (options.host, 0))[0],
            "port": worker.port if worker else (broker.port if broker else 0),
            "epoch": registration.epoch if registration else None,
            "fenced": its_state == "suspect" and broker is not None and broker.alive and broker.fenced,
            "rack": worker.rack if worker else (broker.options.get("rack", "") if broker else ""),
            "leads": len(users.led_by(broker_id)),
            "follows": 0 if its_state == "dead" else len(users.followed_by(broker_id)),
            "draining": broker_id in state.draining.brokers,
            "out_of_sync": state.out_of_sync(broker_id),
            "local": broker is not None,
            "data_dir": None if broker is None else str(broker.data_dir),
        }
        if child is not None:
            entry["uptime_ms"] = round((time.monotonic_ns() - child.started_ns) / 1e6, 1)
            entry["rss_mib"] = _mib(child.pid)
            if child.stopped and (resumes_in_ms := context.faults.resumes_in_ms(broker_id)) is not None:
                entry["resumes_in_ms"] = resumes_in_ms
        entries.append(entry)
    return entries


def as_served(context: ClusterContext, state: ClusterState, fresh: bool) -> ClusterState:
    """Return the state as clients experience it: a partition whose leader is dead or fenced has no leader.

    A paused leader counts as long as it is registered, because it may resume and continue.
    """
    local = context.brokers.by_id
    states = {
        broker: state_of(local.get(broker), broker in state.workers, fresh)
        for broker in {partition.leader for partition in state.partitions.values()}
    }
    hanging = {broker for broker in states if states[broker] == "paused" and (broker in state.workers or not fresh)}
    return state.led_only_by({broker for broker in states if states[broker] == "live"} | hanging)


def _coordination(server: CoordinationServer) -> MemberStatus:
    child = server.running
    if child is None:
        return {"state": "dead", "pid": None}
    member: MemberStatus = {"state": "paused" if child.stopped else "live", "pid": child.pid}
    if server.role:
        member |= {"role": server.role, "epoch": server.epoch}
    return member


def state_of(broker: LocalBroker | None, registered: bool, fresh: bool = True) -> BrokerState:
    """Return the state that `status` shows for a broker. Unless it is `fresh`, `registered` is the last known value.

    A broker is `suspect` while its process and its registration disagree: it is running but not registered (starting or
    fenced), or it is dead but its session has not ended yet.
    """
    if broker is None:
        # The broker runs on another host, so only its registration is known.
        return "live" if registered else "dead"
    if not fresh:
        registered = broker.registered
    if broker.paused:
        return "paused"
    if broker.alive:
        return "live" if registered and not broker.doomed else "suspect"
    return "suspect" if registered else "dead"


def _mib(pid: int) -> float | None:
    size = rss_bytes(pid)
    return None if size is None else round(size / 2**20, 1)
