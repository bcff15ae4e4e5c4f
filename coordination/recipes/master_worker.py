"""The master-worker pattern from the ZooKeeper book: an elected master assigns tasks to the live workers.

    /app/master          the master's host and port, ephemeral
    /app/workers/NAME    a worker's host and port, ephemeral
    /app/tasks/NAME      a task and its data
    /app/assignments     the tasks of each worker, as JSON; written by the master

The assignments give each task with the zxid that created its znode, as in {"worker-1": {"resize": 4711}}. A task that
is finished and submitted again has another zxid, so no worker starts it because of the earlier one's assignment.

Every participant caches these znodes and re-evaluates the full state after each change.
"""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from uuid import uuid4

import trio

from coordination import paths
from coordination.client.client import Client
from coordination.client.connection_state import Changes, Publisher
from coordination.client.exactly_once import exactly_once
from coordination.client.operations import Create, Delete, Set, checked_bytes
from coordination.errors import BadArgumentsError, BadVersionError, NodeExistsError, NoNodeError
from coordination.recipes.base import Block, OwnZnode, background_task, in_each_session
from coordination.recipes.cache import TreeCache, Znode
from coordination.recipes.lock import SimpleLock

type Assignments = dict[str, list[str]]
type Stored = dict[str, dict[str, int | None]]
"""The zxid of each task of each worker. It is None if the master is of a release that stored only the names."""


