"""Simulated brokers on trio's virtual clock. Handlers, coordinators and logs are real; the network and znodes are not.

Every message has a random delay. A broker can be paused at any moment, even between a check and the action based on it.
Requests, responses and znode changes then reach it in any order when it resumes. Each partition has a fixed leader and
a simulated follower that only reports offsets, so that each append has to wait for its acknowledgement.
"""

import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, cast
from unittest import mock

import trio
from trio._core import _run

import coordination
from brokerdemo import znodes
from brokerdemo.broker import timers
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.group_coordinator_service import GroupCoordinatorService
from brokerdemo.broker.kafka_apis import KafkaApis
from brokerdemo.broker.listener import HANDLERS
from brokerdemo.broker.metadata_cache import CurrentTopics, LiveBroker, MetadataCache
from brokerdemo.broker.replica import Replica
from brokerdemo.broker.replica_manager import ReplicaManager
from brokerdemo.broker.settings_watch import LiveSettings
from brokerdemo.broker.transaction_coordinator_service import TransactionCoordinatorService, TransactionVerifier
from brokerdemo.internal_topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC, partition_of
from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.fetch import FETCH, FetchPartition, FetchRequest, FetchTopic, ReplicaState
from brokerdemo.kafka.server_connection import Request
from brokerdemo.znodes import PartitionState, ReplicaAssignment, Topic, Worker

BROKERS = (1, 2, 3)
FOLLOWER = 99
BROKER_EPOCH = 100
INTERNAL_PARTITIONS = 2


class Connection:
    """A stand-in for the client connection that handlers receive."""

    def mark_as_broker(self) -> None:
        pass


class Reply:
    """A stand-in for `PendingResponse`. `response` stays None if the broker disconnects instead of responding."""

    client_host, is_last, frame, end_wait = "127.0.0.1", True, None, None

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.response: Any = None
        self.told = trio.Event()

    def answer(self, response: Any) -> None:
        assert not self.told.is_set(), "a request has one response"
        self.response = response
        self.told.set()

    def disconnect(self, reason: str) -> None:
        self.told.set()


@dataclass
class Made:
    """One incarnation of a topic. `leaders` maps each partition to its leader."""

    name: str
    topic_id: bytes
    leaders: dict[int, int]
    epoch: int

    @property
    def znode(self) -> Topic:
        assignments = {number: ReplicaAssignment((leader, FOLLOWER)) for number, leader in self.leaders.items()}
        return Topic(self.topic_id.hex(), assignments, first_leader_epoch=self.epoch)


