"""Known bugs of client libraries that make a correct program fail. Each is recognised by a pattern of requests."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from brokerdemo.explore.trace import Trace
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.request_faults import Point


@dataclass(frozen=True, slots=True)
class KnownBug:
    """A bug of a client library. `library` is a substring of the client's software name or of its default client id."""

    library: str
    symptom: str
    """How the bug shows in a verdict: `lost`, `stuck` or `crashed`."""
    text: str
    is_shown_by: Callable[[Point, Trace], bool]
    message: str = ""
    """Text that must appear in the program's output for this bug to match."""


def _offsets_are_never_fetched_again(point: Point, trace: Trace) -> bool:
    moved = point.error in ("NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE")
    return point.request == "OffsetFetch" and moved and not trace.after_strike("OffsetFetch")


def _sequence_is_reused_after_abort(point: Point, trace: Trace) -> bool:
    checksums: dict[tuple[object, ...], int] = {}
    for line in trace.requests("Produce"):
        for batch in line["batches"]:
            place = tuple(batch[field] for field in ("topic", "partition", "producer_id", "producer_epoch", "sequence"))
            if batch["producer_id"] >= 0 and checksums.setdefault(place, batch["crc"]) != batch["crc"]:
                return any(not end["commits"] and end["t_ns"] < line["t_ns"] for end in trace.requests("EndTxn"))
    return False


def _commit_follows_rejection(point: Point, trace: Trace) -> bool:
    ends = trace.after_strike("EndTxn")
    is_rejected = point.request == "Produce" and bool(point.error) and not ErrorCode[point.error].retriable
    return is_rejected and bool(ends) and ends[0]["commits"]


def _broker_dies_in_transaction(point: Point, trace: Trace) -> bool:
    return point.kills_broker and bool(trace.values("transactional_id"))


def _transaction_stays_open(point: Point, trace: Trace) -> bool:
    last = [line for line in trace.lines if line["api"] in ("AddPartitionsToTxn", "AddOffsetsToTxn", "EndTxn")][-1:]
    is_ended = any(line["api"] == "EndTxn" and "asked_ns" in line and not line.get("error") for line in last)
    return _broker_dies_in_transaction(point, trace) and not is_ended


KNOWN_BUGS: Final = (
    KnownBug(
        "rdkafka", "stuck",
        "librdkafka reads nothing more after NOT_COORDINATOR at OffsetFetch (its issue 5586; seen in 2.16)",
        _offsets_are_never_fetched_again,
    ),
    KnownBug(
        "rdkafka", "lost",
        "librdkafka reuses a sequence number after it aborts a transaction whose stored batch awaits a retry, so the "
        "broker drops the next batch as a duplicate (seen in 2.16, also on Apache Kafka 4.3)",
        _sequence_is_reused_after_abort,
    ),
    KnownBug(
        "aiokafka", "lost",
        "aiokafka commits a transaction although one of its records was rejected (seen in 0.14 and 0.15); awaiting "
        "the result of each send() inside the transaction avoids it",
        _commit_follows_rejection,
    ),
    KnownBug(
        "kafka-python", "stuck",
        "kafka-python hangs in a transaction whose coordinator has just died (seen in 3.0)",
        _transaction_stays_open,
    ),
    KnownBug(
        "aiokafka", "crashed",
        "a transactional producer of aiokafka fails for good if a broker dies while it looks up a coordinator "
        "(seen in 0.14)",
        _broker_dies_in_transaction, message="Unexpected error during batch delivery",
    ),
)  # fmt: skip


def known_bug(point: Point, trace: Trace, symptoms: Sequence[str], output: str) -> str:
    """Return the description of the client bug that explains a failed run, or an empty string.

    `symptoms` is empty if the failure is a test's own assertion. `output` is the end of the program's output.
    """
    for bug in KNOWN_BUGS:
        is_used = any(bug.library in library for library in trace.libraries)
        if is_used and set(symptoms) <= {bug.symptom} and bug.message in output and bug.is_shown_by(point, trace):
            return bug.text
    return ""
