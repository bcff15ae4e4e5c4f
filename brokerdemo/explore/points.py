"""Derives the fault points to try from a program's fault-free run, ordered so that the likeliest bugs come first."""

import math
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from brokerdemo.durations import NS_PER_MS
from brokerdemo.explore.trace import Trace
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


def points_of(trace: Trace, *, by_topic: bool = True) -> list[Point]:
    """Return a point for each fault and each request type in the trace, except combinations impossible in Kafka.

    With `by_topic`, a program that writes to several topics gets separate Produce points for each topic.
    """
    return [point for point in dict.fromkeys(_Points(trace, by_topic).all()) if _is_possible(point, trace)]


def _is_possible(point: Point, trace: Trace) -> bool:
    return any(
        not unmet_condition(
            point,
            RequestFacts(point.request, "", acks=line.get("acks"), transactional=bool(line.get("transactional_id"))),
        )
        for line in trace.requests(point.request)
    )


class _Points:
    def __init__(self, trace: Trace, by_topic: bool) -> None:
        self._trace = trace
        self._by_topic = by_topic and len(trace.produces_by_topic) > 1

    def all(self) -> Iterator[Point]:
        waits_for_replicas = all(line["acks"] == -1 for line in self._trace.requests("Produce"))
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
        for request in OTHERS:
            for point in self._at(request, Action.DROP, after=True):
                # The first JoinGroup only obtains a member id. If that response is lost, the group waits a session
                # timeout.
                is_second = request == "JoinGroup" and len(self._trace.requests(request)) > 1
                yield replace(point, nth=2) if is_second else point
            for error in LEGAL_ERRORS[request].before:
                if error in COMMON_ERRORS:
                    yield from self._at(request, Action.ERROR, error=error)

    def _at(
        self, request: str, action: Action, *, after: bool = False, error: str = "", ms: int = 0
    ) -> Iterator[Point]:
        """Yield the point for a request type, or one point per topic if the program writes to several topics.

        If there are three or more such requests, the fault targets the second, which has a predecessor and a successor.
        For Fetch it always targets the first, which may return the entire input.
        """
        counts = {"": len(self._trace.requests(request))}
        if request == "Produce" and self._by_topic:
            counts = dict(sorted(self._trace.produces_by_topic.items()))
        for topic, count in counts.items():
            if count:
                yield Point(request, action, after, 2 if count >= 3 and request != "Fetch" else 1, error, ms, topic)

    def _time_to_commit_ms(self) -> int:
        """Return how long to hold a Produce request so that a periodic commit overtakes it, or 0 to use the default."""
        commits = [line["t_ns"] for line in self._trace.requests("OffsetCommit")]
        gaps_ns = [
            min((commit for commit in commits if commit > line["t_ns"]), default=line["t_ns"]) - line["t_ns"]
            for line in self._trace.requests("Produce")
        ]
        gap_ms = max(gaps_ns, default=0) / NS_PER_MS
        if gap_ms < KILL_CLIENT_AFTER_MS / 2:
            return 0
        return min(KILL_CLIENT_AFTER_MS_MAX, 500 * math.ceil(1.2 * gap_ms / 500 + 1))
