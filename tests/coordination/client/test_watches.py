"""Tests for the watch iterators: changes to a znode or subtree, reconnects, and session expiry."""

import time
from contextlib import nullcontext
from functools import partial
from typing import Any

import pytest
import trio
import trio.testing

import coordination
from coordination import ConnectionState
from coordination.client.kazoo_handler import KazooConnection


async def test_data_changes_are_delivered_in_order(
    zk: coordination.Client, other: coordination.Client, root: str
) -> None:
    path = f"{root}/a"
    async with zk.watch_data(path) as changes:
        assert await anext(changes) is None
        await other.create(path, b"1")
        item = await anext(changes)
        assert (item[0], item[1].version) == (b"1", 0)
        await other.set(path, b"2")
        item = await anext(changes)
        assert (item[0], item[1].version) == (b"2", 1)
        await other.delete(path)
        assert await anext(changes) is None
        await other.create(path, b"3")
        assert (await anext(changes))[0] == b"3"


async def test_child_changes_are_delivered_in_order(
    zk: coordination.Client, other: coordination.Client, root: str
) -> None:
    parent = f"{root}/p"
    async with zk.watch_children(parent) as changes:
        assert await anext(changes) is None
        await other.create(parent)
        assert await anext(changes) == []
        await other.create(f"{parent}/b")
        assert await anext(changes) == ["b"]
        await other.create(f"{parent}/a")
        assert await anext(changes) == ["a", "b"]
        await other.delete(parent, recursive=True)
        async for names in changes:
            if names is None:
                break


async def test_watch_exists_yields_the_stat(zk: coordination.Client, other: coordination.Client, root: str) -> None:
    path = f"{root}/a"
    async with zk.watch_exists(path) as changes:
        assert await anext(changes) is None
        _, created = await other.create2(path)
        assert await anext(changes) == created
        changed = await other.set(path, b"x")
        assert await anext(changes) == changed
        await other.delete(path)
        assert await anext(changes) is None


async def test_rapid_changes_are_merged_into_one_item(
    zk: coordination.Client, other: coordination.Client, root: str
) -> None:
    async with zk.watch_data(root) as changes:
        await anext(changes)
        for i in range(20):
            await other.set(root, b"%d" % i)
        await zk.sync(root)
        assert (await anext(changes))[0] == b"19"
        with trio.move_on_after(0.2) as silence:
            await anext(changes)
        assert silence.cancelled_caught  # nothing else changed


async def test_a_recreated_child_is_reported(zk: coordination.Client, other: coordination.Client, root: str) -> None:
    await other.create(f"{root}/a")
    async with zk.watch_children(root) as changes:
        assert await anext(changes) == ["a"]
        await other.multi([coordination.Delete(f"{root}/a"), coordination.Create(f"{root}/a")])
        assert await anext(changes) == ["a"]  # the same name, but a new znode


async def test_all_streams_on_one_path_are_notified(
    zk: coordination.Client, other: coordination.Client, root: str
) -> None:
    async with zk.watch_data(root) as one, zk.watch_data(root) as two:
        async with zk.watch_data(root) as gone:
            await anext(gone)
        await anext(one)
        await anext(two)
        await other.set(root, b"x")
        for stream in (one, two):
            item = await anext(stream)
            assert item[0] == b"x"


async def test_a_cancelled_wait_misses_nothing(zk: coordination.Client, other: coordination.Client, root: str) -> None:
    async with zk.watch_data(root) as changes:
        await anext(changes)
        for i in range(20):
            # Cancel almost immediately, so that the read is interrupted at different points.
            with trio.move_on_after(0.0005 * i):
                await anext(changes)
        await other.set(root, b"x")
        with trio.move_on_after(0):
            await anext(changes)
        assert (await anext(changes))[0] == b"x"


