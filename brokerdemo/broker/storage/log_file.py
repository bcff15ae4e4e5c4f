"""An open .log file, and a range of its bytes.

Bytes in a .log file are never overwritten while the process runs: a file is only appended to, truncated, removed, or
replaced by renaming. A `LogSlice` may therefore be cut short, but it never reads different records.

Kafka counterpart: FileRecords.
"""

import os
from collections.abc import Iterator
from dataclasses import dataclass

from brokerdemo.kafka.record_batch import HEADER_BYTES, BatchHeader, CorruptBatchError, read_header

_HEADERS_WINDOW_BYTES = 8192


class LogFile:
    """An open .log file. The descriptor is closed when neither the segment nor any slice refers to it."""

    __slots__ = ("fd",)

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def __del__(self) -> None:
        os.close(self.fd)

    @property
    def size_bytes(self) -> int:
        return os.fstat(self.fd).st_size

    def read(self, length: int, position: int) -> bytes:
        return os.pread(self.fd, length, position)

    def headers(self, position: int, end: int) -> Iterator[tuple[int, BatchHeader]]:
        """Yield (position, header) for each batch from `position` to `end`, without reading or verifying the records.

        Raise `CorruptBatchError` where the file has no header.
        """
        window, window_begin = b"", position
        while position + HEADER_BYTES <= end:
            if position + HEADER_BYTES > window_begin + len(window):
                window, window_begin = self.read(_HEADERS_WINDOW_BYTES, position), position
                if len(window) < HEADER_BYTES:
                    raise CorruptBatchError(f"the file ends before position {end}")
            header = read_header(window, position - window_begin)
            yield position, header
            position += header.size_bytes


@dataclass(slots=True)
class LogSlice:
    """A byte range of record batches in a file, for `sendfile`.

    The slice keeps the file open even if the log is deleted. After a truncation, fewer than `length` bytes may be left;
    a server that has already announced `length` to its peer must then close the connection.
    """

    file: LogFile
    position: int
    length: int

    def __len__(self) -> int:
        return self.length

    @property
    def fd(self) -> int:
        return self.file.fd

    def read_bytes(self) -> bytes:
        return self.file.read(self.length, self.position)
