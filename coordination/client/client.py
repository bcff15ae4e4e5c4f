"""The async ZooKeeper client: `async with coordination.connect(hosts) as zk`.

ZooKeeper counterpart: the ZooKeeper class. After a lost connection, kazoo's `ConnectionHandler._connect_loop` picks the
next server of the connect string.
"""

import ssl
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any

import trio
from kazoo.protocol import serialization

from coordination import paths
from coordination.client import watches
from coordination.client.connection_state import ConnectionState, ConnectionStateManager, StateChanges
from coordination.client.kazoo_session import KazooSession
from coordination.client.operations import (
    Acl,
    CreateContainer,
    MultiRead,
    Operation,
    Result,
    checked_bytes,
    create_flags,
    kazoo_acl,
    kazoo_request,
    results_of,
)
from coordination.client.watches import TreeWatch, WatchStream
from coordination.errors import (
    BadArgumentsError,
    ConnectionClosedError,
    KeeperError,
    NoAuthError,
    NodeExistsError,
    NoNodeError,
    SessionExpiredError,
    UnimplementedError,
)
from coordination.exception_groups import first_leaf, leaves
from coordination.secret import Secret
from coordination.wire.opcodes import ANY_VERSION, CONTAINER, PERSISTENT_SEQUENTIAL
from coordination.wire.records import Stat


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
) -> AsyncIterator[Client]:
    """Open a session, and close it when the `async with` block exits.

    Closing the session deletes its ephemeral znodes immediately.

    Args:
        hosts: A ZooKeeper connect string, `host:port,host:port[/chroot]`.
        session_timeout_ms: The session timeout to request. The server may grant a different one; see
            `Client.session_timeout_ms`.
        connect_timeout_ms: How long to wait for a session to be established.
        close_timeout_ms: How long closing the session may take if the server does not respond.
        auth: (scheme, credential) pairs to authenticate with, such as `("digest", "user:password")`.
        read_only: Allow connecting to a server that has lost its quorum and serves only reads.
        tls: The TLS context for connecting to the servers' secure client port.
        sasl: The user name and password for SASL DIGEST-MD5.
        jute_maxbuffer: The largest request to send, in bytes. A server closes the connection when a request exceeds
            its own `jute.maxbuffer` (1 MB by default); the call then raises BadArgumentsError and is not retried. With
            this limit set, the call raises the same error without sending anything, so the connection survives.

    Yields:
        The connected `Client`.

    Raises:
        NotConnectedError: No server responded within `connect_timeout_ms`, or `tls` trusts none of their certificates.
        AuthFailedError: The server rejected a credential.
        LocalProtocolError: `hosts` is not a valid connect string.
    """
    for scheme, credential in auth:
        if scheme == "sasl":  # kazoo's way of passing SASL credentials
            user, _, password = credential.partition(":")
            sasl = user, password
    login = None
    if sasl:
        user, secret = sasl
        login = user, secret if isinstance(secret, Secret) else Secret(secret.encode())
    new_session = partial(
        KazooSession,
        hosts,
        auth=[pair for pair in auth if pair[0] != "sasl"],
        read_only=read_only,
        tls=tls,
        sasl=login,
        jute_maxbuffer=jute_maxbuffer,
    )
    client = Client(hosts, new_session, session_timeout_ms, connect_timeout_ms, close_timeout_ms)
    try:
        await client._session.open(connect_timeout_ms)
        yield client
    finally:
        await client.aclose()


