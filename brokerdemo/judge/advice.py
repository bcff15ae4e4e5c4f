"""Suggests fixes for a program's failures, each with its evidence from the requests.

If the requests do not show the cause, no advice is given. The rules name the settings of Kafka's Java client, and
`libraries.py` translates them for the library in use.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, pairwise
from math import inf
from operator import attrgetter
from typing import Any, NamedTuple

from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.judge.expectations import Comparison, Violation
from brokerdemo.judge.findings import Findings, records_were
from brokerdemo.judge.history import ProgramHistory, Wait
from brokerdemo.judge.libraries import Library
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.judge.reads import Group
from brokerdemo.judge.records import SentBatch
from brokerdemo.judge.unsent_records import Downtime, explain_expiry
from brokerdemo.kafka.api.produce import ACKS_ALL
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.request_log_entry import LogEntry
from brokerdemo.plurals import plural

AUTO_COMMIT_S = 5.0
"""The default auto-commit interval of most clients. Any other interval may be the program's own timer."""
AT_ONCE_NS = NS_PER_S // 10
"""Requests this close together belong to one action of a client, whose shortest backoff is 100 ms."""
CAUSED_WITHIN_NS = NS_PER_S // 2
"""A commit is attributed to a shutdown or a rebalance if the consumer leaves or rejoins its group within this time.

The client may first wait for a pending fetch, which takes up to `fetch.max.wait.ms`.
"""
SILENCE_NS = NS_PER_S
"""Delays shorter than this, such as in finding a new leader, are too small to give advice about."""
TIMEOUT_NS_MIN = 500 * NS_PER_MS
"""A record that is given up sooner than this has run out of retries, not of time."""
RECORDS_FOR_A_PATTERN = 20
"""How many abandoned records it takes to conclude from their equal numbers of attempts that `retries` ran out.

Fewer records may just have been written at about the same time, so that they also timed out together.
"""
IDLE_SCAN_NS = 300 * NS_PER_MS
"""A reconnection that takes longer than this is attributed to librdkafka's search for a broker once a second.

An ordinary retry would have come sooner.
"""
KAFKA_SESSION_TIMEOUT_MS_MIN = 6_000
KAFKA_TIMESTAMP_AFTER_MS_MAX = 3_600_000
"""The defaults of Apache Kafka 4."""
_SILENT_FAULTS = ("pause", "cut")
"""The faults that leave a broker's connections open."""

Event = Mapping[str, Any]


class Advice(NamedTuple):
    """A suggested fix and its evidence. `setting` names the client setting, or is empty if the code must change."""

    setting: str
    why: str

    def __str__(self) -> str:
        return f"{self.setting}: {self.why}" if self.setting else self.why


def advise(findings: Findings, history: ProgramHistory, events: Iterable[Event]) -> list[Advice]:
    """Return advice for the findings of one fault. `events` are the cluster's events since the fault began."""
    events = list(events)
    advice = _on_missing_records(findings, history) or _on_unsent_records(findings, history, events)
    advice += _on_retries(findings)
    advice += _read_again(findings.activity.read_twice, history)
    if (wait := findings.activity.longest_wait) is not None:
        advice += [
            *_open_transaction(wait, history),
            *_dead_member(wait, history),
            *_late_failover(wait, history, events),
        ][:1]
    return for_their_libraries(advice, history)


def advise_on_symptoms(findings: Findings, history: ProgramHistory, symptoms: Sequence[str]) -> list[Advice]:
    """Return only the advice that explains one of the symptoms of a failed run, as `verdict.py` names them."""
    advice = []
    if "lost" in symptoms:
        advice += _on_missing_records(findings, history)
    if "changed" in symptoms:
        advice += _on_wrong_results(findings, history)
    if "twice" in symptoms:
        advice += _on_retries(findings)
    return for_their_libraries(advice, history)


