"""Undoes changes to the topics, settings and groups of a cluster, whether it is ours or Apache Kafka.

A `Journal` lists what to undo. Whoever shares a cluster with others notes each of its own changes there. Whoever has
the cluster to itself takes a `Snapshot` instead, and later derives the journal from a second one, which also finds the
changes of other clients.

Every undo is read back. Whatever a snapshot could not read is unknown, not absent, and is left alone with a remark.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Protocol

import trio

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.common.plurals import some
from brokerdemo.kafka.client.admin import AdminClient, GroupListing
from brokerdemo.kafka.errors import ErrorCode, KafkaError

type Settings = Mapping[str, str | None]
type Report = Callable[[str], object]
"""Receives each step that was taken, such as "deleted the topic orders", and each remark on what was left."""

READ_BACK_WITHIN_S = 10.0
"""How long an undo may take to show. Apache Kafka's brokers apply a change after the controller has confirmed it."""
_POLL_S = 0.1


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
    remarks: list[str] = field(default_factory=list)
    """What the undo leaves alone, and why."""
    scope_titles: Mapping[str, str] = field(default_factory=dict)
    """What a report calls a scope that does not reach as far as its name says."""
    _first_seen: dict[str, Settings] = field(default_factory=dict)
    """All settings that each scope had before its first change."""

    def note_settings(self, scope: str, keys: Collection[str], before: Settings) -> None:
        """Remember the values of settings that are about to change, unless earlier values are known.

        `keys` are the names under which the cluster stores the settings, and `before` has all settings of the scope.
        """
        self._first_seen.setdefault(scope, dict(before))
        self.settings[scope] = {key: before.get(key) for key in keys} | self.settings.get(scope, {})

    def note_deletion(self, topic: str) -> None:
        """Forget a deleted topic, so that the undo leaves a later topic of this name alone."""
        self.topics.pop(topic, None)
        self.settings.pop(f"topic:{topic}", None)
        self._first_seen.pop(f"topic:{topic}", None)

    def topics_among(self, topic_ids: Mapping[str, object]) -> list[str]:
        """Return the created topics that still exist among these."""
        existing = self.topics.keys() & topic_ids.keys()
        return sorted(name for name in existing if self.topics[name] in (None, topic_ids[name]))

    async def undo(self, resources: Resources, report: Report = lambda step: None) -> None:
        """Delete the topics, and restore the settings. Try every step, and then raise ClusterError if any failed."""
        for remark in self.remarks:
            report(remark)
        failures = await self._delete_each(resources, report)
        for scope in list(self.settings):
            failures += await _failure_of(scope, self.restore_settings(resources, scope, report))
        _raise_if(failures)

    async def delete_topics(self, resources: Resources, report: Report = lambda step: None) -> None:
        """Delete the created topics that still exist. Try each, and then raise ClusterError if any remains."""
        _raise_if(await self._delete_each(resources, report))

    async def _delete_each(self, resources: Resources, report: Report) -> list[str]:
        topic_ids = dict(await resources.topic_ids())

        async def remains(topic: str) -> list[str]:
            # A running client may create the topic again at once, and only an id tells the two topics apart.
            is_same = topic_ids[topic] is not None and (await resources.topic_ids()).get(topic) == topic_ids[topic]
            return ["the cluster still lists it"] if is_same else []

        async def delete(topic: str) -> None:
            await resources.delete_topic(topic)
            await _read_back(partial(remains, topic))
            self.note_deletion(topic)
            report(f"deleted the topic {topic}")

        failures = []
        for topic in self.topics_among(topic_ids):
            failures += await _failure_of(f"the topic {topic} is not deleted", delete(topic))
        return failures

    async def restore_settings(self, resources: Resources, scope: str, report: Report = lambda step: None) -> None:
        """Give the changed settings of a scope their earlier values, unless its topic or broker no longer exists.

        Raise ClusterError if the cluster does not show these values afterwards. Any other setting of the scope that
        has changed is added to `remarks`, but not reported, because on a shared cluster that is normal.
        """
        earlier = self.settings[scope]
        now: Settings

        async def differences() -> list[str]:
            nonlocal now
            now = await resources.own_settings(scope)
            wanted = {key: value for key, value in earlier.items() if value is not None}
            return [_difference(key, now, wanted) for key in _unrestored(earlier, now)]

        try:
            now = await resources.own_settings(scope)
            if changes := _unrestored(earlier, now):
                await resources.change_settings(scope, changes)
                await _read_back(differences)
                report(f"restored {', '.join(changes)} of {self.scope_titles.get(scope, scope)}")
        except (ClusterError, KafkaError) as error:
            if _is_missing(error):
                return
            raise
        first = self._first_seen.get(scope, now)
        for key in sorted(_changed_keys(first, now) - earlier.keys()):
            self.remarks.append(f"left a change of {scope} that the run has not noted: {_difference(key, now, first)}")


