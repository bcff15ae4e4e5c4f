"""Follows the request logs of all brokers as they grow."""

import json
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from brokerdemo.cluster.state_dir import StateDir

Line = Mapping[str, Any]


def request_log_sizes(place: StateDir) -> dict[str, int]:
    """Return the size of each request log, by its path."""
    return {str(path): path.stat().st_size for path in place.state_dir.glob("brokers/*/requests.ndjson")}


class RequestLogTail:
    """Reads new lines from the request logs of all brokers, like `tail -f`.

    It starts at `positions`, a result of `request_log_sizes`, or else at the current end of each log. If `copy` is
    given, the lines are also appended to that file.
    """

    def __init__(self, place: StateDir, positions: Mapping[str, int] | None = None, copy: Path | None = None) -> None:
        self._place = place
        self._positions = request_log_sizes(place) if positions is None else dict(positions)
        self._held_back: list[Line] = []
        self._copy = copy

    def read(self) -> list[Line]:
        """Return the new lines of all brokers in chronological order.

        Lines written during this call are held back until the next one. Otherwise a request to one broker could be
        returned before an earlier request to another broker.
        """
        now_ns = time.monotonic_ns()
        lines = self._held_back
        for path, size in request_log_sizes(self._place).items():
            if size > (position := self._positions.get(path, 0)):
                with open(path, "rb") as file:
                    file.seek(position)
                    data = file.read()
                complete = data[: data.rfind(b"\n") + 1]
                self._positions[path] = position + len(complete)
                for text in complete.splitlines():
                    with suppress(ValueError):  # the position was inside a line, or a kill has cut the line short
                        lines.append(json.loads(text))
        self._held_back = [line for line in lines if line["t_ns"] > now_ns]
        lines = sorted((line for line in lines if line["t_ns"] <= now_ns), key=lambda line: line["t_ns"])
        if self._copy is not None:
            append(self._copy, lines)
        return lines


def append(path: Path, lines: Iterable[Line]) -> None:
    """Append objects to a file as JSON lines."""
    with path.open("a", encoding="utf-8") as file:
        file.writelines(json.dumps(line) + "\n" for line in lines)
