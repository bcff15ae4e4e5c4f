"""Follows the request logs of all brokers as they grow."""

import heapq
import json
import os
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path

from brokerdemo.cluster.state_dir import StateDir
from brokerdemo.kafka.client import real_time as time
from brokerdemo.kafka.request_log_entry import LogEntry


def request_log_sizes(place: StateDir) -> dict[str, int]:
    """Return the size of each request log, by its path. Runs poll this, and `Path.glob` takes five times as long."""
    sizes, brokers = {}, f"{place.state_dir}/brokers"
    with suppress(FileNotFoundError):
        for name in os.listdir(brokers):
            path = f"{brokers}/{name}/requests.ndjson"
            with suppress(FileNotFoundError, NotADirectoryError):
                sizes[path] = os.stat(path).st_size
    return sizes


class RequestLogTail:
    """Reads new entries from the request logs of all brokers, like `tail -f`.

    It starts at `positions`, a result of `request_log_sizes`, or else at the current end of each log. If `copy` is
    given, the lines are also appended to that file.
    """

    def __init__(self, place: StateDir, positions: Mapping[str, int] | None = None, copy: Path | None = None) -> None:
        self._place = place
        self._positions = request_log_sizes(place) if positions is None else dict(positions)
        self._copy = copy

    def read(self) -> Iterator[LogEntry]:
        """Yield the new entries of all brokers in chronological order.

        Entries written during this call are left for the next one. Otherwise a request to one broker could be
        returned before an earlier request to another broker.
        """
        now_ns, sizes = time.monotonic_ns(), request_log_sizes(self._place)
        logs = [self._entries(path, now_ns) for path, size in sizes.items() if size > self._positions.get(path, 0)]
        with ExitStack() as stack:
            copy = stack.enter_context(self._copy.open("ab")) if self._copy and logs else None
            for entry, line in heapq.merge(*logs, key=lambda pair: pair[0].t_ns):
                if copy:
                    copy.write(line)
                yield entry

    def _entries(self, path: str, until_ns: int) -> Iterator[tuple[LogEntry, bytes]]:
        with open(path, "rb") as file:
            file.seek(self._positions.setdefault(path, 0))
            for line in file:
                try:
                    entry = LogEntry.parse(json.loads(line))
                except ValueError:  # the position was inside a line, or a kill has cut the line short
                    entry = None
                if not line.endswith(b"\n") or (entry and entry.t_ns > until_ns):
                    return
                self._positions[path] += len(line)
                if entry:
                    yield entry, line
