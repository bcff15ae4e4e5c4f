"""The records that a program has written in one run, and how they differ from those of the clean runs."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from math import ceil

from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.request_faults import INPUT, Action, Point
from brokerdemo.testing.explore.state.run_context import RunContext
from brokerdemo.testing.explore.state.run_input import RunInput
from brokerdemo.testing.judge.content import exact
from brokerdemo.testing.judge.findings import Findings, Judge
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.records import Log
from brokerdemo.testing.judge.reference import Difference, Reference, Reordering


@dataclass(slots=True, eq=False)
class RunOutput:
    """The result of the latest comparison of a run's topics with the clean runs."""

    _context: RunContext
    _input: RunInput
    logs: Mapping[TopicPartition, Log] = field(default_factory=dict)
    compared_ns: int = 0
    """The time just before `logs` were read. Later writes may be missing from them."""
    findings: Findings = field(default_factory=Findings)
    reordered: list[Reordering] = field(default_factory=list)
    """Empty without `--ordered`."""
    is_all_found: bool = False
    """True if the latest comparison found every record of the clean runs. New input or progress resets it."""

    @property
    def lacks_records(self) -> bool:
        """True if the latest comparison found a record of the clean runs missing, or a value that may be outdated."""
        # A changed value may be a running total that has yet to include the last inputs.
        return any(difference.missing or difference.changed for difference in self.findings.differences)

    def compare(self, references: Sequence[Reference], now_ns: int) -> None:
        """Compare `logs`, which were read after `now_ns`, with the clean runs."""
        point = self._context.point
        self.compared_ns = now_ns
        judge = Judge(self._context.history, references=references, group=self._context.plan.group)
        self.findings = judge.findings(self.logs, now_ns)
        differences = self.findings.differences
        if point and point.request == INPUT:
            _allow_for_odd_input(point, differences)
        if repeated := [self._input.records[index] for index in self._input.offers.repeated]:
            for reference, difference in zip(references, differences, strict=True):
                # The average, rounded up: with 18 outputs for 12 inputs, a repeated input may be one that has two.
                outputs_per_input = ceil(reference.size / len(self._context.plan.inputs))
                _allow_for_repeated_input(difference, repeated, outputs_per_input)
        self.is_all_found = not self.lacks_records and not any(difference.doubt for difference in differences)
        self.reordered = []
        for reference in references:
            if self._context.plan.ordered and reference.shows_order:
                self.reordered += reference.reordered(self.findings.outputs.get(reference.topic, ()))


def _allow_for_repeated_input(difference: Difference, repeated: Sequence[TopicRecord], outputs_per_input: int) -> None:
    """Remove the differences that a correct program may have because the feed command delivered some inputs twice.

    The feed command is called again for a record after it has failed, although the program may have processed the first
    attempt. `repeated` are these records. Their outputs may exist twice, and a total may include them twice.
    """
    if difference.matches:
        # Each output is tied to its input, so exactly those of `repeated` are excused. They are recognised by their
        # content, because the references of a run in progress do not know the offsets of its inputs.
        contents = set(map(exact, repeated))
        not_excused = [record for record in difference.twice if exact(record) not in contents]
        was_processed_twice = len(not_excused) < len(difference.twice)
        # Without `has_wrong_results`, `changed` is about fields that never vary, which a repeat does not explain.
        if was_processed_twice and difference.has_wrong_results:
            difference.changed = []  # a total includes the second copy
        difference.twice = not_excused
        return
    # Nothing shows which outputs belong to `repeated`, so excuse as many as those inputs can have caused.
    excused = len(repeated) * outputs_per_input
    difference.twice = difference.twice[excused:]
    difference.unexpected = difference.unexpected[excused:]
    # A different total may include an input twice, or lack one. So it is neither a failure nor a pass.
    if difference.changed:
        difference.changed = []
        difference.doubt = f"the values in {difference.topic} differ, perhaps because an input was offered twice"


def _allow_for_odd_input(point: Point, differences: Sequence[Difference]) -> None:
    """Remove the differences that a correct program may have because of odd input."""
    # A correct consumer gets no record for an aborted transaction or for a gap in the offsets.
    is_delivered = point.action not in (Action.ABORTED_TRANSACTION, Action.OFFSET_GAP)
    for difference in differences:
        # The flag may stem from a difference that is removed below, and would then cause needless clean runs.
        difference.may_depend_on_timing = False
        if is_delivered:  # any output for it is right, such as `invoice None` for a null value
            difference.changed, difference.unexpected, difference.twice = [], [], []
        # If outputs are tied to their inputs, a loss still shows as `missing`. Otherwise a changed total may be the
        # only sign of it, and is kept.
        elif difference.matches:  # it only shifts the later offsets, and an output may contain the offset of its input
            difference.changed = []
