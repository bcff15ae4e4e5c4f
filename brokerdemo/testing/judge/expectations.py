"""Checks that a service writes an output for each input record, and commits the input only when that output is safe.

An output is safe when it is acknowledged, or when its transaction is committed. An input that was committed is *gone*
if it has no output, and was *at risk* if its output became safe only later: a crash in between would have lost it.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import zip_longest
from math import inf
from typing import NamedTuple

from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.testing.judge.content import duplicates_in
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.matching import Match, Matcher, Matching, TopicRecord, UnknownFieldError, every_nth
from brokerdemo.testing.judge.reads import Group
from brokerdemo.testing.judge.records import RETRY_NS, Log, SentBatch


class GroupChange(NamedTuple):
    previous: str
    new: str


class WrongExpectationError(ValueError):
    """Raised if an `--expect` cannot be checked or is evidently a mistake, such as a misspelt or swapped topic."""


@dataclass(frozen=True, slots=True)
class Expectation:
    """The requirement that each record of the topic `inputs` has an output record in the topic `outputs`.

    `outputs` may list several topics, separated by commas, of which any one suffices. `id_field` is the JSON field that
    links outputs to inputs, and `group` is the service's consumer group. Both are inferred by default.
    """

    outputs: str
    inputs: str
    id_field: str | None = None
    group: str | None = None
    covers_unread: bool = False
    """True if an input that nobody has read is a failure of the service, and not a mistake in the expectation."""
    new_matcher: Callable[[], Matcher] | None = field(default=None, compare=False)
    """Returns a matcher that takes the place of the one for `id_field`."""

    @property
    def output_topics(self) -> list[str]:
        return self.outputs.split(",")

    def __str__(self) -> str:
        return f"{self.outputs}={self.inputs}"


class Output(NamedTuple):
    """An output record's batch, and when it became safe: when it was acknowledged, or its transaction was committed.

    Both fields keep their defaults if no client under test has sent the record.
    """

    safe_ns: float = 0
    batch: SentBatch | None = None

    @property
    def is_in_open_transaction(self) -> bool:
        return self.safe_ns == inf


class Violation(NamedTuple):
    """An input record whose offset was committed without an output, or before the output was acknowledged.

    `committed_ns` is 0 if the service skipped the record without committing it.
    """

    record: TopicRecord
    committed_ns: int
    output: Output | None
    is_certain: bool = True
    """False if other inputs have the same identifier, so that an earlier output may be missing instead."""


@dataclass(slots=True)
class Comparison:
    """The result of checking one expectation. `group` is None if the service has no consumer group."""

    expectation: Expectation
    method: str
    group: Group | None
    is_one_to_one: bool
    """True unless most of the processed inputs have two or more outputs."""
    rivals: list[str] = field(default_factory=list)
    """The other consumer groups that read the input and might have been the service."""
    regrouped: GroupChange | None = None
    """Set if the service skipped inputs by changing its group at a restart."""
    safe: int = 0
    """The number of inputs whose output was safe when they were committed."""
    gone: list[Violation] = field(default_factory=list)
    at_risk: list[Violation] = field(default_factory=list)
    commits_ns: set[int] = field(default_factory=set)
    """The times of all commits that caused a violation, including violations that were reported earlier."""
    before_start: list[TopicRecord] = field(default_factory=list)
    """Inputs written during the current fault that have no output because the group started at a later offset."""
    unprocessed: list[TopicRecord] = field(default_factory=list)
    """Inputs that have no output yet, and that are not `gone`."""
    duplicates: list[TopicRecord] = field(default_factory=list)
    """Outputs of the clients under test that repeat an earlier one."""

    def __str__(self) -> str:
        text = f"{self.expectation.outputs} was matched to {self.expectation.inputs} {self.method}"
        if self.group is not None and self.rivals:
            text += f"; the service was taken to be the group {self.group.name}, and not {' or '.join(self.rivals)}"
        return text


def compare(
    expectation: Expectation,
    matchers: Mapping[str, Matcher],
    history: ProgramHistory,
    logs: Mapping[TopicPartition, Log],
    until_ns: int,
) -> Comparison:
    """Check that each input committed by `until_ns` had a safe output in time. Raises `WrongExpectationError`."""
    _check_topics(expectation, history, logs)
    inputs = [record for key, log in sorted(logs.items()) if key.topic == expectation.inputs for record in log.records]
    by_topic = {topic: outputs_in(topic, history, logs) for topic in expectation.output_topics}
    outputs = {record: output for written in by_topic.values() for record, output in written.items()}
    try:
        matching, *others = (matchers[topic].match(inputs, list(written)) for topic, written in by_topic.items())
    except UnknownFieldError as error:
        raise WrongExpectationError(f"expect {expectation}: {error}") from None
    for other in others:
        matching.add(other)
    if _is_swapped(matching, outputs, history):
        outputs_first = f"the records of {expectation.outputs} were written before those of {expectation.inputs}"
        raise WrongExpectationError(f"expect {expectation} is the wrong way round: {outputs_first}")
    comparison = compare_commits(expectation, matching, outputs, history, until_ns)
    _count_outputs(comparison, matching, outputs, history)
    return comparison


def _count_outputs(
    comparison: Comparison, matching: Matching, outputs: Mapping[TopicRecord, Output], history: ProgramHistory
) -> None:
    """Add the inputs that have too few outputs for a `read_committed` consumer, and the surplus outputs."""
    gone = {violation.record for violation in comparison.gone}
    cursors = comparison.group.cursors if comparison.group else {}

    def is_due(record: TopicRecord) -> bool:
        """Return False for an input from before the history that the group had already moved past."""
        partition = record.topic_partition
        start = cursors[partition].start if partition in cursors else None
        return start is None or record.offset >= start or history.reads.written_ns(partition, record.offset) > 0

    for inputs, its_outputs in matching.matches:
        visible = [record for record in its_outputs if not outputs[record].is_in_open_transaction]
        visible.sort(key=lambda record: outputs[record].safe_ns)
        # Of the inputs that share an identifier, the first ones are taken to have its outputs.
        without_output = [record for record in inputs if record not in gone][len(visible) :]
        comparison.unprocessed += filter(is_due, without_output)
        repeated = duplicates_in(Match(inputs, visible), 1 if comparison.is_one_to_one else None)
        comparison.duplicates += [record for record in repeated if outputs[record].batch]


def _check_topics(expectation: Expectation, history: ProgramHistory, logs: Mapping[TopicPartition, Log]) -> None:
    """Raise `WrongExpectationError` if a topic does not exist, or if nobody has read the input."""
    existing = {topic for topic, _ in logs}
    # One of the output topics suffices, because a dead letter topic may not exist yet.
    for topics in ([expectation.inputs], expectation.output_topics):
        if existing.isdisjoint(topics):
            raise WrongExpectationError(f"expect {expectation}: there is no topic {topics[0]!r}")
    is_due = expectation.covers_unread and any(log.end for key, log in logs.items() if key.topic == expectation.inputs)
    if expectation.inputs not in history.reads.topics and not is_due:
        read = ", ".join(sorted(history.reads.topics)) or "nothing"
        why = f"nobody read a record of {expectation.inputs} (read: {read})"
        raise WrongExpectationError(f"expect {expectation}: {why}")


def compare_commits(
    expectation: Expectation,
    matching: Matching,
    outputs: Mapping[TopicRecord, Output],
    history: ProgramHistory,
    until_ns: int,
) -> Comparison:
    """Compare matched inputs and outputs with the commits of the service's consumer group."""
    groups = _service_groups(expectation, history, [output.batch for output in outputs.values() if output.batch])
    # None stands for a service that reads its input without a consumer group.
    candidates: list[Group | None] = [*groups] or [None]
    comparisons = [_compare_group(expectation, group, matching, outputs, until_ns) for group in candidates]
    # The service is the group whose commits best follow the outputs. On a tie, prefer the one with more violations,
    # so that a group which commits nothing does not hide a service whose commits are all too early.
    best = max(comparisons, key=lambda comparison: (comparison.safe, len(comparison.gone) + len(comparison.at_risk)))
    best.rivals = [group.name for group in groups if group is not best.group]
    # Both checks need the offsets of the inputs without an output, which mere counting does not show.
    if best.group is not None and not matching.only_counted:
        _add_skipped_by_successor(best, history, matching, outputs)
        missing = matching.missing
        best.before_start = [record for record in missing if _is_new_and_before_start(record, best.group, history)]
    return best


