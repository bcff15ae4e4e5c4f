"""The connection state (CONNECTED, SUSPENDED or LOST), and ways to wait for it, iterate over it and cancel on it.

Curator counterparts: ConnectionState, ConnectionStateManager.

Iterators see every change, in order. The state leaves LOST only when a new session starts.
"""

import math
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from enum import Enum
from typing import Generic, Self, TypeVar, cast

import trio

T = TypeVar("T")


class Changes(Generic[T]):
    """An async iterator that yields changes in order. It ends when its source ends, and need not be closed.

    Unread changes are buffered without limit, so a slow reader misses none.
    """

    def __init__(self, first: Iterable[T]) -> None:
        self._unread = deque(first)
        self._has_ended = False
        self._arrived = trio.Event()

    def publish(self, change: T) -> None:
        """Append a change to this iterator's buffer."""
        self._unread.append(change)
        self._arrived.set()

    def end(self) -> None:
        """End the iteration once the buffered changes have been read."""
        self._has_ended = True
        self._arrived.set()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        await trio.lowlevel.checkpoint_if_cancelled()
        while not self._unread:
            if self._has_ended:
                raise StopAsyncIteration
            self._arrived = trio.Event()
            await self._arrived.wait()
        return self._unread.popleft()


class Publisher(Generic[T]):
    """Broadcasts each change to all subscribed iterators and callbacks."""

    def __init__(self) -> None:
        # Weak references, so that an abandoned iterator stops accumulating changes.
        self._followers: weakref.WeakSet[Changes[T]] = weakref.WeakSet()
        self._listeners: list[Callable[[T], object]] = []
        self._has_ended = False

    def follow(self, first: Iterable[T] = (), kind: type[Changes[T]] = Changes) -> Changes[T]:
        """Return a new iterator that yields `first` and then every later change.

        If the `publishing` block has already exited, the iterator yields only `first`.
        """
        changes = kind(first)
        if self._has_ended:
            changes.end()
        else:
            self._followers.add(changes)
        return changes

    def listen(self, listener: Callable[[T], object]) -> None:
        """Register a callback for every future change. The callback must not block."""
        self._listeners.append(listener)

    def publish(self, change: T) -> None:
        for changes in list(self._followers):
            changes.publish(change)
        for listener in list(self._listeners):
            listener(change)

    @contextmanager
    def publishing(self) -> Iterator[None]:
        """End all iterators when this block exits, including iterators that are created afterwards."""
        self._has_ended = False
        try:
            yield
        finally:
            self._has_ended = True
            for changes in list(self._followers):
                changes.end()


class ConnectionState(Enum):
    """The state of a client's connection and session. The names are the same as in kazoo and Curator.

    Attributes:
        CONNECTED: The client is connected and its session is alive.
        SUSPENDED: The connection is lost and the client is reconnecting. The session and its ephemeral znodes survive
            until the session timeout.
        LOST: The session has expired, was closed, or failed to authenticate.
    """

    CONNECTED = "connected"
    SUSPENDED = "suspended"
    LOST = "lost"


class StateChanges(Changes[ConnectionState]):
    """An async iterator that yields the current `ConnectionState` and then every change.

    It never ends, and need not be closed.
    """


class ConnectionStateManager:
    """Holds the current connection state, and notifies the iterators and cancel scopes that depend on it."""

    def __init__(self) -> None:
        self.state = ConnectionState.SUSPENDED
        # The time on trio's clock after which a suspended session is assumed to have expired.
        self._over_at_s = math.inf
        self._changes = Publisher[ConnectionState]()
        self._scopes: dict[trio.CancelScope, tuple[ConnectionState, float]] = {}

    def publish(self, state: ConnectionState, *, over_at_s: float = math.inf) -> None:
        """Change the connection state. Must be called in the trio thread.

        For SUSPENDED, `over_at_s` is the earliest time at which the server may expire the session.
        """
        if state is self.state:
            return
        self.state = state
        self._over_at_s = over_at_s
        self._changes.publish(state)
        for scope, (ends_on, margin_s) in list(self._scopes.items()):
            if state is ends_on or state is ConnectionState.LOST:
                scope.cancel()
            scope.deadline = over_at_s - margin_s

    def follow(self) -> StateChanges:
        return cast("StateChanges", self._changes.follow([self.state], StateChanges))

    async def wait_until(self, reached: Callable[[ConnectionState], bool]) -> ConnectionState:
        """Wait until the current or a later state satisfies `reached`, and return that state."""
        await trio.lowlevel.checkpoint()
        changes = self.follow()
        while True:
            state = await changes.__anext__()
            if reached(state):
                return state

    @contextmanager
    def scope_until(self, ends_on: ConnectionState, margin_s: float = 0) -> Iterator[trio.CancelScope]:
        """Open a cancel scope that is cancelled when the state becomes `ends_on` or LOST.

        It is also cancelled `margin_s` before a suspended session may expire.
        """
        with trio.CancelScope(deadline=self._over_at_s - margin_s) as scope:
            self._scopes[scope] = ends_on, margin_s
            if self.state is ends_on or self.state is ConnectionState.LOST:
                scope.cancel()
            try:
                yield scope
            finally:
                del self._scopes[scope]
