"""The pipeline's ensemble interface: role changes, txns from the leader, and requests forwarded by learners."""

from collections.abc import Callable, Iterable, Mapping

from coordination.auth.acl import Identities
from coordination.errors import (
    KeeperError,
    MarshallingError,
    RemoteProtocolError,
    SessionExpiredError,
    SessionMovedError,
    UnimplementedError,
)
from coordination.processors.connection import NEW, Connection
from coordination.processors.context import LEADER, LEARNER, LOOKING, READ_ONLY, Context
from coordination.processors.final import Final
from coordination.processors.forwarding import Forwarding
from coordination.processors.prep import WRITES, Prep
from coordination.processors.session_manager import SessionManager
from coordination.tree.data_tree import CONFIG_PATH
from coordination.tree.txn import CreateSessionTxn, ErrorTxn, SetDataTxn, TxnBody, TxnHeader, decode_entry
from coordination.wire import opcodes, requests
from coordination.wire.jute import get_int
from coordination.wire.server_connection import DECODERS


class LearnerRequests:
    """Processes, on the leader, the client requests that learners forward.

    Each request produces exactly one txn, because the learner waits for it. A rejected request produces an error txn.

    ZooKeeper counterparts: LeaderZooKeeperServer.submitLearnerRequest and SessionTrackerImpl.checkSession.
    """

    def __init__(self, context: Context, prep: Prep, session_manager: SessionManager) -> None:
        self._context = context
        self._prep = prep
        self._session_manager = session_manager

    def decide(
        self, learner: int, session_id: int, cxid: int, opcode: int, record: bytes, identities: Identities
    ) -> None:
        """Validate a request that was forwarded over the connection `learner`, and propose its txn."""
        if opcode == opcodes.CLOSE_SESSION:
            self._session_manager.propose_close(None, session_id, cxid)
            return
        body: TxnBody
        try:
            if opcode == opcodes.CREATE_SESSION:
                body = self._create_session(learner, session_id, record)
            else:
                self._check_session(learner, session_id)
                decoder = DECODERS.get(opcode)
                request = None if decoder is None else decoder(cxid, record, 0, len(record))
                if not isinstance(request, WRITES):
                    raise UnimplementedError
                body = self._prep.decide(request, session_id, identities)
        except KeeperError as error:
            body = ErrorTxn(error.code)
        except RemoteProtocolError as error:
            self._context.responses.log("request_malformed", opcode=opcode, reason=str(error), session_id=session_id)
            body = ErrorTxn(MarshallingError.code)
        self._prep.proposals.add(None, session_id, cxid, opcode, body)

    def _create_session(self, learner: int, session_id: int, record: bytes) -> CreateSessionTxn:
        timeout_ms, _ = get_int(record, 0, len(record))
        session = self._context.sessions.track(session_id, timeout_ms, self._context.now_ms)
        session.is_committed = False
        self._session_manager.assign_to_learner(session, learner)
        return CreateSessionTxn(timeout_ms)

    def _check_session(self, learner: int, session_id: int) -> None:
        """Reject a request if its session has expired or has moved to another member.

        Otherwise a late request via the previous member could overtake the client's newer requests.
        """
        session = self._context.sessions.get(session_id)
        if session is None or session.closing:
            raise SessionExpiredError
        if session.owner not in (None, learner):
            raise SessionMovedError
        self._session_manager.assign_to_learner(session, learner)

    def revalidate(self, learner: int, session_id: int, timeout_ms: int) -> bool:
        """Return True if a session is still valid, and if so record that its client has moved to `learner`."""
        session = self._context.sessions.get(session_id)
        if session is None or session.closing:
            return False
        if isinstance(session.connection, Connection):
            self._context.responses.close(session.connection)
        self._session_manager.assign_to_learner(
            self._context.sessions.track(session_id, timeout_ms, self._context.now_ms), learner
        )
        return True