def _is_new_and_before_start(record: TopicRecord, group: Group, history: ProgramHistory) -> bool:
    """Return whether a record was written during the fault, and a group without offsets then began after it.

    Example: the orders 0 and 1 are written, and then a new group with `auto.offset.reset=latest` begins at offset 2.
    Older records are left out, because a service may be meant to ignore what the topic held before.
    """
    cursor = group.cursors.get(record.topic_partition)
    if cursor is None or cursor.start is None:
        return False  # the group has not read this partition
    is_new = history.reads.written_ns(record.topic_partition, record.offset) > history.routine.fault_ns
    return is_new and cursor.had_no_offset and record.offset < cursor.start


def outputs_in(topic: str, history: ProgramHistory, logs: Mapping[TopicPartition, Log]) -> dict[TopicRecord, Output]:
    """Return the records of a topic with the time at which each was safe, which is infinite in an open transaction."""
    outputs: dict[TopicRecord, Output] = {}
    for partition, log in sorted(logs.items()):
        if partition.topic != topic:
            continue
        for stored, is_open in log.data_batches:
            batch = history.writes.origin(partition, stored.header)
            if batch is None:
                output = Output()
            elif batch.committed_ns:
                output = Output(batch.committed_ns, batch)
            elif is_open:
                output = Output(inf, batch)
            elif batch.acked_ns:
                output = Output(batch.acked_ns, batch)
            else:  # without an acknowledgement, the client may have found out in another way that it was stored
                output = Output(batch.first_sent_ns, batch)
            outputs |= dict.fromkeys(stored.records, output)
    return outputs


