"""Tests for the caches, `PersistentNode` and `Party`, which must converge to the server's state after any fault."""

import json
from typing import Any

import pytest
import trio

import coordination
from coordination.recipes.base import OwnZnode
from coordination.recipes.cache import (
    Change,
    ChildrenCache,
    ConfigWatcher,
    Kind,
    NodeCache,
    TreeCache,
    Znode,
    differences,
)
from coordination.recipes.party import Party
from coordination.recipes.persistent_node import PersistentNode
from coordination.wire.records import Stat

ADDED, CHANGED, REMOVED = Kind


def znode(czxid: int, mzxid: int) -> Znode:
    return Znode("/a", b"", Stat(czxid, mzxid, 0, 0, 0, 0, 0, 0, 0, 0, 0))


@pytest.mark.parametrize(
    ("old", "new", "kinds"),
    [
        (None, None, []),
        (None, znode(1, 1), [ADDED]),
        (znode(1, 1), None, [REMOVED]),
        (znode(1, 1), znode(1, 1), []),
        (znode(1, 1), znode(1, 2), [CHANGED]),
        (znode(1, 1), znode(3, 3), [REMOVED, ADDED]),
    ],
)
def test_differences(old: Znode | None, new: Znode | None, kinds: list[Kind]) -> None:
    assert [change.kind for change in differences(old, new)] == kinds


async def next_change(changes: Any) -> tuple[Kind, str, bytes]:
    with trio.fail_after(10):
        change: Change = await anext(changes)
    return change.kind, change.znode.path, change.znode.value


async def test_a_tree_cache_follows_a_subtree(zk: coordination.Client, other: coordination.Client, path: str) -> None:
    await other.create(f"{path}/a/b", b"1", makepath=True)
    heard = []
    async with TreeCache(zk, path) as cache:
        cache.listen(heard.append)
        assert [(znode.path, znode.value) for znode in cache] == [
            (path, b""),
            (f"{path}/a", b""),
            (f"{path}/a/b", b"1"),
        ]
        changes = cache.changes()
        for name in ("", "/a", "/a/b"):
            assert await next_change(changes) == (ADDED, path + name, b"1" if name == "/a/b" else b"")
        await other.set(f"{path}/a/b", b"2")
        assert await next_change(changes) == (CHANGED, f"{path}/a/b", b"2")
        await other.delete(f"{path}/a", recursive=True)
        assert {await next_change(changes), await next_change(changes)} == {
            (REMOVED, f"{path}/a/b", b"2"),
            (REMOVED, f"{path}/a", b""),
        }
        assert cache.get(f"{path}/a") is None
        assert len(cache) == 1
    assert [change.kind for change in heard] == [CHANGED, REMOVED, REMOVED]
    with pytest.raises(StopAsyncIteration):
        await anext(changes)


async def test_caches_respect_their_depth(zk: coordination.Client, path: str) -> None:
    async with NodeCache(zk, path) as node, ChildrenCache(zk, path) as children:
        assert (node.znode, len(children)) == (None, 0)
        changes = children.changes()
        await zk.create(f"{path}/a/below", makepath=True)
        await zk.create(f"{path}/b")
        while (await next_change(changes))[1] != f"{path}/b":
            pass
        assert list(children.children) == ["a", "b"]
        assert node.znode is not None
        assert len(node) == 1


