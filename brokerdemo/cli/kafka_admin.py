"""Implements commands with Kafka's admin API instead of the supervisor's control socket.

`groups`, `reassign` and `elect` always use this module. `topics` and `config` use it with `--bootstrap` or
`--client-config`. Their results have the same shape as the supervisor's responses, so the same code prints both.
"""

import math
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeVar

import trio

from brokerdemo.cli import kafka_client, waits
from brokerdemo.cli import shared_options as opt
from brokerdemo.client.admin import CHANGED_WITHIN_S, AdminClient
from brokerdemo.cluster.waiting import Timeout, wait_until
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external import administration
from brokerdemo.kafka.api.configs import (
    DESCRIBE_CONFIGS,
    INCREMENTAL_ALTER_CONFIGS,
    ConfigResource,
    ConfigSource,
    DescribeConfigsRequest,
    DescribeConfigsResource,
)
from brokerdemo.kafka.api.topics import CREATE_TOPICS, DELETE_TOPICS
from brokerdemo.kafka.errors import ErrorCode, KafkaError

T = TypeVar("T")

LED_WITHIN_MS = 30_000
SOURCES = {
    ConfigSource.TOPIC: "the topic", ConfigSource.BROKER: "the broker", ConfigSource.ALL_BROKERS: "the cluster",
    ConfigSource.BROKER_FILE: "the broker's file", ConfigSource.GROUP: "the group",
}  # fmt: skip
EXIT_CODES = {
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: Code.NOT_FOUND,
    ErrorCode.GROUP_ID_NOT_FOUND: Code.NOT_FOUND,
    ErrorCode.BROKER_NOT_AVAILABLE: Code.NOT_FOUND,
    ErrorCode.REQUEST_TIMED_OUT: Code.TIMED_OUT,
    ErrorCode.INVALID_REPLICA_ASSIGNMENT: Code.USAGE,
    ErrorCode.INVALID_PARTITIONS: Code.USAGE,
}


def ask(
    bootstrap: str,
    client_config: str,
    what: str,
    do: str,
    work: Callable[[AdminClient], Awaitable[T]],
    within_ms: float | None = None,
) -> T:
    """Run `work` with an admin client. Convert a KafkaError to a ClusterError with the given `what` and `do`.

    `within_ms` limits work that consists of requests for which the brokers themselves wait.
    """
    cluster = kafka_client.find(bootstrap, client_config)

    async def main() -> T:
        async with kafka_client.connected(cluster) as (connections, nursery):
            admin = AdminClient(connections)

            async def find_reasons() -> list[str]:
                return admin.waiting_for(waits.REPORT_AFTER_S)

            nursery.start_soon(waits.report, find_reasons)
            try:
                with trio.fail_after(math.inf if within_ms is None else within_ms / 1000):
                    answer = await work(admin)
            except trio.TooSlowError:
                why = f"still waiting for the brokers after {within_ms} ms; the request may yet take effect"
                raise ClusterError(Code.TIMED_OUT, what, why, do) from None
            except KafkaError as error:
                raise failure(what, error, do) from None
        return answer

    return kafka_client.run(main)


def failure(what: str, error: KafkaError, do: str) -> ClusterError:
    return ClusterError(EXIT_CODES.get(error.code, Code.CONFLICT), what, str(error), do)


# --- topics and settings


def answer(verb: str, bootstrap: str, client_config: str, args: Mapping[str, Any]) -> dict[str, Any]:
    """Execute the supervisor request `verb` with the admin API, and return a response in the supervisor's format."""
    work = _VERBS[verb]
    subject = f"topic {args['name']}" if "name" in args else args.get("scope", "the topics")
    what = f"{subject}: {verb.replace('_', ' ')} failed"
    within_ms = args["within_ms"] if verb == "topics_delete" else None
    return ask(bootstrap, client_config, what, "brokerdemo topics list", lambda admin: work(admin, args), within_ms)


async def _partitions(admin: AdminClient) -> dict[str, list[dict[str, Any]]]:
    """Return the partitions of each non-internal topic, sorted by topic name and partition number."""
    metadata, _ = await admin.cluster()
    return {
        str(topic.name): [
            {
                "partition": one.partition_index, "leader": one.leader_id, "leader_epoch": one.leader_epoch,
                "replicas": list(one.replica_nodes), "isr": list(one.isr_nodes), "adding": [], "removing": [],
            }
            for one in sorted(topic.partitions, key=lambda one: one.partition_index)
        ]
        for topic in sorted(metadata.topics, key=lambda topic: str(topic.name))
        if not topic.is_internal
    }  # fmt: skip


async def _list(admin: AdminClient, args: Mapping[str, Any]) -> dict[str, Any]:
    return {"topics": [{"name": name, "partitions": found} for name, found in (await _partitions(admin)).items()]}


