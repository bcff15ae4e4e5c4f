"""Derives the fault points to try from a program's fault-free run, ordered so that the likeliest bugs come first."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from itertools import pairwise, takewhile
from typing import Final

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.kafka.api.produce import ACKS_ALL
from brokerdemo.kafka.request_faults import (
    IMPLICIT_ADDS,
    KAFKA_OUTAGE_MS,
    KILL_CLIENT_AFTER_MS,
    LEGAL_ERRORS,
    REBALANCE_ERRORS,
    STALE_EPOCH,
    Action,
    Point,
    RequestFacts,
    unmet_condition,
)
from brokerdemo.kafka.request_log_entry import LogEntry
from brokerdemo.testing.explore.planning.destination import (
    DESTINATION,
    REFUSED,
    DestinationObservations,
    DestinationPoint,
    Request,
)
from brokerdemo.testing.judge.findings import Comparison
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.known_bugs import always_hangs_at

WRITES: Final = ("Produce", "OffsetCommit", "TxnOffsetCommit", "EndTxn")
"""The request types whose effects other programs can see. They get the most kinds of fault."""
OTHERS: Final = (
    "AddPartitionsToTxn",
    "AddOffsetsToTxn",
    "InitProducerId",
    "JoinGroup",
    "SyncGroup",
    "ConsumerGroupHeartbeat",
    "OffsetFetch",
    "ListOffsets",
    "Fetch",
)
"""The request types on which only a lost response and the most common errors are tried."""
COMMON_ERRORS: Final = (
    "NOT_COORDINATOR",
    "COORDINATOR_LOAD_IN_PROGRESS",
    "NOT_LEADER_OR_FOLLOWER",
    "FENCED_LEADER_EPOCH",
)
DELAY_MS: Final = 2500
"""How late a request or a response is: beyond the timeouts of 1 or 2 s that programs commonly set."""
OUTAGE_MS: Final = 4000
"""How long a retriable error persists: longer than five retries with the usual backoff."""
LONG_HOLD_MS: Final = 6000
"""How long to hold a Produce request so that a program times out, as with `flush(5)`, and commits anyway."""
MID_BATCH_MS: Final = 50
"""How soon after a fetch to kill a program, so that it is still processing the records.

