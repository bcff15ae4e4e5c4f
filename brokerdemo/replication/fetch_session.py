"""Fetch sessions (KIP-227): a follower names a partition only when it asks something new of it.

The leader keeps what was asked of every partition, and notes which of them may have news. So both sides do work for
what happened, not for all that is followed. The requests of a session are numbered by its epoch, and several may be
under way.

A follower has one session with a leader. It begins with a connection and replaces the session of the last one: a
request that was still under way there is rejected, however late the leader reads it.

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

Key = tuple[bytes, int]  # topic id and partition

NEW_SESSION, NO_SESSION = 0, -1  # the epochs of requests that name all of their partitions
EPOCH_MAX = (1 << 31) - 1

_session_ids = count(1)


class WaitingFetch(Protocol):
    """A fetch that found too little."""

    def answer_if_enough(self) -> None:
        """There is something new."""


class FetchSession:
    """The leader's side. `waiting` is the request that is not answered yet."""

    def __init__(self, session_id: int) -> None:
        self.id = session_id
        self.epoch = NEW_SESSION  # of the last request
        self.partitions: dict[Key, FetchPartition] = {}
        self.waiting: WaitingFetch | None = None
        # In the order of their turns: a partition that is asked for again comes last, and none is left without room.
        self._news: dict[Key, None] = {}

    def apply(self, request: FetchRequest) -> None:
        """What a request says, after the ones before it."""
        for topic in request.topics:
            for asked in topic.partitions:
                key = (topic.topic_id, asked.partition)
                self.partitions[key] = asked
                self._news.pop(key, None)
                self._news[key] = None
        for forgotten in request.forgotten_topics_data:
            for number in forgotten.partitions:
                self.partitions.pop((forgotten.topic_id, number), None)
                self._news.pop((forgotten.topic_id, number), None)

    def mark(self, key: Key) -> None:
        """There may be something new to say about a partition."""
        if key in self.partitions:
            self._news[key] = None

    def unmark(self, key: Key) -> None:
        """The follower knows all about a partition, until it is marked."""
        self._news.pop(key, None)

    def news(self) -> list[FetchTopic]:
        """What the follower asks of the partitions that may have news."""
        return _by_topic({key: self.partitions[key] for key in self._news})


def session_of(sessions: dict[int, FetchSession], request: FetchRequest) -> FetchSession:
    """The session of the follower that sent the request, after it. `sessions` has one for each follower.

    Raises `KafkaError` for a request that does not follow the last one of the session.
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
    """The follower's side of a session that the leader has begun, yet without partitions."""

    def __init__(self, session_id: int) -> None:
        self._id = session_id
        self._epoch = NEW_SESSION
        self._sent = self._answered = 0  # requests
        self._asked: dict[Key, tuple[int, FetchPartition]] = {}  # and the number of the request that said so
        self._forgotten: set[Key] = set()

    @property
    def is_empty(self) -> bool:
        """Whether the session has no partitions."""
        return not self._asked

    @property
    def awaits_response(self) -> bool:
        return self._answered < self._sent

    def forget(self, key: Key) -> None:
        """Ask for a partition no more. The next request says so; what the leader says until then does not count."""
        if self._asked.pop(key, None) is not None:
            self._forgotten.add(key)

    def ask(self, request: FetchRequest, named: Mapping[Key, FetchPartition]) -> None:
        """Make this the next request of the session."""
        self._sent += 1
        self._epoch = next_epoch(self._epoch)
        self._asked.update({key: (self._sent, asked) for key, asked in named.items()})
        request.session_id, request.session_epoch = self._id, self._epoch
        request.topics = _by_topic(named)
        request.forgotten_topics_data = [
            ForgottenTopic(topic_id=topic_id, partitions=[number])
            for topic_id, number in self._forgotten - named.keys()
        ]
        self._forgotten.clear()

    def answered(self, response: FetchResponse) -> Iterator[tuple[Key, FetchPartition, PartitionData]]:
        """What the leader says of each partition, and to which question. Call it with every response, in their order.

        Left out is what answers an earlier question than the last one. Raises `ProtocolError` if the leader has no such
        session any more.
        """
        self._answered += 1
        if response.error_code:
            raise ProtocolError(ErrorCode(response.error_code).message)  # type: ignore[call-arg]
        for topic in response.responses:
            for data in topic.partitions:
                key = (topic.topic_id, data.partition_index)
                last = self._asked.get(key)
                if last is not None and last[0] <= self._answered:
                    yield key, last[1], data


def next_epoch(epoch: int) -> int:
    """The epoch of the request after one with this epoch."""
    return epoch % EPOCH_MAX + 1


def _by_topic(partitions: Mapping[Key, FetchPartition]) -> list[FetchTopic]:
    topics: dict[bytes, list[FetchPartition]] = {}
    for (topic_id, _), asked in partitions.items():
        topics.setdefault(topic_id, []).append(asked)
    return [FetchTopic(topic_id=topic_id, partitions=found) for topic_id, found in topics.items()]
