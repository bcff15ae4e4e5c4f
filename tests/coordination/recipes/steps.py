"""Steps that the tests of several recipes share."""

from typing import Any

import trio

import coordination
from coordination import ConnectionState


async def lose_session(zk: coordination.Client) -> None:
    await coordination.close_session(zk.hosts, zk.session_id, zk.session_password)
    with trio.fail_after(10):
        await zk.wait_for(ConnectionState.LOST)


async def read_until(stream: Any, count: int) -> dict[str, bytes]:
    with trio.fail_after(20):
        async for tasks in stream:
            if len(tasks) == count:
                return dict(tasks)
    raise AssertionError("the stream ended")
