"""The faults that take several steps after their request, such as a pause during which a second instance takes over.

Each is a generator that yields the runner's next step whenever the run is polled. It is abandoned if the program exits.
"""

from collections.abc import Callable, Iterator
from enum import Enum, auto
from typing import Final, Protocol

from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.explore.plan import Habits
from brokerdemo.judge.history import ProgramHistory
from brokerdemo.kafka.request_faults import REBALANCE_ERRORS, Action, Point

HAND_OVER_NS: Final = 100 * NS_PER_MS
"""How long a client library gets to hand fetched records to the program."""
FETCHED_WITHIN_NS: Final = NS_PER_S
"""How long to wait for a fetch of new input, which may not come while another request is held."""
STARTS_WITHIN_NS: Final = 60 * NS_PER_S
RARE_COMMIT_NS: Final = 10 * NS_PER_S
"""A program that commits less often than this is stopped after a rejected write, to see what it commits on closing."""


class Step(Enum):
    """What the runner has to do next."""

    WAIT = auto()
    FEED = auto()
    RELEASE = auto()
    """Release the request that the fault holds."""
    KILL = auto()
    TERMINATE = auto()
    PAUSE = auto()
    """Send SIGSTOP, and remove the program from its groups, as its session timeout would."""
    RESUME = auto()
    START_SECOND = auto()
    STOP_SECOND = auto()
    RESTART = auto()
    END = auto()


class Progress(Protocol):
    """The part of a `Run` that these faults observe."""

    habits: Habits
    history: ProgramHistory
    now_ns: int
    second_exit_code: int | None
    skipped: str

    @property
    def pause_ns_max(self) -> int: ...

    @property
    def has_read_everything(self) -> bool: ...

    @property
    def has_settled(self) -> bool: ...


Steps = Iterator[Step]


def is_held(point: Point, *, ordered: bool) -> bool:
    """Return whether an error is held back until new input is in flight, so that it meets a busy program.

    A rebalance then finds records in the program's buffers, and the retry of a batch can be overtaken by the next one.
    """
    is_rejected_once = point.request == "Produce" and bool(point.error) and not point.after and not point.is_lasting
    return (point.request == "Heartbeat" and point.error in REBALANCE_ERRORS) or (ordered and is_rejected_once)


def steps_of(point: Point, run: Progress, *, ordered: bool) -> Steps:
    """Return the steps that follow the request at which a fault was triggered."""
    is_rejected = point.request == "Produce" and point.is_lasting
    if point.action is Action.KILL_CLIENT:
        yield from _wait(run, point.duration_ms * NS_PER_MS, since_ns=_struck_ns(run))
        yield Step.KILL
    elif point.action is Action.STOP_CLIENT:
        yield from _stop(point, run)
    elif is_rejected and not point.ms and run.habits.pause_ns > RARE_COMMIT_NS:
        yield from _wait(run, FETCHED_WITHIN_NS)
        yield from _stop(point, run)
    elif point.action is Action.PAUSE_CLIENT and not run.skipped:
        yield from _pause(point, run)
    elif point.action is Action.SECOND_INSTANCE and not run.skipped:
        yield from _scale_out_and_in(run)
    elif is_held(point, ordered=ordered) or point.action in (Action.HOLD, Action.PAUSE_CLIENT, Action.SECOND_INSTANCE):
        yield from _release_with_input_in_flight(run)


def _stop(point: Point, run: Progress) -> Steps:
    yield Step.TERMINATE
    yield from _wait(run, point.duration_ms * NS_PER_MS)
    yield Step.RELEASE
    yield from _wait(run, run.pause_ns_max)
    yield Step.KILL


def _release_with_input_in_flight(run: Progress) -> Steps:
    yield Step.FEED
    yield from _wait(run, FETCHED_WITHIN_NS, lambda: run.has_read_everything)
    yield from _wait(run, HAND_OVER_NS)
    yield Step.RELEASE


def _scale_out_and_in(run: Progress) -> Steps:
    yield from _start_second(run)
    yield from _release_with_input_in_flight(run)
    released_ns = run.now_ns
    yield from _wait(run, run.pause_ns_max, lambda: run.skipped or run.history.reads.assigned_ns > released_ns)
    yield from _wait(run, run.pause_ns_max, lambda: run.skipped or run.has_settled)
    yield Step.FEED  # the first instance gets its partitions back after the second has worked on them
    yield from _wait(run, run.pause_ns_max, lambda: run.skipped or run.has_settled)
    yield Step.STOP_SECOND


def _pause(point: Point, run: Progress) -> Steps:
    paused_ns = run.now_ns
    yield Step.PAUSE
    yield from _start_second(run)
    yield Step.FEED

    def has_taken_over() -> bool:
        # The open transaction of the paused instance may keep the second one from reading its offsets.
        is_blocked = any(entry.locked_groups for entry in run.history.sent("OffsetFetch", paused_ns))
        return run.second_exit_code is not None or is_blocked or run.has_settled

    yield from _wait(run, run.pause_ns_max, has_taken_over)
    yield from _wait(run, point.ms * NS_PER_MS, since_ns=paused_ns)
    yield Step.RESUME
    yield Step.RELEASE
    yield from _wait(run, FETCHED_WITHIN_NS)  # the time for it to act on what it knew before the pause
    yield Step.STOP_SECOND


def _start_second(run: Progress) -> Steps:
    started_ns, history = run.now_ns, run.history
    yield Step.START_SECOND

    def has_joined() -> bool:
        # A classic member's first JoinGroup only obtains a member id, and its second one waits for the rebalance.
        is_waiting = history.joining_until_ns and history.sent("JoinGroup")[-1].t_ns + HAND_OVER_NS // 2 < run.now_ns
        return bool(run.second_exit_code is not None or is_waiting or history.members_since(started_ns))

    yield from _wait(run, STARTS_WITHIN_NS, has_joined)
    if not has_joined():
        run.skipped = "the second instance did not join the group"


def _wait(run: Progress, within_ns: int, until: Callable[[], object] = bool, since_ns: int = 0) -> Steps:
    """Yield `WAIT` until a condition holds, or at most for `within_ns` from `since_ns` or from now."""
    deadline_ns = (since_ns or run.now_ns) + within_ns
    while not until() and run.now_ns < deadline_ns:
        yield Step.WAIT


def _struck_ns(run: Progress) -> int:
    assert run.history.strike is not None
    return run.history.strike.t_ns
