"""Runs a stock Kafka client in a subprocess. The test uses `ClientProcess`; the subprocess watches `stop`."""

import subprocess
import sys
import threading
from pathlib import Path

PATIENCE_S = 60

stop = threading.Event()
"""Set in the subprocess when its standard input is closed."""


def stop_at_end_of_input() -> None:
    def wait() -> None:
        sys.stdin.read()
        stop.set()

    threading.Thread(target=wait, daemon=True).start()


class ClientProcess:
    """Runs a module of this folder in a subprocess, and passes each line of its output to `take`."""

    def __init__(self, module: str, *arguments: str) -> None:
        command = [sys.executable, "-m", f"tests.kafka_clients.{module}", *arguments]
        root = Path(__file__).parents[2]
        self.process = subprocess.Popen(command, cwd=root, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.take(line)

    def take(self, line: bytes) -> None:
        raise AssertionError(f"the client printed {line!r}")

    def finish(self) -> None:
        """Close the subprocess's standard input, wait for it to exit, and read its remaining output."""
        assert self.process.stdin is not None
        self.process.stdin.close()
        assert self.process.wait(PATIENCE_S) == 0, f"{self.process.args} failed"
        self._reader.join()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        self._reader.join()
        for pipe in (self.process.stdin, self.process.stdout):
            assert pipe is not None
            pipe.close()
