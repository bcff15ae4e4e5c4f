"""Advice on records that a producer has sent, and that are missing from the log."""

from collections import Counter
from collections.abc import Iterator
from math import inf

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.plurals import plural
from brokerdemo.kafka.api.produce import ACKS_ALL
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.testing.judge.findings import records_were
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.records import SentBatch
from brokerdemo.testing.judge.suggestion import Advice

PROMPT_NS = NS_PER_S
"""A response that comes within this time of a record's creation is taken to have reached the client in time."""
TIMEOUT_NS_MIN = 500 * NS_PER_MS
"""A record that is given up sooner than this has run out of retries, not of time."""
RECORDS_FOR_A_PATTERN = 20
"""How many abandoned records it takes to conclude from their equal numbers of attempts that `retries` ran out.

Fewer records may just have been written at about the same time, so that they also timed out together.
"""
AGE_RATIO_MAX = 1.5
"""The limit on the ratio of the oldest batch's age to the youngest's. Below it, one timeout can explain all failures.

A batch's age is measured at its last failure. Clients vary each retry backoff by 20% in either direction, and
1.2 / 0.8 is 1.5.
"""


def on_lost_batches(lost: list[SentBatch], history: ProgramHistory) -> Iterator[Advice]:
    """Yield advice on batches that the producer took for delivered, and that the log lacks."""
    # No setting of a producer protects a record from the deletion of its topic.
    lost = [batch for batch in lost if batch.first_sent_ns > history.deleted_ns.get(batch.partition.topic, -1)]
    # Nor does `acks=all` help in a partition that has lost a later write with `acks=all` too.
    strong = [batch for batch in lost if batch.acks == ACKS_ALL and not history.writes.reuses_sequence(batch)]
    strong_ns = {batch.partition: batch.first_sent_ns for batch in strong}
    curable = [batch for batch in lost if batch.first_sent_ns > strong_ns.get(batch.partition, -1)]
    # Example: a leader acknowledges a batch with acks=1, and dies before a follower has fetched it.
    if weak := [batch for batch in curable if batch.acks != ACKS_ALL]:
        awaited = "replication" if weak[0].acks else "an acknowledgement"
        yield Advice("acks=all", f"{_were(weak)} sent with acks={weak[0].acks}, which does not wait for {awaited}")
    # Example: librdkafka aborts a transaction, and gives its next batch the sequence number of an aborted one.
    # A batch with weaker acks is already explained above.
    if reused := [batch for batch in lost if batch.acks == ACKS_ALL and history.writes.reuses_sequence(batch)]:
        yield Advice(
            "",
            f"{_were(reused)} sent in a batch with the sequence number {reused[0].fields.sequence} of an earlier "
            "one, so the broker took it for a retry, as Apache Kafka does. This is a bug of the client library",
        )


def on_abandoned_batches(batches: list[SentBatch], history: ProgramHistory) -> Iterator[Advice]:
    """Yield at most one piece of advice on why a producer has stopped retrying these batches."""
    if not batches:
        return
    abandoned = _Abandoned(batches, history)
    if _is_fatal(abandoned):
        yield _on_fatal_error(abandoned)
    elif history.stopped_ns:
        return  # after SIGTERM, the program may have exited before its retries or its timeout ran out
    elif _never_retries(abandoned):
        yield _on_missing_retry(abandoned)
    else:
        yield _on_retries_or_timeout(abandoned)