def _on_missing_records(findings: Findings, history: ProgramHistory) -> list[Advice]:
    advice = [*_lost(findings.lost, history), *_given_up(findings.given_up, history), *_skipped(findings, history)]
    for comparison in findings.comparisons:
        advice += _commits(comparison, history, is_explained=bool(advice))
    return advice


def _on_unsent_records(findings: Findings, history: ProgramHistory, events: Sequence[Event]) -> list[Advice]:
    """Blame `delivery.timeout.ms` if one outage explains all missing outputs of an expectation."""
    if findings.lost or findings.given_up:
        return []  # these outputs were sent
    for downtime in _downtimes(events):
        for comparison in findings.comparisons:
            if why := explain_expiry(comparison, history, downtime):
                return [Advice("delivery.timeout.ms", why)]
    return []


def _downtimes(events: Sequence[Event]) -> Iterator[Downtime]:
    """Yield the time from each fault of a broker until the end of that broker's registration."""
    failed_ns: dict[int, int] = {}
    for event in events:
        if event["event"] == "fault_injected" and "broker" in event:
            failed_ns[event["broker"]] = event["t_ns"]
        elif event["event"] == "registration_ended" and event["broker"] in failed_ns:
            yield Downtime(event["broker"], failed_ns.pop(event["broker"]), event["t_ns"])


def _on_wrong_results(findings: Findings, history: ProgramHistory) -> Iterator[Advice]:
    if history.killed_ns and any(one.has_wrong_results for one in findings.differences):
        why = "the values are wrong after a restart"
        if findings.activity.read_twice:
            why += f", at which {records_were(findings.activity.read_twice)} read again"
        yield Advice("", f"{why}: store the state atomically with the offsets, and restore both")


def _on_retries(findings: Findings) -> Iterator[Advice]:
    if twice := findings.stored_twice_by_retries:
        yield Advice("enable.idempotence=true", f"{records_were(twice)} sent again and stored twice")


def for_their_libraries(advice: Iterable[Advice], history: ProgramHistory) -> list[Advice]:
    """Name each setting as the program's library does, unless the program uses several libraries."""
    libraries = {client.library.name for client in history.clients.values()} - {""}
    library, adapted = Library(libraries.pop() if len(libraries) == 1 else ""), []
    for setting, why in advice:
        spelling = library.spelling(own := library.setting(setting))
        adapted.append(Advice(own, f"{why} (in {library.name}: {spelling})" if spelling else why))
    return adapted


def portability_warnings(history: ProgramHistory) -> list[Advice]:
    """Return warnings about client behaviour that this cluster accepts but Apache Kafka rejects by default."""
    warnings: dict[object, Advice] = {}
    for entry in history.requests:
        if 0 < (timeout_ms := entry.session_timeout_ms) < KAFKA_SESSION_TIMEOUT_MS_MIN:
            why = f"the group {entry.group} uses {timeout_ms}; Apache Kafka rejects less than 6000 by default"
            warnings[entry.group] = Advice("session.timeout.ms", f"{why} (group.min.session.timeout.ms)")
        if entry.repeats_nonce:
            why = f"the client {entry.client_id} repeats its nonce in SCRAM, which Apache Kafka 4 rejects"
            warnings[entry.client_id, entry.api] = Advice("", f"{why}; use librdkafka 2.6.1 or later")
        for name, value, spelling in entry.misspelled:
            warnings[name, value] = Advice(name, f"Apache Kafka rejects the value {value}; write {spelling}")
        for batch in entry.batches:
            now_ms = (entry.t_ns + history.wall_clock_ns) // NS_PER_MS
            if batch.max_timestamp_ms > now_ms + KAFKA_TIMESTAMP_AFTER_MS_MAX:
                why = f"records for {batch.topic} have timestamps more than an hour ahead, which Apache Kafka 4"
                warnings[batch.topic, 0] = Advice("", f"{why} rejects by default (message.timestamp.after.max.ms)")
    return list(warnings.values())


# --- writes