We read the request logs at about this interval, so we cannot react sooner.
"""
KILL_CLIENT_AFTER_MS_MAX: Final = 10_000
"""The longest hold of a write. It covers two automatic commits, and stays below the request timeouts of clients."""
EARLY_COMMITS_MAX: Final = 4
"""The most points that `early_commit_points` derives for one output topic of one clean run."""
DESTINATION_REQUESTS_MAX: Final = 12
"""How many requests to a destination get points. A new connection with TLS, a login and a transaction take nine."""


def destination_points(requests: Sequence[Request], pause_ns: int) -> list[Point]:
    """Return the points at a destination.

    Args:
        requests: The requests with which a clean run wrote one record. Any of them may make the write take effect.
        pause_ns: The longest time for which the program made no progress, such as its commit interval.
    """
    requests = requests[:DESTINATION_REQUESTS_MAX]
    # The write is held until the program has had the time to commit its input, so that the kill would lose it.
    hold_ms = _ms_until_idle(pause_ns)
    numbers = [request.number for request in requests] or [1]  # without a known request, still try the first
    points: list[Point] = [DestinationPoint(DESTINATION, Action.KILL_CLIENT, nth=nth, ms=hold_ms) for nth in numbers]
    # A request that the server does not reply to, as with syslog, has no reply to drop.
    points += [_lost_reply(request) for request in requests if request.replied_ns]
    points.append(DestinationPoint(DESTINATION, Action.ERROR, error=REFUSED, ms=OUTAGE_MS))
    # A program may commit only once its write has timed out. A longer `hold_ms` already covers that.
    if hold_ms < LONG_HOLD_MS:
        points.append(DestinationPoint(DESTINATION, Action.KILL_CLIENT, ms=LONG_HOLD_MS))
    return points


def mid_batch_points(destination: DestinationObservations) -> list[Point]:
    """Return the points that close the connection to the destination while a batch of several records is written.

    That batch is the input after the probe. If one record takes three requests, BEGIN, INSERT and COMMIT, then the
    third request for a batch is its second INSERT. The sixth gets a point too, because the program may receive the
    first record alone, and the others as a second batch.
    """
    per_record = len(destination.probe_requests)
    # A batch job has no probe, and a program that buffers its writes may send nothing for a single record.
    if not destination.probe or not per_record:
        return []
    after_probe = (request for request in destination.requests if request.batch_start > destination.probe)
    of_batch = [request for request in after_probe if request.replied_ns]
    return [_lost_reply(of_batch[nth - 1]) for nth in (per_record, 2 * per_record) if nth <= len(of_batch)]


def _lost_reply(request: Request) -> Point:
    return DestinationPoint(DESTINATION, Action.DROP, after=True, nth=request.number)


def _ms_until_idle(pause_ns: int) -> int:
    """Return the milliseconds in which a program does all that it can with the input that it has.

    This is its longest pause, plus a fifth and 500 ms as a margin, rounded up to whole seconds.
    """
    return 1000 * math.ceil(0.5 + 1.2 * pause_ns / NS_PER_S)


def points_of(
    history: ProgramHistory,
    *,
    until_ns: int | None = None,
    by_topic: bool = True,
    is_service: bool = False,
    may_run_twice: bool = False,
    pause_ns: int = 0,
    commits_on_timer: bool = False,
) -> list[Point]:
    """Return a point for each fault and each request type of a clean run, except combinations impossible in Kafka.

    Args:
        history: The requests of the clean run.
        until_ns: When it had processed the first part of its input. The points target earlier requests, so that input
            follows the fault.
        by_topic: Give a program that writes to several topics separate Produce points for each topic.
        is_service: Include SIGTERM, and the faults that wait for a heartbeat or an idle connection.
        may_run_twice: Include the faults with a second instance.
        pause_ns: The longest time for which the program made no progress.
        commits_on_timer: Include a kill at a commit before which input arrives; see `timed_commit.py`.
    """
    # A second instance is fed new input, which a batch job cannot be: it gets all input before it starts.
    points = _Points(history, until_ns, by_topic, is_service, may_run_twice and is_service, pause_ns, commits_on_timer)
    return [point for point in dict.fromkeys(points.all()) if points.is_possible(point)]


def left_out_hang(history: ProgramHistory) -> str:
    """Describe the point that `points_of` leaves out because of the program's library, or return an empty string."""
    point = Point("OffsetFetch", Action.ERROR, error="NOT_COORDINATOR")
    if not always_hangs_at(point, history):
        return ""
    return f"{point}, at which every consumer of this librdkafka hangs (--at tries it)"


def early_commit_points(history: ProgramHistory, comparisons: Sequence[Comparison]) -> list[Point]:
    """Return points that kill the program at the writes whose input a clean run had already committed.

    A crash at such a write loses the record, because the restarted program does not read its input again.

    If the program commits early for every write to a topic, one point is enough: the write that came longest after its
    commit. If only some writes are affected, for example those of large orders, each of them gets a point, up to
    `EARLY_COMMITS_MAX`. The writes that came longest after their commits are tried first.
    """
    has_several_topics = len({topic for topic, _ in history.writes.partitions}) > 1
    points = []
    for comparison in comparisons:
        crash = Point("Produce", Action.KILL_CLIENT, topic=comparison.expectation.outputs if has_several_topics else "")
        points_max = EARLY_COMMITS_MAX if comparison.safe else 1
        points += [replace(crash, nth=nth) for nth in _writes_after_their_commit(history, comparison)[:points_max]]
    return points


