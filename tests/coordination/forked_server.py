"""Real server processes that start in milliseconds, for tests that start, kill and restart many.

A server spends nearly all its startup time on imports. So one helper process imports everything once and forks each
server. The helper kills its servers when its stdin closes, so none outlives the tests.
"""

import atexit
import functools
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NoReturn

from coordination.__main__ import main, preload
from coordination.testing.process import QUOTED_BYTES, ServerDied
from coordination.testing.server import SESSION_TIMEOUT_MAX_MS, SESSION_TIMEOUT_MIN_MS

_helper_lock = threading.Lock()


class ForkedServer:
    """A stand-in for `coordination.testing.server.Server`, which appends its output to the file `output`."""

    def __init__(self, data_dir: Path | None, output: Path, options: Sequence[str]) -> None:
        self.port = 0
        self.output = output
        self._pid = 0
        self.options = ["--in-memory"] if data_dir is None else ["--data", str(data_dir)]
        self.options += ["--min-session-timeout", str(SESSION_TIMEOUT_MIN_MS)]
        self.options += ["--max-session-timeout", str(SESSION_TIMEOUT_MAX_MS), *options]

    @property
    def connect(self) -> str:
        return f"127.0.0.1:{self.port}"

    def serve(self) -> None:
        options = ["--host", "127.0.0.1", "--port", str(self.port), *self.options]
        self._pid, ready_line = _call_helper(serve=options, output=str(self.output))
        if not ready_line:
            raise ServerDied(f"the server exited before it was ready: {self.options}\n{self.output.read_text()}")
        self.port = int(ready_line.removeprefix("ready "))

    def kill(self) -> None:
        if self._pid:
            _call_helper(kill=self._pid)
            self._pid = 0

    def restart(self) -> None:
        self.kill()
        self.serve()

    def pause(self) -> None:
        assert self._pid, "the server is not running"
        os.kill(self._pid, signal.SIGSTOP)

    def resume(self) -> None:
        assert self._pid, "the server is not running"
        os.kill(self._pid, signal.SIGCONT)


@contextmanager
def serve(data_dir: Path | None = None, *, options: Sequence[str] = ()) -> Iterator[ForkedServer]:
    """Run a server for the block, like `coordination.testing.server.serve`, and kill it afterwards."""
    with tempfile.TemporaryDirectory(prefix="coordination-") as scratch:
        server = ForkedServer(data_dir, Path(scratch, "output"), options)
        try:
            server.serve()
            yield server
        except Exception as error:
            error.add_note(f"The server's output ends with:\n{server.output.read_text()[-QUOTED_BYTES:]}")
            raise
        finally:
            server.kill()


@functools.cache
def _helper() -> subprocess.Popen[str]:
    helper = subprocess.Popen(
        [sys.executable, "-P", __file__],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    atexit.register(helper.communicate)
    return helper


def _call_helper(**request: object) -> Any:
    with _helper_lock:
        helper = _helper()
        print(json.dumps(request), file=helper.stdin, flush=True)
        return json.loads(helper.stdout.readline())


# --- the helper process


def _run_helper() -> None:
    preload()
    servers: set[int] = set()
    try:
        for line in sys.stdin:
            request = json.loads(line)
            if "kill" in request:
                servers.remove(request["kill"])
                _kill(request["kill"])
                print("null", flush=True)
                continue
            read_fd, write_fd = os.pipe()
            pid = os.fork() or _run_server([*request["serve"], "--ready-fd", str(write_fd)], request["output"])
            servers.add(pid)
            os.close(write_fd)
            with open(read_fd) as ready:
                print(json.dumps([pid, ready.readline()]), flush=True)
    finally:
        for pid in servers:
            _kill(pid)


def _run_server(options: list[str], output: str) -> NoReturn:
    try:
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        for fd in (1, 2):
            os.dup2(os.open(output, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666), fd)
        os._exit(main(["serve", *options]))
    except BaseException:
        traceback.print_exc()
        os._exit(1)


def _kill(pid: int) -> None:
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)


if __name__ == "__main__":
    _run_helper()
