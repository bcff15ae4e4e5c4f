"""Corrects the early commits that the requests show, with what only a whole certification knows."""

from collections.abc import Collection, Container

from brokerdemo.testing.judge.expectations import Violation
from brokerdemo.testing.judge.findings import Findings
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.matching import TopicRecord


def drop_relayed(findings: Findings, history: ProgramHistory, relay_topics: Collection[str]) -> None:
    """Drop each early commit before which the service may have saved the input in one of the `relay_topics`.

    Example: Kafka Streams commits an order when it is in a repartition topic, and writes its invoice from there. The
    records of such topics have any form, so one acknowledged write between the input and its commit has to suffice.
    """
    saved_ns = [batch.acked_ns for batch in history.writes.batches if batch.partition.topic in relay_topics]

    def is_saved(violation: Violation) -> bool:
        written_ns = history.reads.written_ns(violation.record.topic_partition, violation.record.offset)
        return any(written_ns < t_ns <= violation.committed_ns for t_ns in saved_ns)

    for comparison in findings.comparisons:
        comparison.at_risk = [violation for violation in comparison.at_risk if not is_saved(violation)]


def add_late_outputs(findings: Findings, answered: Container[TopicRecord]) -> None:
    """Count an input as at risk if it was committed without an output, and has been `answered` after its fault."""
    for comparison in findings.comparisons:
        late = [violation for violation in comparison.gone if violation.committed_ns and violation.record in answered]
        comparison.at_risk += late
        comparison.gone = [violation for violation in comparison.gone if violation not in late]
