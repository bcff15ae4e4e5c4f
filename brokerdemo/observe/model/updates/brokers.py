"""Applies the events about brokers' processes, their registrations and the controller."""

from typing import Final

from brokerdemo.common import event_types as ev
from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.event_types import is_a
from brokerdemo.observe.model.entities import UNKNOWN_EPOCH, Broker, Leadership, OwnRegistration, Process
from brokerdemo.observe.model.updates.transition import Transition

LATE_REPORT_NS: Final = NS_PER_S
"""For how long after a broker has registered a report of its loss may still be about its previous registration."""

MembershipEvent = (
    ev.ProcessStarted
    | ev.ProcessExited
    | ev.BrokerRegistered
    | ev.BrokerFenced
    | ev.BrokerUnfenced
    | ev.BrokerStopping
    | ev.SessionTimeoutChanged
    | ev.SessionClosed
    | ev.BrokerLost
    | ev.RegistrationEnded
    | ev.SessionExpired
    | ev.BrokerRemoved
    | ev.ControllerElected
    | ev.ControllerResigned
)
_OfOwnProcess = ev.ProcessExited | ev.BrokerFenced | ev.BrokerStopping | ev.SessionClosed | ev.SessionExpired


def apply(step: Transition, event: MembershipEvent) -> None:
    """Update the broker that an event names, and the controller."""
    state = step.state
    if state.broker(event["broker"]).is_replaced and is_a(event, _OfOwnProcess):
        return  # its id belongs to the replacement now
    match event["event"]:
        case "process_started":
            _on_broker_started(step, event)
        case "process_exited":
            _on_broker_exited(step, event)
        case "broker_registered":
            _on_broker_registered(step, event)
        case "broker_fenced":
            # The event may arrive after the broker was killed, and a dead broker is not fenced.
            step.update_broker(event["broker"], is_fenced=state.broker(event["broker"]).process is not Process.DEAD)
        case "broker_unfenced":
            # Its heartbeats get through again, so it also learns which partitions it still leads.
            step.update_broker(event["broker"], is_fenced=False, silence=None, led=())
        case "broker_stopping":
            known = state.broker(event["broker"])
            # Ignore a late event of a process that has exited since, or that a restart has replaced.
            if known.process is not Process.DEAD and event["t_ns"] >= known.started_ns:
                state.faults.end_pause(event["broker"])  # `restart` resumes a paused broker in order to stop it
                step.update_broker(event["broker"], process=Process.STOPPING)
        case "session_timeout_changed":
            step.update_broker(event["broker"], session_timeout_ms=event["session_timeout_ms"])
        # The other outcomes are `closed` and `already_expired`, and after both the session is gone.
        case "session_closed" if event["outcome"] != "unreachable":
            _end_registration(step, event["broker"])
        case "broker_lost" if event.get("by") == "bounced":
            pass  # it has registered again already
        case "broker_lost" | "registration_ended" | "session_expired":
            _end_registration(step, event["broker"])
        case "broker_removed":
            _end_registration(step, event["broker"])
            step.put_broker(event["broker"], None)
            state.removed |= {event["broker"]}
        case "controller_elected" if event["controller_epoch"] > state.controller_epoch:
            known = state.broker(event["broker"])
            is_lost_already = known.process is Process.DEAD and not known.is_registered  # its event came late
            if not is_lost_already:
                step.put_controller(Leadership(event["broker"], event["controller_epoch"]))
        case "controller_resigned" if state.controller == (event["broker"], event["controller_epoch"]):
            known = state.broker(event["broker"])
            # A fenced or stopping controller does not delete /master, which remains until its session ends.
            is_leaving = known.is_fenced or known.process in (Process.STOPPING, Process.DEAD)
            if not (is_leaving and known.is_registered):
                step.put_controller(None)


def _on_broker_started(step: Transition, event: ev.ProcessStarted) -> None:
    known = step.state.brokers.get(event["broker"], Broker(epoch=None))
    fresh = known._replace(process=Process.STARTING, pid=event["pid"], started_ns=event["t_ns"], is_fenced=False)
    fresh = fresh._replace(port=event.get("port", known.port), led=())
    step.put_broker(event["broker"], known._replace(pid=event["pid"]) if known.is_replaced else fresh)


def _on_broker_exited(step: Transition, event: ev.ProcessExited) -> None:
    state = step.state
    broker = event["broker"]
    # With another pid, this is the exit of a process that a restart has already replaced.
    # The pid is None if no `process_started` was seen. A broker that was removed must not be added again.
    if broker in state.brokers and state.brokers[broker].pid in (None, event["pid"]):
        state.faults.end_pause(broker)
        step.update_broker(broker, process=Process.DEAD, is_fenced=False, led=())
        if state.phase == "stopping":  # nobody reports the end of its registration any more
            _end_registration(step, broker)


def _on_broker_registered(step: Transition, event: ev.BrokerRegistered) -> None:
    broker, epoch = event["broker"], event.get("zxid", UNKNOWN_EPOCH)
    known = step.state.broker(broker)._replace(host=event.get("host", ""), port=event.get("port", 0), led=())
    known = known._replace(is_fenced=False, session_timeout_ms=event.get("session_timeout_ms"))
    if known.pid is None:
        known = known._replace(process=Process.REMOTE)
    elif known.process in (Process.STARTING, Process.REMOTE):
        # A busy supervisor may date `process_started` after the first registration of that process.
        known = known._replace(process=Process.RUNNING, started_ns=min(known.started_ns, event["t_ns"]))
    # A broker that was killed just after it registered is reported as lost, perhaps before this event arrives.
    is_outdated = event["t_ns"] < known.epoch_ns and not known.is_running
    if not is_outdated:
        silence = None if known.is_running else known.silence  # it may have been paused since
        known = known._replace(epoch=epoch, epoch_ns=event["t_ns"], silence=silence)
    step.state.own_registrations[broker] = OwnRegistration(known.pid, epoch)
    step.put_broker(broker, known)
    # A lost broker that returns before its moves begin keeps its replicas.
    step.unschedule_moves([broker])
    _end_takeovers(step, broker)


def _end_takeovers(step: Transition, broker: int) -> None:
    """Forget that a broker has begun to lead. In a new session, it leads only once it has been elected again."""
    for key, partition in list(step.state.partitions.items()):
        if partition.leader == broker:
            started = {other: epoch for other, epoch in partition.started.items() if other != broker}
            step.put_partition(key, partition._replace(started=started))


def _end_registration(step: Transition, broker: int) -> None:
    """Record that `/workers/<id>` is gone, unless the report is about an earlier registration."""
    state = step.state
    known, t_ns = state.broker(broker), step.event["t_ns"]
    if known.is_registered and not _is_about_earlier_registration(known, t_ns):
        step.update_broker(broker, epoch=None, epoch_ns=t_ns, silence=None)
        if state.controller is not None and state.controller.broker == broker:
            step.put_controller(None)


def _is_about_earlier_registration(known: Broker, t_ns: int) -> bool:
    """Return True if a report at `t_ns` that a broker is lost cannot be about its current registration.

    Example: `restart 3` ends one registration and begins the next within 100 ms. A busy controller reports the loss
    only afterwards, while the new process is running and nothing holds up its heartbeats.
    """
    if t_ns < known.epoch_ns:
        return True
    # A broker of another host may really have died just after it registered.
    is_healthy_here = known.state == "live" and known.process is not Process.REMOTE and known.silence is None
    return is_healthy_here and t_ns - known.epoch_ns < LATE_REPORT_NS
