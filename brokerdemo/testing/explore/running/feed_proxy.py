"""A Kafka proxy that keeps the requests of `--feed-command` apart from those of the program.

Both may use the same client library with its default client id. The proxy gives each request the client id of our own
producer, which faults and verdicts ignore. In the responses it replaces the addresses of the brokers with its own, so
that the client does not bypass it.
"""

import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial

import trio

from brokerdemo.common.listeners import LOOPBACK
from brokerdemo.kafka.client.connection import Address
from brokerdemo.kafka.errors import ProtocolError
from brokerdemo.kafka.frames import REQUEST_HEADER, SIZE, FrameBuffer
from brokerdemo.testing.judge.records import OWN_CLIENT_ID


def start_feed_proxy(brokers: Iterable[Address], nursery: trio.Nursery) -> str:
    """Listen on one loopback port for each broker until `nursery` is cancelled, and return the bootstrap address."""
    replacements: dict[bytes, bytes] = {}
    addresses = []
    for broker in brokers:
        listening = socket.create_server((LOOPBACK, 0))
        port = listening.getsockname()[1]
        replacements.update(zip(_encodings(*broker), _encodings(LOOPBACK, port), strict=True))
        addresses.append(f"{LOOPBACK}:{port}")
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(listening))
        nursery.start_soon(trio.serve_listeners, partial(_serve, broker, replacements), [listener])
    return ",".join(addresses)


def _encodings(host: str, port: int) -> list[bytes]:
    """Return a host followed by its port, as they appear in the responses of old and of flexible versions.

    Old versions prefix a string with its length as an int16. Flexible versions use a varint of the length plus 1.
    """
    name = host.encode()
    return [length + name + SIZE.pack(port) for length in (len(name).to_bytes(2), (len(name) + 1).to_bytes(1))]


async def _serve(broker: Address, replacements: dict[bytes, bytes], client: trio.SocketStream) -> None:
    """Relay one connection of the feed command to its broker, until either side closes it."""
    try:
        server = await trio.open_tcp_stream(*broker)
    except OSError:  # a fault has killed the broker
        return
    async with server, trio.open_nursery() as nursery:
        nursery.start_soon(_forward, server, client, partial(_with_our_addresses, replacements), nursery.cancel_scope)
        await _forward(client, server, _with_our_client_id, nursery.cancel_scope)


async def _forward(
    source: trio.SocketStream, target: trio.SocketStream, rewrite: Callable[[bytes], bytes], both: trio.CancelScope
) -> None:
    """Pass each frame from `source` through `rewrite` to `target`. At the end, cancel `both` directions."""
    frames = FrameBuffer()
    with suppress(trio.BrokenResourceError, ProtocolError):
        async for data in source:
            for frame in [rewrite(bytes(view)) for view in frames.receive(data)]:
                await target.send_all(SIZE.pack(len(frame)) + frame)
    both.cancel()


def _with_our_client_id(request: bytes) -> bytes:
    """Replace the client id in the header of a request. The length of a null id is -1."""
    if len(request) < REQUEST_HEADER.size:
        return request  # the broker rejects it
    *header, length = REQUEST_HEADER.unpack_from(request)
    body = request[REQUEST_HEADER.size + max(0, length) :]
    return REQUEST_HEADER.pack(*header, len(OWN_CLIENT_ID)) + OWN_CLIENT_ID.encode() + body


def _with_our_addresses(replacements: dict[bytes, bytes], response: bytes) -> bytes:
    """Replace the brokers' addresses wherever they occur in a response, which is not parsed for that."""
    for address, proxy_address in replacements.items():
        response = response.replace(address, proxy_address)
    return response
