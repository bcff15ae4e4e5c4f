"""The event channel, which sends a broker's events to the supervisor over an inherited socket, and to its log.

* Events are sent in the order of the calls to `emit`. The `before_emit` callback may emit another event first, so that
  a broker that was paused reports that it is fenced before anything else.
* `emit` never blocks. `drain` sends whatever the socket did not accept at once.
* End of file on the socket means that the supervisor has died. The broker then exits, so that it is not orphaned.
* The session password is sent over the socket only, and is never logged.
"""

import json
import os
import socket
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress

import trio

from brokerdemo.observe import logs

# A supervisor that leaves this many events unread is hung. The broker continues, and drops the oldest events.
QUEUED_LINES_MAX = 100_000
READ_BYTES = 4096
# Logging an event costs several times as much as sending it, so delay the log until a failover's burst is over.
LOG_DELAY_S = 0.02


class Channel:
    """A broker's connection to its supervisor. Without `fd`, events are only written to the log."""

    def __init__(self, broker_id: int, fd: int | None = None) -> None:
        self._broker_id = broker_id
        self._source = f"broker {broker_id}"
        self._socket = socket.socket(fileno=fd) if fd is not None else None
        if self._socket is not None:
            self._socket.setblocking(False)
        self._unsent: deque[bytes] = deque()
        self._unlogged: deque[tuple[str, dict[str, object]]] = deque()
        self._work = trio.Event()
        self._to_log = trio.Event()
        self._log = logs.get(broker=broker_id)
        self.before_emit: Callable[[], None] | None = None
        self.listeners: list[Callable[[dict[str, object]], None]] = []

    def emit(self, event: str, /, **fields: object) -> None:
        """Stamp an event with the monotonic time and this broker's id, and send it without blocking."""
        if self.before_emit is not None:
            self.before_emit()
        payload: dict[str, object] = {"event": event, "t_ns": time.monotonic_ns(), "source": self._source}
        # An event about another broker, such as broker_lost, overrides the field `broker`.
        payload.update({"broker": self._broker_id, **fields})
        self._send(payload)
        self._unlogged.append((event, payload))
        self._to_log.set()
        for listener in self.listeners:
            listener(payload)

    def certificate(self, session_id: int, password: bytes) -> None:
        """Send the session's id and password to the supervisor, which closes the session if this process dies."""
        self._send({"certificate": {"session_id": session_id, "password": password.hex()}})

    def log(self, level: str, event: str, **fields: object) -> None:
        """Write to the log only. `level` is debug, info, warning or error."""
        getattr(self._log, level)(event, **fields)

    def _send(self, line: dict[str, object]) -> None:
        if self._socket is None:
            return
        data = json.dumps(line, separators=(",", ":"), default=repr).encode() + b"\n"
        if not self._unsent:
            try:
                sent = self._socket.send(data)
            except BlockingIOError:
                sent = 0
            except OSError:
                return  # the supervisor has exited; `listen` will exit this process
            data = data[sent:]
        if data:
            self._unsent.append(data)
            while len(self._unsent) > QUEUED_LINES_MAX:
                del self._unsent[1]  # never drop the first line: it may be partly sent
            self._work.set()

    async def drain(self) -> None:
        """Send the queued events and write them to the log, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._drain_log)
            await self._drain_socket()

    async def _drain_log(self) -> None:
        while True:
            await self._to_log.wait()
            await trio.sleep(LOG_DELAY_S)
            self._to_log = trio.Event()
            self.flush_log()

    async def _drain_socket(self) -> None:
        while True:
            await self._work.wait()
            self._work = trio.Event()
            while self._unsent and self._socket is not None:
                try:
                    sent = self._socket.send(self._unsent[0])
                except BlockingIOError:
                    await trio.lowlevel.wait_writable(self._socket)
                    continue
                except OSError:
                    self._unsent.clear()
                    break
                if sent == len(self._unsent[0]):
                    self._unsent.popleft()
                else:
                    self._unsent[0] = self._unsent[0][sent:]

    def send_now(self) -> None:
        """Send and log all queued events now, blocking if necessary. Call this just before the process is killed."""
        if self._socket is not None and self._unsent:
            self._socket.setblocking(True)
            with suppress(OSError):
                self._socket.sendall(b"".join(self._unsent))
            self._socket.setblocking(False)
            self._unsent.clear()
        self.flush_log()

    def close(self) -> None:
        """Close the socket. Later events are only written to the log."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def flush_log(self) -> None:
        """Write all pending events to the log."""
        while self._unlogged:
            event, payload = self._unlogged.popleft()
            self._log.info(event, **{k: v for k, v in payload.items() if k not in ("event", "t_ns", "source")})

    async def listen(self, stop: trio.Event) -> None:
        """Read the supervisor's messages, and set `stop` when it requests a shutdown.

        Exit the process if it has died.
        """
        if self._socket is None:
            return
        buffer = b""
        while True:
            try:
                data = self._socket.recv(READ_BYTES)
            except BlockingIOError:
                await trio.lowlevel.wait_readable(self._socket)
                continue
            except OSError:
                data = b""
            if not data:
                # Not sys.exit, which would run cleanup and could hang. The session expires or is replaced.
                os._exit(0)
            buffer += data
            *lines, buffer = buffer.split(b"\n")
            for line in lines:
                try:
                    asked = json.loads(line)
                except ValueError:
                    self.log("warning", "channel_line_refused", reason="not JSON")
                    continue
                if isinstance(asked, dict) and asked.get("do") == "stop":
                    stop.set()
