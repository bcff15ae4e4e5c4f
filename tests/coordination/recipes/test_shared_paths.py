"""Tests the recipes on paths that the server's container check, an operator or another program also changes."""

from pathlib import Path
from typing import Any

import pytest
import trio

import coordination
from coordination.recipes import (
    DelayQueue,
    DoubleBarrier,
    Lock,
    LockingQueue,
    MasterWorker,
    PriorityQueue,
    Queue,
    ReadWriteLock,
)
from coordination.recipes.base import OwnZnode
from tests.coordination.forked_server import serve
from tests.coordination.recipes.steps import read_until

pytestmark = pytest.mark.processes


async def test_the_server_deletes_the_parents_of_locks_but_not_queues_or_the_chroot(tmp_path: Path) -> None:
    (tmp_path / "props").write_text("znode.container.checkIntervalMs=10")
    with serve(options=("--props", str(tmp_path / "props"))) as server, trio.fail_after(20):
        async with coordination.connect(f"{server.connect}/queues") as zk:
            await Queue(zk, "/plain").offer(b"")
            await Queue(zk, "/plain").take()
            await LockingQueue(zk, "/locking").offer(b"")
            async with LockingQueue(zk, "/locking").take():
                pass
        async with coordination.connect(f"{server.connect}/chroot") as zk, Lock(zk, "/locks/a"):
            pass
        async with coordination.connect(server.connect) as zk:
            await zk.wait_until_deleted("/chroot/locks")
            async with Lock(zk, "/later/scans/have/run"):
                pass
            await zk.wait_until_deleted("/later")
            for kept in ("/chroot", "/queues/plain", "/queues/locking/entries"):
                assert await zk.exists(kept) is not None


@pytest.mark.parametrize("kind", [Queue, PriorityQueue, DelayQueue])
async def test_a_consumer_notices_that_its_queue_was_recreated(
    zk: coordination.Client, other: coordination.Client, path: str, kind: Any
) -> None:
    consumer, producer = kind(zk, path), kind(other, path)
    for day in (b"monday", b"tuesday"):
        for number in range(3):
            await producer.offer(b"%s-%d" % (day, number))
        assert await consumer.take() == day + b"-0"
        await other.delete(path, recursive=True)


@pytest.mark.parametrize(
    ("name", "is_shared"),
    [("x-1-lock-", False), ("a__lock__", False), ("a__WRIT__", False), ("a__rlock__", True), ("a-__READ__", True)],
)
async def test_a_reader_enters_only_beside_readers(
    zk: coordination.Client, path: str, name: str, is_shared: bool
) -> None:
    await zk.create(f"{path}/{name}", sequence=True, makepath=True)
    assert await ReadWriteLock(zk, path).read().acquire(timeout_ms=0) is is_shared


async def test_a_double_barrier_does_not_wait_for_the_members_of_a_recreated_parent(
    zk: coordination.Client, path: str
) -> None:
    class Overtaken(DoubleBarrier):
        async def _depart(self, own: OwnZnode) -> None:
            await super()._depart(own)
            await zk.delete(path)
            assert await zk.create(f"{path}/member-", sequence=True, makepath=True) == own.path

    with trio.fail_after(20):
        async with Overtaken(zk, path, 1):
            pass


async def test_a_round_does_not_start_with_a_member_that_has_just_left(zk: coordination.Client, path: str) -> None:
    """Another client may already be starting a round that overlaps with it."""
    gone, own = [await OwnZnode.create(zk, f"{path}/member-", sequence=True) for _ in range(2)]
    await gone.delete()
    await DoubleBarrier(zk, path, 2)._start_round(own, [gone.name, own.name], "ready-0-1")
    assert await zk.children(path) == [own.name]


async def test_a_participant_survives_the_deletion_of_its_znodes(zk: coordination.Client, path: str) -> None:
    async with MasterWorker(zk, path, "one:1") as one:
        tasks = one.assignments()
        await one.submit("a")
        await read_until(tasks, 1)
        await zk.multi([coordination.Delete(f"{path}/master"), coordination.Delete(f"{path}/workers/{one.name}")])
        await read_until(tasks, 0)
        await one.submit("b")
        await read_until(tasks, 2)
        assert one.is_master
