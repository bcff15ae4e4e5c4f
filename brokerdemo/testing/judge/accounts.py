"""What the outputs of one expectation show about each input, before its commit is considered."""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf

from brokerdemo.testing.judge.content import WrongOutput, changed_fields
from brokerdemo.testing.judge.fates import Kind, Repeat, Ruling, unknown
from brokerdemo.testing.judge.findings import Sight
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.reference import Difference, Reference, Reordering
from brokerdemo.testing.judge.ties import Ties, blamed

AS_WITHOUT_FAULT = Ruling(Kind.OMITTED, "it has no output without a fault either")
MERGED = Ruling(Kind.ANSWERED, "the last value of each key includes it")


@dataclass(frozen=True, slots=True, kw_only=True)
class Account:
    """Each mapping is by input. A finding for which no input is left to stand is under its own record."""

    ties: Ties
    method: str
    sight: Sight
    repeats: Mapping[TopicRecord, Sequence[Repeat]]
    needs: Mapping[TopicRecord, int] = frozendict()
    """The number of outputs that an input needs, if that is not the same for all."""
    excuses: Mapping[TopicRecord, Ruling] = frozendict()
    """Why an input without its outputs needs none, or why that is unknown."""
    missing: Mapping[TopicRecord, TopicRecord] = frozendict()
    """If the outputs are compared as a whole: the missing record of a run without faults that an input stands for."""
    wrong: Mapping[TopicRecord, Sequence[WrongOutput]] = frozendict()
    doubts: Mapping[TopicRecord, Ruling] = frozendict()
    unexpected: Sequence[TopicRecord] = ()
    reordered: Sequence[Reordering] = ()

    def doubting(self, why: str, may_be: Kind = Kind.LOST) -> Account:
        """Return the account in which no output proves anything."""
        if not why:
            return self
        subjects = self.ties.outputs or [TopicRecord(self.ties.expectation.outputs, -1, -1)]
        return replace(self, doubts=dict.fromkeys(subjects, unknown(why, may_be)) | dict(self.doubts))


def by_ties(ties: Ties, excuses: Mapping[TopicRecord, Ruling] = frozendict()) -> Account:
    """Return what the outputs show by themselves."""
    # An output that is older than the history, or in an open transaction, has no time and is no duplicate.
    repeated = {output for output in ties.repeats if 0 < ties.outputs_ns[output] < inf}
    repeats = {
        record: its_repeats
        for record, outputs in (ties.outputs.items() if repeated else ())
        if (its_repeats := [Repeat(each, ties.outputs_ns[each]) for each in outputs if each in repeated])
    }
    sight = Sight(names_inputs=ties.is_exact, tells_outputs_apart=not ties.only_counted, each_write=ties.is_one_to_one)
    account = Account(ties=ties, method=ties.matching.method, sight=sight, repeats=repeats, excuses=excuses)
    why = hidden_by_counting(ties, has_surplus=ties.may_hide_loss)
    in_doubt = (record for match in ties.only_counted for record in match.inputs if why)
    return replace(account, doubts=dict.fromkeys(in_doubt, unknown(why)))


def hidden_by_counting(ties: Ties, *, has_surplus: bool) -> str:
    """Return why outputs that are only counted prove nothing, or an empty string."""
    service = ties.service
    remedy = f"let each output repeat an id of its input, or name its place with {service.written('--id', 'id_of=')}"
    if has_surplus:
        return f"surplus outputs may hide a loss; {remedy}"
    return f"the outputs are only counted, so a lost one may hide a duplicate; {remedy}" if service.once else ""


def wrong_outputs(difference: Difference) -> list[WrongOutput]:
    return [
        WrongOutput(written, clean, tuple(changed_fields(written, clean, difference.compared)), difference.is_result)
        for written, clean in difference.changed
    ]


def wrong_by_input(
    difference: Difference, source_of: Callable[[TopicRecord], TopicRecord | None]
) -> dict[TopicRecord, list[WrongOutput]]:
    """Return the wrong outputs under their inputs. A wrong total is under the input from which on it has differed."""
    wrong = defaultdict(list)
    for each in wrong_outputs(difference):
        wrong[source_of(difference.since.get(each.written, each.written)) or each.written].append(each)
    return wrong


def as_a_whole(ties: Ties, reference: Reference, so_far: Sequence[Difference], omission: Ruling) -> Account:
    """Return the account of outputs that name no input. `so_far` has their differences at the end of each stage.

    `omission` is the fate of an input that has no output of its own, although none is missing.
    """
    final, unanswered = so_far[-1], set(ties.unanswered)
    inputs = sorted(ties.outputs, key=lambda record: (ties.stage_of(record), record in unanswered))
    losers = blamed(inputs, [len(each.missing) for each in so_far], ties.stage_of)
    lost = sorted(final.missing, key=lambda record: record.offset)
    missing = dict(zip([*losers, *lost[len(losers) :]], lost, strict=True))
    others = [record for record in inputs if record not in missing]
    culprits = blamed(others, [len(each.changed) for each in so_far], ties.stage_of)
    wrong, repeats = defaultdict(list), defaultdict(list)
    for index, each in enumerate(wrong_outputs(final)):
        wrong[culprits[index % len(culprits)] if culprits else each.written].append(each)
    for clean, output in zip(final.twice, final.surplus, strict=True):
        repeats[clean].append(Repeat(output, ties.outputs_ns.get(output, inf)))
    sight = Sight(
        names_inputs=False,
        tells_outputs_apart=not final.is_counted,
        duplicates=reference.shows_duplicates,
        # The n-th commit can be paired with the n-th output only if each input has one.
        early_commits=not lost and all(map(ties.is_from_start, unanswered)),
    )
    account = Account(
        ties=ties,
        method=reference.method,
        sight=sight,
        repeats=repeats,
        excuses=dict.fromkeys(unanswered - missing.keys(), omission if reference.shows_duplicates else MERGED),
        missing=missing,
        wrong=wrong,
        unexpected=final.unexpected,
    )
    is_blind = reference.shows_duplicates and not reference.tells_outputs_apart
    return account.doubting(final.doubt or (hidden_by_counting(ties, has_surplus=False) if is_blind else ""))
