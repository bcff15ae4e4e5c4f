"""What is known before a run: the user's input and promises, and the baseline from the program's clean runs."""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import NamedTuple

from brokerdemo.kafka.request_faults import INPUT, Action, Point
from brokerdemo.testing.judge.matching import TopicRecord

FIRST = "instance 1"
"""The instance that the faults hit."""
SPLITS_TRIED = 10
"""How many sizes around the middle are tried for the first input batch, so that neither input batch becomes tiny."""
_MAY_STAY_EMPTY = re.compile(
    "(?i:dl[qt]|dead|error|fail|invalid|park|poison|quarantin|reject|retry)|changelog|repartition"
)
"""The usual names of dead-letter and internal topics, which a correct program may leave empty in a clean run."""


class Kind(StrEnum):
    """The kinds of program. `finishing.py` has the rule by which each of them finishes."""

    SERVICE = "a service that reads a topic"
    FED_SERVICE = "a service that is fed by a command"
    SOURCE = "a source"
    """It is given no input, and keeps running when it has done its work."""
    BATCH_JOB = "a batch job"
    """It exits when it has done its work, so it gets all input before it starts."""


class GracePeriod(NamedTuple):
    """How long a program must be idle before its run ends, even if it has finished by the rule of its kind."""

    always_ns: int = 0
    for_output_ns: int = 0
    """The idle time that is required instead while expected records are missing, if it is longer than `always_ns`."""


def with_margin(usual_ns: int) -> int:
    """Return how long to wait for something that took `usual_ns` in the clean runs."""
    return usual_ns * 3 // 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What the user has said about the program."""

    inputs: Sequence[TopicRecord] = ()
    partitions: int = 0
    """The number of partitions of the input topic."""
    topics: Sequence[str] = ()
    """The topics that the user has declared, other than the input."""
    other_inputs: Sequence[Sequence[TopicRecord]] = ()
    """The records of each further input topic, which gets one whenever the first input topic does."""
    writes: Sequence[str] = ()
    """The topics of `--writes`, each of which must get records. An item such as `invoices,rejected` accepts either."""
    answers_each_input: bool = False
    """True if each input must have its `writes`: bare numbers give nothing to filter by, and no filter is declared."""
    group: str = ""
    """The consumer group of `--group`."""
    has_ids: bool = False
    """True if the user has defined the ids of the records with `--id`."""
    within_ns: int
    """`--within`: how long the program may make no progress, beyond its usual pauses."""
    once: bool = False
    """True if the program promises to write each record exactly once."""
    ordered: bool = False
    """True if the program promises to keep the order of the records of each key."""
    has_check: bool = False
    has_setup: bool = False
    has_feed_command: bool = False
    """True if a command of the user delivers the input. `inputs` then name no topic, and `topics` are all topics."""
    has_destination: bool = False
    has_slow_failovers: bool = False
    """True if a dead broker is replaced only when its session has expired, as with `--like-kafka`."""
    instances: int = 1

    @property
    def names(self) -> list[str]:
        """The names of the instances."""
        return [f"instance {number + 1}" for number in range(self.instances)]

    @property
    def expected_outputs(self) -> set[str]:
        """The declared topics of which a clean run must write to at least one.

        A topic such as `orders-dlq` may rightly stay empty, while an empty `invoices` means that the program has not
        done its work. No request tells these two apart, so the name decides, unless the user has named the outputs.
        """
        if self.writes:
            return {topic for choice in self.writes for topic in choice.split(",")}
        return {topic for topic in self.topics if not _MAY_STAY_EMPTY.search(topic)}

    @property
    def half(self) -> int:
        """The size of the first input batch: about half of the input.

        If possible, the input is split so that some key occurs in both parts. A program that keeps state for each key,
        such as a running total, then writes a wrong value if it loses that state at the fault.
        """
        keys = [record.key for record in self.inputs]
        middle = len(keys) // 2
        nearest_first = sorted(range(1, len(keys)), key=lambda size: abs(size - middle))
        for size in nearest_first[:SPLITS_TRIED]:
            if not set(keys[:size]).isdisjoint(keys[size:]):
                return size
        return middle

    def with_odd_input(self, point: Point | None) -> Plan:
        """Return the plan for a run at `point`, in which odd input may shift the offsets of the ordinary inputs.

        An `Input` point inserts its odd record before the input with the index `half // 2`. That input, and the later
        ones in its partition, get higher offsets. For any other point the plan is unchanged.
        """
        if point is None or point.request != INPUT or not self.inputs:
            return self
        # In the middle of the first input batch, the odd record is fed together with ordinary ones.
        inputs, first = list(self.inputs), self.half // 2
        # An aborted record and its marker take two offsets. Any other odd input is one record, or a marker alone.
        gap = 2 if point.action is Action.ABORTED_TRANSACTION else 1
        for index, record in enumerate(self.inputs[first:], first):
            if record.partition == self.inputs[first].partition:
                inputs[index] = record._replace(offset=record.offset + gap)
        return replace(self, inputs=inputs)


