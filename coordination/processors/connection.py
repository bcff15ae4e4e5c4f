"""Connections: what the pipeline keeps for each client, its replies in their order, and its authentication.

ZooKeeper counterpart: ServerCnxn.

(1) While a write of this connection is in flight, `waiting` begins with its proposal. The requests after it follow,
    and the replies that must not overtake it. Otherwise `waiting` is empty.
(2) `out` holds complete frames, in the order in which the client must get them.
(3) When `closing` is set nothing more is read. The frames in `out` are still sent.
"""

from collections import deque
from collections.abc import Iterator
from typing import Any, NamedTuple

from coordination.auth.acl import Identities
from coordination.auth.authentication import ConnectionAuth, Verdict
from coordination.processors.session_tracker import Session
from coordination.processors.stats import Counters
from coordination.processors.watch_manager import WatchManager
from coordination.wire import requests
from coordination.wire.jute import put_buffer
from coordination.wire.records import ConnectRequest
from coordination.wire.replies import HEADER_BYTES, error_reply, pack_reply_head
from coordination.wire.server_connection import Event, FourLetterWord, ServerConnection, Violation

NEW, CONNECTING, REVALIDATING, ESTABLISHED, GONE = "new", "connecting", "revalidating", "established", "gone"
"""Phases of a connection: without a ConnectRequest; waiting for its new session; waiting until the leader has said
whether its session lives; with a session; closed. While it is revalidating, its requests wait in `deferred`."""


class Connection:
    def __init__(
        self, key: int, auth: ConnectionAuth, frame_bytes_max: int, now_ms: int, *, awaits_trace_mask: bool = True
    ) -> None:
        self.key = key
        """The server loop's name for this connection: the descriptor of its socket."""
        self.wire = ServerConnection(frame_bytes_max, awaits_trace_mask=awaits_trace_mask)
        self.phase = NEW
        self.session: Session | None = None
        self.session_id = 0
        self.auth = auth
        self.identities: Identities = auth.identities  # a copy, because every ACL check needs it
        self.out: list[bytes] = []
        self.waiting: deque[Any] = deque()
        self.closing = False
        self.last_reply_queued = False
        """The last reply is in `waiting`: requests after the one that it answers are ignored."""
        self.stalled = False
        """Requests go to `deferred`: while the output is full, or the session is revalidated."""
        self.deferred: list[Event] = []
        self.legacy = False
        """An old client, whose ConnectRequest has no field readOnly; nor has its ConnectResponse."""
        self.opened_ms = now_ms
        self.last_received: Event | None = None
        self.last_request: Event | None = None
        """The newest request that is not a ping."""
        self.last_zxid = 0  # of the newest reply
        self.last_reply_ms = now_ms
        self.reset_statistics()

    def reset_statistics(self) -> None:
        """Set to zero what `crst` resets."""
        self.requests_received = self.events_sent = 0
        self.reads_in_batch = 0
        """How many requests of the newest batch were reads that could be answered at once."""
        self.last_latency_ms = self.latency_total_ms = self.latency_max_ms = 0

    def record_latency(self, latency_ms: int, requests: int) -> None:
        """So many requests were answered `latency_ms` after they arrived."""
        self.last_latency_ms = latency_ms
        self.latency_total_ms += latency_ms * requests
        if latency_ms > self.latency_max_ms:
            self.latency_max_ms = latency_ms

    @property
    def outstanding(self) -> int:
        """Requests that are not answered yet."""
        return len(self.waiting) + len(self.deferred)

    @property
    def host(self) -> str:
        return self.identities[0].id

    def __repr__(self) -> str:
        return f"<connection {self.key} {self.phase} session 0x{self.session_id:x}>"


class LogEvent(NamedTuple):
    """A line for the server's log."""

    name: str
    fields: dict[str, Any]


class PipelineOutput(NamedTuple):
    """What the server loop must do, in the order of the fields."""

    to_send: list[Connection]
    """Connections that have output, or that must be closed."""
    four_letter_words: list[tuple[Connection, FourLetterWord]]
    """Four letter words to answer."""
    log_events: list[LogEvent]


class LastReply(NamedTuple):
    """A reply in `Connection.waiting` after which the connection closes. Empty: it closes without a reply."""

    encoded: bytes