async def test_a_watch_event_reaches_its_task_quickly(
    zk: coordination.Client, other: coordination.Client, root: str
) -> None:
    """This only shows that no timer delays the event. The benchmarks measure the time."""
    spent_ms = []
    async with zk.watch_exists(root) as changes:
        await anext(changes)
        for _ in range(30):
            started = time.perf_counter()
            await other.set(root, b"")
            await anext(changes)
            spent_ms.append((time.perf_counter() - started) * 1000)
    assert min(spent_ms) < 20


async def test_a_zxid_is_delivered_only_with_a_reply_that_follows_its_events(
    zk: coordination.Client, other: coordination.Client, root: str
) -> None:
    async with zk.watch_data(root) as changes:
        await anext(changes)
        zxid = (await other.set(root, b"new")).mzxid
        await anext(changes)
        assert zk.has_delivered(zk._session.kazoo.last_zxid)
        assert zk._session.kazoo.last_zxid >= zxid
        zk._session._callbacks.post(lambda: None)  # as an event that has yet to reach its watch
        assert not zk.has_delivered(zk._session.kazoo.last_zxid)


async def test_streams_report_changes_missed_during_a_restart(own: Any) -> None:
    hosts = own.connect
    with trio.fail_after(30):
        async with coordination.connect(hosts, session_timeout_ms=20_000) as zk:
            await zk.create("/a", b"before")
            async with zk.watch_data("/a") as data, zk.watch_children("/") as children, zk.watch_exists("/b") as exists:
                assert await anext(data) is not None
                await anext(children)
                assert await anext(exists) is None
                await trio.to_thread.run_sync(own.restart)
                # Another client makes changes, possibly before the first has reconnected.
                async with coordination.connect(hosts, session_timeout_ms=20_000) as other:
                    await other.multi([coordination.Set("/a", b"after"), coordination.Create("/b")])
                    item = await anext(data)
                    assert item[0] == b"after"
                    assert "b" in (await anext(children) or ())
                    assert await anext(exists) is not None
            assert zk.state is ConnectionState.CONNECTED


async def test_session_expiry_ends_the_stream(zk: coordination.Client, other: coordination.Client, root: str) -> None:
    async with zk.watch_data(root) as changes:
        await anext(changes)
        closed = await coordination.close_session(zk.hosts, zk.session_id, zk.session_password)
        assert closed is coordination.CloseOutcome.CLOSED
        with pytest.raises(coordination.SessionExpiredError):
            await anext(changes)
    await zk.new_session()
    async with zk.watch_data(root) as changes:
        await anext(changes)
        await other.set(root, b"x")
        assert (await anext(changes))[0] == b"x"


async def test_iterating_outside_the_block_raises(zk: coordination.Client, root: str) -> None:
    with pytest.raises(RuntimeError, match="async with"):
        await anext(zk.watch_data(root))


async def test_exited_streams_leave_no_state_behind(zk: coordination.Client, root: str) -> None:
    for i in range(50):
        async with zk.watch_data(f"{root}/{i}") as changes:
            assert await anext(changes) is None
    async with zk.watch_children(root) as changes, zk.watch_data(f"{root}/0") as again:
        await anext(changes)
        assert await anext(again) is None
        for i in range(50):
            await zk.create(f"{root}/{i}")  # would fire any watch that is still set
        assert await anext(again) is not None
    await zk.create(f"{root}/last")
    await zk.set(f"{root}/0", b"x")
    await zk.sync(root)
    assert len(zk._session.watches) == 0


async def test_waiting_for_a_deletion_leaves_no_watch(
    zk: coordination.Client, other: coordination.Client, root: str
) -> None:
    await zk.wait_until_deleted(f"{root}/none")
    await zk.create(f"{root}/a")
    async with trio.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(zk.wait_until_deleted, f"{root}/a")
        await trio.testing.wait_all_tasks_blocked(0.05)
        await other.set(f"{root}/a", b"x")
        await other.delete(f"{root}/a")
    assert len(zk._session.watches) == 0


async def collect(changes: Any, expected: set[str]) -> None:
    """Read items until all paths in `expected` have been reported. Fail on any other path."""
    told: set[str] = set()
    with trio.fail_after(10):
        while told != expected:
            told |= await anext(changes)
            assert told <= expected


