"""Runs a temporary PostgreSQL server on the loopback interface, for the example in `examples/explore/postgres`."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from glob import glob
from pathlib import Path

from coordination.testing.apache import free_ports

EXAMPLE = Path(__file__).parent.parent / "examples/explore/postgres"
MISSING = "PostgreSQL is not installed: get the package postgresql from Debian or conda-forge"


def programs() -> Path | None:
    """Return the directory of PostgreSQL's programs, or None if it is not installed. Debian keeps it out of $PATH."""
    initdb = shutil.which("initdb") or max(glob("/usr/lib/postgresql/*/bin/initdb"), default=None)
    return Path(initdb).resolve().parent if initdb else None


@contextmanager
def server(binaries: Path) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the address of a new server, and the environment variables that its clients need."""
    user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
    (port,) = free_ports(1)
    with tempfile.TemporaryDirectory() as directory:
        if user:
            shutil.chown(directory, user)

        def run(program: str, *arguments: str) -> None:
            command = [binaries / program, "-D", "data", *arguments]
            subprocess.run(command, user=user, cwd=directory, stdout=subprocess.DEVNULL, check=True)

        run("initdb", "--auth=trust", "--username=postgres", "--no-sync")
        settings = f"-c port={port} -c listen_addresses=127.0.0.1 -c unix_socket_directories="
        run("pg_ctl", "-l", "log", "-o", settings, "start")
        try:
            path = os.pathsep.join([*os.get_exec_path(), str(binaries)])
            yield f"127.0.0.1:{port}", {"PGUSER": "postgres", "PGDATABASE": "postgres", "PATH": path}
        finally:
            run("pg_ctl", "-m", "immediate", "stop")


def example_options(address: str) -> list[str]:
    """Return the options with which docs/services.md explores the example."""
    commands = ["--setup", str(EXAMPLE / "setup.sh"), "--check", str(EXAMPLE / "check.sh")]
    return ["--topic", "orders:2", "--feed", "12", "--destination", address, *commands]
