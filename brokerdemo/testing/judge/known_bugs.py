"""Known bugs of client libraries that make a correct program fail. They explain a failure, and do not excuse it.

A failure is attributed to a bug only if the library, its version, the symptom and the pattern of requests all match.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.request_faults import Point
from brokerdemo.kafka.request_log_entry import LogEntry
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.libraries import Library

HANG_NS: Final = 3 * NS_PER_S
"""A client that has not retried a request for this long hangs: clients back off for at most 1 s by default."""


class KnownBug(NamedTuple):
    library: str
    versions: tuple[tuple[int, int], tuple[int, int]]
    """The first and the last version in which the bug was seen."""
    symptom: str
    """How a run fails through the bug, as `verdict.py` names it."""
    text: str
    shown_by: Callable[[Point, LogEntry, ProgramHistory], str | None]
    """Returns the id of the client whose requests show the bug, given the fault and the request that triggered it."""
    message: str = ""
    """Text that must appear in the program's output."""
    is_proved_by_requests: bool = False
    """True if only the library can have caused the pattern of requests, so that its version does not matter."""


# --- the patterns of requests
#
# Each is the `shown_by` of a `KnownBug`. It gets the fault's point and `trigger`, the request that triggered the fault,
# and returns the id of the client that shows the pattern, or None.


def _offsets_are_never_fetched_again(point: Point, trigger: LogEntry, history: ProgramHistory) -> str | None:
    """Match a consumer that is told at OffsetFetch that its coordinator has moved, and never asks or fetches again."""
    has_moved = point.request == "OffsetFetch" and point.error in ("NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE")
    if not has_moved:
        return None
    others = _topics_of_other_consumers(trigger, history)
    for entry in [*history.sent("OffsetFetch", trigger.t_ns), *history.sent("Fetch", trigger.t_ns)]:
        topics = {result.topic for result in (*entry.positions, *entry.fetched)}
        # A response without topics, such as an OffsetFetch that failed again, may be the affected consumer's own.
        is_of_another_consumer = bool(topics) and topics <= others
        if not is_of_another_consumer:
            return None
    return trigger.client_id


def _topics_of_other_consumers(trigger: LogEntry, history: ProgramHistory) -> set[str]:
    """Return the topics that the program reads only with other consumers than the one whose request the fault hit.

    For example, a program that joins two topics may have a consumer for each. Requests for the other topic do not show
    that the affected consumer has recovered.
    """
    earlier = [entry for entry in history.requests if entry.t_ns < trigger.t_ns]
    # The entry of an OffsetFetch has no `group` from version 8 on, but the JoinGroup on the same connection has.
    on_its_connection = (entry for entry in earlier if entry.connection == trigger.connection)
    own_groups = {entry.group for entry in on_its_connection if entry.group}
    # If the consumer's group is not known, as when it has not joined one, any topic may be its own.
    if not own_groups:
        return set()
    topics = {result.topic for entry in earlier for result in entry.fetched}
    own_topics = set()
    for group in history.reads.groups.values():
        read = {topic for topic, _ in group.cursors}
        topics |= read
        if group.name in own_groups:
            own_topics |= read
    return topics - own_topics


def _position_is_reset(point: Point, trigger: LogEntry, history: ProgramHistory) -> str | None:
    """Match a consumer that does not retry a failed OffsetFetch, and looks for the start or end of the log instead."""
    if point.request != "OffsetFetch" or not point.error:
        return None
    later = [*history.sent("OffsetFetch", trigger.t_ns), *history.sent("ListOffsets", trigger.t_ns)]
    own = [entry for entry in later if entry.client_id == trigger.client_id]
    return trigger.client_id if own and min(own, key=lambda entry: entry.arrived_ns).api == "ListOffsets" else None


def _sequence_is_reused_after_abort(point: Point, trigger: LogEntry, history: ProgramHistory) -> str | None:
    """Match a producer that aborts after the fault, and then gives a new batch the sequence number of an old one."""
    aborts_ns = [end.asked_ns for end in history.sent("EndTxn", trigger.t_ns) if not end.commits]
    if not aborts_ns:
        return None
    later = (batch for batch in history.writes.batches if batch.first_sent_ns > aborts_ns[0])
    return next((batch.client_id for batch in later if history.writes.reuses_sequence(batch)), None)