class Client:
    """An async ZooKeeper client with one session at a time. Create it with `connect`.

    These rules apply to all operations:

    * Any call may be cancelled, and the client remains usable. A cancelled write may still have been executed.
    * While the state is SUSPENDED, calls wait for the connection. Use a cancel scope to limit the wait.
    * Reads are retried after a lost connection. Writes are not: they raise ConnectionLossError, and may or may not have
      been executed.
    * After the session ends, every call and watch raises SessionExpiredError until `new_session` is called. After
      `aclose` they raise its subclass ConnectionClosedError.
    * An invalid path raises BadArgumentsError, and an operation that the ACL forbids raises NoAuthError.
    * A value is bytes. A `str` raises TypeError.
    """

    def __init__(
        self,
        hosts: str,
        new_session: Callable[..., KazooSession],
        session_timeout_ms: int,
        connect_timeout_ms: int,
        close_timeout_ms: int,
    ) -> None:
        self.default_acl: Sequence[Acl] | None = None
        """The ACL of the znodes that are created without one, also of parents. With None, everyone may do anything."""
        self._hosts = hosts
        self._asked_timeout_ms = session_timeout_ms
        self._connect_timeout_ms = connect_timeout_ms
        self._close_timeout_ms = close_timeout_ms
        self._states = ConnectionStateManager(lambda: self.alive_until() - time.monotonic())
        self._renewing = trio.Lock()
        self._closed = False
        self._new_session = partial(new_session, states=self._states, began=self._began)
        self._session = self._new_session(session_timeout_ms=session_timeout_ms)

    def __repr__(self) -> str:
        return f"<coordination client of {self._hosts}, session 0x{self.session_id:x}, {self.state.value}>"

    def _began(self, session: KazooSession) -> None:
        self._session = session

    async def aclose(self) -> None:
        """Close the session, which deletes its ephemeral znodes.

        This works even in a cancelled scope, and takes about `close_timeout_ms` at most. Calling it again does nothing.
        """
        self._closed = True
        await self._session.aclose(self._close_timeout_ms)

    async def new_session(self) -> None:
        """Close the current session and start a new one.

        The old session's watches raise SessionExpiredError and its ephemeral znodes are deleted, so the caller must
        recreate both. Inside an `except SessionExpiredError:` block, only the session that raised the error is
        replaced:
        if another task has already replaced it, the call does nothing.

        Raises:
            NotConnectedError: No server responded within the connect timeout.
            ConnectionClosedError: The client has been closed.
        """
        await self._replace(_lost_session() or self._session)

    async def ensure_session(self) -> None:
        """Start a new session if the current one has ended. Several tasks may call this concurrently.

        Raises:
            NotConnectedError: No server responded within the connect timeout.
            ConnectionClosedError: The client has been closed.
        """
        if self._closed or self._session.is_over:
            await self._replace(self._session)

    async def _replace(self, old: object) -> None:
        """Replace the session `old` with a new one, only once even if several tasks call this.

        Until the new session is established, calls raise the error that ended the old one.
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
        """The connect string that was passed to `connect`."""
        return self._hosts

    @property
    def session_id(self) -> int:
        """The id of the current session."""
        return self._session.session_id

    @property
    def last_zxid(self) -> int:
        """The newest zxid that the server has reported in a reply of this session, or 0.

        If it is the same after two calls of `sync`, no znode has changed between them.
        """
        return int(self._session.kazoo.last_zxid)

    @property
    def session_password(self) -> Secret:
        """The password of the current session, as needed by `close_session`."""
        return self._session.session_password

    @property
    def session_timeout_ms(self) -> int:
        """The session timeout that the server granted, in milliseconds."""
        return self._session.session_timeout_ms

    @property
    def state(self) -> ConnectionState:
        """The current connection state."""
        return self._states.state

    def last_heard(self) -> float:
        """Return the time of the last reply from the server, in seconds on the `time.monotonic()` clock.

        Pings keep the value recent on an idle connection. A process that was paused does not mistake an old reply for
        a fresh one: the time is at most a sixth of the session timeout after the pause began.
        """
        return self._session.last_heard_s

    def round_trip(self) -> float:
        """Return the seconds that the latest reply took. A blocked event loop does not add to them."""
        return self._session.round_trip_s

    def has_delivered(self, zxid: int) -> bool:
        """Return True if the latest reply has this zxid, and the watches have been told of all changes up to it."""
        return self._session.has_delivered(zxid)

    def alive_until(self) -> float:
        """Return the time before which the server cannot expire the session, on the `time.monotonic()` clock.

        It is one session timeout after the sending of the latest request or ping that has been answered, and minus
        infinity once the session has ended. In an ensemble it is a quarter of the timeout earlier, because a follower
        answers before the leader has renewed the session.
        """
        return self._session.alive_until_s

    def ping_often(self) -> None:
        """Ping a standalone server after a tenth of the session timeout instead of a quarter, as in an ensemble.

        The session then outlives a crash of the program by at least nine tenths of its timeout.
        """
        self._session.ping_often()

    def abandon_session_if(self, is_hung: Callable[[], bool]) -> None:
        """Stop the heartbeats of this session for good once `is_hung` returns True, so that the server expires it.

        A thread sends the heartbeats, so a program whose event loop hangs would keep its ephemeral znodes. That thread
        calls `is_hung` before each ping and each reconnect. The function must not block or use trio.
        """
        self._session.abandon_if(is_hung)

    async def wait_for(self, state: ConnectionState) -> None:
        """Wait until the connection is in `state`. Return immediately if it already is.

        Raises:
            SessionExpiredError: The session ended before the connection reached `state`.
        """
        await self._states.wait_until(lambda now: now is state or now is ConnectionState.LOST)
        if self._states.state is not state:
            self._session.raise_if_over()

    def states(self) -> StateChanges:
        """Return an async iterator that yields the current connection state and then every change, in order."""
        return self._states.follow()

    @contextmanager
    def while_connected(
        self, *, ends_on: ConnectionState = ConnectionState.SUSPENDED, margin_ms: float = 0
    ) -> Iterator[trio.CancelScope]:
        """Open a cancel scope that is cancelled when the connection is lost: `with zk.while_connected() as scope:`.

        Args:
            ends_on: The state that cancels the scope. The default is SUSPENDED, because another client may acquire a
                lock before this one learns that its session has expired. With LOST, the scope is cancelled only when
                the session has ended or may have expired; see `alive_until`.
            margin_ms: With `ends_on=LOST`, cancel this much before the session may expire, for work that is slow to
                stop. While the state is CONNECTED, at most half the session timeout applies, so that pings can keep up.

        Yields:
            The `trio.CancelScope`. Check its `cancelled_caught` after the block.
        """
        connected_margin_ms = min(margin_ms, self.session_timeout_ms / 2) if ends_on is ConnectionState.LOST else 0
        with self._states.scope_until(ends_on, margin_ms / 1000, connected_margin_ms / 1000) as scope:
            yield scope

    async def set_session_timeout(self, session_timeout_ms: int) -> int:
        """Change the session timeout without ending the session.

        A server reads the timeout only when a client connects, so the client reconnects to the same session. Ephemeral
        znodes are kept, other calls wait meanwhile, and the state stays CONNECTED. In an ensemble, the previous server
        may report the old timeout to the leader once more; the new timeout then applies from the next ping.

        Args:
            session_timeout_ms: The timeout to request, for this session and for later ones.

        Returns:
            The timeout that the server granted, in milliseconds.

        Raises:
            ConnectionLossError: Reconnecting took longer than a third of the current timeout.
        """
        self._asked_timeout_ms = session_timeout_ms
        return await self._session.reattach(session_timeout_ms, within_ms=max(self.session_timeout_ms // 3, 100))

    # --- reading

    async def get(self, path: str) -> tuple[bytes, Stat]:
        """Return a znode's value and Stat.

        Raises:
            NoNodeError: The znode does not exist.
        """
        value, stat = await self._read(path, serialization.GetData, False)
        return value or b"", Stat._make(stat)

    async def get_many(self, znode_paths: Sequence[str]) -> list[tuple[bytes, Stat] | None]:
        """Return the value and Stat of each znode, read with one multiRead request.

        Read a few hundred small znodes at a time. The server closes the connection if the reply exceeds its limit, so
        after losing the connection twice, this method reads each znode with a request of its own.

        ZooKeeper before 3.6 rejects a multiRead and closes the connection, which interrupts other calls once. For the
        rest of the session, this method then reads each znode with a request of its own.

        Returns:
            One item for each path, in order; None for a znode that does not exist.

        Raises:
            NoAuthError: One of the znodes may not be read.
        """
        session = self._session
        request = MultiRead([session.servers.server_path(paths.validate(path)) for path in znode_paths])
        attempts_left = 2

        async def multi_read() -> Any:
            nonlocal attempts_left
            if session.has_multi_read and attempts_left:
                attempts_left -= 1
                try:
                    return await session.submit_request("/", request)
                except UnimplementedError:
                    session.has_multi_read = False
            return None

        results = await session.until_answered(multi_read)
        if results is None:
            return await self._get_each(znode_paths)
        items: list[tuple[bytes, Stat] | None] = []
        for path, result in zip(znode_paths, results, strict=True):
            if isinstance(result, NoNodeError):
                items.append(None)
            elif isinstance(result, KeeperError):
                raise type(result)(path)
            else:
                items.append((result[0] or b"", Stat._make(result[1])))
        return items

    async def _get_each(self, znode_paths: Sequence[str]) -> list[tuple[bytes, Stat] | None]:
        """Do the work of `get_many` with concurrent single reads."""

        async def read(path: str) -> tuple[bytes, Stat] | None:
            try:
                return await self.get(path)
            except NoNodeError:
                return None

        return [item for _, item in await all_at_once(read, znode_paths)]

    async def exists(self, path: str) -> Stat | None:
        """Return a znode's Stat, or None if it does not exist."""
        stat = await self._read(path, serialization.Exists, False)
        return Stat._make(stat) if stat is not None else None

    async def children(self, path: str) -> list[str]:
        """Return the sorted names of a znode's children.

        Raises:
            NoNodeError: The znode does not exist.
        """
        return sorted(await self._read(path, serialization.GetChildren, False))

    async def children_with_stat(self, path: str) -> tuple[list[str], Stat]:
        """Return the sorted names of a znode's children, and the znode's own Stat.

        Raises:
            NoNodeError: The znode does not exist.
        """
        names, stat = await self._read(path, serialization.GetChildren2, False)
        return sorted(names), Stat._make(stat)

    async def get_acl(self, path: str) -> tuple[list[Acl], Stat]:
        """Return a znode's ACL, as (permissions, scheme, id) tuples, and its Stat.

        Raises:
            NoNodeError: The znode does not exist.
        """
        acl, stat = await self._read(path, serialization.GetACL)
        return [(entry.perms, entry.id.scheme, entry.id.id) for entry in acl], Stat._make(stat)

    async def sync(self, path: str = "/") -> None:
        """Wait until the connected server has applied every write that was committed before this call.

        Reads that follow are guaranteed to see those writes.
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
        """Create a znode.

        If the call is cancelled or the connection is lost, the znode may exist anyway. To find out, check whether the
        `ephemeral_owner` in its Stat is this session; for a sequential znode, search the parent's children.

        Args:
            path: The path of the new znode.
            value: Its initial value.
            ephemeral: Delete the znode when the session ends.
            sequence: Append a unique, increasing ten-digit number to the name.
            container: Create a container, which the server deletes some time after its last child is deleted. Cannot
                be combined with `ephemeral` or `sequence`.
            acl: (permissions, scheme, id) tuples, such as `(31, "world", "anyone")`. The permission bits are 1 read,
                2 write, 4 create, 8 delete and 16 admin. The default is `default_acl`.
            makepath: Create missing parents as persistent znodes.

        Returns:
            The path of the created znode, including its sequence number if it has one.

        Raises:
            NodeExistsError: The znode already exists.
            NoNodeError: The parent does not exist and `makepath` is false.
            NoChildrenForEphemeralsError: The parent is ephemeral.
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
        """Create a znode and return its path and Stat. The arguments and errors are the same as for `create`."""
        flags = create_flags(ephemeral, sequence)
        return await self._create(serialization.Create2, path, value, acl, flags, makepath)

    async def _create(
        self, request: Any, path: str, value: bytes, acl: Sequence[Acl] | None, flags: int, makepath: bool
    ) -> tuple[str, Stat]:
        paths.validate(path + "0" if flags & PERSISTENT_SEQUENTIAL else path)
        session, entries = self._session, kazoo_acl(acl, self.default_acl)
        while True:
            try:
                created, stat = await session.call(path, request, checked_bytes(value), entries, flags)
                return session.servers.client_path(created), Stat._make(stat)
            except NoNodeError:
                if not makepath:
                    raise
                await self.ensure_path(paths.parent_of(path))

    async def ensure_path(self, path: str, *, container: bool = False) -> None:
        """Create a znode and its parents if they do not exist. Existing znodes are left unchanged.

        The chroot of the connect string is also created if it is missing. This call is retried after a lost connection.

        Args:
            path: The znode that must exist.
            container: Create the missing znodes as containers instead of persistent znodes, except for the chroot.
        """
        paths.validate(path)
        session = self._session
        await self._ensure(session, session.servers.server_path(path), container)

    async def _ensure(self, session: KazooSession, server_path: str, container: bool) -> None:
        exists = serialization.Exists(server_path, False)
        container = container and server_path != session.servers.chroot
        request, flags = (CreateContainer, CONTAINER) if container else (serialization.Create2, 0)
        create = request(server_path, b"", kazoo_acl(self.default_acl), flags)
        while server_path != "/" and not await session.until_answered(session.submit_request, server_path, exists):
            await self._ensure(session, paths.parent_of(server_path), container)
            try:
                await session.until_answered(session.submit_request, server_path, create)
            except NoNodeError:
                continue  # the parent was an empty container, and the server has just deleted it
            except NodeExistsError:
                pass  # another client has created it, or an earlier attempt whose reply was lost
            return

    async def set(self, path: str, value: bytes, version: int = ANY_VERSION) -> Stat:
        """Replace a znode's value and return its new Stat.

        Args:
            path: The znode to change.
            value: The new value.
            version: The expected `Stat.version`, or -1 to match any version.

        Raises:
            BadVersionError: The znode has a different version.
            NoNodeError: The znode does not exist.
        """
        paths.validate(path)
        return Stat._make(await self._session.call(path, serialization.SetData, checked_bytes(value), version))

    async def set_acl(self, path: str, acl: Sequence[Acl], version: int = ANY_VERSION) -> Stat:
        """Replace a znode's ACL and return its new Stat.

        Args:
            path: The znode to change.
            acl: (permissions, scheme, id) tuples, as for `create`.
            version: The expected `Stat.aversion`, or -1 to match any version.

        Raises:
            BadVersionError: The ACL has a different version.
            InvalidACLError: The ACL is empty, or has an unknown scheme or an invalid id.
            NoNodeError: The znode does not exist.
        """
        paths.validate(path)
        return Stat._make(await self._session.call(path, serialization.SetACL, kazoo_acl(acl), version))

    async def delete(self, path: str, version: int = ANY_VERSION, *, recursive: bool = False) -> None:
        """Delete a znode.

        Args:
            path: The znode to delete.
            version: The expected `Stat.version`, or -1 to match any version. Ignored if `recursive` is true.
            recursive: Also delete all descendants, one at a time and children first. Znodes that are already gone,
                including `path` itself, are skipped. A cancellation can leave the subtree partly deleted.

        Raises:
            BadVersionError: The znode has a different version.
            NoNodeError: The znode does not exist and `recursive` is false.
            NotEmptyError: The znode has children.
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
        """Apply several operations atomically: either all of them succeed or none does.

        Args:
            operations: `Create`, `Set`, `Delete` and `Check` objects. If it is empty, no request is sent.

        Returns:
            One result per operation: the created path for `Create`, the new Stat for `Set`, and True for `Delete` and
            `Check`.

        Raises:
            MultiError: An operation failed. The error's `index` and `error` say which one and why.
        """
        if not operations:
            return []
        session = self._session
        requests = [kazoo_request(operation, session.servers.server_path, self.default_acl) for operation in operations]
        answers = await session.submit_request(operations[0].path, serialization.Transaction(requests))
        return results_of(answers, operations, session.servers.client_path)

    # --- watching

    def watch_data(self, path: str) -> WatchStream[tuple[bytes, Stat]]:
        """Watch a znode's value.

            async with zk.watch_data(path) as changes:
                async for item in changes:
                    ...

        Returns:
            A `WatchStream` that yields (value, Stat), or None while the znode does not exist.
        """
        return self._watch(path, watches.look_at_data)

    def watch_exists(self, path: str) -> WatchStream[Stat]:
        """Watch a znode's existence and modifications without reading its value.

        Returns:
            A `WatchStream` that yields the znode's Stat, or None while the znode does not exist.
        """
        return self._watch(path, watches.look_at_stat)

    def watch_children(self, path: str) -> WatchStream[list[str]]:
        """Watch the list of a znode's children.

        Returns:
            A `WatchStream` that yields the sorted child names, or None while the znode does not exist.
        """
        return self._watch(path, watches.look_at_children)

    def watch_children_with_stat(self, path: str) -> WatchStream[tuple[list[str], Stat]]:
        """Watch the list of a znode's children. The Stat's `czxid` reveals a znode that was deleted and recreated.

        Returns:
            A `WatchStream` that yields (sorted child names, Stat), or None while the znode does not exist.
        """
        return self._watch(path, watches.look_at_children_with_stat)

    async def wait_for_change(self, path: str) -> bool:
        """Wait until a znode may have been modified or deleted.

        The call can also return without a change, for example after a lost connection, so read the znode again.

        Returns:
            True after waiting, or False immediately if the znode does not exist.
        """
        with suppress(NoAuthError):
            async with self._watch(path, watches.look_until_deleted) as changes:
                if await anext(changes) is None:
                    return False
                await changes.wait()
                return True
        # Recent servers deny even `exists` on a znode that the client may not read, so watch the parent's children.
        async with self.watch_children(paths.parent_of(path)) as siblings:
            if paths.name_of(path) not in (await anext(siblings) or ()):
                return False
            await siblings.wait()
            return True

    async def wait_until_deleted(self, path: str) -> None:
        """Wait until a znode does not exist. Return immediately if it is already gone."""
        while await self.wait_for_change(path):
            pass

    def watch_tree(self, path: str, *, recursive: bool = True) -> TreeWatch:
        """Watch a znode or a whole subtree with a single persistent watch (ZooKeeper 3.6 or later).

        Args:
            path: The znode to watch. It need not exist.
            recursive: Also watch all descendants.

        Returns:
            An async context manager and iterator that yields sets of paths that may have changed. It yields None at
            the start and after each reconnect, meaning that anything may have changed.
        """
        return TreeWatch(self._session, paths.validate(path), recursive=recursive)

    # --- internals

    def _watch[T](self, path: str, look: watches.Look[T]) -> WatchStream[T]:
        return WatchStream(self._session, paths.validate(path), look)

    async def _read(self, path: str, request: Any, *fields: Any) -> Any:
        return await self._session.until_answered(self._session.call, paths.validate(path), request, *fields)


def _lost_session() -> object:
    """Return the session of the SessionExpiredError currently being handled, or None if there is no such error."""
    handled = sys.exception()
    for error in leaves(handled) if handled is not None else ():
        if isinstance(error, SessionExpiredError) and error.session is not None:
            return error.session
    return None


# The maximum number of reads that `all_at_once` has in flight.
READS_AT_ONCE = 500


async def all_at_once[T](read: Callable[[str], Awaitable[T]], wanted: Sequence[str]) -> list[tuple[str, T]]:
    """Call `read` concurrently for every path, and return (path, result) pairs in order. Raise the first error."""
    results: dict[str, T] = {}
    errors: list[Exception] = []

    async def add(path: str) -> None:
        try:
            results[path] = await read(path)
        except Exception as error:
            errors.append(error)

    for start in range(0, len(wanted), READS_AT_ONCE):
        try:
            async with trio.open_nursery() as nursery:
                for path in wanted[start : start + READS_AT_ONCE]:
                    nursery.start_soon(add, path)
        except BaseExceptionGroup as group:
            raise first_leaf(group) from None
        if errors:
            raise errors[0]
    return [(path, results[path]) for path in wanted]
