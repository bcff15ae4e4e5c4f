"""The topics and settings of a run on an external cluster, and what it takes to undo them."""

from collections.abc import Collection, Mapping

import trio

from brokerdemo.cluster.event_log import EventLog
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external.administration import Administration
from brokerdemo.external.commands import only_here
from brokerdemo.external.metadata import SOURCE
from brokerdemo.external.observer import Observer
from brokerdemo.observe.event_types import ConfigApplied
from brokerdemo.observe.events import some
from brokerdemo.observe.model.state import MIN_ISR, TOPIC_CONFIGS
from brokerdemo.settings.definitions import SETTINGS


class Resources:
    """Creates topics and changes settings, and remembers each change before it is requested."""

    def __init__(self, admin: Administration, observer: Observer, log: EventLog) -> None:
        self.broker_settings: Mapping[str, str] = {}
        """All settings that a broker of this cluster has, with their values at the start."""
        self.replaced: dict[str, dict[str, str | None]] = {}
        """The earlier value of each setting that the run has changed, by scope. None means that it was not set."""
        self._admin = admin
        self._observer = observer
        self._metadata = observer.metadata
        self._log = log
        self._created: dict[str, object] = {}
        """The id of each topic that the run has created, or None until the metadata has shown it."""

    def created_topics(self) -> list[str]:
        """Return the topics that the run has created, except those that were deleted or replaced since."""
        ids = self._metadata.topic_ids
        return sorted(name for name, topic_id in self._created.items() if topic_id in (None, ids.get(name)))

    async def follow(self, topics: Collection[str]) -> None:
        """Count these existing topics among the run's, so that faults are measured on them."""
        if new := set(topics) - self._metadata.followed:
            self._metadata.followed |= new
            await self._observer.refresh()

    async def read_min_isr(self) -> None:
        """Give the model the `min.insync.replicas` of each of the run's topics, which any client may have changed."""
        topics = sorted(self._metadata.followed & self._metadata.topic_ids.keys())
        for topic, value in (await self._admin.topic_setting(topics, MIN_ISR)).items():
            if self._log.model.state.setting(MIN_ISR, topic) != int(value):
                applied = ConfigApplied(event="config_applied", broker=-1, znode=TOPIC_CONFIGS + topic, version=0)
                self._log.emit({**applied, "changed": {MIN_ISR: int(value)}}, SOURCE)

    async def ensure_topic(self, name: str, partitions: int, rf: int, config: Mapping[str, str]) -> bool:
        """Create a topic unless it exists, and wait until every partition has a leader. Return True if it is new."""
        self._metadata.followed.add(name)
        await self._observer.refresh()  # an earlier topic of this name may have just been deleted
        with trio.CancelScope(shield=True):  # an interruption must not leave a topic that nobody remembers
            is_new = await self._admin.create_topic(name, partitions, rf, config)
        if is_new:
            self._created[name] = None

        def is_led() -> bool:
            leaders = [p.leader for key, p in self._metadata.run_partitions().items() if key.topic == name]
            return len(leaders) >= (partitions if is_new else 1) and min(leaders) >= 0

        await self._observer.until(is_led, f"the leaders of topic {name}")
        if is_new:
            self._created[name] = self._metadata.topic_ids.get(name)
        await self.read_min_isr()
        return is_new

    async def delete_topics(self, names: Collection[str]) -> None:
        """Delete topics. Raise ClusterError if the run has not created one of them."""
        if others := sorted(set(names) - self._created.keys()):
            raise only_here(f"the deletion of {others[0]}, a topic that existed before the run")
        await self._admin.delete_topics(names)
        await self._observer.until(lambda: self._metadata.topic_ids.keys().isdisjoint(names), "the topics' deletion")
        for name in names:
            self._metadata.followed.discard(name)
            self._created.pop(name, None)

    async def change_settings(self, scope: str, settings: Mapping[str, str | None]) -> list[str]:
        """Change settings, except those that only brokerdemo has. Return the names of these.

        Kafka would store an unknown broker setting without a complaint, and never apply it.
        """
        kind, _, name = scope.partition(":")
        is_for_brokers = kind in ("cluster", "broker")
        known = self.broker_settings if is_for_brokers else await self._admin.settings(scope, by_hand=False)
        only_ours = [key for key in settings if key in SETTINGS and key not in known]
        wanted = {key: value for key, value in settings.items() if key not in only_ours}
        if not wanted:
            return only_ours
        if kind != "topic" or name not in self.created_topics():  # or else they are deleted with their topic
            await self._protect_offline_partitions(scope, wanted)
            await self._remember(scope, wanted)
        await self._admin.change_settings(scope, wanted)
        if scope in self.replaced:  # forget the settings that have their earlier values again
            self.replaced[scope] = dict(self.replaced[scope].items() - wanted.items())
        await self.read_min_isr()
        return only_ours

    async def _protect_offline_partitions(self, scope: str, keys: Collection[str]) -> None:
        """Raise ClusterError if this change could keep a partition of somebody else's topic offline for good.

        Kafka 4 forgets the eligible leader replicas when `min.insync.replicas` changes.
        """
        if MIN_ISR not in keys or not self._observer.voters:
            return
        await self._observer.refresh(all_topics=True)
        offline = {key.topic for key, one in self._metadata.state.partitions.items() if not one.isr}
        others = sorted(offline - set(self.created_topics()))
        if affected := [topic for topic in others if scope in ("cluster", f"topic:{topic}")]:
            what = f"{MIN_ISR} must not change until the brokers are back"
            why = f"the offline partitions of {some(affected)} would need an unclean election"
            raise ClusterError(Code.SCENARIO_BROKEN, what, why)

    async def _remember(self, scope: str, keys: Collection[str]) -> None:
        before = await self._admin.own_settings(scope)
        replaced = self.replaced.setdefault(scope, {})
        for key in set(keys) - replaced.keys():
            if key in before and before[key] is None:
                what = f"the setting {key} of {scope} could not be restored after the run"
                raise ClusterError(Code.SCENARIO_BROKEN, what, "the cluster hides its present value")
            replaced[key] = before.get(key)

    async def restore_settings(self, scope: str) -> None:
        """Undo the run's changes to a scope. Other settings of that scope keep their present values."""
        kind, _, name = scope.partition(":")
        if kind == "topic" and name not in self._metadata.topic_ids:
            return
        now = await self._admin.own_settings(scope)
        # A key whose value Kafka hides is listed with None, and must be deleted like any other.
        changes = {key: old for key, old in self.replaced[scope].items() if key in now or old is not None}
        if changes:
            await self._protect_offline_partitions(scope, changes)
            await self._admin.change_settings(scope, changes)