def _rejects_a_write(point: Point) -> bool:
    return point.request == "Produce" and bool(point.error)


def _commit_follows_rejection(point: Point, trigger: LogEntry, history: ProgramHistory) -> str | None:
    """Match a producer that commits a transaction although a write in it got an error such as MESSAGE_TOO_LARGE."""
    # After a retriable error the client sends the batch again, so it may be right to commit.
    if not _rejects_a_write(point) or ErrorCode[point.error].retriable:
        return None
    ends = [end for end in history.sent("EndTxn", trigger.t_ns) if end.transactional_id == trigger.transactional_id]
    # The first EndTxn after the fault ends the transaction that had the rejected write.
    return trigger.client_id if ends and ends[0].commits else None


def _sequence_stays_out_of_order(point: Point, trigger: LogEntry, history: ProgramHistory) -> str | None:
    """Match a producer without transactions that still gets OUT_OF_ORDER_SEQUENCE_NUMBER long after a rejection."""
    if not _rejects_a_write(point) or trigger.transactional_id:
        return None
    answered = [batch for batch in history.writes.batches if batch.answered_ns > trigger.t_ns + HANG_NS]
    # Only the last batch counts: a program that has since replaced its producer has got past the bug.
    if answered and answered[-1].error == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
        return answered[-1].client_id
    return None


def _broker_dies_in_transaction(point: Point, trigger: LogEntry, history: ProgramHistory) -> str | None:
    """Match any transactional request at which a broker dies. The bug's `message` has to supply the proof."""
    return trigger.client_id if point.kills_broker and trigger.transactional_id else None


def _new_coordinator_is_never_asked(point: Point, trigger: LogEntry, history: ProgramHistory) -> str | None:
    """Match a producer whose transaction coordinator dies at a request, and that sends none to its successor."""
    if not point.kills_broker or point.request not in _TRANSACTION_REQUESTS:
        return None
    return None if any(history.sent(api, trigger.t_ns) for api in _TRANSACTION_REQUESTS) else trigger.client_id


def _offsets_are_never_sent(point: Point, trigger: LogEntry, history: ProgramHistory) -> str | None:
    """Match a producer that stops between AddOffsetsToTxn and TxnOffsetCommit in a run in which a broker has died."""
    return _client_with_unsent_offsets(history) if point.kills_broker else None


def _client_with_unsent_offsets(history: ProgramHistory, since_ns: int = 0) -> str | None:
    """Return the id of a client whose last AddOffsetsToTxn has succeeded, and was not followed by a TxnOffsetCommit."""
    added = next(reversed(history.sent("AddOffsetsToTxn", since_ns)), None)
    if added is None or added.error or history.sent("TxnOffsetCommit", added.arrived_ns):
        return None
    return added.client_id


def _offsets_are_never_sent_after_lookup(point: Point, trigger: LogEntry, history: ProgramHistory) -> str | None:
    """Match the same as `_offsets_are_never_sent`, if the client has still looked up a coordinator in between."""
    client_id = _offsets_are_never_sent(point, trigger, history)
    if client_id is None or not history.sent("FindCoordinator", history.sent("AddOffsetsToTxn")[-1].arrived_ns):
        return None
    return client_id


def _split_batch_is_never_finished(point: Point, trigger: LogEntry, history: ProgramHistory) -> str | None:
    """Match a producer that splits a rejected batch down to a single record, and then never ends its transaction."""
    rejected_sizes = {batch.records for batch in history.writes.batches if batch.error == ErrorCode.MESSAGE_TOO_LARGE}
    is_split = 1 in rejected_sizes and len(rejected_sizes) > 1
    if not is_split or not trigger.transactional_id:
        return None
    return None if history.sent("EndTxn", trigger.t_ns) else trigger.client_id


