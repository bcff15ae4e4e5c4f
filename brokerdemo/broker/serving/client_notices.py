"""Reports what a broker does to a client as events: rejections, closed connections, and the choice of a replica."""

from time import monotonic

from brokerdemo.broker.event_channel import Channel
from brokerdemo.common.event_types import ConnectionClosed, LoginRejected, ReadReplicaChosen, ShareGroupRejected
from brokerdemo.kafka.client_ids import is_internal_client

REPEAT_AFTER_S = 1.0


class ClientNotices:
    """Emits each event at most once a second, because a rejected client may reconnect in a tight loop."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._since_s = 0.0
        self._emitted: set[str] = set()

    def login_rejected(self, client_id: str, reason: str) -> None:
        broker = self._channel.broker_id
        self._emit(LoginRejected(event="login_rejected", broker=broker, client_id=client_id, reason=reason))

    def connection_closed(self, client_id: str, reason: str) -> None:
        broker = self._channel.broker_id
        self._emit(ConnectionClosed(event="connection_closed", broker=broker, client_id=client_id, reason=reason))

    def share_group_rejected(self, client_id: str, group: str) -> None:
        broker = self._channel.broker_id
        self._emit(ShareGroupRejected(event="share_group_rejected", broker=broker, client_id=client_id, group=group))

    def read_replica_chosen(self, client_id: str, rack: str, follower: int, partitions: list[str]) -> None:
        self._emit(
            ReadReplicaChosen(
                event="read_replica_chosen",
                broker=self._channel.broker_id,
                client_id=client_id,
                rack=rack,
                follower=follower,
                partitions=partitions,
            )
        )

    def _emit(self, event: LoginRejected | ConnectionClosed | ShareGroupRejected | ReadReplicaChosen) -> None:
        if monotonic() > self._since_s + REPEAT_AFTER_S:
            self._since_s, self._emitted = monotonic(), set()
        key = repr(event)
        if key not in self._emitted and not is_internal_client(event["client_id"]):
            self._emitted.add(key)
            self._channel.emit(event)