def _unrestored(earlier: Settings, now: Settings) -> Settings:
    """Return the earlier values that a scope does not have now."""
    # A setting whose value Kafka hides is listed with None, and must be deleted like any other.
    return {key: old for key, old in earlier.items() if (key in now if old is None else now.get(key) != old)}


def _changed_keys(before: Settings, now: Settings) -> set[str]:
    return {key for key, _ in before.items() ^ now.items()}


def _difference(key: str, now: Settings, wanted: Settings) -> str:
    def shown(settings: Settings) -> str:
        value = settings.get(key, "unset")
        return "a hidden value" if value is None else value

    return f"{key} is {shown(now)} instead of {shown(wanted)}"


def _is_missing(error: ClusterError | KafkaError) -> bool:
    """Return True if the error says that a topic or a broker does not exist."""
    return error.code == (Code.NOT_FOUND if isinstance(error, ClusterError) else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)


async def _read_back(find_differences: Callable[[], Awaitable[list[str]]]) -> None:
    """Poll until there are no differences. Raise ClusterError with those that remain after `READ_BACK_WITHIN_S`."""
    deadline_s = trio.current_time() + READ_BACK_WITHIN_S
    while differences := await find_differences():
        if trio.current_time() > deadline_s:
            _raise_if(differences)
        await trio.sleep(_POLL_S)


async def _failure_of(subject: str, step: Awaitable[None]) -> list[str]:
    try:
        await step
    except (ClusterError, KafkaError) as error:
        return [f"{subject}: {error}"]
    return []


