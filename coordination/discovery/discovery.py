"""Registering service instances, looking them up and choosing one. The class names are the same as in Curator.

Each instance is a znode at `<base path>/<service>/<id>`. The base path and the service's znode are containers, which
the server deletes some time after their last child is removed.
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
from coordination.client.client import Client, all_at_once
from coordination.client.connection_state import Changes, ConnectionState
from coordination.client.exactly_once import uninterrupted
from coordination.client.operations import Set
from coordination.discovery.instance import ServiceInstance, ServiceType, decode, encode
from coordination.errors import BadVersionError, NoAuthError, NoNodeError, NotEmptyError, SessionExpiredError
from coordination.recipes.base import Block, OwnZnode, background_task, children_of, in_each_session
from coordination.recipes.cache import CacheView, Change, ChildrenCache, Kind

BASE_PATH = "/services"


class _Registration:
    """An instance that this client has registered, and the handle to its znode."""

    def __init__(self, instance: ServiceInstance) -> None:
        self.instance = instance
        self.own: OwnZnode | None = None
        self.changing = trio.Lock()

    def is_lost(self, session_id: int) -> bool:
        return self.own is not None and self.own.session_id not in (None, session_id)


class ServiceDiscovery(Block):
    """Registers service instances and looks them up.

        async with ServiceDiscovery(zk) as discovery:
            await discovery.register(ServiceInstance("shop", "10.0.0.1", 80))

    Inside the block, dynamic instances are registered again after a lost session. On exit they are unregistered, and
    the client stays open. The query methods also work without `async with`.

    Args:
        zk: The client.
        base_path: The znode under which all services are registered.

    Attributes:
        zk: The client.
        base_path: The znode under which all services are registered.
    """

    def __init__(self, zk: Client, base_path: str = BASE_PATH) -> None:
        self.zk = zk
        self.base_path = paths.validate(base_path)
        self._registered: dict[str, _Registration] = {}  # by path

    async def register(self, instance: ServiceInstance) -> ServiceInstance:
        """Register an instance, replacing any instance of the service that has the same id.

        Returns:
            The instance, with `registration_time_utc` filled in if it was 0.
        """
        if not instance.registration_time_utc:
            instance = replace(instance, registration_time_utc=time.time_ns() // 1_000_000)
        path = self.path_of(instance.name, instance.id)
        registration = self._registered.setdefault(path, _Registration(instance))
        registration.instance = instance
        try:
            if registration.own is None:
                await self._put(path)
            else:  # the previous znode is replaced, so an undo of the creation would unregister the instance
                await uninterrupted(self.zk, partial(self._put, path))
        finally:
            if registration.own is None:
                self._registered.pop(path, None)
        return instance

    async def update(self, instance: ServiceInstance) -> None:
        """Replace the data of a registered instance, identified by its name and id.

        Raises:
            KeyError: The instance was not registered through this object.
            NoNodeError: The instance's znode has been deleted.
        """
        path = self.path_of(instance.name, instance.id)
        registration = self._registered[path]
        registration.instance = instance
        own = registration.own
        if own is None or not await own.change(lambda version: Set(own.path, encode(registration.instance), version)):
            raise NoNodeError(path)

    async def unregister(self, instance: ServiceInstance) -> None:
        """Unregister an instance, even one that another client registered. Do nothing if it is not registered."""
        path = self.path_of(instance.name, instance.id)
        if path in self._registered:
            await self._remove_instance(path)
        elif (stat := await self.zk.exists(path)) is not None:
            await OwnZnode(self.zk, path, stat.czxid, self.zk.session_id).delete()

    async def unregister_stale(self, lifetime_ms: int) -> None:
        """Unregister every client's STATIC instances that have not been re-registered for `lifetime_ms` milliseconds.

        The age is measured from the last write to the znode. `registration_time_utc` is not used, because the
        registering client chooses it and may send the same value every time. Znodes that this client may not read or
        delete are skipped.
        """
        for name in await self.query_for_names():
            ids = []
            with suppress(NoAuthError):
                ids = await children_of(self.zk, paths.join(self.base_path, name))
            for id_ in ids:
                path = self.path_of(name, id_)
                # BadVersionError means that the instance has just been renewed.
                with suppress(ValueError, NoNodeError, NoAuthError, NotEmptyError, BadVersionError):
                    value, stat = await self.zk.get(path)
                    age_ms = time.time_ns() // 1_000_000 - stat.mtime_ms
                    if decode(value).service_type is ServiceType.STATIC and age_ms > lifetime_ms:
                        await self.zk.delete(path, stat.version)
                        self._registered.pop(path, None)

    async def query_for_names(self) -> list[str]:
        """Return the sorted service names. A service may stay listed for a while after its last instance is gone."""
        return await children_of(self.zk, self.base_path)

    async def query_for_instances(self, name: str) -> list[ServiceInstance]:
        """Return all instances of the service `name`, including disabled ones. Unreadable instances are skipped.

        Raises:
            NoAuthError: This client may not list the service's instances.
        """
        directory = paths.join(self.base_path, name)
        return await self._read(directory, await children_of(self.zk, directory))

    async def query_for_instance(self, name: str, id_: str) -> ServiceInstance | None:
        """Return the instance `id_` of the service `name`, or None if it is missing or unreadable."""
        return next(iter(await self._read(paths.join(self.base_path, name), [id_])), None)

    def path_of(self, name: str, id_: str) -> str:
        """Return the znode path of the instance `id_` of the service `name`."""
        return paths.join(paths.join(self.base_path, name), id_)

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        try:
            async with background_task(partial(in_each_session, self.zk, self._stay_registered)):
                yield
        finally:
            mine = [
                path for path, registered in self._registered.items() if registered.instance.service_type.is_dynamic
            ]
            await all_at_once(self._remove_instance, mine)

    async def _stay_registered(self) -> None:
        """Re-register the instances of earlier sessions, then raise SessionExpiredError when this session ends.

        The error makes `in_each_session` start a new session and call this method again.
        """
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
            except NoNodeError, NoAuthError, ValueError:  # one unreadable znode must not hide the others
                return None

        results = await all_at_once(read, [paths.join(directory, name) for name in names])
        return [instance for _, instance in results if instance is not None]


class InstanceChange(NamedTuple):
    """A change that a `ServiceCache` reports.

    Attributes:
        kind: Whether the instance was added, changed or removed.
        instance: The new state, or for REMOVED the last known state.
    """

    kind: Kind
    instance: ServiceInstance


class ServiceCache(CacheView[InstanceChange]):
    """A local list of one service's instances that is kept up to date while the `async with` block runs.

        async with ServiceCache(discovery, "shop") as cache:
            print(cache.instances())
            async for change in cache.changes():
                ...

    A dynamic instance whose process has died remains listed until its session expires.

    Args:
        discovery: Provides the client and the base path.
        name: The service name.
    """

    def __init__(self, discovery: ServiceDiscovery, name: str) -> None:
        self._instances: dict[str, ServiceInstance] = {}  # by path
        super().__init__(ChildrenCache(discovery.zk, paths.join(discovery.base_path, name)))

    def instances(self) -> list[ServiceInstance]:
        """Return the cached instances, including disabled ones, sorted by znode path."""
        return [self._instances[path] for path in sorted(self._instances)]

    def changes(self) -> Changes[InstanceChange]:
        """Return an async iterator that yields every current instance as ADDED, and then every `InstanceChange`."""
        return self._publisher.follow([InstanceChange(Kind.ADDED, instance) for instance in self.instances()])

    def _changed(self, change: Change) -> None:
        path = change.znode.path
        if path == self._cache.path:
            return
        old = self._instances.pop(path, None)
        try:
            new = None if change.kind is Kind.REMOVED else decode(change.znode.value)
        except ValueError:
            new = None  # one malformed znode must not hide the others
        if new is not None:
            self._instances[path] = new
            self._publisher.publish(InstanceChange(Kind.ADDED if old is None else Kind.CHANGED, new))
        elif old is not None:
            self._publisher.publish(InstanceChange(Kind.REMOVED, old))


class Strategy(Protocol):
    """A load-balancing strategy: a callable that chooses one instance from a non-empty sequence."""

    def __call__(self, instances: Sequence[ServiceInstance]) -> ServiceInstance: ...


class RoundRobinStrategy:
    """A strategy for `ServiceProvider` that cycles through the instances in order."""

    def __init__(self) -> None:
        self._next = 0

    def __call__(self, instances: Sequence[ServiceInstance]) -> ServiceInstance:
        self._next += 1
        return instances[(self._next - 1) % len(instances)]


class RandomStrategy:
    """A strategy for `ServiceProvider` that chooses an instance at random."""

    def __call__(self, instances: Sequence[ServiceInstance]) -> ServiceInstance:
        return random.choice(instances)


class StickyStrategy:
    """A strategy for `ServiceProvider` that keeps choosing the same instance for as long as it is available.

    Args:
        strategy: Chooses the first instance, and a replacement when the current one becomes unavailable.
    """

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
    """Determines when `ServiceProvider` treats an instance as down because of `note_error` calls.

    Attributes:
        timeout_ms: An instance's error count is reset this long after its first error.
        error_threshold: The number of errors at which the instance is skipped until the count is reset.
    """

    timeout_ms: int = 30_000
    error_threshold: int = 2


class ServiceProvider(Block):
    """Chooses an available instance of a service, for client-side load balancing.

        async with ServiceProvider(discovery, "shop") as provider:
            instance = provider.get_instance()

    An instance is available if it is enabled, passes all filters, and has not been marked down through `note_error`.

    Args:
        discovery: Provides the client and the base path.
        name: The service name.
        strategy: Chooses among the available instances. The default is `RoundRobinStrategy`.
        filters: Predicates that an instance must satisfy.
        down_instance_policy: When to skip an instance that has had errors, and for how long.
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
        self._errors: dict[object, tuple[float, int]] = {}  # (time of the first error, error count) per instance

    def get_instance(self) -> ServiceInstance | None:
        """Return the available instance that the strategy chooses, or None if there is none."""
        instances = self.get_all_instances()
        return self._strategy(instances) if instances else None

    def get_all_instances(self) -> list[ServiceInstance]:
        """Return all available instances."""
        return [
            instance
            for instance in self._cache.instances()
            if instance.enabled and not self._is_down(instance) and all(passes(instance) for passes in self._filters)
        ]

    def note_error(self, instance: ServiceInstance) -> None:
        """Report a failed request to `instance`. After enough errors it is skipped; see `DownInstancePolicy`."""
        self._is_down(instance)  # called for its side effect: it resets an expired error count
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
    """Return a key that changes when an instance restarts, so that the new process starts without errors."""
    return instance.id, instance.address, instance.port, instance.ssl_port, instance.registration_time_utc
