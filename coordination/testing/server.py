"""Runs this project's coordination server as a child process: `with serve() as server: server.connect`.

The server reports readiness through a pipe, so `serve` and `restart` return only once it accepts clients. For an
ensemble of these servers, use `apache.ensemble(3, program=member_command)`.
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


def _serve_command() -> list[str]:
    return [sys.executable, "-P", "-m", "coordination", "serve"]


def member_command(config: Path) -> list[str]:
    """Return the command line that runs this project's server with the zoo.cfg file `config`."""
    return [*_serve_command(), "--config", str(config)]


class Server(Process):
    """A coordination server running as a child process. Create it with `serve`.

    Only the data directory survives `kill`.

    Attributes:
        port: The client port.
        data_dir: The data directory, or None if the server keeps its data in memory.
    """

    def __init__(self, data_dir: Path | None, output: Path, options: Sequence[str]) -> None:
        where = ["--in-memory"] if data_dir is None else ["--data", str(data_dir)]
        limits = ["--min-session-timeout", str(SESSION_TIMEOUT_MIN_MS)]
        limits += ["--max-session-timeout", str(SESSION_TIMEOUT_MAX_MS)]
        super().__init__([*_serve_command(), "--host", "127.0.0.1", *where, *limits, *options], output)
        self.data_dir = data_dir
        self.port = 0

    @property
    def connect(self) -> str:
        """The server's connect string, `127.0.0.1:PORT`."""
        return f"127.0.0.1:{self.port}"

    def serve(self) -> None:
        """Start the server and wait until it is ready. After the first start, the same port is reused.

        Raises:
            ServerDied: The server exited, or was not ready in time.
        """
        _, port = self.start_until_ready("--port", str(self.port), "--ready-fd").split()
        self.port = int(port)

    def restart(self) -> None:
        """Kill the server if it is running, start it with the same port and data directory, and wait until it
        is ready.
        """
        self.kill()
        self.serve()


@contextmanager
def serve(data_dir: Path | None = None, *, options: Sequence[str] = (), port: int = 0) -> Iterator[Server]:
    """Start a server on the loopback interface, and stop it when the `with` block exits.

    The server grants session timeouts from 100 ms to 60 s, so that tests can expire sessions quickly.

    Args:
        data_dir: The data directory. By default the data is kept in memory.
        options: Additional command-line arguments for `coordination serve`.
        port: The client port. By default the system chooses a free one.

    Yields:
        The running `Server`.

    Raises:
        ServerDied: The server exited, or was not ready in time.
    """
    with tempfile.TemporaryDirectory(prefix="coordination-") as scratch:
        server = Server(data_dir, Path(scratch, "output"), options)
        server.port = port
        try:
            server.serve()
            yield server
        finally:
            server.stop()
