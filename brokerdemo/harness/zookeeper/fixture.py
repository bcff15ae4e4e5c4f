"""The ZooKeeper-compatible server behind the pytest fixture `zookeeper`."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from brokerdemo.errors import ClusterError, Code

if TYPE_CHECKING:
    from brokerdemo.harness.zookeeper.faults import Injector, SelectedZooKeeperRequest

_INJECTORS: dict[tuple[int, str], "Injector"] = {}
"""The running proxies, by pid and address. They are kept here so that a `ZooKeeper` is plain data."""


@dataclass(slots=True)
class ZooKeeper:
    """A ZooKeeper-compatible service, as provided by the `zookeeper` fixture: its address, and faults to inject.

    The methods work in synchronous, asyncio and trio tests, and with clients in any process that use the proxy. The
    object can be pickled, but only the test's own process can inject faults.
    """

    hosts: str
    """The connect string for any ZooKeeper client. It ends with the test's chroot.

    It equals `proxy_hosts`, unless the service is on another host: a client in a container could not reach the proxy.
    """
    external: bool = False
    """True if the service is an existing ensemble, given with `pytest --zookeeper`."""
    _tests: int = 0
    direct_hosts: str = ""
    """The connect string without the proxy, for clients that no fault may affect."""
    proxy_hosts: str = ""
    """The connect string of the proxy on the loopback interface. Faults affect only its clients."""

    def __post_init__(self) -> None:
        self.direct_hosts, self.proxy_hosts = self.direct_hosts or self.hosts, self.proxy_hosts or self.hosts

    def on(self, request: str, *, path: str = "", nth: int = 1, times: int = 1) -> "SelectedZooKeeperRequest":
        """Select a ZooKeeper request for a fault. Call a method of the result to choose the fault.

        For example: `with zookeeper.on("create", path="/locks/*").drop_reply(): ...`. Matching requests are counted
        from the start of the block. A fault that follows a write counts only the writes that succeed. The block raises
        `NotStruck` if the fault was never triggered.

        Args:
            request: `create`, `delete`, `setData`, `multi`, `exists`, `getData`, `getChildren`, `addWatch` or
                `removeWatches`. A multi also matches the name of each of its operations.
            path: Match only requests for this path, without the chroot. `*` stands for any text.
            nth: The first matching request that triggers the fault, counting from 1.
            times: The number of consecutive matching requests that trigger it.
        """
        from brokerdemo.harness.zookeeper.faults import SelectedZooKeeperRequest

        return SelectedZooKeeperRequest(self._require_injector(), request, path, nth, times)

    def expire(self, client: object = None) -> None:
        """Expire a session on the server, and return once its ephemeral znodes are deleted.

        Args:
            client: A client of kazoo or `coordination`, or a session id. The default is every session of this test.

        Raises:
            ValueError: The proxy knows no such session, or it has ended.
        """
        self._require_injector().interrupt(client, expire=True)

    def disconnect(self, client: object = None) -> None:
        """Close the connection of a session, which stays alive. `client` and the errors are those of `expire`."""
        self._require_injector().interrupt(client, expire=False)

    @property
    def _injector_key(self) -> tuple[int, str]:
        return os.getpid(), self.proxy_hosts.partition("/")[0]

    def _require_injector(self) -> "Injector":
        if self._injector_key not in _INJECTORS:
            raise RuntimeError(
                "ZooKeeper faults need the `zookeeper` fixture, in the test's own process, without gevent or eventlet"
            )
        return _INJECTORS[self._injector_key]

    @contextmanager
    def behind_proxy(self) -> Iterator["ZooKeeper"]:
        """Start a proxy in a thread, and yield a `ZooKeeper` that can inject faults."""
        from brokerdemo.harness.zookeeper.faults import Injector
        from coordination import connect_string
        from coordination.properties import is_loopback

        is_local = all(is_loopback(host) for host, _port in connect_string.parse(self.hosts).addresses)
        with Injector(self.hosts) as injector:
            proxied = replace(self, hosts=injector.hosts if is_local else self.hosts, proxy_hosts=injector.hosts)
            _INJECTORS[proxied._injector_key] = injector
            try:
                yield proxied
            finally:
                del _INJECTORS[proxied._injector_key]

    @contextmanager
    def for_test(self) -> Iterator["ZooKeeper"]:
        """Create a chroot for one test, and yield a `ZooKeeper` that points to it.

        Afterwards the chroot is deleted as far as possible. ACLs or a client that is still writing may leave znodes
        behind, but no later test sees them.
        """
        from kazoo.client import KazooClient
        from kazoo.exceptions import KazooException
        from kazoo.handlers.threading import KazooTimeoutError

        client: Any = KazooClient(self.direct_hosts)  # type: ignore[no-untyped-call]
        try:
            client.start()
        except KazooTimeoutError:
            why = "it is down, or clients that earlier tests did not stop have used up its maxClientCnxns"
            do = "check the address, and call stop() on each client at the end of its test"
            what = f"ZooKeeper at {self.direct_hosts} accepts no connection"
            raise ClusterError(Code.NOT_FOUND, what, why, do) from None
        try:
            self._tests += 1
            root = client.create(f"/pytest-{os.getpid()}-{self._tests}-", sequence=True)  # pids repeat across runs
            if injector := _INJECTORS.get(self._injector_key):
                injector.begin_test(client.chroot + root)
            yield replace(
                self,
                hosts=self.hosts + root,
                direct_hosts=self.direct_hosts + root,
                proxy_hosts=self.proxy_hosts + root,
            )
            paths = [root]
            for path in paths:  # one pass, so that a client that keeps writing cannot delay the end
                with suppress(KazooException):
                    paths += [f"{path}/{child}" for child in client.get_children(path)]
            for deletion in [client.delete_async(path) for path in reversed(paths)]:
                deletion.wait()
        finally:
            client.stop()
            client.close()


@contextmanager
def zookeeper_server() -> Iterator[ZooKeeper]:
    """Start an in-memory coordination server on a free port. It has no connection limit, because tests leak clients."""
    from coordination.testing.server import serve

    with tempfile.NamedTemporaryFile("w", suffix=".properties") as properties:
        print("maxClientCnxns=0", file=properties, flush=True)
        with serve(options=["--props", properties.name]) as server:
            yield ZooKeeper(server.connect)
