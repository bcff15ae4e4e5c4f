"""Clients of the control socket: a blocking one for the command line, and a trio one for scenarios and tests.

Each connection carries one request, as JSON lines. A request looks like `{"verb": "kill", "targets": "3"}`. The
supervisor replies with any number of `{"step": {...}}` and `{"event": {...}}` lines, followed by either `{"ok": true,
"result": {...}}` or `{"ok": false, "error": {"code", "what", "why", "do"}}`. Closing the connection cancels the
request, but does not undo its effects. A request's field `selection` has the options for the commands that the
supervisor suggests in its reply.

`verbs` declares the requests. A program may also name one as a string, with its arguments as keywords.

Every command imports this module, so it imports trio only when it is needed.
"""

import json
import os
import socket
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Self, overload

lazy import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.verbs import Call
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.suggestions import SELECTION, suggest
lazy from brokerdemo.cluster.processes.host import is_stopped

LINE_MAX_BYTES = 4 << 20
SILENCE_S = 2.0
"""After this long without a reply, a client that has no timeout checks whether the supervisor is still responsive."""
PING_WITHIN_S = 20.0
_FOR_ANY_RELEASE = ("down", "ping")
"""These requests also go to a supervisor of another release, which refuses fields that it does not know."""

type OnStep = Callable[[dict[str, Any]], None]
"""A function that receives each line that is streamed before the result."""


def encode(message: dict[str, Any]) -> bytes:
    """Encode a message as one line of ASCII JSON."""
    return json.dumps(message, separators=(",", ":"), default=str).encode() + b"\n"


def decode(line: bytes) -> dict[str, Any]:
    """Decode one line. Raise ValueError if it is not a JSON object."""
    message = json.loads(line)
    if not isinstance(message, dict):
        raise ValueError(f"a JSON object was expected, not {type(message).__name__}")
    return message


def _request(verb: Call[Any] | str, arguments: Mapping[str, Any]) -> tuple[str, bytes]:
    """Return the name of a request and its line."""
    if isinstance(verb, Call):
        return _request(verb.verb, verb.arguments)
    given = {name: value for name, value in arguments.items() if value is not None}
    if any(selection := SELECTION.get()) and verb not in _FOR_ANY_RELEASE:
        given["selection"] = selection._asdict()
    return verb, encode({"verb": verb, **given})


def _unwrap(answer: dict[str, Any]) -> Any:
    if answer.get("ok"):
        return answer.get("result", {})
    error = answer.get("error")
    raise ClusterError.from_json(error if isinstance(error, dict) else {})


def _gone(what: str) -> ClusterError:
    return ClusterError(
        Code.NOT_FOUND,
        what,
        "the supervisor stopped, or was killed",
        f"{suggest('status')}, then {suggest('up', '-n', '5', '-d')}",
    )


class ControlClient:
    """A blocking client of the control socket. Each call opens a new connection.

    >>> client = ControlClient.find("default")                                       # doctest: +SKIP
    >>> client.call(verbs.kill(targets="controller"))["faults"][0]["stages_ms"]["serving"]  # doctest: +SKIP
    """

    def __init__(self, socket_path: Path | str, *, timeout_s: float | None = None) -> None:
        self.socket_path = Path(socket_path)
        self.timeout_s = timeout_s
        """Calls raise ClusterError (TIMED_OUT) after this long without a reply.

        None waits while the supervisor responds.
        """
        self.on_obstacle: Callable[[str], None] = lambda text: None
        """Called if a request keeps waiting for something that needs a repair, with the cause and the repair."""
        self._pid: int | None = None

    @classmethod
    def find(cls, name: str | None = None, *, timeout_s: float | None = None) -> Self:
        """Return a client for the cluster that `state_dir.select` chooses. Raise ClusterError if none is running."""
        return cls.of(state_dir.select(name), timeout_s=timeout_s)

    @classmethod
    def of(cls, place: state_dir.StateDir, *, timeout_s: float | None = None) -> Self:
        """Return a client for the supervisor that a cluster's cluster.json names."""
        recorded = state_dir.read_cluster_json(place)
        client = cls(recorded.get("socket", place.socket_path), timeout_s=timeout_s)
        client._pid = recorded.get("pid")
        return client

    @overload
    def call[Reply](self, verb: Call[Reply], on_step: OnStep | None = None, /) -> Reply: ...
    @overload
    def call(self, verb: str, on_step: OnStep | None = None, /, **args: Any) -> Any: ...
    def call(self, verb: Call[Any] | str, on_step: OnStep | None = None, /, **args: Any) -> Any:
        """Send a request and return its result, calling `on_step` with each streamed line.

        Errors raise ClusterError.
        """
        with self.request(verb, **args) as answers:
            for answer in answers:
                if "obstacle" in answer:
                    self.on_obstacle(answer["obstacle"])
                elif on_step is not None:
                    on_step(answer)
            return answers.result

    def request(self, call: Call[Any] | str, /, **args: Any) -> Answers:
        """Send a request and return an iterator over the streamed replies. Use the iterator as a context manager."""
        verb, line = _request(call, args)
        if self.socket_path.parent.exists():
            state_dir.check_private(self.socket_path.parent)
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            sock.settimeout(self.timeout_s)
            sock.connect(os.fspath(self.socket_path))
            sock.sendall(line)
        except OSError as error:
            sock.close()
            raise _failed(sock, error, verb, f"no supervisor answers at {self.socket_path}") from error
        if self.timeout_s is not None:
            return Answers(sock, verb)
        sock.settimeout(SILENCE_S)
        return Answers(sock, verb, on_silence=self._check_supervisor)

    def _check_supervisor(self) -> None:
        """Raise ClusterError if the supervisor is paused or hangs, as opposed to being busy with a slow request."""
        if self._pid is not None and is_stopped(self._pid):
            what, why = "the supervisor does not answer", f"its process, pid {self._pid}, is stopped"
            raise ClusterError(Code.TIMED_OUT, what, why, f"kill -CONT {self._pid}\nor: {suggest('down', '--force')}")
        try:
            ControlClient(self.socket_path, timeout_s=PING_WITHIN_S).call(verbs.ping())
        except ClusterError as error:
            if error.code == Code.TIMED_OUT:  # if the supervisor has exited, the pending request notices that itself
                raise


