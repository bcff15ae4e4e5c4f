"""The base of the simulated clients: connections, request timeouts, routing and retries, as in any Kafka client."""

from collections.abc import Iterable
from typing import Any, NamedTuple

import trio

from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.group_membership import FIND_COORDINATOR, FindCoordinatorRequest
from brokerdemo.kafka.api.metadata import METADATA, MetadataRequest, MetadataRequestTopic
from brokerdemo.kafka.api.produce import ACKS_ALL, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.client_connection import ClientConnection
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from coordination.faults.sockets import TcpStream
from tests.simulation.cluster import Cluster, port_of
from tests.simulation.system.kernel import kernel
from tests.simulation.system.network import network
from tests.simulation.system.seams import UNIX_TIME_S

CLIENT_HOST = "clients"
RETRY_FIRST_S, RETRY_MAX_S = 0.05, 0.8


class Leader(NamedTuple):
    topic: str
    partition: int


class Coordinator(NamedTuple):
    key_type: int
    key: str


ANY_BROKER = None
Route = Leader | Coordinator | None


def error_of(message: Any) -> ErrorCode:
    """Return the first error code at any level of a response."""
    if isinstance(message, list):
        return next(filter(None, map(error_of, message)), ErrorCode.NONE)
    if not hasattr(message, "__fields__"):
        return ErrorCode.NONE
    if code := getattr(message, "error_code", 0) or getattr(message, "partition_error_code", 0):
        return ErrorCode(code)
    return error_of([value for name in message.__fields__ if isinstance(value := getattr(message, name), list)])


def is_retriable(error: ErrorCode) -> bool:
    return error.retriable or error is ErrorCode.OPERATION_NOT_ATTEMPTED


class Client:
    """A client that has one request, or one pipeline of requests, in flight at a time.

    Attributes:
        lost_responses: How many requests got no response. A broker may still execute them at any time.
    """

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.name = name
        self.timeout_s = 2.5 * cluster.parameters.session_s
        self.lost_responses = 0
        self._connections: dict[int, tuple[TcpStream, ClientConnection]] = {}
        self._routes: dict[Route, int] = {}

    async def call(self, route: Route, api: Api, body: Any, *, accept: Iterable[ErrorCode] = ()) -> Any:
        """Send a request until its response has no error or one in `accept`. Raise `KafkaError` for a fatal error."""
        backoff_s = RETRY_FIRST_S
        while True:
            responses = await self.attempt(route, api, body)
            if responses:
                error = error_of(responses[0])
                if error is ErrorCode.NONE or error in accept:
                    return responses[0]
                if not is_retriable(error):
                    raise KafkaError(error, f"{self.name} got {error.name} for {api.name}")
            await trio.sleep(backoff_s)
            backoff_s = min(2 * backoff_s, RETRY_MAX_S)

    async def attempt(self, route: Route, api: Api, *bodies: Any) -> list[Any]:
        """Send requests on one connection, and return the responses that arrive before it fails or times out."""
        broker_id = await self._resolve(route)
        if broker_id not in self.cluster.disks:
            return []
        responses = await self._exchange(broker_id, api, bodies)
        error = error_of(responses) if len(responses) == len(bodies) else ErrorCode.NETWORK_EXCEPTION
        if error is not ErrorCode.NONE:
            kernel.note(self.name, f"{api.name} to broker {broker_id}: {error.name}")
        if error is ErrorCode.NONE or not error.retriable:
            self._routes[route] = broker_id
        return responses

    async def _resolve(self, route: Route) -> int:
        """Return the broker for a route, or -1. The route stays cached only if the request succeeds."""
        if route in self._routes:
            return self._routes.pop(route)
        match route:
            case Leader(topic, number):
                request = MetadataRequest(topics=[MetadataRequestTopic(name=topic)], allow_auto_topic_creation=False)
                for response in await self.attempt(ANY_BROKER, METADATA, request):
                    leaders = {each.partition_index: each.leader_id for each in response.topics[0].partitions}
                    return leaders.get(number, -1)
            case Coordinator(key_type, key):
                request = FindCoordinatorRequest(key_type=key_type, coordinator_keys=[key])
                for response in await self.attempt(ANY_BROKER, FIND_COORDINATOR, request):
                    return response.coordinators[0].node_id
            case _:
                return kernel.random.choice(list(self.cluster.brokers))
        return -1

    async def _exchange(self, broker_id: int, api: Api, bodies: tuple[Any, ...]) -> list[Any]:
        responses: list[Any] = []
        version = 12 if api.name == "Fetch" else None  # the last version that names topics
        with trio.move_on_after(self.timeout_s):
            try:
                if broker_id not in self._connections:
                    stream = TcpStream(await network.connect("127.0.0.1", port_of(broker_id)))
                    self._connections[broker_id] = stream, ClientConnection(self.name)
                stream, connection = self._connections[broker_id]
                await stream.send_all(b"".join(connection.request(api, body, version) for body in bodies))
                while len(responses) < len(bodies) and (data := await stream.receive_some()):
                    responses += connection.receive(data)
            except (OSError, trio.BrokenResourceError):
                pass
        if len(responses) < len(bodies) and broker_id in self._connections:
            self.lost_responses += 1
            await self._connections.pop(broker_id)[0].aclose()
        return responses

    def produce_request(
        self,
        leader: Leader,
        values: list[bytes],
        *,
        acks: int = ACKS_ALL,
        transaction: str | None = None,
        **producer: int,
    ) -> ProduceRequest:
        """Build a request with one batch. `producer` may have the id, the epoch and the sequence number."""
        now_ms = int((UNIX_TIME_S + kernel.now) * 1000)
        records = [record_batch.Record(value, key=value[-1:], timestamp_ms=now_ms) for value in values]
        batch = record_batch.build(records, is_transactional=transaction is not None, **producer)
        partition = PartitionProduceData(index=leader.partition, records=memoryview(batch))
        return ProduceRequest(
            transactional_id=transaction,
            acks=acks,
            timeout_ms=int(self.timeout_s * 500),
            topic_data=[TopicProduceData(name=leader.topic, partition_data=[partition])],
        )

    async def think(self) -> None:
        """Wait for a random time between two pieces of work."""
        await trio.sleep(kernel.random.uniform(0, 0.7) * self.cluster.parameters.session_s)
