"""`KafkaAdmin`, which manages the topics and settings of any Kafka cluster through its admin API."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import trio

from brokerdemo.broker.settings.assignments import as_changes, as_texts, shown_changes
from brokerdemo.cluster.control_socket.verbs import Admin, Ms
from brokerdemo.cluster.scope import Scope
from brokerdemo.cluster.waiting import Timeout, wait_until
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.plurals import some
from brokerdemo.common.suggestions import suggest
from brokerdemo.kafka.api.configs import ConfigSource, DescribeConfigsResourceResult, DescribeConfigsSynonym
from brokerdemo.kafka.client.admin import SOON_S, AdminClient
from brokerdemo.kafka.errors import ErrorCode, KafkaError
lazy from brokerdemo.cluster import replies
lazy from brokerdemo.common.event_types import PartitionStatus

LED_WITHIN_MS = 30_000
SOURCES: Mapping[int, str] = {
    ConfigSource.TOPIC: "the topic",
    ConfigSource.BROKER: "the broker",
    ConfigSource.ALL_BROKERS: "the cluster",
    ConfigSource.BROKER_FILE: "the broker's file",
    ConfigSource.GROUP: "the group",
}


class KafkaAdmin(Admin):
    """Raises KafkaError if the brokers refuse. The caller limits the time of a deletion or a change of settings."""

    def __init__(self, admin: AdminClient) -> None:
        self._admin = admin

    async def topics_create(
        self,
        *,
        name: str,
        partitions: int = 6,
        rf: int = 3,
        configs: Mapping[str, Any] | None = None,
        within_ms: Ms = None,
    ) -> replies.CreatedTopic:
        began = trio.current_time()
        await self._create(name, partitions, rf, as_texts(configs or {}), within_ms)
        ms = ms_since(began)
        return {"name": name, "partitions": (await _partitions(self._admin)).get(name, []), "ms": ms}

    async def topics_list(self) -> replies.TopicsReply:
        topics = await _partitions(self._admin)
        return {"topics": [{"name": name, "partitions": topics[name]} for name in topics if name not in OWN_TOPICS]}

    async def topics_describe(self, *, name: str) -> replies.DescribedTopic:
        topics = await _partitions(self._admin)
        if name not in topics:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        metadata, _ = await self._admin.cluster()
        racks = {str(broker.node_id): broker.rack for broker in metadata.brokers if broker.rack}
        config = await _own_settings(self._admin, f"topic:{name}")
        return {"name": name, "partitions": topics[name], "config": config, "racks": racks}

    async def topics_delete(self, *, name: str, within_ms: Ms = None) -> replies.DeletedTopic:
        began = trio.current_time()
        await self._delete(name)
        return {"name": name, "ms": ms_since(began)}

    async def config_get(self, *, scope: str = "cluster", key: str | None = None) -> replies.ConfigGetReply:
        config, settings = await self._read(Scope(scope), key)
        if key and not settings:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"{key} is not a setting of {scope}")
        return {"scope": scope, "znode": scope, "version": None, "config": config, "settings": settings}

    async def config_set(
        self, *, scope: str, settings: Mapping[str, Any], check: bool = True, within_ms: Ms = None
    ) -> replies.ConfigSetReply:
        changes = as_changes(settings)
        delays_ms, warning = await self._change(Scope(scope), changes)
        reply: replies.ConfigSetReply = {
            "scope": scope,
            "znode": scope,
            "version": None,
            "settings": shown_changes(changes),
            "applied": [{"broker": broker, "delay_ms": ms} for broker, ms in sorted(delays_ms.items())],
            "rejected": [],
        }
        if warning:
            reply["warning"] = warning
        return reply

    # --- the steps that a drill replaces, to guard them and to note them in its journal

    async def _create(self, name: str, partitions: int, rf: int, config: Mapping[str, str], within_ms: Ms) -> None:
        await self._admin.create_topic(name, partitions, rf, config)
        await wait_led(self._admin, name, partitions, within_ms)

    async def _delete(self, name: str) -> None:
        await self._admin.delete_topic(name)

    async def _read(self, scope: Scope, key: str | None) -> tuple[dict[str, str], list[replies.SettingValue]]:
        """Return the scope's own settings, and the rows of all its settings or only of `key`."""
        is_cluster = scope.kind == "cluster"
        # For the cluster, Kafka lists only the settings that are set. A broker's list has all of them.
        described = f"broker:{(await self._admin.cluster())[0].brokers[0].node_id}" if is_cluster else scope
        settings = sorted(await self._admin.settings(described), key=lambda setting: setting.name)
        listed = [setting for setting in settings if (setting.name == key if key else setting.documentation)]
        return await _own_settings(self._admin, scope), [_described(row, is_cluster=is_cluster) for row in listed]

    async def _change(self, scope: Scope, changes: Mapping[str, str | None]) -> tuple[dict[int, float], str]:
        """Return after how many ms each broker has shown the change, and a warning or an empty string."""
        delays_ms = await self._admin.change_settings(scope, changes)
        # Kafka stores a broker setting that it does not know without a complaint, and never applies it.
        own = await self._admin.own_settings(scope)
        if hidden := [key for key, value in own.items() if value is None and key in changes]:
            return delays_ms, f"the brokers hide the value of {some(hidden)}: it is a secret, or no setting of theirs"
        return delays_ms, ""


