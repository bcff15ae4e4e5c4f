"""Passes each event to the module for its subject, and applies those about the cluster as a whole."""

from brokerdemo.common import event_types as ev
from brokerdemo.common.event_types import BaseEvent, is_a, is_evidence
from brokerdemo.observe.model.entities import Broker, Change, Process
from brokerdemo.observe.model.state import State
from brokerdemo.observe.model.updates import brokers, faults, partitions, servers, znodes
from brokerdemo.observe.model.updates.transition import Transition


def apply_event(state: State, event: BaseEvent) -> list[Change]:
    """Update a state with an event, and return what has changed."""
    if not is_evidence(event):
        return []
    # `metadata` is the source of the events that are derived from an external cluster's responses.
    if event.get("source") == "metadata":
        state.is_external = True
    step = Transition(state, event)
    if is_a(event, partitions.PartitionEvent):
        partitions.apply(step, event)
    elif "broker" in event and is_a(event, brokers.MembershipEvent):  # other processes start and exit too
        brokers.apply(step, event)
    elif is_a(event, servers.ServerEvent):
        servers.apply(step, event)
    elif is_a(event, faults.FaultEvent):
        faults.apply(step, event)
    elif is_a(event, ev.ZnodesRead):
        znodes.apply(step, event)
    elif is_a(event, ev.BrokersSampled):
        # A broker that is not live does not answer, and the groups that it coordinates still exist.
        is_complete = all(broker.state == "live" for broker in state.brokers.values())
        state.groups = frozenset(event["groups"]).union(
            event.get("more_groups", ()), () if is_complete else state.groups
        )
    elif is_a(event, ev.RecordsLost):
        state.losses.add(event)
    elif is_a(event, ev.CommitsLost):
        state.losses.commits.append(event)
    else:
        _apply_condition(step, event)
    return step.changes


def _apply_condition(step: Transition, event: BaseEvent) -> None:
    """Apply a change of the cluster's phase, of its settings, or of the supervisor's connection."""
    state = step.state
    if is_a(event, ev.ClusterStarting):
        state.started, state.phase, state.is_like_kafka = event, "starting", event.get("like_kafka", False)
        state.settings.note_start(event)
        for broker in event.get("brokers", ()):
            step.put_broker(broker, Broker(Process.STARTING, epoch=None))
    elif is_a(event, ev.ClusterReady):
        state.phase = "up"
    elif is_a(event, ev.ClusterStopping):
        state.phase = "stopping"
    elif is_a(event, ev.CoordinationSuspended | ev.CoordinationResumed):
        state.is_connected = is_a(event, ev.CoordinationResumed)
    elif is_a(event, ev.ConfigWritten):
        state.settings.note_written(event)
    elif is_a(event, ev.ConfigApplied):
        if not state.settings.note_applied(event):
            return  # another broker has reported the same settings
    else:
        return
    step.note_condition()
