"""`python -m coordination`, and the console script; and what every process of ours needs from the system."""

import os
import sys
from contextlib import suppress

EXIT_ENVIRONMENT = 7
WINDOWS = """\
error: Windows cannot run this itself, but its Linux can: type `wsl --install` in PowerShell (WSL 2), open Ubuntu from \
the start menu, and install and run brokerdemo there."""

FILES_MAX = 1 << 20
"""More than a server needs. Programs that close every possible descriptor when they start take long beyond this."""
OPEN_MAX = 10_240
"""macOS may name no hard limit, and still reject a high soft limit. This one it accepts in every release."""


def prepare() -> None:
    """Prepare a process of ours: open missing standard streams, and raise its limit of open files. Exits on Windows.

    This is its first call, before any other import. A shell gives 1024 open files on most of Linux and 256 on macOS,
    which a cluster of five brokers exceeds. The hard limit is far higher, and a process may raise its own soft limit up
    to there. Its children inherit that.
    """
    if not hasattr(os, "fork"):
        print(WINDOWS, file=sys.stderr)
        raise SystemExit(EXIT_ENVIRONMENT)
    import resource

    _open_standard_streams()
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
    """Put /dev/null in place of a closed stdin, stdout or stderr. The next file or pipe would otherwise become it."""
    while (fd := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(fd, True)
        stream = open(fd, "w" if fd else "r", closefd=False)  # noqa: SIM115
        setattr(sys, ("stdin", "stdout", "stderr")[fd], stream)
    os.close(fd)


def main(argv: list[str] | None = None) -> int:
    """Run the command line and return the exit code. A forked child may call this."""
    prepare()
    from coordination.cli import main as cli

    return cli(argv)


def preload() -> None:
    """Import what `serve` needs. A process that forks servers calls this first, so that they start within ms."""
    from coordination.cli import preload

    preload()


if __name__ == "__main__":
    sys.exit(main())
