"""Handlers for the config APIs, and for UpdateFeatures.

A change writes the /config znodes, as `brokerdemo config set` does. Kafka counterparts: ConfigHelper, ZkAdminManager.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import trio

from brokerdemo.broker import znodes
from brokerdemo.broker.config.config_znodes import change_config, read_config
from brokerdemo.broker.membership.registration import OUTCOME_UNKNOWN
from brokerdemo.broker.metadata.metadata_cache import MetadataCache
from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import KafkaApis, errors_in
from brokerdemo.broker.serving.request_handlers import rejections
from brokerdemo.broker.settings.definitions import (
    DEFAULT_REPLICATION_FACTOR,
    INTERNAL_REPLICATION_FACTORS,
    MIN_INSYNC_REPLICAS,
    NEWER_THAN_REPORTED,
    REASSIGN_DELAY_MS,
    SETTINGS,
    TRANSACTION_VERSION,
    TRANSACTIONS_TOPIC_MIN_ISR,
    check_listeners,
    check_unclean_elections,
)
from brokerdemo.broker.settings.group_timing import check_bounds, check_timing
from brokerdemo.broker.settings.legacy import check_legacy, is_removed
from brokerdemo.broker.settings.model import BROKER, CLUSTER, GROUP, TOPIC, Setting, Settings, Values, as_text
from brokerdemo.kafka.api.configs import (
    ALTER_CONFIGS,
    DESCRIBE_CONFIGS,
    INCREMENTAL_ALTER_CONFIGS,
    UPDATE_FEATURES,
    UPGRADE,
    AlterConfigsRequest,
    AlterConfigsResourceResponse,
    ConfigChange,
    ConfigOperation,
    ConfigResource,
    ConfigSource,
    ConfigType,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
    DescribeConfigsSynonym,
    IncrementalAlterConfigsRequest,
    UpdatableFeatureResult,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.server_connection import FEATURE_LEVELS_MAX, Request

SETTINGS_WITHIN_S = 1.0
TOPIC_WITHIN_S = 1.0
DESCRIPTIONS_MAX = 100  # in the cache; the topics without settings of their own share one
SOURCES = {
    TOPIC: ConfigSource.TOPIC,
    GROUP: ConfigSource.GROUP,
    BROKER: ConfigSource.BROKER,
    CLUSTER: ConfigSource.ALL_BROKERS,
    "start": ConfigSource.BROKER_FILE,
    "default": ConfigSource.DEFAULT,
}
REPLICA_COUNTS = {
    MIN_INSYNC_REPLICAS.name,
    TRANSACTIONS_TOPIC_MIN_ISR.name,
    DEFAULT_REPLICATION_FACTOR.name,
    *(setting.name for setting in INTERNAL_REPLICATION_FACTORS.values()),
}
"""The settings that are capped in effect. Health checks compare them with the number of brokers or replicas."""
TOPIC_SETTINGS = [setting for setting in SETTINGS.all() if TOPIC in setting.scopes]
GROUP_SETTINGS = [setting for setting in SETTINGS.all() if GROUP in setting.scopes]
BROKER_SETTINGS = [setting for setting in SETTINGS.all() if setting.scopes not in ({TOPIC}, {GROUP})]
UNSUPPORTED_RESOURCES: dict[int, str] = {
    ConfigResource.BROKER_LOGGER: "broker loggers are not supported; set log.level for the broker instead",
    ConfigResource.CLIENT_METRICS: "client metrics subscriptions (KIP-714) are not supported",
}


@handles(DESCRIBE_CONFIGS)
def describe_configs(
    apis: KafkaApis, request: Request[DescribeConfigsRequest], pending: PendingResponse
) -> Awaitable[None] | None:
    """Describe the current settings. Catch up with the znodes first, since another broker may have changed them."""
    body, results = request.body, []
    for asked in body.resources:
        if (scope := _current_scope(apis, asked)) is None:
            return _describe_later(apis, body, pending)
        results.append(_result(asked, _cached_configs(apis, body, asked, scope)))
    pending.answer(DescribeConfigsResponse(results=results))
    return None


def _current_scope(apis: KafkaApis, asked: DescribeConfigsResource) -> str | None:
    """Return the scope of a valid resource whose settings are known to be current, or else None."""
    try:
        scope, znode = _known_scope(apis, asked.resource_type, asked.resource_name)
    except KafkaError:
        return None
    is_current = apis.groups.topics.is_synced and all(map(apis.live.is_caught_up, (znodes.CONFIG_CLUSTER, znode)))
    return scope if is_current else None


async def _describe_later(apis: KafkaApis, body: DescribeConfigsRequest, pending: PendingResponse) -> None:
    results = [_result(asked, []) for asked in body.resources]
    is_synced = await _sync(apis)
    for asked, result in zip(body.resources, results, strict=True):
        with errors_in(result):
            scope, znode = await scope_of(apis, asked.resource_type, asked.resource_name)
            for source_scope, source in {CLUSTER: znodes.CONFIG_CLUSTER, scope: znode}.items():
                if not (is_synced and apis.live.is_caught_up(source)):
                    await _refresh(apis, source_scope, source)
            result.configs = _cached_configs(apis, body, asked, scope)
    pending.answer(DescribeConfigsResponse(results=results))


def _result(asked: DescribeConfigsResource, configs: list[DescribeConfigsResourceResult]) -> DescribeConfigsResult:
    return DescribeConfigsResult(
        error_message="", resource_type=asked.resource_type, resource_name=asked.resource_name, configs=configs
    )


async def scope_of(apis: KafkaApis, resource_type: int, name: str) -> tuple[str, str]:
    """Return the settings scope and the znode of a config resource. Raise `KafkaError` if it is invalid or unknown."""
    if resource_type == ConfigResource.TOPIC:
        try:
            znodes.check_topic_name(name)
        except ValueError as error:
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, str(error)) from None
        await topic_exists(apis, name)
    return _known_scope(apis, resource_type, name)


def _known_scope(apis: KafkaApis, resource_type: int, name: str) -> tuple[str, str]:
    """Do what `scope_of` does, but take a topic that the cache lacks for unknown."""
    if resource_type == ConfigResource.TOPIC:
        if name not in apis.metadata.topics:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"The topic '{name}' does not exist.")
        return TOPIC, znodes.topic_config_path(name)
    if resource_type == ConfigResource.GROUP:  # as in Kafka, the group need not exist yet
        if not name:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "the group name is empty; defaults are in group.consumer.*")
        return GROUP, znodes.group_config_path(name)
    if resource_type != ConfigResource.BROKER:
        unknown = f"resource type {resource_type} is unknown; topics, brokers and groups have settings"
        raise KafkaError(ErrorCode.INVALID_REQUEST, UNSUPPORTED_RESOURCES.get(resource_type, unknown))
    if not name:
        return CLUSTER, znodes.CONFIG_CLUSTER
    if name != str(apis.live.broker_id):
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, f"this is broker {apis.live.broker_id}: ask broker {name} for its settings"
        )
    return BROKER, znodes.broker_config_path(apis.live.broker_id)


def check_config(apis: KafkaApis, scope: str, config: Mapping[str, str]) -> Values:
    """Parse and return the settings. Raise a `KafkaError` that names all those which are invalid in this scope."""
    values, rejected = SETTINGS.check(scope, config)
    rejected += check_listeners(values, apis.live.start) + check_legacy(values, apis.live.present)
    rejected += check_unclean_elections(values, (broker.worker for broker in apis.metadata.brokers.values()))
    if rejected:
        raise rejections.invalid_config(scope, rejected)
    return values


async def topic_exists(apis: KafkaApis, name: str) -> bool:
    """Return True if the topic exists. Check the znode too, since the cache may not have a new topic yet."""
    if name not in apis.metadata.topics and apis.session is not None:
        with suppress(*OUTCOME_UNKNOWN):
            if await apis.session.exists(znodes.topic_path(name)) is not None:
                await apis.metadata.until(lambda: name in apis.metadata.topics, TOPIC_WITHIN_S)
    return name in apis.metadata.topics


async def settings_applied(apis: KafkaApis, scope: str, znode: str, config: Mapping[str, str]) -> None:
    """Wait briefly until this broker has applied a znode's settings, so that a client can read its own write."""
    with trio.move_on_after(SETTINGS_WITHIN_S):
        await apis.live.applied(znode, SETTINGS.check(scope, config)[0])