def _is_swapped(matching: Matching, sent: Mapping[TopicRecord, Output], history: ProgramHistory) -> bool:
    """Return whether nearly all outputs were written before their inputs, so that the topics must be swapped.

    Example: the user writes `--expect orders=invoices`, and a test's consumer does read `invoices`.
    """
    if matching.only_counted:
        return False  # no output is tied to an input, so there are no times to compare

    def written_ns(record: TopicRecord) -> int:
        if batch := sent.get(record, Output()).batch:  # with acks=0 there is no acknowledgement to go by
            return batch.first_sent_ns
        # An input, or an output that no client under test has sent, goes by the time of its acknowledgement.
        return history.reads.written_ns(record.topic_partition, record.offset)

    sample = every_nth([match for match in matching.matches if match.outputs], at_most=200)
    swapped = [match for match in sample if max(map(written_ns, match.outputs)) < min(map(written_ns, match.inputs))]
    # The limit is a margin: a few matches may have the opposite order, as when an identifier agrees by chance.
    return len(swapped) > 0.9 * len(sample)


def _service_groups(expectation: Expectation, history: ProgramHistory, batches: list[SentBatch]) -> list[Group]:
    """Return the consumer groups that may belong to the service that wrote the output `batches`.

    Other groups, such as that of an audit tool, may read the same input. Unless the user has named the group, each
    clue narrows the candidates, the strongest first. A clue that fits no candidate is ignored.
    """
    groups = [group for group in history.reads.groups.values() if group.has_started_in(expectation.inputs)]
    if expectation.group is not None:
        if named := [group for group in groups if group.name == expectation.group]:
            return named
        readers = ", ".join(group.name for group in groups) or "none"
        raise WrongExpectationError(f"no group {expectation.group!r} read {expectation.inputs} (groups: {readers})")
    for clue in (_committed_by_the_writer, _present_during_the_writes, _sharing_a_client_id):
        if fitting := clue(groups, batches):
            groups = fitting
    return groups


def _committed_by_the_writer(groups: list[Group], batches: list[SentBatch]) -> list[Group]:
    """Return the groups whose offsets the producers of the outputs commit in their transactions."""
    producer_ids = {batch.fields.producer_id for batch in batches if batch.producer is not None}
    return [group for group in groups if group.producer_ids & producer_ids]


def _present_during_the_writes(groups: list[Group], batches: list[SentBatch]) -> list[Group]:
    """Return the groups that were active for at least half as many outputs as any other group.

    Example: a test reads the input with a group of its own, after the service has written all of its outputs.
    """
    seen = {group: sum(group.first_ns <= batch.first_sent_ns <= group.last_ns for batch in batches) for group in groups}
    return [group for group in groups if 2 * seen[group] >= max(seen.values())]


def _sharing_a_client_id(groups: list[Group], batches: list[SentBatch]) -> list[Group]:
    """Return the groups whose consumers have the same `client.id` as a producer of the outputs."""
    client_ids = {batch.client_id for batch in batches}
    return [group for group in groups if group.client_ids & client_ids]


def _add_skipped_by_successor(
    comparison: Comparison, history: ProgramHistory, matching: Matching, outputs: Mapping[TopicRecord, Output]
) -> None:
    """Add the inputs that a service skipped because it continued in a new group, as with a random `group.id`.

    Example: the old group has committed the offsets 0 to 2, and the new one begins at 4. Offset 3 has no output.
    """
    groups = history.reads.groups.values()
    pairs = [(old, new) for old in groups for new in groups if comparison.group in (old, new)]
    restarts = [(old, new) for old, new in pairs if old.last_ns < new.first_ns]
    if not restarts:
        return
    already_gone = {violation.record for violation in comparison.gone}
    # With `inf`, outputs of any age count. No retry is awaited, because the old group has ended.
    for record in _left_out(matching, outputs, inf):
        if record in already_gone:
            continue
        for old, new in restarts:
            if _falls_between(record, old, new):
                comparison.gone.append(Violation(record, 0, None))
                comparison.regrouped = GroupChange(old.name, new.name)
                break