def ms_since(began: float) -> float:
    return round((trio.current_time() - began) * 1000, 3)


async def wait_led(admin: AdminClient, name: str, count: int, within_ms: float | None) -> None:
    """Wait until a topic has `count` partitions with leaders. Raise ClusterError if that takes too long."""

    async def check() -> str:
        _, partitions = await admin.cluster()
        led = sum(topic == name and partition.leader_id >= 0 for (topic, _), partition in partitions.items())
        return "" if led >= count else "a leader for each partition"

    if unmet := await wait_until(None, check, Timeout(within_ms, LED_WITHIN_MS)):
        raise unmet.error(f"topic {name} is created, but some partitions got no leader", suggest("topics", "list"))


async def _partitions(admin: AdminClient) -> dict[str, list[PartitionStatus]]:
    """Return the partitions of each topic, sorted by topic name and partition number."""
    _, partitions = await admin.cluster()
    moves = {}
    with trio.move_on_after(SOON_S), suppress(KafkaError):  # it needs a controller, and an ACL for the cluster
        moves = await admin.moving()
    topics: dict[str, list[PartitionStatus]] = {}
    for (topic, number), partition in sorted(partitions.items()):
        move = moves.get((topic, number))
        topics.setdefault(topic, []).append(
            {
                "partition": number,
                "leader": partition.leader_id,
                "leader_epoch": partition.leader_epoch,
                "replicas": list(partition.replica_nodes),
                "isr": list(partition.isr_nodes),
                "adding": list(move.adding_replicas) if move else [],
                "removing": list(move.removing_replicas) if move else [],
                "waiting_for": [],
            }
        )
    return topics


async def _own_settings(admin: AdminClient, scope: str) -> dict[str, str]:
    return {name: value or "" for name, value in sorted((await admin.own_settings(scope)).items())}


def _described(setting: DescribeConfigsResourceResult, *, is_cluster: bool) -> replies.SettingValue:
    """Return the row of a setting. The cluster's row skips a value that is set only for the described broker."""
    value, source = setting.value, setting.config_source
    if is_cluster and source == ConfigSource.BROKER:
        inherited = (synonym for synonym in setting.synonyms if synonym.source != ConfigSource.BROKER)
        synonym = next(inherited, DescribeConfigsSynonym(name=setting.name, value=None, source=ConfigSource.DEFAULT))
        value, source = synonym.value, synonym.source
    default = next((synonym.value for synonym in setting.synonyms if synonym.source == ConfigSource.DEFAULT), None)
    return {
        "name": setting.name,
        "value": value or "",
        "default": default or "",
        "source": SOURCES.get(source, "default"),
        "does": setting.documentation or "",
    }
