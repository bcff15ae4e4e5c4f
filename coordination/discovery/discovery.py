"""Registering service instances, finding them, and picking one. Curator counterparts: the classes of the same names.

An instance is a znode `<base path>/<service>/<id>`. The base path and the service's znode are containers, which the
server deletes some time after the last instance is gone.
"""

import random
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple, Protocol

import trio

from coordination import paths
from coordination.client.client import Client
from coordination.client.connection_state import Changes, ConnectionState
from coordination.client.operations import Set
from coordination.discovery.instance import ServiceInstance, ServiceType, decode, encode
from coordination.errors import BadVersionError, NoAuthError, NoNodeError, SessionExpiredError
from coordination.recipes.base import Block, OwnZnode, all_at_once, beside, children_of, in_each_session
from coordination.recipes.cache import CacheView, Change, ChildrenCache, Kind

BASE_PATH = "/services"


class _Registration:
    """An instance that this program has registered, and its znode."""

    def __init__(self, instance: ServiceInstance) -> None:
        self.instance = instance
        self.own: OwnZnode | None = None
        self.changing = trio.Lock()

    def is_lost(self, session_id: int) -> bool:
        return self.own is not None and self.own.session_id not in (None, session_id)


class ServiceDiscovery(Block):
    """async with ServiceDiscovery(zk) as discovery: `await discovery.register(ServiceInstance("shop", "10.0.0.1", 80))`

    Dynamic instances are registered again after the session was lost, and unregistered at the end of the block. The
    client stays open. Queries need no block.
    """

    def __init__(self, zk: Client, base_path: str = BASE_PATH) -> None:
        self.zk = zk
        self.base_path = paths.validate(base_path)
        self._registered: dict[str, _Registration] = {}  # by path

    async def register(self, instance: ServiceInstance) -> ServiceInstance:
        """Makes the instance visible, in place of one with the same id; returns it with its registration time."""
        if not instance.registration_time_utc:
            instance = replace(instance, registration_time_utc=time.time_ns() // 1_000_000)
        path = self.path_of(instance.name, instance.id)
        registration = self._registered.setdefault(path, _Registration(instance))
        registration.instance = instance
        try:
            await self._put(path)
        finally:
            if registration.own is None:
                self._registered.pop(path, None)
        return instance

    async def update(self, instance: ServiceInstance) -> None:
        """Changes a registered instance. Raises KeyError if it is not registered here, and `NoNodeError` if its znode
        was deleted.
        """
        path = self.path_of(instance.name, instance.id)
        registration = self._registered[path]
        registration.instance = instance
        own = registration.own
        if own is None or not await own.change(lambda version: Set(own.path, encode(registration.instance), version)):
            raise NoNodeError(path)

    async def unregister(self, instance: ServiceInstance) -> None:
        """Unregister an instance, also one of another program. It may be gone already."""
        path = self.path_of(instance.name, instance.id)
        if path in self._registered:
            await self._remove_instance(path)
        elif (stat := await self.zk.exists(path)) is not None:
            await OwnZnode(self.zk, path, stat.czxid, self.zk.session_id).delete()

    async def unregister_stale(self, lifetime_ms: int) -> None:
        """Unregister the STATIC instances of all programs that were not registered again for `lifetime_ms`.

        The age is that of the znode's last write. `registration_time_utc` is chosen by the program that registers, and
        may be the same each time.
        """
        for name in await self.query_for_names():
            for id_ in await children_of(self.zk, paths.join(self.base_path, name)):
                path = self.path_of(name, id_)
                with suppress(ValueError, NoNodeError, NoAuthError, BadVersionError):  # the last: just registered again
                    value, stat = await self.zk.get(path)
                    age_ms = time.time_ns() // 1_000_000 - stat.mtime_ms
                    if decode(value).service_type is ServiceType.STATIC and age_ms > lifetime_ms:
                        await self.zk.delete(path, stat.version)
                        self._registered.pop(path, None)

    async def query_for_names(self) -> list[str]:
        """The services that have or had instances."""
        return await children_of(self.zk, self.base_path)

    async def query_for_instances(self, name: str) -> list[ServiceInstance]:
        """The instances of a service that can be read."""
        directory = paths.join(self.base_path, name)
        return await self._read(directory, await children_of(self.zk, directory))

    async def query_for_instance(self, name: str, id_: str) -> ServiceInstance | None:
        return next(iter(await self._read(paths.join(self.base_path, name), [id_])), None)

    def path_of(self, name: str, id_: str) -> str:
        return paths.join(paths.join(self.base_path, name), id_)

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        try:
            async with beside(partial(in_each_session, self.zk, self._stay_registered)):
                yield
        finally:
            mine = [
                path for path, registered in self._registered.items() if registered.instance.service_type.is_dynamic
            ]
            await all_at_once(self._remove_instance, mine)

    async def _stay_registered(self) -> None:
        """Registers again what an earlier session had, and returns by the error that calls for the next session."""
        lost = [path for path, registered in self._registered.items() if registered.is_lost(self.zk.session_id)]
        await all_at_once(self._put, lost)
        await self.zk.wait_for(ConnectionState.LOST)
        raise SessionExpiredError

    async def _put(self, path: str) -> None:
        registration = self._registered.get(path)
        if registration is None:
            return  # unregistered meanwhile
        async with registration.changing:
            old, instance = registration.own, registration.instance
            kind, value = instance.service_type, encode(instance)
            if kind is ServiceType.DYNAMIC_SEQUENTIAL:
                own = await OwnZnode.create(self.zk, path, value, sequence=True)
            else:
                own = await OwnZnode.put(self.zk, path, value, ephemeral=kind.is_dynamic)
            registration.own = own
            if old is not None and old.path != own.path:
                await old.delete()
        if self._registered.get(path) is not registration:
            await own.delete()

    async def _remove_instance(self, path: str) -> None:
        registration = self._registered.pop(path, None)
        if registration is not None and registration.own is not None:
            await registration.own.delete()

    async def _read(self, directory: str, names: list[str]) -> list[ServiceInstance]:
        async def read(path: str) -> ServiceInstance | None:
            try:
                return decode((await self.zk.get(path))[0])
            except (NoNodeError, NoAuthError, ValueError):  # one unreadable znode must not hide the others
                return None

        results = await all_at_once(read, [paths.join(directory, name) for name in names])
        return [instance for _, instance in results if instance is not None]


class InstanceChange(NamedTuple):
    kind: Kind
    instance: ServiceInstance


class ServiceCache(CacheView[InstanceChange]):
    """async with ServiceCache(discovery, "shop") as cache: `cache.instances()`, `async for change in cache.changes()`.

    An instance whose program died is listed until its session has expired.
    """

    def __init__(self, discovery: ServiceDiscovery, name: str) -> None:
        self._instances: dict[str, ServiceInstance] = {}  # by path
        super().__init__(ChildrenCache(discovery.zk, paths.join(discovery.base_path, name)))

    def instances(self) -> list[ServiceInstance]:
        return [self._instances[path] for path in sorted(self._instances)]

    def changes(self) -> Changes[InstanceChange]:
        """The present instances, as added, and then each change."""
        return self._publisher.follow([InstanceChange(Kind.ADDED, instance) for instance in self.instances()])

    def _changed(self, change: Change) -> None:
        path = change.znode.path
        if path == self._cache.path:
            return
        old = self._instances.pop(path, None)
        try:
            new = None if change.kind is Kind.REMOVED else decode(change.znode.value)
        except ValueError:
            new = None  # one znode that is no instance must not hide the others
        if new is not None:
            self._instances[path] = new
            self._publisher.publish(InstanceChange(Kind.ADDED if old is None else Kind.CHANGED, new))
        elif old is not None:
            self._publisher.publish(InstanceChange(Kind.REMOVED, old))


class Strategy(Protocol):
    """Picks one of at least one instance."""

    def __call__(self, instances: Sequence[ServiceInstance]) -> ServiceInstance: ...


class RoundRobinStrategy:
    def __init__(self) -> None:
        self._next = 0

    def __call__(self, instances: Sequence[ServiceInstance]) -> ServiceInstance:
        self._next += 1
        return instances[(self._next - 1) % len(instances)]


class RandomStrategy:
    def __call__(self, instances: Sequence[ServiceInstance]) -> ServiceInstance:
        return random.choice(instances)


class StickyStrategy:
    """Stays with one instance while it is there; `strategy` picks the next one."""

    def __init__(self, strategy: Strategy) -> None:
        self._strategy = strategy
        self._id: str | None = None

    def __call__(self, instances: Sequence[ServiceInstance]) -> ServiceInstance:
        mine = next((instance for instance in instances if instance.id == self._id), None)
        if mine is None:
            mine = self._strategy(instances)
            self._id = mine.id
        return mine


@dataclass(frozen=True)
class DownInstancePolicy:
    """An instance with `error_threshold` errors is left out until `timeout_ms` after the first of them."""

    timeout_ms: int = 30_000
    error_threshold: int = 2


class ServiceProvider(Block):
    """async with ServiceProvider(discovery, "shop") as provider:
        instance = provider.get_instance()

    Gives enabled instances that pass all `filters`, and leaves out failing ones: a program that cannot use an instance
    says so with `note_error`.
    """

    def __init__(
        self,
        discovery: ServiceDiscovery,
        name: str,
        *,
        strategy: Strategy | None = None,
        filters: Sequence[Callable[[ServiceInstance], bool]] = (),
        down_instance_policy: DownInstancePolicy = DownInstancePolicy(),
    ) -> None:
        self._cache = ServiceCache(discovery, name)
        self._strategy = strategy or RoundRobinStrategy()
        self._filters = filters
        self._policy = down_instance_policy
        self._errors: dict[object, tuple[float, int]] = {}  # when the first one was noted, and how many

    def get_instance(self) -> ServiceInstance | None:
        """One instance as the strategy picks it; None if there is none."""
        instances = self.get_all_instances()
        return self._strategy(instances) if instances else None

    def get_all_instances(self) -> list[ServiceInstance]:
        return [
            instance
            for instance in self._cache.instances()
            if instance.enabled and not self._is_down(instance) and all(passes(instance) for passes in self._filters)
        ]

    def note_error(self, instance: ServiceInstance) -> None:
        self._is_down(instance)  # forgets errors that are old enough
        first_s, count = self._errors.get(_place(instance), (trio.current_time(), 0))
        self._errors[_place(instance)] = first_s, count + 1

    def _is_down(self, instance: ServiceInstance) -> bool:
        first_s, count = self._errors.get(_place(instance), (0.0, 0))
        if count and trio.current_time() >= first_s + self._policy.timeout_ms / 1000:
            del self._errors[_place(instance)]
            return False
        return count >= self._policy.error_threshold

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        async with self._cache:
            yield


def _place(instance: ServiceInstance) -> object:
    """What differs after a restart, so that the errors of the old process do not count for the new one."""
    return instance.id, instance.address, instance.port, instance.ssl_port, instance.registration_time_utc
