"""The coordination service that the pytest fixture `zookeeper` gives to a test."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any


@dataclass(slots=True)
class ZooKeeper:
    """A coordination service: `hosts` is a connect string for any ZooKeeper client."""

    hosts: str
    external: bool = False
    _tests: int = 0

    @contextmanager
    def for_test(self) -> Iterator["ZooKeeper"]:
        """The same service with a chroot for one test, which is removed afterwards."""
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
