"""A blocking wait inside trio ends early only if nothing but a blocked task could make its condition true."""

import asyncio
import datetime
import os
import threading
import time
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from brokerdemo.harness.fixtures.synchronous_cluster import Brokers
from brokerdemo.harness.observation import blocked_loop
from brokerdemo.harness.zookeeper.members import poll, poll_async
from brokerdemo.scenario import NotInTime


@pytest.fixture(autouse=True)
def threads(monkeypatch):
    """The threads that a wait sees, without those that other tests have left."""
    threads = [threading.current_thread(), threading.Thread(name="coordination-client")]
    monkeypatch.setattr(blocked_loop, "threading", Mock(wraps=threading, enumerate=lambda: threads))
    monkeypatch.setattr(blocked_loop, "GRACE_S", 0)
    return threads


def check(holds):
    return blocked_loop.unless_blocked(holds, "a leader", "the async form")()


async def test_a_wait_for_a_blocked_task_names_the_alternative(nursery):
    elected, leaders = trio.Event(), {}
    nursery.start_soon(trio.sleep, 0)
    for holds in elected.is_set, lambda: len(leaders) == 2, lambda: leaders.get("ann"):
        with pytest.raises(NotInTime, match=r"for a leader blocks the trio tasks .* use: the async form"):
            check(holds)
    with pytest.raises(NotInTime, match=r"use: await brokers\.aio\.until"):
        Brokers("none", 0).until(elected.is_set, within="60s")
    assert check(["the only record"].pop) == "the only record"


@pytest.mark.parametrize(
    "holds", [lambda: time.monotonic() < 0, lambda: datetime.datetime.now().year < 0, lambda: os.path.exists("")]
)
async def test_a_wait_for_something_outside_the_process_continues(holds, nursery):
    nursery.start_soon(trio.sleep, 0)
    assert check(holds) is False


async def test_a_wait_continues_while_no_task_is_blocked_or_the_test_has_a_thread(nursery, threads):
    await trio.testing.wait_all_tasks_blocked()
    assert check(bool) is False
    nursery.start_soon(trio.sleep, 0)
    threads.append(threading.Thread(name="Thread-1 (zk_loop)"))
    assert check(bool) is False
    with pytest.raises(NotInTime, match=r"no other task of the test ran .* await zookeeper\.until_async"):
        poll(bool, "a leader", "1ms", None)


@pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())])
def test_an_async_wait_takes_an_async_condition_and_times_out(run):
    answers = [True, False, False]

    async def holds():
        return answers.pop()

    async def main():
        await poll_async(holds, "a leader", "60s", None)
        with pytest.raises(NotInTime, match="waited 1ms for a successor"):
            await poll_async(bool, "a successor", "1ms", None)

    run(main)
    assert answers == []
