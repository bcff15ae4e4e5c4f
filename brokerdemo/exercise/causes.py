"""Names the cause of a failed check, where the history shows it, and keeps the request behind it in the diagram.

Each rule returns a sentence for the end of the verdict, with a leading space, or "" if it does not apply.
"""

import time
from collections.abc import Collection
from enum import Enum, auto
from typing import Final, NamedTuple

from brokerdemo.testing.harness.zookeeper.history import Call, History, Operation, Step

CLOCK_READ_WITHIN_S: Final = 60
"""How old a program's reading of its clock may be. The clocks of two programs differ by ten times as much."""
_UNITS_PER_S: Final = (1, 10**3, 10**6, 10**9)


class Source(Enum):
    """Where a program has taken a fencing token from, if that says nothing about the order of the owners."""

    CLOCK = auto()
    SESSION_ID = auto()
    PROCESS_ID = auto()


def source_of(token: int, *, clock_ahead_s: float, sessions: Collection[int], pid: int) -> Source | None:
    """Return which of a program's own values its token equals, if any."""
    if token in sessions:
        return Source.SESSION_ID
    if token == pid:
        return Source.PROCESS_ID
    readings_s = [clock() + clock_ahead_s for clock in (time.time, time.monotonic, time.perf_counter)]
    is_time = any(abs(token / unit - now_s) < CLOCK_READ_WITHIN_S for unit in _UNITS_PER_S for now_s in readings_s)
    return Source.CLOCK if is_time else None


class Token(NamedTuple):
    """A fencing token or an epoch that a program has sent in `step`, and how far that program's clock is ahead."""

    program: str
    source: Source | None
    clock_ahead_s: float
    step: Step


def tokens_are_unordered(history: History, rejected: Token, highest: Token) -> str:
    """Say why a later owner's token is lower than an earlier owner's, if both have the same source.

    Example: the token is `time.time_ns()`, and the clock of the earlier owner is ten minutes ahead.
    """
    highest.step.is_pinned = True
    match rejected.source if rejected.source is highest.source else None:
        case Source.CLOCK:
            minutes = round((highest.clock_ahead_s - rejected.clock_ahead_s) / 60)
            behind = f"{minutes} minutes behind that of {highest.program}"
            history.note(rejected.program, f"its clock is {behind}")
            return (
                " Both numbers are times, and the clocks differ, as they do on two machines: the check has set the"
                f" clock of {rejected.program} {behind}."
            )
        case Source.SESSION_ID:
            return " Both numbers are session ids, which only show which program connected first."
        case Source.PROCESS_ID:
            return " Both numbers are process ids, which say nothing about the order of the owners."
    return ""


def znode_outlives_its_owner(history: History) -> str:
    """Name a persistent znode that a program without a session has created, and that keeps another program out.

    Example: a lock is created without `ephemeral=True`, and its owner is killed. The others get NodeExists for ever.
    """
    calls = [call for own in history.calls.values() for call in own]
    order = {id(step): number for number, step in enumerate(history.steps)}
    calls.sort(key=lambda call: order[id(call.step)])
    existing: dict[str, tuple[Call, Operation]] = {}
    kept_out: dict[str, str] = {}
    for call in calls:
        for operation in call.operations:
            if operation.verb == "create" and call.error == "":
                existing[operation.path] = call, operation
                kept_out.pop(operation.path, None)
            elif operation.verb == "create" and call.error == "NodeExists" and call.session in history.sessions:
                kept_out[operation.path] = call.program
            elif operation.verb == "delete" and call.error == "":
                existing.pop(operation.path, None)
    for path, (call, create) in existing.items():
        is_left_over = not create.ephemeral and call.session not in history.sessions
        if is_left_over and path in kept_out and not _holds_shared_data(path, calls):
            call.step.is_pinned = True
            return (
                f" {call.program} created `{path}` without `ephemeral=True`, so the znode has outlived that session,"
                f" and {kept_out[path]} cannot create it."
            )
    return ""


def _holds_shared_data(path: str, calls: Collection[Call]) -> bool:
    """Return True for a parent or a counter. Every program may try to create one, and NodeExists does no harm."""
    operations = (operation for call in calls for operation in call.operations)
    return any(
        operation.path.startswith(f"{path}/") or (operation.path == path and operation.verb in ("set", "children"))
        for operation in operations
    )


def session_outlasts_the_check(history: History, stopped: Collection[int]) -> str:
    """Name an ephemeral znode of a killed or paused program whose session timeout is too long to wait for.

    `stopped` are the ids of those sessions. Example: a lock's owner connects with a timeout of 60 s, and is paused.
    """
    for session_id in (session for session in stopped if session in history.sessions):
        program, timeout_ms, _password = history.sessions[session_id]
        owned = history.ephemerals_of(program)
        for call in reversed(history.calls[program]):
            creates = [operation for operation in call.operations if operation in owned]
            if creates and call.session == session_id:
                call.step.is_pinned = True
                timeout = f"{timeout_ms / 1000:g} s"
                return f" {program} still owns `{creates[0].path}`, through a session with a timeout of {timeout}."
    return ""
