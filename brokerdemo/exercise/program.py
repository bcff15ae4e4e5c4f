"""The process that runs a student's program. It simulates a separate host, with its own clock and directory.

Its arguments are the student's file, the exercise's `check.py`, and a socket to the check. It calls `call(function, zk,
ask)` of `check.py` in a loop with the student's function, and the check answers each `ask("verb", ...)`. `ask` blocks
the process, so a process that is paused during it resumes at exactly that point.

* An uncaught error of the coordination service closes the session, and the next call gets a new one.
* Any other error is reported to the check, and ends the process.
* On SIGUSR1 the process reports its position in the student's file, even from an endless loop.
"""

import argparse
import datetime
import errno
import importlib.util
import inspect
import json
import linecache
import os
import re
import resource
import signal
import socket
import sys
import time
import traceback
import warnings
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
from coordination.exception_groups import first_leaf

OUTPUT_BYTES_MAX = 4 << 20
ERROR_CHARACTERS_MAX = 300


class Ask:
    """The process's connection to the check. Calling it sends a request and blocks until the check answers."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._answers = socket.socket(fileno=fd).makefile("rb")

    def __call__(self, verb: str, *args: object) -> Any:
        """Return the check's answer. Raise ValueError if the check rejects the arguments."""
        self.notify(verb, *args)
        try:
            line = self._answers.readline()
        except OSError:
            line = b""
        if not line:
            os._exit(0)  # the check has finished
        answer, error = json.loads(line)
        if error:
            raise ValueError(error)
        return answer

    def notify(self, verb: str, *args: object) -> None:
        with suppress(OSError):
            os.write(self._fd, json.dumps([verb, *args], default=repr).encode() + b"\n")


def load(path: Path) -> ModuleType:
    """Import a file as the module `exercise_<stem>`, so that it cannot shadow another module."""
    spec = importlib.util.spec_from_file_location(f"exercise_{path.stem}", path)
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)  # dataclasses and pickle look it up there
    spec.loader.exec_module(module)
    return module


def other_clocks(ahead_s: float) -> ModuleType:
    """Return a copy of the module `time` whose clocks are `ahead_s` seconds ahead, as on another host."""
    clocks = ModuleType("time")
    vars(clocks).update(vars(time))
    for name in ("time", "monotonic", "perf_counter"):
        vars(clocks)[name] = partial(_ahead, vars(time)[name], ahead_s)
        vars(clocks)[f"{name}_ns"] = partial(_ahead, vars(time)[f"{name}_ns"], int(ahead_s * 1e9))
    return clocks


def _ahead(clock: Callable[[], float], by: float) -> float:
    return clock() + by


def load_with(clocks: ModuleType, file: Path) -> ModuleType:
    """Import the student's file with `clocks` as its module `time`. Libraries keep the real module."""

    class Datetime(datetime.datetime):
        @classmethod
        def now(cls, tz: datetime.tzinfo | None = None) -> Datetime:
            return cls.fromtimestamp(clocks.time(), tz)

    datetime.datetime = Datetime  # type: ignore[misc]
    sys.modules["time"] = clocks
    try:
        return load(file)
    finally:
        sys.modules["time"] = time


def function_of(program: ModuleType, name: str, *, is_async: bool = True) -> Callable[..., Any]:
    """Return the student's function called `name`. Raise `Unfinished` if the file does not define it."""
    function = getattr(program, name, None)
    if function is None:
        raise Unfinished(f"{os.path.basename(str(program.__file__))} has no function `{name}`")
    if not is_async:
        return function  # type: ignore[no-any-return]

    async def call(*args: Any) -> Any:
        result = function(*args)
        if not inspect.isawaitable(result):
            raise Unfinished(f"the function `{name}` has to begin with `async def`")
        return await result

    return call


class Unfinished(Exception):
    """The student's file lacks the function that the task requires, or does not define it with `async def`."""