async def _describe(admin: AdminClient, args: Mapping[str, Any]) -> dict[str, Any]:
    name = args["name"]
    found = await _partitions(admin)
    if name not in found:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"topics: {', '.join(found) or 'none'}")
    settings = (await _config_get(admin, {"scope": f"topic:{name}"}))["config"]
    return {"name": name, "partitions": found[name], "config": settings}


async def _create(admin: AdminClient, args: Mapping[str, Any]) -> dict[str, Any]:
    began = trio.current_time()
    request = administration.create_topic_request(args["name"], args["partitions"], args["rf"], args["configs"])
    await admin.ask(CREATE_TOPICS, request, lambda answer: answer.topics, CHANGED_WITHIN_S)
    found: list[dict[str, Any]] = []

    async def check() -> str:
        nonlocal found
        found = (await _partitions(admin)).get(args["name"], [])
        return "" if found and all(one["leader"] >= 0 for one in found) else "a leader for each partition"

    if unmet := await wait_until(None, check, Timeout(args["within_ms"], LED_WITHIN_MS)):
        what = f"topic {args['name']} is created, but some partitions got no leader"
        raise unmet.error(what, "brokerdemo topics list")
    return {"name": args["name"], "partitions": found, "ms": round((trio.current_time() - began) * 1000, 3)}


async def _delete(admin: AdminClient, args: Mapping[str, Any]) -> dict[str, Any]:
    began, name = trio.current_time(), args["name"]
    request = administration.delete_topics_request([name])
    await admin.ask(DELETE_TOPICS, request, lambda answer: answer.responses, CHANGED_WITHIN_S)
    return {"name": name, "ms": round((trio.current_time() - began) * 1000, 3)}


def _resource(scope: str) -> tuple[ConfigResource, str]:
    """Convert a scope such as `topic:demo` to a config resource type and name. Raise a usage error if invalid."""
    kind, _, name = scope.partition(":")
    if (kind, name) != ("cluster", "") and (kind not in ("broker", "topic", "group") or not name):
        raise opt.usage(
            f"{scope!r} is not a scope: use cluster, broker:3, topic:demo or group:shop", "brokerdemo config get"
        )
    return administration.resource_of(scope)


def _who_knows(kind: ConfigResource, name: str) -> int | None:
    """Return the broker that must receive a config request, or None if any will do. Brokers own their own configs."""
    return opt.whole(name, "broker", 0, opt.INT32_MAX) if kind is ConfigResource.BROKER and name.isdecimal() else None


async def _config_get(admin: AdminClient, args: Mapping[str, Any]) -> dict[str, Any]:
    kind, name = _resource(args["scope"])
    # An empty resource name returns only the cluster-wide overrides, so describe one broker to get all settings.
    asked_of = name or str((await admin.cluster())[0].controller_id)
    asked = DescribeConfigsResource(resource_type=kind, resource_name=asked_of, configuration_keys=None)
    request = DescribeConfigsRequest(resources=[asked], include_synonyms=True, include_documentation=True)
    answer = await admin.ask(
        DESCRIBE_CONFIGS, request, lambda answer: answer.results, broker=_who_knows(kind, asked_of)
    )
    key, all_settings = args.get("key"), sorted(answer.results[0].configs, key=lambda one: str(one.name))
    found = [one for one in all_settings if (one.name == key if key else one.documentation)]
    if key and not found:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"{key} is not a setting of {args['scope']}")
    own = ConfigSource.BROKER if name else ConfigSource.ALL_BROKERS
    if kind in (ConfigResource.TOPIC, ConfigResource.GROUP):
        own = ConfigSource[kind.name]
    return {
        "scope": args["scope"], "znode": args["scope"], "version": None,
        "config": {one.name: one.value or "" for one in all_settings if one.config_source == own},
        "settings": [
            {
                "name": one.name, "value": one.value or "",
                "default": next((it.value for it in one.synonyms if it.source == ConfigSource.DEFAULT), None) or "",
                "source": SOURCES.get(one.config_source, "default"), "does": one.documentation or "",
            }
            for one in found
        ],
    }  # fmt: skip


async def _config_set(admin: AdminClient, args: Mapping[str, Any]) -> dict[str, Any]:
    kind, name = _resource(args["scope"])
    request = administration.change_settings_request(args["scope"], args["settings"])
    await admin.ask(INCREMENTAL_ALTER_CONFIGS, request, lambda answer: answer.responses, broker=_who_knows(kind, name))
    return {"scope": args["scope"], "znode": args["scope"], "settings": dict(args["settings"]), "applied": []}


_VERBS: Mapping[str, Callable[[AdminClient, Mapping[str, Any]], Awaitable[dict[str, Any]]]] = {
    "topics_list": _list,
    "topics_describe": _describe,
    "topics_create": _create,
    "topics_delete": _delete,
    "config_get": _config_get,
    "config_set": _config_set,
}
