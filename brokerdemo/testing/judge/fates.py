"""The fate of one input: the first of `RULES` that applies to its trace decides."""

from collections.abc import Callable
from enum import StrEnum
from math import inf
from typing import Final, NamedTuple

from brokerdemo.testing.judge.content import WrongOutput
from brokerdemo.testing.judge.custody import Hold
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.observation import Output


class Kind(StrEnum):
    """The fates, the most serious first."""

    LOST = "lost"
    WRONG = "wrong"
    AT_RISK = "at risk"
    UNKNOWN = "unknown"
    PENDING = "pending"
    REPEATED = "repeated"
    ANSWERED = "answered"
    OMITTED = "omitted"


class Ruling(NamedTuple):
    kind: Kind
    reason: str
    """For an unknown fate, it names the option that would decide it."""
    may_be: Kind | None = None
    """The failure that an unknown fate may hide."""


def unknown(reason: str, may_be: Kind = Kind.LOST) -> Ruling:
    return Ruling(Kind.UNKNOWN, reason, may_be)


class Repeat(NamedTuple):
    """An output that repeats an earlier one."""

    output: TopicRecord
    t_ns: float


class Trace(NamedTuple):
    """The facts about one input and one expectation."""

    record: TopicRecord
    t_ns: float
    """When the input was written."""
    hold: Hold
    outputs: tuple[TopicRecord, ...] = ()
    output: Output | None = None
    """The last of the outputs that it needs to have become safe, if the time of that can be judged."""
    wait_ns: float | None = None
    """The time from the input to its first output, if that is known."""
    lacks_output: bool = False
    excuse: Ruling | None = None
    """Why it needs no output, or why that is unknown."""
    wrong: tuple[WrongOutput, ...] = ()
    repeats: tuple[Repeat, ...] = ()
    doubt: Ruling | None = None
    """Why its outputs prove nothing."""
    is_certain: bool = True
    """False if the outputs do not name single inputs, so that the fate may be that of another input."""
    stand_in: TopicRecord | None = None
    """The record of a run without faults that is missing or repeated, if the outputs are compared as a whole."""
    is_risk_accepted: bool = False

    @property
    def is_late(self) -> bool:
        """True if nothing shows that the input was safe until its output was."""
        return self.output is not None and self.output.safe_ns > self.hold.released_ns


def _has_wrong_output(trace: Trace) -> Ruling | None:
    return Ruling(Kind.WRONG, "its output differs from that without a fault") if trace.wrong else None


def _may_need_no_output(trace: Trace) -> Ruling | None:
    return trace.excuse if trace.lacks_output else None


def _is_still_held(trace: Trace) -> Ruling | None:
    if trace.lacks_output and not trace.hold.is_given_up:
        return Ruling(Kind.PENDING, f"it waits in {trace.hold.waits_in or trace.record.topic}")
    return None


def _has_no_output(trace: Trace) -> Ruling | None:
    if trace.lacks_output:
        return Ruling(Kind.LOST, "committed" if trace.hold.committed_ns < inf else "left out")
    return None


def _may_have_been_saved(trace: Trace) -> Ruling | None:
    if trace.output and trace.is_late and trace.output.safe_ns <= trace.hold.latest_ns and not trace.is_risk_accepted:
        return unknown(f"inputs were committed before their outputs were safe, and {trace.hold.doubt}", Kind.AT_RISK)
    return None


def _was_released_early(trace: Trace) -> Ruling | None:
    return Ruling(Kind.AT_RISK, "it was committed before its output was safe") if trace.is_late else None


def _proves_nothing(trace: Trace) -> Ruling | None:
    return trace.doubt


def _has_surplus_output(trace: Trace) -> Ruling | None:
    return Ruling(Kind.REPEATED, "it has more outputs than without a fault") if trace.repeats else None


RULES: Final[list[Callable[[Trace], Ruling | None]]] = [
    _has_wrong_output,
    _may_need_no_output,
    _is_still_held,
    _has_no_output,
    _may_have_been_saved,
    _was_released_early,
    _proves_nothing,
    _has_surplus_output,
]


class Fate(NamedTuple):
    """What has become of one input, why, and the facts behind that."""

    kind: Kind
    reason: str
    may_be: Kind | None
    trace: Trace

    @property
    def record(self) -> TopicRecord:
        """The record by which a report names this fate."""
        return self.trace.stand_in or self.trace.record

    @property
    def committed_ns(self) -> int:
        """When the service has released the input, or 0 if it has not committed it."""
        hold = self.trace.hold
        return next((int(t_ns) for t_ns in (hold.released_ns, hold.committed_ns) if t_ns < inf), 0)


def fate_of(trace: Trace) -> Fate:
    for rule in RULES:
        if ruling := rule(trace):
            return Fate(*ruling, trace)
    return Fate(Kind.ANSWERED, "it has its output", None, trace)
