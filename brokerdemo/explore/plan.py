"""What is known before a run: the user's input and promises, and the program's habits from its clean runs."""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

from brokerdemo.judge.matching import TopicRecord
from brokerdemo.kafka.request_faults import INPUT, Action, Point

INTERNAL = re.compile("changelog|repartition")
"""The internal topics of Kafka Streams and similar frameworks. They are compared if possible, but need not be."""
_DEAD_LETTERS = re.compile("dl[qt]|dead|error|fail|invalid|park|poison|quarantin|reject|retry", re.IGNORECASE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What the user has said about the program."""

    inputs: Sequence[TopicRecord] = ()
    partitions: int = 0
    """The number of partitions of the input topic."""
    topics: Sequence[str] = ()
    """The topics that the user has declared, other than the input."""
    within_ns: int
    once: bool = False
    ordered: bool = False
    has_check: bool = False
    strict: bool = False
    instances: int = 1

    @property
    def outputs(self) -> set[str]:
        """The declared topics of which a clean run should write to at least one, as far as their names tell."""
        return {topic for topic in self.topics if not INTERNAL.search(topic) and not _DEAD_LETTERS.search(topic)}

    @property
    def half(self) -> int:
        """The size of the first instalment: about half of the input, but so that some key occurs on both sides."""
        keys, middle = [record.key for record in self.inputs], len(self.inputs) // 2
        sizes = sorted(range(1, len(keys)), key=lambda size: abs(size - middle))[:10]
        return next((size for size in sizes if not set(keys[:size]).isdisjoint(keys[size:])), middle)

    def with_odd_input(self, point: Point | None) -> "Plan":
        """Return the plan with the offsets that the inputs get if `point` puts odd input at the index `half // 2`."""
        if point is None or point.request != INPUT or not self.inputs:
            return self
        index, gap = self.half // 2, 2 if point.action is Action.ABORTED_TRANSACTION else 1
        partition = self.inputs[index].partition
        moved = [one._replace(offset=one.offset + gap * (one.partition == partition)) for one in self.inputs[index:]]
        return replace(self, inputs=[*self.inputs[:index], *moved])


@dataclass(frozen=True, slots=True, kw_only=True)
class Habits:
    """How the program behaves without a fault. The defaults hold until a clean run shows otherwise."""

    starts_at_end: bool = False
    """True if the program skips existing input, so that it is fed only while it is fetching."""
    is_finite: bool = False
    """True if the program exits when it has done its work, so that it gets all input before it starts."""
    runs_alone: str = ""
    """Why there can be no second instance of the program, if there is a reason."""
    commits: bool = True
    commits_each_instalment: bool = True
    commits_everything: bool = True
    startup_ns: int = 0
    """The time from the start of the process to its first progress."""
    pause_ns: int = 0
    """The longest time without progress after that, such as the commit interval."""
    late_write_ns: int = 0
    """The time from the last commit to the last write."""


def instalments(plan: Plan, habits: Habits, sample: int | None) -> list[int]:
    """Return the sizes of the input after each instalment, for the clean run number `sample` or a run with a fault.

    Each clean run splits the input differently, so that outputs which depend on batching do not agree by accident. A
    run with a fault holds back the last record until the fault has been triggered.
    """
    records = len(plan.inputs)
    splits = [plan.half, records - 1, records, 1]
    first = [] if habits.is_finite else splits[:2] if sample is None else [splits[sample % len(splits)]]
    return sorted({size for size in (*first, records) if 0 < size <= records})
