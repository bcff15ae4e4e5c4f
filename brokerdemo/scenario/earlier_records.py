"""Keeps a scenario from destroying the records that a running cluster (`--on`) had before it.

A scenario is written for a cluster of its own, where a lost disk or a short retention costs nothing.
"""

from collections.abc import Sequence
from typing import Any, Final

from brokerdemo.cluster.control_socket import verbs
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.events import UNCLEAN_ELECTIONS
from brokerdemo.common.internal_topics import PROBER_TOPIC
from brokerdemo.common.plurals import some
from brokerdemo.faults.kinds import KINDS
from brokerdemo.kafka.api.list_offsets import LATEST
from brokerdemo.kafka.client.admin import connected
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.testing.harness.control.cluster import Cluster

_DELETING_SETTINGS: Final = frozenset(
    {
        "cleanup.policy",
        "retention.bytes",
        "retention.ms",
        "log.cleanup.policy",
        "log.retention.bytes",
        "log.retention.hours",
        "log.retention.minutes",
        "log.retention.ms",
        UNCLEAN_ELECTIONS,
    }
)


async def topics_with_records(cluster: Cluster) -> list[str]:
    """Return the user's topics that have been written to, or whose end offsets cannot be read."""
    topics = (await cluster.refresh()).status["topics"]
    partitions = [(topic["name"], row["partition"]) for topic in topics for row in topic["partitions"]]
    wanted = {key: LATEST for key in partitions if key[0] != PROBER_TOPIC}
    try:
        async with connected(parse_bootstrap(cluster.bootstrap)) as admin:
            end_offsets = await admin.available_offsets(wanted) if wanted else {}
    except KafkaError:
        end_offsets = {}
    return sorted({key[0] for key in wanted if end_offsets.get(key) != 0})


def check(call: verbs.Call[Any], topics: Sequence[str]) -> None:
    """Raise ClusterError if a request could destroy records of these topics."""
    action, scope = _destructive_action(call)
    if action and (reached := [topic for topic in topics if scope in ("cluster", f"topic:{topic}")]):
        what = f"{action} could destroy the records that the cluster had before the scenario, in {some(reached)}"
        raise ClusterError(Code.SCENARIO_BROKEN, what, "", "leave out --on, or add --dedicated to accept their loss")


def _destructive_action(call: verbs.Call[Any]) -> tuple[str, str]:
    """Return how a request can destroy records, or "" if it cannot, and whether in `cluster` or in `topic:NAME`."""
    match call.verb, call.arguments:
        case ("kill", {"damage": key}) | ("inject", {"kind": key}) if key in KINDS and KINDS[key].destroys_records:
            return f"a {KINDS[key].name}", "cluster"
        case "restart", {"clean": True}:
            return "restart --clean", "cluster"
        case "topics_delete", {"name": name}:
            return "the deletion of a topic", f"topic:{name}"
        case "config_set", {"scope": scope, "settings": settings} if keys := _DELETING_SETTINGS & settings.keys():
            return f"the setting {min(keys)}", scope if scope.startswith("topic:") else "cluster"
    return "", ""
