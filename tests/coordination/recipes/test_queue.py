"""Tests that queues deliver each item once and in order, and that `LockingQueue` redelivers after a failure."""

from typing import Any

import pytest
import trio

import coordination
from coordination.recipes.queue import DelayQueue, LockingQueue, NoSuchElement, PriorityQueue, Queue, free_items


async def test_the_methods_of_a_queue(zk: coordination.Client, path: str) -> None:
    queue = Queue(zk, path)
    assert await queue.poll() is None
    for method in (queue.element, queue.remove):
        with pytest.raises(NoSuchElement):
            await method()
    for item in (b"1", b"2", b"3", b"4"):
        await queue.offer(item)
    assert (await zk.children(path))[0].startswith("qn-")
    assert await queue.size() == 4
    assert [await queue.element(), await queue.remove(), await queue.poll(), await queue.take()] == [
        b"1",
        b"1",
        b"2",
        b"3",
    ]
    assert await anext(queue) == b"4"


async def test_every_item_goes_to_one_consumer(zk: coordination.Client, other: coordination.Client, path: str) -> None:
    taken: list[list[bytes]] = [[], [], []]
    items = [b"%d" % number for number in range(30)]

    async def consume(client: coordination.Client, mine: list[bytes]) -> None:
        async for item in Queue(client, path):
            mine.append(item)
            if sum(map(len, taken)) == len(items):
                nursery.cancel_scope.cancel()

    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            for client, mine in zip((zk, other, zk), taken, strict=True):
                nursery.start_soon(consume, client, mine)
            for item in items:
                await Queue(zk, path).offer(item)
            await trio.sleep_forever()
    assert sorted(item for mine in taken for item in mine) == sorted(items)
    assert all([int(item) for item in mine] == sorted(int(item) for item in mine) for mine in taken)


async def test_priority_takes_precedence_over_arrival_order(zk: coordination.Client, path: str) -> None:
    queue = PriorityQueue(zk, path)
    for item, priority in ((b"last", 900), (b"second", 5), (b"third", 5)):
        await queue.offer(item, priority)
    assert await queue.element() == b"second"
    await queue.offer(b"first", 0)
    assert [await queue.poll() for _ in range(5)] == [b"first", b"second", b"third", b"last", None]
    with pytest.raises(ValueError, match="between 0 and 999"):
        await queue.offer(b"", 1000)


async def test_delayed_items_wait_for_their_time(zk: coordination.Client, path: str) -> None:
    queue = DelayQueue(zk, path)
    await queue.offer(b"later", delay_ms=60_000)
    assert await queue.poll() is None
    await queue.offer(b"late", delay_ms=250)
    with trio.fail_after(10):
        assert await queue.take() == b"late"
    await queue.offer(b"now")
    assert await queue.take() == b"now"


def test_free_items() -> None:
    assert free_items(["b", "a", "c"], ["a", "gone"]) == ["b", "c"]


async def test_a_locking_queue_keeps_unfinished_items(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    queue, theirs = LockingQueue(zk, path), LockingQueue(other, path)
    await queue.offer(b"item")

    async def fail() -> None:
        async with queue.take() as item:
            assert item.value == b"item"
            with trio.move_on_after(0.05) as waiting:
                async with theirs.take():
                    pass
            assert waiting.cancelled_caught
            raise KeyError

    with pytest.raises(KeyError):
        await fail()
    with trio.fail_after(10):
        async with theirs.take() as item:
            assert item.value == b"item"
            assert await queue.size() == 1
    assert await queue.size() == 0


async def test_an_item_survives_its_consumer(zk: coordination.Client, other: coordination.Client, path: str) -> None:
    await LockingQueue(zk, path).offer(b"item")

    async def die() -> None:
        async with LockingQueue(zk, path).take():
            await coordination.close_session(zk.hosts, zk.session_id, zk.session_password)
            await trio.sleep_forever()

    with trio.fail_after(10):
        with pytest.raises(coordination.SessionExpiredError):
            await die()
        async with LockingQueue(other, path).take() as item:
            assert item.value == b"item"


@pytest.mark.parametrize("kind", [Queue, PriorityQueue, DelayQueue, LockingQueue])
async def test_lost_replies_neither_lose_nor_duplicate_items(
    other: coordination.Client, unlucky: coordination.Client, path: str, kind: Any
) -> None:
    queue = kind(unlucky, path)
    taken = []
    for item in (b"1", b"2", b"2"):
        await queue.offer(item)
    assert await kind(other, path).size() == 3
    for _ in range(3):
        if kind is LockingQueue:
            async with queue.take() as found:
                taken.append(found.value)
        else:
            taken.append(await queue.take())
    assert taken == [b"1", b"2", b"2"]
    assert await kind(other, path).size() == 0
