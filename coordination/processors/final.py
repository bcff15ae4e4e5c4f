"""The last processing stage: applies committed txns to the tree, triggers watches, and sends the replies.

* These steps run in that order, so a watch event precedes the reply to the write that caused it.
* Txns are applied in zxid order. A txn that cannot be applied is a bug, and stops the server.

ZooKeeper counterparts: FinalRequestProcessor, and CommitProcessor's rule that replies keep the request order.
"""

from typing import Any

from coordination.errors import InternalError, KeeperError, SessionMovedError, UnimplementedError
from coordination.processors.connection import GONE, Connection, LastReply
from coordination.processors.context import LEARNER, Context
from coordination.processors.proposals import Proposal, Proposals
from coordination.processors.reads import HANDLERS, ReplyTooLargeError
from coordination.processors.session_manager import SessionManager
from coordination.tree.data_tree import CONFIG_PATH, Change, PartResult
from coordination.tree.txn import SetDataTxn
from coordination.wire import opcodes
from coordination.wire.jute import put_buffer, put_string
from coordination.wire.opcodes import EVENT_DATA_CHANGED
from coordination.wire.records import OPEN_ACL, STAT_BYTES
from coordination.wire.replies import (
    HEADER_BYTES,
    MULTI_END,
    error_reply,
    multi_error,
    multi_part,
    pack_reply_head,
    reply,
)
from coordination.wire.server_connection import UnknownOperation

WAITING_REPLIES_BYTES_MAX = 16 << 20
"""The maximum total size of the replies to the reads that are queued behind one write.

The pipeline estimates each reply's size before it queues a read, so the total normally stays far below this limit. A
client that defeats the estimate, for example with 100 kB names, is disconnected. The reads cannot be postponed, because
they must not see the effect of a later write on the same connection.
"""

_REPLY_IS_PATH_AND_STAT = (opcodes.CREATE2, opcodes.CREATE_CONTAINER, opcodes.CREATE_TTL)
_REPLY_IS_STAT = (opcodes.SET_DATA, opcodes.SET_ACL, opcodes.CHECK)


