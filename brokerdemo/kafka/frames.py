"""The framing of Kafka's protocol: size prefixes, headers and varints.

Each request and response is prefixed with its size, and has a correlation id in its header. A varint has seven bits per
byte, lowest first. Flexible message versions use unsigned varints, and records use signed ones.
"""

from collections.abc import Iterator, Sized
from struct import Struct
from typing import Any

from brokerdemo.kafka.errors import ProtocolError

type Chunk = bytes | memoryview | Sized  # any other sized object is a slice of a log file

FRAME_BYTES_MAX = 100 * 1024 * 1024  # Kafka's default of socket.request.max.bytes
BLOCK_BYTES = 64 * 1024
TRUSTED_BYTES = 1024 * 1024  # a record batch of the usual largest size

SIZE = Struct(">i")
REQUEST_HEADER = Struct(">hhih")  # API key, API version, correlation id, length of the client id that follows
RESPONSE_HEADERS = (Struct(">i"), Struct(">ix"))  # by version: correlation id, and no tagged fields
ONE_BYTE = tuple(bytes([value]) for value in range(128))  # nearly every length is one of these
SHIFT_MAX = 28  # of the fifth and last byte

# The first bytes of other protocols, to explain an invalid frame size.
FOREIGN = {
    b"GET ": "HTTP",
    b"POST": "HTTP",
    b"\x16\x03\x01": "TLS",
    b"\x16\x03\x03": "TLS",
}


class FrameBuffer:
    """Splits a byte stream into size-prefixed frames, without copying them.

    The socket's owner receives into `space()` and then iterates over `received(count)`. Each frame is a writable view
    of the receive buffer and stays valid indefinitely, because a buffer is reused only when no view of it exists.
    Dropping frames before the next receive avoids allocating a new buffer, which is a tenth of the cost of a megabyte
    of records.
    """

    def __init__(self, frame_bytes_max: int = FRAME_BYTES_MAX, trusted_bytes: int = TRUSTED_BYTES) -> None:
        self.frame_bytes_max = frame_bytes_max
        self._trusted_bytes = trusted_bytes
        self._memory = bytearray()
        self._block = memoryview(self._memory)
        self._start = 0  # the start of the first incomplete frame
        self._end = 0  # the end of the received bytes
        self._limit = 0  # the end of the space offered for receiving

    def space(self) -> memoryview:
        """Return the buffer to receive the next bytes into.

        It offers 64 KiB at first, and then room for the rest of the frame. Above `trusted_bytes` the buffer is at most
        twice what has arrived, so a peer cannot make it allocate memory by announcing a large size.
        """
        if self._end == self._limit:
            begun = self._end - self._start
            wanted = BLOCK_BYTES
            if begun >= SIZE.size:
                frame_bytes = SIZE.size + SIZE.unpack_from(self._block, self._start)[0]
                wanted = max(wanted, min(frame_bytes, max(self._trusted_bytes, 2 * begun)))
            if self._start + wanted > len(self._memory):
                self._begin_again(wanted)
            self._limit = self._start + wanted
        return self._block[self._end : self._limit]

    def _begin_again(self, wanted: int) -> None:
        """Move the incomplete frame to the start of a buffer of at least `wanted` bytes, allocating one if
        necessary.
        """
        self._block.release()
        is_viewed = _is_viewed(self._memory)
        begun = memoryview(self._memory)[self._start : self._end]
        if not wanted <= len(self._memory) <= 2 * self._trusted_bytes or is_viewed:
            self._memory = bytearray(wanted)
        self._block = memoryview(self._memory)
        self._block[: len(begun)] = begun
        self._start, self._end = 0, len(begun)

    def received(self, count: int) -> Iterator[memoryview]:
        """Yield the frames completed by `count` more bytes in `space()`. Raise `ProtocolError` at an invalid size."""
        self._end += count
        while self._end - self._start >= SIZE.size:
            begin = self._start + SIZE.size
            (size,) = SIZE.unpack_from(self._block, self._start)
            if not 0 <= size <= self.frame_bytes_max:
                raise ProtocolError(self._bad_size(size))
            if begin + size > self._end:
                return
            self._start = begin + size
            yield self._block[begin : self._start]

    def _bad_size(self, size: int) -> str:
        first = bytes(self._block[self._start : self._end])
        for beginning, protocol in FOREIGN.items():
            if first.startswith(beginning):
                return f"the peer speaks {protocol}, and this port speaks Kafka's protocol without TLS"
        return f"a frame has a size of {size} bytes; the largest allowed is {self.frame_bytes_max}"

    def receive(self, data: bytes | bytearray) -> Iterator[memoryview]:
        """Copy `data` into the buffer, and yield the frames that it completes."""
        rest = memoryview(data)
        while rest:
            space = self.space()
            part, rest = rest[: len(space)], rest[len(space) :]
            space[: len(part)] = part
            yield from self.received(len(part))


