"""Run a command on a pseudo-terminal."""

import fcntl
import os
import pty
import re
import select
import struct
import subprocess
import sys
import termios
import time

# Avoid pty.fork: pytest-xdist workers have threads, and Python 3.12 and later warn about forking such a process.
IN_ITS_TERMINAL = """
import fcntl, os, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
os.execv(sys.executable, [sys.executable, *sys.argv[1:]])
"""


class Terminal:
    """A command that runs on its own pseudo-terminal."""

    def __init__(self, words: list[str], environ: dict[str, str]) -> None:
        self.fd, other_end = pty.openpty()
        fcntl.ioctl(other_end, termios.TIOCSWINSZ, struct.pack("HHHH", 40, 100, 0, 0))
        self.process = subprocess.Popen(
            [sys.executable, "-c", IN_ITS_TERMINAL, "-m", "brokerdemo", *words],
            stdin=other_end,
            stdout=other_end,
            stderr=other_end,
            start_new_session=True,
            env=environ,
        )
        os.close(other_end)
        self.shown = ""

    def until(self, text: str, within_s: float = 60) -> str:
        """Read output until it contains `text`, wherever its lines are wrapped. Return all output so far."""
        deadline = time.monotonic() + within_s
        while not re.search(r"\s+".join(map(re.escape, text.split(" "))), self.shown):
            left = deadline - time.monotonic()
            assert left > 0, f"{text!r} did not come; shown:\n{self.shown}"
            if not select.select([self.fd], [], [], left)[0]:
                continue
            try:
                self.shown += os.read(self.fd, 65536).decode(errors="replace")
            except OSError:
                assert text in self.shown, f"ended without {text!r}; shown:\n{self.shown}"
        return self.shown

    def type(self, keys: bytes) -> None:
        os.write(self.fd, keys)

    def exit_code(self) -> int:
        """Read the remaining output, wait for the process, and return its exit code."""
        while True:
            try:
                if not (piece := os.read(self.fd, 65536)):
                    break
                self.shown += piece.decode(errors="replace")
            except OSError:
                break
        os.close(self.fd)
        return self.process.wait(60)
