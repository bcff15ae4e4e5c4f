"""The sans-IO server side of a connection: parses a client's bytes into requests.

ZooKeeper counterpart: the reading half of NIOServerCnxn.

A connection starts either with a four letter word, after which nothing more is read, or with a ConnectRequest followed
by requests. The events do not depend on how the bytes are split into packets.

An undecodable record produces `Malformed`, and the connection continues. An invalid frame length produces `Violation`,
which is the last event.
"""

from collections.abc import Callable
from dataclasses import dataclass
from struct import Struct
from typing import Any, get_args

from coordination.errors import RemoteProtocolError
from coordination.wire import opcodes, requests
from coordination.wire.jute import (
    FRAME_BYTES_MAX,
    LENGTH_BYTES,
    FrameBuffer,
    get_buffer,
    get_string_and_buffer,
    truncated,
    unpack_int,
)
from coordination.wire.records import ConnectRequest, decode_connect_request, decoder_of, get_acls
from coordination.wire.requests import HEADER_BYTES

type Decoder = Callable[[int, bytes, int, int], Any]


def _watching(record: Callable[[int, str, bool], Any]) -> Decoder:
    """Return a decoder for a read request that consists of a path and a watch flag."""

    def decode(xid: int, buf: bytes, pos: int, end: int) -> Any:
        start = pos + 4
        if start > end:
            raise truncated("the length of a path")
        stop = start + unpack_int(buf, pos)[0]
        if stop < start or stop >= end:
            raise truncated("a path and its watch flag")
        try:
            return record(xid, buf[start:stop].decode(), buf[stop] != 0)
        except UnicodeDecodeError as error:
            raise RemoteProtocolError(f"a path is not UTF-8: {error.reason}") from None

    return decode


def _set_data(xid: int, buf: bytes, pos: int, end: int) -> requests.SetData:
    start = pos + 4
    if start > end:
        raise truncated("the length of a path")
    stop = start + unpack_int(buf, pos)[0]
    if stop < start or stop + 8 > end:
        raise truncated("a path, data and a version")
    length: int = unpack_int(buf, stop)[0]
    data_at = stop + 4
    data_end = data_at + length
    if length < 0:
        data, data_end = get_buffer(buf, stop, end)  # None for a length of -1; other negative lengths raise
        if data_end + 4 > end:
            raise truncated("a version")
    elif data_end + 4 > end:
        raise RemoteProtocolError(f"a buffer says it has {length} bytes, {end - data_at} are left in its record")
    else:
        data = buf[data_at:data_end]
    try:
        return requests.SetData(xid, buf[start:stop].decode(), data, unpack_int(buf, data_end)[0])
    except UnicodeDecodeError as error:
        raise RemoteProtocolError(f"a path is not UTF-8: {error.reason}") from None


def _create_of(opcode: int) -> Decoder:
    def decode(xid: int, buf: bytes, pos: int, end: int) -> requests.Create:
        path, data, pos = get_string_and_buffer(buf, pos, end)
        acl, pos = get_acls(buf, pos, end)
        if pos + 4 > end:
            raise truncated("the flags of a create")
        return requests.Create(xid, opcode, path, data, acl, unpack_int(buf, pos)[0])

    return decode


# The decoders of the most frequent requests are inlined for speed. A test compares them with the generic decoders.
DECODERS: dict[int, Decoder] = {
    record.opcode: decoder_of(record) for record in get_args(requests.Request) if isinstance(record.opcode, int)
} | {
    opcodes.EXISTS: _watching(requests.Exists),
    opcodes.GET_DATA: _watching(requests.GetData),
    opcodes.GET_CHILDREN: _watching(requests.GetChildren),
    opcodes.GET_CHILDREN2: _watching(requests.GetChildren2),
    opcodes.SET_WATCHES: decoder_of(requests.SetWatches, layout=requests.OLD_SET_WATCHES, opcode=opcodes.SET_WATCHES),
    opcodes.SET_WATCHES2: decoder_of(requests.SetWatches, opcode=opcodes.SET_WATCHES2),
    opcodes.CREATE: _create_of(opcodes.CREATE),
    opcodes.CREATE2: _create_of(opcodes.CREATE2),
    opcodes.CREATE_CONTAINER: _create_of(opcodes.CREATE_CONTAINER),
    opcodes.SET_DATA: _set_data,
}
"""The request decoders by opcode.

Clients may not send other opcodes, such as the server-only createSession, error and deleteContainer, or a check outside
a multi.
"""


WORDS = frozenset(b"conf cons crst dirs dump envi gtmk hash isro mntr ruok srst srvr stat stmk wchc wchp wchs".split())
FIRST_BYTES_MAX = 0x60000000  # less than any four letter word read as an integer, so a word is never a valid length
SET_TRACE_MASK = b"stmk"  # the only word that takes an argument (eight bytes)

_LENGTH_AND_HEADER = Struct(">iii").unpack_from

