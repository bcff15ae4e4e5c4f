"""The cluster settings of a run on a shared cluster, where they must reach only the topics that the run has created.

Each such topic gets the topic setting for which the cluster setting is the default, such as `retention.ms` for
`log.retention.ms`. As in Kafka, a value that is set for the topic itself wins.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

from brokerdemo.broker.settings.definitions import SETTINGS
from brokerdemo.broker.settings.model import TOPIC
from brokerdemo.cluster.external.guards import IF_DEDICATED
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import some
from brokerdemo.kafka.client.undo import Settings

TOPIC_SETTING: Final = {setting.broker_setting: setting.name for setting in SETTINGS.all() if TOPIC in setting.scopes}
"""The name of a topic setting, by the name of the cluster setting that is its default."""


def check_reach(scope: str, keys: Collection[str], own_topics: Collection[str]) -> None:
    """Raise ClusterError if a change of these settings would reach more than the run's own topics."""
    if scope in (f"topic:{topic}" for topic in own_topics):
        return
    if beyond := [key for key in keys if scope != "cluster" or key not in TOPIC_SETTING]:
        what = f"the cluster is shared, and {some(beyond)} of {scope} would reach other people"
        why = "a run changes only the settings of the topics that it has created"
        raise ClusterError(Code.SCENARIO_BROKEN, what, why, IF_DEDICATED)


@dataclass(slots=True)
class TopicDefaults:
    """The run's cluster settings, and the settings that each of its topics has of its own. None means unset."""

    by_scope: dict[str, Settings] = field(default_factory=dict)

    def own(self, scope: str) -> dict[str, str]:
        """Return the values that the run has set for a scope."""
        return {key: value for key, value in self.by_scope.get(scope, {}).items() if value is not None}

    def changed(self, scope: str, settings: Settings) -> TopicDefaults:
        """Return a copy with these changes in a scope."""
        return TopicDefaults({**self.by_scope, scope: {**self.own(scope), **settings}})

    def of_topic(self, topic: str) -> dict[str, str]:
        """Return the settings that the cluster must store for one of the run's topics."""
        return {TOPIC_SETTING[key]: value for key, value in self.own("cluster").items()} | self.own(f"topic:{topic}")

    def as_seen(self, scope: str, stored: Mapping[str, str | None]) -> Settings:
        """Return the settings that a scope would store if the run had really changed those of the cluster."""
        if scope == "cluster":
            return {**stored, **self.own(scope)}
        if scope not in self.by_scope:
            return stored
        inherited = {TOPIC_SETTING[key] for key in self.own("cluster")} - self.own(scope).keys()
        return {key: value for key, value in stored.items() if key not in inherited}
