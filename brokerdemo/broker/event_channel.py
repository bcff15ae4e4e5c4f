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
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import islice

import trio

from brokerdemo.broker.ack_table import AckTableWriter
from brokerdemo.common import logs
lazy from brokerdemo.common.event_types import BrokerEvent, ControllerEvent
lazy from brokerdemo.common.samples import BrokerSample, CursorSample, Writes

# A supervisor that leaves this many events unread is hung. The broker continues, and drops the oldest events.
QUEUED_LINES_MAX = 100_000
READ_BYTES = 4096
# The log is written this much later, so that it does not delay a failover and a burst of events takes one write.
LOG_DELAY_S = 0.05
LONG_BURST, LONG_BURST_DELAY_S = 50, 0.25  # entries, and the further delay: a failover of many partitions takes longer
LOG_DELAY_MAX_S = 1.0
LINES_PER_SEND = 500

_to_json = json.JSONEncoder(separators=(",", ":"), check_circular=False, default=repr).encode


class Channel:
    """A broker's connection to its supervisor. Without `fd`, events are only written to the log."""

    def __init__(self, broker_id: int, fd: int | None = None, ack_table_fd: int | None = None) -> None:
        self.broker_id = broker_id
        self.ack_table = AckTableWriter(ack_table_fd)
        self._source = f"broker {broker_id}"
        self._socket = socket.socket(fileno=fd) if fd is not None else None
        if self._socket is not None:
            self._socket.setblocking(False)
        self._unsent: deque[bytes] = deque()
        self._sending = threading.Lock()
        self._unlogged: list[dict[str, object]] = []
        self._is_batching = False
        self._work = trio.Event()
        self._to_log = trio.Event()
        self._log = logs.get(broker=broker_id)
        self.before_emit: Callable[[], None] | None = None
        self.take_sample: Callable[[int | None], BrokerSample] | None = None
        """Returns a sample with at most so many logs. It is None until the broker's components exist."""
        self.listeners: list[Callable[[dict[str, object]], None]] = []

    def emit(self, event: BrokerEvent | ControllerEvent) -> None:
        """Stamp an event with the monotonic time and its source, and send it without blocking."""
        if self.before_emit is not None:
            self.before_emit()
        fields: dict[str, object] = {"broker": self.broker_id, **event}  # for the controller's events that name none
        name = fields.pop("event")
        payload = {"event": name, "t_ns": time.monotonic_ns(), "source": self._source, **fields}
        self._send(payload)
        self._log_later(fields | {"event": name})
        for listener in self.listeners:
            listener(payload)

    def send_from_thread(self, event: BrokerEvent) -> None:
        """Send an event from another thread, even while the event loop is blocked. The event is not logged."""
        if self._socket is not None:
            self._unsent.append(
                _to_json({**event, "t_ns": time.monotonic_ns(), "source": self._source}).encode() + b"\n"
            )
            self._try_to_send()  # if the socket is full, the line goes with the next event

    @contextmanager
    def batch(self) -> Iterator[None]:
        """Send the events of this block together at its end, to wake the supervisor once. The block must not await."""
        self._is_batching = True
        try:
            yield
        finally:
            self._is_batching = False
            self._send_queued()

    def certificate(self, session_id: int, password: bytes) -> None:
        """Send the session's id and password to the supervisor, which closes the session if this process dies."""
        self._send({"certificate": {"session_id": session_id, "password": password.hex()}})

    def last_writes(self, writes: list[Writes], cursors: list[CursorSample]) -> None:
        """Send the counts and the reads that no sample has collected, because this process is about to exit."""
        if writes or cursors:
            self._send({"last_writes": writes, "cursors": cursors})

    def log(self, level: str, event: str, **fields: object) -> None:
        """Write to the log only. `level` is debug, info, warning or error."""
        if level == "info":
            self._log_later({"broker": self.broker_id, **fields, "event": event})
        else:
            getattr(self._log, level)(event, **fields)

    def _log_later(self, entry: dict[str, object]) -> None:
        self._unlogged.append(entry)
        self._to_log.set()

    def _send(self, line: dict[str, object]) -> None:
        if self._socket is None:
            return
        self._unsent.append(_to_json(line).encode() + b"\n")
        if len(self._unsent) > QUEUED_LINES_MAX:
            del self._unsent[1]  # never drop the first line: it may be partly sent
        if not self._is_batching and not self._work.is_set():
            self._send_queued()

    def _send_queued(self) -> None:
        """Send as many queued lines as the socket accepts, and leave the rest to `drain`."""
        if not self._try_to_send():
            self._work.set()

    def _try_to_send(self) -> bool:
        """Send the queued lines, from any thread. Return False if the socket is full."""
        unsent = self._unsent
        with self._sending:
            while unsent and self._socket is not None:
                try:
                    sent = self._socket.send(b"".join(islice(unsent, LINES_PER_SEND)))
                except BlockingIOError:
                    return False
                except OSError:
                    unsent.clear()  # the supervisor has exited; `listen` will exit this process
                    break
                while unsent and sent >= len(unsent[0]):
                    sent -= len(unsent.popleft())
                if sent:
                    unsent[0] = unsent[0][sent:]
        return True

    async def drain(self) -> None:
        """Send the queued events and write them to the log, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._drain_log)
            await self._drain_socket()

    async def _drain_log(self) -> None:
        while True:
            await self._to_log.wait()
            await trio.sleep(LOG_DELAY_S)
            count = 0
            with trio.move_on_after(LOG_DELAY_MAX_S):
                while len(self._unlogged) > count + LONG_BURST:
                    count = len(self._unlogged)
                    await trio.sleep(LONG_BURST_DELAY_S)
            self._to_log = trio.Event()
            self.flush_log()

    async def _drain_socket(self) -> None:
        while True:
            await self._work.wait()
            self._work = trio.Event()
            if self._socket is not None:
                await trio.lowlevel.wait_writable(self._socket)
                self._send_queued()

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
        entries, self._unlogged = self._unlogged, []
        logs.info_many(entries)

    async def listen(self, stop: trio.Event) -> None:
        """Answer the supervisor's requests for samples, and set `stop` when it requests a shutdown.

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
                match asked:
                    case {"do": "stop"}:
                        stop.set()
                    case {"do": "sample", "logs_max": logs_max}:
                        self._send({"sample": self.take_sample and self.take_sample(logs_max)})
