"""The coordination server of one runner. It starts on first use, and is emptied for each run."""

import secrets
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from subprocess import DEVNULL, PIPE

import trio

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.explore.zookeeper.tree import Znode
from brokerdemo.testing.harness.zookeeper.history import History
from brokerdemo.testing.harness.zookeeper.proxy import Proxy
from coordination.auth.acl import generate_digest
from coordination.testing.raw_client import RawClient
from coordination.tools.process_group import Guard
from coordination.wire import opcodes, replies, requests
from coordination.wire.records import OPEN_ACL

SESSION_TIMEOUT_MS = 60_000
"""The timeout of every session, whatever the program requests. A late ping on a busy machine must not be a fault."""


class Server:
    """A coordination server in a child process, which keeps its tree in memory."""

    def __init__(self) -> None:
        self._credential = f"super:{secrets.token_hex()}"  # the program's ACLs do not apply to the super user
        self._guard = Guard()
        self._starting = trio.Lock()
        self._process: trio.Process | None = None
        self._port = 0

    async def address(self) -> str:
        """Return the connect string. The first call starts the server."""
        # The caller is a connection of the proxy, which may be cancelled. An interrupted start would leave a server
        # whose port is unknown, and the next call would start a second one.
        with trio.CancelScope(shield=True):
            async with self._starting:
                if not self._port:
                    self._port = await self._start()
        return f"127.0.0.1:{self._port}"

    async def _start(self) -> int:
        """Start the server, wait until it listens, and return its port."""
        with tempfile.NamedTemporaryFile("w", suffix=".properties") as properties:
            digest = f"zookeeper.DigestAuthenticationProvider.superDigest={generate_digest(self._credential)}"
            # No limit on the connections from one address, and in effect no deletion of empty container znodes.
            # All connections come from 127.0.0.1, and a periodic deletion would make the final tree depend on timing.
            print("maxClientCnxns=0", f"znode.container.checkIntervalMs={2**31 - 1}", digest, sep="\n", file=properties)
            properties.flush()
            # `-P` keeps a module in the working directory from shadowing one that the server imports.
            command = [sys.executable, "-P", "-m", "coordination", "serve", "--in-memory", "--props", properties.name]
            command += ["--host", "127.0.0.1", "--port", "0", "--ready-fd", "1"]
            command += [f"--{limit}-session-timeout={SESSION_TIMEOUT_MS}" for limit in ("min", "max")]
            self._process = await self._guard.open_process(
                command, stdin=DEVNULL, stdout=PIPE, stderr=DEVNULL, start_new_session=True
            )
            assert self._process.stdout is not None
            async with self._process.stdout as ready:
                line = await ready.receive_some()
                if not line:
                    raise ClusterError(Code.ENVIRONMENT, "the coordination server did not start", "", "")
        # The line is `ready PORT`; see `--ready-fd`.
        return int(line.split()[1])

    async def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            with trio.CancelScope(shield=True):
                await self._process.wait()
            self._guard.release()

    async def tree(self) -> list[Znode]:
        """Return all znodes except ZooKeeper's own, parents first."""
        return await trio.to_thread.run_sync(self._read) if self._port else []

    async def empty(self) -> None:
        """Delete all znodes of the previous run, if the server has been started."""
        if self._port:
            await trio.to_thread.run_sync(self._empty)

    @contextmanager
    def _client(self) -> Iterator[RawClient]:
        """Open a session of the super user for the block."""
        client = RawClient(self._port, answer_timeout_s=60)
        try:
            client.call(requests.Auth(opcodes.XID_AUTH, "digest", self._credential.encode()))
            yield client
        finally:
            client.end_session()

    def _read(self) -> list[Znode]:
        """Read the tree breadth first, without the root and `/zookeeper`. This blocks."""
        paths, znodes = ["/"], []
        with self._client() as client:
            for path in paths:  # the loop appends the children
                data = client.call(requests.GetData(0, path, False))
                children = client.call(requests.GetChildren(0, path, False))
                is_deleted = bool(data.err or children.err)  # the program may still be running
                if path == "/zookeeper" or is_deleted:
                    continue
                value, stat = data.decode(replies.data)
                # A client may store null as the data of a znode.
                text = (value or b"").decode(errors="backslashreplace")
                znodes.append(Znode(path, text, is_ephemeral=stat.ephemeral_owner != 0))
                paths += [f"{path.rstrip('/')}/{child}" for child in children.decode(replies.children)]
        return znodes[1:]

    def _empty(self) -> None:
        """Reset the data and the ACL of the root, and delete all other znodes, children first. This blocks."""
        with self._client() as client:
            client.error_codes(requests.SetData(0, "/", b"", -1), requests.SetAcl(0, "/", OPEN_ACL, -1))
            for znode in reversed(self._read()):
                client.call(requests.Delete(0, znode.path, -1))


class LazyProxy(Proxy):
    """A proxy that starts its server on the first connection, so that a program without ZooKeeper needs none."""

    def __init__(self, server: Server, history: History, nursery: trio.Nursery, on_change: Callable[[], None]) -> None:
        super().__init__("", history, nursery, on_change)
        self._server = server

    async def connect_to_server(self) -> trio.SocketStream:
        self.hosts = await self._server.address()
        return await super().connect_to_server()