def _writes_after_their_commit(history: ProgramHistory, comparison: Comparison) -> list[int]:
    """Return the numbers of the Produce requests to a topic that followed their input's commit, longest gap first."""
    topic = comparison.expectation.outputs
    writes = _to_topic(history.sent("Produce"), topic)
    delays_ns = {}
    for violation in comparison.at_risk:
        # This only narrows the types: an input is at risk only if the program has sent an output for it.
        if violation.trace.output and (batch := violation.trace.output.batch):
            # The number of the request that first carried the batch. Later times in `sent_ns` are retries.
            nth = sum(write.t_ns <= batch.first_sent_ns for write in writes)
            delays_ns[nth] = batch.first_sent_ns - violation.committed_ns
    return sorted(delays_ns, key=lambda nth: delays_ns[nth], reverse=True)


def _to_topic(requests: list[LogEntry], topic: str) -> list[LogEntry]:
    """Return the requests that write to a topic, or all of them if `topic` is empty."""
    return [entry for entry in requests if not topic or any(batch.topic == topic for batch in entry.batches)]


def early_commit_points_at_destination(
    history: ProgramHistory, destination: DestinationObservations, pause_ns: int
) -> list[Point]:
    """Return points that kill the program at the requests to its destination that followed two commits in a row.

    A correct program alternates: write, commit, write, commit. In the sequence write, commit, commit, write, the second
    commit may cover the input of the write that follows it, and a crash at that write would lose the record. Only
    requests from the probe on get points, because earlier ones have no number that is stable between runs.
    """
    if not destination.probe:
        return []
    numbers = []
    for previous, request in pairwise(destination.requests):
        if request.number and len(history.reads.commits_between(previous.sent_ns, request.sent_ns)) > 1:
            numbers.append(request.number)
    crash = DestinationPoint(DESTINATION, Action.KILL_CLIENT, ms=_ms_until_idle(pause_ns))
    return [replace(crash, nth=nth) for nth in numbers[:EARLY_COMMITS_MAX]]


