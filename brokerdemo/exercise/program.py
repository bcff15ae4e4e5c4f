"""One process that runs a student's program, as a host of its own would: its clock and its folder are its own.

In: the student's file, the `check.py` of the exercise, and a socket to the check. `call(function, zk, ask)` of
`check.py` is called again and again with the student's function; the check answers `ask("verb", ...)`. That blocks the
process, as a request of most libraries does, so a process that is stopped in it goes on exactly there.

(1) An error of the coordination service ends the session, and the next call gets a new one, as after a reconnect.
(2) Any other error is the program's own: the check is told, and the process ends.
(3) At SIGUSR1 the process tells which line of the student's file it has reached, also in an endless loop.
"""

import argparse
import datetime
import errno
import importlib.util
import inspect
import json
import linecache
import os
import resource
import signal
import socket
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import FrameType, ModuleType
from typing import Any

import trio

import coordination
import coordination.discovery
import coordination.recipes

OUTPUT_BYTES_MAX = 4 << 20


class Ask:
    """The way to the check, as a function."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._answers = socket.socket(fileno=fd).makefile("rb")

    def __call__(self, verb: str, *args: object) -> Any:
        """The check's answer; ValueError if it does not accept the arguments."""
        self.notify(verb, *args)
        try:
            line = self._answers.readline()
        except OSError:
            line = b""
        if not line:
            os._exit(0)  # the check is over
        answer, error = json.loads(line)
        if error:
            raise ValueError(error)
        return answer

    def notify(self, verb: str, *args: object) -> None:
        with suppress(OSError):
            os.write(self._fd, json.dumps([verb, *args]).encode() + b"\n")


def load(path: Path) -> ModuleType:
    """Import a file under its own name, whatever the name of another module."""
    spec = importlib.util.spec_from_file_location(f"exercise_{path.stem}", path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def other_clocks(ahead_s: float) -> ModuleType:
    """The module `time` of another host. No clock tells in which order two hosts did something."""
    clocks = ModuleType("time")
    vars(clocks).update(vars(time))
    for name in ("time", "monotonic", "perf_counter"):
        vars(clocks)[name] = partial(_ahead, vars(time)[name], ahead_s)
        vars(clocks)[f"{name}_ns"] = partial(_ahead, vars(time)[f"{name}_ns"], int(ahead_s * 1e9))
    return clocks


def _ahead(clock: Callable[[], float], by: float) -> float:
    return clock() + by


def load_with(clocks: ModuleType, file: Path) -> ModuleType:
    """Import the student's file so that it sees these clocks. The libraries keep the real ones."""

    class Datetime(datetime.datetime):
        @classmethod
        def now(cls, tz: datetime.tzinfo | None = None) -> "Datetime":
            return cls.fromtimestamp(clocks.time(), tz)

    datetime.datetime = Datetime  # type: ignore[misc]
    sys.modules["time"] = clocks
    try:
        return load(file)
    finally:
        sys.modules["time"] = time


def function_of(program: ModuleType, name: str, *, is_async: bool = True) -> Callable[..., Any]:
    """The student's function."""
    found = getattr(program, name, None)
    if found is None:
        raise Unfinished(f"{os.path.basename(str(program.__file__))} has no function `{name}`")
    if not is_async:
        return found  # type: ignore[no-any-return]

    async def call(*args: Any) -> Any:
        result = found(*args)
        if not inspect.isawaitable(result):
            raise Unfinished(f"the function `{name}` has to begin with `async def`")
        return await result

    return call


class Unfinished(Exception):
    """A file lacks what the task asks for."""


async def run(function: Callable[..., Any], check: ModuleType, hosts: str, ask: Ask) -> None:
    while True:
        try:
            async with coordination.connect(hosts, session_timeout_ms=check.SESSION_TIMEOUT_MS) as zk:
                while True:
                    await check.call(function, zk, ask)
                    await trio.lowlevel.checkpoint()
        except* coordination.CoordinationError as errors:
            ask("service_error", describe(errors))


def describe(error: BaseException, file: str = "") -> str:
    """`NameError: name 'x' is not defined (lock.py, line 7)`."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    if isinstance(error, Unfinished):
        return str(error)
    lines = [at.lineno for at in traceback.extract_tb(error.__traceback__) if at.filename == file]
    where = f" ({os.path.basename(file)}, line {lines[-1]})" if lines and not isinstance(error, SyntaxError) else ""
    return f"{type(error).__name__}: {error}{where}"


def _lines_reached(frame: FrameType | None) -> Iterator[tuple[str, int]]:
    """File and line of everything that runs or waits in this process, outermost first."""
    running = list(traceback.walk_stack(frame))[::-1]
    yield from ((at.f_code.co_filename, line) for at, line in running)
    with suppress(RuntimeError):
        tasks = [trio.lowlevel.current_root_task()]
        while tasks and (task := tasks.pop()):
            yield from ((at.f_code.co_filename, line) for at, line in task.iter_await_frames())
            tasks += [child for nursery in task.child_nurseries for child in nursery.child_tasks]


def report_line(ask: Ask, file: str) -> None:
    """At SIGUSR1, tell the check which line of `file` this process has reached."""

    def notify(signum: int, frame: FrameType | None) -> None:
        line = next((line for name, line in reversed(list(_lines_reached(frame))) if name == file), 0)
        ask.notify("reached", line, linecache.getline(file, line).strip())

    signal.signal(signal.SIGUSR1, notify)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("file", type=Path)
    parser.add_argument("check", type=Path)
    parser.add_argument("hosts")
    parser.add_argument("--folder", required=True)
    parser.add_argument("--check-fd", type=int, required=True)
    parser.add_argument("--clock-ahead-s", type=float, default=0)
    args = parser.parse_args()
    ask = Ask(args.check_fd)
    os.chdir(args.folder)
    os.environ["TMPDIR"] = args.folder
    sys.path.append(str(args.file.parent))  # for modules of the student's own; a `queue.py` there hides no other one
    report_line(ask, str(args.file))
    resource.setrlimit(resource.RLIMIT_FSIZE, (OUTPUT_BYTES_MAX, OUTPUT_BYTES_MAX))
    try:
        check = load(args.check)
        ask.notify("started")
        program = load_with(other_clocks(args.clock_ahead_s), args.file)
        trio.run(
            run, function_of(program, check.FUNCTION, is_async=getattr(check, "IS_ASYNC", True)), check, args.hosts, ask
        )
    except BaseException as error:
        with suppress(OSError):
            traceback.print_exc()
        if isinstance(error, OSError) and error.errno == errno.EFBIG:
            ask("crashed", f"it has printed more than {OUTPUT_BYTES_MAX >> 20} MB")
        ask("crashed", describe(error, str(args.file)))


if __name__ == "__main__":
    main()
