"""A ZooKeeper-compatible coordination service, and an async client that works with it and with Apache ZooKeeper.

    async with coordination.connect("127.0.0.1:2181") as zk:
        await zk.create("/lock", b"mine", ephemeral=True)

Importing this package imports neither trio nor kazoo. They are loaded on first use of a client name, so that servers
and command-line tools can import the error classes cheaply.
"""

lazy from coordination.client.client import Client, connect
lazy from coordination.client.close_session import CloseOutcome, close_session
lazy from coordination.client.connection_state import ConnectionState, StateChanges
lazy from coordination.client.operations import Check, Create, Delete, Set
lazy from coordination.client.watches import WatchStream
lazy from coordination.errors import (
    AuthFailedError,
    BadArgumentsError,
    BadVersionError,
    ConnectionClosedError,
    ConnectionLossError,
    CoordinationError,
    InvalidACLError,
    KeeperError,
    LocalProtocolError,
    MultiError,
    NoAuthError,
    NoChildrenForEphemeralsError,
    NodeExistsError,
    NoNodeError,
    NotConnectedError,
    NotEmptyError,
    OperationTimeoutError,
    RemoteProtocolError,
    SessionExpiredError,
    ThrottledOpError,
    UnimplementedError,
)
lazy from coordination.secret import Secret
lazy from coordination.wire.records import Stat

__all__ = [
    "AuthFailedError",
    "BadArgumentsError",
    "BadVersionError",
    "Check",
    "Client",
    "CloseOutcome",
    "ConnectionClosedError",
    "ConnectionLossError",
    "ConnectionState",
    "CoordinationError",
    "Create",
    "Delete",
    "InvalidACLError",
    "KeeperError",
    "LocalProtocolError",
    "MultiError",
    "NoAuthError",
    "NoChildrenForEphemeralsError",
    "NoNodeError",
    "NodeExistsError",
    "NotConnectedError",
    "NotEmptyError",
    "OperationTimeoutError",
    "RemoteProtocolError",
    "Secret",
    "SessionExpiredError",
    "Set",
    "Stat",
    "StateChanges",
    "ThrottledOpError",
    "UnimplementedError",
    "WatchStream",
    "close_session",
    "connect",
]