@dataclass
class _Points:
    """The candidates of `points_of`, whose arguments are the fields. `all` yields them, also impossible ones."""

    _history: ProgramHistory
    _until_ns: int | None
    _by_topic: bool
    _is_service: bool
    _may_run_twice: bool
    _pause_ns: int
    _commits_on_timer: bool

    def __post_init__(self) -> None:
        self._sent = cache(self._history.sent)
        topics = sorted({topic for topic, _ in self._history.writes.partitions})
        self._topics = topics if self._by_topic and len(topics) > 1 else [""]
        """The topics that get their own Produce points. An empty name stands for any topic."""
        self._heartbeat = "Heartbeat" if self._sent("JoinGroup") else "ConsumerGroupHeartbeat"
        """The heartbeat request of the program's group protocol. Only the classic protocol has JoinGroup."""

    def is_possible(self, point: Point) -> bool:
        """Return whether a fault suits this program, and Kafka could produce it at one of the program's requests."""
        if not self._suits_program(point) or always_hangs_at(point, self._history):
            return False
        # A short clean run may have no Heartbeat, but every member that has joined a group will send one.
        requests = self._sent("JoinGroup" if point.request == "Heartbeat" else point.request)
        facts = (
            RequestFacts(
                entry.api, "", acks=entry.acks, transactional=bool(entry.transactional_id), version=entry.version
            )
            for entry in requests
        )
        return any(not unmet_condition(point, request_facts) for request_facts in facts)

    def _suits_program(self, point: Point) -> bool:
        """Return whether the program has what a fault needs: a consumer group, or to keep running as a service."""
        if point.action in (Action.PAUSE_CLIENT, Action.SECOND_INSTANCE):
            has_group = any(group.members for group in self._history.reads.groups.values())
            return self._may_run_twice and has_group
        # A batch job may exit by itself before a SIGTERM, an idle connection or its first heartbeat.
        if point.action in (Action.STOP_CLIENT, Action.DISCONNECT) or point.request == "Heartbeat":
            return self._is_service
        if point.error not in REBALANCE_ERRORS:
            return True
        # An error such as ILLEGAL_GENERATION is only for a member of a classic group.
        if not self._sent("JoinGroup"):
            return False
        if point.request == "TxnOffsetCommit":
            # A transactional producer that knows only the group id is not checked against the generation.
            return any(entry.member for entry in self._sent("TxnOffsetCommit"))
        return True

    def all(self) -> Iterator[Point]:
        """Yield the candidates in the order in which they are tried. Some occur twice."""
        yield from self._likeliest_bugs()
        yield from self._slow()
        yield from self._transient()

    def _likeliest_bugs(self) -> Iterator[Point]:
        """Yield the points that find the most common bugs."""
        # Without acks=all, a write is lost if the leader dies before its followers have fetched it.
        if any(entry.acks != ACKS_ALL for entry in self._sent("Produce")):
            yield from self._at("Produce", Action.KILL_LEADER_AHEAD, after=True)
        yield from self._at("Produce", Action.KILL_CLIENT, ms=self._time_to_commit_ms())
        yield from self._at("Produce", Action.DROP, after=True)
        # Produce has got this point above, with a hold that lasts until the next commit.
        for request in WRITES[1:]:
            yield from self._at(request, Action.KILL_CLIENT)
        # This error and MESSAGE_TOO_LARGE below are both non-retriable. Both are tried, because a client may raise one
        # as an exception, and only report the other.
        yield from self._at("Produce", Action.ERROR, error="TOPIC_AUTHORIZATION_FAILED")
        yield from self._at("OffsetCommit", Action.EXPEL)
        yield from self._at("TxnOffsetCommit", Action.EXPEL)
        for request in ("EndTxn", *IMPLICIT_ADDS):
            yield from self._at(request, Action.EXPIRE)
        for request in WRITES:
            yield from self._at(request, Action.KILL_CLIENT, after=True)
        # These three race with the program's work, so the points above give more reliable reproducers.
        yield from self._after_input(Action.STOP_CLIENT)
        yield from self._after_input(Action.KILL_CLIENT, MID_BATCH_MS)
        yield Point("OffsetCommit", Action.KILL_CLIENT, after=True, ms=1)  # before other threads finish their work
        if self._commits_on_timer:
            # The first commit after the first input batch. Input is fed just before it; see `timed_commit.py`.
            # Here and above, 1 ms means at once, because 0 would select the default of `KILL_CLIENT_AFTER_MS`.
            next_commit = len(self._in_first_batch(self._sent("OffsetCommit"))) + 1
            yield Point("OffsetCommit", Action.KILL_CLIENT, after=True, nth=next_commit, ms=1)
        yield from self._at("Produce", Action.STOP_CLIENT)
        # With a duration, the same records are rejected again if the program resends them, while others pass.
        yield from self._at("Produce", Action.ERROR, error="MESSAGE_TOO_LARGE", ms=OUTAGE_MS)

    def _slow(self) -> Iterator[Point]:
        """Yield the points whose runs mostly wait, so that the quick ones can run beside them."""
        yield from self._outages()
        # The first heartbeat after the first input batch, when the member has partitions and more input is to come.
        next_heartbeat = len(self._in_first_batch(self._sent(self._heartbeat))) + 1
        yield Point(self._heartbeat, Action.SECOND_INSTANCE, nth=next_heartbeat)
        yield Point("Heartbeat", Action.ERROR, nth=next_heartbeat, error="REBALANCE_IN_PROGRESS")
        yield from self._at("Produce", Action.PAUSE_CLIENT)
        yield from self._at("Fetch", Action.PAUSE_CLIENT, after=True)
        # Kafka returns NOT_ENOUGH_REPLICAS only for acks=all, so other producers get another retriable error.
        has_replicas = any(entry.acks == ACKS_ALL for entry in self._sent("Produce"))
        outage = "NOT_ENOUGH_REPLICAS" if has_replicas else "NOT_LEADER_OR_FOLLOWER"
        yield from self._at("Produce", Action.ERROR, error=outage, ms=OUTAGE_MS)
        yield from self._at("OffsetCommit", Action.ERROR, error="COORDINATOR_LOAD_IN_PROGRESS", ms=OUTAGE_MS)
        # Otherwise the kill at Produce in `_likeliest_bugs` already holds the request for that long.
        if self._time_to_commit_ms() < LONG_HOLD_MS:
            yield from self._at("Produce", Action.KILL_CLIENT, ms=LONG_HOLD_MS)
        # This crash comes between two batches of the input, when all work on the first is done.
        yield from self._after_first_batch(Action.KILL_CLIENT, _ms_until_idle(self._pause_ns))
        for request in WRITES:
            yield from self._at(request, Action.DELAY, after=True, ms=DELAY_MS)
        for request in WRITES[:2]:
            yield from self._at(request, Action.DELAY, ms=DELAY_MS)

    def _outages(self) -> Iterator[Point]:
        """Yield the deaths of an output's leader, an input's leader and each coordinator, with Kafka's failover time.

        The broker dies before the request takes effect, so that the program has to wait for its successor.
        """
        yield from self._at("Produce", Action.KILL_BROKER, ms=KAFKA_OUTAGE_MS)
        yield from self._after_input(Action.KILL_BROKER, KAFKA_OUTAGE_MS)
        # These all go to the group's coordinator, so the first that the program sends is enough.
        of_group = [request for request in ("OffsetCommit", "TxnOffsetCommit", self._heartbeat) if self._sent(request)]
        for request in (*of_group[:1], "EndTxn"):
            yield from self._at(request, Action.KILL_BROKER, ms=KAFKA_OUTAGE_MS)

    def _transient(self) -> Iterator[Point]:
        """Yield the remaining points. Most are faults that a client library should overcome with a retry."""
        for request in WRITES:
            yield from self._at(request, Action.KILL_BROKER, after=True)
            yield from self._at(request, Action.DROP, after=True)
            yield from self._errors_at_write(request)
            yield from self._at(request, Action.DROP)
        yield from self._at("Produce", Action.KILL_LEADER_AHEAD, after=True)
        for request in WRITES[:2]:
            yield from self._at(request, Action.DISCONNECT, after=True)
        # Also try the first request: no offset is committed yet, and a program may alternate two kinds of commit.
        for request, after in (("Produce", False), ("OffsetCommit", True)):
            yield from (replace(point, nth=1) for point in self._at(request, Action.KILL_CLIENT, after=after))
        for request in OTHERS:
            yield from self._common_faults_at(request)

    def _errors_at_write(self, request: str) -> Iterator[Point]:
        """Yield a point for each error that Kafka can return for a write, after or before the write takes effect."""
        for after, errors in ((True, LEGAL_ERRORS[request].after), (False, LEGAL_ERRORS[request].before)):
            for error in errors:
                if error == STALE_EPOCH:
                    # It is tried only with --at. It needs a member with `group.protocol=consumer`, which
                    # `is_possible` does not check.
                    continue
                if error == "UNKNOWN_TOPIC_OR_PARTITION" and request != "Produce":
                    continue  # a commit meets an unknown topic only if that was deleted, which is no transient fault
                yield from self._at(request, Action.ERROR, after=after, error=error)

    def _common_faults_at(self, request: str) -> Iterator[Point]:
        """Yield a lost response, and those of the `COMMON_ERRORS` that Kafka can return for a request type."""
        # The first JoinGroup may only obtain a member id.
        needs_second_request = request == "JoinGroup" and len(self._sent(request)) > 1
        for point in self._at(request, Action.DROP, after=True):
            yield replace(point, nth=2) if needs_second_request else point
        for error in LEGAL_ERRORS[request].before:
            if error in COMMON_ERRORS:
                yield from self._at(request, Action.ERROR, error=error)

    def _after_input(self, action: Action, ms: int = 0) -> Iterator[Point]:
        """Yield a point at the first Fetch request that the program sent after it had received records."""
        if deliveries_ns := self._deliveries_ns():
            yield Point("Fetch", action, nth=self._next_fetch(min(deliveries_ns)), ms=ms)

    def _after_first_batch(self, action: Action, ms: int) -> Iterator[Point]:
        """Yield a point at the first Fetch request after the program had received the whole first input batch."""
        if deliveries_ns := self._deliveries_ns():
            yield Point("Fetch", action, nth=self._next_fetch(max(deliveries_ns)), ms=ms)

    def _deliveries_ns(self) -> list[int]:
        """Return the times at which a Fetch request returned records of the first input batch."""
        with_records = (entry for entry in self._sent("Fetch") if any(result.next_offset for result in entry.fetched))
        return [entry.t_ns for entry in with_records if self._until_ns is None or entry.t_ns < self._until_ns]

    def _next_fetch(self, t_ns: int) -> int:
        """Return the number of the first Fetch request that arrived at this time or later."""
        return sum(entry.arrived_ns < t_ns for entry in self._sent("Fetch")) + 1

    def _in_first_batch(self, requests: list[LogEntry]) -> list[LogEntry]:
        """Return the requests that the clean run sent while it was processing the first batch of its input.

        A fault at one of these requests is followed by more input, so the program has to show that it still works. If
        the run got all of its input at once, return all requests but the last, so that at least one follows the fault.
        """
        if self._until_ns is None:
            return requests[:-1]
        return [entry for entry in requests if entry.arrived_ns < self._until_ns]

    def _at(
        self, request: str, action: Action, *, after: bool = False, error: str = "", ms: int = 0
    ) -> Iterator[Point]:
        """Yield the point for a request type, or one point per topic if the program writes to several topics.

        If possible the fault hits the second request, so that the program has work both before and after it. For Fetch
        it always hits the first that is not sent on to a follower, which may return the entire input.
        """
        topics = self._topics if request == "Produce" else [""]
        for topic in topics:
            if sent := _to_topic(self._sent(request), topic):
                if request == "Fetch":
                    nth = 1 + sum(1 for _ in takewhile(_is_redirected, sent))
                else:
                    nth = 2 if len(self._in_first_batch(sent)) > 1 else 1
                yield Point(request, action, after, nth, error, ms, topic)

    def _time_to_commit_ms(self) -> int:
        """Return how long to hold a Produce request before the kill, or 0 to use the default.

        The hold is longer than any gap between a write and the next commit in the clean run, but at most
        `KILL_CLIENT_AFTER_MS_MAX`. A program that commits on a timer, as with `enable.auto.commit=true`, then commits
        the input while its output is still held.
        """
        commits_ns = [entry.t_ns for entry in self._sent("OffsetCommit")]
        gap_ms = 0.0
        for write in self._sent("Produce"):
            if later_ns := [commit_ns for commit_ns in commits_ns if commit_ns > write.t_ns]:
                gap_ms = max(gap_ms, (min(later_ns) - write.t_ns) / NS_PER_MS)
        if gap_ms < KILL_CLIENT_AFTER_MS / 2:
            return 0  # the default hold is already more than twice the gap
        # Add a fifth and 500 ms, and round up to a multiple of 500 ms, so that the point rarely varies between runs.
        return min(KILL_CLIENT_AFTER_MS_MAX, 500 * math.ceil(1.2 * gap_ms / 500 + 1))


def _is_redirected(fetch: LogEntry) -> bool:
    """Return whether the response to a Fetch request had no records, and named a follower to fetch them from."""
    has_records = any(result.next_offset for result in fetch.fetched)
    return not has_records and any(result.read_replica is not None for result in fetch.fetched)
