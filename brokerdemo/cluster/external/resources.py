"""The topics, groups and settings of a run on an external cluster, and the journal that undoes them.

`AdminClient` makes the changes, as it does for the commands. Unlike a command, a run then waits until its observer has
seen them: another broker's metadata may be newer, and a fault is measured against what the observer knew before.
"""

import secrets
from collections.abc import Collection, Mapping

import trio

from brokerdemo.broker.settings.definitions import SETTINGS
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.external import notices
from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.cluster.external.journal import WriteJournal, id_text, settings_repairs
from brokerdemo.cluster.external.metadata import SOURCE
from brokerdemo.cluster.external.observer import Observer
from brokerdemo.cluster.external.topic_defaults import TOPIC_SETTING, TopicDefaults, check_reach
from brokerdemo.cluster.scope import Scope
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import ConfigApplied
from brokerdemo.common.plurals import some
from brokerdemo.common.suggestions import Selection
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.client.undo import Journal, Settings
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.observe.model.settings import MIN_ISR, TOPIC_CONFIGS


class RunResources:
    """Creates topics and changes settings, and notes each change. The journal is undone through the same guards."""

    def __init__(
        self,
        options: ExternalOptions,
        admin: AdminClient,
        observer: Observer,
        log: EventLog,
        write_journal: WriteJournal,
    ) -> None:
        self.broker_settings: Mapping[str, str] = {}
        """All settings that a broker of this cluster has, with their values at the start."""
        self.journal = Journal()
        self.groups: list[str] = []
        """The consumer groups that the run may have created, and has not deleted."""
        self.measured: set[str] = set()
        """The topics that have counted among the run's, including those that it has deleted since."""
        self.topic_ids = admin.topic_ids
        self._is_shared = options.shared
        self._defaults = TopicDefaults()
        self._admin = admin
        self._observer = observer
        self._metadata = observer.metadata
        self._log = log
        self._write_journal = write_journal
        self._command = Selection(bootstrap=options.bootstrap, client_config=options.client_config).command
        self._creating: set[str] = set()

    def topics_to_delete(self) -> dict[str, str | None]:
        """Return the journal's entries for the topics that the run has created or is creating."""
        return dict.fromkeys(self._creating) | {
            name: id_text(topic_id) for name, topic_id in self.journal.topics.items()
        }

    def created_topics(self) -> list[str]:
        """Return the topics that the run has created, except those that were deleted or replaced since."""
        return self.journal.topics_among(self._metadata.topic_ids)

    def borrowed_topics(self) -> list[str]:
        """Return the topics that count among the run's, although somebody else has created them."""
        return sorted((self._metadata.followed & self._metadata.topic_ids.keys()) - set(self.created_topics()))

    async def follow(self, topics: Collection[str]) -> None:
        """Count these existing topics among the run's, so that faults are measured on them."""
        if new := set(topics) - self._metadata.followed:
            self._metadata.followed |= new
            self.measured |= new
            await self._observer.refresh()

    async def read_min_isr(self) -> None:
        """Give the model the `min.insync.replicas` of each of the run's topics, which any client may have changed."""
        topics = sorted(self._metadata.followed & self._metadata.topic_ids.keys())
        for topic, value in (await self._admin.topic_setting(topics, MIN_ISR)).items():
            if self._log.model.state.settings.of_topic(topic, MIN_ISR) != int(value):
                applied = ConfigApplied(event="config_applied", broker=-1, znode=TOPIC_CONFIGS + topic, version=0)
                self._log.emit({**applied, "changed": {MIN_ISR: int(value)}}, SOURCE)

    async def ensure_topic(self, name: str, partitions: int, rf: int, config: Mapping[str, str]) -> bool:
        """Create a topic unless it exists, and wait until every partition has a leader. Return True if it is new."""
        self._metadata.followed.add(name)
        self.measured.add(name)
        await self._observer.refresh()  # an earlier topic of this name may have just been deleted
        is_new = True
        defaults = TopicDefaults({**self._defaults.by_scope, f"topic:{name}": config})
        if name not in self._metadata.topic_ids:
            self._creating.add(name)
            self._write_journal(sync=True)
        with trio.CancelScope(shield=True):  # an interruption must not leave a topic that nobody remembers
            try:
                await self._admin.create_topic(name, partitions, rf, defaults.of_topic(name))
                self.journal.topics[name] = None
                self._defaults.by_scope[f"topic:{name}"] = config
            except KafkaError as error:
                if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
                    raise
                is_new = False
            finally:
                self._creating.discard(name)

        def is_led() -> bool:
            leaders = [p.leader for key, p in self._metadata.run_partitions().items() if key.topic == name]
            return len(leaders) >= (partitions if is_new else 1) and min(leaders) >= 0

        await self._observer.until(is_led, f"the leaders of topic {name}")
        if is_new:
            self.journal.topics[name] = self._metadata.topic_ids.get(name)
        self._write_journal(sync=False)
        await self.read_min_isr()
        return is_new

    async def delete_topic(self, name: str) -> None:
        """Delete a topic. Raise ClusterError if the run has not created it."""
        topic_ids = await self.topic_ids()
        if name not in self.journal.topics or (name in topic_ids and name not in self.journal.topics_among(topic_ids)):
            what = f"the topic {name} is not deleted, because the run has not created it"
            raise ClusterError(Code.SCENARIO_BROKEN, what, "a drill deletes only its own topics")
        if name in topic_ids:
            await self._admin.delete_topic(name)
        self.journal.note_deletion(name)
        self._defaults.by_scope.pop(f"topic:{name}", None)
        self._write_journal(sync=False)
        await self._observer.refresh()
        deleted = name, topic_ids.get(name)
        await self._observer.until(lambda: deleted not in self._metadata.topic_ids.items(), f"the deletion of {name}")
        self._metadata.followed.discard(name)

    def new_group(self, prefix: str) -> str:
        """Return an id that nobody else's group has, and note the group for deletion."""
        self.groups.append(f"{prefix}-{secrets.token_hex(4)}")
        self._write_journal(sync=True)
        return self.groups[-1]

    async def delete_group(self, name: str) -> None:
        """Delete one of the run's `groups`, and remove its members if their sessions have not expired."""
        try:
            await self._admin.remove_group(name)
        except KafkaError as error:
            # A client that may not describe a group cannot have joined it.
            if error.code is not ErrorCode.GROUP_AUTHORIZATION_FAILED or await self._lists_group(name):
                raise
        self.groups.remove(name)
        self._write_journal(sync=False)

    async def _lists_group(self, name: str) -> bool:
        return any(group.group_id == name for group in await self._admin.groups())

    async def in_force(self, scope: str) -> dict[str, str]:
        """Return the effective settings of a scope, without secret ones."""
        settings = await self._admin.settings(scope)
        in_force = {setting.name: setting.value or "" for setting in settings if not setting.is_sensitive}
        return in_force | self._defaults.own(scope) if scope == "cluster" else in_force

    async def own_settings(self, scope: str) -> Settings:
        """Return the settings of a scope as the run has made them, without inherited ones."""
        return self._defaults.as_seen(scope, await self._admin.own_settings(scope))

    async def read_broker_settings(self, broker: int) -> Mapping[str, str]:
        """Read and return `broker_settings`, which stay empty if the client may not describe them."""
        try:
            self.broker_settings = await self.in_force(f"broker:{broker}")
        except KafkaError as error:
            if error.code is not ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
                raise
        return self.broker_settings

    async def applicable(self, scope: str, settings: Settings) -> Settings:
        """Return these settings without those that only brokerdemo has. Raise ClusterError if one must not change.

        Kafka would store an unknown broker setting without a complaint, and never apply it. A setting must not change
        if that could not be undone, or would reach other people on a shared cluster.
        """
        is_for_brokers = Scope(scope).kind in ("cluster", "broker")
        known = self.broker_settings if is_for_brokers else await self.in_force(scope)
        if is_for_brokers and not known:
            what = f"the settings of {scope} cannot be read, and so are not changed"
            raise ClusterError(Code.SCENARIO_BROKEN, what, "the client lacks DescribeConfigs on the cluster")
        wanted = {key: value for key, value in settings.items() if key in known or key not in SETTINGS}
        if self._is_shared:
            check_reach(scope, wanted, self.journal.topics_among(await self.topic_ids()))
            return wanted
        before = await self.own_settings(scope) if wanted else {}
        for key in (wanted.keys() & before.keys()) - self.journal.settings.get(scope, {}).keys():
            if before[key] is None:
                what = f"the setting {key} of {scope} could not be restored after the run"
                raise ClusterError(Code.SCENARIO_BROKEN, what, "the cluster hides its present value")
        return wanted

    async def apply_settings(self, scope: str, settings: Settings) -> list[str]:
        """Change the `applicable` settings. Return the names of the others."""
        if wanted := await self.applicable(scope, settings):
            await (self._change_own_topics if self._is_shared else self._note_and_change)(scope, wanted)
        return [key for key in settings if key not in wanted]

    async def _change_own_topics(self, scope: str, settings: Settings) -> None:
        """Give settings to the run's topics. They need no undo, because the run deletes these topics."""
        defaults = self._defaults.changed(scope, settings)
        if scope == "cluster":
            topics = self.journal.topics_among(await self.topic_ids())
            keys = [TOPIC_SETTING[key] for key in settings]
        else:
            topics, keys = [scope.removeprefix("topic:")], list(settings)
        for topic in topics:
            values = defaults.of_topic(topic)
            await self.change_settings(f"topic:{topic}", {key: values.get(key) for key in keys})
        self._defaults.by_scope[scope] = defaults.own(scope)

    async def _note_and_change(self, scope: str, settings: Settings) -> None:
        before = await self.own_settings(scope)
        newly_changed = settings.keys() - self.journal.settings.get(scope, {}).keys()
        self.journal.note_settings(scope, settings, before)
        self._write_journal(sync=True)
        if newly_changed and scope.removeprefix("topic:") not in self.journal.topics:
            undo = settings_repairs(scope, {key: before.get(key) for key in sorted(newly_changed)}, self._command)
            notices.say(f"if this run is killed, restore the settings of {scope} with: {' && '.join(undo)}")
        await self.change_settings(scope, settings)
        # Forget the settings that have their earlier values again. Somebody else may change them later.
        self.journal.settings[scope] = dict(self.journal.settings[scope].items() - settings.items())
        self._write_journal(sync=False)

    async def change_settings(self, scope: str, settings: Settings) -> None:
        """Change settings. Raise ClusterError if that could keep a partition of somebody else's topic offline for good.

        Kafka 4 forgets the eligible leader replicas when `min.insync.replicas` changes.
        """
        if MIN_ISR in settings and self._observer.is_kraft:
            await self._observer.read_all_topics()
            offline = {key.topic for key, partition in self._metadata.state.partitions.items() if not partition.isr}
            others = sorted(offline - set(self.created_topics()))
            if affected := [topic for topic in others if scope in ("cluster", f"topic:{topic}")]:
                what = f"{MIN_ISR} must not change until the brokers are back"
                why = f"the offline partitions of {some(affected)} would need an unclean election"
                raise ClusterError(Code.SCENARIO_BROKEN, what, why)
        await self._admin.change_settings(scope, settings)
        await self.read_min_isr()
