"""Tests for the client's operations: results, errors, ACLs and lost connections."""

import base64
import hashlib
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

import coordination
from coordination import Check, ConnectionState, Create, Delete, Set
from tests.coordination import forked_server

pytestmark = pytest.mark.processes


async def test_create_get_set_and_delete(zk: coordination.Client, root: str) -> None:
    path = f"{root}/a"
    assert await zk.exists(path) is None
    assert await zk.create(path, b"one") == path
    value, stat = await zk.get(path)
    assert (value, stat.version, stat.data_length, stat.ephemeral_owner) == (b"one", 0, 3, 0)
    assert (await zk.set(path, b"two")).version == 1
    assert await zk.exists(path) == (await zk.get(path))[1]
    assert await zk.children(root) == ["a"]
    await zk.delete(path)
    assert await zk.exists(path) is None


async def test_create2_returns_the_stat_of_its_own_txn(zk: coordination.Client, root: str) -> None:
    path, stat = await zk.create2(f"{root}/a", b"x", ephemeral=True)
    assert path == f"{root}/a"
    assert stat.czxid == stat.mzxid == stat.pzxid > 0
    assert stat.ephemeral_owner == zk.session_id


async def test_get_many_reads_several_znodes_in_order(zk: coordination.Client, root: str) -> None:
    await zk.create(f"{root}/a", b"one")
    await zk.create(f"{root}/b")
    items = await zk.get_many([f"{root}/b", f"{root}/missing", f"{root}/a"])
    assert items == [await zk.get(f"{root}/b"), None, await zk.get(f"{root}/a")]

    await zk.create(f"{root}/secret", acl=[(2, "world", "anyone")])
    with pytest.raises(coordination.NoAuthError, match="secret"):
        await zk.get_many([f"{root}/a", f"{root}/secret"])


async def test_get_many_reads_more_than_fits_into_one_reply(zk: coordination.Client, root: str) -> None:
    paths = [await zk.create(f"{root}/{number}", bytes([number]) * 900_000) for number in range(20)]
    with trio.fail_after(30):
        items = await zk.get_many(paths)
    assert [value for value, _ in items] == [bytes([number]) * 900_000 for number in range(20)]


async def test_an_empty_value_is_bytes(zk: coordination.Client, root: str) -> None:
    await zk.create(f"{root}/a")
    assert (await zk.get(f"{root}/a"))[0] == b""
    await zk.set(f"{root}/a", b"")
    assert (await zk.get(f"{root}/a"))[0] == b""


async def test_sequence_numbers_increase_and_are_not_reused(zk: coordination.Client, root: str) -> None:
    first = await zk.create(f"{root}/n-", sequence=True)
    await zk.delete(first)
    second = await zk.create(f"{root}/n-", sequence=True, ephemeral=True)
    bare = await zk.create(f"{root}/", sequence=True)
    assert first == f"{root}/n-0000000000"
    assert second > first
    assert bare.rpartition("/")[2].isdigit()
    assert await zk.children(root) == sorted(path.rpartition("/")[2] for path in (second, bare))


async def test_children_are_sorted_and_come_with_their_parents_stat(zk: coordination.Client, root: str) -> None:
    for name in ("c", "a", "b"):
        await zk.create(f"{root}/{name}")
    names, stat = await zk.children_with_stat(root)
    assert names == ["a", "b", "c"]
    assert (stat.num_children, stat.cversion) == (3, 3)


async def test_makepath_and_ensure_path_create_missing_parents(zk: coordination.Client, root: str) -> None:
    assert await zk.create(f"{root}/a/b/c", b"x", makepath=True) == f"{root}/a/b/c"
    await zk.ensure_path(f"{root}/a/b/d/e")
    await zk.ensure_path(f"{root}/a/b/d/e")
    assert await zk.children(f"{root}/a/b") == ["c", "d"]


async def test_makepath_from_many_tasks_at_once(zk: coordination.Client, root: str) -> None:
    async with trio.open_nursery() as nursery:
        for i in range(10):
            nursery.start_soon(partial(zk.create, f"{root}/deep/er/{i}", makepath=True))
    assert len(await zk.children(f"{root}/deep/er")) == 10


