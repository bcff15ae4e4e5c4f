"""Follows each broker through the steps of a `restart`, so that the page does not draw it as a crash.

A broker has a `BrokerRestart` only while the restart explains its state. If it is killed or paused meanwhile, or its
new process exits, it is drawn like any other broker again.
"""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from brokerdemo.common import event_types as ev
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import BaseEvent, is_a
from brokerdemo.common.process_names import processes_name
from brokerdemo.faults.kinds import kind_of
from brokerdemo.observe.model.entities import Broker, BrokerChange, Change, PartitionChange, Process
from brokerdemo.observe.model.state import State


class Step(StrEnum):
    """The steps of one broker's restart, in their order. A broker that leads nothing has no handover."""

    STOPPING = "stopping"
    HANDOVER = "handover"
    AWAY = "away"
    CATCHING_UP = "catching up"
    DONE = "done"


_WORDS: Final = {
    Step.STOPPING: ("asked to stop", "In a controlled shutdown, a broker asks for other leaders first."),
    Step.HANDOVER: ("handing over leaders", "The broker still runs, and refers its clients to the new leaders."),
    Step.AWAY: ("away", "Its replicas are not moved unless it stays away for reassign.delay.ms."),
    Step.CATCHING_UP: ("back, and catching up", "A replica joins the ISR once it has every committed record."),
    Step.DONE: ("in sync again", "Only now may a rolling restart stop the next broker."),
}


class BrokerRestart(NamedTuple):
    """The restart of one broker. The page gets it as the value `restart N`."""

    stop: str
    """The id of the command."""
    step: Step
    at_ms: float
    """When the step began."""
    pid: int | None
    """The process that the restart replaces."""


type Restarts = Mapping[int, BrokerRestart]


class RestartProgress(NamedTuple):
    """The brokers that are restarting, and the step of the slowest. When none is, those that are done."""

    stop: str
    brokers: tuple[int, ...]
    step: Step
    at_ms: float

    @property
    def title(self) -> str:
        return f"Restart of {processes_name(self.brokers)}: {_WORDS[self.step][0]}."

    @property
    def detail(self) -> str:
        return _WORDS[self.step][1]


def is_move(event: BaseEvent) -> bool:
    """Return True for the beginning of a stop in which no broker stops. It follows the first step of that move."""
    return is_a(event, ev.StopBegan) and event["action"] in ("drain", "reassign", "elect")


def progress_of(restarts: Restarts) -> RestartProgress | None:
    shown = {broker: restart for broker, restart in restarts.items() if restart.step != Step.DONE} or restarts
    if not shown:
        return None
    slowest = min(shown.values(), key=lambda restart: (list(Step).index(restart.step), -restart.at_ms))
    return RestartProgress(slowest.stop, tuple(sorted(shown)), slowest.step, slowest.at_ms)


def restarts_after(before: Restarts, state: State, event: BaseEvent, changes: Sequence[Change]) -> Restarts:
    """Return the restarts after an event, which has made these `changes` to the `state`."""
    at_ms = event["t_ns"] / NS_PER_MS
    restarts = {broker: restart for broker, restart in before.items() if not _is_outdated(broker, restart, event)}

    def advance(broker: int, step: Step | None) -> None:
        if step is None:
            del restarts[broker]
        elif step is not restarts[broker].step:
            restarts[broker] = restarts[broker]._replace(step=step, at_ms=at_ms)

    if is_a(event, ev.StopBegan) and event["action"] == "restart":
        for broker in event["brokers"]:
            restarts[broker] = BrokerRestart(event["stop"], Step.STOPPING, at_ms, state.broker(broker).pid)
    for change in changes:
        match change:
            case BrokerChange(broker, _, after) if broker in restarts:
                advance(broker, None if after is None else _step_of(after, restarts[broker]))
            case PartitionChange(_, old) if old and old.leader in restarts and change.elected is not None:
                if restarts[old.leader].step is Step.STOPPING:
                    advance(old.leader, Step.HANDOVER)
    if is_a(event, ev.BrokerInSync) and event["broker"] in restarts:
        advance(event["broker"], Step.DONE)
    return restarts


def _is_outdated(broker: int, restart: BrokerRestart, event: BaseEvent) -> bool:
    """Return True if an event interrupts a broker's restart, or begins another command after the restart is done."""
    if is_a(event, ev.FaultInjected):
        is_interrupted = event["target"] == broker and not kind_of(event).affects_link_or_disk
    elif is_a(event, ev.StopBegan) and not is_move(event):
        is_interrupted = broker in event["brokers"]
    else:
        return is_a(event, ev.ClusterStopping)
    return is_interrupted or (restart.step is Step.DONE and restart.stop != event.get("stop"))


def _step_of(broker: Broker, restart: BrokerRestart) -> Step | None:
    """Return the step that a broker's process and registration show, or None if its restart does not explain them."""
    step = restart.step
    if step is Step.DONE:
        return step if broker.state == "live" else None
    if broker.pid == restart.pid:
        return step if broker.is_registered and broker.is_running else Step.AWAY
    if broker.process is Process.DEAD:
        return None  # the new process has failed
    return Step.CATCHING_UP if broker.is_registered else step