class Brokers:
    """The simulated cluster. `topics` stands for the znodes, and `log` is a readable trace of the history."""

    def __init__(self, seed: int, directory: Path, nursery: trio.Nursery) -> None:
        self.random = random.Random(seed)
        self.nursery = nursery
        self.topics: dict[str, Made] = {}
        self.epochs: dict[str, int] = {}  # the last leader epoch used under each topic name
        self.calm = False  # disables slow messages
        self.log: list[str] = []
        self.nodes = {number: Node(self, number, directory) for number in BROKERS}
        for name in (OFFSETS_TOPIC, TRANSACTIONS_TOPIC):
            self.make(name, INTERNAL_PARTITIONS)

    def note(self, what: str) -> None:
        self.log.append(f"{trio.current_time():8.3f} {what}")

    async def travel(self, slow_share: float = 0.02) -> None:
        """Sleep for one message's latency.

        With probability `slow_share`, it is long enough to expire a group session.
        """
        slow = not self.calm and self.random.random() < slow_share
        await trio.sleep(self.random.uniform(0.2, 2) if slow else self.random.uniform(0, 0.002))

    def make(self, name: str, partitions: int) -> None:
        topic_id = self.random.randbytes(16)
        leaders = {number: self.random.choice(BROKERS) for number in range(partitions)}
        made = self.topics[name] = Made(name, topic_id, leaders, self.epochs.get(name, -1) + 1)
        self.epochs[name] = made.epoch
        self.note(f"topic {name} is made, with {partitions} partitions in epoch {made.epoch}: {topic_id.hex()[:4]}")
        self._tell(lambda node: node.topic_made(made))

    def delete(self, name: str) -> None:
        self.note(f"topic {name} is deleted")
        del self.topics[name]
        self._tell(lambda node: node.topic_deleted(name))

    def _tell(self, change: Callable[["Node"], None]) -> None:
        for node in self.nodes.values():
            node.changes.send_nowait(change)

    def leader(self, topic: str, number: int) -> Replica | None:
        """Return the leader's replica of a partition, or None until that broker has learned of the topic."""
        made = self.topics.get(topic)
        if made is None or number not in made.leaders:
            return None
        replica = self.nodes[made.leaders[number]].replicas.replicas.get((topic, number))
        return replica if replica is not None and replica.topic_id == made.topic_id else None

    def coordinator(self, topic: str, name: str) -> "Node":
        return self.nodes[self.topics[topic].leaders[partition_of(name, INTERNAL_PARTITIONS)]]

    async def call(
        self, node: "Node", api: Api[Any, Any], body: Any, version: int | None = None, sender: Connection | None = None
    ) -> Any:
        """Send a request to a broker over the simulated network, and return its response."""
        await self.travel()
        await node.awake.wait()
        reply = Reply(sender or Connection())
        request = Request(api, api.last_version if version is None else version, 0, "simulated", body)
        later = HANDLERS[api](node.apis, request, cast("Any", reply))
        if later is not None:
            node.nursery.start_soon(_await, later)
        await reply.told.wait()
        await self.travel()
        return reply.response

    async def depose_coordinators(self) -> None:
        """Repeatedly depose and re-elect the leader of an internal partition, so that its coordinator reloads."""
        while True:
            await trio.sleep(self.random.uniform(0, 6))
            made = self.topics[self.random.choice((OFFSETS_TOPIC, TRANSACTIONS_TOPIC))]
            number = self.random.randrange(INTERNAL_PARTITIONS)
            self.note(f"{made.name}-{number} has another coordinator")
            made.epoch += 2
            self._tell(partial(Node.state_changed, made=made, number=number, leader=-1, epoch=made.epoch - 1))
            self._tell(
                partial(Node.state_changed, made=made, number=number, leader=made.leaders[number], epoch=made.epoch)
            )

    async def stop_brokers(self) -> None:
        """Repeatedly pause a random broker for a random time."""
        while True:
            await trio.sleep(self.random.uniform(0, 1))
            node = self.random.choice(list(self.nodes.values()))
            self.note(f"broker {node.number} stops")
            node.awake = trio.Event()
            await trio.sleep(self.random.uniform(0.01, 2.5))
            self.note(f"broker {node.number} goes on")
            node.awake.set()

    def heal(self) -> None:
        """Resume all brokers, and stop delaying messages."""
        self.calm = True
        for node in self.nodes.values():
            node.awake.set()


async def _await(later: Any) -> None:
    await later


