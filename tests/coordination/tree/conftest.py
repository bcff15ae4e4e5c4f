"""A test driver for `Prep` and the data tree, without clients or a txn log."""

from coordination.processors.context import Context, Settings
from coordination.processors.prep import Prep, WriteRequest
from coordination.tree.txn import CloseSessionTxn, TxnBody, TxnHeader
from coordination.wire import opcodes


class Server:
    """Drives `Prep` and the tree. `decide` proposes a txn, which stays in flight until `apply` commits it."""

    def __init__(self, settings: Settings | None = None) -> None:
        self.context = Context(settings or Settings(), 1000)
        self.tree = self.context.tree
        self.prep = Prep(self.context)
        self.proposals = self.prep.proposals
        self.txns: list[tuple[TxnHeader, TxnBody]] = []

    def decide(self, request: WriteRequest, session_id: int = 11) -> TxnBody:
        body = self.prep.decide(request, session_id, ())
        self.proposals.add(None, session_id, 1, request.opcode, body)
        return body

    def close_session(self, session_id: int) -> CloseSessionTxn:
        body = self.prep.close_session(session_id)
        self.proposals.add(None, session_id, 1, opcodes.CLOSE_SESSION, body)
        return body

    def apply(self, count: int = 1000) -> None:
        """Commit up to `count` of the txns in flight."""
        while self.proposals.outstanding and count:
            count -= 1
            proposal = self.proposals.outstanding.popleft()
            self.txns.append((proposal.header, proposal.body))
            result = self.tree.apply(proposal.header, proposal.body, [])
            for part in result if isinstance(result, list) else [result]:
                assert part.code == 0 or part.type == opcodes.ERROR
            self.proposals.changes.applied(proposal.header.zxid)
            if self.context.digest is not None:
                self.context.digest.applied(proposal.header.zxid)