def _failed(sock: socket.socket, error: OSError, verb: str, what: str) -> ClusterError:
    if not isinstance(error, TimeoutError):
        return _gone(what)
    return ClusterError(
        Code.TIMED_OUT,
        f"no answer to {verb} within {sock.gettimeout()} s",
        "the supervisor is busy or stopped",
        f"brokerdemo doctor\nor: {suggest('down', '--force')}",
    )


class Answers:
    """An iterator over the lines streamed in reply to a request. `result` holds the final result."""

    def __init__(self, sock: socket.socket, verb: str, on_silence: Callable[[], None] | None = None) -> None:
        self._sock = sock
        self._buffer = bytearray()
        self._on_silence = on_silence
        self._verb = verb
        self._done = False
        self._result: Any = None

    @property
    def result(self) -> Any:
        """The result of the request. Accessing it first consumes the rest of the stream."""
        for _ in self:
            pass
        return self._result

    def fileno(self) -> int:
        """Return the socket's descriptor, for `select`. Lines that are already buffered do not make it readable."""
        return self._sock.fileno()

    def __iter__(self) -> Iterator[dict[str, Any]]:
        while not self._done:
            while (end := self._buffer.find(b"\n")) < 0:
                if not (chunk := self._receive()):
                    self._done = True
                    raise _gone(f"the connection ended during {self._verb}")
                self._buffer += chunk
            answer = decode(bytes(self._buffer[:end]))
            del self._buffer[: end + 1]
            if "ok" in answer:
                self._done = True
                self._result = _unwrap(answer)
                return
            yield answer

    def _receive(self) -> bytes:
        while True:
            try:
                return self._sock.recv(65536)
            except OSError as error:
                if self._on_silence is None or not isinstance(error, TimeoutError):
                    raise _failed(self._sock, error, self._verb, f"the connection broke during {self._verb}") from error
            self._on_silence()

    def close(self) -> None:
        self._sock.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncControlClient:
    """A trio client of the control socket. Cancelling a call closes its connection, which cancels the request."""

    def __init__(self, socket_path: Path | str) -> None:
        self.socket_path = Path(socket_path)

    @overload
    async def call[Reply](self, verb: Call[Reply], on_step: OnStep | None = None, /) -> Reply: ...
    @overload
    async def call(self, verb: str, on_step: OnStep | None = None, /, **args: Any) -> Any: ...
    async def call(self, verb: Call[Any] | str, on_step: OnStep | None = None, /, **args: Any) -> Any:
        """Send a request and return its result, calling `on_step` with each streamed line.

        Errors raise ClusterError.
        """
        async with self.request(verb, **args) as answers:
            async for answer in answers:
                if on_step is not None and "obstacle" not in answer:
                    on_step(answer)
            return answers.result

    @asynccontextmanager
    async def request(self, call: Call[Any] | str, /, **args: Any) -> AsyncIterator[AsyncAnswers]:
        """Send a request and yield an async iterator over the streamed replies."""
        verb, line = _request(call, args)
        try:
            stream = await trio.open_unix_socket(os.fspath(self.socket_path))
        except OSError as error:
            raise _gone(f"no supervisor answers at {self.socket_path}") from error
        async with stream:
            try:
                await stream.send_all(line)
            except trio.BrokenResourceError as error:
                raise _gone(f"the connection broke during {verb}") from error
            yield AsyncAnswers(stream, verb)


class AsyncAnswers:
    """An async iterator over the lines streamed in reply to a request. `result` is set when the iteration ends."""

    def __init__(self, stream: trio.SocketStream, verb: str) -> None:
        self._stream = stream
        self._verb = verb
        self._buffer = bytearray()
        self.result: Any = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> dict[str, Any]:
        # Not an async generator, because trio warns about unclosed ones.
        while (end := self._buffer.find(b"\n")) < 0:
            assert len(self._buffer) <= LINE_MAX_BYTES, "the supervisor keeps its own limit"
            try:
                chunk = await self._stream.receive_some(65536)
            except trio.BrokenResourceError as error:
                raise _gone(f"the connection broke during {self._verb}") from error
            if not chunk:
                raise _gone(f"the connection ended during {self._verb}")
            self._buffer += chunk
        answer = decode(bytes(self._buffer[:end]))
        del self._buffer[: end + 1]
        if "ok" in answer:
            self.result = _unwrap(answer)
            raise StopAsyncIteration
        return answer
