"""Implements commands with Kafka's admin API instead of the supervisor's control socket.

`groups`, `reassign` and `elect` always use this module. `topics` and `config` use it with `--bootstrap` or
`--client-config`. Their results have the same shape as the supervisor's responses, so the same code prints both.
"""

import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from difflib import get_close_matches
from typing import Any

import trio

from brokerdemo.broker.settings.assignments import as_changes, as_texts, shown_changes
from brokerdemo.cli import kafka_client, waits
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster.waiting import Timeout, wait_until
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.plurals import some
from brokerdemo.kafka.api.configs import ConfigSource, DescribeConfigsResourceResult, DescribeConfigsSynonym
from brokerdemo.kafka.client.admin import SOON_S, AdminClient
from brokerdemo.kafka.errors import ErrorCode, KafkaError

LED_WITHIN_MS = 30_000
SOURCES: Mapping[int, str] = {
    ConfigSource.TOPIC: "the topic",
    ConfigSource.BROKER: "the broker",
    ConfigSource.ALL_BROKERS: "the cluster",
    ConfigSource.BROKER_FILE: "the broker's file",
    ConfigSource.GROUP: "the group",
}
EXIT_CODES = {
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: Code.NOT_FOUND,
    ErrorCode.GROUP_ID_NOT_FOUND: Code.NOT_FOUND,
    ErrorCode.BROKER_NOT_AVAILABLE: Code.NOT_FOUND,
    ErrorCode.REQUEST_TIMED_OUT: Code.TIMED_OUT,
    ErrorCode.INVALID_REPLICA_ASSIGNMENT: Code.USAGE,
    ErrorCode.INVALID_PARTITIONS: Code.USAGE,
}


def ask[T](
    bootstrap: str,
    client_config: str,
    what: str,
    do: str,
    work: Callable[[AdminClient], Awaitable[T]],
    within_ms: float | None = None,
    topic: str | None = None,
) -> T:
    """Run `work` with an admin client. Convert a KafkaError to a ClusterError with the given `what` and `do`.

    `within_ms` limits work that consists of requests for which the brokers themselves wait. `topic` is the topic
    that the user has named, which the error explains if it is unknown.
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
                if topic is not None and error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                    why = await why_missing(admin, topic)
                    raise ClusterError(Code.NOT_FOUND, what, why, "brokerdemo topics list") from None
                raise failure(what, error, do) from None
        return answer

    return kafka_client.run(main)


def failure(what: str, error: KafkaError, do: str) -> ClusterError:
    if error.code is ErrorCode.CLUSTER_AUTHORIZATION_FAILED:  # Kafka's own message is a dump of the request
        return ClusterError(Code.CONFLICT, what, error.code.message, "check the user's ACLs for the cluster resource")
    return ClusterError(EXIT_CODES.get(error.code, Code.CONFLICT), what, str(error), do)


async def why_missing(admin: AdminClient, topic: str) -> str:
    """Say why the metadata lacks a topic: its name is mistyped, or the client may not see it."""
    if await admin.is_forbidden(topic):
        return f"this user is not authorized to describe the topic {topic}, which may or may not exist"
    names = sorted((await admin.topic_ids()).keys() - OWN_TOPICS)
    if similar := get_close_matches(topic, names, 1):
        return f"there is no topic {topic}; did you mean {similar[0]}?"
    return f"there is no topic {topic}" + (f"; topics: {some(names, 20)}" if names else "")


# --- topics and settings


def answer(verb: str, bootstrap: str, client_config: str, args: Mapping[str, Any]) -> dict[str, Any]:
    """Execute the supervisor request `verb` with the admin API, and return a response in the supervisor's format."""
    work = _VERBS[verb]
    subject = f"topic {args['name']}" if "name" in args else args.get("scope", "the topics")
    what = f"{subject}: {verb.replace('_', ' ')} failed"
    within_ms = args["within_ms"] if verb in ("topics_delete", "config_set") else None
    kind, _, name = args.get("scope", "").partition(":")
    topic = name if kind == "topic" else args.get("name")
    return ask(
        bootstrap, client_config, what, "brokerdemo topics list", lambda admin: work(admin, args), within_ms, topic
    )


async def _partitions(admin: AdminClient) -> dict[str, list[dict[str, Any]]]:
    """Return the partitions of each topic, sorted by topic name and partition number."""
    _, partitions = await admin.cluster()
    moves = {}
    with trio.move_on_after(SOON_S), suppress(KafkaError):  # it needs a controller, and an ACL for the cluster
        moves = await admin.moving()
    topics: dict[str, list[dict[str, Any]]] = {}
    for (topic, number), partition in sorted(partitions.items()):
        move = moves.get((topic, number))
        topics.setdefault(topic, []).append(
            {
                "partition": number,
                "leader": partition.leader_id,
                "leader_epoch": partition.leader_epoch,
                "replicas": list(partition.replica_nodes),
                "isr": list(partition.isr_nodes),
                "adding": move.adding_replicas if move else [],
                "removing": move.removing_replicas if move else [],
                "waiting_for": [],
            }
        )
    return topics


