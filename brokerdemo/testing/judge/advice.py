"""Suggests fixes for a program's failures, each with its evidence from the requests.

If the requests do not show the cause, no advice is given. This module chooses the rules for each kind of finding. Most
rules are in `advice_on_writes.py`, `advice_on_commits.py` and `advice_on_waits.py`. They name the settings of Kafka's
Java client, and `suggestion.py` translates those for the library in use.
"""

from collections.abc import Iterable, Iterator, Sequence

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.testing.judge.advice_on_commits import (
    on_late_or_missing_outputs,
    on_late_outputs,
    on_repeated_input,
    on_skipped_input,
)
from brokerdemo.testing.judge.advice_on_waits import Event, on_wait
from brokerdemo.testing.judge.advice_on_writes import on_abandoned_batches, on_lost_batches
from brokerdemo.testing.judge.fates import Kind
from brokerdemo.testing.judge.findings import Findings, records_were
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.suggestion import Advice, for_their_libraries
from brokerdemo.testing.judge.unsent_records import Downtime, explain_expiry

KAFKA_SESSION_TIMEOUT_MS_MIN = 6_000
KAFKA_TIMESTAMP_AFTER_MS_MAX = 3_600_000
"""The defaults of Apache Kafka 4."""


def advise(findings: Findings, history: ProgramHistory, events: Iterable[Event]) -> list[Advice]:
    """Return advice for the findings of one fault. `events` are the cluster's events since the fault began."""
    events = list(events)
    advice = _on_missing_records(findings, history, _downtimes(events))
    advice += _on_duplicates(findings)
    advice += on_repeated_input(history.waits.activity.read_twice, history)
    wait = history.waits.activity.longest_wait
    if wait is not None and (cause := on_wait(wait, history, events)):
        advice.append(cause)
    return for_their_libraries(advice, history)


def advise_on_symptoms(
    findings: Findings, history: ProgramHistory, symptoms: Sequence[str], downtimes: Iterable[Downtime] = ()
) -> list[Advice]:
    """Return only the advice that explains one of the symptoms of a failed run, as `verdict.py` names them."""
    advice = []
    if "lost" in symptoms:
        advice += _on_missing_records(findings, history, downtimes)
    if "changed" in symptoms:
        advice += _on_wrong_results(findings, history)
    if "twice" in symptoms:
        advice += _on_duplicates(findings)
    return for_their_libraries(advice, history)


def _on_missing_records(findings: Findings, history: ProgramHistory, downtimes: Iterable[Downtime]) -> list[Advice]:
    """Return advice on lost writes and skipped input, and then on the commits that those do not explain."""
    advice = [
        *on_lost_batches(findings.lost_writes, history),
        *on_abandoned_batches(findings.given_up, history),
        *_on_unsent_records(findings, history, downtimes),
        *on_skipped_input(findings, history),
    ]
    for comparison in findings.comparisons:
        # An output that was lost with acks=1 also leaves a commit without an output. That commit is not to blame.
        on_commits = on_late_outputs if advice else on_late_or_missing_outputs
        if cause := on_commits(comparison, history):
            advice.append(cause)
    # No request shows the loss of an input that did not come from a topic.
    if findings.service.feed and any(fate.trace.record.partition < 0 for fate in findings.having(Kind.LOST)):
        why = "accept an input only when its record is acknowledged, or keep it until a retry succeeds"
        advice.append(Advice("", why))
    return advice


def _on_unsent_records(findings: Findings, history: ProgramHistory, downtimes: Iterable[Downtime]) -> list[Advice]:
    """Blame `delivery.timeout.ms` if one outage explains all missing outputs of an expectation."""
    if findings.lost_writes or findings.given_up:
        return []  # these outputs were sent
    for downtime in downtimes:
        for comparison in findings.comparisons:
            if why := explain_expiry(comparison, history, downtime):
                return [Advice("delivery.timeout.ms", why)]
    return []


def _downtimes(events: Sequence[Event]) -> Iterator[Downtime]:
    """Yield the time from each fault of a broker until the end of that broker's registration."""
    failed_ns: dict[int, int] = {}
    for event in events:
        # A fault of a coordination server has no `broker`.
        if event["event"] == "fault_injected" and "broker" in event:
            failed_ns[event["broker"]] = event["t_ns"]
        elif event["event"] == "registration_ended" and event["broker"] in failed_ns:
            yield Downtime(event["broker"], failed_ns.pop(event["broker"]), event["t_ns"])


def _on_wrong_results(findings: Findings, history: ProgramHistory) -> Iterator[Advice]:
    """Blame the program's state if its results are wrong after a kill.

    Example: a service keeps a running total in memory, and begins again at 0 after its restart.
    """
    if history.killed_ns and any(wrong.is_result for wrong in findings.wrong):
        why = "the values are wrong after a restart"
        if read_twice := history.waits.activity.read_twice:
            why += f", at which {records_were(read_twice)} read again"
        yield Advice("", f"{why}: store the state atomically with the offsets, and restore both")


def _on_duplicates(findings: Findings) -> Iterator[Advice]:
    """Blame the lack of idempotence if a batch was stored, its response was lost, and its retry was stored too."""
    if twice := findings.stored_twice_by_retries:
        yield Advice("enable.idempotence=true", f"{records_were(twice)} sent again and stored twice")


def portability_warnings(history: ProgramHistory) -> list[Advice]:
    """Return warnings about client behaviour that this cluster accepts but Apache Kafka rejects by default."""
    warnings: dict[tuple[str, ...], Advice] = {}  # by kind and subject, so that each group or topic is named once
    for entry in history.requests:
        # The timeout is 0 for a request that carries none, such as a Produce.
        if 0 < (timeout_ms := entry.session_timeout_ms) < KAFKA_SESSION_TIMEOUT_MS_MIN:
            why = f"the group {entry.group} uses {timeout_ms}; Apache Kafka rejects less than 6000 by default"
            warnings["session", entry.group] = Advice("session.timeout.ms", f"{why} (group.min.session.timeout.ms)")
        if entry.repeats_nonce:
            why = f"the client {entry.client_id} repeats its nonce in SCRAM, which Apache Kafka 4 rejects"
            warnings["nonce", entry.client_id, entry.api] = Advice("", f"{why}; use librdkafka 2.6.1 or later")
        for name, value, spelling in entry.misspelled:
            warnings["value", name, value] = Advice(name, f"Apache Kafka rejects the value {value}; write {spelling}")
        for batch in entry.batches:
            now_ms = (entry.t_ns + history.wall_clock_ns) // NS_PER_MS
            if batch.max_timestamp_ms > now_ms + KAFKA_TIMESTAMP_AFTER_MS_MAX:
                why = f"records for {batch.topic} have timestamps more than an hour ahead, which Apache Kafka 4"
                why += " rejects by default (message.timestamp.after.max.ms)"
                warnings["timestamps", batch.topic] = Advice("", why)
    return list(warnings.values())
