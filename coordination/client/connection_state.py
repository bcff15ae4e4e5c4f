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
from typing import NamedTuple, Self, cast

import trio


class Changes[T]:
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


class Publisher[T]:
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


class _Limit(NamedTuple):
    """What ends a scope: a state, or a margin before the session may expire."""

    ends_on: ConnectionState
    margin_s: float
    connected_margin_s: float


class ConnectionStateManager:
    """Holds the current connection state, and notifies the iterators and cancel scopes that depend on it.

    `lifetime_s` returns the seconds for which the server certainly keeps the session. The scopes end with that time in
    any state, because the connection thread may be blocked in a read or a write and notice nothing. While connected,
    a timer checks the time instead of a deadline: a program that blocks trio's thread would miss a deadline, although
    the connection thread keeps the session alive.
    """

    def __init__(self, lifetime_s: Callable[[], float] = lambda: math.inf) -> None:
        self.state = ConnectionState.SUSPENDED
        self._lifetime_s = lifetime_s
        self._changes = Publisher[ConnectionState]()
        self._scopes: dict[trio.CancelScope, _Limit] = {}
        self._timer: trio.CancelScope | None = None

    def publish(self, state: ConnectionState) -> None:
        """Change the connection state. Must be called in the trio thread."""
        if state is not self.state:
            self.state = state
            self._changes.publish(state)
            for scope, limit in self._scopes.items():
                scope.deadline = self._deadline_s(limit.margin_s)
        self.check_scopes()  # a reconnect may change the session timeout without changing the state

    def _deadline_s(self, margin_s: float) -> float:
        is_suspended = self.state is ConnectionState.SUSPENDED
        return trio.current_time() + self._lifetime_s() - margin_s if is_suspended else math.inf

    def check_scopes(self) -> None:
        """Cancel the scopes whose state or time has come."""
        for scope, limit in self._scopes.items():
            self._check(scope, limit)

    def _check(self, scope: trio.CancelScope, limit: _Limit) -> None:
        """Cancel a scope, or make sure that it is checked again when its time may have come."""
        remaining_s = self._lifetime_s() - limit.connected_margin_s
        if self.state in (limit.ends_on, ConnectionState.LOST) or remaining_s <= 0:
            scope.cancel()
        elif self._timer is None:
            self._timer = trio.move_on_at(trio.current_time() + remaining_s)
            trio.lowlevel.spawn_system_task(self._run_timer, self._timer)
        else:
            self._timer.deadline = min(self._timer.deadline, trio.current_time() + remaining_s)

    async def _run_timer(self, timer: trio.CancelScope) -> None:
        with timer:
            await trio.sleep_forever()
        self._timer = None
        self.check_scopes()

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
    def scope_until(
        self, ends_on: ConnectionState, margin_s: float = 0, connected_margin_s: float = 0
    ) -> Iterator[trio.CancelScope]:
        """Open a cancel scope that is cancelled when the state becomes `ends_on` or LOST.

        It is also cancelled before the session may expire: by `margin_s` while SUSPENDED, and otherwise by
        `connected_margin_s`.
        """
        with trio.CancelScope(deadline=self._deadline_s(margin_s)) as scope:
            self._scopes[scope] = _Limit(ends_on, margin_s, connected_margin_s)
            self._check(scope, self._scopes[scope])
            try:
                yield scope
            finally:
                del self._scopes[scope]
