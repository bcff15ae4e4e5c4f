"""What the judge has found. Every count, line and verdict is a view of the fates, and of the writes that have failed.

A record is *lost* if it is an input that the service has given up without an output, or a write that was acknowledged
and is not in the log. A write that its producer gave up on also counts as lost, unless the service is going to process
its input again, or the fates of the inputs show what it has cost.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from math import inf
from typing import NamedTuple

from brokerdemo.common.plurals import plural
from brokerdemo.testing.judge.content import WrongOutput
from brokerdemo.testing.judge.custody import GroupChange
from brokerdemo.testing.judge.expectations import Expectation, Service
from brokerdemo.testing.judge.fates import Fate, Kind
from brokerdemo.testing.judge.matching import RECORDS_SHOWN, TopicRecord
from brokerdemo.testing.judge.reads import Group
from brokerdemo.testing.judge.records import SentBatch
from brokerdemo.testing.judge.reference import Reordering
from brokerdemo.testing.judge.verdict import Evidence

RECORDS_IN_JSON = 10
_FAILURES = (Kind.LOST, Kind.WRONG, Kind.AT_RISK)


class Sight(NamedTuple):
    """What a comparison would have noticed."""

    names_inputs: bool = True
    """True if each output was tied to one input."""
    tells_outputs_apart: bool = True
    """False if the outputs were only counted."""
    each_write: bool = True
    """False if an input has several outputs, of which any one satisfies the comparison."""
    early_commits: bool = True
    duplicates: bool = True
    uncompared: str = ""
    """The contents of the outputs that could not be compared, and why."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison:
    """The fates of the inputs under one expectation."""

    expectation: Expectation
    method: str
    fates: tuple[Fate, ...]
    sight: Sight
    per_input: int | None = None
    """How many outputs each input needs, or None if any number will do."""
    group: Group | None = None
    rivals: tuple[str, ...] = ()
    """The other consumer groups that read the input and might have been the service."""
    relays: tuple[str, ...] = ()
    regrouped: GroupChange | None = None
    """Set if the service skipped inputs by changing its group at a restart."""
    before_start: tuple[TopicRecord, ...] = ()
    """Inputs written during the current fault that have no output because a new group started at a later offset."""
    commits_ns: frozenset[int] = frozenset()
    """The times of all commits that lost an input or put it at risk, including those of earlier stages."""
    idle_lines: frozenset[int] = frozenset()
    """The lines of the feed that never get an output."""
    unexpected: tuple[TopicRecord, ...] = ()
    """The outputs that no run without faults has written."""
    reordered: tuple[Reordering, ...] = ()

    def having(self, *kinds: Kind) -> list[Fate]:
        return [fate for fate in self.fates if fate.kind in kinds]

    @property
    def route(self) -> list[str]:
        """The topics in which a failed write can cost an input its output."""
        return [*self.expectation.output_topics, *self.relays]

    @property
    def gone(self) -> list[Fate]:
        return self.having(Kind.LOST)

    @property
    def at_risk(self) -> list[Fate]:
        return self.having(Kind.AT_RISK)

    @property
    def safe(self) -> int:
        """The number of inputs whose output was safe when they were committed."""
        return sum(bool(fate.committed_ns) for fate in self.having(Kind.ANSWERED, Kind.REPEATED))

    def __str__(self) -> str:
        text = f"{self.expectation.outputs} was matched to {self.expectation.inputs} {self.method}"
        if self.group is not None and self.rivals:
            text += f"; the service was taken to be the group {self.group.name}, and not {' or '.join(self.rivals)}"
        return text


class ControlPlan(NamedTuple):
    """The run without faults that the judge needs in order to decide."""

    speed: float = inf
    """How much faster than the run it is to get its inputs."""
    is_staged: bool = True
    """True if the service is to drain after the inputs of each stage."""
    awaited: frozenset[TopicRecord] | None = None
    """The inputs that must get their outputs, or None if the outputs are compared as a whole."""
    undecided: frozenset[TopicRecord] = frozenset()
    """The inputs that may get none, so that the service must be given time for them."""


