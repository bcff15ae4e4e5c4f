"""One run of a program and its verdict: lost or duplicated records, a stuck or crashed program, or a failed check."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path

from brokerdemo.explore.reference import Outputs, Reference
from brokerdemo.explore.trace import Trace
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.kafka.request_faults import Action, Point


@dataclass(slots=True)
class Run:
    """The observations from one run of the program. `point` is None for a clean (fault-free) run."""

    point: Point | None
    directory: Path
    has_input: bool
    trace: Trace = field(default_factory=Trace)
    outputs: Outputs = field(default_factory=dict)
    outputs_before_probe: Outputs | None = None
    """The output records before extra input was fed to test whether the program is stuck; None if none was fed."""
    exit_codes: list[int] = field(default_factory=list)
    """The exit code of each start of the program. A negative code is the signal that ended it."""
    crashes: list[int] = field(default_factory=list)
    """The exit codes of the times that the program exited on its own before finishing its work."""
    ended_by_itself: bool = False
    ended_uncommitted: bool = False
    """True if the program read all of its input and became idle without committing all of it."""
    gave_up: bool = False
    """True if the program crashed and was not restarted."""
    stuck: bool = False
    check_failure: str = ""
    last_output: str = ""
    """The last lines of the program's output at its first crash, or else at the end of the run."""
    notes: list[tuple[int, str]] = field(default_factory=list)
    """Annotations for the diagram, such as exits and restarts of the program, as (monotonic time in ns, text)."""
    seconds: float = 0


@dataclass(frozen=True, slots=True)
class Verdict:
    """The failures found in one run. All fields are empty or false if the program survived."""

    lost: tuple[TopicRecord, ...] = ()
    twice: tuple[TopicRecord, ...] = ()
    changed: int = 0
    """The number of records that no fault-free run wrote. Counted only if records were lost, or with `--once`."""
    stuck: bool = False
    crashed: bool = False
    check_failed: bool = False

    @property
    def symptoms(self) -> list[str]:
        """The names of the failures that occurred, most serious first."""
        found = {
            "lost": self.lost, "twice": self.twice, "changed": self.changed, "check": self.check_failed,
            "stuck": self.stuck, "crashed": self.crashed,
        }  # fmt: skip
        return [name for name, value in found.items() if value]

    def __str__(self) -> str:
        return ", ".join(self._phrases())

    def _phrases(self) -> Iterator[str]:
        for count, what in ((len(self.lost), "lost"), (len(self.twice), "twice"), (self.changed, "unexpected")):
            if count:
                yield f"{count} record{'' if count == 1 else 's'} {what}"
        flags = {"the check failed": self.check_failed, "stuck": self.stuck, "crashed": self.crashed}
        yield from (text for text, is_set in flags.items() if is_set)


def judge(run: Run, reference: Reference, *, once: bool) -> Verdict:
    """Compare a run with the fault-free runs. With `once`, a duplicated record is a failure."""
    point = run.point
    assert point is not None
    final = reference.compare(run.outputs)
    regular = final if run.outputs_before_probe is None else reference.compare(run.outputs_before_probe)
    lost = final.lost
    if run.stuck or run.gave_up:
        lost = []  # unfinished work is not lost, and the program has not claimed that it is done
    elif point.is_lasting and final.diverted >= len(set(lost)):
        lost = []  # the rejected records went to a dead letter topic
    # A program without input starts from scratch after a kill, so it is expected to repeat its earlier writes.
    counts_repeats = once and (run.has_input or point.action is not Action.KILL_CLIENT)
    may_exit = point.is_lasting or point.action is Action.KILL_CLIENT
    return Verdict(
        lost=tuple(sorted(lost, key=_position)),
        twice=tuple(sorted(regular.twice, key=_position)) if counts_repeats else (),
        changed=regular.changed if lost or counts_repeats else 0,
        stuck=run.stuck,
        crashed=bool(run.crashes) and (not may_exit or (run.gave_up and run.has_input)),
        check_failed=bool(run.check_failure) and not (run.stuck or run.gave_up),
    )


def _position(record: TopicRecord) -> tuple[str, int, int]:
    return record.topic, record.partition, record.offset


def is_accepted(point: Point, patterns: tuple[str, ...]) -> bool:
    """Return whether an `--accept` pattern matches the point. `#NTH` and durations are ignored; `*` is a wildcard."""

    def general(text: str) -> str:
        return re.sub(r"#\d+|=[^@]*", "", text)

    return any(fnmatchcase(general(str(point)), general(pattern)) for pattern in patterns)
