"""The base of the simulated clients: connections, request timeouts, routing and retries, as in any Kafka client."""

from collections.abc import Iterable
from typing import Any, NamedTuple

import trio

from brokerdemo.broker.timers import wall_ms
from brokerdemo.common.listeners import PLAINTEXT
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.group_membership import FIND_COORDINATOR, FindCoordinatorRequest
from brokerdemo.kafka.api.metadata import METADATA, MetadataRequest, MetadataRequestTopic
from brokerdemo.kafka.api.produce import ACKS_ALL, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.client_connection import ClientConnection
from brokerdemo.kafka.compression import Compression
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from coordination.faults.sockets import TcpStream
from tests.simulation.checks.committed_log import NAME
from tests.simulation.cluster import OUTSIDE, Cluster
from tests.simulation.parameters import REPLICA_SELECTOR
from tests.simulation.system.kernel import kernel
from tests.simulation.system.network import network

CLIENT_HOST = "clients"
RETRY_FIRST_S, RETRY_MAX_S = 0.05, 0.8


class Leader(NamedTuple):
    topic: str
    partition: int


class Coordinator(NamedTuple):
    key_type: int
    key: str


class ReadReplica(NamedTuple):
    """The follower that a leader has named, and the time at which the client asks the leader again."""

    broker_id: int
    expires_s: float


ANY_BROKER = None
Route = Leader | Coordinator | ReadReplica | None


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
        versions: The request version of each API, by name, for which it is not `Api.sent_version`.
        rack: The client's `client.rack`, which it has only if the brokers have a replica selector.
        read_replicas: The follower from which the client reads each partition, unless it reads from the leader.
    """

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.name = name
        self.timeout_s = 2.5 * cluster.parameters.session_s
        self.lost_responses = 0
        self.versions = {"Fetch": 12}  # the last version that names topics
        self._listener = kernel.random.choice((PLAINTEXT, OUTSIDE))
        has_selector = REPLICA_SELECTOR in cluster.parameters.settings
        self.rack = kernel.random.choice(("rack-0", "rack-0", "rack-1", "rack-1", "")) if has_selector else ""
        self.read_replicas: dict[Leader, ReadReplica] = {}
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
        if (error is ErrorCode.NONE or not error.retriable) and not isinstance(route, ReadReplica):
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
                    ports_of = self.cluster.ports_of
                    if any(each.port not in ports_of(each.node_id, self._listener) for each in response.brokers):
                        kernel.fail(f"{self.name} uses the listener {self._listener}, but got {response.brokers}")
                    leaders = {each.partition_index: each.leader_id for each in response.topics[0].partitions}
                    return leaders.get(number, -1)
            case Coordinator(key_type, key):
                request = FindCoordinatorRequest(key_type=key_type, coordinator_keys=[key])
                for response in await self.attempt(ANY_BROKER, FIND_COORDINATOR, request):
                    return response.coordinators[0].node_id
            case ReadReplica(broker_id):
                return broker_id
            case _:
                return kernel.random.choice(list(self.cluster.brokers))
        return -1

    async def _exchange(self, broker_id: int, api: Api, bodies: tuple[Any, ...]) -> list[Any]:
        responses: list[Any] = []
        version = self.versions.get(api.name)
        with trio.move_on_after(self.timeout_s):
            try:
                if broker_id not in self._connections:
                    port = self.cluster.ports_of(broker_id, self._listener)[-1]
                    stream = TcpStream(await network.connect("127.0.0.1", port))
                    self._connections[broker_id] = stream, ClientConnection(self.name)
                stream, connection = self._connections[broker_id]
                await stream.send_all(b"".join(connection.request(api, body, version) for body in bodies))
                while len(responses) < len(bodies) and (data := await stream.receive_some()):
                    responses += connection.receive(data)
            except OSError, trio.BrokenResourceError:
                pass
        if len(responses) < len(bodies) and broker_id in self._connections:
            self.lost_responses += 1
            await self._connections.pop(broker_id)[0].aclose()
        return responses

    def batch(self, names: list[bytes], **producer: int) -> bytes:
        """Build a batch with a record for each name. `producer` may have the other arguments of `record_batch.build`.

        Most records share a few keys, some are tombstones, and some batches are compressed or, like those of
        older versions of sarama, have no maximum timestamp.
        """
        rng = kernel.random
        records = [
            record_batch.Record(
                value=None if rng.random() < 0.15 else b"-" * rng.choice((1, 1, 40)),
                key=b"%d" % rng.randrange(rng.choice((3, 3, 12))),
                timestamp_ms=wall_ms(),
                headers=((NAME, name),),
            )
            for name in names
        ]
        batch = record_batch.build(records, **producer)
        header, draw = record_batch.read_header(batch), rng.random()
        if draw > 0.9:
            return record_batch._sealed(header._replace(max_timestamp_ms=-1), batch[record_batch.HEADER_BYTES :])
        if draw < 0.2:
            body = record_batch.body_of(header, batch)
            kept = list(record_batch.keyed_records(header, body))
            codec = rng.choice((Compression.LZ4, Compression.SNAPPY, Compression.ZSTD))
            return record_batch.with_records(header._replace(attributes=header.attributes | codec), body, kept)
        return batch

    def produce_request(
        self, batches: dict[Leader, bytes], *, acks: int = ACKS_ALL, transactional_id: str | None = None
    ) -> ProduceRequest:
        topics = [
            TopicProduceData(
                name=where.topic,
                partition_data=[PartitionProduceData(index=where.partition, records=memoryview(batch))],
            )
            for where, batch in batches.items()
        ]
        timeout_ms = int(self.timeout_s * 500)
        return ProduceRequest(transactional_id=transactional_id, acks=acks, timeout_ms=timeout_ms, topic_data=topics)

    async def think(self) -> None:
        """Wait for a random time between two pieces of work."""
        await trio.sleep(kernel.random.uniform(0, 0.7) * self.cluster.parameters.session_s)