@dataclass(frozen=True, kw_only=True)
class Findings:
    """The result of `judge`. `gone` and `at_risk` count each record only once."""

    service: Service = field(default_factory=Service)
    due_ns: float = inf
    comparisons: tuple[Comparison, ...] = ()
    lost: tuple[SentBatch, ...] = ()
    """Batches that the producer took for delivered, and that are missing from the log."""
    abandoned: tuple[SentBatch, ...] = ()
    """Batches that no broker has stored, that the producer no longer retries, and that the service will not redo."""
    causes: tuple[SentBatch, ...] = ()
    """Batches of those two kinds that matter only if they have cost an input its output."""
    skipped: Mapping[str, tuple[TopicRecord, ...]] = frozendict()
    """For each consumer group, the records that it moved past without fetching them, or that have expired unread."""
    expired: frozenset[TopicRecord] = frozenset()
    """The skipped records that retention has deleted."""
    stored_twice: int = 0
    stored_twice_by_retries: int = 0
    """The number of duplicates caused by retries of a producer without idempotence."""
    needs: ControlPlan | None = None
    """Set if a run without faults could decide a fate or change it."""
    control: str = ""
    """What the runs without faults have shown, or why there is none."""

    # --- stages

    def after(self, earlier: Sequence[Findings], fed_ns: float = inf, drained_ns: float = inf) -> Findings:
        """Return the part that is not in the findings of the `earlier` stages, so that each loss is blamed only once.

        It has the inputs up to `fed_ns`, and the writes up to `drained_ns`.
        """
        known = set[Hashable]().union(*(findings._identities for findings in earlier))

        def new(batches: Sequence[SentBatch]) -> tuple[SentBatch, ...]:
            return tuple(b for b in batches if b.first_sent_ns <= drained_ns and _identity(b) not in known)

        def new_fates(comparison: Comparison) -> Iterator[Fate]:
            rule = comparison.expectation
            for fate in comparison.fates:
                repeats = [r for r in fate.trace.repeats if r.t_ns <= drained_ns and (rule, r) not in known]
                if len(repeats) < len(fate.trace.repeats):
                    fate = fate._replace(trace=fate.trace._replace(repeats=tuple(repeats)))
                if fate.trace.t_ns <= fed_ns and _identity_of_fate(rule, fate) not in known:
                    yield fate
                elif repeats:  # an input of an earlier stage was processed again
                    yield fate._replace(kind=Kind.REPEATED)

        # Only the position identifies a skipped record, because it has lost its content if it has expired since.
        skipped = {
            group: unknown
            for group, records in self.skipped.items()
            if (unknown := tuple(record for record in records if (group, record.position) not in known))
        }
        return replace(
            self,
            comparisons=tuple(replace(each, fates=tuple(new_fates(each))) for each in self.comparisons),
            lost=new(self.lost),
            abandoned=new(self.abandoned),
            causes=new(self.causes),
            skipped=skipped,
            # Retention can make a total fall.
            stored_twice=max(0, self.stored_twice - sum(each.stored_twice for each in earlier)),
            stored_twice_by_retries=max(
                0, self.stored_twice_by_retries - sum(each.stored_twice_by_retries for each in earlier)
            ),
        )

    @cached_property
    def _identities(self) -> set[Hashable]:
        identities: set[Hashable] = set(map(_identity, [*self.lost, *self.abandoned, *self.causes]))
        identities.update((group, record.position) for group, records in self.skipped.items() for record in records)
        for comparison in self.comparisons:
            for fate in comparison.fates:
                if fate.kind is not Kind.PENDING or fate.trace.t_ns <= self.due_ns:
                    identities.add(_identity_of_fate(comparison.expectation, fate))
                identities.update((comparison.expectation, repeat) for repeat in fate.trace.repeats)
        return identities

    # --- records

    def having(self, *kinds: Kind) -> list[Fate]:
        return [fate for comparison in self.comparisons for fate in comparison.having(*kinds)]

    @property
    def lost_writes(self) -> list[SentBatch]:
        """The batches that were taken for delivered, and whose loss has done harm."""
        return [*self.lost, *(batch for batch in self._harmful_causes if not batch.acks)]

    @property
    def given_up(self) -> list[SentBatch]:
        """The batches that were never stored, and whose loss has done harm."""
        return [*self.abandoned, *(batch for batch in self._harmful_causes if batch.acks)]

    @property
    def _harmful_causes(self) -> list[SentBatch]:
        harmed = {topic for each in self.comparisons if each.gone for topic in each.route}
        return [batch for batch in self.causes if batch.partition.topic in harmed]

    @cached_property
    def gone(self) -> list[TopicRecord]:
        """The records that are provably missing. A lost output and the input that it belonged to count as one.

        Example: one committed order has no invoice, and three invoices were acknowledged and then lost. One of the
        three is taken to be that order's, so the result is the order and two invoices.
        """
        inputs = {record for records in self.skipped.values() for record in records}
        outputs = _records_of([*self.lost, *self.abandoned])
        for comparison in self.comparisons:
            inputs.update(fate.record for fate in comparison.gone)
            explained = [index for index, record in enumerate(outputs) if record.topic in comparison.route]
            for index in reversed(explained[: len(comparison.gone)]):
                del outputs[index]
        return [*sorted(inputs, key=lambda record: record.position), *outputs]

    @property
    def at_risk(self) -> list[TopicRecord]:
        """The input records whose offsets were committed before their output was acknowledged."""
        return sorted({fate.record for fate in self.having(Kind.AT_RISK)} - set(self.gone))

    @property
    def lost_records(self) -> int:
        return len(self.gone) + len(self.at_risk)

    @property
    def pending(self) -> list[Fate]:
        """The fates of the inputs that have had their time, and have no output yet although they are not lost."""
        return [fate for fate in self.having(Kind.PENDING) if fate.trace.t_ns <= self.due_ns]

    @property
    def waiting(self) -> list[Fate]:
        """The pending fates of inputs that the service has saved in a relay."""
        return [fate for fate in self.pending if fate.trace.hold.waits_in]

    @property
    def unprocessed(self) -> list[TopicRecord]:
        return sorted({fate.record for fate in self.pending})

    @property
    def duplicates(self) -> list[TopicRecord]:
        """The outputs that repeat an earlier output of the same input."""
        return list(dict.fromkeys(repeat.output for fate in self.having(*Kind) for repeat in fate.trace.repeats))

    @property
    def repeats(self) -> int:
        """The number of repeated outputs. Without an input of ours, a retry that any topic has stored twice counts."""
        return len(self.duplicates) if self.service.feed else max(len(self.duplicates), self.stored_twice)

    @property
    def reordered(self) -> list[Reordering]:
        return [pair for comparison in self.comparisons for pair in comparison.reordered]

    @property
    def wrong(self) -> list[WrongOutput]:
        return [wrong for fate in self.having(Kind.WRONG) for wrong in fate.trace.wrong]

    @property
    def may_be_retried(self) -> bool:
        """True if records are missing, and a late retry could still make up for all of them."""
        is_committed = any(fate.committed_ns for fate in self.having(Kind.LOST))
        is_beyond_repair = any((self.lost, self.skipped, self.at_risk, is_committed))
        return bool(self.gone) and not is_beyond_repair

    # --- the verdict

    @property
    def shows_early_commits(self) -> bool:
        is_in_doubt = any(fate.may_be is Kind.AT_RISK for fate in self.having(Kind.UNKNOWN))
        return bool(self.comparisons) and not is_in_doubt and all(each.sight.early_commits for each in self.comparisons)

    @property
    def shows_losses(self) -> bool:
        """False if no loss is known, but some are possible. A wrong total may lack any number of them."""
        may_hide_more = any(fate.may_be is Kind.LOST or fate.trace.wrong for fate in self.having(*Kind))
        return bool(self.gone) or not may_hide_more

    def not_covered(self) -> Iterator[str]:
        """Yield what the comparisons could not have noticed."""
        sights = [comparison.sight for comparison in self.comparisons]
        if not all(sight.tells_outputs_apart for sight in sights):
            yield "which input each output belongs to, as its outputs were only counted"
        yield from (sight.uncompared for sight in sights if sight.uncompared)
        if self.service.reads and not all(sight.early_commits for sight in sights):
            yield "early commits"

    def doubt(self, *, is_checked: bool = False) -> str:
        """Return why the fates allow no pass. `is_checked` means that the user's check has judged the outputs."""
        for fate in self.having(Kind.UNKNOWN):
            if not is_checked or fate.may_be is Kind.AT_RISK:
                return fate.reason
        if relays := [fate.trace.hold.waits_in for fate in self.waiting]:
            return f"{plural(len(relays), 'input is', 'inputs are')} safe in {relays[0]}, but still without an output"
        return ""

    def evidence(self) -> Evidence:
        """Return what the records show of a service that has had its time. The tool adds what its process has done."""
        return Evidence(
            is_triggered=True,
            is_finished=len(self.waiting) == len(self.pending),
            is_compared=not self.doubt(),
            lost=len(self.gone),
            at_risk=len(self.at_risk),
            twice=self.repeats if self.service.once else 0,
            changed=len(self.wrong),
            accepted=self.service.accepted,
        )

    def lines(self) -> list[str]:
        """Return one line for each kind of loss, naming the first few records."""
        lines: list[str] = []
        lines += finding(_records_of(self.lost_writes), "acknowledged and then lost")
        lines += finding(_records_of(self.given_up), "given up by the producer")
        for group, records in self.skipped.items():
            passed = [record for record in records if record not in self.expired]
            lines += finding(passed, f"passed by the group {group} and never fetched")
            expired = [record for record in records if record in self.expired]
            lines += finding(expired, f"deleted before the group {group} had fetched them")
        for comparison in self.comparisons:
            topic = comparison.expectation.outputs
            if not self.service.feed:  # the lost inputs of our own feed have a line of their own, with their contents
                verb = "committed" if any(fate.committed_ns for fate in comparison.gone) else "left out"
                lines += finding(sorted(fate.record for fate in comparison.gone), f"{verb} with no output in {topic}")
            for relay, inputs in _by_relay(comparison.gone).items():
                if relay:
                    lines += finding(inputs, f"saved in {relay}, and committed there with no output")
            for relay, inputs in _by_relay(fate for fate in comparison.at_risk if fate.trace.is_certain).items():
                where = f" in {relay}" if relay else ""
                lines += finding(inputs, f"committed{where} before the copy in {topic} was acknowledged")
            unsure = sorted(fate.record for fate in comparison.at_risk if not fate.trace.is_certain)
            lines += finding(unsure, f"committed while {topic} had too few outputs, of which some were missing or late")
        return lines


