"""One session of the client: passes calls, answers and events between trio and kazoo's connection thread.

ZooKeeper counterpart: ClientCnxn, with its send thread and event thread.

(1) Answers and events reach the trio thread in the order in which the connection thread has received them. A watch
    event therefore arrives before a reply that follows it on the wire.
(2) Cancelling a call does not affect kazoo: the request stays sent, and its answer is dropped.
(3) When the session ends, the connection thread ends, and every waiting call raises the reason. Nothing is ever sent on
    another session in its place, which kazoo by itself would do.
(4) During a planned reconnect (`reattach`) calls wait, and the state becomes SUSPENDED only if the reconnect fails.
(5) `aclose` returns in time, with or without a server.

The path from the bytes of an event to the waiting task takes 0.3 ms (median) and 0.9 ms (p99), measured on two busy
cores. kazoo's own handler adds a worker thread in between, and starts three threads for each client instead of one.
"""

# mypy: untyped-calls-exclude=kazoo

import ssl
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

import outcome
import trio
from kazoo.client import KazooClient
from kazoo.protocol.serialization import Exists
from kazoo.protocol.states import KazooState, KeeperState
from kazoo.retry import KazooRetry

from coordination import connect_string
from coordination.client.connection_state import ConnectionState, ConnectionStateManager
from coordination.client.kazoo_handler import SILENCE, CallbackQueue, KazooConnection, KazooHandler, KazooLogger
from coordination.client.operations import EncodedRequest
from coordination.client.watches import WatchTable
from coordination.errors import (
    AuthFailedError,
    ConnectionClosedError,
    ConnectionLossError,
    CoordinationError,
    NoNodeError,
    NotConnectedError,
    OperationTimeoutError,
    RemoteProtocolError,
    RequestTooLargeError,
    SessionExpiredError,
    translate,
)
from coordination.secret import Secret
from coordination.wire.jute import FRAME_BYTES_MAX

T = TypeVar("T")

# The pauses between attempts to connect, in seconds: short after a restart, longer while a server stays away.
PAUSES = {"max_tries": -1, "delay": 0.015, "max_delay": 0.200, "backoff": 1.6, "max_jitter": 0.2}
# Time beyond the closing deadline for the thread that waits for the end of the connection thread.
JOIN_GRACE_S = 0.5


class _Call:
    """A request without an answer yet, and the task that waits for it.

    For kazoo this is the future (IAsyncResult) of the request: the connection thread calls `set` or `set_exception`.
    """

    __slots__ = ("is_abandoned", "path", "post", "task")

    def __init__(self, post: Callable[..., None], path: str) -> None:
        self.post = post
        self.path = path
        self.is_abandoned = False
        self.task: trio.lowlevel.Task | None = trio.lowlevel.current_task()

    def set(self, value: Any) -> None:
        self.post(self._wake, outcome.Value(value))

    def set_exception(self, error: BaseException) -> None:
        self.post(self.fail, translate(error, self.path))

    def fail(self, error: BaseException) -> None:
        self._wake(outcome.Error(error))

    def _wake(self, what: "outcome.Outcome[Any]") -> None:
        task, self.task = self.task, None
        if task is not None:
            trio.lowlevel.reschedule(task, what)

    def abandon(self, _raise_cancel: object) -> trio.lowlevel.Abort:
        self.task = None
        self.is_abandoned = True
        return trio.lowlevel.Abort.SUCCEEDED


