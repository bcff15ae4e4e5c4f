"""Tests that locks stay exclusive and queue items arrive once while clients are killed and the server restarts."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

import coordination
from coordination.recipes import Queue
from tests.coordination.client.conftest import own

__all__ = ["own"]

WORKER = Path(__file__).with_name("lock_worker.py")


def check(history: list[str]) -> None:
    """Assert that tokens increase, and that a client enters only after the holder left, died or lost its session."""
    holder, last_token, gone = "", 0, {""}
    for line in history:
        what, name, *token = line.split()
        if what == "enter":
            assert holder in gone, f"{name} entered while {holder} held the lock"
            assert int(token[0]) > last_token
            holder, last_token = name, int(token[0])
            gone.discard(name)
        elif what == "leave":
            assert name == holder
            gone.add(name)
        else:
            gone.add(name)


@pytest.mark.parametrize(
    "history",
    [["enter a 1", "enter b 2"], ["enter a 2", "leave a", "enter b 1"], ["enter a 1", "killed b", "enter b 2"]],
)
def test_the_checker_rejects_bad_histories(history: list[str]) -> None:
    check(["enter a 1", "leave a", "enter b 2", "killed b", "enter a 3"])
    with pytest.raises(AssertionError):
        check(history)


def lines(pipe: int) -> Iterator[str]:
    with os.fdopen(pipe) as reader:
        for line in reader:
            yield line.rstrip("\n")


@pytest.mark.long
def test_one_holder_at_a_time_while_holders_are_killed_and_the_server_restarts(own: Any) -> None:
    """All processes write to one pipe, so its lines are in the order in which things happened."""
    ours, theirs = os.pipe()
    workers: dict[str, subprocess.Popen[bytes]] = {}

    def start(name: str) -> None:
        command = [sys.executable, str(WORKER), own.connect, "/lock", name, str(theirs)]
        workers[name] = subprocess.Popen(command, pass_fds=[theirs])

    history = []
    try:
        for name in "abc":
            start(name)
        entered = 0
        for line in lines(ours):
            history.append(line)
            what, name, *_ = line.split()
            entered += what == "enter"
            if what == "enter" and entered == 5:
                workers[name].kill()
                workers[name].wait()
                os.write(theirs, f"killed {name}\n".encode())
            elif what == "enter" and entered == 10:
                own.restart()
            elif entered == 20:
                break
    finally:
        for worker in workers.values():
            worker.kill()
            worker.wait()
        os.close(theirs)
    check(history)


async def test_every_item_arrives_once_while_the_server_restarts(own: Any) -> None:
    taken: list[bytes] = []
    items = [b"%d" % number for number in range(90)]
    halves = [trio.Event(), trio.Event()]

    async def produce(zk: coordination.Client, mine: list[bytes]) -> None:
        for item in mine:
            await Queue(zk, "/queue").offer(item)

    async def consume(zk: coordination.Client) -> None:
        async for item in Queue(zk, "/queue"):
            taken.append(item)
            if len(taken) in (20, 50):
                halves[len(taken) == 50].set()
            if len(taken) == len(items):
                nursery.cancel_scope.cancel()

    with trio.fail_after(110):  # Apache ZooKeeper takes up to 20 s to start on a busy machine
        async with (
            coordination.connect(own.connect, session_timeout_ms=20_000) as one,
            coordination.connect(own.connect, session_timeout_ms=20_000) as two,
        ):
            async with trio.open_nursery() as nursery:
                for number in range(3):
                    nursery.start_soon(produce, (one, two)[number % 2], items[number::3])
                    nursery.start_soon(consume, (one, two)[number % 2])
                for half in halves:
                    await half.wait()
                    await trio.to_thread.run_sync(own.restart)
                await trio.sleep_forever()
            assert await Queue(one, "/queue").size() == 0
    assert sorted(taken) == sorted(items)