def _lost(lost: list[SentBatch], history: ProgramHistory) -> Iterator[Advice]:
    if weak := [batch for batch in lost if batch.acks != ACKS_ALL]:
        awaited = "replication" if weak[0].acks else "an acknowledgement"
        yield Advice("acks=all", f"{_were(weak)} sent with acks={weak[0].acks}, which does not wait for {awaited}")
    if reused := [batch for batch in lost if batch.acks == ACKS_ALL and history.writes.reuses_sequence(batch)]:
        yield Advice(
            "",
            f"{_were(reused)} sent in a batch with the sequence number {reused[0].fields.sequence} of an earlier "
            "one, so the broker took it for a retry, as Apache Kafka does. This is a bug of the client library",
        )


def _given_up(batches: list[SentBatch], history: ProgramHistory) -> Iterator[Advice]:
    if not batches:
        return
    most = max(batches, key=lambda batch: len(batch.sent_ns))
    error = ErrorCode(most.error)  # type: ignore[call-arg]
    if error and not error.retriable:
        rejected = [batch for batch in batches if batch.error == error]
        yield Advice("", f"{_were(rejected)} rejected with {error.name}, which no retry fixes: handle delivery errors")
        return
    if history.stopped_ns:
        return  # after SIGTERM, the program may have exited before its retries or its timeout ran out
    # A paused broker logs a request when it resumes, so only the age of the records shows that a response was late.
    later_ns = (one.acked_ns for one in history.writes.batches if one.partition == most.partition)
    failed_ns = most.answered_ns or min((t_ns for t_ns in later_ns if t_ns > most.sent_ns[-1]), default=inf)
    is_prompt = failed_ns - history.wanted_ns(most) < SILENCE_NS
    response = error.name if error and (is_prompt or len(most.sent_ns) > 1) else "no response in time"
    attempts = _attempts(batches, history)
    if max(attempts) == 1 and not any(one.producer or len(one.sent_ns) > 1 for one in history.writes.batches):
        if is_prompt:
            yield Advice("retries", f"{_were(batches)} not retried after {error.name if error else 'a lost response'}")
        else:
            yield Advice("", f"{_were(batches)} not retried after a timeout: check retries and delivery.timeout.ms")
        return
    at_most = "at most " if len(attempts) > 1 else ""
    why = f"{_were(batches)} given up after {at_most}{plural(max(attempts), 'attempt')}, with {response}"
    # A limit on retries gives each record the same number of attempts. A timeout leaves fewer to those that queued.
    is_limited = attempts[max(attempts)] > 0.8 * attempts.total()
    is_quick = failed_ns - history.wanted_ns(most) < TIMEOUT_NS_MIN
    # A timeout can also expire while a rejected batch waits for its retry, for example until its new leader is known.
    had_retries_left = max(attempts) < _attempts_allowed(history, most.client_id)
    blames_retries = bool(error) and is_limited and not had_retries_left and (len(batches) > 2 or is_quick)
    names = ["retries", "delivery.timeout.ms"] if blames_retries else ["delivery.timeout.ms", "retries"]
    likely, other = map(history.library(most.client_id).setting, names)
    is_certain = blames_retries and (is_quick or attempts.total() >= RECORDS_FOR_A_PATTERN)
    is_ambiguous = error and is_limited and not is_certain and likely != other
    yield Advice(names[0], f"{why}; a low value of {other} has the same effect" if is_ambiguous else why)


def _attempts_allowed(history: ProgramHistory, client_id: str) -> int:
    """Return how many attempts a client's settings allow at least. Most libraries require retries for idempotence."""
    batches = (batch for batch in history.writes.batches if batch.client_id == client_id)
    return max(max(len(batch.sent_ns), 2 if batch.producer else 1) for batch in batches)


