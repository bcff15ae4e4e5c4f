"""The async client of a coordination service: `async with coordination.connect(hosts) as zk`.

ZooKeeper counterpart: the class ZooKeeper.

(1) Every method may be cancelled, and the client stays usable. A cancelled write may have been executed.
(2) ConnectionLossError from a write means that it may have been executed. Reads are repeated by the client.
(3) A call during SUSPENDED waits for the connection. The caller's cancel scope limits the wait.
(4) After the end of the session every call and every watch raises the reason, until `new_session()`.
(5) Leaving the `async with` closes the session, so that its ephemeral znodes are deleted at once. Without a server this
    takes at most `close_timeout_ms`.
(6) kazoo chooses the next server of the connect string after a lost connection (its `ConnectionHandler._connect_loop`).
"""

import ssl
import sys
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any, TypeVar

import trio
from kazoo.protocol import serialization
from kazoo.security import OPEN_ACL_UNSAFE

from coordination import paths
from coordination.client import watches
from coordination.client.connection_state import ConnectionState, ConnectionStateManager, StateChanges
from coordination.client.kazoo_session import KazooSession
from coordination.client.operations import (
    ANY_VERSION,
    Acl,
    CreateContainer,
    Operation,
    Result,
    Stat,
    create_flags,
    kazoo_acl,
    kazoo_request,
    results_of,
)
from coordination.client.watches import TreeWatch, WatchStream
from coordination.errors import (
    BadArgumentsError,
    ConnectionClosedError,
    NoAuthError,
    NodeExistsError,
    NoNodeError,
    SessionExpiredError,
)
from coordination.secret import Secret
from coordination.wire.jute import FRAME_BYTES_MAX
from coordination.wire.opcodes import CONTAINER, PERSISTENT_SEQUENTIAL

T = TypeVar("T")

JUTE_MAXBUFFER = FRAME_BYTES_MAX  # the largest request, in bytes, that a server accepts by default


@asynccontextmanager
async def connect(
    hosts: str,
    *,
    session_timeout_ms: int = 10_000,
    connect_timeout_ms: int = 15_000,
    close_timeout_ms: int = 1_000,
    auth: Sequence[tuple[str, str]] = (),
    read_only: bool = False,
    tls: ssl.SSLContext | None = None,
    sasl: tuple[str, str | Secret] | None = None,
    jute_maxbuffer: int | None = None,
) -> AsyncIterator["Client"]:
    """Connect, and close the session at the end of the block.

    `hosts` is ZooKeeper's connect string, `host:port,host:port[/chroot]`. The server may grant another session timeout
    than the requested one. `auth` contains (scheme, credential) pairs. `tls` is for the server's secure port, and
    `sasl` a user and a password for DIGEST-MD5.

    A server closes the connection of a client whose request exceeds its `jute.maxbuffer`, 1 MB by default. The request
    then raises BadArgumentsError, and is not repeated. With `jute_maxbuffer`, a request of more bytes raises the same
    error without being sent, which spares the connection.

    NotConnectedError: no server answered within `connect_timeout_ms`, or none has a certificate that `tls` trusts.
    AuthFailedError: a credential was rejected.
    """
    for scheme, credential in auth:
        if scheme == "sasl":  # as kazoo takes it
            user, _, password = credential.partition(":")
            sasl = user, password
    new_session = partial(
        KazooSession,
        hosts,
        auth=[pair for pair in auth if pair[0] != "sasl"],
        read_only=read_only,
        tls=tls,
        sasl=sasl and (sasl[0], sasl[1] if isinstance(sasl[1], Secret) else Secret(sasl[1].encode())),
        jute_maxbuffer=jute_maxbuffer,
    )
    client = Client(hosts, new_session, session_timeout_ms, connect_timeout_ms, close_timeout_ms)
    try:
        await client._session.open(connect_timeout_ms)
        yield client
    finally:
        await client.aclose()


