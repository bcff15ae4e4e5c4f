"""Reports the logins that a broker rejects and the connections that it closes, as events."""

from time import monotonic

from brokerdemo.broker.event_channel import Channel
from brokerdemo.kafka.client_ids import is_internal_client
from brokerdemo.observe.event_types import ConnectionClosed, LoginRejected

REPEAT_AFTER_S = 1.0


class ClientNotices:
    """Emits each event at most once a second, because a rejected client may reconnect in a tight loop."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._since_s = 0.0
        self._emitted: set[tuple[str, str, str]] = set()

    def login_rejected(self, client_id: str, reason: str) -> None:
        broker = self._channel.broker_id
        self._emit(LoginRejected(event="login_rejected", broker=broker, client_id=client_id, reason=reason))

    def connection_closed(self, client_id: str, reason: str) -> None:
        broker = self._channel.broker_id
        self._emit(ConnectionClosed(event="connection_closed", broker=broker, client_id=client_id, reason=reason))

    def _emit(self, event: LoginRejected | ConnectionClosed) -> None:
        if monotonic() > self._since_s + REPEAT_AFTER_S:
            self._since_s, self._emitted = monotonic(), set()
        key = event["event"], event["client_id"], event["reason"]
        if key not in self._emitted and not is_internal_client(event["client_id"]):
            self._emitted.add(key)
            self._channel.emit(event)
