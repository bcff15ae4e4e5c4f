"""Implements commands with Kafka's admin API instead of the supervisor's control socket.

`groups`, `reassign` and `elect` always use this module. `topics` and `config` use it with `--bootstrap` or
`--client-config`.
"""

import math
from collections.abc import Awaitable, Callable
from difflib import get_close_matches

import trio

from brokerdemo.cli import kafka_client, waits
from brokerdemo.cluster.control_socket.verbs import Call
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.plurals import some
from brokerdemo.common.suggestions import suggest
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.errors import ErrorCode, KafkaError
lazy from brokerdemo.cluster.kafka_admin import KafkaAdmin
lazy from brokerdemo.cluster.scope import Scope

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
                    raise ClusterError(Code.NOT_FOUND, what, why, suggest("topics", "list")) from None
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


def answer[Reply](call: Call[Reply], bootstrap: str, client_config: str) -> Reply:
    """Execute a request of `verbs.Admin` with the admin API instead of a supervisor."""
    topic = call.arguments.get("name")
    subject = "the topics" if topic is None else f"topic {topic}"
    if "scope" in call.arguments:
        subject = scope = Scope(call.arguments["scope"])
        topic = scope.name if scope.kind == "topic" else None
    what, do = f"{subject}: {call.verb.replace('_', ' ')} failed", suggest("topics", "list")
    within_ms = None if call.verb == "topics_create" else call.arguments.get("within_ms")
    return ask(bootstrap, client_config, what, do, lambda admin: call.run_on(KafkaAdmin(admin)), within_ms, topic)
