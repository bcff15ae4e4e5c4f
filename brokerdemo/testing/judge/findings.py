"""Finds lost and duplicated records by comparing the clients' requests with the partition logs.

A record is *lost* if it is an input that was committed, or a write that was acknowledged, and it has no record in the
output. Uncommitted input is never lost. A write that its producer gave up on also counts as lost, unless the service
is going to process its input again, or the comparison with the clean runs shows that no record is missing.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from brokerdemo.common.plurals import plural
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.testing.judge.expectations import (
    Comparison,
    Expectation,
    Violation,
    compare,
    compare_commits,
    outputs_in,
)
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.matching import Matcher, Matching, TopicRecord
from brokerdemo.testing.judge.records import Log, SentBatch
from brokerdemo.testing.judge.reference import Difference, Reference
from brokerdemo.testing.judge.waits import Activity

RECORDS_SHOWN = 3
RECORDS_IN_JSON = 10


@dataclass(slots=True)
class Findings:
    """The lost and duplicated records since the last report. `gone` and `at_risk` count each record only once."""

    activity: Activity = field(default_factory=Activity)
    lost: list[SentBatch] = field(default_factory=list)
    """Batches that the producer took for delivered, and that are missing from the log."""
    given_up: list[SentBatch] = field(default_factory=list)
    """Batches that no broker has stored, and that the producer no longer retries."""
    redone: list[SentBatch] = field(default_factory=list)
    """Batches that the producer abandoned harmlessly, because the service processes their inputs again."""
    skipped: dict[str, list[TopicRecord]] = field(default_factory=dict)
    """For each consumer group, the records that it moved past without fetching them, or that have expired unread."""
    expired: set[TopicRecord] = field(default_factory=set)
    """The skipped records that retention has deleted."""
    comparisons: list[Comparison] = field(default_factory=list)
    outputs: dict[str, list[TopicRecord]] = field(default_factory=dict)
    """The committed records of each topic that the program wrote to. Set only in a comparison with clean runs."""
    differences: list[Difference] = field(default_factory=list)
    is_complete: bool = False
    """True if the program has shown that it is done, for example by committing all of its input.

    Only then does a record of the clean runs that is missing in this run count as lost.
    """
    stored_twice: int = 0
    stored_twice_by_retries: int = 0
    """The number of duplicates caused by retries of a producer without idempotence."""

    @property
    def gone(self) -> list[TopicRecord]:
        """The records that are provably missing. A lost output and the input that it belonged to count as one.

        Example: one committed order has no invoice, and three invoices were acknowledged and then lost. One of the
        three is taken to be that order's, so the result is the order and two invoices.
        """
        inputs = {record for records in self.skipped.values() for record in records}
        named_by_input: Counter[str] = Counter()  # for each output topic, how many missing records are in `inputs`
        for comparison in self.comparisons:
            inputs.update(violation.record for violation in comparison.gone)
            # Of several output topics, the first is taken to lack the output. The others may be dead-letter topics.
            named_by_input[comparison.expectation.output_topics[0]] += len(comparison.gone)
        if self.is_complete:
            for difference in self.differences:
                inputs.update(difference.missing)
                named_by_input[difference.topic] = len(difference.missing)  # they include the committed ones
        # In a comparison with clean runs, those or the check show whether an abandoned record was needed.
        failed = self.lost if self.outputs else [*self.lost, *self.given_up]
        outputs = []
        for record in _records_of(failed):
            if named_by_input[record.topic] > 0:
                named_by_input[record.topic] -= 1
            else:
                outputs.append(record)
        return [*sorted(inputs, key=lambda record: record.position), *outputs]

    @property
    def at_risk(self) -> list[TopicRecord]:
        """The input records whose offsets were committed before their output was acknowledged."""
        early = {violation.record for comparison in self.comparisons for violation in comparison.at_risk}
        return sorted(early - set(self.gone))

    @property
    def lost_records(self) -> int:
        return len(self.gone) + len(self.at_risk)

    @property
    def unprocessed(self) -> list[TopicRecord]:
        """The inputs that have no output yet, and are not lost."""
        return sorted({record for comparison in self.comparisons for record in comparison.unprocessed})

    @property
    def duplicates(self) -> list[TopicRecord]:
        """The outputs that repeat an earlier output of the same input."""
        return sorted({record for comparison in self.comparisons for record in comparison.duplicates})

    @property
    def may_be_retried(self) -> bool:
        """True if records are missing, and a late retry could still make up for all of them."""
        is_committed = any(violation.committed_ns for comparison in self.comparisons for violation in comparison.gone)
        is_beyond_repair = any((self.lost, self.skipped, self.at_risk, is_committed))
        return bool(self.gone) and not is_beyond_repair

    def limit_losses_to(self, missing: Collection[TopicRecord], counted: Collection[str]) -> None:
        """Keep the losses that can explain the `missing` inputs of a count, and lost writes to topics not `counted`."""
        if not missing:
            self.lost = [batch for batch in self.lost if batch.partition.topic not in counted]
            self.given_up, self.skipped = [], {}
        for comparison in self.comparisons:
            comparison.gone = [violation for violation in comparison.gone if violation.record in missing]

    def lines(self) -> list[str]:
        """Return one line for each kind of loss, naming the first few records."""
        lines: list[str] = []
        lines += finding(_records_of(self.lost), "acknowledged and then lost")
        lines += finding(_records_of(self.given_up), "given up by the producer")
        for group, records in self.skipped.items():
            passed = [record for record in records if record not in self.expired]
            lines += finding(passed, f"passed by the group {group} and never fetched")
            expired = [record for record in records if record in self.expired]
            lines += finding(expired, f"deleted before the group {group} had fetched them")
        for comparison in self.comparisons:
            topic = comparison.expectation.outputs
            # `committed_ns` is 0 for an input that the service has skipped without committing it.
            verb = "committed" if any(violation.committed_ns for violation in comparison.gone) else "left out"
            gone = sorted(violation.record for violation in comparison.gone)
            lines += finding(gone, f"{verb} with no output in {topic}")
            early = sorted(violation.record for violation in comparison.at_risk if violation.is_certain)
            lines += finding(early, f"committed before the copy in {topic} was acknowledged")
            unsure = sorted(violation.record for violation in comparison.at_risk if not violation.is_certain)
            lines += finding(unsure, f"committed while {topic} had too few outputs, of which some were missing or late")
        return lines

    def as_json(self) -> dict[str, Any]:
        """Return the JSON fields that `certify --json` and `watch end --json` have in common."""
        wait = self.activity.longest_wait
        return {
            "written": self.activity.acked,
            "read": self.activity.read,
            "gone": len(self.gone),
            "at_risk": len(self.at_risk),
            "gone_records": [record.as_json() for record in self.gone[:RECORDS_IN_JSON]],
            "at_risk_records": [record.as_json() for record in self.at_risk[:RECORDS_IN_JSON]],
            "matched": [str(comparison) for comparison in self.comparisons],
            "stored_twice": self.stored_twice,
            "duplicates": len(self.duplicates) if self.comparisons else None,
            "read_twice": self.activity.read_twice,
            "longest_wait_ms": 0.0 if wait is None else wait.ms,
            "still_waits": wait is not None and not wait.is_over,
        }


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


class Judge:
    """Checks the requests of clients against the partition logs, and remembers which losses it has reported.

    With `references`, the outputs are collected and compared with those of the clean runs. `group` is then the
    consumer group of the service, if the user has named it.
    """

    def __init__(
        self,
        history: ProgramHistory,
        expectations: Sequence[Expectation] = (),
        references: Sequence[Reference] | None = None,
        group: str = "",
    ) -> None:
        self.history = history
        self.expectations = expectations
        self.references = references
        self._group = group
        self._matchers: dict[Expectation, dict[str, Matcher]] = {}
        """The matcher of each output topic. It is kept between verdicts, because finding an identifier is slow."""
        self._reported: set[object] = set()
        """The identities of the batches, skipped records and violations that `mark_reported` was given."""
        self._stored_twice = self._stored_twice_by_retries = 0
        """The numbers of duplicates that have been reported."""

    @property
    def topics(self) -> set[str]:
        """The topics whose logs `findings` needs."""
        expected = {topic for rule in self.expectations for topic in (rule.inputs, *rule.output_topics)}
        written = {topic for topic, _ in self.history.writes.partitions}
        return expected | written | {key.topic for group in self.history.reads.groups.values() for key in group.cursors}

    def findings(
        self, logs: Mapping[TopicPartition, Log], until_ns: int, pending: Sequence[SentBatch] = ()
    ) -> Findings:
        """Return the losses up to `until_ns`, except those passed to `mark_reported`.

        `logs` must have been read after `until_ns`. The batches in `pending` may still be retried, so they do not count
        as given up. Raises `WrongExpectationError`.
        """
        findings = Findings(self.history.waits.activity)
        # Before the program has read or written, every expectation would look like a mistake.
        if self.history.reads.topics or self.history.writes.batches:
            for expectation in self.expectations:
                findings.comparisons.append(self._new_violations(expectation, logs, until_ns))
        if self.references is not None:
            self._compare_with_clean_runs(self.references, logs, until_ns, findings)
        # The comparisons come first, because they decide whether a failed write matters.
        self._add_lost_batches(findings, logs, until_ns)
        self._add_abandoned_batches(findings, logs, until_ns, pending)
        self._add_skipped_records(findings, logs)
        self._add_duplicates(findings, logs)
        return findings

    def _new_violations(
        self, expectation: Expectation, logs: Mapping[TopicPartition, Log], until_ns: int
    ) -> Comparison:
        """Check an expectation, and keep only the violations that have not been reported."""
        comparison = self._compare(expectation, logs, until_ns)

        def unreported(violations: list[Violation]) -> list[Violation]:
            return [violation for violation in violations if (expectation, violation.record) not in self._reported]

        # The deletion of an output topic has removed the outputs of the inputs that were committed before.
        # Without a deletion, -1 also keeps the inputs that were skipped without a commit, whose `committed_ns` is 0.
        deleted_ns = max(self.history.deleted_ns.get(topic, -1) for topic in expectation.output_topics)
        gone = [violation for violation in comparison.gone if violation.committed_ns > deleted_ns]
        duplicates = [record for record in comparison.duplicates if (expectation, record) not in self._reported]
        return replace(comparison, gone=unreported(gone), at_risk=unreported(comparison.at_risk), duplicates=duplicates)

    def _add_lost_batches(self, findings: Findings, logs: Mapping[TopicPartition, Log], until_ns: int) -> None:
        """Add the batches that the producer took for delivered, and that the logs lack."""
        for batch in self.history.writes.lost(logs, until_ns):
            if _identity(batch) in self._reported:
                continue
            # A batch with acks=0 was never acknowledged, so the clean runs decide whether its records are needed.
            is_left_to_clean_runs = batch.acks == 0 and self.references is not None
            if is_left_to_clean_runs and not _lacks_records(batch.partition.topic, findings):
                continue
            findings.lost.append(batch)

    def _add_abandoned_batches(
        self, findings: Findings, logs: Mapping[TopicPartition, Log], until_ns: int, pending: Sequence[SentBatch]
    ) -> None:
        """Add each batch that the producer gave up, as a loss or as harmless."""
        for batch in self.history.writes.given_up(logs, pending):
            if batch.first_sent_ns > until_ns or _identity(batch) in self._reported:
                continue
            if self._is_loss(batch, findings):
                findings.given_up.append(batch)
            else:
                findings.redone.append(batch)

    def _add_skipped_records(self, findings: Findings, logs: Mapping[TopicPartition, Log]) -> None:
        """Add the records that a group has moved past unread, whether they are still in the log or have expired."""
        reads = self.history.reads
        for group in reads.groups.values():
            skipped = []
            # `logs` lacks a partition that has no leader, or whose topic was deleted.
            for partition in sorted(group.cursors.keys() & logs.keys()):
                log = logs[partition]
                for begin, end in reads.skipped(group, partition, log.start):
                    expired = self._expired_records(partition, range(begin, min(end, log.start)))
                    findings.expired.update(expired)
                    skipped += [*expired, *log.between(begin, end)]
            # Only the position identifies a record, because it has lost its content if it has expired since its report.
            if new := [record for record in skipped if (group.name, record.position) not in self._reported]:
                findings.skipped[group.name] = new

    def _add_duplicates(self, findings: Findings, logs: Mapping[TopicPartition, Log]) -> None:
        """Count the duplicates beyond those that have been reported. Retention can make the total fall."""
        total = by_retries = 0
        for partition, log in logs.items():
            for batch, duplicates in self.history.writes.stored_twice(partition, log):
                total += duplicates
                if batch.producer is None:
                    by_retries += duplicates
        assert by_retries <= total
        findings.stored_twice = max(0, total - self._stored_twice)
        findings.stored_twice_by_retries = max(0, by_retries - self._stored_twice_by_retries)

    def _expired_records(self, partition: TopicPartition, offsets: range) -> list[TopicRecord]:
        """Return the records that had these offsets before retention deleted them.

        Example: a service is down while retention deletes the offsets 3 to 7. It gets OFFSET_OUT_OF_RANGE, resets its
        position and commits 10.
        """
        if not offsets:
            return []
        batches = [batch for batch in self.history.writes.batches if batch.partition == partition]
        if any(batch.fields.transactional for batch in batches):
            # Some of the offsets were markers or aborted records, so only the delivered batches count.
            delivered = (record for batch in batches if batch.is_delivered for record in batch.named_records())
            return [record for record in delivered if record.offset in offsets]
        if len(offsets) == 1 and not self.history.reads.written_ns(partition, offsets[0]):
            # A single offset from before the history may have been a marker too. Example: a group commits 5 after
            # the last record of a transaction, and never moves past its marker at offset 5.
            return []
        return [TopicRecord(*partition, offset) for offset in offsets]

    def _compare(self, expectation: Expectation, logs: Mapping[TopicPartition, Log], until_ns: int) -> Comparison:
        """Check an expectation. If outputs are missing, first make sure that the identifier is the right one.

        Example: the invoices' running number equals the order id until the service restarts, and was chosen by then.
        """
        new_matcher = expectation.new_matcher or partial(Matcher, expectation.id_field)
        matchers = self._matchers.setdefault(expectation, defaultdict(new_matcher))
        comparison = compare(expectation, matchers, self.history, logs, until_ns)
        if not comparison.gone:
            return comparison
        may_change = False
        for matcher in matchers.values():
            if matcher.reconsider():
                may_change = True
        return compare(expectation, matchers, self.history, logs, until_ns) if may_change else comparison

    def _compare_with_clean_runs(
        self, references: Sequence[Reference], logs: Mapping[TopicPartition, Log], until_ns: int, findings: Findings
    ) -> None:
        """Add the outputs, their differences from the clean runs, and the commits that came too early for them."""
        history = self.history
        outputs = {topic: outputs_in(topic, history, logs) for topic, _ in sorted(history.writes.partitions)}
        for topic, written in outputs.items():
            findings.outputs[topic] = [
                record for record, output in written.items() if not output.is_in_open_transaction
            ]
        for reference in references:
            findings.differences.append(reference.compare(findings.outputs.get(reference.topic, ())))
        self._accept_dead_letters(references, findings)
        for reference, difference in zip(references, findings.differences, strict=True):
            # The clean runs show which inputs need an output, which is all that `--expect` would say.
            # A match has no inputs left if a dead letter has replaced its output. There are no matches at all if the
            # outputs cannot be tied to single inputs.
            matches = [match for match in difference.matches if match.inputs]
            if not matches:
                continue
            input_topic = matches[0].inputs[0].topic
            # There are no commits to check if the program commits nothing, or gets its input from outside Kafka.
            if input_topic in history.reads.committed_topics:
                group = history.reads.groups.get(self._group)
                has_read = group is not None and group.has_started_in(input_topic)
                expectation = Expectation(reference.topic, input_topic, group=self._group if has_read else None)
                matching = Matching(reference.method, matches)
                written = outputs.get(reference.topic, {})  # this run may have written nothing to the topic
                findings.comparisons.append(compare_commits(expectation, matching, written, history, until_ns))

    def _accept_dead_letters(self, references: Sequence[Reference], findings: Findings) -> None:
        """Let the surplus records of other topics replace the records that are missing after a failed write.

        Example: `invoices` rejects a record with MESSAGE_TOO_LARGE, and the program writes it to `rejected`. That
        record is then neither missing in the one topic nor unexpected in the other.
        """
        assert [reference.topic for reference in references] == [each.topic for each in findings.differences]
        # All records of a topic are surplus if the clean runs did not write to it.
        surplus = findings.outputs | {difference.topic: difference.unexpected for difference in findings.differences}
        batches = self.history.writes.batches
        with_failed_write = {batch.partition.topic for batch in batches if batch.lacks_acknowledgement}
        for reference, difference in zip(references, findings.differences, strict=True):
            if reference.topic not in with_failed_write:
                continue
            for topic, records in surplus.items():
                if topic != reference.topic and records and difference.missing:
                    diverted = reference.divert(difference, records)
                    surplus[topic] = [record for record in records if record not in diverted]
        for difference in findings.differences:
            difference.unexpected = surplus[difference.topic]

    def _is_loss(self, failed: SentBatch, findings: Findings) -> bool:
        """Return whether an abandoned write is a loss. It is not if the service processes its input again.

        The strongest evidence that is available decides.
        """
        reads, topic = self.history.reads, failed.partition.topic
        if self.references is not None:
            return _lacks_records(topic, findings)
        # A transaction that holds the service's offsets takes them with it when it aborts.
        is_aborted = failed.fields.transactional and not failed.committed_ns
        if is_aborted and any(failed.fields.producer_id in group.producer_ids for group in reads.groups.values()):
            return False
        # An expectation notices a missing output, unless an input has several, of which any one satisfies it.
        # It also needs a group: without commits, it notices only a gap between two outputs.
        for comparison in findings.comparisons:
            notices_each_loss = comparison.group is not None and comparison.is_one_to_one
            if notices_each_loss and topic in comparison.expectation.output_topics:
                return bool(comparison.gone)
        return not reads.is_redone(topic, failed.last_sent_ns)

    def mark_reported(self, findings: Findings) -> None:
        """Leave these findings out of later verdicts, so that each loss is blamed on one fault."""
        self._reported.update(map(_identity, [*findings.lost, *findings.given_up, *findings.redone]))
        for group, records in findings.skipped.items():
            # An expired record has lost its content.
            self._reported.update((group, record.position) for record in records)
        for comparison in findings.comparisons:
            violated = [violation.record for violation in [*comparison.gone, *comparison.at_risk]]
            self._reported.update((comparison.expectation, record) for record in [*violated, *comparison.duplicates])
        self._stored_twice += findings.stored_twice
        self._stored_twice_by_retries += findings.stored_twice_by_retries


def _lacks_records(topic: str, findings: Findings) -> bool:
    """Return whether a topic lacks records that the clean runs wrote."""
    return any(difference.topic == topic and difference.missing for difference in findings.differences)


def _identity(batch: SentBatch) -> object:
    """Return what identifies a batch in every verdict. `Writes.given_up` makes a new object each time."""
    return batch.partition, batch.fields.crc, batch.first_sent_ns