def _raise_if(failures: list[str]) -> None:
    if failures:
        raise ClusterError(Code.UNHEALTHY, "; ".join(failures))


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
    unreadable: Mapping[str, str] = field(default_factory=dict)
    """The scopes that exist but could not be read, each with the reason."""
    groups_incomplete: str | None = None
    """Why the cluster may have had further groups."""
    groups_only_of: frozenset[int] | None = None
    """See `GroupListing.only_of`."""

    @classmethod
    async def read(cls, admin: AdminClient) -> Snapshot:
        """Take a snapshot through Kafka's protocol, without internal topics and the settings of single brokers."""
        metadata, _ = await admin.cluster()
        listed = {
            str(topic.name): topic.partitions for topic in metadata.topics if not str(topic.name).startswith("__")
        }
        topics = {name: Topic(len(parts), len(parts[0].replica_nodes)) for name, parts in listed.items() if parts}
        unreadable = {f"topic:{name}": "it is listed without partitions" for name in listed.keys() - topics.keys()}
        settings = {}
        for scope in ["cluster", *(f"topic:{topic}" for topic in sorted(topics))]:
            try:
                settings[scope] = await admin.own_settings(scope)
            except KafkaError as error:
                if error.code is ErrorCode.BROKER_NOT_AVAILABLE:
                    raise  # every further scope would wait just as long
                unreadable[scope] = error.code.name
        return await cls(topics, settings, unreadable=unreadable).with_groups(admin)

    async def with_groups(self, admin: AdminClient) -> Snapshot:
        """Return a copy with the groups that the cluster has now."""
        try:
            listing = await admin.group_listing()
        except KafkaError as error:
            listing = GroupListing([], incomplete=str(error))
        groups = frozenset(group.group_id for group in listing.groups)
        return replace(self, groups=groups, groups_incomplete=listing.incomplete, groups_only_of=listing.only_of)

    def changes_until(self, now: Snapshot) -> Journal:
        """Return the journal of the topics that were created and the settings that were changed since this snapshot."""
        created = [name for name in now.topics if name not in self.topics and f"topic:{name}" not in self.unreadable]
        journal, of_created = Journal(topics=dict.fromkeys(created)), {f"topic:{name}" for name in created}
        unreadable = {
            scope: why for scope, why in {**now.unreadable, **self.unreadable}.items() if scope not in of_created
        }
        for reason in sorted(set(unreadable.values())):
            scopes = some(sorted(scope for scope, why in unreadable.items() if why == reason))
            journal.remarks.append(f"did not check the settings of {scopes}, which could not be read: {reason}")
        for scope in sorted((self.settings.keys() | now.settings.keys()) - unreadable.keys() - of_created):
            before = self.settings.get(scope, {})
            for key in sorted(_changed_keys(before, now.settings.get(scope, {}))):
                if key in before and before[key] is None:
                    journal.remarks.append(f"did not restore {key} of {scope}: the cluster hid its earlier value")
                else:
                    journal.settings.setdefault(scope, {})[key] = before.get(key)
        return journal

    async def remove_new_groups(self, admin: AdminClient, report: Report = lambda step: None) -> None:
        """Delete the groups that were certainly created since this snapshot, and report those that are left."""
        now = await self.with_groups(admin)
        if now.groups_incomplete:
            report(f"may have left new groups, because not all could be listed: {now.groups_incomplete}")
        if not (unlisted := sorted(now.groups - self.groups)):
            return
        if reason := await self._why_groups_were_missed(admin):
            report(f"left groups that may have existed before ({some(unlisted)}); at the first listing: {reason}")
            return
        for group in unlisted:
            try:
                await admin.remove_group(group)
                report(f"deleted the group {group}")
            except KafkaError as error:
                if error.code is not ErrorCode.GROUP_AUTHORIZATION_FAILED:
                    raise
                report(f"left the group {group}: {error.code.name}")

    async def _why_groups_were_missed(self, admin: AdminClient) -> str | None:
        """Return why this snapshot may lack a group that existed, or None if it has all that the client can see."""
        if self.groups_only_of is not None:
            # A broker that has returned since may have had the only replica of a partition of the offsets topic.
            metadata, _ = await admin.cluster()
            if returned := {broker.node_id for broker in metadata.brokers} - self.groups_only_of:
                return f"broker {min(returned)} is down"
        return self.groups_incomplete

    def limited_to(self, first: Snapshot) -> Snapshot:
        """Return a copy with the settings and groups of `first`, and only the topics that `first` also has.

        This excludes anything that a client left running by an earlier test has created since `first` was taken.
        """
        topics = {name: topic for name, topic in self.topics.items() if name in first.topics}
        return replace(first, topics=topics)

    def with_changes(self, before: Snapshot, after: Snapshot) -> Snapshot:
        """Return a copy that also has the topics, groups and settings that are new in `after`."""
        settings = {scope: value for scope, value in after.settings.items() if before.settings.get(scope) != value}
        topics = {
            name: topic for name, topic in after.topics.items() if name not in before.topics or name == OFFSETS_TOPIC
        }
        groups = self.groups | (after.groups - before.groups)
        return replace(
            self,
            topics={**self.topics, **topics},
            settings={**self.settings, **settings},
            groups=groups,
            groups_incomplete=self.groups_incomplete or after.groups_incomplete,
        )
