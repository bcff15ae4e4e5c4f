"""A fault without its `with`, and a wait without its `await`, are noted with the user's line."""

import pytest

from brokerdemo.testing.harness.control.asyncio_bridge import AnyLoopCluster
from brokerdemo.testing.harness.control.selected_request import NotStruck, report_miss
from brokerdemo.testing.harness.observation import idle_calls
from tests.brokerdemo.testing.harness.control.fake_supervisor import Supervisor


async def test_only_a_call_that_has_not_started_is_idle():
    idle_calls.take()
    cluster = AnyLoopCluster(Supervisor())
    await cluster.now()
    cluster.cut(1)
    cluster.on("Produce").drop_reply()
    cluster.kill(1).close()
    cluster.watch()
    sentences = idle_calls.take()
    assert [sentence.split("`")[1::2] for sentence in sentences] == [
        ["cut", "async with"],
        ["on", "async with"],
        ["kill", "await"],
        ["watch", "async with"],
    ]
    assert all(sentence.startswith("test_idle_calls.py:") for sentence in sentences)
    assert idle_calls.take() == []


def test_another_exception_does_not_hide_that_a_fault_has_missed():
    idle_calls.take()
    with pytest.raises(NotStruck):
        report_miss("raised", None)
    report_miss("the test fails anyway", AssertionError)
    report_miss("the block was interrupted", KeyboardInterrupt)
    report_miss("the test may catch it", OSError)
    assert idle_calls.take() == ["the test may catch it"]