async def _list(admin: AdminClient, args: Mapping[str, Any]) -> dict[str, Any]:
    topics = await _partitions(admin)
    return {"topics": [{"name": name, "partitions": topics[name]} for name in topics if name not in OWN_TOPICS]}


async def _describe(admin: AdminClient, args: Mapping[str, Any]) -> dict[str, Any]:
    name = args["name"]
    topics = await _partitions(admin)
    if name not in topics:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    metadata, _ = await admin.cluster()
    racks = {str(broker.node_id): broker.rack for broker in metadata.brokers if broker.rack}
    config = await _own_settings(admin, f"topic:{name}")
    return {"name": name, "partitions": topics[name], "config": config, "racks": racks}


async def wait_led(admin: AdminClient, name: str, count: int, within_ms: float | None) -> None:
    """Wait until a topic has `count` partitions with leaders. Raise ClusterError if that takes too long."""

    async def check() -> str:
        _, partitions = await admin.cluster()
        led = sum(topic == name and partition.leader_id >= 0 for (topic, _), partition in partitions.items())
        return "" if led >= count else "a leader for each partition"

    if unmet := await wait_until(None, check, Timeout(within_ms, LED_WITHIN_MS)):
        raise unmet.error(f"topic {name} is created, but some partitions got no leader", "brokerdemo topics list")


async def _create(admin: AdminClient, args: Mapping[str, Any]) -> dict[str, Any]:
    began, name = trio.current_time(), args["name"]
    await admin.create_topic(name, args["partitions"], args["rf"], as_texts(args["configs"]))
    await wait_led(admin, name, args["partitions"], args["within_ms"])
    ms = round((trio.current_time() - began) * 1000, 3)
    return {"name": name, "partitions": (await _partitions(admin)).get(name, []), "ms": ms}


async def _delete(admin: AdminClient, args: Mapping[str, Any]) -> dict[str, Any]:
    began = trio.current_time()
    await admin.delete_topic(args["name"])
    return {"name": args["name"], "ms": round((trio.current_time() - began) * 1000, 3)}


def _scope_of(args: Mapping[str, Any]) -> str:
    """Return the scope of a request, such as `topic:demo`. Raise a usage error if it is invalid."""
    kind, _, name = args["scope"].partition(":")
    is_cluster = (kind, name) == ("cluster", "")
    is_named_resource = kind in ("broker", "topic", "group") and bool(name)
    if not is_cluster and not is_named_resource:
        what = f"{args['scope']!r} is not a scope: use cluster, broker:3, topic:demo or group:shop"
        raise opt.usage(what, "brokerdemo config get")
    if kind == "broker" and name.isdecimal():
        opt.whole(name, "broker", 0, opt.INT32_MAX)
    return str(args["scope"])


async def _own_settings(admin: AdminClient, scope: str) -> dict[str, str]:
    return {name: value or "" for name, value in sorted((await admin.own_settings(scope)).items())}


async def _config_get(admin: AdminClient, args: Mapping[str, Any]) -> dict[str, Any]:
    scope, key = _scope_of(args), args.get("key")
    is_cluster = scope.startswith("cluster")
    # For the cluster, Kafka lists only the settings that are set. A broker's list has all of them.
    described = f"broker:{(await admin.cluster())[0].brokers[0].node_id}" if is_cluster else scope
    settings = await admin.settings(described)
    settings = [setting for setting in settings if (setting.name == key if key else setting.documentation)]
    if key and not settings:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"{key} is not a setting of {scope}")
    rows = [
        _described(setting, is_cluster=is_cluster) for setting in sorted(settings, key=lambda setting: setting.name)
    ]
    config = await _own_settings(admin, scope)
    return {"scope": scope, "znode": scope, "version": None, "config": config, "settings": rows}


def _described(setting: DescribeConfigsResourceResult, *, is_cluster: bool) -> dict[str, str]:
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


async def _config_set(admin: AdminClient, args: Mapping[str, Any]) -> dict[str, Any]:
    scope, settings = _scope_of(args), as_changes(args["settings"])
    delays_ms = await admin.change_settings(scope, settings)
    applied = [{"broker": broker, "delay_ms": ms} for broker, ms in sorted(delays_ms.items())]
    reply = {"scope": scope, "znode": scope, "settings": shown_changes(settings), "applied": applied, "rejected": []}
    # Kafka stores a broker setting that it does not know without a complaint, and never applies it.
    own = await admin.own_settings(scope)
    if hidden := [key for key, value in own.items() if value is None and key in settings]:
        reply["warning"] = f"the brokers hide the value of {some(hidden)}: it is a secret, or no setting of theirs"
    return reply


_VERBS: Mapping[str, Callable[[AdminClient, Mapping[str, Any]], Awaitable[dict[str, Any]]]] = {
    "topics_list": _list,
    "topics_describe": _describe,
    "topics_create": _create,
    "topics_delete": _delete,
    "config_get": _config_get,
    "config_set": _config_set,
}
