"""How often the background tasks of an idle broker wake up, on a simulated clock."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

import coordination
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.membership.fence import Fence, watch_clock
from brokerdemo.broker.replication.log_cleaner import LogCleaner
from brokerdemo.broker.timers import Timers
from tests.brokerdemo.broker.replication.local_replica import SETTINGS, replica


class Wakeups(trio.abc.Instrument):
    """Collects the times at which any task runs."""

    def __init__(self) -> None:
        self.times_s: set[float] = set()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.times_s.add(trio.current_time())


async def wakeups_in_ten_seconds(run: Callable[[], Awaitable[None]]) -> int:
    wakeups = Wakeups()
    trio.lowlevel.add_instrument(wakeups)
    with trio.move_on_after(10):
        await run()
    trio.lowlevel.remove_instrument(wakeups)
    return len(wakeups.times_s) - 1


def attached(last_heard: Callable[[], float]) -> tuple[Fence, Any]:
    state = coordination.ConnectionState.CONNECTED
    session: Any = SimpleNamespace(session_timeout_ms=1500, state=state, last_heard=last_heard)
    fence = Fence(lambda _: None, now_s=lambda: trio.current_time() * (1 + 1e-9))  # a real clock never stands still
    fence.attach(session)
    return fence, session


async def test_the_fence_is_checked_four_times_a_second(autojump_clock: MockClock) -> None:
    fence, _ = attached(trio.current_time)
    assert await wakeups_in_ten_seconds(partial(watch_clock, fence)) <= 40
    assert not fence.fenced


async def test_a_broker_is_fenced_as_soon_as_the_silence_is_too_long(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    fence, _ = attached(lambda: min(trio.current_time(), 0.01))
    nursery.start_soon(watch_clock, fence)
    await fence.until_fenced()
    assert trio.current_time() == pytest.approx(1.01, abs=0.002)


async def test_a_shorter_session_timeout_is_not_mistaken_for_a_pause(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    fence, session = attached(trio.current_time)
    nursery.start_soon(watch_clock, fence)
    await trio.sleep(0.01)
    fence.expect_session_timeout(200)
    session.session_timeout_ms = 200
    await trio.sleep(1)
    assert not fence.fenced


async def test_a_pause_just_after_the_session_timeout_has_shrunk_is_noticed(autojump_clock: MockClock) -> None:
    fence, session = attached(trio.current_time)
    fence.tick()
    session.session_timeout_ms = 1000
    autojump_clock.jump(0.7)
    fence.check()
    assert fence.fenced


async def test_cancelled_timers_cause_no_wakeups(autojump_clock: MockClock) -> None:
    timers, called = Timers(), list[float]()
    for number in range(1, 90):
        timers.call_at(number / 10, pytest.fail).cancel()
    timers.call_at(9, lambda: called.append(trio.current_time()))
    assert await wakeups_in_ten_seconds(timers.run) <= 2
    assert called == [9]


async def test_the_cleaner_sleeps_while_no_log_is_compacted(tmp_path: Path, autojump_clock: MockClock) -> None:
    plain = replica(tmp_path, "plain", 20, 20)
    plain.log.settings = replace(SETTINGS, compact=False)
    assert await wakeups_in_ten_seconds(LogCleaner({plain.where: plain}, Channel(1)).run) == 0


async def test_a_busy_broker_is_not_taken_to_be_paused(autojump_clock: MockClock) -> None:
    fence, _ = attached(trio.current_time)
    for _ in range(3):  # without a tick, as in one long step of the event loop
        autojump_clock.jump(0.9)
        fence.check()
    assert not fence.fenced
    autojump_clock.jump(1.1)
    fence.check()
    assert fence.fenced
