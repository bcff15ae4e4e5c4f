"""The ZooKeeper-compatible server behind the pytest fixture `zookeeper`."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any


@dataclass(slots=True)
class ZooKeeper:
    """The address of a ZooKeeper-compatible service, as provided by the `zookeeper` fixture."""

    hosts: str
    """The connect string for any ZooKeeper client. It includes the test's chroot."""
    external: bool = False
    """True if the service is an existing ensemble, given with `pytest --zookeeper`."""
    _tests: int = 0

    @contextmanager
    def for_test(self) -> Iterator["ZooKeeper"]:
        """Create a chroot for one test, yield a `ZooKeeper` that points to it, and delete it afterwards."""
        from kazoo.client import KazooClient

        self._tests += 1
        root = f"/pytest-{os.getpid()}-{self._tests}"
        client: Any = KazooClient(self.hosts)  # type: ignore[no-untyped-call]
        client.start()
        try:
            client.create(root)
            yield ZooKeeper(self.hosts + root, self.external)
            client.delete(root, recursive=True)
        finally:
            client.stop()
            client.close()


@contextmanager
def zookeeper_server() -> Iterator[ZooKeeper]:
    """Start an in-memory coordination server on a free port."""
    from coordination.testing.server import serve

    with serve() as server:
        yield ZooKeeper(server.connect)