async def test_no_final_state_is_missed_across_a_lost_session(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    for name in ("stays", "changes", "goes", "bounces"):
        await other.create(f"{path}/{name}", makepath=True)
    async with ChildrenCache(zk, path) as cache:
        changes = cache.changes()
        for _ in range(5):
            await next_change(changes)
        await coordination.close_session(zk.hosts, zk.session_id, zk.session_password)
        await other.set(f"{path}/changes", b"x")
        await other.delete(f"{path}/goes")
        await other.delete(f"{path}/bounces")
        await other.create(f"{path}/bounces")
        told = {await next_change(changes) for _ in range(4)}
        assert told == {
            (CHANGED, f"{path}/changes", b"x"),
            (REMOVED, f"{path}/goes", b""),
            (REMOVED, f"{path}/bounces", b""),
            (ADDED, f"{path}/bounces", b""),
        }


async def test_an_error_in_the_block_is_raised_unwrapped(zk: coordination.Client, path: str) -> None:
    with pytest.raises(KeyError):
        async with NodeCache(zk, path):
            raise KeyError


async def test_a_cache_with_lost_replies(other: coordination.Client, unlucky: coordination.Client, path: str) -> None:
    await other.create(f"{path}/a", makepath=True)
    async with TreeCache(unlucky, path) as cache:
        changes = cache.changes()
        await other.set(f"{path}/a", b"x")
        await other.create(f"{path}/last")
        while (await next_change(changes))[1] != f"{path}/last":
            pass
        assert [znode.value for znode in cache] == [b"", b"x", b""]


async def test_config_watcher_keeps_the_last_valid_value(zk: coordination.Client, path: str) -> None:
    async with ConfigWatcher(zk, path, json.loads, default=0) as config:
        values = config.changes()
        assert await anext(values) == 0
        await zk.create(path, b"1")
        assert await anext(values) == 1
        await zk.set(path, b"{")
        await zk.delete(path)
        await zk.create(path, b"[")
        await zk.set(path, b"2")
        assert await anext(values) == 2
        assert (config.value, config.error) == (2, None)
        await zk.set(path, b"{")
        with trio.fail_after(10):
            while config.error is None:
                await zk.exists(path)
        assert config.value == 2


async def test_a_persistent_node_is_recreated_if_deleted_right_after_its_creation(
    zk: coordination.Client, other: coordination.Client, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A watch that saw no znode before and sees none afterwards reports no change."""
    put = OwnZnode.put

    async def put_and_delete(*arguments: Any, **options: Any) -> OwnZnode:
        monkeypatch.undo()
        own = await put(*arguments, **options)
        await other.delete(path)
        return own

    monkeypatch.setattr(OwnZnode, "put", put_and_delete)
    async with PersistentNode(zk, path), other.watch_exists(path) as changes:
        with trio.fail_after(10):
            while await anext(changes) is None:
                pass


async def test_a_persistent_node_is_recreated(zk: coordination.Client, other: coordination.Client, path: str) -> None:
    async with other.watch_data(path) as changes:
        assert await anext(changes) is None
        async with PersistentNode(zk, path, b"1") as node:
            with trio.fail_after(20):
                assert (await anext(changes))[0] == b"1"
                await other.delete(path)
                while (await anext(changes) or (b"gone",))[0] != b"1":
                    pass
                await node.set(b"2")
                while (await anext(changes) or (b"gone",))[0] != b"2":
                    pass
                old = zk.session_id
                await coordination.close_session(zk.hosts, zk.session_id, zk.session_password)
                while (found := await anext(changes)) is None or found[1].ephemeral_owner == old:
                    pass
                assert found[0] == b"2"
        assert await other.exists(path) is None


async def test_a_persistent_node_replaces_a_leftover_znode(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    await other.create(path, b"old", ephemeral=True)
    async with PersistentNode(zk, path, b"new"):
        value, stat = await other.get(path)
        assert (value, stat.ephemeral_owner) == (b"new", zk.session_id)


async def test_a_persistent_node_with_lost_replies(
    other: coordination.Client, unlucky: coordination.Client, path: str
) -> None:
    async with PersistentNode(unlucky, path, b"x") as node:
        assert (await other.get(path))[0] == b"x"
        await node.set(b"y")
        assert (await other.get(path))[0] == b"y"
    assert await other.exists(path) is None


async def test_a_party(zk: coordination.Client, other: coordination.Client, path: str) -> None:
    async with Party(zk, path, b"one") as party:
        changes = party.changes()
        async with Party(other, path, b"two") as second, Party(other, path) as onlooker:
            assert list(second) == list(onlooker) == [b"one", b"two"]
            with trio.fail_after(10):
                assert [await anext(changes), await anext(changes)] == [[b"one"], [b"one", b"two"]]
        with trio.fail_after(10):
            assert await anext(changes) == [b"one"]
        assert len(party) == 1


@pytest.mark.parametrize("kind", [NodeCache, Party])
async def test_changes_end_with_the_block_and_resume_with_the_next(
    zk: coordination.Client, path: str, kind: Any
) -> None:
    async with kind(zk, path) as cache:
        pass
    with trio.fail_after(30):
        assert len([change async for change in cache.changes()]) <= 1
        async with cache:
            changes = cache.changes()
            await zk.create(f"{path}/a", b"member", makepath=True)
            assert await anext(changes) or await anext(changes)
