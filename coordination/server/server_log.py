"""The server's structured log: one line per event.

By default, lines are written to stderr as JSON. `open_server_log` adds log files and a readable format for terminals.
All values are escaped fields, so a name that contains a newline or an escape character cannot forge a log line
(CVE-2026-84439).

* Secrets are never logged. Session passwords and credentials have types that mask themselves, and fields with names
  such as `password` are always masked.
* A failing sink does not stop the server.
* Each event that clients can trigger is limited to LINES_PER_S_MAX lines per second, so that a flood of bad requests
  cannot fill the disk. The next line reports the number of dropped lines in its `suppressed` field.

ZooKeeper uses slf4j and logback instead.
"""

import json
import os
import select
import sys
import time
from collections.abc import Callable, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple, TextIO

from coordination.processors.audit import AUDIT
from coordination.properties import ConfigError
from coordination.server.admin_config import AuditSettings, LogSettings
from coordination.wire.records import java_hex
lazy from coordination.server.log_file import LogFile

LEVELS = ("debug", "info", "warning", "error", "off")
_EVENTS = {
    "debug": """
    session_closing
    """,
    "warning": """
    answers_out_of_order answers_too_large auth_failed client_port_open config_unknown_key config_without_effect
    connection_refused digest_mismatch exposed log_gap log_lines_lost log_repaired loopback_only operation_refused
    protocol_violation quorum_port_open quota_exceeded request_malformed request_refused revalidation_unasked
    configuration_not_saved empty_database member_unresolved restart_needed
    slow_reader_closed slow_sync snapshot_ahead_of_log snapshot_passed_over tls_refused waiting_for_members
    """,
    "error": """
    duplicate_myid
    http_failed http_request_failed log_write_failed purge_failed snapshot_failed storage_failed tls_reload_failed
    """,
}
_LEVEL_OF = {event: LEVELS.index(level) for level, events in _EVENTS.items() for event in events.split()}
"""The level of each event, as an index into LEVELS. Events that are not listed have the level "info"."""
_RATE_LIMITED = [
    "answers_too_large",
    "auth_failed",
    "client_ahead",
    "connection_refused",
    "duplicate_myid",
    "operation_refused",
    "protocol_violation",
    "quota_exceeded",
    "request_malformed",
    "request_refused",
    "slow_reader_closed",
    "tls_refused",
]
LINES_PER_S_MAX = 10
_IN_HEX = frozenset(("session_id", "zxid", "client_zxid", "log_zxid"))
_MASKED = frozenset(("password", "credential", "digest", "token", "secret"))


class Sink(NamedTuple):
    """A destination for log lines."""

    least: int
    """The minimum level that this sink writes, as an index into LEVELS."""
    render: Callable[[dict[str, Any]], str]
    write: Callable[[str], object]
    """Writes one line. `ServerLog` ignores any `OSError` or `ValueError` that it raises."""


class _RateLimit:
    """Allows LINES_PER_S_MAX lines per second, and counts the suppressed ones."""

    __slots__ = ("_lines", "_second", "suppressed")

    def __init__(self) -> None:
        self._second = self._lines = self.suppressed = 0

    def allows(self, second: int) -> bool:
        if second != self._second:
            self._second, self._lines = second, 0
        self._lines += 1
        if self._lines > LINES_PER_S_MAX:
            self.suppressed += 1
            return False
        return True