async def _sync(apis: KafkaApis) -> bool:
    """Wait briefly for the watch events of all earlier changes. Return False if some may still be missing."""
    if apis.groups.topics.is_synced:
        return True
    if apis.session is not None:
        with suppress(*OUTCOME_UNKNOWN), trio.move_on_after(SETTINGS_WITHIN_S):
            await apis.groups.topics.sync(apis.session)
            return True
    return False


async def _refresh(apis: KafkaApis, scope: str, znode: str) -> None:
    is_current = apis.groups.topics.is_synced and apis.live.is_caught_up(znode)
    if apis.session is not None and not is_current:
        with suppress(*OUTCOME_UNKNOWN):
            config, _ = await read_config(apis.session, znode)
            await settings_applied(apis, scope, znode, config.config)


def _cached_configs(
    apis: KafkaApis, body: DescribeConfigsRequest, asked: DescribeConfigsResource, scope: str
) -> list[DescribeConfigsResourceResult]:
    """Describe a resource's settings. Responses share the list, so it must not be changed."""
    settings, name, names = apis.live.present, asked.resource_name, asked.configuration_keys or ()
    owner = name if name in settings.topics or name in settings.groups else ""
    replicas = _replication_factor(apis.metadata, name) if scope == TOPIC else _cluster_size(apis.metadata)
    key = scope, owner, replicas, body.include_synonyms, body.include_documentation
    if names or (configs := settings.described.get(key)) is None:
        configs = _configs(settings, scope, owner, replicas, names)
        for config in configs:
            if not body.include_synonyms:
                config.synonyms = []
            if body.include_documentation:
                config.documentation = SETTINGS[config.name].does
        if not names and len(settings.described) < DESCRIPTIONS_MAX:
            settings.described[key] = configs
    return configs


