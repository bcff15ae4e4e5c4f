"""The command `logs`: merges the logs of all processes in time order. It also works on a stopped cluster.

Log files hold one JSON record per line. Other lines, such as a traceback on stderr, are shown unchanged.
"""

import json
import os
import re
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.events import find_place, time_of_day
from brokerdemo.cluster import state_dir
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.suggestions import suggest
from brokerdemo.common.visible_text import visible_line

FOLLOW_EVERY_S = 0.1
_LEVELS = ("debug", "info", "warning", "error")
_SHOWN_ELSEWHERE = {"t_ns", "time_ms", "process", "level", "event", "source", "logger", "exception"}


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo logs                          # all processes",
            "brokerdemo logs 2 supervisor             # broker 2 and the supervisor",
            "brokerdemo logs -f --tail 10             # keep printing new lines",
            "brokerdemo logs --level warning --grep session",
        )
    )(logs)


def logs(
    targets: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[PROCESS]...",
            description="A broker id, coordination or supervisor (default: all processes).",
        ),
    ] = None,
    level: Annotated[
        str, typer.Option("--level", metavar="LEVEL", description="Minimum level: debug, info, warning or error.")
    ] = "debug",
    grep: Annotated[
        str, typer.Option("--grep", metavar="REGEX", description="Show only lines that match this regular expression.")
    ] = "",
    tail: Annotated[str, typer.Option("--tail", metavar="N", description="Show only the last N lines.")] = "",
    as_json: opt.Json = False,
    follow: Annotated[
        bool, typer.Option("-f", "--follow", description="Keep printing new lines until the cluster stops.")
    ] = False,
) -> None:
    """Show the logs of the cluster's processes.

    The logs of brokers, coordination servers and the supervisor are merged in time order.
    """
    if level not in _LEVELS:
        raise opt.usage(f"--level {level!r}: choose from {', '.join(_LEVELS)}", suggest("logs", "--level", "warning"))
    last = opt.whole_if_given(tail, "--tail")
    try:
        pattern = re.compile(grep) if grep else None
    except re.error as error:
        raise opt.usage(
            f"--grep {grep!r} is not a regular expression: {error}", suggest("logs", "--grep", "session")
        ) from None
    place = find_place()
    reader = _Reader(place, targets or [])
    if follow:
        screen.stop_when_output_ends()
    elif last == 0:
        last = None  # without --follow, 0 means no limit
    while True:
        is_last = not follow or not state_dir.is_running(place)
        lines = sorted(reader.new_lines(unfinished=is_last), key=lambda line: line.time_ns)
        wanted = [
            line for line in lines if _rank(line) >= _LEVELS.index(level) and (not pattern or pattern.search(line.raw))
        ]
        for selected in wanted if last is None else wanted[max(0, len(wanted) - last) :]:
            if as_json:
                screen.emit({"process": selected.process, **selected.record})
            else:
                screen.document(_text(selected))
        if is_last:
            return
        last = None
        time.sleep(FOLLOW_EVERY_S)


class _Line(NamedTuple):
    time_ns: int
    """Unix time in nanoseconds."""
    process: str
    record: dict[str, Any]
    raw: str


def _files(place: state_dir.StateDir) -> Iterator[tuple[str, Path]]:
    """Yield the process name and the path of each log file."""
    yield "supervisor", place.supervisor_log
    for path in sorted(place.state_dir.glob("coordination*.log")):
        yield path.stem.replace("-", ":"), path
    for directory in sorted(place.state_dir.glob("brokers/*"), key=lambda path: (len(path.name), path.name)):
        yield f"broker {directory.name}", directory / "log.ndjson"
        yield f"broker {directory.name}", directory / "stderr"


