"""A clock that does not count the stalls of this process. It applies to each test of a module that imports it.

Prefer trio's `mock_clock` or `autojump_clock`. This one is for tests whose timeouts must run while threads or real
sockets do their work. Do not use it where times are compared with those of another process, or with the kernel's
timeouts.
"""

import threading
import time
from collections.abc import Iterator

import pytest

real_monotonic = time.monotonic

TICK_S = 0.005
STEP_MAX_S = 0.02


@pytest.fixture(autouse=True)
def steady_clock(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Limit the step between two readings of `time.monotonic` or trio's clock, and keep reading them in a thread."""
    lock, has_ended = threading.RLock(), threading.Event()
    now_s = read_at_s = real_monotonic()

    def monotonic() -> float:
        nonlocal now_s, read_at_s
        with lock:
            previous_s, read_at_s = read_at_s, real_monotonic()
            now_s += min(read_at_s - previous_s, STEP_MAX_S)
            return now_s

    def tick() -> None:
        while not has_ended.wait(TICK_S):
            monotonic()

    ticker = threading.Thread(target=tick, name="steady clock", daemon=True)
    ticker.start()
    monkeypatch.setattr(time, "monotonic", monotonic)
    monkeypatch.setattr("trio._core._run.perf_counter", monotonic)
    yield
    has_ended.set()
    ticker.join()
