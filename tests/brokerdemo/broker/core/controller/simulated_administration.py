"""Administrative operations and faults for simulated controller loops.

The controllers, the supervisor's drain and topic creation, and the brokers' topic and reassignment handlers are the
real code. A handler sees a snapshot of the znodes, which becomes stale while it runs. Followers catch up after a random
time.
"""

from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from math import inf
from types import SimpleNamespace
from typing import Any

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.controller.controller_loop import ControllerLoop
from brokerdemo.broker.metadata.controller_context import read_draining
from brokerdemo.broker.metadata.metadata_cache import LiveBroker, MetadataCache, topic_id_bytes
from brokerdemo.broker.serving.request_handlers import reassignments, topics
from brokerdemo.broker.znodes import Config, PartitionState, Topic, Worker
from brokerdemo.cluster import cluster_state
from brokerdemo.cluster.operations import drain
from brokerdemo.cluster.operations import topics as topic_commands
from brokerdemo.cluster.waiting import Timeout
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.api.reassignments import ReassignablePartition, ReassignableTopic
from brokerdemo.kafka.api.topics import CreatePartitionsTopic

from .controller_loops import SESSION_TIMEOUT_S, Cluster
from .model_tree import reported
from .simulated_zookeeper import Operation, SimulatedZooKeeper

DRAIN_WITHIN_S = 90
NAMES = ("a", "b", "c")


class CheckedZooKeeper(SimulatedZooKeeper):
    """A server that fails the test as soon as a broker receives a replica while it is being drained."""

    has_cancelled_share = False
    """True once an operator's reassignment has taken the topic t out of a broker's share."""

    def topics(self) -> dict[str, Topic]:
        return {name: Topic.decode(self.nodes[znodes.topic_path(name)][0]) for name in self.children(znodes.TOPICS)}

    def apply(self, session_id: int, operations: Sequence[Operation]) -> list[Any]:
        draining = set(znodes.parse_ids(self.children(znodes.DRAINING)))

        def held() -> set[tuple[str, int, int]]:
            assigned = self.topics().items() if draining else ()
            return {
                (t, p, b)
                for t, topic in assigned
                for p, a in topic.partitions.items()
                for b in draining & {*a.replicas}
            }

        old = (
            self.topics().get("t")
            if any(operation.path == znodes.topic_path("t") for operation in operations)
            else None
        )
        before, results = held(), super().apply(session_id, operations)
        if old and (new := self.topics().get("t")) and (left := set(old.placed_without) - set(new.placed_without)):
            is_down = any(znodes.worker_path(broker) not in self.nodes for broker in left)
            is_member = any(znodes.data_directory_path(broker) in self.nodes for broker in left)
            self.has_cancelled_share |= new.partitions != old.partitions or (is_down and is_member)
        assert not held() - before, f"brokers that are being drained received {held() - before}"
        return results


SILENT_REQUEST = SimpleNamespace(step=lambda *_: None)


class Supervisor:
    """A stand-in for `ClusterContext`, with the parts that a drain and a topic creation use."""

    def __init__(self, cluster: AdministeredCluster) -> None:
        self.zk, self.nursery = cluster.server.client(), cluster.nursery
        self.coordination = self
        self.options = SimpleNamespace(mechanisms="", tls=False)
        self.embedded = cluster.rng.random() < 0.5
        self.brokers = SimpleNamespace(by_id={}, drains=Counter())
        self.remote_brokers = SimpleNamespace(lost=set())
        self.log = SimpleNamespace(
            last_seq=0, emit=lambda event: None, wait_change=self._wait_for_event, catch_up=lambda: None
        )
        self.model = SimpleNamespace(state=SimpleNamespace(removed=frozenset()))
        self.last_known = SimpleNamespace(partitions={})  # so it finds no obstacle: every fault here ends by itself
        self.reread_pause_s = 0.25

    @asynccontextmanager
    async def client(self, what: str) -> AsyncIterator[Any]:
        try:
            yield self.zk
        except coordination.ConnectionLossError as error:
            raise ClusterError(Code.UNHEALTHY, what, "", "") from error

    async def read(self) -> cluster_state.ClusterState:
        return await cluster_state.read(self.zk)

    async def read_or_last_known(self, _silent_s: float) -> tuple[cluster_state.ClusterState, bool]:
        return await self.read(), True

    async def _wait_for_event(self, _after: int) -> None:
        await trio.sleep_forever()


