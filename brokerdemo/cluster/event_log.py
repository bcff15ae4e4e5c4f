"""Event log of the supervisor: numbers the events, keeps the last ones in memory and writes all of them to a file.

`append` never waits and does no I/O, because it runs between the death of a broker and the end of its session. A
background task writes `events.ndjson`. Followers read from memory at their own speed; one that falls behind gets a
`FellBehindError` and slows nobody. Listeners are called by `append`: they must be quick, must not raise, and may add
fields to the event or append events of their own.
"""

import json
import os
import sys
import time
from collections import deque
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Protocol, Self, TypeVar, cast

import trio

from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.fault_registry import FaultRegistry
from brokerdemo.errors import ClusterError, Code
from brokerdemo.observe.event_types import Event
from brokerdemo.observe.events import JSON, matches
from brokerdemo.observe.fault_report import FaultReport

CAPACITY = 10_000
_T = TypeVar("_T")


class FellBehindError(ClusterError):
    """The next event of a slow follower is not in memory any more."""

    def __init__(self, wanted: int, oldest: int) -> None:
        super().__init__(
            Code.TIMED_OUT,
            f"this reader fell behind: event {wanted} is not kept any more, the oldest is {oldest}",
            "a slow reader is dropped, it must not slow the cluster",
            "follow again; all events are in events.ndjson in the state directory",
        )


def stamped(event: Event, t_ns: int, source: str) -> Event:
    """Return a copy of the event with `t_ns` and `source`, unless it has them already."""
    return cast("Event", {"event": event["event"], "t_ns": t_ns, "source": source, **event})


class Record:
    """An event, and its JSON line once it is needed."""

    __slots__ = ("_line", "event")

    def __init__(self, event: Event) -> None:
        self.event = event
        self._line: bytes | None = None

    @property
    def line(self) -> bytes:
        """The event as JSON, without an end of line."""
        if self._line is None:
            self._line = json.dumps(self.event, separators=(",", ":"), default=str).encode()
        return self._line


class Follower:
    """Iterates over the event log. A class, because trio warns of async generators that are not closed."""

    def __init__(self, log: "EventLog", wanted: int) -> None:
        self._log = log
        self._wanted = wanted

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Record:
        await trio.lowlevel.checkpoint_if_cancelled()
        record = await self._log.next_record(self._wanted)
        self._wanted += 1
        return record


class EventLog:
    """The events of one cluster. `fd` is the file they are appended to, or None."""

    def __init__(self, fd: int | None = None, *, capacity: int = CAPACITY) -> None:
        self._fd = fd
        self._ring: deque[Record] = deque(maxlen=capacity)
        self._unwritten: deque[Record] = deque()
        self._lot = trio.lowlevel.ParkingLot()
        self._writer_lot = trio.lowlevel.ParkingLot()
        self.last_seq = 0
        self.listeners: list[Callable[[Event], None]] = []
        """`ClusterContext` registers them all; an `ExternalCluster` has one."""

    def write_to(self, path: Path) -> None:
        """Replace the file at `path` by the events from now on. Raises OSError."""
        self._fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_CLOEXEC, 0o600)

    @property
    def first_seq(self) -> int:
        """`seq` of the oldest event in memory; `last_seq` + 1 when there is none."""
        return self.last_seq - len(self._ring) + 1

    def append(self, event: Event) -> Event:
        """Number an event, pass it to the listeners and wake the followers; the numbered event."""
        self.last_seq += 1
        kept = cast("Event", {"seq": self.last_seq, **event})
        record = Record(kept)
        self._ring.append(record)
        if self._fd is not None:
            self._unwritten.append(record)
            self._writer_lot.unpark_all()
        self._lot.unpark_all()
        # Last, so that an event appended by a listener comes after this one everywhere.
        for listener in self.listeners:
            listener(kept)
        return kept

    def emit(self, event: Event, source: str = "supervisor") -> Event:
        """Append an event, stamped with its source and, unless it has a `t_ns` already, with the current time."""
        return self.append(stamped(event, time.monotonic_ns(), source))

    def kept(self, since: int) -> list[Event]:
        """The events after `since` that are in memory."""
        return [record.event for record in self._ring if record.event["seq"] > since]

    def follow(self, since: int) -> "Follower":
        """An endless async iterator over the records after `since`, from the oldest in memory."""
        return Follower(self, max(since + 1, self.first_seq))

    async def next_record(self, wanted: int) -> Record:
        """Wait for the record with `seq` `wanted`; FellBehindError when it is not in memory any more."""
        while wanted > self.last_seq:
            await self._lot.park()
        first = self.first_seq
        if wanted < first:
            raise FellBehindError(wanted, first)
        return self._ring[wanted - first]

    async def wait_change(self, after: int | None = None) -> None:
        """Wait until there is an event after the `seq` `after`, by default after the present one.

        A caller that reads znodes between two waits passes the `last_seq` from before it read them. Otherwise it would
        miss a change that happened during the reading.
        """
        if after is None:
            after = self.last_seq
        while self.last_seq <= after:
            await self._lot.park()

    async def retry(self, call: Callable[[], Awaitable[_T]], error: type[Exception], within_s: float) -> _T:
        """Await `call()`, and again after new events as long as it raises `error`, for at most `within_s`."""
        end_s = trio.current_time() + within_s
        while True:
            seen = self.last_seq
            try:
                return await call()
            except error:
                with trio.move_on_at(end_s) as wait:
                    await self.wait_change(after=seen)
                if wait.cancelled_caught:
                    raise

    async def write(self) -> None:
        """Write appended events to the file until cancelled."""
        while True:
            if not self._unwritten:
                await self._writer_lot.park()
                # Tasks that were woken by the same event, such as the end of a session, go first.
                await trio.lowlevel.checkpoint()
            self.flush()

    def flush(self) -> None:
        """Write all pending events now."""
        if self._fd is None or not self._unwritten:
            return
        data = b"".join(record.line + b"\n" for record in self._unwritten)
        self._unwritten.clear()
        view = memoryview(data)
        try:
            while view:
                view = view[os.write(self._fd, view) :]
        except OSError as error:
            # A full disk must not stop the cluster: events go on in memory only.
            print(f"events.ndjson ends at event {self.last_seq}: {error}", file=sys.stderr, flush=True)
            self._fd = None


