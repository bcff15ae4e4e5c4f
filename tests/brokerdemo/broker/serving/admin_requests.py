"""A client and requests for the tests of the admin APIs."""

from collections.abc import Callable
from typing import Any

import pytest
import trio

from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.configs import (
    ALTER_CONFIGS,
    AlterableConfig,
    AlterConfigsRequest,
    AlterConfigsResource,
)
from brokerdemo.kafka.api.topics import (
    CREATE_TOPICS,
    CreatableReplicaAssignment,
    CreatableTopic,
    CreateTopicsRequest,
)
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.client.connection import Connections
from brokerdemo.kafka.errors import ErrorCode
from tests.brokerdemo.broker.conftest import PATIENCE_S, Cluster


class Client:
    """A Kafka client connected to broker 1."""

    def __init__(self, cluster: Cluster, nursery: trio.Nursery) -> None:
        self.broker = cluster.brokers[1].broker
        (registered,) = cluster.events.all(event="broker_registered", broker=1)
        self.connections = Connections([("127.0.0.1", registered["port"])], "test", nursery)
        self.admin = AdminClient(self.connections)

    async def ask(self, api: Any, request: Any) -> Any:
        return await (await self.connections.to_broker(1)).request(api, request)

    async def create(self, *topics: tuple[str, int, int] | tuple[str, list[int]]) -> list[ErrorCode]:
        asked = [
            CreatableTopic(name=name, num_partitions=size[0], replication_factor=size[1], assignments=[], configs=[])
            if len(size) == 2
            else CreatableTopic(
                name=name,
                num_partitions=-1,
                replication_factor=-1,
                assignments=[CreatableReplicaAssignment(partition_index=0, broker_ids=size[0])],
                configs=[],
            )
            for name, *size in topics
        ]
        response = await self.ask(CREATE_TOPICS, CreateTopicsRequest(topics=asked, timeout_ms=30_000))
        return [ErrorCode(topic.error_code) for topic in response.topics]

    async def knows(self, condition: Any) -> None:
        assert await self.broker.metadata.until(lambda: condition(self.broker.metadata), PATIENCE_S)


@pytest.fixture
async def client(cluster: Cluster, nursery: trio.Nursery) -> Client:
    for broker in (1, 2, 3):
        cluster.start(broker, session_timeout_ms=10_000)
    for broker in (1, 2, 3):
        await cluster.events.first(event="broker_registered", broker=broker)
    client = Client(cluster, nursery)
    await client.knows(lambda cache: len(cache.brokers) == len(cache.joined) == 3)
    await client.connections.metadata(None)
    return client


Ask = tuple[Api[Any, Any], int, Any, Callable[[Any], object]]


def alter(kind: int, name: str, **settings: str | None) -> Ask:
    """Build a check that alters settings. Underscores in their names stand for dots."""
    configs = [AlterableConfig(name=key.replace("_", "."), value=value) for key, value in settings.items()]
    resource = AlterConfigsResource(resource_type=kind, resource_name=name, configs=configs)
    request = AlterConfigsRequest(resources=[resource], validate_only=False)
    return ALTER_CONFIGS, 2, request, lambda response: response.responses[0].error_code
