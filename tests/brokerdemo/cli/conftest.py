"""Fixtures that run CLI commands, and a fake supervisor that speaks the control protocol.

The fake responds from a table, so a command's text, JSON and exit code can be tested without a cluster. The tests in
test_real.py and test_terminal.py use real clusters.
"""

import fcntl
import json
import os
import signal
import socket
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from brokerdemo.__main__ import main
from brokerdemo.cli import produce, screen
from brokerdemo.cli.down import stop_cluster
from brokerdemo.cluster import state_dir
from brokerdemo.common.errors import ClusterError

SETTLED: dict[str, list[int]] = {"adding": [], "removing": [], "waiting_for": []}
STATUS: dict[str, Any] = {
    "schema": "brokerdemo.status/1",
    "cluster": "default",
    "uptime_ms": 131_000,
    "coordination": {"connect": "127.0.0.1:12181", "mode": "embedded", "state": "connected"},
    "controller": {"id": 2, "epoch": 1},
    "brokers": [
        {
            "id": i,
            "state": "live",
            "pid": 48210 + i,
            "host": "127.0.0.1",
            "port": 19091 + i,
            "epoch": 20 + i,
            "rack": "",
            "leads": 2,
            "follows": 4,
            "uptime_ms": 130_000,
        }
        for i in (1, 2, 3)
    ],
    "topics": [
        {
            "name": "demo",
            "partitions": [
                {
                    "partition": p,
                    "leader": p % 3 + 1,
                    "leader_epoch": 0,
                    "replicas": [1, 2, 3],
                    "isr": [1, 2, 3],
                    **SETTLED,
                }
                for p in range(6)
            ],
        }
    ],
    "config_rejected": [],
}

FAULT: dict[str, Any] = {
    "schema": "brokerdemo.fault/1",
    "fault": "f7",
    "repair": ["brokerdemo restart 2"],
    "last_check": {
        "ms": 90.0,
        "longest_wait_ms": 36.0,
        "is_waiting": False,
        "acked": 120,
        "lost": 0,
        "unreadable": 0,
        "duplicates": 0,
    },
    "kind": "kill",
    "signal": "KILL",
    "target": 2,
    "pid": 48212,
    "t_ns": 1_000_000_000,
    "roles": ["controller", "leader"],
    "led": ["demo/1", "demo/4"],
    "detected_by": "certificate",
    "session_timeout_ms": 1500,
    "stages_ms": {"detected": 11.8, "controller": 19.2, "reassigned": 26.0, "serving": 31.4, "first_ack": 36.0},
    "probed": ["__prober/1"],
    "unavailable_ms": 38.2,
    "acked": 120,
    "acked_lost": 0,
    "duplicates": 0,
    "recovered": True,
    "controller_before": {"id": 2, "epoch": 1},
    "new_controller": {"id": 3, "epoch": 2},
    "moved": [
        {"topic": "demo", "partition": 1, "from": 2, "to": 3, "leader_epoch": 1},
        {"topic": "demo", "partition": 4, "from": 2, "to": 1, "leader_epoch": 1},
    ],
    "notes": [],
}

Answer = Callable[[Mapping[str, Any]], Any]


class Rejection(Exception):
    """Raised by a handler of the fake supervisor to send an error response."""

    def __init__(self, code: int, what: str, why: str = "", do: str = "", result: Any = None) -> None:
        super().__init__(what)
        self.error = {"code": code, "what": what, "why": why, "do": do}
        if result is not None:
            self.error["result"] = result


