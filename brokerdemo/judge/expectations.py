"""Checks that a service writes an output for each input record, and commits the input only when that output is safe.

An output is safe when it is acknowledged, or when its transaction is committed. An input that was committed is *gone*
if it has no output, and was *at risk* if its output became safe only later: a crash in between would have lost it.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import zip_longest
from math import inf
from typing import NamedTuple

from brokerdemo.judge.history import ProgramHistory
from brokerdemo.judge.matching import Matcher, Matching, TopicRecord, UnknownFieldError
from brokerdemo.judge.reads import Group
from brokerdemo.judge.records import RETRY_NS, Log, SentBatch
from brokerdemo.topic_partition import PartitionKey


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
    rivals: list[str] = field(default_factory=list)
    """The other consumer groups that read the input and might have been the service."""
    regrouped: tuple[str, str] | None = None
    """The service's previous and new group, if it skipped inputs by changing its group at a restart."""
    safe: int = 0
    gone: list[Violation] = field(default_factory=list)
    at_risk: list[Violation] = field(default_factory=list)
    commits_ns: set[int] = field(default_factory=set)
    """The times of all commits that caused a violation, including violations that were reported earlier."""
    before_start: list[TopicRecord] = field(default_factory=list)
    """Inputs written during the current fault that have no output because the group started at a later offset."""

    def __str__(self) -> str:
        text = f"{self.expectation.outputs} was matched to {self.expectation.inputs} {self.method}"
        if self.group is not None and self.rivals:
            text += f"; the service was taken to be the group {self.group.name}, and not {' or '.join(self.rivals)}"
        return text


def compare(
    expectation: Expectation,
    matchers: Mapping[str, Matcher],
    history: ProgramHistory,
    logs: Mapping[PartitionKey, Log],
    until_ns: int,
) -> Comparison:
    """Check that each input committed by `until_ns` had a safe output in time. Raises `WrongExpectationError`."""
    for topics in ([expectation.inputs], expectation.output_topics):  # a dead letter topic may not exist yet
        if all(name not in topics for name, _ in logs):
            raise WrongExpectationError(f"expect {expectation}: there is no topic {topics[0]!r}")
    if expectation.inputs not in history.reads.topics:
        read = ", ".join(sorted(history.reads.topics)) or "nothing"
        why = f"nobody read a record of {expectation.inputs} (read: {read})"
        raise WrongExpectationError(f"expect {expectation}: {why}")
    inputs = [one for key, log in sorted(logs.items()) if key[0] == expectation.inputs for one in log.records]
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
    return compare_commits(expectation, matching, outputs, history, until_ns)


def compare_commits(
    expectation: Expectation,
    matching: Matching,
    outputs: Mapping[TopicRecord, Output],
    history: ProgramHistory,
    until_ns: int,
) -> Comparison:
    """Compare matched inputs and outputs with the commits of the service's consumer group."""
    groups = _service_groups(expectation, history, [one.batch for one in outputs.values() if one.batch])
    candidates: list[Group | None] = [*groups] or [None]
    comparisons = [_compare_group(expectation, group, matching, outputs, until_ns) for group in candidates]
    # The service is the group whose commits best follow the outputs. On a tie, prefer the one with violations.
    best = max(comparisons, key=lambda one: (one.safe, len(one.gone) + len(one.at_risk)))
    best.rivals = [group.name for group in groups if group is not best.group]
    if best.group is not None and not matching.only_counted:
        _add_skipped_by_successor(best, history, matching, outputs)
        for record in matching.missing:
            cursor = best.group.cursors.get(record[:2])
            is_new = history.reads.written_ns(record[:2], record.offset) > history.fault_ns
            if is_new and cursor and cursor.had_no_offset and record.offset < (cursor.start or 0):
                best.before_start.append(record)
    return best


def outputs_in(topic: str, history: ProgramHistory, logs: Mapping[PartitionKey, Log]) -> dict[TopicRecord, Output]:
    """Return the records of a topic with the time at which each was safe, which is infinite in an open transaction."""
    outputs: dict[TopicRecord, Output] = {}
    for partition, log in sorted(logs.items()):
        if partition[0] != topic:
            continue
        for stored, is_open in log.data_batches:
            output = Output()
            if (batch := history.writes.origin(partition, stored.header)) is not None:
                # Without an acknowledgement, the client may have found out in another way that the batch was stored.
                output = Output(batch.committed_ns or (inf if is_open else batch.acked_ns or batch.sent_ns[0]), batch)
            outputs |= dict.fromkeys(stored.records, output)
    return outputs


