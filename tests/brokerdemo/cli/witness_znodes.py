"""The witness's record of the znodes. It imports nothing from brokerdemo or coordination.

A watch skips versions that follow each other closely, so this reads the transaction log of each coordination server.
A transaction is recorded once that server's `srvr` shows that it is committed.
"""

import io
import json
import re
import socket
import struct
import threading
import time
import zlib
from bisect import insort
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

READ_EVERY_S = 0.03
RECORDED = re.compile(r"/master$|/(workers|topics|config|admin)/")
FILE_HEADER_BYTES = 16
CREATE, DELETE, SET_DATA, MULTI, CREATE2, CLOSE_SESSION = 1, 2, 5, 14, 15, -11


class Version(NamedTuple):
    """A value of a znode, or None for its deletion. It took effect between `proposed` and `seen`."""

    zxid: int
    proposed: float
    seen: float
    value: dict | None


class Znodes:
    """Records every version of the cluster's znodes. `servers` has each server's data directory, by `host:port`."""

    def __init__(self, servers: dict[str, Path]) -> None:
        self.versions = defaultdict(lambda: [Version(0, 0.0, 0.0, None)])
        self.leaders: dict[int, str] = {}
        """The address of the server that has reported to lead the ensemble, by epoch."""
        self._recorded: set[int] = set()
        self._offsets: dict[Path, int] = defaultdict(lambda: FILE_HEADER_BYTES)
        """For each log file, the end of its last recorded transaction."""
        self._lock = threading.Lock()
        self._closed = threading.Event()
        for server in servers.items():
            self._catch_up(*server)
        for versions in self.versions.values():  # the record begins with the present values
            versions[:] = [versions[-1]._replace(proposed=0.0, seen=0.0)]
        self._threads = [threading.Thread(target=self._follow, args=server) for server in servers.items()]
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        self._closed.set()
        for thread in self._threads:
            thread.join()

    def now(self, path: str) -> dict | None:
        return self.versions[path][-1].value

    def values(self, path: str, begin: float, end: float) -> list[dict | None]:
        """Return the values that a znode may have had at some time between `begin` and `end`."""
        pairs = pairwise([*self.versions[path], None])
        return [
            version.value
            for version, later in pairs
            if version.proposed <= end and (later is None or later.seen >= begin)
        ]

    def was_written(self, path: str, begin: float, end: float) -> bool:
        return any(begin < version.proposed < end for version in self.versions[path])

    def was_deleted(self, path: str, begin: float, end: float) -> bool:
        deletions = (now for before, now in pairwise(self.versions[path]) if before.value and not now.value)
        return any(deletion.proposed <= end and deletion.seen >= begin for deletion in deletions)

    def _follow(self, address: str, directory: Path) -> None:
        while not self._closed.wait(READ_EVERY_S):
            with suppress(OSError):  # the server is dead, paused or cut off
                if any(self._unrecorded(directory)):
                    self._catch_up(address, directory)

    def _catch_up(self, address: str, directory: Path) -> None:
        committed, is_leader = _srvr(address)
        if is_leader:
            self.leaders[committed >> 32] = address
        for file, end, payload in self._unrecorded(directory):
            txn = io.BytesIO(payload)
            _session, _cxid, zxid, time_ms, opcode = struct.unpack(">qiqqi", txn.read(32))
            if zxid > committed:
                return
            seen = time.monotonic()
            proposed = seen - (time.time() - time_ms / 1000)
            with self._lock:
                for path, data in _changes(opcode, txn) if zxid not in self._recorded else ():
                    if RECORDED.match(path) and data != b"junk":  # a lecture writes that, and it is not JSON
                        version = Version(zxid, proposed, seen, json.loads(data) if data else None)
                        insort(self.versions[path], version, key=lambda known: known.zxid)
                self._recorded.add(zxid)
            self._offsets[file] = end

    def _unrecorded(self, directory: Path) -> Iterator[tuple[Path, int, bytes]]:
        """Yield the file, the end offset and the payload of each complete record after the last recorded one."""
        for file in sorted(directory.glob("version-2/log.*"), key=lambda file: int(file.name.split(".")[1], 16)):
            with file.open("rb") as log:
                log.seek(self._offsets[file])
                while len(head := log.read(12)) == 12:
                    checksum, length = struct.unpack(">QI", head)
                    if zlib.adler32(payload := log.read(length)) != checksum:
                        break
                    yield file, log.seek(1, io.SEEK_CUR), payload


def _srvr(address: str) -> tuple[int, bool]:
    """Return the last zxid that a server has applied, which is 0 if it is not serving, and whether it leads."""
    host, _, port = address.rpartition(":")
    with socket.create_connection((host, int(port)), timeout=1) as connection, connection.makefile() as reply:
        connection.sendall(b"srvr")
        text = reply.read()
    found = re.search(r"^Zxid: (\w+)", text, re.MULTILINE)
    return int(found[1], 16) if found else 0, "Mode: leader" in text


def _changes(opcode: int, body: io.BytesIO) -> Iterator[tuple[str, bytes | None]]:
    """Yield the path and the new data of each znode that a transaction writes or deletes."""

    def integer() -> int:
        return struct.unpack(">i", body.read(4))[0]

    def buffer() -> bytes:
        return body.read(max(0, integer()))

    if opcode in (CREATE, CREATE2, SET_DATA):
        yield buffer().decode(), buffer()
    elif opcode in (DELETE, CLOSE_SESSION):
        for _ in range(1 if opcode == DELETE else integer()):
            yield buffer().decode(), None
    elif opcode == MULTI:
        for _ in range(integer()):
            yield from _changes(integer(), io.BytesIO(buffer()))
