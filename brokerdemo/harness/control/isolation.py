"""Isolates tests that share a cluster, by comparing the cluster with a baseline and undoing the differences.

    before = await Baseline.read(cluster)
    ...                                    # the test
    await before.heal(cluster)
    await before.restore(cluster)

The comparison covers the topic and config znodes and the brokers' consumer groups, so it finds changes made through any
client. The cluster must be in the steady state for `read` and `restore`.
"""

from collections.abc import Collection, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass

import trio

import coordination
from brokerdemo import znodes
from brokerdemo.client.admin import AdminClient, connected
from brokerdemo.external.commands import parse_bootstrap
from brokerdemo.harness.control.cluster import Cluster
from brokerdemo.harness.observation.view import View
from brokerdemo.harness.observation.waiting import NotInTime
from brokerdemo.internal_topics import INTERNAL_TOPICS, OFFSETS_TOPIC, PROBER_TOPIC, TRANSACTIONS_TOPIC

_LATEST = -1
_WITHIN_S = 20.0
_NO_SETTINGS = znodes.Config().encode()


@dataclass(frozen=True, slots=True)
class Topic:
    """A topic's partition count, replication factor and, if known, the replicas and leader of each partition."""

    partitions: int
    rf: int
    placement: Mapping[int, tuple[tuple[int, ...], int]] | None = None


@dataclass(frozen=True, slots=True)
class Baseline:
    """A snapshot of a cluster's config znodes, topics and consumer groups, to be restored after a test."""

    settings: dict[str, bytes]
    topics: dict[str, Topic]
    groups: frozenset[str]

    @classmethod
    async def read(cls, cluster: Cluster) -> "Baseline":
        """Take a snapshot of the cluster."""
        topics = _topics(await cluster.refresh())
        async with coordination.connect(cluster.zookeeper) as zk:
            settings = await _settings(zk)
        groups: frozenset[str] = frozenset()
        if OFFSETS_TOPIC in topics:
            async with _admin(cluster) as admin:
                groups = await _groups(admin)
        return cls(settings, topics, groups)

    @classmethod
    def at_start(cls, topics: Mapping[str, Topic]) -> "Baseline":
        """Return the baseline of a new, empty cluster that was started with these topics."""
        return cls({znodes.CONFIG_CLUSTER: _NO_SETTINGS}, dict(topics), frozenset())

    def limited_to(self, first: "Baseline") -> "Baseline":
        """Return a copy with the settings and groups of `first`, and only the topics that `first` also has.

        This excludes anything that a client left running by an earlier test has created since `first` was taken.
        """
        topics = {name: topic for name, topic in self.topics.items() if name in first.topics}
        return Baseline(first.settings, topics, first.groups)

    def with_changes(self, before: "Baseline", after: "Baseline") -> "Baseline":
        """Return a copy that also has the topics, groups and settings that are new in `after`."""
        settings = {znode: value for znode, value in after.settings.items() if before.settings.get(znode) != value}
        topics = {
            name: topic for name, topic in after.topics.items() if name not in before.topics or name == OFFSETS_TOPIC
        }
        return Baseline(self.settings | settings, self.topics | topics, self.groups | (after.groups - before.groups))

    async def heal(self, cluster: Cluster, *, within: str = "20s") -> None:
        """Heal the cluster and restore its settings.

        The settings are written before any broker is needed, because they may be what keeps the brokers from starting
        or from getting in sync. Afterwards they are written again, and this time every broker has to confirm them.
        """
        await cluster._resume_everything(wait=False)
        spared = {znodes.topic_config_path(PROBER_TOPIC)} if cluster.view.status["prober"] else set()
        async with coordination.connect(cluster.zookeeper) as zk:
            now = await _settings(zk)
            changed = {znode for znode in now.keys() - spared if now[znode] != self.settings.get(znode)}
            for znode in changed:
                with suppress(coordination.NoNodeError):  # its topic has just been deleted
                    await zk.set(znode, self.settings.get(znode) or _NO_SETTINGS)
            await cluster.heal(within=within)
            if changed:
                await self._restore_settings(cluster, zk, spared, changed)

    async def restore(self, cluster: Cluster, *, keep_records: bool) -> None:
        """Delete new topics and groups, recreate deleted topics, and restore the settings.

        Unless `keep_records` is set, existing topics are also recreated if they contain records, or if their replicas
        or leaders have moved. With `keep_records`, transactional ids are kept too, because a long-lived producer cannot
        recover from losing its id. The topic of a running prober is not touched.
        """
        topics = _topics(await cluster.refresh())
        async with coordination.connect(cluster.zookeeper) as zk:
            spared = {PROBER_TOPIC} if cluster.view.status["prober"] else set()
            unwanted = topics.keys() - self.topics.keys() - spared
            if keep_records:
                unwanted.discard(TRANSACTIONS_TOPIC)
            else:
                unwanted |= await self._used(cluster, topics)
            await _delete(zk, unwanted)
            for name in self.topics.keys() - (topics.keys() - unwanted):
                await cluster.create_topic(name, partitions=self.topics[name].partitions, rf=self.topics[name].rf)
            await self._restore_settings(cluster, zk, {znodes.topic_config_path(name) for name in spared})
        if OFFSETS_TOPIC in self.topics:  # otherwise the groups were deleted along with the offsets topic
            async with _admin(cluster) as admin:
                for group in await _groups(admin) - self.groups:
                    await admin.remove_group(group)

    async def _used(self, cluster: Cluster, topics: dict[str, Topic]) -> set[str]:
        """Return the baseline's user topics that contain records, or whose replicas or leaders have changed."""
        known = topics.keys() & self.topics.keys() - set(INTERNAL_TOPICS)
        used = {name for name in known if topics[name] != self.topics[name]}
        if asked := {(name, number): _LATEST for name in known - used for number in range(topics[name].partitions)}:
            async with _admin(cluster) as admin:
                used |= {name for (name, _), end_offset in (await admin.offsets(asked)).items() if end_offset > 0}
        return used

    async def _restore_settings(
        self, cluster: Cluster, zk: coordination.Client, spared: set[str], only: Collection[str] = ()
    ) -> None:
        """Write the config znodes that differ from the baseline or, if given, those in `only`."""
        now = await _settings(zk)
        differing = {znode for znode in now | self.settings if now.get(znode) != self.settings.get(znode)}
        for znode in sorted((now.keys() & only if only else differing) - spared):
            value = self.settings.get(znode) or _NO_SETTINGS
            since = await cluster.now()
            if znode in now:
                version = (await zk.set(znode, value)).version
            else:
                await zk.create(znode, value, makepath=True)
                version = 0
            if version or value != _NO_SETTINGS:  # brokers emit no event for a new, empty config znode
                named = znode.removeprefix(f"{znodes.CONFIG_BROKERS}/")
                for broker in (one for one in cluster.live if named in (znode, str(one))):
                    await cluster.event("config_applied", since=since, znode=znode, version=version, broker=broker)
            if znode not in self.settings:
                await zk.delete(znode)