def _attempts(batches: list[SentBatch], history: ProgramHistory) -> Counter[int]:
    """Count the records of these batches by how often they were sent, in whichever batch."""
    sent = Counter(one for batch in history.writes.batches for one in set(batch.fields.ids) for _ in batch.sent_ns)
    return Counter(sent[batch.fields.ids[index]] for batch in batches for index in batch.indexes)


# --- commits


def _skipped(findings: Findings, history: ProgramHistory) -> Iterator[Advice]:
    latest = {partition for entry in history.requests for partition in entry.latest}
    for name, records in findings.skipped.items():
        partition = records[0].topic, records[0].partition
        where = "{}/{}".format(*partition)
        cursor = history.reads.groups[name].cursors[partition]
        if partition in history.reads.out_of_range or records[0] in findings.expired:
            yield from _out_of_range(name, records, findings, history, has_asked_for_end=partition in latest)
        elif partition in latest and cursor.had_no_offset:
            why = f"the group {name} had no committed offset for {where}, and asked for the end of the log"
            yield Advice("auto.offset.reset=earliest", why)
        elif partition in latest and (cursor.had_offset or cursor.commits):
            why = f"the group {name} had a committed offset for {where}, but asked for the end of the log"
            yield Advice("", f"{why}: do not seek to the end when partitions are assigned")
    for comparison in findings.comparisons:
        if comparison.regrouped and comparison.gone:
            old, new = comparison.regrouped
            yield Advice("group.id", f"the service restarted in the group {new}, without the offsets of {old}")
        elif comparison.group and (records := [one for one in comparison.before_start if one[:2] in latest]):
            why = f"{records_were(len(records))} never read, beginning with {records[0]}: the group"
            yield Advice("auto.offset.reset=earliest", f"{why} {comparison.group.name} began at the end of the log")


def _out_of_range(
    group: str, records: list[TopicRecord], findings: Findings, history: ProgramHistory, *, has_asked_for_end: bool
) -> Iterator[Advice]:
    """Yield advice for a group that has skipped records because its position was no longer in the log.

    Example: retention deletes offset 3 before the group has read it. Its fetch gets OFFSET_OUT_OF_RANGE, and with
    `auto.offset.reset=latest` it also skips the offsets 4 to 9, which still exist. The program has not sought.
    """
    first = records[0]
    why = f"{first.topic}/{first.partition} no longer had offset {first.offset} when the group {group} needed it"
    yield Advice("retention.ms", f"{why}: let the topic keep its records for longer than the group can lag")
    position = history.reads.out_of_range.get(first[:2], inf)
    beyond = [one for one in records if one[:2] == first[:2] and one.offset > position and one not in findings.expired]
    if has_asked_for_end and beyond:
        yield Advice("auto.offset.reset=earliest", "after OFFSET_OUT_OF_RANGE, the group asked for the end of the log")


def _commits(comparison: Comparison, history: ProgramHistory, *, is_explained: bool) -> Iterator[Advice]:
    """Yield advice on why inputs were committed before their output was acknowledged.

    If `is_explained` is true, the missing outputs already have a known cause, and only late ones are considered.
    """
    violations = comparison.at_risk if is_explained else [*comparison.at_risk, *comparison.gone]
    if (group := comparison.group) is None or not violations or not violations[0].committed_ns:
        return
    times_ns = comparison.commits_ns
    commits = "the one early commit" if len(times_ns) == 1 else f"all {len(times_ns)} early commits"

    def is_last_before(changes_ns: Iterable[int], t_ns: int) -> bool:
        """Return whether the commit at `t_ns` was the last one before one of these changes of the membership."""
        next_ns = min((one for one in (*group.commits_ns, history.killed_ns) if one > t_ns + AT_ONCE_NS), default=inf)
        return any(t_ns <= change_ns <= min(t_ns + CAUSED_WITHIN_NS, next_ns) for change_ns in changes_ns)

    if all(is_last_before(group.leaves_ns, t_ns) or 0 < history.stopped_ns < t_ns for t_ns in times_ns):
        why = f"{commits} came as a consumer shut down"
        yield Advice("", f"{why}: finish or discard what was polled before the last commit, which close() may make")
    elif all(is_last_before([*group.rebalances_ns, *group.leaves_ns], t_ns) for t_ns in times_ns):
        why = f"{commits} came as a consumer gave up its partitions in a rebalance"
        yield Advice("", f"{why}: when partitions are revoked, finish their pending records before committing")
    elif early := next(_acknowledged_late(comparison), None):
        yield _early_commit(*early, group)
    elif not is_explained and (pending := _pending_output(comparison, history)):
        yield _early_commit(comparison.gone[0], pending, group)