# --- the requests `events`, `timeline`, `await` and `emit`, which read and extend the log


class Recorded(Protocol):
    """A cluster with an event log: one of ours, or an external one."""

    log: EventLog
    fault_registry: FaultRegistry


def _since(cluster: Recorded, request: Request, default: int) -> int:
    since = request.get("since")
    if since is None:
        return default
    if since == "last-fault":
        last = cluster.fault_registry.last
        return last.injected["seq"] - 1 if last is not None else 0
    if isinstance(since, int) and not isinstance(since, bool) and since >= 0:
        return since
    raise ClusterError(
        Code.USAGE, f"since={since!r} is neither a seq nor last-fault", "", "brokerdemo events --since last-fault"
    )


async def events(cluster: Recorded, request: Request) -> JSON:
    follow = request.flag("follow")
    log = cluster.log
    # Without `since`, `follow` starts with the next event, and a plain request returns only the present `seq`.
    since = _since(cluster, request, log.last_seq)
    if follow:
        async for record in log.follow(since):
            await request.send(b'{"event":' + record.line + b"}\n")
    upto = log.last_seq
    wanted = max(since + 1, log.first_seq)
    if wanted <= upto:
        async for record in log.follow(wanted - 1):
            await request.send(b'{"event":' + record.line + b"}\n")
            if record.event["seq"] >= upto:
                break
    return {"last_seq": upto, "first_seq": log.first_seq}


async def timeline(cluster: Recorded, request: Request) -> FaultReport:
    name = request.text("fault", "last")
    return cluster.fault_registry.timeline(name, cluster.log.kept, time.monotonic_ns())


async def await_event(cluster: Recorded, request: Request) -> JSON:
    pattern = request.mapping("event", required=True)
    within_ms = request.ms("within_ms")
    with trio.move_on_after(within_ms / 1000):
        async for record in cluster.log.follow(_since(cluster, request, cluster.log.last_seq)):
            if matches(record.event, pattern):
                return {"event": record.event}
    last = ", ".join(f"{e.get('source')} {e['event']}" for e in cluster.log.kept(cluster.log.last_seq - 10))
    raise ClusterError(
        Code.TIMED_OUT,
        f"no event {pattern} within {within_ms:.0f} ms",
        f"the last ones were: {last}",
        "brokerdemo events -f",
    )


async def emit(cluster: Recorded, request: Request) -> JSON:
    event = request.mapping("event", required=True)
    if not isinstance(event.get("event"), str) or not event["event"]:
        raise ClusterError(Code.USAGE, "an event needs a name", 'its field "event"', "")
    t_ns = event.get("t_ns")
    own = {"source": "runner", "t_ns": t_ns if isinstance(t_ns, int) else time.monotonic_ns()}
    fields = {name: value for name, value in event.items() if name not in ("seq", "t_ns")}
    kept = cluster.log.append(cast("Event", own | fields))
    return {"seq": kept["seq"]}
