"""The last requests and the faults of a `zookeeper` test, for the report if it fails.

Most tests pass, so frames are only kept, and decoded when a report needs them. The data of znodes is never shown.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import islice

from brokerdemo.kafka.client import real_time as time
from brokerdemo.observe.sequence_diagram import Kind, Message
from brokerdemo.testing.harness.zookeeper.history import SERVER, operations_of
from coordination import errors
from coordination.wire import opcodes, replies
from coordination.wire.jute import INT_INT, LENGTH_BYTES
from coordination.wire.server_connection import DECODERS

ROWS_KEPT = 40
FRAME_BYTES_KEPT = 64 * 1024
_POLLED_REQUESTS_MAX = 12
_PING = opcodes.XID_PING.to_bytes(4, signed=True)
_WATCH_EVENT = opcodes.XID_NOTIFICATION.to_bytes(4, signed=True)
_READS = (opcodes.EXISTS, opcodes.GET_DATA, opcodes.GET_CHILDREN, opcodes.GET_CHILDREN2, opcodes.SYNC)
_XID = slice(LENGTH_BYTES, LENGTH_BYTES + 4)
_ERROR_CODE = slice(_XID.stop + 8, _XID.stop + 12)  # in a reply, after the zxid


@dataclass(slots=True, eq=False)
class _Entry:
    """A row of the diagram: a note, a request with its reply, or a watch event, which is a reply without a request."""

    t_s: float
    session: int
    note: str = ""
    request: bytes = b""
    reply: bytes = b""
    count: int = 1
    last_s: float = 0.0
    """When the request was last repeated, if `count` is above 1."""

    @property
    def opcode(self) -> int | None:
        return int.from_bytes(self.request[_XID.stop : _XID.stop + 4], signed=True) if self.request else None

    @property
    def outcome(self) -> bytes:
        """The part of the reply that decides the result. A multi has its errors in the body."""
        return self.reply[_ERROR_CODE.start :] if self.opcode == opcodes.MULTI else self.reply[_ERROR_CODE]


class RecentTraffic:
    """Remembers what has happened since `clear`."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self.faults: list[str] = []
        """A line for each fault, with its time."""
        self._entries = deque[_Entry](maxlen=ROWS_KEPT)
        self._began_s = time.monotonic()
        self._numbers: dict[int, int] = {}

    def name(self, session: int) -> str:
        """Return `session N`, numbered in the order of appearance. An id would not fit above a diagram's column."""
        return f"session {self._numbers.setdefault(session, len(self._numbers) + 1)}"

    def note_fault(self, text: str) -> None:
        self.faults.append(f"{time.monotonic() - self._began_s:6.2f} s  {text}")
        self.note(0, text)

    def note(self, session: int, text: str) -> None:
        """Add a note about a session, or for 0 about the service."""
        if session:
            self.name(session)
        self._entries.append(_Entry(time.monotonic(), session, text))

    def add_frame(self, session: int, frame: bytes, is_request: bool) -> None:
        xid, kept = frame[_XID], frame[:FRAME_BYTES_KEPT]
        if xid == _PING:
            return
        if is_request:
            self._entries.append(_Entry(time.monotonic(), session, request=kept))
        elif xid == _WATCH_EVENT:
            self._entries.append(_Entry(time.monotonic(), session, reply=kept))
        else:
            # Search from the end, because a new connection reuses the xids. Copy, because the test's thread adds notes.
            entries = reversed(list(self._entries))
            for entry in entries:
                if entry.session == session and entry.request[_XID] == xid:
                    entry.reply = kept
                    self._fold(entry, islice(entries, _POLLED_REQUESTS_MAX))
                    break

    def _fold(self, entry: _Entry, earlier: Iterator[_Entry]) -> None:
        """Count an answered request in the row of an equal one with the same result, so that polling fills no diagram.

        A loop may poll several znodes, so other reads may lie between two equal reads. Anything else starts a new row.
        """
        for previous in earlier:
            if previous.session == entry.session and previous.request[_XID.stop :] == entry.request[_XID.stop :]:
                if previous.outcome == entry.outcome:
                    previous.count, previous.last_s = previous.count + 1, entry.t_s
                    with suppress(ValueError):  # the test's thread has just called `clear`
                        self._entries.remove(entry)
                return
            if entry.opcode not in _READS or previous.opcode not in _READS:
                return

    def messages(self, chroot: str) -> list[Message]:
        """Return the rows of a sequence diagram, in which each request has its result. Paths omit `chroot`."""
        return [replace(row, text=_without(chroot, row.text)) for row in self._messages(list(self._entries))]

    def _messages(self, entries: list[_Entry]) -> Iterator[Message]:
        for entry in entries:
            client, ms = self.name(entry.session) if entry.session else SERVER, (entry.t_s - self._began_s) * 1000
            if entry.note:
                yield Message(client, "", entry.note, Kind.NOTE, ms, marked=not entry.session)
            elif not entry.request:
                yield Message(SERVER, client, f"watch event: {_watched_path(entry.reply)}", Kind.RESPONSE, ms)
            elif request := _request_text(entry.request):
                repeats = f" ({entry.count} times in {entry.last_s - entry.t_s:.2f} s)" if entry.count > 1 else ""
                yield Message(client, SERVER, f"{request} -> {_result(entry)}{repeats}", ms=ms)


def _without(chroot: str, text: str) -> str:
    return text.replace(f"{chroot}/", "/").replace(chroot, "/") if chroot else text


def _request_text(frame: bytes) -> str:
    """Describe a request. Return "" if it names no znode, as an authentication does."""
    xid, opcode = INT_INT.unpack_from(frame, LENGTH_BYTES)
    if opcode == opcodes.CLOSE_SESSION:
        return "close the session"
    if opcode not in DECODERS:
        return ""
    try:
        request = DECODERS[opcode](xid, frame, LENGTH_BYTES + INT_INT.size, len(frame))
    except errors.RemoteProtocolError:
        return "a large or malformed request"
    return " + ".join(map(str, operations_of(request)))


def _result(entry: _Entry) -> str:
    if not entry.reply:
        return "no reply"
    header, start = replies.decode_header(entry.reply, LENGTH_BYTES, len(entry.reply))
    error: object = errors.from_code(header.err) if header.err else None
    if error is None and entry.opcode == opcodes.MULTI:
        error = _error_of_multi(entry.reply[start:])
    return type(error).__name__.removesuffix("Error") if error else "ok"


def _error_of_multi(body: bytes) -> errors.KeeperError | None:
    """Return the error of the operation that has failed. The reply's header does not have it."""
    try:
        results = replies.multi(body, 0, len(body))
    except errors.RemoteProtocolError:
        return None  # only the start of a large reply was kept
    return next((result for result in results if isinstance(result, errors.KeeperError)), None)


def _watched_path(frame: bytes) -> str:
    _header, start = replies.decode_header(frame, LENGTH_BYTES, len(frame))
    return replies.decode_event(frame, start, len(frame)).path
