"""The waits of the fixtures inside an async test."""

import asyncio

import pytest
import trio

from brokerdemo.scenario import NotInTime
from brokerdemo.testing.harness.zookeeper.members import poll, poll_async


async def test_a_blocking_wait_inside_trio_names_the_alternative():
    with pytest.raises(NotInTime, match=r"no other task of the test ran .* await zookeeper\.until_async"):
        poll(bool, "a leader", "1ms", None)


def test_a_blocking_wait_outside_an_event_loop_names_none():
    with pytest.raises(NotInTime, match=r"^waited 1ms for a leader$"):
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
