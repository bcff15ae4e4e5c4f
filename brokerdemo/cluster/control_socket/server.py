"""The server of the control socket. It reads one request per connection and streams the replies.

The socket has mode 0600 in a private directory, and the peer's uid is checked where the kernel reports it. Invalid
JSON, an unknown request or an invalid argument gets a usage error. A client that disconnects cancels its request, so
handlers shield any work that must not be left half done. A client that stops reading blocks only its own connection.
"""

import math
import os
import socket
import struct
import sys
import traceback
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, overload

import trio

from brokerdemo.cluster.control_socket import client
from brokerdemo.cluster.control_socket.verbs import VERBS, Verb
from brokerdemo.cluster.state_dir import StateDir
from brokerdemo.cluster.waiting import Timeout
from brokerdemo.common import errors
from brokerdemo.common.durations import format_ms
from brokerdemo.common.errors import ClusterError, Code

REQUEST_MAX_BYTES = 1 << 20
REQUEST_WITHIN_S = 10
WITHIN_MS = 30_000.0
"""The default time for which a request waits for its effect."""

_IN_WORDS = {
    "brokers": "the number of brokers",
    "delay_ms": "the delay",
    "for_ms": "the duration",
    "jitter_ms": "the jitter",
    "partitions": "the number of partitions",
    "rate_per_s": "the load",
    "rf": "the replication factor",
}
"""User-facing names of arguments, for errors about values that are out of range. Such values come from users."""

type Handler[Reply] = Callable[[Any, Request], Awaitable[Reply]]
"""A request handler. It takes the cluster and the request, and returns the result."""


def handle[Reply](verb: Verb[..., Reply], handler: Handler[Reply]) -> tuple[str, Handler[Any]]:
    """Return the entry for a table of handlers. Mypy checks here that a handler returns the reply of its request."""
    return verb.name, handler


class Request:
    """A request on the control socket: its arguments, and the stream of lines that precede its result.

    The methods that read an argument validate its type and raise a usage error that names the argument.
    """

    def __init__(self, verb: str, arguments: dict[str, Any], connection: trio.SocketStream) -> None:
        self.verb = verb
        self._arguments = arguments
        self._connection = connection
        self._queue, self._queued = trio.open_memory_channel[bytes](math.inf)

    def stream(self, message: dict[str, Any]) -> None:
        """Queue a message for the client without blocking."""
        self._queue.send_nowait(client.encode(message))

    def step(self, name: str, detail: str) -> None:
        self.stream({"step": {"name": name, "detail": detail}})

    async def send(self, line: bytes) -> None:
        """Send a line directly, bypassing the queue, so that a slow client applies backpressure to an event stream."""
        await self._connection.send_all(line)

    async def send_queued(self) -> None:
        """Send the queued messages to the client until `finish` is called."""
        async for line in self._queued:
            await self._connection.send_all(line)

    def finish(self) -> None:
        self._queue.close()

    def _read(self, name: str, kinds: tuple[type, ...], default: Any, what: str) -> Any:
        value = self._arguments.get(name)
        if value is None:
            if default is _REQUIRED:
                raise _usage(f"{self.verb} needs {name}: {what}")
            return default
        if not isinstance(value, kinds) or (isinstance(value, bool) and bool not in kinds):
            raise _usage(f"{self.verb}: {name}={value!r} is not {what}")
        return value

    def flag(self, name: str, default: bool = False) -> bool:
        return bool(self._read(name, (bool,), default, "true or false"))

    def text(self, name: str, default: str | None = None) -> str:
        return str(self._read(name, (str,), _REQUIRED if default is None else default, "a string"))

    @overload
    def whole(self, name: str, default: int, *, least: int = ..., most: int = ...) -> int: ...
    @overload
    def whole(self, name: str, default: None = None, *, least: int = ..., most: int = ...) -> int | None: ...
    def whole(self, name: str, default: int | None = None, *, least: int = 0, most: int = 1 << 53) -> int | None:
        value: int | None = self._read(name, (int,), default, "a whole number")
        if value is not None and not least <= value <= most:
            show = format_ms if name.endswith("_ms") else "{:,}".format
            raise ClusterError(
                Code.USAGE,
                f"{_IN_WORDS.get(name, name)} is out of bounds: {show(value)}",
                f"it may be {show(least)} to {show(most)}",
            )
        return value

    def ms(self, name: str, default: float = WITHIN_MS) -> float:
        value = self._read(name, (int, float), default, "a number of milliseconds")
        if value < 0:
            raise _usage(f"{self.verb}: {name}={value} is negative")
        return float(value)

    def timeout(self, default_ms: float = WITHIN_MS) -> Timeout:
        """Start the time limit of this request, which is its argument `within_ms` or the default."""
        given_ms = None if self.get("within_ms") is None else self.ms("within_ms")
        return Timeout(given_ms, default_ms, lambda obstacle: self.stream({"obstacle": str(obstacle)}))

    def mapping(self, name: str, *, required: bool = False) -> dict[str, Any]:
        return dict(self._read(name, (dict,), _REQUIRED if required else {}, "a JSON object"))

    def items(self, name: str) -> list[Any]:
        return list(self._read(name, (list,), [], "a JSON array"))

    def get(self, name: str) -> Any:
        """Return an argument without validating it, or None if it is missing."""
        return self._arguments.get(name)

    def targets(self, name: str = "targets") -> list[str | int]:
        """Return an argument that is a target expression or a list of them, as a list."""
        value = self._arguments.get(name)
        listed: list[Any] = value if isinstance(value, list) else [value]
        if not listed or not all(isinstance(item, str | int) and not isinstance(item, bool) for item in listed):
            raise _usage(f"{self.verb} needs {name}: an expression like controller,3, or a list of them")
        return listed


