"""One client session, which passes requests, replies and events between trio and kazoo's connection thread.

ZooKeeper counterpart: ClientCnxn, with its send thread and event thread.

* Replies and events reach the trio thread in the order in which they were received, so a watch event is delivered
  before any reply that follows it on the wire.
* Cancelling a call does not recall a request that was already sent. Its reply is dropped.
* When the session ends, the connection thread exits and every pending call raises the reason. Unlike plain kazoo, this
  class never continues on a new session.
* During a planned reconnect (`reattach`), calls wait, and the state becomes SUSPENDED only if the reconnect fails.
* `aclose` returns within its time limit, whether or not a server is reachable.

From the arrival of an event's bytes to the waiting task takes 0.3 ms (median) and 0.9 ms (p99), measured on two busy
cores. kazoo's own handler adds a worker thread in between, and starts three threads per client instead of one.
"""

# mypy: untyped-calls-exclude=kazoo

import math
import ssl
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import outcome
import trio
from kazoo.client import KazooClient
from kazoo.protocol.serialization import Exists
from kazoo.protocol.states import KazooState, KeeperState
from kazoo.retry import KazooRetry

from coordination import connect_string
from coordination.client.connection_state import ConnectionState, ConnectionStateManager
from coordination.client.kazoo_handler import (
    SILENCE,
    UNREPORTED,
    CallbackQueue,
    KazooConnection,
    KazooHandler,
    KazooLogger,
)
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

# The reconnect backoff, in seconds: quick after a server restart, slower while a server stays down.
PAUSES = {"max_tries": -1, "delay": 0.015, "max_delay": 0.200, "backoff": 1.6, "max_jitter": 0.2}
# Extra time after the close deadline for joining the connection thread.
JOIN_GRACE_S = 0.5
# A call that is out of time gives up once the server has been silent for this long, plus two round trips.
OUTAGE_S = 1.0


