"""The cluster-wide request counter and journal of an armed request fault, kept in two shared files.

A rule triggers on the nth matching request in the whole cluster. Each broker appends one byte per matching request to
the counter file. With O_APPEND the resulting file offset is a unique ordinal, so no broker has to block or contact
another process. Deleting the file disarms the rule in all brokers at the same instant, even in a paused one.

The journal lists the requests that arrived while the rule was armed, one JSON object per line. It explains why a fault
did not trigger, and a synchronous test can read it at any time.
"""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Any

JOURNAL_BYTES_MAX = 1 << 20
"""Beyond this size the journal records only the requests that triggered the fault."""


class Tally:
    """The counter and journal of one rule. `path` is the journal; the counter has the suffix `.count`."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._counter = path.with_suffix(".count")

    def arm(self) -> None:
        """Create both files empty. Raises `OSError`."""
        self.path.parent.mkdir(mode=0o700, exist_ok=True)
        self.path.write_bytes(b"")
        self._counter.write_bytes(b"")

    def disarm(self) -> None:
        self._counter.unlink(missing_ok=True)

    def count(self) -> int:
        """Count one matching request and return its ordinal, or 0 if the rule is disarmed or the disk is full."""
        try:
            fd = os.open(self._counter, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
        except OSError:
            return 0
        try:
            os.write(fd, b".")
            return os.lseek(fd, 0, os.SEEK_CUR)
        except OSError:
            return 0
        finally:
            os.close(fd)

    def record(self, entry: dict[str, Any]) -> None:
        """Append a request to the journal. Write errors are ignored, so that they cannot affect the request."""
        with suppress(OSError), open(self.path, "ab", buffering=0) as journal:
            if entry.get("struck") or journal.tell() < JOURNAL_BYTES_MAX:
                journal.write(json.dumps(entry).encode() + b"\n")

    def entries(self) -> list[dict[str, Any]]:
        """Return the journal's entries: the fields of `RequestFacts`, plus `struck` or `lacks` where they apply."""
        try:
            *lines, _incomplete = self.path.read_bytes().split(b"\n")
        except FileNotFoundError:
            return []
        return [json.loads(line) for line in lines]
