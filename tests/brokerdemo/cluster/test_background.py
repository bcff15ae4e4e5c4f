"""Tests that the supervisor outlives an error in a background task, and does not outlive its zygote."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from brokerdemo.cluster.background import Background
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.common.errors import ClusterError
from tests.brokerdemo.cluster.conftest import Up, wait_gone


async def test_an_error_in_one_task_is_logged_and_the_others_continue(capsys: pytest.CaptureFixture[str]) -> None:
    failed, finished = trio.Event(), trio.Event()

    async def fail() -> None:
        failed.set()
        raise PermissionError("/admin is read-only")

    async def outlive() -> None:
        await failed.wait()
        await trio.lowlevel.checkpoint()
        finished.set()

    async with trio.open_nursery() as nursery:
        for task in (fail, outlive):
            Background(nursery).start_soon(task)
    assert finished.is_set()
    assert "PermissionError: /admin is read-only" in capsys.readouterr().err


@pytest.mark.processes
def test_a_zygote_that_dies_while_a_broker_starts_ends_the_cluster(up: Up) -> None:
    cluster = up(brokers=1, topics=())
    processes = cluster.processes()
    # This keeps the new broker from registering.
    cluster.call(verbs.fault("disk", targets="coordination", kind="slow", delay_ms=3_000))
    with ThreadPoolExecutor() as pool:
        adding = pool.submit(cluster.call, "add")
        cluster.call("await", event={"event": "process_started", "broker": 2}, since=0, within_ms=30_000)
        os.kill(processes["zygote"][0], signal.SIGKILL)
        assert wait_gone(processes, 30) == {}
        assert isinstance(adding.exception(), ClusterError)
