"""The command `logs`: merges the logs of all processes in time order. It also works on a stopped cluster.

Log files hold one JSON record per line. Other lines, such as a traceback on stderr, are shown unchanged.
"""

import json
import re
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.events import find_place, time_of_day
from brokerdemo.cluster import state_dir
from brokerdemo.errors import ClusterError, Code
from brokerdemo.observe.visible_text import visible_line

_LEVELS = ("debug", "info", "warning", "error")
_SHOWN_ELSEWHERE = {"t_ns", "time_ms", "process", "level", "event", "source", "logger", "exception"}


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo logs                          # all processes",
            "brokerdemo logs 2 supervisor             # broker 2 and the supervisor",
            "brokerdemo logs --level warning --grep session",
        )
    )(logs)


def logs(
    targets: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[PROCESS]...",
            help="A broker id, coordination or supervisor (default: all processes).",
            show_default=False,
        ),
    ] = None,
    level: Annotated[
        str, typer.Option("--level", metavar="LEVEL", help="Minimum level: debug, info, warning or error.")
    ] = "debug",
    grep: Annotated[
        str, typer.Option("--grep", metavar="REGEX", help="Show only lines that match this regular expression.")
    ] = "",
    tail: Annotated[str, typer.Option("--tail", metavar="N", help="Show only the last N lines.")] = "",
    as_json: opt.Json = False,
) -> None:
    """Show the logs of the cluster's processes.

    The logs of brokers, coordination servers and the supervisor are merged in time order.
    """
    if level not in _LEVELS:
        raise opt.usage(f"--level {level!r}: choose from {', '.join(_LEVELS)}", "brokerdemo logs --level warning")
    last = opt.whole_if_given(tail, "--tail")
    try:
        pattern = re.compile(grep) if grep else None
    except re.error as error:
        raise opt.usage(
            f"--grep {grep!r} is not a regular expression: {error}", "brokerdemo logs --grep session"
        ) from None
    lines = sorted(_lines(find_place(), targets or []), key=lambda line: line.time_ns)
    wanted = [one for one in lines if _rank(one) >= _LEVELS.index(level) and (not pattern or pattern.search(one.raw))]
    for one in wanted[-last:] if last else wanted:
        if as_json:
            screen.emit({"process": one.process, **one.record})
        else:
            screen.document(_text(one))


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
    for directory in sorted(place.state_dir.glob("brokers/*"), key=lambda one: (len(one.name), one.name)):
        yield f"broker {directory.name}", directory / "log.ndjson"
        yield f"broker {directory.name}", directory / "stderr"


def _lines(place: state_dir.StateDir, targets: list[str]) -> Iterator[_Line]:
    files = [(process, path) for process, path in _files(place) if path.is_file()]
    targets = ["coordination" if target == "coordinator" else target for target in targets]
    for target in targets:
        if not any(_is_named(process, target) for process, _ in files):
            known = ", ".join(sorted({process.removeprefix("broker ") for process, _ in files}))
            raise ClusterError(Code.NOT_FOUND, f"{target!r} has no log", f"there are {known}", "brokerdemo logs 1")
    offset_ns = _clock_offset_ns(place)
    for process, path in files:
        if targets and not any(_is_named(process, target) for target in targets):
            continue
        lines = [(_parse(raw), raw) for raw in path.read_text(encoding="utf-8", errors="replace").splitlines()]
        # Crash output has no timestamps. It is the last thing written to its file, so use the modification time.
        timed = any("t_ns" in record or "time_ms" in record for record, _ in lines)
        time_ns = 0 if timed else path.stat().st_mtime_ns
        for record, raw in lines:
            if "t_ns" in record:
                time_ns = int(record["t_ns"]) + offset_ns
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
    except (OSError, ValueError, KeyError):
        return time.time_ns() - time.monotonic_ns()


def _parse(raw: str) -> dict[str, Any]:
    try:
        found = json.loads(raw)
    except ValueError:
        found = None
    return found if isinstance(found, dict) else {"text": raw}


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
