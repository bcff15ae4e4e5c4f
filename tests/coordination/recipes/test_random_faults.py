"""Runs all recipes concurrently while frames are dropped, sessions are closed and calls are cancelled at random.

`RECIPES_SEED=17 pytest tests/coordination/recipes/test_random_faults.py` uses another seed. Timing still varies.
"""

import os
import struct
from collections import Counter as Tally
from collections.abc import Callable
from random import Random
from typing import Any

import pytest
import trio

import coordination
from coordination import paths
from coordination.recipes import (
    Counter,
    DoubleBarrier,
    Lease,
    LockingQueue,
    Party,
    PersistentNode,
    Queue,
)
from tests.coordination.recipes.conftest import GRANTS, FrameProxy

CLIENTS = 4
STEPS = 30  # per client
LOSS = 1 / 120  # the probability of dropping a frame, and with it the connection


class History:
    """Records what the clients observe, and fails as soon as a recipe's guarantee is violated."""

    def __init__(self) -> None:
        self.holders: dict[str, list[Any]] = {}
        self.tokens: dict[str, int] = {}
        self.ended: set[int] = set()  # sessions that the test has closed from outside
        self.offered: Tally[bytes] = Tally()
        self.taken: Tally[bytes] = Tally()
        self.unknown = 0  # calls whose outcome is unknown because the session ended
        self.sum, self.unsure = 0, 0

    def enter(self, path: str, grant: Any, session_id: int) -> None:
        for other, its_session in self.holders.setdefault(path, []):
            assert its_session in self.ended or not other.is_owner, f"two programs hold {path}"
        assert grant.fencing_token > self.tokens.get(path, 0)
        self.tokens[path] = grant.fencing_token
        self.holders[path].append((grant, session_id))

    def leave(self, path: str, grant: Any) -> None:
        self.holders[path] = [entry for entry in self.holders[path] if entry[0] is not grant]


async def program(zk: coordination.Client, top: str, history: History, chance: Random, number: int) -> None:
    """Run random recipe operations on one client, cancelling them at random moments."""

    async def hold(kind: str) -> None:
        path = f"{top}/{kind}"
        async with GRANTS[kind](zk, path) as grant:
            history.enter(path, grant, zk.session_id)
            try:
                await trio.sleep(chance.random() * 0.005)
            finally:
                history.leave(path, grant)

    async def offer(step: int) -> None:
        item = b"%d-%d" % (number, step)
        history.offered[item] += 1
        await Queue(zk, f"{top}/queue").offer(item)

    async def take() -> None:
        item = await Queue(zk, f"{top}/queue").poll()
        if item is not None:
            history.taken[item] += 1

    async def add() -> None:
        history.unsure += 1
        await Counter(zk, f"{top}/counter").add(1)
        history.unsure -= 1
        history.sum += 1

    async def work() -> None:
        jobs = LockingQueue(zk, f"{top}/jobs")
        await jobs.offer(b"job")
        async with jobs.take():
            await trio.lowlevel.checkpoint()

    async def be_there() -> None:
        async with Party(zk, f"{top}/party", b"%d" % number), PersistentNode(zk, f"{top}/node-{number}"):
            await trio.sleep(chance.random() * 0.005)

    async def obtain() -> None:
        await Lease(zk, f"{top}/lease", str(number), duration_ms=5).obtain()

    async def meet() -> None:
        async with DoubleBarrier(zk, f"{top}/barrier", 1):
            await trio.lowlevel.checkpoint()

    for step in range(STEPS):
        what: list[Callable[[], Any]] = [offer_now := lambda step=step: offer(step), offer_now, take, take, add, add]
        what += [lambda kind=kind: hold(kind) for kind in GRANTS] + [work, be_there, obtain, meet]
        with trio.move_on_after(chance.choice([0.002, 0.02, 60])):
            try:
                await chance.choice(what)()
            except coordination.SessionExpiredError:
                history.unknown += 1
                await zk.ensure_session()
        if chance.random() < 0.04:
            history.ended.add(zk.session_id)
            await coordination.close_session(zk.hosts, zk.session_id, zk.session_password)


@pytest.mark.usefixtures("quick_reconnects")
@pytest.mark.parametrize("seed", [int(os.environ.get("RECIPES_SEED", "1"))])
async def test_guarantees_hold_under_random_faults(
    hosts: str, other: coordination.Client, path: str, seed: int
) -> None:
    history = History()
    port = int(hosts.rpartition(":")[2])
    await other.create(path)
    with trio.fail_after(100):
        async with trio.open_nursery() as lines:

            async def run(number: int) -> None:
                luck = Random(seed * 100 + number)

                def may_pass(frame: bytes) -> bool:
                    is_handshake = struct.unpack_from(">i", frame, 4)[0] == 0  # dropping it would leak a session
                    return is_handshake or luck.random() > LOSS

                line = await lines.start(FrameProxy(port, lambda: (may_pass, may_pass)).serve)
                async with coordination.connect(line, session_timeout_ms=20_000) as zk:
                    await program(zk, path, history, Random(seed * 1000 + number), number)

            async with trio.open_nursery() as programs:
                for number in range(CLIENTS):
                    programs.start_soon(run, number)
            lines.cancel_scope.cancel()
        await check_what_is_left(other, path, history)


async def check_what_is_left(zk: coordination.Client, top: str, history: History) -> None:
    queue = Queue(zk, f"{top}/queue")
    while (item := await queue.poll()) is not None:
        history.taken[item] += 1
    assert max(history.taken.values(), default=1) == 1, "an item was doubled"
    assert set(history.taken) <= set(history.offered)
    counted = await Counter(zk, f"{top}/counter").get()
    assert history.sum <= counted <= history.sum + history.unsure
    for kind in (*GRANTS, "party", "barrier", "jobs/taken", "semaphore/locks", "semaphore/leases"):
        stat = await zk.exists(paths.join(top, kind))
        names = await zk.children(paths.join(top, kind)) if stat is not None else []
        assert set(names) <= {"locks", "leases"}, f"{kind} was left behind"
