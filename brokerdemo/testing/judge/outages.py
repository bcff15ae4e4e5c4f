"""Says which setting of a program is too low for the outage of a broker.

Apache Kafka replaces a dead broker after about 10 s, and this cluster after 0.1 s. So `explore` and `certify` also keep
a dead broker registered for as long as Kafka would. Each rule below names one setting, and the first that applies
decides. If none applies, no setting is named.
"""

import re
from dataclasses import dataclass
from typing import Final

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.testing.judge.advice_on_writes import TIMEOUT_NS_MIN
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.records import RETRY_NS, SentBatch
from brokerdemo.testing.judge.suggestion import Advice, for_their_libraries

_BUFFER_ERROR: Final = re.compile(r"BufferError|_QUEUE_FULL|ErrQueueFull|BufferExhaustedException|ErrMaxBuffered")
"""The names of the error for a full buffer in librdkafka's bindings, in the Java client and in franz-go."""
_HEARTBEAT_NS: Final = 3 * NS_PER_S
"""The default `heartbeat.interval.ms`. A session began with the last heartbeat, up to this long before the outage."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgramInOutage:
    """The requests and the output of the program under test during the outage of one broker."""

    history: ProgramHistory
    broker: int
    began_ns: int
    ended_ns: int
    exited_ns: int | None
    """When the program exited, or None if it kept running."""
    output: str
    """The end of the program's output."""


def advise_on_outage(outage: ProgramInOutage) -> Advice | None:
    """Return the setting that made a program exit, stall or lose records in an outage, with the evidence, or None."""
    if advice := advise_on_full_buffer(outage.history, outage.output):
        return advice
    for rule in _RULES:
        if advice := rule(outage):
            return for_their_libraries([advice], outage.history)[0]
    return None


def advise_on_full_buffer(history: ProgramHistory, output: str) -> Advice | None:
    """Blame the producer's buffer if the program has printed its library's error for a full one.

    Example: a producer with `queue.buffering.max.messages=500` writes 100 records a second. After 5 s without a leader,
    `produce()` raises BufferError. The requests look like those of a timeout, so only the error tells them apart.
    """
    if not (error := _BUFFER_ERROR.search(output)):
        return None
    why = f"the producer's buffer was full ({error[0]}): make it hold a whole outage, or wait until it has room"
    return for_their_libraries([Advice("buffer.memory", why)], history)[0]


def _transaction_timeout_is_shorter(outage: ProgramInOutage) -> Advice | None:
    """Blame `transaction.timeout.ms` if no transaction can outlast the outage and a retry.

    Example: InitProducerId asks for 5 s. A write of the transaction waits 10 s for its new leader, so the coordinator
    aborts the transaction and fences the producer, unless the client gives up first.
    """
    timeout_ns = outage.history.transaction_timeout_ns
    # The timeout is 0 if the program has no transactional producer.
    if not 0 < timeout_ns < outage.ended_ns - outage.began_ns + RETRY_NS:
        return None
    why = f"its transactions time out after {timeout_ns / NS_PER_S:g} s"
    return Advice("transaction.timeout.ms", f"{why}, so they cannot wait for a new leader or coordinator")


def _write_was_abandoned(outage: ProgramInOutage) -> Advice | None:
    """Blame `delivery.timeout.ms` if a write waited in the outage, and the program never got its acknowledgement.

    Example: with `delivery.timeout.ms=5000`, the delivery report fails after 5 s, and the program exits. No request
    carries that setting, and an exit after `flush(5)` looks the same, so the advice names both. The dead broker need
    not be the leader: a write with `acks=all` also waits for a dead follower.
    """
    # No request shows when a write was given up, so it counts as waiting until the exit, or else the end of the outage.
    until_ns = outage.ended_ns if outage.exited_ns is None else outage.exited_ns
    # A write that was sent just before the broker died may still have been waiting for its response.
    since_ns = outage.began_ns - TIMEOUT_NS_MIN
    writes = (write for write in outage.history.writes.batches if since_ns < write.first_sent_ns < until_ns)
    batch = next((write for write in writes if _missed_acknowledgement(write, outage.exited_ns)), None)
    if batch is None:
        return None
    waited_ns = until_ns - batch.first_sent_ns
    if waited_ns < TIMEOUT_NS_MIN:
        return None  # no timeout is that short
    if outage.exited_ns is None:
        why = f"a write to {batch.partition} was given up during the outage"
    else:
        why = f"it exited when a write to {batch.partition} had waited for {waited_ns / NS_PER_S:.1f} s"
    return Advice("delivery.timeout.ms", f"{why}; a short timeout of flush() or of a future has the same effect")


def _missed_acknowledgement(batch: SentBatch, exited_ns: int | None) -> bool:
    """Return whether a batch was never acknowledged, or only when its program had already exited."""
    if batch.lacks_acknowledgement:
        return True
    return exited_ns is not None and batch.acked_ns >= exited_ns


def _session_timeout_is_shorter(outage: ProgramInOutage) -> Advice | None:
    """Blame `session.timeout.ms` if the group's coordinator was dead for longer, and the program lasted that long.

    Example: JoinGroup asks for 6 s. After 6 s without a response to a heartbeat, the consumer gives up its partitions,
    and its commit raises an exception.
    """
    joins = (entry for entry in outage.history.sent("JoinGroup") if entry.broker == outage.broker)
    join = next((entry for entry in joins if entry.t_ns < outage.began_ns and entry.session_timeout_ms), None)
    if join is None:
        return None  # the dead broker was not the group's coordinator
    # The group lacks a coordinator only until the outage ends, even if the program exits later than that.
    until_ns = outage.ended_ns if outage.exited_ns is None else min(outage.exited_ns, outage.ended_ns)
    earliest_expiry_ns = outage.began_ns - _HEARTBEAT_NS + join.session_timeout_ms * NS_PER_MS
    if earliest_expiry_ns > until_ns:
        return None
    session_s = join.session_timeout_ms / 1000
    why = f"the group {join.group} had no coordinator for longer than its session of {session_s:g} s"
    return Advice("session.timeout.ms", f"{why}: raise it, or handle a failed commit and lost partitions")


_RULES: Final = (_transaction_timeout_is_shorter, _write_was_abandoned, _session_timeout_is_shorter)
