"""Jute, ZooKeeper's serialization format: big-endian numbers, length-prefixed buffers, strings and vectors, and frames.

ZooKeeper counterparts: BinaryInputArchive, BinaryOutputArchive.

Each `get_*` function takes a buffer, a position and the end of the record, and returns the value and the next position.
A record can therefore be read in place from the middle of a larger buffer.

Reading past the end of the record raises RemoteProtocolError. Lengths and counts are checked against the remaining
bytes before any memory is allocated, assuming at least four bytes per vector item.
"""

from collections.abc import Callable, Iterator, Sequence
from struct import Struct

from coordination.errors import RemoteProtocolError

INT = Struct(">i")
LONG = Struct(">q")
INT_INT = Struct(">ii")

unpack_int = INT.unpack_from
unpack_long = LONG.unpack_from
pack_int = INT.pack
pack_long = LONG.pack

NULL = pack_int(-1)
TRUE = b"\x01"
FALSE = b"\x00"


def truncated(what: str) -> RemoteProtocolError:
    """Return the error for a record that ends in the middle of the field `what`."""
    return RemoteProtocolError(f"the record ends inside {what}")


def get_int(buf: bytes, pos: int, end: int) -> tuple[int, int]:
    after = pos + 4
    if after > end:
        raise truncated("an int")
    value: int = unpack_int(buf, pos)[0]
    return value, after


def get_long(buf: bytes, pos: int, end: int) -> tuple[int, int]:
    after = pos + 8
    if after > end:
        raise truncated("a long")
    value: int = unpack_long(buf, pos)[0]
    return value, after


def get_bool(buf: bytes, pos: int, end: int) -> tuple[bool, int]:
    if pos >= end:
        raise truncated("a boolean")
    return buf[pos] != 0, pos + 1


def get_buffer(buf: bytes, pos: int, end: int) -> tuple[bytes | None, int]:
    """Read a length-prefixed buffer. A length of -1 means null and returns None."""
    start = pos + 4
    if start > end:
        raise truncated("the length of a buffer")
    length: int = unpack_int(buf, pos)[0]
    if length == -1:
        return None, start
    after = start + length
    if length < 0 or after > end:
        raise RemoteProtocolError(f"a buffer says it has {length} bytes, {end - start} are left in its record")
    return buf[start:after], after


def get_nullable_string(buf: bytes, pos: int, end: int) -> tuple[str | None, int]:
    raw, after = get_buffer(buf, pos, end)
    if raw is None:
        return None, after
    try:
        return raw.decode(), after
    except UnicodeDecodeError as error:
        raise RemoteProtocolError(f"a string is not UTF-8: {error.reason} at byte {error.start}") from None


def get_string(buf: bytes, pos: int, end: int) -> tuple[str, int]:
    """Read a string that must not be null."""
    value, after = get_nullable_string(buf, pos, end)
    if value is None:
        raise RemoteProtocolError("a string that must be there is null")
    return value, after


def get_string_and_buffer(buf: bytes, pos: int, end: int) -> tuple[str, bytes | None, int]:
    """Read a string followed by a buffer: the path and data that most records start with.

    The common case is inlined, because this runs for each request and for millions of log records. Nulls and errors
    fall back to the ordinary readers.
    """
    text_at = pos + 4
    if text_at <= end:
        text_end = text_at + unpack_int(buf, pos)[0]
        data_at = text_end + 4
        if text_at <= text_end and data_at <= end:
            data_end = data_at + unpack_int(buf, text_end)[0]
            if data_at <= data_end <= end:
                try:
                    return buf[text_at:text_end].decode(), buf[data_at:data_end], data_end
                except UnicodeDecodeError:
                    pass
    text, pos = get_string(buf, pos, end)
    data, pos = get_buffer(buf, pos, end)
    return text, data, pos


def get_count(buf: bytes, pos: int, end: int) -> tuple[int, int]:
    """Read the item count of a vector. As in ZooKeeper, null (-1) counts as empty."""
    count, after = get_int(buf, pos, end)
    if count == -1:
        return 0, after
    if count < 0 or count * 4 > end - after:
        raise RemoteProtocolError(f"a vector says it has {count} items, {end - after} bytes are left in its record")
    return count, after


