"""Applies the events about the coordination servers of this host."""

from collections.abc import Mapping
from typing import Final

from brokerdemo.common import event_types as ev
from brokerdemo.observe.model.entities import Process, Server, ServerRole
from brokerdemo.observe.model.updates.transition import Transition

_ROLES: Final[Mapping[str, ServerRole]] = {"coordination_following": "follower", "coordination_observing": "observer"}

ServerEvent = ev.ProcessStarted | ev.ProcessExited | ev.CoordinationStarted | ev.ElectionEvent


def apply(step: Transition, event: ServerEvent) -> None:
    """Update the coordination server that an event is about. Ignore any other process, such as the prober."""
    # An event about a standalone server may name no process. Members of an ensemble are `coordination:<id>`.
    name = str(event.get("process", "coordination"))
    if name.partition(":")[0] != "coordination":
        return
    known = step.state.servers.get(name, Server())
    match event["event"]:
        case "process_started" | "process_exited":
            step.state.faults.end_pause(name)
            process = Process.STARTING if event["event"] == "process_started" else Process.DEAD
            known = Server(process, observes=known.observes)
        # An external service gets no entry. A server that a fault has paused or killed since its start stays so.
        case "coordination_started" if event["mode"] == "embedded":
            known = known._replace(process=Process.RUNNING) if known.process is Process.STARTING else known
        case "coordination_looking":
            known = known._replace(role="looking", leader=None, vote=None)
        case "coordination_voted":
            zxid = event["zxid"] if event["leader"] == name else known.zxid
            known = known._replace(role="looking", leader=None, vote=event["leader"], zxid=zxid)
        case "coordination_leading":
            known = known._replace(role="leader", leader=name, vote=None, epoch=event["epoch"], observes=False)
        case "coordination_following" | "coordination_observing":
            role = _ROLES[event["event"]]
            known = known._replace(role=role, leader=event["leader"], vote=None, epoch=event["epoch"])
            known = known._replace(observes=role == "observer")
        case _:
            return
    step.put_server(name, known)
