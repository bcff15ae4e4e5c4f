"""Gives SIGTERM and SIGHUP the cleanup that a command performs after Ctrl-C."""

import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

CLEANUP_S = 5.0
GIVE_UP_S = 2.0


def terminating() -> list[signal.Signals]:
    """Return SIGTERM and SIGHUP, except those that are ignored, as under nohup."""
    return [number for number in (signal.SIGTERM, signal.SIGHUP) if signal.getsignal(number) is not signal.SIG_IGN]


@contextmanager
def as_ctrl_c() -> Iterator[None]:
    """Turn the first terminating signal into SIGINT. After the block, die of that signal, as its sender expects."""
    received: list[int] = []

    def interrupt(number: int, frame: object) -> None:
        if not received:  # `timeout` sends its signal twice, and a second Ctrl-C would skip the cleanup
            received.append(number)
            threading.Thread(target=_limit_cleanup, args=(number,), daemon=True).start()
            signal.raise_signal(signal.SIGINT)

    before = {number: signal.signal(number, interrupt) for number in terminating()}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
        if received:
            signal.raise_signal(received[0])


def _limit_cleanup(number: int) -> None:
    """Send the second Ctrl-C that nobody is there to press, and then exit even if a full pipe blocks the output."""
    time.sleep(CLEANUP_S)
    os.kill(os.getpid(), signal.SIGINT)
    time.sleep(GIVE_UP_S)
    os._exit(128 + number)