async def test_recursive_delete_removes_the_subtree_and_ignores_a_missing_one(
    zk: coordination.Client, root: str
) -> None:
    await zk.create(f"{root}/a/b/c", makepath=True)
    await zk.delete(f"{root}/a", recursive=True)
    await zk.delete(f"{root}/a", recursive=True)
    assert await zk.children(root) == []


async def test_sync_waits_for_a_reply_of_the_server(zk: coordination.Client, root: str) -> None:
    before = zk.last_heard()
    for _ in range(2):  # `last_heard` may be updated just after the caller wakes up
        await zk.sync(root)
    assert zk.last_heard() > before


REJECTIONS: list[tuple[str, tuple[Any, ...], type[coordination.KeeperError]]] = [
    ("get", ("{root}/none",), coordination.NoNodeError),
    ("set", ("{root}/none", b""), coordination.NoNodeError),
    ("delete", ("{root}/none",), coordination.NoNodeError),
    ("children", ("{root}/none",), coordination.NoNodeError),
    ("create", ("{root}/none/child",), coordination.NoNodeError),
    ("create", ("{root}/full",), coordination.NodeExistsError),
    ("delete", ("{root}/full",), coordination.NotEmptyError),
    ("set", ("{root}/full", b"", 7), coordination.BadVersionError),
    ("delete", ("{root}/full/child", 7), coordination.BadVersionError),
    ("create", ("{root}/ephemeral/child",), coordination.NoChildrenForEphemeralsError),
    ("get", ("relative",), coordination.BadArgumentsError),
    ("create", ("{root}//double",), coordination.BadArgumentsError),
    ("watch_data", ("{root}/",), coordination.BadArgumentsError),
]


@pytest.mark.parametrize(("operation", "arguments", "error"), REJECTIONS)
async def test_rejections_name_the_error_and_the_path(
    zk: coordination.Client,
    root: str,
    operation: str,
    arguments: tuple[Any, ...],
    error: type[coordination.KeeperError],
) -> None:
    await zk.create(f"{root}/full")
    await zk.create(f"{root}/full/child")
    await zk.create(f"{root}/ephemeral", ephemeral=True)
    path, *rest = arguments
    with pytest.raises(error) as refused:
        await getattr(zk, operation)(path.format(root=root), *rest)
    assert type(refused.value) is error
    assert refused.value.path == path.format(root=root)
    assert await zk.exists(root) is not None  # the client is still usable


async def test_multi_applies_all_operations(zk: coordination.Client, root: str) -> None:
    await zk.create(f"{root}/old", b"x")
    created, stat, checked, deleted, numbered = await zk.multi(
        [
            Create(f"{root}/new", b"1", ephemeral=True),
            Set(f"{root}/new", b"2", 0),
            Check(f"{root}/old", 0),
            Delete(f"{root}/old", 0),
            Create(f"{root}/n-", sequence=True),
        ]
    )
    assert created == f"{root}/new"
    assert isinstance(stat, coordination.Stat)
    now = await zk.exists(f"{root}/new")
    assert (stat.version, stat.czxid, stat.mzxid) == (1, now.czxid, now.mzxid)
    assert checked is True
    assert deleted is True
    assert isinstance(numbered, str)
    assert await zk.children(root) == sorted(["new", numbered.rpartition("/")[2]])


@pytest.mark.parametrize("position", [0, 1, 2])
async def test_a_rejected_multi_applies_nothing_and_names_the_operation(
    zk: coordination.Client, root: str, position: int
) -> None:
    operations: list[Any] = [Create(f"{root}/a"), Set(root, b"changed")]
    operations.insert(position, Check(root, 99))
    with pytest.raises(coordination.MultiError) as refused:
        await zk.multi(operations)
    assert refused.value.index == position
    assert isinstance(refused.value.error, coordination.BadVersionError)
    assert refused.value.path == root
    assert await zk.children(root) == []
    assert (await zk.get(root))[0] == b""


async def test_an_empty_multi_returns_no_results(zk: coordination.Client) -> None:
    assert await zk.multi([]) == []