class AdministeredCluster(Cluster):
    """Each public coroutine is a fault or an operation. An operation may raise `ClusterError` or `KafkaError`.

    Attributes:
        slack: By how many replicas the operator's own decisions may have unbalanced the brokers.
        timed_out_drains: The brokers whose drain has timed out.
    """

    server: CheckedZooKeeper

    def __init__(self, server: CheckedZooKeeper, nursery: trio.Nursery) -> None:
        super().__init__(server, nursery)
        self.rng = server.rng
        self.supervisor = Supervisor(self)
        self.members = self.supervisor.brokers.by_id
        self.slack: float = 0
        self.timed_out_drains: set[int] = set()
        self._last_id = 0
        nursery.start_soon(self._catch_up)

    def start(self, broker_id: int) -> None:
        if broker_id in self.members and broker_id not in self.running:
            self.server.nodes.pop(znodes.worker_path(broker_id), None)  # a broker replaces its own registration
            super().start(broker_id)
            self.server.put(znodes.data_directory_path(broker_id), b"")

    def registered(self) -> dict[int, int]:
        """Return the broker epoch of each registered broker."""
        ids = znodes.parse_ids(self.server.children(znodes.WORKERS))
        return {broker: self.server.nodes[znodes.worker_path(broker)][1].czxid for broker in ids}

    def state(self, topic: str, number: int) -> PartitionState | None:
        node = self.server.nodes.get(znodes.state_path(topic, number))
        return node and PartitionState.decode(node[0])

    async def _catch_up(self) -> None:
        """Write ISRs and ready successors as leaders do, and tell the brokers as their metadata watches do."""
        while True:
            zxid, live = self.server.zxid, self.registered()
            for name, topic in self.server.topics().items():
                for number, assignment in topic.partitions.items():
                    state, path = self.state(name, number), znodes.state_path(name, number)
                    if not state or state.leader not in self.running:
                        continue
                    joining = {b: live[b] for b in assignment.target if b in self.running and b not in state.isr}
                    new = replace(state, isr=(*state.isr, *joining), broker_epochs=state.broker_epochs | joining)
                    new = reported(new, assignment, self.running)
                    if new != state and state.broker_epochs[state.leader] == live[state.leader]:
                        state = new
                        version = self.server.apply(0, [coordination.Set(path, state.encode())])[0].version
                        for broker in self.running:
                            self.nursery.start_soon(self._deliver, self.loops[broker], name, number, state, version)
            if zxid == self.server.zxid:
                await self.server.changed.wait()
            await trio.sleep(self.rng.choice((0.01, 0.3, 2)))

    async def _deliver(self, loop: ControllerLoop, *state: Any) -> None:
        await loop._zk.sync()
        await trio.sleep(self.server.latency_s)  # a real session gets it after the replies to its earlier requests
        loop.state_read(*state)

    def _victim(self) -> int:
        """Return the controller, or sometimes any other broker."""
        is_elected = znodes.MASTER in self.server.nodes
        return self.controller if is_elected and self.rng.random() < 0.7 else self.rng.choice(sorted(self.members))

    # --- faults

    async def kill_a_broker(self) -> None:
        if (broker := self._victim()) in self.running and len(self.running) > 2:
            await self.kill(broker, self.rng.choice((0.01, SESSION_TIMEOUT_S)))

    async def pause_a_broker(self) -> None:
        if (broker := self._victim()) in self.running:
            process, duration_s = self.running[broker], self.rng.uniform(0, 2 * SESSION_TIMEOUT_S)
            self.server.paused_until_s[process[1]] = trio.current_time() + duration_s
            await trio.sleep(min(duration_s, SESSION_TIMEOUT_S))
            if duration_s > SESSION_TIMEOUT_S and self.running.get(broker) is process:
                await self.kill(broker, 0)
                await trio.sleep(duration_s - SESSION_TIMEOUT_S)
                self.start(broker)

    async def pause_coordination(self) -> None:
        self.server.paused_until_s[None] = trio.current_time() + self.rng.uniform(0, 3)

    # --- operations on brokers

    async def add(self) -> None:
        self._last_id += 1
        self.members[self._last_id] = SimpleNamespace(data_dir="")
        self.start(self._last_id)

    async def restart_one(self) -> None:
        self.start(self.rng.choice(sorted(self.members.keys() - self.running.keys()) or [0]))

    async def restart_all(self) -> None:
        while self.running:
            await self.kill(min(self.running), 0)
        for broker in self.rng.sample(sorted(self.members), len(self.members)):
            self.start(broker)
            await trio.sleep(self.rng.choice((0, 0, 0.005, 0.1)))

    async def drain(self) -> None:
        broker = self.rng.choice(sorted(self.members))
        assignments = [
            assignment for topic in self.server.topics().values() for assignment in topic.partitions.values()
        ]
        if any(broker in topic.placed_without for topic in self.server.topics().values()):
            self.slack = inf  # replacing its replicas took the fewest moves, and it may never return for its share
        # The controller may still place these partitions on the broker, before it learns of the drain.
        unplaced = sum(topic.request.partitions for topic in self.server.topics().values() if not topic.partitions)
        try:
            async with drain.drained(
                self.supervisor, frozenset([broker]), SILENT_REQUEST, Timeout(DRAIN_WITHIN_S * 1000)
            ):
                # A drain moves only its own replicas, and a broker that shares their partitions can take none.
                shared = Counter(
                    other
                    for assignment in assignments
                    if broker in assignment.replicas
                    for other in assignment.replicas
                )
                self.slack += 1 + max((count for other, count in shared.items() if other != broker), default=0)
                self.slack += unplaced
                self.members.pop(broker, None)
                if broker in self.running:
                    await self.kill(broker)
        except ClusterError as error:
            if error.code == Code.TIMED_OUT:
                self.timed_out_drains.add(broker)
            elif not any(broker in a.target for t in self.server.topics().values() for a in t.partitions.values()):
                self.slack = inf  # the broker was emptied, and then could not be stopped
            raise

    async def change_a_setting(self) -> None:
        self.set_config(Config({"reassign.delay.ms": self.rng.choice(("0", "1000", "10000"))}))

    # --- operations on topics

    async def _a_broker(self) -> Any:
        """Return a stand-in for a broker's `KafkaApis`, with a snapshot of the znodes as its metadata."""
        zk, metadata = self.server.client(), MetadataCache()
        metadata.draining = await read_draining(zk)
        metadata.joined = frozenset(self.members)
        for broker, epoch in self.registered().items():
            metadata.put_broker(broker, LiveBroker(epoch, Worker("h", 9092, "", "", "")))
        for name, topic in self.server.topics().items():
            metadata.put_topic(name, topic_id_bytes(topic.topic_id), topic.partitions)
        replicas = SimpleNamespace(data_dir="")
        return SimpleNamespace(
            metadata=metadata, live=self.live[1], replica_manager=replicas, session_for_writes=lambda: zk
        )

    def _a_topic(self) -> str:
        return self.rng.choice(self.server.children(znodes.TOPICS))

    async def create_by_command(self) -> None:
        self.slack += 1  # each topic is balanced by itself first
        await topic_commands.create(self.supervisor, self.rng.choice(NAMES), self.rng.randint(1, 6), 2)

    async def create_automatically(self, name: str = "") -> None:
        self.slack += 1
        apis, name = await self._a_broker(), name or self.rng.choice(NAMES)
        await topics.create_topic(apis, name, topics.check_topic(apis, name, self.rng.randint(1, 6)))

    async def create_internal_topic(self) -> None:
        await self.create_automatically(OFFSETS_TOPIC)

    async def delete(self) -> None:
        name = self.rng.choice(NAMES)
        if topic := self.server.topics().get(name):
            self.slack += len(topic.partitions) or topic.request.partitions
            self.server.put(znodes.delete_topic_path(name), b"")

    async def add_partitions(self) -> None:
        self.slack += 1
        apis, name = await self._a_broker(), self._a_topic()
        asked = CreatePartitionsTopic(name=name, count=len(apis.metadata.partitions_of(name)) + 3, assignments=None)
        await topics.change_topic(apis, name, lambda topic: topics._grown(apis, asked, topic))

    async def reassign(self) -> None:
        self.slack += 2
        replicas = self.rng.sample(sorted(self.members), 2)
        node = self.server.nodes.get(znodes.BALANCED_BROKERS)
        new = set(replicas) - znodes.BalancedBrokers.decode(node[0]).broker_epochs.keys() if node else set()
        if new or any(topic.placed_without for topic in self.server.topics().values()):
            self.slack = inf  # a request replaces the rebalance of the topic and of the brokers that it names
        if self.rng.random() < 0.5:
            self.server.put(znodes.REASSIGN_PARTITIONS, znodes.ReassignRequest({("t", 0): tuple(replicas)}).encode())
        else:
            partitions = [ReassignablePartition(partition_index=0, replicas=self.rng.choice((replicas, None)))]
            asked = ReassignableTopic(name="t", partitions=partitions)
            await reassignments._alter(await self._a_broker(), asked, throttle=0)
