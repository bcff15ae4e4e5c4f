"""Reads from a server's log why it has closed or refused connections. A client sees only a lost connection."""

import json
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

LOG_BYTES_MAX = 1024 * 1024
_REASONS = {
    "answers_out_of_order": "its replies would have been out of order",
    "answers_too_large": "its unsent replies took up too much memory",
    "auth_failed": "the authentication failed",
    "client_ahead": "the client has seen a later zxid than this server",
    "connection_refused": "it was not accepted",
    "operation_refused": "the server does not support a request",
    "protocol_violation": "the client has violated the protocol",
    "slow_reader_closed": "the client did not read its replies",
    "tls_refused": "the TLS handshake failed",
}
"""By the name of the log event."""


def size_of(log: Path) -> int:
    """Return the present size of a log, or 0 if it does not exist."""
    try:
        return log.stat().st_size
    except OSError:
        return 0


def reasons_in(log: Path, since_bytes: int) -> list[str]:
    """Return a line for each distinct reason that a log gives after its first `since_bytes`."""
    reasons = Counter(
        _REASONS[entry["event"]] + (f": {entry['reason']}" if entry.get("reason") else "")
        for entry in _entries(log, max(since_bytes, size_of(log) - LOG_BYTES_MAX))
        if entry.get("event") in _REASONS
    )
    return [reason + (f" ({count} times)" if count > 1 else "") for reason, count in reasons.items()]


def _entries(log: Path, since_bytes: int) -> Iterator[dict[str, Any]]:
    with suppress(OSError), log.open("rb") as file:
        file.seek(since_bytes)
        for line in file:
            with suppress(ValueError):  # a traceback, or the rest of a line
                if isinstance(entry := json.loads(line), dict):
                    yield entry
