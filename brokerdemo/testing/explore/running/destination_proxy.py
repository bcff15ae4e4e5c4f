"""The TCP proxy between a program and its destination. It carries out the faults that `destination.py` decides on."""

import socket
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import cache

import trio

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.listeners import LOOPBACK
from brokerdemo.kafka.client.connection import Address
from brokerdemo.testing.explore.planning.destination import DestinationObservations, Request
from brokerdemo.testing.harness.control.fresh_cluster import ip_addresses_of
from brokerdemo.testing.harness.programs.run_variables import free_port
from coordination.connect_string import host_and_port

CONNECT_WITHIN_S = 10
"""A reachable server accepts a connection within three retransmissions of its first packet, which take 7 s."""
IPV6_LOOPBACK = "::1"
_LOOPBACK_OF = {"localhost": LOOPBACK, "0.0.0.0": LOOPBACK, "::": IPV6_LOOPBACK}
_CLOSED = (trio.BrokenResourceError, trio.ClosedResourceError)
_resolve = cache(ip_addresses_of)
"""The addresses are cached because a lookup blocks all runs."""


@dataclass(slots=True, eq=False)
class _Connection:
    client: trio.SocketStream
    server: trio.SocketStream
    scope: trio.CancelScope
    request: Request | None = None
    """The request that awaits its reply."""


class DestinationProxy:
    """A proxy that listens on `host` until `nursery` is cancelled. The program connects to it at `address`.

    `advertised` is the host name at which the program reaches `host`, so `address` normally has that
    name. But if the destination's own name, such as `localhost`, resolves to the same IP address,
    `address` keeps the destination's name, so that its TLS certificate still matches.

    If the destination cannot be reached, a task in `nursery` raises ClusterError, because the run would prove nothing.
    """

    def __init__(
        self,
        destination: Address,
        observations: DestinationObservations,
        nursery: trio.Nursery,
        clock: Callable[[], int] = time.monotonic_ns,
        *,
        host: str = LOOPBACK,
        advertised: str = LOOPBACK,
    ) -> None:
        self._destination = destination
        self._observations = observations
        self._nursery = nursery
        self._clock = clock
        self._host = host
        self._port = free_port(host)
        # `advertised` is compared with IP addresses, and a wildcard such as 0.0.0.0 is no address to connect to.
        advertised = _LOOPBACK_OF.get(advertised, advertised)
        addresses = _resolve(destination[0])
        self.address = host_and_port(destination[0] if advertised in addresses else advertised, self._port)
        # A name such as localhost also stands for ::1, and some clients try only the first address of a name.
        self._is_also_on_ipv6 = advertised == LOOPBACK and {LOOPBACK, IPV6_LOOPBACK} <= addresses
        self._connections: set[_Connection] = set()
        self._held: set[_Connection] = set()
        self._listeners: list[trio.SocketListener] = []
        self._listen()

    def end_fault(self) -> None:
        """Close the connections whose data is held, without delivering it, and accept new connections again."""
        self._observations.ended(self._clock())
        for connection in self._held:
            connection.scope.cancel()
        if not self._listeners:
            self._listen()

    def _listen(self) -> None:
        """Begin to accept connections, at the start or after a fault that has refused them."""
        self._listen_on(self._host)
        if self._is_also_on_ipv6:
            with suppress(OSError):  # IPv6 is disabled
                self._listen_on(IPV6_LOOPBACK)

    def _listen_on(self, host: str) -> None:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        listening = socket.create_server((host, self._port), family=family, backlog=socket.SOMAXCONN)
        self._listeners.append(trio.SocketListener(trio.socket.from_stdlib_socket(listening)))
        self._nursery.start_soon(self._accept, self._listeners[-1])

    async def _accept(self, listener: trio.SocketListener) -> None:
        """Serve each connection to a listener, until `_refuse` closes the listener."""
        with listener.socket, suppress(trio.ClosedResourceError):
            while True:
                self._nursery.start_soon(self._serve, await listener.accept())

    def _refuse(self) -> None:
        """Stop listening and close all connections, as a server that is down does."""
        while self._listeners:
            self._listeners.pop().socket.close()
        for connection in self._connections:
            connection.scope.cancel()

    async def _serve(self, client: trio.SocketStream) -> None:
        """Relay one connection of the program, until the destination closes it or the fault does."""
        async with client, await self._connect() as server, trio.open_nursery() as nursery:
            connection = _Connection(client, server, nursery.cancel_scope)
            self._connections.add(connection)
            try:
                nursery.start_soon(self._forward_requests, connection)
                await self._forward_replies(connection)
            finally:
                self._connections.remove(connection)
                nursery.cancel_scope.cancel()

    async def _connect(self) -> trio.SocketStream:
        """Connect to the destination. Raises ClusterError (environment) if that fails."""
        host, port = self._destination
        why = f"it did not accept a connection in {CONNECT_WITHIN_S} s"
        try:
            with trio.move_on_after(CONNECT_WITHIN_S):
                return await trio.open_tcp_stream(host, port)
        except (OSError, UnicodeError) as error:
            why = str(error)
        do = "start the server, or correct --destination"
        raise ClusterError(Code.ENVIRONMENT, f"the destination {host}:{port} cannot be reached", why, do)

    async def _forward_requests(self, connection: _Connection) -> None:
        """Relay the program's data to the destination, and record where each request begins."""
        try:
            async for data in connection.client:
                # A request ends with its reply or, if the server never replies, with the next batch of input.
                if connection.request is None or connection.request.batch_start != self._observations.batch_start:
                    connection.request = self._observations.requested(self._clock())
                # The fault affects every connection, not only the one whose request has triggered it.
                if self._observations.is_injecting:
                    await self._withhold(connection)
                await connection.server.send_all(data)
            await connection.server.send_eof()
        except _CLOSED:
            connection.scope.cancel()

    async def _withhold(self, connection: _Connection) -> None:
        """Keep the data of a connection from the destination until the connection is closed."""
        assert self._observations.point is not None
        if self._observations.point.error:  # CONNECTION_REFUSED; otherwise the data is held for a kill
            self._refuse()
        self._held.add(connection)
        await trio.sleep_forever()

    async def _forward_replies(self, connection: _Connection) -> None:
        """Relay the destination's data to the program. Return early if the fault drops a reply."""
        with suppress(*_CLOSED):
            async for data in connection.server:
                request, connection.request = connection.request, None
                # No request is waiting if this is a further part of a reply, or the server's greeting.
                if request and not self._observations.replied(request, self._clock()):
                    return
                await connection.client.send_all(data)