# The first four bytes of HTTP requests; "PRI " is HTTP/2's.
_HTTP_METHODS = frozenset(b"GET |POST|HEAD|PUT |OPTI|DELE|PATC|CONN|TRAC|PRI ".split(b"|"))


@dataclass(slots=True)
class FourLetterWord:
    """A four letter word, which a client sends in place of a ConnectRequest.

    `argument` holds up to eight following bytes. Only stmk uses them.
    """

    word: str
    argument: bytes = b""


@dataclass(slots=True)
class Malformed:
    """A request whose record cannot be decoded. The reply is MarshallingError."""

    xid: int
    opcode: int
    reason: str


@dataclass(slots=True)
class UnknownOperation:
    """A request with an opcode that clients may not send. The server replies Unimplemented and disconnects."""

    xid: int
    opcode: int


@dataclass(slots=True)
class Violation:
    """The client sent bytes that violate the protocol. The server disconnects."""

    reason: str


type Event = requests.Request | ConnectRequest | FourLetterWord | Malformed | UnknownOperation | Violation

FIRST, REQUESTS, WORD, BROKEN = "first", "requests", "word", "broken"


class ServerConnection:
    """Parses the bytes received from one client into events."""

    __slots__ = ("_awaits_trace_mask", "_buffer", "phase")

    def __init__(self, frame_bytes_max: int = FRAME_BYTES_MAX, *, awaits_trace_mask: bool = True) -> None:
        """Set `awaits_trace_mask` to False if stmk is disabled, so that its eight-byte argument is not waited for."""
        self._buffer = FrameBuffer(frame_bytes_max)
        self._awaits_trace_mask = awaits_trace_mask
        self.phase = FIRST

    def receive_data(self, data: bytes) -> list[Event]:
        """Process received bytes and return the complete events."""
        if self.phase is not REQUESTS:
            return self._receive_first(data) if self.phase is FIRST else []
        events: list[Event] = []
        buffer = self._buffer
        buf = buffer.feed(data)
        limit = buffer.frame_bytes_max
        pos, size = 0, len(buf)
        if size == 0:
            return events
        needed = LENGTH_BYTES
        while True:
            left = size - pos
            if left < 12:
                if left < LENGTH_BYTES:
                    break
                length: int = unpack_int(buf, pos)[0]
            else:
                length, xid, opcode = _LENGTH_AND_HEADER(buf, pos)
            if length < 0 or length > limit:
                return [*events, self._violation(bad_length(length, limit))]
            end = pos + LENGTH_BYTES + length
            if end > size:
                needed = LENGTH_BYTES + length
                break
            if length < HEADER_BYTES:
                why = f"a request of {length} bytes; its header alone has {HEADER_BYTES}"
                return [*events, self._violation(why)]
            decoder = DECODERS.get(opcode)
            if decoder is None:
                events.append(UnknownOperation(xid, opcode))
            else:
                try:
                    events.append(decoder(xid, buf, pos + 12, end))
                except RemoteProtocolError as error:
                    events.append(Malformed(xid, opcode, str(error)))
            if end == size:
                return events
            pos = end
        buffer.keep(buf[pos:], needed)
        return events

    def _receive_first(self, data: bytes) -> list[Event]:
        """Parse the start of a connection: a four letter word, or a ConnectRequest and any requests after it."""
        buf = self._buffer.feed(data)
        if not buf:
            return []
        if len(buf) < LENGTH_BYTES:
            self._buffer.keep(buf, LENGTH_BYTES)
            return []
        length: int = unpack_int(buf)[0]
        limit = min(self._buffer.frame_bytes_max, FIRST_BYTES_MAX)
        if not 0 <= length <= limit:
            word = buf[:LENGTH_BYTES]
            if word not in WORDS:
                return [self._violation(bad_length(length, limit))]
            if len(buf) < 12 and self._awaits_trace_mask and word == SET_TRACE_MASK:
                self._buffer.keep(buf, 12)
                return []
            self.phase = WORD
            return [FourLetterWord(word.decode(), buf[LENGTH_BYTES:12])]
        end = LENGTH_BYTES + length
        if len(buf) < end:
            self._buffer.keep(buf, end)
            return []
        try:
            request = decode_connect_request(buf, LENGTH_BYTES, end)
        except RemoteProtocolError as error:
            return [self._violation(str(error))]
        self.phase = REQUESTS
        return [request, *self.receive_data(buf[end:])]

    def _violation(self, reason: str) -> Violation:
        self.phase = BROKEN
        return Violation(reason)


def bad_length(length: int, limit: int) -> str:
    """Return the message for an invalid frame length, pointing out if the bytes look like HTTP or a TLS handshake."""
    head = length.to_bytes(4, "big", signed=True)
    if head in _HTTP_METHODS:
        method = head.decode().strip()
        return f"an HTTP request ({method} ...) came to the client port; this port speaks ZooKeeper's protocol"
    if head[:2] == b"\x16\x03":
        return "a TLS handshake came to the plain client port; use the secure port, or no TLS"
    return f"a frame of {length} bytes; allowed are 0 to {limit} (jute.maxbuffer)"