def _is_swapped(matching: Matching, sent: Mapping[TopicRecord, Output], history: ProgramHistory) -> bool:
    """Return whether nearly all outputs were written before their inputs, so that the topics must be swapped."""

    def written_ns(record: TopicRecord) -> int:
        if batch := sent.get(record, Output()).batch:  # with acks=0 there is no acknowledgement to go by
            return batch.sent_ns[0]
        return history.reads.written_ns(record[:2], record.offset)

    pairs = [(inputs, outputs) for inputs, outputs in matching.matches if outputs and not matching.only_counted]
    pairs = pairs[:: 1 + len(pairs) // 200]
    earlier = sum(max(map(written_ns, outputs)) < min(map(written_ns, inputs)) for inputs, outputs in pairs)
    return earlier > 0.9 * len(pairs)


def _service_groups(expectation: Expectation, history: ProgramHistory, batches: list[SentBatch]) -> list[Group]:
    """Return the consumer groups that may belong to the service that wrote the output `batches`.

    Other groups, such as that of an audit tool, may read the same input. Unless the user has named the group, prefer
    the groups whose offsets the outputs' producers commit in transactions, then those that were active while the
    outputs were written, and then those with the same client id as the outputs.
    """
    groups = [
        group
        for group in history.reads.groups.values()
        if any(topic == expectation.inputs and cursor.start is not None for (topic, _), cursor in group.cursors.items())
    ]
    if expectation.group is not None:
        if named := [group for group in groups if group.name == expectation.group]:
            return named
        readers = ", ".join(group.name for group in groups) or "none"
        raise WrongExpectationError(f"no group {expectation.group!r} read {expectation.inputs} (groups: {readers})")
    producers = {batch.producer[0] for batch in batches if batch.producer}
    client_ids = {batch.client_id for batch in batches}
    groups = [group for group in groups if group.producer_ids & producers] or groups
    present = [sum(group.first_ns <= batch.sent_ns[0] <= group.last_ns for batch in batches) for group in groups]
    groups = [group for group, count in zip(groups, present, strict=True) if 2 * count >= max(present)]
    return [group for group in groups if group.client_ids & client_ids] or groups


def _add_skipped_by_successor(
    comparison: Comparison, history: ProgramHistory, matching: Matching, outputs: Mapping[TopicRecord, Output]
) -> None:
    """Add the inputs that a service skipped because it continued in a new group, as with a random `group.id`."""
    groups = history.reads.groups.values()
    pairs = [(old, new) for old in groups for new in groups if comparison.group in (old, new)]
    restarts = [(old, new) for old, new in pairs if old.last_ns < new.first_ns]
    if not restarts:
        return
    committed = {one.record for one in comparison.gone}
    for record in _left_out(matching, outputs, inf):
        if record in committed:
            continue
        for old, new in restarts:
            before, after = old.cursors.get(record[:2]), new.cursors.get(record[:2])
            if before and after and before.committed <= record.offset < (after.start or 0):
                comparison.gone.append(Violation(record, 0, None))
                comparison.regrouped = old.name, new.name
                break


def _compare_group(
    expectation: Expectation,
    group: Group | None,
    matching: Matching,
    outputs: Mapping[TopicRecord, Output],
    until_ns: int,
) -> Comparison:
    processed = [one for one in matching.matches if one.outputs]
    is_one_to_one = 2 * sum(len(one.outputs) >= 2 * len(one.inputs) for one in processed) <= len(processed)
    comparison = Comparison(expectation, matching.method, group, is_one_to_one)
    if group is None or expectation.inputs not in group.committed_topics:
        comparison.gone = [Violation(record, 0, None) for record in _left_out(matching, outputs, until_ns)]
        return comparison
    for inputs, its_outputs in matching.matches:
        committed = []
        for record in inputs:
            cursor = group.cursors.get(record[:2])
            if cursor and (commit := cursor.commit_of(record.offset)) and commit.t_ns <= until_ns:
                committed.append((commit.t_ns, record))
        # Where inputs share an identifier, there must be as many safe outputs as commits at any time.
        safe = sorted((outputs[one] for one in its_outputs), key=lambda output: output.safe_ns)[: len(committed)]
        at_risk = []
        for (committed_ns, record), output in zip_longest(sorted(committed), safe):
            if output is None:
                comparison.gone.append(Violation(record, committed_ns, None))
            elif output.safe_ns > committed_ns:
                at_risk.append(Violation(record, committed_ns, output))
            else:
                comparison.safe += 1
        if at_risk and len(its_outputs) < len(inputs):
            # Commits and outputs are paired by order, so one missing output shifts the pairs and makes all later
            # outputs look late. Report at most as many inputs as may lack an output and are not already `gone`.
            unexplained = len(inputs) - max(len(its_outputs), len(committed))
            at_risk = [one._replace(is_certain=False) for one in at_risk[:unexplained]]
        comparison.at_risk += at_risk
    comparison.commits_ns = {one.committed_ns for one in [*comparison.gone, *comparison.at_risk]}
    return comparison


def _left_out(matching: Matching, outputs: Mapping[TopicRecord, Output], until_ns: float) -> list[TopicRecord]:
    """Return the inputs that have no output although an earlier and a later input of their partition have one.

    Only outputs that are older than `RETRY_NS` count, so that a retry of the missing output has had its time.
    """
    done: dict[int, tuple[int, int]] = {}  # the first and the last offset in each partition
    for inputs, its_outputs in matching.matches:
        if len(inputs) == 1 and any(outputs[one].safe_ns < until_ns - RETRY_NS for one in its_outputs):
            first, last = done.get(inputs[0].partition, (inputs[0].offset, 0))
            done[inputs[0].partition] = min(first, inputs[0].offset), max(last, inputs[0].offset)
    return [one for one in matching.missing if one.offset in range(*done.get(one.partition, (0, 0)))]
