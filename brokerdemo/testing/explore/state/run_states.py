"""The states of a run, the events that change them, and the steps that a run asks for.

    BEFORE_FAULT -> IN_FAULT -> RECOVERING -> AFTER_FAULT -> FINISHED, EXITED, STUCK or CRASHED
                        |         ^    |          |
                        v         |    v          v
                        AWAITING_TAKEOVER ------------------> NOT_TAKEN_OVER

A clean run, and a run whose fault is never triggered, go from BEFORE_FAULT straight to a final state. No transition
leads to FINISHED from a fault or a recovery, so a program that has not recovered cannot pass by being silent.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final


class RunState(Enum):
    BEFORE_FAULT = auto()
    IN_FAULT = auto()
    AWAITING_TAKEOVER = auto()
    """Instance 1 is kept down until another instance has created the ephemeral znode that it owned."""
    RECOVERING = auto()
    """The fault is over, and the program has yet to reconnect."""
    AFTER_FAULT = auto()
    FINISHED = auto()
    """The program has done its work, and is still running."""
    EXITED = auto()
    """Every instance has exited with 0."""
    STUCK = auto()
    NOT_TAKEN_OVER = auto()
    CRASHED = auto()
    """An instance has exited before it had finished, and is not restarted."""


class Event(Enum):
    FAULT_TRIGGERED = auto()
    FAULT_ENDED = auto()
    OWNER_EXITED = auto()
    """Instance 1 has exited while other instances were waiting for its ephemeral znode."""
    TAKEN_OVER = auto()
    RECOVERED = auto()
    WORK_DONE = auto()
    ALL_EXITED = auto()
    TIMED_OUT = auto()
    CRASHED = auto()


_EXITS: Final = {Event.ALL_EXITED: RunState.EXITED, Event.CRASHED: RunState.CRASHED}
TRANSITIONS: Final[Mapping[RunState, Mapping[Event, RunState]]] = {
    RunState.BEFORE_FAULT: {
        Event.FAULT_TRIGGERED: RunState.IN_FAULT,
        Event.WORK_DONE: RunState.FINISHED,
        Event.TIMED_OUT: RunState.STUCK,
        **_EXITS,
    },
    RunState.IN_FAULT: {
        Event.FAULT_ENDED: RunState.RECOVERING,
        Event.OWNER_EXITED: RunState.AWAITING_TAKEOVER,
        Event.TIMED_OUT: RunState.STUCK,
        **_EXITS,
    },
    RunState.AWAITING_TAKEOVER: {
        Event.TAKEN_OVER: RunState.RECOVERING,
        Event.TIMED_OUT: RunState.NOT_TAKEN_OVER,
        Event.CRASHED: RunState.CRASHED,
    },
    RunState.RECOVERING: {
        Event.RECOVERED: RunState.AFTER_FAULT,
        Event.OWNER_EXITED: RunState.AWAITING_TAKEOVER,
        Event.TIMED_OUT: RunState.STUCK,
        **_EXITS,
    },
    RunState.AFTER_FAULT: {
        Event.WORK_DONE: RunState.FINISHED,
        Event.OWNER_EXITED: RunState.AWAITING_TAKEOVER,
        Event.TIMED_OUT: RunState.STUCK,
        **_EXITS,
    },
}
"""The state that follows each event. A state without a row is final."""


class Step(Enum):
    """What has to be done next."""

    WAIT = auto()
    START = auto()
    """Start the instances in `Run.to_start`."""
    FEED = auto()
    RELEASE = auto()
    """Release the request that the fault holds, or end the outage of the destination."""
    KILL = auto()
    TERMINATE = auto()
    PAUSE = auto()
    """Send SIGSTOP, and remove the program from its groups, as its session timeout would."""
    RESUME = auto()
    START_SECOND = auto()
    STOP_SECOND = auto()
    ABORT = auto()
    """Abort the transactions that a killed instance has left open, as their timeout would."""
    INSPECT = auto()
    """Read the results of a ZooKeeper program that has settled, and call `Run.inspected`."""
    END = auto()
