"""The sockets and timeouts of kazoo's connection thread.

kazoo counterparts: SequentialThreadingHandler, ConnectionHandler.

* Each session has one thread, which passes replies and watch events directly to the trio thread (`CallbackQueue`).
* Only replies count as a sign of life from the server. Watch events do not, because a server that no longer receives
  from this client still sends them. A reply is timestamped no later than the planned end of the wait for it,
  because a process that was paused may read bytes that are as old as the pause.
* A reply proves only that the session was alive when its request was sent, so the expiry counts from that time.
* The client disconnects from a server that has not replied for 2/3 of the session timeout, even if writes still work.
* A ping is sent after a quarter of the session timeout without a request. In between, an idle thread sleeps.
* In an ensemble, the client pings more often and leaves a silent member sooner, so that it has reached another member
  before the holders of locks must give up.
* Requests, credentials and session passwords are never logged, and errors in the thread are not printed to stderr.
"""

# kazoo has no type annotations, so its objects are Any here. client.py adds the types.
# mypy: disable-error-code=no-untyped-call

import errno
import logging
import math
import os
import secrets
import select
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

import trio
from kazoo.exceptions import (
    AuthFailedError,
    ConnectionDropped,
    ConnectionLoss,
    SessionExpiredError,
    SessionMovedError,
    UnimplementedError,
)
from kazoo.protocol.connection import PING_XID, WATCH_XID, ConnectionHandler
from kazoo.protocol.serialization import SASL, Connect, Sync, Watch, int_struct
from kazoo.protocol.states import KeeperState

from coordination import errors
from coordination.auth import sasl
from coordination.client.kazoo_sockets import BufferedSocket, EncryptedSocket, WakeupSocket
from coordination.client.operations import EncodedRequest
from coordination.client.watches import WatchTable
from coordination.faults.sockets import network
from coordination.secret import Secret

# During a burst of requests, poll the server's socket after every this many requests.
REQUESTS_PER_POLL = 32
# As fractions of the session timeout:
SILENCE = 2 / 3  # disconnect after this long without a reply (ZooKeeper: readTimeout)
TICK = 1 / 6  # the longest that the connection thread blocks while a reply may arrive
PING_GAP = 1 / 4  # the longest time without a request or a ping
MEMBER_PING_GAP = 1 / 10  # the same in an ensemble
MEMBER_SILENCE = 1 / 5  # try another member once a reply is this much later than usual
# A follower answers at once, but reports the session to the leader only every half tick, and never if it hangs first.
# The leader's last renewal can be half a tick or two ping gaps older, and a session timeout is at least two ticks.
UNREPORTED = 1 / 4
# A lower bound for MEMBER_SILENCE, because a healthy member on a busy machine can take a moment.
MEMBER_SILENCE_MIN_S = 0.5
# A lower bound for TICK, so that a tiny session timeout does not cause a busy loop.
TICK_MIN_S = 0.010
# The minimum timeout for a handshake or the rest of a frame, so that a tiny session timeout can be negotiated.
PATIENCE_MIN_S = 0.100

log = logging.getLogger("coordination.client")
# Without a handler, logging would print warnings to stderr. A program that configures logging gets them.
log.addHandler(logging.NullHandler())
logging.getLogger("kazoo").addHandler(logging.NullHandler())


class ServerSilentError(Exception):
    """The server did not reply in time. kazoo treats this as a lost connection."""


class KazooLogger:
    """A logger for kazoo that demotes its messages by one level and drops its debug messages.

    The debug messages may contain requests and passwords.
    """

    def _nowhere(self, *_args: object, **_kwargs: object) -> None:
        pass

    log = debug = _nowhere

    def info(self, message: str, *args: object, **_kwargs: object) -> None:
        log.debug(message, *args)

    def warning(self, message: str, *args: object, **_kwargs: object) -> None:
        log.info(message, *args)

    warn = warning

    def error(self, message: str, *args: object, **_kwargs: object) -> None:
        log.warning(message, *args)

    # kazoo's `exception` logs a traceback, whose local variables may be secret. `spawn` records the error instead.
    exception = error


