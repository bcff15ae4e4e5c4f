"""When a broker gives up its session, with a session timeout of 1 s and four heartbeats per second."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
import trio

from brokerdemo.broker.membership.fence import Fence
from brokerdemo.broker.membership.watchdog import Watchdog
from coordination.faults import disk


def awaited_at_the_end(steps, *, has_successor=True, is_off=False):
    """Run the steps, each with its conditions and its seconds. Return `waiting_for` if the session is given up."""
    now_s, events = 100.0, []
    fence = Fence(lambda _: None, now_s=lambda: now_s, is_off=is_off)
    zk = SimpleNamespace(session_timeout_ms=100, state=None, last_heard=lambda: now_s)
    fence.attach(zk)
    watchdog = Watchdog(fence, zk, SimpleNamespace(broker_id=1, send_from_thread=events.append), lambda: has_successor)
    zk.session_timeout_ms = 1000  # a changed setting applies to the running session
    for conditions, duration_s in steps:
        round_trip_s = 0.8 if "late" in conditions else 0.6 if "slow" in conditions else 0.001
        zk.round_trip = lambda seconds=round_trip_s: seconds
        if "fenced" in conditions:
            fence.fence("not heard")
        if "lifted" in conditions:
            fence.tick()
            fence.lift()
        for _ in range(int(duration_s * 4)):
            now_s += 0.25
            if "running" in conditions:
                fence.tick()
            with disk.writing if "writing" in conditions else nullcontext():
                if conditions != "paused" and watchdog.gives_up():
                    (event,) = events
                    assert 3000 <= event["blocked_ms"] <= 3250
                    return event["waiting_for"]
    assert not events
    return None


@pytest.mark.parametrize(
    ("steps", "awaited"),
    [
        ([("writing", 3.25)], "disk"),
        ([("writing", 3)], None),
        ([("lifted writing", 1)] * 4, "disk"),
        ([("running writing", 60)], None),
        ([("writing", 0.25), ("paused", 10), ("writing", 0.5)], None),
        ([("computing", 60)], None),
        ([("fenced computing", 0.25), ("writing", 1)] * 60, None),
        ([("computing", 10), ("writing", 3.25)], "disk"),
        ([("running fenced late", 3.25)], "coordination"),
        ([("running fenced late", 0.5), ("running fenced slow", 0.5)] * 4, "coordination"),
        ([("running fenced slow", 60)], None),
        ([("running late", 60)], None),
        ([("running fenced", 60)], None),  # the coordination service is down
    ],
)
def test_only_waiting_while_out_of_service_ends_the_session(steps, awaited):
    assert awaited_at_the_end(steps) == awaited


@pytest.mark.parametrize("options", [{"has_successor": False}, {"is_off": True}])
def test_the_only_broker_and_a_broker_without_a_fence_keep_their_sessions(options):
    assert awaited_at_the_end([("writing", 60)], **options) is None


async def test_a_sync_in_a_worker_thread_does_not_count():
    is_writing = disk.writing.observe_this_thread(after_write=lambda: None)

    def sync():
        with disk.writing:
            return is_writing()

    assert not await trio.to_thread.run_sync(sync)


@pytest.mark.parametrize(("writes_s", "is_fenced"), [([0.2] * 10, False), ([0.7], True)])
def test_only_a_single_long_write_fences_a_broker(writes_s, is_fenced):
    now_s = 100.0
    fence = Fence(lambda _: None, now_s=lambda: now_s)
    zk = SimpleNamespace(session_timeout_ms=1000, state=None, last_heard=lambda: now_s)
    fence.attach(zk)
    Watchdog(fence, zk, None, bool)
    for write_s in writes_s:
        with disk.writing:
            now_s += write_s
    fence.check()
    assert fence.fenced == is_fenced