def get_vector[T](
    buf: bytes, pos: int, end: int, item: Callable[[bytes, int, int], tuple[T, int]]
) -> tuple[list[T], int]:
    count, pos = get_count(buf, pos, end)
    values = []
    for _ in range(count):
        value, pos = item(buf, pos, end)
        values.append(value)
    return values, pos


def get_strings(buf: bytes, pos: int, end: int) -> tuple[list[str], int]:
    return get_vector(buf, pos, end, get_string)


def put_bool(value: bool) -> bytes:
    return TRUE if value else FALSE


def put_buffer(value: bytes | None) -> bytes:
    return NULL if value is None else pack_int(len(value)) + value


def put_string(value: str) -> bytes:
    raw = value.encode()
    return pack_int(len(raw)) + raw


def put_nullable_string(value: str | None) -> bytes:
    return NULL if value is None else put_string(value)


def put_vector[T](items: Sequence[T], item: Callable[[T], bytes]) -> bytes:
    return pack_int(len(items)) + b"".join([item(each) for each in items])


def put_strings(items: Sequence[str]) -> bytes:
    return put_vector(items, put_string)


# --- frames: length-prefixed messages

FRAME_BYTES_MAX = 0xFFFFF  # jute.maxbuffer's default
LENGTH_BYTES = 4


class FrameLengthError(RemoteProtocolError):
    """A frame's length is out of range. `head` holds the four raw bytes, which may belong to another protocol."""

    def __init__(self, length: int, frame_bytes_max: int) -> None:
        super().__init__(f"a frame of {length} bytes; allowed are 0 to {frame_bytes_max}")
        self.head = length.to_bytes(LENGTH_BYTES, "big", signed=True)


class FrameBuffer:
    """Buffers received bytes until they form complete frames.

    ZooKeeper counterpart: the length handling of NIOServerCnxn (`jute.maxbuffer`).

    A negative or oversized length is rejected before any of the frame is buffered. An incomplete frame is kept as a
    list of pieces and joined once, so a peer that sends one byte at a time costs linear rather than quadratic time.
    """

    __slots__ = ("_have", "_needed", "_pieces", "frame_bytes_max")

    def __init__(self, frame_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self.frame_bytes_max = frame_bytes_max
        self._pieces: list[bytes] = []
        self._have = 0
        self._needed = LENGTH_BYTES

    @property
    def pending_bytes(self) -> int:
        """The number of buffered bytes that belong to an incomplete frame."""
        return self._have

    def feed(self, data: bytes) -> bytes:
        """Add `data`, and return all buffered bytes if they may complete a frame. Otherwise return empty bytes."""
        if not self._pieces:
            return data
        self._pieces.append(data)
        self._have += len(data)
        if self._have < self._needed:
            return b""
        joined = b"".join(self._pieces)
        self._pieces.clear()
        self._have = 0
        return joined

    def keep(self, rest: bytes, needed: int) -> None:
        """Buffer `rest`, the start of a frame whose total size including the length prefix is `needed`."""
        assert not self._pieces
        if rest:
            self._pieces.append(rest)
        self._have = len(rest)
        self._needed = needed

    def frames(self, data: bytes) -> Iterator[tuple[bytes, int, int]]:
        """Add `data`, and yield (buffer, start, end) for the body of every complete frame.

        Exhaust the iterator before the next call. A length above `frame_bytes_max` raises FrameLengthError; the caller
        may change that limit between frames.
        """
        buf = self.feed(data)
        pos, size = 0, len(buf)
        needed = LENGTH_BYTES
        while size - pos >= LENGTH_BYTES:
            length: int = unpack_int(buf, pos)[0]
            if not 0 <= length <= self.frame_bytes_max:
                raise FrameLengthError(length, self.frame_bytes_max)
            end = pos + LENGTH_BYTES + length
            if end > size:
                needed = LENGTH_BYTES + length
                break
            yield buf, pos + LENGTH_BYTES, end
            pos = end
        if buf:
            self.keep(buf[pos:], needed)
