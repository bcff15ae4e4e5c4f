"""The foreground mode of `up`: shows events, and handles keys and signals.

`d` detaches and leaves the cluster running. The first Ctrl-C, SIGTERM or SIGHUP stops the cluster gracefully, and a
second one kills it. A single `select` waits for the control socket, the keyboard and signals. The keyboard is read only
if this process is in the foreground of a terminal, whose settings are restored on exit.
"""

import os
import select
import signal
import sys
import termios
import tty
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from types import FrameType
from typing import TYPE_CHECKING, Any

from brokerdemo.cli import kill, screen
from brokerdemo.cli.events import clock_of
from brokerdemo.cli.screen import ReaderGone
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import Answers, ControlClient, decode
from brokerdemo.errors import ClusterError, Code
from brokerdemo.observe import event_line

if TYPE_CHECKING:
    from brokerdemo.observe.event_types import Event


# These events are too frequent to show: some occur once per partition. `brokerdemo events` lists them.
_UNINTERESTING = {
    "leader_started", "follower_started", "isr_changed", "process_started", "config_written", "assignment_planned",
}  # fmt: skip


def watch(name: str, announce: Callable[[], None], *, as_json: bool) -> int:
    """Show events until the cluster stops or the user detaches, and return the exit code.

    `announce` prints the "cluster is up" message. It is called only once the keys that it mentions are being handled.
    """
    client = ControlClient.find(name)
    with ExitStack() as stack:
        wake = stack.enter_context(_signals())
        keys = stack.enter_context(_keyboard())
        answers = stack.enter_context(client.request("events", follow=True, since=client.call("events")["last_seq"]))
        announce()
        lines, stopping = _Lines(answers), False
        while True:
            ready, _, _ = select.select([wake, answers.fileno(), *keys], [], [])
            if wake in ready:
                os.read(wake, 64)
                return _stop(name, client, wake, as_json)
            if keys and keys[0] in ready:
                try:
                    typed = os.read(keys[0], 16).lower()
                except OSError:
                    typed = b""
                if not typed:
                    raise ReaderGone  # the terminal was closed
                if typed.startswith(b"d"):
                    screen.say(f'Detached; cluster "{name}" stays up.   stop it: brokerdemo down --cluster {name}')
                    return Code.OK
            if answers.fileno() not in ready:
                continue
            for answer in lines.arrived():
                if event := answer.get("event"):
                    stopping = stopping or event["event"] == "cluster_stopping"
                    _print(event, client, as_json)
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


def _print(event: "Event", client: ControlClient, as_json: bool) -> None:
    if as_json:
        screen.emit({"event": event})
    elif event["event"] == "fault_recovered":
        screen.out()
        with suppress(ClusterError):
            kill.show([client.call("timeline", fault=event["fault"])])
        screen.out()
    elif event["event"] not in _UNINTERESTING:
        line = event_line.line(event, clock=clock_of(event), numbered=False)
        screen.out(screen.look().paint(line, event_line.role_of(event)))


def _stop(name: str, client: ControlClient, wake: int, as_json: bool) -> int:
    """Stop the cluster gracefully and print the progress. A second signal kills it."""
    screen.say()
    screen.say("Stopping the brokers gracefully. Press Ctrl-C again to kill them.")
    try:
        with client.request("down", force=False) as answers:
            lines = _Lines(answers)
            while not lines.ended:
                ready, _, _ = select.select([wake, answers.fileno()], [], [])
                if wake in ready:
                    os.read(wake, 64)
                    screen.say("Killing.")
                    client.call("down", force=True)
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
    except (OSError, ValueError):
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
