"""A command that holds a lock, while the ensemble member to which it is connected hangs."""

import pytest
import trio

import coordination
from coordination.recipes import Lock
from coordination.testing import apache
from coordination.testing.server import member_command
from coordination.tools.recipe_commands import run_while


@pytest.mark.long
async def test_a_command_outlives_a_hung_follower() -> None:
    with apache.ensemble(3, program=member_command) as zoo:
        leader = zoo.leader()
        followers = [member for member in zoo.members if member is not leader]
        async with coordination.connect(",".join(member.connect for member in followers)) as zk:
            lock = Lock(zk, "/lock")
            await lock.acquire()
            hung = next(member for member in followers if "sid=" in apache.ask(member.port, "cons"))
            hung.pause()
            try:
                with trio.fail_after(60):
                    assert await run_while(zk, lock.holding(), ["sleep", str(zk.session_timeout_ms // 1000)]) == 0
            finally:
                hung.resume()
