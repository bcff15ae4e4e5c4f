"""When the connection thread finds the event loop hung, with a session timeout of 1 s and four pings per second."""

from types import SimpleNamespace

import pytest

from brokerdemo.broker.membership import watchdog
from brokerdemo.broker.membership.fence import Fence


@pytest.mark.parametrize(
    ("steps", "has_successor", "is_hung"),
    [
        ([("blocked", 2)], True, True),
        ([("blocked", 2)], False, False),
        ([("blocked", 1.75)], True, False),
        ([("blocked", 1.75), ("running", 0.25), ("blocked", 1.75)], True, False),
        ([("paused", 10), ("blocked", 0.5)], True, False),
        ([("computing", 10)], True, False),
        ([("computing", 10), ("blocked", 1)], True, True),
    ],
)
def test_stalls_that_end_the_session(steps, has_successor, is_hung, monkeypatch):
    now_s = cpu_s = 100.0
    monkeypatch.setattr(watchdog, "process_time", lambda: cpu_s)
    fence = Fence(lambda _: None, now_s=lambda: now_s)
    zk = SimpleNamespace(session_timeout_ms=100)
    dog, answers = watchdog.Watchdog(fence, zk, lambda: has_successor), []
    zk.session_timeout_ms = 1000  # a changed setting applies to the running session
    for state, duration_s in steps:
        for _ in range(int(duration_s * 4)):
            now_s += 0.25
            cpu_s += 0.25 * (state == "computing")
            if state == "running":
                fence.tick()
            if state != "paused":
                answers.append(dog.is_hung())
    assert any(answers) == is_hung