_REQUIRED: Any = object()


def listen(place: StateDir) -> trio.SocketListener:
    """Bind the control socket. The caller holds the cluster's lock, so an existing socket is stale."""
    path = os.fspath(place.socket_path)
    if place.socket_path.is_socket():
        place.socket_path.unlink()
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    before = os.umask(0o177)
    try:
        sock.bind(path)
    finally:
        os.umask(before)
    sock.listen(128)
    sock.setblocking(False)
    return trio.SocketListener(trio.socket.from_stdlib_socket(sock))


def _peer_is_trusted(stream: trio.SocketStream) -> bool:
    if not hasattr(socket, "SO_PEERCRED"):
        return True  # the modes of the socket and its directory are the only protection
    raw = stream.socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
    _pid, uid, _gid = struct.unpack("3i", raw)
    return bool(uid in (os.getuid(), 0))


class ControlServer:
    """Dispatches the requests on the control socket to their handlers. Sets `stopped` after replying to `down`."""

    def __init__(self, cluster: Any, handlers: Mapping[str, Handler[Any]], stopped: trio.Event) -> None:
        assert handlers.keys() == VERBS.keys(), handlers.keys() ^ VERBS.keys()
        self._cluster = cluster
        self._handlers = handlers
        self._stopped = stopped
        self._down_by: set[trio.SocketStream] = set()  # the connections whose `down` has stopped the cluster

    async def serve(self, connection: trio.SocketStream) -> None:
        """Serve one connection. A misbehaving client never causes an exception here."""
        try:
            if _peer_is_trusted(connection):
                await self._answer(connection)
        except* trio.BrokenResourceError, trio.ClosedResourceError:
            pass
        finally:
            if connection in self._down_by:  # even if the client has not waited for the reply
                self._stopped.set()
            await trio.aclose_forcefully(connection)

    async def _answer(self, connection: trio.SocketStream) -> None:
        try:
            line = await _read_line(connection)
            if line is None:
                return
            request = Request(*_parse(line), connection)
            answer = {"ok": True, "result": await self._handle(request, connection)}
        except ClusterError as error:
            answer = {"ok": False, "error": error.to_json()}
        with trio.move_on_after(REQUEST_WITHIN_S):
            await connection.send_all(client.encode(answer))

    async def _handle(self, request: Request, connection: trio.SocketStream) -> Any:
        result: Any = None
        failed: ClusterError | None = None
        watching = trio.CancelScope()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(request.send_queued)
            nursery.start_soon(_watch_client, connection, watching, nursery.cancel_scope)
            try:
                result = await self._handlers[request.verb](self._cluster, request)
                if request.verb == "down":
                    self._down_by.add(connection)
            except trio.BrokenResourceError, trio.ClosedResourceError:
                raise
            except Exception as error:
                failed = errors.cause(error)
                if failed is None:
                    # A bug in one handler must not end the supervisor, and with it the cluster.
                    traceback.print_exc(file=sys.stderr)
                    failed = ClusterError(
                        Code.BUG,
                        f"{request.verb} failed: {error!r}",
                        "this is a bug",
                        "read supervisor.log in its state directory",
                    )
            watching.cancel()
            request.finish()
        if failed is not None:
            raise failed
        return result


async def _watch_client(stream: trio.SocketStream, watching: trio.CancelScope, request: trio.CancelScope) -> None:
    """Cancel the request when the client closes its connection. Bytes after the request are ignored."""
    with watching:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            while await stream.receive_some(4096):
                pass
        request.cancel()


async def _read_line(stream: trio.SocketStream) -> bytes | None:
    """Read the request line. Return None if the client disconnects; raise ClusterError if it is too long or late."""
    buffer = bytearray()
    with trio.move_on_after(REQUEST_WITHIN_S):
        while b"\n" not in buffer:
            more = await stream.receive_some(65536)
            if not more:
                return None
            buffer += more
            if len(buffer) > REQUEST_MAX_BYTES:
                raise _usage(f"the request is longer than {REQUEST_MAX_BYTES} bytes")
        return bytes(buffer.partition(b"\n")[0])
    raise _usage(f"no request within {REQUEST_WITHIN_S} s")


def _usage(what: str, why: str = "") -> ClusterError:
    return ClusterError(Code.USAGE, what, why, 'send one line: {"verb": "status"}')


def _parse(line: bytes) -> tuple[str, dict[str, Any]]:
    """Parse and validate a request line, and return its verb and its arguments."""
    try:
        arguments = client.decode(line)
    except (ValueError, RecursionError) as error:
        raise _usage("the request is not a JSON object", str(error)[:200]) from None
    verb = arguments.pop("verb", None)
    if not isinstance(verb, str) or verb not in VERBS:
        raise _usage(f"unknown verb {verb!r}", f"verbs: {', '.join(VERBS)}")
    known = VERBS[verb]
    if unknown := arguments.keys() - {*known}:
        raise _usage(f"{verb} takes no {', '.join(sorted(unknown))}", f"it takes {', '.join(known) or 'nothing'}")
    return verb, arguments
