"""Compares a run with the runs without faults that have come before it, as those of `explore` do."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import ceil

from brokerdemo.kafka.request_faults import Action
from brokerdemo.testing.judge.accounts import AS_WITHOUT_FAULT, Account, as_a_whole, wrong_by_input
from brokerdemo.testing.judge.content import exact
from brokerdemo.testing.judge.custody import relay_topics
from brokerdemo.testing.judge.expectations import Expectation, Service
from brokerdemo.testing.judge.fates import Kind, Repeat, Ruling
from brokerdemo.testing.judge.findings import Sight
from brokerdemo.testing.judge.matching import Match, Matching, TopicRecord
from brokerdemo.testing.judge.observation import Observation
from brokerdemo.testing.judge.reference import Difference, Records, Reference
from brokerdemo.testing.judge.ties import Ties

_DIVERTED = Ruling(Kind.ANSWERED, "a dead letter has replaced its output")


def by_references(
    observation: Observation, service: Service, references: Sequence[Reference]
) -> tuple[list[Account], bool]:
    """Return the account of each topic, and whether a further run without faults could explain a difference."""
    history = observation.history
    outputs = {topic: observation.committed_in(topic) for topic, _ in sorted(history.writes.partitions)}
    differences = [reference.compare(outputs.get(reference.topic, ())) for reference in references]
    _accept_dead_letters(observation, service, references, differences, outputs)
    accounts = []
    for reference, difference in zip(references, differences, strict=True):
        if observation.odd_input:
            _allow_for_odd_input(observation.odd_input, difference)
        if observation.offered_twice:
            # The average, rounded up: with 18 outputs for 12 inputs, a repeated input may be one that has two.
            _allow_for_repeated_input(
                difference, observation.offered_twice, ceil(reference.size / len(reference.inputs))
            )
        records = outputs.get(reference.topic, [])
        account = _account(observation, service, reference, difference, records)
        is_ordered = service.ordered and reference.shows_order
        accounts.append(replace(account, reordered=reference.reordered(records) if is_ordered else ()))
    return accounts, any(difference.may_depend_on_timing for difference in differences)


def _account(
    observation: Observation, service: Service, reference: Reference, difference: Difference, records: Records
) -> Account:
    reads, inputs = observation.history.reads, reference.inputs
    topic, group = inputs[0].topic if inputs else "", reads.groups.get(service.group)
    has_read = group is not None and group.has_started_in(topic)
    expectation = Expectation(reference.topic, topic, group=service.group if has_read else None)
    inputs_ns = {record: reads.written_ns(record.topic_partition, record.offset) for record in inputs}

    def tied(matches: list[Match]) -> Ties:
        return Ties(service, expectation, Matching(reference.method, matches), inputs_ns, dict.fromkeys(records, 0))

    if not difference.outputs:
        ties = tied([Match(list(inputs), list(records))] if inputs else [])
        account = as_a_whole(ties, reference, [difference], AS_WITHOUT_FAULT)
        is_one_to_one = len(records) == len(inputs) == reference.size
        return replace(account, sight=account.sight._replace(early_commits=is_one_to_one))
    sources = {output: record for record, outputs in difference.outputs.items() for output in outputs}
    repeats = defaultdict(list)
    for record, output in zip(difference.twice, difference.surplus, strict=True):
        repeats[record].append(Repeat(output, 0))
    missing = Counter(difference.missing)
    unanswered = (record for record in inputs if not difference.outputs.get(record) and record not in missing)
    return Account(
        ties=tied([Match([record], difference.outputs.get(record, [])) for record in inputs]),
        method=reference.method,
        sight=Sight(),
        repeats=repeats,
        needs={
            record: (len(outputs) + missing[record] - len(repeats.get(record, ())) or 1)
            for record, outputs in difference.outputs.items()
        },
        excuses={record: _DIVERTED if record in difference.outputs else AS_WITHOUT_FAULT for record in unanswered},
        missing={record: record for record in missing if record not in inputs_ns},  # such as the summary of a batch
        wrong=wrong_by_input(difference, sources.get),
        unexpected=difference.unexpected,
    ).doubting(difference.doubt)


def _accept_dead_letters(
    observation: Observation,
    service: Service,
    references: Sequence[Reference],
    differences: Sequence[Difference],
    outputs: Mapping[str, list[TopicRecord]],
) -> None:
    """Let the surplus records of other topics replace the records that are missing after a failed write.

    Example: `invoices` rejects a record with MESSAGE_TOO_LARGE, and the program writes it to `rejected`. That record is
    then neither missing in the one topic nor unexpected in the other. A record in a relay has yet to be finished.
    """
    # All records of a topic are surplus if the clean runs did not write to it.
    surplus = {**outputs, **{difference.topic: difference.unexpected for difference in differences}}
    batches, relays = observation.history.writes.batches, relay_topics(observation.history) - service.named_topics
    with_failed_write = {batch.partition.topic for batch in batches if batch.lacks_acknowledgement}
    for reference, difference in zip(references, differences, strict=True):
        if reference.topic not in with_failed_write:
            continue
        for topic, records in surplus.items():
            if topic != reference.topic and topic not in relays and records and difference.missing:
                diverted = reference.divert(difference, records)
                surplus[topic] = [record for record in records if record not in diverted]
    for difference in differences:
        difference.unexpected = surplus[difference.topic]


def _allow_for_repeated_input(difference: Difference, repeated: Records, outputs_per_input: int) -> None:
    """Remove the differences that a correct program may have because the feed command delivered some inputs twice.

    The feed command is called again for a record after it has failed, although the program may have processed the first
    attempt. `repeated` are these records. Their outputs may exist twice, and a total may include them twice.
    """
    if difference.outputs:
        # Each output is tied to its input, so exactly those of `repeated` are excused. They are recognised by their
        # content, because the references of a run in progress do not know the offsets of its inputs.
        contents = set(map(exact, repeated))
        kept = [
            pair for pair in zip(difference.twice, difference.surplus, strict=True) if exact(pair[0]) not in contents
        ]
        # Without `is_result`, `changed` is about fields that never vary, which a repeat does not explain.
        if len(kept) < len(difference.twice) and difference.is_result:
            difference.changed = []  # a total includes the second copy
        difference.twice, difference.surplus = [pair[0] for pair in kept], [pair[1] for pair in kept]
        return
    # Nothing shows which outputs belong to `repeated`, so excuse as many as those inputs can have caused.
    excused = len(repeated) * outputs_per_input
    for records in (difference.twice, difference.surplus, difference.unexpected):
        del records[:excused]
    # A different total may include an input twice, or lack one. So it is neither a failure nor a pass.
    if difference.changed:
        difference.changed = []
        difference.doubt = f"the values in {difference.topic} differ, perhaps because an input was offered twice"


def _allow_for_odd_input(action: Action, difference: Difference) -> None:
    """Remove the differences that a correct program may have because of odd input."""
    # The flag may stem from a difference that is removed below, and would then cause needless clean runs.
    difference.may_depend_on_timing = False
    # A correct consumer gets no record for an aborted transaction or for a gap in the offsets.
    if action not in (Action.ABORTED_TRANSACTION, Action.OFFSET_GAP):
        # Any output for it is right, such as `invoice None` for a null value.
        difference.changed, difference.unexpected, difference.twice, difference.surplus = [], [], [], []
    # If outputs are tied to their inputs, a loss still shows as `missing`. Otherwise a changed total may be the only
    # sign of it, and is kept.
    elif difference.outputs:  # it only shifts the later offsets, and an output may contain the offset of its input
        difference.changed = []