class SignallingReplicaManager(ReplicaManager):
    """Sets `has_news` whenever followers have something to fetch, so that the simulated follower need not poll."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.has_news = trio.Event()

    def notify_followers(self, replica: Replica) -> None:
        super().notify_followers(replica)
        self.has_news.set()


class Node:
    """One simulated broker. It also stands in for its own coordination session and inter-broker client."""

    def __init__(self, world: Brokers, number: int, directory: Path) -> None:
        self.number = number
        self.world = world
        self.nursery = nursery = world.nursery
        self.awake = trio.Event()
        self.awake.set()
        self.metadata = MetadataCache()
        self.metadata.complete = True
        for other in BROKERS:
            self.metadata.put_broker(other, LiveBroker(BROKER_EPOCH, Worker("", 1, "", "", "")))
        data_dir = directory / str(number)
        data_dir.mkdir()
        live, clock = LiveSettings({}, number), timers.Timers()
        self.replicas = SignallingReplicaManager(
            number, str(data_dir), Channel(number), self.metadata, live, nursery, may_serve=lambda: True
        )
        self.replicas.registered(BROKER_EPOCH)
        shared = self.replicas, clock, nursery
        topics = CurrentTopics(self.metadata)
        topics.session = cast("Any", self)
        transactions = TransactionCoordinatorService(*shared, cast("Any", self), topics)
        self.apis = KafkaApis(
            channel=Channel(number),
            live=live,
            metadata=self.metadata,
            replica_manager=self.replicas,
            groups=GroupCoordinatorService(*shared, live, topics),
            transactions=transactions,
            verifier=TransactionVerifier(self.replicas, transactions, cast("Any", self)),
            timers=clock,
            session=cast("Any", self),
        )
        self.apis.producer_ids._block = range(number * 1_000_000, (number + 1) * 1_000_000)
        self.changes, changes = trio.open_memory_channel[Callable[["Node"], None]](float("inf"))
        nursery.start_soon(clock.run)
        nursery.start_soon(self._read_changes, changes)
        nursery.start_soon(self._replicate)

    # --- znode changes

    async def _read_changes(self, changes: trio.MemoryReceiveChannel[Callable[["Node"], None]]) -> None:
        async for change in changes:
            await self.world.travel(0.2)
            await self.awake.wait()
            change(self)

    def topic_made(self, made: Made) -> None:
        self.metadata.put_topic(made.name, made.topic_id, made.znode.partitions, 0, made.epoch)
        for number, leader in made.leaders.items():
            self.state_changed(made, number, leader, made.epoch)

    def state_changed(self, made: Made, number: int, leader: int, epoch: int) -> None:
        replicas = made.leaders[number], FOLLOWER
        state = PartitionState(leader, epoch, replicas, 1, {replicas[0]: BROKER_EPOCH, FOLLOWER: 1})
        self.metadata.put_state(made.name, number, state)
        if replicas[0] == self.number:
            assignment = ReplicaAssignment(replicas)
            self.replicas.become_leader_or_follower(made.name, made.topic_id, number, assignment, state, epoch)

    def topic_deleted(self, name: str) -> None:
        for topic, number in [where for where in self.replicas.replicas if where[0] == name]:
            self.replicas.remove(topic, number)
        self.metadata.remove_topic(name)

    # --- the coordination session

    async def sync(self, path: str) -> None:
        await self.world.travel()

    async def get(self, path: str) -> tuple[bytes, coordination.Stat]:
        await self.world.travel()
        made = self.world.topics.get(path.removeprefix(f"{znodes.TOPICS}/"))
        await self.world.travel()
        await self.awake.wait()
        if made is None:
            raise coordination.NoNodeError(path)
        return made.znode.encode(), coordination.Stat(*[0] * len(coordination.Stat._fields))

    # --- other brokers

    async def ask_leader(self, leader: int, partitions: object, api: Api[Any, Any], request: Any) -> Any:
        if leader not in BROKERS:
            return None
        response = await self.world.call(self.world.nodes[leader], api, request)
        await self.world.travel(0.1)  # a delay between a check and the action based on it
        await self.awake.wait()
        return response

    async def _replicate(self) -> None:
        """Act as the follower of every partition: fetch up to the log end shortly after each append."""
        while True:
            await self.replicas.has_news.wait()
            await trio.sleep(self.world.random.uniform(0, 0.02))
            await self.awake.wait()
            topics = [
                FetchTopic(
                    topic_id=replica.topic_id,
                    partitions=[
                        FetchPartition(
                            partition=replica.number,
                            current_leader_epoch=replica.partition.leader_epoch,
                            fetch_offset=replica.log.log_end_offset,
                            last_fetched_epoch=replica.log.leader_epochs.latest,
                            partition_max_bytes=1,
                        )
                    ],
                )
                for replica in self.replicas.replicas.values()
                if replica.partition.high_watermark < replica.log.log_end_offset
            ]
            if not topics:
                self.replicas.has_news = trio.Event()
            else:
                follower = ReplicaState(replica_id=FOLLOWER, replica_epoch=1)
                body = FetchRequest(replica_state=follower, max_wait_ms=0, min_bytes=0, topics=topics)
                HANDLERS[FETCH](self.apis, Request(FETCH, 15, 0, "follower", body), cast("Any", Reply(Connection())))


def _virtual_time_ns() -> int:
    return int((trio.current_time() + 1e9) * 1e9)


@asynccontextmanager
async def simulated(seed: int, directory: Path) -> AsyncIterator[Brokers]:
    """Yield a simulated cluster whose wall clock is virtual too. The same seed reproduces the same history."""
    _run._r.seed(seed)  # make trio's scheduling order deterministic
    with (
        mock.patch.object(timers, "time_ns", _virtual_time_ns),
        mock.patch.object(_run, "_ALLOW_DETERMINISTIC_SCHEDULING", new=True),
    ):
        async with trio.open_nursery() as nursery:
            yield Brokers(seed, directory, nursery)
            nursery.cancel_scope.cancel()
