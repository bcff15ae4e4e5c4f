"""The broker's listening sockets. They are bound before it registers, so no client is sent to a closed port.

Kafka counterpart: SocketServer.
"""

import errno
import socket

import trio

from brokerdemo.broker.serving.connection import HANDLERS, Connection
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.broker.serving.request_handlers import (  # noqa: F401 - each module adds its functions to HANDLERS
    configs,
    fetch,
    group_membership,
    group_offsets,
    groups,
    list_offsets,
    metadata,
    produce,
    reassignments,
    sasl,
    topics,
    transactions,
    unsupported,
)
from brokerdemo.broker.serving.sasl_tls_connection import SecureConnection, Security
from brokerdemo.kafka.server_connection import ServedApis, ServerConnection
from coordination.connect_string import host_and_port
from coordination.faults.sockets import accept, network
from coordination.ports import check_free

BACKLOG = 1024
# Errors of accept(): the client has already disconnected (GONE), or descriptors or memory have run out (FULL).
GONE = (errno.ECONNABORTED, errno.EPROTO)
FULL = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)
FULL_PAUSE_S = 0.1

SERVED = ServedApis(HANDLERS)


async def bind(host: str, port: int) -> list[socket.socket]:
    """Return the listening sockets. Raise OSError, with the address as its `filename`, if it cannot be bound."""
    try:
        check_free(host, port)
        listeners = await trio.open_tcp_listeners(port, host=host, backlog=BACKLOG)
    except OSError as error:
        raise OSError(error.errno, error.strerror, host_and_port(host, port)) from error
    bound = [socket.socket(fileno=listener.socket.detach()) for listener in listeners]
    for listener in bound:
        listener.setblocking(False)
    return bound


def port_of(listeners: list[socket.socket]) -> int:
    return int(listeners[0].getsockname()[1])


async def serve(name: str, sockets: list[socket.socket], apis: KafkaApis, security: Security | None = None) -> None:
    """Accept the connections of one listener until cancelled, then close them. Pass `security` for the secure port."""
    async with trio.open_nursery() as nursery:
        for listener in sockets:
            nursery.start_soon(_accept, name, listener, apis, security, nursery)


async def _accept(
    name: str, listener: socket.socket, apis: KafkaApis, security: Security | None, nursery: trio.Nursery
) -> None:
    with listener:
        while True:
            await trio.lowlevel.wait_readable(listener)
            try:
                client, address = accept(listener)
            except BlockingIOError:
                continue
            except OSError as error:
                if error.errno in FULL:
                    apis.channel.log("error", "connection_refused", reason=str(error))
                    await trio.sleep(FULL_PAUSE_S)
                elif error.errno not in GONE:
                    raise
                continue
            connection = network.accepted(client, *address[:2])
            who = f"{address[0]}:{address[1]}"
            if security is None:
                protocol = ServerConnection(SERVED, features=apis.features)
                nursery.start_soon(Connection(connection, who, apis, protocol, nursery, name).run)
            else:
                nursery.start_soon(SecureConnection(connection, who, security, nursery, name).run)