def assign(tasks: Iterable[str], workers: Iterable[str], present: Mapping[str, Iterable[str]]) -> Assignments:
    """Assign each task to one worker, so that the workers' loads differ by at most one task.

    Tasks stay with their worker in `present` where possible.
    """
    unassigned = set(tasks)
    new: Assignments = {}
    for worker in sorted(workers):
        new[worker] = sorted(unassigned.intersection(present.get(worker, ())))
        unassigned.difference_update(new[worker])
    if not new:
        return {}
    most = -(-(len(unassigned) + sum(map(len, new.values()))) // len(new))
    for mine in new.values():
        unassigned.update(mine[most:])
        del mine[most:]
    for task in sorted(unassigned):
        min(new.values(), key=len).append(task)
    while max(map(len, new.values())) - min(map(len, new.values())) > 1:
        min(new.values(), key=len).append(max(new.values(), key=len).pop())
    return new


class MasterWorker(Block):
    """A participant in a group whose elected master distributes tasks evenly among the workers.

        async with MasterWorker(zk, "/app", "10.0.0.1:9000") as me:
            async for tasks in me.assignments():
                ...

    A worker must stop a task when it disappears from its assignments. They become empty before the worker's session
    can expire, and the worker joins again once it has reconnected. A task that moves between two live workers may run
    on both until the first has read the new assignments.

    Args:
        zk: The client.
        path: The parent znode of the group.
        host_and_port: This participant's address, which is published to the others.
        worker: Accept tasks.
        candidate: Take part in the election of the master.
        name: This worker's name in `workers`. By default it is random. While another live worker has this name,
            entering the block waits, for example until the session of a crashed predecessor has expired.

    Attributes:
        name: This participant's worker name.
        is_master: True while this participant is the master.
    """

    def __init__(
        self,
        zk: Client,
        path: str,
        host_and_port: str,
        *,
        worker: bool = True,
        candidate: bool = True,
        name: str | None = None,
    ) -> None:
        self.name = uuid4().hex if name is None else name
        if "/" in self.name:
            raise BadArgumentsError(self.name, "the name of a worker cannot contain a slash")
        self.is_master = False
        self._zk = zk
        self._path = paths.validate(path)
        self._worker_path = paths.validate(paths.join(self._at("workers"), self.name))
        self._address = host_and_port.encode()
        self._is_worker, self._is_candidate = worker, candidate
        self._cache = TreeCache(zk, path, max_depth=2)
        self._cache.on_update(self._publish_mine)
        self._mine: Publisher[dict[str, bytes]] = Publisher()
        self._last_mine: dict[str, bytes] = {}
        self._has_changed = trio.Event()
        self._own: OwnZnode | None = None  # this worker's latest znode
        self._is_registered = False

    @property
    def master(self) -> str | None:
        """The master's `host:port`, or None if there is currently no master."""
        znode = self._cache.get(self._at("master"))
        return None if znode is None else znode.value.decode(errors="replace")

    @property
    def workers(self) -> dict[str, str]:
        """The `host:port` of each live worker, keyed by worker name."""
        return {name: znode.value.decode(errors="replace") for name, znode in self._below("workers").items()}

    async def submit(self, task: str, data: bytes = b"") -> None:
        """Add a task for the master to assign. It remains until `finish` is called.

        Args:
            task: A unique name for the task.
            data: Passed to the worker along with the name.

        Raises:
            NodeExistsError: A task with this name already exists.
        """
        await OwnZnode.create(
            self._zk, paths.join(self._at("tasks"), task), checked_bytes(data, "data"), ephemeral=False
        )

    async def finish(self, task: str) -> None:
        """Remove a task.

        Raises:
            NoNodeError: There is no task with this name.
        """
        await exactly_once(self._zk, [Delete(paths.join(self._at("tasks"), task))])

    def assignments(self) -> Changes[dict[str, bytes]]:
        """Return an async iterator that yields this worker's tasks, as {name: data}, now and after every change."""
        return self._mine.follow([self._last_mine])

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        async with AsyncExitStack() as stack:
            stack.enter_context(self._mine.publishing())
            await stack.enter_async_context(self._cache)
            if self._is_worker:
                joined = trio.Event()
                stack.push_async_callback(self._leave)
                await stack.enter_async_context(self._in_background(partial(self._be_worker, joined)))
                await joined.wait()
            if self._is_candidate:
                await stack.enter_async_context(self._in_background(self._be_master))
            yield

    def _in_background(self, role: Callable[[], Awaitable[None]]) -> AbstractAsyncContextManager[None]:
        """Run `role` while the block runs, and again whenever its session is lost or its znode is deleted."""

        async def repeat() -> None:
            while True:
                with suppress(NoNodeError):
                    await in_each_session(self._zk, role)

        return background_task(repeat)

    async def _be_worker(self, joined: trio.Event) -> None:
        self._own = await self._register()
        async with self._own.cancel_when_lost():
            try:
                self._is_registered = True
                self._publish_mine()
                joined.set()
                await trio.sleep_forever()
            finally:
                self._is_registered = False
                self._publish_mine()

    async def _register(self) -> OwnZnode:
        """Create this worker's znode. Replace its own earlier one, and wait for that of another worker to vanish."""
        while True:
            stat = await self._zk.exists(self._worker_path)
            if stat is not None and self._own is not None and stat.czxid == self._own.czxid:
                return await OwnZnode.put(self._zk, self._worker_path, self._address)
            try:
                return await OwnZnode.create(self._zk, self._worker_path, self._address)
            except NodeExistsError:
                await self._zk.wait_for_change(self._worker_path)

    async def _leave(self) -> None:
        if self._own is not None:
            await self._own.delete()

    async def _be_master(self) -> None:
        async with SimpleLock(self._zk, self._at("master"), self._address):
            self.is_master = True
            try:
                while True:
                    self._has_changed = trio.Event()
                    await self._assign()
                    await self._has_changed.wait()
            finally:
                self.is_master = False

    async def _assign(self) -> None:
        """Recompute the assignments and store them if they have changed.

        The version check rejects assignments computed from a stale cache. The cache's next update then triggers a
        retry.
        """
        present = self._cache.get(self._at("assignments"))
        stored, tasks = _decode(present), self._below("tasks")
        running = {worker: _still_submitted(assigned, tasks) for worker, assigned in stored.items()}
        new = {
            worker: {name: tasks[name].stat.czxid for name in names}
            for worker, names in assign(tasks, self._below("workers"), running).items()
        }
        if present is not None and new == stored:
            return
        value = json.dumps(new).encode()
        path = self._at("assignments")
        try:
            await exactly_once(
                self._zk, [Create(path, value) if present is None else Set(path, value, present.stat.version)]
            )
        except BadVersionError, NodeExistsError, NoNodeError:
            pass

    def _publish_mine(self) -> None:
        self._has_changed.set()
        tasks = self._below("tasks")
        assigned = _decode(self._cache.get(self._at("assignments"))).get(self.name, {})
        mine = {name: tasks[name].value for name in _still_submitted(assigned, tasks)} if self._may_work() else {}
        if mine != self._last_mine:
            self._last_mine = mine
            self._mine.publish(mine)

    def _may_work(self) -> bool:
        """Return True if this worker is registered, and the cache has caught up with that registration."""
        if self._own is None or not self._is_registered:
            return False
        cached = self._cache.get(self._own.path)
        return cached is not None and cached.stat.czxid == self._own.czxid

    def _at(self, name: str) -> str:
        return paths.join(self._path, name)

    def _below(self, name: str) -> dict[str, Znode]:
        top = self._at(name) + "/"
        return {znode.path.removeprefix(top): znode for znode in self._cache if znode.path.startswith(top)}


def _still_submitted(assigned: Mapping[str, int | None], tasks: Mapping[str, Znode]) -> list[str]:
    """Return the names of the `assigned` tasks that have not been finished since."""
    return [name for name, zxid in assigned.items() if name in tasks and zxid in (None, tasks[name].stat.czxid)]


def _decode(znode: Znode | None) -> Stored:
    """Parse the assignments znode. Treat a missing or malformed znode as empty."""
    try:
        stored = json.loads(b"{}" if znode is None else znode.value)
        return {
            worker: tasks if isinstance(tasks, dict) else dict.fromkeys(map(str, tasks))
            for worker, tasks in stored.items()
        }
    except ValueError, AttributeError, TypeError, RecursionError:
        return {}
