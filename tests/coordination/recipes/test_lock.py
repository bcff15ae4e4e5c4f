"""Tests for locks, elections and leases: exclusion, ordering, and cleanup of znodes."""

from typing import Any

import pytest
import trio
import trio.testing

import coordination
from coordination.recipes.base import in_order
from coordination.recipes.election import Election, Stage
from coordination.recipes.lease import Lease, LeaseExpiredError, free_in_ms, lease_value
from coordination.recipes.lock import Lock, ReadWriteLock, Semaphore, SimpleLock, last_writer_before, lock_prefix
from coordination.testing.apache import ask
from tests.coordination.forked_server import serve
from tests.coordination.recipes.conftest import ends_with_the_session, grants, until_children


def test_contenders_are_ordered_by_sequence_number_only() -> None:
    names = ["x-99-0000000002", "x-7-0000000010", "note", "x--5-0000000001", "x-7-00000003"]
    assert in_order(names) == ["x--5-0000000001", "x-99-0000000002", "x-7-0000000010"]


@grants
async def test_one_holder_at_a_time(zk: coordination.Client, other: coordination.Client, path: str, make: Any) -> None:
    holders = 0

    async def work(client: coordination.Client) -> None:
        nonlocal holders
        lock = make(client, path)
        for _ in range(3):
            async with lock:
                assert lock.is_owner
                holders += 1
                await trio.testing.wait_all_tasks_blocked()
                assert holders == 1
                holders -= 1
        assert not lock.is_owner

    async with trio.open_nursery() as nursery:
        for client in (zk, zk, other):
            nursery.start_soon(work, client)


async def test_the_lock_is_fair_and_tokens_grow(zk: coordination.Client, other: coordination.Client, path: str) -> None:
    tokens = []
    first = Lock(zk, path, b"first")
    assert await first.acquire()
    assert first.id.startswith(f"{path}/{lock_prefix(zk.session_id)}")

    async def wait(client: coordination.Client, number: int) -> None:
        async with Lock(client, path, b"%d" % number) as lock:
            tokens.append((number, lock.fencing_token))

    async with trio.open_nursery() as nursery:
        for number in range(6):
            nursery.start_soon(wait, (zk, other)[number % 2], number)
            await until_children(zk, path, number + 2)
        assert await first.contenders() == [b"first", *(b"%d" % number for number in range(6))]
        token = first.fencing_token
        await first.release()
    assert [number for number, _ in tokens] == list(range(6))
    assert sorted({token, *(token for _, token in tokens)}) == [token, *(token for _, token in tokens)]


@grants
async def test_a_timeout_leaves_nothing_behind(
    zk: coordination.Client, other: coordination.Client, path: str, make: Any
) -> None:
    async with make(zk, path):
        waiting = make(other, path)
        with trio.fail_after(20):
            assert not await waiting.acquire(timeout_ms=50)
        assert waiting.id is None
        with pytest.raises(RuntimeError, match="not held"):
            waiting.fencing_token  # noqa: B018
    assert await waiting.acquire(timeout_ms=5000)
    await waiting.release()


@grants
async def test_session_expiry_cancels_the_block(zk: coordination.Client, path: str, make: Any) -> None:
    lock = make(zk, path)
    await ends_with_the_session(zk, lock)
    assert not lock.is_owner
    await zk.new_session()
    assert await lock.acquire(timeout_ms=5000)
    await lock.release()


@grants
async def test_a_lost_reply_leaves_no_orphan(
    other: coordination.Client, unlucky: coordination.Client, path: str, make: Any
) -> None:
    async with make(unlucky, path) as lock:
        assert lock.is_owner
        assert not await make(other, path).acquire(timeout_ms=1)
    assert await make(other, path).acquire(timeout_ms=5000)


@grants
async def test_a_waiter_raises_when_its_session_ends(
    zk: coordination.Client, other: coordination.Client, path: str, make: Any
) -> None:
    async def wait() -> None:
        with pytest.raises(coordination.SessionExpiredError):
            await make(zk, path).acquire()
        told.set()

    told = trio.Event()
    async with make(other, path), trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked(0.1)
        await zk.new_session()
        with trio.fail_after(10):
            await told.wait()


def test_a_reader_waits_for_the_last_writer_before_it() -> None:
    names = ["read-0", "write-1", "read-2", "write-3", "read-4"]
    assert [last_writer_before(names, name) for name in ("read-0", "read-2", "read-4")] == [None, "write-1", "write-3"]


async def test_many_readers_or_one_writer(zk: coordination.Client, other: coordination.Client, path: str) -> None:
    order = []

    async def hold(lock: Any, name: str, task_status: trio.TaskStatus[None]) -> None:
        with trio.CancelScope():
            task_status.started()
            async with lock:
                order.append(name)

    ours, theirs = ReadWriteLock(zk, path), ReadWriteLock(other, path)
    async with trio.open_nursery() as nursery, ours.read(), theirs.read():
        await nursery.start(hold, theirs.write(), "writer")
        while len(await zk.children(path)) < 3:
            pass
        await nursery.start(hold, ours.read(), "reader after it")
        while len(await zk.children(path)) < 4:
            pass
        assert order == []
    assert order == ["writer", "reader after it"]


