"""The last requests and the faults of a `zookeeper` test, for the report if it fails.

Most tests pass, so frames are only kept, and decoded when a report needs them. The data of znodes is never shown.
"""

from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from brokerdemo.client import real_time as time
from brokerdemo.harness.zookeeper.history import SERVER, operations_of
from brokerdemo.observe.sequence_diagram import Kind, Message
from coordination import errors
from coordination.wire import opcodes, replies
from coordination.wire.jute import INT_INT, LENGTH_BYTES
from coordination.wire.server_connection import DECODERS

FRAMES_KEPT = 60
FRAME_BYTES_KEPT = 64 * 1024
_PING = opcodes.XID_PING.to_bytes(4, signed=True)


class _Entry(NamedTuple):
    t_s: float
    session: int
    content: bytes | str
    """A frame, or the text of a note."""
    is_request: bool = False


class RecentTraffic:
    """Remembers what has happened since `clear`."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self.faults: list[str] = []
        """A line for each fault, with its time."""
        self._entries = deque[_Entry](maxlen=FRAMES_KEPT)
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
        if frame[LENGTH_BYTES : LENGTH_BYTES + len(_PING)] != _PING:
            self._entries.append(_Entry(time.monotonic(), session, frame[:FRAME_BYTES_KEPT], is_request))

    def messages(self, chroot: str) -> list[Message]:
        """Return the rows of a sequence diagram, in which each request has its result. Paths omit `chroot`."""
        return [
            Message(one.sender, one.receiver, _without(chroot, one.text), one.kind, one.ms, one.marked)
            for one in self._messages(list(self._entries))
        ]

    def _messages(self, entries: list[_Entry]) -> Iterator[Message]:
        for index, (t_s, session, content, is_request) in enumerate(entries):
            client, ms = self.name(session) if session else SERVER, (t_s - self._began_s) * 1000
            if isinstance(content, str):
                yield Message(client, "", content, Kind.NOTE, ms, marked=not session)
            elif is_request and (request := _request_text(content)):
                yield Message(client, SERVER, f"{request} -> {_result(entries[index], entries[index + 1 :])}", ms=ms)
            elif not is_request and (path := _watched_path(content)):
                yield Message(SERVER, client, f"watch event: {path}", Kind.RESPONSE, ms)


def _without(chroot: str, text: str) -> str:
    return text.replace(f"{chroot}/", "/").replace(chroot, "/") if chroot else text


def _xid(frame: bytes) -> bytes:
    return frame[LENGTH_BYTES : LENGTH_BYTES + 4]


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


def _result(request: _Entry, later: list[_Entry]) -> str:
    assert isinstance(request.content, bytes)
    for _, session, frame, is_request in later:
        if isinstance(frame, bytes) and session == request.session and _xid(frame) == _xid(request.content):
            if is_request:
                break  # a new connection has reused the xid
            header, start = replies.decode_header(frame, LENGTH_BYTES, len(frame))
            error: object = errors.from_code(header.err) if header.err else None
            if error is None and INT_INT.unpack_from(request.content, LENGTH_BYTES)[1] == opcodes.MULTI:
                error = _error_of_multi(frame[start:])
            return type(error).__name__.removesuffix("Error") if error else "ok"
    return "no reply"


def _error_of_multi(body: bytes) -> errors.KeeperError | None:
    """Return the error of the operation that has failed. The reply's header does not have it."""
    try:
        results = replies.multi(body, 0, len(body))
    except errors.RemoteProtocolError:
        return None  # only the start of a large reply was kept
    return next((result for result in results if isinstance(result, errors.KeeperError)), None)


def _watched_path(frame: bytes) -> str:
    """Return the path of a watch event, or "" for any other reply."""
    header, start = replies.decode_header(frame, LENGTH_BYTES, len(frame))
    return replies.decode_event(frame, start, len(frame)).path if header.xid == opcodes.XID_NOTIFICATION else ""
