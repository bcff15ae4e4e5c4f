"""The settings that would have helped a program, each with the evidence for it.

A setting is named only if the requests of the program point to it. The names are those of Kafka's Java client; most
other clients have the same ones.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import pairwise
from statistics import median
from typing import Any, NamedTuple

from brokerdemo.certify.history import Findings, ProgramHistory, Wait
from brokerdemo.certify.records import NS_PER_S, Line, SentBatch
from brokerdemo.kafka.errors import ErrorCode

ACKS_ALL = -1
RARE_COMMITS_S = 0.9
REJECTED_AT_ONCE_NS = NS_PER_S // 10
SILENCE_S = 1
"""A client that asks the new leader within this time needs no advice."""

Event = Mapping[str, Any]


class Advice(NamedTuple):
    """`setting` is empty where no setting would have helped."""

    setting: str
    why: str


def advise(found: Findings, history: ProgramHistory, events: Iterable[Event]) -> list[Advice]:
    """What to change. `events` are those of the cluster since the fault."""
    advice = []
    if found.lost:
        advice.append(_advise_lost(found.lost))
    if found.given_up:
        advice.append(_advise_given_up(found.given_up, history))
    if found.stored_twice:
        advice.append(Advice("enable.idempotence=true", f"{_were(found.stored_twice)} sent again and stored twice"))
    if found.skipped:
        advice.append(_advise_skipped(found, history))
    for copies, missing in found.not_copied.items():
        what = f"{_were(missing)} committed before the copy in {copies} was acknowledged"
        advice.append(Advice("", f"{what}: wait for the producer (flush) before each commit"))
    if found.read_twice and (rare := _advise_commits(found, history)):
        advice.append(rare)
    if found.longest_wait is not None and (slow := _advise_wait(found.longest_wait, history, list(events))):
        advice.append(slow)
    return advice


def _advise_lost(lost: list[SentBatch]) -> Advice:
    weak = [batch for batch in lost if batch.acks != ACKS_ALL]
    if not weak:
        return Advice("", f"{_were(lost)} lost in spite of acks=all: this is a bug in brokerdemo")
    return Advice("acks=all", f"{_were(weak)} sent with acks={weak[0].acks}, and only their leader had them")


def _advise_given_up(batches: list[SentBatch], history: ProgramHistory) -> Advice:
    most = max(batches, key=lambda batch: len(batch.sent_ns))
    error = ErrorCode(most.error)  # type: ignore[call-arg]
    rejected = f"{error.name}" if error else "no answer"
    if error and not error.retriable:
        return Advice("", f"{_were(batches)} rejected with {rejected}")
    # After a late answer, or none, there may have been no time left.
    at_once = error and most.answered_ns - most.sent_ns[-1] < REJECTED_AT_ONCE_NS
    if at_once and len(most.sent_ns) == 1 and not history.writes.sends_again:
        return Advice("retries", f"{_were(batches)} sent once, got {rejected}, and were not sent again")
    tried_s = (most.sent_ns[-1] - most.sent_ns[0]) / NS_PER_S
    attempts = "1 attempt" if len(most.sent_ns) == 1 else f"{len(most.sent_ns)} attempts in {tried_s:.1f} s"
    return Advice("delivery.timeout.ms", f"{_were(batches)} given up after {attempts}, with {rejected}")


def _advise_skipped(found: Findings, history: ProgramHistory) -> Advice:
    (topic, number), _ = max(found.skipped.items(), key=lambda item: item[1])
    where = f"{topic}/{number}" + (" and others" if len(found.skipped) > 1 else "")
    what = f"{_were(sum(found.skipped.values()))} passed in {where} and never fetched"
    if any([topic, number] in line.get("latest", ()) for line in history.requests):
        return Advice("auto.offset.reset=earliest", f"{what}: it had asked for the end of the log")
    return Advice("", f"{what}: go on where the group has committed, and commit only what was processed")


def _advise_commits(found: Findings, history: ProgramHistory) -> Advice | None:
    commits = [line["t_ns"] for line in history.requests if "committed" in line]
    if not commits:
        return Advice("enable.auto.commit", f"{_were(found.read_twice)} read again: it commits no offsets")
    pauses_s = sorted((b - a) / NS_PER_S for a, b in pairwise(commits))
    if not pauses_s:
        return None
    usual_s, spread_s = median(pauses_s), pauses_s[len(pauses_s) * 3 // 4] - pauses_s[len(pauses_s) // 4]
    if usual_s < RARE_COMMITS_S or spread_s > usual_s / 10:
        return None  # the program itself commits, whenever it has done something
    return Advice("auto.commit.interval.ms", f"{_were(found.read_twice)} read again: it commits every {usual_s:.1f} s")


def _advise_wait(wait: Wait, history: ProgramHistory, events: list[Event]) -> Advice | None:
    """Why the program was silent for a part of this wait, although a broker led the partition."""
    silence = max(_silences(wait, history, events), key=lambda one: one.end_ns - one.begin_ns)
    lasted_s = (silence.end_ns - silence.begin_ns) / NS_PER_S
    if lasted_s < SILENCE_S:
        return None
    during = [line for line in history.requests if silence.begin_ns < _asked_ns(line) <= silence.end_ns]
    joining_s = (
        max((line["t_ns"] - line["asked_ns"] for line in during if line["api"] == "JoinGroup"), default=0) / NS_PER_S
    )
    if joining_s > SILENCE_S:
        return Advice("session.timeout.ms", f"its group waited {joining_s:.1f} s for a member that was gone")
    topic, number = wait.partition
    late = f"{topic}/{number} had a new leader for {lasted_s:.1f} s before the program asked it"
    if _hung_ns(events, silence) > SILENCE_S * NS_PER_S:
        return Advice("request.timeout.ms", f"{late}: it waited for the answer of a broker that was silent")
    looked_ns = min((_asked_ns(line) for line in during if line["api"] == "Metadata"), default=silence.end_ns)
    if looked_ns - silence.begin_ns > SILENCE_S * NS_PER_S:
        return Advice("metadata.max.age.ms", f"{late}: it did not look for the new leader")
    connected_ns = min((_asked_ns(line) for line in during if line["broker"] == silence.leader), default=silence.end_ns)
    if connected_ns - silence.begin_ns > SILENCE_S * NS_PER_S:
        return Advice("reconnect.backoff.max.ms", f"{late}: it did not connect to broker {silence.leader}")
    return None


class _Silence(NamedTuple):
    """The time from a broker's becoming the leader to the program's first request to it."""

    leader: int
    begin_ns: int
    end_ns: int


def _silences(wait: Wait, history: ProgramHistory, events: list[Event]) -> Iterator[_Silence]:
    led = [
        (event["t_ns"], event["broker"])
        for event in events
        if event["event"] == "leader_started"
        and (event["topic"], event["partition"]) == wait.partition
        and event["t_ns"] < wait.end_ns
    ]
    asked = [(_asked_ns(line), line["broker"]) for line in history.requests if _concerns(line, wait)]
    yield _Silence(-1, wait.begin_ns, wait.begin_ns)
    for (led_ns, leader), (until_ns, _) in pairwise([*led, (wait.end_ns, -1)]):
        begin_ns = max(led_ns, wait.begin_ns)
        answered = (t_ns for t_ns, broker in asked if broker == leader and t_ns >= begin_ns)
        yield _Silence(leader, begin_ns, min(next(answered, until_ns), until_ns))


def _asked_ns(line: Line) -> int:
    asked_ns: int = line.get("asked_ns", line["t_ns"])
    return asked_ns


def _concerns(line: Line, wait: Wait) -> bool:
    """Whether the request is one for the partition that was waited for."""
    asked = line.get("batches" if wait.verb == "write" else "fetched", ())
    return any((one["topic"], one["partition"]) == wait.partition for one in asked)


def _hung_ns(events: list[Event], silence: _Silence) -> int:
    """For how much of this time a broker hung, or was cut off."""
    healed = {e["fault"]: e["t_ns"] for e in events if e["event"] == "fault_healed"}
    hangs = [
        (event["t_ns"], healed.get(event["fault"], silence.end_ns))
        for event in events
        if event["event"] == "fault_injected" and event["kind"] in ("pause", "cut")
    ]
    return max((min(end, silence.end_ns) - max(begin, silence.begin_ns) for begin, end in hangs), default=0)


def _were(counted: int | list[SentBatch]) -> str:
    count = counted if isinstance(counted, int) else sum(batch.records for batch in counted)
    return "1 record was" if count == 1 else f"{count} records were"
