"""The request pipeline: a ZooKeeper server without sockets, files or clocks.

The server loop reports each event with `opened`, `receive`, `closed` or `tick`. It then collects the new txns
(`take_txns`) and the connections' output (`take`), and calls `committed` once the txns are durable.

    request -- read ------> reads ---------------------------------------------------> reply
               write -----> prep -> proposals -> log (server loop) -> committed -> final -> reply

In an ensemble, a follower or observer forwards writes, and applies what the leader has committed:

               write -----> forwarding -> leader's prep ... -> ensemble_role.apply -> final -> reply

A read that arrives while a write of the same connection is in flight waits for that write.

* The reply to a write, and its effect on reads and watches, appear only after `committed`.
* Replies are sent in the order of the connection's requests. A watch event precedes the reply to the write that caused
  it, and precedes any read that shows the change.
* Every write, even a rejected one, gets the next zxid. The log receives exactly those zxids, in order.
* A connection has at most one session, and a session at most one connection.
* No client input can raise an exception here. An `InternalError` is a bug and must stop the server.

ZooKeeper counterparts: ZooKeeperServer and its chain of request processors.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from coordination.auth.authentication import ConnectionAuth
from coordination.errors import KeeperError, MarshallingError, NotReadOnlyCallError, SessionExpiredError
from coordination.processors.audit import Audit
from coordination.processors.connection import GONE, REVALIDATING, Authentication, Connection, PipelineOutput
from coordination.processors.container_manager import ContainerManager
from coordination.processors.context import LEADER, LEARNER, READ_ONLY, Context, Settings
from coordination.processors.ensemble_role import EnsembleRole
from coordination.processors.final import Final
from coordination.processors.forwarding import Forwarding
from coordination.processors.prep import WRITES, Prep
from coordination.processors.reads import HANDLERS, MEMBER_HANDLERS, SEARCH_COST_BYTES, SEARCHES, ReplyTooLargeError
from coordination.processors.session_manager import SessionManager
from coordination.tree.tree_digest import TreeDigest, ZxidDigest
from coordination.tree.txn import (
    CloseSessionTxn,
    CreateSessionTxn,
    ErrorTxn,
    TxnBody,
    decode_entry,
)
from coordination.tree.znode import StoredNode
from coordination.wire import opcodes, requests
from coordination.wire.records import ConnectRequest
from coordination.wire.replies import HEADER_BYTES, error_reply, pack_reply_head
from coordination.wire.server_connection import Event, FourLetterWord, Malformed, UnknownOperation, Violation

REPLIES_BYTES_MAX = 1 << 20
"""The output size above which a connection's remaining requests are deferred until the output has been sent.