def _topics(view: View) -> dict[str, Topic]:
    placements = {
        topic["name"]: {row["partition"]: (tuple(row["replicas"]), row["leader"]) for row in topic["partitions"]}
        for topic in (*view.status["topics"], *view.status["internal_topics"])
    }
    return {
        name: Topic(len(placement), max((len(replicas) for replicas, _ in placement.values()), default=1), placement)
        for name, placement in placements.items()
    }


async def _settings(zk: coordination.Client) -> dict[str, bytes]:
    paths = [znodes.CONFIG_CLUSTER]
    for parent in (znodes.CONFIG_BROKERS, znodes.CONFIG_TOPICS, znodes.CONFIG_GROUPS):
        with suppress(coordination.NoNodeError):
            paths += [f"{parent}/{name}" for name in await zk.children(parent)]
    found = {}
    for path in paths:
        with suppress(coordination.NoNodeError):
            found[path] = (await zk.get(path))[0]
    return found


async def _delete(zk: coordination.Client, topics: set[str]) -> None:
    """Ask the controller to delete these topics, and wait until it has done so.

    A topic also counts as deleted if a client that the test left running has already recreated it.
    """
    made = {name: await zk.exists(znodes.topic_path(name)) for name in topics}
    for name in topics:
        with suppress(coordination.NodeExistsError):  # the test has already requested the deletion
            await zk.create(znodes.delete_topic_path(name), b"", makepath=True)
    with trio.move_on_after(_WITHIN_S) as scope:
        for name, before in made.items():
            async with zk.watch_exists(znodes.topic_path(name)) as changes:
                async for stat in changes:
                    if stat is None or before is None or stat.czxid != before.czxid:
                        break
    if scope.cancelled_caught:
        raise NotInTime(f"topics {', '.join(sorted(topics))} to be deleted", _WITHIN_S * 1000, [])


async def _groups(admin: AdminClient) -> frozenset[str]:
    return frozenset(group.group_id for group in await admin.groups())


def _admin(cluster: Cluster) -> AbstractAsyncContextManager[AdminClient]:
    return connected(parse_bootstrap(cluster.bootstrap))
