"""Tests the recipes over a link with latency, or one that holds requests or replies back."""

import time
from collections.abc import Awaitable, Callable
from functools import partial

import pytest
import trio

import coordination
from coordination.client import kazoo_session
from coordination.discovery import ServiceDiscovery, ServiceInstance, ServiceType
from coordination.recipes import (
    Barrier,
    Counter,
    DelayQueue,
    Lease,
    Lock,
    LockingQueue,
    MasterWorker,
    PriorityQueue,
    Queue,
    SimpleLock,
)
from tests.coordination.recipes.conftest import Link
from tests.coordination.recipes.steps import read_until
from tests.steady_clock import steady_clock  # noqa: F401 (fixture)

Client = coordination.Client


async def abandon(link: Link, marker: bytes, call: Callable[[], Awaitable[object]]) -> None:
    """Cancel a call once the server has its write that contains `marker`. The reply stays held back."""
    link.hold("replies", marker)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(call)
        await link.holding.wait()
        nursery.cancel_scope.cancel()


async def finish_undo(link: Link, far: Client) -> None:
    """Deliver the held reply, and wait for the background tasks that undo the write."""
    link.release()
    await until_undone(far)


async def until_undone(zk: Client) -> None:
    nurseries = trio.lowlevel.current_root_task().child_nurseries
    with trio.fail_after(20):
        while any("uninterrupted" in task.name for nursery in nurseries for task in nursery.child_tasks):
            await zk.exists("/")


async def test_a_free_lock_is_acquired_at_any_latency(link: Link, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kazoo_session, "OUTAGE_S", 0.5)  # less than the requests take together
    link.delay_s = 0.04
    async with coordination.connect(link.address) as far:
        assert await Lock(far, f"{path}/a").acquire(timeout_ms=0)
        link.hold("replies")
        assert not await Lock(far, f"{path}/b").acquire(timeout_ms=0)
        link.release()


async def test_an_attempt_that_is_cancelled_as_it_succeeds_does_not_lose_the_lock(
    far: Client, link: Link, path: str
) -> None:
    await far.create(path)
    lock, results = SimpleLock(far, f"{path}/lock"), []

    async def acquire() -> None:
        results.append(await lock.acquire(timeout_ms=60_000))

    link.hold("replies", path.encode())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(acquire)
        await link.holding.wait()
        nursery.cancel_scope.cancel()
        link.release()
    assert results == [True] * lock.is_owner


async def test_a_delay_queue_consumer_reads_again_after_a_rival_took_the_due_item(
    zk: Client, far: Client, link: Link, path: str
) -> None:
    link.delay_s = 0.005
    await DelayQueue(zk, path).offer(b"first", delay_ms=300)
    taken = []

    async def take(client: Client) -> None:
        taken.append(await DelayQueue(client, path).take())
        await DelayQueue(client, path).offer(b"next", delay_ms=100)

    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(take, far)
            nursery.start_soon(take, zk)
    assert taken == [b"first", b"next"]


@pytest.mark.parametrize("kind", [Queue, PriorityQueue, DelayQueue])
async def test_a_timeout_below_the_round_trip_gets_each_item(kind, zk: Client, far: Client, link: Link, path: str):
    items, taken, queue = [b"1", b"2", b"3"], [], kind(far, path)
    for item in items:
        await kind(zk, path).offer(item)
    link.delay_s = 0.01
    for _ in range(10):
        with trio.move_on_after(0.01):
            taken.append(await queue.take())
        await trio.sleep(0.005)  # other work
    assert taken == items


async def test_a_barrier_that_is_set_again_releases_its_waiters(zk: Client, far: Client, link: Link, path: str) -> None:
    await Barrier(zk, path).create()
    link.hold("replies", path.encode())
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Barrier(far, path).wait)
            await link.holding.wait()
            await zk.multi([coordination.Delete(path), coordination.Create(path)])
            link.release()


async def test_a_scope_ends_in_time_although_the_connection_has_noticed_nothing(link: Link) -> None:
    async with coordination.connect(link.address, session_timeout_ms=4500, close_timeout_ms=10) as far:
        link.hold("replies")
        with far.while_connected(ends_on=coordination.ConnectionState.LOST, margin_ms=2250) as scope:
            await trio.sleep_forever()
        assert scope.cancelled_caught
        assert far.state is coordination.ConnectionState.CONNECTED


async def test_the_expiry_counts_from_the_request(far: Client, link: Link) -> None:
    link.delay_s = 0.05
    await far.exists("/")
    assert far.alive_until() <= time.monotonic() + 20 - 0.1


async def test_neither_a_program_that_blocks_trio_nor_a_wide_margin_ends_a_block(hosts: str, path: str) -> None:
    async with coordination.connect(hosts, session_timeout_ms=4500) as zk, Lock(zk, path) as lock:
        with zk.while_connected(ends_on=coordination.ConnectionState.LOST, margin_ms=4500) as scope:
            time.sleep(4.6)  # noqa: ASYNC251
            await zk.exists(path)
        assert lock.is_owner
        assert not scope.cancelled_caught


async def test_a_write_in_flight_does_not_delay_the_end_of_a_block(
    far: Client, link: Link, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kazoo_session, "OUTAGE_S", 60)
    async with Lease(far, path, "host1", duration_ms=500, raise_on_expiry=False) as lease:
        link.hold("replies", b"host1")
        await lease.obtain()
    assert lease.cancelled_caught
    assert far.state is coordination.ConnectionState.CONNECTED
    link.release()