Without this limit, small requests for large znodes could fill memory faster than the client reads.
"""


class Pipeline:
    def __init__(self, settings: Settings, wall_ms: int) -> None:
        """Create a pipeline with an empty tree. `wall_ms` is the current Unix time in ms."""
        context = self._context = Context(settings, wall_ms)
        self.counters = context.counters
        self.tree = context.tree
        self.digest = context.digest
        self.sessions = context.sessions
        self.watches = context.watches
        self.connections: dict[int, Connection] = {}
        self._responses = context.responses
        self._four_letter_words: list[tuple[Connection, FourLetterWord]] = []
        self._prep = Prep(context)
        self._proposals = self._prep.proposals
        self._forwarding = Forwarding(context)
        self._session_manager = SessionManager(context, self._prep, self._forwarding)
        self._authentication = Authentication(context.responses, context.counters)
        self._authentication_required = bool(settings.auth.enforced_schemes)
        self._container_manager = ContainerManager(context, self._prep)
        self._audit = (
            None if settings.audit_user is None else Audit(self._proposals, context.responses, settings.audit_user)
        )
        self._final = Final(context, self._proposals, self._session_manager)
        self._handlers: dict[type, Callable[[Connection, Any], None]] = {
            **dict.fromkeys(WRITES, self._write),
            requests.Sync: self._sync,
            requests.CloseSession: self._session_manager.close,
            requests.Auth: self._authentication.auth,
            requests.Sasl: self._authentication.sasl,
            ConnectRequest: self._session_manager.connect,
            FourLetterWord: self._four_letter_word,
            Malformed: self._malformed,
            UnknownOperation: self._unknown_operation,
            Violation: self._violation,
        }
        """The handlers for all requests except reads. `sync` counts as a read except on a leader or learner."""
        self.ensemble = EnsembleRole(
            context, self._prep, self._forwarding, self._session_manager, self._final, self.connections
        )

    # --- recovery

    def load(
        self,
        sessions: Mapping[int, int],
        acls: Mapping[int, Sequence[tuple[int, str, str]]],
        nodes: Iterable[StoredNode],
        zxid: int,
    ) -> None:
        """Load a snapshot: its sessions (id -> timeout in ms), its ACL table, and its znodes (parents first)."""
        self.tree.load(acls, nodes, zxid)
        self.sessions.clear()
        self._proposals.last_zxid = max(self._proposals.last_zxid, zxid)
        for session_id, timeout_ms in sessions.items():
            self.sessions.track(session_id, timeout_ms, self.now_ms)

    def check_snapshot_digest(self, digest: tuple[int, int, int] | None) -> None:
        """Verify the tree against the (zxid, digest, version) stored in the loaded snapshot, if it has one."""
        if (digest_check := self._startup_digest) is not None:
            digest_check.snapshot_loaded(self.tree.last_zxid, None if digest is None else ZxidDigest(*digest))

    def replay(self, payload: bytes) -> None:
        """Apply one entry of the txn log, during recovery or synchronisation. No watch is triggered."""
        header, body, logged = decode_entry(payload)
        digest = self._startup_digest
        if digest is not None:
            digest.before_replay(header, body)
        self.tree.replay(header, body)
        if digest is not None:
            digest.after_replay(header.zxid, logged)
        if type(body) is CreateSessionTxn:
            self.sessions.track(header.client_id, body.timeout_ms, self.now_ms)
        elif type(body) is CloseSessionTxn:
            self.sessions.forget(header.client_id)

    def finish_recovery(self) -> None:
        """Prepare to serve after the last txn has been replayed, restarting the timeout of every session.

        An unknown session that owns ephemerals gets the minimum timeout, or its ephemerals would never be deleted.
        (ZooKeeper closes such sessions immediately, in ZooKeeperServer.loadData.)
        """
        self._proposals.last_zxid = max(self._proposals.last_zxid, self.tree.last_zxid)
        for owner in sorted(self.tree.ephemerals.keys() - self.sessions.by_id.keys()):
            self.sessions.track(owner, self._context.settings.min_session_timeout_ms, self.now_ms)
        if (digest := self._startup_digest) is not None:
            for name, fields in digest.finish_recovery():
                self._responses.log(name, **fields)
        self.sessions.touch_all(self.now_ms)

    @property
    def _startup_digest(self) -> TreeDigest | None:
        """The digest to verify during recovery, or None if this member is synchronising with a leader instead.

        Synchronisation passes through trees whose digest is unknown, so the next role recomputes the digest.
        """
        return self.digest if self._context.role is LEADER else None

    def zxid_digest(self) -> ZxidDigest | None:
        """Return the current digest of the tree, or None if digests are disabled."""
        return None if self.digest is None else self.digest.latest()

    # --- connections

    def opened(self, key: int, host: str, sasl_nonce: str = "") -> Connection:
        """Register a new client connection from the IP address `host`, and return it.

        `sasl_nonce` must be random if `settings.auth.sasl_users` are configured.
        """
        settings = self._context.settings
        auth = ConnectionAuth(settings.auth, host, sasl_nonce)
        connection = Connection(
            key, auth, settings.frame_bytes_max, self.now_ms, awaits_trace_mask=settings.awaits_trace_mask
        )
        self.connections[key] = connection
        return connection

    def add_certificate(self, connection: Connection, certificate: bytes) -> None:
        """Authenticate a connection with a client certificate (DER) that the TLS layer has verified."""
        self._authentication.add_certificate(connection, certificate)

    def closed(self, connection: Connection) -> None:
        """Remove a connection whose socket has closed. Its session stays alive until it expires or is closed."""
        self._responses.detach(connection)
        connection.phase = GONE
        connection.closing = True
        connection.waiting.clear()
        connection.out.clear()
        if self.connections.get(connection.key) is connection:
            del self.connections[connection.key]

    # --- requests

    def receive(self, connection: Connection, data: bytes) -> None:
        """Handle bytes from a client. Reads are answered immediately, unless the connection has a write in flight."""
        if connection.closing or connection.last_reply_queued:
            return
        incoming = connection.wire.receive_data(data)
        if not incoming:
            return
        count = len(incoming)
        self.counters.received += count
        connection.requests_received += count
        last = connection.last_received = incoming[-1]
        if type(last) is not requests.Ping:
            connection.last_request = last
        elif count > 1:
            connection.last_request = incoming[-2]
        if connection.stalled:
            connection.deferred += incoming
        else:
            self._handle(connection, incoming)

    def resume(self, connection: Connection) -> None:
        """Process a stalled connection's deferred requests. Call this after its output has been sent."""
        if connection.waiting or connection.closing or connection.phase is REVALIDATING:
            return  # more output will follow, and sending it calls this method again
        incoming, connection.deferred = connection.deferred, []
        connection.stalled = False
        self._handle(connection, incoming)

    def _handle(self, connection: Connection, incoming: list[Event]) -> None:
        now_ms = self._context.now_ms
        session = connection.session
        if session is not None:
            session.touched_ms = now_ms
        out, waiting = connection.out, connection.waiting
        if not out:
            self._responses.to_send.append(connection)
        append, context, zxid = out.append, self._context, self.tree.last_zxid
        reads = MEMBER_HANDLERS if context.has_quorum else HANDLERS
        answered = 0
        connection.last_zxid, connection.last_reply_ms = zxid, now_ms
        bytes_left = REPLIES_BYTES_MAX
        allowed = self._authentication.require(connection, incoming) if self._authentication_required else incoming
        remaining = iter(allowed)
        for request in remaining:
            read = reads.get(type(request))
            if read is None:
                self._handlers[type(request)](connection, request)
                if connection.closing or connection.last_reply_queued:
                    break
                if connection.phase is REVALIDATING:
                    bytes_left = -1
                session = connection.session
            elif session is None or session.closing:
                self._responses.send_in_order(connection, error_reply(request.xid, zxid, SessionExpiredError.code))  # type: ignore[union-attr]
            elif waiting:
                waiting.append(request)
                bytes_left -= self._expected_reply_bytes(request)
            else:
                answered += 1
                try:
                    body = read(context, connection, request)
                except KeeperError as error:
                    append(error_reply(request.xid, zxid, error.code))  # type: ignore[union-attr]
                except ReplyTooLargeError:
                    self._responses.close_oversized(connection)
                    break
                else:
                    append(pack_reply_head(HEADER_BYTES + len(body), request.xid, zxid, 0))  # type: ignore[union-attr]
                    append(body)
                    bytes_left -= len(body)
                if type(request) in SEARCHES:
                    bytes_left -= SEARCH_COST_BYTES * SEARCHES[type(request)](context, connection)
            if bytes_left < 0:
                # Defer writes too, because a connection's requests must take effect in order.
                connection.stalled = True
                connection.deferred = list(remaining)
                break
        connection.reads_in_batch = answered
        self.counters.reads += answered

    def _expected_reply_bytes(self, request: Any) -> int:
        """Estimate the size of the reply to a queued read, taking the writes in flight into account."""
        if type(request) is requests.MultiRead:
            return sum(map(self._expected_reply_bytes, request.operations))
        node = self._proposals.changes.find(getattr(request, "path", ""))
        return 100 if node is None else 100 + node.data_length + 32 * node.child_count

    def _write(self, connection: Connection, request: requests.Write) -> None:
        """Handle a write: validate it and propose its txn, or forward it to the leader if this is a learner.

        A rejected write also consumes a zxid, and is logged as an error txn.
        """
        role = self._context.role
        if role is LEARNER:
            self._forwarding.forward(connection, request)
            return
        if role is READ_ONLY:
            rejection = error_reply(request.xid, self.tree.last_zxid, NotReadOnlyCallError.code)
            self._responses.send_in_order(connection, rejection)
            return
        proposals, session, session_id = self._proposals, connection.session, connection.session_id
        body: TxnBody
        try:
            if session is None or session.closing:
                raise SessionExpiredError
            body = self._prep.decide(request, session_id, connection.identities)
        except KeeperError as error:
            body = ErrorTxn(error.code)
        proposals.add(connection, session_id, request.xid, request.opcode, body)
        if self._audit is not None:
            self._audit.proposed(request)

    def _sync(self, connection: Connection, request: requests.Sync) -> None:
        self._forwarding.sync(connection, request, self._proposals.last_zxid)

    def _four_letter_word(self, connection: Connection, word: FourLetterWord) -> None:
        self._four_letter_words.append((connection, word))

    def _malformed(self, connection: Connection, request: Malformed) -> None:
        """Reject a request that has a known opcode but cannot be decoded."""
        opcode = request.opcode
        self._responses.log("request_malformed", opcode=opcode, reason=request.reason, session_id=connection.session_id)
        if opcode in (opcodes.AUTH, opcodes.SASL):  # no reply, as in ZooKeeperServer.processPacket
            self._violation(connection, Violation(request.reason))
        elif opcode == opcodes.MULTI and self._context.role is LEADER:
            # As in PrepRequestProcessor, a multi is assigned a zxid before it is decoded.
            body = ErrorTxn(MarshallingError.code)
            self._proposals.add(connection, connection.session_id, request.xid, opcode, body)
        else:
            encoded = error_reply(request.xid, self.tree.last_zxid, MarshallingError.code)
            self._responses.send_in_order(connection, encoded)

    def _unknown_operation(self, connection: Connection, request: UnknownOperation) -> None:
        """Reject an opcode that clients may not send, and close the connection after the reply."""
        if connection.waiting:
            connection.waiting.append(request)
        else:
            self._final.reject_operation(connection, request)

    def _violation(self, connection: Connection, violation: Violation) -> None:
        """Close a connection that violated the protocol, after replying to its earlier requests."""
        self._responses.log("protocol_violation", reason=violation.reason, host=connection.host)
        self._responses.close_in_order(connection)

    # --- commits

    def committed(self, zxid: int) -> None:
        """Apply all txns up to `zxid`, which are now committed, and reply to their clients."""
        if self._audit is None:
            self._final.commit(zxid)
            return
        proposals = [each for each in self._proposals.outstanding if each.header.zxid <= zxid]
        self._final.commit(zxid)
        self._audit.log(proposals)

    # --- time

    def set_clock(self, now_ms: int, wall_ms: int) -> None:
        """Set the current time: monotonic `now_ms` for deadlines, and Unix time `wall_ms` for Stats."""
        self._context.now_ms = now_ms
        self._context.wall_ms = wall_ms

    def touch_sessions(self, connections: Iterable[Connection]) -> None:
        """Keep these connections' sessions alive while the overloaded server is not reading their requests."""
        for connection in connections:
            if connection.session is not None:
                connection.session.touched_ms = self._context.now_ms

    def tick(self) -> None:
        """Expire sessions and delete unused containers, if they are due. Only the leader does this."""
        if self._context.role is LEADER:
            self._session_manager.expire()
            self._container_manager.tick()

    def next_deadline(self) -> int | None:
        """Return the time at which `tick` must next be called, on the `now_ms` clock, or None."""
        if self._context.role is not LEADER:
            return None
        deadlines = (self.sessions.next_deadline(), self._container_manager.next_deadline())
        return min((each for each in deadlines if each is not None), default=None)

    def record_read_latency(self, took_ms: int, reads: int, connections: Iterable[Connection]) -> None:
        """Record the latency of the reads in a server loop turn that took at least a millisecond.

        `reads` is the number of reads answered in that turn, and `connections` are those that had output.
        """
        if reads > 0:
            self.counters.slow_read_latency_ms.observe(took_ms, reads)
            for connection in connections:
                if connection.reads_in_batch and connection.last_reply_ms == self._context.now_ms:
                    connection.record_latency(took_ms, connection.reads_in_batch)

    @property
    def now_ms(self) -> int:
        return self._context.now_ms

    @property
    def wall_ms(self) -> int:
        return self._context.wall_ms

    # --- output

    def take_txns(self) -> list[bytes]:
        """Return the txns proposed since the previous call, for the log. The last one has `last_proposed_zxid`."""
        return self._proposals.take()

    def take(self) -> PipelineOutput:
        """Return and clear the pending output: connections to flush, four letter words and log events."""
        to_send, log_events = self._responses.take()
        words, self._four_letter_words = self._four_letter_words, []
        return PipelineOutput(to_send, words, log_events)

    @property
    def is_ready(self) -> bool:
        """True if there are txns for the log, requests for the leader, or connections with output."""
        return self._proposals.has_payloads or bool(self._responses.to_send) or self._forwarding.has_requests

    @property
    def last_proposed_zxid(self) -> int:
        """The zxid of the latest proposed txn."""
        return self._proposals.last_zxid

    @property
    def outstanding(self) -> int:
        """The number of txns that are proposed but not yet committed."""
        return len(self._proposals.outstanding)