class _Abandoned:
    """What the requests show about the batches that a producer gave up."""

    def __init__(self, batches: list[SentBatch], history: ProgramHistory) -> None:
        assert batches
        self.batches = batches
        self.history = history
        self.most_sent = max(batches, key=lambda batch: len(batch.sent_ns))
        """The batch with the most attempts. It stands for all, because it shows best how long the producer tries."""
        self.error = ErrorCode(self.most_sent.error)  # type: ignore[call-arg]
        """The error in the last response to `most_sent`. It is false if there was no response."""
        self.records_by_attempts = _count_records_by_attempts(batches, history)
        self.most_attempts = max(self.records_by_attempts, default=0)

    @property
    def failed_after_ns(self) -> float:
        """The age of `most_sent` when its last attempt failed; infinite if the requests do not show that moment.

        A paused broker logs a request only when it resumes, so only this age shows that a response was late.
        """
        batch = self.most_sent
        if batch.answered_ns:
            return batch.answered_ns - self.history.waits.wanted_ns(batch)
        # Without a response, the producer had moved on by the time of the partition's next acknowledgement.
        acks_ns = [sent.acked_ns for sent in self.history.writes.batches if sent.partition == batch.partition]
        moved_on_ns = min((t_ns for t_ns in acks_ns if t_ns > batch.last_sent_ns), default=inf)
        return moved_on_ns - self.history.waits.wanted_ns(batch)

    @property
    def last_response(self) -> str:
        """The last response as the client saw it.

        The late error of a single attempt is taken to have come after the client's timeout. With several attempts, the
        batch's age includes the earlier ones and their backoffs, so it does not show that the response was late.
        """
        was_retried = len(self.most_sent.sent_ns) > 1
        if self.error and (was_retried or self.failed_after_ns < PROMPT_NS):
            return self.error.name
        return "no response in time"


def _is_fatal(abandoned: _Abandoned) -> bool:
    """Return whether the last error is one that the producer cannot overcome by retrying."""
    if abandoned.error == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
        return not _has_bumped_epoch(abandoned)
    return bool(abandoned.error) and not abandoned.error.retriable


def _has_bumped_epoch(abandoned: _Abandoned) -> bool:
    """Return whether the producer went on to deliver records in a higher epoch, which restarts its sequence (KIP-360).

    Example: records time out in librdkafka's queue, which leaves a gap in the sequence. The next batch is rejected, and
    the producer retries it in a new epoch, but without the records that have timed out meanwhile.
    """
    rejected = abandoned.most_sent.fields
    delivered = (batch.fields for batch in abandoned.history.writes.batches if batch.is_delivered)
    own_epochs = (batch.producer_epoch for batch in delivered if batch.producer_id == rejected.producer_id)
    return any(epoch > rejected.producer_epoch for epoch in own_epochs)


def _on_fatal_error(abandoned: _Abandoned) -> Advice:
    """Tell the user to handle an error that no setting helps with, such as MESSAGE_TOO_LARGE."""
    rejected = [batch for batch in abandoned.batches if batch.error == abandoned.error]
    why = f"{_were(rejected)} rejected with {abandoned.error.name}, which no retry fixes"
    return Advice("", f"{why}: handle delivery errors")


def _never_retries(abandoned: _Abandoned) -> bool:
    """Return whether nothing shows that the program can retry a write at all.

    Example: with `retries=0`, a batch gets NOT_LEADER_OR_FOLLOWER and is never sent again, and neither is any other.
    """
    if abandoned.most_attempts != 1:
        return False
    return all(_attempts_proved(batch) == 1 for batch in abandoned.history.writes.batches)


def _on_missing_retry(abandoned: _Abandoned) -> Advice:
    """Blame `retries` if the only attempt failed promptly. After a long wait, a timeout may have expired instead."""
    were = _were(abandoned.batches)
    if abandoned.failed_after_ns >= PROMPT_NS:
        return Advice("", f"{were} not retried after a timeout: check retries and delivery.timeout.ms")
    failure = abandoned.error.name if abandoned.error else "a lost response"
    return Advice("retries", f"{were} not retried after {failure}")


