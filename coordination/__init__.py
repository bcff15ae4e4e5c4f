"""A ZooKeeper-compatible coordination service, and an async client that works with it and with Apache ZooKeeper.

    async with coordination.connect("127.0.0.1:2181") as zk:
        await zk.create("/lock", b"mine", ephemeral=True)

Importing this package imports neither trio nor kazoo. They are loaded on first use of a client name, so that servers
and command-line tools can import the error classes cheaply.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from coordination.client.client import Client, connect
    from coordination.client.close_session import CloseOutcome, close_session
    from coordination.client.connection_state import ConnectionState, StateChanges
    from coordination.client.operations import Check, Create, Delete, Set, Stat
    from coordination.client.watches import WatchStream
    from coordination.errors import (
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
    from coordination.secret import Secret

# Maps each public name to its module; names not listed here are in `errors`. The imports above repeat this for type
# checkers, and a test keeps the two in sync.
_HOME = {
    "CloseOutcome": "client.close_session",
    "close_session": "client.close_session",
    "Client": "client.client",
    "connect": "client.client",
    "ConnectionState": "client.connection_state",
    "StateChanges": "client.connection_state",
    "Check": "client.operations",
    "Create": "client.operations",
    "Delete": "client.operations",
    "Set": "client.operations",
    "Stat": "client.operations",
    "Secret": "secret",
    "WatchStream": "client.watches",
}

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


def __getattr__(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module 'coordination' has no attribute {name!r}")
    value = getattr(import_module(f"coordination.{_HOME.get(name, 'errors')}"), name)
    globals()[name] = value  # cache it, so that __getattr__ runs only once per name
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