async def test_concurrent_calls_get_their_own_replies(zk: coordination.Client, root: str) -> None:
    found: dict[int, bytes] = {}

    async def one(i: int) -> None:
        await zk.create(f"{root}/{i}", b"%d" % i)
        found[i] = (await zk.get(f"{root}/{i}"))[0]

    async with trio.open_nursery() as nursery:
        for i in range(300):
            nursery.start_soon(one, i)
    assert found == {i: b"%d" % i for i in range(300)}


async def test_a_large_value_round_trips(zk: coordination.Client, root: str) -> None:
    value = bytes(range(256)) * 3000
    await zk.set(root, value)
    assert (await zk.get(root))[0] == value


async def test_a_chroot_applies_to_operations_and_watches(shared: Any, zk: coordination.Client, root: str) -> None:
    async with coordination.connect(shared.connect + root) as inside:
        assert await inside.create("/a", b"x") == "/a"
        created = await inside.multi([Create("/b")])
        async with inside.watch_children("/") as changes:
            assert await anext(changes) == ["a", "b"]
            await zk.create(f"{root}/c")
            assert await anext(changes) == ["a", "b", "c"]
    assert created == ["/b"]
    assert await zk.children(root) == ["a", "b", "c"]


async def test_the_password_is_not_shown(zk: coordination.Client) -> None:
    secret = zk.session_password
    assert len(secret.reveal()) == 16
    assert any(secret.reveal())
    shown = f"{secret} {secret!r} {zk!r} {vars(zk)}"
    assert secret.reveal().hex() not in shown
    assert repr(secret.reveal()) not in shown


async def test_credentials_are_resent_after_a_reconnect(shared: Any, zk: coordination.Client, root: str) -> None:
    # The digest id for user:secret is the user name and the base64 SHA-1 of both.
    digest = "user:" + base64.b64encode(hashlib.sha1(b"user:secret").digest()).decode()
    async with coordination.connect(shared.connect, auth=[("digest", "user:secret")]) as user:
        await user.create(f"{root}/mine", b"x", acl=[(31, "digest", digest)])
        await user.set_session_timeout(20_000)  # forces a reconnect
        assert (await user.get(f"{root}/mine"))[0] == b"x"
    with pytest.raises(coordination.NoAuthError):
        await zk.get(f"{root}/mine")


OPEN, READ_ONLY = (31, "world", "anyone"), (1, "world", "anyone")


async def test_an_acl_is_read_and_replaced_at_its_version(zk: coordination.Client, root: str) -> None:
    acl, stat = await zk.get_acl(root)
    assert (acl, stat.aversion) == ([OPEN], 0)
    assert (await zk.set_acl(root, [READ_ONLY, (16, "ip", "127.0.0.1")], version=0)).aversion == 1
    assert (await zk.get_acl(root))[0] == [READ_ONLY, (16, "ip", "127.0.0.1")]
    with pytest.raises(coordination.BadVersionError):
        await zk.set_acl(root, [OPEN], version=0)
    with pytest.raises(coordination.NoAuthError):
        await zk.create(f"{root}/refused")
    with pytest.raises(coordination.NoNodeError):
        await zk.get_acl(f"{root}/absent")


async def test_a_container_is_created_like_any_znode(zk: coordination.Client, root: str) -> None:
    assert await zk.create(f"{root}/c", b"x", container=True) == f"{root}/c"
    assert (await zk.get(f"{root}/c"))[0] == b"x"
    with pytest.raises(coordination.NodeExistsError):
        await zk.create(f"{root}/c", container=True)
    with pytest.raises(coordination.BadArgumentsError, match="neither ephemeral nor sequential"):
        await zk.create(f"{root}/d", container=True, ephemeral=True)