class KazooHandler:
    """Implements the part of kazoo's IHandler interface that is needed when trio is the event loop."""

    timeout_exception = ServerSilentError
    event_object = threading.Event

    def __init__(self, session_timeout_ms: int, tls: ssl.SSLContext | None = None) -> None:
        self.session_timeout_s = session_timeout_ms / 1000
        self.host_count = 1
        self.is_ensemble = False  # whether a reply has had a zxid with an epoch, which only an election assigns
        self.pings_often = False  # whether to ping a standalone server as often as a member of an ensemble
        self.has_read_ping = False  # whether the latest frame was the reply to a ping
        self.last_heard_s = time.monotonic()
        self.confirmed_s = self.last_heard_s  # when the latest request that has been answered was sent
        self.round_trip_s = 0.0  # how long its reply took
        self.reply_zxid = 0  # that of the latest reply; the watch events before it have been posted
        self.crash: Exception | None = None
        self.last_failure = ""  # why the last connection attempt failed
        self.has_requests: Callable[[], bool] = lambda: False  # replaced by `KazooConnection`
        self.send_ping: Callable[[], None] = lambda: None  # likewise
        self.send_at_once: Callable[[], bool] = lambda: False  # likewise
        self.is_program_hung: Callable[[], bool] = lambda: False
        self._tls = tls
        self._overdue_since_s: float | None = None  # when this thread noticed that the read timeout had passed
        self._end_wait = threading.Event()
        self._finish_by_s: float | None = None
        self._socket: BufferedSocket | None = None
        self._requests_since_poll = 0
        self._unanswered_since_s: deque[float] = deque()  # the send times of the requests and pings in flight
        self._polled_s = self._received_s = self._sent_s = self.last_heard_s
        self.left_silent_server_s = -math.inf

    # --- callable from any thread

    def cut(self) -> None:
        """Abort the current connection or connection attempt, and skip the backoff before the next attempt."""
        self._end_wait.set()
        current = self._socket
        if current is not None:
            current.cut()

    def finish_by(self, deadline_s: float) -> None:
        """Set a `time.monotonic()` deadline beyond which the connection thread never blocks."""
        self._finish_by_s = deadline_s
        self._end_wait.set()

    # --- called by kazoo in the connection thread

    def start(self) -> None:
        pass

    stop = start

    def spawn(self, function: Callable[..., object], *args: object, **kwargs: object) -> threading.Thread:
        def run() -> None:
            try:
                function(*args, **kwargs)
            except Exception as error:
                self.crash = error

        thread = threading.Thread(target=run, name="coordination-client", daemon=True)
        thread.start()
        return thread

    def create_socket_pair(self) -> tuple[WakeupSocket, WakeupSocket]:
        both_ends = WakeupSocket(self.has_requests, self.send_at_once)
        return both_ends, both_ends

    def create_connection(
        self, address: tuple[str, int], *, timeout: float | None = None, hostname: str = "", **_tls: object
    ) -> socket.socket:
        host, port = address
        if timeout is None:
            # kazoo is probing for a writable server while connected to a read-only one. This call blocks.
            plain = socket.create_connection(address, PATIENCE_MIN_S)
            return plain if self._tls is None else self._tls.wrap_socket(plain, server_hostname=hostname or host)
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        if self._tls is None:
            new = BufferedSocket(family, self._note_received)
        else:
            new = EncryptedSocket(family, self._note_received, self._tls, hostname or host)
        self._socket = new
        self._unanswered_since_s.clear()
        try:
            # Each server gets an equal share of the session timeout, so that one unreachable server cannot use it all
            # up.
            wait_s = self._bounded(min(timeout, self.session_timeout_s / self.host_count), False)
            network.prepare(new, host, port, wait_s)
            error = new.connect_ex((host, port))
            if error == errno.EINPROGRESS:
                connecting = select.poll()
                connecting.register(new, select.POLLOUT)
                connecting.poll(wait_s * 1000)
                error = new.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if error:
                raise OSError(error, os.strerror(error))
            new.getpeername()  # raises if the attempt timed out or was aborted
            new.begin(wait_s)
            return new
        except BaseException:
            new.close()
            raise

    def select(
        self, rlist: Sequence[Any], _wlist: Sequence[Any], _xlist: Sequence[Any], timeout: float | None = None
    ) -> tuple[list[Any], list[Any], list[Any]]:
        """Emulate `select.select` for this handler's two sockets, and enforce the session's read timeout.

        In the middle of a frame, kazoo waits only for the server. In its main loop it also waits for new requests.
        """
        server = rlist[0]
        if len(rlist) == 1:
            is_readable = server.was_polled or server.pending()
            if not is_readable and not self._poll(server, None, self._bounded(timeout, False)):
                self._raise_if_finished()
                return [], [], []
            return [server], [], []
        requests = rlist[1]
        if requests.pending() and self._requests_since_poll < REQUESTS_PER_POLL and not server.must_flush:
            self._requests_since_poll += 1
            return ([server, requests] if server.pending() else [requests]), [], []
        self._requests_since_poll = 0
        until_ping_s = self._ping_if_due()
        is_resting = self.has_read_ping and not self._unanswered_since_s  # no reply can arrive; see `is_idle`
        wait_s = 0.0 if server.pending() else min(until_ping_s, self._bounded(None, not is_resting))
        ready = self._poll(server, requests, wait_s)
        if server.pending() and server not in ready:
            ready.insert(0, server)
        self._raise_if_silent(is_busy=bool(ready))
        if ready:
            return ready, [], []
        self._raise_if_finished()
        # kazoo would take an empty list for a missed ping reply. An object that is not one of its sockets just makes it
        # check the clock.
        return [self], [], []

    @property
    def ping_gap_s(self) -> float:
        return self.session_timeout_s * (MEMBER_PING_GAP if self.is_ensemble or self.pings_often else PING_GAP)

    def _ping_if_due(self) -> float:
        """Send a ping if one is due, and return the seconds until the next ping or the read timeout."""
        gap_s = self.ping_gap_s
        if time.monotonic() >= self._sent_s + gap_s:
            self.send_ping()
        return max(min(self._sent_s + gap_s, self._read_deadline_s()) - time.monotonic(), TICK_MIN_S)

    def _read_deadline_s(self) -> float:
        """Return the time at which the client leaves this server, unless a reply arrives first."""
        timeout_s = self.session_timeout_s
        deadline_s = self.last_heard_s + timeout_s * SILENCE
        if not (self.is_ensemble and self.host_count > 1 and self._unanswered_since_s):
            return deadline_s
        awaited_since_s = max(self._unanswered_since_s[0], self.confirmed_s + self.round_trip_s)
        if awaited_since_s < self.left_silent_server_s + timeout_s:
            return deadline_s  # the whole ensemble may be slow, and each move fails the requests in flight
        patience_s = max(timeout_s * MEMBER_SILENCE, MEMBER_SILENCE_MIN_S) + 2 * self.round_trip_s
        return min(deadline_s, awaited_since_s + patience_s)

    def _raise_if_silent(self, *, is_busy: bool) -> None:
        """Raise `ServerSilentError` if the server has not replied within the read timeout.

        A thread that has something to read or send gets one more tick: if this process was paused, the server is not to
        blame, and a reply is about to arrive.
        """
        now_s = time.monotonic()
        silent_s = now_s - self.last_heard_s
        if now_s < self._read_deadline_s():
            self._overdue_since_s = None
            return
        self._overdue_since_s = self._overdue_since_s or now_s
        if not is_busy or now_s - self._overdue_since_s >= self._bounded(None, True):
            self._overdue_since_s, self.left_silent_server_s = None, now_s
            raise self.timeout_exception(f"nothing heard from the server for {silent_s:.3f} s")

    def _poll(self, server: BufferedSocket, requests: WakeupSocket | None, wait_s: float) -> list[Any]:
        """Flush buffered writes, wait up to `wait_s`, and return the sockets that are readable."""
        until_read_timeout_s = self.last_heard_s + self.session_timeout_s * SILENCE - time.monotonic()
        server.flush(self._bounded(until_read_timeout_s, False))
        poller = select.poll()
        poller.register(server, select.POLLIN)
        if requests is not None:
            poller.register(requests, select.POLLIN)
            if not requests.about_to_wait():
                wait_s = 0.0
        wait_ends_s = time.monotonic() + wait_s
        fds = {fd for fd, _ in poller.poll(wait_s * 1000)}
        self._polled_s = min(time.monotonic(), wait_ends_s)  # only a pause of this process makes a poll end later
        server.was_polled = server.fileno() in fds
        ready: list[Any] = [server] if server.was_polled else []
        if requests is not None:
            requests.has_waited(requests.fileno() in fds)
            if requests.pending():
                ready.append(requests)
        return ready

    # --- internals

    def _bounded(self, timeout: float | None, in_main_loop: bool) -> float:
        wait_s = self.session_timeout_s if timeout is None else timeout
        if in_main_loop:
            wait_s = min(wait_s, max(self.session_timeout_s * TICK, TICK_MIN_S))
        else:
            wait_s = max(wait_s, PATIENCE_MIN_S)
        if self._finish_by_s is not None:
            wait_s = min(wait_s, max(self._finish_by_s - time.monotonic(), 0.0))
        return wait_s

    def _raise_if_finished(self) -> None:
        if self._finish_by_s is not None and time.monotonic() >= self._finish_by_s:
            raise self.timeout_exception("closing")

    def _note_received(self) -> None:
        self._received_s = self._polled_s

    @property
    def is_idle(self) -> bool:
        """True if nothing is in flight, and the connection thread neither rests nor is about to leave this server."""
        return not (self._unanswered_since_s or self.has_read_ping) and time.monotonic() < self._read_deadline_s()

    def note_request(self) -> None:
        """Record that a request or a ping is about to be sent."""
        self._sent_s = time.monotonic()
        self._unanswered_since_s.append(self._sent_s)

    def note_answer(self) -> None:
        """Record that the most recently received bytes contained a reply, which proves that the server is alive."""
        self.last_heard_s = max(self.last_heard_s, self._received_s)
        if self._unanswered_since_s:
            self.confirmed_s = self._unanswered_since_s.popleft()
            self.round_trip_s = time.monotonic() - self.confirmed_s

    def sleep_func(self, seconds: float) -> None:
        if self._end_wait.wait(seconds) and self._finish_by_s is None:
            self._end_wait.clear()


