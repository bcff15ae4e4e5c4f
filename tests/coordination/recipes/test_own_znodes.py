"""Tests that recipes never modify the znodes of other clients, and leave none of their own behind."""

from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any

import pytest
import trio
import trio.testing

import coordination
from coordination.recipes import (
    Barrier,
    ChildrenCache,
    ConfigWatcher,
    Counter,
    Lease,
    Lock,
    LockingQueue,
    MasterWorker,
    NodeCache,
    PersistentNode,
    PriorityQueue,
    Queue,
)
from tests.coordination.client.conftest import own
from tests.coordination.recipes.conftest import GRANTS, grants, until_children
from tests.coordination.recipes.steps import lose_session

__all__ = ["own"]


@grants
async def test_a_late_release_does_not_delete_the_next_holders_znode(
    zk: coordination.Client, other: coordination.Client, path: str, make: Any
) -> None:
    """The parent is recreated, so sequence numbers restart and the same names are reused."""
    old, new = make(zk, path), make(other, path)
    await old.acquire()
    await lose_session(zk)
    if await other.exists(path) is not None:
        await other.delete(path, recursive=True)
    assert await new.acquire(timeout_ms=5000)
    await zk.ensure_session()
    await old.release()
    assert not await make(zk, path).acquire(timeout_ms=0)
    await new.release()


