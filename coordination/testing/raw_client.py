"""A blocking client that sends exactly the requests it is given: no pings, no retries, no reconnects.

It is meant for server tests and benchmarks, which need to see every frame and to violate the protocol on purpose.
"""

import socket
import ssl
from contextlib import suppress
from typing import Self

from coordination.wire.client_connection import ClientConnection, Event, Reply
from coordination.wire.jute import pack_int, unpack_int
from coordination.wire.opcodes import CREATE
from coordination.wire.records import OPEN_ACL, ConnectRequest, ConnectResponse
from coordination.wire.replies import WatcherEvent
from coordination.wire.requests import CloseSession, Create, Request


def create(path: str, data: bytes = b"", flags: int = 0) -> Create:
    """Return a create request with an open ACL. `flags` is the create mode, such as `opcodes.EPHEMERAL`."""
    return Create(0, CREATE, path, data, OPEN_ACL, flags)


class RawClient:
    """A blocking client with one connection. Leaving its `with` block closes the socket but not the session."""

    def __init__(
        self,
        port: int,
        session_timeout_ms: int = 10_000,
        *,
        host: str = "127.0.0.1",
        session_id: int = 0,
        password: bytes = bytes(16),
        last_zxid: int = 0,
        tls: ssl.SSLContext | None = None,
        answer_timeout_s: float = 20.0,
    ) -> None:
        """Connect, and either start a new session or attach to an existing one.

        Args:
            port: The server's client port.
            session_timeout_ms: The session timeout to request.
            host: The server's address.
            session_id: The session to attach to, or 0 for a new session.
            password: The password of the session to attach to.
            last_zxid: The last zxid that the client claims to have seen.
            tls: The TLS context for connecting to a secure client port.
            answer_timeout_s: The socket timeout. This call and later ones raise TimeoutError when it expires.

        Raises:
            OSError: The server cannot be reached.
        """
        self.sock = socket.create_connection((host, port), answer_timeout_s)
        try:
            self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls is not None:
                self.sock = tls.wrap_socket(self.sock, server_hostname=host)
            self.events: list[WatcherEvent] = []
            """The watch events that were received while `call` or `error_codes` waited for replies."""
            self._protocol = ClientConnection()
            self._file = self.sock.makefile("rb")
            request = ConnectRequest(0, last_zxid, session_timeout_ms, session_id, password)
            self.sock.sendall(self._protocol.connect(request))
            response = self.receive()
        except BaseException:
            self.sock.close()
            raise
        assert response is None or isinstance(response, ConnectResponse)
        self.session = response
        """The ConnectResponse, whose timeout is 0 if the session has expired. None if the server hung up instead."""

    def send(self, *requests: Request) -> None:
        """Send requests in a single write, with consecutive xids, without waiting for replies."""
        self.sock.sendall(b"".join(map(self._protocol.request, requests)))

    def frame(self) -> bytes | None:
        """Read the next frame and return it without its length prefix, or return None if the connection is closed."""
        try:
            length = self._file.read(4)
            return self._file.read(unpack_int(length, 0)[0]) if len(length) == 4 else None
        except ConnectionError:
            return None

    def receive(self) -> Event | None:
        """Read the next reply or watch event, or return None if the connection is closed."""
        frame = self.frame()
        return None if frame is None else self._protocol.receive_data(pack_int(len(frame)) + frame)[0]

    def call(self, request: Request) -> Reply:
        """Send a request and return its reply, even if the reply is an error.

        Raises:
            ConnectionError: The server closed the connection without replying.
        """
        self.send(request)
        reply = self._reply()
        if reply is None:
            raise ConnectionError("the server closed the connection")
        return reply

    def error_codes(self, *requests: Request) -> list[int]:
        """Send requests in a single write and return the error codes of their replies, with 0 for success.

        The list is shorter than `requests` if the server closes the connection first.
        """
        self.send(*requests)
        codes: list[int] = []
        while len(codes) < len(requests) and (reply := self._reply()) is not None:
            codes.append(reply.err)
        return codes

    def _reply(self) -> Reply | None:
        while isinstance(event := self.receive(), WatcherEvent):
            self.events.append(event)
        assert event is None or isinstance(event, Reply)
        return event

    def end_session(self) -> None:
        """Close the session if the server still responds, and then close the socket."""
        with suppress(OSError):
            self.error_codes(CloseSession(0))
        self.close()

    def close(self) -> None:
        """Close the socket and leave the session alive."""
        self._file.close()
        self.sock.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