def _configs(
    settings: Settings, scope: str, owner: str, replicas: int, names: Collection[str]
) -> list[DescribeConfigsResourceResult]:
    if scope == TOPIC:
        configs = describe_topic(settings, owner, replicas, names)
    elif scope == GROUP:
        configs = [_describe(settings, setting, owner) for setting in GROUP_SETTINGS]
    elif scope == CLUSTER:
        # Of the defaults for all brokers, Kafka lists those that were set.
        cluster = Settings(cluster=settings.cluster)
        configs = [_describe(cluster, setting) for setting in SETTINGS.all() if setting.name in cluster.cluster]
    else:
        listed = (setting for setting in BROKER_SETTINGS if not is_removed(setting.name, settings))
        configs = [_describe(settings, _capped(setting, replicas)) for setting in listed]
    return [config for config in configs if (config.name in names if names else _is_listed(config))]


def _replication_factor(cache: MetadataCache, name: str) -> int:
    partitions = cache.topics[name].partitions.values() if name in cache.topics else ()
    return min((len(partition.assignment.replicas) for partition in partitions), default=1)


def _is_listed(config: DescribeConfigsResourceResult) -> bool:
    """Return False for an unused setting of a newer Kafka, which a tool could not copy to the reported version."""
    return not (config.is_default and config.name in NEWER_THAN_REPORTED)


def _cluster_size(cache: MetadataCache) -> int:
    """Return the number of brokers, including those that are down but still have replicas."""
    return len({*cache.brokers, *cache.replicas_per_broker})


def _capped(setting: Setting[Any], replicas: int) -> Setting[Any]:
    """Return the setting with the default that is in effect where a partition can have only so many replicas."""
    if setting.name in REPLICA_COUNTS and setting.default > replicas:
        return replace(setting, default=max(replicas, 1))
    return setting


def describe_topic(
    settings: Settings, topic: str, replication_factor: int, names: Collection[str] = ()
) -> list[DescribeConfigsResourceResult]:
    """Describe all settings of a topic.

    The setting that Apache Kafka lacks is omitted unless it is set or listed in `names`, because tools that mirror a
    topic to another cluster copy every setting they see.
    """
    described = [
        _describe(settings, _capped(setting, replication_factor), topic)
        for setting in TOPIC_SETTINGS
        if not is_removed(setting.name, settings)
    ]
    is_set = settings.find(REASSIGN_DELAY_MS, topic)[1] in (TOPIC, CLUSTER)
    listed = [config for config in described if _is_listed(config) or config.name in names]
    return [config for config in listed if config.name != REASSIGN_DELAY_MS.name or is_set or config.name in names]


def _describe(settings: Settings, setting: Setting[object], topic: str = "") -> DescribeConfigsResourceResult:
    synonyms = [
        DescribeConfigsSynonym(name=name, value=as_text(value), source=SOURCES[scope])
        for name, value, scope in settings.sources(setting, topic)
    ]
    return DescribeConfigsResourceResult(
        name=setting.name,
        value=synonyms[0].value,
        read_only=not setting.scopes,
        is_default=synonyms[0].source == ConfigSource.DEFAULT,
        config_source=synonyms[0].source,
        is_sensitive=False,
        synonyms=synonyms,
        config_type=setting.parse.type,
    )


type Config = Mapping[str, str]


@handles(ALTER_CONFIGS)
async def alter_configs(apis: KafkaApis, request: Request[AlterConfigsRequest], pending: PendingResponse) -> None:
    """Replace all settings of each resource. Settings that the request omits revert to their defaults."""
    await _alter(
        apis, request, pending, lambda asked, _: {config.name: _text(config.name, config.value) for config in asked}
    )