def _falls_between(record: TopicRecord, old: Group, new: Group) -> bool:
    """Return whether a record comes after the last commit of the old group, and before the start of the new one."""
    before, after = old.cursors.get(record.topic_partition), new.cursors.get(record.topic_partition)
    if before is None or after is None or after.start is None:
        return False  # one of the groups has not read this partition
    return before.committed <= record.offset < after.start


def _compare_group(
    expectation: Expectation,
    group: Group | None,
    matching: Matching,
    outputs: Mapping[TopicRecord, Output],
    until_ns: int,
) -> Comparison:
    """Check an expectation on the assumption that `group` is the service's."""
    processed = [match for match in matching.matches if match.outputs]
    with_several_outputs = [match for match in processed if len(match.outputs) >= 2 * len(match.inputs)]
    is_one_to_one = 2 * len(with_several_outputs) <= len(processed)
    comparison = Comparison(expectation, matching.method, group, is_one_to_one)
    if group is None or expectation.inputs not in group.committed_topics:
        # Without commits, only a gap in the outputs shows that the service has moved past an input.
        comparison.gone = [Violation(record, 0, None) for record in _left_out(matching, outputs, until_ns)]
        return comparison
    for match in matching.matches:
        _pair_commits_with_outputs(comparison, match, _commits_of(match.inputs, group, until_ns), outputs)
    judged = comparison.safe + len(comparison.gone) + len(comparison.at_risk)
    assert judged <= sum(len(match.inputs) for match in matching.matches), "no input is counted twice"
    comparison.commits_ns = {violation.committed_ns for violation in [*comparison.gone, *comparison.at_risk]}
    return comparison


def _commits_of(inputs: list[TopicRecord], group: Group, until_ns: int) -> list[tuple[int, TopicRecord]]:
    """Return the inputs that a group had committed by `until_ns`, each after the time of its commit, earliest first."""
    commits = []
    for record in inputs:
        cursor = group.cursors.get(record.topic_partition)
        commit = None if cursor is None else cursor.commit_of(record.offset)
        if commit is not None and commit.t_ns <= until_ns:
            commits.append((commit.t_ns, record))
    return sorted(commits)


def _pair_commits_with_outputs(
    comparison: Comparison, match: Match, commits: list[tuple[int, TopicRecord]], outputs: Mapping[TopicRecord, Output]
) -> None:
    """Count each committed input of one identifier as safe, at risk or gone.

    Where inputs share an identifier, such as a customer's key, there must be as many safe outputs as commits at any
    time. So the first commit is paired with the first safe output, the second with the second, and so on.
    """
    assert len(commits) <= len(match.inputs), "only the first commit of an input counts"
    earliest = sorted((outputs[record] for record in match.outputs), key=lambda output: output.safe_ns)[: len(commits)]
    at_risk = []
    for (committed_ns, record), output in zip_longest(commits, earliest):
        if output is None:
            comparison.gone.append(Violation(record, committed_ns, None))
        elif output.safe_ns > committed_ns:
            at_risk.append(Violation(record, committed_ns, output))
        else:
            comparison.safe += 1
    if len(match.outputs) < len(match.inputs):
        # One missing output shifts the pairs and makes all later outputs look late. Report at most as many inputs as
        # may lack an output and are not already `gone`.
        unexplained = len(match.inputs) - max(len(match.outputs), len(commits))
        at_risk = [violation._replace(is_certain=False) for violation in at_risk[:unexplained]]
    comparison.at_risk += at_risk


def _left_out(matching: Matching, outputs: Mapping[TopicRecord, Output], until_ns: float) -> list[TopicRecord]:
    """Return the inputs that have no output although an earlier and a later input of their partition have one.

    Inputs before the first output may precede the service's start, and those after the last may still be in progress.
    Only outputs that are older than `RETRY_NS` count, so that a retry of the missing output has had its time.
    """
    done: defaultdict[int, list[int]] = defaultdict(list)  # by partition: the offsets that have an output
    for inputs, its_outputs in matching.matches:
        # If inputs share an identifier, an output does not show which of them was processed.
        if len(inputs) == 1 and any(outputs[record].safe_ns < until_ns - RETRY_NS for record in its_outputs):
            done[inputs[0].partition].append(inputs[0].offset)
    spans = {partition: range(min(offsets), max(offsets)) for partition, offsets in done.items()}
    return [record for record in matching.missing if record.offset in spans.get(record.partition, ())]
