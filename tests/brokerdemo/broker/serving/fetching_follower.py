"""A follower that sends its fetches straight to the Fetch handler."""

from types import SimpleNamespace
from typing import Any, cast

from brokerdemo.broker.core.replication.fetch_session import NEW_SESSION, FetchSessionHandler
from brokerdemo.broker.serving.connection import PendingResponse
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.broker.serving.request_handlers.fetch import fetch
from brokerdemo.kafka.api.fetch import FETCH, FetchPartition, FetchRequest, FetchResponse, ReplicaState
from brokerdemo.kafka.server_connection import Request

TOPIC_ID = b"x" * 16
FOLLOWER_EPOCH = 20

# Partition, and what the follower learns: its high watermark, and whether there are records.
News = dict[int, tuple[int, bool]]


class Follower:
    """Broker 2, fetching as a follower over one connection."""

    def __init__(self, apis: KafkaApis) -> None:
        self._apis = apis
        self._connection = SimpleNamespace(mark_as_broker=lambda: None)
        self.replies: list[Any] = []
        self._session = FetchSessionHandler(self._send(self._request(NEW_SESSION)).answers[0].session_id)

    def _request(self, epoch: int = 0, max_wait_ms: int = 0) -> FetchRequest:
        replica = ReplicaState(replica_id=2, replica_epoch=FOLLOWER_EPOCH)
        return FetchRequest(replica_state=replica, max_wait_ms=max_wait_ms, min_bytes=1, session_epoch=epoch, topics=[])

    def _send(self, request: FetchRequest) -> Any:
        answers: list[FetchResponse] = []
        reply = SimpleNamespace(
            connection=self._connection, listener="PLAINTEXT", answer=answers.append, answers=answers, frame=None
        )
        fetch(self._apis, Request(FETCH, 16, 1, "follower", request), cast("PendingResponse", reply))
        return reply

    def asks(
        self, offsets: dict[int, int], max_wait_ms: int = 0, leader_epoch: int = 3, start_offset: int = 0, **fields: int
    ) -> Any:
        """Send an incremental fetch that lists these partitions and offsets."""
        request = self._request(max_wait_ms=max_wait_ms)
        named = {
            (TOPIC_ID, number): FetchPartition(
                partition=number,
                current_leader_epoch=leader_epoch,
                fetch_offset=offset,
                log_start_offset=start_offset,
                partition_max_bytes=9999,
                **{"topic_version": 0, "state_version": 1, **fields},
            )
            for number, offset in offsets.items()
        }
        self._session.ask(request, named)
        return self._send(request)

    def learns(self, reply: Any) -> News:
        (answer,) = reply.answers
        return {key[1]: (data.high_watermark, bool(data.records)) for key, _, data in self._session.answered(answer)}

    def news(self, offsets: dict[int, int]) -> News:
        """Fetch without waiting, and return what the response says about each partition."""
        return self.learns(self.asks(offsets))
