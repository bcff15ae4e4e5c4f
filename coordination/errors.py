"""The exceptions of the coordination service and its client, with one class per ZooKeeper error code.

ZooKeeper counterpart: KeeperException. Most class names follow kazoo.

After ConnectionLossError or OperationTimeoutError, the request may or may not have been executed.
"""

from typing import ClassVar


class CoordinationError(Exception):
    """The base class of all exceptions raised by this package."""


class RemoteProtocolError(CoordinationError):
    """The peer sent bytes that violate the protocol."""


class LocalProtocolError(CoordinationError):
    """The caller passed something that the protocol cannot express, such as a malformed connect string."""


class InternalError(CoordinationError):
    """A server invariant was violated. This is a bug, and the server stops rather than continue with bad state."""


class KeeperError(CoordinationError):
    """The base class of errors that have a ZooKeeper error code.

    Args:
        path: The znode that the error concerns, or an empty string.
        message: Replaces the class's default message.

    Attributes:
        path: The znode that the error concerns, or an empty string.
    """

    code: ClassVar[int] = 0
    """ZooKeeper's numeric code for this error."""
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
    """The connection was lost before the reply arrived. The operation may or may not have been executed."""

    code = -4
    what = "connection lost before the answer came; the operation may have been executed"


class MarshallingError(KeeperError):
    code = -5
    what = "the request could not be decoded"


class UnimplementedError(KeeperError):
    """The server does not support the operation."""

    code = -6
    what = "this server does not do that"


class OperationTimeoutError(KeeperError):
    """No reply arrived in time. The operation may or may not have been executed."""

    code = -7
    what = "no answer in time; the operation may have been executed"


class BadArgumentsError(KeeperError):
    """An argument is invalid, such as a malformed path or a request that is too large."""

    code = -8
    what = "arguments rejected (a path that is not valid?)"


class RequestTooLargeError(BadArgumentsError):
    """The server closed the connection after a request larger than the default `jute.maxbuffer`. Do not retry it."""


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
    """The znode does not exist. When a create raises this, the parent does not exist."""

    code = -101
    what = "no such znode"


class NoAuthError(KeeperError):
    """The znode's ACL does not permit the operation."""

    code = -102
    what = "not allowed by the znode's ACL"


class BadVersionError(KeeperError):
    """The znode's version differs from the expected version."""

    code = -103
    what = "the version given is not the znode's version"


class NoChildrenForEphemeralsError(KeeperError):
    """The parent of the znode to create is ephemeral, and ephemeral znodes cannot have children."""

    code = -108
    what = "ephemeral znodes have no children"


class NodeExistsError(KeeperError):
    """The znode already exists."""

    code = -110
    what = "the znode exists already"


class NotEmptyError(KeeperError):
    """The znode cannot be deleted because it has children."""

    code = -111
    what = "the znode has children"


class SessionExpiredError(KeeperError):
    """The session has ended, and its ephemeral znodes and watches are gone.

    Call `Client.new_session` to continue with a new session.
    """

    code = -112
    what = "the session has expired"
    session: object = None
    """The session that ended. `Client.new_session` uses it to avoid closing a newer session."""


class InvalidCallbackError(KeeperError):
    code = -113
    what = "invalid callback"


class InvalidACLError(KeeperError):
    """The ACL is empty, or has an unknown scheme or a malformed id."""

    code = -114
    what = "the ACL is empty or has an unknown scheme or id"


class AuthFailedError(KeeperError):
    """The server rejected the client's credentials."""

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
    """The server is overloaded and did not execute the operation. It is safe to retry."""

    code = -127
    what = "the server is too busy; the operation was not executed"


BY_CODE: dict[int, type[KeeperError]] = {error.code: error for error in KeeperError.__subclasses__()}


class UnreadableError(KeeperError, ValueError):
    """A znode's value is not in the format that the recipe expects."""

    what = "the znode's value cannot be read"


def from_code(code: int, path: str = "") -> KeeperError:
    """Return the exception for a ZooKeeper error code, or a SystemZookeeperError if the code is unknown.

    The codes are those of KeeperException.Code.
    """
    known = BY_CODE.get(code)
    return known(path) if known is not None else SystemZookeeperError(path, f"unknown error code {code}")


class NotConnectedError(ConnectionLossError):
    """No server could be reached within the connect timeout. No request was executed."""

    what = "not connected"


class ConnectionClosedError(SessionExpiredError):
    """The client has been closed. Treat this like an expired session: stop the work that depends on it."""

    what = "the client is closed"


class MultiError(KeeperError):
    """A multi was rejected, and none of its operations was applied.

    Attributes:
        index: The zero-based position of the first operation that failed.
        error: The error of that operation.
    """

    what = "the multi was rejected"

    def __init__(self, index: int, error: KeeperError) -> None:
        super().__init__(error.path, f"the multi was rejected, nothing of it happened: operation {index}: {error}")
        self.index = index
        self.error = error


def translate(error: BaseException, path: str) -> CoordinationError:
    """Convert kazoo's exception for a failed request to a KeeperError, or to RemoteProtocolError if it has no code."""
    if isinstance(error, CoordinationError):
        return error
    if isinstance(code := getattr(error, "code", None), int):
        return from_code(code, path)
    # kazoo passes on other exceptions only if a reply has the wrong xid, or cannot be parsed.
    return RemoteProtocolError(f"the reply for {path} cannot be understood: {error!r}")
