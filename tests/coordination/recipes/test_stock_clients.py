"""Tests that kazoo's recipes can share a path with ours."""

from collections.abc import Iterator
from functools import partial

import pytest
import trio
from kazoo.client import KazooClient

from coordination import Client
from coordination.recipes import Lock, LockingQueue

in_thread = trio.to_thread.run_sync


@pytest.fixture
def kazoo(hosts: str) -> Iterator[KazooClient]:
    client = KazooClient(hosts)
    client.start()
    yield client
    client.stop()
    client.close()


async def test_a_lock_and_kazoos_exclude_each_other(zk: Client, kazoo: KazooClient, path: str) -> None:
    await zk.create(path)
    ours, theirs = Lock(zk, path), kazoo.Lock(path, extra_lock_patterns=["-lock-"])
    async with ours:
        assert not await in_thread(partial(theirs.acquire, blocking=False))
    assert await in_thread(partial(theirs.acquire, blocking=False))
    assert not await ours.acquire(timeout_ms=0)
    await in_thread(theirs.release)
    assert await ours.acquire(timeout_ms=0)


async def test_a_locking_queue_and_kazoos_share_their_items(zk: Client, kazoo: KazooClient, path: str) -> None:
    ours, theirs = LockingQueue(zk, path), kazoo.LockingQueue(path)
    await in_thread(theirs.put, b"theirs")
    await ours.offer(b"ours")
    async with ours.take() as item:
        assert (item.value, await in_thread(theirs.get, 20)) == (b"theirs", b"ours")
        assert await in_thread(theirs.consume)
    assert await ours.size() == 0