async def test_the_server_deletes_an_emptied_container(tmp_path: Path) -> None:
    settings = tmp_path / "props"
    settings.write_text("znode.container.checkIntervalMs=50\n")
    with forked_server.serve(options=["--props", str(settings)]) as server, trio.fail_after(20):
        async with coordination.connect(server.connect) as zk:
            await zk.ensure_path("/container/inner", container=True)
            await zk.create("/persistent/child", makepath=True)
            await zk.delete("/persistent/child")
            async with zk.watch_exists("/container") as changes:
                assert await anext(changes) is not None
                await zk.create("/container/inner/child")
                await zk.delete("/container/inner/child")
                assert await anext(changes) is None
            assert await zk.exists("/persistent") is not None


async def test_a_container_under_a_chroot(zk: coordination.Client, root: str) -> None:
    async with coordination.connect(zk.hosts + root) as inside:
        assert await inside.create("/c", container=True) == "/c"
    assert await zk.children(root) == ["c"]


async def test_cancelled_calls_leave_the_client_usable(zk: coordination.Client, root: str) -> None:
    for i in range(50):
        with trio.move_on_after(0.0002 * (i % 10)):
            await zk.create(f"{root}/{i}", b"x")
    # The replies to the cancelled calls must be dropped, and not delivered to later calls.
    await zk.create(f"{root}/last")
    assert "last" in await zk.children(root)
    assert await zk.get(root) == (b"", await zk.exists(root))


async def test_a_call_in_a_cancelled_scope_sends_nothing(zk: coordination.Client, root: str) -> None:
    with trio.CancelScope() as scope:
        scope.cancel()
        await zk.create(f"{root}/a")
    assert scope.cancelled_caught
    assert await zk.children(root) == []


async def test_connection_loss_fails_a_write_and_retries_a_read(own: Any) -> None:
    process = own.members[0] if hasattr(own, "members") else own
    outcomes: dict[str, object] = {}
    async with coordination.connect(own.connect, session_timeout_ms=20_000) as zk:
        await zk.create("/there", b"x")

        async def write() -> None:
            with pytest.raises(coordination.ConnectionLossError, match="may have been executed") as lost:
                await zk.create("/new", ephemeral=True, sequence=True)
            assert not isinstance(lost.value, coordination.NotConnectedError)
            outcomes["write"] = lost.value.path

        async def read() -> None:
            outcomes["read"] = (await zk.get("/there"))[0]

        process.pause()  # both requests are sent but get no reply
        with trio.fail_after(30):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(write)
                nursery.start_soon(read)
                await trio.testing.wait_all_tasks_blocked(0.05)
                await trio.to_thread.run_sync(own.kill)
                await zk.wait_for(ConnectionState.SUSPENDED)
                await trio.to_thread.run_sync(own.restart)
        assert outcomes == {"write": "/new", "read": b"x"}


async def test_a_call_while_suspended_waits_for_the_connection(own: Any) -> None:
    async with coordination.connect(own.connect, session_timeout_ms=20_000) as zk:
        await trio.to_thread.run_sync(own.kill)
        await zk.wait_for(ConnectionState.SUSPENDED)
        with trio.fail_after(30):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(zk.create, "/late")
                nursery.start_soon(trio.to_thread.run_sync, own.restart)
            assert await zk.exists("/late") is not None


async def test_all_calls_fail_after_the_session_ends(own: Any) -> None:
    """The session is closed on the restarted server."""
    failed = 0

    async def call(zk: coordination.Client) -> None:
        nonlocal failed
        with pytest.raises(coordination.SessionExpiredError):
            await zk.create("/late")
        failed += 1

    async with coordination.connect(own.connect, session_timeout_ms=20_000) as zk:
        await trio.to_thread.run_sync(own.kill)
        await zk.wait_for(ConnectionState.SUSPENDED)
        await coordination_restart_after_expiry(own, zk)
        with trio.fail_after(30):
            async with trio.open_nursery() as nursery:
                for _ in range(5):
                    nursery.start_soon(call, zk)
    assert failed == 5


async def coordination_restart_after_expiry(own: Any, zk: coordination.Client) -> None:
    """Restart the server, close the client's session, and wait until the client notices."""
    hosts, session_id, password = own.connect, zk.session_id, zk.session_password
    await trio.to_thread.run_sync(own.restart)
    await coordination.close_session(hosts, session_id, password)
    await zk.wait_for(ConnectionState.LOST)