def _on_retries_or_timeout(abandoned: _Abandoned) -> Advice:
    """Blame the likelier one of `retries` and `delivery.timeout.ms`, and mention the other if it fits too.

    No request carries either setting, so they are told apart by the number and the times of the attempts.
    """
    at_most = "at most " if len(abandoned.records_by_attempts) > 1 else ""
    attempts = f"{at_most}{plural(abandoned.most_attempts, 'attempt')}"
    why = f"{_were(abandoned.batches)} given up after {attempts}, with {abandoned.last_response}"

    def hedged(likely: str, other: str) -> Advice:
        library = abandoned.history.library(abandoned.most_sent.client_id)
        if library.setting(likely) == library.setting(other):  # sarama has `Producer.Retry.Max` for both
            return Advice(likely, why)
        return Advice(likely, f"{why}; a low value of {library.setting(other)} has the same effect")

    # Example: a batch is sent twice, and gets no response either time.
    if not abandoned.error or not _have_equal_attempts(abandoned):
        return Advice("delivery.timeout.ms", why)
    # Example: an idempotent producer sends a batch once, gets NOT_LEADER_OR_FOLLOWER, and times out before it has
    # found the new leader.
    if _had_retries_left(abandoned):
        return hedged("delivery.timeout.ms", "retries")
    # Example: a batch is rejected twice within a few milliseconds.
    if abandoned.failed_after_ns < TIMEOUT_NS_MIN:
        return Advice("retries", why)
    # Example: two batches are each rejected twice within 1.2 s. So few can have equal attempts by chance.
    if len(abandoned.batches) <= 2:
        return hedged("delivery.timeout.ms", "retries")
    # Equal attempts in three or more batches point to `retries`. A timeout remains possible only if the records are
    # few, or if they all failed at about the same age.
    if abandoned.records_by_attempts.total() < RECORDS_FOR_A_PATTERN or _have_similar_ages(abandoned):
        return hedged("retries", "delivery.timeout.ms")
    return Advice("retries", why)


def _have_equal_attempts(abandoned: _Abandoned) -> bool:
    """Return whether more than 80% of the records had the highest number of attempts.

    A limit on retries gives each record the same number of attempts. A timeout leaves fewer to those that queued.
    """
    records = abandoned.records_by_attempts
    return records[abandoned.most_attempts] > 0.8 * records.total()


def _have_similar_ages(abandoned: _Abandoned) -> bool:
    """Return whether the batches were about equally old when they last failed, so that one timeout fits them all.

    Example: a program flushes three batches, with `delivery.timeout.ms=2000`. The backoff leaves time for five attempts
    at each, and the last ones fail after 1.4 to 1.7 s.
    """
    answered = (batch for batch in abandoned.batches if batch.answered_ns)
    ages_ns = [batch.answered_ns - abandoned.history.waits.wanted_ns(batch) for batch in answered]
    assert ages_ns, "the caller has found an error, which only a response brings"
    return max(ages_ns) < AGE_RATIO_MAX * min(ages_ns)


def _had_retries_left(abandoned: _Abandoned) -> bool:
    """Return whether the same client has shown that its settings allow more attempts than these records had."""
    client_id = abandoned.most_sent.client_id
    own_batches = (batch for batch in abandoned.history.writes.batches if batch.client_id == client_id)
    return abandoned.most_attempts < max(map(_attempts_proved, own_batches))


def _attempts_proved(batch: SentBatch) -> int:
    """Return how many attempts the settings of a batch's producer allow at least."""
    if batch.producer is not None:
        return max(2, len(batch.sent_ns))  # most libraries require at least one retry for idempotence
    return len(batch.sent_ns)


def _count_records_by_attempts(batches: list[SentBatch], history: ProgramHistory) -> Counter[int]:
    """Count the records of these batches by how often they were sent: `{2: 5}` means five records, each sent twice.

    A client may move a record into another batch when it retries, so the attempts of all batches count.
    """
    attempts_by_id: Counter[int] = Counter()
    for batch in history.writes.batches:
        for record_id in set(batch.fields.ids):
            attempts_by_id[record_id] += len(batch.sent_ns)
    return Counter(attempts_by_id[batch.fields.ids[index]] for batch in batches for index in batch.indexes)


def _were(batches: list[SentBatch]) -> str:
    """Return the start of a sentence about the records of these batches, such as `3 records were`."""
    return records_were(sum(batch.records for batch in batches))
