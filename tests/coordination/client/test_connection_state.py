"""Tests for the connection states, `last_heard`, and changing the session timeout."""

import time
from typing import Any

import pytest
import trio

import coordination
from coordination import ConnectionState
from coordination.client.connection_state import ConnectionStateManager
from coordination.testing import ephemeral_owner

CONNECTED, SUSPENDED, LOST = ConnectionState


async def test_the_session_survives_a_server_restart(own: Any) -> None:
    with trio.fail_after(30):
        async with coordination.connect(own.connect, session_timeout_ms=20_000) as zk:
            session = zk.session_id
            states = zk.states()
            assert await anext(states) is CONNECTED
            await zk.create("/mine", ephemeral=True)
            with zk.while_connected() as scope, zk.while_connected(ends_on=LOST) as tolerant:
                await trio.to_thread.run_sync(own.kill)
                await trio.sleep_forever()
            assert scope.cancelled_caught
            assert not tolerant.cancelled_caught
            assert await anext(states) is SUSPENDED
            await trio.to_thread.run_sync(own.restart)
            assert await anext(states) is CONNECTED
            assert zk.session_id == session
            assert await zk.exists("/mine") is not None


async def test_session_expiry_reaches_scopes_iterators_and_calls(zk: coordination.Client, root: str) -> None:
    states = zk.states()
    await zk.create(f"{root}/mine", ephemeral=True)
    with zk.while_connected(ends_on=LOST) as scope:
        await coordination.close_session(zk.hosts, zk.session_id, zk.session_password)
        await trio.sleep_forever()
    assert scope.cancelled_caught
    await zk.wait_for(LOST)
    seen = [await anext(states), await anext(states), await anext(states)]
    assert seen == [CONNECTED, SUSPENDED, LOST]
    with pytest.raises(coordination.SessionExpiredError):
        await zk.wait_for(CONNECTED)
    for operation in (zk.get(root), zk.create(f"{root}/b"), zk.set_session_timeout(5000)):
        with pytest.raises(coordination.SessionExpiredError):
            await operation
    old = zk.session_id
    await zk.new_session()
    assert zk.state is CONNECTED
    assert await anext(states) is CONNECTED
    assert zk.session_id != old
    assert await zk.children(root) == []


async def test_pings_keep_last_heard_recent_on_an_idle_connection(zk: coordination.Client, shared: Any) -> None:
    async with coordination.connect(shared.connect, session_timeout_ms=9000) as idle:
        heard_s = idle.last_heard()
        with idle.while_connected() as scope:  # without pings, the client would give up the connection after 6 s
            while idle.last_heard() == heard_s:  # noqa: ASYNC110 - no event reports the reply to a ping
                await trio.sleep(0.05)
        assert not scope.cancelled_caught
        assert idle.last_heard() > heard_s


async def test_a_silent_server_is_dropped_after_two_thirds_of_the_timeout(own: Any) -> None:
    async with coordination.connect(own.connect, session_timeout_ms=900, close_timeout_ms=100) as zk:
        process = own.members[0] if hasattr(own, "members") else own
        process.pause()
        try:
            with trio.fail_after(20):
                await zk.wait_for(SUSPENDED)
                assert time.monotonic() - zk.last_heard() >= 0.6
                await zk.aclose()
        finally:
            process.resume()


def test_lost_is_never_skipped() -> None:
    async def main() -> None:
        board = ConnectionStateManager()
        board.publish(CONNECTED)

        async def follow() -> None:
            assert await board.wait_until(lambda state: state is LOST) is LOST

        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow)
            await trio.testing.wait_all_tasks_blocked()
            board.publish(LOST)
            board.publish(CONNECTED)  # before the waiting task has run

    import trio.testing

    trio.run(main)


async def test_a_scope_opened_in_its_ending_state_is_cancelled_at_once() -> None:
    board = ConnectionStateManager()
    for ends_on in (SUSPENDED, LOST):
        with board.scope_until(ends_on) as scope:
            await trio.lowlevel.checkpoint()
        assert scope.cancelled_caught is (ends_on is SUSPENDED)
    board.publish(LOST)
    with board.scope_until(SUSPENDED) as scope:
        await trio.lowlevel.checkpoint()
    assert scope.cancelled_caught


async def test_a_suspended_session_is_assumed_lost_after_its_timeout(own: Any) -> None:
    """By then the server may have expired the session and given its lock to another client."""
    with trio.fail_after(20):
        async with coordination.connect(own.connect, session_timeout_ms=600, close_timeout_ms=100) as zk:
            with zk.while_connected(ends_on=LOST) as scope:
                await trio.to_thread.run_sync(own.kill)
                await trio.sleep_forever()
            assert scope.cancelled_caught
            assert zk.state is SUSPENDED
            assert time.monotonic() >= zk.alive_until() > zk.last_heard()
            # A busy machine delays the cancellation, but not the deadline.
            clock_offset_s = time.monotonic() - trio.current_time()
            assert scope.deadline + clock_offset_s - zk.last_heard() < 0.9


