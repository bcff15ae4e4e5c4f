"""The cluster-wide state of an armed request fault, kept in files that the brokers, the supervisor and tests share.

A rule triggers on the nth matching request in the whole cluster. Each broker appends one byte per matching request to
the counter file. With O_APPEND the resulting file offset is a unique ordinal, so no broker has to block or contact
another process. Deleting the file disarms the rule in all brokers at the same instant, even in a paused one. A second
counter limits in the same way how often the rule triggers, and a request is held for as long as a third file exists.

The journal lists the requests that arrived while the rule was armed, one JSON object per line. It explains why a fault
did not trigger, and a synchronous test can read it at any time.
"""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

JOURNAL_BYTES_MAX = 1 << 20
"""Beyond this size the journal records only the requests that triggered the fault."""
_SUFFIXES = (".count", ".strikes", ".hold", ".first")


class FirstError(NamedTuple):
    """When an error with a duration was first returned."""

    t_ns: int
    record: str
    """The record that the error belongs to, or "" if it belongs to every request."""


class Tally:
    """The state of one rule. `path` is the journal; the other files differ from it in their suffix."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._counter, self._triggers, self._hold, self._first = map(path.with_suffix, _SUFFIXES)

    def arm(self) -> None:
        """Create the journal and the counters empty. Raises `OSError`."""
        self.path.parent.mkdir(mode=0o700, exist_ok=True)
        self.disarm()
        for path in (self.path, self._counter, self._triggers):
            path.write_bytes(b"")

    def disarm(self) -> None:
        """End the fault in all brokers, and release any request that it holds."""
        for suffix in _SUFFIXES:
            self.path.with_suffix(suffix).unlink(missing_ok=True)

    def hold(self) -> None:
        """Make the brokers hold a request that triggers the fault, until `release`."""
        self._hold.touch()

    def release(self) -> None:
        self._hold.unlink(missing_ok=True)

    @property
    def holds(self) -> bool:
        return self._hold.exists()

    @property
    def first_error(self) -> FirstError | None:
        with suppress(OSError, ValueError):
            t_ns, record = self._first.read_text().split(" ", 1)
            return FirstError(int(t_ns), record)
        return None

    def note_error(self, t_ns: int, record: str) -> None:
        """Set `first_error`, unless a broker has set it before."""
        with suppress(OSError), self._first.open("x") as file:
            file.write(f"{t_ns} {record}")

    def count(self) -> int:
        """Count one matching request and return its ordinal, or 0 if the rule is disarmed or the disk is full."""
        return _increment(self._counter)

    def claim(self, times: int) -> bool:
        """Count one more triggering of the rule. Return False if it has triggered `times` times already."""
        return 0 < _increment(self._triggers) <= times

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


def _increment(counter: Path) -> int:
    try:
        fd = os.open(counter, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
    except OSError:
        return 0
    try:
        os.write(fd, b".")
        return os.lseek(fd, 0, os.SEEK_CUR)
    except OSError:
        return 0
    finally:
        os.close(fd)
