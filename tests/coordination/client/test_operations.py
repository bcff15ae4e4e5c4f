"""Tests for invalid, oversized and cancelled requests, missing chroots, and lost sessions."""

import shutil
import ssl
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
import trustme

import coordination
from coordination import ConnectionState
from coordination.client.exactly_once import RetryPolicy, exactly_once
from tests.coordination import forked_server
from tests.coordination.client.conftest import secure_server

pytestmark = pytest.mark.processes


async def test_an_unencodable_request_does_not_affect_the_session(zk: coordination.Client, root: str) -> None:
    states = zk.states()
    assert isinstance(states, coordination.StateChanges)
    assert await anext(states) is ConnectionState.CONNECTED
    for request in (
        lambda: zk.set(root, b"", 2**32 + 5),
        lambda: zk.delete(root, 2**32 + 5),
        lambda: zk.set_acl(root, [("read", "world", "anyone")]),  # type: ignore[list-item]
    ):
        with pytest.raises(coordination.BadArgumentsError):
            await request()
    with pytest.raises(TypeError):
        await zk.set(root, "text")  # type: ignore[arg-type]
    await zk.create(f"{root}/a", bytes((1 << 20) - 1000))
    with trio.move_on_after(0.1) as quiet:
        await anext(states)
    assert quiet.cancelled_caught


async def test_an_oversized_request_is_not_retried(zk: coordination.Client, root: str) -> None:
    session_id = zk.session_id
    for request in (
        lambda: RetryPolicy(tries=1000).call(lambda: zk.set(root, bytes(20 << 20))),
        lambda: exactly_once(zk, [coordination.Set(root, bytes(600_000))] * 2),
        lambda: zk.get("/" + "a" * (1 << 20)),
    ):
        with pytest.raises(coordination.BadArgumentsError, match=r"jute\.maxbuffer"):
            await request()
        await zk.sync()
    await exactly_once(zk, [coordination.Set(root, b"small")])
    assert ((await zk.get(root))[0], zk.session_id) == (b"small", session_id)


async def test_a_large_value_is_sent_unless_the_client_was_given_a_limit(tmp_path: Path) -> None:
    (tmp_path / "props").write_text("jute.maxbuffer=4000000")
    with forked_server.serve(options=["--props", str(tmp_path / "props")]) as running:
        async with coordination.connect(running.connect) as zk:
            await zk.create("/large", bytes(2_000_000))
        async with coordination.connect(running.connect, jute_maxbuffer=1_500_000) as zk:
            with pytest.raises(coordination.BadArgumentsError, match="jute_maxbuffer=1500000"):
                await zk.set("/large", b"x" * 2_000_000)
            assert (await zk.get("/large"))[0] == bytes(2_000_000)


async def test_a_write_cancelled_during_an_outage_is_never_sent(own: Any) -> None:
    async with coordination.connect(own.connect, session_timeout_ms=20_000) as zk:
        await trio.to_thread.run_sync(own.kill)
        await zk.wait_for(ConnectionState.SUSPENDED)
        with trio.move_on_after(0.1) as scope:
            await zk.create("/late")
        assert scope.cancelled_caught
        await trio.to_thread.run_sync(own.restart)
        await zk.create("/last")
        assert await zk.exists("/late") is None


async def test_a_missing_chroot_is_reported_or_created(zk: coordination.Client, root: str) -> None:
    async with coordination.connect(f"{zk.hosts}{root}/x/y/") as inside:
        with pytest.raises(coordination.NoNodeError, match=f"the chroot {root}/x/y of"):
            await inside.create("/a")
        assert await inside.create("/a/b", makepath=True) == "/a/b"
        with pytest.raises(coordination.NoNodeError, match="no such znode: /c"):
            await inside.get("/c")
    assert await zk.children(f"{root}/x/y") == ["a"]


async def test_a_lost_session_is_replaced_only_once(zk: coordination.Client) -> None:
    sessions = set()

    async def follow(later_s: float) -> None:
        try:
            async with zk.watch_data("/") as changes:
                async for _ in changes:
                    pass
        except coordination.SessionExpiredError:
            await trio.sleep(later_s)
            await zk.new_session()
            sessions.add(zk.session_id)

    async with trio.open_nursery() as nursery:
        for later_s in (0, 0, 0.1):
            nursery.start_soon(follow, later_s)
        await trio.testing.wait_all_tasks_blocked(0.05)
        await coordination.close_session(zk.hosts, zk.session_id, zk.session_password)
    assert len(sessions) == 1


async def test_exited_watches_are_removed_from_the_server(
    zk: coordination.Client, other: coordination.Client, root: str
) -> None:
    """Any event that still arrives reveals a watch that was not removed."""
    for number in range(30):
        with trio.move_on_after(0.0002 * (number % 5)):
            async with zk.watch_tree(f"{root}/{number}") as tree, zk.watch_exists(f"{root}/{number}") as stat:
                await anext(stat)
                await anext(tree)
    await zk.exists(root)
    fired = []
    zk._session.watches.fired = lambda _event, path: fired.append(path)  # type: ignore[method-assign]
    for number in range(30):
        await other.create(f"{root}/{number}")
    await zk.sync(root)
    assert fired == []


async def test_an_untrusted_certificate_is_reported(tmp_path: Path) -> None:
    ours, theirs = trustme.CA(), trustme.CA()
    trusting_ours, trusting_theirs = ssl.create_default_context(), ssl.create_default_context()
    ours.configure_trust(trusting_ours)
    theirs.configure_trust(trusting_theirs)
    with secure_server(tmp_path, ours) as server:
        async with coordination.connect(server.connect, tls=trusting_ours) as zk:
            path = await zk.create("/tls-", b"x" * 500_000, sequence=True)
            assert (await zk.get(path))[0] == b"x" * 500_000
        with pytest.raises(coordination.NotConnectedError, match="certificate"):
            async with coordination.connect(server.connect, tls=trusting_theirs):
                pass


@pytest.mark.long
@pytest.mark.parametrize("restored", [True, False])
async def test_after_a_long_outage_the_session_ends_only_if_writes_were_lost(tmp_path: Path, restored: bool) -> None:
    data, backup = tmp_path / "data", tmp_path / "backup"
    with forked_server.serve(data) as running:
        async with coordination.connect(running.connect, session_timeout_ms=2000) as zk:
            await zk.create("/early")
            shutil.copytree(data, backup)  # the backup includes the session
            for _ in range(10):
                await zk.set("/early", b"later")
            running.kill()
            with zk.while_connected(ends_on=ConnectionState.LOST):
                await trio.sleep_forever()  # until the session timeout has passed
            if restored:
                shutil.rmtree(data)
                backup.rename(data)
            await trio.to_thread.run_sync(running.serve)
            with trio.fail_after(30), pytest.raises(coordination.SessionExpiredError) if restored else nullcontext():
                assert (await zk.get("/early"))[0] == b"later"
