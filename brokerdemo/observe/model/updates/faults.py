"""Applies faults and stops: what they do to processes, and which brokers fall silent."""

from typing import Final, assert_never

from brokerdemo.common import event_types as ev
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.faults.base import Effect
from brokerdemo.faults.kinds import kind_of
from brokerdemo.observe.model.entities import Damage, Process, Server, Silence
from brokerdemo.observe.model.updates.transition import Transition

_PROCESS_AFTER: Final = {Effect.DIES: Process.DEAD, Effect.PAUSES: Process.PAUSED, Effect.SHUTS_DOWN: Process.STOPPING}

FaultEvent = ev.FaultInjected | ev.FaultHealed | ev.StopBegan | ev.BrokerContinued


def apply(step: Transition, event: FaultEvent) -> None:
    """Apply the beginning or the end of a fault or a stop."""
    match event["event"]:
        case "fault_injected":
            _on_fault_injected(step, event)
            step.note_condition()
        case "fault_healed":
            _on_fault_healed(step, event)
            step.note_condition()
        case "stop_began":
            _on_stop_began(step, event)
        case "broker_continued":
            _on_resumed(step, event["broker"])
            if not step.state.is_isolated(event["broker"]):
                step.update_broker(event["broker"], silence=None)
        case _:
            assert_never(event)


def _on_fault_injected(step: Transition, event: ev.FaultInjected) -> None:
    state = step.state
    target, kind = event["target"], kind_of(event)
    # A full disk ends the process only at its next write.
    process = None if kind.affects_link_or_disk else _PROCESS_AFTER.get(kind.effect)
    state.losses.are_counted = event.get("counts_acks", False)
    if kind.is_lasting:
        state.faults[event["fault"]] = event
    if process is not None and isinstance(target, str):
        step.put_server(target, state.servers.get(target, Server())._replace(process=process))
    elif process is not None and isinstance(target, int):
        _on_broker_signalled(step, target, process)
        if (damage := event.get("damage")) and (registration := state.own_registrations.get(target)):
            state.damages[target] = Damage(damage, registration.epoch)
    _update_silences(step, event)


def _on_stop_began(step: Transition, event: ev.StopBegan) -> None:
    step.state.losses.are_counted = event["counts_acks"]
    if event["action"] != "pause":
        return
    for broker in event["brokers"]:
        _on_broker_signalled(step, broker, Process.PAUSED)
        if (known := step.state.broker(broker)).is_registered and (timeout_ms := known.session_timeout_ms):
            silence = Silence(event["t_ns"] + timeout_ms * NS_PER_MS, timeout_ms)
            step.update_broker(broker, silence=known.silence or silence)


def _on_broker_signalled(step: Transition, broker: int, process: Process) -> None:
    before = step.state.broker(broker).process
    if before is Process.DEAD or step.state.broker(broker).is_replaced:
        return  # its exit was reported before the fault that has caused it, or another process has its id
    if before is Process.PAUSED and process is Process.STOPPING:
        return  # a paused process acts on SIGTERM only once it is resumed
    step.update_broker(broker, process=process)


def _on_fault_healed(step: Transition, event: ev.FaultHealed) -> None:
    step.state.faults.heal(event["fault"])
    # Only the end of a pause resumes a process. Example: healing a cut of a paused broker leaves it paused.
    if kind_of(event).pauses:
        _on_resumed(step, event["target"])
    _update_silences(step, event)


def _on_resumed(step: Transition, target: int | str) -> None:
    state = step.state
    state.faults.end_pause(target)
    if isinstance(target, str):
        if (server := state.servers.get(target)) and server.process is Process.PAUSED:
            step.put_server(target, server._replace(process=Process.RUNNING))
    elif (known := state.broker(target)).process is Process.PAUSED:
        # A broker that was paused while it started has evidence only about the registration of its previous
        # process.
        has_registered = known.epoch_ns >= known.started_ns
        step.update_broker(target, process=Process.RUNNING if has_registered else Process.STARTING)


def _update_silences(step: Transition, event: ev.FaultInjected | ev.FaultHealed) -> None:
    """Note which registered brokers a fault has begun or ceased to keep from sending heartbeats."""
    state = step.state
    target = event["target"]
    # The target may be a broker that no event has named yet. A cut of a coordination server can silence any.
    for broker in {*state.brokers, target} if isinstance(target, int) else set(state.brokers):
        known = state.broker(broker)
        is_silent = known.is_registered and (not known.is_running or state.is_isolated(broker))
        if known.silence is not None and not is_silent:
            step.update_broker(broker, silence=None, led=())
        # Healing a fault silences nobody, and its event lacks the session timeout and the partitions.
        elif known.silence is None and is_silent and event["event"] == "fault_injected":
            _begin_silence(step, broker, event)


def _begin_silence(step: Transition, broker: int, fault: ev.FaultInjected) -> None:
    """Record when a broker's session will expire, and which partitions it will wrongly believe that it leads."""
    known = step.state.broker(broker)
    # Prefer the timeout that this broker was granted. It is 0 for an external cluster that does not reveal it.
    timeout_ms = known.session_timeout_ms or fault.get("session_timeout_ms", 0)
    # A cut of the coordination service also silences brokers that are not its target, and `led` is not about them.
    is_living_target = broker == fault["target"] and known.process is not Process.DEAD
    led = tuple(sorted(fault.get("led", ()))) if is_living_target else ()
    step.update_broker(broker, silence=Silence(fault["t_ns"] + timeout_ms * NS_PER_MS, timeout_ms), led=led)
