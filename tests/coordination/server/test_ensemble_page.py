"""Runs the commands for an ensemble in docs/operations.md in order, as a reader would type them."""

import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

PAGE = Path(__file__).parents[3] / "docs" / "operations.md"
PORTS = ("218", "288", "388")
"""The prefixes of the ports in docs/operations.md. The last digit of each port is the member's id."""


def free_prefixes() -> dict[str, str]:
    """Map each port prefix of the page to one whose ports are free on this machine."""
    for first in range(1100, 3200, 3):
        prefixes = {prefix: str(first + i) for i, prefix in enumerate(PORTS)}
        with ExitStack() as stack:
            try:
                for port in (int(f"{prefix}{member}") for prefix in prefixes.values() for member in range(1, 5)):
                    stack.enter_context(socket.create_server(("127.0.0.1", port)))
            except OSError:
                continue
            return prefixes
    raise AssertionError("no free ports")


def blocks(page: str) -> Iterator[str]:
    """Yield the page's indented code blocks, without their indentation."""
    for found in re.finditer(r"(?:^    .*\n)+", page, re.MULTILINE):
        yield re.sub(r"^    ", "", found[0], flags=re.MULTILINE)


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    found = Shell(tmp_path)
    yield found
    for group in found.groups:
        os.killpg(group, signal.SIGKILL)


class Shell:
    """Runs shell commands like a terminal. Background jobs keep running until the test ends."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.groups: list[int] = []
        self.runs = 0

    def run(self, commands: str, typed: str = "") -> str:
        self.runs += 1
        with (self.directory / f"output-{self.runs}").open("w+") as file:
            path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
            process = subprocess.Popen(
                ["bash", "-c", commands],
                cwd=self.directory,
                env={**os.environ, "PATH": path},
                stdin=subprocess.PIPE,
                stdout=file,
                stderr=file,
                start_new_session=True,
                text=True,
            )
            process.communicate(typed, timeout=60)
            if "&\n" in commands:
                self.groups.append(process.pid)
            file.seek(0)
            return file.read()


@pytest.mark.long
def test_the_page_builds_and_changes_an_ensemble(shell: Shell) -> None:
    prefixes = free_prefixes()
    page = re.sub(r"\b(218|288|388)(?=[1-4$])", lambda found: prefixes[found[0]], PAGE.read_text())
    start, ask, observer, change = (
        next(block for block in blocks(page) if block.startswith(begin))
        for begin in ("for n in", "coordination 4lw", "mkdir -p zk4", "coordination cli")
    )
    shell.run(start)
    while "Mode: " not in shell.run(ask):
        pass
    shell.run(observer)
    ask_observer = ask.replace("1    #", "4    #")
    while "Mode: " not in shell.run(ask_observer):
        pass
    command, _, typed = change.partition("\n")
    said = shell.run(command, typed)
    members = re.findall(r"^server\.(\d)=.*:(participant|observer)", said.rpartition("server.1=")[2], re.MULTILINE)
    assert members == [("2", "participant"), ("4", "observer")], said
    while "Mode: observer" not in shell.run(ask_observer):
        pass