class Responses:
    """Puts replies into the output of connections, in order, and ends connections.

    ZooKeeper counterpart: NIOServerCnxn.sendResponse and close.

    (1) A reply that is ready while a write of its connection is in flight waits behind that write.
    (2) After the last reply of a connection nothing more is sent, and its later requests are ignored.
    (3) A connection that closes loses its watches, and its session can move to another connection. The session lives
        on.
    """

    def __init__(self, watches: WatchManager[Connection]) -> None:
        self._watches = watches
        self.to_send: list[Connection] = []
        """Connections whose output was empty and is not any more, and connections that are closing."""
        self._log_events: list[LogEvent] = []

    def take(self) -> tuple[list[Connection], list[LogEvent]]:
        """Return `to_send` and the log events since the last call."""
        to_send, log_events = self.to_send, self._log_events
        self.to_send, self._log_events = [], []
        return to_send, log_events

    def log(self, name: str, **fields: Any) -> None:
        """Add a line to the server's log."""
        self._log_events.append(LogEvent(name, fields))

    def send(self, connection: Connection, encoded: bytes) -> None:
        """Send a reply whose turn has come."""
        out = connection.out
        if not out:
            self.to_send.append(connection)
        out.append(encoded)

    def send_in_order(self, connection: Connection, encoded: bytes) -> None:
        """Send a reply after those of all earlier requests."""
        if connection.waiting:
            connection.waiting.append(encoded)
        else:
            self.send(connection, encoded)

    def close_in_order(self, connection: Connection, encoded: bytes = b"") -> None:
        """Send a last reply, if there is one, after those of all earlier requests; then close the connection."""
        connection.last_reply_queued = True
        if connection.waiting:
            connection.waiting.append(LastReply(encoded))
        else:
            self.close_now(connection, encoded)

    def close_now(self, connection: Connection, encoded: bytes = b"") -> None:
        """Send a last reply whose turn has come, then close.

        Writes after it take effect and are not answered, as in ZooKeeper.
        """
        if encoded:
            self.send(connection, encoded)
        self.close(connection)
        connection.waiting.clear()

    def close(self, connection: Connection) -> None:
        """Close the connection when its output has been sent."""
        if connection.closing:
            return
        connection.closing = True
        self.to_send.append(connection)
        self.detach(connection)

    def detach(self, connection: Connection) -> None:
        """Remove the connection's watches, and separate it from its session."""
        self._watches.forget(connection)
        session = connection.session
        if session is not None and session.connection is connection:
            session.connection = None


_ALLOWED_BEFORE = (ConnectRequest, requests.Auth, requests.Sasl, FourLetterWord, Violation)
"""Requests that need no authentication, also where a scheme is enforced."""


class Authentication:
    """Authenticates connections: `auth` and `sasl` requests, certificates, and schemes that are enforced.

    ZooKeeper counterpart: the part of ZooKeeperServer.processPacket about auth, and AuthenticationHelper.

    A new identity counts from the next request on. No credential is logged.
    """

    def __init__(self, responses: Responses, counters: Counters) -> None:
        self._responses = responses
        self._counters = counters

    def auth(self, connection: Connection, request: requests.Auth) -> None:
        verdict = connection.auth.auth(request.scheme, request.credential)
        self._reply(connection, request.xid, verdict, b"")

    def sasl(self, connection: Connection, request: requests.Sasl) -> None:
        verdict = connection.auth.sasl(request.token)
        self._reply(connection, request.xid, verdict, put_buffer(verdict.token))

    def add_certificate(self, connection: Connection, certificate: bytes) -> None:
        """Add the identity in a client certificate (DER) that TLS has verified."""
        verdict = connection.auth.certified(certificate)
        connection.identities = connection.auth.identities
        if verdict.close:
            self._log_failure(connection, verdict)
            self._responses.close(connection)

    def require(self, connection: Connection, incoming: list[Event]) -> Iterator[Event]:
        """Yield the requests that may be served where a scheme is enforced.

        The first request that needs authentication, on a connection without it, is rejected and ends the connection.
        """
        for request in incoming:
            rejection = None if type(request) in _ALLOWED_BEFORE else connection.auth.rejection()
            if rejection is None:
                yield request
                continue
            self._responses.log(
                "request_refused", reason=rejection.why, host=connection.host, session_id=connection.session_id
            )
            self._responses.close_in_order(connection, error_reply(request.xid, 0, rejection.code))  # type: ignore[union-attr]
            return

    def _reply(self, connection: Connection, xid: int, verdict: Verdict, body: bytes) -> None:
        connection.identities = connection.auth.identities
        if verdict.why:
            self._log_failure(connection, verdict)
        if not verdict.answered:
            self._responses.close(connection)
            return
        encoded = pack_reply_head(HEADER_BYTES + len(body), xid, 0, verdict.code) + body
        if verdict.close:
            self._responses.close_in_order(connection, encoded)
        else:
            self._responses.send_in_order(connection, encoded)

    def _log_failure(self, connection: Connection, verdict: Verdict) -> None:
        self._counters.auth_failed += 1
        self._responses.log("auth_failed", reason=verdict.why, host=connection.host, session_id=connection.session_id)
