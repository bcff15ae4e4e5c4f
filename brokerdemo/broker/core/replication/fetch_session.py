"""Incremental fetch sessions (KIP-227): a follower lists a partition only when its fetch position changes.

The leader remembers the last position requested for every partition, and tracks which partitions may have new data.
The work on both sides is thus proportional to the changes, not to the number of partitions. The session epoch numbers
the requests, and several may be in flight.

A follower has one session per leader. Each new connection starts a new session that replaces the old one, so a request
still in flight on the old connection is rejected, however late the leader reads it.

Kafka counterpart: FetchSession, FetchSessionHandler.
"""

from collections.abc import Iterator, Mapping
from itertools import count
from typing import Protocol

from brokerdemo.kafka.api.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    ForgottenTopic,
    PartitionData,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError, ProtocolError

type Key = tuple[bytes, int]  # topic id and partition

NEW_SESSION, NO_SESSION = 0, -1  # the session epochs of full (non-incremental) requests
EPOCH_MAX = (1 << 31) - 1

_session_ids = count(1)


class WaitingFetch(Protocol):
    """A delayed fetch that is waiting for more data."""

    def answer_if_enough(self) -> None:
        """Called when there may be new data. Respond if the fetch can now be satisfied."""


class FetchSession:
    """The leader's side of a fetch session. `waiting` is the follower's delayed fetch, if any."""

    def __init__(self, session_id: int) -> None:
        self.id = session_id
        self.epoch = NEW_SESSION  # of the last request
        self.partitions: dict[Key, FetchPartition] = {}
        self.waiting: WaitingFetch | None = None
        self.high_watermarks: dict[Key, int] = {}
        """The last high watermark sent for each partition. It is recorded only while followers serve consumers."""
        self.marked: dict[Key, FetchPartition] = {}
        """The partitions that may have new data. One that is fetched again moves to the end, so that none starves."""

    def apply(self, request: FetchRequest) -> None:
        """Update the session with the partitions that a request adds, changes or forgets."""
        for topic in request.topics:
            for asked in topic.partitions:
                key = (topic.topic_id, asked.partition)
                self.partitions[key] = asked
                self.marked.pop(key, None)
                self.marked[key] = asked
        for forgotten in request.forgotten_topics_data:
            for number in forgotten.partitions:
                self.partitions.pop((forgotten.topic_id, number), None)
                self.marked.pop((forgotten.topic_id, number), None)
                self.high_watermarks.pop((forgotten.topic_id, number), None)

    def note_high_watermarks(self, response: FetchResponse) -> None:
        """Record the high watermarks that a response brings to the follower."""
        for topic in response.responses:
            for data in topic.partitions:
                self.high_watermarks[topic.topic_id, data.partition_index] = data.high_watermark

    def mark(self, key: Key) -> None:
        """Mark a partition for inclusion in the next response, if it is in the session."""
        if key in self.partitions:
            self.marked[key] = self.partitions[key]

    def unmark(self, key: Key) -> None:
        """Leave a partition out of responses until it is marked again, because the follower is up to date."""
        self.marked.pop(key, None)

    def news(self) -> list[FetchTopic]:
        """Return the follower's fetch positions for the marked partitions, grouped by topic."""
        return _by_topic(self.marked)


def session_of(sessions: dict[int, FetchSession], request: FetchRequest) -> FetchSession:
    """Apply a follower's request to its session in `sessions`, creating one if requested, and return the session.

    Raise `KafkaError` if the request has an unknown session id or an unexpected session epoch.
    """
    follower = request.replica.replica_id
    if request.session_epoch in (NEW_SESSION, NO_SESSION):
        session_id = next(_session_ids) if request.session_epoch == NEW_SESSION else 0
        session = sessions[follower] = FetchSession(session_id)
    else:
        known = sessions.get(follower)
        if known is None or known.id != request.session_id:
            raise KafkaError(ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        if request.session_epoch != next_epoch(known.epoch):
            raise KafkaError(ErrorCode.INVALID_FETCH_SESSION_EPOCH)
        session = known
        session.epoch = request.session_epoch
    session.apply(request)
    return session


class FetchSessionHandler:
    """The follower's side of a fetch session. It starts with no partitions."""

    def __init__(self, session_id: int) -> None:
        self._id = session_id
        self._epoch = NEW_SESSION
        self._sent = self._answered = 0  # requests
        self._asked: dict[Key, tuple[int, FetchPartition]] = {}  # with the number of the request that sent it
        self._forgotten: set[Key] = set()

    @property
    def is_empty(self) -> bool:
        """True if the session has no partitions."""
        return not self._asked

    @property
    def awaits_response(self) -> bool:
        return self._answered < self._sent

    def forget(self, key: Key) -> None:
        """Remove a partition. The next request tells the leader, and responses for it are ignored from now on."""
        if self._asked.pop(key, None) is not None:
            self._forgotten.add(key)

    def ask(self, request: FetchRequest, named: Mapping[Key, FetchPartition]) -> None:
        """Fill in `request` as the session's next request, with the changed partitions in `named`."""
        self._sent += 1
        self._epoch = next_epoch(self._epoch)
        for key, asked in named.items():
            self._asked[key] = self._sent, asked
        request.session_id, request.session_epoch = self._id, self._epoch
        request.topics = _by_topic(named)
        for topic_id, number in self._forgotten.difference(named):
            request.forgotten_topics_data.append(ForgottenTopic(topic_id=topic_id, partitions=[number]))
        self._forgotten.clear()

    def answered(self, response: FetchResponse) -> Iterator[tuple[Key, FetchPartition, PartitionData]]:
        """Yield (partition, requested position, data) from a response. Call it for every response, in order.

        Data for a position that a later request has superseded is skipped. Raise `ProtocolError` if the leader no
        longer has the session.
        """
        self._answered += 1
        if response.error_code:
            raise ProtocolError(ErrorCode(response.error_code).message)  # type: ignore[call-arg]
        for topic in response.responses:
            for data in topic.partitions:
                key = (topic.topic_id, data.partition_index)
                if key in self._asked:
                    request_number, asked = self._asked[key]
                    if request_number <= self._answered:
                        yield key, asked, data


def next_epoch(epoch: int) -> int:
    """Return the session epoch that follows `epoch`, wrapping around to 1."""
    return epoch % EPOCH_MAX + 1


def _by_topic(partitions: Mapping[Key, FetchPartition]) -> list[FetchTopic]:
    topics: dict[bytes, FetchTopic] = {}
    for (topic_id, _), asked in partitions.items():
        if topic_id in topics:
            topics[topic_id].partitions.append(asked)
        else:
            topics[topic_id] = FetchTopic(topic_id=topic_id, partitions=[asked])
    return list(topics.values())
