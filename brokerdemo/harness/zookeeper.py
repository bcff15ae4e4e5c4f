"""The ZooKeeper-compatible server behind the pytest fixture `zookeeper`."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from brokerdemo.errors import ClusterError, Code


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
        """Create a chroot for one test, and yield a `ZooKeeper` that points to it.

        Afterwards the chroot is deleted as far as possible. ACLs or a client that is still writing may leave znodes
        behind, but no later test sees them.
        """
        from kazoo.client import KazooClient
        from kazoo.exceptions import KazooException
        from kazoo.handlers.threading import KazooTimeoutError

        client: Any = KazooClient(self.hosts)  # type: ignore[no-untyped-call]
        try:
            client.start()
        except KazooTimeoutError:
            why = "it is down, or clients that earlier tests did not stop have used up its maxClientCnxns"
            do = "check the address, and call stop() on each client at the end of its test"
            raise ClusterError(Code.NOT_FOUND, f"ZooKeeper at {self.hosts} accepts no connection", why, do) from None
        try:
            self._tests += 1
            root = client.create(f"/pytest-{os.getpid()}-{self._tests}-", sequence=True)  # pids repeat across runs
            yield ZooKeeper(self.hosts + root, self.external)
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
