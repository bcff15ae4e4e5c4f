"""Sets up a process's logging with structlog: JSON lines in a file or pipe, and `key=value` on a terminal.

Every line has `process`, `level`, `event` and `t_ns`, which uses the same monotonic clock as events. Messages from the
standard library's logging (kazoo, trio) get the same format. The setting `log.level` changes the level at run time.
"""

import json
import logging
import sys
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

from brokerdemo.common.visible_text import visible_line

# structlog imports rich for coloured tracebacks, if it is installed. They are not used here, and importing structlog
# takes 0.16 s without rich instead of 0.27 s. That time is part of `brokerdemo up`.
_RICH = "rich"
_hidden = _RICH not in sys.modules
if _hidden:
    sys.modules[_RICH] = None  # type: ignore[assignment]  # documented: makes `import rich` an ImportError
# Its imports of asyncio and pickle are not used either, and would take 1.6 MiB in every process.
_mode, _filter = sys.get_lazy_imports(), sys.get_lazy_imports_filter()
sys.set_lazy_imports_filter(lambda _importer, name, _names: name in ("asyncio", "pickle"))
sys.set_lazy_imports("all")
import structlog  # noqa: E402
from structlog.typing import EventDict, WrappedLogger  # noqa: E402

sys.set_lazy_imports(_mode)
sys.set_lazy_imports_filter(_filter)
if _hidden:
    del sys.modules[_RICH]

LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}

_to_json = json.JSONEncoder(default=repr).encode


class _JsonHandler(logging.StreamHandler[IO[str]]):
    """The handler of a log in JSON, which can also write many lines at once."""

    def __init__(self, stream: IO[str], process: str) -> None:
        super().__init__(stream)
        self._process = process

    def write_info(self, entries: Iterable[Mapping[str, object]]) -> None:
        stamp = {"level": "info", "t_ns": time.monotonic_ns(), "process": self._process}
        lines = "".join([f"{_to_json({**entry, **stamp})}\n" for entry in entries])  # ASCII, with controls escaped
        assert self.lock is not None
        with self.lock, suppress(OSError):  # as in `logging`, a full disk does not stop the process
            self.stream.write(lines)
            self.stream.flush()


def _stamp(process: str) -> structlog.typing.Processor:
    def add(logger: WrappedLogger, method: str, event: EventDict) -> EventDict:
        event["t_ns"] = time.monotonic_ns()
        event["process"] = process
        return event

    return add


def _visible(logger: WrappedLogger, method: str, line: Any) -> str:
    """Escape the control characters that JSON leaves unescaped, such as DEL."""
    return visible_line(line)


def set_up(*, process: str, level: int = logging.INFO, file: str | Path | None = None) -> None:
    """Configure structlog and logging for this process, appending to `file` or else writing to stderr.

    Raises OSError if the file cannot be opened. A second call, as in a forked child, replaces the configuration.
    """
    # Line-buffered, so that a killed process loses no log line.
    out: IO[str] = open(file, "a", buffering=1, encoding="utf-8") if file else sys.stderr  # noqa: SIM115
    as_json = file is not None or not out.isatty()
    shared: list[structlog.typing.Processor] = [structlog.stdlib.add_log_level, _stamp(process)]
    render: structlog.typing.Processor = (
        structlog.processors.JSONRenderer(default=repr)
        if as_json
        else structlog.processors.KeyValueRenderer(sort_keys=False)
    )
    structlog.configure(
        processors=[
            structlog.stdlib.filter_by_level,
            *shared,
            structlog.processors.format_exc_info,
            structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        logger_factory=structlog.stdlib.LoggerFactory(),
        wrapper_class=structlog.stdlib.BoundLogger,
        # Not cached, so that `set_level` and the set-up of a forked child apply to existing loggers, too.
        cache_logger_on_first_use=False,
    )
    handler = _JsonHandler(out, process) if as_json else logging.StreamHandler(out)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[*shared, structlog.processors.format_exc_info],
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, render, _visible],
        )
    )
    root = logging.getLogger()
    for old in root.handlers[:]:
        root.removeHandler(old)
    root.addHandler(handler)
    root.setLevel(level)
    # The coordination client logs connection changes itself.
    logging.getLogger("kazoo").setLevel(max(level, logging.WARNING))


def set_level(name: str) -> None:
    """Change the log level of this process. Raise ValueError for an unknown level."""
    if name.lower() not in LEVELS:
        raise ValueError(f"{name!r} is not a log level: use {', '.join(LEVELS)}")
    logging.getLogger().setLevel(LEVELS[name.lower()])


def info_many(entries: Iterable[Mapping[str, object]]) -> None:
    """Log each entry, a mapping with the key `event`, at the level info.

    A log in JSON gets the same lines as from `get().info`, but in one write and at a tenth of the CPU time.
    """
    root = logging.getLogger()
    handler = next((handler for handler in root.handlers if isinstance(handler, _JsonHandler)), None)
    if handler is None:
        for entry in entries:
            get().info(**entry)
    elif root.isEnabledFor(logging.INFO):
        handler.write_info(entries)


def get(**bound: Any) -> Any:
    """Return a logger that adds these fields to every line."""
    return structlog.get_logger(**bound)