@grants
async def test_a_free_lock_is_acquired_with_timeout_zero(zk: coordination.Client, path: str, make: Any) -> None:
    grant = make(zk, path)
    assert await grant.acquire(timeout_ms=0)
    assert not await make(zk, path).acquire(timeout_ms=0)
    with pytest.raises(RuntimeError, match="wait for itself"):
        await grant.acquire(timeout_ms=0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(grant.release)  # another task may release it
    async with make(zk, path):
        pass


@pytest.mark.parametrize("make", [GRANTS[name] for name in ("lock", "write", "election")])
async def test_waiting_survives_the_deletion_of_the_directory(
    zk: coordination.Client, other: coordination.Client, path: str, make: Any
) -> None:
    first, second = make(other, path), make(zk, path)
    await first.acquire()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(second.acquire)
        await until_children(other, path, 2)
        await other.multi(
            [coordination.Delete(f"{path}/{name}") for name in await other.children(path)] + [coordination.Delete(path)]
        )
        with trio.fail_after(10):
            while not second.is_owner:
                await zk.exists(path)
    await first.release()
    assert not await make(other, path).acquire(timeout_ms=0)


@grants
async def test_a_block_ends_when_its_znode_was_deleted(
    zk: coordination.Client, other: coordination.Client, path: str, make: Any
) -> None:
    with trio.fail_after(10), pytest.raises(coordination.NoNodeError, match="the znode was deleted"):  # noqa: PT012
        async with make(zk, path) as grant:
            await other.delete(grant.id)
            await trio.sleep_forever()


async def test_closing_a_cache_keeps_other_watches(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    await other.create(path)
    async with zk.watch_data(path) as data, zk.watch_children(path) as children, zk.watch_tree(path) as tree:
        for changes in (data, children, tree):
            await anext(changes)
        for cache in (NodeCache, ChildrenCache):
            async with cache(zk, path):
                pass
        await other.set(path, b"new")
        await other.create(f"{path}/a")
        with trio.fail_after(10):
            while (item := await anext(data)) is None or item[0] != b"new":
                pass
            while await anext(children) != ["a"]:
                pass
            while f"{path}/a" not in (await anext(tree) or {f"{path}/a"}):
                pass


async def test_a_cancelled_block_removes_only_its_own_barrier(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    with trio.move_on_after(0.05):
        async with Barrier(zk, path):
            await trio.sleep_forever()
    with trio.fail_after(10):
        await Barrier(other, path).wait()
    assert await Barrier(other, path).create()
    async with Barrier(zk, path):
        pass
    assert await other.exists(path) is not None


async def test_exit_exceptions_propagate_through_every_recipe(zk: coordination.Client, path: str) -> None:
    for block in (PersistentNode(zk, path), Lock(zk, f"{path}-lock"), NodeCache(zk, path), Counter(zk, f"{path}-n")):
        with pytest.raises(SystemExit, match="3"):
            async with block:
                raise SystemExit(3)


async def test_a_recipe_can_be_entered_again(zk: coordination.Client, other: coordination.Client, path: str) -> None:
    node, cache, counter = PersistentNode(zk, path, b"1"), NodeCache(zk, path), Counter(zk, path)
    for _ in range(2):
        async with node, cache, counter:
            assert cache.znode is not None
            changes = counter.changes()
            await other.set(path, b"5")
            assert [await anext(changes), await anext(changes)] == [1, 5]


async def test_malformed_values_do_not_end_a_block(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    await other.create(path, b"7")
    config: ConfigWatcher[int] = ConfigWatcher(zk, path, lambda value: {b"7": 7}[value], 0)
    async with Counter(zk, path) as counter, config, MasterWorker(zk, f"{path}-app", "a:1") as app:
        values = counter.changes()
        for value in (b"\xff", b"1.5", b"9" * 5000, b"8"):
            await other.set(path, value)
        with trio.fail_after(10):
            while await anext(values) != 8:
                pass
        assert (config.value, type(config.error)) == (7, KeyError)
        for name, value in (("assignments", b"[1]"), ("workers/x", b"\xff"), ("tasks/t", b"")):
            await other.delete(f"{path}-app/{name}", recursive=True)
            with suppress(coordination.NodeExistsError):  # the recipe may create it first
                await other.create(f"{path}-app/{name}", makepath=True)
            await other.set(f"{path}-app/{name}", value)
        with trio.fail_after(10):
            async for tasks in app.assignments():
                if "t" in tasks:
                    break
                await other.delete(f"{path}-app/workers/x", recursive=True)
    await other.set(path, b"abc")
    with pytest.raises(ValueError, match="not a whole number"):
        await Counter(zk, path).add(1)
    assert await Lease(zk, path, "me", duration_ms=10).obtain()


async def test_short_timeouts_neither_lose_nor_reorder_items(zk: coordination.Client, path: str) -> None:
    queue, urgent = Queue(zk, path), PriorityQueue(zk, f"{path}-urgent")
    for number in range(30):
        await queue.offer(b"%d" % number)
    taken: list[bytes] = []
    for attempt in count():
        with trio.move_on_after(0.001 * (attempt % 50)):
            taken.append(await queue.take())
        if len(taken) == 30:
            break
    assert taken == [b"%d" % number for number in range(30)]
    await urgent.offer(b"later")
    with trio.move_on_after(0):
        await urgent.take()
    await urgent.offer(b"now", priority=1)
    assert await urgent.take() == b"now"


async def test_queues_survive_the_deletion_of_their_directory(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    got: list[bytes] = []

    async def take(consumer: Any) -> None:
        got.append(await consumer())

    async def job() -> bytes:
        async with LockingQueue(zk, f"{path}/jobs").take() as item:
            return item.value

    for consumer, queue in ((Queue(zk, f"{path}/q").take, Queue), (job, LockingQueue)):
        top = f"{path}/q" if queue is Queue else f"{path}/jobs"
        await queue(other, top).offer(b"first")
        await take(consumer)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(take, consumer)
            await trio.testing.wait_all_tasks_blocked(0.1)
            await other.delete(top, recursive=True)
            await queue(other, top).offer(b"second")
    assert got == [b"first", b"second"] * 2


async def test_a_new_master_assigns_many_tasks_in_few_writes(zk: coordination.Client, path: str) -> None:
    await zk.ensure_path(f"{path}/tasks")
    await zk.multi([coordination.Create(f"{path}/tasks/{number}") for number in range(500)])
    async with MasterWorker(zk, path, "a:1") as app:
        with trio.fail_after(20):
            async for tasks in app.assignments():
                if len(tasks) == 500:
                    break
        stat = await zk.exists(f"{path}/assignments")
        assert stat.version < 5


async def test_cancelled_calls_leave_nothing_at_the_server(zk: coordination.Client, path: str) -> None:
    await Counter(zk, path).add(1)
    before = len(await zk.children("/exactly_once"))
    for number in range(60):
        with trio.move_on_after(0.0003 * (number % 8)):
            await Counter(zk, path).add(1)
        with pytest.raises(TypeError):
            await Queue(zk, f"{path}-queue").offer("text")  # type: ignore[arg-type]
        lock = Lock(zk, f"{path}-lock")
        with trio.move_on_after(0.0003 * (number % 8)):
            await lock.acquire()
        if lock.is_owner:
            await lock.release()
    if await zk.exists(f"{path}-lock") is not None:
        await until_children(zk, f"{path}-lock", 0)
    assert len(await zk.children("/exactly_once")) <= before + 10


async def test_releasing_many_locks_in_an_outage_shares_one_deadline(own: Any) -> None:
    async with coordination.connect(own.connect, session_timeout_ms=30_000) as zk, trio.open_nursery() as nursery:
        held = 0

        async def hold(number: int) -> None:
            nonlocal held
            async with Lock(zk, f"/locks/{number}"):
                held += 1
                await trio.sleep_forever()

        for number in range(10):
            nursery.start_soon(hold, number)
        while held < 10:
            await zk.exists("/")
        await trio.to_thread.run_sync(partial(own.kill))
        began_s = trio.current_time()
        nursery.cancel_scope.cancel()
    assert trio.current_time() - began_s < 8  # it would take ten seconds if each lock waited separately
