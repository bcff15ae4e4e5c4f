"""The supervisor's event log. It numbers events, keeps the latest in memory and writes all of them to a file.

`append` does no I/O, because it runs on the failover path, between a broker's death and the closing of its session. It
only applies the events that still wait in the `backlog` first. A background task writes `events.ndjson`. Followers read
from memory at their own pace; one that falls too far behind gets a `FellBehindError` and delays nobody.

`append` applies each event to the cluster's model before anything else sees it. It then calls the listeners, which must
be fast and must not change the event. They may append further events, which all listeners see afterwards. So their
order does not matter.
"""

import json
import os
import sys
import time
import traceback
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import takewhile
from math import inf
from pathlib import Path
from typing import Self, TypeForm, cast

import trio

from brokerdemo.cluster.backlog import Backlog
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import BaseEvent, Event, is_a, names_of
from brokerdemo.observe.model.cluster_model import ClusterModel, Update

CAPACITY = 30_000
BATCH_MAX = 500
"""The number of events that a client gets with one write."""
RETRY_WRITE_S = 1.0
_to_json = json.JSONEncoder(separators=(",", ":"), default=str).encode
type _Listener = Callable[[BaseEvent, Update], None]


class FellBehindError(ClusterError):
    """A reader of the event log was so slow that its next event has been dropped from memory."""

    def __init__(self, wanted: int, oldest: int) -> None:
        super().__init__(
            Code.TIMED_OUT,
            f"this reader fell behind: event {wanted} is no longer in memory, the oldest is {oldest}",
            "slow readers are disconnected so that they do not slow the cluster down",
            "follow again; all events are in events.ndjson in the state directory",
        )


def stamped(event: Event, t_ns: int, source: str) -> Event:
    """Return a copy of the event with `t_ns` and `source`, unless it has them already."""
    return cast("Event", {"event": event["event"], "t_ns": t_ns, "source": source, **event})


class Record:
    """An event in the log, with its JSON encoding cached on first use."""

    __slots__ = ("_line", "event")

    def __init__(self, event: Event, line: bytes | None = None) -> None:
        self.event = event
        self._line = line

    @property
    def line(self) -> bytes:
        """The event encoded as JSON, without a trailing newline."""
        if self._line is None:
            self._line = _to_json(self.event).encode()
        return self._line


class Follower:
    """An async iterator over the event log. It is a class because trio warns about unclosed async generators."""

    def __init__(self, log: EventLog, wanted: int) -> None:
        self._log = log
        self._wanted = wanted

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Record:
        await trio.lowlevel.checkpoint_if_cancelled()
        await self._log.wait_change(after=self._wanted - 1)
        record = self._log.record(self._wanted)
        self._wanted += 1
        return record

    async def next_batch(self, last_seq: float = inf) -> list[Record]:
        """Wait for the next record. Return it and some that are there already, up to the one with `last_seq`."""
        records = [await anext(self)]
        while self._wanted <= min(last_seq, self._log.last_seq) and len(records) < BATCH_MAX:
            records.append(self._log.record(self._wanted))
            self._wanted += 1
        return records