class _Call:
    """A pending request, and the task that waits for its reply.

    kazoo sees this as the request's future (IAsyncResult): the connection thread calls `set` or `set_exception`.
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

    def _wake(self, what: outcome.Outcome[Any]) -> None:
        task, self.task = self.task, None
        if task is not None:
            trio.lowlevel.reschedule(task, what)

    def abandon(self, _raise_cancel: object) -> trio.lowlevel.Abort:
        self.task = None
        self.is_abandoned = True
        return trio.lowlevel.Abort.SUCCEEDED


class _IgnoredReply:
    """The future of a request that no task waits for. kazoo needs one to report that the session has ended."""

    def set(self, _value: object) -> None:
        pass

    def set_exception(self, _error: BaseException) -> None:
        pass


class KazooSession:
    """One ZooKeeper session, backed by one kazoo client and its connection thread."""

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
        began: Callable[[KazooSession], None],
    ) -> None:
        self.session_id = 0
        self.session_password = Secret(bytes(16))
        self.servers = connect_string.parse(hosts.rstrip("/"))
        self.watches = WatchTable(self._send, self.servers)
        self.has_multi_read = True  # until a server rejects one
        self._request_bytes_max = jute_maxbuffer
        self._accepted_bytes = FRAME_BYTES_MAX  # the largest request size that servers are known to accept
        self._has_credentials = bool(auth or sasl)
        self._states = states
        self._began = began  # called once the session is established, before any task can see CONNECTED
        self._callbacks = CallbackQueue(trio.lowlevel.current_trio_token())
        self._calls: set[_Call] = set()
        self._idle = trio.Event()
        self._over: Callable[[str], CoordinationError] | None = None
        self._closing = False
        self._has_chroot = not self.servers.chroot  # whether the chroot is known to exist
        self._held: trio.Event | None = None  # not None while calls wait for a planned reconnect
        self._attached = trio.Event()
        self._handler = KazooHandler(session_timeout_ms, tls)
        kazoo: Any = KazooClient(
            hosts=self.servers.hosts,  # without the chroot, which `servers` applies
            handler=self._handler,
            auth_data=set(auth),
            read_only=read_only,
            connection_retry=KazooRetry(**PAUSES, sleep_func=self._handler.sleep_func),
            logger=KazooLogger(),
        )
        kazoo._session_timeout = session_timeout_ms  # the constructor rounds to seconds
        kazoo._connection = KazooConnection(kazoo, self._handler, self._callbacks, self.watches, sasl)
        kazoo.state = KazooState.SUSPENDED  # kazoo starts as LOST, and then would not report a failed first connection
        kazoo.add_listener(self._state_changed)
        self._handler.host_count = len(kazoo.hosts)
        self.kazoo = kazoo

    # --- lifecycle

    @property
    def session_timeout_ms(self) -> int:
        return round(self._handler.session_timeout_s * 1000)

    @property
    def last_heard_s(self) -> float:
        """The `time.monotonic()` of the last reply from the server, including replies to pings."""
        return self._handler.last_heard_s

    @property
    def round_trip_s(self) -> float:
        return self._handler.round_trip_s

    def has_delivered(self, zxid: int) -> bool:
        """Return True if the latest reply has this zxid, and the watches have been told of all events before it."""
        return self._handler.reply_zxid == zxid and self._callbacks.is_empty

    @property
    def alive_until_s(self) -> float:
        """The `time.monotonic()` before which the server cannot expire the session. It is past once that has ended."""
        handler = self._handler
        certain_share = 1 - UNREPORTED if handler.is_ensemble else 1
        return -math.inf if self.is_over else handler.confirmed_s + certain_share * handler.session_timeout_s

    def patience_s(self, waited_s: float) -> float:
        """Return how much longer to wait for the server, after `waited_s`, before its silence counts as an outage.

        Each reply extends the wait, so that work of several requests can finish at any latency.
        """
        handler = self._handler
        silent_s = min(waited_s, time.monotonic() - handler.confirmed_s - handler.round_trip_s)
        return OUTAGE_S + min(2 * handler.round_trip_s, handler.session_timeout_s) - silent_s

    def ping_often(self) -> None:
        self._handler.pings_often = True

    def abandon_if(self, is_hung: Callable[[], bool]) -> None:
        self._handler.is_program_hung = is_hung

    async def open(self, connect_timeout_ms: int) -> None:
        """Establish the session.

        Raises:
            NotConnectedError: No server responded in time.
            AuthFailedError: The server rejected a credential.
        """
        self.kazoo.start_async()
        with trio.move_on_after(connect_timeout_ms / 1000) as patience:
            await self._attached.wait()
        if patience.cancelled_caught:
            raise self._not_connected(f"answered within {connect_timeout_ms} ms")
        self.raise_if_over()
        if self._has_credentials:
            await self.call("/", Exists, False)  # an authentication failure arrives before this reply

    def _not_connected(self, what: str) -> NotConnectedError:
        failure = f" ({self._handler.last_failure})" if self._handler.last_failure else ""
        return NotConnectedError(
            "",
            f"no coordination server at {self.servers.text} {what}{failure}; "
            "nothing was executed; check that it runs and that the address is right",
        )

    async def aclose(self, within_ms: int, why: type[SessionExpiredError] = ConnectionClosedError) -> None:
        """Close the session, which deletes its ephemeral znodes. Pending calls raise `why`.

        This takes about `within_ms` at most, even if no server is reachable.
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
        """Stop the connection thread and wait until it exits, at the close deadline at the latest. Blocks."""
        if self.kazoo._stopped.is_set():
            self.kazoo._connection.stop()  # the session was lost, so the thread is already exiting
        else:
            self.kazoo.stop()
        self.kazoo.close()

    # --- calls

    async def call(self, path: str, request: Any, *fields: Any) -> Any:
        """Build a kazoo request of class `request` from `path` and `fields`, send it, and return the reply."""
        return await self.submit_request(path, request(self.servers.server_path(path), *fields))

    async def submit_request(self, path: str, request: Any) -> Any:
        """Send a kazoo request and return the reply. Errors are raised as KeeperErrors for `path`."""
        encoded = EncodedRequest(request, path, self._request_bytes_max)
        await trio.lowlevel.checkpoint_if_cancelled()
        while self._held is not None:
            await self._held.wait()
        self.raise_if_over(path)
        call, began_s = _Call(self._callbacks.post, path), time.monotonic()
        self._calls.add(call)
        try:
            self.kazoo._call(encoded, call)  # kazoo's thread sends it and passes the reply to `call.set`
            answer = await trio.lowlevel.wait_task_rescheduled(call.abandon)
            self._accepted_bytes = max(self._accepted_bytes, encoded.size_bytes)
            return answer
        except ConnectionLossError:
            if self._handler.left_silent_server_s < began_s:  # otherwise the client has closed the connection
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
        """Raise RequestTooLargeError if the size of `request` is the likely cause of a lost connection.

        A server gives no reason when it closes a connection. Callers retry after ConnectionLossError, and would
        otherwise retry an oversized request forever.
        """
        timed_out = time.monotonic() - self.last_heard_s >= self._handler.session_timeout_s * SILENCE
        if request.was_sent and request.size_bytes > self._accepted_bytes and not timed_out:
            raise RequestTooLargeError(
                path,
                f"the server closed the connection on a request of {request.size_bytes} bytes, as it does when a "
                f"request exceeds its jute.maxbuffer ({FRAME_BYTES_MAX} by default); send less, or raise that setting "
                "(if the server failed instead, the request may have been executed)",
            ) from None

    async def until_answered[T](self, call: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        """Call `call(*arguments)`, and retry after each lost connection until it returns or the session ends.

        Use this only for idempotent requests, because a request whose reply was lost may have been executed. Retrying a
        sequential create would create two znodes, and a retried versioned set would fail because of the first attempt.
        """
        while True:
            try:
                return await call(*arguments)
            except ConnectionLossError, OperationTimeoutError:
                await self._states.wait_until(lambda now: now is not ConnectionState.SUSPENDED)
                self.raise_if_over()

    async def _look_for_chroot(self, path: str) -> None:
        """Raise a NoNodeError that names the chroot if the chroot itself does not exist."""
        if not self._has_chroot:
            self._has_chroot = await self.submit_request(path, Exists(self.servers.chroot, False)) is not None
            if not self._has_chroot:
                raise NoNodeError(
                    path,
                    f"the chroot {self.servers.chroot} of the connect string does not exist; "
                    "create(..., makepath=True) creates it",
                ) from None

    def _send(self, path: str, request: Any, *fields: Any) -> None:
        """Send a request and ignore its reply."""
        if self._over is None:
            encoded = EncodedRequest(request(self.servers.server_path(path), *fields), path, self._request_bytes_max)
            self.kazoo._call(encoded, _IgnoredReply())

    def raise_if_over(self, path: str = "") -> None:
        if self._over is not None:
            raise self._over_error(path)

    def _over_error(self, path: str) -> CoordinationError:
        """Return a new exception that says why the session ended.

        Each task gets its own instance, because a shared one would accumulate the tracebacks of all tasks.
        """
        assert self._over is not None
        error = self._over(path)
        if isinstance(error, SessionExpiredError):
            error.session = self
        return error

    # --- states

    def _state_changed(self, state: str) -> None:
        """Handle a change of kazoo's connection state. Runs in the connection thread."""
        if state == KazooState.LOST:
            # Stop kazoo, which would otherwise start a new session on the same client.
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
        self._states.publish(state)
        if state is ConnectionState.CONNECTED:
            self._attached.set()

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
        self._states.check_scopes()  # before the server learns of a close, and gives the session's locks to others
        for call in list(self._calls):
            call.fail(self._over_error(call.path))
        self.watches.recheck()
        self._attached.set()

    @property
    def is_over(self) -> bool:
        return self._over is not None

    # --- changing the session timeout

    async def reattach(self, session_timeout_ms: int, within_ms: int) -> int:
        """Reconnect to the same session with a new timeout, and return the granted timeout in milliseconds.

        A server reads the timeout whenever a client connects (ZooKeeper's reopenSession).

        Raises:
            ConnectionLossError: Reconnecting took longer than `within_ms`. The new timeout is then requested at the
                next reconnect.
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
                self._states.publish(ConnectionState.SUSPENDED)