class Client:
    """A client with one session at a time. Use `connect` to get one."""

    def __init__(
        self,
        hosts: str,
        new_session: Callable[..., KazooSession],
        session_timeout_ms: int,
        connect_timeout_ms: int,
        close_timeout_ms: int,
    ) -> None:
        self._hosts = hosts
        self._asked_timeout_ms = session_timeout_ms
        self._connect_timeout_ms = connect_timeout_ms
        self._close_timeout_ms = close_timeout_ms
        self._states = ConnectionStateManager()
        self._renewing = trio.Lock()
        self._closed = False
        self._new_session = partial(new_session, states=self._states, began=self._began)
        self._session = self._new_session(session_timeout_ms=session_timeout_ms)

    def __repr__(self) -> str:
        return f"<coordination client of {self._hosts}, session 0x{self.session_id:x}, {self.state.value}>"

    def _began(self, session: KazooSession) -> None:
        self._session = session

    async def aclose(self) -> None:
        """Close the session. A second call does nothing, and a cancelled scope does not prevent it."""
        self._closed = True
        await self._session.aclose(self._close_timeout_ms)

    async def new_session(self) -> None:
        """End this session and start another one.

        Watches of the old session end with SessionExpiredError, and its ephemeral znodes are deleted: create them
        again. In an `except SessionExpiredError:` this replaces the session that the error is about. So it does nothing
        if another task has replaced it already.
        """
        await self._replace(_lost_session() or self._session)

    async def ensure_session(self) -> None:
        """Start a new session if this one has ended. Several tasks may call this at once.

        ConnectionClosedError: the client is closed. NotConnectedError: no server answered.
        """
        if self._closed or self._session.is_over:
            await self._replace(self._session)

    async def _replace(self, old: object) -> None:
        """Start a new session in place of `old`, once for all tasks that ask.

        Until the new one has begun, calls raise the reason why the old one has ended.
        """
        async with self._renewing:
            if self._closed:
                raise ConnectionClosedError
            if self._session is not old and not self._session.is_over:
                return
            await self._session.aclose(self._close_timeout_ms, SessionExpiredError)
            new = self._new_session(session_timeout_ms=self._asked_timeout_ms)
            try:
                await new.open(self._connect_timeout_ms)
                if self._closed:
                    raise ConnectionClosedError
            except BaseException:
                await new.aclose(self._close_timeout_ms, SessionExpiredError)
                raise

    # --- the session

    @property
    def hosts(self) -> str:
        return self._hosts

    @property
    def session_id(self) -> int:
        return self._session.session_id

    @property
    def session_password(self) -> Secret:
        return self._session.session_password

    @property
    def session_timeout_ms(self) -> int:
        """The timeout that the server has granted."""
        return self._session.session_timeout_ms

    @property
    def state(self) -> ConnectionState:
        return self._states.state

    def last_heard(self) -> float:
        """Return when the server was last heard, in seconds of `time.monotonic()`.

        Pings keep this recent on an idle connection.

        The value is the moment when the client began to wait for the server's bytes. So a process that was paused does
        not take an old answer for a new one. The server cannot have expired the session before `last_heard()` plus the
        session timeout, less one round trip. A task that must stop in time compares this with the present.
        """
        return self._session.last_heard_s

    async def wait_for(self, state: ConnectionState) -> None:
        """Wait until the connection reaches `state`. If the session ends first, raise the reason."""
        await self._states.wait_until(lambda now: now is state or now is ConnectionState.LOST)
        if self._states.state is not state:
            self._session.raise_if_over()

    def states(self) -> StateChanges:
        """Return an async iterator over the present state and every later one, in order."""
        return self._states.follow()

    @contextmanager
    def while_connected(
        self, *, ends_on: ConnectionState = ConnectionState.SUSPENDED, margin_ms: float = 0
    ) -> Iterator[trio.CancelScope]:
        """A cancel scope for work that requires a connection: `with zk.while_connected() as scope:`.

        SUSPENDED cancels it, because another client may get a lock before this one learns that its session has expired.
        With `ends_on=LOST` only the end of the session cancels it. Without a connection the session counts as ended one
        session timeout after the server was last heard, less `margin_ms` for work that takes a while to stop.
        `scope.cancelled_caught` tells whether the scope was cancelled.
        """
        with self._states.scope_until(ends_on, margin_ms / 1000) as scope:
            yield scope

    async def set_session_timeout(self, session_timeout_ms: int) -> int:
        """Change the timeout of the session, and return what the server has granted (ms).

        A server reads the timeout when a client attaches to the session. So the client connects again to the same
        session, and keeps its ephemeral znodes. Other calls wait meanwhile, and the state stays CONNECTED.
        ConnectionLossError: this took longer than a third of the present timeout. In an ensemble the old server may
        report the old timeout to the leader once more; the new one then applies from the next ping on.
        """
        self._asked_timeout_ms = session_timeout_ms
        return await self._session.reattach(session_timeout_ms, within_ms=max(self.session_timeout_ms // 3, 100))

    # --- reading

    async def get(self, path: str) -> tuple[bytes, Stat]:
        """Return a znode's value and Stat. Raises NoNodeError, NoAuthError."""
        value, stat = await self._read(path, serialization.GetData, False)
        return value or b"", Stat._make(stat)

    async def exists(self, path: str) -> Stat | None:
        """Return a znode's Stat, or None if it does not exist."""
        stat = await self._read(path, serialization.Exists, False)
        return Stat._make(stat) if stat is not None else None

    async def children(self, path: str) -> list[str]:
        """Return the names of a znode's children, sorted. Raises NoNodeError."""
        return sorted(await self._read(path, serialization.GetChildren, False))

    async def children_with_stat(self, path: str) -> tuple[list[str], Stat]:
        """Return the sorted names of the children, and the Stat of the znode. Raises NoNodeError."""
        names, stat = await self._read(path, serialization.GetChildren2, False)
        return sorted(names), Stat._make(stat)

    async def get_acl(self, path: str) -> tuple[list[Acl], Stat]:
        """Return a znode's ACL and Stat. Raises NoNodeError, NoAuthError."""
        acl, stat = await self._read(path, serialization.GetACL)
        return [(entry.perms, entry.id.scheme, entry.id.id) for entry in acl], Stat._make(stat)

    async def sync(self, path: str = "/") -> None:
        """Wait until this client's server has everything that was committed before the call.

        Later reads are not older.
        """
        await self._read(path, serialization.Sync)

    # --- writing

    async def create(
        self,
        path: str,
        value: bytes = b"",
        *,
        ephemeral: bool = False,
        sequence: bool = False,
        container: bool = False,
        acl: Sequence[Acl] | None = None,
        makepath: bool = False,
    ) -> str:
        """Create a znode and return its path, with the number if it is sequential.

        `makepath` creates missing parents as persistent znodes. The server deletes a `container` some time after its
        last child is deleted.

        Raises NodeExistsError, NoNodeError (the parent is missing), NoChildrenForEphemeralsError. After
        ConnectionLossError read whether the znode exists: the `ephemeral_owner` of its Stat is this session. Find a
        sequential one among its siblings.
        """
        if container:
            if ephemeral or sequence:
                raise BadArgumentsError(path, "a container is neither ephemeral nor sequential")
            return (await self._create(CreateContainer, path, value, acl, CONTAINER, makepath))[0]
        return (await self.create2(path, value, ephemeral=ephemeral, sequence=sequence, acl=acl, makepath=makepath))[0]

    async def create2(
        self,
        path: str,
        value: bytes = b"",
        *,
        ephemeral: bool = False,
        sequence: bool = False,
        acl: Sequence[Acl] | None = None,
        makepath: bool = False,
    ) -> tuple[str, Stat]:
        """Create a znode like `create`, and return its path and Stat."""
        flags = create_flags(ephemeral, sequence)
        return await self._create(serialization.Create2, path, value, acl, flags, makepath)

    async def _create(
        self, request: Any, path: str, value: bytes, acl: Sequence[Acl] | None, flags: int, makepath: bool
    ) -> tuple[str, Stat]:
        paths.validate(path + "0" if flags & PERSISTENT_SEQUENTIAL else path)
        session = self._session
        while True:
            try:
                created, stat = await session.call(path, request, value, kazoo_acl(acl), flags)
                return session.servers.client_path(created), Stat._make(stat)
            except NoNodeError:
                if not makepath:
                    raise
                await self.ensure_path(paths.parent_of(path))

    async def ensure_path(self, path: str, *, container: bool = False) -> None:
        """Create a znode and its missing parents, as persistent znodes or as containers.

        Existing ones stay as they are. The chroot of the connect string is one of the parents.
        """
        paths.validate(path)
        session = self._session
        await self._ensure(session, session.servers.server_path(path), container)

    async def _ensure(self, session: KazooSession, server_path: str, container: bool) -> None:
        exists = serialization.Exists(server_path, False)
        if server_path == "/" or await session.until_answered(session.submit_request, server_path, exists):
            return
        await self._ensure(session, paths.parent_of(server_path), container)
        request, flags = (CreateContainer, CONTAINER) if container else (serialization.Create2, 0)
        create = request(server_path, b"", OPEN_ACL_UNSAFE, flags)
        # Another client may have created it, or the first try of this write, which does no harm.
        with suppress(NodeExistsError):
            await session.until_answered(session.submit_request, server_path, create)

    async def set(self, path: str, value: bytes, version: int = ANY_VERSION) -> Stat:
        """Set a znode's value if its version is `version`. Raises BadVersionError, NoNodeError."""
        paths.validate(path)
        return Stat._make(await self._session.call(path, serialization.SetData, value, version))

    async def set_acl(self, path: str, acl: Sequence[Acl], version: int = ANY_VERSION) -> Stat:
        """Replace a znode's ACL if the ACL's version (`aversion` of the Stat) is `version`.

        Raises BadVersionError, InvalidACLError, NoNodeError.
        """
        paths.validate(path)
        return Stat._make(await self._session.call(path, serialization.SetACL, kazoo_acl(acl), version))

    async def delete(self, path: str, version: int = ANY_VERSION, *, recursive: bool = False) -> None:
        """Delete a znode if its version is `version`.

        `recursive` deletes everything below it, too: one by one, children first. It is no error if another client
        deletes some of them at the same time. Raises BadVersionError, NoNodeError, NotEmptyError.
        """
        paths.validate(path)
        if recursive:
            await self._delete_below(path)
        else:
            await self._session.call(path, serialization.Delete, version)

    async def _delete_below(self, path: str) -> None:
        with suppress(NoNodeError):
            for name in await self.children(path):
                await self._delete_below(paths.join(path, name))
            await self.delete(path)

    async def multi(self, operations: Sequence[Operation]) -> list[Result]:
        """Execute all operations in one txn, or none of them.

        The result has one item for each: the path for Create, the Stat for Set, True for Check and Delete. MultiError:
        the multi was rejected; `index` and `error` tell why. An empty multi sends no request.
        """
        if not operations:
            return []
        session = self._session
        requests = [kazoo_request(operation, session.servers.server_path) for operation in operations]
        answers = await session.submit_request(operations[0].path, serialization.Transaction(requests))
        return results_of(answers, operations, session.servers.client_path)

    # --- watching

    def watch_data(self, path: str) -> WatchStream[tuple[bytes, Stat]]:
        """Watch a znode's value: `async with zk.watch_data(path) as changes: async for item in changes`.

        An item is (value, Stat), or None while the znode does not exist.
        """
        return self._watch(path, watches.look_at_data)

    def watch_exists(self, path: str) -> WatchStream[Stat]:
        """Watch a znode's Stat. An item is the Stat, or None while the znode does not exist."""
        return self._watch(path, watches.look_at_stat)

    def watch_children(self, path: str) -> WatchStream[list[str]]:
        """Watch the children of a znode. An item is their sorted names, or None while the znode does not exist."""
        return self._watch(path, watches.look_at_children)

    async def wait_for_change(self, path: str) -> bool:
        """Wait until the znode at `path` may have changed. Return False at once if it does not exist."""
        with suppress(NoAuthError):
            async with self._watch(path, watches.look_until_deleted) as changes:
                if await anext(changes) is None:
                    return False
                await changes.wait()
                return True
        # Recent servers deny even `exists` on a znode that the client may not read. Its parent still lists it.
        async with self.watch_children(paths.parent_of(path)) as siblings:
            if paths.name_of(path) not in (await anext(siblings) or ()):
                return False
            await siblings.wait()
            return True

    async def wait_until_deleted(self, path: str) -> None:
        """Wait until there is no znode at `path`. After the end of the session this raises the reason."""
        while await self.wait_for_change(path):
            pass

    def watch_tree(self, path: str, *, recursive: bool = True) -> TreeWatch:
        """Watch the znode at `path`, and with `recursive` everything below it, with one persistent watch at the server.

        An item is the set of paths that may have changed. It is None first and after each reconnect, when any of them
        may have changed.
        """
        return TreeWatch(self._session, paths.validate(path), recursive=recursive)

    # --- inside

    def _watch(self, path: str, look: watches.Look[T]) -> WatchStream[T]:
        return WatchStream(self._session, paths.validate(path), look)

    async def _read(self, path: str, request: Any, *fields: Any) -> Any:
        return await self._session.until_answered(self._session.call, paths.validate(path), request, *fields)


def _lost_session() -> object:
    """The session of the SessionExpiredError that the calling task is handling; None if it handles none."""
    errors: list[BaseException | None] = [sys.exception()]
    for error in errors:
        if isinstance(error, BaseExceptionGroup):
            errors.extend(error.exceptions)
        elif isinstance(error, SessionExpiredError) and error.session is not None:
            return error.session
    return None