@handles(INCREMENTAL_ALTER_CONFIGS)
async def incremental_alter_configs(
    apis: KafkaApis, request: Request[IncrementalAlterConfigsRequest], pending: PendingResponse
) -> None:
    """Change the given settings of each resource, and keep the others."""
    await _alter(apis, request, pending, _changed)


def _changed(operations: list[ConfigChange], present: Config) -> Config:
    config = dict(present)
    for operation in operations:
        if operation.config_operation == ConfigOperation.DELETE:
            config.pop(operation.name, None)
            continue
        text = _text(operation.name, operation.value)
        if operation.config_operation in (ConfigOperation.APPEND, ConfigOperation.SUBTRACT):
            if operation.name not in SETTINGS or SETTINGS[operation.name].parse.type is not ConfigType.LIST:
                raise rejections.not_a_list(operation.name, ConfigOperation(operation.config_operation).name)
            changed = text.split(",")
            words = config.get(operation.name, SETTINGS[operation.name].default).split(",")
            kept = [word for word in words if word and word not in changed]
            text = ",".join([*kept, *changed] if operation.config_operation == ConfigOperation.APPEND else kept)
        elif operation.config_operation != ConfigOperation.SET:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, f"there is no operation {operation.config_operation} on a setting"
            )
        config[operation.name] = text
    return config


def _text(name: str, value: str | None) -> str:
    if value is None:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"{name} needs a value")
    return value


async def _alter(
    apis: KafkaApis, request: Request, pending: PendingResponse, change: Callable[[list[Any], Config], Config]
) -> None:
    """Replace each resource's settings with `change(requested, current)`, and respond."""
    responses = []
    for asked in request.body.resources:
        result = AlterConfigsResourceResponse(resource_type=asked.resource_type, resource_name=asked.resource_name)
        responses.append(result)
        with errors_in(result):
            names = [config.name for config in asked.configs]
            if len(set(names)) < len(names):
                raise KafkaError(ErrorCode.INVALID_REQUEST, "the request contains the same setting twice")
            scope, znode = await scope_of(apis, asked.resource_type, asked.resource_name)
            await _write(apis, scope, znode, partial(change, asked.configs), write=not request.body.validate_only)
    pending.answer(request.api.response(responses=responses))


async def _write(apis: KafkaApis, scope: str, znode: str, change: Callable[[Config], Config], *, write: bool) -> None:
    changed: Config = {}

    def checked(present: Config) -> Config:
        nonlocal changed
        changed = change(present)
        # Validate only what this request changes: hand-written values in the znode may be invalid.
        check_config(apis, scope, {name: text for name, text in changed.items() if present.get(name) != text})
        different = {name for name, _ in changed.items() ^ present.items()}
        if scope == GROUP:
            invalid = check_bounds(changed, different, apis.live.present)
            invalid += check_timing(scope, changed, different, apis.live.present)
            if invalid:
                raise KafkaError(ErrorCode.INVALID_CONFIG, invalid[0].reason)
        return changed

    zk = apis.session_for_writes()
    if scope == GROUP:
        await _refresh(apis, CLUSTER, znodes.CONFIG_CLUSTER)
    if write:
        await change_config(zk, znode, checked)
        await settings_applied(apis, scope, znode, changed)
    else:
        checked((await read_config(zk, znode))[0].config)


@handles(UPDATE_FEATURES)
async def update_features(apis: KafkaApis, request: Request[UpdateFeaturesRequest], pending: PendingResponse) -> None:
    """Change `transaction.version`, which is a cluster setting here. No other feature can change."""
    body = request.body
    response = UpdateFeaturesResponse(results=[])
    with errors_in(response):
        await _refresh(apis, CLUSTER, znodes.CONFIG_CLUSTER)
        levels, changes = apis.features().levels, {}
        for update in body.feature_updates:
            name, level = update.feature, update.max_version_level
            if name == TRANSACTION_VERSION.name and 0 <= level <= FEATURE_LEVELS_MAX[name]:
                changes[name] = str(level)
            elif level != levels.get(name, 0):
                raise KafkaError(ErrorCode.INVALID_UPDATE_VERSION, f"level {level} of {name} is not supported")
            if level < levels.get(name, 0) and update.upgrade_type == UPGRADE and not update.allow_downgrade:
                raise KafkaError(ErrorCode.INVALID_UPDATE_VERSION, f"level {level} of {name} would be a downgrade")
        write = bool(changes) and not body.validate_only
        await _write(apis, CLUSTER, znodes.CONFIG_CLUSTER, lambda present: {**present, **changes}, write=write)
        response.results = [UpdatableFeatureResult(feature=update.feature) for update in body.feature_updates]
    pending.answer(response)
