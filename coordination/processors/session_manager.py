"""The session lifecycle (create, resume, expire, close) and the throttling of new connections.

A session's ephemerals are deleted when its closeSession txn is applied (`tree/data_tree.py`).
"""

from collections import deque
from collections.abc import Container, Iterable
from typing import NamedTuple

from coordination.errors import InternalError
from coordination.processors.connection import CONNECTING, ESTABLISHED, NEW, REVALIDATING, Connection
from coordination.processors.context import LEADER, LEARNER, LOOKING, READ_ONLY, Context
from coordination.processors.forwarding import Forwarding
from coordination.processors.prep import Prep
from coordination.processors.proposals import Proposal
from coordination.processors.session_tracker import THIS_SERVER, Session, password_of
from coordination.tree.txn import CreateSessionTxn
from coordination.wire import opcodes, requests
from coordination.wire.jute import pack_int
from coordination.wire.records import PASSWORD_BYTES, ConnectRequest, ConnectResponse
from coordination.wire.replies import frame, reply


class ConnectionThrottle:
    """A token bucket that spreads out connection storms. Each ConnectRequest takes one token.

    `tokens` is the size of the bucket; 0 disables throttling. `fill_count` tokens are added every `fill_ms`.

    ZooKeeper counterpart: BlueThrottle, without its random drops and weights.
    """

    def __init__(self, tokens: int, fill_ms: int, fill_count: int, now_ms: int) -> None:
        self._size = self._tokens = tokens
        self._fill_ms = fill_ms
        self._fill_count = fill_count
        self._filled_ms = now_ms

    @property
    def deficit(self) -> int:
        """The number of tokens that are missing from a full bucket."""
        return self._size - self._tokens

    def admits(self, now_ms: int) -> bool:
        if not self._size:
            return True
        periods = (now_ms - self._filled_ms) // self._fill_ms
        if periods > 0:
            self._tokens = min(self._size, self._tokens + periods * self._fill_count)
            self._filled_ms += periods * self._fill_ms
        if not self._tokens:
            return False
        self._tokens -= 1
        return True


class _Revalidation(NamedTuple):
    """A client that has reconnected to a learner, and waits for the leader to confirm its session."""

    connection: Connection
    session_id: int
    timeout_ms: int


