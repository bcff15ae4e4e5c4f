"""Compares the outputs of a run with those of its controls, which are the clean runs of `judge/reference.py`."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field

from brokerdemo.testing.certify.stages import Control, Observed
from brokerdemo.testing.harness.programs.service_spec import DELIVERED
from brokerdemo.testing.judge.content import changed_fields, masked
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.reference import BY_LAST_VALUE, Difference, Records, Reference, WrongContent


@dataclass(slots=True)
class Differences:
    """How all output topics differ from the controls at the end of one stage."""

    missing: list[TopicRecord] = field(default_factory=list)
    twice: list[TopicRecord] = field(default_factory=list)
    changed: list[str] = field(default_factory=list)
    is_too_high: bool = True
    """True if each changed record has higher numbers than the control's, and no other change."""
    doubt: str = ""
    may_depend_on_timing: bool = False

    @property
    def is_wrong(self) -> bool:
        return bool(self.missing or self.changed)


class Comparison:
    """The run beside some controls."""

    def __init__(self, run: Observed, controls: Sequence[Control]) -> None:
        self._run = run
        self._controls = controls
        self._outputs = list(run.ledger.outputs_ns)
        self._originals: dict[TopicRecord, TopicRecord] = {}
        references = self._references(-1)
        methods = dict.fromkeys(reference.method for reference in references)
        self.method = " and ".join(methods) if all(methods) else ""
        self.shows_duplicates = all(reference.shows_duplicates for reference in references)
        self.is_counted = any(reference.compare([]).is_counted for reference in references)
        self.final = self._differences(references, self._outputs[: run.stages[-1].written])
        if self.final.is_wrong:  # it may have written the rest when it was stopped
            after_stop = self._differences(references, self._outputs)
            if not after_stop.is_wrong:
                self.final = after_stop

    def at(self, stage: int) -> Differences:
        return self._differences(self._references(stage), self._outputs[: self._run.stages[stage].written])

    def _readable(self, records: Iterable[TopicRecord], topics: Collection[str]) -> list[TopicRecord]:
        originals = {self._run.identifiers.readable(record): record for record in records if record.topic in topics}
        # The decoded records are compared, but a report names the records as they were stored.
        self._originals |= originals
        return list(originals)

    def _references(self, stage: int) -> list[Reference]:
        """Return what the controls expect of the first topic in each item of `writes`."""
        run = self._run
        inputs = self._readable(run.all_inputs[: run.stages[stage].fed], [run.options.counted_topic or DELIVERED])
        return [
            Reference(
                topic,
                inputs,
                [self._readable(control.outputs[stage], [topic]) for control in self._controls],
                None,
                has_check=False,
            )
            for topic in (choice.partition(",")[0] for choice in run.options.service.writes)
        ]

    def _differences(self, references: Sequence[Reference], outputs: Records) -> Differences:
        all_topics = Differences()
        for reference, choice in zip(references, self._run.options.service.writes, strict=True):
            difference = reference.compare(self._readable(outputs, [reference.topic]))
            if difference.missing and (dead_letters := self._readable(outputs, choice.split(",")[1:])):
                reference.divert(difference, dead_letters)
            all_topics.missing += map(self._originals.__getitem__, difference.missing)
            all_topics.twice += map(self._originals.__getitem__, difference.twice)
            all_topics.changed += map(self._describe, difference.changed)
            all_topics.is_too_high &= all(_is_too_high(wrong, difference) for wrong in difference.changed)
            all_topics.may_depend_on_timing |= difference.may_depend_on_timing
            all_topics.doubt = all_topics.doubt or difference.doubt or self._hidden_loss(reference, difference)
        return all_topics

    def _hidden_loss(self, reference: Reference, difference: Difference) -> str:
        """Return a doubt if equal outputs belong to different inputs, so that a duplicate can replace a lost one."""
        clean = self._readable(self._controls[-1].outputs[-1], [reference.topic])
        has_equal_outputs = len(set(map(masked, clean))) < len(clean)
        is_hidden = difference.twice and has_equal_outputs and reference.method != BY_LAST_VALUE
        return "surplus outputs may hide a loss" if is_hidden else ""

    def _describe(self, wrong: WrongContent) -> str:
        written, clean = (self._originals[record] for record in wrong)
        content = self._run.identifiers.content
        return f"{written} is {content(written)} instead of {content(clean)}"


def _is_too_high(wrong: WrongContent, difference: Difference) -> bool:
    """Return whether a record differs only in numbers that are higher, as a total does after a repeated input."""
    changes = changed_fields(*wrong, difference.compared)
    try:
        are_higher = [float(change.content or "") > float(change.clean_content or "") for change in changes]
    except ValueError:  # a content is absent, or is no number
        return False
    return bool(changes) and all(are_higher)
