"""The foreground mode of `up`: shows events, and handles keys and signals.

`d` detaches and leaves the cluster running. The first Ctrl-C, SIGTERM or SIGHUP stops the cluster gracefully, and a
second one kills it. A single `select` waits for the control socket, the keyboard and signals. The keyboard is read only
if this process is in the foreground of a terminal, whose settings are restored on exit.
"""

import fcntl
import os
import select
import signal
import stat
import sys
import termios
import tty
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from types import FrameType
from typing import Any

from brokerdemo.cli import screen
from brokerdemo.cli.screen import ReaderGone
from brokerdemo.cli.up_events import EventPrinter
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import Answers, ControlClient, decode
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.suggestions import suggest


def watch(name: str, announce: Callable[[], None], *, as_json: bool) -> int:
    """Show events until the cluster stops or the user detaches, and return the exit code.

    `announce` prints the "cluster is up" message. It is called only once the keys that it mentions are being handled.
    """
    client = ControlClient.find(name)
    with ExitStack() as stack:
        wake = stack.enter_context(_signals())
        keys = stack.enter_context(_keyboard())
        answers = stack.enter_context(
            client.request(verbs.events(follow=True, since=client.call(verbs.events())["last_seq"]))
        )
        announce()
        pipes = _output_pipe()
        lines, printer, stopping = _Lines(answers), EventPrinter(client), False
        while True:
            ready, _, _ = select.select([wake, answers.fileno(), *keys, *pipes], [], [])
            if wake in ready:
                os.read(wake, 64)
                return _stop(name, client, wake, as_json)
            if pipes and pipes[0] in ready:
                raise ReaderGone  # an idle cluster prints nothing, so no failed write would reveal this
            if keys and keys[0] in ready:
                try:
                    typed = os.read(keys[0], 16).lower()
                except OSError:
                    typed = b""
                if not typed:
                    raise ReaderGone  # the terminal was closed
                if typed.startswith(b"d"):
                    screen.say(f'Detached; cluster "{name}" stays up.   stop it: {suggest("down", "--cluster", name)}')
                    return Code.OK
            if answers.fileno() not in ready:
                continue
            for answer in lines.arrived():
                if event := answer.get("event"):
                    stopping = stopping or event["event"] == "cluster_stopping"
                    if as_json:
                        screen.emit({"event": event})
                    else:
                        printer.show(event)
            if lines.ended:
                how = "was stopped" if stopping else "has ended: its supervisor is gone"
                screen.say(f'Cluster "{name}" {how}.')
                return Code.OK if stopping else Code.UNHEALTHY


class _Lines:
    """Reads JSON lines from the control socket without blocking on a partial line."""

    def __init__(self, answers: Answers) -> None:
        self._fd = answers.fileno()
        self._buffer = b""
        self.ended = False

    def arrived(self) -> list[dict[str, Any]]:
        """Read from the socket, which must be readable, and return the complete responses. Set `ended` at EOF."""
        try:
            chunk = os.read(self._fd, 1 << 16)
        except ConnectionError:
            chunk = b""
        self.ended = not chunk
        *whole, self._buffer = (self._buffer + chunk).split(b"\n")
        return [decode(line) for line in whole]


def _stop(name: str, client: ControlClient, wake: int, as_json: bool) -> int:
    """Stop the cluster gracefully and print the progress. A second signal kills it."""
    screen.say()
    screen.say("Stopping the brokers gracefully. Press Ctrl-C again to kill them.")
    try:
        with client.request(verbs.down(force=False)) as answers:
            lines = _Lines(answers)
            while not lines.ended:
                ready, _, _ = select.select([wake, answers.fileno()], [], [])
                if wake in ready:
                    os.read(wake, 64)
                    screen.say("Killing.")
                    client.call(verbs.down(force=True))
                    return Code.INTERRUPTED
                for answer in lines.arrived():
                    if not as_json:
                        screen.say_step(answer)
                    if answer.get("ok") is False:
                        raise ClusterError.from_json(answer["error"])
        state_dir.wait_released(state_dir.layout(name))
    except ClusterError as error:
        # NOT_FOUND means that another `down` has already stopped the cluster.
        if error.code != Code.NOT_FOUND:
            raise
    return Code.INTERRUPTED


def _output_pipe() -> list[int]:
    """Return `[fd]` if stdout is the writing end of a pipe, which `select` reports as readable once it is broken."""
    try:
        fd = sys.stdout.fileno()
        is_pipe = stat.S_ISFIFO(os.fstat(fd).st_mode)
        return [fd] if is_pipe and fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_ACCMODE == os.O_WRONLY else []
    except OSError, ValueError:
        return []


@contextmanager
def _signals() -> Iterator[int]:
    """Yield a file descriptor that becomes readable on SIGINT, SIGTERM and SIGHUP."""
    read_fd, write_fd = os.pipe()
    os.set_blocking(write_fd, False)

    def ignore(signum: int, frame: FrameType | None) -> None:
        """Do nothing. The wakeup fd delivers the signal, even if it arrives just before `select`."""

    wanted = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup
        wanted.append(signal.SIGHUP)
    before = {number: signal.signal(number, ignore) for number in wanted}
    wake_before = signal.set_wakeup_fd(write_fd, warn_on_full_buffer=False)
    try:
        yield read_fd
    finally:
        signal.set_wakeup_fd(wake_before)
        for number, handler in before.items():
            signal.signal(number, handler)
        os.close(read_fd)
        os.close(write_fd)


@contextmanager
def _keyboard() -> Iterator[list[int]]:
    """Put stdin in cbreak mode and yield `[fd]`, or yield `[]` unless this is a terminal's foreground process."""
    try:
        fd = sys.stdin.fileno()
        in_front = os.isatty(fd) and os.tcgetpgrp(fd) == os.getpgrp()
    except OSError, ValueError:
        in_front = False
    if not in_front:
        yield []
        return
    before = termios.tcgetattr(fd)
    tty.setcbreak(fd)
    try:
        yield [fd]
    finally:
        with suppress(termios.error):  # the terminal was closed
            termios.tcsetattr(fd, termios.TCSADRAIN, before)
