"""The entry point for `python -m coordination` and the console script, and the process setup that both packages use."""

import os
import sys
from contextlib import suppress
from importlib import import_module
lazy import resource

lazy from coordination import closed_pipes
lazy from coordination.cli import main as cli

EXIT_ENVIRONMENT = 7
WINDOWS = """\
error: Windows cannot run this itself, but its Linux can: type `wsl --install` in PowerShell (WSL 2), open Ubuntu from \
the start menu, and install and run brokerdemo there."""

FILES_MAX = 1 << 20
"""The soft limit on open files to request. Higher limits slow down programs that close every descriptor at startup."""
OPEN_MAX = 10_240
"""The fallback limit. macOS may report no hard limit and still reject a high soft limit, but always accepts
this one.
"""


def prepare() -> None:
    """Make the standard streams safe to write to, and raise the limit on open files. On Windows, exit with an error.

    Call this first, before any other import. The default soft limit is 1024 open files on most Linux systems and 256 on
    macOS, which a cluster of five brokers exceeds. A process may raise its soft limit up to the much higher hard limit,
    and its children inherit the new value.
    """
    if not hasattr(os, "fork"):
        print(WINDOWS, file=sys.stderr)
        raise SystemExit(EXIT_ENVIRONMENT)
    _open_standard_streams()
    closed_pipes.tolerate()
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (FILES_MAX, OPEN_MAX):
        if hard != resource.RLIM_INFINITY:
            wanted = min(wanted, hard)
        if soft == resource.RLIM_INFINITY or soft >= wanted:
            return
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return


def _open_standard_streams() -> None:
    """Open /dev/null for a closed stdin, stdout or stderr, so that the next file opened does not take its
    descriptor.
    """
    while (fd := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(fd, True)
        stream = open(fd, "w" if fd else "r", closefd=False)  # noqa: SIM115
        setattr(sys, ("stdin", "stdout", "stderr")[fd], stream)
    os.close(fd)


def main(argv: list[str] | None = None) -> int:
    """Run the command line and return the exit code. A forked child may call this."""
    prepare()
    return cli(argv)


def preload() -> None:
    """Import the server's modules in advance, so that servers forked from this process start within milliseconds."""
    for module in ("coordination.cli", "coordination.server.main", "webencodings"):
        import_module(module)


if __name__ == "__main__":
    sys.exit(main())