async def test_a_semaphore_admits_up_to_its_limit(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    inside = most = 0

    async def work(client: coordination.Client) -> None:
        nonlocal inside, most
        for _ in range(3):
            async with Semaphore(client, path, 2):
                inside += 1
                most = max(most, inside)
                await client.exists(path)
                inside -= 1

    async with trio.open_nursery() as nursery:
        for client in (zk, other, zk, other):
            nursery.start_soon(work, client)
    assert most <= 2
    async with Semaphore(zk, path, 2), Semaphore(zk, path, 2):
        assert not await Semaphore(other, path, 2).acquire(timeout_ms=20)
    assert await zk.children(f"{path}/leases") == await zk.children(f"{path}/locks") == []


async def test_an_election_reports_its_stages(zk: coordination.Client, other: coordination.Client, path: str) -> None:
    first, second = Election(zk, path, b"one:1"), Election(other, path, b"two:2")
    stages = second.stages()

    async def stand() -> None:
        async with second:
            assert await first.leader() == b"two:2"

    async with trio.open_nursery() as nursery, first:
        assert first.stage is Stage.ELECTED
        nursery.start_soon(stand)
        seen = [await anext(stages) for _ in range(4)]
        assert seen == [Stage.STOPPED, Stage.OFFER, Stage.DETERMINE, Stage.READY]
        assert await second.leader() == b"one:1"
    assert [await anext(stages) for _ in range(3)] == [Stage.DETERMINE, Stage.ELECTED, Stage.STOPPED]
    assert await first.leader() is None
    await ends_with_the_session(zk, first)
    assert first.stage is Stage.FAILED


def test_a_lease_is_free_after_expiry_or_for_its_holder() -> None:
    value = lease_value("a", 100)
    assert [free_in_ms(value, 1000, now_ms, "b") for now_ms in (1000, 1099, 1100, 5000)] == [100, 1, 0, 0]
    assert free_in_ms(value, 1000, 1000, "a") == 0


async def test_a_lease_outlives_its_session(zk: coordination.Client, other: coordination.Client, path: str) -> None:
    mine = Lease(zk, path, "me", duration_ms=60_000)
    assert await mine.obtain()
    assert await mine.obtain()
    await coordination.close_session(zk.hosts, zk.session_id, zk.session_password)
    theirs = Lease(other, path, "them", duration_ms=50)
    assert not await theirs.obtain()
    assert await Lease(other, path, "me", duration_ms=300).obtain()  # its holder shortens the term
    with trio.fail_after(10), pytest.raises(LeaseExpiredError, match="expired after 50 ms"):  # noqa: PT012
        async with theirs:
            assert theirs.fencing_token > mine.fencing_token
            await trio.sleep_forever()  # cancelled when the lease expires


async def test_a_lease_can_cancel_its_block_without_raising(zk: coordination.Client, path: str) -> None:
    lease = Lease(zk, path, "me", duration_ms=50, raise_on_expiry=False)
    with trio.fail_after(10):
        async with lease:
            await trio.sleep_forever()
    assert lease.cancelled_caught
    async with lease:
        pass
    assert not lease.cancelled_caught


@pytest.mark.parametrize("kind", ["read", "lease"])
async def test_lost_replies(other: coordination.Client, unlucky: coordination.Client, path: str, kind: str) -> None:
    if kind == "lease":
        async with Lease(unlucky, path, "me", duration_ms=60_000):
            assert not await Lease(other, path, "they", duration_ms=500).obtain()
    else:
        async with ReadWriteLock(unlucky, path).read():
            pass
        assert await ReadWriteLock(other, path).write().acquire(timeout_ms=5000)


@pytest.mark.parametrize(("kind", "holder"), [(Lock, "/x-1-0000000000"), (SimpleLock, "")])
async def test_a_lock_waits_behind_a_znode_that_it_may_not_read(
    zk: coordination.Client, other: coordination.Client, path: str, kind: Any, holder: str
) -> None:
    await other.create(path + holder, acl=[(31, "digest", "java:x")], makepath=True)
    lock = kind(zk, path)
    assert not await lock.acquire(timeout_ms=100)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lock.acquire)
        await trio.testing.wait_all_tasks_blocked(0.05)
        await other.delete(path + holder)
    assert lock.is_owner


async def test_renewing_a_lease_moves_the_deadline_of_its_block(zk: coordination.Client, path: str) -> None:
    async with Lease(zk, path, "host1", duration_ms=60_000) as lease:
        deadline_s = trio.current_effective_deadline()
        assert await lease.obtain()
        assert trio.current_effective_deadline() > deadline_s


@pytest.mark.processes
async def test_each_waiter_watches_only_its_predecessor() -> None:
    def watched() -> set[str]:
        return {line for line in ask(server.port, "wchp").splitlines() if line.startswith("/lock/")}

    with serve(options=["--4lw", "wchp"]) as server:
        async with coordination.connect(server.connect) as zk, trio.open_nursery() as nursery:
            assert await Lock(zk, "/lock").acquire()
            for waiters in range(1, 5):
                nursery.start_soon(Lock(zk, "/lock").acquire)
                await until_children(zk, "/lock", waiters + 1)
            predecessors = {f"/lock/{name}" for name in in_order(await zk.children("/lock"))[:-1]}
            with trio.move_on_after(20):
                while watched() != predecessors:
                    await zk.sync()  # lets the last waiter's requests pass
            assert watched() == predecessors
            nursery.cancel_scope.cancel()