class EnsembleRole:
    """Switches the pipeline between ensemble roles, and applies what the other members send.

    A standalone server is always the leader and never changes its role.

    ZooKeeper counterparts: LeaderZooKeeperServer, LearnerZooKeeperServer and ReadOnlyZooKeeperServer.
    """

    def __init__(
        self,
        context: Context,
        prep: Prep,
        forwarding: Forwarding,
        session_manager: SessionManager,
        final: Final,
        connections: Mapping[int, Connection],
    ) -> None:
        self._context = context
        self._prep = prep
        self._proposals = prep.proposals
        self.forwarding = forwarding
        self.sessions = session_manager
        self._final = final
        self._connections = connections
        self._touched_taken_ms = 0
        self.learner_requests = LearnerRequests(context, prep, session_manager)

    # --- roles

    def lead(self, zxid: int) -> None:
        """Start serving as the leader. The next txn gets the zxid `zxid + 1`."""
        self._begin(LEADER, zxid)
        self._context.sessions.touch_all(self._context.now_ms)

    def follow(self, zxid: int) -> None:
        """Start serving as a learner, forwarding writes to the leader. `zxid` is the start of the leader's epoch."""
        self._begin(LEARNER, zxid)

    def _begin(self, role: str, zxid: int) -> None:
        context = self._context
        if self.is_read_only:
            self.stop_serving()
        context.role, context.has_quorum = role, True
        if role is LEARNER:
            context.sessions.stop_expiring()
        # Advance to the new epoch's zxid, or a client that has already read from the new leader would be rejected.
        self._proposals.last_zxid = context.tree.last_zxid = max(context.tree.last_zxid, zxid)
        if context.digest is not None:
            context.digest.restart()

    def serve_read_only(self) -> None:
        """Enter read-only mode: without a leader, serve reads to the clients that allow it."""
        self._context.role = READ_ONLY

    @property
    def is_read_only(self) -> bool:
        return self._context.role is READ_ONLY

    def stop_serving(self) -> None:
        """Leave the current role: disconnect the clients and discard all pending requests."""
        context = self._context
        context.role, context.has_quorum = LOOKING, False
        for connection in self._connections.values():
            if connection.phase is not NEW:  # a NEW connection may be sending a four letter word
                connection.waiting.clear()
                context.responses.close(connection)
        self._proposals.clear()
        self.forwarding.clear()
        self.sessions.stop()

    # --- input from the leader

    def apply(self, payloads: Iterable[bytes]) -> None:
        """Apply txns that the leader has committed, and reply to the local clients that wait for them."""
        context = self._context
        outstanding = self._proposals.outstanding
        digest = context.digest if context.role is LEARNER else None  # it is stale until `follow` restarts it
        for payload in payloads:
            header, body, logged = decode_entry(payload)
            if digest is not None:
                digest.precalculate(header, body)
                if digest.compare(header.zxid, logged) and digest.mismatches == 1:
                    context.responses.log("digest_mismatch", zxid=header.zxid)
            if type(body) is CreateSessionTxn:
                context.sessions.track(header.client_id, body.timeout_ms, context.now_ms)
            outstanding.append(self.forwarding.proposal_of(header, body))
        if outstanding:
            self._proposals.last_zxid = outstanding[-1].header.zxid
            self._final.commit(self._proposals.last_zxid)

    def synced(self) -> None:
        """Reply to the oldest pending `sync`, which the leader has now confirmed."""
        if (sync := self.forwarding.synced()) is not None:
            self._final.answer_sync(*sync)

    def set_configuration(self, text: str, version: int) -> None:
        """Store the ensemble's configuration in /zookeeper/config. Each member does this locally, without a txn."""
        header = TxnHeader(0, 0, version, self._context.wall_ms, opcodes.SET_DATA)
        self._context.tree.set_data(header, SetDataTxn(CONFIG_PATH, text.encode(), -1))

    # --- output for other members

    def take_touched_sessions(self) -> list[tuple[int, int]]:
        """Return (id, timeout) for each session whose client has contacted this server since the previous call."""
        since_ms, self._touched_taken_ms = self._touched_taken_ms, self._context.now_ms
        sessions = [connection.session for connection in self._connections.values()]
        return [(each.id, each.timeout_ms) for each in sessions if each is not None and each.touched_ms >= since_ms]

    def allow_reconfig(self, reconfigure: Callable[[requests.Reconfig, int], str]) -> None:
        """Enable reconfig. `reconfigure` takes a request and its zxid, and returns the new configuration or raises."""
        self._prep.reconfigure = reconfigure
