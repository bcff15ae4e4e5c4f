"""The controller's cache of the cluster's znodes.

* `read_everything` loads all znodes. The other methods reload what a watch has reported as changed.
* Reads are pipelined, so a full load takes one round trip per level of the tree. The states of the partitions that
  this broker already knows (`known`) are read without waiting for the topic's znode. A wrong guess costs one read.
* The controller's own writes are applied to the cache with the versions from their replies (`wrote`). Every write
  checks these versions, so a stale entry makes the write fail, and `read_after_rejection` then refreshes it.
* A value that cannot be decoded is reported once and skipped.

Kafka counterpart: KafkaController.initializeControllerContext.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller.model import (
    Broker,
    Check,
    ControllerView,
    Create,
    Delete,
    Draining,
    Operation,
    Set,
    TopicView,
)
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import (
    BalancedBrokers,
    DeletedTopics,
    ElectionRequest,
    PartitionState,
    ReassignRequest,
    Topic,
    Worker,
)

# Enough to keep the connection busy. With thousands in flight, handling the replies would stall the event loop.
READS_IN_FLIGHT = 128
# More partition states than this are read with multiRead. It is several times cheaper, but costs a reconnect on
# ZooKeeper 3.5, which lacks it.
SINGLE_READS_MAX = 100
READS_PER_BATCH = 250

type _ReadResult = tuple[bytes, coordination.Stat] | None


class ControllerContext:
    """Reads the cluster's znodes into `view` for one controller. `version` is the data version of /master_epoch."""

    def __init__(
        self,
        zk: coordination.Client,
        rejected: Callable[[ZnodeValueError], None],
        known: Callable[[str], Collection[int]],
        version: int = -1,
    ) -> None:
        self._zk = zk
        self._known = known
        self._rejected = rejected
        self.has_multi_read = False
        """True if the server is known to have multiRead, so that even a few partition states are read with it."""
        self.after_read: Callable[[], None] = lambda: None
        self._reported: set[str] = set()
        self._states_requested = 0  # by the current call of `read_topics`
        self._topics: dict[str, TopicView] = {}
        # For each topic that is being read, the states that the metadata watch has delivered meanwhile.
        self._overtaking: dict[str, dict[int, tuple[PartitionState, int]]] = {}
        self.view = ControllerView(version, topics=self._topics)
        self.topic_stats: dict[str, coordination.Stat] = {}
        """The stat of each topic's znode when it was last read. Its mzxid also reveals a recreated topic."""
        self.worker_mzxids: dict[str, int] = {}
        """The mzxid of each broker's registration when it was last read."""

    def controller_epochs(self) -> list[int]:
        """Return the controller epoch stored in each partition state."""
        return [state.controller_epoch for topic in self._topics.values() for state, _ in topic.states.values()]

    def adopt(self, view: ControllerView) -> None:
        """Use the brokers and topics that this broker has read for its own purposes, until `read_everything`."""
        self._topics.clear()
        self._topics.update(view.topics)
        self.view = replace(view, master_epoch_version=self.view.master_epoch_version, topics=self._topics)

    async def read_everything(self) -> None:
        self._topics.clear()
        reads = [self.read_workers, self.read_all_topics, self._read_deletions, self._read_deleted, self.read_joined]
        reads += [self.read_draining, self.read_balanced, self._read_moves, self._read_elections, self._read_stopping]
        await side_by_side(reads)
        if self._states_requested > SINGLE_READS_MAX:
            await self.read_workers()  # the states took long, and brokers that start together have registered meanwhile
        await self.read_topics(sorted(self.view.deletions & self._topics.keys()))

    async def read_after_rejection(self, operations: Sequence[Operation]) -> None:
        """Refresh the cache after a multi was rejected.

        If the multi wrote only partition states and one of them has a newer version, only those are read again.
        Otherwise everything is.
        """
        states = [
            znodes.partition_of_state_path(operation.path)
            for operation in operations
            if not isinstance(operation, Check)
        ]
        is_explained = False

        async def read(name: str, partition: int) -> None:
            nonlocal is_explained
            state, stat = await self._read(znodes.state_path(name, partition), PartitionState.decode)
            if state is not None and stat is not None:
                self.state_read(name, partition, state, stat.version)
                is_explained |= stat.version > versions[znodes.state_path(name, partition)]

        versions = {operation.path: operation.version for operation in operations if isinstance(operation, Set)}
        if all(states) and len(versions) == len(states):
            await side_by_side([partial(read, *where) for where in states if where is not None])
        if not is_explained:
            await self.read_everything()

    async def read_workers(self) -> None:
        names = await self._children(znodes.WORKERS)
        brokers: dict[int, Broker] = {}

        async def read(broker_id: int) -> None:
            worker, stat = await self._read(znodes.worker_path(broker_id), Worker.decode)
            if stat is not None:
                self.worker_mzxids[str(broker_id)] = stat.mzxid
                if worker is not None:
                    brokers[broker_id] = Broker(broker_id, stat.czxid, worker)

        await side_by_side([partial(read, broker_id) for broker_id in znodes.parse_ids(names)])
        self.view = replace(self.view, brokers=brokers)

    def keep_workers(self, broker_ids: Collection[int]) -> None:
        """Remove the brokers that a new listing of /workers lacks."""
        self.view = replace(self.view, brokers={b: each for b, each in self.view.brokers.items() if b in broker_ids})

    async def read_all_topics(self) -> None:
        names = await self._children(znodes.TOPICS)
        for gone in self._topics.keys() - set(names):
            del self._topics[gone]
        await self.read_topics(names)

    async def read_topics(self, names: Iterable[str]) -> None:
        self._states_requested = 0
        await side_by_side([partial(self._read_topic, name) for name in names])

    async def read_requests(self) -> None:
        """Read the requests under /admin: topic deletions, reassignments, elections and controlled shutdowns."""
        await side_by_side(
            [self._read_deletions, self._read_deleted, self._read_moves, self._read_elections, self._read_stopping]
        )
        await self.read_topics(sorted(self.view.deletions & self._topics.keys()))

    async def _read_deletions(self) -> None:
        names = await self._children(znodes.DELETE_TOPICS)
        configs = await self._children(znodes.CONFIG_TOPICS) if names else []
        self.view = replace(self.view, deletions=frozenset(names), topic_configs=frozenset(configs))

    async def _read_deleted(self) -> None:
        deleted, _ = await self._read(znodes.DELETE_TOPICS, DeletedTopics.decode)
        if deleted is not None:
            self.view = replace(self.view, deleted=deleted)

    async def read_joined(self) -> None:
        names = await self._children(znodes.DATA_DIRECTORIES)
        self.view = replace(self.view, joined=frozenset(znodes.parse_ids(names)))

    async def read_draining(self) -> None:
        draining = await read_draining(self._zk)
        self.view = replace(self.view, draining=draining)

    async def read_balanced(self) -> None:
        balanced, stat = await self._read(znodes.BALANCED_BROKERS, BalancedBrokers.decode)
        if balanced is None and stat is not None:
            balanced = BalancedBrokers()  # so that the controller overwrites an unreadable value
        self.view = replace(self.view, balanced=balanced)

    async def _read_stopping(self) -> None:
        names = await self._children(znodes.STOPPING)  # await first: concurrent reads replace `self.view`
        self.view = replace(self.view, stopping=frozenset(znodes.parse_ids(names)))

    async def _read_moves(self) -> None:
        request: ReassignRequest | ZnodeValueError | None = None
        try:
            request = ReassignRequest.decode((await self._zk.get(znodes.REASSIGN_PARTITIONS))[0])
        except coordination.NoNodeError:
            pass
        except ZnodeValueError as error:
            request = error  # the controller reports and deletes an invalid request
        if request is not None:
            await self.read_joined()  # the request may name a broker whose watch event is still on its way
        self.view = replace(self.view, reassign=request)

    async def _read_elections(self) -> None:
        request, stat = await self._read(znodes.PREFERRED_REPLICA_ELECTION, ElectionRequest.decode)
        if request is None and stat is not None:
            request = ElectionRequest(frozenset())  # so that the controller deletes an unreadable request too
        self.view = replace(self.view, elections=request)

    async def _read_topic(self, name: str) -> None:
        topic: Topic | None = None
        version = -1
        states: dict[int, tuple[PartitionState, int]] = {}
        unreadable: set[int] = set()

        async def read_value() -> None:
            nonlocal topic, version
            topic, stat = await self._read(znodes.topic_path(name), Topic.decode)
            if stat is not None:
                version, self.topic_stats[name] = stat.version, stat

        def add_state(partition: int, item: _ReadResult) -> None:
            state, stat = self._decode(item, znodes.state_path(name, partition), PartitionState.decode)
            if state is not None and stat is not None:
                states[partition] = (state, stat.version)
            elif stat is not None:
                unreadable.add(partition)

        async def read_state(partition: int) -> None:
            add_state(partition, await self._get(znodes.state_path(name, partition)))

        async def read_states(partitions: Sequence[int]) -> None:
            self._states_requested += len(partitions)
            if self._states_requested <= SINGLE_READS_MAX and not self.has_multi_read:
                await side_by_side([partial(read_state, partition) for partition in partitions])
                return
            for batch in in_batches(partitions):
                items = await self._zk.get_many([znodes.state_path(name, partition) for partition in batch])
                for partition, item in zip(batch, items, strict=True):
                    add_state(partition, item)

        overtaking = self._overtaking[name] = {}
        guess = set(self._known(name))
        await side_by_side([read_value, partial(read_states, sorted(guess))])
        if version < 0 or (topic is None and name not in self.view.deletions):
            self._topics.pop(name, None)
            self._overtaking.pop(name, None)
            return
        topic = topic or Topic("")
        unread = [partition for partition in topic.partitions if partition not in guess]
        if len(unread) <= READS_IN_FLIGHT:  # a larger number suggests a new topic; listing its children is faster
            await read_states(unread)
        with_state = states.keys() | unreadable
        partitions_node, partition_nodes = True, frozenset(with_state)
        if not topic.partitions.keys() <= with_state or name in self.view.deletions or not with_state:
            # The topic is new, or partly created or deleted: list the znodes that exist.
            try:
                listed = await self._zk.children(znodes.partitions_path(name))
            except coordination.NoNodeError:
                partitions_node, listed = False, []
            partition_nodes = frozenset(znodes.parse_ids(listed))
            await read_states(sorted(partition_nodes - with_state))
        self._topics[name] = TopicView(
            topic, version, partitions_node, partition_nodes, dict(sorted(states.items())), frozenset(unreadable)
        )
        self._overtaking.pop(name, None)
        for partition, (state, state_version) in overtaking.items():
            if state.topic_id in ("", topic.topic_id):
                self.state_read(name, partition, state, state_version)

    async def _read[T](self, path: str, decode: Callable[[bytes, str], T]) -> tuple[T | None, coordination.Stat | None]:
        """Return a znode's decoded value and its stat, or (None, None) if it does not exist."""
        return self._decode(await self._get(path), path, decode)

    async def _get(self, path: str) -> _ReadResult:
        try:
            return await self._zk.get(path)
        except coordination.NoNodeError:
            return None

    def _decode[T](
        self, item: _ReadResult, path: str, decode: Callable[[bytes, str], T]
    ) -> tuple[T | None, coordination.Stat | None]:
        """Decode a znode's value. A value that cannot be decoded is reported once and returned as None."""
        if item is None:
            return None, None
        value, stat = item
        try:
            return decode(value, path), stat
        except ZnodeValueError as error:
            if str(error) not in self._reported:
                self._reported.add(str(error))
                self._rejected(error)
            return None, stat
        finally:
            self.after_read()  # after decoding, which takes long for a large topic

    async def _children(self, path: str) -> list[str]:
        try:
            return await self._zk.children(path)
        except coordination.NoNodeError:
            return []

    # --- updates that need no read

    def state_read(self, name: str, partition: int, state: PartitionState, version: int) -> bool:
        """Cache a partition state read by the broker's metadata watch. Return False if it is unknown or not newer."""
        if name in self._overtaking:
            self._overtaking[name][partition] = (state, version)
        topic = self._topics.get(name)
        if topic is None or partition not in topic.states:
            return False
        _, known_version = topic.states[partition]
        if version <= known_version:
            return False
        topic.states[partition] = (state, version)
        return True

    def wrote(self, operations: Sequence[Operation], results: Sequence[str | coordination.Stat | bool]) -> bool:
        """Apply the controller's own successful multi to the cache.

        Return False if it also changed znodes that are not tracked here, which the caller must read again.
        """
        known = True
        created: dict[str, set[int]] = {}
        for operation, result in zip(operations, results, strict=True):
            match operation:
                case Set(path, value, _) | Create(path, value) if where := znodes.partition_of_state_path(path):
                    name, partition = where
                    state = PartitionState.decode(value, path)
                    if isinstance(result, coordination.Stat):
                        # The metadata watch may already have delivered the leader's next write.
                        self.state_read(name, partition, state, result.version)
                    else:
                        self._topics[name].states[partition] = (state, 0)
                        created.setdefault(name, set()).add(partition)
                case Set(path, value, _) if path.startswith(f"{znodes.TOPICS}/") and isinstance(
                    result, coordination.Stat
                ):
                    name = path.removeprefix(f"{znodes.TOPICS}/")
                    self._topics[name] = replace(
                        self._topics[name], topic=Topic.decode(value, path), version=result.version
                    )
                    self.topic_stats[name] = result
                case Set(znodes.BALANCED_BROKERS, value, _) | Create(znodes.BALANCED_BROKERS, value):
                    self.view = replace(self.view, balanced=BalancedBrokers.decode(value))
                case Set() | Delete():
                    known = False
                case _:
                    pass  # parents, and the check
        for name, partitions in created.items():
            topic = self._topics[name]
            self._topics[name] = replace(
                topic, partitions_node=True, partition_nodes=topic.partition_nodes | partitions
            )
        return known


