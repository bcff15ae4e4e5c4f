"""Tests for the shell on a pseudo-terminal: prompt, completion, history and progress output."""

import io
import os
import pty
import re
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from coordination.tools.shell import verb
from coordination.tools.shell.shell import OWN_VERBS, VERBS, Settings, Shell
from coordination.tools.shell.terminal import complete
from coordination.tools.shell.verb import Output
from coordination.tools.shell.zkcli_client import Client
from tests.coordination.forked_server import ForkedServer

WAIT_S = 20.0
TREE = {"/": ["app", "apple", "zookeeper"], "/app": ["config", "lock"], "/app/config": []}


def children(path: str) -> list[str]:
    return TREE.get(path, [])


COMPLETIONS = [
    ("get", "get", ["get", "getAcl", "getAllChildrenNumber", "getEphemerals"]),
    ("w", "w", ["watch", "whoami"]),
    ("ls /a", "/a", ["/app", "/apple"]),
    ("ls -R /app/", "/app/", ["/app/config", "/app/lock"]),
    ("ls /app/c", "/app/c", ["/app/config"]),
    ("ls ", "", ["/app", "/apple", "/zookeeper"]),
    ("ls /nowhere/x", "/nowhere/x", []),
    ("create -", "-", ["-c", "-e", "-s", "-t"]),
    ("help redo", "redo", ["redo"]),
    ("history /a", "/a", []),
    ("set /app val", "val", []),
]


@pytest.mark.parametrize(("line", "text", "found"), COMPLETIONS)
def test_completion(line: str, text: str, found: list[str]) -> None:
    assert complete(line, text, children) == found


def test_an_empty_line_completes_to_every_verb() -> None:
    assert complete("", "", children) == sorted([*VERBS, *OWN_VERBS])


