"""Our coordination server as a process: `with serve() as server: server.connect`.

(1) `serve` and `restart` return when the server is ready, which it reports through a pipe.
(2) After `kill` nothing of the server remains but its data directory.
(3) `apache.ensemble(3, program=member_command)` starts an ensemble of these servers.
"""

import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from coordination.testing.process import Process

# Low, so that tests can let sessions expire in a fraction of a second.
SESSION_TIMEOUT_MIN_MS = 100
SESSION_TIMEOUT_MAX_MS = 60_000


def member_command(config: Path) -> list[str]:
    """The command that starts this project's server with a zoo.cfg."""
    return [sys.executable, "-P", "-m", "coordination", "serve", "--config", str(config)]


class Server(Process):
    """A server process. `connect` is its connect string."""

    def __init__(self, data_dir: Path | None, output: Path, options: Sequence[str]) -> None:
        where = ["--in-memory"] if data_dir is None else ["--data", str(data_dir)]
        limits = ["--min-session-timeout", str(SESSION_TIMEOUT_MIN_MS)]
        limits += ["--max-session-timeout", str(SESSION_TIMEOUT_MAX_MS)]
        command = [
            sys.executable,
            "-P",
            "-m",
            "coordination",
            "serve",
            "--host",
            "127.0.0.1",
            *where,
            *limits,
            *options,
        ]
        super().__init__(command, output)
        self.data_dir = data_dir
        self.port = 0

    @property
    def connect(self) -> str:
        return f"127.0.0.1:{self.port}"

    def serve(self) -> None:
        """Start the server, or start it again on the same port, and wait until it is ready."""
        _, port = self.start_until_ready("--port", str(self.port), "--ready-fd").split()
        self.port = int(port)

    def restart(self) -> None:
        """Kill the server if it runs, and start it on the same port and data."""
        self.kill()
        self.serve()


@contextmanager
def serve(data_dir: Path | None = None, *, options: Sequence[str] = (), port: int = 0) -> Iterator[Server]:
    """Start a server on loopback, and stop it at the end of the block.

    Without `data_dir` it keeps its data in memory. With port 0 the system chooses the port.
    """
    with tempfile.TemporaryDirectory(prefix="coordination-") as scratch:
        server = Server(data_dir, Path(scratch, "output"), options)
        server.port = port
        try:
            server.serve()
            yield server
        finally:
            server.stop()