@dataclass(frozen=True, slots=True, kw_only=True)
class Baseline:
    """How the program behaves without a fault. The defaults hold until a clean run shows otherwise."""

    kind: Kind | None = None
    """None before the first clean run, and for a service that gets its work from ZooKeeper."""
    starts_at_end: bool = False
    """True if the program skips existing input, so that it is fed only while it is fetching."""
    feed_needs_program: bool = False
    """True if the feed command does not succeed before the program has started."""
    input_topics: frozenset[str] = frozenset()
    """The topics through which the program gets its input."""
    followed_topics: frozenset[str] = frozenset()
    """The topics that the program writes, and reads to their end, as a queue for its own workers."""
    exiting: frozenset[str] = frozenset()
    """The instances that exit when they have done their work."""
    runs_alone: str = ""
    """Why there can be no second instance of the program, if there is a reason."""
    can_check_fail: bool = True
    """False if the check has passed without the program, so that it is no evidence."""
    writes_after_commit: bool = False
    """True if the program still sends requests to its destination after it has committed its input."""
    commits: bool = True
    """True if the program commits offsets to Kafka at all."""
    commits_each_batch: bool = True
    """True if it commits the input that it has without waiting for more."""
    commits_everything: bool = True
    """True if it has committed all of its input by the end of a run."""
    startup_ns: int = 0
    """The time from the start of the process to its first progress."""
    pause_ns: int = 0
    """The longest time without progress after that, such as the commit interval."""
    commit_interval_ns: int = 0
    """The time between two commits if a timer causes them, or else 0."""
    late_write_ns: int = 0
    """The time from the last commit to the last write."""

    @property
    def is_service_with_timed_commits(self) -> bool:
        """True if input can be fed just before a periodic commit. A batch job must get all input before it starts."""
        return self.kind is Kind.SERVICE and self.commit_interval_ns > 0


def probe_index(plan: Plan, baseline: Baseline) -> int:
    """Return the index of the probe record (see `destination.py`), or 0 if the run has none.

    At least one record comes before the probe, and one after it, so an input of fewer than three records has no probe.
    Nor has a batch job, which gets all of its input at once.
    """
    if not plan.has_destination or baseline.kind is Kind.BATCH_JOB:
        return 0
    return max(0, min(plan.half, len(plan.inputs) - 2))


def batch_ends(plan: Plan, baseline: Baseline, sample: int | None, probe: int = 0) -> list[int]:
    """Return the total number of records that have been fed after each input batch of a run.

    `sample` is the number of a clean run, or None for a run with a fault. Each clean run splits the input differently,
    so that outputs which depend on batching do not agree by accident. With 12 records, the clean runs get `[6, 12]`,
    `[11, 12]`, `[12]` and `[1, 12]`. A run with a fault gets `[6, 11, 12]`, which holds back the last record so that
    some input follows the fault. The record at the index `probe` is an input batch of its own.
    """
    records = len(plan.inputs)
    splits = [plan.half, records - 1, records, 1]
    if baseline.kind is Kind.BATCH_JOB:
        sizes = {records}
    elif probe and sample is None:
        sizes = {probe, probe + 1, records - 1, records}
    elif probe:  # a clean run gets the rest as one batch, from which `mid_batch_points` derives its points
        sizes = {probe, probe + 1, records}
    elif sample is None:
        sizes = {plan.half, records - 1, records}
    else:
        sizes = {splits[sample % len(splits)], records}
    # With one record or none, some of these sizes are empty or exceed the input.
    return sorted(size for size in sizes if 0 < size <= records)
