"""Closes or extends the session of another process, given the session's id and password.

A supervisor that has proven a process dead calls this, so that the ephemeral znodes of the process are deleted at once
and not after the session timeout. Any ZooKeeper server supports it: a client attaches to the session and closes it.

ZooKeeper gives the same reply to a wrong password and to an expired session, so the caller cannot tell them apart.
"""

import ssl
from contextlib import suppress
from enum import Enum

import trio

from coordination import connect_string
from coordination.client.operations import checked_bytes
from coordination.errors import RemoteProtocolError
from coordination.secret import Secret
from coordination.wire.client_connection import ClientConnection, Reply
from coordination.wire.records import ConnectRequest, ConnectResponse
from coordination.wire.requests import CloseSession

# Attaching resets the session's timeout. Keep it short, so that the session expires soon if closeSession is lost.
ATTACH_TIMEOUT_MS = 1000


class CloseOutcome(Enum):
    """The result of `close_session`."""

    CLOSED = "closed"
    """The server closed the session and deleted its ephemeral znodes."""
    ALREADY_EXPIRED = "already_expired"
    """The server has no session with this id and password."""
    UNREACHABLE = "unreachable"
    """No server responded. The session may still be alive."""


async def close_session(
    hosts: str, session_id: int, password: bytes | Secret, *, timeout_s: float = 2.0, tls: ssl.SSLContext | None = None
) -> CloseOutcome:
    """Close another client's session, so that its ephemeral znodes are deleted without waiting for the timeout.

    The servers are tried in order until one responds. Network errors are reported in the result, not raised.

    Args:
        hosts: A ZooKeeper connect string.
        session_id: The session's `Client.session_id`.
        password: The session's `Client.session_password`.
        timeout_s: The total time limit in seconds. Each server gets an equal share of the remaining time.
        tls: The TLS context for connecting to the servers' secure client port.

    Returns:
        Whether the session was closed, had already expired, or no server could be reached.
    """
    secret = password.reveal() if isinstance(password, Secret) else checked_bytes(password, "password")
    servers = connect_string.parse(hosts).addresses
    deadline = trio.current_time() + timeout_s
    for tried, (host, port) in enumerate(servers):
        share_s = (deadline - trio.current_time()) / (len(servers) - tried)
        with trio.move_on_after(max(share_s, 0)):
            try:
                outcome = await _close_at(host, port, session_id, secret, tls)
            except OSError, trio.BrokenResourceError, RemoteProtocolError:
                continue
            if outcome is not CloseOutcome.UNREACHABLE:
                return outcome
    return CloseOutcome.UNREACHABLE


async def extend_session(hosts: str, session_id: int, password: Secret, timeout_ms: int) -> None:
    """Attach to another client's session and disconnect, so that the session expires `timeout_ms` from now.

    Nothing happens if the session has already expired, or if no server responds.
    """
    for host, port in connect_string.parse(hosts).addresses:
        connection = ClientConnection()
        attach = connection.connect(ConnectRequest(0, 0, timeout_ms, session_id, password.reveal()))
        with trio.move_on_after(ATTACH_TIMEOUT_MS / 1000), suppress(OSError, trio.BrokenResourceError):
            async with await trio.open_tcp_stream(host, port) as stream:
                await stream.send_all(attach)
                if await stream.receive_some():
                    return


async def _close_at(host: str, port: int, session_id: int, password: bytes, tls: ssl.SSLContext | None) -> CloseOutcome:
    connection = ClientConnection()
    attach = connection.connect(ConnectRequest(0, 0, ATTACH_TIMEOUT_MS, session_id, password))
    stream: trio.abc.Stream = await trio.open_tcp_stream(host, port)
    if tls is not None:
        stream = trio.SSLStream(stream, tls, server_hostname=host, https_compatible=True)
    async with stream:
        # Send both requests together to save a round trip. The server replies in order.
        await stream.send_all(attach + connection.request(CloseSession(0)))
        while data := await stream.receive_some():
            for event in connection.receive_data(bytes(data)):
                if isinstance(event, ConnectResponse) and event.timeout_ms <= 0:
                    return CloseOutcome.ALREADY_EXPIRED
                if isinstance(event, Reply):
                    # The only possible error is that the session ended between the two requests.
                    return CloseOutcome.CLOSED if event.err == 0 else CloseOutcome.ALREADY_EXPIRED
    return CloseOutcome.UNREACHABLE
