"""Derives the fault points to try from a program's fault-free run, ordered so that the likeliest bugs come first."""

import math
from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from typing import Final

from brokerdemo.durations import NS_PER_MS
from brokerdemo.judge.history import ProgramHistory
from brokerdemo.kafka.request_faults import (
    KILL_CLIENT_AFTER_MS,
    LEGAL_ERRORS,
    Action,
    Point,
    RequestFacts,
    unmet_condition,
)

WRITES: Final = ("Produce", "OffsetCommit", "TxnOffsetCommit", "EndTxn")
"""The request types whose effects other programs can see. Every fault is tried on them."""
OTHERS: Final = (
    "AddPartitionsToTxn", "AddOffsetsToTxn", "InitProducerId", "JoinGroup", "SyncGroup", "ConsumerGroupHeartbeat",
    "OffsetFetch", "ListOffsets", "Fetch",
)  # fmt: skip
"""The request types on which only a lost response and the most common errors are tried."""
COMMON_ERRORS: Final = ("NOT_COORDINATOR", "COORDINATOR_LOAD_IN_PROGRESS", "NOT_LEADER_OR_FOLLOWER")
LASTING_PRODUCE_ERRORS: Final = ("MESSAGE_TOO_LARGE", "TOPIC_AUTHORIZATION_FAILED")
"""Non-retriable errors. Both are tried because a client may raise one as an exception and only report the other."""
DELAY_MS: Final = 2500
LONG_HOLD_MS: Final = 6000
"""How long to hold a Produce request so that a program times out, as with `flush(5)`, and commits anyway."""
KILL_CLIENT_AFTER_MS_MAX: Final = 10_000


def points_of(history: ProgramHistory, *, until_ns: int | None = None, by_topic: bool = True) -> list[Point]:
    """Return a point for each fault and each request type of a clean run, except combinations impossible in Kafka.

    The points target requests before `until_ns` where possible, so that further input follows the fault. With
    `by_topic`, a program that writes to several topics gets separate Produce points for each topic.
    """
    points = _Points(history, until_ns, by_topic)
    return [point for point in dict.fromkeys(points.all()) if points.is_possible(point)]


class _Points:
    def __init__(self, history: ProgramHistory, until_ns: int | None, by_topic: bool) -> None:
        self._sent = cache(history.sent)
        self._until_ns = until_ns
        topics = sorted({topic for topic, _ in history.writes.partitions})
        self._topics = topics if by_topic and len(topics) > 1 else [""]

    def is_possible(self, point: Point) -> bool:
        requests = self._sent(point.request)
        facts = (RequestFacts(one.api, "", acks=one.acks, transactional=bool(one.transactional_id)) for one in requests)
        return any(not unmet_condition(point, one) for one in facts)

    def all(self) -> Iterator[Point]:
        waits_for_replicas = all(entry.acks == -1 for entry in self._sent("Produce"))
        if not waits_for_replicas:
            yield from self._at("Produce", Action.KILL_LEADER_AHEAD, after=True)
        yield from self._at("Produce", Action.KILL_CLIENT, ms=self._time_to_commit_ms())
        yield from self._at("Produce", Action.DROP, after=True)
        for request in WRITES[1:]:
            yield from self._at(request, Action.KILL_CLIENT)
        for error in LASTING_PRODUCE_ERRORS:
            yield from self._at("Produce", Action.ERROR, error=error)
        yield from self._at("OffsetCommit", Action.EXPEL)
        yield from self._at("TxnOffsetCommit", Action.EXPEL)
        yield from self._at("EndTxn", Action.EXPIRE)
        for request in WRITES:
            yield from self._at(request, Action.KILL_CLIENT, after=True)
        if self._time_to_commit_ms() < LONG_HOLD_MS:
            yield from self._at("Produce", Action.KILL_CLIENT, ms=LONG_HOLD_MS)
        for request in WRITES[1:]:
            yield from self._at(request, Action.DROP, after=True)
        for request in WRITES:
            yield from self._at(request, Action.DELAY, after=True, ms=DELAY_MS)
            for after, errors in ((True, LEGAL_ERRORS[request].after), (False, LEGAL_ERRORS[request].before)):
                for error in errors:
                    yield from self._at(request, Action.ERROR, after=after, error=error)
            yield from self._at(request, Action.DROP)
            yield from self._at(request, Action.KILL_BROKER, after=True)
        if waits_for_replicas:
            yield from self._at("Produce", Action.KILL_LEADER_AHEAD, after=True)
        # Also try the first request: no offset is committed yet, and a program may alternate two kinds of commit.
        for request, after in (("Produce", False), ("OffsetCommit", True)):
            yield from (replace(one, nth=1) for one in self._at(request, Action.KILL_CLIENT, after=after))
        if not any(map(self._sent, WRITES)):  # a sink with its own offsets can crash only at a Fetch
            yield from (replace(one, nth=2) for one in self._at("Fetch", Action.KILL_CLIENT))
        for request in OTHERS:
            for point in self._at(request, Action.DROP, after=True):
                # The first JoinGroup only obtains a member id. If that response is lost, the group waits a session
                # timeout.
                is_second = request == "JoinGroup" and len(self._sent(request)) > 1
                yield replace(point, nth=2) if is_second else point
            for error in LEGAL_ERRORS[request].before:
                if error in COMMON_ERRORS:
                    yield from self._at(request, Action.ERROR, error=error)

    def _at(
        self, request: str, action: Action, *, after: bool = False, error: str = "", ms: int = 0
    ) -> Iterator[Point]:
        """Yield the point for a request type, or one point per topic if the program writes to several topics.

        The fault targets the second request if that has a successor, so that it has a predecessor too. For Fetch it
        always targets the first, which may return the entire input.
        """
        for topic in self._topics if request == "Produce" else [""]:
            sent = [one for one in self._sent(request) if not topic or any(b.topic == topic for b in one.batches)]
            early = sent[:-1] if self._until_ns is None else [one for one in sent if one.arrived_ns < self._until_ns]
            if sent:
                yield Point(request, action, after, 2 if len(early) > 1 and request != "Fetch" else 1, error, ms, topic)

    def _time_to_commit_ms(self) -> int:
        """Return how long to hold a Produce request so that a periodic commit overtakes it, or 0 to use the default."""
        commits = [entry.t_ns for entry in self._sent("OffsetCommit")]
        writes = (entry.t_ns for entry in self._sent("Produce"))
        gaps_ns = [min((commit for commit in commits if commit > t_ns), default=t_ns) - t_ns for t_ns in writes]
        gap_ms = max(gaps_ns, default=0) / NS_PER_MS
        if gap_ms < KILL_CLIENT_AFTER_MS / 2:
            return 0
        return min(KILL_CLIENT_AFTER_MS_MAX, 500 * math.ceil(1.2 * gap_ms / 500 + 1))
