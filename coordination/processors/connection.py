"""The pipeline's state for each client connection, the ordering of replies, and authentication.

* While a write of the connection is in flight, `waiting` starts with its proposal, followed by the later requests and
  the replies that must not overtake it. Otherwise `waiting` is empty.
* `out` holds complete frames, in the order in which the client must receive them.
* Once `closing` is set, no more requests are read, but the frames in `out` are still sent.

ZooKeeper counterpart: ServerCnxn.
"""

from collections import deque
from collections.abc import Iterator
from typing import Any, NamedTuple

from coordination.auth.acl import Identities
from coordination.auth.authentication import AuthResult, ConnectionAuth
from coordination.processors.session_tracker import Session
from coordination.processors.stats import Counters
from coordination.processors.watch_manager import WatchManager
from coordination.wire import requests
from coordination.wire.jute import put_buffer
from coordination.wire.records import ConnectRequest
from coordination.wire.replies import HEADER_BYTES, error_reply, pack_reply_head
from coordination.wire.server_connection import Event, FourLetterWord, ServerConnection, Violation

NEW, CONNECTING, REVALIDATING, ESTABLISHED, GONE = "new", "connecting", "revalidating", "established", "gone"
"""The phases of a client connection.

NEW: no ConnectRequest has arrived yet.
CONNECTING: waiting for the createSession txn to commit.
REVALIDATING: waiting for the leader to confirm the session; requests are queued in `deferred`.
ESTABLISHED: the connection has a session.
GONE: the socket is closed.
"""


class Connection:
    def __init__(
        self, key: int, auth: ConnectionAuth, frame_bytes_max: int, now_ms: int, *, awaits_trace_mask: bool = True
    ) -> None:
        self.key = key
        """The server loop's identifier for this connection: the file descriptor of its socket."""
        self.wire = ServerConnection(frame_bytes_max, awaits_trace_mask=awaits_trace_mask)
        self.phase = NEW
        self.session: Session | None = None
        self.session_id = 0
        self.auth = auth
        self.identities: Identities = auth.identities  # cached, because every ACL check needs it
        self.out: list[bytes] = []
        self.waiting: deque[Any] = deque()
        self.closing = False
        self.last_reply_queued = False
        """True once the connection's final reply is queued. All later requests are ignored."""
        self.stalled = False
        """True while new requests are queued in `deferred`: the output is full, or the session is being revalidated."""
        self.deferred: list[Event] = []
        self.legacy = False
        """True for an old client whose ConnectRequest has no readOnly field. The ConnectResponse then omits it too."""
        self.opened_ms = now_ms
        self.last_received: Event | None = None
        self.last_request: Event | None = None
        """The latest request other than a ping."""
        self.last_zxid = 0  # the zxid in the latest reply
        self.last_reply_ms = now_ms
        self.reset_statistics()

    def reset_statistics(self) -> None:
        """Reset this connection's statistics, for the `crst` command."""
        self.requests_received = self.events_sent = 0
        self.reads_in_batch = 0
        """The number of reads in the latest batch of requests that were answered immediately."""
        self.last_latency_ms = self.latency_total_ms = self.latency_max_ms = 0

    def record_latency(self, latency_ms: int, requests: int) -> None:
        """Record that `requests` requests were answered `latency_ms` after they arrived."""
        self.last_latency_ms = latency_ms
        self.latency_total_ms += latency_ms * requests
        if latency_ms > self.latency_max_ms:
            self.latency_max_ms = latency_ms

    @property
    def outstanding(self) -> int:
        """The number of requests that have not been answered yet."""
        return len(self.waiting) + len(self.deferred)

    @property
    def host(self) -> str:
        return self.identities[0].id

    def __repr__(self) -> str:
        return f"<connection {self.key} {self.phase} session 0x{self.session_id:x}>"


class LogEvent(NamedTuple):
    """An entry for the server log: the event's name and its fields."""

    name: str
    fields: dict[str, Any]


class PipelineOutput(NamedTuple):
    """The pipeline's pending output, which the server loop must handle in field order."""

    to_send: list[Connection]
    """Connections that have output, or that must be closed."""
    four_letter_words: list[tuple[Connection, FourLetterWord]]
    """The four letter words that are waiting for a reply, each with its connection."""
    log_events: list[LogEvent]


class LastReply(NamedTuple):
    """A queued reply after which the connection is closed. If `encoded` is empty, it is closed without a reply."""

    encoded: bytes