class SessionManager:
    """Creates, resumes, expires and closes sessions.

    A ConnectRequest without a session id is answered after its createSession txn commits. One with an id and a password
    resumes that session, or is rejected if the session does not exist.

    * A connection has at most one session, and a session at most one connection.
    * A session ends only when its closeSession txn commits, but it accepts no requests once that txn is proposed.
    * A client whose session has ended is told that it expired. It never gets a new session without asking for one.

    ZooKeeper counterparts: ZooKeeperServer.processConnectRequest, finishSessionInit and expire.
    """

    def __init__(self, context: Context, prep: Prep, forwarding: Forwarding) -> None:
        self._context = context
        self._prep = prep
        self._forwarding = forwarding
        self._sessions = context.sessions
        self._responses = context.responses
        self._counters = context.counters
        settings = context.settings
        self._throttle = ConnectionThrottle(
            settings.connect_tokens, settings.connect_fill_ms, settings.connect_fill_count, context.now_ms
        )
        self._reported_ms: dict[int, int] = {}
        """On a leader, the time at which each learner last reported its active sessions."""
        self._revalidating: deque[_Revalidation] = deque()

    # --- connecting

    def connect(self, connection: Connection, request: ConnectRequest) -> None:
        if connection.phase != NEW:
            raise InternalError("two ConnectRequests on one connection")
        role, settings = self._context.role, self._context.settings
        if (
            role is LOOKING
            or (role is READ_ONLY and not request.read_only)
            or (role is LEADER and not settings.leader_serves)
        ):
            self._responses.close(connection)  # the client will try the next server
            return
        if not self._throttle.admits(self._context.now_ms):
            self._counters.connections_throttled += 1
            reason = "too many clients connect at once (connection_throttle_tokens)"
            self._responses.log("connection_refused", host=connection.host, reason=reason)
            self._responses.close(connection)
            return
        self._counters.token_deficit.observe(self._throttle.deficit)
        self._counters.connect_requests += 1
        connection.legacy = request.read_only is None
        last_zxid = self._context.tree.last_zxid
        if request.last_zxid_seen > last_zxid:
            # The client has seen changes that this server does not have. Serving it would show it an older state.
            self._responses.log("client_ahead", client_zxid=request.last_zxid_seen, zxid=last_zxid)
            self._responses.close(connection)
            return
        connection.phase = CONNECTING
        timeout_ms = min(max(request.timeout_ms, settings.min_session_timeout_ms), settings.max_session_timeout_ms)
        if request.session_id == 0:
            self._create(connection, request.protocol_version, timeout_ms)
        else:
            self._resume(connection, request, timeout_ms)

    def _create(self, connection: Connection, protocol_version: int, timeout_ms: int) -> None:
        session = self._sessions.track(self._sessions.new_id(), timeout_ms, self._context.now_ms)
        session.is_committed = False
        self._attach(connection, session)
        if self._context.role is READ_ONLY:
            self.send_connect_response(connection)
            return
        if self._context.role is LEARNER:
            self._forwarding.send(connection, session.id, 0, opcodes.CREATE_SESSION, pack_int(timeout_ms))
            return
        # ZooKeeper logs the protocol version as the cxid, because it is the first int of the request.
        body = CreateSessionTxn(timeout_ms)
        self._prep.proposals.add(connection, session.id, protocol_version, opcodes.CREATE_SESSION, body)

    def _resume(self, connection: Connection, request: ConnectRequest, timeout_ms: int) -> None:
        session = self._sessions.get(request.session_id)
        if session is not None and isinstance(session.connection, Connection):
            self._responses.close(session.connection)  # as in ZooKeeper, even if the password is wrong
        if self._context.role is LEARNER and request.password == password_of(request.session_id):
            connection.phase = REVALIDATING
            self._forwarding.revalidations.append((request.session_id, timeout_ms))
            self._revalidating.append(_Revalidation(connection, request.session_id, timeout_ms))
            return
        if self._context.role is READ_ONLY:
            self._responses.close(connection)  # only a leader can tell whether the session is still valid
            return
        if session is None or session.closing or request.password != password_of(request.session_id):
            self._reject(connection)
            return
        self._counters.revalidations += 1
        self._sessions.track(session.id, timeout_ms, self._context.now_ms)
        self._attach(connection, session)
        self.send_connect_response(connection)

    def revalidated(self, session_id: int, *, valid: bool) -> None:
        """Handle the leader's reply to the oldest pending revalidation: resume the session, or report it as expired."""
        if not self._revalidating or self._revalidating[0].session_id != session_id:
            self._responses.log("revalidation_unasked", session_id=session_id)
            return
        connection, _, timeout_ms = self._revalidating.popleft()
        if connection.closing:
            return
        if not valid:
            self._reject(connection)
            return
        self._attach(connection, self._sessions.track(session_id, timeout_ms, self._context.now_ms))
        self.send_connect_response(connection)

    def _attach(self, connection: Connection, session: Session) -> None:
        """Bind the session to `connection`, and close its previous connection, if any."""
        if isinstance(session.connection, Connection):
            self._responses.close(session.connection)
        session.connection = connection
        session.learner, session.owner = None, THIS_SERVER
        connection.session = session
        connection.session_id = session.id

    def send_connect_response(self, connection: Connection) -> None:
        """Send the ConnectResponse for the connection's session, or report it as expired if it is already closing."""
        session = connection.session
        assert session is not None
        if session.closing:
            self._reject(connection)
            return
        connection.phase = ESTABLISHED
        read_only = None if connection.legacy else self._context.role is READ_ONLY
        response = ConnectResponse(0, session.timeout_ms, session.id, password_of(session.id), read_only)
        self._responses.send(connection, frame(response.encode()))

    def _reject(self, connection: Connection) -> None:
        """Tell the client that its session has expired, and disconnect it."""
        read_only = None if connection.legacy else False
        response = ConnectResponse(0, 0, 0, bytes(PASSWORD_BYTES), read_only)
        self._responses.send(connection, frame(response.encode()))
        self._responses.close(connection)

    # --- ending

    def close(self, connection: Connection, request: requests.CloseSession) -> None:
        session = connection.session
        if session is None:
            return
        session.closing = True
        self._responses.log("session_closing", session_id=session.id)
        if self._context.role is READ_ONLY:
            self._responses.close_in_order(connection, reply(request.xid, self._context.tree.last_zxid))
        elif self._context.role is LEARNER:
            self._forwarding.send(connection, session.id, request.xid, opcodes.CLOSE_SESSION, b"")
        else:
            self.propose_close(connection, session.id, request.xid)

    def expire(self) -> None:
        """Propose a closeSession txn for each session that has timed out."""
        ephemerals = self._context.tree.ephemerals

        def extra_cost(session: Session) -> int:
            return len(ephemerals.get(session.id, ())) // 2

        def known_until_ms(session: Session) -> int:
            learner = session.learner
            return self._context.now_ms if learner is None else self._reported_ms.get(learner, self._context.now_ms)

        for session in self._sessions.expire(self._context.now_ms, extra_cost, known_until_ms):
            self._counters.sessions_expired += 1
            self._responses.log("session_expired", session_id=session.id, timeout_ms=session.timeout_ms)
            self.propose_close(None, session.id, 0)

    # --- sessions whose clients are connected to learners

    def assign_to_learner(self, session: Session, learner: int) -> None:
        """Touch a session, and record that its client is connected to `learner`.

        From now on the session can expire only on the basis of that learner's reports, so pausing the learner does not
        expire it.
        """
        session.learner = session.owner = learner
        session.touched_ms = self._context.now_ms
        self._reported_ms.setdefault(learner, self._context.now_ms)

    def reported(self, learner: int, sessions: Iterable[tuple[int, int]]) -> None:
        """Touch the sessions that a learner reports as active since its previous report, as (id, timeout) pairs."""
        self._reported_ms[learner] = self._context.now_ms
        for session_id, _ in sessions:
            if (session := self._sessions.get(session_id)) is not None:
                session.touched_ms = self._context.now_ms
                if session.learner is None and session.connection is None:
                    session.learner = learner

    def keep_learners(self, connected: Container[int]) -> None:
        """Drop the learners that are not in `connected`, and give their clients a full timeout to reconnect."""
        disconnected = {learner for learner in self._reported_ms if learner not in connected}
        if disconnected:
            for learner in disconnected:
                del self._reported_ms[learner]
            for session in self._sessions.by_id.values():
                if session.learner in disconnected:
                    session.learner = None
                    session.touched_ms = self._context.now_ms

    def propose_close(self, connection: Connection | None, session_id: int, xid: int) -> None:
        """Propose a session's closeSession txn. `connection`, if given, receives the reply."""
        if (session := self._sessions.get(session_id)) is not None:
            session.closing = True
        body = self._prep.close_session(session_id)
        self._prep.proposals.add(connection, session_id, xid, opcodes.CLOSE_SESSION, body)

    def stop(self) -> None:
        """Detach all sessions when the server's role ends, and drop those that have not been committed."""
        self._revalidating.clear()
        self._reported_ms.clear()
        for session in list(self._sessions.by_id.values()):
            session.closing = False
            session.connection = session.learner = session.owner = None
            if not session.is_committed:
                self._sessions.forget(session.id)

    def closed(self, proposal: Proposal) -> None:
        """Remove a session whose closeSession has committed. Disconnect its client, unless that requested the close."""
        session = self._sessions.forget(proposal.header.client_id)
        if session is None:
            return
        connection = session.connection
        if isinstance(connection, Connection) and connection is not proposal.connection:
            self._responses.close(connection)