@dataclass
class Fake:
    """A fake supervisor. `answers[verb](request)` returns the result, or a tuple of streamed lines and the result."""

    name: str
    answers: dict[str, Answer] = field(default_factory=dict)
    requests: list[dict[str, Any]] = field(default_factory=list)

    def serve(self, listener: socket.socket) -> None:
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            with connection, connection.makefile("rwb") as file:
                request = json.loads(file.readline() or "{}")
                self.requests.append(request)
                for line in self._lines(request):
                    file.write(json.dumps(line).encode() + b"\n")

    def _lines(self, request: dict[str, Any]) -> Iterator[dict[str, Any]]:
        try:
            found = self.answers[request["verb"]](request)
        except Rejection as rejection:
            yield {"ok": False, "error": rejection.error}
            return
        except KeyError:
            yield {"ok": False, "error": {"code": 1, "what": f"the fake knows no {request.get('verb')}"}}
            return
        streamed, result = found if isinstance(found, tuple) else ([], found)
        yield from streamed
        yield {"ok": True, "result": result}


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A temporary BROKERDEMO_HOME, which hides the developer's own clusters from the test."""
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    for name in ("BROKERDEMO_CLUSTER", "NO_COLOR", "FORCE_COLOR"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path / "home"


@pytest.fixture
def start_fake(home: Path) -> Iterator[Callable[[str], Fake]]:
    """A function that starts a fake supervisor for a cluster name. Each holds the cluster's lock, like a real one."""
    running: list[tuple[socket.socket, int, Path, threading.Thread]] = []

    def start(name: str) -> Fake:
        place = state_dir.layout(name)
        place.prepare()
        lock = os.open(place.lock, os.O_RDWR | os.O_CREAT, 0o600)
        fcntl.flock(lock, fcntl.LOCK_EX)
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(str(place.socket_path))
        listener.listen()
        fake = Fake(name)
        fake.answers = {
            "status": lambda request: STATUS,
            "ping": lambda request: {"cluster": name, "pid": 1, "uptime_ms": 1.0},
            "kill": lambda request: {"faults": [FAULT]},
            "timeline": lambda request: FAULT,
        }
        thread = threading.Thread(target=fake.serve, args=(listener,), daemon=True)
        thread.start()
        running.append((listener, lock, place.socket_path, thread))
        return fake

    yield start
    for listener, lock, path, thread in running:
        listener.shutdown(socket.SHUT_RDWR)  # wakes accept
        listener.close()
        thread.join(5)
        os.close(lock)
        path.unlink()


@pytest.fixture
def fake(start_fake: Callable[[str], Fake]) -> Fake:
    """A fake supervisor for the cluster `default`."""
    return start_fake("default")


def environ_of(home: Path, **more: str) -> dict[str, str]:
    """Return the environment for a subprocess, with `home` as its BROKERDEMO_HOME."""
    kept = {
        k: v for k, v in os.environ.items() if not k.startswith("BROKERDEMO") and k not in ("NO_COLOR", "FORCE_COLOR")
    }
    return {**kept, "BROKERDEMO_HOME": str(home), **more}


@dataclass(frozen=True)
class Ran:
    """The exit code and output of a finished command."""

    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)

    @property
    def lines(self) -> list[str]:
        return self.out.splitlines()


Cli = Callable[..., Ran]


@pytest.fixture
def cli(home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Cli:
    """A function that runs a command in this process, which is much faster than starting an interpreter."""
    monkeypatch.setattr(screen, "_look", None)
    before = signal.getsignal(signal.SIGINT)

    def run(line: str | list[str], stdin: bytes = b"", **environ: str) -> Ran:
        with monkeypatch.context() as patch, tempfile.TemporaryFile() as file:
            file.write(stdin)
            file.seek(0)
            patch.setattr(produce, "STDIN", file.fileno())
            patch.setenv("BROKERDEMO_CLUSTER", "")
            for name, value in environ.items():
                patch.setenv(name, value)
            capsys.readouterr()
            try:
                code = main(line.split() if isinstance(line, str) else line)
            finally:
                signal.signal(signal.SIGINT, before)
        done = capsys.readouterr()
        return Ran(code, done.out, done.err)

    return run


def in_a_process(home: Path, command: list[str], **environ: str) -> Ran:
    """Run a command in a subprocess without a terminal, with `home` as its BROKERDEMO_HOME."""
    done = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=110,
        check=False,
        env=environ_of(home, **environ),
    )
    return Ran(done.returncode, done.stdout, done.stderr)


def stop_all_clusters() -> None:
    """Kill every cluster in the current BROKERDEMO_HOME."""
    for name in state_dir.running():
        with suppress(ClusterError):  # it is already stopping
            stop_cluster(name, force=True)
