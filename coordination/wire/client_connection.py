"""The sans-IO client side of a connection: encodes requests, and decodes replies and watch events.

    connection = ClientConnection()
    send(connection.connect(ConnectRequest(0, last_zxid, timeout_ms, session_id, password)))
    send(connection.request(GetData(0, "/a", watch=True)))
    for event in connection.receive_data(received):
        ...  # first a ConnectResponse, then each Reply and WatcherEvent in the server's order

ZooKeeper counterpart: the packet queues of ClientCnxn.

A server replies to the requests of one connection in order, and `receive_data` rejects any other order. Pings and auth
requests are the exception: the server replies to them as soon as it reads them, so each kind has its own queue.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from coordination.errors import RemoteProtocolError
from coordination.wire import opcodes
from coordination.wire.jute import FrameBuffer, FrameLengthError
from coordination.wire.records import ConnectRequest, ConnectResponse, decode_connect_response
from coordination.wire.replies import WatcherEvent, decode_event, decode_header, frame
from coordination.wire.requests import Request, encode

REPLY_BYTES_MAX = 64 << 20
"""The largest reply frame that a client accepts. It exceeds the request limit because child lists can be long."""
CONNECT_RESPONSE_BYTES_MAX = 1024
XID_MAX = 0x7FFFFFFF


class Reply(NamedTuple):
    """The reply to one request. `err` is ZooKeeper's error code; if it is 0, `body` holds the encoded result."""

    request: Request
    zxid: int
    err: int
    body: bytes
    context: Any = None
    """The `context` that was passed to `ClientConnection.request`."""

    def decode[T](self, decoder: Callable[[bytes, int, int], T]) -> T:
        """Decode the body with one of the decoders in `coordination.wire.replies`."""
        return decoder(self.body, 0, len(self.body))


type Event = ConnectResponse | Reply | WatcherEvent


class ClientConnection:
    """Assigns xids to requests, encodes them, and matches each reply to its request."""

    def __init__(self, reply_bytes_max: int = REPLY_BYTES_MAX) -> None:
        self.connected = False
        """True once the ConnectResponse has been received."""
        self._reply_bytes_max = reply_bytes_max
        self._frames = FrameBuffer(CONNECT_RESPONSE_BYTES_MAX)
        self._last_xid = 0
        # (xid, request, context) for every pending request.
        self._in_order: deque[tuple[int, Request, Any]] = deque()
        self._at_once: dict[int, deque[tuple[int, Request, Any]]] = {
            opcodes.XID_PING: deque(),
            opcodes.XID_AUTH: deque(),
        }

    def connect(self, request: ConnectRequest) -> bytes:
        """Return the frame of the ConnectRequest. Other requests may be sent before the server has replied to it."""
        return frame(request.encode())

    def request(self, request: Request, context: Any = None) -> bytes:
        """Assign the next xid to a request and return its frame. Reserved (negative) xids are left unchanged."""
        if request.xid >= 0:
            self._last_xid = self._last_xid % XID_MAX + 1
            request.xid = self._last_xid
        self._at_once.get(request.xid, self._in_order).append((request.xid, request, context))
        return encode(request)

    def unanswered(self) -> list[Any]:
        """Return the contexts of all pending requests, so that the caller can fail them when the connection closes."""
        return [context for queue in (self._in_order, *self._at_once.values()) for _, _, context in queue]

    def receive_data(self, data: bytes) -> list[Event]:
        """Process received bytes and return the complete events.

        After a RemoteProtocolError, the caller must close the connection.
        """
        events: list[Event] = []
        try:
            for buffer, start, end in self._frames.frames(data):
                if self.connected:
                    events.append(self._message(buffer, start, end))
                else:
                    events.append(decode_connect_response(buffer, start, end))
                    self.connected = True
                    self._frames.frame_bytes_max = self._reply_bytes_max
        except FrameLengthError as error:
            if self.connected:
                raise
            raise RemoteProtocolError(
                f"it answered {error.head!r}, which is not ZooKeeper's protocol (another service, or a TLS port?)"
            ) from None
        return events

    def _message(self, buffer: bytes, start: int, end: int) -> Event:
        header, pos = decode_header(buffer, start, end)
        if header.xid == opcodes.XID_NOTIFICATION:
            return decode_event(buffer, pos, end, header.zxid)
        queue = self._at_once.get(header.xid, self._in_order)
        if not queue or queue[0][0] != header.xid:
            expected = f"request {queue[0][0]} is next" if queue else "no request is waiting"
            raise RemoteProtocolError(f"it answered request {header.xid}, and {expected}")
        _, request, context = queue.popleft()
        return Reply(request, header.zxid, header.err, buffer[pos:end], context)