async def test_a_worker_that_is_cut_off_stops_and_joins_again(zk: Client, link: Link, path: str) -> None:
    async with (
        coordination.connect(link.address, session_timeout_ms=1000) as far,
        MasterWorker(zk, path, "master:1", worker=False) as master,
        MasterWorker(far, path, "worker:1", candidate=False) as worker,
    ):
        tasks = worker.assignments()
        await master.submit("a")
        await read_until(tasks, 1)
        link.hold("requests")
        await read_until(tasks, 0)
        link.release()
        await read_until(tasks, 1)


@pytest.mark.usefixtures("short_outages")
class TestAnUndoTakesBackOnlyItsOwnEffect:
    async def test_lease(self, zk: Client, far: Client, link: Link, path: str) -> None:
        lease, rival = Lease(far, path, "host1", duration_ms=60_000), Lease(zk, path, "host2", duration_ms=0)
        assert await rival.obtain()
        await abandon(link, b"host1", lease.obtain)
        await finish_undo(link, far)
        assert await rival.obtain()
        assert await lease.obtain()
        await abandon(link, b"host1", lease.obtain)
        await finish_undo(link, far)
        assert not await rival.obtain()

    async def test_first_addition_to_a_counter(self, zk: Client, far: Client, link: Link, path: str) -> None:
        await abandon(link, b"777", partial(Counter(far, path, default=777).add, 1))
        assert await Counter(zk, path, default=777).add(5) == 782
        await finish_undo(link, far)
        assert await Counter(zk, path).get() == 782

    async def test_addition_to_a_counter_that_is_reset(self, zk: Client, far: Client, link: Link, path: str) -> None:
        await Counter(zk, path).add(0)
        await abandon(link, b"777", partial(Counter(far, path).add, 777))
        await zk.multi([coordination.Delete(path), coordination.Create(path, b"5")])
        await finish_undo(link, far)
        assert await Counter(zk, path).get() == 5

    async def test_offer_of_an_item_that_is_claimed(self, zk: Client, far: Client, link: Link, path: str) -> None:
        await zk.ensure_path(f"{path}/entries")
        await abandon(link, b"<job>", partial(LockingQueue(far, path).offer, b"<job>"))
        async with LockingQueue(zk, path).take():
            await finish_undo(link, far)
            assert await LockingQueue(zk, path).size() == 1

    async def test_take_from_a_queue_that_is_recreated(self, zk: Client, far: Client, link: Link, path: str) -> None:
        await zk.create(path, container=True)
        await Queue(zk, path).offer(b"first")
        await abandon(link, b"qn-0000000000\xff\xff\xff\xff", Queue(far, path).take)
        await zk.delete(path)
        await Queue(zk, path).offer(b"second")
        await finish_undo(link, far)
        assert await Queue(zk, path).items() == [b"second", b"first"]

    @pytest.mark.parametrize("kind", [ServiceType.DYNAMIC, ServiceType.STATIC])
    async def test_registration(self, zk: Client, far: Client, link: Link, path: str, kind: ServiceType) -> None:
        instance = ServiceInstance("shop", "10.0.0.1", 80, id="a", service_type=kind)
        discovery = ServiceDiscovery(far, path)
        await zk.ensure_path(f"{path}/shop")
        if kind.is_dynamic:
            await discovery.register(instance)
        await abandon(link, b"10.0.0.1", partial(discovery.register, instance))
        if not kind.is_dynamic:
            await ServiceDiscovery(zk, path).register(instance)
        await finish_undo(link, far)
        assert await zk.children(f"{path}/shop") == ["a"]


async def test_a_cancelled_write_that_is_applied_late_is_not_taken_for_the_next_one(
    zk: Client, path: str, short_outages: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The connection is lost while the write waits for the server's disk, and the server applies it afterwards."""
    await Counter(zk, path).add(0)
    multi, pending, is_cancelled, is_applied = zk.multi, [], trio.Event(), trio.Event()

    async def lose_first(operations: list[coordination.Set]) -> object:
        if not pending:
            pending.append(operations)
            scope.cancel()
            await is_cancelled.wait()
            raise coordination.ConnectionLossError
        if not is_applied.is_set():
            is_applied.set()
            await multi(pending[0])
        return await multi(operations)

    monkeypatch.setattr(zk, "multi", lose_first)
    with trio.CancelScope() as scope:
        await Counter(zk, path).add(100)
    is_cancelled.set()
    await until_undone(zk)
    await Counter(zk, path).add(1)
    assert await Counter(zk, path).get() == 1


async def test_a_late_take_does_not_delete_an_item_of_a_recreated_queue(
    zk: Client, far: Client, link: Link, path: str
) -> None:
    """The first parent is a container, as earlier releases created it."""
    await zk.create(path, container=True)
    await Queue(zk, path).offer(b"monday")
    taken = []

    async def take() -> None:
        taken.append(await Queue(far, path).take())

    link.hold("requests", b"qn-0000000000\xff\xff\xff\xff")  # the delete
    async with trio.open_nursery() as nursery:
        nursery.start_soon(take)
        await link.holding.wait()
        taken.append(await Queue(zk, path).take())
        await zk.delete(path)
        await Queue(zk, path).offer(b"tuesday")
        link.release()
    assert taken == [b"monday", b"tuesday"]


async def test_a_cancelled_lock_leaves_no_container_that_never_had_a_child(
    zk: Client, far: Client, link: Link, path: str, short_outages: None
) -> None:
    """The server would keep such a container for ever."""
    await zk.create(path)
    await abandon(link, b"/lock\0\0\0\0", Lock(far, f"{path}/lock").acquire)
    await finish_undo(link, far)
    stat = await zk.exists(f"{path}/lock")
    assert stat is None or (stat.num_children, stat.cversion) == (0, 2)
