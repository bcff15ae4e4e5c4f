"""Client connections to Kafka brokers, and a pool with one connection per broker."""

import secrets
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, TypeVar

import trio

from brokerdemo.client.security_settings import Login
from brokerdemo.kafka.api import API_VERSIONS, Api, ApiVersionsRequest
from brokerdemo.kafka.api.metadata import METADATA, MetadataRequest, MetadataRequestTopic, MetadataResponse
from brokerdemo.kafka.client_connection import ClientConnection
from brokerdemo.kafka.errors import ErrorCode, ProtocolError
from brokerdemo.kafka.sasl import (
    SASL_AUTHENTICATE,
    SASL_HANDSHAKE,
    AuthenticationError,
    ClientExchange,
    SaslAuthenticateRequest,
    SaslHandshakeRequest,
)
from coordination.faults.sockets import TcpStream, network

PLAIN_PORT = Login()
# Twice the time that a fetch waits when there are no new records.
HANGS_AFTER_S = 1.0

Address = tuple[str, int]
Request = TypeVar("Request")
Response = TypeVar("Response")


class ConnectionEnded(Exception):
    """The broker cannot be reached, or its connection ended before the response arrived."""


@dataclass(slots=True, eq=False)
class _Asked:
    """A request in flight. It stays queued even if the task that sent it is cancelled."""

    api: Api[Any, Any]
    since_s: float = field(default_factory=trio.current_time)
    response: Any = None
    over: trio.Event = field(default_factory=trio.Event)


class Connection:
    """A connection to one broker. Any number of tasks may send requests, and responses arrive in request order."""

    def __init__(self, stream: trio.abc.Stream, client_id: str) -> None:
        self.ended = False
        self.versions: dict[int, int] = {}
        """The newest version that the broker supports, by API key."""
        self._stream = stream
        self._protocol = ClientConnection(client_id)
        self._sending = trio.Lock()
        self._waiting: deque[_Asked] = deque()

    def awaits(self, api: Api[Any, Any]) -> bool:
        """Return True if a request of this API is in flight."""
        return any(asked.api is api for asked in self._waiting)

    @property
    def hangs(self) -> bool:
        """True if the oldest request in flight has waited for more than `HANGS_AFTER_S`."""
        return bool(self._waiting) and trio.current_time() > self._waiting[0].since_s + HANGS_AFTER_S

    async def request(self, api: Api[Request, Response], body: Request, newest: int | None = None) -> Response:
        """Send a request and return its response. Raise `ConnectionEnded` if the connection is lost first.

        The request uses the newest version that both sides support, up to `newest` or else `api.sent_version`.
        """
        asked = _Asked(api)
        await self._send(api, body, newest, asked)
        await asked.over.wait()
        if asked.response is None:
            raise ConnectionEnded
        response: Response = asked.response
        return response

    async def send(self, api: Api[Request, Any], body: Request) -> None:
        """Send a request that gets no response: Produce with acks=0. Raise `ConnectionEnded` as `request` does."""
        await self._send(api, body, None, None)

    async def _send(self, api: Api[Request, Any], body: Request, newest: int | None, asked: _Asked | None) -> None:
        version = min(api.sent_version if newest is None else newest, self.versions.get(api.key, api.last_version))
        async with self._sending:
            if self.ended:
                raise ConnectionEnded
            if asked is not None:
                self._waiting.append(asked)
            try:
                await self._stream.send_all(self._protocol.request(api, body, version, answered=asked is not None))
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                raise ConnectionEnded from None
            except trio.Cancelled:
                # The request may be half sent, so the connection cannot be used again.
                await self.close()
                raise

    async def close(self) -> None:
        """Close the connection at once, even in a cancelled scope."""
        self.ended = True
        await trio.aclose_forcefully(self._stream)

    async def receive(self) -> None:
        """Read responses and pass them to the waiting tasks, until the connection ends."""
        try:
            while data := await self._stream.receive_some():
                for response in self._protocol.receive(data):
                    asked = self._waiting.popleft()
                    asked.response = response
                    asked.over.set()
        except (trio.BrokenResourceError, trio.ClosedResourceError, ProtocolError):
            pass
        finally:
            self.ended = True
            for asked in self._waiting:
                asked.over.set()
            self._waiting.clear()
            await trio.aclose_forcefully(self._stream)