async def test_watch_tree_reports_the_whole_subtree(
    zk: coordination.Client, other: coordination.Client, root: str
) -> None:
    async with zk.watch_tree(f"{root}/a") as changes, zk.watch_tree(f"{root}/a", recursive=False) as flat:
        assert await anext(changes) is None
        assert await anext(flat) is None
        await other.create(f"{root}/a")
        await other.create(f"{root}/a/b")
        await other.create(f"{root}/beside")
        await collect(changes, {f"{root}/a", f"{root}/a/b"})
        await other.set(f"{root}/a/b", b"x")
        await other.delete(f"{root}/a", recursive=True)
        await collect(changes, {f"{root}/a", f"{root}/a/b"})
        await collect(flat, {f"{root}/a"})


async def test_watch_tree_under_a_chroot(zk: coordination.Client, root: str) -> None:
    async with coordination.connect(zk.hosts + root) as inside, inside.watch_tree("/") as changes:
        assert await anext(changes) is None
        await zk.create(f"{root}/a")
        await collect(changes, {"/a"})


async def test_watch_tree_yields_none_after_a_reconnect(own: Any) -> None:
    async with coordination.connect(own.connect, session_timeout_ms=20_000) as zk:
        await zk.create("/a")
        async with zk.watch_tree("/a") as changes:
            assert await anext(changes) is None
            await trio.to_thread.run_sync(own.restart)
            with trio.fail_after(20):
                assert await anext(changes) is None
            await zk.set("/a", b"x")
            await collect(changes, {"/a"})


async def test_session_expiry_ends_the_tree_watch(zk: coordination.Client, root: str) -> None:
    async with zk.watch_tree(root) as changes:
        assert await anext(changes) is None
        await coordination.close_session(zk.hosts, zk.session_id, zk.session_password)
        await zk.wait_for(coordination.ConnectionState.LOST)
        with trio.fail_after(10), pytest.raises(coordination.SessionExpiredError):
            await anext(changes)


@pytest.mark.parametrize("shared", ["ours"], indirect=True)  # Apache ZooKeeper sends no burst, but each event by itself
async def test_a_burst_of_watch_events_is_read_in_few_passes(
    zk: coordination.Client, root: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    created = {f"{root}/{number:0200}" for number in range(500)}  # the events do not fit into one read
    passes, read_header = list[float](), KazooConnection._read_header

    def counted(connection: KazooConnection, timeout: float) -> Any:
        passes.append(timeout)
        return read_header(connection, timeout)

    async with zk.watch_tree(root) as changes:
        await anext(changes)
        monkeypatch.setattr(KazooConnection, "_read_header", counted)
        await zk.multi([coordination.Create(path) for path in created])
        assert await anext(changes) == created
    assert len(passes) < 50


@pytest.mark.parametrize("has_tree_watch", [False, True])
async def test_a_stream_reads_again_only_for_its_own_kind_of_change(
    zk: coordination.Client, other: coordination.Client, root: str, has_tree_watch: bool
) -> None:
    async def is_stale(stream: Any) -> bool:
        await zk.sync()  # its reply follows the watch events
        is_set = stream._stale.is_set()
        await stream.read()
        return is_set

    await other.create(f"{root}/child")
    async with zk.watch_tree(root) if has_tree_watch else nullcontext() as tree:
        if has_tree_watch:
            await anext(tree)
        async with zk.watch_data(root) as data, zk.watch_children(root) as children:
            await anext(data)
            await anext(children)
            for change, stale in [
                (partial(other.set, root, b"new"), {"data"}),
                (partial(other.create, f"{root}/second"), {"children"}),
                (partial(other.set, f"{root}/child", b"new"), set()),
                (partial(other.create, f"{root}/child/grandchild"), set()),
                (partial(other.delete, f"{root}/second"), {"children"}),
            ]:
                await change()
                streams = {"data": data, "children": children}
                assert {name for name, stream in streams.items() if await is_stale(stream)} == stale, change