class CallbackQueue:
    """A thread-safe queue of functions to run in the trio thread, in order.

    A single wake-up runs all queued functions.
    """

    def __init__(self, token: trio.lowlevel.TrioToken) -> None:
        self._token = token
        self._waiting: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._awake = False

    def post(self, function: Callable[..., object], *arguments: Any) -> None:
        """Queue a function, which must not raise. It is dropped if trio has already finished."""
        self._waiting.append((function, arguments))
        if not self._awake:
            self._awake = True
            try:
                self._token.run_sync_soon(self._deliver)
            except trio.RunFinishedError:
                self._waiting.clear()

    @property
    def is_empty(self) -> bool:
        return not self._waiting

    def _deliver(self) -> None:
        # Clear the flag first. A function posted before this line is counted below, and one posted after it schedules
        # another wake-up.
        self._awake = False
        for _ in range(len(self._waiting)):
            function, arguments = self._waiting.popleft()
            function(*arguments)


class KazooConnection(ConnectionHandler):
    """kazoo's connection handler, adapted to track the granted session timeout and to rate-limit pings."""

    def __init__(
        self,
        client: Any,
        handler: KazooHandler,
        callbacks: CallbackQueue,
        watches: WatchTable,
        sasl: tuple[str, Secret] | None,
    ) -> None:
        super().__init__(client, client._conn_retry.copy(), logger=KazooLogger(), sasl_options=sasl)
        self._kazoo_handler = handler
        handler.has_requests = self._has_requests
        handler.send_at_once = self._send_at_once
        handler.send_ping = lambda: self._send_ping(handler.session_timeout_s)
        self._callbacks = callbacks
        self._watches = watches
        self._has_authenticated = False
        self._last_ping_s = 0.0
        self._untrusted: set[str] = set()  # servers whose certificates are not trusted
        self._last_tried: tuple[str, str, int] | None = None

    def _expand_client_hosts(self) -> list[tuple[str, str, int]]:
        """Return the addresses for a round of connection attempts, in which the one that has just failed is last."""
        return sorted(super()._expand_client_hosts(), key=lambda address: address == self._last_tried)

    def _connect(self, host: str, hostip: str, port: int) -> Any:
        if self._kazoo_handler.is_program_hung():  # a handshake renews the session, as a ping does
            raise SessionExpiredError
        self._last_tried = host, hostip, port
        try:
            silent_s = time.monotonic() - self._kazoo_handler.last_heard_s
            if self.client.last_zxid and silent_s > self._kazoo_handler.session_timeout_s:
                return self._connect_after_outage(host, hostip, port)
            return super()._connect(host, hostip, port)
        except (ConnectionDropped, ServerSilentError) as error:
            cause = error.__context__ or error
            if isinstance(cause, ssl.SSLError):
                self._kazoo_handler.last_failure = f"TLS: {getattr(cause, 'verify_message', '') or cause.reason}"
            else:
                self._kazoo_handler.last_failure = (getattr(cause, "strerror", None) or str(cause)).lower()
            if isinstance(cause, ssl.SSLCertVerificationError) and not self.client.last_zxid:
                self._untrusted.add(f"{hostip}:{port}")
                if len(self._untrusted) >= self._kazoo_handler.host_count:
                    raise AuthFailedError from None  # no later attempt can succeed
            raise

    def _connect_after_outage(self, host: str, hostip: str, port: int) -> Any:
        """Reconnect, and expire the session if the service has lost writes that this client has seen.

        A server restored from a backup silently closes the connection of a client with a newer zxid. The client would
        retry forever, and its caches would show data that no longer exists. So after a full session timeout without a
        reply, the client connects with zxid 0 and compares the zxids itself before it sends any other request.
        """
        seen_zxid, self.client.last_zxid = self.client.last_zxid, 0
        try:
            timeouts = super()._connect(host, hostip, port)
            if self.client.client_state == KeeperState.CONNECTED_RO:
                return timeouts  # a read-only server cannot sync, and the program has opted in to stale data
            zxid = self._invoke(self._kazoo_handler.session_timeout_s, Sync("/"), xid=1)
        finally:
            self.client.last_zxid = seen_zxid
        if (zxid or 0) < seen_zxid:
            message = "%s:%d is at zxid 0x%x, but this session has seen 0x%x: its data was restored or lost"
            log.warning(message, host, port, zxid or 0, seen_zxid)
            raise SessionExpiredError
        return timeouts

    def _invoke(self, timeout: float, request: Any, xid: int | None = None) -> Any:
        try:
            answer = super()._invoke(timeout, request, xid)
        except (ConnectionLoss, SessionMovedError) as error:
            raise ConnectionDropped from error  # kazoo would let these end its thread
        if isinstance(request, Connect) and answer[0].time_out > 0:  # any other reply has a header
            self._kazoo_handler.session_timeout_s = answer[0].time_out / 1000
            self._kazoo_handler.note_answer()
        return answer

    def _submit(self, request: Any, timeout: float, xid: int | None = None) -> None:
        self._kazoo_handler.note_request()
        super()._submit(request, timeout, xid)

    def _read(self, length: int, timeout: float) -> Any:
        assert self._socket is not None
        is_buffered = 0 < length <= self._socket.pending()
        return self._socket.recv(length) if is_buffered else super()._read(length, timeout)

    def _write(self, msg: bytes, timeout: float) -> None:
        assert self._socket is not None
        self._socket.send(msg)  # it buffers any amount

    @trio.lowlevel.enable_ki_protection
    def _send_at_once(self) -> bool:
        """Send the next request in the caller's thread. Return False if work is left for the connection thread.

        A request that follows another one is left to that thread, which sends many with one system call.
        """
        handler, queue = self._kazoo_handler, self.client._queue
        if not handler.is_idle or not self._has_requests() or not isinstance(queue[0][0], EncodedRequest):
            return False
        self._send_request(handler.session_timeout_s, handler.session_timeout_s)
        assert self._socket is not None
        return bool(self._socket.try_flush()) and not queue

    def _read_header(self, timeout: float) -> Any:
        header, buffer, offset = super()._read_header(timeout)
        self._kazoo_handler.has_read_ping = header.xid == PING_XID
        if header.xid != WATCH_XID:
            self._kazoo_handler.is_ensemble |= header.zxid >> 32 > 0
            self._kazoo_handler.reply_zxid = header.zxid
            self._kazoo_handler.note_answer()
        return header, buffer, offset

    def _read_watch_event(self, buffer: bytes, offset: int) -> None:
        """Deliver this watch event, and those that follow it in the read buffer.

        A multi can trigger hundreds, and a pass through kazoo's loop for each would cost several times as much.
        """
        assert self._socket is not None
        for frame in (buffer, *self._socket.take_frames(int_struct.pack(WATCH_XID))):
            event = Watch.deserialize(frame, offset)[0]
            self._callbacks.post(self._watches.fired, event.type, event.path)

    def _read_response(self, header: Any, buffer: bytes, offset: int) -> Any:
        if header.err == errors.UnimplementedError.code:
            # ZooKeeper rejects a request of an unknown type ahead of the replies to earlier requests, and then closes
            # the connection. kazoo would take that reply for a protocol error, and end the session.
            for _request, call, xid in list(self.client._pending)[1:]:
                if xid == header.xid:
                    call.set_exception(UnimplementedError())
                    raise ConnectionDropped("the server does not know a request")
        return super()._read_response(header, buffer, offset)

    def _has_requests(self) -> bool:
        """Return True if a request is waiting to be sent.

        First drop the requests whose callers were cancelled, so that they are not executed later. kazoo postpones the
        next ping whenever this returns True.
        """
        queue = self.client._queue
        while queue and getattr(queue[0][1], "is_abandoned", False):
            queue.popleft()
        return bool(queue)

    def _authenticate_with_sasl(self, _host: str, timeout: float) -> None:
        """Authenticate with SASL DIGEST-MD5, the mechanism that ZooKeeper offers without Kerberos."""
        user, password = self.sasl_options
        self._submit(SASL(b""), timeout, 1)
        header, buffer, offset = self._read_header(timeout)
        if header.err:
            raise AuthFailedError
        challenge, _ = SASL.deserialize(buffer, offset)
        try:
            response, proof = sasl.client_response(
                challenge or b"", user=user, password=password, cnonce=secrets.token_hex(16)
            )
        except sasl.SaslError:  # the server uses another mechanism, or none
            raise AuthFailedError from None
        self._submit(SASL(response), timeout, 2)
        try:
            header, buffer, offset = self._read_header(timeout)
        except ConnectionDropped:
            if self._has_authenticated:
                raise
            raise AuthFailedError from None  # ZooKeeper simply drops the connection
        if header.err or SASL.deserialize(buffer, offset)[0] != proof:
            raise AuthFailedError
        self._has_authenticated = True

    def _send_ping(self, connect_timeout: float) -> None:
        if self._kazoo_handler.is_program_hung():
            raise SessionExpiredError
        # kazoo calls this too, at random times, and continuously with a session timeout below 1.2 s.
        now_s = time.monotonic()
        if now_s >= self._last_ping_s + self._kazoo_handler.ping_gap_s:
            self._last_ping_s = now_s
            super()._send_ping(connect_timeout)
