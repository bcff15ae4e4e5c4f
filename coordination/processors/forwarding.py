"""Forwards a learner's client writes to the leader, and matches the committed txns to the waiting requests.

The leader creates exactly one txn per request, in the order of this learner's requests, and copies the request's cxid
into the txn header. The client's xid cannot serve as that cxid: a client that has moved here restarts its xids at 1,
while txns for the requests that it sent to its previous server may still arrive. Each forwarded request therefore gets
a cxid that is unique within its session.

ZooKeeper counterparts: FollowerRequestProcessor, ObserverRequestProcessor, and the matching in CommitProcessor.
"""

from collections import deque
from typing import NamedTuple

from coordination.auth.acl import Identities
from coordination.errors import SessionExpiredError
from coordination.processors.connection import Connection
from coordination.processors.context import LEADER, Context
from coordination.processors.proposals import Proposal
from coordination.tree.txn import ErrorTxn, TxnBody, TxnHeader
from coordination.wire import opcodes
from coordination.wire.records import put_fields
from coordination.wire.replies import error_reply
from coordination.wire.requests import Sync, Write


class Forwarded(NamedTuple):
    """A client request that is waiting to be sent to the leader."""

    session_id: int
    cxid: int
    """The request id that this learner assigned. The leader copies it into the txn header."""
    opcode: int
    record: bytes
    identities: Identities | None
    """The client's identities, or None for createSession and closeSession."""


_CXID_BASE = 1 << 30  # far above client xids, which Apache ZooKeeper members forward unchanged
_COUNTER_MASK = (1 << 22) - 1
_UNDECIDED = ErrorTxn(0)  # placeholder until the leader's txn arrives


class Forwarding:
    def __init__(self, context: Context) -> None:
        self._context = context
        self._first_cxid = _CXID_BASE | (context.settings.server_id & 0xFF) << 22
        self._count = context.wall_ms  # not 0, because txns for requests from before a restart may still arrive
        self._requests: list[Forwarded] = []
        self.revalidations: list[tuple[int, int]] = []
        """The sessions of reconnecting clients that the leader must revalidate, as (id, timeout in ms) pairs."""
        self._open: dict[tuple[int, int], Proposal] = {}
        """Forwarded writes whose txns have not arrived yet, keyed by (session id, cxid)."""
        self._syncs: deque[tuple[Proposal, str]] = deque()
        self.local_syncs: list[int] = []
        """On a leader, the zxid of the latest proposal at the arrival of each new `sync` from its own clients."""

    def forward(self, connection: Connection, request: Write) -> None:
        """Forward a client's write to the leader, or reject it if its session has expired."""
        session, xid, opcode = connection.session, request.xid, request.opcode
        if session is None or session.closing:
            self._context.responses.send_in_order(connection, error_reply(xid, 0, SessionExpiredError.code))
        else:
            self.send(connection, session.id, xid, opcode, put_fields(request), connection.identities)

    def send(
        self,
        connection: Connection,
        session_id: int,
        xid: int,
        opcode: int,
        record: bytes,
        identities: Identities | None = None,
    ) -> None:
        """Queue a request for the leader, and make the connection wait for the resulting txn."""
        self._count += 1
        cxid = self._first_cxid | (self._count & _COUNTER_MASK)
        self._open[session_id, cxid] = self._await(connection, session_id, xid, opcode)
        self._requests.append(Forwarded(session_id, cxid, opcode, record, identities))

    def sync(self, connection: Connection, request: Sync, last_proposed_zxid: int) -> None:
        """Queue a client's `sync` for the leader, which may be this member. It replies without creating a txn."""
        proposal = self._await(connection, connection.session_id, request.xid, opcodes.SYNC)
        self._syncs.append((proposal, request.path))
        if self._context.role is LEADER:
            self.local_syncs.append(last_proposed_zxid)
            return
        record = put_fields(request)
        self._requests.append(
            Forwarded(connection.session_id, request.xid, opcodes.SYNC, record, connection.identities)
        )

    def _await(self, connection: Connection, session_id: int, xid: int, opcode: int) -> Proposal:
        header = TxnHeader(session_id, xid, 0, 0, opcode)
        proposal = Proposal(header, _UNDECIDED, connection, xid, opcode, self._context.now_ms)
        connection.waiting.append(proposal)
        return proposal

    @property
    def has_requests(self) -> bool:
        """True if there are requests, syncs or revalidations for the leader."""
        return bool(self._requests or self.revalidations or self.local_syncs)

    def take(self) -> tuple[list[Forwarded], list[tuple[int, int]]]:
        """Return and clear the queued requests, in order, and the sessions to revalidate."""
        taken = self._requests, self.revalidations
        self._requests, self.revalidations = [], []
        return taken

    def synced(self) -> tuple[Proposal, str] | None:
        """Remove and return the oldest pending `sync` with its path, or None if there is none."""
        return self._syncs.popleft() if self._syncs else None

    def proposal_of(self, header: TxnHeader, body: TxnBody) -> Proposal:
        """Return the `Proposal` for a txn that the leader committed, with the local connection that waits for it, if
        any.
        """
        proposal = self._open.pop((header.client_id, header.cxid), None)
        if proposal is None:
            return Proposal(header, body, None, header.cxid, header.type, self._context.now_ms)
        proposal.header, proposal.body = header, body
        return proposal

    def clear(self) -> None:
        """Discard all pending requests after losing the connection to the leader. Their outcome is unknown."""
        self._requests.clear()
        self.revalidations.clear()
        self._open.clear()
        self._syncs.clear()
        self.local_syncs.clear()
