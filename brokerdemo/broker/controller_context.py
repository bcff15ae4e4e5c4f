"""Reads the cluster's znodes for the controller, and keeps them between two plans and two controllers.

Kafka counterpart: KafkaController.initializeControllerContext.

(1) `read_everything` reads all znodes. The other methods read what a watch has reported as changed.
(2) Reads are sent together, so a look takes as many round trips as the znodes are deep. `known` names the partitions
    that this broker has seen before; their states are read without waiting for the topic's value. A wrong guess costs a
    read.
(3) The controller's own writes are taken over with the versions in their replies (`wrote`), without another read. Every
    write checks these versions. If one is wrong, the write fails and `read_after_rejection` corrects it.
(4) A value that cannot be decoded is reported once and left out.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import replace
from functools import partial
from typing import TypeVar

import trio

import coordination
from brokerdemo import znodes
from brokerdemo.broker.membership import OUTCOME_UNKNOWN
from brokerdemo.controller.model import Broker, Check, ControllerView, Create, Delete, Operation, Set, TopicView
from brokerdemo.znodes import (
    DeletedTopics,
    ElectionRequest,
    PartitionState,
    ReassignRequest,
    Topic,
    Worker,
    ZnodeValueError,
)

T = TypeVar("T")
# Enough to keep the connection busy. The replies of thousands would be handled in one turn of the event loop.
READS_IN_FLIGHT = 128


class ControllerContext:
    """`view` is the cluster as one controller has read it last. `version` is that of /master_epoch."""

    def __init__(
        self,
        zk: "coordination.Client",
        rejected: Callable[[ZnodeValueError], None],
        known: Callable[[str], Collection[int]],
        version: int = -1,
    ) -> None:
        self._zk = zk
        self._known = known
        self._rejected = rejected
        self.after_read: Callable[[], None] = lambda: None
        self._reported: set[str] = set()
        self._topics: dict[str, TopicView] = {}
        self.view = ControllerView(version, topics=self._topics)
        self.topic_mzxids: dict[str, int] = {}
        """The mzxid of each topic when it was last read. A topic that was created again has another one."""
        self.worker_mzxids: dict[str, int] = {}
        """The same for each registration."""

    def controller_epochs(self) -> list[int]:
        """The controller epochs under which the partitions' states were written."""
        return [state.controller_epoch for topic in self._topics.values() for state, _ in topic.states.values()]

    async def read_everything(self, *, urgent: bool = False) -> None:
        """Read all znodes. `urgent` leaves out requests of operators, so that the answer to a death does not wait."""
        self._topics.clear()
        reads = [self.read_workers, self.read_all_topics, self._read_deletions, self._read_next_leader_epoch]
        await side_by_side(reads if urgent else [*reads, self._read_moves, self._read_elections, self._read_stopping])
        await self.read_topics(self.view.deletions & self._topics.keys())

    async def read_after_rejection(self, operations: Sequence[Operation]) -> None:
        """Read what a rejected multi shows to be out of date: only its states, if a replica has changed one of them."""
        states = [znodes.partition_of_state_path(one.path) for one in operations if not isinstance(one, Check)]
        is_explained = False

        async def read(name: str, partition: int) -> None:
            nonlocal is_explained
            state, stat = await self._read(znodes.state_path(name, partition), PartitionState.decode)
            if state is not None and stat is not None:
                self.state_read(name, partition, state, stat.version)
                is_explained |= stat.version > versions[znodes.state_path(name, partition)]

        versions = {one.path: one.version for one in operations if isinstance(one, Set)}
        if all(states) and len(versions) == len(states):
            await side_by_side([partial(read, *where) for where in states if where is not None])
        if not is_explained:
            await self.read_everything()

    async def read_workers(self) -> None:
        names = await self._children(znodes.WORKERS)
        found: dict[int, Broker] = {}

        async def read(broker_id: int) -> None:
            worker, stat = await self._read(znodes.worker_path(broker_id), Worker.decode)
            if stat is not None:
                self.worker_mzxids[str(broker_id)] = stat.mzxid
                if worker is not None:
                    found[broker_id] = Broker(broker_id, stat.czxid, worker)

        await side_by_side([partial(read, broker_id) for broker_id in _ids(names)])
        self.view = replace(self.view, brokers=found)

    async def read_all_topics(self) -> None:
        names = await self._children(znodes.TOPICS)
        for gone in self._topics.keys() - set(names):
            del self._topics[gone]
        await self.read_topics(names)

    async def read_topics(self, names: Iterable[str]) -> None:
        await side_by_side([partial(self._read_topic, name) for name in names])

    async def read_requests(self) -> None:
        """Read the requests in /admin: deletions, moves, elections, and brokers that stop."""
        await side_by_side(
            [
                self._read_deletions,
                self._read_next_leader_epoch,
                self._read_moves,
                self._read_elections,
                self._read_stopping,
            ]
        )
        await self.read_topics(self.view.deletions & self._topics.keys())

    async def _read_deletions(self) -> None:
        names = await self._children(znodes.DELETE_TOPICS)
        configs = await self._children(znodes.CONFIG_TOPICS) if names else []
        self.view = replace(self.view, deletions=frozenset(names), topic_configs=frozenset(configs))

    async def _read_next_leader_epoch(self) -> None:
        deleted, _ = await self._read(znodes.DELETE_TOPICS, DeletedTopics.decode)
        if deleted is not None:
            self.view = replace(self.view, next_leader_epoch=deleted.next_leader_epoch)

    async def _read_stopping(self) -> None:
        names = await self._children(znodes.STOPPING)  # other reads change the view meanwhile
        self.view = replace(self.view, stopping=frozenset(_ids(names)))

    async def _read_moves(self) -> None:
        request: ReassignRequest | ZnodeValueError | None = None
        try:
            request = ReassignRequest.decode((await self._zk.get(znodes.REASSIGN_PARTITIONS))[0])
        except coordination.NoNodeError:
            pass
        except ZnodeValueError as error:
            request = error  # the controller answers it
        joined = _ids(await self._children(znodes.DATA_DIRECTORIES)) if request is not None else ()
        self.view = replace(self.view, reassign=request, joined=frozenset(joined))

    async def _read_elections(self) -> None:
        request, stat = await self._read(znodes.PREFERRED_REPLICA_ELECTION, ElectionRequest.decode)
        if request is None and stat is not None:
            request = ElectionRequest(frozenset())  # one that cannot be read is removed as well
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
                version, self.topic_mzxids[name] = stat.version, stat.mzxid

        async def read_state(partition: int) -> None:
            state, stat = await self._read(znodes.state_path(name, partition), PartitionState.decode)
            if state is not None and stat is not None:
                states[partition] = (state, stat.version)
            elif stat is not None:
                unreadable.add(partition)

        guess = set(self._known(name))
        await side_by_side([read_value, *(partial(read_state, partition) for partition in sorted(guess))])
        if version < 0 or (topic is None and name not in self.view.deletions):
            self._topics.pop(name, None)
            return
        topic = topic or Topic("")
        unread = [partition for partition in topic.partitions if partition not in guess]
        if len(unread) <= READS_IN_FLIGHT:  # more may be new ones without a state, which the list below shows sooner
            await side_by_side([partial(read_state, partition) for partition in unread])
        found = states.keys() | unreadable
        partitions_node, partition_nodes = True, frozenset(found)
        if not topic.partitions.keys() <= found or name in self.view.deletions or not found:
            # The topic is new, or was created or deleted in part: list which znodes exist.
            try:
                listed = await self._zk.children(znodes.partitions_path(name))
            except coordination.NoNodeError:
                partitions_node, listed = False, []
            partition_nodes = frozenset(_ids(listed))
            await side_by_side([partial(read_state, partition) for partition in sorted(partition_nodes - found)])
        self._topics[name] = TopicView(
            topic, version, partitions_node, partition_nodes, dict(sorted(states.items())), frozenset(unreadable)
        )

    async def _read(self, path: str, decode: Callable[[bytes, str], T]) -> "tuple[T | None, coordination.Stat | None]":
        """The value and the stat of a znode. A value that cannot be decoded is reported once, and None."""
        try:
            value, stat = await self._zk.get(path)
        except coordination.NoNodeError:
            return None, None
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

    # --- what is known without a read

    def state_read(self, name: str, partition: int, state: PartitionState, version: int) -> bool:
        """Take over a state that this broker's own watch has read. False if it is not newer than the known one."""
        topic = self._topics.get(name)
        if topic is None or partition not in topic.states or version <= topic.states[partition][1]:
            return False
        topic.states[partition] = (state, version)
        return True

    def wrote(self, operations: Sequence[Operation], results: "Sequence[str | coordination.Stat | bool]") -> bool:
        """Take over the changes of the controller's own multi. False: other znodes changed, and must be read."""
        known = True
        created: dict[str, set[int]] = {}
        for operation, result in zip(operations, results, strict=True):
            match operation:
                case Set(path, value, _) | Create(path, value) if where := znodes.partition_of_state_path(path):
                    name, partition = where
                    version = result.version if isinstance(result, coordination.Stat) else 0
                    self._topics[name].states[partition] = (PartitionState.decode(value, path), version)
                    if isinstance(operation, Create):
                        created.setdefault(name, set()).add(partition)
                case Set(path, value, _) if path.startswith(f"{znodes.TOPICS}/") and isinstance(
                    result, coordination.Stat
                ):
                    name = path.removeprefix(f"{znodes.TOPICS}/")
                    self._topics[name] = replace(
                        self._topics[name], topic=Topic.decode(value, path), version=result.version
                    )
                    self.topic_mzxids[name] = result.mzxid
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


