"""Undoes changes to the topics, settings and groups of a cluster, whether it is ours or Apache Kafka.

A `Journal` lists what to undo. Whoever shares a cluster with others notes each of its own changes there. Whoever has
the cluster to itself takes a `Snapshot` instead, and later derives the journal from a second one, which also finds the
changes of other clients.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from brokerdemo.client.admin import AdminClient
from brokerdemo.errors import ClusterError, Code
from brokerdemo.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.errors import ErrorCode, KafkaError

Settings = Mapping[str, str | None]
Report = Callable[[str], object]
"""Receives each step that was taken, such as "deleted the topic orders"."""


class Resources(Protocol):
    """The operations with which a journal is undone. `AdminClient` has them, and documents them."""

    async def topic_ids(self) -> Mapping[str, object]: ...

    async def delete_topic(self, name: str) -> None: ...

    async def own_settings(self, scope: str) -> Settings: ...

    async def change_settings(self, scope: str, settings: Settings) -> object: ...


@dataclass(slots=True)
class Journal:
    """The topics to delete and the settings to restore."""

    topics: dict[str, object] = field(default_factory=dict)
    """The id of each created topic, or None if it is unknown. A topic with another id is somebody else's."""
    settings: dict[str, dict[str, str | None]] = field(default_factory=dict)
    """The earlier value of each changed setting, by scope. None means that it was not set."""

    def note_settings(self, scope: str, keys: Collection[str], before: Settings) -> None:
        """Remember the values of settings that are about to change, unless earlier values are known."""
        self.settings[scope] = {key: before.get(key) for key in keys} | self.settings.get(scope, {})

    def note_deletion(self, topic: str) -> None:
        """Forget a deleted topic, so that the undo leaves a later topic of this name alone."""
        self.topics.pop(topic, None)
        self.settings.pop(f"topic:{topic}", None)

    def topics_among(self, topic_ids: Mapping[str, object]) -> list[str]:
        """Return the created topics that still exist among these."""
        existing = self.topics.keys() & topic_ids.keys()
        return sorted(name for name in existing if self.topics[name] in (None, topic_ids[name]))

    async def undo(self, resources: Resources, report: Report = lambda step: None) -> None:
        """Delete the topics, and restore the settings."""
        await self.delete_topics(resources, report)
        for scope in list(self.settings):
            await self.restore_settings(resources, scope, report)

    async def delete_topics(self, resources: Resources, report: Report = lambda step: None) -> None:
        """Delete the created topics that still exist."""
        for topic in self.topics_among(await resources.topic_ids()):
            await resources.delete_topic(topic)
            self.note_deletion(topic)
            report(f"deleted the topic {topic}")

    async def restore_settings(self, resources: Resources, scope: str, report: Report = lambda step: None) -> None:
        """Give the changed settings of a scope their earlier values, unless its topic or broker no longer exists."""
        try:
            now = await resources.own_settings(scope)
        except (ClusterError, KafkaError) as error:
            if error.code is Code.NOT_FOUND or error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                return
            raise
        # A setting whose value Kafka hides is listed with None, and must be deleted like any other.
        earlier = self.settings[scope].items()
        if changes := {key: old for key, old in earlier if (key in now if old is None else now.get(key) != old)}:
            await resources.change_settings(scope, changes)
            report(f"restored {', '.join(changes)} of {scope}")


@dataclass(frozen=True, slots=True)
class Topic:
    """A topic's partition count, replication factor and, if known, the replicas and leader of each partition."""

    partitions: int
    rf: int
    placement: Mapping[int, tuple[tuple[int, ...], int]] | None = None


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The topics, the settings of each scope, and the consumer groups of a cluster."""

    topics: Mapping[str, Topic]
    settings: Mapping[str, Settings]
    groups: frozenset[str] = frozenset()

    @classmethod
    async def read(cls, admin: AdminClient) -> "Snapshot":
        """Take a snapshot through Kafka's protocol, without internal topics and the settings of single brokers."""
        metadata, _ = await admin.cluster()
        topics = {
            str(topic.name): Topic(len(topic.partitions), len(topic.partitions[0].replica_nodes))
            for topic in metadata.topics
            if topic.partitions and not str(topic.name).startswith("__")
        }
        scopes = ["cluster", *(f"topic:{topic}" for topic in sorted(topics))]
        return cls(topics, {scope: await admin.own_settings(scope) for scope in scopes}, await group_ids(admin))

    def changes_until(self, now: "Snapshot") -> Journal:
        """Return the journal of the topics that were created and the settings that were changed since this snapshot."""
        journal = Journal(topics=dict.fromkeys(now.topics.keys() - self.topics.keys()))
        for scope in sorted(self.settings.keys() | now.settings.keys()):
            before = self.settings.get(scope, {})
            if changed := {key for key, _ in before.items() ^ now.settings.get(scope, {}).items()}:
                journal.note_settings(scope, sorted(changed), before)
        return journal

    async def remove_new_groups(self, admin: AdminClient, report: Report = lambda step: None) -> None:
        """Delete the groups that were created since this snapshot."""
        for group in sorted(await group_ids(admin) - self.groups):
            await admin.remove_group(group)
            report(f"deleted the group {group}")

    def limited_to(self, first: "Snapshot") -> "Snapshot":
        """Return a copy with the settings and groups of `first`, and only the topics that `first` also has.

        This excludes anything that a client left running by an earlier test has created since `first` was taken.
        """
        topics = {name: topic for name, topic in self.topics.items() if name in first.topics}
        return Snapshot(topics, first.settings, first.groups)

    def with_changes(self, before: "Snapshot", after: "Snapshot") -> "Snapshot":
        """Return a copy that also has the topics, groups and settings that are new in `after`."""
        settings = {scope: value for scope, value in after.settings.items() if before.settings.get(scope) != value}
        topics = {
            name: topic for name, topic in after.topics.items() if name not in before.topics or name == OFFSETS_TOPIC
        }
        groups = self.groups | (after.groups - before.groups)
        return Snapshot({**self.topics, **topics}, {**self.settings, **settings}, groups)


async def group_ids(admin: AdminClient) -> frozenset[str]:
    """Return the ids of all consumer groups."""
    return frozenset(group.group_id for group in await admin.groups())