class KazooSession:
    """One session with a coordination service, on one kazoo client and its thread."""

    def __init__(
        self,
        hosts: str,
        *,
        session_timeout_ms: int,
        auth: Sequence[tuple[str, str]],
        read_only: bool,
        tls: ssl.SSLContext | None,
        sasl: tuple[str, Secret] | None,
        jute_maxbuffer: int | None,
        states: ConnectionStateManager,
        began: "Callable[[KazooSession], None]",
    ) -> None:
        self.session_id = 0
        self.session_password = Secret(bytes(16))
        self.servers = connect_string.parse(hosts.rstrip("/"))
        self.watches = WatchTable(self._send, self.servers)
        self._request_bytes_max = jute_maxbuffer
        self._accepted_bytes = FRAME_BYTES_MAX  # servers are known to accept requests of this size
        self._has_credentials = bool(auth or sasl)
        self._states = states
        self._began = began  # called when the session has begun, before any other task can see the state CONNECTED
        self._callbacks = CallbackQueue(trio.lowlevel.current_trio_token())
        self._calls: set[_Call] = set()
        self._idle = trio.Event()
        self._over: Callable[[str], CoordinationError] | None = None
        self._closing = False
        self._has_chroot = not self.servers.chroot  # as far as the answers have shown
        self._held: trio.Event | None = None  # exists while calls wait for a planned reconnect
        self._attached = trio.Event()
        self._handler = KazooHandler(session_timeout_ms, tls)
        kazoo: Any = KazooClient(
            hosts=self.servers.hosts,  # `servers` has the chroot
            handler=self._handler,
            auth_data=set(auth),
            read_only=read_only,
            connection_retry=KazooRetry(**PAUSES, sleep_func=self._handler.sleep_func),
            logger=KazooLogger(),
        )
        kazoo._session_timeout = session_timeout_ms  # the constructor rounds to seconds
        kazoo._connection = KazooConnection(kazoo, self._handler, self._callbacks, self.watches, sasl)
        kazoo.state = KazooState.SUSPENDED  # it begins as LOST, and would not tell that a first connection has failed
        kazoo.add_listener(self._state_changed)
        self._handler.host_count = len(kazoo.hosts)
        self.kazoo = kazoo

    # --- life

    @property
    def session_timeout_ms(self) -> int:
        return round(self._handler.session_timeout_s * 1000)

    @property
    def last_heard_s(self) -> float:
        """The `time.monotonic()` of the last bytes from the server, including answers to pings."""
        return self._handler.last_heard_s

    async def open(self, connect_timeout_ms: int) -> None:
        """Connect. NotConnectedError: no server answered in time. AuthFailedError: a credential was rejected."""
        self.kazoo.start_async()
        with trio.move_on_after(connect_timeout_ms / 1000) as patience:
            await self._attached.wait()
        if patience.cancelled_caught:
            raise self._not_connected(f"answered within {connect_timeout_ms} ms")
        self.raise_if_over()
        if self._has_credentials:
            await self.call("/", Exists, False)  # a rejected credential is answered before this request

    def _not_connected(self, what: str) -> NotConnectedError:
        failure = f" ({self._handler.last_failure})" if self._handler.last_failure else ""
        return NotConnectedError(
            "",
            f"no coordination server at {self.servers.text} {what}{failure}; "
            "nothing was executed; check that it runs and that the address is right",
        )

    async def aclose(self, within_ms: int, why: type[SessionExpiredError] = ConnectionClosedError) -> None:
        """Close the session, which deletes its ephemeral znodes. Calls that wait raise `why`.

        Returns within about `within_ms`, also without a server.
        """
        with trio.CancelScope(shield=True):
            if not self._closing:
                self._closing = True
                self._finish(why)
                self._handler.finish_by(time.monotonic() + within_ms / 1000)
                if not self.kazoo.connected:
                    self._handler.cut()
                with trio.move_on_after(within_ms / 1000 + JOIN_GRACE_S):
                    await trio.to_thread.run_sync(self._stop_kazoo, abandon_on_cancel=True)
                self._states.publish(ConnectionState.LOST)

    def _stop_kazoo(self) -> None:
        """Wait for the connection thread, which ends at the closing deadline. Called by a worker thread."""
        if self.kazoo._stopped.is_set():
            self.kazoo._connection.stop()  # the session was lost, and the thread ends by itself
        else:
            self.kazoo.stop()
        self.kazoo.close()

    # --- calls

    async def call(self, path: str, request: Any, *fields: Any) -> Any:
        """Send one of kazoo's requests, whose first field is the path, and return its answer."""
        return await self.submit_request(path, request(self.servers.server_path(path), *fields))

    async def submit_request(self, path: str, request: Any) -> Any:
        """Send one of kazoo's requests, and return its answer. Its errors become errors about `path`."""
        encoded = EncodedRequest(request, path, self._request_bytes_max)
        await trio.lowlevel.checkpoint_if_cancelled()
        while self._held is not None:
            await self._held.wait()
        self.raise_if_over(path)
        call = _Call(self._callbacks.post, path)
        self._calls.add(call)
        try:
            self.kazoo._call(encoded, call)  # kazoo's thread sends it, and gives the answer to `call.set`
            answer = await trio.lowlevel.wait_task_rescheduled(call.abandon)
            self._accepted_bytes = max(self._accepted_bytes, encoded.size_bytes)
            return answer
        except ConnectionLossError:
            self._raise_if_too_large(encoded, path)
            raise
        except NoNodeError:
            await self._look_for_chroot(path)
            raise
        finally:
            self._calls.discard(call)
            if not self._calls:
                self._idle.set()

    def _raise_if_too_large(self, request: EncodedRequest, path: str) -> None:
        """Blame a lost connection on the size of a request, if that is the likely cause.

        A server gives no reason when it closes a connection. Callers repeat requests after ConnectionLossError, and
        would repeat one that is too large for ever.
        """
        timed_out = time.monotonic() - self.last_heard_s >= self._handler.session_timeout_s * SILENCE
        if request.was_sent and request.size_bytes > self._accepted_bytes and not timed_out:
            raise RequestTooLargeError(
                path,
                f"the server closed the connection on a request of {request.size_bytes} bytes, as it does when a "
                f"request exceeds its jute.maxbuffer ({FRAME_BYTES_MAX} by default); send less, or raise that setting "
                "(if the server failed instead, the request may have been executed)",
            ) from None

    async def until_answered(self, call: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        """Repeat a read after each lost connection, until it is answered or the session has ended.

        A write must not be repeated, because it may have been executed although its answer is lost. A second sequential
        create would make two znodes, and a second versioned set would be rejected because of the first.
        """
        while True:
            try:
                return await call(*arguments)
            except (ConnectionLossError, OperationTimeoutError):
                await self._states.wait_until(lambda now: now is not ConnectionState.SUSPENDED)
                self.raise_if_over()

    async def _look_for_chroot(self, path: str) -> None:
        """Without the chroot of the connect string no znode can be there, and the error has to say so."""
        if not self._has_chroot:
            self._has_chroot = await self.submit_request(path, Exists(self.servers.chroot, False)) is not None
            if not self._has_chroot:
                raise NoNodeError(
                    path,
                    f"the chroot {self.servers.chroot} of the connect string does not exist; "
                    "create(..., makepath=True) creates it",
                ) from None

    def _send(self, path: str, request: Any, *fields: Any) -> None:
        """Send a request whose answer nobody needs."""
        if self._over is None:
            encoded = EncodedRequest(request(self.servers.server_path(path), *fields), path, self._request_bytes_max)
            self.kazoo._call(encoded, None)

    def raise_if_over(self, path: str = "") -> None:
        if self._over is not None:
            raise self._over_error(path)

    def _over_error(self, path: str) -> CoordinationError:
        """Return a new exception for each task, because one exception raised in several tasks would collect all their
        tracebacks.
        """
        assert self._over is not None
        error = self._over(path)
        if isinstance(error, SessionExpiredError):
            error.session = self
        return error

    # --- states

    def _state_changed(self, state: str) -> None:
        """Called by the connection thread when kazoo changes its state."""
        if state == KazooState.LOST:
            # kazoo would start a new session on the same client.
            self.kazoo._stopped.set()
            self._handler.finish_by(time.monotonic())
            self._callbacks.post(self._lost, self.kazoo.client_state)
            return
        if state == KazooState.CONNECTED:
            self._callbacks.post(self._connected, *self.kazoo.client_id)
        self._callbacks.post(self._publish, ConnectionState[state])

    def _connected(self, session_id: int, password: bytes) -> None:
        is_new = not self.session_id
        self.session_id, self.session_password = session_id, Secret(password)
        if is_new:
            self._began(self)

    def _publish(self, state: ConnectionState) -> None:
        if state is ConnectionState.SUSPENDED:
            self.watches.recheck()
        if self._over is not None or (state is ConnectionState.SUSPENDED and self._held is not None):
            return
        if state is ConnectionState.CONNECTED:
            self._states.publish(state)
            self._attached.set()
        else:
            self._suspended()

    def _suspended(self) -> None:
        lives_s = self.last_heard_s + self._handler.session_timeout_s - time.monotonic()
        self._states.publish(ConnectionState.SUSPENDED, over_at_s=trio.current_time() + lives_s)

    def _lost(self, keeper_state: str) -> None:
        if self._closing:
            return  # aclose publishes the state
        if keeper_state == KeeperState.EXPIRED_SESSION:
            self._finish(SessionExpiredError)
        elif keeper_state == KeeperState.AUTH_FAILED and not self.session_id:
            self._finish(lambda _path: self._not_connected("has a certificate that this client trusts"))
        elif keeper_state == KeeperState.AUTH_FAILED:
            self._finish(AuthFailedError)
        else:
            text = f"the answers of {self.servers.text} cannot be understood: {self._handler.crash!r}"
            self._finish(lambda _path: RemoteProtocolError(text))
        self._states.publish(ConnectionState.LOST)

    def _finish(self, why: Callable[[str], CoordinationError]) -> None:
        if self._over is None:
            self._over = why
        for call in list(self._calls):
            call.fail(self._over_error(call.path))
        self.watches.recheck()
        self._attached.set()

    @property
    def is_over(self) -> bool:
        return self._over is not None

    # --- the session timeout, live

    async def reattach(self, session_timeout_ms: int, within_ms: int) -> int:
        """Connect again to the same session with another timeout, and return the timeout that was granted (ms).

        A server reads the timeout whenever a client attaches (ZooKeeper's reopenSession). ConnectionLossError: this
        took longer than `within_ms`. The new timeout is then requested at the next reconnect.
        """
        while self._held is not None:
            await self._held.wait()
        self.raise_if_over()
        self._held = trio.Event()
        try:
            with trio.move_on_after(within_ms / 1000):
                while self._calls:
                    self._idle = trio.Event()
                    await self._idle.wait()
                self._attached = trio.Event()
                self.kazoo._session_timeout = session_timeout_ms
                self._handler.cut()
                await self._attached.wait()
                self.raise_if_over()
                return self.session_timeout_ms
            raise ConnectionLossError(
                "", f"the session was not attached again within {within_ms} ms to change its timeout"
            )
        finally:
            self._held.set()
            self._held = None
            if not self.kazoo.connected and not self.is_over:
                self._suspended()
