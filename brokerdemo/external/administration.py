"""Manages the topics and settings of any Kafka cluster over Kafka's protocol."""

from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import trio

from brokerdemo.client.admin import CHANGED_TIMEOUT_MS, CHANGED_WITHIN_S, AdminClient
from brokerdemo.client.connection import Address, Connection, Connections
from brokerdemo.client.security_settings import Login
from brokerdemo.errors import ClusterError, Code
from brokerdemo.kafka.api.configs import (
    DESCRIBE_CONFIGS,
    INCREMENTAL_ALTER_CONFIGS,
    ConfigChange,
    ConfigChanges,
    ConfigOperation,
    ConfigResource,
    ConfigSource,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    IncrementalAlterConfigsRequest,
)
from brokerdemo.kafka.api.metadata import (
    DESCRIBE_QUORUM,
    METADATA,
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)
from brokerdemo.kafka.api.topics import (
    CREATE_TOPICS,
    DELETE_TOPICS,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    DeleteTopicsRequest,
    DeleteTopicState,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError

POLL_S = 0.05
_SOURCES = {"topic": ConfigSource.TOPIC, "broker": ConfigSource.BROKER, "group": ConfigSource.GROUP}


def create_topic_request(name: str, partitions: int, rf: int, config: Mapping[str, str]) -> CreateTopicsRequest:
    """Build the CreateTopics request for one topic."""
    configs = [CreatableTopicConfig(name=key, value=value) for key, value in config.items()]
    topic = CreatableTopic(name=name, num_partitions=partitions, replication_factor=rf, assignments=[], configs=configs)
    return CreateTopicsRequest(topics=[topic], timeout_ms=CHANGED_TIMEOUT_MS)


def delete_topics_request(names: Collection[str]) -> DeleteTopicsRequest:
    """Build the DeleteTopics request for these topics."""
    states = [DeleteTopicState(name=name) for name in names]
    return DeleteTopicsRequest(topics=states, topic_names=list(names), timeout_ms=CHANGED_TIMEOUT_MS)


def change_settings_request(scope: str, settings: Mapping[str, str | None]) -> IncrementalAlterConfigsRequest:
    """Build the IncrementalAlterConfigs request for these settings. A value of None deletes the setting."""
    kind, name = resource_of(scope)
    changes = [
        ConfigChange(
            name=key, config_operation=ConfigOperation.DELETE if value is None else ConfigOperation.SET, value=value
        )
        for key, value in settings.items()
    ]
    resource = ConfigChanges(resource_type=kind, resource_name=name, configs=changes)
    return IncrementalAlterConfigsRequest(resources=[resource], validate_only=False)


def resource_of(scope: str) -> tuple[ConfigResource, str]:
    """Convert a scope such as `topic:orders` to Kafka's resource type and name. `cluster` is the broker named ""."""
    kind, _, name = scope.partition(":")
    return {"topic": ConfigResource.TOPIC, "group": ConfigResource.GROUP}.get(kind, ConfigResource.BROKER), name


class Administration(AdminClient):
    """An admin client that can also create and delete topics, and read and change settings."""

    async def create_topic(self, name: str, partitions: int, rf: int, config: Mapping[str, str]) -> bool:
        """Create a topic. Return False if it exists already; raise ClusterError if the cluster rejects it."""
        request = create_topic_request(name, partitions, rf, config)

        async def ask() -> bool:
            (created,) = (await self._request_controller(CREATE_TOPICS, request)).topics
            if created.error_code == ErrorCode.TOPIC_ALREADY_EXISTS:
                return False
            _check(created, f"topic {name} cannot be created")
            return True

        return await self._patiently(ask, CHANGED_WITHIN_S)

    async def delete_topics(self, names: Collection[str]) -> None:
        """Delete these topics, and wait until they have disappeared from the metadata."""
        if not names:
            return
        request = delete_topics_request(names)

        async def ask() -> None:
            for deleted in (await self._request_controller(DELETE_TOPICS, request)).responses:
                if deleted.error_code != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                    _check(deleted, f"topic {deleted.name} cannot be deleted")

        await self._patiently(ask, CHANGED_WITHIN_S)
        with trio.move_on_after(CHANGED_WITHIN_S):
            while True:
                if not any(topic.partitions for topic in (await self._metadata_of(names)).topics):
                    return
                await trio.sleep(POLL_S)

    async def _request_controller(self, api: Any, request: object) -> Any:
        """Send a request to the controller. A ZooKeeper-based cluster requires that; with KRaft any broker would do."""
        connection = await self._connections.to_any()
        if DESCRIBE_QUORUM.key not in connection.versions:
            connection = await self._connections.to_broker((await self._metadata_of(())).controller_id)
        return await connection.request(api, request)

    async def _metadata_of(self, names: Collection[str]) -> MetadataResponse:
        topics = [MetadataRequestTopic(name=name) for name in names]
        request = MetadataRequest(topics=topics, allow_auto_topic_creation=False)
        response = await self._patiently(partial(self._connections.ask_any, METADATA, request))
        self._connections.learn(response)
        return response

    async def topics(self) -> set[str]:
        metadata, _ = await self.cluster()
        return {str(topic.name) for topic in metadata.topics}

    # --- settings

    async def settings(self, scope: str, *, by_hand: bool = True) -> dict[str, str]:
        """Return the settings that were explicitly set for a scope. With `by_hand=False`, return all effective ones."""
        if by_hand:
            return {key: value for key, value in (await self.own_settings(scope)).items() if value is not None}
        return {one.name: one.value or "" for one in await self._describe_configs(scope) if not one.is_sensitive}

    async def own_settings(self, scope: str) -> dict[str, str | None]:
        """Return the settings of a scope, without inherited ones. Kafka hides secret and unknown ones, as None."""
        source = _SOURCES.get(scope.partition(":")[0], ConfigSource.ALL_BROKERS)
        return {one.name: one.value for one in await self._describe_configs(scope) if one.config_source == source}

    async def topic_setting(self, topics: Collection[str], key: str) -> dict[str, str]:
        """Return the effective value of one setting, for each of these topics that exists and has it."""
        resources = [
            DescribeConfigsResource(resource_type=ConfigResource.TOPIC, resource_name=topic, configuration_keys=[key])
            for topic in topics
        ]
        values = {}
        request = DescribeConfigsRequest(resources=resources)
        for result in (await self._patiently(partial(self._connections.ask_any, DESCRIBE_CONFIGS, request))).results:
            if result.error_code != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                _check(result, f"the settings of topic {result.resource_name} cannot be read")
            for config in result.configs:
                if config.name == key and config.value:
                    values[result.resource_name] = config.value
        return values

    async def _describe_configs(self, scope: str) -> list[DescribeConfigsResourceResult]:
        kind, name = resource_of(scope)
        asked = DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=None)

        async def ask() -> list[DescribeConfigsResourceResult]:
            connection = await self._connection_for(scope)
            (result,) = (await connection.request(DESCRIBE_CONFIGS, DescribeConfigsRequest(resources=[asked]))).results
            _check(result, f"the settings of {scope} cannot be read")
            return result.configs

        return await self._patiently(ask)

    async def _connection_for(self, scope: str) -> Connection:
        """Return a connection for requests about a scope. A broker's settings must be requested from that broker."""
        kind, _, name = scope.partition(":")
        if kind != "broker":
            return await self._connections.to_any()
        await self._metadata_of(())  # for the address
        return await self._connections.to_broker(int(name))

    async def change_settings(self, scope: str, settings: Mapping[str, str | None]) -> None:
        """Change settings, and wait until the new values can be read back. A value of None deletes the setting."""
        request = change_settings_request(scope, settings)

        async def ask() -> None:
            connection = await self._connection_for(scope)
            (changed,) = (await connection.request(INCREMENTAL_ALTER_CONFIGS, request)).responses
            _check(changed, f"the settings of {scope} cannot be changed")

        await self._patiently(ask)
        with trio.move_on_after(CHANGED_WITHIN_S):
            while True:
                now = await self.own_settings(scope)
                hidden = {key for key, value in now.items() if value is None and settings.get(key) is not None}
                if all(now.get(key) == value for key, value in settings.items() if key not in hidden):
                    return
                await trio.sleep(POLL_S)


def _check(answer: Any, what: str) -> None:
    if answer.error_code:
        error = KafkaError(ErrorCode(answer.error_code), answer.error_message or "")  # type: ignore[call-arg]
        if error.retriable and error.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            raise error  # the caller retries
        raise ClusterError(Code.SCENARIO_BROKEN, what, str(error))


@asynccontextmanager
async def connected(bootstrap: list[Address], login: Login) -> AsyncIterator[Administration]:
    """Yield an `Administration` whose connections are closed when the block exits."""
    async with trio.open_nursery() as nursery:
        yield Administration(Connections(bootstrap, "brokerdemo", nursery, login))
        nursery.cancel_scope.cancel()