def _rejoin_is_never_finished(point: Point, trigger: LogEntry, history: ProgramHistory) -> str | None:
    """Match a consumer that does not retry a failed SyncGroup in a rejoin.

    The first SyncGroup belongs to the initial join. The bug is known only for a rejoin after a change of metadata.
    """
    is_rejoin = point.request == "SyncGroup" and point.nth > 1
    return trigger.client_id if is_rejoin and not history.sent("SyncGroup", trigger.t_ns) else None


# --- the attribution of failures


def hangs_by_chance(history: ProgramHistory) -> bool:
    """Return whether a program is stuck in a bug of kafka-python 3.0 that has nothing to do with our fault.

    New metadata makes that client rejoin its group, and it never completes the rejoin if `poll()` times out during it.
    Such a run says nothing about the program.
    """
    syncs = history.sent("SyncGroup")
    if len(syncs) < 2:
        return False
    previous, last = syncs[-2:]
    if history.library(last.client_id) != Library("kafka-python", (3, 0)):
        return False
    if previous.member != last.member:
        return False  # these are two consumers, not a rejoin
    if history.first_trigger and history.first_trigger.api == "SyncGroup":
        return False  # then our fault has caused the hang
    # A consumer that has completed a join fetches its offsets and sends heartbeats. In the known case, the rejoin
    # follows the previous join at once, before either request. A hang after the consumer has worked is not excused.
    return not history.sent("OffsetFetch", previous.arrived_ns) and not history.sent("Heartbeat", previous.arrived_ns)


def always_hangs_at(point: Point, history: ProgramHistory) -> bool:
    """Return whether a point makes every consumer of the program's library hang, whatever the program does."""
    if (point.request, point.error) != ("OffsetFetch", "NOT_COORDINATOR"):
        return False
    return any(_is_affected(_OFFSET_FETCH_HANG, entry.client_id, history) for entry in history.sent("OffsetFetch"))


def stalled_transaction(history: ProgramHistory) -> str:
    """Return a note if a program that has not resumed after a fault of `certify` shows librdkafka's stall, or ""."""
    client_id = _client_with_unsent_offsets(history, history.routine.fault_ns)
    if client_id is None or history.library(client_id).name != "librdkafka":
        return ""
    return f"it sent no TxnOffsetCommit after its last AddOffsetsToTxn, which matches a known bug: {_STALL}"


_STALL = "librdkafka stalls after AddOffsetsToTxn if the group's coordinator has been down, as it does on Apache Kafka"
_TRANSACTION_REQUESTS = ("InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn", "TxnOffsetCommit", "EndTxn")
_OFFSET_FETCH_HANG: Final = KnownBug(
    library="librdkafka",
    versions=((2, 0), (2, 16)),
    symptom="stuck",
    text="librdkafka reads nothing more after NOT_COORDINATOR at OffsetFetch, as its issue 5586 reports",
    shown_by=_offsets_are_never_fetched_again,
)
_OFFSET_RESET: Final = KnownBug(
    library="aiokafka",
    versions=((0, 15), (0, 15)),
    symptom="lost",
    text="aiokafka takes an error at OffsetFetch for a missing offset and applies auto_offset_reset, as on Kafka",
    shown_by=_position_is_reset,
)
KNOWN_BUGS: Final = (
    _OFFSET_FETCH_HANG,
    KnownBug(
        "librdkafka",
        ((2, 16), (2, 16)),
        "lost",
        "librdkafka reuses a sequence number after it aborts a transaction whose stored batch awaits a retry, so the "
        "broker drops the next batch as a duplicate, as Apache Kafka 4.3 does",
        _sequence_is_reused_after_abort,
        is_proved_by_requests=True,
    ),
    KnownBug(
        "librdkafka",
        ((2, 16), (2, 16)),
        "stuck",
        _STALL,
        _offsets_are_never_sent,
        is_proved_by_requests=True,
    ),
    KnownBug(
        "aiokafka",
        ((0, 14), (0, 15)),
        "lost",
        "aiokafka commits a transaction although one of its records was rejected; awaiting the result of each send() "
        "inside the transaction avoids it",
        _commit_follows_rejection,
        is_proved_by_requests=True,
    ),
    KnownBug(
        "aiokafka",
        ((0, 14), (0, 15)),
        "stuck",
        "an idempotent producer of aiokafka skips the sequence numbers of a rejected batch, so every later write to "
        "that partition fails with OutOfOrderSequenceNumber; create a new producer after a failed send",
        _sequence_stays_out_of_order,
        is_proved_by_requests=True,
    ),
    _OFFSET_RESET,
    _OFFSET_RESET._replace(symptom="twice"),
    KnownBug(
        "aiokafka",
        ((0, 14), (0, 14)),
        "crashed",
        "a transactional producer of aiokafka fails for good if a broker dies while it looks up a coordinator",
        _broker_dies_in_transaction,
        message="Unexpected error during batch delivery",
    ),
    KnownBug(
        "kafka-python",
        ((3, 0), (3, 0)),
        "stuck",
        "kafka-python hangs in a transaction whose coordinator has just died",
        _new_coordinator_is_never_asked,
    ),
    KnownBug(
        "kafka-python",
        ((3, 0), (3, 0)),
        "stuck",
        "kafka-python hangs in send_offsets_to_transaction() after a broker has died",
        _offsets_are_never_sent_after_lookup,
    ),
    KnownBug(
        "kafka-python",
        ((3, 0), (3, 0)),
        "stuck",
        "kafka-python hangs in commit_transaction() after it has split a batch whose record is too large",
        _split_batch_is_never_finished,
    ),
    KnownBug(
        "kafka-python",
        ((3, 0), (3, 0)),
        "stuck",
        "kafka-python does not retry a failed SyncGroup when it rejoins its group because of new metadata",
        _rejoin_is_never_finished,
    ),
)


