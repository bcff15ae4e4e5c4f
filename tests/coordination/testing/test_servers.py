"""Tests for the test servers: missing prerequisites, failed downloads, and cleanup when the parent process dies."""

import os
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from coordination.testing import apache, server
from coordination.testing.process import Process, ServerDied


@pytest.fixture
def elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Simulate a machine with an empty cache, whose PATH has only the programs that the test creates."""
    programs = tmp_path / "bin"
    programs.mkdir()
    monkeypatch.setenv("PATH", str(programs))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    apache.why_unavailable.cache_clear()
    yield programs
    apache.why_unavailable.cache_clear()


def program(directory: Path, name: str, script: str) -> None:
    path = directory / name
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


def test_missing_java_is_reported(elsewhere: Path) -> None:
    assert "needs a Java runtime" in (apache.why_unavailable() or "")


def test_missing_maven_is_reported(elsewhere: Path) -> None:
    program(elsewhere, "java", "exit 0")
    assert "needs Maven" in (apache.why_unavailable() or "")


@pytest.mark.processes
def test_a_fetch_that_fails_gives_its_reason_and_leaves_nothing(elsewhere: Path) -> None:
    program(elsewhere, "java", "exit 0")
    program(elsewhere, "mvn", "echo '[INFO] trying'; echo '[ERROR] no route to host'; exit 1")
    reason = apache.why_unavailable() or ""
    assert "no route to host" in reason
    assert "trying" not in reason
    assert [path.name for path in apache.cache_dir().iterdir()] == ["lock"]


@pytest.mark.processes
def test_a_fetch_is_done_once(elsewhere: Path, tmp_path: Path) -> None:
    program(elsewhere, "java", "exit 0")
    counted = tmp_path / "how often"
    # The fake mvn creates the -DoutputDirectory directory, like the real one.
    program(
        elsewhere,
        "mvn",
        f'echo x >> "{counted}"; for a; do case $a in -DoutputDirectory=*) /bin/mkdir "${{a#*=}}";; esac; done',
    )
    assert apache.why_unavailable() is None
    apache.why_unavailable.cache_clear()
    assert apache.why_unavailable() is None
    assert counted.read_text() == "x\n"


def test_no_outgoing_connection_can_take_the_port_of_a_server_that_restarts() -> None:
    first_ephemeral_port = 32_768  # on Linux; it is higher on macOS
    ports = apache.free_ports(20)
    assert len(set(ports)) == 20
    assert max(ports) < first_ephemeral_port


@pytest.mark.processes
def test_a_failed_start_includes_the_servers_output() -> None:
    with pytest.raises(ServerDied, match="no-such-option"), server.serve(options=["--no-such-option"]):
        pass


@pytest.mark.processes
def test_stop_works_on_a_paused_process(tmp_path: Path) -> None:
    child = Process([sys.executable, "-c", "import signal; signal.pause()"], tmp_path / "output")
    child.start()
    child.pause()
    assert child.stop() == -signal.SIGTERM
    assert child.stop() == -signal.SIGTERM
    assert not child.is_running


ORPHANAGE = """
import os, signal, sys, threading
from coordination.testing import server

serving, started = server.serve(), []
thread = threading.Thread(target=lambda: started.append(serving.__enter__()))
thread.start()
thread.join()
os.kill(started[0].pid, signal.SIGSTOP)
print(started[0].pid, flush=True)
if os.fork() == 0:  # like a worker of multiprocessing, this child outlives its parent
    sys.stdin.read()
    os._exit(0)
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.processes
@pytest.mark.skipif(not hasattr(os, "pidfd_open"), reason="the test watches a process that is not its child")
def test_a_server_does_not_outlive_a_parent_that_was_killed() -> None:
    """The server is paused, and was started by a thread that has ended, without Linux's parent-death signal."""
    environ = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2] / "macos")}
    command = [sys.executable, "-W", "ignore", "-c", ORPHANAGE]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environ) as parent:
        descriptor = os.pidfd_open(int(parent.stdout.readline()))
        try:
            assert parent.wait() == -signal.SIGKILL
            assert select.select([descriptor], [], [], 10)[0], "it becomes readable when the process exits"
        finally:
            with suppress(ProcessLookupError):
                signal.pidfd_send_signal(descriptor, signal.SIGKILL)
            os.close(descriptor)
