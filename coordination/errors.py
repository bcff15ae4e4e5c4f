"""The errors of the coordination service and of its client, with one class for each code of ZooKeeper's protocol.

ZooKeeper counterpart: KeeperException. Most names are those of kazoo.

(1) KeeperError is an error reply of the service. RemoteProtocolError: the peer broke the protocol, and the connection
    is closed. LocalProtocolError: the caller asked for something impossible. InternalError is a bug in the server,
    which stops.
(2) After ConnectionLossError and OperationTimeoutError the request may or may not have been executed.
"""

from typing import ClassVar


class CoordinationError(Exception):
    """The base class of all errors of this package."""


class RemoteProtocolError(CoordinationError):
    """The peer sent bytes that are not the protocol. Its connection is closed."""


class LocalProtocolError(CoordinationError):
    """The caller asked for something that the protocol cannot express."""


class InternalError(CoordinationError):
    """An invariant of the server does not hold, which is a bug. The server stops and does not guess."""


class KeeperError(CoordinationError):
    """An error reply of the coordination service. `path` is the znode, or empty."""

    code: ClassVar[int] = 0
    """The error code on the wire."""
    what: ClassVar[str] = "an error of the coordination service"
    """The default message."""

    def __init__(self, path: str = "", message: str = "") -> None:
        self.path = path
        text = message or self.what
        super().__init__(f"{text}: {path}" if path else text)


class SystemZookeeperError(KeeperError):
    code = -1
    what = "the server had a system error"


class RuntimeInconsistencyError(KeeperError):
    code = -2
    what = "not tried, because an operation before it in the same multi failed"


class DataInconsistencyError(KeeperError):
    code = -3
    what = "data inconsistency found by the server"


class ConnectionLossError(KeeperError):
    """The connection was lost before the reply. The operation may have been executed."""

    code = -4
    what = "connection lost before the answer came; the operation may have been executed"


class MarshallingError(KeeperError):
    code = -5
    what = "the request could not be decoded"


class UnimplementedError(KeeperError):
    code = -6
    what = "this server does not do that"


class OperationTimeoutError(KeeperError):
    """There was no reply in time. The operation may have been executed."""

    code = -7
    what = "no answer in time; the operation may have been executed"


class BadArgumentsError(KeeperError):
    code = -8
    what = "arguments rejected (a path that is not valid?)"


class RequestTooLargeError(BadArgumentsError):
    """The server closed the connection on a request above the default `jute.maxbuffer`. Do not repeat the request."""


class UnknownSessionError(KeeperError):
    code = -12
    what = "the server does not know this session"


class NewConfigNoQuorumError(KeeperError):
    code = -13
    what = "no quorum of the new configuration is connected"


class ReconfigInProcessError(KeeperError):
    code = -14
    what = "another reconfiguration is under way"


class APIError(KeeperError):
    code = -100
    what = "API error"


class NoNodeError(KeeperError):
    code = -101
    what = "no such znode"


class NoAuthError(KeeperError):
    code = -102
    what = "not allowed by the znode's ACL"


class BadVersionError(KeeperError):
    code = -103
    what = "the version given is not the znode's version"


class NoChildrenForEphemeralsError(KeeperError):
    code = -108
    what = "ephemeral znodes have no children"


class NodeExistsError(KeeperError):
    code = -110
    what = "the znode exists already"


class NotEmptyError(KeeperError):
    code = -111
    what = "the znode has children"


class SessionExpiredError(KeeperError):
    code = -112
    what = "the session has expired"
    session: object = None
    """The client's session that has ended, so that `new_session` does not end a later one."""


class InvalidCallbackError(KeeperError):
    code = -113
    what = "invalid callback"


class InvalidACLError(KeeperError):
    code = -114
    what = "the ACL is empty or has an unknown scheme or id"


class AuthFailedError(KeeperError):
    code = -115
    what = "authentication failed"


class SessionMovedError(KeeperError):
    code = -118
    what = "the session has moved to another server"


class NotReadOnlyCallError(KeeperError):
    code = -119
    what = "a read-only server does not write"


class EphemeralOnLocalSessionError(KeeperError):
    code = -120
    what = "a local session has no ephemeral znodes"


class NoWatcherError(KeeperError):
    code = -121
    what = "no such watch is set"


class RequestTimeoutError(KeeperError):
    code = -122
    what = "the request timed out"


class ReconfigDisabledError(KeeperError):
    code = -123
    what = "reconfiguration is not enabled"


class SessionClosedRequireSaslAuthError(KeeperError):
    code = -124
    what = "the server requires SASL authentication"


class QuotaExceededError(KeeperError):
    code = -125
    what = "a quota would be exceeded"


class ThrottledOpError(KeeperError):
    code = -127
    what = "the server is too busy; the operation was not executed"


BY_CODE: dict[int, type[KeeperError]] = {error.code: error for error in KeeperError.__subclasses__()}


class UnreadableError(KeeperError, ValueError):
    """A znode holds something else than the recipe that reads it has written."""

    what = "the znode's value cannot be read"


def from_code(code: int, path: str = "") -> KeeperError:
    """Return the error for a code.

    The message for an unknown code contains its number (source: KeeperException.Code).
    """
    known = BY_CODE.get(code)
    return known(path) if known is not None else SystemZookeeperError(path, f"unknown error code {code}")


class NotConnectedError(ConnectionLossError):
    """No server answered within the connect timeout. No request was executed."""

    what = "not connected"


class ConnectionClosedError(SessionExpiredError):
    """This program has closed the client. As after an expired session, the work has to stop."""

    what = "the client is closed"


class MultiError(KeeperError):
    """A multi was rejected, and none of its operations was executed.

    `index` is the first operation that failed, counted from 0, and `error` is its error.
    """

    what = "the multi was rejected"

    def __init__(self, index: int, error: KeeperError) -> None:
        super().__init__(error.path, f"the multi was rejected, nothing of it happened: operation {index}: {error}")
        self.index = index
        self.error = error


def translate(error: BaseException, path: str) -> BaseException:
    """Return the error for one of kazoo's. An exception that is not a ZooKeeper error is returned as it is."""
    if isinstance(error, CoordinationError):
        return error
    code = getattr(error, "code", None)
    return from_code(code, path) if isinstance(code, int) else error