class Final:
    def __init__(self, context: Context, proposals: Proposals, session_manager: SessionManager) -> None:
        self._context = context
        self._proposals = proposals
        self._tree = context.tree
        self._counters = context.counters
        self._responses = context.responses
        self._session_manager = session_manager

    def commit(self, zxid: int) -> None:
        """Apply all proposals up to `zxid`, and reply to the clients that wait for them."""
        context, tree, outstanding = self._context, self._tree, self._proposals.outstanding
        data_watches, fire, to_send = context.watches.data, context.watches.fire, self._responses.to_send
        observe = self._counters.update_latency_ms.observe
        now_ms = context.now_ms
        changes: list[Change] = []
        same_ms = same_count = 0  # consecutive writes with equal latency are recorded in one call
        while outstanding and outstanding[0].header.zxid <= zxid:
            proposal = outstanding.popleft()
            header, body, connection = proposal.header, proposal.body, proposal.connection
            result: PartResult | list[PartResult] | None
            if type(body) is SetDataTxn and header.type == opcodes.SET_DATA:  # the most frequent write
                node = tree.set_data(header, body)
                tree.last_zxid = header.zxid
                if data_watches.is_watched(body.path):
                    fire(Change(EVENT_DATA_CHANGED, body.path, node.acl, OPEN_ACL), header.zxid, to_send)
                result, stat = None, node.stat
            else:
                result, stat = tree.apply(header, body, changes), b""
                for change in changes:
                    fire(change, header.zxid, to_send)
                changes.clear()
                if proposal.request_opcode == opcodes.CLOSE_SESSION:
                    self._session_manager.closed(proposal)
                elif header.type == opcodes.CREATE_SESSION and (session := context.sessions.get(header.client_id)):
                    session.is_committed = True
            took_ms = now_ms - proposal.received_ms
            if took_ms != same_ms:
                if same_count:
                    observe(same_ms, same_count)
                same_ms, same_count = took_ms, 0
            same_count += 1
            if connection is not None and connection.phase is not GONE and connection.waiting:
                connection.last_zxid, connection.last_reply_ms = header.zxid, now_ms
                connection.last_latency_ms = took_ms
                if took_ms:
                    connection.record_latency(took_ms, 1)
                self._answer(connection, proposal, result, stat)
        if same_count:
            observe(same_ms, same_count)
            self._proposals.changes.applied(tree.last_zxid)
            if context.digest is not None:
                context.digest.applied(tree.last_zxid)

    def _answer(
        self, connection: Connection, proposal: Proposal, result: PartResult | list[PartResult] | None, stat: bytes
    ) -> None:
        """Reply to a write, then to the reads queued behind it.

        For a plain setData, `result` is None and `stat` is used.
        """
        if not self._is_next(connection, proposal):
            return
        waiting = connection.waiting
        if result is None:
            out = connection.out
            if not out:
                self._responses.to_send.append(connection)
            out.append(pack_reply_head(HEADER_BYTES + STAT_BYTES, proposal.xid, proposal.header.zxid, 0))
            out.append(stat)
        else:
            self._answer_write(connection, proposal, result)
        answered = self._answer_waiting(connection) if waiting else 0
        if answered:  # the reads arrived no earlier than the write, so its latency is an upper bound for theirs
            self._counters.reads += answered
            if took_ms := self._context.now_ms - proposal.received_ms:
                self._counters.slow_read_latency_ms.observe(took_ms, answered)
                connection.record_latency(took_ms, answered)

    def answer_sync(self, proposal: Proposal, path: str) -> None:
        """Reply to a `sync` that the leader has confirmed, then to the reads queued behind it."""
        connection = proposal.connection
        if connection is None or connection.phase is GONE or not connection.waiting:
            return
        if self._is_next(connection, proposal):
            self._responses.send(connection, reply(proposal.xid, self._tree.last_zxid, put_string(path)))
            self._answer_waiting(connection)

    def _is_next(self, connection: Connection, proposal: Proposal) -> bool:
        """Pop the head of the connection's queue, and return True if it is `proposal`.

        On a leader, a mismatch is a bug and raises `InternalError`. On a learner, the order comes from another member,
        so only the affected client is disconnected.
        """
        if connection.waiting.popleft() is proposal:
            return True
        if self._context.role is not LEARNER:
            raise InternalError(f"{connection!r} waits for another write than the one that was committed")
        self._responses.log("answers_out_of_order", host=connection.host, session_id=connection.session_id)
        self._responses.close_now(connection)
        return False

    def _answer_write(self, connection: Connection, proposal: Proposal, result: PartResult | list[PartResult]) -> None:
        zxid = proposal.header.zxid
        opcode = proposal.request_opcode
        if opcode == opcodes.CREATE_SESSION:
            self._session_manager.send_connect_response(connection)
        elif isinstance(result, list):
            self._responses.send(connection, reply(proposal.xid, zxid, _multi_body(result)))
        elif result.type == opcodes.ERROR and result.code == SessionMovedError.code:
            self._responses.close_now(connection)  # the client has moved to another member
        elif result.type == opcodes.ERROR:
            self._responses.send(connection, error_reply(proposal.xid, zxid, result.code))
        elif result.code:
            raise InternalError(f"txn 0x{zxid:x} did not fit the tree: code {result.code} for {result.path}")
        elif opcode == opcodes.RECONFIG:
            text = put_buffer(self._tree.nodes[CONFIG_PATH].data)
            self._responses.send(connection, reply(proposal.xid, zxid, text + result.stat))
        elif opcode == opcodes.CLOSE_SESSION:
            self._responses.close_now(connection, reply(proposal.xid, zxid))
        else:
            self._responses.send(connection, reply(proposal.xid, zxid, _body(result)))

    def _answer_waiting(self, connection: Connection) -> int:
        """Answer the requests queued behind a committed write, up to the next write. Return their number."""
        waiting, out, context = connection.waiting, connection.out, self._context
        append, reads, zxid = out.append, HANDLERS, self._tree.last_zxid
        answered = answered_bytes = 0
        while waiting:
            request = waiting[0]
            kind = type(request)
            if kind is Proposal:
                break
            if answered_bytes > WAITING_REPLIES_BYTES_MAX:
                self._responses.close_oversized(connection)
                break
            waiting.popleft()
            answered += 1
            read = reads.get(kind)
            if read is None:
                self._answer_other(connection, request)
            elif connection.closing:
                waiting.clear()  # the reply to a later write would be out of order without this one
            else:
                if not out:  # check before the read, because setWatches emits events ahead of its reply
                    self._responses.to_send.append(connection)
                try:
                    body = read(context, connection, request)
                except KeeperError as error:
                    append(error_reply(request.xid, zxid, error.code))
                except ReplyTooLargeError:
                    self._responses.close_oversized(connection)
                else:
                    append(pack_reply_head(HEADER_BYTES + len(body), request.xid, zxid, 0))
                    append(body)
                    answered_bytes += len(body)
        return answered

    def _answer_other(self, connection: Connection, waiting: Any) -> None:
        """Handle an entry of `Connection.waiting` that is not a read: an encoded reply, a close or an unknown
        opcode.
        """
        if type(waiting) is bytes:
            self._responses.send(connection, waiting)
        elif connection.closing:
            return
        elif type(waiting) is LastReply:
            self._responses.close_now(connection, waiting.encoded)
        elif type(waiting) is UnknownOperation:
            self.reject_operation(connection, waiting)
        else:
            raise InternalError(f"{connection!r} has {waiting!r} waiting, which cannot be answered")

    def reject_operation(self, connection: Connection, request: UnknownOperation) -> None:
        """Reply to an unknown opcode with an Unimplemented error, and close the connection."""
        self._responses.log("operation_refused", opcode=request.opcode, session_id=connection.session_id)
        self._responses.close_now(connection, error_reply(request.xid, -1, UnimplementedError.code))


def _body(result: PartResult) -> bytes:
    """Encode the body of the reply to a write."""
    if result.type in _REPLY_IS_STAT:
        return result.stat
    if result.type == opcodes.CREATE:
        return put_string(result.path)
    if result.type in _REPLY_IS_PATH_AND_STAT:
        return put_string(result.path) + result.stat
    return b""


def _multi_body(results: list[PartResult]) -> bytes:
    parts: list[bytes] = []
    for result in results:
        if result.type == opcodes.ERROR:
            parts.append(multi_error(result.code))
        elif result.type == opcodes.CHECK:
            parts.append(multi_part(result.type))
        else:
            # ZooKeeper reports every create that returns a Stat as create2 (see OpResult.CreateResult).
            type_ = opcodes.CREATE2 if result.type in _REPLY_IS_PATH_AND_STAT else result.type
            parts.append(multi_part(type_, _body(result)))
    parts.append(MULTI_END)
    return b"".join(parts)
