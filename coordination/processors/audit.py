"""The audit log: one entry for each write, with the user, the operation and the result.

Entries are log events named AUDIT, with ZooKeeper's fields: session, user, ip, operation, znode, znode_type, acl and
result. Fields without a value are omitted.

* create, delete, setData, setAcl and reconfig are logged, whether they succeed or fail. A successful multi gets one
  entry per operation, and a failed multi gets a single entry. The deletion of a closed session's ephemerals is
  attributed to the server's user.
* No entry contains a password digest.

ZooKeeper counterparts: AuditHelper and AuditEvent.
"""

from collections.abc import Iterator
from typing import Any

from coordination.processors.connection import Connection, Responses
from coordination.processors.proposals import Proposal, Proposals
from coordination.tree.txn import CloseSessionTxn, ErrorTxn, MultiTxn
from coordination.wire import opcodes, requests
from coordination.wire.records import java_hex

AUDIT = "audit"
SUCCESS, FAILURE, INVOKED = "success", "failure", "invoked"
SERVER_START, SERVER_STOP = "serverStart", "serverStop"
EPHEMERAL_DELETED = "ephemeralZNodeDeletionOnSessionCloseOrExpire"

_OPERATIONS = {
    opcodes.CREATE: "create",
    opcodes.CREATE2: "create",
    opcodes.CREATE_CONTAINER: "create",
    opcodes.CREATE_TTL: "create",
    opcodes.DELETE: "delete",
    opcodes.SET_DATA: "setData",
    opcodes.SET_ACL: "setAcl",
    opcodes.RECONFIG: "reconfig",
}
# ZooKeeper's names for the create modes, indexed by the request's flags.
_CREATE_MODES = (
    "persistent",
    "ephemeral",
    "persistent_sequential",
    "ephemeral_sequential",
    "container",
    "persistent_with_ttl",
    "persistent_sequential_with_ttl",
)

type Line = dict[str, Any]


class Audit:
    def __init__(self, proposals: Proposals, responses: Responses, server_user: str) -> None:
        """Create the audit log. `server_user` is the operating system user that runs the server."""
        self._proposals = proposals
        self._responses = responses
        self._server_user = server_user
        self._requests: dict[int, Any] = {}

    def proposed(self, request: Any) -> None:
        """Remember the request behind the latest proposal, so that it can be logged at commit."""
        self._requests[self._proposals.last_zxid] = request

    def log(self, proposals: list[Proposal]) -> None:
        """Write the audit entries for proposals that have been committed."""
        for proposal in proposals:
            for line in lines(proposal, self._requests.pop(proposal.header.zxid, None), self._server_user):
                self._responses.log(AUDIT, **line)


def lines(proposal: Proposal, request: Any, server_user: str) -> Iterator[Line]:
    """Yield the audit entries for a committed proposal. `request` is None if the server initiated the change."""
    body, connection = proposal.body, proposal.connection
    if type(body) is CloseSessionTxn:
        for path in body.paths or ():
            yield _line(EPHEMERAL_DELETED, SUCCESS, session_id=proposal.header.client_id, user=server_user, znode=path)
        return
    if request is None or connection is None:
        return
    client: Line = {"session_id": connection.session_id, "user": user_names(connection), "ip": connection.host}
    if type(request) is requests.Multi:
        parts = body.parts if type(body) is MultiTxn else []
        if not parts or any(type_ == opcodes.ERROR for type_, _ in parts):
            yield _line("multiOperation", FAILURE, **client)
            return
        for operation, (_, part) in zip(request.operations, parts, strict=True):
            if operation.opcode in _OPERATIONS:
                yield _line(_OPERATIONS[operation.opcode], SUCCESS, **client, **_znode(operation, part, in_multi=True))
    elif request.opcode in _OPERATIONS:
        rejected = type(body) is ErrorTxn
        result = FAILURE if rejected else SUCCESS
        yield _line(_OPERATIONS[request.opcode], result, **client, **_znode(request, None if rejected else body))


def user_names(connection: Connection) -> str | None:
    """Return the client's authenticated names, comma-separated. For a digest identity, only the user is included."""
    names = (
        each.id.partition(":")[0] if each.scheme == "digest" else each.id
        for each in connection.identities
        if each.scheme not in ("world", "super")
    )
    return ",".join(names) or None


def _znode(request: Any, body: Any, *, in_multi: bool = False) -> Line:
    """Return the audit fields that describe a request's znode.

    `body` is the txn, which has the final name of a sequential znode, or None if the request was rejected.
    """
    fields: Line = {"znode": getattr(body, "path", None) or getattr(request, "path", None)}
    if isinstance(request, (requests.Create, requests.CreateTtl)) and 0 <= request.flags < len(_CREATE_MODES):
        fields["znode_type"] = _CREATE_MODES[request.flags]
    if isinstance(request, requests.SetAcl) and not in_multi:
        fields["acl"] = "".join(each.masked().text() for each in request.acl or ())
    return fields


def _line(operation: str, result: str, *, session_id: int | None = None, **fields: Any) -> Line:
    line: Line = {} if session_id is None else {"session": java_hex(session_id)}
    first = ("user", "ip")
    line |= {key: fields[key] for key in first if fields.get(key)}
    line["operation"] = operation
    line |= {key: value for key, value in fields.items() if key not in first and value is not None}
    line["result"] = result
    return line