async def test_concurrent_ensure_session_calls_share_one_new_session(zk: coordination.Client) -> None:
    await zk.ensure_session()
    old = zk.session_id
    await coordination.close_session(zk.hosts, old, zk.session_password)
    await zk.wait_for(LOST)
    sessions = set()

    async def renew() -> None:
        await zk.ensure_session()
        sessions.add(zk.session_id)

    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(renew)
    assert len(sessions) == 1
    assert old not in sessions
    await zk.aclose()
    with pytest.raises(coordination.ConnectionClosedError):
        await zk.ensure_session()


async def test_the_server_clamps_the_session_timeout(shared: Any) -> None:
    async with coordination.connect(shared.connect, session_timeout_ms=1) as zk:
        assert zk.session_timeout_ms == 100  # the servers' minimum, see coordination.testing


async def test_set_session_timeout_keeps_the_session_and_its_watches(zk: coordination.Client, root: str) -> None:
    await zk.create(f"{root}/mine", ephemeral=True)
    session, states = zk.session_id, zk.states()
    async with zk.watch_data(root) as changes:
        await anext(changes)
        for wanted_ms in (30_000, 9000):
            assert await zk.set_session_timeout(wanted_ms) == wanted_ms == zk.session_timeout_ms
        assert zk.session_id == session
        assert await zk.exists(f"{root}/mine") is not None
        await zk.set(root, b"x")
        assert (await anext(changes))[0] == b"x"
    assert await anext(states) is ConnectionState.CONNECTED
    with trio.move_on_after(0):
        raise AssertionError(f"a planned re-attach told {await anext(states)}")


async def test_calls_succeed_during_set_session_timeout(zk: coordination.Client, root: str) -> None:
    """The reconnect waits for calls in flight, and later calls wait for the reconnect."""
    made = 0

    async def make(task: int) -> None:
        nonlocal made
        for i in range(20):
            await zk.create(f"{root}/{task}-{i}")
            made += 1

    async with trio.open_nursery() as nursery:
        for task in range(5):
            nursery.start_soon(make, task)
        for wanted_ms in (15_000, 16_000, 17_000):
            await zk.set_session_timeout(wanted_ms)
    assert made == len(await zk.children(root)) == 100


async def test_the_server_expires_the_session_by_the_new_timeout(
    shared: Any, zk: coordination.Client, root: str
) -> None:
    path = f"{root}/mine"
    with ephemeral_owner.start(shared.connect, path, session_timeout_ms=30_000, then_timeout_ms=800) as held:
        assert held.session_timeout_ms == 800
        async with zk.watch_exists(path) as changes:
            assert await anext(changes) is not None
            paused = time.monotonic()
            held.pause()
            with trio.fail_after(15):  # the old timeout would take 20 to 30 s
                assert await anext(changes) is None
            # The timeout counts from the last ping, which may be up to 2/3 of the timeout before the pause.
            assert time.monotonic() - paused > 0.2


RESTARTS = 3
TASKS = 20


async def test_writes_while_the_server_is_killed(own: Any) -> None:
    """Acknowledged writes survive repeated kills, and each of many concurrent tasks gets its own replies."""
    acknowledged: set[str] = set()
    unknown: set[str] = set()
    told: set[str] = set()
    stopping = trio.Event()

    async def write(zk: coordination.Client, task: int) -> None:
        i = 0
        while not stopping.is_set():
            name = f"{task}-{i}"
            try:
                assert await zk.create(f"/all/{name}", name.encode()) == f"/all/{name}"
                acknowledged.add(name)
            except coordination.ConnectionLossError:
                unknown.add(name)
            i += 1

    async def follow(zk: coordination.Client) -> None:
        async with zk.watch_children("/all") as changes:
            async for names in changes:
                told.clear()
                told.update(names or ())
                if stopping.is_set() and acknowledged <= told:
                    return

    with trio.fail_after(50):
        async with coordination.connect(own.connect, session_timeout_ms=20_000) as zk:
            session = zk.session_id
            await zk.create("/all")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(follow, zk)
                for task in range(TASKS):
                    nursery.start_soon(write, zk, task)
                for _ in range(RESTARTS):
                    before = len(acknowledged)
                    await trio.to_thread.run_sync(own.restart)
                    await zk.wait_for(ConnectionState.CONNECTED)
                    while len(acknowledged) < before + 2 * TASKS:
                        await trio.lowlevel.checkpoint()
                        await zk.exists("/all")
                stopping.set()
                await zk.create("/all/last")
                acknowledged.add("last")
            present = set(await zk.children("/all"))
            assert zk.session_id == session
            for name in list(acknowledged)[:: max(1, len(acknowledged) // 50)]:
                value, stat = await zk.get(f"/all/{name}")
                assert value in (name.encode(), b"")
                assert stat.version == 0
    assert acknowledged <= present
    # Any unacknowledged znode that exists must have been in flight when the server died.
    assert present - acknowledged <= unknown
