"""Tells the user what a certification is doing, so that it is never silent for long."""

from collections.abc import Callable

import trio

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.kafka.client import real_time as time

SILENCE_S = 15.0


class Progress:
    """Passes messages to `show`, and repeats the current activity after each `SILENCE_S` without any."""

    def __init__(self, show: Callable[[str], None] = lambda text: None) -> None:
        self.stage = ""
        """The current fault or control."""
        self.activity = ""
        """What `certify` is waiting for, such as "waiting for the program to start"."""
        self._show = show
        self._began_ns = self._shown_ns = time.monotonic_ns()

    def say(self, text: str) -> None:
        self._show(text)
        self.note_output()

    def note_output(self) -> None:
        """Record that the user has just seen something, such as a row of the table."""
        self._shown_ns = time.monotonic_ns()

    async def break_silences(self) -> None:
        """Run until cancelled."""
        while True:
            await trio.sleep(1)
            now_ns = time.monotonic_ns()
            if now_ns - self._shown_ns >= SILENCE_S * NS_PER_S:
                self.say(f"  after {(now_ns - self._began_ns) / NS_PER_S:.0f} s, {self.stage}: {self.activity}")
