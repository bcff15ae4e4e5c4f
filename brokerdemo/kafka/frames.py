"""Frames, headers, and numbers of variable length.

Each request and response is prefixed with its size, and starts with a correlation id. Numbers of variable length have
seven bits in each byte, the lowest first: unsigned ones in the flexible versions of messages, signed ones in records.
"""

from collections.abc import Iterator, Sized
from struct import Struct
from typing import cast

from brokerdemo.kafka.errors import ProtocolError

Chunk = bytes | memoryview | Sized  # an object that has only a length stands for records that lie in a file

FRAME_BYTES_MAX = 100 * 1024 * 1024  # Kafka's default of socket.request.max.bytes
BLOCK_BYTES = 64 * 1024
TRUSTED_BYTES = 1024 * 1024  # a record batch of the usual largest size

SIZE = Struct(">i")
REQUEST_HEADER = Struct(">hhih")  # API key, API version, correlation id, length of the client id that follows
RESPONSE_HEADERS = (Struct(">i"), Struct(">ix"))  # by version: correlation id, and no tagged fields
ONE_BYTE = tuple(bytes([value]) for value in range(128))  # nearly every length is one of these
SHIFT_MAX = 28  # of the fifth and last byte

# What other protocols begin with, read as a size.
FOREIGN = {
    b"GET ": "HTTP",
    b"POST": "HTTP",
    b"\x16\x03\x01": "TLS",
    b"\x16\x03\x03": "TLS",
}


class FrameBuffer:
    """Cuts a stream of bytes into frames.

    The owner of a socket receives into `space()` and takes the frames from `received(count)`. A frame is a view into
    the memory that it arrived in. It stays valid as long as it is wanted, and its owner may change it: memory is only
    used again when Python knows of no view into it. An owner that lets go of its frames before it receives more saves
    the time to get and clear new memory, which is a tenth of what a megabyte of records costs.
    """

    def __init__(self, frame_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self.frame_bytes_max = frame_bytes_max
        self._memory = bytearray()
        self._block = memoryview(self._memory)
        self._start = 0  # of the first frame that is not complete
        self._end = 0  # of the bytes received
        self._limit = 0  # of the bytes to receive

    def space(self) -> memoryview:
        """Memory for the next bytes.

        There is room for 64 KiB, and then for the rest of the frame. Above 1 MiB it is at most twice as large as what
        has arrived, so that a peer cannot claim memory with a length alone.
        """
        if self._end == self._limit:
            begun = self._end - self._start
            wanted = BLOCK_BYTES
            if begun >= SIZE.size:
                frame_bytes = SIZE.size + SIZE.unpack_from(self._block, self._start)[0]
                wanted = max(wanted, min(frame_bytes, max(TRUSTED_BYTES, 2 * begun)))
            if self._start + wanted > len(self._memory):
                self._begin_again(wanted)
            self._limit = self._start + wanted
        return self._block[self._end : self._limit]

    def _begin_again(self, wanted: int) -> None:
        """Have the begun frame at the start of the memory, or of new memory, with room for `wanted` bytes."""
        self._block.release()
        is_viewed = _is_viewed(self._memory)
        begun = memoryview(self._memory)[self._start : self._end]
        if not wanted <= len(self._memory) <= 2 * TRUSTED_BYTES or is_viewed:
            self._memory = bytearray(wanted)
        self._block = memoryview(self._memory)
        self._block[: len(begun)] = begun
        self._start, self._end = 0, len(begun)

    def received(self, count: int) -> Iterator[memoryview]:
        """The frames that are complete once `count` more bytes lie in `space()`; ProtocolError after the last one."""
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
        """The frames that `data` completes, for a caller that has its bytes already."""
        rest = memoryview(data)
        while rest:
            space = self.space()
            part, rest = rest[: len(space)], rest[len(space) :]
            space[: len(part)] = part
            yield from self.received(len(part))


def _is_viewed(memory: bytearray) -> bool:
    """Whether a memoryview of it exists: Python lets nobody change the size of such memory."""
    try:
        memory.append(0)
    except BufferError:
        return True
    memory.pop()
    return False


def framed(header: bytes, chunks: list[Chunk], slices: list[int]) -> list[Chunk]:
    """The frame of a header and a message's chunks: one piece of bytes, unless log slices lie between them.

    `slices` names those chunks, as a compiled writer returns them. No piece is empty: the sender announces more after
    each piece but the last, and the kernel holds back a piece for 200 ms if nothing follows.
    """
    size = SIZE.pack(len(header) + sum(map(len, chunks)))
    chunks = [size, header, *chunks]
    frame: list[Chunk] = []
    begin = 0
    for position in slices:
        position += 2  # for the size and the header
        frame += [_joined(chunks[begin:position]), chunks[position]]
        begin = position + 1
    if begin < len(chunks):
        frame.append(_joined(chunks[begin:]))
    return frame


def _joined(chunks: list[Chunk]) -> bytes:
    return b"".join(cast("list[bytes]", chunks))


def read_unsigned_varint(data: memoryview, position: int) -> tuple[int, int]:
    """The number at `position`, and the position after it. It raises IndexError where the data ends."""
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
    """The position after a section of tagged fields, none of which this side knows."""
    if data[position] == 0:
        return position + 1
    count, position = read_unsigned_varint(data, position)
    for _ in range(count):
        _, position = read_unsigned_varint(data, position)
        size, position = read_unsigned_varint(data, position)
        position += size
    return position


def put_varint(out: bytearray, number: int) -> None:
    """Append a signed number. Its sign becomes the lowest bit (zigzag encoding)."""
    out += unsigned_varint((number << 1) ^ (number >> 63))


def read_varint(data: bytes | bytearray | memoryview, position: int) -> tuple[int, int]:
    """The signed number at `position`, and the position after it. It raises IndexError where the data ends."""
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