def _by_relay(fates: Iterable[Fate]) -> Mapping[str, list[TopicRecord]]:
    """Group inputs by the relay in which they were last committed. That is "" for their own topic."""
    records = defaultdict(list)
    for fate in sorted(fates, key=lambda fate: fate.record.position):
        records[fate.trace.hold.released_in].append(fate.record)
    return records


def _identity(batch: SentBatch) -> Hashable:
    """Return what identifies a batch in every verdict. `Writes.given_up` makes a new object each time."""
    return batch.partition, batch.fields.crc, batch.first_sent_ns


def _identity_of_fate(expectation: Expectation, fate: Fate) -> Hashable:
    """Return what identifies a fate in every verdict. An input is reported again if it fails or comes into doubt."""
    is_in_doubt = fate.kind is Kind.UNKNOWN or (fate.kind is Kind.PENDING and bool(fate.trace.hold.waits_in))
    return expectation, fate.trace.record, fate.kind in _FAILURES, is_in_doubt


def records_were(count: int) -> str:
    return plural(count, "record was", "records were")


def _records_of(batches: Sequence[SentBatch]) -> list[TopicRecord]:
    return [record for batch in batches for record in batch.named_records()]


def finding(records: Sequence[TopicRecord], description: str) -> Iterator[str]:
    """Yield one line that counts the records and names the first few, or nothing if there are none."""
    if records:
        # Records that were never stored have no offset, so several of them can have the same name.
        names = list(dict.fromkeys(map(str, records[:RECORDS_SHOWN])))
        more = ", ..." if len(records) > RECORDS_SHOWN else ""
        yield f"{records_were(len(records))} {description}: {', '.join(names)}{more}"
