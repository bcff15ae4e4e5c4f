"""Tests that `close_session` immediately deletes the ephemeral znodes of a killed process, and no others."""

import socket
from typing import Any

import pytest
import trio

import coordination
from coordination import CloseOutcome
from coordination.testing import ephemeral_owner

# Long enough that a znode which disappears within a second cannot have expired.
TIMEOUT_MS = 30_000


async def test_the_ephemeral_of_a_killed_process_is_deleted_immediately(
    shared: Any, zk: coordination.Client, root: str
) -> None:
    path = f"{root}/mine"
    with ephemeral_owner.start(shared.connect, path, session_timeout_ms=TIMEOUT_MS) as held:
        assert held.session_timeout_ms == TIMEOUT_MS
        async with zk.watch_exists(path) as changes:
            stat = await anext(changes)
            assert stat.ephemeral_owner == held.session_id
            held.kill()
            with trio.move_on_after(0.2) as silence:
                await anext(changes)
            assert silence.cancelled_caught, "a lost TCP connection must not end a session"
            with trio.fail_after(TIMEOUT_MS / 2000):  # well before the session would expire
                outcome = await coordination.close_session(shared.connect, held.session_id, held.password)
                assert await anext(changes) is None
            assert outcome is CloseOutcome.CLOSED
    again = await coordination.close_session(shared.connect, held.session_id, held.password)
    assert again is CloseOutcome.ALREADY_EXPIRED
    assert zk.state is coordination.ConnectionState.CONNECTED


async def test_a_wrong_password_closes_nothing(shared: Any, zk: coordination.Client, root: str) -> None:
    await zk.create(f"{root}/mine", ephemeral=True)
    outcome = await coordination.close_session(shared.connect, zk.session_id, bytes(16))
    assert outcome is CloseOutcome.ALREADY_EXPIRED
    assert await zk.exists(f"{root}/mine") is not None


async def test_unreachable_servers_are_skipped(shared: Any, zk: coordination.Client) -> None:
    with socket.socket() as rejects, socket.socket() as silent:
        rejects.bind(("127.0.0.1", 0))
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        ports = [listener.getsockname()[1] for listener in (rejects, silent)]
        hosts = f"127.0.0.1:{ports[0]},127.0.0.1:{ports[1]},{shared.connect}"
        outcome = await coordination.close_session(hosts, zk.session_id, zk.session_password)
    assert outcome is CloseOutcome.CLOSED


@pytest.mark.parametrize("answer", [None, b"", b"HTTP/1.1 400 Bad Request\r\n\r\n", b"\x00\x00\x00\x02no"])
async def test_a_non_zookeeper_peer_is_unreachable_within_the_timeout(answer: bytes | None, mock_clock: Any) -> None:
    mock_clock.autojump_threshold = 0.1  # the clock moves only when everything waits

    async def serve(stream: trio.SocketStream) -> None:
        if answer is None:
            await trio.sleep_forever()
        await stream.send_all(answer or b"")
        await stream.aclose()

    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, serve, [listener])
        hosts = f"127.0.0.1:{listener.socket.getsockname()[1]}"
        started_s = trio.current_time()
        outcome = await coordination.close_session(hosts, 1, bytes(16), timeout_s=0.3)
        assert outcome is CloseOutcome.UNREACHABLE
        assert trio.current_time() - started_s < 1
        nursery.cancel_scope.cancel()
