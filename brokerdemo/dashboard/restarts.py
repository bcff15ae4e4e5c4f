"""Follows each broker through the steps of a `restart`, so that the page does not draw it as a crash.

    restart N   {stop, step, at_ms, pid}   the id of the command, the `Step` and its beginning, and the old process

A broker has this value only while the restart explains its state. If it is killed or paused meanwhile, or its new
process exits, it is drawn like any other broker again.
"""

from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum
from typing import Any, Final, NamedTuple

from brokerdemo.dashboard.page_state import Values, named
from brokerdemo.durations import NS_PER_MS
from brokerdemo.observe import event_types as ev
from brokerdemo.observe.event_types import BaseEvent, is_a
from brokerdemo.observe.fault_kinds import kind_of, processes_name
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


class Progress(NamedTuple):
    """The brokers that are restarting, and the step of the slowest. When none is, those that are done."""

    brokers: tuple[int, ...]
    step: Step
    at_ms: float

    @property
    def title(self) -> str:
        return f"Restart of {processes_name(self.brokers)}: {_WORDS[self.step][0]}."

    @property
    def detail(self) -> str:
        return _WORDS[self.step][1]


def progress_of(values: Mapping[str, Any]) -> Progress | None:
    """Return the progress of the restart in the page's values, or None if they have none."""
    restarts = {int(broker): one for broker, one in named(values, "restart").items()}
    shown = {broker: one for broker, one in restarts.items() if one["step"] != Step.DONE} or restarts
    if not shown:
        return None
    step = min((one["step"] for one in shown.values()), key=list(Step).index)
    return Progress(tuple(sorted(shown)), step, max(one["at_ms"] for one in shown.values()))


def restart_updates(
    values: Values, state: State, event: BaseEvent, changes: Sequence[Change]
) -> Iterator[tuple[str, Values | None]]:
    """Yield the keys and the new values that an event and its changes of the `state` bring. None deletes a key."""
    at_ms = event["t_ns"] / NS_PER_MS
    if is_a(event, ev.FaultInjected | ev.StopBegan | ev.ClusterStopping):
        yield from ((f"restart {broker}", None) for broker in _outdated_by(event, named(values, "restart")))
    if is_a(event, ev.StopBegan) and event["action"] == "restart":
        began = {"stop": event["stop"], "step": Step.STOPPING, "at_ms": at_ms}
        yield from ((f"restart {broker}", began | {"pid": state.broker(broker).pid}) for broker in event["brokers"])
    for broker, step in _steps(values, event, changes):
        if step != (restart := values[f"restart {broker}"])["step"]:
            yield f"restart {broker}", None if step is None else restart | {"step": step, "at_ms": at_ms}


def _outdated_by(event: BaseEvent, restarts: Values) -> list[str]:
    """Return the brokers that an earlier command has finished restarting, and those that this event interrupts."""
    interrupted: Sequence[int | str] = list(restarts)
    if is_a(event, ev.FaultInjected):
        interrupted = [] if kind_of(event).affects_link_or_disk else [event["target"]]
    elif is_a(event, ev.StopBegan):
        interrupted = event["brokers"]
    finished = [name for name, one in restarts.items() if one["step"] == Step.DONE and one["stop"] != event.get("stop")]
    return [*finished, *map(str, interrupted)]


def _steps(values: Values, event: BaseEvent, changes: Sequence[Change]) -> Iterator[tuple[int, Step | None]]:
    """Yield each restarting broker that an event concerns, with its step. None ends its restart."""
    for change in changes:
        match change:
            case BrokerChange(broker, _, after) if restart := values.get(f"restart {broker}"):
                yield broker, after and _step_of(after, restart)
            case PartitionChange(_, before) if before and change.elected is not None:
                if values.get(f"restart {before.leader}", {}).get("step") == Step.STOPPING:
                    yield before.leader, Step.HANDOVER
    if is_a(event, ev.BrokerInSync) and f"restart {event['broker']}" in values:
        yield event["broker"], Step.DONE


def _step_of(broker: Broker, restart: Values) -> Step | None:
    """Return the step that a broker's process and registration show, or None if its restart does not explain them."""
    step = Step(restart["step"])
    if step is Step.DONE:
        return step if broker.state == "live" else None
    if broker.pid == restart["pid"]:
        return step if broker.is_registered and broker.is_running else Step.AWAY
    if broker.process is Process.DEAD:
        return None  # the new process has failed
    return Step.CATCHING_UP if broker.is_registered else step
