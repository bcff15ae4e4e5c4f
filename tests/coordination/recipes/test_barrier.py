"""Tests for `Barrier`, `DoubleBarrier`, `Counter` and `Partitioner`."""

import pytest
import trio
import trio.testing

import coordination
from coordination.recipes.barrier import Barrier, DoubleBarrier, full_round, round_of
from coordination.recipes.counter import Counter
from coordination.recipes.party import Partitioner, share_of


async def test_a_barrier_blocks_until_removed(zk: coordination.Client, other: coordination.Client, path: str) -> None:
    barrier = Barrier(zk, f"{path}/a/b")
    await barrier.wait()
    passed = trio.Event()

    async def wait() -> None:
        await Barrier(other, f"{path}/a/b").wait()
        passed.set()

    async with trio.open_nursery() as nursery:
        async with barrier:
            assert not await barrier.create()
            nursery.start_soon(wait)
            await zk.exists(path)
            assert not passed.is_set()
        with trio.fail_after(10):
            await passed.wait()
    assert not await barrier.remove()


def test_rounds_form_in_order_of_arrival() -> None:
    names = [f"member-{number:010d}" for number in (3, 4, 6, 7, 9)]
    assert full_round(names, 6) is None
    assert full_round(names, 2) == "ready-3-4"
    assert full_round([*names, "ready-3-4"], 2) == "ready-6-7"
    assert [round_of(["ready-3-4", "ready-6-7"], name) for name in names] == [(3, 4), (3, 4), (6, 7), (6, 7), None]


async def test_a_double_barrier_begins_and_ends_together(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    working, finished = 0, []

    async def work(client: coordination.Client, number: int) -> None:
        nonlocal working
        for step in range(3):
            async with DoubleBarrier(client, path, 3):
                working += 1
                with trio.fail_after(20):
                    while working < 3 * (step + 1):
                        await client.exists(path)
                finished.append(step)
            assert finished.count(step) == 3

    async with trio.open_nursery() as nursery:
        for number in range(3):
            nursery.start_soon(work, (zk, other, zk)[number], number)
    assert await zk.children(path) == []


async def test_no_addition_is_lost(zk: coordination.Client, other: coordination.Client, path: str) -> None:
    async def add(client: coordination.Client) -> None:
        for _ in range(10):
            await Counter(client, path, default=5).add(2)

    async with Counter(zk, path) as counter:
        changes = counter.changes()
        assert await anext(changes) == 0
        async with trio.open_nursery() as nursery:
            for client in (zk, other, zk):
                nursery.start_soon(add, client)
        with trio.fail_after(10):
            while await anext(changes) != 65:
                pass
    assert await counter.get() == 65
    assert (await zk.get(path))[0] == b"65"


def test_shares_differ_by_one_item_at_most() -> None:
    items, members = ["c", "a", "b", "d"], ["y", "x", "z"]
    assert {member: share_of(items, members, member) for member in members} == {"x": ["a", "d"], "y": ["b"], "z": ["c"]}
    assert share_of(items, members, "w") == []


async def test_every_item_has_exactly_one_owner(zk: coordination.Client, other: coordination.Client, path: str) -> None:
    items = ["a", "b", "c"]
    held: dict[str, str] = {}
    changed = trio.Event()

    async def work(client: coordination.Client, name: str) -> None:
        async with Partitioner(client, path, items) as partitioner:
            while True:
                async with partitioner.share() as mine:
                    assert not held.keys() & mine.keys()
                    held.update(dict.fromkeys(mine, name))
                    changed.set()
                    try:
                        await trio.sleep_forever()
                    finally:
                        for item in mine:
                            del held[item]

    async def until(shares: set[int]) -> None:
        nonlocal changed
        with trio.fail_after(20):
            while {list(held.values()).count(name) for name in ("one", "two")} != shares:
                changed = trio.Event()
                await changed.wait()

    async with trio.open_nursery() as one, trio.open_nursery() as two:
        one.start_soon(work, zk, "one")
        await until({3, 0})
        two.start_soon(work, other, "two")
        await until({2, 1})
        one.cancel_scope.cancel()
        await until({0, 3})
        two.cancel_scope.cancel()


@pytest.mark.parametrize("kind", ["barrier", "double barrier", "counter", "partitioner"])
async def test_lost_replies(other: coordination.Client, unlucky: coordination.Client, path: str, kind: str) -> None:
    if kind == "barrier":
        barrier = Barrier(unlucky, path)
        assert [await barrier.create(), await barrier.create()] == [True, False]
        assert [await barrier.remove(), await barrier.remove()] == [True, False]
    elif kind == "counter":
        assert [await Counter(unlucky, path).add(3), await Counter(unlucky, path).add(4)] == [3, 7]
        assert await Counter(other, path).get() == 7
    elif kind == "partitioner":
        async with Partitioner(unlucky, path, ["a", "b"]) as partitioner, partitioner.share() as items:
            assert list(items) == ["a", "b"]
        assert await other.children(f"{path}/locks/a") == await other.children(f"{path}/party") == []
    else:
        async with DoubleBarrier(unlucky, path, 1):
            assert len(await other.children(path)) == 2
        assert await other.children(path) == []