async def read_draining(zk: coordination.Client) -> Draining:
    """Return the brokers that are being drained."""
    try:
        names, stat = await zk.children_with_stat(znodes.DRAINING)
    except coordination.NoNodeError:
        return Draining(version=None)
    return Draining(frozenset(znodes.parse_ids(names)), stat.version)


def translate(operation: Operation) -> Any:
    """Convert a plan's operation to the coordination client's class with the same name and fields."""
    return getattr(coordination, type(operation).__name__)(
        *(getattr(operation, name) for name in operation.__match_args__)
    )


def in_batches[T](items: Sequence[T]) -> Iterator[Sequence[T]]:
    """Split `items` into batches for one multiRead each."""
    return (items[start : start + READS_PER_BATCH] for start in range(0, len(items), READS_PER_BATCH))


async def side_by_side(reads: Sequence[Callable[[], Awaitable[None]]]) -> None:
    """Run the reads concurrently, at most `READS_IN_FLIGHT` at a time; their requests share one connection."""
    waiting = iter(reads)

    async def work() -> None:
        for read in waiting:
            await read()

    if len(reads) <= 1:
        await work()
        return
    async with trio.open_nursery() as nursery:
        for _ in range(min(len(reads), READS_IN_FLIGHT)):
            nursery.start_soon(work)