def _pending_output(comparison: Comparison, history: ProgramHistory) -> SentBatch | None:
    """Return an output batch that was still unacknowledged when the program was killed after the first early commit."""
    if not comparison.gone or history.killed_ns < comparison.gone[0].committed_ns:
        return None
    outputs = (one for one in history.writes.batches if one.partition[0] in comparison.expectation.output_topics)
    return next((one for one in outputs if one.acks and not one.acked_ns and one.sent_ns[0] < history.killed_ns), None)


def _acknowledged_late(comparison: Comparison) -> Iterator[tuple[Violation, SentBatch]]:
    """Yield each input that was committed before its output was acknowledged, with the batch of that output.

    Batches with `acks=0` are left out. A client reports them as delivered at once, so advice to wait for the delivery
    report would not help.
    """
    for violation in comparison.at_risk:
        if violation.is_certain and violation.output and (batch := violation.output.batch) and batch.acks:
            yield violation, batch


def _early_commit(violation: Violation, output: SentBatch, group: Group) -> Advice:
    record, committed_ns = violation.record, violation.committed_ns
    evidence = f"{record} was committed before its output was acknowledged"
    if (sent_ns := output.sent_ns[0]) > committed_ns:
        evidence = f"{record} was committed {(sent_ns - committed_ns) / NS_PER_MS:.0f} ms before its output was sent"
    if output.fields.transactional and not group.producer_ids:
        why = f"{record} was committed outside the transaction of its output, and before it"
        return Advice("", f"{why}: send the offsets to the transaction")
    if _commits_automatically(group):
        why = f"the group commits every {AUTO_COMMIT_S:.0f} s, whatever the producer has delivered"
        return Advice("enable.auto.commit=false", f"{why}; {evidence}")
    return Advice("", f"{evidence}: commit an offset only after the producer has reported its output as delivered")


def _commits_automatically(group: Group) -> bool:
    """Return whether most of a group's commits come at the default auto-commit interval."""
    pauses_s = [(after - before) / NS_PER_S for before, after in pairwise(group.commits_ns)]
    return 2 * sum(abs(pause_s - AUTO_COMMIT_S) < 0.2 for pause_s in pauses_s) >= max(1, len(pauses_s))


def _read_again(records: int, history: ProgramHistory) -> Iterator[Advice]:
    if not records:
        return
    for group in history.reads.groups.values():
        if not any(t_ns > history.fault_ns for cursor in group.cursors.values() for t_ns in cursor.rewinds_ns):
            continue
        again, lifetime_s = f"{records_were(records)} read again", (group.last_ns - group.first_ns) / NS_PER_S
        if group.members and not group.commits_ns and not group.producer_ids and lifetime_s > 2 * AUTO_COMMIT_S:
            yield Advice("enable.auto.commit", f"{again}: {group.name} committed nothing in {lifetime_s:.0f} s")
        # If the repeated records span more than two commit intervals, a shorter interval would not have helped.
        has_backlog = any(cursor.rewound_by_ns > 2 * AUTO_COMMIT_S * NS_PER_S for cursor in group.cursors.values())
        if _commits_automatically(group) and not has_backlog:
            why = f"{again}: the group {group.name} commits every {AUTO_COMMIT_S:.0f} s"
            yield Advice("auto.commit.interval.ms", why)