class _Reader:
    """Reads the logs of the target processes, or of all, and remembers how far it has read each file."""

    def __init__(self, place: state_dir.StateDir, targets: list[str]) -> None:
        self._place = place
        self._targets = targets
        self._offset_ns = _clock_offset_ns(place)
        self._positions: dict[Path, tuple[int, int]] = {}  # the inode, and the number of bytes read
        processes = {process for process, path in _files(place) if path.is_file()}
        for target in self._targets:
            if not any(_is_named(process, target) for process in processes):
                known = ", ".join(sorted(process.removeprefix("broker ") for process in processes))
                why = f"there are {known}; the log of a broker on another host is on that host"
                raise ClusterError(Code.NOT_FOUND, f"{target!r} has no log", why, suggest("logs", "1"))

    def new_lines(self, *, unfinished: bool) -> Iterator[_Line]:
        """Yield the lines written since the last call. `unfinished` includes a last line that has no newline yet."""
        for process, path in _files(self._place):
            if not self._targets or any(_is_named(process, target) for target in self._targets):
                with suppress(FileNotFoundError, NotADirectoryError):
                    yield from self._read(process, path, unfinished=unfinished)

    def _read(self, process: str, path: Path, *, unfinished: bool) -> Iterator[_Line]:
        with path.open("rb") as file:
            stat = os.fstat(file.fileno())
            inode, position = self._positions.get(path, (0, 0))
            is_replaced = inode != stat.st_ino or stat.st_size < position
            position = file.seek(0 if is_replaced else position)
            data = file.read()
        if not unfinished:
            data = data[: data.rfind(b"\n") + 1]
        self._positions[path] = (stat.st_ino, position + len(data))
        lines = [(_parse(raw), raw) for raw in data.decode(errors="replace").splitlines()]
        # Crash output has no timestamps. It is the last thing written to its file, so use the modification time.
        timed = any("t_ns" in record or "time_ms" in record for record, _ in lines)
        time_ns = 0 if timed else stat.st_mtime_ns
        for record, raw in lines:
            if "t_ns" in record:
                time_ns = int(record["t_ns"]) + self._offset_ns
            elif "time_ms" in record:
                time_ns = int(record["time_ms"]) * 1_000_000
            # A line without a timestamp, such as part of a traceback, inherits that of the previous line.
            yield _Line(time_ns, process, record, raw)


def _is_named(process: str, target: str) -> bool:
    """Return True if `target` matches the process name. `coordination` matches every member of an ensemble."""
    return process in (target, f"broker {target}") or process.startswith(f"{target}:")


def _clock_offset_ns(place: state_dir.StateDir) -> int:
    """Return the wall clock minus the monotonic clock at cluster start. A reboot may have changed it since."""
    try:
        with place.events.open() as events:
            first = json.loads(events.readline())
        return int(datetime.fromisoformat(first["wall_time"]).timestamp() * 1e9) - int(first["t_ns"])
    except OSError, ValueError, KeyError:
        return time.time_ns() - time.monotonic_ns()


def _parse(raw: str) -> dict[str, Any]:
    try:
        record = json.loads(raw)
    except ValueError:
        record = None
    return record if isinstance(record, dict) else {"text": raw}


def _rank(line: _Line) -> int:
    level = line.record.get("level", "info")
    return _LEVELS.index(level) if level in _LEVELS else len(_LEVELS)


def _text(line: _Line) -> str:
    clock = time_of_day(line.time_ns) if line.time_ns else " " * 12
    head, record = f"{clock}  {line.process:<14}  ", line.record
    if record.keys() == {"text"}:
        return head + visible_line(line.raw.expandtabs())
    level = str(record.get("level", "info"))
    role = {"warning": "warn", "error": "bad", "debug": "dim"}.get(level, "")
    fields = " ".join(f"{key}={value}" for key, value in record.items() if key not in _SHOWN_ELSEWHERE)
    text = visible_line(f"{record.get('event', '')}  {fields}".rstrip())
    traceback = "".join(f"\n    {line}" for line in str(record.get("exception", "")).splitlines())
    return f"{head}{screen.look().paint(visible_line(f'{level:<8}'), role)}{text}{traceback}"