class EventLog:
    """The event log of one cluster. Events are also appended to the file descriptor `fd`, if there is one."""

    def __init__(self, fd: int | None = None, *, capacity: int = CAPACITY) -> None:
        self._fd = fd
        self._ring: deque[Record] = deque(maxlen=capacity)
        self._unwritten: deque[Record] = deque()
        self._rejected = memoryview(b"")
        """The bytes that the file has not taken yet. They may begin in the middle of a line."""
        self._lot = trio.lowlevel.ParkingLot()
        self._writer_lot = trio.lowlevel.ParkingLot()
        self.last_seq = 0
        self.model = ClusterModel()
        self.backlog = Backlog(self.model.outages)
        self.listeners: list[_Listener] = []
        """Callbacks that `append` calls with each event, and with what it has changed in the model."""
        self._listeners_by_event: dict[str, list[_Listener]] = {}
        self._unheard: deque[tuple[BaseEvent, Update]] = deque()

    def on[EventT: BaseEvent](self, event_type: TypeForm[EventT], handler: Callable[[EventT], None]) -> None:
        """Add a listener for the events of one type, or of a union of types. It costs other events no time."""

        def listen(event: BaseEvent, _update: Update) -> None:
            assert is_a(event, event_type)
            handler(event)

        for name in names_of(event_type):
            self._listeners_by_event.setdefault(name, []).append(listen)

    def write_to(self, path: Path) -> None:
        """Truncate the file at `path` and write all future events to it. Raises OSError."""
        self._fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_CLOEXEC, 0o600)

    @property
    def first_seq(self) -> int:
        """The `seq` of the oldest event in memory, or `last_seq + 1` if the log is empty."""
        return self.last_seq - len(self._ring) + 1

    def catch_up(self) -> None:
        """Append the events that have arrived, but still wait in the backlog."""
        self.backlog.catch_up()

    def append(self, event: Event, line: bytes | None = None) -> Event:
        """Number an event, apply it to the model, wake the followers and call the listeners. Return it as stored.

        Pass the event's JSON as `line` if it has arrived in that form, so that it need not be encoded again.
        """
        self.catch_up()
        seq = self.last_seq + 1
        kept = cast("Event", {"seq": seq, **event})
        update = self.model.apply(kept)
        if update.advanced is not None:
            kept.setdefault("fault", update.advanced.id)
            line = None  # it lacks that field
        self.last_seq = seq
        record = Record(kept, None if line is None else b'{"seq":%d,%b' % (seq, line[1:]))
        self._ring.append(record)
        if self._fd is not None:
            self._unwritten.append(record)
        for lot in (self._writer_lot, self._lot):
            if lot:
                lot.unpark_all()
        self._unheard.append((kept, update))
        if len(self._unheard) == 1:  # otherwise a listener has appended this event, and the call below is running
            self._call_listeners()
        return kept

    def _call_listeners(self) -> None:
        """Pass each unheard event to its listeners. The error of one goes to supervisor.log, and stops no other."""
        while self._unheard:
            event, update = self._unheard[0]
            for listener in self.listeners + self._listeners_by_event.get(event["event"], []):
                try:  # a context manager would cost more than most listeners do
                    listener(event, update)
                except Exception:
                    traceback.print_exc()
            self._unheard.popleft()

    def emit(self, event: Event, source: str = "supervisor") -> Event:
        """Append an event, stamped with its source and, unless it has a `t_ns` already, with the current time."""
        return self.append(stamped(event, time.monotonic_ns(), source))

    def kept(self, since: int) -> list[Event]:
        """Return the events in memory whose `seq` is greater than `since`."""
        newest_first = takewhile(lambda record: record.event["seq"] > since, reversed(self._ring))
        return [record.event for record in newest_first][::-1]

    def follow(self, since: int) -> Follower:
        """Return an endless iterator over the records after `since`, skipping any that are no longer in memory."""
        return Follower(self, max(since + 1, self.first_seq))

    def record(self, seq: int) -> Record:
        """Return a record that has been appended. Raise FellBehindError if it was dropped from memory."""
        first = self.first_seq
        if seq < first:
            raise FellBehindError(seq, first)
        return self._ring[seq - first]

    async def wait_change(self, after: int | None = None) -> None:
        """Wait for an event whose `seq` is greater than `after`; by default, for the next event.

        A caller that reads znodes between two waits must pass the `last_seq` from before the read. Otherwise it could
        miss a change that happened during the read.
        """
        if after is None:
            after = self.last_seq
        while self.last_seq <= after:
            await self._lot.park()

    async def write(self) -> None:
        """Write appended events to the file until cancelled."""
        while True:
            if self._rejected:
                await trio.sleep(RETRY_WRITE_S)  # nothing announces that a disk has room again
            elif not self._unwritten:
                await self._writer_lot.park()
                # Yield first to other tasks that the same event woke, such as one that closes a session.
                await trio.lowlevel.checkpoint()
            self.flush()

    def flush(self) -> None:
        """Write all pending events now. A full disk must not stop the cluster, so keep the latest for the next call."""
        was_rejected = bool(self._rejected)
        try:
            while self._fd is not None and (self._rejected or self._unwritten):
                if not self._rejected:
                    self._rejected = memoryview(b"".join(record.line + b"\n" for record in self._unwritten))
                    self._unwritten.clear()
                self._rejected = self._rejected[os.write(self._fd, self._rejected) :]
        except OSError as error:
            while len(self._unwritten) > len(self._ring):
                self._unwritten.popleft()
            if not was_rejected:
                with suppress(OSError):  # supervisor.log is on the same disk
                    print(f"events.ndjson pauses at event {self.last_seq}: {error}", file=sys.stderr, flush=True)
