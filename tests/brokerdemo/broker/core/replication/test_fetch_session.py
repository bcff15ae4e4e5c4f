"""The leader's and the follower's side of a fetch session, with requests and responses in flight."""

from collections import deque
from typing import Any

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule

from brokerdemo.broker.core.replication.fetch_session import (
    EPOCH_MAX,
    NEW_SESSION,
    NO_SESSION,
    FetchSession,
    FetchSessionHandler,
    Key,
    next_epoch,
    session_of,
)
from brokerdemo.kafka.api.fetch import (
    FetchableTopicResponse,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    PartitionData,
    ReplicaState,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError, ProtocolError
from tests.brokerdemo.histories import examples

KEYS: list[Key] = [(topic, number) for topic in (b"a" * 16, b"b" * 16) for number in range(3)]
FOLLOWER = 2


def question(key: Key, offset: int) -> FetchPartition:
    return FetchPartition(partition=key[1], fetch_offset=offset, partition_max_bytes=1)


def request(epoch: int = NEW_SESSION, session_id: int = 0) -> FetchRequest:
    return FetchRequest(
        replica_state=ReplicaState(replica_id=FOLLOWER),
        max_wait_ms=0,
        min_bytes=0,
        session_id=session_id,
        session_epoch=epoch,
        topics=[],
    )


class SessionMachine(RuleBasedStateMachine):
    """Runs a fetch session in random order. A log is modeled by its length, and a response adds at most one record."""

    def __init__(self) -> None:
        super().__init__()
        self.leader = dict.fromkeys(KEYS, 0)
        self.follower = dict.fromkeys(KEYS, 0)
        self.sessions: dict[int, FetchSession] = {}
        self.followed = set(KEYS[:2])
        self.late: list[FetchRequest] = []
        self.connect()

    def connect(self) -> None:
        self.requests: deque[FetchRequest] = deque()
        self.responses: deque[FetchResponse] = deque()
        self.session = FetchSessionHandler(self.answer(request()).session_id)
        self.due = set(self.followed)

    def answer(self, asked: FetchRequest) -> FetchResponse:
        """Return the leader's response to a fetch request."""
        try:
            session = session_of(self.sessions, asked)
        except KafkaError as error:
            return FetchResponse(error_code=error.code, responses=[])
        topics = []
        for topic in session.news():
            partitions = []
            for partition in topic.partitions:
                key = (topic.topic_id, partition.partition)
                assert partition.fetch_offset <= self.follower[key], "the leader counts records that the follower lacks"
                if partition.fetch_offset == self.leader[key]:
                    session.unmark(key)
                new: Any = bytes(min(1, self.leader[key] - partition.fetch_offset))
                partitions.append(PartitionData(partition_index=key[1], high_watermark=0, records=new))
            topics.append(FetchableTopicResponse(topic_id=topic.topic_id, partitions=partitions))
        return FetchResponse(session_id=session.id, responses=topics)

    @rule(key=st.sampled_from(KEYS))
    def append(self, key: Key) -> None:
        self.leader[key] += 1
        for session in self.sessions.values():
            session.mark(key)

    @rule(key=st.sampled_from(KEYS))
    def follow_or_not(self, key: Key) -> None:
        self.followed ^= {key}
        if key in self.followed:
            self.due.add(key)
        else:
            self.due.discard(key)
            self.session.forget(key)

    @rule()
    def ask(self) -> None:
        following = request()
        self.session.ask(following, {key: question(key, self.follower[key]) for key in self.due})
        self.due.clear()
        self.requests.append(following)

    @precondition(lambda self: self.requests)
    @rule()
    def leader_reads(self) -> None:
        self.responses.append(self.answer(self.requests.popleft()))

    @precondition(lambda self: self.responses)
    @rule()
    def follower_reads(self) -> None:
        try:
            for key, asked, data in self.session.answered(self.responses.popleft()):
                assert key in self.followed
                if asked.fetch_offset == self.follower[key]:
                    self.follower[key] += len(data.records or b"")  # type: ignore[arg-type]
                if asked.fetch_offset != self.follower[key]:
                    self.due.add(key)
        except ProtocolError:
            self.connect()

    @rule()
    def connection_breaks(self) -> None:
        self.late += self.requests
        self.connect()

    @precondition(lambda self: self.late)
    @rule()
    def leader_reads_late_request(self) -> None:
        assert self.answer(self.late.pop()).error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND

    @rule()
    def leader_reads_late_beginning(self) -> None:
        """Let the leader read the first request of a connection that the follower has abandoned."""
        self.answer(request())

    def teardown(self) -> None:
        """Check that the follower eventually gets every record, and that responses are empty from then on."""
        for _ in range(3 * sum(self.leader.values()) + 3 * len(self.requests) + 9):
            if not self.requests and not self.responses:
                self.ask()
            while self.requests:
                self.leader_reads()
            while self.responses:
                self.follower_reads()
            if not self.due and all(self.follower[key] == self.leader[key] for key in self.followed):
                break
        assert {key: self.follower[key] for key in self.followed} == {key: self.leader[key] for key in self.followed}
        self.ask()
        assert (self.requests[0].topics, self.answer(self.requests.popleft()).responses) == ([], [])


TestFetchSession = SessionMachine.TestCase
TestFetchSession.settings = examples(20, steps=40)


@pytest.mark.parametrize(
    ("epoch", "session_id", "error"),
    [
        (1, 0, ErrorCode.NONE),
        (1, 1, ErrorCode.FETCH_SESSION_ID_NOT_FOUND),
        (2, 0, ErrorCode.INVALID_FETCH_SESSION_EPOCH),
        (NEW_SESSION, 1, ErrorCode.NONE),
        (NO_SESSION, 0, ErrorCode.NONE),
    ],
)
def test_a_request_has_to_follow_the_last_one(epoch: int, session_id: int, error: ErrorCode) -> None:
    """`session_id` is given as a difference from the session's real id."""
    sessions: dict[int, FetchSession] = {}
    begun = session_of(sessions, request())
    try:
        session_of(sessions, request(epoch, begun.id + session_id))
        found = ErrorCode.NONE
    except KafkaError as rejected:
        found = rejected.code
    assert found is error


def test_data_for_a_superseded_position_is_ignored() -> None:
    handler = FetchSessionHandler(1)
    for offset in (0, 5):
        handler.ask(request(), {KEYS[0]: question(KEYS[0], offset)})
    data = PartitionData(partition_index=0, high_watermark=0, records=memoryview(b"records from 0 on"))
    response = FetchResponse(session_id=1, responses=[FetchableTopicResponse(topic_id=KEYS[0][0], partitions=[data])])
    assert list(handler.answered(response)) == []
    assert [asked.fetch_offset for _, asked, _ in handler.answered(response)] == [5]


def test_a_follower_without_a_session_names_everything_each_time() -> None:
    sessions: dict[int, FetchSession] = {}
    session_of(sessions, request())
    assert session_of(sessions, request(NO_SESSION)).id == 0


def test_session_epochs_wrap_around() -> None:
    assert (next_epoch(NEW_SESSION), next_epoch(1), next_epoch(EPOCH_MAX)) == (1, 2, 1)


def test_a_partition_that_was_asked_for_again_comes_last() -> None:
    """Responses are limited in size, so partitions must take turns."""
    sessions: dict[int, FetchSession] = {}
    handler = FetchSessionHandler(session_of(sessions, request()).id)
    for asked in (KEYS[:3], KEYS[:1]):
        following = request()
        handler.ask(following, {key: question(key, 0) for key in asked})
        session = session_of(sessions, following)
    ((topic),) = session.news()
    assert [partition.partition for partition in topic.partitions] == [1, 2, 0]