class Terminal:
    """A program on a pseudo terminal."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self.seen = ""

    def expect(self, pattern: str, wait_s: float = WAIT_S) -> str:
        """Read output until the pattern matches, and return it up to and including the match."""
        while (match := re.search(pattern, self.seen)) is None:
            ready, _, _ = select.select([self.fd], [], [], wait_s)
            assert ready, f"{pattern!r} did not come, but {self.seen!r}"
            self.seen += os.read(self.fd, 4096).decode(errors="replace")
        found, self.seen = self.seen[: match.end()], self.seen[match.end() :]
        return found

    def type(self, text: str) -> None:
        os.write(self.fd, text.encode())

    def interrupt(self, process: subprocess.Popen[bytes]) -> None:
        """Send SIGINT until the shell responds with `^C`.

        CPython's readline misses a signal that arrives between its last check and its `select`, so one may not suffice.
        """
        while True:
            process.send_signal(signal.SIGINT)
            with suppress(AssertionError):
                self.expect(r"\^C", 1.0)
                return


@contextmanager
def shell(where: str, home: Path) -> Iterator[tuple[Terminal, subprocess.Popen[bytes]]]:
    controller, terminal = pty.openpty()
    environment = os.environ | {"XDG_STATE_HOME": str(home), "TERM": "dumb", "INPUTRC": "/dev/null"}
    command = [sys.executable, "-m", "coordination", "cli", "-c", where]
    process = subprocess.Popen(
        command, stdin=terminal, stdout=terminal, stderr=terminal, env=environment, start_new_session=True
    )
    os.close(terminal)
    try:
        yield Terminal(controller), process
    finally:
        process.kill()
        process.wait()
        os.close(controller)


def test_at_a_terminal(zk: ForkedServer, client: Client, top: str, tmp_path: Path) -> None:
    client.create(f"{top}/only-one", b"")
    with shell(zk.connect, tmp_path) as (terminal, process):
        terminal.expect(r"\(CONNECTED\) 0\] ")
        terminal.type(f"ls {top}/on\t\n")
        assert "only-one" in terminal.expect(r"\[\]")
        terminal.expect(r"\(CONNECTED\) 1\] ")
        terminal.type(f"addWatch {top}\n")
        terminal.expect(r" 2\] ")
        # A watch event is shown immediately, and the prompt and the partly typed line are redrawn after it.
        terminal.type("get /")
        terminal.expect("get /")  # libedit echoes a character before it updates its buffer, so only "get " is certain
        client.set(top, b"new")
        terminal.expect(rf"WATCHER::\s+WatchedEvent .*NodeDataChanged path:{top} zxid: \d+\s+\[zk: .* 2\] get ")
        terminal.type(f"{top[1:]}\n")
        terminal.expect("new")
        terminal.expect(r" 3\] ")
        terminal.type("addauth digest alice:secret\n")
        terminal.expect(r" 4\] ")
        terminal.interrupt(process)
        terminal.type("quit\n")
        assert process.wait(WAIT_S) == 0
    kept = (tmp_path / "brokerdemo" / "coordination_cli_history").read_text()
    assert f"addWatch {top}" in kept.replace(r"\040", " ")  # libedit escapes spaces
    assert "secret" not in kept
    assert (tmp_path / "brokerdemo" / "coordination_cli_history").stat().st_mode & 0o077 == 0


def test_control_characters_in_a_value_are_escaped(zk: ForkedServer, client: Client, top: str, tmp_path: Path) -> None:
    client.set(top, b"\x1b[2Jgone")
    with shell(zk.connect, tmp_path) as (terminal, _):
        terminal.expect(r" 0\] ")
        terminal.type(f"get {top}\n")
        assert "\x1b" not in terminal.expect(r"\\x1b\[2Jgone")
        terminal.type("\x04")


def test_ctrl_c_stops_a_watch_but_not_the_shell(zk: ForkedServer, client: Client, top: str) -> None:
    command = [sys.executable, "-m", "coordination", "cli", "-c", zk.connect, "--json", "watch", "-R", top]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert "Ctrl-C" in process.stderr.readline()
        client.create(f"{top}/a", b"")
        assert '"NodeCreated"' in process.stdout.readline()
        process.send_signal(signal.SIGINT)
        assert process.wait(WAIT_S) == 130


@pytest.mark.parametrize("line", range(40))
def test_ctrl_c_at_any_line_of_a_watch_raises_no_other_error(line: int) -> None:
    watching = Shell("localhost", Settings(Client), Output(False))
    watching.client, watching.print_watches = SimpleNamespace(state=SimpleNamespace(is_alive=True)), False
    lines_left, earlier = iter(range(line)), sys.gettrace()

    def interrupt(frame, event, argument):
        if event == "line" and next(lines_left, None) is None:
            raise KeyboardInterrupt
        watching._event(SimpleNamespace(type=1))  # so that no wait lasts
        return interrupt

    def watch():
        sys.settrace(interrupt)
        try:
            watching._stay(0)
        finally:
            sys.settrace(earlier)

    with pytest.raises(KeyboardInterrupt):
        watch()


def test_watch_stops_after_the_given_number_of_events(zk: ForkedServer, client: Client, top: str) -> None:
    command = [sys.executable, "-m", "coordination", "cli", "-c", zk.connect, "watch", "-n", "2", top]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        process.stderr.readline()
        client.set(top, b"1")
        client.create(f"{top}/a", b"")
        out, _ = process.communicate(timeout=WAIT_S)
        assert process.returncode == 0
        assert re.findall(r"type:(\w+)", out) == ["NodeDataChanged", "NodeChildrenChanged"]


@pytest.mark.timeout(WAIT_S)
def test_watch_counts_an_event_that_arrives_before_it_waits() -> None:
    watching = Shell("localhost", Settings(Client), Output(False))
    watching.print_watches = False
    watching.client = SimpleNamespace(
        state=SimpleNamespace(is_alive=True), add_watch=lambda path, recursive: watching._event(SimpleNamespace(type=1))
    )
    assert watching.run_line("watch -n 1 /app") == 0


class TerminalText(io.StringIO):
    def isatty(self) -> bool:
        return True


class Clock:
    """A fake `time` module whose clock advances only when the test moves it."""

    def __init__(self) -> None:
        self.now_s = 100.0

    def monotonic(self) -> float:
        return self.now_s


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(verb, "time", clock)
    return clock


def work(out: Output, clock: Clock, steps: int) -> None:
    for done in range(1, steps + 1):
        out.progress(done * 1000, 10_000, "deleted")
        clock.now_s += 0.15


def test_long_operations_show_progress(monkeypatch: pytest.MonkeyPatch, clock: Clock) -> None:
    stderr = TerminalText()
    monkeypatch.setattr(sys, "stderr", stderr)
    out = Output()
    work(out, clock, 5)
    # The operation starts at 0 ms. Nothing is shown at 150 ms, and then an update appears every 200 ms.
    assert stderr.getvalue() == "\r\x1b[Kdeleted 3,000 of 10,000\r\x1b[Kdeleted 5,000 of 10,000"
    out.note("Failed")
    assert stderr.getvalue().endswith("of 10,000\r\x1b[KFailed\n")
    out.finish()
    assert stderr.getvalue().endswith("Failed\n")


def test_progress_is_hidden_without_a_terminal(capsys: pytest.CaptureFixture[str], clock: Clock) -> None:
    out = Output()
    work(out, clock, 5)
    out.finish()
    assert capsys.readouterr() == ("", "")


def test_short_operations_show_no_progress(monkeypatch: pytest.MonkeyPatch, clock: Clock) -> None:
    stderr = TerminalText()
    monkeypatch.setattr(sys, "stderr", stderr)
    out = Output()
    for _ in range(2):
        work(out, clock, 2)
        out.finish()
    assert stderr.getvalue() == ""