def _ids(names: Iterable[str]) -> list[int]:
    """The ids of brokers or partitions among the names of znodes."""
    return [number for name in names if (number := znodes.parse_id(name)) is not None]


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


class LostBrokers:
    """Keeps since when brokers are away in the znodes, so that a new controller does not begin to count again.

    The controller creates /admin/lost_brokers/<id> when a broker goes that holds replicas, and deletes it when the
    broker returns or its replicas have moved. The znode's creation time is what counts. It is compared with the time of
    the last election, and both are stamped by the coordination service, so the clocks of the brokers' hosts do not
    matter. `version` is that of /master_epoch: a deposed controller writes nothing.
    """

    def __init__(self, zk: "coordination.Client", version: int) -> None:
        self._zk = zk
        self._version = version
        self._elected_ms = int(trio.current_time() * 1000)
        self._wanted: AbstractSet[int] = frozenset()
        self._written: set[int] = set()
        self._wake = trio.Event()

    async def since_ms(self) -> dict[int, int]:
        """Since when brokers are away, on trio's clock; as the controllers before this one have written it."""
        since_ms: dict[int, int] = {}
        elected = await self._zk.exists(znodes.MASTER_EPOCH)
        for name in await self._zk.children(znodes.LOST_BROKERS):
            broker, stat = znodes.parse_id(name), await self._zk.exists(f"{znodes.LOST_BROKERS}/{name}")
            if broker is not None and stat is not None and elected is not None:
                self._written.add(broker)
                since_ms[broker] = self._elected_ms - max(0, elected.mtime_ms - stat.ctime_ms)
        self._wanted = frozenset(self._written)
        return since_ms

    def keep(self, lost: AbstractSet[int]) -> None:
        """These brokers are away now."""
        if lost != self._wanted:
            self._wanted = lost
            self._wake.set()

    async def run(self) -> None:
        """Bring the znodes up to date whenever that is needed. Ends when another controller was elected."""
        while True:
            self._wake = trio.Event()
            for broker in sorted(self._wanted ^ self._written):
                if not await self._write(broker, lost=broker in self._wanted):
                    return
            if self._wanted == self._written:
                await self._wake.wait()

    async def _write(self, broker: int, *, lost: bool) -> bool:
        path = znodes.lost_broker_path(broker)
        change = coordination.Create(path) if lost else coordination.Delete(path)
        try:
            await self._zk.multi([coordination.Check(znodes.MASTER_EPOCH, self._version), change])
        except coordination.MultiError as rejected:
            if rejected.index == 0:
                return False
            # It was there, or gone, already: an answer was lost.
        except OUTCOME_UNKNOWN:
            await self._zk.wait_for(coordination.ConnectionState.CONNECTED)
            return True
        self._written ^= {broker}
        return True