# --- waits


def _open_transaction(wait: Wait, history: ProgramHistory) -> Iterator[Advice]:
    """Yield advice if a consumer spent most of the wait asking for offsets that an open transaction had locked."""
    entries = [entry for entry in history.requests if entry.locked_groups and entry.t_ns > wait.begin_ns]
    locked_ns = entries[-1].t_ns - entries[0].t_ns if entries else 0
    if locked_ns > max(SILENCE_NS, (wait.end_ns - wait.begin_ns) / 2):
        yield Advice(
            "transaction.timeout.ms",
            f"the group {entries[0].locked_groups[0]} got UNSTABLE_OFFSET_COMMIT for {locked_ns / NS_PER_S:.1f} s, "
            "because another instance had left a transaction open; reusing its transactional.id aborts that at once",
        )


def _dead_member(wait: Wait, history: ProgramHistory) -> Iterator[Advice]:
    """Yield advice if the wait ended when the session of a dead group member expired."""
    for entry in history.requests:
        joining_ns = min(entry.t_ns, wait.end_ns) - max(entry.arrived_ns, wait.begin_ns)
        if entry.step != "join" or joining_ns < SILENCE_NS:
            continue
        for member in history.reads.groups[entry.group].members.values():
            expired_ns = member.last_ns + member.session_timeout_ns
            if not member.has_left and member.last_ns < entry.asked_ns and abs(entry.t_ns - expired_ns) < SILENCE_NS:
                yield Advice(
                    "session.timeout.ms",
                    f"the group {entry.group} waited {joining_ns / NS_PER_S:.1f} s for a member that had ended "
                    f"without leaving it, until its session of {member.session_timeout_ns / NS_PER_S:g} s expired",
                )


class _Failover(NamedTuple):
    """A change of leader that a client had to follow."""

    fault: Event
    """The fault of the broker that the client had been using."""
    leader: int
    begin_ns: int
    """When the new leader was ready, and the client had a record to write or to read."""
    end_ns: int
    """When the client first asked the new leader for the partition."""


def _late_failover(wait: Wait, history: ProgramHistory, events: Sequence[Event]) -> Iterator[Advice]:
    """Yield advice on why a client was slow to contact a partition's new leader after a failover."""
    requests = [entry for entry in history.requests if entry.client_id == wait.client_id]
    if wait.client_id is None or (failover := _failover_during(wait, requests, events)) is None:
        return
    if failover.fault["kind"] in _SILENT_FAULTS:
        causes = _waited_for_silent_broker(failover, events)
    elif wait.verb != "write":
        return  # a consumer may have been busy
    elif history.library(wait.client_id).name == "librdkafka" and _had_one_connection(failover, requests):
        broker = failover.fault["broker"]
        why = f"its only connection was to broker {broker}, and librdkafka looks for another once a second"
        causes = iter([Advice("enable.sparse.connections=false", why)])
    else:
        causes = chain(_kept_stale_metadata(failover, requests), _reconnected_late(failover, requests, events))
    (topic, number), late_s = wait.partition, (failover.end_ns - failover.begin_ns) / NS_PER_S
    for setting, why in causes:
        yield Advice(
            setting, f"{topic}/{number} had a new leader for {late_s:.1f} s before the program asked it: {why}"
        )


