"""Decides which inputs of our feed need an output, and whether the outputs are right, by controls.

A control is a run without faults that comes after the run. The judge asks for one only if the run itself leaves doubt.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import replace
from math import inf
from typing import NamedTuple

from brokerdemo.common.plurals import listed, plural
from brokerdemo.testing.judge.accounts import AS_WITHOUT_FAULT, Account, as_a_whole, by_ties, wrong_by_input
from brokerdemo.testing.judge.content import masked
from brokerdemo.testing.judge.custody import Custody
from brokerdemo.testing.judge.fates import Kind, Ruling, unknown
from brokerdemo.testing.judge.findings import ControlPlan
from brokerdemo.testing.judge.identifiers import is_binary
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.observation import BASELINE, Control, Observation
from brokerdemo.testing.judge.records import SentBatch
from brokerdemo.testing.judge.reference import Difference, Records, Reference
from brokerdemo.testing.judge.steadiness import is_steady
from brokerdemo.testing.judge.ties import Ties

SPEEDS = (inf, 10, 1)
"""How much faster than the run each control gets its inputs.

The backlog of the first shows whether the service merges updates, as it may after an outage. The second runs only if
the first differs from the run, and the third only if that difference could still depend on timing.
"""
EXPECTED_OMISSIONS = 20
"""A filter that would have dropped this many inputs of the other stages, and has dropped none, does not exist."""
_IDLE_LINE = Ruling(Kind.OMITTED, "its line of the feed never gets an output")


class Decision(NamedTuple):
    accounts: list[Account]
    control: str = ""
    """What the controls have shown, or why there is none."""
    needs: ControlPlan | None = None


class _NeedsControl(Exception):
    def __init__(self, plan: ControlPlan) -> None:
        self.plan = plan


class _Useless(Exception):
    """Raised if the runs without faults cannot be compared with the judged run. The message says why."""


class Weighing:
    """A run of our feed beside its controls. `failed` are the writes that were lost or given up."""

    def __init__(
        self, observation: Observation, tied: Sequence[tuple[Ties, Custody]], failed: Sequence[SentBatch]
    ) -> None:
        self._observation = observation
        self._stages = observation.stages
        self._ties = [ties for ties, _ in tied]
        self._first = first = self._ties[0]
        self._service = first.service
        assert first.service.identifiers is not None
        assert first.service.feed is not None
        self._identifiers, self._feed = first.service.identifiers, first.service.feed
        self._failed = [batch for batch in failed if batch.partition.topic in self._output_topics]
        self._has_backlog = any(custody.of_any.waits_in for _, custody in tied)
        self._waiting = {each for ties, custody in tied for each in ties.unanswered if custody.of(each).waits_in}
        """The inputs that wait in a relay. No control could say whether they are going to get an output."""
        last_fault = max((index for index, stage in enumerate(self._stages) if stage.fault), default=BASELINE)
        lacking = {each for ties in self._ties for each in ties.lacking if first.stage_of(each) <= last_fault}
        self._lacking = frozenset(lacking - self._waiting)
        self._in_baseline = {record for record in self._lacking if first.stage_of(record) == BASELINE}
        self._is_exact = all(ties.is_exact for ties in self._ties)
        self._is_steady = all(map(is_steady, self._ties))
        self._controls = iter(observation.controls)
        self._originals: dict[TopicRecord, TopicRecord] = {}
        """The records are compared in their readable form, but a report names them as they were stored."""

    @property
    def _output_topics(self) -> set[str]:
        return {topic for ties in self._ties for topic in ties.expectation.output_topics}

    def decide(self) -> Decision:
        # If outputs are only counted, nothing shows which stage an input without an output belongs to.
        lacking = self._lacking - self._in_baseline if self._is_exact else self._lacking
        is_even = not lacking and not any(by_ties(ties).doubts for ties in self._ties)
        if is_even and self._is_steady:
            return Decision(self._excusing(lambda record: AS_WITHOUT_FAULT))
        if proof := self._proof_of_loss():
            return Decision(self._uncompared(self._excusing(lambda record: None)), f"none was needed, because {proof}")
        try:
            return self._by_input() if self._is_exact else self._by_content()
        except _NeedsControl as need:
            why = "the run has ended before its control"
            accounts = self._excusing(lambda record: unknown(why))
            return Decision([account.doubting(why, Kind.WRONG) for account in accounts], needs=need.plan)
        except _Useless as failure:
            if is_even:
                return Decision(self._uncompared(self._excusing(lambda record: AS_WITHOUT_FAULT), str(failure)))
            return Decision(self._by_run_alone(str(failure)), f"it decides nothing, because {failure}")

    def _next_control(self, plan: ControlPlan) -> Control:
        if (control := next(self._controls, None)) is None:
            raise _NeedsControl(plan)
        return control

    def _excusing(self, excuse: Callable[[TopicRecord], Ruling | None]) -> list[Account]:
        """Return the accounts in which a function says for each lacking input why it needs no output, if so."""

        def excuses(ties: Ties) -> Iterator[tuple[TopicRecord, Ruling]]:
            for record in set(ties.unanswered) - self._waiting:
                if ties.line_of(record) in ties.idle_lines:
                    yield record, _IDLE_LINE
                elif record in self._lacking and (ruling := excuse(record)):
                    yield record, ruling

        return [by_ties(ties, dict(excuses(ties))) for ties in self._ties]

    def _uncompared(self, accounts: list[Account], failure: str = "") -> list[Account]:
        """Note that no control has confirmed the contents, unless the start of the run has."""
        text = "the contents of the outputs" + (f", because in a control {failure}" if failure else "")
        if self._is_steady:
            return accounts
        return [replace(account, sight=account.sight._replace(uncompared=text)) for account in accounts]

    @property
    def _omission(self) -> Ruling:
        """The fate of an input that has no output in a control either."""
        if self._feed.gives_reason_to_filter:
            return AS_WITHOUT_FAULT
        declare = self._service.written("--filter", "filters=True")
        why = "the same happens without a fault, and plain numbers give it nothing to filter by"
        return unknown(f"{why}; if it is meant to drop inputs, declare that with {declare}")

    # --- by the run alone

    def _proof_of_loss(self) -> str:
        """Return why every missing output is lost, whatever a control would write, or an empty string."""
        if self._in_baseline or not self._lacking:
            return ""
        if (gone := sum(batch.records for batch in self._failed if not batch.lacks_acknowledgement)) >= len(
            self._lacking
        ):
            return f"the brokers have lost {plural(gone, 'acknowledged output')}"
        if self._is_exact and self._is_steady and self._is_confined_to_faults():
            return "such inputs have their outputs at all other times"
        return ""

    def _is_confined_to_faults(self) -> bool:
        """Return whether so many outputs are missing in some faults, and none elsewhere, that it is no filter."""
        answered = {record for ties in self._ties for record, outputs in ties.outputs.items() if outputs}
        keys = [output.key for output in self._first.outputs_ns if output.key]
        may_merge_updates = 2 * len({*keys}) < len(keys) and not self._failed
        are_lines_due = {*map(self._feed.line_of, self._lacking)} <= {*map(self._feed.line_of, answered)}
        if may_merge_updates or not are_lines_due or self._lacking & self._after_recovery():
            return False
        affected = set(map(self._first.stage_of, self._lacking))
        answered_there = sum(self._first.stage_of(record) in affected for record in answered)
        omitted_share = len(self._lacking) / (len(self._lacking) + answered_there)
        return omitted_share * (len(answered) - answered_there) >= EXPECTED_OMISSIONS

    def _after_recovery(self) -> set[TopicRecord]:
        """Return the inputs that came when the service had resumed its work after a fault."""
        inputs_ns = self._first.inputs_ns.items()
        return {each for stage in self._stages for each, t_ns in inputs_ns if stage.recovered_ns < t_ns <= stage.fed_ns}

    def _by_run_alone(self, failure: str) -> list[Account]:
        """Decide without a control. A missing output is lost only if nothing suggests that the service omits some."""
        times_fed = sum((ties.unanswered_lines for ties in self._ties), Counter[int]())
        missing = {record for record in self._lacking if times_fed[self._feed.line_of(record) or 0] < 2}
        after_recovery = self._after_recovery()
        # A filter omits some outputs at any time. A service that omits most of them after a fault has broken.
        may_filter = missing & self._in_baseline or 0 < 2 * len(missing & after_recovery) < len(after_recovery)
        # Scattered inputs from lines that have had no other chance may be the rare ones that a filter drops.
        lines = {self._feed.line_of(record) or 0 for record in missing}
        may_be_rare = bool(lines) and lines <= times_fed.keys() and not any(line + 1 in lines for line in lines)
        if self._is_exact and not may_filter and not may_be_rare:
            return self._uncompared(self._excusing(lambda record: None if record in missing else _IDLE_LINE), failure)
        check = self._service.written("a --check that reads $BROKERDEMO_OUTPUTS", "check=lambda inputs, outputs: ...")
        state = "if it keeps state outside its working directory, name that by $BROKERDEMO_RUN"
        doubt = unknown(f"no control shows whether they need one; assert the results with {check}; {state}")
        return self._excusing(lambda record: doubt)

    # --- outputs that name their inputs

    def _by_input(self) -> Decision:
        """Decide by the inputs that have an output in a control."""
        unanswered = {record for ties in self._ties for record in ties.unanswered}
        awaited = frozenset(self._first.outputs.keys() - unanswered)
        plan = ControlPlan(is_staged=not self._is_steady, awaited=awaited, undecided=self._lacking)
        control = self._next_control(plan)
        if control.failure:
            raise _Useless(control.failure)
        in_control = self._unanswered_in(control)
        if left_out := in_control & awaited:
            keys = [record.key for record in control.outputs[-1] if record.key]
            # A control gets its inputs as a backlog, in which a service may merge the updates of one key.
            if len({*keys}) < len(keys) or len(left_out) > len(keys) > 0:
                return self._by_content("the new instance left inputs without the output that the run had")
            raise _Useless("the new instance left inputs without the output that the run had")
        lost = self._lacking - in_control
        if lost & self._in_baseline:
            raise _Useless("the run had omitted some of its outputs even before the first fault")
        accounts = self._excusing(lambda record: None if record in lost else self._omission)
        faults = {index for index, stage in enumerate(self._stages) if stage.fault}
        omitted = sum(self._first.stage_of(record) in faults for record in in_control & unanswered)
        shown = f"{plural(omitted, 'of these inputs has', 'of these inputs have')} no output either"
        text = f"on a healthy cluster, {shown if omitted else 'every input has its output'}"
        if self._is_steady or lost:  # a lost input changes the results of the later ones
            return Decision(self._uncompared(accounts), text)
        compared = [self._with_contents(account, [control]) for account in accounts]
        if not any(account.wrong for account in compared):
            return Decision(compared, text)
        second = self._next_control(plan._replace(speed=SPEEDS[1]))
        if second.failure or self._unanswered_in(second) & awaited:
            wrong = next(wrong[0] for account in compared for wrong in account.wrong.values())
            why = f"no second control could confirm that in {wrong}"
            return Decision([account.doubting(why, Kind.WRONG) for account in accounts], text)
        return Decision([self._with_contents(account, [control, second]) for account in accounts], text)

    def _unanswered_in(self, control: Control) -> set[TopicRecord]:
        return {record for ties in self._ties for record in ties.unanswered_among(control.outputs[-1])}

    def _with_contents(self, account: Account, controls: Sequence[Control]) -> Account:
        """Add the outputs that differ from the controls' in a field on which the run agreed before its first fault."""
        ties, readable = account.ties, self._identifiers.readable
        runs = [ties, *(ties.among(control.outputs[-1]) for control in controls)]
        sources: dict[TopicRecord, list[TopicRecord]] = {}
        for record, outputs in (item for run in runs for item in run.outputs.items()):
            for output in outputs:
                if record not in (known := sources.setdefault(readable(output), [])):
                    known.append(record)
        wrong, uncompared = dict(account.wrong), []
        for topic in ties.expectation.output_topics:
            written, *samples = (
                [readable(each) for each in run.outputs_ns if each.topic == topic and readable(each) in sources]
                for run in runs
            )
            if all(samples):
                witness = [each for each in written if ties.stage_of(sources[each][0]) <= BASELINE]
                keeps_numbers = not self._observation.was_restarted
                reference = Reference.by_sources(topic, sources, samples, witness, keeps_numbers=keeps_numbers)
                wrong |= wrong_by_input(reference.compare(written), lambda output: sources[output][0])
                uncompared += [f"{listed(parts)} in {topic}"] if (parts := reference.uncompared_parts) else []
        is_undecoded = any(is_binary(self._identifiers.decoded(output).value) for output in ties.outputs_ns)
        advice = f" ({self._service.written('--decode', 'decode=')} shows its fields)" if is_undecoded else ""
        text = f"{listed(uncompared)}, which can vary without a fault{advice}" if uncompared else ""
        return replace(account, wrong=wrong, sight=account.sight._replace(uncompared=text))

    # --- outputs that name no input

    def _by_content(self, failure: str = "") -> Decision:
        """Decide by the contents that several controls agree on. `failure` replaces the reason if none do."""
        controls: list[Control] = []
        compared = None
        for speed in SPEEDS:
            control = self._next_control(ControlPlan(speed))
            if control.failure or not control.outputs[-1]:
                raise _Useless(failure or control.failure or "the new instance wrote nothing")
            controls.append(control)
            # The first control may have found the state of the run on the disk.
            choices = [controls[:], controls[-2:]] if len(controls) > 1 else self._with_run_itself(control)
            for samples in choices:
                finals = [self._final(ties, samples) for ties in self._ties]
                compared = (samples, finals) if all(reference.method for reference, _ in finals) else None
                if compared:
                    break
            if compared and len(controls) == 1 and any(final.is_wrong for _, final in compared[1]):
                compared = None
            if compared and not any(final.may_depend_on_timing for _, final in compared[1]):
                break
        if compared is None:
            raise _Useless(failure or "the new instances wrote different results for the same inputs")
        samples, finals = compared
        accounts = [self._whole(ties, samples, *final, failure) for ties, final in zip(self._ties, finals, strict=True)]
        methods = " and ".join(dict.fromkeys(account.method for account in accounts))
        return Decision(accounts, f"the outputs were compared with those on a healthy cluster {methods}")

    def _with_run_itself(self, control: Control) -> list[list[Control]]:
        """Return the run as the second sample beside a single control, if it agrees so that no other is needed.

        Either both have written the same, or the control has reached the same last values with fewer updates.
        """
        written, clean = (self._masked(outputs) for outputs in (list(self._first.outputs_ns), control.outputs[-1]))
        has_merged = len(clean) < len(set(written)) and all(key for (_, key), _ in written)
        if Counter(written) != Counter(clean) and not (has_merged and dict(written) == dict(clean)):
            return []
        ends_ns = [*(stage.drained_ns for stage in self._stages[BASELINE:-1]), inf]
        return [[control, Control(list(map(self._outputs_until, ends_ns)))]]

    def _masked(self, outputs: Records) -> list[tuple[tuple[str, bytes | None], Hashable]]:
        return [((record.topic, record.key), masked(self._identifiers.readable(record))) for record in outputs]

    def _outputs_until(self, until_ns: float) -> list[TopicRecord]:
        return [record for record, t_ns in self._first.outputs_ns.items() if t_ns <= until_ns]

    def _compare(
        self, ties: Ties, controls: Sequence[Control], stage: int, *ends_ns: float
    ) -> tuple[Reference, list[Difference]]:
        """Return what the controls expect at the end of a stage, and how the run differs from that at some times."""
        topic, *dead_letter_topics = ties.expectation.output_topics

        def readable(records: Records, *topics: str) -> list[TopicRecord]:
            originals = {self._identifiers.readable(record): record for record in records if record.topic in topics}
            self._originals |= originals
            return list(originals)

        inputs = [record for record in ties.inputs_ns if ties.stage_of(record) <= stage]
        samples = [readable(control.outputs[stage - BASELINE], topic) for control in controls]
        reference = Reference(topic, readable(inputs, ties.expectation.inputs), samples, None, has_check=False)
        differences = []
        for outputs in map(self._outputs_until, ends_ns or [self._stages[stage].drained_ns]):
            differences.append(difference := reference.compare(readable(outputs, topic)))
            if difference.missing and (dead_letters := readable(outputs, *dead_letter_topics)):
                reference.divert(difference, dead_letters)
            for records in (difference.missing, difference.surplus):
                records[:] = map(self._originals.__getitem__, records)
        return reference, differences

    def _final(self, ties: Ties, controls: Sequence[Control]) -> tuple[Reference, Difference]:
        last = len(self._stages) - 1
        reference, (drained, stopped) = self._compare(ties, controls, last, self._stages[last].drained_ns, inf)
        # The service may have written the rest when it was stopped.
        return reference, stopped if drained.is_wrong and not stopped.is_wrong else drained

    def _whole(
        self, ties: Ties, controls: Sequence[Control], reference: Reference, final: Difference, failure: str
    ) -> Account:
        """Blame each difference that remains at the end on the fault since which it has lasted."""
        last_fault = max(index for index, stage in enumerate(self._stages) if stage.fault)
        so_far = [final]
        if final.is_wrong:  # what is missing after the last fault shows only in the final stage
            baseline, *later = (self._compare(ties, controls, stage)[1][0] for stage in range(BASELINE, last_fault))
            if baseline.is_wrong:
                raise _Useless(failure or "the run differed from the new instances even before the first fault")
            if self._has_backlog:
                raise _Useless("the service had not finished the records in a topic of its own")
            so_far = [baseline, baseline, *later, final]
        account = as_a_whole(ties, reference, so_far, self._omission)
        if not account.wrong:
            return account
        first = min(ties.stage_of(record) if record in ties.inputs_ns else last_fault for record in account.wrong)
        inherited = unknown(f"the results were wrong already after {self._stages[first].fault}")
        return replace(account, doubts={each: inherited for each in ties.outputs if ties.stage_of(each) > first})