class ServerLog:
    def __init__(
        self,
        level: str = "info",
        stream: TextIO | None = None,
        *,
        sinks: Sequence[Sink] = (),
        audit_log: Sink | None = None,
    ) -> None:
        """Log to `sinks` or, if none are given, write JSON lines of at least `level` to `stream` (default: stderr)."""
        self._sinks = sinks or [stream_sink(level, stream, as_json)]
        self._audit_log = audit_log
        self._rate_limits = {event: _RateLimit() for event in _RATE_LIMITED}

    def write(self, event: str, **fields: Any) -> None:
        level = _LEVEL_OF.get(event, LEVELS.index("info"))
        sinks = (self._audit_log,) if event == AUDIT and self._audit_log is not None else self._sinks
        enabled = [sink for sink in sinks if level >= sink.least]
        if not enabled:
            return
        time_ms = int(time.time() * 1000)
        rate_limit = self._rate_limits.get(event)
        if rate_limit is not None:
            if not rate_limit.allows(time_ms // 1000):
                return
            if rate_limit.suppressed:
                fields["suppressed"], rate_limit.suppressed = rate_limit.suppressed, 0
        line = {"time_ms": time_ms, "level": LEVELS[level], "event": event}
        for key, value in fields.items():
            line[key] = "***" if key in _MASKED else java_hex(value) if key in _IN_HEX else value
        for sink in enabled:
            try:
                sink.write(sink.render(line) + "\n")
            except OSError, ValueError:
                pass  # stderr was closed, or the disk is full


def as_json(line: dict[str, Any]) -> str:
    """Render a log line as ASCII-only JSON, so that no control character reaches a terminal."""
    return json.dumps(line, default=str)


def as_pairs(line: dict[str, Any]) -> str:
    """Render a log line as key=value pairs for a terminal. Values are Python literals, which escapes control codes."""
    at = datetime.fromtimestamp(line["time_ms"] / 1000).isoformat(timespec="milliseconds")
    return " ".join(f"{key}={value!r}" for key, value in {"time": at, **line}.items() if key != "time_ms")


def stream_sink(level: str, stream: TextIO | None, render: Callable[[dict[str, Any]], str]) -> Sink:
    """Return a sink that writes and flushes each line to `stream`, or to stderr if `stream` is None."""

    def write(text: str) -> None:
        # sys.stderr is looked up for each line, because tests and programs replace it.
        target = stream if stream is not None else sys.stderr
        target.write(text)
        target.flush()

    return Sink(LEVELS.index(level), render, write)


def pipe_sink(fd: int) -> Sink:
    """Return a sink that writes to a pipe of the parent process, adding a monotonic timestamp `t_ns` to each line.

    The sink never blocks the server: lines are dropped if the parent reads too slowly, or if they are too long for an
    atomic pipe write.
    """
    os.set_blocking(fd, False)

    def write(text: str) -> None:
        data = text.encode()
        if len(data) <= select.PIPE_BUF:
            os.write(fd, data)

    def render(line: dict[str, Any]) -> str:
        return as_json({"t_ns": time.monotonic_ns(), **line})

    return Sink(LEVELS.index("info"), render, write)


def open_server_log(
    settings: LogSettings, level: str = "info", audit: AuditSettings | None = None, *, fd: int | None = None
) -> ServerLog:
    """Create the server log from its settings. Raises `ConfigError` if a log file cannot be opened.

    `level` is the default console level. `fd` is an optional pipe that also receives the log (see `pipe_sink`).
    """
    console = settings.console_level or (level if settings.file is None else "error")
    sinks = [stream_sink(console, None, as_pairs if sys.stderr.isatty() else as_json)]
    if settings.file is not None:
        keys = "log.file and log.dir (or --log-file)"
        sinks.append(_file_sink(settings.level, settings.file, settings.file_bytes_max, settings.file_count, keys))
    if fd is not None:
        sinks.append(pipe_sink(fd))
    audit_log = None
    if audit is not None and audit.file is not None:
        keys = "auditlog.file and log.dir"
        audit_log = _file_sink("info", audit.file, audit.file_bytes_max, audit.file_count, keys)
    return ServerLog(sinks=sinks, audit_log=audit_log)


def _file_sink(level: str, path: Path, bytes_max: int, count: int, keys: str) -> Sink:
    try:
        return Sink(LEVELS.index(level), as_json, LogFile(path, bytes_max, count).write)
    except OSError as error:
        raise ConfigError(f"the log file {path} cannot be opened: {error.strerror}. Check {keys}.") from None