def known_bug(history: ProgramHistory, symptoms: Sequence[str], output: str) -> str:
    """Return the description of the client bug that explains all symptoms of a failed run, or an empty string.

    `output` is the program's last output. A failed check may follow from the bug's own symptom.
    """
    if (trigger := history.first_trigger) is None:
        return ""
    for bug in KNOWN_BUGS:
        client_id = bug.shown_by(Point.parse(trigger.struck), trigger, history)
        if client_id is None or bug.message not in output:
            continue
        if not set(symptoms) <= {bug.symptom, "check"}:
            continue  # a hang does not excuse a loss in the same run
        # A bug that makes the client hang explains a failure only if the run was stuck, or lasted long enough to show
        # the hang. The bugs with other symptoms are already proved by the requests or by the program's output.
        needs_proof_of_hang = bug.symptom == "stuck" and "stuck" not in symptoms
        if needs_proof_of_hang and not _has_hung(client_id, trigger, history):
            continue
        if _is_affected(bug, client_id, history):
            versions = " to ".join(f"{major}.{minor}" for major, minor in sorted(set(bug.versions)))
            return f"{bug.text} (seen in {versions})"
    return ""


def _has_hung(client_id: str, trigger: LogEntry, history: ProgramHistory) -> bool:
    """Return whether a test with the `explore` marker ran long enough after the fault to show that a client hangs.

    Such a test fails by its own assertion, not as "stuck". Only a group member or a transactional producer counts.
    """
    requests = [entry for entry in history.requests if entry.client_id == client_id]
    # Any other client, such as one that only looks up a group's offsets, may be silent because it has finished.
    is_at_work = any(entry.member or entry.transactional_id for entry in requests)
    # Only the marker sets `observed_until_ns`, so the result is False for a run of the `explore` command.
    return is_at_work and history.observed_until_ns > trigger.t_ns + HANG_NS


def _is_affected(bug: KnownBug, client_id: str, history: ProgramHistory) -> bool:
    """Return whether a client has the bug's library, in a version that has the bug as far as we can tell."""
    name, version = history.library(client_id)
    if name != bug.library:
        return False
    # aiokafka reveals its version only in the default client id of a consumer.
    libraries = (client.library for client in history.clients.values())
    version = version or max(library.version for library in libraries if library.name == name)
    # So an aiokafka program without such a consumer has no version, and is assumed to have the bug.
    hides_its_version = name == "aiokafka" and not version
    if bug.is_proved_by_requests or hides_its_version:
        return True
    return bug.versions[0] <= version <= bug.versions[1]