async def run(function: Callable[..., Any], check: ModuleType, hosts: str, ask: Ask, file: str) -> None:
    while True:
        try:
            async with coordination.connect(hosts, session_timeout_ms=check.SESSION_TIMEOUT_MS) as zk:
                while True:
                    await check.call(function, zk, ask)
                    await trio.lowlevel.checkpoint()
        except* coordination.CoordinationError as errors:
            if errors.subgroup(coordination.SessionExpiredError) is None:  # the referee expires sessions on purpose
                advice = f"Your program did not catch {describe(errors, file)}, and was restarted with a new session."
                ask.notify("advice", "uncaught", advice)


def describe(error: BaseException, file: str = "") -> str:
    """Return a text such as `NameError: name 'x' is not defined (lock.py, line 7)`."""
    error = first_leaf(error)
    if isinstance(error, Unfinished):
        return str(error)
    if isinstance(error, OSError) and error.errno == errno.EFBIG:
        return f"it has printed more than {OUTPUT_BYTES_MAX >> 20} MB"
    lines = [at.lineno for at in traceback.extract_tb(error.__traceback__) if at.filename == file]
    where = f" ({os.path.basename(file)}, line {lines[-1]})" if lines and not isinstance(error, SyntaxError) else ""
    return f"{type(error).__name__}: {str(error)[:ERROR_CHARACTERS_MAX]}{where}"


_MISSING_AWAIT = "Without `await`, a call of an async function does nothing and returns a coroutine, not the result."


def report_missing_awaits(ask: Ask, file: str) -> None:
    """Turn Python's warning about a coroutine that was never awaited into advice for the verdict."""
    show = warnings.showwarning

    def notify(message: Warning | str, category: type[Warning], filename: str, line: int, *more: Any) -> None:
        if filename == file and (match := re.match(r"coroutine '(?:.*\.)?(\w+)' was never awaited", str(message))):
            ask.notify("advice", "await", f"Line {line} calls `{match[1]}` without `await`. {_MISSING_AWAIT}")
        else:
            show(message, category, filename, line, *more)

    warnings.showwarning = notify  # type: ignore[assignment]


def _waiting_lines(file: str) -> Iterator[int]:
    """Yield the innermost line in `file` of each trio task that is suspended there."""
    with suppress(RuntimeError):  # trio is not running yet
        tasks = [trio.lowlevel.current_root_task()]
        while tasks:
            task = tasks.pop()
            if task is None:  # trio has not created its root task yet
                return
            yield from [line for at, line in task.iter_await_frames() if at.f_code.co_filename == file][-1:]
            tasks += [child for nursery in task.child_nurseries for child in nursery.child_tasks]


def report_position(ask: Ask, file: str) -> None:
    """Install a SIGUSR1 handler that reports the current line in `file` to the check, or 0 if it is not unique."""

    def notify(signum: int, frame: FrameType | None) -> None:
        running = [line for at, line in traceback.walk_stack(frame) if at.f_code.co_filename == file][:1]
        lines = running or list(_waiting_lines(file))
        line = (lines[0] or 0) if len(lines) == 1 else 0
        ask.notify("position", line, linecache.getline(file, line).strip(), bool(running))

    signal.signal(signal.SIGUSR1, notify)


def _print_traceback(error: BaseException, file: str) -> None:
    """Print a traceback with only the student's own lines."""
    error = first_leaf(error)
    if frames := [at for at in traceback.extract_tb(error.__traceback__) if at.filename == file]:
        sys.stderr.writelines([*traceback.format_list(frames), *traceback.format_exception_only(error)])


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
    file = str(args.file)
    report_position(ask, file)
    report_missing_awaits(ask, file)
    resource.setrlimit(resource.RLIMIT_FSIZE, (OUTPUT_BYTES_MAX, OUTPUT_BYTES_MAX))
    try:
        check = load(args.check)
        ask.notify("started")
        program = load_with(other_clocks(args.clock_ahead_s), args.file)
        function = function_of(program, check.FUNCTION, is_async=getattr(check, "IS_ASYNC", True))
        trio.run(run, function, check, args.hosts, ask, file)
    except BaseException as error:
        with suppress(OSError):
            _print_traceback(error, file)
        ask("crashed", describe(error, file))


if __name__ == "__main__":
    main()
