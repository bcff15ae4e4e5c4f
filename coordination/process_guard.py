"""Terminates a child's process group if this process dies, on any POSIX system and whichever thread has started it."""

import os
import subprocess
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager

_SCRIPT = 'read -r group && { read -r line; kill -s TERM -- "-$group"; sleep 1; kill -s KILL -- "-$group"; }'
_armed: weakref.WeakSet[subprocess.Popen[bytes]] = weakref.WeakSet()


class ProcessGuard:
    """A process that terminates a process group if this process dies, even by SIGKILL.

    The guard runs in its own session and waits for its standard input to close. It then sends SIGTERM to the group, and
    SIGKILL a second later.
    """

    def __init__(self) -> None:
        self._shell: subprocess.Popen[bytes] | None = None

    @contextmanager
    def starting(self) -> Iterator[Callable[[], object]]:
        """Yield the `preexec_fn` for the command that the block starts as the leader of a new process group.

        With it, the child sends its pid to the guard before exec, so that the command never runs unguarded.
        """
        assert self._shell is None, "a guard has one process group at a time"
        self._shell = subprocess.Popen(
            ["/bin/sh", "-c", _SCRIPT],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
            bufsize=0,  # a buffered pipe has a lock, on which `_close_pipes` would hang if another thread held it
        )
        assert self._shell.stdin is not None
        pipe = self._shell.stdin.fileno()
        try:
            yield lambda: os.write(pipe, b"%d\n" % os.getpid())
        except OSError:
            self.release()
            raise
        _armed.add(self._shell)

    def release(self) -> None:
        """Stop guarding. Call this as soon as the group is empty, because the system may then reuse its id."""
        shell, self._shell = self._shell, None
        if shell is not None:
            with shell:  # closes the pipe and reaps the shell
                shell.kill()


def _close_pipes() -> None:
    """Keep a forked child, such as a worker of `multiprocessing`, from holding the guards of its parent open."""
    for shell in _armed:
        assert shell.stdin is not None
        shell.stdin.close()


os.register_at_fork(after_in_child=_close_pipes)