class Connections:
    """A pool of broker connections, opened on demand. Their receiving tasks run in `nursery`."""

    def __init__(
        self, bootstrap: Iterable[Address], client_id: str, nursery: trio.Nursery, login: Login = PLAIN_PORT
    ) -> None:
        self._addresses = list(bootstrap)
        self._by_broker: dict[int, Address] = {}
        self._client_id = client_id
        self._nursery = nursery
        self._login = login
        self._versions: dict[Address, dict[int, int]] = {}
        self._open: dict[Address, Connection] = {}
        self._opening: dict[Address, trio.Lock] = {}

    def another(self, nursery: trio.Nursery) -> "Connections":
        """Return a new pool for the same brokers that shares no connections with this one."""
        another = Connections(self._addresses, self._client_id, nursery, self._login)
        another._by_broker = dict(self._by_broker)
        another._versions = self._versions
        return another

    def learn(self, metadata: MetadataResponse) -> None:
        """Update the broker addresses from a Metadata response. Brokers that it omits keep their addresses."""
        for broker in metadata.brokers:
            self.learn_address(broker.node_id, (broker.host, broker.port))

    def learn_address(self, broker_id: int, address: Address) -> None:
        self._by_broker[broker_id] = address
        if address not in self._addresses:
            self._addresses.append(address)

    async def to_broker(self, broker_id: int) -> Connection:
        """Return the connection to a broker. Raise `ConnectionEnded` if it is unknown or unreachable."""
        address = self._by_broker.get(broker_id)
        if address is None:
            raise ConnectionEnded
        return await self._connect(address)

    async def to_any(self) -> Connection:
        """Return a connection with no Metadata request in flight, preferring one that is open and responsive.

        A broker that hangs, or that holds its response until an election, therefore delays no other request. Raise
        `ConnectionEnded` if no connection is usable and the next broker in turn is unreachable.
        """
        known = [self._open.get(address) for address in self._addresses]
        usable = [one for one in known if one is not None and not one.ended and not one.awaits(METADATA)]
        for connection in usable:
            if not connection.hangs:
                return connection
        for address, opened in zip(list(self._addresses), known, strict=True):
            if opened is None or opened.ended:
                # Rotate the addresses, so that the next attempt tries a different broker.
                self._addresses.remove(address)
                self._addresses.append(address)
                try:
                    return await self._connect(address)
                except ConnectionEnded:
                    if not usable:
                        raise
                    break
        if not usable:
            raise ConnectionEnded
        return usable[0]

    async def metadata(self, topic: str | None, *, create: bool = False) -> MetadataResponse:
        """Fetch the metadata of one topic, or of all (None), from any broker, and update the broker addresses.

        `create` allows the broker to auto-create the topic.
        """
        connection = await self.to_any()
        topics = None if topic is None else [MetadataRequestTopic(name=topic)]
        request = MetadataRequest(topics=topics, allow_auto_topic_creation=create)
        response = await connection.request(METADATA, request)
        self.learn(response)
        return response

    async def _connect(self, address: Address) -> Connection:
        async with self._opening.setdefault(address, trio.Lock()):
            connection = self._open.get(address)
            if connection is None or connection.ended:
                connection = Connection(await _open(address, self._login), self._client_id)
                self._nursery.start_soon(connection.receive)
                if address not in self._versions:
                    # Use version 0, which every broker supports.
                    spoken = await connection.request(API_VERSIONS, ApiVersionsRequest(), 0)
                    self._versions[address] = {api.api_key: api.max_version for api in spoken.api_keys}
                connection.versions = self._versions[address]
                if self._login.mechanism:
                    await _authenticate(connection, self._login)
                self._open[address] = connection
        return connection


async def _open(address: Address, login: Login) -> trio.abc.Stream:
    """Open a TCP or TLS stream to a broker. Raise `ConnectionEnded` with the reason if that fails."""
    try:
        stream = TcpStream(await network.connect(*address))
        if login.tls is None:
            return stream
        secured = trio.SSLStream(stream, login.tls, server_hostname=address[0], https_compatible=True)
        await secured.do_handshake()
    except OSError as error:
        raise ConnectionEnded(str(error)) from None
    except trio.BrokenResourceError as error:
        raise ConnectionEnded(f"no TLS handshake: {error.__cause__ or error}") from None
    return secured


async def _authenticate(connection: Connection, login: Login) -> None:
    """Authenticate with SASL. Raise `ConnectionEnded` with the reason if that fails."""
    agreed = await connection.request(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism=login.mechanism))
    if agreed.error_code == ErrorCode.ILLEGAL_SASL_STATE:
        raise ConnectionEnded("the broker does not use SASL on this port")
    if agreed.error_code:
        raise ConnectionEnded(f"the broker offers {', '.join(agreed.mechanisms)}, not {login.mechanism}")
    tokens = ClientExchange(login.mechanism, login.user, login.password, secrets.token_urlsafe(24)).tokens()
    token = next(tokens)
    try:
        while True:
            answer = await connection.request(SASL_AUTHENTICATE, SaslAuthenticateRequest(auth_bytes=token))
            if answer.error_code:
                raise ConnectionEnded(answer.error_message or "the broker rejects the client")
            token = tokens.send(answer.auth_bytes)
    except StopIteration:
        return
    except AuthenticationError as error:
        raise ConnectionEnded(str(error)) from None
