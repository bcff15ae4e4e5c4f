"""Control socket, server side: reads one request per connection and streams its answers.

The socket has mode 0600 in a directory of ours with mode 0700, and the kernel tells the uid of the peer. Bad JSON, an
unknown request or a wrong argument gets an answer with error 2. A client that goes away cancels its request; handlers
shield what must not be left half done. A client that does not read blocks its own connection only.
"""

import math
import os
import socket
import struct
import sys
import traceback
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, overload

import trio

from brokerdemo import errors
from brokerdemo.cluster.control_socket import client
from brokerdemo.cluster.state_dir import StateDir
from brokerdemo.durations import format_ms
from brokerdemo.errors import ClusterError, Code

REQUEST_MAX_BYTES = 1 << 20
REQUEST_WITHIN_S = 10
WITHIN_MS = 30_000.0
"""How long a request waits for its effect by default."""

_IN_WORDS = {
    "brokers": "the number of brokers",
    "delay_ms": "the delay",
    "for_ms": "the duration",
    "jitter_ms": "the jitter",
    "partitions": "the number of partitions",
    "rate_per_s": "the load",
    "rf": "the replication factor",
}
"""Arguments as users know them. A value out of bounds comes from a user, and not from a mistake in the client."""

Handler = Callable[[Any, "Request"], Awaitable[Any]]
"""Serves a request to the cluster that is its first argument, and returns the result."""


class Request:
    """One request: its arguments, and the lines that are streamed before its result.

    A method that reads an argument checks its type; ClusterError 2 names a wrong one.
    """

    def __init__(self, verb: str, arguments: dict[str, Any], connection: trio.SocketStream) -> None:
        self.verb = verb
        self._arguments = arguments
        self._connection = connection
        self._queue, self._queued = trio.open_memory_channel[bytes](math.inf)

    def stream(self, message: dict[str, Any]) -> None:
        """Queue a line for the client. Never waits."""
        self._queue.send_nowait(client.encode(message))

    def step(self, name: str, detail: str) -> None:
        self.stream({"step": {"name": name, "detail": detail}})

    async def send(self, line: bytes) -> None:
        """Send a line at once, for event streams, which a slow client must slow down. They queue nothing."""
        await self._connection.send_all(line)

    async def send_queued(self) -> None:
        """Send what is queued, until `finish`."""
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
        return str(self._read(name, (str,), _REQUIRED if default is None else default, "a text"))

    @overload
    def whole(self, name: str, default: int, *, least: int = ..., most: int = ...) -> int: ...
    @overload
    def whole(self, name: str, default: None = None, *, least: int = ..., most: int = ...) -> int | None: ...
    def whole(self, name: str, default: int | None = None, *, least: int = 0, most: int = 1 << 53) -> int | None:
        found: int | None = self._read(name, (int,), default, "a whole number")
        if found is not None and not least <= found <= most:
            show = format_ms if name.endswith("_ms") else "{:,}".format
            raise ClusterError(
                Code.USAGE,
                f"{_IN_WORDS.get(name, name)} is out of bounds: {show(found)}",
                f"it may be {show(least)} to {show(most)}",
            )
        return found

    def ms(self, name: str, default: float = WITHIN_MS) -> float:
        found = self._read(name, (int, float), default, "a number of milliseconds")
        if found < 0:
            raise _usage(f"{self.verb}: {name}={found} is negative")
        return float(found)

    def mapping(self, name: str, *, required: bool = False) -> dict[str, Any]:
        return dict(self._read(name, (dict,), _REQUIRED if required else {}, "a JSON object"))

    def get(self, name: str) -> Any:
        """An argument of any type; None without it."""
        return self._arguments.get(name)

    def targets(self, name: str = "targets") -> list[str | int]:
        """One target expression, or a list of them."""
        found = self._arguments.get(name)
        listed: list[Any] = found if isinstance(found, list) else [found]
        if not listed or not all(isinstance(one, str | int) and not isinstance(one, bool) for one in listed):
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
    """Serves the requests to a cluster. `stopped` is set when `down` was answered."""

    def __init__(self, cluster: Any, handlers: Mapping[str, Handler], stopped: trio.Event) -> None:
        assert handlers.keys() == client.VERBS.keys(), handlers.keys() ^ client.VERBS.keys()
        self._cluster = cluster
        self._handlers = handlers
        self._stopped = stopped

    async def serve(self, connection: trio.SocketStream) -> None:
        """Serve one connection; no mistake of a client raises an exception here."""
        try:
            if _peer_is_trusted(connection):
                await self._answer(connection)
        except* (trio.BrokenResourceError, trio.ClosedResourceError):
            pass
        finally:
            await trio.aclose_forcefully(connection)

    async def _answer(self, connection: trio.SocketStream) -> None:
        is_down = False
        try:
            line = await _read_line(connection)
            if line is None:
                return
            request = Request(*_parse(line), connection)
            answer = {"ok": True, "result": await self._handle(request, connection)}
            is_down = request.verb == "down"
        except ClusterError as error:
            answer = {"ok": False, "error": error.to_json()}
        try:
            with trio.move_on_after(REQUEST_WITHIN_S):
                await connection.send_all(client.encode(answer))
        finally:
            if is_down:
                self._stopped.set()

    async def _handle(self, request: Request, connection: trio.SocketStream) -> Any:
        result: Any = None
        failed: ClusterError | None = None
        watching = trio.CancelScope()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(request.send_queued)
            nursery.start_soon(_watch_client, connection, watching, nursery.cancel_scope)
            try:
                result = await self._handlers[request.verb](self._cluster, request)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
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
        try:
            while await stream.receive_some(4096):
                pass
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass
        request.cancel()


async def _read_line(stream: trio.SocketStream) -> bytes | None:
    """The request line; None when the client closes first; ClusterError when it is too long or too slow."""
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
    """The verb of a request and its arguments."""
    try:
        found = client.decode(line)
    except (ValueError, RecursionError) as error:
        raise _usage("the request is not a JSON object", str(error)[:200]) from None
    verb = found.pop("verb", None)
    if not isinstance(verb, str) or verb not in client.VERBS:
        raise _usage(f"unknown verb {verb!r}", f"verbs: {', '.join(client.VERBS)}")
    known = client.VERBS[verb]
    if unknown := found.keys() - {*known}:
        raise _usage(f"{verb} takes no {', '.join(sorted(unknown))}", f"it takes {', '.join(known) or 'nothing'}")
    return verb, found
