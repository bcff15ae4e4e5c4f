"""The state of the connection, CONNECTED, SUSPENDED or LOST: to await, to iterate over, and as a cancel scope.

Curator counterparts: ConnectionState, ConnectionStateManager.

(1) SUSPENDED means that the connection is lost and the session may be alive. LOST means that the session has ended.
(2) An iterator sees every change, in order.
(3) Only a new session leads from LOST to another state.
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
    """An async iterator over changes, in order. It ends when the recipe behind it ends; it needs no closing.

    A reader that is slower than the changes keeps them in memory until it has read them.
    """

    def __init__(self, first: Iterable[T]) -> None:
        self._unread = deque(first)
        self._has_ended = False
        self._arrived = trio.Event()

    def publish(self, change: T) -> None:
        self._unread.append(change)
        self._arrived.set()

    def end(self) -> None:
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
    """Delivers each change to all followers and listeners."""

    def __init__(self) -> None:
        # Weak: a reader that leaves its loop is forgotten.
        self._followers: weakref.WeakSet[Changes[T]] = weakref.WeakSet()
        self._listeners: list[Callable[[T], object]] = []
        self._has_ended = False

    def follow(self, first: Iterable[T] = (), kind: type[Changes[T]] = Changes) -> Changes[T]:
        """Return a new stream that begins with `first`. After the end of `publishing` it has nothing else."""
        changes = kind(first)
        if self._has_ended:
            changes.end()
        else:
            self._followers.add(changes)
        return changes

    def listen(self, listener: Callable[[T], object]) -> None:
        """Calls `listener(change)` from now on; it must not block."""
        self._listeners.append(listener)

    def publish(self, change: T) -> None:
        for changes in list(self._followers):
            changes.publish(change)
        for listener in list(self._listeners):
            listener(change)

    @contextmanager
    def publishing(self) -> Iterator[None]:
        """End all streams when the block ends, including those that are requested later."""
        self._has_ended = False
        try:
            yield
        finally:
            self._has_ended = True
            for changes in list(self._followers):
                changes.end()


class ConnectionState(Enum):
    """The names are those of kazoo and Curator."""

    CONNECTED = "connected"
    SUSPENDED = "suspended"  # the connection is lost; ephemeral znodes exist until the session timeout
    LOST = "lost"  # the session has expired, was closed, or was rejected


class StateChanges(Changes[ConnectionState]):
    """An endless async iterator over the present state and every later one. It need not be closed."""


class ConnectionStateManager:
    """The present state, and the tasks that wait for another one."""

    def __init__(self) -> None:
        self.state = ConnectionState.SUSPENDED
        # The time of trio's clock from which on a suspended session counts as ended.
        self._over_at_s = math.inf
        self._changes = Publisher[ConnectionState]()
        self._scopes: dict[trio.CancelScope, tuple[ConnectionState, float]] = {}

    def publish(self, state: ConnectionState, *, over_at_s: float = math.inf) -> None:
        """Set the state, in the trio thread.

        `over_at_s`: with SUSPENDED, the moment when the server may have expired the session.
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
        """Wait for a state for which `reached` is true, and return it. The present state counts."""
        await trio.lowlevel.checkpoint()
        changes = self.follow()
        while True:
            state = await changes.__anext__()
            if reached(state):
                return state

    @contextmanager
    def scope_until(self, ends_on: ConnectionState, margin_s: float = 0) -> Iterator[trio.CancelScope]:
        """A cancel scope that is cancelled when the state is `ends_on` or LOST."""
        with trio.CancelScope(deadline=self._over_at_s - margin_s) as scope:
            self._scopes[scope] = ends_on, margin_s
            if self.state is ends_on or self.state is ConnectionState.LOST:
                scope.cancel()
            try:
                yield scope
            finally:
                del self._scopes[scope]
