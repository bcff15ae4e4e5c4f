"""Counts the watch events of ten clients that share one lock.

Each owner keeps the lock until all other clients wait with a watch, and two clients leave the queue early. The
second leaves after its successor has listed the queue, and before that successor has set its watch.
"""

import random
from collections import defaultdict
from typing import Any

import trio

import coordination
from brokerdemo.exercise.texts import Failed

FUNCTION = "one_by_one"
SESSION_TIMEOUT_MS = 10_000
CLIENTS = [f"Program {number}" for number in range(1, 11)]
WAKES_MAX = 20
WAITS_WITHIN_S = 3
QUIET_S = 0.5


async def call(one_by_one: Any, _zk: Any, ask: Any) -> None:
    """Run all clients in this process, each with its own session, and follow the check's commands."""
    scopes = defaultdict[str, trio.CancelScope](trio.CancelScope)
    may_finish = defaultdict[str, trio.Event](trio.Event)

    async def client(name: str, hosts: str) -> None:
        async def work() -> None:
            ask("begin", name)
            await may_finish[name].wait()
            ask("end", name)

        try:
            async with coordination.connect(hosts, session_timeout_ms=SESSION_TIMEOUT_MS) as zk:
                shuffle_children(zk)
                with scopes[name]:
                    await one_by_one(zk, work)
        except* coordination.CoordinationError as errors:
            ask("gave_up", name, type(errors.exceptions[0]).__name__)
        ask("gone", name)

    async with trio.open_nursery() as nursery:
        while True:
            match ask("next_command"):
                case ["arrive", name, hosts]:
                    nursery.start_soon(client, name, hosts)
                case ["leave", name]:
                    scopes[name].cancel()
                case ["finish", name]:
                    may_finish[name].set()
            await trio.sleep(0.01)


def shuffle_children(zk: Any) -> None:
    """Patch `zk.children` to return the names unsorted, as ZooKeeper does, and never with the lowest first."""
    sorted_children = zk.children

    async def children(path: str) -> list[str]:
        names = await sorted_children(path)
        random.Random(len(names)).shuffle(rest := names[1:])
        return [*rest[:1], *names[:1], *rest[1:]]

    zk.children = children


class Room:
    """The critical section: tracks which client is working and which clients wait for the lock."""

    def __init__(self, programs: Any) -> None:
        self.commands: list[tuple[str, ...]] = []
        self.waiting: list[str] = []
        self.owners: list[str] = []
        self.inside = ""
        self.left = ""
        """The last client that left the queue without having had the lock."""
        self.ended: set[str] = set()
        self._programs = programs
        self._history = programs.history

    async def next_command(self, _process: str) -> tuple[str, ...] | None:
        return self.commands.pop(0) if self.commands else None

    async def begin(self, _process: str, client: str) -> None:
        self._history.add(client, None, "begins to work")
        if self.inside:
            verdict = "together_after_leaving" if self.left else "together"
            involved = (self.inside, client, self.left)
            raise Failed(verdict, first=self.inside, second=client, left=self.left, involved=involved)
        self.inside = client
        self.owners.append(client)
        self.waiting = [other for other in self.waiting if other != client]

    async def end(self, _process: str, _client: str) -> None:
        self.inside = ""

    async def gave_up(self, _process: str, client: str, error: str) -> None:
        raise Failed("gave_up", program=client, error=error, involved=[client])

    async def gone(self, _process: str, client: str) -> None:
        if client in self.waiting:
            raise Failed("skipped", program=client, involved=[client])
        self.ended.add(client)

    async def until_all_wait(self, deleted: Any = frozenset()) -> None:
        """Wait until every client in the queue has a watch on a znode that is not among the `deleted` ones."""

        def restless() -> list[str]:
            awake = (client for client in self.waiting if client not in self._programs.proxy.held)
            return [client for client in awake if not self._history.watched_by(client) - deleted]

        if not await self._programs.wait(lambda: not restless(), WAITS_WITHIN_S):
            client, also = restless()[0], self._programs.where_stuck()
            is_busy = (await self._programs.polling(QUIET_S))[client]
            verdict = "polls" if not deleted else "busy_loop" if is_busy else "waits_in_vain"
            raise Failed(verdict, program=client, left=self.left, involved=(client, self.left), also=also)

    async def leave(self, client: str, *then_release: str) -> None:
        znodes = {create.path for create in self._history.ephemerals_of(client)}
        self._history.begin_excerpt()
        self._history.note(client, "leaves the queue")
        self.left = client
        self.waiting.remove(client)
        self.commands.append(("leave", client))
        await self._programs.until(lambda: client in self.ended, "stuck")
        self._programs.proxy.release(*then_release)
        await self.until_all_wait(znodes)


async def check(trial: Any) -> dict[str, Any]:
    from brokerdemo.exercise.referee import running

    async with running(trial, (), None) as programs:
        async with coordination.connect(programs.hosts) as zk:
            await zk.create("/queue")
        programs.world = room = Room(programs)
        programs.start("clients")
        for client in CLIENTS:
            room.waiting.append(client)
            room.commands.append(("arrive", client, programs.proxy.address_for(client)))
            await programs.until(lambda client=client: room.owners and trial.history.sessions_of(client), "stuck")
            await room.until_all_wait()
        # One client loses its predecessor twice, and is still not at the head of the queue.
        place = trial.rng.randrange(2, len(CLIENTS) - 1)
        second, first, successor = CLIENTS[place - 1 : place + 2]
        znodes = {create.path for create in trial.history.ephemerals_of(second)}
        programs.proxy.hold(successor, lambda call: not znodes.isdisjoint(call.watched))
        await room.leave(first)
        await room.leave(second, successor)
        if polling := await programs.polling(QUIET_S):
            client = polling.most_common(1)[0][0]
            raise Failed("polls", program=client, involved=[client])
        room.left = ""
        trial.history.begin_excerpt()
        first_in_line = room.waiting[:3]
        while room.waiting:
            await room.until_all_wait()
            room.commands.append(("finish", room.inside))
            owners = len(room.owners)
            await programs.until(lambda owners=owners: len(room.owners) > owners, "stuck", involved=room.owners[-1:])
    counts = {"clients": len(room.owners), "wakes": trial.history.watch_events.total()}
    if counts["wakes"] >= WAKES_MAX:
        raise Failed("herd", **counts, involved=first_in_line)
    return counts