def _failover_during(wait: Wait, requests: Sequence[LogEntry], events: Sequence[Event]) -> _Failover | None:
    """Return the failover that a client waited for, or None if the broker that it was using has not failed."""
    elections = [event for event in events if event["event"] == "leader_started" and event["t_ns"] < wait.end_ns]
    elections = [event for event in elections if (event["topic"], event["partition"]) == wait.partition]
    faults = _broker_faults(events)
    if not faults or not elections or elections[-1]["t_ns"] < faults[0]["t_ns"]:
        return None
    leader, elected_ns = elections[-1]["broker"], elections[-1]["t_ns"]
    begin_ns = max(elected_ns, wait.begin_ns)
    parts = attrgetter("batches" if wait.verb == "write" else "fetched")
    for_partition = [entry for entry in requests if any(one[:2] == wait.partition for one in parts(entry))]
    old_leader = next((entry.broker for entry in reversed(for_partition) if entry.t_ns < elected_ns), None)
    fault = next((one for one in reversed(faults) if one["broker"] == old_leader and one["t_ns"] < begin_ns), None)
    if fault is None:
        return None
    asked_ns = (entry.arrived_ns for entry in for_partition if entry.broker == leader and entry.t_ns >= begin_ns)
    return _Failover(fault, leader, begin_ns, max(begin_ns, min(next(asked_ns, wait.end_ns), wait.end_ns)))


def _broker_faults(events: Sequence[Event]) -> list[Event]:
    return [event for event in events if event["event"] == "fault_injected" and "broker" in event]


def _waited_for_silent_broker(failover: _Failover, events: Sequence[Event]) -> Iterator[Advice]:
    """Yield advice if the old leader was paused or cut off for long, so that only a timeout could end the wait."""
    fault, _, begin_ns, end_ns = failover
    healed_ns = (one["t_ns"] for one in events if one["event"] == "fault_healed" and one["fault"] == fault["fault"])
    if min(next(healed_ns, end_ns), end_ns) - begin_ns > SILENCE_NS:
        yield Advice("request.timeout.ms", f"it waited for a response from broker {fault['broker']}, which was silent")


def _kept_stale_metadata(failover: _Failover, requests: Sequence[LogEntry]) -> Iterator[Advice]:
    """Yield advice if a client's writes were rejected, and it asked for metadata only just before it succeeded."""
    _, _, begin_ns, end_ns = failover
    during = [entry for entry in requests if begin_ns < entry.arrived_ns <= end_ns]
    rejected = [entry for entry in during if any(one.error for one in entry.produced)]
    has_asked = any(entry.api == "Metadata" and entry.t_ns <= end_ns - AT_ONCE_NS for entry in during)
    if end_ns - begin_ns > SILENCE_NS and rejected and not has_asked:
        yield Advice("metadata.max.age.ms", f"{len(rejected)} writes were rejected, and it did not ask for metadata")


def _reconnected_late(failover: _Failover, requests: Sequence[LogEntry], events: Sequence[Event]) -> Iterator[Advice]:
    """Yield advice if the new leader had been down itself, and the client was slow to connect to it again."""
    _, leader, begin_ns, end_ns = failover
    contacts_ns = (one.arrived_ns for one in requests if one.broker == leader and begin_ns < one.arrived_ns <= end_ns)
    was_down = any(one["broker"] == leader and one["kind"] not in _SILENT_FAULTS for one in _broker_faults(events))
    if was_down and min(contacts_ns, default=end_ns) - begin_ns > SILENCE_NS:
        yield Advice("reconnect.backoff.max.ms", f"it had not reconnected since broker {leader} was down")


def _had_one_connection(failover: _Failover, requests: Sequence[LogEntry]) -> bool:
    """Return whether a client used only the failed broker, and was then silent until it opened a new connection."""
    fault, _, begin_ns, end_ns = failover
    setup = ("ApiVersions", "Metadata", "InitProducerId")
    used = {entry.broker for entry in requests if entry.t_ns < fault["t_ns"] and entry.api not in setup}
    after = next((entry for entry in requests if entry.t_ns > fault["t_ns"] and entry.broker != fault["broker"]), None)
    has_reconnected_late = after is not None and after.api == "ApiVersions" and after.t_ns - begin_ns > IDLE_SCAN_NS
    return end_ns - begin_ns > IDLE_SCAN_NS and used == {fault["broker"]} and has_reconnected_late


def _were(batches: list[SentBatch]) -> str:
    return records_were(sum(batch.records for batch in batches))