def _is_viewed(memory: bytearray) -> bool:
    """Return True if a memoryview of `memory` exists, which Python reveals by refusing to resize it."""
    try:
        memory.append(0)
    except BufferError:
        return True
    memory.pop()
    return False


def framed(header: bytes, chunks: list[Chunk], slices: list[int]) -> list[Chunk]:
    """Assemble a frame from a header and a message's chunks: a single bytes object, unless it contains log slices.

    `slices` holds the indexes of the log slices in `chunks`, as returned by a compiled writer. No piece of the result
    is empty: all but the last are sent with MSG_MORE, and the kernel would hold one back for 200 ms if nothing
    followed.
    """
    if not slices:
        body = b"".join(chunks)  # type: ignore[arg-type]
        return [SIZE.pack(len(header) + len(body)) + header + body]
    size = SIZE.pack(len(header) + sum(map(len, chunks)))
    parts: list[Any] = [size, header, *chunks]
    frame: list[Chunk] = []
    begin = 0
    for position in slices:
        position += 2  # for the size and the header
        frame += [b"".join(parts[begin:position]), parts[position]]
        begin = position + 1
    if begin < len(parts):
        frame.append(b"".join(parts[begin:]))
    return frame


def read_unsigned_varint(data: memoryview, position: int) -> tuple[int, int]:
    """Return the unsigned varint at `position` and the position after it. Raise IndexError if it is truncated."""
    byte = data[position]
    value = byte & 0x7F
    shift = 7
    while byte > 0x7F:
        if shift > SHIFT_MAX:
            raise ProtocolError("a variable-length number has more than 5 bytes")
        position += 1
        byte = data[position]
        value |= (byte & 0x7F) << shift
        shift += 7
    return value, position + 1


def unsigned_varint(value: int) -> bytes:
    if value < 128:
        return ONE_BYTE[value]
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def skip_tagged_fields(data: memoryview, position: int) -> int:
    """Skip a section of tagged fields, and return the position after it."""
    if data[position] == 0:
        return position + 1
    count, position = read_unsigned_varint(data, position)
    for _ in range(count):
        _, position = read_unsigned_varint(data, position)
        size, position = read_unsigned_varint(data, position)
        position += size
    return position


def put_varint(out: bytearray, number: int) -> None:
    """Append a signed varint in zigzag encoding, which puts the sign in the lowest bit."""
    out += unsigned_varint((number << 1) ^ (number >> 63))


def read_varint(data: bytes | bytearray | memoryview, position: int) -> tuple[int, int]:
    """Return the signed varint at `position` and the position after it. Raise IndexError if it is truncated."""
    byte = data[position]
    position += 1
    number = byte & 0x7F
    shift = 7
    while byte & 0x80:
        byte = data[position]
        position += 1
        number |= (byte & 0x7F) << shift
        shift += 7
        if shift > 70:
            raise IndexError("a number in a record is longer than ten bytes")
    return (number >> 1) ^ -(number & 1), position
