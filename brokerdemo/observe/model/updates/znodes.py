"""Corrects the state with a read of the znodes.

Some changes cause no event, such as the last write of a controller that is killed, or an ISR change on another host.
So the supervisor compares each read of the znodes with the state, and emits the differences as `znodes_read`.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from brokerdemo.common import event_types as ev
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import Broker, Leadership, OwnRegistration, Partition, Process
from brokerdemo.observe.model.state import REMOVED_BROKER, State
from brokerdemo.observe.model.updates.partition_values import with_znodes
from brokerdemo.observe.model.updates.transition import Transition

_REPLACED: Final = {"process": Process.REMOTE, "is_fenced": False, "silence": None, "led": ()}


def compare(
    state: State,
    read_ns: int,
    controller: Leadership | None,
    brokers: Mapping[int, Broker],
    partitions: Mapping[TopicPartition, Partition],
) -> ev.ZnodesRead | None:
    """Return the event that corrects the state with a read of the znodes, or None if they agree.

    The read began at `read_ns`. A value whose evidence is younger than that is not corrected.
    """
    event: ev.ZnodesRead = {"event": "znodes_read", "t_ns": read_ns}
    if controller != state.controller and state.controller_ns <= read_ns:
        event["controller"] = None if controller is None else controller.to_json()
    if registrations := list(_differing_registrations(state, read_ns, brokers)):
        event["brokers"] = registrations
    if differing := dict(_differing_partitions(state, read_ns, partitions)):
        event["partitions"] = differing
    return event if event.keys() & {"controller", "brokers", "partitions"} else None


def _differing_registrations(
    state: State, read_ns: int, brokers: Mapping[int, Broker]
) -> Iterator[tuple[int, int | None, str, int]]:
    for broker in sorted(state.brokers.keys() | brokers.keys()):
        # Unlike in `State.broker`, a missing broker counts as unregistered, so that the read adds one that no event
        # has named.
        known, read = state.brokers.get(broker, REMOVED_BROKER), brokers.get(broker, REMOVED_BROKER)
        if known.epoch != read.epoch and known.epoch_ns <= read_ns:
            yield broker, read.epoch, read.host, read.port


def _differing_partitions(
    state: State, read_ns: int, partitions: Mapping[TopicPartition, Partition]
) -> Iterator[tuple[str, ev.PartitionStatus | None]]:
    """Yield the name and the stored values of each partition that must be corrected; None if it is gone."""
    for key in state.partitions.keys() - partitions.keys():
        if state.partitions[key].written_ns <= read_ns:
            yield str(key), None
    for key, stored in partitions.items():
        known = state.partition(key)
        if known.has_same_status(stored):
            continue
        # A write during the read may have come too late for it, unless the read shows a later election.
        may_be_outdated = known.written_ns > read_ns and stored.leader_epoch <= known.leader_epoch
        if not may_be_outdated or not known.is_assigned:  # replicas that were only inferred are always corrected
            yield str(key), stored.to_json(key.partition)


def apply(step: Transition, event: ev.ZnodesRead) -> None:
    """Store the values that `compare` has found to differ."""
    t_ns = event["t_ns"]
    for broker, epoch, host, port in event.get("brokers", ()):
        if epoch is None:
            step.update_broker(broker, epoch=None, epoch_ns=t_ns, silence=None)
        else:
            replaced = _REPLACED if _is_replaced(step.state, broker, epoch, port) else {}
            step.update_broker(broker, epoch=epoch, epoch_ns=t_ns, host=host, port=port, **replaced)
    if "controller" in event:
        controller = event["controller"]
        step.put_controller(None if controller is None else Leadership(controller["id"], controller["epoch"]))
    for name, stored in event.get("partitions", {}).items():
        key = TopicPartition.parse(name)
        step.put_partition(key, None if stored is None else with_znodes(step.state.partition(key), stored, t_ns))
    if "configs" in event:
        step.state.settings.written |= event["configs"]
        step.note_condition()


def _is_replaced(state: State, broker: int, epoch: int, port: int) -> bool:
    """Return True if this registration is of another process than the one that the supervisor has started.

    Example: after `kill 3`, the user runs `brokerdemo broker --id 3`. A process that was killed before it could
    report its first registration has not been replaced, and has the known port.
    """
    known = state.broker(broker)
    own = state.own_registrations.get(broker, OwnRegistration(pid=None, epoch=0))
    has_reported_registration = own.pid == known.pid
    if known.process is not Process.DEAD:  # it may have registered again itself, and then has the same port
        return has_reported_registration and port != known.port
    return epoch > own.epoch if has_reported_registration else port != known.port
