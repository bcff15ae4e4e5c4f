"""An in-memory ZooKeeper with the coordination client's interface, for code that runs under trio's mock clock.

It has sessions, ephemerals, versions, watches and multis. Requests have a random latency, and the reply to a write can
optionally be lost. Nothing waits for the real clock.
"""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

import trio

import coordination
from coordination import Stat

Operation = coordination.Create | coordination.Set | coordination.Delete | coordination.Check


@dataclass
class SimulatedZooKeeper:
    """The simulated server: one znode tree shared by all clients."""

    rng: random.Random
    latency_s: float = 0.002
    lost_answers: float = 0.0
    """The probability that the reply to a write is lost."""
    nodes: dict[str, tuple[bytes, Stat]] = field(default_factory=dict)
    zxid: int = 0
    sessions: int = 0
    changed: trio.Event = field(default_factory=trio.Event)
    now_s: Callable[[], float] = trio.current_time
    paused_until_s: dict[int | None, float] = field(default_factory=dict)
    """Until when the process that owns a session is paused, by session id. The key None stands for the server."""
    messages: int = 0

    def apply(self, session_id: int, operations: Sequence[Operation]) -> list[Any]:
        """Apply the operations atomically and return their results. Raise `MultiError` if one fails."""
        before, results = dict(self.nodes), list[Any]()
        self.zxid += 1
        for index, operation in enumerate(operations):
            try:
                results.append(self._apply(session_id, operation))
            except coordination.KeeperError as error:
                self.nodes = before
                raise coordination.MultiError(index, error) from None
        self.notify()
        return results

    def put(self, path: str, value: bytes) -> None:
        """Set a znode's value as another client would, creating the znode if necessary."""
        self.apply(0, [coordination.Set(path, value) if path in self.nodes else coordination.Create(path, value)])

    def notify(self) -> None:
        """Wake all watch streams. Those whose znode is unchanged yield nothing."""
        self.changed.set()
        self.changed = trio.Event()

    def _apply(self, session_id: int, operation: Operation) -> Any:
        path = operation.path
        found = self.nodes.get(path)
        now_ms = int(self.now_s() * 1000)
        if isinstance(operation, coordination.Create):
            if found is not None:
                raise coordination.NodeExistsError(path)
            if path.rpartition("/")[0] and path.rpartition("/")[0] not in self.nodes:
                raise coordination.NoNodeError(path)
            owner = session_id if operation.ephemeral else 0
            stat = Stat(self.zxid, self.zxid, now_ms, now_ms, 0, 0, 0, owner, len(operation.value), 0, self.zxid)
            self.nodes[path] = (operation.value, stat)
            return path
        if found is None:
            raise coordination.NoNodeError(path)
        stat = found[1]
        if operation.version not in (-1, stat.version):
            raise coordination.BadVersionError(path)
        if isinstance(operation, coordination.Set):
            stat = stat._replace(mzxid=self.zxid, mtime_ms=now_ms, version=stat.version + 1)
            self.nodes[path] = (operation.value, stat)
            return stat
        if isinstance(operation, coordination.Delete):
            if self.children(path):
                raise coordination.NotEmptyError(path)
            del self.nodes[path]
        return True

    def children(self, path: str) -> list[str]:
        below = path.rstrip("/") + "/"
        return sorted(p[len(below) :] for p in self.nodes if p.startswith(below) and "/" not in p[len(below) :])

    def close(self, session_id: int) -> None:
        """End a session and delete its ephemeral znodes."""
        self.zxid += 1
        self.nodes = {path: node for path, node in self.nodes.items() if node[1].ephemeral_owner != session_id}
        self.notify()

    def client(self) -> SimulatedClient:
        self.sessions += 1
        return SimulatedClient(self, self.sessions)


class SimulatedClient:
    """The subset of `coordination.Client` that a controller uses."""

    def __init__(self, server: SimulatedZooKeeper, session_id: int) -> None:
        self._server = server
        self.session_id = session_id

    async def _travel(self) -> None:
        server = self._server
        server.messages += 1
        await trio.sleep(server.rng.uniform(0, server.latency_s))
        for paused in server.paused_until_s.keys() & {None, self.session_id}:
            await trio.sleep_until(server.paused_until_s[paused])

    async def _ask(self, look: Callable[[], Any]) -> Any:
        await self._travel()
        found = look()
        await self._travel()
        return found

    async def get(self, path: str) -> tuple[bytes, Stat]:
        found: tuple[bytes, Stat] | None = await self._ask(lambda: self._server.nodes.get(path))
        if found is None:
            raise coordination.NoNodeError(path)
        return found

    async def exists(self, path: str) -> Stat | None:
        found: tuple[bytes, Stat] | None = await self._ask(lambda: self._server.nodes.get(path))
        return None if found is None else found[1]

    async def children(self, path: str) -> list[str]:
        return (await self.children_with_stat(path))[0]

    async def children_with_stat(self, path: str) -> tuple[list[str], Stat]:
        names, node = await self._ask(lambda: (self._server.children(path), self._server.nodes.get(path)))
        if node is None:
            raise coordination.NoNodeError(path)
        return names, node[1]

    async def sync(self, path: str = "/") -> None:
        await self._travel()

    async def multi(self, operations: Sequence[Operation]) -> list[Any]:
        await self._travel()
        results = self._server.apply(self.session_id, operations)
        await self._travel()
        if self._server.rng.random() < self._server.lost_answers:
            raise coordination.ConnectionLossError(operations[0].path)
        return results

    async def create(self, path: str, value: bytes = b"", *, ephemeral: bool = False) -> str:
        return str(await self._single(coordination.Create(path, value, ephemeral)))

    async def set(self, path: str, value: bytes, version: int = -1) -> Any:
        return await self._single(coordination.Set(path, value, version))

    async def delete(self, path: str, version: int = -1) -> None:
        await self._single(coordination.Delete(path, version))

    async def _single(self, operation: Operation) -> Any:
        try:
            return (await self.multi([operation]))[0]
        except coordination.MultiError as rejected:
            raise rejected.error from None

    async def wait_for(self, state: coordination.ConnectionState) -> None:
        await self._travel()

    def watch_data(self, path: str) -> SimulatedWatch:
        return SimulatedWatch(self, lambda: self._server.nodes.get(path), lambda item: item[1].mzxid)

    def watch_exists(self, path: str) -> SimulatedWatch:
        return SimulatedWatch(self, lambda: self._server.nodes.get(path, (b"", None))[1], lambda stat: stat.mzxid)

    def watch_children(self, path: str) -> SimulatedWatch:
        return SimulatedWatch(self, lambda: self._server.children(path) if path in self._server.nodes else None, tuple)


class SimulatedWatch:
    """A watch stream: yields the result of `read`, and again whenever the `version` of that result has changed."""

    def __init__(self, client: SimulatedClient, read: Callable[[], Any], version: Callable[[Any], object]) -> None:
        self._client = client
        self._read = read
        self._version = version
        self._yielded: object = self

    def _version_of(self, item: Any) -> object:
        return None if item is None else self._version(item)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        pass

    def __aiter__(self) -> Self:
        return self

    @property
    def is_caught_up(self) -> bool:
        return self._version_of(self._read()) == self._yielded

    async def wait(self) -> None:
        while self.is_caught_up:
            await self._client._server.changed.wait()

    async def __anext__(self) -> Any:
        while True:
            await self.wait()
            item = await self._client._ask(self._read)
            if self._version_of(item) != self._yielded:
                self._yielded = self._version_of(item)
                return item
