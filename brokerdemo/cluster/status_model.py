"""Rebuilds the model's state from a `status` reply, so that commands can apply the model's rules."""

from typing import cast

from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import (
    Broker,
    Leadership,
    Partition,
    Process,
    Server,
    ServerRole,
)
from brokerdemo.observe.model.settings import MIN_ISR, TOPIC_CONFIGS
from brokerdemo.observe.model.state import State
lazy from brokerdemo.cluster.replies import BrokerStatus, Status
lazy from brokerdemo.common.event_types import FaultInjected


def topics_as_model(status: Status) -> State:
    """Return a state that has only the partitions of a status, and their `min.insync.replicas`."""
    state = State()
    for topic in [*status["topics"], *status.get("internal_topics", ())]:
        min_isr = max((stored.get("min_isr", 1) for stored in topic["partitions"]), default=1)
        state.settings.applied[TOPIC_CONFIGS + topic["name"]] = {MIN_ISR: min_isr}
        for stored in topic["partitions"]:
            partition = Partition(started=dict.fromkeys(stored["isr"], stored["leader_epoch"])).with_json(stored)
            state.partitions[TopicPartition(topic["name"], stored["partition"])] = partition
    return state


def as_model(status: Status) -> State:
    """Return the model's state that a status shows, so that the model's rules apply."""
    state = topics_as_model(status)
    if status.get("external"):  # Kafka's protocol shows neither processes nor a coordination service
        return state
    service, controller = status["coordination"], status["controller"]
    state.is_like_kafka = status.get("like_kafka", False)
    state.is_connected = service["state"] == "connected"
    state.controller = None if controller["id"] is None else Leadership(controller["id"], controller["epoch"] or 0)
    processes = {"live": Process.RUNNING, "paused": Process.PAUSED, "dead": Process.DEAD}
    for name, member in service.get("members", {}).items():
        state.servers[name] = Server(processes[member["state"]], cast("ServerRole | None", member.get("role")))
    if service.get("is_paused"):
        state.servers["coordination"] = Server(Process.PAUSED)
    for broker in status["brokers"]:
        process = processes.get(broker["state"], _suspect_process(broker))
        epoch = None if broker["state"] == "dead" else broker["epoch"]
        state.brokers[broker["id"]] = Broker(process, epoch=epoch, is_fenced=broker.get("fenced", False))
    state.faults |= {fault["fault"]: cast("FaultInjected", fault) for fault in status.get("faults", ())}
    state.removed = removed_brokers(status)
    return state


def removed_brokers(status: Status) -> frozenset[int]:
    """Return the brokers that have replicas, and that the status does not list."""
    rows = (row for topic in [*status["topics"], *status.get("internal_topics", ())] for row in topic["partitions"])
    holders = frozenset(broker for row in rows for broker in row["replicas"])
    return holders.difference(broker["id"] for broker in status["brokers"])


def _suspect_process(broker: BrokerStatus) -> Process:
    if broker["pid"] is None:
        return Process.DEAD
    if broker.get("stopping"):
        return Process.STOPPING
    return Process.RUNNING if broker.get("fenced") else Process.STARTING