class Responses:
    """Queues replies on their connections in request order, and closes connections.

    * A reply that is ready while an earlier write of its connection is in flight waits for that write.
    * After a connection's final reply, nothing more is sent and later requests are ignored.
    * Closing a connection removes its watches. Its session stays alive, and can move to another connection.

    ZooKeeper counterparts: NIOServerCnxn.sendResponse and close.
    """

    def __init__(self, watches: WatchManager[Connection]) -> None:
        self._watches = watches
        self.to_send: list[Connection] = []
        """The connections that the server loop must attend to, because they have new output or are closing."""
        self._log_events: list[LogEvent] = []

    def take(self) -> tuple[list[Connection], list[LogEvent]]:
        """Return and clear `to_send` and the pending log events."""
        to_send, log_events = self.to_send, self._log_events
        self.to_send, self._log_events = [], []
        return to_send, log_events

    def log(self, name: str, **fields: Any) -> None:
        """Queue an event for the server log."""
        self._log_events.append(LogEvent(name, fields))

    def send(self, connection: Connection, encoded: bytes) -> None:
        """Append a reply to the connection's output. All earlier requests must have been answered."""
        out = connection.out
        if not out:
            self.to_send.append(connection)
        out.append(encoded)

    def send_in_order(self, connection: Connection, encoded: bytes) -> None:
        """Send a reply, or queue it until all earlier requests have been answered."""
        if connection.waiting:
            connection.waiting.append(encoded)
        else:
            self.send(connection, encoded)

    def close_in_order(self, connection: Connection, encoded: bytes = b"") -> None:
        """After all earlier requests have been answered, send the optional final reply and close the connection."""
        connection.last_reply_queued = True
        if connection.waiting:
            connection.waiting.append(LastReply(encoded))
        else:
            self.close_now(connection, encoded)

    def close_now(self, connection: Connection, encoded: bytes = b"") -> None:
        """Send the optional final reply immediately, and close the connection.

        As in ZooKeeper, later writes that are already in flight take effect but are not answered.
        """
        if encoded:
            self.send(connection, encoded)
        self.close(connection)
        connection.waiting.clear()

    def close_oversized(self, connection: Connection) -> None:
        """Disconnect a client whose next reply would exceed a size limit."""
        self.log("answers_too_large", host=connection.host, session_id=connection.session_id)
        self.close_now(connection)

    def close(self, connection: Connection) -> None:
        """Mark the connection to be closed once its output has been sent."""
        if connection.closing:
            return
        connection.closing = True
        self.to_send.append(connection)
        self.detach(connection)

    def detach(self, connection: Connection) -> None:
        """Remove the connection's watches, and detach it from its session."""
        self._watches.forget(connection)
        session = connection.session
        if session is not None and session.connection is connection:
            session.connection = None


_ALLOWED_BEFORE = (ConnectRequest, requests.Auth, requests.Sasl, FourLetterWord, Violation)
"""The requests that are allowed before authentication, even if authentication is enforced."""


class Authentication:
    """Authenticates connections by `auth` and `sasl` requests or TLS certificates, and enforces authentication.

    A new identity takes effect with the next request. Credentials are never logged.

    ZooKeeper counterparts: the authentication part of ZooKeeperServer.processPacket, and AuthenticationHelper.
    """

    def __init__(self, responses: Responses, counters: Counters) -> None:
        self._responses = responses
        self._counters = counters

    def auth(self, connection: Connection, request: requests.Auth) -> None:
        result = connection.auth.auth(request.scheme, request.credential)
        self._reply(connection, request.xid, result, b"")

    def sasl(self, connection: Connection, request: requests.Sasl) -> None:
        result = connection.auth.sasl(request.token)
        self._reply(connection, request.xid, result, put_buffer(result.token))

    def add_certificate(self, connection: Connection, certificate: bytes) -> None:
        """Add the identity from a client certificate (DER) that the TLS layer has verified."""
        result = connection.auth.certified(certificate)
        connection.identities = connection.auth.identities
        if result.close:
            self._log_failure(connection, result)
            self._responses.close(connection)

    def require(self, connection: Connection, incoming: list[Event]) -> Iterator[Event]:
        """Yield the requests in `incoming` that may be processed while authentication is enforced.

        If an unauthenticated connection sends a request that requires authentication, reject it and close the
        connection.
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

    def _reply(self, connection: Connection, xid: int, result: AuthResult, body: bytes) -> None:
        connection.identities = connection.auth.identities
        if result.why:
            self._log_failure(connection, result)
        if not result.answered:
            self._responses.close(connection)
            return
        encoded = pack_reply_head(HEADER_BYTES + len(body), xid, 0, result.code) + body
        if result.close:
            self._responses.close_in_order(connection, encoded)
        else:
            self._responses.send_in_order(connection, encoded)

    def _log_failure(self, connection: Connection, result: AuthResult) -> None:
        self._counters.auth_failed += 1
        self._responses.log("auth_failed", reason=result.why, host=connection.host, session_id=connection.session_id)
